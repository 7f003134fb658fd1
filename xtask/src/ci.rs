//! The `ci` command, which runs every check of `.ci/run`, cheapest first, and times each one.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::process::{self, cargo, is_runnable};
use crate::{codegen, compat, cross, js, npm, python, test, tidy, web};

/// The name and function of a step.
type Step = (&'static str, fn() -> Result<(), String>);

const STEPS: &[Step] = &[
    ("fmt", || process::run(&mut cargo(&["fmt", "--all", "--check"]))),
    ("tidy", tidy::run),
    ("codegen --check", || codegen::run(codegen::Mode::Check)),
    ("python lint", || unless(python::missing(), python::lint)),
    ("web lint", || unless(npm::missing(), web::lint)),
    ("js lint", || unless(npm::missing(), js::lint)),
    ("clippy", || {
        process::run(&mut cargo(&[
            "clippy",
            "--workspace",
            "--all-targets",
            "--locked",
            "--",
            "--deny",
            "warnings",
        ]))
    }),
    ("benchmark lints", || {
        ["benches/rivals/Cargo.toml", "benches/durable/Cargo.toml", "benches/mqtt/Cargo.toml"]
            .into_iter()
            .try_for_each(|manifest| {
                let manifest = ["--manifest-path", manifest];
                process::run(cargo(&["fmt", "--check"]).args(manifest))?;
                let mut clippy = cargo(&["clippy", "--no-default-features", "--all-targets"]);
                clippy.args(manifest).arg("--target-dir").arg(process::target_dir()?);
                process::run(clippy.args(["--", "--deny", "warnings"]))
            })
    }),
    ("docs", || {
        let mut command = cargo(&["doc", "--workspace", "--no-deps", "--locked"]);
        process::run(command.env("RUSTDOCFLAGS", "--deny warnings"))
    }),
    ("deny", deny),
    ("cross", cross::run_if_installed),
    ("test", || test::run(&["--full"])),
    ("compat mesh", || compat::run(&["mesh"])),
    ("compat api", || unless(compat::missing().or_else(python::missing), || compat::run(&["api"]))),
];

/// Runs a step, or skips it if a prerequisite is `missing`.
fn unless(missing: Option<String>, step: fn() -> Result<(), String>) -> Result<(), String> {
    let Some(reason) = missing else { return step() };
    eprintln!("skipped: {reason}");
    Ok(())
}

/// Runs every step even if one fails, so that one run reports all failures.
fn run_all() -> Vec<(&'static str, Duration, Result<(), String>)> {
    STEPS
        .iter()
        .map(|(name, step)| {
            eprintln!("\n== {name}");
            let begun = Instant::now();
            let outcome = step();
            if let Err(why) = &outcome {
                eprintln!("{name}: {why}");
            }
            (*name, begun.elapsed(), outcome)
        })
        .collect()
}

pub(crate) fn run() -> Result<(), String> {
    let outcomes = run_all();
    println!("\n{:<18}{:>9}  outcome", "step", "seconds");
    for (name, took, outcome) in &outcomes {
        let word = if outcome.is_ok() { "ok" } else { "FAILED" };
        println!("{name:<18}{:>9.1}  {word}", took.as_secs_f64());
    }
    let failed: Vec<&str> =
        outcomes.iter().filter(|(_, _, o)| o.is_err()).map(|(name, _, _)| *name).collect();
    if failed.is_empty() { Ok(()) } else { Err(format!("ci: {} failed", failed.join(", "))) }
}

/// Checks licences, bans and sources with `cargo-deny`. Advisories need the network, so they are checked only
/// on request.
fn deny() -> Result<(), String> {
    if !is_runnable("cargo-deny", "--version") {
        eprintln!(
            "cargo-deny is not installed: `cargo install cargo-deny --locked` to have deny.toml checked"
        );
        return Ok(());
    }
    let mut checks =
        vec!["deny", "--workspace", "check", "--hide-inclusion-graph", "bans", "licenses", "sources"];
    if std::env::var_os("PEERCHANNEL_ADVISORIES").is_some() {
        checks.push("advisories");
    }
    process::run(Command::new("cargo").args(checks).current_dir(crate::root()))
}
