//! The `js test` command, which chooses the builds that the tests of the npm package run against.

use std::env;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::build::{self, Profile};
use super::{FOLDER, sources};
use crate::npm::Project;
use crate::process::{self, at};
use crate::root;

/// The environment variable by which `ci --full` asks for a fresh build with the profile of a release, whatever
/// has changed. It passes through `cargo xtask test`.
pub(crate) const FULL: &str = "PEERCHANNEL_JS_FULL";

/// The environment variable that selects test files by name, for `scripts/test.js`.
const ONLY: &str = "PEERCHANNEL_JS_ONLY";

/// The test files that cover what `peerchannel web` serves.
const SERVED: [&str; 2] = ["messages", "page"];

/// The builds that the user has asked for.
#[derive(Clone, Copy)]
pub(super) enum Choice {
    Automatic,
    Embedded,
    Fresh,
}

pub(super) fn run(choice: Choice, command: Option<PathBuf>) -> Result<(), String> {
    let command = command.map_or_else(process::build_command, Ok)?;
    match choice {
        Choice::Automatic => run_automatic(&command),
        Choice::Embedded => process::run(&mut embedded(&command)?),
        Choice::Fresh => process::run(&mut fresh(Profile::Web, &command)?),
    }
}

fn run_automatic(command: &Path) -> Result<(), String> {
    let profile = if env::var_os(FULL).is_some() {
        Profile::Web
    } else if sources::has_interface_changed(&root())? {
        Profile::Dev
    } else {
        return process::run(&mut embedded(command)?);
    };
    if let Some(reason) = build::missing()? {
        report_skip(&reason, env::var_os("PEERCHANNEL_SKIPS").map(PathBuf::from).as_deref())?;
        // The other tests may need what a stale build lacks.
        let is_stale = sources::has_interface_changed(&root())?;
        return if is_stale { run_served(command) } else { process::run(&mut embedded(command)?) };
    }
    let outcome = process::run(&mut fresh(profile, command)?);
    if profile == Profile::Dev {
        // `npm pack` would prefer it to the embedded build.
        let built = root().join(FOLDER).join("dist");
        fs::remove_dir_all(&built).map_err(at(&built))?;
    }
    outcome.and(run_served(command))
}

fn run_served(command: &Path) -> Result<(), String> {
    let served = served(env::var(ONLY).ok().as_deref());
    if served.is_empty() {
        return Ok(());
    }
    process::run(embedded(command)?.env(ONLY, served.join(",")))
}

fn embedded(command: &Path) -> Result<Command, String> {
    Ok(tests(&Project::install(FOLDER)?, "embedded", command))
}

fn fresh(profile: Profile, command: &Path) -> Result<Command, String> {
    Ok(tests(&build::run(profile)?, "fresh", command))
}

fn tests(project: &Project, build: &str, command: &Path) -> Command {
    let mut tests = project.script("test");
    tests.env("PEERCHANNEL", command).env("PEERCHANNEL_JS_BUILD", build);
    tests
}

/// Returns those of [`SERVED`] that are in the user's selection, if there is one.
fn served(selection: Option<&str>) -> Vec<&'static str> {
    let is_selected = |name: &&str| selection.is_none_or(|names| names.split(',').any(|it| it == *name));
    SERVED.into_iter().filter(is_selected).collect()
}

/// Reports that no fresh build is tested, on stdout and in the `report` of `cargo xtask test`.
fn report_skip(reason: &str, report: Option<&Path>) -> Result<(), String> {
    // The report has one line for each skip.
    let reason = reason.split_whitespace().collect::<Vec<_>>().join(" ");
    let line = format!("JavaScript tests of a fresh build: {reason}\n");
    print!("SKIPPED {line}");
    let Some(report) = report else { return Ok(()) };
    let mut file = OpenOptions::new().append(true).create(true).open(report).map_err(at(report))?;
    file.write_all(line.as_bytes()).map_err(at(report))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn embedded_build_gets_the_selected_tests_of_what_is_served() {
        assert_eq!(served(None), SERVED);
        assert_eq!(served(Some("tabs,page")), ["page"]);
        assert!(served(Some("package")).is_empty());
        for name in SERVED {
            assert!(root().join(FOLDER).join(format!("tests/{name}.test.js")).is_file(), "{name}");
        }
    }

    #[test]
    fn skip_is_appended_to_the_report_as_one_line() {
        let report = tempfile::NamedTempFile::new().unwrap();
        fs::write(&report, "earlier: reason\n").unwrap();
        report_skip("no target. Run\n  rustup", Some(report.path())).unwrap();
        let expected = "earlier: reason\nJavaScript tests of a fresh build: no target. Run rustup\n";
        assert_eq!(fs::read_to_string(&report).unwrap(), expected);
    }
}
