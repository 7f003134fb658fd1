//! The sources of the browser client, and their comparison with those of the embedded build.
//!
//! `crates/cli/web/SOURCE` has a digest of each *part* of the sources: a crate, a configuration file, or the locked
//! dependencies. Digests need no history, so the comparison also works in a shallow clone, in an archive without
//! git, and with uncommitted changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use super::FOLDER;
use crate::cross::WASM;
use crate::process::at;
use crate::{root, tree};

const RECORD: &str = "crates/cli/web/SOURCE";

/// The crates that exist for the client's interface, and that no Rust test covers.
const INTERFACE: [&str; 2] = ["crates/calls", FOLDER];

/// The files and folders of a crate that its build reads.
const CRATE_INPUTS: [&str; 3] = ["Cargo.toml", "build.rs", "src"];

/// Those that the npm package has in addition.
const PACKAGE_INPUTS: [&str; 9] = [
    "bindgen/Cargo.lock",
    "bindgen/Cargo.toml",
    "bindgen/src",
    "lib",
    "page",
    "scripts/bundle.js",
    "scripts/embed.js",
    "tsconfig.json",
    "tsconfig.types.json",
];

/// The files with the profile, the compiler's flags and the versions of the bundling tools.
const CONFIGURATION: [&str; 3] = [".cargo/config.toml", "Cargo.toml", "crates/js/package-lock.json"];

/// The part for the versions and features of the crates from the registry.
const DEPENDENCIES: &str = "Cargo.lock";

/// The digests of parts of the sources, by their paths in the workspace.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Sources(BTreeMap<String, String>);

impl Sources {
    /// Reads every part from the working tree.
    pub(super) fn current() -> Result<Self, String> {
        let mut tree = tree::command("{p} {f}");
        // Without build dependencies, which vary with the host.
        tree.args(["--package", "peerchannel-js", "--target", WASM, "--edges", "normal"]);
        super::use_configured_flags(&mut tree);
        Self::read(&root(), &tree::lines(&mut tree)?)
    }

    /// Reads the parts of `packages`, which are lines of `cargo tree`.
    fn read(workspace: &Path, packages: &BTreeSet<String>) -> Result<Self, String> {
        let mut sources = Self::default();
        let mut dependencies = Digest::new();
        for package in packages {
            match crate_folder(workspace, package) {
                Some(folder) => sources.add_crate(workspace, &folder)?,
                None => dependencies.add(package.as_bytes()),
            }
        }
        sources.0.insert(DEPENDENCIES.to_owned(), dependencies.hex());
        for file in CONFIGURATION {
            let mut digest = Digest::new();
            digest.add_path(workspace, file)?;
            sources.0.insert(file.to_owned(), digest.hex());
        }
        Ok(sources)
    }

    fn add_crate(&mut self, workspace: &Path, folder: &str) -> Result<(), String> {
        let mut inputs = CRATE_INPUTS.to_vec();
        if folder == FOLDER {
            inputs.extend(PACKAGE_INPUTS);
        }
        let mut digest = Digest::new();
        for input in inputs {
            digest.add_path(&workspace.join(folder), input)?;
        }
        self.0.insert(folder.to_owned(), digest.hex());
        Ok(())
    }

    /// Reads the record of the embedded build. A part without a digest there counts as changed.
    fn recorded(workspace: &Path) -> Result<Self, String> {
        let file = workspace.join(RECORD);
        let text = fs::read_to_string(&file).map_err(at(&file))?;
        let entries = text.lines().filter_map(|line| line.split_once(' '));
        Ok(Self(entries.map(|(digest, part)| (part.to_owned(), digest.to_owned())).collect()))
    }

    /// Records these as the sources of the embedded build.
    pub(super) fn record(&self, workspace: &Path) -> Result<(), String> {
        let lines: Vec<String> = self.0.iter().map(|(part, digest)| format!("{digest} {part}\n")).collect();
        let file = workspace.join(RECORD);
        fs::write(&file, lines.concat()).map_err(at(&file))
    }

    /// Returns those of these parts that differ from the sources of the embedded build.
    pub(super) fn changed(&self, workspace: &Path) -> Result<Vec<&str>, String> {
        let recorded = Self::recorded(workspace)?;
        let changed = self.0.iter().filter(|(part, digest)| recorded.0.get(*part) != Some(digest));
        Ok(changed.map(|(part, _)| part.as_str()).collect())
    }
}

/// Returns whether `crates/calls` or `crates/js` differs from the sources of the embedded build.
pub(super) fn has_interface_changed(workspace: &Path) -> Result<bool, String> {
    let mut sources = Sources::default();
    for folder in INTERFACE {
        sources.add_crate(workspace, folder)?;
    }
    Ok(!sources.changed(workspace)?.is_empty())
}

/// Returns the folder in the workspace of the package in a line `name version (path) features`, if it has one.
fn crate_folder(workspace: &Path, package: &str) -> Option<String> {
    let (_, rest) = package.split_once(&format!("({}", workspace.display()))?;
    let (folder, _) = rest.split_once(')')?;
    Some(folder.replace('\\', "/").trim_start_matches('/').to_owned())
}

