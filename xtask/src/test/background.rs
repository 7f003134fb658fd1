//! A test suite that runs in parallel with the Rust tests, with its output in a log file.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::process::{at, shown};

/// A running suite. Dropping it waits for the suite to exit, so that the suite can stop its own child
/// processes.
pub(crate) struct Background {
    command: String,
    child: Child,
    log: PathBuf,
}

impl Background {
    pub(crate) fn start(mut command: Command, log: &Path) -> Result<Self, String> {
        let name = shown(&command);
        eprintln!("$ {name} > {} &", log.display());
        let file = File::create(log).map_err(at(log))?;
        command.stdin(Stdio::null()).stdout(file.try_clone().map_err(at(log))?).stderr(file);
        let child = command.spawn().map_err(|e| format!("cannot start `{name}`: {e}"))?;
        Ok(Self { command: name, child, log: log.to_owned() })
    }

    /// Waits for the suite to exit. Returns its output, and an error unless it passed.
    pub(crate) fn finish(mut self) -> (String, Result<(), String>) {
        let name = &self.command;
        let result = match self.child.wait() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("`{name}` ended with {status}")),
            Err(error) => Err(format!("`{name}`: {error}")),
        };
        match fs::read(&self.log) {
            Ok(output) => (String::from_utf8_lossy(&output).into_owned(), result),
            Err(error) => (String::new(), Err(at(&self.log)(error))),
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::cargo;

    #[test]
    fn background_command_returns_its_output_and_whether_it_failed() {
        let folder = tempfile::tempdir().unwrap();
        let run =
            |argument| Background::start(cargo(&[argument]), &folder.path().join("log")).unwrap().finish();
        let (output, result) = run("--version");
        assert!(output.starts_with("cargo 1.") && result.is_ok(), "{output}");
        let (output, result) = run("--no-such-option");
        assert!(output.contains("--no-such-option") && result.is_err(), "{output}");
    }
}
