//! The process of `xtask/compat/driver.c`, through which this program calls the C library.

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use serde_json::Value;

/// A running driver, which is killed when it is dropped.
pub(super) struct Driver {
    child: Child,
    requests: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

/// The handle of a call, with that of its node.
#[derive(Clone, Copy)]
pub(super) struct Call {
    node: i64,
    pub(super) handle: i64,
}

/// What `pc_wait` has returned.
pub(super) struct Reply {
    pub(super) status: i64,
    pub(super) json: Value,
    pub(super) payload: String,
}

impl Driver {
    pub(super) fn start(command: &mut Command) -> Result<Self, String> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().map_err(|error| format!("cannot start the driver: {error}"))?;
        let requests = child.stdin.take().expect("stdin is piped");
        let answers = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
        Ok(Self { child, requests, answers })
    }

    /// Opens a node, and returns its handle.
    pub(super) fn open(&mut self) -> Result<i64, String> {
        self.ask("open")
    }

    pub(super) fn call(&mut self, node: i64, command: &Value, payload: &str) -> Result<Call, String> {
        let handle = self.ask(&format!("call {node}\n{command}\n{payload}"))?;
        Ok(Call { node, handle })
    }

    pub(super) fn wait(&mut self, call: Call) -> Result<Reply, String> {
        let status = self.ask(&format!("wait {} {}", call.node, call.handle))?;
        let json = self.line()?;
        let json =
            serde_json::from_str(&json).map_err(|_| format!("pc_wait returned {status} and {json:?}"))?;
        Ok(Reply { status, json, payload: self.line()? })
    }

    /// Sends a request, and returns the result of its function.
    fn ask(&mut self, request: &str) -> Result<i64, String> {
        writeln!(self.requests, "{request}").map_err(|error| format!("the driver has ended: {error}"))?;
        let answer = self.line()?;
        answer.parse().map_err(|_| format!("the driver answered {answer:?}"))
    }

    fn line(&mut self) -> Result<String, String> {
        self.answers.next().ok_or("the driver has ended")?.map_err(|error| format!("the driver: {error}"))
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
