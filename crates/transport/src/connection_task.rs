//! The task of one connection: quinn's driver, behind the [`Gate`] and followed by the [`Watchdog`].

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use peerchannel_runtime::time::{Instant, Sleep, sleep_until};
use peerchannel_runtime::time::{StdInstant, from_std};
use quinn::AsyncTimer;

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
        let load = if task.repoll.is_idle(now) { Load::Idle } else { Load::Busy };
        task.repoll.run(now, cx, |cx| {
            if task.driver.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }
            if let Some(deadline) = task.watchdog.as_ref().and_then(|watchdog| watchdog.poll(now, cx.waker()))
            {
                ready!(task.timer.poll_by(deadline, load, cx));
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        })
    }
}

/// Whether a connection's task has run recently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Load {
    Idle,
    Busy,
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

    /// Completes at `deadline` or earlier. A busy connection postpones its deadline with every packet, so its
    /// timer is left to fire early.
    fn poll_by(&mut self, deadline: Instant, load: Load, cx: &mut Context<'_>) -> Poll<()> {
        let armed = self.0.deadline();
        if deadline < armed || (deadline > armed && (load == Load::Idle || self.0.is_elapsed())) {
            self.set(deadline);
        }
        Future::poll(self.0.as_mut(), cx)
    }
}

impl AsyncTimer for Timer {
    fn reset(self: Pin<&mut Self>, deadline: StdInstant) {
        self.get_mut().set(from_std(deadline));
    }

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.get_mut().0.as_mut(), cx)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn busy_connection_rearms_its_timer_only_for_an_earlier_deadline_or_after_it_fired() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut timer = Timer::new(at(3));
        let mut armed = |seconds, load| {
            assert!(timer.poll_by(at(seconds), load, &mut Context::from_waker(Waker::noop())).is_pending());
            (timer.0.deadline() - start).as_secs()
        };
        assert_eq!(armed(5, Load::Busy), 3);
        assert_eq!(armed(2, Load::Busy), 2);
        assert_eq!(armed(4, Load::Idle), 4);
        sleep_until(at(5)).await;
        assert_eq!(armed(9, Load::Busy), 9);
    }
}
