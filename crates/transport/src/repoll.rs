//! Immediate re-polling of an idle task that wakes itself.
//!
//! quinn's drivers wake their own task after a timer has expired, and after a read that was slow because the
//! caches were cold. tokio takes that for a yield and wakes another worker thread, which then finds no work.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use peerchannel_runtime::time::Instant;

/// Time since its last run after which a task counts as idle. It is below QUIC's acknowledgement delay of
/// 25 ms. A busy task yields as it asks to.
const IDLE_AFTER: Duration = Duration::from_millis(10);

/// Maximum number of polls in one run of an idle task: for a timer, for a keep-alive, and to send it.
const POLLS_MAX: usize = 3;

const WAITING: u8 = 0;
const POLLING: u8 = 1;
const WOKEN: u8 = 2;

#[derive(Debug, Default)]
pub(crate) struct Repoll {
    last_run: Option<Instant>,
    wakes: Option<(Arc<Wakes>, Waker)>,
}

impl Repoll {
    /// Returns whether the task has not run for [`IDLE_AFTER`].
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        self.last_run.is_some_and(|last| now - last >= IDLE_AFTER)
    }

    /// Calls `poll`, and repeats that a few times if the task was idle and is woken meanwhile.
    pub(crate) fn run(
        &mut self,
        now: Instant,
        cx: &Context<'_>,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<()>,
    ) -> Poll<()> {
        let was_idle = self.is_idle(now);
        self.last_run = Some(now);
        self.wakes.take_if(|(wakes, _)| !wakes.task.will_wake(cx.waker()));
        let (wakes, waker) = self.wakes.get_or_insert_with(|| {
            let wakes = Arc::new(Wakes { state: AtomicU8::new(WAITING), task: cx.waker().clone() });
            (wakes.clone(), wakes.into())
        });
        for _ in 0..if was_idle { POLLS_MAX } else { 1 } {
            wakes.state.store(POLLING, Ordering::SeqCst);
            let polled = poll(&mut Context::from_waker(waker));
            if wakes.state.swap(WAITING, Ordering::SeqCst) == POLLING || polled.is_ready() {
                return polled;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

/// A waker that only records a wake during a poll, and otherwise wakes the task.
#[derive(Debug)]
struct Wakes {
    state: AtomicU8,
    task: Waker,
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.compare_exchange(POLLING, WOKEN, Ordering::SeqCst, Ordering::SeqCst) == Err(WAITING) {
            self.task.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Count(AtomicU8);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn only_an_idle_task_is_polled_again_and_no_wake_is_lost() {
        // Returns the number of polls and of wakes of a task that wakes itself `self_wakes` times.
        let check = |idle: Duration, self_wakes: usize| {
            let (count, now) = (Arc::<Count>::default(), Instant::now());
            let (waker, mut polls) = (Waker::from(count.clone()), 0);
            let mut repoll = Repoll { last_run: Some(now), wakes: None };
            let polled = repoll.run(now + idle, &Context::from_waker(&waker), |cx| {
                polls += 1;
                if polls <= self_wakes {
                    cx.waker().wake_by_ref();
                }
                Poll::Pending
            });
            assert_eq!(polled, Poll::Pending);
            (polls, count.0.load(Ordering::SeqCst))
        };
        assert_eq!(check(IDLE_AFTER, 0), (1, 0));
        assert_eq!(check(IDLE_AFTER, 2), (3, 0));
        assert_eq!(check(IDLE_AFTER, 3), (3, 1));
        assert_eq!(check(Duration::ZERO, 1), (1, 1));
    }
}
