//! Throughput and fairness on slow lines, with one process per member and the kernel's rate limits.
//!
//! One member publishes a chat message every 50 ms, and keeps another channel busy. A row reports the rate of the
//! slowest reader and the chat's delay, for each system. docs/internals/performance.md has the method.

mod client;
mod delay;
mod member;
mod network;
mod row;
mod run;

use std::process::ExitCode;

use self::row::{DEFAULT_ROWS, Row, SWEEP};
use self::run::Figures;
use crate::contender::Result;
use crate::systems::System;

const SYSTEMS: [System; 3] = [System::Ours, System::Zenoh, System::Nats];

const USAGE: &str = "\
usage: rivals lines [ROW...] [--sweep] [--only SYSTEM,...] [--check]

  ROW       settings such as members=17,offer=2; default: the rows that have targets
              members     the number of processes (7)
              mbit        every downlink in Mbit/s (10)
              up          every uplink in Mbit/s (as mbit)
              bytes       the size of the busy channel's messages (8000)
              offer       their rate in Mbit/s, or 0 for only the chat (as fast as they are accepted)
              publishers  the number of members that publish them (1)
              rtt         the round-trip time in ms, without queues (0)
              loss        the percentage of packets that are lost at random (0)
              cut         the number of readers whose lines fail during the run; they do not count (0)
  --sweep   rows that vary each setting
  --only    these systems: ours, zenoh, nats
  --check   exit with 1 if a target is missed
";

#[derive(Debug)]
struct Options {
    rows: Vec<Row>,
    systems: Vec<System>,
    check: bool,
}

/// Runs `rivals lines ARGS`. The words `run` and `member` select the roles of its child processes.
pub(crate) fn main(args: &[&str]) -> Result<ExitCode> {
    match args {
        ["run", system, row] => run::main(parse_system(system)?, &row.parse()?)?,
        ["member", system, row, number] => {
            member::main(parse_system(system)?, row.parse()?, number.parse()?)?
        }
        ["--help" | "-h"] => print!("{USAGE}"),
        _ => return compare(&parse(args).map_err(|error| format!("{error}\n\n{USAGE}"))?),
    }
    Ok(ExitCode::SUCCESS)
}

fn parse(args: &[&str]) -> Result<Options> {
    let systems = SYSTEMS.into_iter().filter(|system| system.is_built()).collect();
    let mut options = Options { rows: Vec::new(), systems, check: false };
    let mut args = args.iter();
    while let Some(&arg) = args.next() {
        match arg {
            "--check" => options.check = true,
            "--sweep" => {
                for row in SWEEP {
                    options.rows.push(row.parse()?);
                }
            }
            "--only" => {
                let names = args.next().ok_or("--only needs a value")?;
                options.systems = names.split(',').map(parse_system).collect::<Result<_>>()?;
            }
            row => options.rows.push(row.parse()?),
        }
    }
    if options.rows.is_empty() {
        options.rows = DEFAULT_ROWS.iter().map(|(row, _)| row.parse()).collect::<Result<_>>()?;
    }
    Ok(options)
}

fn parse_system(name: &str) -> Result<System> {
    let system = SYSTEMS.into_iter().find(|system| system.name() == name);
    Ok(system.ok_or_else(|| format!("no system is called `{name}`"))?)
}

fn compare(options: &Options) -> Result<ExitCode> {
    println!(
        "| Row | System | Slowest reader, Mbit/s | Chat median, ms | Chat p99, ms | Duplicates, % | Busy CPU, % |"
    );
    println!("|---|---|---:|---:|---:|---:|---:|");
    let mut missed = Vec::new();
    for row in &options.rows {
        for &system in &options.systems {
            let figures = run::isolated(system, row)?;
            println!("| `{row}` | {} | {} |", system.name(), cells(&figures));
            if system.is_ours() {
                missed.extend(row.missed_targets(&figures));
            }
        }
    }
    for target in &missed {
        println!("missed: {target}");
    }
    Ok(if options.check && !missed.is_empty() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn cells(figures: &Figures) -> String {
    let delay = |ms: Option<f64>| ms.map_or("late".to_owned(), |ms| format!("{ms:.0}"));
    let duplicates = figures.duplicates_percent.map_or(String::new(), |percent| format!("{percent:.1}"));
    format!(
        "{:.2} | {} | {} | {duplicates} | {:.0}",
        figures.slowest_mbit,
        delay(figures.chat_median_ms),
        delay(figures.chat_p99_ms),
        figures.busy_cpu_percent,
    )
}
