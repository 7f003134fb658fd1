//! Bookkeeping for this node's pending dials, including the purpose of each dial.

use std::net::SocketAddr;

use peerchannel_wire::{LinkKind, NodeId};

use super::Context;
use crate::input::DialId;

/// The purpose of a dial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DialPurpose {
    /// Adds a neighbor.
    Neighbor,
    /// Opens a link for direct messages.
    Direct,
    /// Adds a neighbor in order to heal a partition.
    Heal,
    /// Checks whether a member is alive.
    Liveness,
}

/// A dial whose result the driver has not reported yet.
#[derive(Debug)]
pub(crate) struct Dial {
    /// The passive view entry that is being dialed, if the dial came from one.
    pub(crate) candidate: Option<CandidateKey>,
    pub(crate) node: Option<NodeId>,
    /// The kind of link requested.
    pub(crate) kind: LinkKind,
    pub(crate) purpose: DialPurpose,
}

/// The key that identifies a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CandidateKey {
    Node(NodeId),
    /// An address whose node id is not known in advance.
    Place(SocketAddr),
}

impl Context {
    /// Registers a dial and returns its id.
    pub(crate) fn add_dial(&mut self, dial: Dial) -> DialId {
        let id = DialId(self.next_dial);
        self.next_dial += 1;
        self.dials.insert(id, dial);
        id
    }
}
