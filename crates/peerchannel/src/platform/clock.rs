//! The core's monotonic clock, and the wall clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerchannel_mesh::Time;
use tokio::time::Instant;

/// The driver's clock: the core's time counts from when it was made.
pub(crate) struct Clock {
    start: Instant,
}

impl Clock {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now() }
    }

    pub(crate) fn now(&self) -> Time {
        Time::from_nanos(u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    pub(crate) fn instant(&self, time: Time) -> Instant {
        self.start + time.since(Time::ZERO)
    }
}

/// Milliseconds since 1970; 0 where the clock is before that.
pub(crate) fn wall_ms() -> u64 {
    millis(unix_time())
}

/// The time since 1970; 0 where the clock is before that.
pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Whole milliseconds, saturating.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
