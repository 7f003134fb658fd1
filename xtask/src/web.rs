//! The `web` command, which lints and tests the dashboard's page in `crates/dashboard/web`. Building the page
//! does not need this command or its tools.

use std::env;
use std::fs;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use crate::process::{self, at, is_runnable};
use crate::root;

const NPM: &str = if cfg!(windows) { "npm.cmd" } else { "npm" };

/// Runs `cargo xtask web ARGS`.
pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    match args {
        ["lint"] => lint(),
        ["test", "--command", command] => test(Path::new(command)),
        ["test"] => test(&process::build_command()?),
        _ => Err(format!("web: unknown arguments {args:?}: use `test [--command FILE]` or `lint`")),
    }
}

/// Returns the reason why this machine cannot lint the page, if any.
pub(crate) fn missing_for_lint() -> Option<String> {
    let check = "const [a, b] = process.versions.node.split('.'); process.exit(a * 100 + +b >= 2019 ? 0 : 1)";
    let has_node = Command::new("node").args(["-e", check]).output().is_ok_and(|ran| ran.status.success());
    (!(has_node && is_runnable(NPM, "--version"))).then(|| "needs Node.js 20.19 or later with npm".to_owned())
}

/// Returns the reason why this machine cannot run the browser tests, if any.
pub(crate) fn missing() -> Option<String> {
    let has_browser = env::var_os("CHROMIUM").is_some()
        || ["chromium", "chromium-browser", "google-chrome"]
            .iter()
            .any(|name| is_runnable(name, "--version"));
    missing_for_lint().or_else(|| (!has_browser).then(|| "needs Chromium in PATH or in CHROMIUM".to_owned()))
}

/// Runs ESLint and Prettier on everything and `tsc` on the source, and compares the vendored libraries with
/// their packages.
pub(crate) fn lint() -> Result<(), String> {
    install()?;
    process::run(&mut npm(&["run", "lint"]))?;
    process::run(&mut npm(&["run", "typecheck"]))?;
    process::run(&mut npm(&["run", "vendor", "--", "--check"]))
}

/// Runs the browser tests against `command`, the `peerchannel` executable.
fn test(command: &Path) -> Result<(), String> {
    install()?;
    process::run(npm(&["test"]).env("PEERCHANNEL", path::absolute(command).map_err(at(command))?))
}

/// Installs the locked npm packages, unless they are up to date.
fn install() -> Result<(), String> {
    if let Some(what) = missing_for_lint() {
        return Err(format!("the dashboard's page {what}"));
    }
    let (lock, installed) =
        (folder().join("package-lock.json"), folder().join("node_modules/installed.json"));
    let wanted = fs::read(&lock).map_err(at(&lock))?;
    if fs::read(&installed).ok().as_ref() != Some(&wanted) {
        process::run(&mut npm(&["ci", "--ignore-scripts", "--no-audit", "--no-fund"]))?;
        fs::write(&installed, wanted).map_err(at(&installed))?;
    }
    Ok(())
}

fn folder() -> PathBuf {
    root().join("crates/dashboard/web")
}

fn npm(args: &[&str]) -> Command {
    let mut command = Command::new(NPM);
    command.args(args).current_dir(folder());
    command
}
