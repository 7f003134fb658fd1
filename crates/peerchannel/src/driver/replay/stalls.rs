//! Counts, for each stream, the consecutive read passes that ended with planned messages still unread. Used
//! while a replay pages through the archives' stream listings. No I/O.

use std::collections::{HashMap, HashSet};

use peerchannel_wire::StreamId;

/// Maximum number of read passes for which a stream waits until a source lists the previous run of its
/// outbox.
const PASSES_MAX: u32 = 3;

/// The number of passes for which each stream has been stalled. Streams are counted separately, so that one
/// stalled stream does not shorten the wait of another.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    passes: HashMap<StreamId, u32>,
}

impl Stalls {
    /// Records a read pass. Increments the count of each stream in `unfinished`, which still has planned
    /// messages to read, and removes all other counts.
    pub(super) fn count_pass<'a>(&mut self, unfinished: impl Iterator<Item = &'a StreamId>) {
        let next = |stream| self.passes.get(stream).map_or(1, |passes| passes.saturating_add(1));
        self.passes = unfinished.map(|stream| (stream.clone(), next(stream))).collect();
    }

    /// Returns the streams that have been stalled for at least `PASSES_MAX` consecutive passes.
    pub(super) fn overdue(&self) -> HashSet<StreamId> {
        self.passes
            .iter()
            .filter(|(_, passes)| **passes >= PASSES_MAX)
            .map(|(stream, _)| stream.clone())
            .collect()
    }
}
