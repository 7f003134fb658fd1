//! The inputs that a driver passes to a node. Each input reports something that has already happened.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_wire::{AdmissionRefusal, ControlFrame, DataFrame, Features, LinkNumber, NodeId, Signature};

/// Identifies a link. The driver assigns it, and never reuses it during a node's lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// Identifies a dial attempt. The core assigns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DialId(pub(crate) u64);

/// Identifies a signing or verification job. The core assigns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId(pub(crate) u64);

/// A node to dial: its addresses, and its id if known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The expected node id. `None` accepts any node.
    pub node: Option<NodeId>,
    /// The addresses to dial, best first.
    pub addresses: Vec<SocketAddr>,
}

/// The details of a newly opened link. Both ends have already proved the mesh's credential on its control
/// stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkOpened {
    /// The id of the new link.
    pub link: LinkId,
    /// The authenticated node at the other end.
    pub peer: NodeId,
    /// The dial that opened the link, if this node opened it.
    pub dial: Option<DialId>,
    /// The remote socket address.
    pub address: SocketAddr,
    /// The link number, which prefixes this link's QUIC streams and datagrams to identify them on the
    /// connection.
    pub number: LinkNumber,
    /// The connection's current round-trip time.
    pub rtt: Duration,
    /// The features that both ends offered at admission.
    pub features: Features,
}

/// A lane of a link, each with its own send queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Control frames.
    Control,
    /// Messages of ordinary size: the interactive lane.
    Data,
    /// The bulk lane, which carries large messages and history. A full queue on this lane does not slow down
    /// publishers.
    Bulk,
}

/// The reason why a dial failed. Text fields are human-readable.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum DialFailure {
    /// The address did not answer, or not in time.
    Unreachable(String),
    /// A different node answered than the one that was dialed.
    WrongNode(NodeId),
    /// The dial reached this node itself.
    Oneself,
    /// One of the two ends refused admission.
    Refused {
        /// The reason for the refusal.
        reason: AdmissionRefusal,
        /// The retry delay that the peer requested.
        retry_after: Option<Duration>,
    },
    /// This node rejected the peer's certificate.
    Unacceptable {
        /// The reason for the rejection.
        reason: AdmissionRefusal,
    },
}

/// The reason why a link ended without a Disconnect.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum LinkLoss {
    /// The idle timeout expired, or the peer did not acknowledge the link's last frame in time.
    TimedOut,
    /// The peer reset the connection. This means that the peer has restarted and lost its connection state.
    Reset,
    /// The peer closed the stream or the connection.
    ClosedByPeer(String),
    /// Received bytes were not valid frames.
    BadFrame(String),
    /// This node closed the link.
    ClosedLocally,
}

/// An event that the driver reports to the core, one per call of `Node::handle`.
#[derive(Debug)]
pub enum Input {
    /// A link was opened, and both ends passed admission on its control stream.
    LinkOpened(LinkOpened),
    /// A dial failed.
    DialFailed {
        /// The dial that failed.
        dial: DialId,
        /// The last address that the driver tried. The node includes it when it reports the failure to the
        /// application.
        address: Option<SocketAddr>,
        /// The reason for the failure.
        failure: DialFailure,
    },
    /// The peer's address changed through NAT rebinding or a network change, and the QUIC connection
    /// migrated.
    Moved {
        /// The link.
        link: LinkId,
        /// The peer's new address.
        address: SocketAddr,
    },
    /// A control frame arrived.
    Control {
        /// The link on which the frame arrived.
        link: LinkId,
        /// The frame.
        frame: ControlFrame,
    },
    /// A data frame or datagram arrived.
    Data {
        /// The link on which the frame arrived.
        link: LinkId,
        /// The frame.
        frame: DataFrame,
    },
    /// The peer finished its sending side of one of the link's data lanes.
    LaneFinished {
        /// The link of the lane.
        link: LinkId,
    },
    /// A send queue is more than half full. The driver may refuse further frames.
    QueueHigh {
        /// The link of the queue.
        link: LinkId,
        /// The lane of the queue.
        lane: Lane,
    },
    /// A frame was refused and dropped because its queue is full.
    QueueFull {
        /// The link of the queue.
        link: LinkId,
        /// The lane of the queue.
        lane: Lane,
    },
    /// A send queue that was reported as high or full is now less than a quarter full.
    QueueDrained {
        /// The link of the queue.
        link: LinkId,
        /// The lane of the queue.
        lane: Lane,
    },
    /// A link has closed. No further input refers to it.
    LinkClosed {
        /// The link.
        link: LinkId,
        /// The reason why the link closed.
        loss: LinkLoss,
    },
    /// A requested signature is ready.
    Signed {
        /// The signing job.
        job: JobId,
        /// The signature.
        signature: Signature,
    },
    /// A requested verification has finished.
    Verified {
        /// The verification job.
        job: JobId,
        /// Whether the signature is valid.
        valid: bool,
    },
    /// The result of a member record verification: the signature is valid, but the certificate does not admit
    /// the member to the mesh. This is not a protocol violation by the peer that forwarded the record.
    Unwelcome {
        /// The verification job.
        job: JobId,
    },
    /// A member's certificate is no longer accepted.
    Expelled {
        /// The member.
        node: NodeId,
    },
    /// The mesh's password was changed, and a linked node did not prove that it knows the new one.
    PasswordOutdated {
        /// The node.
        node: NodeId,
    },
    /// The resolvers returned these candidates, possibly none.
    Resolved(Vec<Candidate>),
    /// The addresses at which this node can be dialed have changed.
    AddressesChanged(Vec<SocketAddr>),
    /// The node was paused, because the machine slept or the process was stopped. Neighbors may have dropped
    /// it, and its addresses may have changed.
    Resumed {
        /// The driver's estimate of the length of the pause.
        paused: Duration,
    },
    /// Network interfaces or routes changed. Links may be dead, and other nodes may have become reachable.
    NetworkChanged,
    /// The deadline from `Node::poll_timeout` has expired. Spurious timeouts are harmless.
    Timeout,
}
