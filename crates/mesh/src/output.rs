//! The outputs of a node: actions for the driver, and events for the application.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{
    ChannelName, ControlFrame, Cursor, DataFrame, Disconnect, DisconnectReason, Epoch, LinkNumber,
    MemberName, MemberRecord, NodeId, Refuse, RefuseReason, Revocation, Sequence, Signature, StreamId,
    StreamRange, Transcript,
};

use crate::incomplete::IncompleteReason;
use crate::input::{Candidate, DialFailure, DialId, JobId, LinkId, LinkLoss};

/// An action for the driver to execute. `Node::poll_output` returns them in the order in which they were
/// produced.
#[derive(Debug)]
pub enum Output {
    /// Dial a node and complete admission. Answer with `LinkOpened` or `DialFailed`.
    Dial {
        /// The id that the driver must include when it reports the dial's result with `LinkOpened` or
        /// `DialFailed`.
        dial: DialId,
        /// The node and addresses to dial.
        candidate: Candidate,
    },
    /// Send a small hole-punching packet to this address. The receiver ignores it, but this node's NAT then
    /// accepts packets from that address (docs/protocol.md section 5.11).
    Knock(SocketAddr),
    /// Open the link's outgoing data lanes, and accept those that the peer opens. The node that accepts a
    /// link outputs this action before it sends Welcome. The node that dialed outputs it after it receives
    /// Welcome.
    Establish {
        /// The link.
        link: LinkId,
        /// The link number, which prefixes the link's QUIC streams and datagrams to identify them on the
        /// connection.
        number: LinkNumber,
    },
    /// Send a control frame.
    Control {
        /// The link to send on.
        link: LinkId,
        /// The frame.
        frame: ControlFrame,
    },
    /// Send a data frame: a volatile message as a datagram, a bulk batch on the bulk lane,
    /// everything else on the interactive lane.
    Data {
        /// The link to send on.
        link: LinkId,
        /// The frame.
        frame: DataFrame,
    },
    /// Close the link gracefully: send the queued frames, finish the data lanes, then send `farewell` as the
    /// last frame.
    Finish {
        /// The link.
        link: LinkId,
        /// The last frame.
        farewell: Farewell,
    },
    /// Close the link immediately.
    Close {
        /// The link.
        link: LinkId,
        /// The reason to send to the peer.
        cause: CloseCause,
    },
    /// Query the resolvers. Answer with `Resolved`.
    Resolve,
    /// Sign with the node's identity; answer with `Signed`.
    Sign {
        /// The id that the driver must return with the signature in `Input::Signed`.
        job: JobId,
        /// The data to sign.
        transcript: Transcript,
    },
    /// Check a signature; answer with `Verified`.
    Verify {
        /// The id that the driver must return with the result in `Input::Verified`.
        job: JobId,
        /// The expected signer.
        signer: NodeId,
        /// The signed data.
        transcript: Transcript,
        /// The signature.
        signature: Signature,
    },
    /// Verify a member record's signature, and that its certificate admits the node under that name. Answer
    /// with `Verified` or `Unwelcome`. Used only in meshes with certificates.
    VerifyMember {
        /// The id that the driver must return with the result in `Input::Verified` or `Input::Unwelcome`.
        job: JobId,
        /// The record.
        record: MemberRecord,
    },
    /// Deliver a message to the application.
    Deliver(Delivery),
    /// Start a subscription with the history that was requested by `Node::history`.
    History {
        /// The request number that `Node::history` returned.
        token: u64,
        /// The requested history.
        past: Past,
    },
    /// Report an event to the application.
    Event(Event),
}

/// The reason for closing a link immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CloseCause {
    /// The link has finished normally.
    Done,
    /// The node is at its link limit, or is leaving.
    Unwanted,
    /// The peer broke the protocol before the link was up.
    Violation,
    /// The peer missed a protocol deadline.
    TooLate,
}

/// The last frame of a link that closes gracefully.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Farewell {
    /// Ends a link that was up.
    Disconnect(Disconnect),
    /// Rejects a link during its handshake.
    Refuse(Refuse),
}

