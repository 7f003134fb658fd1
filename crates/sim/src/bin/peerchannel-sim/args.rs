//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args as Group, Parser, Subcommand};
use peerchannel_sim::scenario::Overrides;

/// Simulates thousands of nodes in virtual time under faults, and checks invariants and targets.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask sim", bin_name = "cargo xtask sim", args_conflicts_with_subcommands = true)]
#[command(arg_required_else_help = true)]
#[command(after_help = "\
The same scenario, node count and seed reproduce a run exactly. --debug (before all other options) runs \
the debug build, whose assertions are on.
crates/sim/README.md explains the tables, crates/sim/scenarios has the scenarios.")]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// List the scenarios, one per line.
    #[arg(long, exclusive = true)]
    pub(crate) list: bool,
    #[command(flatten)]
    pub(crate) single: Single,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run the whole suite and write target/sim/report.md. Results of unchanged code are reused.
    Suite(SuiteOptions),
    /// Run one seed and print its outcome as JSON; the other commands use this.
    #[command(hide = true)]
    One(OneOptions),
}

#[derive(Debug, Group)]
pub(crate) struct Single {
    /// A scenario of crates/sim/scenarios by its name, or the path of a TOML file.
    #[arg(required_unless_present = "list")]
    scenario: Option<String>,
    #[command(flatten)]
    pub(crate) changes: Changes,
    /// The seed, or the first one.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Number of consecutive seeds.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub(crate) seeds: u64,
    /// Compare with a report that --json wrote earlier.
    #[arg(long, value_name = "REPORT")]
    pub(crate) compare: Option<PathBuf>,
    /// Write the report as JSON; - for stdout instead of the table.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Plot the first seed that failed, or else the first.
    #[arg(long, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = WORKERS, value_parser = workers)]
    pub(crate) jobs: usize,
}

impl Single {
    pub(crate) fn scenario(&self) -> &str {
        self.scenario.as_deref().unwrap_or_default()
    }
}

/// Overrides for the scenario file.
#[derive(Debug, Clone, Copy, Group)]
pub(crate) struct Changes {
    /// Nodes at the start, instead of the scenario's.
    #[arg(long)]
    nodes: Option<usize>,
    /// Minutes of virtual time, instead of the scenario's.
    #[arg(long, value_parser = minutes)]
    minutes: Option<Duration>,
}

impl Changes {
    pub(crate) fn overrides(self) -> Overrides {
        Overrides { nodes: self.nodes, duration: self.minutes }
    }
}

#[derive(Debug, Group)]
pub(crate) struct SuiteOptions {
    /// A quick check with at most 300 nodes and 2 seeds, written to target/sim/quick.md.
    #[arg(long)]
    pub(crate) quick: bool,
    /// Only these rows, by the names of their scenarios.
    #[arg(long, value_delimiter = ',', num_args = 1..)]
    pub(crate) rows: Vec<String>,
    /// Discard cached results.
    #[arg(long)]
    pub(crate) fresh: bool,
    /// Start no run after this many minutes; the same command resumes.
    #[arg(long, default_value_t = 90.0, value_name = "MINUTES")]
    pub(crate) budget: f64,
    /// Number of runs in parallel.
    #[arg(long, default_value_t = WORKERS, value_parser = workers)]
    pub(crate) jobs: usize,
    /// The folder for cached results.
    #[arg(long, env = "PEERCHANNEL_SIM_STORE", default_value = "target/sim", value_name = "FOLDER")]
    pub(crate) store: PathBuf,
}

#[derive(Debug, Group)]
pub(crate) struct OneOptions {
    pub(crate) scenario: String,
    #[command(flatten)]
    pub(crate) changes: Changes,
    #[arg(long)]
    pub(crate) seed: u64,
    /// Fail if the scenario has changed since this run was started.
    #[arg(long)]
    pub(crate) key: Option<String>,
}

/// Default number of parallel runs: one per core of a two-core machine.
const WORKERS: usize = 2;
/// Maximum number of parallel runs. Each holds a whole mesh in memory.
const WORKERS_MAX: usize = 64;

fn workers(text: &str) -> Result<usize, String> {
    let count = text.parse().map_err(|_| "not a whole number".to_owned())?;
    if (1..=WORKERS_MAX).contains(&count) { Ok(count) } else { Err(format!("must be 1 to {WORKERS_MAX}")) }
}

fn minutes(text: &str) -> Result<Duration, String> {
    let minutes: f64 = text.parse().map_err(|_| "not a number of minutes, such as 0.5".to_owned())?;
    if !(minutes > 0.0 && minutes <= 24.0 * 60.0) {
        return Err("must be more than 0 and at most 1440 minutes (a day)".to_owned());
    }
    // Round to milliseconds, so that a printed replay command reproduces the duration exactly.
    Ok(Duration::from_millis((minutes * 60_000.0).round().max(1.0) as u64))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        Args::command().debug_assert();
    }

    #[test]
    fn valid_args_parse_and_invalid_ones_exit_with_2() {
        let parse = |line: &str| Args::try_parse_from(std::iter::once("sim").chain(line.split_whitespace()));
        let args = parse("crash-30 --nodes 1000 --seed 4 --seeds 3 --minutes 0.5 --svg a.svg").unwrap();
        let overrides = args.single.changes.overrides();
        assert_eq!(overrides, Overrides { nodes: Some(1000), duration: Some(Duration::from_secs(30)) });
        assert_eq!((args.single.scenario(), args.single.seed, args.single.seeds), ("crash-30", 4, 3));
        let Some(Command::Suite(suite)) = parse("suite --quick --rows a,b").unwrap().command else {
            panic!("not the suite");
        };
        assert!(suite.quick && suite.rows == ["a", "b"]);
        assert!(parse("--list").unwrap().list);
        for bad in [
            "",
            "--seed 1",
            "crash-30 --minutes 0",
            "crash-30 --minutes never",
            "crash-30 --seeds 0",
            "crash-30 --jobs 0",
            "crash-30 --list",
            "crash-30 --speed 2",
        ] {
            let error = parse(bad).unwrap_err();
            assert_eq!(error.exit_code(), 2, "{bad}: {error}");
        }
    }
}
