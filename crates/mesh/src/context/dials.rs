//! Pending dials and their purposes.

use std::net::SocketAddr;

use peerchannel_wire::{LinkKind, NodeId};

use super::Context;
use crate::input::DialId;

/// The purpose of a dial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DialPurpose {
    /// To become a neighbor.
    Neighbor,
    /// For a direct message.
    Direct,
    /// To become a neighbor, and so to mend a split.
    Heal,
    /// To see whether it is there.
    Liveness,
}

/// A dial that has not been answered.
#[derive(Debug)]
pub(crate) struct Dial {
    /// The candidate it is for, if it is for one.
    pub(crate) candidate: Option<CandidateKey>,
    pub(crate) node: Option<NodeId>,
    /// Why it was made.
    pub(crate) kind: LinkKind,
    pub(crate) purpose: DialPurpose,
}

/// How a candidate is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CandidateKey {
    Node(NodeId),
    /// A place whose node is not known in advance.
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
