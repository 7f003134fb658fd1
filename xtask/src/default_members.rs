//! The workspace's default members, whose tests plain `cargo test` runs.
//!
//! In these packages, `#[ignore]` marks a test that is slow or needs another program. `cargo xtask test` runs
//! such tests too.

use serde_json::Value;

/// The package that selects the features of dependencies for the default members. It has no library.
const QUICKSTART: &str = "quickstart";

/// The packages in `default-members`.
pub(crate) struct DefaultMembers(Vec<Member>);

struct Member {
    name: String,
    /// The package's folder relative to the workspace root, with a slash after each component.
    folder: String,
}

impl DefaultMembers {
    /// Reads them from the output of `cargo metadata`.
    pub(crate) fn new(metadata: &Value) -> Self {
        let ids = metadata["workspace_default_members"].as_array().map_or(&[][..], Vec::as_slice);
        let root = metadata["workspace_root"].as_str().unwrap_or_default();
        let member = |package: &Value| {
            let manifest = package["manifest_path"].as_str()?.strip_prefix(root)?.replace('\\', "/");
            let folder = manifest.trim_start_matches('/').strip_suffix("Cargo.toml")?;
            Some(Member { name: package["name"].as_str()?.to_owned(), folder: folder.to_owned() })
        };
        let packages = metadata["packages"].as_array().into_iter().flatten();
        Self(packages.filter(|package| ids.contains(&package["id"])).filter_map(member).collect())
    }

    pub(crate) fn has_package(&self, name: &str) -> bool {
        self.0.iter().any(|member| member.name == name)
    }

    /// Returns whether a path relative to the workspace root belongs to one of them.
    pub(crate) fn has_file(&self, path: &str) -> bool {
        self.0.iter().any(|member| path.starts_with(&member.folder))
    }

    /// Returns the cargo arguments that select every other library, with the workspace's features.
    pub(crate) fn select_others(&self) -> Vec<String> {
        let excluded = self.0.iter().filter(|member| member.name != QUICKSTART);
        let mut args = vec!["--workspace".to_owned()];
        args.extend(excluded.map(|member| format!("--exclude={}", member.name)));
        args
    }

    /// Returns a workspace in which only the package `a` in `crates/a` is a default member.
    #[cfg(test)]
    pub(crate) fn example() -> Self {
        Self(vec![Member { name: "a".into(), folder: "crates/a/".into() }])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn default_members_are_read_from_the_metadata() {
        let package = |name| json!({ "id": name, "name": name, "manifest_path": format!("/w/crates/{name}/Cargo.toml") });
        let members = DefaultMembers::new(&json!({
            "workspace_root": "/w",
            "workspace_default_members": ["c", QUICKSTART],
            "packages": [package("c"), package("cli"), package(QUICKSTART)],
        }));
        assert!(members.has_package("c") && !members.has_package("cli"));
        assert!(members.has_file("crates/c/tests/a.rs") && !members.has_file("crates/cli/tests/a.rs"));
        assert_eq!(members.select_others(), ["--workspace", "--exclude=c"]);
    }
}
