//! Streams that have left the stream table, of which only the position and the timeline remain.
//!
//! No timer and no digest visits them. They keep a node from delivering a message twice, and let it tell a neighbor
//! that returns from an absence of any length what it has missed (docs/protocol.md section 4.16).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerchannel_wire::{NodeId, Sequence, StreamId};

use crate::context::{Moment, Timeline, lower_bound};

/// What remains of one stream.
#[derive(Debug)]
pub(super) struct Dormant {
    pub(super) position: Sequence,
    /// The last message that was skipped as history, and has not been fetched for a neighbor since.
    pub(super) unfetched: Sequence,
    pub(super) timeline: Timeline,
    pub(super) cause: Cause,
}

/// Why a stream is not in the stream table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// Its publisher has failed or is unknown, and may continue it.
    Silent,
    /// Its publisher has ended the epoch.
    Ended,
    /// This node has never followed it, and has only copied its messages into retention.
    Restored,
}

impl Dormant {
    pub(super) fn newest(&self) -> Moment {
        self.timeline.newest().unwrap_or(Moment::EARLIEST)
    }
}

/// A bounded set of dormant streams, which evicts the one with the oldest messages.
#[derive(Debug)]
pub(super) struct DormantStreams {
    streams: BTreeMap<StreamId, Dormant>,
    // Invariant: one entry per stream, with the time of its newest message.
    by_age: BTreeSet<(Moment, StreamId)>,
    limit: usize,
}

impl DormantStreams {
    pub(super) const fn new(limit: usize) -> Self {
        Self { streams: BTreeMap::new(), by_age: BTreeSet::new(), limit }
    }

    /// Adds a stream, and returns the one that this evicts.
    pub(super) fn insert(&mut self, id: &StreamId, dormant: Dormant) -> Option<(StreamId, Dormant)> {
        self.remove(id);
        self.by_age.insert((dormant.newest(), id.clone()));
        self.streams.insert(id.clone(), dormant);
        if self.streams.len() <= self.limit {
            return None;
        }
        let (_, oldest) = self.by_age.pop_first()?;
        self.streams.remove_entry(&oldest)
    }

    pub(super) fn remove(&mut self, id: &StreamId) -> Option<Dormant> {
        let dormant = self.streams.remove(id)?;
        self.by_age.remove(&(dormant.newest(), id.clone()));
        Some(dormant)
    }

    /// Makes all messages older by `time`, for which this node's clock was stopped.
    pub(super) fn age_by(&mut self, time: Duration) {
        for dormant in self.streams.values_mut() {
            dormant.timeline.age_by(time);
        }
        self.by_age = self.streams.iter().map(|(id, dormant)| (dormant.newest(), id.clone())).collect();
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.streams.len() >= self.limit / 2
    }

    pub(super) fn get(&self, id: &StreamId) -> Option<&Dormant> {
        self.streams.get(id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&StreamId, &Dormant)> {
        self.streams.iter()
    }

    pub(super) fn of_origin(&self, origin: NodeId) -> impl Iterator<Item = (&StreamId, &Dormant)> {
        let from_origin = lower_bound(origin).into_iter().flat_map(|from| self.streams.range(from..));
        from_origin.take_while(move |(id, _)| id.origin == origin)
    }

    /// Iterates over the streams that may have messages from `moment` or later, newest first.
    pub(super) fn advanced_since(&self, moment: Moment) -> impl Iterator<Item = &StreamId> {
        self.by_age.iter().rev().take_while(move |(newest, _)| *newest >= moment).map(|(_, id)| id)
    }

    /// Panics in a debug build if an invariant does not hold.
    pub(super) fn check(&self) {
        debug_assert!(self.streams.len() <= self.limit, "{} dormant streams", self.streams.len());
        debug_assert!(self.streams.len() == self.by_age.len(), "{} ages", self.by_age.len());
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{ChannelName, Epoch};

    use super::*;
    use crate::time::Time;

    fn id(origin: u8) -> StreamId {
        let channel = ChannelName::new("c").unwrap();
        StreamId { origin: NodeId::from_bytes([origin; 32]), epoch: Epoch::new(1).unwrap(), channel }
    }

    fn at(seconds: u64) -> Moment {
        Moment::at(Time::ZERO + Duration::from_secs(seconds))
    }

    fn ended_at(seconds: u64) -> Dormant {
        let position = Sequence::ZERO.next();
        let mut timeline = Timeline::default();
        timeline.record(at(seconds), position);
        Dormant { position, unfetched: Sequence::ZERO, timeline, cause: Cause::Ended }
    }

    #[test]
    fn stream_with_the_oldest_messages_is_evicted_and_the_others_are_found_by_age() {
        let mut streams = DormantStreams::new(2);
        assert!(streams.insert(&id(1), ended_at(30)).is_none());
        assert!(streams.insert(&id(2), ended_at(10)).is_none());
        assert_eq!(streams.insert(&id(3), ended_at(20)).unwrap().0, id(2));
        assert_eq!(streams.advanced_since(at(20)).collect::<Vec<_>>(), [&id(1), &id(3)]);

        streams.age_by(Duration::from_secs(5));
        assert_eq!(streams.advanced_since(at(20)).collect::<Vec<_>>(), [&id(1)]);
        streams.check();
    }
}
