//! A sum over the recent past, from which rates and windows are derived.

use std::time::Duration;

use crate::time::Time;

/// Approximates the sum of the amounts that were added within a span of time before now.
///
/// At a steady rate the sum is that rate times the span. It is zero once nothing has been added for a whole span.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct MovingSum {
    sum: u64,
    at: Time,
}

impl MovingSum {
    pub(crate) fn add(&mut self, now: Time, span: Duration, amount: u64) {
        self.sum = self.get(now, span).saturating_add(amount);
        self.at = now;
    }

    pub(crate) fn get(&self, now: Time, span: Duration) -> u64 {
        let left = span.saturating_sub(now.since(self.at));
        let sum = u128::from(self.sum) * left.as_micros() / span.as_micros().max(1);
        u64::try_from(sum).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_follows_a_steady_rate_and_decays_to_zero() {
        let span = Duration::from_secs(1);
        let mut sum = MovingSum::default();
        let mut now = Time::ZERO;
        for _ in 0..100 {
            now = now + span / 10;
            sum.add(now, span, 1000);
        }
        assert!((9900..=10_000).contains(&sum.get(now, span)));
        assert_eq!(sum.get(now + span, span), 0);
    }
}