impl From<Farewell> for ControlFrame {
    fn from(farewell: Farewell) -> Self {
        match farewell {
            Farewell::Disconnect(disconnect) => Self::Disconnect(disconnect),
            Farewell::Refuse(refuse) => Self::Refuse(refuse),
        }
    }
}

/// The delivery mode of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryLane {
    /// Reliable delivery: each message is either delivered exactly once and in order, or reported as part of
    /// a gap.
    Reliable,
    /// A best-effort message that travels only a limited number of hops.
    Local {
        /// The number of hops that the message had left when it was delivered.
        hops_left: u32,
    },
    /// A best-effort message for which only the latest value of its key is delivered.
    Volatile,
}

/// A message for the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// The stream of the message: its publisher, epoch and channel.
    pub stream: StreamId,
    /// The message's sequence number in its stream. Each delivery mode (`lane`) has its own numbering. The
    /// number is zero for a message that this node published but its propagation filter did not allow to be
    /// sent.
    pub sequence: Sequence,
    /// The delivery mode.
    pub lane: DeliveryLane,
    /// The number of links traversed; 0 for this node's own messages.
    pub hops: u32,
    /// The publish time by the publisher's wall clock, in ms since 1970. It is advisory only.
    pub published_ms: u64,
    /// The key that the message was published with, or empty if it has none.
    pub key: Bytes,
    /// The body.
    pub payload: Bytes,
    /// Whether this node published the message (local echo).
    pub own: bool,
}

/// The history with which a subscription starts. It is sorted by (publish time, origin, sequence), except
/// that the order within each stream is always preserved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Past {
    /// The messages, and the gaps between them.
    pub items: Vec<PastItem>,
    /// The subscription's read position just before the first history item. A [`Reader`](crate::Reader)
    /// starts from this position.
    pub read: Cursor,
}

/// An item of history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PastItem {
    /// A message.
    Message(Delivery),
    /// A range of messages that no nearby member retains.
    Gap {
        /// The stream.
        stream: StreamId,
        /// The first missing sequence number.
        first: Sequence,
        /// The last missing sequence number.
        last: Sequence,
        /// The reason why the messages are missing.
        reason: GapReason,
        /// Whether the gap is unconfirmed: the only evidence that the missing messages exist is a neighbor's
        /// list of its streams.
        ///
        /// Report such a gap to the application, but do not pass it to the subscription's
        /// [`Reader`](crate::Reader). If the neighbor's list were false, the reader would move its cursor
        /// past sequence numbers that have not been used yet. It would then skip those messages when they are
        /// published.
        hearsay: bool,
    },
}

/// The reason why messages of a stream will never be delivered to this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GapReason {
    /// Every neighbor that had the missing messages has evicted them from its retention.
    Gone,
    /// The propagation filters of all neighbors prevent serving the messages.
    Filtered,
    /// No peer served the messages in time (`Config::repair_limit`).
    TimedOut,
    /// The message is larger than this node's `Config::hold_back_bytes`. Its publisher is configured for
    /// larger messages than this node can accept.
    TooLarge,
    /// The history, or the set of latest values, exceeds the subscription's size limit. The oldest messages
    /// were omitted.
    TooMuch,
}

impl GapReason {
    /// Returns the stable code of this reason, which the command, Python and JavaScript use.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Gone => "gone",
            Self::Filtered => "filtered",
            Self::TimedOut => "timed_out",
            Self::TooLarge => "too_large",
            Self::TooMuch => "too_much",
        }
    }
}

/// The reason why a member is no longer in the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberLoss {
    /// The member left gracefully.
    Left,
    /// The member stopped responding.
    Failed,
    /// The member's certificate is no longer accepted.
    Expelled,
}

/// The reason why a neighbor was lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NeighborLoss {
    /// The neighbor disconnected, with this reason.
    Disconnected(DisconnectReason),
    /// This node disconnected, with this reason.
    Dropped(DisconnectReason),
    /// The link broke.
    Lost(LinkLoss),
}

