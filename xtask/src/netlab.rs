//! The `netlab` command, which runs the NAT and WAN scenarios of `crates/netlab` in an optimized build.

use std::process::Command;

use crate::process::{self, cargo, target_dir};

/// Runs `cargo xtask netlab ARGS`. The lab parses its own options.
pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    // Selecting the CLI package too gives the same dependency features as its release build.
    let packages = ["--package", "peerchannel-cli", "--package", "peerchannel-netlab"];
    process::run(cargo(&["build", "--release", "--locked", "--bin", "netlab"]).args(packages))?;
    process::run(Command::new(target_dir()?.join("release/netlab")).args(args))
}
