//! The core's monotonic clock, and the wall clock.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerchannel_mesh::Time;
use peerchannel_runtime::time::{Instant, StdInstant, into_std, system_now};

/// The driver's monotonic clock. It supplies the core's time, measured from the creation of the clock.
pub(crate) struct Clock {
    start: Instant,
}

impl Clock {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now() }
    }

    pub(crate) fn now(&self) -> Time {
        self.time(Instant::now())
    }

    pub(crate) fn time(&self, instant: Instant) -> Time {
        Time::from_nanos(u64::try_from(instant.duration_since(self.start).as_nanos()).unwrap_or(u64::MAX))
    }

    pub(crate) fn instant(&self, time: Time) -> Instant {
        self.start + time.since(Time::ZERO)
    }
}

/// The source of a node's epochs, publish times and storage times: the system clock, or the application's.
#[derive(Clone, Default)]
pub(crate) struct WallClock(Option<Arc<AssertUnwindSafe<Box<Now>>>>);

type Now = dyn Fn() -> SystemTime + Send + Sync;

impl WallClock {
    pub(crate) fn custom(now: impl Fn() -> SystemTime + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(AssertUnwindSafe(Box::new(now)))))
    }

    pub(crate) fn now(&self) -> SystemTime {
        self.0.as_ref().map_or_else(system_now, |now| (now.0)())
    }

    /// Returns the milliseconds since 1970, or 0 if the clock is earlier.
    pub(crate) fn now_ms(&self) -> u64 {
        millis(self.now().duration_since(UNIX_EPOCH).unwrap_or_default())
    }

    /// Returns a monotonic time that advances at the same rate as this wall clock. A custom clock uses
    /// tokio's time. The system clock uses the OS's monotonic time, which keeps running while tokio's is
    /// paused.
    pub(crate) fn monotonic(&self) -> StdInstant {
        if self.0.is_some() { into_std(Instant::now()) } else { StdInstant::now() }
    }
}

impl fmt::Debug for WallClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "WallClock(custom)" } else { "WallClock(system)" })
    }
}

/// Returns the system time in ms since 1970, or 0 if the clock is earlier. Used for the validity of
/// credentials.
pub(crate) fn wall_ms() -> u64 {
    millis(unix_time())
}

/// Returns the system time since 1970, or 0 if the clock is earlier.
pub(crate) fn unix_time() -> Duration {
    system_now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Converts a duration to whole milliseconds, saturating.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