/// The reason why a direct message was not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DirectError {
    /// No such member is known.
    #[error("no member with this id is known: it may have left, or its record has not arrived yet")]
    UnknownMember,
    /// This node is suspended and has no links.
    #[error("this node is suspended: resume it first")]
    Suspended,
    /// The member is suspended and has no links.
    #[error("the member is suspended and unreachable until it resumes")]
    MemberSuspended,
    /// This node has banned the member.
    #[error("this node has banned the member: unban it first")]
    Banned,
    /// The member left the mesh.
    #[error("the member has left the mesh")]
    MemberLeft,
    /// The member was declared failed.
    #[error("the member has failed and is unreachable until it is back")]
    MemberFailed,
    /// The member cannot be reached.
    #[error("the member could not be reached at any of its addresses")]
    Unreachable,
    /// The link broke before the member acknowledged the message, which may have arrived.
    #[error("the link broke before the member acknowledged the message; it may have arrived")]
    Lost,
    /// The message exceeds the size limit.
    #[error("the message has {size} bytes, the limit for a direct message is {limit}")]
    TooLarge {
        /// The size of the message in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// Too many direct messages are waiting for an acknowledgement.
    #[error("{0} direct messages are unacknowledged, which is the limit: try again later")]
    TooMany(usize),
    /// The node is leaving the mesh.
    #[error("the node is leaving the mesh")]
    Leaving,
}

