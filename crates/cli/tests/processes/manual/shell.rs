//! Test helpers that run shells and terminals in network namespaces, with the built binary on their `PATH`.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{ChildStdin, Command};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::common::cable::Cable;
use crate::common::{ONLINE, Proc};

/// A step fails as hung after this multiple of its expected duration.
const HANG_FACTOR: u32 = 5;

/// The marker that the shell prints after each code block (`BLOCK_ENDED`). On exit it prints `SHELL_EXITED`.
const BLOCK_ENDED: &str = "<block ended>";
const SHELL_EXITED: &str = "<shell exited>";

/// Two machines on one LAN that share an empty home folder.
pub(super) struct Machines {
    cable: Cable,
    home: TempDir,
}

impl Machines {
    /// Creates the machines, or returns why this host cannot.
    pub(super) fn new() -> Result<Self, String> {
        let machines = Self { cable: Cable::new()?, home: tempfile::tempdir().unwrap() };
        let probe = machines.command(0, &["bash", "-c", "script --version"]).output().unwrap();
        if !probe.status.success() {
            return Err(format!("no bash, script or unshare: {}", String::from_utf8_lossy(&probe.stderr)));
        }
        Ok(machines)
    }

    /// Starts a shell on the first machine that exits when any command fails.
    pub(super) fn shell(&self) -> Shell {
        let mut shell = Shell::start(self.command(0, &["bash", "-euo", "pipefail"]), '\n');
        shell.enter(&format!("trap 'echo \"{SHELL_EXITED} at: $BASH_COMMAND\"' EXIT"));
        shell
    }

    /// Runs a command on a terminal. Consecutive terminals are on different machines.
    pub(super) fn terminal(&self, index: usize, command: &str) -> Shell {
        let line = format!("stty rows 24 cols 80; exec {command}");
        Shell::start(self.command(index % 2, &["script", "-qefc", &line, "/dev/null"]), '\r')
    }

    fn command(&self, machine: usize, args: &[&str]) -> Command {
        // With a PID namespace, background jobs end with their shell, also when the test fails.
        let args = [&["--pid", "--kill-child", "--mount-proc"], args].concat();
        let mut command = self.cable.command_of(machine, Path::new("unshare"), &args);
        let built = Path::new(env!("CARGO_BIN_EXE_peerchannel")).parent().unwrap();
        command
            .env("PATH", format!("{}:{}", built.display(), std::env::var("PATH").unwrap()))
            .envs([("SHELL", "/bin/sh"), ("TERM", "xterm")])
            .env("HOME", self.home.path())
            .env("XDG_RUNTIME_DIR", self.home.path())
            .env_remove("XDG_CONFIG_HOME")
            .env_remove("PEERCHANNEL_NO_CONFIG")
            .current_dir(self.home.path());
        command
    }
}

/// A running shell or terminal, and its output so far.
pub(super) struct Shell {
    process: Proc,
    keyboard: ChildStdin,
    enter_key: char,
    output: Arc<Mutex<String>>,
}

impl Shell {
    fn start(command: Command, enter_key: char) -> Self {
        let mut process = Proc::start_unread("an example", command);
        let (mut stdout, output) = (process.take_stdout(), Arc::<Mutex<String>>::default());
        let written = output.clone();
        // The thread ends with the process, which `Proc` kills on drop.
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = stdout.read(&mut bytes) {
                written.lock().unwrap().push_str(&String::from_utf8_lossy(&bytes[..count]));
            }
        });
        Self { keyboard: process.take_stdin(), process, enter_key, output }
    }

    /// Runs a block to its end. Variables and background jobs remain for later blocks.
    pub(super) fn run(&mut self, block: &str, limit: Duration) -> Result<(), String> {
        let start = self.output().len();
        // The redirection keeps commands from reading the blocks that follow.
        self.enter(&format!("{{\n{block}\necho '{BLOCK_ENDED}'\n}} </dev/null"));
        let printed = |marker| self.output()[start..].contains(marker);
        let ended = wait(limit, || printed(BLOCK_ENDED) || printed(SHELL_EXITED));
        if printed(BLOCK_ENDED) {
            return Ok(());
        }
        let outcome = if ended { "failed" } else { "hung" };
        Err(format!("this block {outcome}:\n{block}\n{}", self.transcript()))
    }

    pub(super) fn enter(&mut self, line: &str) {
        let keys = format!("{line}{}", self.enter_key);
        self.keyboard.write_all(keys.as_bytes()).unwrap_or_else(|e| panic!("{e}\n{}", self.transcript()));
    }

    pub(super) fn expect(&self, text: &str, limit: Duration) -> Result<(), String> {
        if wait(limit, || self.shows(text)) {
            return Ok(());
        }
        Err(format!("{text:?} did not appear\n{}", self.transcript()))
    }

    /// Enters `line` to end the process, and checks that it exits successfully.
    pub(super) fn finish(mut self, line: &str) -> Result<(), String> {
        self.enter(line);
        let (status, _) = self.process.wait_end(ONLINE);
        if status.success() { Ok(()) } else { Err(format!("{status}\n{}", self.transcript())) }
    }

    pub(super) fn shows(&self, text: &str) -> bool {
        self.output().contains(text)
    }

    pub(super) fn output(&self) -> String {
        self.output.lock().unwrap().clone()
    }

    pub(super) fn transcript(&self) -> String {
        format!("stdout:\n{}\nstderr:\n{}", self.output(), self.process.stderr())
    }
}

/// Polls until a condition holds, and returns whether it did in time.
pub(super) fn wait(limit: Duration, holds: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + limit * HANG_FACTOR;
    while !holds() {
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    true
}
