//! Detection of when a subscription must fetch the latest values again.
//!
//! A subscription to latest values fetches the current value of each key, and skips the messages from before
//! it began. An archive may receive one of those old messages only after the fetch. Without another fetch,
//! the subscription would never get the value in that message.

use std::collections::BTreeMap;

use peerchannel_wire::{Growth, SequenceSet, StreamId};

use crate::env::{Cut, Source};
use crate::survey::{Offer, Survey};

/// Maximum number of archived streams whose holes are tracked in `Staleness::holes`. The map is cleared when
/// it is full.
///
/// Clearing loses no information that is needed. A stream that still grows gets its entry back when an
/// archive next lists it. A stream that does not grow is listed again only if a hole was filled, which
/// `note_survey` detects without an entry.
const HOLES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Staleness {
    /// The core's stream positions when the subscription began.
    skipped: Cut,
    /// The sequence ranges that are missing from each archive's copy of a stream. When an archive fills such
    /// a hole, the stream's last sequence number stays the same. The change is therefore detected by
    /// comparing these ranges.
    holes: BTreeMap<(Source, StreamId), SequenceSet>,
    is_stale: bool,
}

impl Staleness {
    pub(crate) fn note_start(&mut self, cut: &Cut) {
        self.skipped.clone_from(cut);
    }

    pub(crate) fn note_survey(&mut self, survey: &Survey) {
        self.is_stale |= self.note_holes(survey);
        self.is_stale |= scanned(survey).any(|(stream, offer, growth)| {
            // A resumed, non-exhaustive page lists only the streams that received messages.
            let has_arrival = !offer.is_lookup
                && survey.page(offer.source).is_some_and(|page| page.is_resumed && !page.is_exhaustive);
            self.may_be_skipped(stream, growth) || (has_arrival && growth.through == growth.before)
        });
    }

    /// Records the ranges that each archive lacks, and returns whether an archive may have filled such a
    /// range since the last call.
    pub(crate) fn note_holes(&mut self, survey: &Survey) -> bool {
        let mut is_filled = false;
        for (stream, offer, _) in scanned(survey) {
            let key = (survey.sources[offer.source].0, stream.clone());
            let holes = holes_of(offer);
            if let Some(known) = self.holes.remove(&key) {
                is_filled |= known.without(&holes).last().is_some_and(|last| last > offer.expired);
            }
            if holes.first().is_some() {
                if self.holes.len() == HOLES_MAX {
                    self.holes.clear();
                }
                self.holes.insert(key, holes);
            }
        }
        is_filled
    }

    /// Returns whether the latest values have become stale since the last call, and must be fetched again.
    pub(crate) fn take(&mut self) -> bool {
        std::mem::take(&mut self.is_stale)
    }

    /// Returns whether an archive has newly stored messages that the subscription may have skipped as old.
    ///
    /// A message may have been skipped if the archive did not receive it live, or if the core already had it
    /// when the subscription began.
    fn may_be_skipped(&self, stream: &StreamId, growth: Growth) -> bool {
        let is_live = growth.live_since == Some(growth.before.next());
        let precedes_start = self.skipped.get(stream).is_some_and(|skipped| growth.before < *skipped);
        growth.through > growth.before && (!is_live || precedes_start)
    }
}

/// Returns the offers that come from archive scans.
fn scanned(survey: &Survey) -> impl Iterator<Item = (&StreamId, &Offer, Growth)> {
    let offers =
        survey.streams.iter().flat_map(|(stream, offers)| offers.iter().map(move |offer| (stream, offer)));
    offers.filter_map(|(stream, offer)| Some((stream, offer, offer.growth?)))
}

fn holes_of(offer: &Offer) -> SequenceSet {
    let mut all = SequenceSet::default();
    if offer.expired < offer.end() {
        all.insert(offer.expired.next(), offer.end());
    }
    all.without(&offer.held.without(&offer.doubtful))
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{ChannelName, Epoch, Listed, NodeId, Sequence};

    use super::*;

    fn stream() -> StreamId {
        let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap());
        StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() }
    }

    /// Returns a survey in which one archive holds the ranges `held`, and the stream grew from `before` to
    /// `through`.
    fn survey(held: &[u64], before: u64, through: u64, live_since: Option<u64>) -> Survey {
        let (mut listed, mut growth) = (Listed::new(stream()), Growth::default());
        listed.held = SequenceSet::from_bounds(held).unwrap();
        (growth.before, growth.through) = (Sequence::ZERO.plus(before), Sequence::ZERO.plus(through));
        growth.live_since = live_since.and_then(Sequence::new);
        let mut survey = Survey::new(&[Source::archive(None).into()]);
        survey.add(0, listed, Some(growth), |_| true);
        survey
    }

    /// Returns whether the values must be listed again after an archive's stream grew from `before` to
    /// `through`. The subscription began after message 3.
    fn is_stale(before: u64, through: u64, live_since: Option<u64>) -> bool {
        let mut staleness = Staleness::default();
        staleness.note_start(&[(stream(), Sequence::ZERO.plus(3))].into());
        staleness.note_survey(&survey(&[1, through], before, through, live_since));
        staleness.take() && !staleness.take()
    }

    #[test]
    fn values_are_refetched_if_archive_stores_a_skipped_message() {
        assert!(is_stale(2, 3, Some(3)), "it is from before the start");
        assert!(is_stale(5, 6, None) && is_stale(5, 7, Some(7)), "the archive has fetched it");
        assert!(!is_stale(3, 9, Some(4)) && !is_stale(2, 2, None));
    }

    #[test]
    fn values_are_refetched_if_archive_fills_a_hole() {
        let mut staleness = Staleness::default();
        staleness.note_holes(&survey(&[1, 1, 3, 3], 0, 3, None));
        staleness.note_survey(&survey(&[1, 1, 3, 4], 3, 4, Some(4)));
        assert!(!staleness.take());
        staleness.note_survey(&survey(&[1, 5], 4, 5, Some(5)));
        assert!(staleness.take());
    }
}