/// An event that a node reports to the application. Events need no response.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The first neighbor is up.
    Online,
    /// The last neighbor is gone.
    Offline,
    /// A node became a neighbor.
    NeighborUp {
        /// The node.
        node: NodeId,
        /// Its remote address.
        address: SocketAddr,
    },
    /// A node is no longer a neighbor.
    NeighborDown {
        /// The node.
        node: NodeId,
        /// The reason for the loss.
        loss: NeighborLoss,
    },
    /// A member joined with a new epoch, or returned after being declared failed.
    ///
    /// A return is reported no sooner than 10 s after the failure. Within that time, an apparent return could
    /// be caused by an old record that the member signed before it crashed.
    ///
    /// In a mesh larger than `members_max`, this node stores only a sample of the members, and emits this
    /// event only for those. The node resizes the sample as the mesh shrinks or grows. Resizing causes no
    /// events, but `Node::members` lists the current sample. For five minutes after the sample has grown, the
    /// node cannot distinguish new members from newly sampled ones. During that time it reports only joins
    /// that the smaller sample would have included.
    MemberUp {
        /// The node.
        node: NodeId,
        /// The member's display name.
        name: MemberName,
        /// The epoch of the member's join.
        epoch: Epoch,
    },
    /// A member changed its name, addresses or metadata, or it suspended or resumed. `Node::members` returns
    /// the new state.
    MemberChanged {
        /// The node.
        node: NodeId,
        /// The member's current display name.
        name: MemberName,
    },
    /// The node has received the member table from its first neighbor, so `Node::members` is now up to date.
    /// Emitted once per join.
    MembersKnown {
        /// The number of members in the mesh, including this node.
        members: usize,
        /// Whether the table holds every member. If not, `members` is an estimate.
        complete: bool,
    },
    /// A member left or failed.
    ///
    /// In a mesh larger than `members_max`, this node stores only a sample of the members, and members can
    /// enter or exit the sample without an event. So this event may come without an earlier `MemberUp`.
    MemberDown {
        /// The node.
        node: NodeId,
        /// The member's last display name.
        name: MemberName,
        /// The reason for the departure.
        loss: MemberLoss,
    },
    /// A dial was refused or failed for a reason that may need the user's attention.
    DialFailed {
        /// The dialed node, if known.
        node: Option<NodeId>,
        /// The dialed address.
        address: Option<SocketAddr>,
        /// The reason for the failure.
        failure: DialFailure,
    },
    /// A dialed node is in the mesh but refused to become a neighbor.
    ConnectRefused {
        /// The node.
        node: NodeId,
        /// Its remote address.
        address: SocketAddr,
        /// The reason for the refusal.
        reason: RefuseReason,
    },
    /// A range of a stream's messages is lost, and will never be delivered to this node. The range is exact.
    Gap {
        /// The stream.
        stream: StreamId,
        /// The first missing sequence number.
        first: Sequence,
        /// The last missing sequence number.
        last: Sequence,
        /// The reason why the messages are missing.
        reason: GapReason,
    },
    /// This node's messages in a channel are committed up to a sequence number: a custodian has them.
    Committed {
        /// The channel.
        channel: ChannelName,
        /// The last committed sequence number.
        through: Sequence,
    },
    /// The result of a [`Node::count_members_with`](crate::Node::count_members_with) query, which counts the
    /// members that have received a given message. It is emitted when all members have the message, or when
    /// the query times out.
    Reached {
        /// The token that `Node::count_members_with` returned.
        token: u64,
        /// The number of members that have the message, excluding this node.
        members: usize,
        /// The number of members that are expected to receive the message, excluding this node. These are the
        /// members that were in the mesh when the count was requested and still are. The number is an
        /// estimate if this node stores only a sample of the members.
        of: usize,
    },
    /// This node has left the mesh or lost its right to the channel, and no custodian acknowledged this range of the
    /// messages that it published. The messages are lost, unless a peer received them without sending an
    /// acknowledgement.
    Uncommitted {
        /// The channel.
        channel: ChannelName,
        /// The first uncommitted sequence number.
        first: Sequence,
        /// The last uncommitted sequence number.
        last: Sequence,
    },
    /// A publish that failed with `PublishError::Busy` can be retried.
    PublishReady,
    /// A direct message arrived.
    Direct {
        /// The member that sent it.
        from: NodeId,
        /// The message.
        payload: Bytes,
    },
    /// A direct message from this node was acknowledged or has failed.
    DirectDone {
        /// The message number that `Node::send_direct` returned.
        token: u64,
        /// Whether the recipient's node acknowledged the message.
        result: Result<(), DirectError>,
    },
    /// A neighbor or connecting peer violated the protocol, and its link was closed.
    Misbehaved {
        /// The node.
        node: NodeId,
        /// A description of the violation.
        what: &'static str,
    },
    /// A ticket's grant was revoked. The driver must pass the revocation to its admission handshake, so that
    /// the ticket is refused.
    GrantRevoked(Revocation),
    /// A neighbor has sent an expulsion that this node lacks. The driver must verify it, and pass it to
    /// [`Node::add_expulsion`](crate::Node::add_expulsion) if it is valid.
    ExpulsionReceived(Box<peerchannel_wire::Expulsion>),
    /// An internal table or queue reached its limit, and an item was dropped. The string names the resource.
    /// Not every occurrence causes this event, but the node's statistics count them all.
    Overloaded(&'static str),
    /// The node has left: all links are closed.
    Left,
    /// This node has left the mesh without handing this range of messages over to another custodian. A member
    /// that lacks the messages may never receive them.
    HandoffFailed(StreamRange),
    /// Messages may be missing, although no [`Gap`](Self::Gap) reports them.
    Incomplete {
        /// The affected channel, or `None` if any channel may be affected.
        channel: Option<ChannelName>,
        /// The reason why messages may be missing.
        reason: IncompleteReason,
    },
    /// The [`Output::History`] that follows this event may lack messages without reporting them as gaps.
    HistoryIncomplete {
        /// The token that `Node::history` returned.
        token: u64,
        /// The reason why messages may be missing.
        reason: IncompleteReason,
    },
    /// This node's epoch is too low. Other members remember an earlier join with this node's identity, and
    /// that join had the same or a higher epoch.
    ///
    /// The driver should store an epoch above `known` and pass it to [`Node::rejoin`](crate::Node::rejoin).
    /// Otherwise the node keeps its current epoch, and members may refuse its links.
    EpochStale {
        /// The epoch that the mesh remembers.
        known: Epoch,
    },
    /// Another running process uses this node's identity. Repeated at most once a minute.
    IdentityConflict {
        /// The epoch of the other process that uses this node's identity.
        epoch: Epoch,
        /// The addresses that the other process advertises.
        addresses: Vec<SocketAddr>,
        /// Whether this node stays offline until the other process exits.
        displaced: bool,
    },
}

/// Default time for which a volatile message is forwarded (a guess: several times the latency around the
/// world).
pub const VOLATILE_LIFETIME: Duration = Duration::from_secs(1);
