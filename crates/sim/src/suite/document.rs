//! Rendering of a suite's results as a Markdown page.

use crate::report::{Report, Side, Table, Verdict};
use crate::scenario::Scenario;

/// One scenario of the suite, with its results.
#[derive(Debug)]
pub struct Section {
    /// The scenario.
    pub scenario: Scenario,
    /// The scenario's results.
    pub report: Report,
    /// Number of seeds planned, which may exceed the number run so far.
    pub seeds: usize,
    /// The remark on this scenario's results, taken from `suite.toml`.
    pub note: String,
    /// Path of the scenario's plot, relative to the document.
    pub picture: Option<String>,
}

/// A scenario that is too expensive for the suite and is run manually.
#[derive(Debug)]
pub struct ByHand {
    /// The scenario.
    pub scenario: Scenario,
    /// The results of a manual run, as prose.
    pub note: String,
}

/// The content of the results page.
#[derive(Debug, Default)]
pub struct Page {
    /// The page's introduction, taken from `suite.toml`.
    pub words: String,
    /// The scenarios that were run.
    pub sections: Vec<Section>,
    /// The scenarios that are only run manually.
    pub by_hand: Vec<ByHand>,
    /// The commit of the simulated code, if known.
    pub commit: Option<String>,
}

/// Renders the page: a table of all checked targets, then a section per scenario.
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
    let commit = commit.map_or_default(|commit| format!(" (commit {commit})"));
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

/// Returns a heading that distinguishes rows of the same scenario by node count.
fn heading(section: &Section) -> String {
    format!("{}, {} nodes", section.scenario.name, section.report.nodes)
}

/// Capitalizes a title and appends a full stop.
fn sentence(title: &str) -> String {
    let mut letters = title.chars();
    let first: String = letters.next().map_or_default(|first| first.to_uppercase().collect());
    format!("{first}{}.", letters.as_str())
}
