//! The chat's message rate: messages in the last minute.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Length of the sliding window over which the chat counts messages.
const MINUTE: Duration = Duration::from_secs(60);

/// Minimum interval between samples of the message count. The one-minute window therefore holds at most 61
/// samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// A sliding-window message counter.
#[derive(Debug)]
pub(super) struct Rate {
    total: u64,
    // Samples of the running total, oldest first. Invariant: never empty.
    samples: VecDeque<(Instant, u64)>,
}

impl Rate {
    pub(super) fn new(now: Instant) -> Self {
        Self { total: 0, samples: VecDeque::from([(now, 0)]) }
    }

    /// Counts one message.
    pub(super) const fn count(&mut self) {
        self.total += 1;
    }

    /// Returns the number of messages in the minute before `now`, or since creation if that is shorter.
    pub(super) fn last_minute(&mut self, now: Instant) -> u64 {
        let age = |(sampled_at, _): &(Instant, u64)| now.saturating_duration_since(*sampled_at);
        while self.samples.get(1).is_some_and(|second| age(second) >= MINUTE) {
            self.samples.pop_front();
        }
        if self.samples.back().is_none_or(|last| age(last) >= SAMPLE_INTERVAL) {
            self.samples.push_back((now, self.total));
        }
        self.total - self.samples.front().map_or(0, |(_, before)| *before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_excludes_messages_older_than_a_minute() {
        let start = Instant::now();
        let mut rate = Rate::new(start);
        let mut after = |seconds, said| {
            (0..said).for_each(|_| rate.count());
            rate.last_minute(start + Duration::from_secs(seconds))
        };
        assert_eq!(after(0, 2), 2);
        assert_eq!(after(10, 3), 5);
        assert_eq!(after(59, 0), 5);
        assert_eq!(after(71, 1), 1);
        assert_eq!(after(500, 0), 0);
        for second in 500..=1000 {
            after(second, 1);
        }
        assert_eq!(after(1000, 0), 60);
        assert!(rate.samples.len() <= 61);
    }
}
