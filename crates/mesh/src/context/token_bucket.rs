//! A token bucket: a rate limit that allows bursts.

use std::time::Duration;

use crate::time::Time;

/// A token bucket rate limiter. Instead of a token count, it stores the time at which the bucket will be full
/// again. A new bucket is full.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct TokenBucket {
    full_at: Time,
}

impl TokenBucket {
    /// Returns the time at which the bucket is full again.
    pub(crate) const fn full_at(&self) -> Time {
        self.full_at
    }

    /// Takes one token, and returns whether one was available. The bucket holds `burst` tokens and takes
    /// `window` to refill completely.
    pub(crate) fn take(&mut self, now: Time, burst: usize, window: Duration) -> bool {
        self.take_several(now, 1, burst, window)
    }

    /// Takes `count` tokens if all are available, and otherwise none. Returns whether it took them.
    pub(crate) fn take_several(&mut self, now: Time, count: usize, burst: usize, window: Duration) -> bool {
        let one = window / u32::try_from(burst).unwrap_or(u32::MAX).max(1);
        let full_at = self.full_at.max(now) + one.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX));
        let able = full_at.since(now) <= window;
        if able {
            self.full_at = full_at;
        }
        able
    }

    /// Returns whether [`take`](Self::take) would succeed.
    pub(crate) fn has_token(mut self, now: Time, burst: usize, window: Duration) -> bool {
        self.take(now, burst, window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_allows_a_burst_and_refills_gradually() {
        let at = |secs| Time::ZERO + Duration::from_secs(secs);
        let window = Duration::from_secs(60);
        let mut bucket = TokenBucket::default();
        let mut taken = |secs| (0..100).filter(|_| bucket.take(at(secs), 30, window)).count();
        assert_eq!((taken(100), taken(101), taken(102)), (30, 0, 1));
        assert_eq!((taken(112), taken(1000)), (5, 30));
        let mut several = |count| bucket.take_several(at(2000), count, 30, window);
        assert_eq!([31, 20, 11, 10, 1].map(&mut several), [false, true, false, true, false]);
    }
}
