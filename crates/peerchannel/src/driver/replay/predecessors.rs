//! The earlier runs of outboxes that a subscription waits for before it delivers a later one. No I/O.
//!
//! The publisher's clock may be behind, so a run is also dated relative to the batch that names it.

use std::collections::HashMap;

use peerchannel_wire::{LoggedBatch, StreamId};

/// Most predecessors that are awaited at once: one lookup.
const AWAITED_MAX: usize = 1024;

/// The present by both of this node's clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    /// In ms since 1970. It may have stepped since the subscription's start was dated.
    pub(super) wall_ms: u64,
    /// The age of the subscription, by the monotonic clock.
    pub(super) age_ms: u64,
}

impl Now {
    /// How long ago a subscription began. Only the wall clock reaches back to earlier runs with its cursor.
    pub(super) fn since(self, began_ms: u64, has_cursor: bool) -> u64 {
        self.age_ms.max(if has_cursor { self.wall_ms.saturating_sub(began_ms) } else { 0 })
    }
}

/// Each awaited stream, with the start of the subscription by its publisher's clock, in ms since 1970.
#[derive(Debug, Default)]
pub(super) struct Predecessors(HashMap<StreamId, u64>);

impl Predecessors {
    /// When a subscription of this age began, by the clock of a batch's publisher. A batch is taken to be new,
    /// unless it was itself awaited: otherwise each run would make the one before it look recent.
    pub(super) fn start_ms(&self, logged: &LoggedBatch, age_ms: u64) -> u64 {
        let inherited = self.0.get(&logged.stream).copied().unwrap_or_default();
        logged.batch.published_ms().saturating_sub(age_ms).max(inherited)
    }

    /// At the limit, the streams that have a position are forgotten first: they need no lookup.
    pub(super) fn insert(
        &mut self,
        stream: StreamId,
        start_ms: u64,
        has_position: impl Fn(&StreamId) -> bool,
    ) {
        if self.0.len() >= AWAITED_MAX {
            self.0.retain(|other, _| !has_position(other));
        }
        if self.0.len() >= AWAITED_MAX {
            self.0.clear();
        }
        self.0.insert(stream, start_ms);
    }

    pub(super) fn retain(&mut self, is_open: impl Fn(&StreamId) -> bool) {
        self.0.retain(|stream, _| is_open(stream));
    }

    pub(super) fn contains(&self, stream: &StreamId) -> bool {
        self.0.contains_key(stream)
    }

    pub(super) fn streams(&self) -> impl Iterator<Item = &StreamId> {
        self.0.keys()
    }
}
