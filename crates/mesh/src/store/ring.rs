//! The retained batches of one stream, in sequence order.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use peerchannel_wire::Sequence;

use super::Retained;
use super::deferred::Validity;

/// A batch in a [`Ring`].
#[derive(Debug)]
pub(super) struct Entry {
    /// The batch's position in the store's insertion order, as the bytes that were stored before it.
    pub(super) age: u64,
    pub(super) retained: Retained,
    pub(super) validity: Validity,
}

/// The batches of one stream.
#[derive(Debug, Default)]
pub(super) struct Ring {
    /// Keyed by the first sequence number of the batch.
    entries: BTreeMap<Sequence, Entry>,
    /// The number of messages in all batches.
    messages: u64,
    /// The publish time of the last batch. Cached, because a history request ranks all streams by it.
    newest_ms: u64,
    /// The position in the store's insertion order at which eviction last skipped this stream, or 0.
    spared_at: u64,
}

impl Ring {
    pub(super) fn insert(&mut self, entry: Entry) {
        self.messages += entry.retained.batch.count() as u64;
        if let Some(replaced) = self.entries.insert(entry.retained.batch.first(), entry) {
            self.messages -= replaced.retained.batch.count() as u64;
        }
        self.update_newest();
    }

    pub(super) fn remove(&mut self, first: Sequence) -> Option<Retained> {
        let entry = self.entries.remove(&first)?;
        self.messages -= entry.retained.batch.count() as u64;
        self.update_newest();
        Some(entry.retained)
    }

    /// Iterates over the batches whose first sequence number is in `range`.
    pub(super) fn range(&self, range: impl RangeBounds<Sequence>) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries.range(range).map(|(_, entry)| entry)
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries.values()
    }

    /// Returns the batch that holds a message.
    pub(super) fn find(&self, sequence: Sequence) -> Option<&Entry> {
        self.range(..=sequence).next_back().filter(|entry| entry.retained.batch.last() >= sequence)
    }

    /// Returns the first and the last message, if none between them is missing.
    pub(super) fn whole_span(&self) -> Option<(Sequence, Sequence)> {
        let first = self.iter().next()?.retained.batch.first();
        let last = self.iter().next_back()?.retained.batch.last();
        (last.get() - first.previous().get() == self.messages).then_some((first, last))
    }

    /// Returns the position of this stream's first batch in the store's eviction order.
    pub(super) fn first_age(&self) -> Option<u64> {
        self.iter().next().map(|entry| entry.age.max(self.spared_at))
    }

    /// Makes all batches count as if they had been stored at `age`.
    pub(super) const fn spare(&mut self, age: u64) {
        self.spared_at = age;
    }

    pub(super) const fn newest_ms(&self) -> u64 {
        self.newest_ms
    }

    fn update_newest(&mut self) {
        self.newest_ms =
            self.entries.last_key_value().map_or(0, |(_, last)| last.retained.batch.published_ms());
    }
}
