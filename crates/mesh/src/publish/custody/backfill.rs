//! Fetching of old messages from a leaving custodian, so that this node can take custody of them. Such a
//! fetch is called a *backfill*. It covers messages that this node skipped earlier, such as those from before
//! its join.
//!
//! The fetched messages go straight into retention. They are neither delivered nor forwarded, and do not
//! delay the stream's live messages.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::{Sequence, StreamId, StreamRange};

use crate::input::LinkId;
use crate::store::Store;
use crate::time::Time;

/// The nonce of every pull that fetches old messages from a leaving custodian (a backfill). Subscriptions
/// pull history with the same kind of request, but their nonces count up from zero and so never reach this
/// value.
pub(crate) const BACKFILL_NONCE: u64 = u64::MAX;

/// Time without progress after which this node repeats a pull for old messages from a leaving custodian. The
/// value equals the minimum timeout of a pull for lost messages.
const STALLED: Duration = Duration::from_millis(250);

/// Maximum number of retained batches that are scanned at a time to find how far a backfill (a fetch of
/// skipped messages) has progressed. It bounds the work per received frame.
const STEP_MAX: usize = 64;

#[derive(Debug)]
struct Backfill {
    link: LinkId,
    first: Sequence,
    last: Sequence,
    /// The last sequence number up to which this node retains every message from `first` on.
    through: Sequence,
    /// The first sequence number requested in the latest pull.
    pulled_from: Sequence,
    retry_at: Time,
}

/// The backfills in progress, by stream. A backfill fetches skipped messages from a leaving custodian. Each
/// tracked stream has at most one.
#[derive(Debug, Default)]
pub(crate) struct Backfills(BTreeMap<StreamId, Backfill>);

impl Backfills {
    /// Returns the sequence up to which this node retains `range` without a hole.
    pub(super) fn through(&self, range: &StreamRange, retention: &Store) -> Sequence {
        let known = self.0.get(range.stream()).filter(|fill| fill.first <= range.first());
        let known = known.map_or(Sequence::ZERO, |fill| fill.through).max(range.first().previous());
        retained_through(retention, range.stream(), known)
    }

    /// Starts to fetch the skipped messages in `range` from a neighbor. This node already has them up to
    /// `through`. Returns the range to pull, or `None` if an earlier pull for the stream has not timed out
    /// yet.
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

    /// Records that a neighbor answered only the first part of a pull, and left the range `rest` unsent.
    /// Returns `true` if the answer contained any messages, in which case the caller should pull `rest` next.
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

    /// Returns whether a backfill is waiting for any of the given messages from the neighbor on `link`.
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

    /// Updates the progress of a stream's backfill (a fetch of skipped messages) after new messages have
    /// entered retention.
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
    if let Some((first, last)) = retention.whole_span(stream)
        && first <= after.next()
    {
        return last.max(after);
    }
    let next = |after: &Sequence| retention.find(stream, after.next()).map(|retained| retained.batch.last());
    std::iter::successors(Some(after), next).take(STEP_MAX).last().unwrap_or(after)
}
