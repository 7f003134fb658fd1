//! The conditions of a mesh that handles and background tasks can wait for. The driver publishes them.

use tokio::sync::watch;

use crate::types::{LeaveError, Left};

/// The conditions that handles can wait for.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Readiness {
    /// Whether this node has a neighbor.
    pub(crate) online: bool,
    /// Whether the first neighbor has sent its member table.
    pub(crate) members_known: bool,
    /// The messages that no custodian had taken when this node left.
    pub(crate) left_behind: LeaveError,
    /// The number of this node's own among them that a flush would have waited for.
    pub(crate) unflushed: u64,
}

/// Counters of events that can make live delivery miss messages. After such an event, an archive may have
/// messages that this node lacks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Disruptions {
    /// Number of times this node came online.
    pub(crate) connects: u64,
    /// Number of events other than coming online that may have made this node miss messages: an archive
    /// appeared or changed, this node was paused, or it lost track of a stream.
    pub(crate) others: u64,
}

/// The receiving ends of the driver's watch channels. They close when the node has left.
pub(crate) struct Watches {
    readiness: watch::Receiver<Readiness>,
    peers: watch::Receiver<()>,
    members: watch::Receiver<()>,
    disruptions: watch::Receiver<Disruptions>,
}

impl Watches {
    pub(crate) const fn new(
        readiness: watch::Receiver<Readiness>,
        peers: watch::Receiver<()>,
        members: watch::Receiver<()>,
        disruptions: watch::Receiver<Disruptions>,
    ) -> Self {
        Self { readiness, peers, members, disruptions }
    }

    /// Waits until a condition holds. Cancel safe.
    pub(crate) async fn wait_for(&self, holds: impl Fn(&Readiness) -> bool) -> Result<(), Left> {
        self.readiness().wait_for(holds).await.map(drop).map_err(|_| Left)
    }

    pub(crate) fn current(&self) -> Readiness {
        *self.readiness.borrow()
    }

    pub(crate) fn readiness(&self) -> watch::Receiver<Readiness> {
        self.readiness.clone()
    }

    /// Returns a receiver that is notified when a neighbor connects, an inviter appears, or an archive appears, changes
    /// or disappears.
    pub(crate) fn peers(&self) -> watch::Receiver<()> {
        self.peers.clone()
    }

    /// Returns a receiver that is notified when any member appears, changes or disappears.
    pub(crate) fn members(&self) -> watch::Receiver<()> {
        self.members.clone()
    }

    pub(crate) const fn disruptions(&self) -> &watch::Receiver<Disruptions> {
        &self.disruptions
    }
}
