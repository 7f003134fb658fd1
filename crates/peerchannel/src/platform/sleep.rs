//! Measurement of how long the machine slept, which is the time that the monotonic clock did not count.
//!
//! The wall clock is unsuitable, because a clock step looks like sleep and would make messages seem older
//! than they are. Systems without a separate clock that counts sleep always report zero.

use std::time::Duration;

use peerchannel_runtime::time::StdInstant as Instant;

/// Shorter times count as zero. The two clocks are read one after the other, and the thread may be preempted in between.
const SLEEP_MIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct SleepClock {
    with_sleep: Option<Duration>,
    without_sleep: Instant,
}

impl SleepClock {
    pub(crate) fn new() -> Self {
        Self { with_sleep: uptime_with_sleep(), without_sleep: Instant::now() }
    }

    /// Returns the time slept since the last call.
    pub(crate) fn take(&mut self) -> Duration {
        let before = std::mem::replace(self, Self::new());
        self.since(&before)
    }

    /// Returns the same value as [`take`](Self::take), without resetting it.
    pub(crate) fn peek(&self) -> Duration {
        Self::new().since(self)
    }

    fn since(&self, before: &Self) -> Duration {
        let elapsed = self.with_sleep.zip(before.with_sleep).map(|(now, then)| now.saturating_sub(then));
        let slept = elapsed.unwrap_or_default().saturating_sub(self.without_sleep - before.without_sleep);
        if slept < SLEEP_MIN { Duration::ZERO } else { slept }
    }
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn uptime_with_sleep() -> Option<Duration> {
    rustix::time::clock_gettime(rustix::time::ClockId::Boottime).try_into().ok()
}

/// On Apple systems, `Instant` is `CLOCK_UPTIME_RAW`, and `CLOCK_MONOTONIC` counts sleep.
#[cfg(target_vendor = "apple")]
fn uptime_with_sleep() -> Option<Duration> {
    rustix::time::clock_gettime(rustix::time::ClockId::Monotonic).try_into().ok()
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
const fn uptime_with_sleep() -> Option<Duration> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preemption_between_the_two_readings_is_no_sleep() {
        let before = SleepClock { with_sleep: Some(Duration::ZERO), without_sleep: Instant::now() };
        let after = |ms| SleepClock { with_sleep: Some(Duration::from_millis(ms)), ..before };
        assert_eq!(after(20).since(&before), Duration::ZERO);
        assert_eq!(after(1500).since(&before), Duration::from_millis(1500));
    }
}
