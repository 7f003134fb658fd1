//! The `tidy` rule that docs/reference/parity.md has no missing row or empty cell, and that every test it cites exists.

use super::named_tests::Tests;
use super::{Finding, Source};

/// For each table in docs/reference/parity.md, the prefix of its row numbers and its expected number of rows.
const TABLES: [(&str, usize); 3] = [("", 123), ("W", 19), ("S", 17)];

/// Number of cells in a row: number, feature, verdict, implementation and tests.
const CELLS: usize = 5;

const DECLINED: &str = "deliberately not";

/// Maximum number of rows whose feature the project declines to implement.
const DECLINED_MAX: usize = 25;

pub(crate) fn check(parity: &Source, tests: &Tests) -> Vec<Finding> {
    let mut expected =
        TABLES.iter().flat_map(|(begin, count)| (1..=*count).map(move |n| format!("{begin}{n}")));
    let mut findings = Vec::new();
    let mut declined = 0;
    let mut find = |line, advice| {
        let file = parity.name.clone();
        findings.push(Finding { file, line, rule: "parity", advice });
    };
    for (number, line) in parity.text.lines().enumerate() {
        let cells: Vec<&str> = line.trim_matches('|').split(" | ").map(str::trim).collect();
        if !line.starts_with('|') || !is_number(cells[0]) {
            continue;
        }
        let next = expected.next().unwrap_or_default();
        if cells[0] != next {
            find(number + 1, format!("row {} stands where {next:?} is expected", cells[0]));
            return findings;
        }
        declined += usize::from(cells.get(2) == Some(&DECLINED));
        row(&cells, tests).into_iter().for_each(|advice| find(number + 1, advice));
    }
    if let Some(missing) = expected.next() {
        find(0, format!("row {missing} is missing"));
    }
    if declined > DECLINED_MAX {
        find(0, format!("{declined} rows are declined, at most {DECLINED_MAX} may be"));
    }
    findings
}

/// Returns the numbers of the rows whose tests were all skipped in the last run. This is not an error: a test
/// is skipped only if this machine lacks a prerequisite.
pub(crate) fn skipped_rows<'a>(parity: &'a Source, tests: &Tests) -> Vec<&'a str> {
    let rows = parity.text.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" | "));
    rows.filter(|(number, _)| is_number(number))
        .filter(|(_, row)| {
            let names = names(row.rsplit(" | ").next().unwrap_or_default());
            !names.is_empty() && names.iter().all(|name| tests.was_skipped(name))
        })
        .map(|(number, _)| number)
        .collect()
}

/// Returns the backticked words in a cell.
fn names(cell: &str) -> Vec<&str> {
    cell.split('`').skip(1).step_by(2).collect()
}

fn is_number(cell: &str) -> bool {
    let digits = cell.trim_start_matches(['W', 'S']);
    !digits.is_empty() && digits.chars().all(|c| c.is_ascii_digit())
}

fn row(cells: &[&str], tests: &Tests) -> Vec<String> {
    let [_, _, verdict, _, shown_by] = cells else { return vec![format!("a row has {CELLS} cells")] };
    let mut advice = Vec::new();
    if cells.iter().any(|cell| cell.is_empty()) {
        advice.push("a cell is empty".to_owned());
    }
    let names = names(shown_by);
    match *verdict {
        "same" | "better" if names.is_empty() => advice.push("name the test that shows it".to_owned()),
        "same" | "better" | "planned" | DECLINED => {}
        other => advice.push(format!("{other:?} is no verdict: same, better, {DECLINED}, planned")),
    }
    for name in names {
        advice.extend(tests.fault(name));
        if tests.fault(name).is_none() && !tests.is_integration_test(name) {
            advice.push(format!("`{name}` can reach what users cannot: name one of a `tests` folder"));
        }
    }
    advice
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::named_tests::of;

    fn findings(text: &str) -> Vec<String> {
        let parity = Source { name: "docs/reference/parity.md".into(), text: text.into() };
        let tests = of("crates/a/tests/a.rs", "#[test]\nfn it_works() {}\n", None);
        check(&parity, &tests).into_iter().map(|finding| finding.advice).collect()
    }

    #[test]
    fn every_row_of_the_parity_table_needs_a_verdict_and_a_test() {
        let row = |id: String| format!("| {id} | a thing | same | `x` | `it_works` |\n");
        let all: String = TABLES
            .iter()
            .flat_map(|(begin, count)| (1..=*count).map(move |n| row(format!("{begin}{n}"))))
            .collect();
        assert_eq!(findings(&format!("| # | What |\n| --- | --- |\n{all}")), Vec::<String>::new());
        let one = |before: &str, after: &str| findings(&all.replacen(before, after, 1));
        assert_eq!(one("`it_works`", "`it_is_gone`"), ["there is no test `it_is_gone`"]);
        assert_eq!(one("`it_works`", "some"), ["name the test that shows it"]);
        assert_eq!(one("a thing", " "), ["a cell is empty"]);
        assert!(one("same", "alike")[0].contains("no verdict"));
        assert!(one("| 7 |", "| 8 |")[0].contains("where \"7\" is expected"));
        assert!(findings(&all.replace("same", "deliberately not"))[0].contains("declined"));
        assert_eq!(findings(""), ["row 1 is missing"]);
    }

    #[test]
    fn parity_row_is_listed_if_all_of_its_tests_were_skipped() {
        let row = |number, tests| format!("| {number} | a thing | same | `x` | {tests} |\n");
        let text = row(1, "`one`") + &row(2, "`one`, `other`") + &row(3, "`other`") + &row(4, "–");
        let parity = Source { name: "docs/reference/parity.md".into(), text };
        let tests = "#[test]\nfn one() {}\n#[test]\nfn other() {}\n";
        let tests = of("crates/a/tests/a.rs", tests, Some("skipped one\nok other"));
        assert_eq!(skipped_rows(&parity, &tests), ["1"]);
    }
}
