//! The simulator's command, which `cargo xtask sim` starts. It runs scenarios and reports their results.
//!
//! Tables go to stdout, and progress goes to stderr. The exit status is 0 if every invariant held and every
//! target was met. It is 1 if a check failed or a runtime error occurred, and 2 if the command line or a
//! scenario is invalid.
//!
//! Each run is a separate process (see `child`), which isolates the run's memory usage and any panic. A panic
//! is reported with the command that reproduces it.

mod args;
mod child;
mod progress;
mod single;
mod suite;

use std::path::Path;
use std::process::ExitCode;

use clap::Parser as _;
use peerchannel_sim::report::{Side, Table};
use peerchannel_sim::scenario::{ScenarioError, Shelf};

use crate::args::{Args, Command};

/// The reason why a command did not complete.
enum Failure {
    /// Invalid arguments or scenario: exit status 2.
    Usage(String),
    /// A runtime error: exit status 1.
    Runtime(String),
}

impl From<ScenarioError> for Failure {
    fn from(error: ScenarioError) -> Self {
        Self::Usage(error.to_string())
    }
}

/// Whether all runs passed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Passed,
    Failed,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let outcome = match args.command {
        Some(Command::Suite(options)) => suite::run(&options),
        Some(Command::One(options)) => child::run_in_child(&options),
        None if args.list => list(),
        None => single::run(&args.single),
    };
    match outcome {
        Ok(Verdict::Passed) => ExitCode::SUCCESS,
        Ok(Verdict::Failed) => ExitCode::FAILURE,
        Err(Failure::Usage(why)) => {
            eprintln!("error: {why}");
            ExitCode::from(2)
        }
        Err(Failure::Runtime(why)) => {
            eprintln!("error: {why}");
            ExitCode::FAILURE
        }
    }
}

fn list() -> Result<Verdict, Failure> {
    let shelf = Shelf::own();
    let mut table =
        Table::new([("scenario", Side::Left), ("nodes", Side::Right), ("what happens", Side::Left)]);
    for name in shelf.names()? {
        let scenario = shelf.load(&name)?;
        table.push([name, scenario.plan.nodes.to_string(), scenario.title]);
    }
    print!("{}", table.to_text());
    Ok(Verdict::Passed)
}

/// Writes an output file, or stdout if the path is `-`.
fn write(file: &Path, text: &str) -> Result<(), Failure> {
    if file.as_os_str() == "-" {
        print!("{text}");
        return Ok(());
    }
    let failed = |path: &Path, error| Failure::Runtime(format!("{}: {error}", path.display()));
    if let Some(folder) = file.parent().filter(|folder| !folder.as_os_str().is_empty()) {
        std::fs::create_dir_all(folder).map_err(|error| failed(folder, error))?;
    }
    std::fs::write(file, text).map_err(|error| failed(file, error))
}
