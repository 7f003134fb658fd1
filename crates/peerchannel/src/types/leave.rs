//! The outcomes of flushing, and of leaving a mesh.

use peerchannel_wire::Sequence;
use thiserror::Error;

use super::error::{CommitError, Left};

/// The node left, but no custodian took some messages. Members that lack them may never get them.
///
/// [`MeshEvent::Uncommitted`](crate::MeshEvent::Uncommitted) and
/// [`MeshEvent::HandoffFailed`](crate::MeshEvent::HandoffFailed) name the messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Error)]
#[error("no custodian took over {uncommitted} of this node's messages and {not_handed_off} in its custody")]
#[non_exhaustive]
pub struct LeaveError {
    /// The number of this node's messages that were never committed, or only by this node itself, although it had a
    /// neighbor.
    pub uncommitted: u64,
    /// The number of committed messages in this node's custody that no other custodian took.
    pub not_handed_off: u64,
    /// Whether this node's store has all of the uncommitted messages, so that its next run passes them on. Only
    /// [`flush_and_leave`](crate::Mesh::flush_and_leave) sets it.
    pub is_stored: bool,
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

/// The reason why other members may lack some messages after [`Mesh::flush`](crate::Mesh::flush).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum FlushError {
    /// This node is [standalone](crate::Join::standalone), and the neighbors to which it sent this many messages are
    /// gone without acknowledging them.
    #[error(
        "{0} of this node's messages may be lost, because its neighbors are gone without acknowledging them"
    )]
    Unacknowledged(u64),
    /// Messages were dropped, because this node has lost its right to their channel.
    #[error("messages were dropped, because this member has lost its right to publish in their channel")]
    Forbidden,
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
}

impl FlushError {
    /// Returns the stable code of this error, which the command, Python and JavaScript also use.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Unacknowledged(_) => "unanswered",
            Self::Forbidden => "forbidden",
            Self::Left(_) => "left",
        }
    }
}

impl From<CommitError> for FlushError {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::Forbidden => Self::Forbidden,
            CommitError::Left => Self::Left(Left),
        }
    }
}
