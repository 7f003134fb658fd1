//! Polling the diagnostics of one member.

use std::time::Duration;

use peerchannel::{DiagnosticsError, Inspector};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::readings::Readings;

/// How often members are polled and the page is updated.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);

/// Maximum backoff after failed diagnostics requests to a member. Each retry costs a dial or an admission
/// handshake.
const BACKOFF_MAX: Duration = Duration::from_secs(16);

/// A handle to the task that polls one member. The task ends when the handle is dropped, or when the member
/// reports that it has no diagnostics.
pub(crate) struct Poll {
    task: JoinHandle<()>,
    readings: watch::Receiver<Readings>,
}

impl Poll {
    pub(crate) fn start(inspector: Inspector, delay: Duration) -> Self {
        let (sender, readings) = watch::channel(Readings::default());
        Self { task: tokio::spawn(poll(inspector, Instant::now() + delay, sender)), readings }
    }

    pub(crate) fn readings(&self) -> Readings {
        self.readings.borrow().clone()
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.readings.borrow().is_settled()
    }
}

impl Drop for Poll {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn poll(mut inspector: Inspector, mut next: Instant, readings: watch::Sender<Readings>) {
    let mut pause = INTERVAL;
    loop {
        sleep_until(next).await;
        let outcome = inspector.report().await;
        let is_final = matches!(
            outcome,
            Err(DiagnosticsError::Unsupported
                | DiagnosticsError::Disabled
                | DiagnosticsError::Forbidden(_)
                | DiagnosticsError::Left(_))
        );
        pause = if outcome.is_ok() { INTERVAL } else { (pause * 2).min(BACKOFF_MAX) };
        readings.send_modify(|readings| readings.record(Instant::now(), outcome));
        if is_final {
            return;
        }
        next = Instant::now() + pause;
    }
}
