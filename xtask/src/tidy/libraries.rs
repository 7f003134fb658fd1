//! The `tidy` rule that plain `cargo test` covers every published library.

use serde_json::Value;

use super::Finding;
use crate::default_members::DefaultMembers;
use crate::package::is_published;

pub(super) fn check(metadata: &Value, defaults: &DefaultMembers) -> Vec<Finding> {
    let mut findings = Vec::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let name = package["name"].as_str().unwrap_or_default();
        let mut targets = package["targets"].as_array().into_iter().flatten();
        let is_library = targets.any(|target| target["kind"][0] == "lib");
        if is_library && is_published(package) && !defaults.has_package(name) {
            let advice = format!("add {name} to default-members, so that `cargo test` tests it");
            findings.push(Finding { file: "Cargo.toml".into(), line: 0, rule: "untested library", advice });
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn published_library_must_be_a_default_member() {
        let package = |name, kind| json!({ "name": name, "targets": [{ "kind": [kind] }] });
        let metadata = json!({ "packages": [package("a", "lib"), package("b", "lib"), package("c", "bin")] });
        let findings = check(&metadata, &DefaultMembers::example());
        let advice: Vec<_> = findings.iter().map(|finding| finding.advice.as_str()).collect();
        assert_eq!(advice, ["add b to default-members, so that `cargo test` tests it"]);
    }
}
