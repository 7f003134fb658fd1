//! The `suite` command: executes the runs that are not cached, then reports on all of them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use peerchannel_sim::report::{Report, picture};
use peerchannel_sim::scenario::{Overrides, Scenario, Shelf};
use peerchannel_sim::suite::{ByHand, CODE, Entry, Job, Page, Section, Store, Suite, carry_out, document};
use peerchannel_sim::{Outcome, report};

use crate::args::SuiteOptions;
use crate::{Failure, Verdict, child, write};

/// Maximum number of nodes in each of the suite's scenarios if `--quick` is given.
const QUICK_NODES: usize = 300;
/// Maximum number of seeds for each of the suite's scenarios if `--quick` is given.
const QUICK_SEEDS: usize = 2;

/// A suite entry with its loaded scenario and run parameters.
struct Row {
    entry: Entry,
    scenario: Scenario,
    overrides: Overrides,
    seeds: usize,
}

pub(crate) fn run(options: &SuiteOptions) -> Result<Verdict, Failure> {
    let mut suite = Suite::own().map_err(|error| Failure::Usage(error.to_string()))?;
    if !options.rows.is_empty() {
        suite = suite.only(&options.rows).map_err(Failure::Usage)?;
    }
    let deadline = deadline(options.budget)?;
    let rows = rows(&suite, options.quick)?;
    let jobs = jobs(&rows)?;
    let store = Store::at(&options.store);
    let failed = |error: std::io::Error| Failure::Runtime(error.to_string());
    if options.fresh {
        jobs.iter().try_for_each(|job| store.forget(job)).map_err(failed)?;
    }
    let missing: Vec<Job> = jobs.iter().filter(|job| store.get(job).is_none()).cloned().collect();
    eprintln!("{} runs, {} of them there already; code {CODE}", jobs.len(), jobs.len() - missing.len());
    let mut troubles = Vec::new();
    let mut done = 0;
    let begun = Instant::now();
    let left = carry_out(&missing, options.jobs, Some(deadline), child::run, |finished| {
        let job = &missing[finished.job];
        done += 1;
        let place = format!("[{done}/{}] {} seed {}", missing.len(), job.plan.name, job.plan.seed);
        match finished.result.and_then(|outcome| {
            store.put(job, &outcome).map_err(|error| error.to_string())?;
            Ok(outcome)
        }) {
            Ok(outcome) => eprintln!("{place}: {}", summarize(&outcome)),
            Err(why) => {
                eprintln!("{place}: {why}");
                troubles.push(format!(
                    "{} seed {}: {why}\n  replay: {}",
                    job.plan.name,
                    job.plan.seed,
                    job.plan.replay()
                ));
            }
        }
    });
    eprintln!("{done} runs in {:.1} minutes", begun.elapsed().as_secs_f64() / 60.0);
    // Only a full run of all rows is written as the official report.
    let record = !options.quick && options.rows.is_empty();
    let page =
        Page { words: suite.words.clone(), by_hand: by_hand(&suite)?, commit: commit(), ..Page::default() };
    let verdict = write_report(page, &rows, &jobs, &store, record, options)?;
    if !left.is_empty() {
        eprintln!("{} runs are left, the time is up: the same command continues", left.len());
    }
    if !troubles.is_empty() {
        return Err(Failure::Runtime(troubles.join("\n")));
    }
    Ok(if left.is_empty() { verdict } else { Verdict::Failed })
}

fn deadline(minutes: f64) -> Result<Instant, Failure> {
    let budget = Duration::try_from_secs_f64(minutes * 60.0).ok();
    budget
        .and_then(|budget| Instant::now().checked_add(budget))
        .ok_or_else(|| Failure::Usage(format!("--budget {minutes}: must be a number of minutes from 0 up")))
}

fn rows(suite: &Suite, quick: bool) -> Result<Vec<Row>, Failure> {
    let shelf = Shelf::own();
    let mut rows = Vec::new();
    for entry in &suite.entries {
        let scenario = shelf.load(&entry.scenario)?;
        let seeds = entry.seeds.unwrap_or(scenario.seeds);
        if seeds == 0 {
            continue;
        }
        let nodes = entry.nodes.unwrap_or(scenario.plan.nodes);
        let nodes = Some(if quick { nodes.min(QUICK_NODES) } else { nodes });
        let seeds = if quick { seeds.min(QUICK_SEEDS) } else { seeds };
        let overrides = Overrides { nodes, ..Overrides::default() };
        rows.push(Row { entry: entry.clone(), scenario, overrides, seeds });
    }
    Ok(rows)
}

