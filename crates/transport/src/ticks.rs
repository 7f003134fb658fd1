//! The schedule on which an endpoint and its users run periodic work, so that one wakeup serves all of it.

use std::time::Duration;

use peerchannel_runtime::time::Instant;

/// Evenly spaced instants for periodic work. Timers that expire at the same tick share one wakeup.
///
/// [`Endpoint::ticks`](crate::Endpoint::ticks) returns the ticks at which an endpoint sends its keep-alives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticks {
    origin: Instant,
    // Invariant: not zero.
    period: Duration,
}

impl Ticks {
    pub(crate) fn starting_now(period: Duration) -> Self {
        Self { origin: Instant::now(), period }.every(period)
    }

    /// Returns ticks with the same origin and another period, of at least a millisecond. If one period
    /// divides the other, each tick of the longer one is also a tick of the shorter one.
    #[must_use]
    pub fn every(&self, period: Duration) -> Self {
        Self { period: period.max(Duration::from_millis(1)), ..*self }
    }

    /// Returns the time between two ticks.
    #[must_use]
    pub const fn period(self) -> Duration {
        self.period
    }

    /// Returns the first tick after `time`.
    #[must_use]
    pub fn after(self, time: Instant) -> Instant {
        self.floor(time) + self.period
    }

    /// Returns the last tick that is after `earliest` and not after `deadline`, or `deadline` if there is
    /// none.
    #[must_use]
    pub fn between(self, earliest: Instant, deadline: Instant) -> Instant {
        Some(self.floor(deadline)).filter(|tick| *tick > earliest).unwrap_or(deadline)
    }

    fn floor(self, time: Instant) -> Instant {
        let excess = time.saturating_duration_since(self.origin).as_nanos() % self.period.as_nanos();
        time - Duration::from_nanos(u64::try_from(excess).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_moves_to_the_last_tick_before_it() {
        let ticks = Ticks::starting_now(Duration::from_secs(3));
        let at = |ms| ticks.origin + Duration::from_millis(ms);
        assert_eq!(ticks.between(at(100), at(7000)), at(6000));
        assert_eq!(ticks.between(at(100), at(6000)), at(6000));
        assert_eq!(ticks.between(at(6000), at(7000)), at(7000));
        assert_eq!((ticks.after(at(2999)), ticks.after(at(3000))), (at(3000), at(6000)));
        assert_eq!(ticks.every(Duration::from_secs(1)).after(at(3000)), at(4000));
    }
}
