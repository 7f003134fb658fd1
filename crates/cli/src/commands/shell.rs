//! Execution of the `--command` of `reply` and `consume`, with limits on its run time and output size.
//!
//! The shell interprets only the operator's command text. The payload is written to the command's stdin. The
//! command has its own process group, so the terminal's Ctrl-C does not reach it.

mod orphans;

use std::ffi::OsString;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use std::{fmt, io};

use peerchannel::{MeshName, REQUEST_MAX};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, ChildStdin, Command};

use self::orphans::Awaited;
use crate::args::{MeshOptions, Settings, duration_text};
use crate::health::NOTIFY_SOCKET;
use crate::signals::Stop;

/// How long after a command has died of a shutdown signal this process may get the same one (a guess).
const SIGNAL_DELAY: Duration = Duration::from_millis(500);

pub(super) struct ShellCommand {
    text: String,
    timeout: Option<Duration>,
    // Environment variables that the command does not inherit.
    hidden: Vec<OsString>,
    // Variables that give a `peerchannel` in the command the same mesh and configuration file.
    passed: Vec<(&'static str, OsString)>,
}

impl ShellCommand {
    /// Prepares the shell command `text`. It inherits no password that `options` or `settings` name.
    pub(super) fn new(
        text: String,
        timeout: Option<Duration>,
        mesh: &MeshName,
        settings: &Settings,
        options: &MeshOptions,
    ) -> Self {
        orphans::start_reaping();
        // Collect from every layer: an overridden `--password-env` variable still holds a password.
        let names = settings.sources(options.clone()).map(|(_, layer)| layer.mesh.password_env);
        let names = names.into_iter().flatten().chain(["PEERCHANNEL_PASSWORD".to_owned()]);
        let passwords: Vec<OsString> =
            names.filter_map(std::env::var_os).filter(|value| !value.is_empty()).collect();
        // Match passwords by value, because one variable is often a copy of another. Option variables can
        // hold tickets.
        let hidden = std::env::vars_os().filter(|(name, value)| {
            passwords.contains(value)
                || name.to_string_lossy().to_ascii_uppercase().starts_with("PEERCHANNEL_")
        });
        let mut passed = vec![("PEERCHANNEL_MESH", mesh.as_str().into())];
        passed.extend(settings.file_for_child(options));
        // A command that the child runs must not cache a key where the user has ruled that out.
        let MeshOptions { no_cache, cache_dir, .. } = settings.complete(options.clone());
        passed.extend((no_cache == Some(true)).then(|| ("PEERCHANNEL_NO_CACHE", "1".into())));
        let cache_dir = cache_dir.and_then(|folder| std::path::absolute(folder).ok());
        passed.extend(cache_dir.map(|folder| ("PEERCHANNEL_CACHE_DIR", folder.into())));
        Self { text, timeout, hidden: hidden.map(|(name, _)| name).collect(), passed }
    }

    /// Runs the command with further environment variables, and returns its output or why it failed. The
    /// output is empty unless `stdout` is piped. Dropping the future kills the command.
    pub(super) async fn run(
        &self,
        variables: impl IntoIterator<Item = (String, String)>,
        payload: &[u8],
        stdout: Stdio,
    ) -> Result<Vec<u8>, CommandError> {
        let unstarted = |error| CommandError::Other(format!("cannot start the command: {error}"));
        let (mut command, mut watchdog) = shell(&self.text).map_err(unstarted)?;
        for name in &self.hidden {
            command.env_remove(name);
        }
        command.env_remove(NOTIFY_SOCKET);
        command.envs(self.passed.iter().cloned()).envs(variables);
        command.stdout(stdout).kill_on_drop(true);
        let (child, _awaited) = Awaited::spawn(&mut command).map_err(unstarted)?;
        // It has the reading end of the payload's pipe, which would keep a write from failing.
        drop(command);
        let mut child = Running(child);
        let output = output(&mut child.0, watchdog.as_mut(), payload);
        let Some(limit) = self.timeout else { return output.await };
        tokio::time::timeout(limit, output).await.map_err(|_| {
            CommandError::Other(format!("the command timed out after {}", duration_text(limit)))
        })?
    }
}

/// Why a command has failed.
pub(super) enum CommandError {
    Ended(ExitStatus),
    Other(String),
}

impl CommandError {
    /// Returns the command's exit status, if it has exited by itself.
    pub(super) fn code(&self) -> Option<i32> {
        match self {
            Self::Ended(status) => status.code(),
            Self::Other(_) => None,
        }
    }

