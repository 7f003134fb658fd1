//! Sets of chunks of a large message, and the control frames that request them.
//!
//! The frames belong to [`Features::LARGE_MESSAGES`](crate::Features::LARGE_MESSAGES). The mesh crate
//! schedules requests and replies (docs/protocol.md section 4.14).

use bit_set::BitSet;
use bytes::Bytes;

use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::Sequence;
use crate::limits::{CHUNKS_MAX, EXTENSION_STREAMS_MAX};
use crate::stream::StreamId;

/// A set of zero-based chunk indexes of one message.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChunkSet {
    bits: BitSet,
    // Invariant: equals `bits.len()`. Cached so that `is_empty` can be `const`.
    len: usize,
}

impl ChunkSet {
    /// Returns the set of the indexes `0..count`.
    #[must_use]
    pub fn first_of(count: usize) -> Self {
        let mut bits = BitSet::from_bytes(&vec![0xff; count.div_ceil(8)]);
        bits.truncate(count);
        Self::from_bits(bits)
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of chunks in the set.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the set contains `index`.
    #[must_use]
    pub fn contains(&self, index: usize) -> bool {
        self.bits.contains(index)
    }

    /// Adds `index`, and returns whether it was newly inserted.
    pub fn insert(&mut self, index: usize) -> bool {
        let inserted = self.bits.insert(index);
        self.len += usize::from(inserted);
        inserted
    }

    /// Removes `index`, and returns whether it was present.
    pub fn remove(&mut self, index: usize) -> bool {
        let removed = self.bits.remove(index);
        self.len -= usize::from(removed);
        removed
    }

    /// Returns the lowest index that is not in `other`.
    #[must_use]
    pub fn first_outside(&self, other: &Self) -> Option<usize> {
        self.bits.difference(&other.bits).next()
    }

    /// Removes all indexes from `count` up.
    pub fn truncate(&mut self, count: usize) {
        self.bits.truncate(count);
        self.len = self.bits.count();
    }

    /// Returns the indexes that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let mut bits = self.bits.clone();
        bits.difference_with(&other.bits);
        Self::from_bits(bits)
    }

    /// Iterates over the indexes in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = usize> {
        self.bits.iter()
    }

    /// Splits the set into at most `parts` non-empty sets of similar size, in ascending order.
    #[must_use]
    pub fn split(&self, parts: usize) -> Vec<Self> {
        let all: Vec<usize> = self.iter().collect();
        all.chunks(all.len().div_ceil(parts.max(1)).max(1))
            .map(|part| part.iter().copied().collect())
            .collect()
    }

    fn from_bits(bits: BitSet) -> Self {
        Self { len: bits.count(), bits }
    }

    fn to_bytes(&self) -> Bytes {
        let mut bytes: Vec<u8> = self.bits.get_ref().blocks().flat_map(u32::to_le_bytes).collect();
        while bytes.last() == Some(&0) {
            bytes.pop();
        }
        bytes.into()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        limit("chunks", bytes.len(), CHUNKS_MAX / 8)?;
        // The wire has the first chunk in the lowest bit; `BitSet` reads the highest bit first.
        let reversed: Vec<u8> = bytes.iter().map(|byte| byte.reverse_bits()).collect();
        Ok(Self::from_bits(BitSet::from_bytes(&reversed)))
    }
}

impl FromIterator<usize> for ChunkSet {
    fn from_iter<I: IntoIterator<Item = usize>>(indexes: I) -> Self {
        Self::from_bits(indexes.into_iter().collect())
    }
}

/// Identifies a chunk of a large message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChunkId {
    /// The message's stream.
    pub stream: StreamId,
    /// The message's sequence.
    pub sequence: Sequence,
    /// The index of the chunk, from 0. It is below [`CHUNKS_MAX`] in a decoded frame.
    pub index: usize,
}

impl ChunkId {
    /// Creates the id of the chunk `index` of a message.
    #[must_use]
    pub const fn new(stream: StreamId, sequence: Sequence, index: usize) -> Self {
        Self { stream, sequence, index }
    }

    pub(crate) fn list_to_proto(ids: &[Self]) -> proto::ChunkIds {
        let to_proto = |id: &Self| proto::ChunkId {
            stream: Some(id.stream.to_proto()),
            sequence: id.sequence.get(),
            index: u32::try_from(id.index).unwrap_or(u32::MAX),
        };
        proto::ChunkIds { chunks: ids.iter().map(to_proto).collect() }
    }

    pub(crate) fn list_from_proto(list: &proto::ChunkIds) -> Result<Vec<Self>, DecodeError> {
        limit("chunks", list.chunks.len(), EXTENSION_STREAMS_MAX)?;
        list.chunks.iter().map(Self::from_proto).collect()
    }

    fn from_proto(message: &proto::ChunkId) -> Result<Self, DecodeError> {
        let index = message.index as usize;
        limit("index", index, CHUNKS_MAX - 1)?;
        Ok(Self {
            stream: StreamId::from_field(message.stream.as_ref())?,
            sequence: Sequence::decode("sequence", message.sequence)?,
            index,
        })
    }
}

