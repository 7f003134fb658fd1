//! Counts the passes of a backlog that each stream has stayed unfinished for. No I/O.

use std::collections::{HashMap, HashSet};

use peerchannel_wire::StreamId;

/// Passes that a stream waits for a predecessor that no source offers.
const PASSES_MAX: u32 = 3;

/// One count for each unfinished stream, so that a stalled stream does not shorten the wait of another.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    passes: HashMap<StreamId, u32>,
}

impl Stalls {
    /// Counts a pass against the streams that it left unfinished, and forgets the others.
    pub(super) fn count_pass<'a>(&mut self, unfinished: impl Iterator<Item = &'a StreamId>) {
        let next = |stream| self.passes.get(stream).map_or(1, |passes| passes.saturating_add(1));
        self.passes = unfinished.map(|stream| (stream.clone(), next(stream))).collect();
    }

    /// The streams that have waited long enough.
    pub(super) fn overdue(&self) -> HashSet<StreamId> {
        self.passes
            .iter()
            .filter(|(_, passes)| **passes >= PASSES_MAX)
            .map(|(stream, _)| stream.clone())
            .collect()
    }
}
