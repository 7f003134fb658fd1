//! Detection of streams that make no progress while a replay pages through the archives' stream listings. A
//! stream is stalled in a read pass if that pass leaves some of its planned messages unread.

use std::collections::{BTreeMap, BTreeSet};

use peerchannel_wire::StreamId;

/// Maximum number of read passes for which a stream waits for a source to list its predecessor, the
/// publisher's last message before a restart.
const PASSES_MAX: u32 = 3;

/// The number of passes for which each stream has been stalled. Streams are counted separately, so that one
/// stalled stream does not shorten the wait of another.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    passes: BTreeMap<StreamId, u32>,
}

impl Stalls {
    /// Records a read pass. Increments the count of each stream in `unfinished`, which still has planned
    /// messages to read, and removes all other counts.
    pub(crate) fn count_pass<'a>(&mut self, unfinished: impl Iterator<Item = &'a StreamId>) {
        let next = |stream| self.passes.get(stream).map_or(1, |passes| passes.saturating_add(1));
        self.passes = unfinished.map(|stream| (stream.clone(), next(stream))).collect();
    }

    /// Returns the streams that have been stalled for at least `PASSES_MAX` consecutive passes.
    pub(crate) fn overdue(&self) -> BTreeSet<StreamId> {
        self.passes
            .iter()
            .filter(|(_, passes)| **passes >= PASSES_MAX)
            .map(|(stream, _)| stream.clone())
            .collect()
    }
}
