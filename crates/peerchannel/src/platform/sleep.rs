//! How long the machine slept: time that the monotonic clock did not count.
//!
//! The wall clock cannot tell, because a step looks the same, and would make messages look older than
//! they are. Systems without a clock that counts sleep separately report none.

use std::time::{Duration, Instant};

#[derive(Debug)]
pub(crate) struct SleepClock {
    with_sleep: Option<Duration>,
    without_sleep: Instant,
}

impl SleepClock {
    pub(crate) fn new() -> Self {
        Self { with_sleep: uptime_with_sleep(), without_sleep: Instant::now() }
    }

    /// The time slept since the last call.
    pub(crate) fn take(&mut self) -> Duration {
        let before = std::mem::replace(self, Self::new());
        self.since(&before)
    }

    /// What [`take`](Self::take) would return.
    pub(crate) fn peek(&self) -> Duration {
        Self::new().since(self)
    }

    fn since(&self, before: &Self) -> Duration {
        let elapsed = self.with_sleep.zip(before.with_sleep).map(|(now, then)| now.saturating_sub(then));
        elapsed.unwrap_or_default().saturating_sub(self.without_sleep - before.without_sleep)
    }
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn uptime_with_sleep() -> Option<Duration> {
    rustix::time::clock_gettime(rustix::time::ClockId::Boottime).try_into().ok()
}

/// Here `Instant` is `CLOCK_UPTIME_RAW`, and `CLOCK_MONOTONIC` counts sleep.
#[cfg(target_vendor = "apple")]
fn uptime_with_sleep() -> Option<Duration> {
    rustix::time::clock_gettime(rustix::time::ClockId::Monotonic).try_into().ok()
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
const fn uptime_with_sleep() -> Option<Duration> {
    None
}
