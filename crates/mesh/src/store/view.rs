//! A read-only view of the messages that a node retains. A driver uses it to serve past messages to other
//! nodes.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::{
    Attributes, Batch, ChannelName, Channels, Listed, NodeId, Predecessor, Sequence, StreamId,
};

use super::Store;
use super::ring::Ring;

/// The batches and latest values that a node holds in memory.
///
/// Every batch that it returns has a valid signature. With
/// [deferred verification](crate::Node::defer_verification), the first read of a batch may verify it, and
/// returns `None` if the signature is bad.
#[derive(Debug, Clone, Copy)]
pub struct Retention<'a> {
    store: &'a Store,
}

impl<'a> Retention<'a> {
    pub(crate) const fn new(store: &'a Store) -> Self {
        Self { store }
    }

    /// Iterates over the streams of `channels` in id order, starting after `after`.
    pub fn streams(self, channels: &Channels, after: Option<&StreamId>) -> impl Iterator<Item = Listed> {
        self.streams_since(channels, after, 0)
    }

    /// Like [`streams`](Self::streams), without those whose last batch was published before `since_ms`, in ms since 1970,
    /// even allowing for [their lag](Self::lag_ms).
    pub fn streams_since(
        self,
        channels: &Channels,
        after: Option<&StreamId>,
        since_ms: u64,
    ) -> impl Iterator<Item = Listed> {
        let rings =
            self.store.rings.between(after, None).skip_while(move |(stream, _)| Some(*stream) == after);
        let recent = rings.filter(move |(_, ring)| ring.newest_ms().saturating_add(ring.lag_ms) >= since_ms);
        recent.filter(|(stream, _)| channels.contains(&stream.channel)).map(|(stream, ring)| {
            let mut listed = Listed::new(stream.clone());
            ring.iter().for_each(|entry| listed.add(&entry.retained.batch));
            listed
        })
    }

    /// Returns how far a stream's publish times are behind its arrival in the mesh, in ms, as when its publisher's clock is
    /// wrong. Returns zero for a minute or less.
    #[must_use]
    pub fn lag_ms(self, stream: &StreamId) -> u64 {
        self.store.rings.get(stream).map_or(0, |ring| ring.lag_ms)
    }

    /// Returns the retained batch that holds message `sequence` of `stream`. If there is none, returns the
    /// stream's next retained batch.
    #[must_use]
    pub fn at_or_after(self, stream: &StreamId, sequence: Sequence) -> Option<&'a Arc<Batch>> {
        let ring = self.store.rings.get(stream)?;
        let entry = ring.find(sequence).or_else(|| ring.starting_at(sequence.next()).next())?;
        Some(&self.store.verified(stream, entry)?.batch)
    }

    /// Returns the retained batch that holds message `sequence` of `stream`. If there is none, returns the
    /// stream's previous retained batch.
    #[must_use]
    pub fn at_or_before(self, stream: &StreamId, sequence: Sequence) -> Option<&'a Arc<Batch>> {
        let entry = self.store.rings.get(stream)?.at_or_before(sequence)?;
        Some(&self.store.verified(stream, entry)?.batch)
    }

    /// Returns the id and the headers of a retained message, for local delivery. This verifies no signature.
    #[must_use]
    pub fn attributes(self, stream: &StreamId, sequence: Sequence) -> Option<Attributes> {
        Some(self.store.peek(stream, sequence)?.batch.attributes(sequence))
    }

    /// Returns the predecessor that a stream's first batch names, if that is retained. This verifies no signature.
    #[must_use]
    pub fn predecessor(self, stream: &StreamId) -> Option<Predecessor> {
        self.store.peek(stream, Sequence::ZERO.next())?.batch.predecessor()
    }

    /// Iterates over the latest values of `channels` in (channel, key) order, starting after `after`. Each
    /// value is returned as a batch that has only that value's payload.
    pub fn values(
        self,
        channels: &Channels,
        after: Option<&(ChannelName, Bytes)>,
    ) -> impl Iterator<Item = (&'a StreamId, &'a Arc<Batch>)> {
        let only = channels.name();
        let start = after.map(|(channel, _)| channel).max(only).map_or(Bound::Unbounded, Bound::Included);
        let candidates = self.store.values.iter_from(start);
        candidates
            .take_while(move |(_, stream, _)| only.is_none_or(|only| stream.channel == *only))
            .filter_map(move |(key, stream, retained)| {
                let is_after = after.is_none_or(|after| (&stream.channel, key) > (&after.0, &after.1));
                (is_after && channels.contains(&stream.channel)).then_some((stream, &retained.batch))
            })
    }

    /// Returns the latest value of one key, as [`values`](Self::values) does.
    #[must_use]
    pub fn value(self, channel: &ChannelName, key: &[u8]) -> Option<(&'a StreamId, &'a Arc<Batch>)> {
        self.store.values.of_key(channel, key).map(|(stream, retained)| (stream, &retained.batch))
    }

    /// Returns the messages that are retained of one stream.
    #[must_use]
    pub fn stream(self, stream: &StreamId) -> Listed {
        let mut listed = Listed::new(stream.clone());
        for entry in self.store.rings.get(stream).into_iter().flat_map(Ring::iter) {
            listed.add(&entry.retained.batch);
        }
        listed
    }

    /// Returns whether older messages of a publisher would stay in retention, rather than be evicted next.
    #[must_use]
    pub fn has_room_for(self, origin: NodeId) -> bool {
        self.store.has_room_for(origin)
    }

    /// Iterates over the streams of all batches and values, with repetitions.
    pub(crate) fn all_streams(self) -> impl Iterator<Item = &'a StreamId> {
        let of_values = self.store.values.iter_from(Bound::Unbounded).map(|(_, stream, _)| stream);
        self.store.rings.iter().map(|(stream, _)| stream).chain(of_values)
    }

    /// Returns the publish time of the newest message that was evicted from `channels`, in ms since 1970. If thousands
    /// of channels have had evictions, it may be that of another channel.
    #[must_use]
    pub fn evicted_ms(self, channels: &Channels) -> Option<u64> {
        self.store.evictions.newest(channels)
    }

    /// Returns whether latest values of any of `channels` were evicted.
    #[must_use]
    pub fn has_evicted_values(self, channels: &Channels) -> bool {
        self.store.values.has_evicted(channels)
    }
}
