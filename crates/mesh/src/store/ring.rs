//! The retained batches of one stream, in sequence order.

use std::collections::VecDeque;

use peerchannel_wire::Sequence;

use super::Retained;
use super::deferred::Validity;

/// Memory that an ended stream takes beyond its batches: its entries in the store's indices, and its position and floor in
/// the stream table. Measured by `tests/mesh/memory.rs`.
const ENDED_OVERHEAD: usize = 1088;

/// A batch in a [`Ring`].
#[derive(Debug)]
pub(super) struct Entry {
    /// The batch's first message, so that a search reads no batch.
    first: Sequence,
    /// The batch's position in the store's insertion order, as the bytes that were stored before it.
    pub(super) age: u64,
    pub(super) retained: Retained,
    pub(super) validity: Validity,
}

impl Entry {
    pub(super) fn new(age: u64, retained: Retained, validity: Validity) -> Self {
        Self { first: retained.batch.first(), age, retained, validity }
    }
}

/// The batches of one stream.
#[derive(Debug, Default)]
pub(super) struct Ring {
    // Invariant: strictly ascending by `first`. Not a map, whose smallest node is larger than a small batch.
    entries: VecDeque<Entry>,
    /// The number of messages in all batches.
    messages: u64,
    /// The publish time of the last batch. Cached, because a history request ranks all streams by it.
    newest_ms: u64,
    /// How far that time is behind the last batch's arrival in the mesh, if that is more than clocks usually differ.
    pub(super) lag_ms: u64,
    /// The position in the store's insertion order at which eviction last skipped this stream, or 0.
    spared_at: u64,
    /// Whether the stream has left the stream table, or has never been in it.
    pub(super) has_ended: bool,
    /// Whether the stream is queued as [expendable](super::expendable).
    pub(super) is_queued: bool,
}

impl Ring {
    /// Adds a batch. The ring must have none with the same first message.
    pub(super) fn insert(&mut self, entry: Entry) {
        self.messages += entry.retained.batch.count() as u64;
        if self.entries.is_empty() {
            // Most streams of scripts never get a second batch.
            self.entries.reserve_exact(1);
        }
        let index = self.count_before(entry.first);
        if index == self.entries.len() {
            self.lag_ms = 0;
        }
        self.entries.insert(index, entry);
        self.update_newest();
    }

    pub(super) fn remove(&mut self, first: Sequence) -> Option<Retained> {
        self.get(first)?;
        let entry = self.entries.remove(self.count_before(first))?;
        self.messages -= entry.retained.batch.count() as u64;
        self.release_capacity();
        self.update_newest();
        Some(entry.retained)
    }

    /// Removes the batches for which `keep` returns `false`, and returns their cost.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&Entry) -> bool) -> usize {
        let mut bytes = 0;
        self.entries.retain(|entry| {
            let is_kept = keep(entry);
            if !is_kept {
                self.messages -= entry.retained.batch.count() as u64;
                bytes += entry.retained.cost();
            }
            is_kept
        });
        self.release_capacity();
        self.update_newest();
        bytes
    }

    /// Returns the batch that begins with the message `first`.
    pub(super) fn get(&self, first: Sequence) -> Option<&Entry> {
        self.starting_at(first).next().filter(|entry| entry.first == first)
    }

    /// Iterates over the batches that begin with the message `first` or a later one.
    pub(super) fn starting_at(&self, first: Sequence) -> impl Iterator<Item = &Entry> {
        self.entries.range(self.count_before(first)..)
    }

    /// Returns the last batch that begins with the message `sequence` or an earlier one.
    pub(super) fn at_or_before(&self, sequence: Sequence) -> Option<&Entry> {
        let count = self.entries.partition_point(|entry| entry.first <= sequence);
        self.entries.get(count.checked_sub(1)?)
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries.iter()
    }

    /// Returns the batch that holds a message.
    pub(super) fn find(&self, sequence: Sequence) -> Option<&Entry> {
        self.at_or_before(sequence).filter(|entry| entry.retained.batch.last() >= sequence)
    }

    /// Returns the first and the last message, if none between them is missing.
    pub(super) fn whole_span(&self) -> Option<(Sequence, Sequence)> {
        let first = self.entries.front()?.first;
        let last = self.entries.back()?.retained.batch.last();
        (last.get() - first.previous().get() == self.messages).then_some((first, last))
    }

    /// Returns the position of this stream's first batch in the store's eviction order.
    pub(super) fn first_age(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.age.max(self.spared_at))
    }

    /// Makes all batches count as if they had been stored at `age`.
    pub(super) const fn spare(&mut self, age: u64) {
        self.spared_at = age;
    }

    pub(super) const fn newest_ms(&self) -> u64 {
        self.newest_ms
    }

    /// Returns the bytes that the stream uses of the retention budget beyond its batches.
    pub(super) const fn overhead(&self) -> usize {
        if self.has_ended { ENDED_OVERHEAD } else { 0 }
    }

    fn count_before(&self, first: Sequence) -> usize {
        // Most batches are appended.
        if self.entries.back().is_none_or(|last| last.first < first) {
            return self.entries.len();
        }
        self.entries.partition_point(|entry| entry.first < first)
    }

    fn release_capacity(&mut self) {
        if self.entries.len() < self.entries.capacity() / 3 {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }

    fn update_newest(&mut self) {
        self.newest_ms = self.entries.back().map_or(0, |last| last.retained.batch.published_ms());
    }
}
