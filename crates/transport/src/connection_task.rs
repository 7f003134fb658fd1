//! The task of one connection: quinn's driver, behind the [`Gate`] and followed by the [`Watchdog`].

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quinn::AsyncTimer;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::gate::Gate;
use crate::repoll::Repoll;
use crate::watchdog::Watchdog;

/// Postponement from which a timer is replaced. Smaller ones are frequent under load, and tokio applies them
/// without a lock.
const REPLACE_FROM: Duration = Duration::from_millis(500);

pub(crate) struct ConnectionTask {
    connection: u64,
    gate: Arc<Gate>,
    driver: Pin<Box<dyn Future<Output = ()> + Send>>,
    watchdog: Option<Arc<Watchdog>>,
    timer: Timer,
    repoll: Repoll,
}

impl ConnectionTask {
    /// Wraps the driver that quinn spawns for a connection. `connection` identifies it to the gate.
    pub(crate) fn new(
        connection: u64,
        gate: Arc<Gate>,
        driver: Pin<Box<dyn Future<Output = ()> + Send>>,
    ) -> Self {
        let (watchdog, timer) = (Watchdog::attached(), Timer::new(Instant::now()));
        Self { connection, gate, driver, watchdog, timer, repoll: Repoll::default() }
    }
}

impl Future for ConnectionTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let (task, now) = (self.get_mut(), Instant::now());
        if !task.gate.pass(now, task.connection, cx.waker()) {
            return Poll::Pending;
        }
        task.repoll.run(now, cx, |cx| {
            if task.driver.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }
            if let Some(deadline) = task.watchdog.as_ref().and_then(|watchdog| watchdog.poll(now, cx.waker()))
            {
                ready!(task.timer.poll_by(deadline, cx));
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        })
    }
}

/// A timer that causes no wakeup at its old deadline after it was postponed by [`REPLACE_FROM`] or more.
/// tokio would leave it in its old slot, and wake to move it.
#[derive(Debug)]
pub(crate) struct Timer(Pin<Box<Sleep>>);

impl Timer {
    pub(crate) fn new(deadline: Instant) -> Self {
        Self(Box::pin(sleep_until(deadline)))
    }

    fn set(&mut self, deadline: Instant) {
        if deadline.saturating_duration_since(self.0.deadline()) >= REPLACE_FROM {
            self.0.set(sleep_until(deadline));
        } else {
            self.0.as_mut().reset(deadline);
        }
    }

    fn poll_by(&mut self, deadline: Instant, cx: &mut Context<'_>) -> Poll<()> {
        if deadline != self.0.deadline() {
            self.set(deadline);
        }
        Future::poll(self.0.as_mut(), cx)
    }
}

impl AsyncTimer for Timer {
    fn reset(self: Pin<&mut Self>, deadline: std::time::Instant) {
        self.get_mut().set(deadline.into());
    }

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.get_mut().0.as_mut(), cx)
    }
}
