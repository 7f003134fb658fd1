//! Backfill: fetches messages that this node skipped earlier from a leaving custodian, to take custody of
//! them.
//!
//! Like history, the messages go straight into retention. They are neither delivered nor forwarded, and do
//! not delay the stream's live messages.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::{Sequence, StreamId, StreamRange};

use crate::input::LinkId;
use crate::store::Store;
use crate::time::Time;

/// The nonce that identifies a history pull as a backfill. It cannot collide with the nonces of
/// subscriptions' pulls, which count up from zero.
pub(crate) const BACKFILL_NONCE: u64 = u64::MAX;

/// Time without progress after which a pull is repeated. Repairs use the same timeout.
const STALLED: Duration = Duration::from_millis(250);

/// Maximum number of retained batches scanned per step, which bounds the work per frame.
const STEP_MAX: usize = 64;

#[derive(Debug)]
struct Backfill {
    link: LinkId,
    first: Sequence,
    last: Sequence,
    /// End of the contiguous retained range that starts at `first`.
    through: Sequence,
    /// First sequence of the latest pull.
    pulled_from: Sequence,
    retry_at: Time,
}

/// The backfills in progress, by stream. There is at most one for each stream that this node tracks.
#[derive(Debug, Default)]
pub(crate) struct Backfills(BTreeMap<StreamId, Backfill>);

impl Backfills {
    /// Returns the sequence up to which this node retains `range` without a hole.
    pub(super) fn through(&self, range: &StreamRange, retention: &Store) -> Sequence {
        let known = self.0.get(range.stream()).filter(|fill| fill.first <= range.first());
        let known = known.map_or(Sequence::ZERO, |fill| fill.through).max(range.first().previous());
        retained_through(retention, range.stream(), known)
    }

    /// Starts a backfill from a neighbor. Returns the range to pull, or `None` if a pull is in progress.
    pub(super) fn want(
        &mut self,
        now: Time,
        link: LinkId,
        range: &StreamRange,
        through: Sequence,
    ) -> Option<StreamRange> {
        if self.0.get(range.stream()).is_some_and(|fill| now < fill.retry_at) {
            return None;
        }
        let (first, last, pulled_from) = (range.first(), range.last(), through.next());
        self.0.insert(
            range.stream().clone(),
            Backfill { link, first, last, through, pulled_from, retry_at: now + STALLED },
        );
        StreamRange::new(range.stream().clone(), pulled_from, last)
    }

    /// Records that the neighbor deferred the rest of a pull. Returns whether the pull made progress and
    /// should continue.
    pub(super) fn continues(&mut self, link: LinkId, rest: &StreamRange) -> bool {
        let fill = self.0.get_mut(rest.stream());
        let Some(fill) = fill
            .filter(|fill| fill.link == link && fill.pulled_from < rest.first() && rest.last() <= fill.last)
        else {
            return false;
        };
        fill.pulled_from = rest.first();
        true
    }

    /// Returns whether some of these messages were pulled from this neighbor.
    pub(crate) fn awaits(
        &self,
        link: LinkId,
        stream: &StreamId,
        (first, last): (Sequence, Sequence),
    ) -> bool {
        self.0.get(stream).is_some_and(|fill| fill.link == link && fill.through < last && first <= fill.last)
    }

    pub(crate) fn is_active(&self, stream: &StreamId) -> bool {
        self.0.get(stream).is_some_and(|fill| fill.through < fill.last)
    }

    /// Advances a stream's backfill over newly retained messages.
    pub(crate) fn advance(&mut self, now: Time, stream: &StreamId, retention: &Store) {
        let Some(fill) = self.0.get_mut(stream) else { return };
        let through = retained_through(retention, stream, fill.through);
        if through > fill.through {
            (fill.through, fill.retry_at) = (through, now + STALLED);
        }
    }

    pub(super) fn retain(&mut self, followed: impl Fn(&StreamId) -> bool) {
        self.0.retain(|stream, _| followed(stream));
    }
}

fn retained_through(retention: &Store, stream: &StreamId, after: Sequence) -> Sequence {
    let next = |after: &Sequence| retention.find(stream, after.next()).map(|retained| retained.batch.last());
    std::iter::successors(Some(after), next).take(STEP_MAX).last().unwrap_or(after)
}
