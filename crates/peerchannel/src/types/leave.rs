//! The outcome of leaving a mesh.

use peerchannel_wire::Sequence;
use thiserror::Error;

/// The node left, but no custodian took some messages. Members that lack them may never get them.
///
/// [`MeshEvent::Uncommitted`](crate::MeshEvent::Uncommitted) and
/// [`MeshEvent::HandoffFailed`](crate::MeshEvent::HandoffFailed) name the messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Error)]
#[error("no custodian took over {uncommitted} of this node's messages and {not_handed_off} in its custody")]
#[non_exhaustive]
pub struct LeaveError {
    /// The number of this node's messages that were never committed.
    pub uncommitted: u64,
    /// The number of committed messages in this node's custody that no other custodian took.
    pub not_handed_off: u64,
}

impl LeaveError {
    pub(crate) const fn add_uncommitted(&mut self, first: Sequence, last: Sequence) {
        self.uncommitted = self.uncommitted.saturating_add(last.get() - first.get() + 1);
    }

    pub(crate) const fn add_unplaced(&mut self, first: Sequence, last: Sequence) {
        self.not_handed_off = self.not_handed_off.saturating_add(last.get() - first.get() + 1);
    }

    pub(crate) fn into_result(self) -> Result<(), Self> {
        if self == Self::default() { Ok(()) } else { Err(self) }
    }
}
