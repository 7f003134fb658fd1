//! Messages that this node skipped and now fetches from a leaving custodian.
//!
//! They come as history does: straight into retention, neither delivered nor forwarded, and without
//! holding up the live end of their stream.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::{Sequence, StreamId, StreamRange};

use crate::input::LinkId;
use crate::store::Store;
use crate::time::Time;

/// The nonce of these history pulls. Those of subscriptions count up from zero.
pub(crate) const BACKFILL_NONCE: u64 = u64::MAX;

/// A pull is repeated after this long without progress, as a repair is.
const STALLED: Duration = Duration::from_millis(250);

/// Retained batches looked at in one step, which bounds the work that a frame causes.
const STEP_MAX: usize = 64;

#[derive(Debug)]
struct Backfill {
    link: LinkId,
    first: Sequence,
    last: Sequence,
    /// Everything from `first` up to here was retained.
    through: Sequence,
    /// Where the latest pull began.
    pulled_from: Sequence,
    retry_at: Time,
}

/// At most one backfill per followed stream.
#[derive(Debug, Default)]
pub(crate) struct Backfills(BTreeMap<StreamId, Backfill>);

impl Backfills {
    /// Up to which message a range has been in retention without a hole.
    pub(super) fn through(&self, range: &StreamRange, retention: &Store) -> Sequence {
        let known = self.0.get(range.stream()).filter(|fill| fill.first <= range.first());
        let known = known.map_or(Sequence::ZERO, |fill| fill.through).max(range.first().previous());
        retained_through(retention, range.stream(), known)
    }

    /// Wants a range from a neighbor. Returns what to pull now, unless a pull is under way.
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

    /// The neighbor put off the rest of a pull. Returns whether it sent some, so that it is worth asking on.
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

    /// Whether some of these messages were pulled from this neighbor.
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

    /// More of a stream is in retention.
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
