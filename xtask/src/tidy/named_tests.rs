//! The `tidy` rule that a test cited in the docs must exist, must be one that `cargo xtask test --full` runs,
//! and must have passed in the last such run.

use std::collections::BTreeMap;

use super::Source;
use crate::default_members::DefaultMembers;

/// The workspace's tests by name, with their last outcomes.
pub(crate) struct Tests(BTreeMap<String, Test>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Test {
    file: String,
    runner: Runner,
    last: Last,
}

/// The quickest command that runs a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Runner {
    CargoTest,
    Xtask,
    /// The test is ignored by both.
    Neither,
}

/// A test's outcome in the report of the last full run.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Last {
    /// The outcome is unknown, because there is no saved test report or the test's file has changed since the
    /// report was written.
    Unknown,
    Missing,
    /// The test was skipped because this machine lacks a prerequisite.
    Skipped,
    Ended(String),
}

impl Tests {
    /// Collects the tests declared in `files`. `report` has a line `outcome name` for each test that ran. The
    /// report is ignored for a file if `is_newer` returns true for that file.
    pub(crate) fn new(
        files: &[Source],
        defaults: &DefaultMembers,
        report: Option<&str>,
        is_newer: &dyn Fn(&str) -> bool,
    ) -> Self {
        let outcomes: Option<BTreeMap<&str, &str>> =
            report.map(|text| text.lines().filter_map(|l| l.split_once(' ')).map(|(o, n)| (n, o)).collect());
        let mut tests = BTreeMap::new();
        for file in files.iter().filter(|file| file.name.ends_with(".rs")) {
            let declared = declared(&file.text);
            let outcomes = outcomes.as_ref().filter(|_| !declared.is_empty() && !is_newer(&file.name));
            for (name, ignored) in declared {
                let last = match outcomes.map(|outcomes| outcomes.get(name)) {
                    None => Last::Unknown,
                    Some(None) => Last::Missing,
                    Some(Some(&"skipped")) => Last::Skipped,
                    Some(Some(outcome)) => Last::Ended((*outcome).to_owned()),
                };
                let runner = match (defaults.has_file(&file.name), ignored) {
                    (true, false) => Runner::CargoTest,
                    (true, true) | (false, false) => Runner::Xtask,
                    (false, true) => Runner::Neither,
                };
                tests.insert(name.to_owned(), Test { file: file.name.clone(), runner, last });
            }
        }
        Self(tests)
    }

    /// Returns the reason why the docs may not cite the test `name`, or `None` if they may.
    pub(crate) fn fault(&self, name: &str) -> Option<String> {
        let Some(test) = self.0.get(name) else { return Some(format!("there is no test `{name}`")) };
        match &test.last {
            _ if test.runner == Runner::Neither => Some(format!("`{name}` is ignored")),
            Last::Missing => Some(format!("`{name}` did not run with the others: is its crate a member?")),
            Last::Ended(outcome) if outcome != "ok" => {
                Some(format!("`{name}` ended with {outcome} in the last run"))
            }
            Last::Unknown | Last::Skipped | Last::Ended(_) => None,
        }
    }

    /// Returns whether plain `cargo test` runs a test.
    pub(crate) fn is_default(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|test| test.runner == Runner::CargoTest)
    }

    /// Returns whether a test was skipped in the last run because this machine lacks a prerequisite.
    pub(crate) fn was_skipped(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|test| test.last == Last::Skipped)
    }

    /// Returns whether a test is in a `tests` directory, where it can use only the public API and the
    /// command.
    pub(crate) fn is_integration_test(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|test| test.file.contains("/tests/"))
    }
}

/// Returns the name of each test function in `text`, and whether it is ignored.
fn declared(text: &str) -> Vec<(&str, bool)> {
    let (mut is_test, mut ignored, mut found) = (false, false, Vec::new());
    for line in text.lines().map(str::trim_start) {
        is_test |= line.starts_with("#[test]") || line.starts_with("#[tokio::test");
        ignored |= line.starts_with("#[ignore");
        let Some((_, rest)) = line.split_once("fn ").filter(|(before, _)| matches!(*before, "" | "async "))
        else {
            continue;
        };
        if std::mem::take(&mut is_test)
            && let Some((name, _)) = rest.split_once('(')
        {
            found.push((name, ignored));
        }
        ignored = false;
    }
    found
}

/// Collects the tests of a single file, for the unit tests of other rules.
#[cfg(test)]
pub(super) fn of(name: &str, text: &str, report: Option<&str>) -> Tests {
    Tests::new(
        &[Source { name: name.into(), text: text.into() }],
        &DefaultMembers::example(),
        report,
        &|_| false,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "#[test]\n// Why.\nfn it_works() {}\nfn no_test() {}\n\
        #[tokio::test(start_paused = true)]\n#[ignore = \"slow\"]\nasync fn it_waits() {}\n#[test]\nfn last() {}\n";

    #[test]
    fn cited_test_must_exist_and_not_be_ignored() {
        let tests = of("crates/a/tests/a.rs", FILE, None);
        assert_eq!(tests.fault("it_works"), None);
        assert_eq!(tests.fault("last"), None);
        assert_eq!(tests.fault("no_test").unwrap(), "there is no test `no_test`");
        assert_eq!(tests.fault("it_waits"), None, "xtask runs the ignored tests of default members");
        assert!(tests.is_default("it_works") && !tests.is_default("it_waits"));
        let others = of("crates/b/tests/b.rs", FILE, None);
        assert_eq!(others.fault("it_waits").unwrap(), "`it_waits` is ignored");
        assert!(!others.is_default("it_works"));
        assert!(
            tests.is_integration_test("last")
                && !of("crates/a/src/a.rs", FILE, None).is_integration_test("last")
        );
    }

    #[test]
    fn cited_test_must_have_passed_unless_the_report_is_outdated() {
        let report = Some("ok it_works\nFAILED other");
        let tests = of("tests/a.rs", FILE, report);
        assert_eq!(tests.fault("it_works"), None);
        assert!(tests.fault("last").unwrap().contains("did not run"));
        assert!(of("tests/a.rs", FILE, Some("FAILED last")).fault("last").unwrap().contains("FAILED"));
        let files = [Source { name: "tests/a.rs".into(), text: FILE.into() }];
        assert_eq!(
            Tests::new(&files, &DefaultMembers::example(), report, &|_| true).fault("last"),
            None,
            "it is younger than the report"
        );
    }

    #[test]
    fn skipped_test_is_tracked_but_not_an_error() {
        let tests = of("tests/a.rs", FILE, Some("ok it_works\nskipped last"));
        assert_eq!(tests.fault("last"), None);
        assert!(tests.was_skipped("last") && !tests.was_skipped("it_works"));
    }
}
