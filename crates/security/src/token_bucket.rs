//! A token bucket rate limiter. The caller supplies the time.

use std::time::Duration;

/// Allows a burst of actions, then a steady rate.
///
/// Every `now` is measured from the same fixed start, which the caller chooses.
///
/// ```
/// use std::time::Duration;
///
/// use peerchannel_security::TokenBucket;
///
/// let mut bucket = TokenBucket::new(2, Duration::from_secs(2));
/// let start = Duration::ZERO;
/// assert!(bucket.take(start) && bucket.take(start) && !bucket.take(start));
/// assert!(bucket.take(start + Duration::from_secs(1)));
/// ```
#[derive(Debug, Clone)]
pub struct TokenBucket {
    // Time to regain one token.
    interval: Duration,
    window: Duration,
    full_at: Duration,
}

impl TokenBucket {
    /// Creates a full bucket of `burst` tokens (at least one) that takes `window` to refill from empty.
    #[must_use]
    pub fn new(burst: u32, window: Duration) -> Self {
        Self { interval: window / burst.max(1), window, full_at: Duration::ZERO }
    }

    /// Takes a token. Returns `false` and changes nothing if there is none.
    pub fn take(&mut self, now: Duration) -> bool {
        let full_at = self.full_at.max(now).saturating_add(self.interval);
        let allowed = full_at - now <= self.window;
        if allowed {
            self.full_at = full_at;
        }
        allowed
    }

    /// Returns whether the bucket is full, and so equivalent to a new one.
    #[must_use]
    pub fn is_full(&self, now: Duration) -> bool {
        self.full_at <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_allows_burst_then_steady_rate() {
        let mut now = Duration::ZERO;
        let mut bucket = TokenBucket::new(5, Duration::from_millis(500));
        assert_eq!((0..8).filter(|_| bucket.take(now)).count(), 5);
        assert!(!bucket.is_full(now));
        now += Duration::from_secs(1);
        assert!(bucket.is_full(now));
        assert_eq!((0..20).filter(|_| bucket.take(now)).count(), 5, "no more than the burst is saved");
        let passed = (0..100).filter(|_| {
            now += Duration::from_millis(50);
            bucket.take(now)
        });
        assert_eq!(passed.count(), 50, "ten a second for five seconds");
    }

    #[test]
    fn bucket_with_a_burst_or_window_of_zero_still_issues_tokens() {
        let taken = |mut bucket: TokenBucket| (0..100).filter(|_| bucket.take(Duration::ZERO)).count();
        assert_eq!(taken(TokenBucket::new(0, Duration::from_secs(1))), 1);
        assert_eq!(taken(TokenBucket::new(u32::MAX, Duration::ZERO)), 100);
    }
}
