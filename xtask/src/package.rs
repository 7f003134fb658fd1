//! The `package` command, which packages every crate that is to be published, and publishes them.
//!
//! The crates depend on each other and none is published yet, so cargo packages them in one run and resolves
//! each sibling from the package it has just built.

mod install;
mod licenses;
mod publish;

use std::path::{self, Path};

use serde_json::Value;

use self::install::Packed;
use crate::js;
use crate::process::{self, at, cargo};

/// How thoroughly the packages are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    /// Create the packages and resolve their dependencies.
    Pack,
    /// Create the packages, and build each crate from its package alone.
    Build,
    /// Create and build the packages, then install the `peerchannel` command and run its demo.
    Install,
}

pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    let (depth, target_dir) = match args {
        [] => (Depth::Pack, process::target_dir()?),
        ["--verify"] => (Depth::Build, process::target_dir()?),
        ["--install"] => (Depth::Install, process::target_dir()?),
        ["--install", "--target-dir", dir] => {
            (Depth::Install, path::absolute(dir).map_err(at(Path::new(dir)))?)
        }
        ["--publish"] => return publish(),
        _ => {
            return Err(format!(
                "package: unknown arguments {args:?}: use --verify, --publish or --install [--target-dir DIR]"
            ));
        }
    };
    let metadata = process::metadata()?;
    let empty = Vec::new();
    let packages = metadata["packages"].as_array().unwrap_or(&empty);
    require_complete(&published(&metadata))?;
    let unpublished: Vec<String> = packages
        .iter()
        .filter(|p| !is_published(p))
        .filter_map(|p| p["name"].as_str().map(String::from))
        .collect();
    let args = arguments(&unpublished, depth);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    process::run(cargo(&args).arg("--target-dir").arg(&target_dir))?;
    if depth != Depth::Install {
        return Ok(());
    }
    let packed: Vec<Packed<'_>> = published(&metadata)
        .into_iter()
        .filter_map(|p| Some(Packed { name: p["name"].as_str()?, version: p["version"].as_str()? }))
        .collect();
    install::check(&packed, &target_dir)
}

/// Uploads the crates. An upload is permanent, so all of them are checked and packed before the first.
fn publish() -> Result<(), String> {
    js::require_current().map_err(|why| format!("package: {why}"))?;
    run(&[])?;
    publish::run(&published(&process::metadata()?))
}

/// Fails if a package lacks a manifest field or a license text.
fn require_complete(packages: &[&Value]) -> Result<(), String> {
    let mut faults = Vec::new();
    for package in packages {
        faults.extend(missing(package));
        faults.extend(licenses::missing(package)?);
    }
    if faults.is_empty() {
        Ok(())
    } else {
        Err(format!("a package is not complete:\n  {}", faults.join("\n  ")))
    }
}

/// Returns the published packages in the output of `cargo metadata`.
fn published(metadata: &Value) -> Vec<&Value> {
    metadata["packages"].as_array().into_iter().flatten().filter(|package| is_published(package)).collect()
}

/// Returns whether a package is published. In the metadata, `publish = false` is an empty list of registries.
pub(crate) fn is_published(package: &Value) -> bool {
    package["publish"].as_array().is_none_or(|registries| !registries.is_empty())
}

/// Describes each manifest field that the package's registry page would lack.
fn missing(package: &Value) -> Vec<String> {
    let name = package["name"].as_str().unwrap_or_default();
    ["description", "license", "readme", "documentation", "rust_version", "keywords", "categories"]
        .iter()
        .filter(|field| package[**field].is_null() || package[**field].as_array().is_some_and(Vec::is_empty))
        .map(|field| format!("{name}: add `{field}` to its Cargo.toml"))
        .collect()
}

fn arguments(unpublished: &[String], depth: Depth) -> Vec<String> {
    let mut args: Vec<String> = ["package", "--workspace", "--allow-dirty"].map(String::from).into();
    for name in unpublished {
        args.extend(["--exclude".to_owned(), name.clone()]);
    }
    if depth != Depth::Build {
        args.push("--no-verify".to_owned());
    }
    args
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unpublished_crates_are_excluded() {
        assert!(!is_published(&json!({"publish": []})));
        assert!(is_published(&json!({"publish": null})));
        let args = arguments(&["xtask".into()], Depth::Pack);
        assert_eq!(args.join(" "), "package --workspace --allow-dirty --exclude xtask --no-verify");
    }

    #[test]
    fn missing_and_empty_fields_are_reported() {
        let package = json!({
            "name": "a", "license": "MIT", "readme": "README.md", "documentation": "x", "rust_version": "1.95",
            "keywords": [], "categories": ["x"],
        });
        assert_eq!(
            missing(&package),
            ["a: add `description` to its Cargo.toml", "a: add `keywords` to its Cargo.toml"]
        );
    }
}
