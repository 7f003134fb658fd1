//! Cursor updates that take effect once all preceding items have been read.

use std::collections::{BTreeMap, BTreeSet};

use peerchannel_mesh::Reader;
use peerchannel_wire::{Coverage, Epoch, NodeId, Sequence};

/// The key of a stream in a cursor.
pub(crate) type CursorKey = (NodeId, Epoch);

/// An update of a subscription's cursor.
#[derive(Debug, Default)]
pub struct Checkpoint {
    /// The cursor's new archive watermarks, and its new start time in ms since 1970.
    pub(crate) coverage: Option<(Coverage, u64)>,
    /// Stream positions to add to the cursor. They are needed because live delivery may repeat messages of
    /// these streams.
    pub(crate) named: Vec<(CursorKey, Sequence)>,
    /// The stream positions that the new watermarks make redundant. The cursor drops each of these streams,
    /// unless the application has since read past the position given here.
    pub(crate) covered: BTreeMap<CursorKey, Sequence>,
    pub(crate) purge: Option<Purge>,
}

/// A request to remove old streams from a cursor if no source has their messages anymore.
#[derive(Debug)]
pub(crate) struct Purge {
    pub(crate) available: BTreeSet<CursorKey>,
    /// Only streams with an epoch before this time are removed.
    pub(crate) before_ms: u64,
}

impl Checkpoint {
    /// Updates the cursor of `reader`, which has read all items that precede this checkpoint.
    pub fn apply(&self, reader: &mut Reader) {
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

    /// Returns whether this checkpoint makes an earlier one unnecessary, because that only updates the archives'
    /// watermarks.
    #[must_use]
    pub fn replaces(&self, earlier: &Self) -> bool {
        self.coverage.is_some()
            && earlier.named.is_empty()
            && earlier.covered.is_empty()
            && earlier.purge.is_none()
    }
}
