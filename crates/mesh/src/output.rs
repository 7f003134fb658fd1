//! Everything a node wants done: orders, in the imperative, and what it tells its owner.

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

/// An order to the driver. `Node::poll_output` hands them out in the order they arose.
#[derive(Debug)]
pub enum Output {
    /// Reach a node and be admitted; answer with `LinkOpened` or `DialFailed`.
    Dial {
        /// To be named in the answer.
        dial: DialId,
        /// Whom, and where.
        candidate: Candidate,
    },
    /// Send a small packet without meaning there, which whoever is there ignores: this node's router then
    /// lets in what comes from there (docs/protocol.md section 5.11).
    Knock(SocketAddr),
    /// Open the link's data lanes and accept the peer's. Comes before this node's Welcome, or after the
    /// peer's.
    Establish {
        /// The link.
        link: LinkId,
        /// What its streams and datagrams begin with.
        number: LinkNumber,
    },
    /// Send a control frame.
    Control {
        /// On this link.
        link: LinkId,
        /// The frame.
        frame: ControlFrame,
    },
    /// Send a data frame: a volatile message as a datagram, a bulk batch on the bulk lane,
    /// everything else on the interactive lane.
    Data {
        /// On this link.
        link: LinkId,
        /// The frame.
        frame: DataFrame,
    },
    /// End the link in good order: what is queued is still sent, the data lanes are finished,
    /// then the farewell goes out.
    Finish {
        /// The link.
        link: LinkId,
        /// The last frame.
        farewell: Farewell,
    },
    /// End the link at once.
    Close {
        /// The link.
        link: LinkId,
        /// Why, for the peer.
        cause: CloseCause,
    },
    /// Ask the resolvers; answer with `Resolved`.
    Resolve,
    /// Sign with the node's identity; answer with `Signed`.
    Sign {
        /// To be named in the answer.
        job: JobId,
        /// What to sign.
        transcript: Transcript,
    },
    /// Check a signature; answer with `Verified`.
    Verify {
        /// To be named in the answer.
        job: JobId,
        /// Whose signature it should be.
        signer: NodeId,
        /// What it should cover.
        transcript: Transcript,
        /// The signature.
        signature: Signature,
    },
    /// In a mesh with certificates: check the signature of a member record, and whether its
    /// certificate makes its node a member of that name; answer with `Verified`, or `Unwelcome`.
    VerifyMember {
        /// To be named in the answer.
        job: JobId,
        /// The record.
        record: MemberRecord,
    },
    /// Hand a message to the application.
    Deliver(Delivery),
    /// Begin a subscription with what `Node::history` was asked for.
    History {
        /// The number that `Node::history` returned.
        token: u64,
        /// What it begins with.
        past: Past,
    },
    /// Tell the application.
    Event(Event),
}

/// Why a link is ended at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CloseCause {
    /// Everything was said on it.
    Done,
    /// There is no room for it, or the node is leaving.
    Unwanted,
    /// The peer broke the protocol before the link was up.
    Violation,
    /// The peer did not do in time what the protocol asks for.
    TooLate,
}

/// The last frame of a link that ends in good order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Farewell {
    /// The link was up.
    Disconnect(Disconnect),
    /// The link was never up.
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

/// By which way a message came.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryLane {
    /// In order, exactly once or reported as a gap.
    Reliable,
    /// Hop-limited.
    Local {
        /// Links it could still have travelled.
        hops_left: u32,
    },
    /// Best effort, only the latest value of a key.
    Volatile,
}

/// A message for the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// Origin, epoch and channel.
    pub stream: StreamId,
    /// Its number in the stream (of its own lane). Zero for an own message that the
    /// propagation filter kept on this node.
    pub sequence: Sequence,
    /// By which way it came.
    pub lane: DeliveryLane,
    /// Links travelled; 0 for own messages.
    pub hops: u32,
    /// The origin's wall clock in ms since 1970: advisory.
    pub published_ms: u64,
    /// The key it was published with; empty: none.
    pub key: Bytes,
    /// The body.
    pub payload: Bytes,
    /// Published by this node (echo).
    pub own: bool,
}

/// What a subscription begins with: history, in the order of (publish time, origin, sequence) and
/// never against that of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Past {
    /// The messages, and what is missing between them.
    pub items: Vec<PastItem>,
    /// Where the subscription stands before the first of them: for a [`Reader`](crate::Reader).
    pub read: Cursor,
}

