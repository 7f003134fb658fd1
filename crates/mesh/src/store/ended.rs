//! The order in which the store forgets the runs that have ended, so that its size follows the load and not the number of
//! publishers that have ever joined.

use std::collections::BTreeSet;

use peerchannel_wire::{Epoch, NodeId};

/// A bounded set of runs, each of which is one epoch of one publisher.
#[derive(Debug)]
pub(super) struct EndedRuns {
    /// By the time at which they ended, in ms since 1970.
    runs: BTreeSet<(u64, NodeId, Epoch)>,
    limit: usize,
}

impl EndedRuns {
    pub(super) const fn new(limit: usize) -> Self {
        Self { runs: BTreeSet::new(), limit }
    }

    /// Adds a run, and returns the oldest one if there are now too many.
    pub(super) fn insert(&mut self, origin: NodeId, epoch: Epoch, ended_ms: u64) -> Option<(NodeId, Epoch)> {
        self.runs.insert((ended_ms, origin, epoch));
        if self.runs.len() <= self.limit {
            return None;
        }
        self.runs.pop_first().map(|(_, origin, epoch)| (origin, epoch))
    }
}
