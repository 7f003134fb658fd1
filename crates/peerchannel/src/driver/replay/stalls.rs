//! Counts how many consecutive passes over the archives' pages have left each stream unfinished. No I/O.

use std::collections::{HashMap, HashSet};

use peerchannel_wire::StreamId;

/// Maximum number of passes that a stream waits for its predecessor to turn up at a source.
const PASSES_MAX: u32 = 3;

/// One count for each unfinished stream, so that a stalled stream does not shorten the wait of another.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    passes: HashMap<StreamId, u32>,
}

impl Stalls {
    /// Increments the count of each unfinished stream, and removes all other counts.
    pub(super) fn count_pass<'a>(&mut self, unfinished: impl Iterator<Item = &'a StreamId>) {
        let next = |stream| self.passes.get(stream).map_or(1, |passes| passes.saturating_add(1));
        self.passes = unfinished.map(|stream| (stream.clone(), next(stream))).collect();
    }

    /// Returns the streams that have been unfinished for `PASSES_MAX` passes.
    pub(super) fn overdue(&self) -> HashSet<StreamId> {
        self.passes
            .iter()
            .filter(|(_, passes)| **passes >= PASSES_MAX)
            .map(|(stream, _)| stream.clone())
            .collect()
    }
}
