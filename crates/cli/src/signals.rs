//! Handling of shutdown signals.
//!
//! On Unix they are SIGINT, SIGTERM and SIGHUP. SIGHUP is ignored under `nohup`, and stops an MQTT listener or a
//! systemd service only if its terminal has closed. On Windows they are Ctrl-C, Ctrl-Break, a closed console, a
//! shutdown, and a stop of the service.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use crate::failure::INTERRUPTED;
use crate::health;
use crate::output::tell;

/// How long the exit after a second signal waits for the futures in [`Stop::dropping_at_exit`] to be dropped.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A shutdown signal listener. The first signal requests a graceful leave; a second one exits immediately.
#[derive(Debug, Clone)]
pub(crate) struct Stop {
    receiver: watch::Receiver<bool>,
    // Set by the second signal. Each receiver delays the exit.
    is_exiting: watch::Sender<bool>,
    survives_reload: Arc<AtomicBool>,
}

impl Stop {
    /// Installs the signal handlers. Must be called within a runtime.
    pub(crate) fn listen() -> io::Result<Self> {
        let (sender, receiver) = watch::channel(false);
        // `systemctl reload` sends SIGHUP.
        let is_systemd_service = std::env::var_os(health::NOTIFY_SOCKET).is_some();
        let survives_reload = Arc::new(AtomicBool::new(is_systemd_service));
        let stop = Self { receiver, is_exiting: watch::Sender::new(false), survives_reload };
        let is_exiting = stop.is_exiting.clone();
        let mut signals = Signals::new(stop.survives_reload.clone())?;
        tokio::spawn(async move {
            signals.next().await;
            health::set_stopping();
            sender.send_replace(true);
            signals.next().await;
            is_exiting.send_replace(true);
            let _ = tokio::time::timeout(EXIT_TIMEOUT, is_exiting.closed()).await;
            std::process::exit(INTERRUPTED.into());
        });
        Ok(stop)
    }

    /// Returns a listener whose first signal has arrived.
    #[cfg(test)]
    pub(crate) fn after_signal() -> Self {
        let (_, receiver) = watch::channel(true);
        Self { receiver, is_exiting: watch::Sender::new(false), survives_reload: Arc::default() }
    }

    /// Makes SIGHUP stop the process only if its terminal has closed. Log rotation and certificate hooks send that
    /// signal to ask a broker to read its files again.
    pub(crate) fn survive_reload_signal(&self) {
        self.survives_reload.store(true, Ordering::Relaxed);
    }

    /// Runs a future whose destructor must run even if a second signal ends the process. In that case the
    /// future is dropped, and this function never returns.
    pub(crate) async fn dropping_at_exit<T>(&self, future: impl Future<Output = T>) -> T {
        let mut is_exiting = self.is_exiting.subscribe();
        tokio::select! {
            biased;
            _ = is_exiting.wait_for(|is_exiting| *is_exiting) => {}
            output = future => return output,
        }
        drop(is_exiting);
        std::future::pending().await
    }

    pub(crate) fn is_requested(&self) -> bool {
        *self.receiver.borrow()
    }

    /// Waits for a shutdown request. Returns immediately if one has already arrived. Cancel safe.
    pub(crate) async fn requested(&mut self) {
        if self.receiver.wait_for(|stop| *stop).await.is_err() {
            // The signal task never ends before a signal, so pending is the safe fallback.
            std::future::pending::<()>().await;
        }
    }
}

/// Prints that the shutdown waits for `count` commands, if there are any. `noun` names one, such as `job`.
pub(crate) fn note_running(count: usize, noun: &str) {
    match count {
        0 => {}
        1 => tell(&format!("waiting for 1 running {noun}; a second signal kills it")),
        _ => tell(&format!("waiting for {count} running {noun}s; a second signal kills them")),
    }
}

#[cfg(unix)]
struct Signals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    hang_up: Option<tokio::signal::unix::Signal>,
    survives_reload: Arc<AtomicBool>,
    had_terminal: bool,
}

#[cfg(unix)]
impl Signals {
    fn new(survives_reload: Arc<AtomicBool>) -> io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: (!is_under_nohup()).then(|| signal(SignalKind::hangup())).transpose()?,
            survives_reload,
            had_terminal: has_terminal(),
        })
    }

    async fn next(&mut self) {
        let hang_up = async {
            loop {
                self.hang_up.as_mut()?.recv().await?;
                if !self.survives_reload.load(Ordering::Relaxed)
                    || (self.had_terminal && loses_terminal().await)
                {
                    return Some(());
                }
                tell(
                    "SIGHUP changes nothing: the files of passwords, users and certificates are read again when they \
                     change, and other changes need a restart",
                );
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(()) = hang_up => {}
        }
    }
}

/// Returns whether the process has a controlling terminal.
#[cfg(unix)]
fn has_terminal() -> bool {
    std::fs::File::open("/dev/tty").is_ok()
}

/// Returns whether the terminal is gone within 2 s. A terminal emulator may send SIGHUP before it closes.
#[cfg(unix)]
async fn loses_terminal() -> bool {
    for _ in 0..20 {
        if !has_terminal() {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    false
}

/// Returns whether SIGHUP appears to be ignored, as under `nohup`. The caller must then not install a SIGHUP
/// handler, because the handler would make the signal stop the process.
#[cfg(unix)]
fn is_under_nohup() -> bool {
    use std::io::IsTerminal as _;

    // A mask in hex, whose lowest bit is SIGHUP (proc_pid_status(5)).
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored =
        status.lines().find_map(|line| line.strip_prefix("SigIgn:")?.trim().chars().last()?.to_digit(16));
    // Other systems expose this only through unsafe code, so use a heuristic: `nohup` redirects output away
    // from the terminal.
    ignored.map_or_else(|| !(io::stdout().is_terminal() || io::stderr().is_terminal()), |mask| mask & 1 == 1)
}

#[cfg(windows)]
struct Signals {
    interrupt: tokio::signal::windows::CtrlC,
    ctrl_break: tokio::signal::windows::CtrlBreak,
    close: tokio::signal::windows::CtrlClose,
    shutdown: tokio::signal::windows::CtrlShutdown,
}

#[cfg(windows)]
impl Signals {
    fn new(_: Arc<AtomicBool>) -> io::Result<Self> {
        use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown};
        Ok(Self {
            interrupt: ctrl_c()?,
            ctrl_break: ctrl_break()?,
            close: ctrl_close()?,
            shutdown: ctrl_shutdown()?,
        })
    }

    /// After a closed console or a shutdown, Windows ends the process within about 5 s, which suffices to leave.
    async fn next(&mut self) {
        // A service is stopped earlier in a shutdown, and must not take this for a second signal.
        let is_in_console = crate::windows_service::log_file().is_none();
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.ctrl_break.recv() => {}
            _ = self.close.recv() => {}
            _ = self.shutdown.recv(), if is_in_console => {}
            () = crate::windows_service::stop_requested() => {}
        }
    }
}
