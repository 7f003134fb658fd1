//! Tracks the earlier runs of an outbox that a subscription must read before it delivers a later run. No I/O.
//!
//! Each run publishes its own stream, and names the last message of the run before it (its *predecessor*).
//! The publisher's clock may be slow, so the age of the earlier run is also estimated from the timestamp of
//! the batch that names it.

use std::collections::HashMap;

use peerchannel_wire::{LoggedBatch, Sequence, StreamId};

use super::placement;
use super::positions::Positions;
use super::survey::Survey;

/// Maximum number of earlier outbox runs that a subscription waits for at once. A single request to an
/// archive can name them all.
const AWAITED_MAX: usize = 1024;

/// The current time by this node's wall clock and monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    /// The wall clock in ms since 1970. It may have stepped since the subscription's start was recorded.
    pub(super) wall_ms: u64,
    /// The age of the subscription, by the monotonic clock.
    pub(super) age_ms: u64,
}

impl Now {
    /// Returns the time in ms since a subscription began. A cursor may have been created by an earlier run of
    /// the program, so the wall clock is consulted too if `has_cursor` is set.
    pub(super) fn since(self, began_ms: u64, has_cursor: bool) -> u64 {
        self.age_ms.max(if has_cursor { self.wall_ms.saturating_sub(began_ms) } else { 0 })
    }
}

#[derive(Debug, Default)]
pub(super) struct Predecessors {
    /// The streams of the earlier outbox runs that must be read first. Each value is the time at which the
    /// subscription began according to that stream's publisher, in ms since 1970.
    awaited: HashMap<StreamId, u64>,
    /// The stream positions that the cursor dropped at its last checkpoint, and those obtained from archives
    /// since.
    ///
    /// An archive may still list a later run of the same outbox as one of these streams. The position then
    /// shows whether the later run must wait.
    dropped: HashMap<StreamId, Sequence>,
}

impl Predecessors {
    /// Estimates when the subscription began, by the clock of the batch's publisher.
    ///
    /// The estimate assumes that the batch was just published, so it is the batch's publish time minus
    /// `age_ms`. If a later outbox run is waiting for the batch's stream, the result is no earlier than the
    /// estimate already stored for that stream. Without this bound, each run would make the run before it
    /// look recent.
    pub(super) fn start_ms(&self, logged: &LoggedBatch, age_ms: u64) -> u64 {
        let inherited = self.awaited.get(&logged.stream).copied().unwrap_or_default();
        logged.batch.published_ms().saturating_sub(age_ms).max(inherited)
    }

    /// Records that a later outbox run is waiting for `stream`. If the map is full, first evicts the streams
    /// whose position is known, because no archive needs to be asked about them.
    pub(super) fn insert(&mut self, stream: StreamId, start_ms: u64, positions: &Positions) {
        if self.awaited.len() >= AWAITED_MAX {
            self.awaited.retain(|other, _| positions.get(other).is_none());
        }
        if self.awaited.len() >= AWAITED_MAX {
            self.awaited.clear();
        }
        self.awaited.insert(stream, start_ms);
    }

    pub(super) fn note_dropped(&mut self, positions: &[(StreamId, Sequence)]) {
        if !positions.is_empty() {
            self.dropped = positions.iter().cloned().collect();
        }
    }

    /// Uses the archives' watermarks to record how far the subscription has read the earlier outbox runs that
    /// it is waiting for. Only runs without a known position are considered.
    pub(super) fn note_lookups(&mut self, survey: &Survey, positions: &Positions) {
        for stream in self.awaited.keys().filter(|stream| positions.get(stream).is_none()) {
            let covered = survey.streams.get(stream).map(|offers| placement::covered(offers, true));
            self.dropped.extend(covered.map(|read| (stream.clone(), read)));
        }
    }

    /// Returns the position of a stream that was dropped from the cursor, if it is still known.
    pub(super) fn dropped(&self, stream: &StreamId) -> Option<Sequence> {
        self.dropped.get(stream).copied()
    }

    pub(super) fn retain(&mut self, is_open: impl Fn(&StreamId) -> bool) {
        self.awaited.retain(|stream, _| is_open(stream));
    }

    pub(super) fn contains(&self, stream: &StreamId) -> bool {
        self.awaited.contains_key(stream)
    }

    pub(super) fn streams(&self) -> impl Iterator<Item = &StreamId> {
        self.awaited.keys()
    }
}
