//! The `tidy` rule that every guarantee in the docs cites a test that would fail if the guarantee were
//! broken, and that plain `cargo test` runs one of the cited tests.

use super::named_tests::Tests;
use super::{Finding, Source};

/// Minimum number of underscores for a backticked word to count as a test name.
const SENTENCE: usize = 4;

/// Checks the table rows that begin with a guarantee in bold.
pub(crate) fn check(guarantees: &Source, tests: &Tests) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (number, line) in guarantees.text.lines().enumerate().filter(|(_, line)| line.starts_with("| **")) {
        let names: Vec<&str> = line.split('`').skip(1).step_by(2).filter(|word| is_test(word)).collect();
        let mut advice: Vec<String> = names.iter().filter_map(|name| tests.fault(name)).collect();
        if names.is_empty() {
            advice.push("name a test that would fail if this were broken".into());
        } else if advice.is_empty() && !names.iter().any(|name| tests.is_default(name)) {
            advice.push("name a test that plain `cargo test` runs: in a library, and not ignored".into());
        }
        findings.extend(advice.into_iter().map(|advice| Finding {
            file: guarantees.name.clone(),
            line: number + 1,
            rule: "promise without a test",
            advice,
        }));
    }
    findings
}

fn is_test(word: &str) -> bool {
    word.matches('_').count() >= SENTENCE && word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::named_tests::of;

    const TESTS: &str = "#[test]\nfn it_comes_once_and_in_order() {}\n\
        #[test]\n#[ignore = \"slow\"]\nfn it_holds_for_a_year() {}\n";

    fn findings(row: &str) -> Vec<String> {
        let tests = of("crates/a/tests/a.rs", TESTS, None);
        let found = check(&Source { name: "docs/reference/guarantees.md".into(), text: row.into() }, &tests);
        found.into_iter().map(|finding| finding.advice).collect()
    }

    #[test]
    fn guarantee_must_cite_a_test_that_cargo_test_runs() {
        assert!(findings("| **Order** | `it_holds_for_a_year` |")[0].contains("plain `cargo test`"));
        assert!(findings("| **Order** | `it_holds_for_a_year`, `it_comes_once_and_in_order` |").is_empty());
    }

    #[test]
    fn guarantee_must_cite_an_existing_test() {
        assert!(findings("| **Order** | As published. | `it_comes_once_and_in_order` |").is_empty());
        assert!(findings("| Order between origins | There is none. |").is_empty());
        assert_eq!(
            findings("| **Order** | `Gap` | a test |"),
            ["name a test that would fail if this were broken"]
        );
        assert_eq!(
            findings("| **Order** | `it_was_taken_away_again` |"),
            ["there is no test `it_was_taken_away_again`"]
        );
    }
}
