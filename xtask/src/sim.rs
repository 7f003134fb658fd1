//! The `sim` command, which builds the simulator with optimizations and runs it with the given arguments.
//!
//! The simulator parses its own options, so `xtask` need not know them.

use std::process::{Command, ExitCode};

use crate::process::{cargo_here, shown, target_dir};
use crate::root;

/// Runs `cargo xtask sim ARGS`; the exit status is the simulator's.
pub(crate) fn run(args: &[&str]) -> Result<ExitCode, String> {
    let mut command = command(args);
    // Large simulated messages are all zeros, and use no memory as long as glibc allocates them with `mmap`.
    // Otherwise ten thousand nodes that each retain a few of 1 MiB would exhaust any machine.
    command.env("MALLOC_MMAP_THRESHOLD_", "524288");
    // A mesh of thousands of nodes accesses gigabytes at random, so huge pages cut the run time by a sixth.
    command.env("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1");
    // The suite stores its results here, regardless of the current directory.
    command.env("PEERCHANNEL_SIM_STORE", target_dir()?.join("sim"));
    let status = command.status().map_err(|e| format!("cannot start `{}`: {e}", shown(&command)))?;

    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
}

fn command(args: &[&str]) -> Command {
    // Run in the caller's directory, since path arguments are relative to it.
    let mut command =
        cargo_here(&["run", "--locked", "--package", "peerchannel-sim", "--bin", "peerchannel-sim"]);
    command.arg("--manifest-path").arg(root().join("Cargo.toml"));
    let args = match args {
        ["--debug", rest @ ..] => {
            command.arg("--profile=test");
            rest
        }
        all => {
            command.arg("--release");
            all
        }
    };
    command.arg("--").args(args);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_profile_is_used_unless_debug_is_given() {
        let line = shown(&command(&["crash-30", "--seed", "4"]));
        assert!(line.contains(" --release -- crash-30 --seed 4"), "{line}");
        let line = shown(&command(&["--debug", "crash-30"]));
        assert!(!line.contains("--release") && line.ends_with(" -- crash-30"), "{line}");
    }
}