/// Returns the scenarios that the suite lists but does not run (those with zero seeds).
fn by_hand(suite: &Suite) -> Result<Vec<ByHand>, Failure> {
    let named = suite.entries.iter().filter(|entry| entry.seeds == Some(0));
    let told = named.map(|entry| {
        let scenario = Shelf::own().load(&entry.scenario)?;
        Ok(ByHand { scenario, note: entry.note.clone() })
    });
    told.collect()
}

/// Returns the jobs ordered by seed, so that every scenario has a result even if the time budget runs out.
/// Within a seed the longest jobs come first, so that no long job is left running alone at the end.
fn jobs(rows: &[Row]) -> Result<Vec<Job>, Failure> {
    let mut jobs = Vec::new();
    for (section, row) in rows.iter().enumerate() {
        for seed in 1..=row.seeds as u64 {
            jobs.push(Job::new(section, &row.scenario, row.overrides, seed)?);
        }
    }
    let work = |job: &Job| job.plan.nodes as u128 * job.plan.duration.as_nanos();
    jobs.sort_by_key(|job| (job.plan.seed, std::cmp::Reverse(work(job)), job.section));
    Ok(jobs)
}

fn summarize(outcome: &Outcome) -> String {
    let wall = report::Unit::Seconds.show(outcome.wall_s);
    match outcome.violations_total {
        0 => wall,
        many => format!("{wall}, {many} VIOLATIONS; replay: {}", outcome.replay),
    }
}

/// Prints the results of each of the suite's scenarios, and writes the Markdown report.
fn write_report(
    mut page: Page,
    rows: &[Row],
    jobs: &[Job],
    store: &Store,
    record: bool,
    options: &SuiteOptions,
) -> Result<Verdict, Failure> {
    let mut empty = Vec::new();
    let document_file = options.store.join(if record { "report.md" } else { "quick.md" });
    let pictures = document_file.with_extension("");
    for (index, row) in rows.iter().enumerate() {
        let outcomes: Vec<Outcome> =
            jobs.iter().filter(|job| job.section == index).filter_map(|job| store.get(job)).collect();
        if outcomes.is_empty() {
            empty.push(row.entry.scenario.as_str());
            continue;
        }
        let report = Report::new(&row.scenario, row.overrides, CODE, outcomes);
        println!("{}", report.to_text());
        let picture = match report.most_telling().filter(|_| row.entry.picture || !record) {
            Some(run) => {
                let file = format!("{}-{}.svg", row.scenario.name, report.nodes);
                let svg = picture(&report.title, &run.outcome, report.neighbors).to_svg();
                write(&pictures.join(&file), &svg)?;
                let folder = pictures.file_name().unwrap_or_default().to_string_lossy().into_owned();
                Some(format!("{folder}/{file}"))
            }
            None => None,
        };
        let (scenario, seeds, note) = (row.scenario.clone(), row.seeds, row.entry.note.clone());
        page.sections.push(Section { scenario, report, seeds, note, picture });
    }
    if record && !empty.is_empty() {
        println!("{} was not written: no runs of {}", document_file.display(), empty.join(", "));
        return Ok(Verdict::Failed);
    }
    write(&document_file, &document(&page))?;
    println!("written: {}", document_file.display());
    let passed = page.sections.iter().all(|section| section.report.passes()) && empty.is_empty();
    Ok(if passed { Verdict::Passed } else { Verdict::Failed })
}

/// Returns the current commit and its date, or `None` outside a checkout or without `git`.
fn commit() -> Option<String> {
    let output =
        Command::new("git").args(["log", "-1", "--format=%h, %cs"]).current_dir(root()).output().ok()?;
    let name = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    (output.status.success() && !name.is_empty()).then_some(name)
}

/// Returns the root of the workspace.
fn root() -> PathBuf {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    own.ancestors().nth(2).unwrap_or(own).to_owned()
}
