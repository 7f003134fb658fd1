//! The `bench` command, which runs the benchmarks: the comparison with other systems, the directory service,
//! one-shot commands, an idle mesh, the MQTT listener, and the wire format.
//!
//! The comparison is a separate workspace, so that no other command builds its several hundred dependencies.
//! Each benchmark parses its own options, except `--record`.

mod idle;
mod one_shot;

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use crate::process::{self, cargo, cargo_here, target_dir};
use crate::{bindings, performance, python, root};

/// The feature names of the compared systems that can be left out of the build.
const OPTIONAL: [&str; 3] = ["iroh", "gossipsub", "zenoh"];

/// Runs `cargo xtask bench ARGS`.
pub(crate) fn run(typed: &[&str]) -> Result<(), String> {
    let args: Vec<&str> = typed.iter().copied().filter(|arg| *arg != "--record").collect();
    let record = args.len() < typed.len();
    if record && args.contains(&"--json") {
        return Err("--record has a file of its own: leave --json out".into());
    }
    let target = target_dir()?;
    let figures = target.join("bench.json");
    let (section, mut command) = match args.as_slice() {
        [
            name @ ("cursor" | "dotnet" | "durable" | "idle" | "lines" | "memory" | "mqtt" | "one-shot"
            | "python" | "rights" | "wire"),
            ..,
        ] if record => {
            return Err(format!("`bench {name}` prints its table: leave --record out"));
        }
        ["lines", rest @ ..] => return process::run(&mut lines(rest, &target)),
        [name @ ("cursor" | "memory" | "rights" | "wire"), rest @ ..] => {
            return process::run(cargo(&bench(name)).args(rest));
        }
        ["idle", rest @ ..] => return idle::run(rest),
        ["mqtt", rest @ ..] => {
            process::run(&mut cargo(&["build", "--locked", "--release", "--package", "peerchannel-cli"]))?;
            let mut command = cargo(&["run", "--release", "--manifest-path", "benches/mqtt/Cargo.toml"]);
            command.arg("--target-dir").arg(&target).arg("--").arg(target.join("release/peerchannel"));
            return process::run(command.args(rest));
        }
        ["one-shot", rest @ ..] => return one_shot::run(rest),
        ["dotnet", rest @ ..] => return bindings::bench(rest),
        ["python", rest @ ..] => return python::bench(rest),
        ["durable", rest @ ..] => {
            let mut command = cargo(&["run", "--release", "--manifest-path", "benches/durable/Cargo.toml"]);
            return process::run(command.arg("--target-dir").arg(&target).arg("--").arg(&target).args(rest));
        }
        ["resolver", rest @ ..] => {
            let mut command = cargo(&bench("resolver"));
            command.args(rest).arg("--json").arg(&figures);
            ("resolver", command)
        }
        ["rivals", rest @ ..] | rest => ("comparison", comparison(rest, &target, &figures)),
    };
    if !record {
        return process::run(&mut command);
    }
    measure(&mut command, &figures)?;
    performance::record(section, &figures, &args)
}

/// Returns the cargo arguments that run the bench `name`.
const fn bench(name: &str) -> [&str; 7] {
    ["bench", "--locked", "--package", "peerchannel-benches", "--bench", name, "--"]
}

fn lines(args: &[&str], target: &Path) -> Command {
    if args.contains(&"--simulated") {
        let mut command = cargo(&bench("lines"));
        command.args(args.iter().filter(|arg| **arg != "--simulated"));
        return command;
    }
    let mut command = rivals(selected_systems(args).or(Some("zenoh")), target);
    command.arg("lines").args(args);
    command
}

/// Returns the value of `--only`.
fn selected_systems<'a>(args: &[&'a str]) -> Option<&'a str> {
    args.iter().copied().skip_while(|arg| *arg != "--only").nth(1)
}

/// Returns the command that runs `benches/rivals`, built with the comma-separated `systems` or the default ones.
fn rivals(systems: Option<&str>, target: &Path) -> Command {
    // Run in the caller's directory, since path arguments are relative to it. No `--locked`: the lock file
    // also lists the dependencies of this workspace's crates, which change with them.
    let mut command = cargo_here(&["run", "--release", "--manifest-path"]);
    command.arg(root().join("benches/rivals/Cargo.toml")).arg("--target-dir").arg(target);
    if let Some(systems) = systems {
        let named: Vec<&str> = systems.split(',').filter(|name| OPTIONAL.contains(name)).collect();
        command.args(["--no-default-features", "--features", &named.join(",")]);
    }
    command.arg("--");
    command
}

fn comparison(args: &[&str], target: &Path, figures: &Path) -> Command {
    let mut command = rivals(selected_systems(args), target);
    command.args(args);
    if !args.iter().any(|arg| ["--json", "--list", "--help", "run"].contains(arg)) {
        command.arg("--json").arg(figures);
    }
    command
}

/// Deletes the results file `figures` left by an earlier run, and then runs the benchmark `command`, which
/// writes that file again.
fn measure(command: &mut Command, figures: &Path) -> Result<(), String> {
    match fs::remove_file(figures) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(format!("{}: {error}", figures.display()));
        }
        _ => {}
    }
    process::run(command)?;
    if figures.exists() { Ok(()) } else { Err("nothing was measured".into()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::shown;

    #[test]
    fn only_selected_systems_are_built() {
        let line = |args: &[&str]| shown(&comparison(args, Path::new("t"), Path::new("f")));
        let some = line(&["lone-50", "--only", "ours,raw,iroh"]);
        assert!(some.contains(" --no-default-features --features iroh -- lone-50 --only"), "{some}");
        let all = line(&["--quick"]);
        assert!(all.contains("--target-dir t -- --quick --json f"), "{all}");
    }

    #[test]
    fn lines_run_beside_zenoh_unless_they_are_simulated() {
        let line = |args: &[&str]| shown(&lines(args, Path::new("t")));
        assert!(line(&["members=2"]).ends_with(" --features zenoh -- lines members=2"));
        assert!(line(&["members=2", "--simulated"]).ends_with(" --bench lines -- members=2"));
    }

    #[test]
    fn failed_run_does_not_reuse_stale_results() {
        let figures = std::env::temp_dir().join(format!("peerchannel-figures-{}", std::process::id()));
        fs::write(&figures, "old").unwrap();
        let failed = measure(&mut cargo(&["no-such-command"]), &figures).unwrap_err();
        assert!(failed.contains("no-such-command"), "{failed}");
        let silent = measure(&mut cargo(&["--version"]), &figures).unwrap_err();
        assert_eq!(silent, "nothing was measured");
    }
}
