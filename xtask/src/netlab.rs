//! Runs the NAT and WAN scenarios of `crates/netlab` in an optimized build.

use crate::process::{self, cargo};

/// Runs `cargo xtask netlab ARGS`. The lab parses its own options.
pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    process::run(cargo(&["run", "--release", "--locked", "--package", "peerchannel-netlab", "--"]).args(args))
}
