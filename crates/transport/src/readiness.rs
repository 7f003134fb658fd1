//! Readiness tracking for a task that polls several sources. The task records which sources have woken it,
//! and polls only those.
//!
//! A link's reader needs this tracking because it waits for three QUIC streams, and each poll of a stream
//! takes the connection's lock.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

/// Remembers whether one poll source, such as a QUIC stream, has woken the task. Polls of the source are
/// skipped until it has.
#[derive(Debug)]
pub(crate) struct Readiness {
    shared: Arc<Shared>,
    waker: Waker,
}

#[derive(Debug, Default)]
struct Shared(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Whether the source returned `Pending` and has not woken the task since.
    idle: bool,
    task: Option<Waker>,
}

impl Readiness {
    pub(crate) fn new() -> Self {
        let shared = Arc::<Shared>::default();
        Self { waker: shared.clone().into(), shared }
    }

    /// Polls the source, unless it is known to be pending.
    pub(crate) fn poll<T>(
        &self,
        context: &Context<'_>,
        source: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let mut state = self.shared.lock();
        if !state.task.as_ref().is_some_and(|task| task.will_wake(context.waker())) {
            state.task = Some(context.waker().clone());
        }
        // Set the flag before polling, so that a wake during the poll is not lost.
        if std::mem::replace(&mut state.idle, true) {
            return Poll::Pending;
        }
        drop(state);
        let polled = source(&mut Context::from_waker(&self.waker));
        if polled.is_ready() {
            self.shared.lock().idle = false;
        }
        polled
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        let mut state = self.lock();
        state.idle = false;
        let task = state.task.take();
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_source_is_polled_again_only_after_its_waker_is_called() {
        let (readiness, context) = (Readiness::new(), Context::from_waker(Waker::noop()));
        let mut kept = None;
        let pending = readiness.poll(&context, |context| {
            kept = Some(context.waker().clone());
            Poll::<()>::Pending
        });
        assert_eq!(pending, Poll::Pending);
        assert_eq!(readiness.poll(&context, |_| Poll::Ready(1)), Poll::Pending);
        kept.unwrap().wake();
        assert_eq!(readiness.poll(&context, |_| Poll::Ready(2)), Poll::Ready(2));
        assert_eq!(readiness.poll(&context, |_| Poll::Ready(3)), Poll::Ready(3), "it may have more");
    }
}
