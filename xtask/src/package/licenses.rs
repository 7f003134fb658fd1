//! The check that every published crate contains both license texts.
//!
//! Cargo packs only files in a crate's folder, so each crate has copies. Symbolic links would not do: Git for
//! Windows checks a link out as a text file with the name of its target, which would be published as the license.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::process::{self, cargo};
use crate::root;

const LICENSES: [&str; 2] = ["LICENSE-APACHE", "LICENSE-MIT"];

/// Describes each license text that the package of `cargo metadata` would lack.
pub(super) fn missing(package: &Value) -> Result<Vec<String>, String> {
    let name = package["name"].as_str().unwrap_or_default();
    let folder = package["manifest_path"].as_str().and_then(|manifest| Path::new(manifest).parent());
    let folder = folder.ok_or_else(|| format!("{name}: no manifest in the metadata"))?;
    let packed = process::output(&mut cargo(&["package", "--list", "--allow-dirty", "--package", name]))?;
    Ok(faults(folder, &packed).iter().map(|fault| format!("{name}: {fault}")).collect())
}

/// Compares the licenses in `folder` with those of the workspace. `packed` lists the files of its package.
fn faults(folder: &Path, packed: &str) -> Vec<String> {
    let mut faults = Vec::new();
    for license in LICENSES {
        let copy = folder.join(license);
        let is_copy = fs::read(&copy).ok() == fs::read(root().join(license)).ok() && !copy.is_symlink();
        if !is_copy {
            faults.push(format!("copy {license} from the root of the workspace into its folder"));
        } else if !packed.lines().any(|file| file == license) {
            faults.push(format!("add `/{license}` to `include` in its Cargo.toml"));
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::published;

    const PACKED: &str = "Cargo.toml\nLICENSE-APACHE\nLICENSE-MIT\n";

    #[test]
    fn every_published_crate_has_both_licenses() {
        let metadata = process::metadata().unwrap();
        let packages = published(&metadata);
        assert!(!packages.is_empty());
        let faults: Vec<String> =
            packages.into_iter().flat_map(|package| missing(package).unwrap()).collect();
        assert!(faults.is_empty(), "{}", faults.join("\n"));
    }

    #[test]
    fn python_package_has_both_licenses() {
        let folder = root().join("crates/python");
        let project = fs::read_to_string(folder.join("pyproject.toml")).unwrap();
        let listed = project.lines().find(|line| line.starts_with("license-files")).unwrap();
        assert_eq!(faults(&folder, &listed.replace('"', "\n")), [""; 0]);
    }

    #[test]
    fn missing_different_and_unpacked_licenses_are_reported() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        assert_eq!(faults(folder, PACKED).len(), 2);
        fs::copy(root().join("LICENSE-APACHE"), folder.join("LICENSE-APACHE")).unwrap();
        fs::write(folder.join("LICENSE-MIT"), "../../LICENSE-MIT").unwrap();
        let expected = [
            "add `/LICENSE-APACHE` to `include` in its Cargo.toml",
            "copy LICENSE-MIT from the root of the workspace into its folder",
        ];
        assert_eq!(faults(folder, "Cargo.toml\n"), expected);
    }

    #[cfg(unix)]
    #[test]
    fn symbolic_link_is_not_a_copy() {
        let folder = tempfile::tempdir().unwrap();
        for license in LICENSES {
            std::os::unix::fs::symlink(root().join(license), folder.path().join(license)).unwrap();
        }
        assert_eq!(faults(folder.path(), PACKED).len(), 2);
    }
}
