//! Cursor updates that take effect once all preceding items have been read.

use std::collections::{HashMap, HashSet};

use peerchannel_mesh::Reader;
use peerchannel_wire::{Coverage, Epoch, NodeId, Sequence};

/// The key of a stream in a cursor.
pub(crate) type CursorKey = (NodeId, Epoch);

#[derive(Debug, Default)]
pub(crate) struct Checkpoint {
    /// The new coverage and the cursor's new timestamp in ms.
    pub(crate) coverage: Option<(Coverage, u64)>,
    /// Positions that the cursor must list explicitly, because live delivery may repeat their messages.
    pub(crate) named: Vec<(CursorKey, Sequence)>,
    /// Streams that the coverage accounts for. They leave the cursor unless they were read past this
    /// position.
    pub(crate) covered: HashMap<CursorKey, Sequence>,
    pub(crate) purge: Option<Purge>,
}

/// A request to remove old streams that no source has any more from the cursor.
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

    /// Whether a later checkpoint makes this one unnecessary.
    pub(super) fn is_replaceable(&self) -> bool {
        self.named.is_empty() && self.covered.is_empty() && self.purge.is_none()
    }
}
