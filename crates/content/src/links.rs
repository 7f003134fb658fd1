//! The symbolic links that may be part of a folder object.
//!
//! A link is *confined* if its target first ascends, at most to the root of the folder, and then only
//! descends. The ascent passes only real folders, because a link is never the parent of an entry. The descent
//! may pass other links, but those are confined too. No chain of confined links can therefore leave the
//! folder, even if the file system folds names or the receiver renames entries.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

/// Maximum length of a target in bytes, which is the limit of macOS and XFS.
const TARGET_MAX: usize = 1023;

/// Returns whether a link with this target is confined. `depth` is 1 for a link in the root of the folder.
pub(crate) fn is_confined(target: &str, depth: usize) -> bool {
    let steps = target.split('/').filter(|step| !matches!(*step, "" | "."));
    let ascent = steps.clone().take_while(|step| *step == "..").count();
    (1..=TARGET_MAX).contains(&target.len())
        && !target.starts_with('/')
        // A backslash is a separator for the Windows clients of a shared volume.
        && !target.contains(|c: char| c == '\\' || c.is_control())
        && ascent < depth
        && steps.skip(ascent).all(|step| step != "..")
}

/// Returns the target to send for the local `link`, or `None` if the link must be skipped. `root` is the
/// canonical path of the offered folder.
pub(crate) fn target_to_send(root: &Path, link: &Path, depth: usize) -> Option<String> {
    let target = fs::read_link(link).ok().filter(|target| target.is_relative())?;
    // It may lead outside through a link that is skipped.
    if link.canonicalize().is_ok_and(|resolved| !resolved.starts_with(root)) {
        return None;
    }
    let confined = |target: &Path| target.to_str().filter(|text| is_confined(text, depth)).map(str::to_owned);
    confined(&target).or_else(|| confined(&normalized(link, &target)?))
}

/// Returns an equivalent target in which no `..` follows a name: `b` for `a/../b`.
fn normalized(link: &Path, target: &Path) -> Option<PathBuf> {
    let steps: Vec<Component<'_>> = target.components().collect();
    let (detour, descent) = steps.split_at(steps.iter().rposition(|step| *step == Component::ParentDir)? + 1);
    let start = link.parent()?.canonicalize().ok()?;
    let turn = start.join(detour.iter().collect::<PathBuf>()).canonicalize().ok()?;
    let shared = start.components().zip(turn.components()).take_while(|(a, b)| a == b).count();
    let ascent = start.components().skip(shared).map(|_| Component::ParentDir);
    let path: PathBuf = ascent.chain(turn.components().skip(shared)).chain(descent.iter().copied()).collect();
    Some(if path.as_os_str().is_empty() { ".".into() } else { path })
}

/// Creates a symbolic link at `path`, which must not exist.
#[cfg(unix)]
pub(crate) fn create(target: &str, path: &Path) -> io::Result<()> {
    std::os::unix::fs::symlink(target, path)
}

/// Fails: Windows allows only privileged users to create links, and interprets their targets differently.
#[cfg(not(unix))]
pub(crate) fn create(_target: &str, _path: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_targets_that_ascend_and_then_descend_are_confined() {
        for (target, depth) in [("a", 1), (".", 1), ("./a//b/", 1), ("..", 2), ("./.././../a", 3), ("...", 1)]
        {
            assert!(is_confined(target, depth), "{target}");
        }
        let long = "a".repeat(TARGET_MAX + 1);
        for target in ["", "/a", "../..", ".././../a", "a/..", "../a/../b", "..\\..", "a\0", &long] {
            assert!(!is_confined(target, 2), "{target}");
        }
    }
}
