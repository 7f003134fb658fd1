//! How far a subscription has read each stream that it names, and how far it has to. No I/O.

use std::collections::{HashMap, HashSet};

use peerchannel_wire::{Cursor, Sequence, StreamId};

use super::part::Part;
use crate::dispatch::{Checkpoint, CursorKey};

#[derive(Debug)]
pub(super) struct Positions {
    /// What the subscription began with. The cursor of a pattern has only hashes of its streams.
    cursor: Cursor,
    read: HashMap<StreamId, Sequence>,
    /// The ends that the last plan aimed for. Their sources may be gone since.
    ends: HashMap<StreamId, Sequence>,
    /// Of streams in which only a neighbor's listing supports the end: up to where messages exist for certain.
    certain: HashMap<StreamId, Sequence>,
}

impl Positions {
    pub(super) fn new(cursor: Cursor) -> Self {
        Self { cursor, read: HashMap::new(), ends: HashMap::new(), certain: HashMap::new() }
    }

    pub(super) fn get(&self, stream: &StreamId) -> Option<Sequence> {
        self.read.get(stream).or_else(|| self.cursor.positions.get(&self.key(stream))).copied()
    }

    pub(super) fn key(&self, stream: &StreamId) -> CursorKey {
        (self.cursor.author(stream.origin, &stream.channel), stream.epoch)
    }

    pub(super) fn advance(&mut self, stream: &StreamId, through: Sequence) {
        self.read.insert(stream.clone(), through);
    }

    /// Takes over a position of live delivery. A false listing must not hide later holes.
    pub(super) fn follow(&mut self, stream: &StreamId, delivered: Sequence) {
        let position = self.get(stream).unwrap_or_default();
        self.advance(
            stream,
            self.certain(stream).map_or(position, |certain| position.min(certain)).max(delivered),
        );
    }

    /// A message exists, by its signature or by the word of an archive.
    pub(super) fn prove(&mut self, stream: &StreamId, sequence: Sequence) {
        self.certain.get_mut(stream).into_iter().for_each(|certain| *certain = sequence.max(*certain));
    }

    /// From here on, only a neighbor's listing supports a stream's position.
    pub(super) fn distrust(&mut self, stream: &StreamId) {
        let before = self.get(stream).unwrap_or_default();
        self.certain.entry(stream.clone()).or_insert(before);
    }

    pub(super) fn certain(&self, stream: &StreamId) -> Option<Sequence> {
        self.certain.get(stream).copied()
    }

    /// Replaces the ends with those of a plan.
    pub(super) fn aim_for(&mut self, parts: &[Part]) {
        self.ends = parts.iter().map(|part| (part.stream.clone(), part.end)).collect();
    }

    /// The end of a stream that is not read up to it.
    pub(super) fn end(&self, stream: &StreamId) -> Option<Sequence> {
        self.ends.get(stream).copied().filter(|end| self.get(stream) < Some(*end))
    }

    /// The streams of the last plan that are not read to their end, with their position and that end.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = (&StreamId, Sequence, Sequence)> {
        let streams = self.ends.iter().filter_map(|(stream, end)| Some((stream, self.get(stream)?, *end)));
        streams.filter(|(_, read, end)| read < end)
    }

    /// Drops what a checkpoint drops from the subscription's cursor.
    pub(super) fn apply(&mut self, checkpoint: &Checkpoint) {
        if checkpoint.covered.is_empty() && checkpoint.purge.is_none() {
            return;
        }
        let cursor = &self.cursor;
        let key = |stream: &StreamId| (cursor.author(stream.origin, &stream.channel), stream.epoch);
        let dropped: HashSet<_> = self
            .read
            .extract_if(|stream, read| checkpoint.drops(&key(stream), *read))
            .map(|(stream, _)| stream)
            .collect();
        self.certain.retain(|stream, _| !dropped.contains(stream));
        self.ends.retain(|stream, _| !dropped.contains(stream));
        self.cursor.positions.retain(|key, read| !Cursor::is_stream(key) || !checkpoint.drops(key, *read));
    }

    /// Drops the positions of this run, except those of unfinished streams.
    pub(super) fn forget_finished(&mut self) {
        self.read = self.unfinished().map(|(stream, read, _)| (stream.clone(), read)).collect();
        self.certain.retain(|stream, _| self.read.contains_key(stream));
        self.ends.retain(|stream, _| self.read.contains_key(stream));
    }

    /// How many streams have a position, at most.
    pub(super) fn len(&self) -> usize {
        self.read.len().max(self.cursor.positions.len())
    }

    pub(super) const fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    pub(super) const fn cursor_mut(&mut self) -> &mut Cursor {
        &mut self.cursor
    }
}
