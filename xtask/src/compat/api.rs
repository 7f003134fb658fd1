//! The comparison of the published libraries' API with that of each release, using `cargo-semver-checks`.
//!
//! On its own, that tool rebuilds the dependencies for each crate and each of the two versions. To avoid
//! that, this module builds rustdoc JSON once per version, in a shared target directory, and passes the JSON
//! to the tool.
//!
//! Given only the JSON, the tool cannot see cargo features or items re-exported from other crates. This
//! module therefore compares the names of features and re-exports itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::release::{Release, clean_members};
use crate::package::is_published;
use crate::process::{self, at, cargo, cargo_here};
use crate::{cross, root};

/// The flags that `cargo-semver-checks` passes when it runs rustdoc itself.
const RUSTDOCFLAGS: &str = "-Z unstable-options --document-private-items --document-hidden-items \
                            --output-format=json --cap-lints=allow";

pub(super) fn check(releases: &[Release], target_dir: &Path) -> Result<(), String> {
    if let Some(reason) = missing() {
        return Err(reason);
    }
    let (new, mut sides) = (Workspace::open(root())?, Vec::new());
    for release in releases {
        let old = Workspace::open(release.source()?)?;
        let docs =
            release.cached(&format!("api-{}", toolchain()?), |folder| old.document(target_dir, folder))?;
        sides.push((release.version(), old, docs));
    }
    let new_docs = tempfile::tempdir().map_err(|error| format!("no temporary folder: {error}"))?;
    new.document(target_dir, new_docs.path())?;

    let mut failures = Vec::new();
    for (version, old, old_docs) in sides {
        let found = compare((&old, &old_docs), (&new, new_docs.path()))?;
        failures.extend(found.iter().map(|failure| format!("{version}: {failure}")));
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n  ")) }
}

/// Returns the reason why this machine cannot run the check, if any.
fn missing() -> Option<String> {
    let is_installed = cargo(&["semver-checks", "--version"]).output().is_ok_and(|ran| ran.status.success());
    (!is_installed)
        .then(|| "cargo-semver-checks is missing: run `cargo install --locked cargo-semver-checks`".into())
}

/// Lists the breaking changes between two workspaces. Each workspace is passed with the folder of its rustdoc
/// JSON.
fn compare(
    (old, old_docs): (&Workspace, &Path),
    (new, new_docs): (&Workspace, &Path),
) -> Result<Vec<String>, String> {
    let mut failures = Vec::new();
    for (name, old_features) in &old.libraries {
        let Some(new_features) = new.libraries.get(name) else {
            failures.push(format!("{name}: no longer a published library"));
            continue;
        };
        for feature in old_features.difference(new_features) {
            failures.push(format!("{name}: feature `{feature}` was removed"));
        }
        let file = json_file(name);
        let (old_json, new_json) = (old_docs.join(&file), new_docs.join(&file));
        for path in exports(&read_json(&old_json)?).difference(&exports(&read_json(&new_json)?)) {
            failures.push(format!("{name}: `{path}` is no longer exported"));
        }
        // A minor release allows additions and rejects breaks, whatever the version numbers say.
        let mut command = cargo(&["semver-checks", "--release-type", "minor"]);
        command.arg("--baseline-rustdoc").arg(old_json).arg("--current-rustdoc").arg(new_json);
        if process::run(&mut command).is_err() {
            failures.push(format!("{name}: cargo-semver-checks failed, see its report above"));
        }
    }
    Ok(failures)
}

fn json_file(package: &str) -> String {
    format!("{}.json", package.replace('-', "_"))
}

/// A cargo workspace whose public API is compared: either a release or the working tree.
struct Workspace {
    root: PathBuf,
    /// The cargo features of each published library, by package name.
    libraries: BTreeMap<String, BTreeSet<String>>,
}

impl Workspace {
    fn open(root: PathBuf) -> Result<Self, String> {
        let metadata = process::metadata_of(&root)?;
        let is_library =
            |package: &Value| elements(&package["targets"]).any(|target| target["kind"][0] == "lib");
        let libraries = elements(&metadata["packages"])
            .filter(|package| is_published(package) && is_library(package))
            .filter_map(|package| {
                Some((
                    package["name"].as_str()?.to_owned(),
                    package["features"].as_object()?.keys().cloned().collect(),
                ))
            })
            .collect();
        Ok(Self { root, libraries })
    }

    /// Writes rustdoc JSON for every library into `folder`.
    fn document(&self, target_dir: &Path, folder: &Path) -> Result<(), String> {
        clean_members(&self.root, target_dir)?;
        let mut doc =
            cargo_here(&["doc", "--locked", "--lib", "--no-deps", "--all-features", "--target-dir"]);
        doc.arg(target_dir).args(self.libraries.keys().flat_map(|name| ["--package", name]));
        cross::skip_c_code(&mut doc, &[""])?;
        process::run(
            doc.current_dir(&self.root)
                .env("CARGO_INCREMENTAL", "0")
                .env("RUSTC_BOOTSTRAP", "1") // JSON output is unstable.
                .env("RUSTDOCFLAGS", RUSTDOCFLAGS)
                .env_remove("CARGO_ENCODED_RUSTDOCFLAGS"),
        )?;
        for file in self.libraries.keys().map(|name| json_file(name)) {
            let built = target_dir.join("doc").join(&file);
            fs::copy(&built, folder.join(file)).map_err(at(&built))?;
            // Otherwise the next workspace could mistake this file for its own output.
            fs::remove_file(&built).map_err(at(&built))?;
        }
        Ok(())
    }
}

/// Returns the toolchain version, usable as a file name. The rustdoc JSON format depends on it.
fn toolchain() -> Result<String, String> {
    let output = cargo(&["--version"]).output().map_err(|error| format!("cannot start cargo: {error}"))?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().replace(['(', ')'], "").replace(' ', "-"))
}

fn read_json(path: &Path) -> Result<Value, String> {
    let bytes = fs::read(path).map_err(at(path))?;
    serde_json::from_slice(&bytes).map_err(|error| format!("{}: {error}", path.display()))
}

/// Returns the paths of the public items and re-exports in a crate's public modules.
fn exports(rustdoc: &Value) -> BTreeSet<String> {
    let item = |id: &Value| &rustdoc["index"][id.to_string()];
    let mut paths = BTreeSet::new();
    let mut modules = vec![(String::new(), item(&rustdoc["root"]))];
    while let Some((prefix, module)) = modules.pop() {
        let children = elements(&module["inner"]["module"]["items"]).map(item);
        for child in children.filter(|child| child["visibility"] == "public") {
            let Some(name) = child["name"].as_str().or(child["inner"]["use"]["name"].as_str()) else {
                continue;
            };
            paths.insert(format!("{prefix}{name}"));
            if child["inner"]["module"].is_object() {
                modules.push((format!("{prefix}{name}::"), child));
            }
        }
    }
    paths
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn exports_include_re_exports_and_skip_private_modules() {
        let rustdoc = json!({ "root": 0, "index": {
            "0": { "inner": { "module": { "items": [1, 2] } } },
            "1": { "name": "open", "visibility": "public", "inner": { "module": { "items": [3] } } },
            "2": { "name": "closed", "visibility": "crate", "inner": { "module": { "items": [3] } } },
            "3": { "name": null, "visibility": "public", "inner": { "use": { "name": "Bytes" } } },
        }});
        assert_eq!(Vec::from_iter(exports(&rustdoc)), ["open", "open::Bytes"]);
    }
}
