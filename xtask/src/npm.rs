//! Running npm in the folders that have a `package.json`.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use crate::process::{self, at, is_runnable};
use crate::root;

const NPM: &str = if cfg!(windows) { "npm.cmd" } else { "npm" };

/// The timeout of each attempt to install packages. npm limits only single requests, to five minutes each.
const INSTALL_TIMEOUTS: [Duration; 3] =
    [Duration::from_mins(2), Duration::from_mins(4), Duration::from_mins(8)];

/// Returns the reason why this machine cannot run npm scripts, if any.
pub(crate) fn missing() -> Option<String> {
    let check = "process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)";
    let has_node = Command::new("node").args(["-e", check]).output().is_ok_and(|ran| ran.status.success());
    (!(has_node && is_runnable(NPM, "--version"))).then(|| "needs Node.js 26 or later with npm".to_owned())
}

/// Returns the reason why this machine cannot run browser tests, if any.
pub(crate) fn missing_for_browser() -> Option<String> {
    let has_browser = env::var_os("CHROMIUM").is_some()
        || ["chromium", "chromium-browser", "google-chrome"]
            .iter()
            .any(|name| is_runnable(name, "--version"));
    missing().or_else(|| (!has_browser).then(|| "needs Chromium in PATH or in CHROMIUM".to_owned()))
}

/// A folder whose locked npm packages are installed.
pub(crate) struct Project {
    folder: PathBuf,
}

impl Project {
    /// Installs the packages of a folder of the repository, unless they are up to date.
    pub(crate) fn install(folder: &str) -> Result<Self, String> {
        if let Some(what) = missing() {
            return Err(format!("{folder} {what}"));
        }
        let project = Self { folder: root().join(folder) };
        let lock = project.folder.join("package-lock.json");
        let installed = project.folder.join("node_modules/installed.json");
        let wanted = fs::read(&lock).map_err(at(&lock))?;
        if fs::read(&installed).ok().as_ref() != Some(&wanted) {
            project.download()?;
            fs::write(&installed, wanted).map_err(at(&installed))?;
        }
        Ok(project)
    }

    /// Runs `npm ci`. Each attempt finds the downloads of the earlier ones in npm's cache.
    fn download(&self) -> Result<(), String> {
        for timeout in INSTALL_TIMEOUTS {
            let mut npm =
                self.npm(&["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline"]);
            match process::run_with_timeout(npm.stdin(Stdio::null()), timeout) {
                Ok(()) => return Ok(()),
                Err(error) => eprintln!("{error}"),
            }
        }
        Err(format!("cannot install the npm packages of {}: see the errors above", self.folder.display()))
    }

    /// Returns the command that runs a script. Arguments that are added go to the script.
    pub(crate) fn script(&self, name: &str) -> Command {
        self.npm(&["run", name, "--"])
    }

    fn npm(&self, args: &[&str]) -> Command {
        let mut command = Command::new(NPM);
        command.args(args).current_dir(&self.folder);
        command
    }
}
