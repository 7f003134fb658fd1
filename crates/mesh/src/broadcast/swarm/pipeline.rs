//! The pieces that are in flight on one link, and the limit on their number.

use std::collections::VecDeque;
use std::time::Duration;

use super::Piece;
use crate::context::MovingSum;
use crate::links::Links;
use crate::time::Time;

/// Maximum number of pieces in flight on a link. With full batches that is 4 MiB, QUIC's largest stream window.
const DEPTH_MAX: usize = 64;

/// Time for which a piece may wait behind others on its link, in addition to two round trips (measured: `cargo
/// xtask bench lines --simulated`).
const QUEUE_TIME: Duration = Duration::from_millis(200);

/// The weight of one piece in [`Deliveries`], which keeps fractions of a piece.
const PIECE: u64 = 1024;

/// The pieces that one link is to carry, oldest first.
///
/// A pipeline holds as many pieces as the link has delivered within [`QUEUE_TIME`] and two round trips, and at
/// least one. It therefore doubles in every round trip while pieces arrive sooner, and shrinks when they queue up.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    /// Each piece with the time at which it entered the pipeline.
    pending: VecDeque<(Piece, Time)>,
    delivered: Deliveries,
    /// When a piece was last delivered, or entered the empty pipeline.
    progress: Time,
    /// Whether the pending pieces are overdue. The link then gets no others until it delivers one.
    is_stalled: bool,
}

/// The number of pieces that were delivered within [`QUEUE_TIME`] and two round trips.
#[derive(Debug, Default)]
struct Deliveries(MovingSum);

/// The limit that all pipelines in one direction share, because they share this node's line.
///
/// A dozen QUIC connections that send at once overflow the queue of a slow line, and some of them starve.
#[derive(Debug, Default)]
pub(super) struct Line<const IN_FLIGHT_MIN: usize>(Deliveries);

/// The line for seeds. Two may always be in flight, so that it is busy while one is acknowledged.
pub(super) type Uplink = Line<2>;

/// The line for pulls. Four may always be in flight, because some wait for a neighbor's slow uplink (measured: `cargo
/// xtask bench lines --simulated members=7,last_up=1`).
pub(super) type Downlink = Line<4>;

/// The smoothed time that a piece spends in a pipeline, or `None` before the first sample.
#[derive(Debug, Default)]
pub(super) struct Latency(Option<Duration>);

impl Pipeline {
    pub(super) fn has_room(&self, now: Time, rtt: Duration) -> bool {
        let depth = self.pending.len();
        !self.is_stalled && (depth == 0 || self.delivered.exceeds(now, rtt, depth) && depth < DEPTH_MAX)
    }

    pub(super) fn push(&mut self, now: Time, piece: Piece) {
        if self.pending.is_empty() {
            self.progress = now;
        }
        self.pending.push_back((piece, now));
    }

    /// Removes the first piece that `matches`, because it has been delivered. Returns whether there was one.
    pub(super) fn complete(
        &mut self,
        now: Time,
        rtt: Duration,
        latency: &mut Latency,
        matches: impl Fn(&Piece) -> bool,
    ) -> bool {
        let Some(entered) = self.remove_through(now, matches) else { return false };
        latency.sample(now.since(entered));
        self.delivered.add(now, rtt);
        true
    }

    /// Removes the first piece that `matches` without measuring the link by it, and returns when it entered.
    ///
    /// A link delivers in order, so the pieces before it will not come, and are removed too.
    pub(super) fn remove_through(&mut self, now: Time, matches: impl Fn(&Piece) -> bool) -> Option<Time> {
        let index = self.pending.iter().position(|(piece, _)| matches(piece))?;
        self.progress = now;
        self.is_stalled = false;
        self.pending.drain(..=index).next_back().map(|(_, entered)| entered)
    }

    /// Removes the pieces that `matches`, because the link will not deliver them. Returns whether there were any.
    pub(super) fn cancel(&mut self, matches: impl Fn(&Piece) -> bool) -> bool {
        let before = self.pending.len();
        self.pending.retain(|(piece, _)| !matches(piece));
        self.is_stalled &= !self.pending.is_empty();
        self.pending.len() < before
    }

    /// Marks the pipeline as stalled if it has delivered nothing for `timeout`. After `limit`, it forgets its pieces, so
    /// that the link is tried again.
    pub(super) fn check_progress(&mut self, now: Time, timeout: Duration, limit: Duration) {
        let waited = now.since(self.progress);
        if waited >= limit {
            *self = Self::default();
        } else if waited >= timeout && !self.is_empty() {
            self.is_stalled = true;
        }
    }

    /// Returns the pieces that are still expected: none if the pipeline has stalled.
    pub(super) fn expected(&self) -> impl Iterator<Item = &Piece> {
        self.pending.iter().take_while(|_| !self.is_stalled).map(|(piece, _)| piece)
    }

    /// Returns the number of pieces that probably occupy the line: those that have entered within `age`, and only one
    /// of them if nothing has been delivered for `pause`.
    fn count_active(&self, now: Time, age: Duration, pause: Duration) -> usize {
        let recent =
            self.pending.len() - self.pending.partition_point(|(_, entered)| now.since(*entered) >= age);
        if now.since(self.progress) >= pause { recent.min(1) } else { recent }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) const fn is_stalled(&self) -> bool {
        self.is_stalled
    }
}

impl Deliveries {
    fn add(&mut self, now: Time, rtt: Duration) {
        self.0.add(now, QUEUE_TIME + 2 * rtt, PIECE);
    }

    fn exceeds(&self, now: Time, rtt: Duration, pieces: usize) -> bool {
        self.0.get(now, QUEUE_TIME + 2 * rtt) > pieces as u64 * PIECE
    }
}

impl<const IN_FLIGHT_MIN: usize> Line<IN_FLIGHT_MIN> {
    pub(super) fn note_delivery(&mut self, links: &Links, now: Time) {
        self.0.add(now, longest_rtt(links));
    }

    /// Returns whether another piece may be in flight. Overdue ones do not count, so that frozen neighbors stop no others.
    pub(super) fn has_room<'a>(
        &self,
        links: &Links,
        now: Time,
        pipelines: impl Iterator<Item = &'a Pipeline>,
        latency: &Latency,
    ) -> bool {
        let rtt = longest_rtt(links);
        let count = |pipeline: &Pipeline| pipeline.count_active(now, latency.timeout(), QUEUE_TIME + 2 * rtt);
        let in_flight: usize = pipelines.map(count).sum();
        in_flight < IN_FLIGHT_MIN || self.0.exceeds(now, rtt, in_flight + 1 - IN_FLIGHT_MIN)
    }
}

fn longest_rtt(links: &Links) -> Duration {
    links.flooding().map(|link| link.rtt).max().unwrap_or_default()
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

    pub(super) fn smoothed(&self) -> Duration {
        self.0.unwrap_or(Self::INITIAL)
    }

    /// Returns the time after which a piece is overdue.
    pub(super) fn timeout(&self) -> Duration {
        (Self::TIMEOUT_MIN + 4 * self.smoothed()).min(Self::TIMEOUT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{Sequence, StreamRange};

    use super::*;
    use crate::broadcast::env::tests::Lower;

    /// Returns the depth at which a pipeline settles on a link that needs `batch_ms` for each batch.
    fn depth(batch_ms: u64, rtt_ms: u64) -> usize {
        let first = Sequence::ZERO.next();
        let batch = Piece::whole(StreamRange::new(Lower::new().stream(1), first, first).unwrap());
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
