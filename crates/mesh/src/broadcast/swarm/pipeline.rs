//! The batches that are in flight on one link, and the limit on their number.

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_wire::StreamRange;

use crate::context::MovingSum;
use crate::time::Time;

/// Maximum number of batches in flight on a link. With full batches that is 4 MiB, QUIC's largest stream window.
const DEPTH_MAX: usize = 64;

/// Time for which a batch may wait behind others on its link, in addition to two round trips (measured: `cargo
/// xtask bench lines --simulated`).
const QUEUE_TIME: Duration = Duration::from_millis(200);

/// The weight of one batch in [`Pipeline::delivered`], which keeps fractions of a batch.
const BATCH: u64 = 1024;

/// The batches that one link is to carry, oldest first.
///
/// A pipeline holds as many batches as the link has delivered within [`QUEUE_TIME`] and two round trips, and at
/// least one. It therefore doubles in every round trip while batches arrive sooner, and shrinks when they queue up.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    /// Each batch with the time at which it entered the pipeline.
    pending: VecDeque<(StreamRange, Time)>,
    delivered: MovingSum,
    /// When a batch was last delivered, or entered the empty pipeline.
    progress: Time,
    /// Whether the pending batches are overdue. The link then gets no others until it delivers one.
    is_stalled: bool,
}

/// The smoothed time that a batch spends in a pipeline, or `None` before the first sample.
#[derive(Debug, Default)]
pub(super) struct Latency(Option<Duration>);

impl Pipeline {
    pub(super) fn has_room(&self, now: Time, rtt: Duration) -> bool {
        let depth = self.pending.len();
        let is_within_rate = depth as u64 * BATCH < self.delivered.get(now, span(rtt));
        !self.is_stalled && (depth == 0 || is_within_rate && depth < DEPTH_MAX)
    }

    pub(super) fn push(&mut self, now: Time, batch: StreamRange) {
        if self.pending.is_empty() {
            self.progress = now;
        }
        self.pending.push_back((batch, now));
    }

    /// Removes the first batch that `matches`, because it has been delivered. Returns whether there was one.
    ///
    /// A link delivers in order, so the batches before it will not come, and are removed too.
    pub(super) fn complete(
        &mut self,
        now: Time,
        rtt: Duration,
        latency: &mut Latency,
        matches: impl Fn(&StreamRange) -> bool,
    ) -> bool {
        let Some(index) = self.pending.iter().position(|(batch, _)| matches(batch)) else { return false };
        if let Some((_, entered)) = self.pending.drain(..=index).next_back() {
            latency.sample(now.since(entered));
        }
        self.delivered.add(now, span(rtt), BATCH);
        self.progress = now;
        self.is_stalled = false;
        true
    }

    /// Removes the batches that `matches`, because the link will not deliver them. Returns whether there were any.
    pub(super) fn cancel(&mut self, matches: impl Fn(&StreamRange) -> bool) -> bool {
        let before = self.pending.len();
        self.pending.retain(|(batch, _)| !matches(batch));
        self.is_stalled &= !self.pending.is_empty();
        self.pending.len() < before
    }

    /// Marks the pipeline as stalled if it has delivered nothing for `timeout`. After `limit`, it forgets its batches, so
    /// that the link is tried again.
    pub(super) fn check_progress(&mut self, now: Time, timeout: Duration, limit: Duration) {
        let waited = now.since(self.progress);
        if waited >= limit {
            *self = Self::default();
        } else if waited >= timeout && !self.is_empty() {
            self.is_stalled = true;
        }
    }

    /// Returns the batches that are still expected: none if the pipeline has stalled.
    pub(super) fn expected(&self) -> impl Iterator<Item = &StreamRange> {
        self.pending.iter().take_while(|_| !self.is_stalled).map(|(batch, _)| batch)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) const fn is_stalled(&self) -> bool {
        self.is_stalled
    }
}

fn span(rtt: Duration) -> Duration {
    QUEUE_TIME + 2 * rtt
}

impl Latency {
    /// The least timeout is TCP's (RFC 6298 section 2.4), and the greatest leaves time for a repair.
    const TIMEOUT_MIN: Duration = Duration::from_secs(1);
    const TIMEOUT_MAX: Duration = Duration::from_secs(10);

    /// The latency that is assumed at first. It gives TCP's conservative timeout of 3 s (RFC 6298 section 5.7).
    const INITIAL: Duration = Duration::from_millis(500);

    fn sample(&mut self, latency: Duration) {
        self.0 = Some(self.0.map_or(latency, |smoothed| (smoothed * 7 + latency) / 8));
    }

    /// Returns the time after which a batch is overdue.
    pub(super) fn timeout(&self) -> Duration {
        (Self::TIMEOUT_MIN + 4 * self.0.unwrap_or(Self::INITIAL)).min(Self::TIMEOUT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::Sequence;

    use super::*;
    use crate::broadcast::env::tests::Lower;

    /// Returns the depth at which a pipeline settles on a link that needs `batch_ms` for each batch.
    fn depth(batch_ms: u64, rtt_ms: u64) -> usize {
        let first = Sequence::ZERO.next();
        let batch = StreamRange::new(Lower::new().stream(1), first, first).unwrap();
        let rtt = Duration::from_millis(rtt_ms);
        let mut pipeline = Pipeline::default();
        let mut now = Time::ZERO;
        for _ in 0..1000 {
            while pipeline.has_room(now, rtt) {
                pipeline.push(now, batch.clone());
            }
            now = (now + Duration::from_millis(batch_ms)).max(pipeline.pending[0].1 + rtt);
            assert!(pipeline.complete(now, rtt, &mut Latency::default(), |_| true));
        }
        pipeline.pending.len() + 1
    }

    #[test]
    fn depth_follows_the_rate_and_the_round_trip_of_the_link() {
        assert_eq!(depth(500, 1), 1);
        assert_eq!(depth(30, 80), 12);
        assert_eq!(depth(1, 80), DEPTH_MAX);
    }
}
