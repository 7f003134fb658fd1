//! The `web` command, which lints and tests the dashboard's page in `crates/dashboard/web`. Building the page
//! does not need this command or its tools.

use std::path::{self, Path};

use crate::npm::Project;
use crate::process::{self, at};

const FOLDER: &str = "crates/dashboard/web";

/// Runs `cargo xtask web ARGS`.
pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    match args {
        ["lint"] => lint(),
        ["test", "--command", command] => test(Path::new(command)),
        ["test"] => test(&process::build_command()?),
        _ => Err(format!("web: unknown arguments {args:?}: use `test [--command FILE]` or `lint`")),
    }
}

/// Runs ESLint and Prettier on everything and `tsc` on the source, and compares the vendored libraries with
/// their packages.
pub(crate) fn lint() -> Result<(), String> {
    let project = Project::install(FOLDER)?;
    process::run(&mut project.script("lint"))?;
    process::run(&mut project.script("typecheck"))?;
    process::run(project.script("vendor").arg("--check"))
}

/// Runs the browser tests against `command`, the `peerchannel` executable.
fn test(command: &Path) -> Result<(), String> {
    let command = path::absolute(command).map_err(at(command))?;
    process::run(Project::install(FOLDER)?.script("test").env("PEERCHANNEL", command))
}
