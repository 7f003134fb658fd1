//! The order in which the store forgets the runs that have ended, so that its size follows the load and not the number of
//! publishers that have ever joined.

use std::collections::BTreeSet;

use peerchannel_wire::{Epoch, NodeId};

use crate::time::Time;

/// When a run has ended. The earliest is evicted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    /// This node has only copied the run, which its publisher dates in ms since 1970.
    Copied(u64),
    /// This node has followed the run until this time.
    Followed(Time),
}

/// A bounded set of runs, each of which is one epoch of one publisher.
#[derive(Debug)]
pub(super) struct EndedRuns {
    runs: BTreeSet<(End, NodeId, Epoch)>,
    limit: usize,
}

impl EndedRuns {
    pub(super) const fn new(limit: usize) -> Self {
        Self { runs: BTreeSet::new(), limit }
    }

    /// Adds a run, and returns the oldest one if there are now too many.
    pub(super) fn insert(&mut self, origin: NodeId, epoch: Epoch, end: End) -> Option<(NodeId, Epoch)> {
        self.runs.insert((end, origin, epoch));
        if self.runs.len() <= self.limit {
            return None;
        }
        self.runs.pop_first().map(|(_, origin, epoch)| (origin, epoch))
    }
}
