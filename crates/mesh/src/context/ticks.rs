//! The instants at which the driver wakes anyway, and to which periodic timers are moved.

use std::time::Duration;

use crate::time::Time;

/// The driver's periodic wakeups. By default there are none, and no timer is moved.
#[derive(Debug, Default)]
pub(crate) struct Ticks {
    first: Time,
    period: Duration,
}

impl Ticks {
    pub(crate) const fn new(first: Time, period: Duration) -> Self {
        Self { first, period }
    }

    /// Returns the deadline of periodic work that is due after `pause`: the first tick from then on. A pause
    /// of less than two periods is kept exactly.
    pub(crate) fn after(&self, now: Time, pause: Duration) -> Time {
        let due = now + pause;
        if self.period.is_zero() || pause < self.period.saturating_mul(2) {
            return due;
        }
        let period = self.period.as_nanos();
        let early = (period - due.since(self.first).as_nanos() % period) % period;
        due + Duration::from_nanos(u64::try_from(early).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_pauses_end_at_a_tick() {
        let ms = Duration::from_millis;
        let at = |count| Time::ZERO + ms(count);
        let ticks = Ticks::new(at(500), ms(3000));
        assert_eq!(ticks.after(at(100), ms(5999)), at(6099));
        assert_eq!(ticks.after(at(100), ms(6000)), at(6500));
        assert_eq!(ticks.after(at(500), ms(30_000)), at(30_500));
        assert_eq!(Ticks::default().after(at(100), ms(30_000)), at(30_100));
    }
}
