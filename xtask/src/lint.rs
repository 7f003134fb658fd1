//! The lints of Rust code and its dependencies on this machine's target. `cross` has those of other targets.

use std::process::Command;

use crate::process::{self, cargo, is_runnable};

/// The benchmarks that are workspaces of their own.
const BENCHMARKS: [&str; 3] =
    ["benches/rivals/Cargo.toml", "benches/durable/Cargo.toml", "benches/mqtt/Cargo.toml"];

/// The main workspace's setting for dependencies. With it, the benchmarks reuse those that clippy has compiled.
const DEPENDENCY_PROFILE: &str = r#"--config=profile.dev.package."*".debug-assertions=false"#;

const DENY_WARNINGS: [&str; 3] = ["--", "--deny", "warnings"];

pub(crate) fn format() -> Result<(), String> {
    process::run(&mut cargo(&["fmt", "--all", "--check"]))?;
    for manifest in BENCHMARKS {
        process::run(&mut cargo(&["fmt", "--check", "--manifest-path", manifest]))?;
    }
    Ok(())
}

pub(crate) fn clippy() -> Result<(), String> {
    run_clippy(&["--workspace", "--locked"])
}

/// Lints the benchmarks without zenoh and iroh, which are several hundred crates.
pub(crate) fn benchmarks() -> Result<(), String> {
    for manifest in BENCHMARKS {
        run_clippy(&["--no-default-features", "--manifest-path", manifest, DEPENDENCY_PROFILE])?;
    }
    Ok(())
}

/// Runs clippy with a target folder of its own, so that it blocks no other build.
fn run_clippy(args: &[&str]) -> Result<(), String> {
    let mut clippy = cargo(&["clippy", "--all-targets"]);
    clippy.args(args).arg("--target-dir").arg(process::target_dir()?.join("lint"));
    crate::cross::skip_c_code(&mut clippy, &[""])?;
    process::run(clippy.env("CARGO_PROFILE_DEV_DEBUG", "false").args(DENY_WARNINGS))
}

/// Returns the reason why this machine cannot run [`shell_scripts`], if any.
pub(crate) fn missing_for_shell_scripts() -> Option<String> {
    (!is_runnable("shellcheck", "--version")).then(|| "shellcheck is missing".to_owned())
}

/// Lints the checks of a release, and the script of the Debian package.
pub(crate) fn shell_scripts() -> Result<(), String> {
    let script = "shellcheck --external-sources xtask/dist/*.sh crates/cli/packaging/debian/postinst";
    process::run(Command::new("sh").args(["-c", script]).current_dir(crate::root()))
}

pub(crate) fn docs() -> Result<(), String> {
    let mut command = cargo(&["doc", "--workspace", "--no-deps", "--locked"]);
    process::run(command.env("RUSTDOCFLAGS", "--deny warnings"))
}

/// Returns the reason why this machine cannot run [`deny`], if any.
pub(crate) fn missing_for_deny() -> Option<String> {
    (!is_runnable("cargo-deny", "--version"))
        .then(|| "cargo-deny is missing: run `cargo install --locked cargo-deny`".to_owned())
}

/// Checks licences, bans and sources with `cargo-deny`. Advisories need the network, so they are checked only
/// on request.
pub(crate) fn deny() -> Result<(), String> {
    if let Some(reason) = missing_for_deny() {
        return Err(reason);
    }
    let mut command = cargo(&["deny", "--workspace", "check", "--hide-inclusion-graph"]);
    command.args(["bans", "licenses", "sources"]);
    if std::env::var_os("PEERCHANNEL_ADVISORIES").is_some() {
        command.arg("advisories");
    } else {
        println!("not checked: advisories, which need the network and PEERCHANNEL_ADVISORIES=1");
    }
    process::run(&mut command)
}
