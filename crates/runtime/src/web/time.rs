//! Clocks and timers, with the interface of `tokio::time`. All timers share one `setTimeout`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use wasm_bindgen::prelude::*;
pub use web_time::{Instant, Instant as StdInstant};

use super::executor::schedule;

/// The longest delay of a timer. `setTimeout` fires at once for delays over 24 days.
const ARMED_MAX: Duration = Duration::from_hours(24);

/// Replaces a delay that the clock cannot represent, as in tokio: about 30 years.
const FAR_FUTURE: Duration = Duration::from_secs(1 << 30);

#[wasm_bindgen]
extern "C" {
    #[wasm_bindgen(js_name = setTimeout)]
    fn set_timeout(callback: &Closure<dyn Fn()>, delay_ms: f64) -> JsValue;

    #[wasm_bindgen(js_name = clearTimeout)]
    fn clear_timeout(handle: &JsValue);
}

thread_local! {
    static TIMERS: RefCell<Timers> =
        RefCell::new(Timers { waiting: BTreeMap::new(), armed: None, on_timeout: Closure::new(fire) });
}

struct Timers {
    waiting: BTreeMap<(Instant, u64), Waker>,
    /// The pending `setTimeout` and its deadline.
    // Invariant: no later than the first of `waiting`.
    armed: Option<(Instant, JsValue)>,
    on_timeout: Closure<dyn Fn()>,
}

impl Timers {
    fn arm_by(&mut self, deadline: Instant) {
        if self.armed.as_ref().is_some_and(|(armed, _)| *armed <= deadline) {
            return;
        }
        if let Some((_, handle)) = &self.armed {
            clear_timeout(handle);
        }
        let delay = deadline.saturating_duration_since(Instant::now()).min(ARMED_MAX);
        self.armed = Some((deadline, set_timeout(&self.on_timeout, (delay.as_secs_f64() * 1e3).ceil())));
    }
}

fn fire() {
    let due = TIMERS.with_borrow_mut(|timers| {
        let later = timers.waiting.split_off(&(Instant::now(), u64::MAX));
        let due = std::mem::replace(&mut timers.waiting, later);
        timers.armed = None;
        if let Some((&(next, _), _)) = timers.waiting.first_key_value() {
            timers.arm_by(next);
        }
        due
    });
    due.into_values().for_each(Waker::wake);
    schedule();
}

/// A future that completes at a deadline.
#[derive(Debug)]
#[must_use = "futures do nothing unless they are awaited"]
pub struct Sleep {
    deadline: Instant,
    id: u64,
}

impl Sleep {
    /// Returns the deadline.
    #[must_use]
    pub const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns whether the deadline has passed.
    #[must_use]
    pub fn is_elapsed(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Changes the deadline. A task that is waiting is woken at the new one.
    pub fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        let waker = self.unregister();
        self.deadline = deadline;
        waker.into_iter().for_each(|waker| self.register(waker));
    }

    fn register(&self, waker: Waker) {
        // A waker is dropped after the borrow, since that can drop a task with timers of its own.
        let _replaced = TIMERS.with_borrow_mut(|timers| {
            timers.arm_by(self.deadline);
            timers.waiting.insert((self.deadline, self.id), waker)
        });
    }

    fn unregister(&self) -> Option<Waker> {
        TIMERS.with_borrow_mut(|timers| timers.waiting.remove(&(self.deadline, self.id)))
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_elapsed() {
            return Poll::Ready(());
        }
        self.register(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.unregister();
    }
}

/// The error of a future that did not complete in time.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("deadline has elapsed")]
#[non_exhaustive]
pub struct Elapsed;

impl From<Elapsed> for io::Error {
    fn from(_: Elapsed) -> Self {
        io::ErrorKind::TimedOut.into()
    }
}

/// Waits until `deadline`.
pub fn sleep_until(deadline: Instant) -> Sleep {
    static NEXT_ID: AtomicU64 = AtomicU64::new(0);
    Sleep { deadline, id: NEXT_ID.fetch_add(1, Ordering::Relaxed) }
}

/// Waits for `duration`.
pub fn sleep(duration: Duration) -> Sleep {
    sleep_until(after(duration))
}

/// Runs `future` until `deadline` at most. It is polled at least once. Dropping the future drops `future`.
///
/// # Errors
/// [`Elapsed`] if the deadline passes first.
pub async fn timeout_at<F: IntoFuture>(deadline: Instant, future: F) -> Result<F::Output, Elapsed> {
    let (mut future, mut timer) = (pin!(future.into_future()), sleep_until(deadline));
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Ok(output)),
        Poll::Pending => Pin::new(&mut timer).poll(cx).map(|()| Err(Elapsed)),
    })
    .await
}

/// Runs `future` for at most `duration` from now, like [`timeout_at`].
pub fn timeout<F: IntoFuture>(
    duration: Duration,
    future: F,
) -> impl Future<Output = Result<F::Output, Elapsed>> {
    timeout_at(after(duration), future)
}

fn after(duration: Duration) -> Instant {
    Instant::now() + duration.min(FAR_FUTURE)
}

/// Reads the wall clock.
#[must_use]
pub fn system_now() -> SystemTime {
    UNIX_EPOCH + web_time::SystemTime::now().duration_since(web_time::UNIX_EPOCH).unwrap_or_default()
}

/// Converts a time of the runtime's clock to the type that quinn and sans-IO code use.
#[must_use]
pub const fn into_std(instant: Instant) -> StdInstant {
    instant
}

/// The inverse of [`into_std`].
#[must_use]
pub const fn from_std(instant: StdInstant) -> Instant {
    instant
}