/// An item of history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PastItem {
    /// A message.
    Message(Delivery),
    /// Messages that nobody near retains.
    Gap {
        /// The stream.
        stream: StreamId,
        /// The first missing.
        first: Sequence,
        /// The last missing.
        last: Sequence,
        /// Why.
        reason: GapReason,
        /// Only a neighbor's list says that they exist. The application is told, its
        /// [`Reader`](crate::Reader) is not: a lie would move the cursor past what is still to come.
        hearsay: bool,
    },
}

/// Why messages of a stream will never be delivered here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GapReason {
    /// Every neighbor that had them has dropped them from its retention.
    Gone,
    /// Propagation filters of all neighbors bar serving them.
    Filtered,
    /// Nobody served them within the repair limit.
    TimedOut,
    /// It is larger than what this node holds back at most (`Config::hold_back_bytes`): it is
    /// configured for smaller messages than their origin.
    TooLarge,
    /// They are more than a subscription may begin with: of those that came after its cursor, or of
    /// the latest values, these are the oldest.
    TooMuch,
}

/// Why a member is no longer there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberLoss {
    /// It said goodbye.
    Left,
    /// It stopped answering.
    Failed,
    /// Its certificate is not accepted any more.
    Expelled,
}

/// Why a neighbor is no longer one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NeighborLoss {
    /// It said goodbye, for this reason.
    Disconnected(DisconnectReason),
    /// This node said goodbye, for this reason.
    Dropped(DisconnectReason),
    /// The link broke.
    Lost(LinkLoss),
}

/// Why a direct message did not arrive for certain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DirectError {
    /// No such member is known.
    #[error("no member with this id is known: it may have left, or its record has not arrived yet")]
    UnknownMember,
    /// This node takes a break and has no links.
    #[error("this node is suspended: resume it first")]
    Suspended,
    /// The member takes a break and has no links.
    #[error("the member is suspended and unreachable until it resumes")]
    MemberSuspended,
    /// This node has banned the member.
    #[error("this node has banned the member: unban it first")]
    Banned,
    /// The member left the mesh.
    #[error("the member has left the mesh")]
    MemberLeft,
    /// The member stopped answering everybody.
    #[error("the member has failed and is unreachable until it is back")]
    MemberFailed,
    /// The member cannot be reached.
    #[error("the member could not be reached at any of its addresses")]
    Unreachable,
    /// The link broke before the member's node acknowledged; it may have arrived.
    #[error("the link broke before the member acknowledged the message; it may have arrived")]
    Lost,
    /// Over the limit.
    #[error("the message has {size} bytes, the limit for a direct message is {limit}")]
    TooLarge {
        /// Its size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// Too many direct messages wait for an acknowledgement.
    #[error("{0} direct messages are unacknowledged, which is the limit: try again later")]
    TooMany(usize),
    /// The node is leaving the mesh.
    #[error("the node is leaving the mesh")]
    Leaving,
}

