//! A subscription's read position in each stream, and the position up to which the current plan reads.

use std::collections::{BTreeMap, BTreeSet};

use peerchannel_wire::{Cursor, Sequence, StreamId};

use crate::checkpoint::{Checkpoint, CursorKey};
use crate::part::Part;

#[derive(Debug)]
pub(crate) struct Positions {
    /// The cursor that the subscription began with. If the subscription is to a pattern, the cursor
    /// identifies its streams only by hashes.
    cursor: Cursor,
    read: BTreeMap<StreamId, Sequence>,
    /// The sequence number up to which the current plan reads each stream. An entry stays even if the sources
    /// that listed those messages are gone.
    ends: BTreeMap<StreamId, Sequence>,
    /// For each stream, the highest sequence number that is proven to exist. A stream has an entry only if a
    /// plan has relied on a neighbor's listing of it, which cannot be verified.
    certain: BTreeMap<StreamId, Sequence>,
}

impl Positions {
    pub(crate) fn new(cursor: Cursor) -> Self {
        Self { cursor, read: BTreeMap::new(), ends: BTreeMap::new(), certain: BTreeMap::new() }
    }

    pub(crate) fn get(&self, stream: &StreamId) -> Option<Sequence> {
        self.read.get(stream).or_else(|| self.cursor.positions.get(&self.key(stream))).copied()
    }

    pub(crate) fn key(&self, stream: &StreamId) -> CursorKey {
        (self.cursor.author(stream.origin, &stream.channel), stream.epoch)
    }

    pub(crate) fn advance(&mut self, stream: &StreamId, through: Sequence) {
        self.read.insert(stream.clone(), through);
    }

    /// Advances a stream's read position to `delivered`, the position that live delivery has reached.
    ///
    /// First rolls back any part of the position that rests only on a neighbor's unverified listing.
    /// Otherwise a neighbor that listed nonexistent messages could make catch-up overlook later holes.
    pub(crate) fn follow(&mut self, stream: &StreamId, delivered: Sequence) {
        let position = self.get(stream).unwrap_or_default();
        self.advance(
            stream,
            self.certain(stream).map_or(position, |certain| position.min(certain)).max(delivered),
        );
    }

    /// Records that a message exists, as proven by its signature or an archive's listing.
    pub(crate) fn prove(&mut self, stream: &StreamId, sequence: Sequence) {
        if let Some(certain) = self.certain.get_mut(stream) {
            *certain = sequence.max(*certain);
        }
    }

    /// Marks further progress in a stream as unverified, because it rests only on a neighbor's listing.
    pub(crate) fn distrust(&mut self, stream: &StreamId) {
        let before = self.get(stream).unwrap_or_default();
        self.certain.entry(stream.clone()).or_insert(before);
    }

    pub(crate) fn certain(&self, stream: &StreamId) -> Option<Sequence> {
        self.certain.get(stream).copied()
    }

    /// Records the sequence number up to which the new plan, `parts`, reads each stream. Discards those of
    /// the previous plan.
    pub(crate) fn set_ends(&mut self, parts: &[Part]) {
        self.ends = parts.iter().map(|part| (part.stream.clone(), part.end)).collect();
    }

    /// Returns the sequence number up to which the current plan reads a stream, or `None` if nothing is left
    /// to read.
    pub(crate) fn end(&self, stream: &StreamId) -> Option<Sequence> {
        self.ends.get(stream).copied().filter(|end| self.get(stream) < Some(*end))
    }

    /// Returns each stream of the last plan that is not fully read, with its position and planned end.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = (&StreamId, Sequence, Sequence)> {
        let streams = self.ends.iter().filter_map(|(stream, end)| Some((stream, self.get(stream)?, *end)));
        streams.filter(|(_, read, end)| read < end)
    }

    /// Drops the same positions that a checkpoint drops from the subscription's cursor.
    pub(crate) fn apply(&mut self, checkpoint: &Checkpoint) {
        if checkpoint.covered.is_empty() && checkpoint.purge.is_none() {
            return;
        }
        let cursor = &self.cursor;
        let key = |stream: &StreamId| (cursor.author(stream.origin, &stream.channel), stream.epoch);
        let dropped: BTreeSet<_> = self
            .read
            .extract_if(.., |stream, read| checkpoint.drops(&key(stream), *read))
            .map(|(stream, _)| stream)
            .collect();
        self.certain.retain(|stream, _| !dropped.contains(stream));
        self.ends.retain(|stream, _| !dropped.contains(stream));
        self.cursor.positions.retain(|key, read| !Cursor::is_stream(key) || !checkpoint.drops(key, *read));
    }

    /// Drops the positions recorded since the subscription began. Keeps those of streams in which planned
    /// messages remain to be read.
    pub(crate) fn drop_finished(&mut self) {
        self.read = self.unfinished().map(|(stream, read, _)| (stream.clone(), read)).collect();
        self.certain.retain(|stream, _| self.read.contains_key(stream));
        self.ends.retain(|stream, _| self.read.contains_key(stream));
    }

    /// Returns the number of streams with a known position. This is an estimate: the number recorded since
    /// the subscription began, or the number in its initial cursor if that is larger.
    pub(crate) fn len(&self) -> usize {
        self.read.len().max(self.cursor.positions.len())
    }

    pub(crate) const fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    pub(crate) const fn cursor_mut(&mut self) -> &mut Cursor {
        &mut self.cursor
    }
}
