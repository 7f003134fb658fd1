//! Cursor updates that take effect once all preceding items have been read.

use std::collections::{HashMap, HashSet};

use peerchannel_mesh::Reader;
use peerchannel_wire::{Coverage, Epoch, NodeId, Sequence};

/// The key of a stream in a cursor.
pub(crate) type CursorKey = (NodeId, Epoch);

#[derive(Debug, Default)]
pub(crate) struct Checkpoint {
    /// The cursor's new archive watermarks, and its new start time in ms since 1970.
    pub(crate) coverage: Option<(Coverage, u64)>,
    /// Positions that the cursor must list explicitly, because live delivery may repeat their messages.
    pub(crate) named: Vec<(CursorKey, Sequence)>,
    /// The stream positions that the new watermarks make redundant. The cursor drops each of these streams,
    /// unless the application has since read past the position given here.
    pub(crate) covered: HashMap<CursorKey, Sequence>,
    pub(crate) purge: Option<Purge>,
}

/// A request to drop from a cursor the old streams that are no longer available anywhere.
#[derive(Debug)]
pub(crate) struct Purge {
    pub(crate) available: HashSet<CursorKey>,
    /// Only streams with an epoch before this time are removed.
    pub(crate) before_ms: u64,
}

impl Checkpoint {
    pub(crate) fn apply(&self, reader: &mut Reader) {
        for ((author, epoch), position) in &self.named {
            reader.read(*author, *epoch, *position, epoch.get());
        }
        if let Some((coverage, since_ms)) = &self.coverage {
            reader.set_coverage(coverage, *since_ms);
        }
        if !self.covered.is_empty() || self.purge.is_some() {
            reader.forget(|key, position| self.drops(key, position));
        }
    }

    pub(crate) fn drops(&self, key: &CursorKey, position: Sequence) -> bool {
        let is_purged = |purge: &Purge| key.1.get() < purge.before_ms && !purge.available.contains(key);
        self.covered.get(key).is_some_and(|covered| position <= *covered)
            || self.purge.as_ref().is_some_and(is_purged)
    }

    /// Returns whether this checkpoint only updates watermarks, so that a later one can replace it.
    pub(super) fn is_replaceable(&self) -> bool {
        self.named.is_empty() && self.covered.is_empty() && self.purge.is_none()
    }
}
