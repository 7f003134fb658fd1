//! Epoch notices, which notify a node that its identity has also joined the mesh from another process
//! (docs/protocol.md section 3.12).

use bytes::Bytes;

use crate::error::DecodeError;
use crate::generated as proto;
use crate::id::{Epoch, NodeId};
use crate::member::MemberRecord;

/// Whether the process that joined a mesh with a given identity and epoch is still running, according to the
/// sender of an [`EpochNotice`]. The state is not signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum JoinState {
    /// The node has left or failed in this epoch, or the sender knows the epoch only from its messages.
    Ended,
    /// The sender's member table lists the node as alive in this epoch, but it may have crashed unnoticed.
    Listed,
    /// The node has just performed a handshake in this epoch.
    Running,
}

/// A notice to a node that another process has joined the mesh with the same identity. It gives the epoch of
/// that other join, and whether the other process is still running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EpochNotice {
    node: NodeId,
    epoch: Epoch,
    state: JoinState,
    // Invariant: of this node and epoch; present unless the join has ended.
    record: Option<MemberRecord>,
}

impl EpochNotice {
    /// Creates an epoch notice from the member record that the node signed in that epoch.
    #[must_use]
    pub fn signed(record: MemberRecord, state: JoinState) -> Self {
        Self { node: record.facts().node, epoch: record.facts().epoch, state, record: Some(record) }
    }

    /// Creates an epoch notice without a member record. Use it if the node has left or failed in that epoch
    /// and its record has expired.
    #[must_use]
    pub const fn unsigned(node: NodeId, epoch: Epoch) -> Self {
        Self { node, epoch, state: JoinState::Ended, record: None }
    }

    /// Returns the node id.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the epoch of the join.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the state of the join according to the sender.
    #[must_use]
    pub const fn state(&self) -> JoinState {
        self.state
    }

    /// Returns the member record that the node signed in this epoch, if the notice has one. The receiver must
    /// verify its signature.
    #[must_use]
    pub const fn record(&self) -> Option<&MemberRecord> {
        self.record.as_ref()
    }

    pub(crate) fn to_proto(&self) -> proto::EpochNotice {
        let state = match self.state {
            JoinState::Ended => proto::JoinState::Ended,
            JoinState::Listed => proto::JoinState::Listed,
            JoinState::Running => proto::JoinState::Running,
        };
        proto::EpochNotice {
            node: Bytes::copy_from_slice(self.node.as_bytes()),
            epoch: self.epoch.get(),
            state: state.into(),
            record: self.record.as_ref().map(MemberRecord::to_proto),
        }
    }

    pub(crate) fn from_proto(message: &proto::EpochNotice) -> Result<Self, DecodeError> {
        let (node, epoch) = (NodeId::decode("node", &message.node)?, Epoch::decode(message.epoch)?);
        let state = match proto::JoinState::try_from(message.state) {
            Ok(proto::JoinState::Ended) if message.record.is_none() => {
                return Ok(Self::unsigned(node, epoch));
            }
            Ok(proto::JoinState::Ended) => JoinState::Ended,
            Ok(proto::JoinState::Listed) => JoinState::Listed,
            Ok(proto::JoinState::Running) => JoinState::Running,
            _ => return Err(DecodeError::Invalid { field: "state", why: "unknown" }),
        };
        let notice = Self::signed(MemberRecord::from_field(message.record.as_ref())?, state);
        if (notice.node, notice.epoch) != (node, epoch) {
            return Err(DecodeError::Invalid { field: "record", why: "of another node or epoch" });
        }
        Ok(notice)
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::{MemberFacts, MemberName, Signature};

    #[test]
    fn notice_that_contradicts_its_record_is_rejected() {
        let facts =
            MemberFacts::new(NodeId::from_bytes([1; 32]), Epoch::new(5).unwrap(), 0, MemberName::default());
        let record = facts.unsigned_with_instance(NonZeroU32::new(9)).sign(Signature::from_bytes([0; 64]));
        let valid = EpochNotice::signed(record, JoinState::Running).to_proto();
        assert_eq!(EpochNotice::from_proto(&valid).unwrap().record().unwrap().instance(), NonZeroU32::new(9));
        for invalid in [
            proto::EpochNotice { epoch: 6, ..valid.clone() },
            proto::EpochNotice { node: vec![2; 32].into(), ..valid.clone() },
            proto::EpochNotice { state: 0, ..valid.clone() },
            proto::EpochNotice { record: None, ..valid },
        ] {
            assert!(EpochNotice::from_proto(&invalid).is_err(), "{invalid:?}");
        }
    }
}
