//! Which chunks of a large message: sets of them, and the control frames that ask for them.
//!
//! The frames belong to [`Features::LARGE_MESSAGES`](crate::Features::LARGE_MESSAGES). Who is
//! asked, and who is served first, is the mesh crate's affair (docs/protocol.md section 4.14).

use bytes::Bytes;

use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::Sequence;
use crate::limits::CHUNKS_MAX;
use crate::stream::StreamId;

/// Bits of a word.
const BITS: usize = u64::BITS as usize;

/// Some of the chunks of one message, by their index from 0.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChunkSet {
    // Invariant: the last word is not zero.
    words: Vec<u64>,
}

impl ChunkSet {
    /// The first so many chunks.
    #[must_use]
    pub fn first_of(count: usize) -> Self {
        let mut words = vec![u64::MAX; count / BITS];
        if !count.is_multiple_of(BITS) {
            words.push((1 << (count % BITS)) - 1);
        }
        Self { words }
    }

    /// Whether it holds none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// How many chunks it holds.
    #[must_use]
    pub fn len(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether it holds this one.
    #[must_use]
    pub fn contains(&self, index: usize) -> bool {
        self.words.get(index / BITS).is_some_and(|word| word >> (index % BITS) & 1 == 1)
    }

    /// Adds the chunk with this index. Whether it was not in it.
    pub fn insert(&mut self, index: usize) -> bool {
        if self.contains(index) {
            return false;
        }
        if self.words.len() <= index / BITS {
            self.words.resize(index / BITS + 1, 0);
        }
        self.words[index / BITS] |= 1 << (index % BITS);
        true
    }

    /// Takes out the chunk with this index. Whether it was in it.
    pub fn remove(&mut self, index: usize) -> bool {
        if !self.contains(index) {
            return false;
        }
        self.words[index / BITS] &= !(1 << (index % BITS));
        self.trim();
        true
    }

    /// The lowest that is not in `other`.
    #[must_use]
    pub fn first_outside(&self, other: &Self) -> Option<usize> {
        self.words.iter().enumerate().find_map(|(place, word)| {
            let rest = word & !other.words.get(place).copied().unwrap_or_default();
            (rest != 0).then(|| place * BITS + rest.trailing_zeros() as usize)
        })
    }

    /// Takes out what is beyond the first so many chunks.
    pub fn truncate(&mut self, count: usize) {
        let within = Self::first_of(count);
        self.words.truncate(within.words.len());
        for (word, mask) in self.words.iter_mut().zip(&within.words) {
            *word &= mask;
        }
        self.trim();
    }

    /// What is not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let rest = |(place, word): (usize, &u64)| word & !other.words.get(place).copied().unwrap_or_default();
        let mut set = Self { words: self.words.iter().enumerate().map(rest).collect() };
        set.trim();
        set
    }

    /// Its members in order.
    pub fn iter(&self) -> impl Iterator<Item = usize> {
        (0..self.words.len() * BITS).filter(|index| self.contains(*index))
    }

    /// So many sets of about the same size, in order; fewer if there are fewer chunks.
    #[must_use]
    pub fn split(&self, parts: usize) -> Vec<Self> {
        let all: Vec<usize> = self.iter().collect();
        all.chunks(all.len().div_ceil(parts.max(1)).max(1))
            .map(|part| part.iter().copied().collect())
            .collect()
    }

    fn trim(&mut self) {
        while self.words.last() == Some(&0) {
            self.words.pop();
        }
    }

    fn to_bytes(&self) -> Bytes {
        let mut bytes: Vec<u8> = self.words.iter().flat_map(|word| word.to_le_bytes()).collect();
        while bytes.last() == Some(&0) {
            bytes.pop();
        }
        bytes.into()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        limit("chunks", bytes.len(), CHUNKS_MAX / 8)?;
        let word = |part: &[u8]| part.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        let mut set = Self { words: bytes.chunks(BITS / 8).map(word).collect() };
        set.trim();
        Ok(set)
    }
}

impl FromIterator<usize> for ChunkSet {
    fn from_iter<I: IntoIterator<Item = usize>>(indexes: I) -> Self {
        let mut set = Self::default();
        for index in indexes {
            set.insert(index);
        }
        set
    }
}

/// "Send me these chunks, as you get them, and no others of this message."
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkPull {
    /// The message's stream.
    pub stream: StreamId,
    /// Its number.
    pub sequence: Sequence,
    /// Which of its chunks; none: the sender wants nothing more of it.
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

/// "They will come, but others are served first": the answer to a [`ChunkPull`] at a busy node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunksLater {
    /// The message's stream.
    pub stream: StreamId,
    /// Its number.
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
    fn all_of_a_message_are_the_first_so_many() {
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
    fn decoding_is_limited_to_the_largest_message() {
        assert_eq!(ChunkSet::from_bytes(&[0xff; CHUNKS_MAX / 8]), Ok(ChunkSet::first_of(CHUNKS_MAX)));
        assert!(ChunkSet::from_bytes(&[0; CHUNKS_MAX / 8 + 1]).is_err());
    }

    proptest! {
        /// The naive one is a set of numbers.
        #[test]
        fn it_does_what_a_set_does(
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
}