/// A request for chunks of a large message. The receiver sends each requested chunk as soon as it has that
/// chunk. The request replaces any earlier one for the same message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkPull {
    /// The message's stream.
    pub stream: StreamId,
    /// The message's sequence.
    pub sequence: Sequence,
    /// The requested chunks. An empty set cancels the request.
    pub chunks: ChunkSet,
}

impl ChunkPull {
    pub(crate) fn to_proto(&self) -> proto::ChunkPull {
        let (stream, sequence) = (Some(self.stream.to_proto()), self.sequence.get());
        proto::ChunkPull { stream, sequence, chunks: self.chunks.to_bytes() }
    }

    pub(crate) fn from_proto(message: &proto::ChunkPull) -> Result<Self, DecodeError> {
        Ok(Self {
            stream: StreamId::from_field(message.stream.as_ref())?,
            sequence: Sequence::decode("sequence", message.sequence)?,
            chunks: ChunkSet::from_bytes(&message.chunks)?,
        })
    }
}

/// A busy node's reply to a [`ChunkPull`]. It means that the node will send the requested chunks after it has
/// served other neighbors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunksLater {
    /// The message's stream.
    pub stream: StreamId,
    /// The message's sequence.
    pub sequence: Sequence,
}

impl ChunksLater {
    pub(crate) fn to_proto(&self) -> proto::ChunksLater {
        proto::ChunksLater { stream: Some(self.stream.to_proto()), sequence: self.sequence.get() }
    }

    pub(crate) fn from_proto(message: &proto::ChunksLater) -> Result<Self, DecodeError> {
        Ok(Self {
            stream: StreamId::from_field(message.stream.as_ref())?,
            sequence: Sequence::decode("sequence", message.sequence)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn set_of_first_n_chunks_contains_every_index_below_n() {
        for count in [0, 1, 63, 64, 65, 4096] {
            let all = ChunkSet::first_of(count);
            assert_eq!((all.len(), all.iter().count()), (count, count));
            assert_eq!(all, (0..count).collect());
        }
    }

    #[test]
    fn encoding_is_lowest_bit_first_without_trailing_zeros() {
        let mut set: ChunkSet = [0, 7, 9, 33, 200].into_iter().collect();
        set.remove(200);
        assert_eq!(set.to_bytes(), [0x81, 0x02, 0, 0, 0x02][..]);
        assert_eq!(ChunkSet::from_bytes(&[0x81, 0x02, 0, 0, 0x02, 0, 0, 0, 0]), Ok(set));
        assert!(ChunkSet::default().to_bytes().is_empty());
        assert!(ChunkSet::from_bytes(&[0; 9]).unwrap().is_empty());
    }

    #[test]
    fn chunk_set_beyond_the_largest_message_is_rejected() {
        assert_eq!(ChunkSet::from_bytes(&[0xff; CHUNKS_MAX / 8]), Ok(ChunkSet::first_of(CHUNKS_MAX)));
        assert!(ChunkSet::from_bytes(&[0; CHUNKS_MAX / 8 + 1]).is_err());
    }

    proptest! {
        /// Compares `ChunkSet` with `BTreeSet` as the model.
        #[test]
        fn chunk_set_behaves_like_a_btree_set(
            some in prop::collection::btree_set(0..200usize, 0..40),
            others in prop::collection::btree_set(0..200usize, 0..40),
            parts in 1..5usize,
        ) {
            let set = |numbers: &BTreeSet<usize>| numbers.iter().copied().collect::<ChunkSet>();
            let (one, other) = (set(&some), set(&others));
            prop_assert!(one.iter().eq(some.iter().copied()));
            prop_assert_eq!(one.without(&other), set(&(&some - &others)));
            prop_assert_eq!(one.first_outside(&other), some.difference(&others).next().copied());
            let mut cut = one.clone();
            cut.truncate(100);
            prop_assert_eq!(cut, some.range(..100).copied().collect());
            prop_assert_eq!(ChunkSet::from_bytes(&one.to_bytes()), Ok(one.clone()));
            let split = one.split(parts);
            prop_assert!(split.len() <= parts && split.iter().all(|part| !part.is_empty()));
            prop_assert!(split.iter().flat_map(ChunkSet::iter).eq(some.iter().copied()));
            let mut less = one.clone();
            for index in &others {
                prop_assert_eq!(less.remove(*index), some.contains(index));
            }
            let left = some.difference(&others).count();
            prop_assert_eq!((less.len(), less.is_empty()), (left, left == 0));
            prop_assert_eq!(less, one.without(&other));
        }
    }

    #[test]
    fn chunk_ids_are_decoded_only_within_the_limits() {
        let origin = crate::NodeId::from_bytes([1; 32]);
        let channel = crate::ChannelName::new("c").unwrap();
        let stream = StreamId { origin, epoch: crate::Epoch::new(1).unwrap(), channel };
        let id = |index| ChunkId::new(stream.clone(), Sequence::ZERO.next(), index);
        let decode = |ids: &[ChunkId]| ChunkId::list_from_proto(&ChunkId::list_to_proto(ids));
        assert_eq!(decode(&[id(0), id(CHUNKS_MAX - 1)]).unwrap(), [id(0), id(CHUNKS_MAX - 1)]);
        assert!(decode(&[id(CHUNKS_MAX)]).is_err());
        assert!(decode(&vec![id(0); EXTENSION_STREAMS_MAX + 1]).is_err());
    }
}