/// A 64-bit FNV-1a hash. It only has to notice edits, and unlike the hasher of `std`, it is the same in every
/// version of Rust.
struct Digest(u64);

impl Digest {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;

    const fn new() -> Self {
        Self(Self::OFFSET_BASIS)
    }

    /// Adds the name and content of a file, or of every file in a folder. A missing file adds nothing.
    fn add_path(&mut self, base: &Path, name: &str) -> Result<(), String> {
        let path = base.join(name);
        if path.is_file() {
            self.add(name.as_bytes());
            self.add(&fs::read(&path).map_err(at(&path))?);
        } else if path.is_dir() {
            let mut children = BTreeSet::new();
            for entry in fs::read_dir(&path).map_err(at(&path))? {
                children.insert(entry.map_err(at(&path))?.file_name().to_string_lossy().into_owned());
            }
            // Editors and file managers leave hidden files.
            for child in children.iter().filter(|child| !child.starts_with('.')) {
                self.add_path(base, &format!("{name}/{child}"))?;
            }
        }
        Ok(())
    }

    /// Adds a field, after its length.
    fn add(&mut self, field: &[u8]) {
        for byte in (field.len() as u64).to_le_bytes().iter().chain(field) {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(Self::PRIME);
        }
    }

    fn hex(&self) -> String {
        format!("{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    const BYTES: &str = "bytes v1.0.0 std";

    fn write(workspace: &Path, name: &str, text: &str) {
        let file = workspace.join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    fn read(workspace: &Path, dependency: &str) -> Sources {
        let line = |name| format!("{name} v0.1.0 ({}) ", workspace.join("crates").join(name).display());
        let packages = [line("calls"), line("js"), line("mesh"), dependency.to_owned()];
        Sources::read(workspace, &packages.into()).unwrap()
    }

    /// Returns a workspace without git, whose embedded build is current.
    fn workspace() -> TempDir {
        let folder = tempfile::tempdir().unwrap();
        for name in [RECORD, "Cargo.toml", "crates/calls/src/lib.rs", "crates/mesh/src/lib.rs"] {
            write(folder.path(), name, "old");
        }
        read(folder.path(), BYTES).record(folder.path()).unwrap();
        folder
    }

    #[track_caller]
    fn check(edited: &str, changed: &[&str]) {
        let workspace = workspace();
        let workspace = workspace.path();
        write(workspace, edited, "new");
        assert_eq!(read(workspace, BYTES).changed(workspace).unwrap(), changed);
        let is_interface = changed.iter().any(|part| INTERFACE.contains(part));
        assert_eq!(has_interface_changed(workspace).unwrap(), is_interface);
    }

    #[test]
    fn edited_or_added_source_changes_its_part() {
        check("crates/calls/src/lib.rs", &["crates/calls"]);
        check("crates/js/page/chat/new.ts", &["crates/js"]);
        check("crates/mesh/src/lib.rs", &["crates/mesh"]);
        check("crates/js/package-lock.json", &["crates/js/package-lock.json"]);
        check("Cargo.toml", &["Cargo.toml"]);
    }

    #[test]
    fn files_that_the_build_does_not_read_change_nothing() {
        check("crates/cli/src/main.rs", &[]);
        check("crates/js/README.md", &[]);
        check("crates/js/dist/worker.js", &[]);
        check("crates/js/prebuilt.json.gz", &[]);
        check("crates/js/tests/page.test.js", &[]);
        check("crates/mesh/src/.lib.rs.swp", &[]);
    }

    #[test]
    fn renamed_source_changes_its_part() {
        let workspace = workspace();
        let source = workspace.path().join("crates/mesh/src");
        fs::rename(source.join("lib.rs"), source.join("main.rs")).unwrap();
        assert_eq!(read(workspace.path(), BYTES).changed(workspace.path()).unwrap(), ["crates/mesh"]);
    }

    #[test]
    fn other_version_or_feature_changes_the_dependencies() {
        let workspace = workspace();
        for dependency in ["bytes v1.0.1 std", "bytes v1.0.0 serde,std"] {
            assert_eq!(read(workspace.path(), dependency).changed(workspace.path()).unwrap(), [DEPENDENCIES]);
        }
    }

    #[test]
    fn digests_do_not_depend_on_the_place_of_the_workspace() {
        assert_eq!(read(workspace().path(), BYTES), read(workspace().path(), BYTES));
    }

    #[test]
    fn record_without_digests_is_stale() {
        let workspace = workspace();
        write(workspace.path(), RECORD, "ee20a8514a6bdf5a636a2b995d8a30143df2fa62\n");
        assert!(has_interface_changed(workspace.path()).unwrap());
    }

    #[test]
    fn every_named_input_exists() {
        let package = PACKAGE_INPUTS.map(|input| root().join(FOLDER).join(input));
        let others = CONFIGURATION.iter().chain(&INTERFACE).map(|name| root().join(name));
        for path in package.into_iter().chain(others) {
            assert!(path.exists(), "{}", path.display());
        }
    }
}