    /// Returns whether the command has died of the signal that shuts this process down. A service manager signals
    /// all processes of a service, in any order.
    pub(super) async fn is_due_to_shutdown(&self, stop: &Stop) -> bool {
        matches!(self, Self::Ended(status) if is_shutdown_signal(*status))
            && tokio::time::timeout(SIGNAL_DELAY, stop.clone().requested()).await.is_ok()
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ended(status) => write!(f, "the command failed ({status})"),
            Self::Other(text) => f.write_str(text),
        }
    }
}

/// Returns whether SIGHUP, SIGINT or SIGTERM has ended a command. A shell adds 128 for a command of its own.
fn is_shutdown_signal(status: ExitStatus) -> bool {
    #[cfg(unix)]
    if matches!(std::os::unix::process::ExitStatusExt::signal(&status), Some(1 | 2 | 15)) {
        return true;
    }
    matches!(status.code(), Some(129 | 130 | 143))
}

/// A running command. On Windows, which cannot kill a process group, dropping it kills its descendants.
struct Running(Child);

#[cfg(windows)]
impl Drop for Running {
    fn drop(&mut self) {
        if let Some(id) = self.0.id() {
            // If that fails, the command itself is still killed.
            let _ =
                std::process::Command::new("taskkill").args(["/T", "/F", "/PID", &id.to_string()]).output();
        }
    }
}

/// The leader of a command's process group. It kills the group when its own stdin closes, which happens when this is
/// dropped, and also when this process is killed and cannot clean up.
///
/// It keeps the command's stdin open until it reads a line. A command therefore never takes a part of its payload
/// for the whole, because this process has died while writing it.
#[cfg_attr(windows, allow(dead_code))] // Windows has no process groups.
struct Watchdog {
    process: Child,
    /// The writing end of the command's stdin.
    payload: Option<ChildStdin>,
}

async fn output(
    child: &mut Child,
    mut watchdog: Option<&mut Watchdog>,
    payload: &[u8],
) -> Result<Vec<u8>, CommandError> {
    let shared = watchdog.as_mut().and_then(|watchdog| watchdog.payload.take());
    let mut stdin = shared.or_else(|| child.stdin.take()).expect("it was spawned with a pipe");
    let stdout = child.stdout.take();
    let write = async move {
        // A command need not read its input.
        let _ = stdin.write_all(payload).await;
        drop(stdin);
        if let Some(orders) = watchdog.and_then(|watchdog| watchdog.process.stdin.as_mut()) {
            // If the watchdog is gone, so is its end of the pipe.
            let _ = orders.write_all(b"\n").await;
        }
        std::future::pending().await
    };
    let read = async {
        let failed = |error: io::Error| CommandError::Other(format!("cannot read from the command: {error}"));
        let mut output = Vec::new();
        if let Some(stdout) = stdout {
            stdout.take(REQUEST_MAX as u64 + 1).read_to_end(&mut output).await.map_err(failed)?;
        }
        if output.len() > REQUEST_MAX {
            return Err(CommandError::Other(format!("the command wrote more than {REQUEST_MAX} bytes")));
        }
        let status = child.wait().await.map_err(failed)?;
        if status.success() { Ok(output) } else { Err(CommandError::Ended(status)) }
    };
    tokio::select! {
        result = read => result,
        never = write => never,
    }
}

/// Builds a command that runs `text` in a shell, in the process group of a new watchdog.
#[cfg(unix)]
fn shell(text: &str) -> io::Result<(Command, Option<Watchdog>)> {
    const SCRIPT: &str =
        "trap '' HUP INT QUIT TERM TSTP TTIN TTOU; read -r line && exec >&- && read -r line; kill -s KILL 0";
    let (reader, writer) = io::pipe()?;
    let process = Command::new("/bin/sh")
        .args(["-c", SCRIPT])
        .env_clear()
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(writer.try_clone()?)
        .stderr(Stdio::null())
        .spawn()?;
    let payload = Some(ChildStdin::from_std(std::os::fd::OwnedFd::from(writer).into())?);
    let group = process.id().and_then(|id| i32::try_from(id).ok());
    let mut command = Command::new("/bin/sh");
    command.args(["-c", text]).stdin(reader);
    command.process_group(group.ok_or_else(|| io::Error::other("no process group"))?);
    Ok((command, Some(Watchdog { process, payload })))
}

/// Builds a shell command. `cmd` has its own quoting rules, so the text is passed verbatim.
#[cfg(windows)]
fn shell(text: &str) -> io::Result<(Command, Option<Watchdog>)> {
    const CREATE_NEW_PROCESS_GROUP: u32 = 0x200;
    let mut command = Command::new("cmd");
    command.creation_flags(CREATE_NEW_PROCESS_GROUP).stdin(Stdio::piped());
    command.args(["/D", "/S", "/C"]).raw_arg(format!("\"{text}\""));
    Ok((command, None))
}
