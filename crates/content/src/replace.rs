//! The file operations that put a download in the place of an existing file or folder.

use std::fs::{self, DirEntry};
use std::io;
use std::path::Path;

use crate::disk;

/// The prefix of the names under which replaced files and folders are deleted.
const REPLACED: &str = ".peerchannel-replaced";

/// Moves the closed file or folder `from` to `name` in `folder`, and deletes what had that name without
/// following a link. The caller must keep other receivers from doing this in `folder` at the same time.
///
/// The name exists throughout, unless a folder is involved and the system cannot exchange two names.
///
/// # Errors
/// Only if nothing was replaced. Later errors are logged.
pub(crate) fn swap_in(from: &Path, folder: &Path, name: &str) -> io::Result<()> {
    let to = folder.join(name);
    let involves_folder = to.symlink_metadata().is_ok_and(|old| old.is_dir() || from.is_dir());
    if involves_folder { exchange(from, &to, folder) } else { disk::rename(from, &to) }?;
    if let Err(error) = disk::sync_entries(folder) {
        tracing::warn!(%error, path = %to.display(), "a replacement cannot be synced to disk");
    }
    if involves_folder {
        // This includes the leftovers of a crash or of a failed deletion.
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        let replaced = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(REPLACED));
        replaced.for_each(|entry| disk::remove_tree(&entry.path()));
    }
    Ok(())
}

/// Moves `from` to `to`, and leaves what was there under a new [`REPLACED`] name in `folder`.
fn exchange(from: &Path, to: &Path, folder: &Path) -> io::Result<()> {
    let [new, old] = [(); 2].map(|()| folder.join(format!("{REPLACED}-{:016x}", rand::random::<u64>())));
    // With this rename first, no step can fail after the exchange.
    disk::rename(from, &new)?;
    let exchanged = match disk::exchange(&new, to) {
        Err(error) if disk::is_unsupported(&error) => disk::rename(to, &old)
            .and_then(|()| disk::rename(&new, to).inspect_err(|_| _ = disk::rename(&old, to))),
        exchanged => exchanged,
    };
    exchanged.inspect_err(|_| _ = disk::rename(&new, from))
}

/// Returns whether `name` resolves to an entry of `folder` whose real name begins with a dot, as the 8.3 name
/// `GIT~1` does to `.git`. An alias of an unidentifiable entry counts too.
pub(crate) fn is_hidden_alias(folder: &Path, name: &str) -> io::Result<bool> {
    let path = folder.join(name);
    // A plain name can differ from its entry only by case, which saves listing the folder.
    if (name.is_ascii() && !name.contains('~')) || path.symlink_metadata().is_err() {
        return Ok(false);
    }
    let mut visible = fs::read_dir(folder)?.collect::<io::Result<Vec<DirEntry>>>()?;
    visible.retain(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    if visible.iter().any(|entry| entry.file_name() == name) {
        return Ok(false);
    }
    let target = identity(&path);
    Ok(target.is_none() || visible.iter().all(|entry| identity(&entry.path()) != target))
}

/// Returns a value that is equal for all names of a directory entry.
#[cfg(unix)]
fn identity(path: &Path) -> Option<(u64, u64)> {
    use std::os::unix::fs::MetadataExt as _;
    path.symlink_metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

#[cfg(not(unix))]
fn identity(path: &Path) -> Option<std::path::PathBuf> {
    path.canonicalize().ok().filter(|_| !path.is_symlink())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alias_is_hidden_only_if_its_entry_is() {
        let folder = tempfile::tempdir().unwrap();
        for name in [".git", "site", "A~1"] {
            fs::create_dir(folder.path().join(name)).unwrap();
        }
        // A detour stands in for an 8.3 name, which most file systems lack.
        for (name, is_hidden) in
            [("A~1/../.git", true), ("A~1/../site", false), ("A~1", false), ("B~1", false)]
        {
            assert_eq!(is_hidden_alias(folder.path(), name).unwrap(), is_hidden, "{name}");
        }
    }
}
