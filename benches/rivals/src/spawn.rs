//! Runs each run in a process of its own: memory, CPU and a hang are then that run's alone.
//!
//! On Linux it also gets a network of its own, which has nothing but a loopback interface: its
//! counter sees only this run, and nothing can leave the machine.

use std::io::Read as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::contender::Result;
use crate::figures::Figures;
use crate::rows::{Pace, Row};
use crate::systems::System;

/// How often a running run is looked at.
const LOOK: Duration = Duration::from_millis(5);

/// What a run left.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    Figures(Figures),
    /// Why there are none.
    Failed(String),
}

impl Outcome {
    pub(crate) const fn figures(&self) -> Option<&Figures> {
        if let Self::Figures(figures) = self { Some(figures) } else { None }
    }

    pub(crate) fn failure(&self) -> Option<&str> {
        if let Self::Failed(why) = self { Some(why) } else { None }
    }
}

/// Starts the processes.
#[derive(Debug)]
pub(crate) struct Spawner {
    program: PathBuf,
    /// Whether they get a network of their own.
    pub(crate) isolated: bool,
}

/// What a shell does in the new network before it becomes the run. The address and the route lead
/// nowhere: zenoh waits ten seconds where there are none.
const ENTER: &str = "ip link set lo up && ip address add 192.0.2.1/32 dev lo && \
                     ip route add default dev lo && exec \"$0\" \"$@\"";
const UNSHARE: [&str; 3] = ["--user", "--map-root-user", "--net"];

impl Spawner {
    pub(crate) fn new() -> Result<Self> {
        let probe = Command::new("unshare")
            .args(UNSHARE)
            .args(["sh", "-c", ENTER, "true"])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        Ok(Self { program: std::env::current_exe()?, isolated: probe.is_ok_and(|status| status.success()) })
    }

    /// Runs one row with one system.
    pub(crate) fn run(&self, row: &Row, system: System, pace: Pace) -> Outcome {
        let mut command = self.command();
        command.args(["run", row.name, system.name()]).stdin(Stdio::null()).stdout(Stdio::piped());
        if pace == Pace::Quick {
            command.arg("--quick");
        }
        let child = match command.spawn() {
            Ok(child) => child,
            Err(error) => return Outcome::Failed(format!("cannot start a process: {error}")),
        };
        wait(child, pace.limit())
    }

    fn command(&self) -> Command {
        if !self.isolated {
            return Command::new(&self.program);
        }
        let mut command = Command::new("unshare");
        command.args(UNSHARE).args(["sh", "-c", ENTER]).arg(&self.program);
        command
    }
}

fn wait(mut child: Child, limit: Duration) -> Outcome {
    let begun = Instant::now();
    let status = loop {
        match child.try_wait() {
            Ok(Some(status)) => break status,
            Ok(None) if begun.elapsed() < limit => std::thread::sleep(LOOK),
            Ok(None) => {
                let _ = child.kill();
                let _ = child.wait();
                return Outcome::Failed(format!("no result within {:.0} s", limit.as_secs_f32()));
            }
            Err(error) => return Outcome::Failed(error.to_string()),
        }
    };
    // It says little: all of it fits into the pipe.
    let mut said = String::new();
    let read = child.stdout.take().map(|mut stdout| stdout.read_to_string(&mut said));
    match (read, serde_json::from_str(said.trim())) {
        (Some(Ok(_)), Ok(outcome)) => outcome,
        _ => Outcome::Failed(format!("the process ended with {status}")),
    }
}
