//! How far a subscription has listed each archive's latest values, so that the next listing asks only for the changes.
//!
//! A listing *leaves* a value to ordinary delivery if that has yet to reach its message. The message may then be skipped
//! or lost, so the value is listed again until a listing no longer leaves it.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use peerchannel_wire::{Sequence, StreamId};

use crate::env::Source;
use crate::survey::Survey;

/// A state of an archive's store.
#[derive(Debug, Clone, Copy)]
struct Revision {
    store: NonZeroU64,
    era: u64,
    number: u64,
}

impl Revision {
    /// Revisions are not comparable if the store may have been replaced, or restored from a backup.
    fn precedes(self, other: Self) -> bool {
        (self.store, self.era) == (other.store, other.era) && self.number <= other.number
    }
}

/// What one listing covers.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    /// The archives' revisions from before the listing.
    revisions: BTreeMap<Source, Revision>,
    /// The first and the last value of each stream that the listing has left.
    left: BTreeMap<StreamId, (Sequence, Sequence)>,
}

impl Coverage {
    pub(crate) fn leave(&mut self, stream: &StreamId, sequence: Sequence) {
        let (first, last) = self.left.entry(stream.clone()).or_insert((sequence, sequence));
        *first = sequence.min(*first);
        *last = sequence.max(*last);
    }

    /// Returns whether this listing has left none of the values that an earlier one has left.
    fn completes(&self, earlier: &Self) -> bool {
        self.left
            .iter()
            .all(|(stream, (first, _))| earlier.left.get(stream).is_none_or(|(_, last)| last < first))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Revisions {
    /// The rights to read for which `listed` and `pending` hold.
    read_rights: u64,
    /// The revisions in the last survey.
    surveyed: BTreeMap<Source, Revision>,
    /// The revisions up to which the subscription has all values.
    listed: BTreeMap<Source, Revision>,
    /// A listing that has left values.
    pending: Option<Coverage>,
}

impl Revisions {
    pub(crate) fn note_survey(&mut self, survey: &Survey) {
        self.surveyed.clear();
        for (index, (source, end)) in survey.sources.iter().enumerate() {
            if let Some((end, page)) = end.zip(survey.page(index)) {
                let (store, era) = (page.watermark.store, page.watermark.era);
                self.surveyed.insert(*source, Revision { store, era, number: end.revision });
            }
        }
    }

    /// Begins a listing of all values that the subscription may lack. `read_rights` is [`Env::read_rights`](crate::Env).
    pub(crate) fn begin(&mut self, read_rights: u64) -> Coverage {
        if std::mem::replace(&mut self.read_rights, read_rights) != read_rights {
            self.listed.clear();
            self.pending = None;
        }
        self.listed
            .retain(|source, listed| self.surveyed.get(source).is_some_and(|now| listed.precedes(*now)));
        Coverage { revisions: self.surveyed.clone(), left: BTreeMap::new() }
    }

    /// Returns the revision after which a source should list its values.
    pub(crate) fn listed(&self, source: Source) -> u64 {
        self.listed.get(&source).map_or(0, |revision| revision.number)
    }

    /// Ends a listing to which `sources` have answered completely.
    pub(crate) fn end(&mut self, mut coverage: Coverage, sources: &[Source]) {
        coverage.revisions.retain(|source, _| sources.contains(source));
        if coverage.left.is_empty() {
            self.listed.extend(coverage.revisions);
            self.pending = None;
            return;
        }
        if let Some(earlier) = self.pending.take_if(|earlier| coverage.completes(earlier)) {
            let answered = earlier.revisions.into_iter().filter(|(source, _)| sources.contains(source));
            self.listed.extend(answered);
        }
        self.pending.get_or_insert(coverage);
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{ChannelName, Epoch, NodeId};

    use super::*;

    const ARCHIVE: Source = Source::archive(None);

    /// Lists the values at a revision of an era, and leaves those with the given sequence numbers. Returns the revision
    /// after which it has asked for them.
    fn list(revisions: &mut Revisions, (era, number): (u64, u64), left: &[u64]) -> u64 {
        let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap());
        let stream = StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() };
        revisions.surveyed.insert(ARCHIVE, Revision { store: NonZeroU64::MIN, era, number });
        let mut coverage = revisions.begin(0);
        let after = revisions.listed(ARCHIVE);
        for sequence in left {
            coverage.leave(&stream, Sequence::ZERO.plus(*sequence));
        }
        revisions.end(coverage, &[ARCHIVE]);
        after
    }

    #[test]
    fn value_is_listed_again_for_as_long_as_it_is_left() {
        let mut revisions = Revisions::default();
        for (number, left, after) in [
            (10, &[][..], 0),
            (20, &[5], 10),
            (30, &[5, 6], 10),
            (40, &[7], 10),
            (50, &[], 20),
            (60, &[], 50),
        ] {
            assert_eq!(list(&mut revisions, (1, number), left), after, "at {number}");
        }
    }

    #[test]
    fn all_values_are_listed_after_a_restore_or_a_change_of_rights() {
        let mut revisions = Revisions::default();
        for (revision, after) in [((1, 10), 0), ((1, 5), 0), ((2, 20), 0), ((2, 30), 20)] {
            assert_eq!(list(&mut revisions, revision, &[]), after, "at {revision:?}");
        }
        revisions.begin(1);
        assert_eq!(revisions.listed(ARCHIVE), 0);
    }
}
