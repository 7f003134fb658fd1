//! The archives that did not answer a replay's query. A missing message is not reported as lost while one of
//! them may have it.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use peerchannel_wire::limits::DAMAGED_STORES_MAX;
use peerchannel_wire::{ChannelName, Channels, DamagedBatch, Sequence};

/// The archives that did not answer a replay's query. Each entry holds channels that an archive stores, and
/// the id of its store (`None` if unknown).
#[derive(Debug, Clone, Default)]
pub(crate) struct Awaited(Vec<(Channels, Option<NonZeroU64>)>);

impl Awaited {
    /// Returns a set with one unidentified archive that stores all channels. With this set, a replay assumes
    /// that any missing message may still be available.
    pub(crate) fn everything() -> Self {
        Self(vec![(Channels::All, None)])
    }

    pub(crate) fn add(&mut self, store: Option<NonZeroU64>, kept: Vec<Channels>) {
        self.0.extend(kept.into_iter().map(|channels| (channels, store)));
    }

    /// Returns the sequence number up to which the messages of a hole are certainly lost. `last` is the end
    /// of the hole.
    ///
    /// A message is certainly lost if `damage` shows that every archive that did not answer lacks it too.
    pub(crate) fn lost_through(&self, channel: &ChannelName, damage: &Damage, last: Sequence) -> Sequence {
        let lacks_through = |store: Option<NonZeroU64>| damage.stores.get(&store?).copied();
        self.stores(channel).map(|store| lacks_through(store).unwrap_or_default()).fold(last, Sequence::min)
    }

    pub(crate) fn contains(&self, channel: &ChannelName) -> bool {
        self.stores(channel).next().is_some()
    }

    pub(crate) fn channels(&self) -> impl Iterator<Item = &Channels> {
        self.0.iter().map(|(channels, _)| channels)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn stores(&self, channel: &ChannelName) -> impl Iterator<Item = Option<NonZeroU64>> {
        self.0.iter().filter(|(channels, _)| channels.contains(channel)).map(|(_, store)| *store)
    }
}

/// The messages that archives report as lost to disk damage. Only the contiguous range that directly follows
/// a stream's read position is tracked.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    last: Sequence,
    /// For each store id, the last sequence number of the contiguous range of messages that the store has
    /// lost to damage.
    stores: BTreeMap<NonZeroU64, Sequence>,
}

impl Damage {
    /// Records an archive's report of a damaged batch, and returns whether it was recorded. The report is
    /// ignored unless its range adjoins or overlaps the messages up to `read` or the damage already recorded.
    pub(crate) fn extend(
        &mut self,
        read: Sequence,
        DamagedBatch { range, stores, .. }: &DamagedBatch,
    ) -> bool {
        let continues = |last: Sequence| range.first() <= read.max(last).next();
        if !continues(self.last) {
            return false;
        }
        self.last = self.last.max(range.last());
        self.stores.retain(|_, last| *last > read);
        for store in stores {
            let known = self.stores.get(store).copied();
            if continues(known.unwrap_or_default())
                && (known.is_some() || self.stores.len() < DAMAGED_STORES_MAX)
            {
                self.stores.insert(*store, range.last().max(known.unwrap_or_default()));
            }
        }
        true
    }

    /// Returns the last sequence reported as damaged.
    pub(crate) const fn last(&self) -> Sequence {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{Epoch, NodeId, StreamId, StreamRange};

    use super::*;

    fn seq(number: u64) -> Sequence {
        Sequence::new(number).unwrap()
    }

    /// Returns the last sequence of the hole `1..=9` that is certainly lost. `absent` lists the stores that
    /// did not answer (0 for an unknown store). Each report is `(first, last, stores that lack the range)`.
    fn lost_through(absent: &[u64], reports: &[(u64, u64, &[u64])]) -> u64 {
        let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap());
        let stream = StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() };
        let (mut awaited, mut damage) = (Awaited::default(), Damage::default());
        awaited.add(None, vec![Channels::One(ChannelName::new("other").unwrap())]);
        absent.iter().for_each(|store| awaited.add(NonZeroU64::new(*store), vec![Channels::All]));
        for (first, last, stores) in reports {
            let mut report =
                DamagedBatch::new(StreamRange::new(stream.clone(), seq(*first), seq(*last)).unwrap());
            report.stores = stores.iter().filter_map(|store| NonZeroU64::new(*store)).collect();
            damage.extend(Sequence::ZERO, &report);
        }
        awaited.lost_through(&stream.channel, &damage, seq(9)).get()
    }

    #[test]
    fn missing_message_counts_as_lost_only_if_every_absent_archive_is_known_to_lack_it() {
        assert_eq!(lost_through(&[], &[]), 9);
        assert_eq!(lost_through(&[1], &[]), 0);
        assert_eq!(lost_through(&[1], &[(1, 2, &[1]), (3, 4, &[1, 2])]), 4);
        assert_eq!(lost_through(&[1, 2], &[(1, 2, &[1, 2]), (3, 4, &[1])]), 2);
        assert_eq!(lost_through(&[2], &[(1, 2, &[1]), (3, 4, &[1, 2])]), 0);
        assert_eq!(lost_through(&[1], &[(2, 4, &[1])]), 0);
        assert_eq!(lost_through(&[0, 1], &[(1, 9, &[1])]), 0);
    }
}
