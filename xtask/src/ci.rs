//! The `lint` and `ci` commands, which run a list of checks, cheapest first, and time each one.
//!
//! `ci` is the tier that every change must pass. `ci --full` adds the checks that take too long for that.

use std::time::{Duration, Instant, SystemTime};

use crate::process::{self, cargo, target_dir, xtask};
use crate::{codegen, compat, cross, js, lint, npm, python, test, tidy, web};

/// The name and function of a step.
type Step = (&'static str, fn() -> Result<(), String>);

const LINTS: &[Step] = &[
    ("fmt", lint::format),
    ("tidy", tidy::run),
    ("codegen --check", || codegen::run(codegen::Mode::Check)),
    ("python lint", || unless(python::missing(), python::lint)),
    ("web lint", || unless(npm::missing(), web::lint)),
    ("js lint", || unless(npm::missing(), js::lint)),
    ("deny", || unless(lint::missing_for_deny(), lint::deny)),
    ("clippy", lint::clippy),
    ("clippy for wasm32", || unless(cross::missing(&[cross::WASM])?, || cross::lint_wasm(&target_dir()?))),
    ("clippy of benches", lint::benchmarks),
];

/// The steps of `ci` that follow the lints.
const QUICK: &[Step] = &[
    ("test", || test::run(&[])),
    // Each release had the whole API of the one before, so the newest stands for all.
    ("compat api", || unless(compat::missing(), || compat::run(&["api", "--release", "latest"]))),
];

/// The steps of `ci --full` that follow the lints.
const FULL: &[Step] = &[
    ("docs", lint::docs),
    ("cross", || unless(cross::missing(&cross::SYSTEMS)?, || cross::lint_systems(&target_dir()?))),
    ("test --full", test_full),
    ("js test --fresh", || unless(js::missing_for_fresh_test()?, test_fresh_package)),
    ("fresh seeds", test_fresh_seeds),
    ("compat mesh", || compat::run(&["mesh"])),
    ("compat api", || unless(compat::missing(), || compat::run(&["api"]))),
];

/// The lifecycle tests, and the number of fresh seeds that each gets.
const FRESH_SEEDS: [(&str, u64); 4] = [
    ("lifecycle::successful_", 64),
    ("lifecycle::stored_", 8),
    ("lifecycle::expelled_", 8),
    ("lifecycle::full::sealed_", 2),
];

/// Runs `cargo xtask lint`.
pub(crate) fn lint() -> Result<(), String> {
    run_steps(LINTS)
}

/// Runs `cargo xtask ci ARGS`.
pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    match args {
        [] => run_steps(&[LINTS, QUICK].concat()),
        ["--full"] => run_steps(&[LINTS, FULL].concat()),
        _ => Err(format!("ci: unknown arguments {args:?}: the only option is --full")),
    }
}

/// Runs every step even if one fails, so that one run reports all failures.
fn run_steps(steps: &[Step]) -> Result<(), String> {
    let mut outcomes: Vec<(&str, Duration, bool)> = Vec::new();
    for (name, step) in steps {
        eprintln!("\n== {name}");
        let begun = Instant::now();
        let outcome = step();
        if let Err(why) = &outcome {
            eprintln!("{name}: {why}");
        }
        outcomes.push((name, begun.elapsed(), outcome.is_ok()));
    }
    println!("\n{:<18}{:>9}  outcome", "step", "seconds");
    let mut failed = Vec::new();
    for (name, took, passed) in outcomes {
        println!("{name:<18}{:>9.1}  {}", took.as_secs_f64(), if passed { "ok" } else { "FAILED" });
        if !passed {
            failed.push(name);
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(format!("{} failed", failed.join(", "))) }
}

/// Runs a step, or skips it if a prerequisite is `missing`.
fn unless(missing: Option<String>, step: fn() -> Result<(), String>) -> Result<(), String> {
    let Some(reason) = missing else { return step() };
    eprintln!("skipped: {reason}");
    Ok(())
}

/// Runs all tests. If a fresh build of the npm package follows, the embedded one gets only the tests of what
/// `peerchannel web` serves, and those of the MQTT listener, which use neither build.
fn test_full() -> Result<(), String> {
    let mut command = xtask(&["test", "--full"])?;
    if js::missing_for_fresh_test()?.is_none() {
        command.env("PEERCHANNEL_JS_ONLY", "messages,page,mqtt");
    }
    process::run(&mut command)
}

fn test_fresh_package() -> Result<(), String> {
    process::run(xtask(&["js", "test", "--fresh"])?.env("PEERCHANNEL_JS_SKIP", "mqtt"))
}

/// Runs the lifecycle tests with seeds that no earlier run has used. A failure prints its seed.
fn test_fresh_seeds() -> Result<(), String> {
    let first = SystemTime::UNIX_EPOCH.elapsed().map_err(|error| format!("the clock: {error}"))?.as_secs();
    let mut outcome = Ok(());
    for (filter, count) in FRESH_SEEDS {
        test::require_match("nodes", filter)?;
        let mut command = cargo(&["test", "--workspace", "--locked", "--test", "nodes", "--", "--nocapture"]);
        command.arg(filter).env("PEERCHANNEL_SEEDS", format!("{first}..{}", first + count));
        outcome = outcome.and(process::run(&mut command));
    }
    outcome
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn steps_after_a_failure_run_and_the_failure_is_reported() {
        static RAN: AtomicBool = AtomicBool::new(false);
        let last = || {
            RAN.store(true, Ordering::Relaxed);
            Ok(())
        };
        let outcome = run_steps(&[("first", || Err("broken".into())), ("last", last)]);
        assert_eq!(outcome.unwrap_err(), "first failed");
        assert!(RAN.load(Ordering::Relaxed));
    }

    #[test]
    fn unknown_arguments_are_rejected() {
        assert!(run(&["full"]).unwrap_err().contains("--full"));
    }
}
