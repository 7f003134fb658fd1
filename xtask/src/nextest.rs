//! Helpers that run tests with cargo-nextest and parse its results.

use std::process::{Command, Stdio};

use serde_json::Value;

use crate::process::{cargo, shown};

/// The result of `cargo nextest list`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Listing {
    pub(crate) binaries: usize,
    /// The `#[ignore]` tests that match the filters. They are taken from the listing because
    /// `cargo nextest run` does not report them.
    pub(crate) ignored: Vec<String>,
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
pub(crate) fn list(targets: &[&str], filters: &[&str]) -> Result<Listing, String> {
    let mut command = cargo(&["nextest", "list", "--message-format", "json"]);
    let name = shown(command.args(targets));
    eprintln!("$ {name}");
    let output = command.stderr(Stdio::inherit()).output().map_err(|e| format!("`{name}`: {e}"))?;
    if !output.status.success() {
        return Err(format!("`{name}` ended with {}", output.status));
    }
    let list = serde_json::from_slice(&output.stdout).map_err(|e| format!("`{name}`: {e}"))?;
    parse_listing(&list, filters).ok_or(format!("`{name}` printed an unknown format"))
}

fn parse_listing(list: &Value, filters: &[&str]) -> Option<Listing> {
    let suites = list["rust-suites"].as_object()?;
    let ignored = suites
        .values()
        .filter_map(|suite| suite["testcases"].as_object())
        .flatten()
        .filter(|(_, case)| case["ignored"] == true)
        .map(|(name, _)| name.clone())
        .filter(|name| filters.is_empty() || filters.iter().any(|filter| name.contains(filter)))
        .collect();
    Some(Listing { binaries: suites.len(), ignored })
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
    fn listing_includes_ignored_tests_that_match_the_filter() {
        let cases = json!({ "a": { "ignored": true }, "b": { "ignored": true }, "c": { "ignored": false } });
        let list = json!({ "rust-suites": { "one": { "testcases": cases }, "two": { "testcases": {} } } });
        assert_eq!(parse_listing(&list, &[]).unwrap().ignored, ["a", "b"]);
        assert_eq!(parse_listing(&list, &["b"]), Some(Listing { binaries: 2, ignored: vec!["b".into()] }));
        assert_eq!(parse_listing(&json!({}), &[]), None);
    }
}
