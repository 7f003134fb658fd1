//! Helpers that run tests with cargo-nextest and parse its results.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::default_members::DefaultMembers;
use crate::process::{cargo, shown};

/// The result of `cargo nextest list`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Listing {
    pub(crate) binaries: usize,
    tests: Vec<Listed>,
}

#[derive(Debug, PartialEq, Eq)]
struct Listed {
    package: String,
    binary_id: String,
    name: String,
    is_ignored: bool,
}

impl Listing {
    /// Returns a filterset that selects every test that plain `cargo test` does not run.
    pub(crate) fn filterset_of_rest(&self, defaults: &DefaultMembers) -> String {
        let mut terms = BTreeSet::from(["none()".to_owned()]);
        for Listed { package, binary_id, name, is_ignored } in &self.tests {
            if !defaults.has_package(package) {
                terms.insert(format!("package(={package})"));
            } else if *is_ignored {
                terms.insert(format!("(binary_id(={binary_id}) & test(={name}))"));
            }
        }
        Vec::from_iter(terms).join(" | ")
    }

    /// Returns the names of the tests that plain `cargo test` runs.
    pub(crate) fn default_tests(&self, defaults: &DefaultMembers) -> impl Iterator<Item = &str> {
        let runs = |test: &&Listed| defaults.has_package(&test.package) && !test.is_ignored;
        self.tests.iter().filter(runs).map(|test| test.name.as_str())
    }
}

/// A finished test.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Finished<'a> {
    pub(crate) name: &'a str,
    pub(crate) passed: bool,
}

pub(crate) fn is_installed() -> bool {
    let mut version = cargo(&["nextest", "--version"]);
    version.stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

/// Builds the selected targets and lists their tests.
pub(crate) fn list(targets: &[&str]) -> Result<Listing, String> {
    let mut command = cargo(&["nextest", "list", "--message-format", "json"]);
    let name = shown(command.args(targets));
    eprintln!("$ {name}");
    let output = command.stderr(Stdio::inherit()).output().map_err(|e| format!("`{name}`: {e}"))?;
    if !output.status.success() {
        return Err(format!("`{name}` ended with {}", output.status));
    }
    let list = serde_json::from_slice(&output.stdout).map_err(|e| format!("`{name}`: {e}"))?;
    parse_listing(&list).ok_or(format!("`{name}` printed an unknown format"))
}

fn parse_listing(list: &Value) -> Option<Listing> {
    let suites = list["rust-suites"].as_object()?;
    let mut tests = Vec::new();
    for (binary_id, suite) in suites {
        for (name, case) in suite["testcases"].as_object()? {
            tests.push(Listed {
                package: suite["package-name"].as_str()?.to_owned(),
                binary_id: binary_id.clone(),
                name: name.clone(),
                is_ignored: case["ignored"] == true,
            });
        }
    }
    Some(Listing { binaries: suites.len(), tests })
}

/// Builds the command whose output [`parse_status`] reads. Its options override the user's nextest settings.
pub(crate) fn run_command(targets: &[&str]) -> Command {
    let mut command = cargo(&["nextest", "run", "--no-fail-fast", "--retries=0", "--color=never"]);
    // Each result is printed once. A filter may match doc tests only.
    command.args(["--status-level=pass", "--final-status-level=none", "--no-tests=pass"]).args(targets);
    command
}

/// Parses a line such as `PASS [   0.004s] ( 1/20) crate::binary module::name`.
pub(crate) fn parse_status(line: &str) -> Option<Finished<'_>> {
    let (status, rest) = line.trim_start().split_once(" [")?;
    let (seconds, rest) = rest.split_once("s] ")?;
    // Progress lines about running tests have `[> 60.000s]`.
    seconds.trim().parse::<f64>().ok()?;
    let is_status = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || b" +-".contains(&byte);
    let name = rest.split_whitespace().next_back()?;
    status.bytes().all(is_status).then_some(Finished { name, passed: matches!(status, "PASS" | "LEAK") })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_final_status_lines_are_parsed_as_results() {
        let check = |line: &str, passed: Option<bool>| {
            assert_eq!(parse_status(line), passed.map(|passed| Finished { name: "a::b", passed }), "{line}");
        };
        check("        PASS [   0.004s] (   1/1500) xtask::bin/xtask a::b", Some(true));
        check("        PASS [   0.004s] xtask a::b", Some(true));
        check("        LEAK [   0.304s] (2/9) xtask a::b", Some(true));
        for status in ["FAIL", "SIGSEGV", "TIMEOUT", "FAIL + LEAK", "ABORT SIG 40"] {
            check(&format!("  {status} [ 120.000s] (3/9) xtask a::b"), Some(false));
        }
        check("        SLOW [> 60.000s] (─────────) xtask a::b", None);
        check("     Summary [ 200.000s] 9 tests run: 9 passed, 0 skipped", None);
        check("    test a::b ... FAILED", None);
    }

    #[test]
    fn rest_has_the_ignored_tests_of_default_members_and_all_tests_of_other_packages() {
        let cases = json!({ "slow": { "ignored": true }, "quick": { "ignored": false } });
        let suite = |package| json!({ "package-name": package, "testcases": cases });
        let list = json!({ "rust-suites": { "a::one": suite("a"), "b::two": suite("b") } });
        let listing = parse_listing(&list).unwrap();
        let defaults = DefaultMembers::example();
        assert_eq!(listing.binaries, 2);
        assert_eq!(Vec::from_iter(listing.default_tests(&defaults)), ["quick"]);
        assert_eq!(
            listing.filterset_of_rest(&defaults),
            "(binary_id(=a::one) & test(=slow)) | none() | package(=b)"
        );
        assert_eq!(parse_listing(&json!({})), None);
    }
}
