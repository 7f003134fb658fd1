//! What came of a suite, as a page of documentation.

use crate::report::{Report, Side, Table, Verdict};
use crate::scenario::Scenario;

/// One scenario of the suite and what came of it.
#[derive(Debug)]
pub struct Section {
    /// The scenario.
    pub scenario: Scenario,
    /// What came of it.
    pub report: Report,
    /// Seeds it should have been run with.
    pub seeds: usize,
    /// What the suite's list says about its figures.
    pub note: String,
    /// Its picture, relative to the document.
    pub picture: Option<String>,
}

/// A scenario that takes too much for a suite, and what it came to when somebody ran it.
#[derive(Debug)]
pub struct ByHand {
    /// The scenario.
    pub scenario: Scenario,
    /// Its figures, in words.
    pub note: String,
}

/// All that the page tells.
#[derive(Debug, Default)]
pub struct Page {
    /// What the suite's list says about all rows.
    pub words: String,
    /// What was run.
    pub sections: Vec<Section>,
    /// What was not.
    pub by_hand: Vec<ByHand>,
    /// That of the code, if it is known.
    pub commit: Option<String>,
}

/// The page: one table of all that is judged, then each scenario.
#[must_use]
pub fn document(page: &Page) -> String {
    let Page { words, sections, by_hand, commit } = page;
    let mut text = String::from(
        "# What the simulator measures\n\n\
         <!-- Written by `cargo xtask sim suite`. Do not edit: the words come from crates/sim/scenarios \
         and crates/sim/suite.toml. -->\n\n\
         The nodes are the production state machine, the network between them is modelled, the time is \
         virtual: crates/sim/README.md explains the model and these tables.\n\
         `mean`, `p99` and `worst` are over the seeds of a line; with fewer than 100 of them the p99 is \
         the worst.\n",
    );
    text += &format!("{}\n\n{}\n\n", words.trim(), verdict(sections, commit.as_deref()));
    let mut table = Table::new([
        ("what", Side::Left),
        ("nodes", Side::Right),
        ("seeds", Side::Right),
        ("target", Side::Left),
        ("mean", Side::Right),
        ("p99", Side::Right),
        ("worst", Side::Right),
        ("verdict", Side::Left),
        ("command", Side::Left),
    ]);
    for Section { report, .. } in sections {
        for row in report.rows.iter().filter(|row| row.verdict != Verdict::Shown) {
            let what = format!("{}: {}", report.title, row.what);
            let command = format!("`{}`", report.command);
            let size = [what, report.nodes.to_string(), report.runs.len().to_string()];
            table.push(size.into_iter().chain(row.cells()).chain([command]));
        }
    }
    text += &table.to_markdown();
    for section in sections {
        text += &one(section);
    }
    for ByHand { scenario, note } in by_hand {
        let (name, nodes) = (&scenario.name, scenario.plan.nodes);
        text += &format!("\n## {name}, {nodes} nodes, by hand\n\n{}\n\n", sentence(&scenario.title));
        text += &format!("{}\n\n```\ncargo xtask sim {name}\n```\n", note.trim());
    }
    text
}

fn verdict(sections: &[Section], commit: Option<&str>) -> String {
    let failing: Vec<String> = sections.iter().filter(|s| !s.report.passes()).map(heading).collect();
    let runs: usize = sections.iter().map(|section| section.report.runs.len()).sum();
    let code = sections.first().map_or("", |section| section.report.code.as_str());
    let met = match failing.as_slice() {
        [] => "Every target is met and every invariant held".to_owned(),
        some => format!("Not all is met: see {}", some.join(", ")),
    };
    let commit = commit.map(|commit| format!(" (commit {commit})")).unwrap_or_default();
    format!("{met}, in {runs} runs of code `{code}`{commit}.")
}

fn one(section: &Section) -> String {
    let Section { scenario, report, seeds, note, picture } = section;
    let mut text = format!("\n## {}\n\n{}\n\n", heading(section), sentence(&report.title));
    if !scenario.shows.is_empty() {
        text += &format!("{}\n\n", scenario.shows);
    }
    let run = report.runs.len();
    let of = if run < *seeds { format!("{run} of {seeds} seeds so far") } else { format!("{run} seeds") };
    let minutes = report.duration_s / 60.0;
    let wall: f64 = report.runs.iter().map(|run| run.outcome.wall_s).sum::<f64>() / (run.max(1) as f64);
    text += &format!(
        "{} nodes, {minutes:.1} minutes of virtual time, {of}, {wall:.1} s of computing each, {} violations of \
         invariants.\n\n",
        report.nodes,
        report.violations(),
    );
    let mut table = Table::new([
        ("what", Side::Left),
        ("target", Side::Left),
        ("mean", Side::Right),
        ("p99", Side::Right),
        ("worst", Side::Right),
        ("verdict", Side::Left),
    ]);
    for row in &report.rows {
        table.push(std::iter::once(row.what.clone()).chain(row.cells()));
    }
    text += &format!("{}\n```\n{}\n```\n", table.to_markdown(), report.command);
    for run in report.runs.iter().filter(|run| !run.passed) {
        text += &format!("\nSeed {} did not pass: `{}`.\n", run.seed, run.replay);
    }
    if !note.trim().is_empty() {
        text += &format!("\n{}\n", note.trim());
    }
    if let Some(picture) = picture {
        text += &format!("\n![{} over virtual time]({picture})\n", scenario.name);
    }
    text
}

/// What tells a row from others of the same scenario.
fn heading(section: &Section) -> String {
    format!("{}, {} nodes", section.scenario.name, section.report.nodes)
}

/// A title as a sentence.
fn sentence(title: &str) -> String {
    let mut letters = title.chars();
    let first: String = letters.next().map(|first| first.to_uppercase().collect()).unwrap_or_default();
    format!("{first}{}.", letters.as_str())
}
