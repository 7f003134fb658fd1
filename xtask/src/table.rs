//! The `table` command, which runs the columns of `xtask/table` that need no package: Rust, the command and
//! `node --json`. The tests of each other language run its column.

use std::env::consts::EXE_SUFFIX;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use crate::process::{self, at, cargo, debug_command};
use crate::{python, root};

/// Runs `cargo xtask table ARGS`.
pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    if let Some(what) = missing() {
        return Err(format!("table: {what}"));
    }
    let command = match args {
        ["test", "--command", file] => path::absolute(file).map_err(at(Path::new(file)))?,
        ["test"] => {
            // A test of its package builds the Rust actor.
            process::run(&mut cargo(&["test", "--no-run", "--locked", "--workspace", "--test", "tutorial"]))?;
            process::build_command()?
        }
        _ => return Err(format!("table: unknown arguments {args:?}: use `test [--command FILE]`")),
    };
    let actor = debug_command()?.with_file_name(format!("table-actor{EXE_SUFFIX}"));
    let mut outcome = process::run(column(&command, "rust").arg(actor));
    for name in ["command", "json"] {
        outcome = outcome.and(process::run(&mut column(&command, name)));
    }
    outcome
}

/// Returns the reason why this machine cannot start the table, if any. The table itself checks for namespaces.
pub(crate) fn missing() -> Option<String> {
    if cfg!(target_os = "linux") { python::missing() } else { Some("needs Linux".to_owned()) }
}

/// Returns a command that runs one column. Its further arguments start the actor.
pub(crate) fn column(command: &Path, name: &str) -> Command {
    let mut table = Command::new(python::PYTHON);
    table.arg("-B").arg(folder().join("table.py")).arg(command).arg(name);
    table
}

pub(crate) fn folder() -> PathBuf {
    root().join("xtask/table")
}
