//! A benchmark that compares this library with raw QUIC, iroh-gossip, gossipsub and zenoh on the same
//! workloads.
//!
//! `cargo xtask bench` builds and runs it; docs/internals/performance.md has the method. Every system is a
//! [`contender::Contender`]. Every workload is generic over the system and counts deliveries in one
//! [`tally::Tally`]. Each run is a separate process.

mod contender;
mod figures;
mod lines;
mod measure;
mod port_meter;
mod report;
mod rows;
mod spawn;
mod systems;
mod tally;
mod target;
mod workload;

use std::process::ExitCode;

use contender::Result;
use port_meter::PortMeter;
use report::Report;
use rows::{Pace, ROWS, Row};
use spawn::{Outcome, Spawner};
use systems::System;
use workload::Job;

const RUNS: usize = 5;

const USAGE: &str = "\
usage: rivals [ROW...] [--all] [--quick] [--only SYSTEM,...] [--runs N] [--check] [--json FILE]
       rivals run ROW SYSTEM [--quick | --messages N]
       rivals lines --help

  ROW       a row's name, `lone-2`, or a prefix, `lone`; default: the rows that --list marks
  --all     every row
  --quick   shorter measurements, and one run
  --only    these systems: raw, ours, unsigned, password, iroh, gossipsub, zenoh, nats
  --runs    runs of each system and row (default 5)
  --check   exit with 1 if a target is missed; a lost message always does
  --json    write every run to a file
  --list    list the rows
  run       one run in this process, for a profiler; --messages fixes the length of a flood
";

#[derive(Debug, Default)]
struct Options {
    rows: Vec<String>,
    all: bool,
    quick: bool,
    check: bool,
    only: Vec<String>,
    runs: Option<usize>,
    json: Option<String>,
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let outcome = match words.as_slice() {
        ["lines", rest @ ..] => lines::main(rest),
        ["run", row, system, rest @ ..] => run(row, system, rest),
        // Match anywhere, because `cargo xtask bench` adds its own arguments.
        words if words.contains(&"--list") => {
            for row in ROWS {
                println!("{} {:<14}{}", if row.is_default { '*' } else { ' ' }, row.name, row.title());
            }
            Ok(ExitCode::SUCCESS)
        }
        words if words.contains(&"--help") || words.contains(&"-h") => {
            print!("{USAGE}");
            Ok(ExitCode::SUCCESS)
        }
        _ => parse(&args).and_then(|options| compare(&options)),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("rivals: {error}");
        ExitCode::from(2)
    })
}

fn parse(args: &[String]) -> Result<Options> {
    let mut options = Options::default();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let mut value = || args.next().cloned().ok_or_else(|| format!("{arg} needs a value\n\n{USAGE}"));
        match arg.as_str() {
            "--all" => options.all = true,
            "--quick" => options.quick = true,
            "--check" => options.check = true,
            "--only" => options.only = value()?.split(',').map(str::to_owned).collect(),
            "--runs" | "--goes" => options.runs = Some(value()?.parse()?),
            "--json" => options.json = Some(value()?),
            row if ROWS.iter().any(|known| known.is_called(row)) => options.rows.push(row.to_owned()),
            other => return Err(format!("no row begins with `{other}`; --list shows them\n\n{USAGE}").into()),
        }
    }
    if let Some(unknown) = options.only.iter().find(|name| System::ALL.iter().all(|s| s.name() != **name)) {
        return Err(format!("no system is called `{unknown}`\n\n{USAGE}").into());
    }
    Ok(options)
}

/// Runs the workload named `row` once with `system`. Called in the child process that was spawned for this
/// run.
fn run(row: &str, system: &str, options: &[&str]) -> Result<ExitCode> {
    let row = ROWS.iter().find(|known| known.name == row).ok_or("an unknown row")?;
    let system = System::ALL.into_iter().find(|known| known.name() == system).ok_or("an unknown system")?;
    let job = match options {
        [] => row.job(Pace::Full),
        ["--quick"] => row.job(Pace::Quick),
        ["--messages", count] => Job { messages: Some(count.parse()?), ..row.job(Pace::Full) },
        _ => return Err(USAGE.into()),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    // Spawn the job, so that it runs on the two workers and not on a third thread.
    let outcome = match runtime.block_on(runtime.spawn(system.run(job)))? {
        Ok(figures) => Outcome::Figures(figures),
        Err(error) => Outcome::Failed(error.to_string()),
    };
    println!("{}", serde_json::to_string(&outcome)?);
    // Some systems are slow to shut down when dropped.
    std::process::exit(0)
}

/// Runs every selected workload with every selected system. The runs are interleaved, so that a temporary
/// slowdown of the machine affects all results equally.
fn compare(options: &Options) -> Result<ExitCode> {
    let is_named = |row: &Row| match options.rows.as_slice() {
        [] => row.is_default || options.all,
        names => names.iter().any(|name| row.is_called(name)),
    };
    let is_chosen = |system: &System| match options.only.as_slice() {
        [] => system.is_built(),
        names => names.iter().any(|name| name == system.name()),
    };
    let systems: Vec<System> = System::ALL.into_iter().filter(is_chosen).collect();
    let (pace, runs) = if options.quick { (Pace::Quick, 1) } else { (Pace::Full, RUNS) };
    let spawner = Spawner::new()?;
    if !spawner.isolated {
        eprintln!("no network namespace: the bytes of other programs on loopback are counted, too");
    }
    let can_count = spawner.isolated && PortMeter::is_installed();
    let (rows, skipped): (Vec<_>, Vec<_>) = ROWS
        .iter()
        .enumerate()
        .filter(|(_, row)| is_named(row))
        .partition(|(_, row)| can_count || !row.workload.counts_a_port());
    for (_, row) in skipped {
        eprintln!("{} is skipped: it needs a network namespace and nftables", row.name);
    }
    let mut report = Report::default();
    for run in 1..=options.runs.unwrap_or(runs) {
        for &(at, row) in &rows {
            for system in systems.iter().filter(|system| system.takes_part(row.workload, row.nodes)) {
                eprintln!("run {run}: {} {}", row.name, system.name());
                report.add(at, *system, spawner.run(row, *system, pace));
            }
        }
    }
    print!("\n{}", report.table());
    if let Some(file) = &options.json {
        std::fs::write(file, serde_json::to_string_pretty(&report.json())?)?;
        println!("\nevery run: {file}");
    }
    let (faults, missed) = (report.faults(), report.missed());
    for fault in &faults {
        println!("fault: {fault}");
    }
    println!("targets missed: {missed}");
    Ok(if faults.is_empty() && (missed == 0 || !options.check) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}
