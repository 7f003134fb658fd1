//! Execution of a simulation run in a child process.

use std::ffi::OsString;
use std::process::{Command, Stdio};
use std::time::Instant;

use peerchannel_sim::scenario::{Shelf, find};
use peerchannel_sim::suite::Job;
use peerchannel_sim::{Outcome, World};

use crate::args::OneOptions;
use crate::progress::ProgressLines;
use crate::{Failure, Verdict};

/// The environment variable that configures glibc's allocator.
const ALLOCATOR_SETTINGS: &str = "GLIBC_TUNABLES";

/// Runs a job in a child process and parses its outcome.
///
/// # Errors
/// A human-readable reason why there is no outcome. The child's own messages go to stderr.
pub(crate) fn run(job: &Job) -> Result<Outcome, String> {
    let program = std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
    let mut command = Command::new(program);
    command.args(arguments(job)).stdin(Stdio::null()).stderr(Stdio::inherit());
    // Use huge pages: thousands of nodes are accessed in random order, so small pages cause TLB misses
    // (measured: 13 % of the time at 300 nodes, more above). Only glibc's allocator reads this variable, and
    // only at process start.
    if std::env::var_os(ALLOCATOR_SETTINGS).is_none() {
        // Large payloads are zeros that no node writes, so they use no physical memory as long as each is
        // mapped separately. By default glibc raises its mmap threshold after the first free, and eighteen
        // messages to a thousand nodes took 23 GB.
        command.env(ALLOCATOR_SETTINGS, "glibc.malloc.hugetlb=1:glibc.malloc.mmap_threshold=524288");
    }
    let output = command.output().map_err(|error| format!("cannot start a process for it: {error}"))?;
    if !output.status.success() {
        return Err(format!("the run ended with {}, see above", output.status));
    }
    serde_json::from_slice(&output.stdout).map_err(|error| format!("its outcome cannot be read: {error}"))
}

fn arguments(job: &Job) -> Vec<OsString> {
    let mut words = vec!["one".to_owned(), job.place.clone(), format!("--seed={}", job.plan.seed)];
    words.extend(job.overrides.nodes.map(|nodes| format!("--nodes={nodes}")));
    words.extend(job.overrides.duration.map(|time| format!("--minutes={}", time.as_secs_f64() / 60.0)));
    words.push(format!("--key={}", job.key));
    words.into_iter().map(OsString::from).collect()
}

/// Entry point of the child process: runs one seed and prints its outcome as JSON.
pub(crate) fn run_in_child(options: &OneOptions) -> Result<Verdict, Failure> {
    let scenario = find(&Shelf::own(), &options.scenario)?;
    let job = Job::new(0, &scenario, options.changes.overrides(), options.seed)?;
    if options.key.as_ref().is_some_and(|key| *key != job.key) {
        return Err(Failure::Runtime(format!(
            "scenario {} was changed while it was being run: start again",
            scenario.name
        )));
    }
    let started = Instant::now();
    let mut progress = ProgressLines::new(&job.plan);
    let outcome = World::run_observed(job.plan, |sample| {
        if let Some(line) = progress.on_sample(sample, started.elapsed()) {
            eprintln!("{line}");
        }
    })
    .map_err(|error| Failure::Usage(error.to_string()))?;
    if let Some(line) = progress.on_end(&outcome, started.elapsed()) {
        eprintln!("{line}");
    }
    let text = serde_json::to_string(&outcome).map_err(|error| Failure::Runtime(error.to_string()))?;
    println!("{text}");
    Ok(Verdict::Passed)
}