/// What a node tells its owner. Nothing needs an answer.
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
    /// A neighbor is one no longer.
    NeighborDown {
        /// The node.
        node: NodeId,
        /// Why.
        loss: NeighborLoss,
    },
    /// A node takes part: it joined, with a new epoch, or is back though it was called failed. The
    /// latter is told 10 s after that at the earliest, as it may have said its last words only.
    ///
    /// Above `members_max` it is told of the sample only, and not of members that the sample
    /// drops or takes in because the mesh grew or shrank: `Node::members` tells who is in it. For
    /// five minutes after it widened, those that join in what it added are not told either.
    MemberUp {
        /// The node.
        node: NodeId,
        /// The name it shows.
        name: MemberName,
        /// Its join.
        epoch: Epoch,
    },
    /// A member says something new of itself: its name, its addresses, its metadata, or that it
    /// suspends or resumes. `Node::members` tells what.
    MemberChanged {
        /// The node.
        node: NodeId,
        /// The name it shows now.
        name: MemberName,
    },
    /// The node was told of the members that its first neighbor knows: what `Node::members`
    /// tells from here on is up to date. Once in a join.
    MembersKnown {
        /// How many members the mesh has, this node included.
        members: usize,
        /// Whether each of them is in the table; if not, the number is an estimate.
        complete: bool,
    },
    /// A member is gone: it left or failed. That a sample dropped it is not told; and that one
    /// left which a sample took in is told, although its coming was not.
    MemberDown {
        /// The node.
        node: NodeId,
        /// The name it showed.
        name: MemberName,
        /// Why.
        loss: MemberLoss,
    },
    /// A dial was refused or failed for a reason a person should know.
    DialFailed {
        /// The node, where known.
        node: Option<NodeId>,
        /// Where it was tried.
        address: Option<SocketAddr>,
        /// Why.
        failure: DialFailure,
    },
    /// A node that was dialed is in the mesh but would not be a neighbor.
    ConnectRefused {
        /// The node.
        node: NodeId,
        /// Its remote address.
        address: SocketAddr,
        /// Why.
        reason: RefuseReason,
    },
    /// Messages of a stream will never be delivered here: exactly these.
    Gap {
        /// The stream.
        stream: StreamId,
        /// The first missing.
        first: Sequence,
        /// The last missing.
        last: Sequence,
        /// Why.
        reason: GapReason,
    },
    /// Own messages of a channel are committed up to a sequence: a custodian has them.
    Committed {
        /// The channel.
        channel: ChannelName,
        /// The last committed one.
        through: Sequence,
    },
    /// Answers [`Node::count_members_with`](crate::Node::count_members_with): everybody has the
    /// message, or the time for the answer is over.
    Reached {
        /// The question's.
        token: u64,
        /// Members that have the message, this node not counted.
        members: usize,
        /// Members that should, this node not counted: those that were there at the question, and
        /// are still. An estimate if not all are known.
        of: usize,
    },
    /// This node has left, and no custodian acknowledged these of its messages: they are lost unless
    /// somebody received them without saying so.
    Uncommitted {
        /// The channel.
        channel: ChannelName,
        /// The first of them.
        first: Sequence,
        /// The last of them.
        last: Sequence,
    },
    /// After `PublishError::Busy`: it is worth trying again.
    PublishReady,
    /// A direct message.
    Direct {
        /// The member that sent it.
        from: NodeId,
        /// The message.
        payload: Bytes,
    },
    /// A direct message of this node arrived, or not.
    DirectDone {
        /// The number that `Node::send_direct` returned.
        token: u64,
        /// Whether the member's node acknowledged it.
        result: Result<(), DirectError>,
    },
    /// A neighbor, or a node that wanted to become one, broke the protocol: the link is closed.
    Misbehaved {
        /// The node.
        node: NodeId,
        /// What it did.
        what: &'static str,
    },
    /// A ticket's grant admits nobody any more: admission is to be told.
    GrantRevoked(Revocation),
    /// Something could not be kept because a limit was reached; counted in the statistics.
    Overloaded(&'static str),
    /// The node has left: all links are closed.
    Left,
    /// This node has left without finding another custodian for these messages. A member that lacks
    /// them may never get them.
    HandoffFailed(StreamRange),
    /// Messages may be missing that no [`Gap`](Self::Gap) names.
    Incomplete {
        /// The channel; `None` if it may be any.
        channel: Option<ChannelName>,
        /// Why.
        reason: IncompleteReason,
    },
    /// The [`Output::History`] that follows may lack more than its gaps name.
    HistoryIncomplete {
        /// The number that `Node::history` returned.
        token: u64,
        /// Why.
        reason: IncompleteReason,
    },
    /// The mesh remembers a join of this identity that is not older than this one. The driver
    /// should store an epoch above `known` and pass it to [`Node::rejoin`](crate::Node::rejoin).
    /// Otherwise the node keeps its epoch, and members may refuse it.
    EpochStale {
        /// The epoch that the mesh remembers.
        known: Epoch,
    },
    /// Another running process uses this node's identity. Repeated at most once a minute.
    IdentityConflict {
        /// The epoch of the other process.
        epoch: Epoch,
        /// The addresses it advertises.
        addresses: Vec<SocketAddr>,
        /// Whether this node stays offline until the other one ends.
        displaced: bool,
    },
}

/// How long a volatile message is worth forwarding if the application does not say: a guess,
/// several times what a message takes around the world.
pub const VOLATILE_LIFETIME: Duration = Duration::from_secs(1);
