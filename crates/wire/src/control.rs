//! Frames on a link's control stream, which carry all traffic of the link except broadcast messages.

use bytes::Bytes;
use prost::Message as _;

use crate::address::NodeAddress;
use crate::chunks::{ChunkPull, ChunksLater};
use crate::digest::DigestRange;
use crate::error::{DecodeError, limit};
use crate::frame::{encode_framed, framed_len};
use crate::generated as proto;
use crate::generated::control_frame::Kind;
use crate::grant::Revocation;
use crate::history::{HistoryAnswer, HistoryAsk, HistoryList, HistoryPull};
use crate::id::{Epoch, LinkNumber, NodeId};
use crate::introduction::{Introduce, Introduced};
use crate::limits::{DIRECT_PAYLOAD_MAX, POSITIONS_MAX, REFERRALS_MAX, REVOCATIONS_MAX, TREE_PROBES_MAX};
use crate::member::{Member, MemberRecord};
use crate::member_list;
use crate::neighborhood::{Coordinate, LinkKind, Pong, Shuffle};
use crate::receipt::{Receipt, RollCall};
use crate::roster::{MemberDigest, MemberMark, marks_from_proto, marks_to_proto, nodes_from_proto};
use crate::stream::{
    Position, StreamId, StreamRange, positions_from_proto, positions_to_proto, ranges_from_proto,
    ranges_to_proto, streams_from_proto, streams_to_proto,
};
use crate::tree::{Tree, TreeProbe, trees_from_proto, trees_to_proto};

/// The purpose of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkPurpose {
    /// The link carries broadcasts and counts towards the neighbor limits.
    Neighbor,
    /// The link carries only direct messages and closes when idle.
    Direct,
}

/// A request for a link. It is the opener's first frame after admission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connect {
    /// The sender's epoch.
    pub epoch: Epoch,
    /// The purpose of the link.
    pub purpose: LinkPurpose,
    /// Whether the sender requests a baseline, because this is its first link in this epoch.
    pub joining: bool,
    /// Whether the sender has no neighbors. If so, a receiver that is at its neighbor limit drops one of its
    /// neighbors to accept the sender. This ensures that no node is locked out of the mesh (HyParView section
    /// 4.2, high priority).
    pub urgent: bool,
    /// Why the sender wants this neighbor.
    pub kind: LinkKind,
    /// The sender's network coordinate, if it reports one.
    pub coordinate: Option<Coordinate>,
    /// Whether the sender dials to heal a suspected network partition. If so, the receiver accepts the link
    /// even at its neighbor limit. It makes no such exception if its member table already lists the sender as
    /// alive.
    pub healing: bool,
    /// Whether the sender has had too few neighbors for some time. The receiver then accepts the link even if
    /// it already has `neighbors_high` neighbors, provided that it has capacity left.
    pub lacking: bool,
    /// The sender's own record.
    pub member: MemberRecord,
}

/// The frame that accepts a [`Connect`] request. It establishes the link, whose data lanes may then be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Welcome {
    /// The sender's epoch.
    pub epoch: Epoch,
    /// Whether the sender requests a baseline, because this is its first link in this epoch.
    pub joining: bool,
    /// The sender's own record.
    pub member: MemberRecord,
    /// The number that prefixes every unidirectional stream and datagram of this link.
    pub link_number: LinkNumber,
    /// Other nodes that the receiver may dial to find more neighbors; at most 10.
    pub referrals: Vec<NodeAddress>,
    /// The sender's network coordinate, if it reports one.
    pub coordinate: Option<Coordinate>,
}

/// Why a [`Connect`] was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RefuseReason {
    /// The node has reached its limit of neighbors.
    NodeBusy,
    /// The two nodes already have a link, which is kept.
    DuplicateNeighbor,
    /// Both nodes have the same id: a node dialed itself, or a key was copied.
    DuplicateNodeId,
    /// The refusing node knows a higher epoch of the requesting node than the one in the request.
    StaleEpoch,
    /// The node is leaving.
    LeavingMesh,
}

/// The reason that a link is closed. The receiver of a [`Disconnect`] frame acts on it only after the QUIC
/// streams of the link's data lanes have ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DisconnectReason {
    /// The sender is leaving the mesh.
    LeavingMesh,
    /// The sender has too many neighbors, and the receiver was the least useful.
    NotUsefulNeighbor,
    /// Another link between the two nodes is kept.
    DuplicateNeighbor,
    /// The receiver reads too slowly.
    NodeTooSlow,
    /// The receiver sent something the protocol does not allow.
    ProtocolViolation,
    /// A link for direct messages was idle.
    Idle,
    /// The sender is suspending, and remains a member. Sent only if both ends offered
    /// [`Features::MEMBERSHIP`](crate::Features::MEMBERSHIP).
    Suspended,
    /// The receiver's certificate was revoked or has expired.
    Expelled,
    /// The sender has temporarily banned the receiver. The ban is local to the sender.
    Banned,
    /// The mesh's password was changed, and the receiver did not prove the new one.
    OldPassword,
}

/// The frame that rejects a [`Connect`] request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refuse {
    /// The reason for the refusal.
    pub reason: RefuseReason,
    /// Other nodes that the refused node may dial instead; at most 10.
    pub referrals: Vec<NodeAddress>,
}

/// The frame that closes an established link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disconnect {
    /// The reason for closing the link.
    pub reason: DisconnectReason,
    /// Other nodes that the receiver may dial to replace this link; at most 10.
    pub referrals: Vec<NodeAddress>,
}

/// A frame on the control lane of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlFrame {
    /// Asks to become a neighbor.
    Connect(Connect),
    /// Accepts a `Connect`.
    Welcome(Welcome),
    /// Rejects a `Connect`.
    Refuse(Refuse),
    /// Ends the link.
    Disconnect(Disconnect),
    /// Asks for a [`ControlFrame::Pong`] with the same number.
    Ping(u64),
    /// Answers a [`ControlFrame::Ping`].
    Pong(Pong),
    /// Asks the receiver to check whether a third node, which is suspected to have failed, still answers.
    Probe {
        /// The node to probe.
        node: NodeId,
        /// A number that identifies the probe. The `ProbeResult` echoes it.
        nonce: u64,
        /// Whether the receiver should forward the probe to its other neighbors if it has no link to `node`.
        /// A forwarded probe gets a result only if `node` answers.
        spread: bool,
    },
    /// Answers a [`ControlFrame::Probe`].
    ProbeResult {
        /// The nonce of the probe.
        nonce: u64,
        /// Whether the node answered.
        answers: bool,
    },
    /// The sender's stream positions for a joining receiver, which treats earlier messages as history.
    Baseline {
        /// The positions; at most 256.
        positions: Vec<Position>,
        /// Whether this is the final frame of the baseline.
        last: bool,
    },
    /// The sender's stream positions, which the receiver compares with its own. Each entry covers one range
    /// of stream ids; at most 256 entries.
    Digest(Vec<DigestRange>),
    /// Advertises messages that the sender holds; at most 256 ranges.
    Announce(Vec<StreamRange>),
    /// Requests messages; at most 256 ranges.
    Pull(Vec<StreamRange>),
    /// Reports messages that the sender no longer retains; at most 256 ranges.
    Gone(Vec<StreamRange>),
    /// Lists pulled messages that the sender's propagation filter forbids it to serve. The receiver must pull
    /// them from another neighbor. At most 256 ranges.
    NotFromMe(Vec<StreamRange>),
    /// Acknowledges the messages of each listed stream up to the given position; at most 256 positions.
    Ack(Vec<Position>),
    /// Reports that the sender's queue to the receiver is full, or has drained.
    Congestion {
        /// Whether the queue is full.
        congested: bool,
    },
    /// Member records with their status; at most 256.
    Members(Vec<Member>),
    /// A summary of the sender's member table, which the receiver compares with its own table.
    MemberDigest(MemberDigest),
    /// Requests the member records of the given nodes; at most 256.
    MemberPull(Vec<NodeId>),
    /// Asks each listed member to prove that it is alive. The sender has received a report that the member
    /// failed, but believes that report to be false. At most 256 entries.
    MemberDoubt(Vec<MemberMark>),
    /// A message to the receiver alone; at most 32 KiB.
    Direct {
        /// A number that identifies the message. The `DirectAck` echoes it.
        nonce: u64,
        /// The message.
        payload: Bytes,
    },
    /// Acknowledges receipt of a direct message.
    DirectAck {
        /// The nonce of the message.
        nonce: u64,
    },
    /// Advertises a sample of nodes. Requires [`Features::NEIGHBORHOOD`](crate::Features::NEIGHBORHOOD).
    Shuffle(Shuffle),
    /// Probes that build broadcast trees; at most 64. Requires [`Features::TREES`](crate::Features::TREES).
    TreeProbes(Vec<TreeProbe>),
    /// Asks the receiver to push the messages of the given trees; at most 256. Requires `Features::TREES`.
    Graft(Vec<Tree>),
    /// Asks the receiver to stop pushing the messages of the given broadcast trees over this link; at most
    /// 256 trees. Requires `Features::TREES`.
    Cut(Vec<Tree>),
    /// Asks which messages of a channel the receiver retains. All history frames require
    /// [`Features::HISTORY`](crate::Features::HISTORY).
    HistoryAsk(HistoryAsk),
    /// Answers a `HistoryAsk` with the retained ranges.
    HistoryList(HistoryList),
    /// Requests ranges from a `HistoryList`.
    HistoryPull(HistoryPull),
    /// Answers a `HistoryPull` by listing the requested ranges that the sender will not send.
    HistoryAnswer(HistoryAnswer),
    /// Requests receipts for an origin's messages from all members. Requests and receipts require
    /// [`Features::RECEIPTS`](crate::Features::RECEIPTS).
    RollCall(RollCall),
    /// Answers a [`ControlFrame::RollCall`].
    Receipt(Receipt),
    /// Requests chunks of a large message. Requires
    /// [`Features::LARGE_MESSAGES`](crate::Features::LARGE_MESSAGES).
    ChunkPull(ChunkPull),
    /// Reports that the requested chunks are delayed. Requires `Features::LARGE_MESSAGES`.
    ChunksLater(ChunksLater),
    /// Lists streams that neither the sender of this frame nor any node downstream of it needs. For these
    /// streams, the receiver then sends only its positions, not the messages. At most 256 streams. Requires
    /// [`Features::INTEREST`](crate::Features::INTEREST).
    Unwanted(Vec<StreamId>),
    /// Asks the receiver to resume sending the messages of streams that an earlier `Unwanted` frame listed;
    /// at most 256 streams. Requires `Features::INTEREST`.
    Wanted(Vec<StreamId>),
    /// Revoked grants; at most 256. Requires [`Features::GRANTS`](crate::Features::GRANTS).
    Revocations(Vec<Revocation>),
    /// Requests help with connecting to a member that the requesting node cannot dial. Requests and answers
    /// require [`Features::INTRODUCTIONS`](crate::Features::INTRODUCTIONS).
    Introduce(Introduce),
    /// Answers a [`ControlFrame::Introduce`].
    Introduced(Introduced),
}

/// The protobuf tag that starts an encoded `Welcome` frame: field 2 of `ControlFrame`, length-delimited.
const WELCOME_TAG: u8 = 2 << 3 | 2;

/// The protobuf tag that starts an encoded `Disconnect` frame: field 4 of `ControlFrame`, length-delimited.
const DISCONNECT_TAG: u8 = 4 << 3 | 2;

impl ControlFrame {
    /// Encodes the frame with its length prefix.
    ///
    /// Referrals beyond the 10th are dropped. Any other oversized list, or a frame above
    /// [`CONTROL_FRAME_MAX`](crate::limits::CONTROL_FRAME_MAX), is encoded as it is and rejected by the
    /// receiver, so callers must split long lists over several frames.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        if let Self::Members(members) = self {
            return member_list::encode(members);
        }
        encode_framed(&proto::ControlFrame { kind: Some(self.to_kind()) })
    }

    /// Returns the length that [`encode`](Self::encode) would produce, without encoding. For network
    /// simulation.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        if let Self::Members(members) = self {
            return member_list::encoded_len(members);
        }
        framed_len(proto::ControlFrame { kind: Some(self.to_kind()) }.encoded_len())
    }

    /// Decodes a frame from its body, without the length prefix. Payloads share the memory of `body`.
    ///
    /// # Errors
    /// [`DecodeError`] if it is not a valid control frame, or its kind is unknown.
    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let kind = proto::ControlFrame::decode(body)?.kind.ok_or(DecodeError::Missing("control frame"))?;
        Self::from_kind(kind)
    }

    /// Returns whether a control frame's body is a [`Welcome`], without decoding it. A link's data lanes may
    /// open only after that frame.
    #[must_use]
    pub fn is_welcome(body: &[u8]) -> bool {
        body.first() == Some(&WELCOME_TAG)
    }

    /// Returns whether a control frame's body is a [`Disconnect`], without decoding it. The receiver needs to
    /// know, because it handles that frame only after the link's data lanes have ended.
    #[must_use]
    pub fn is_disconnect(body: &[u8]) -> bool {
        body.first() == Some(&DISCONNECT_TAG)
    }

    fn to_kind(&self) -> Kind {
        match self {
            Self::Connect(c) => Kind::Connect(proto::Connect {
                epoch: c.epoch.get(),
                purpose: purpose_to_proto(c.purpose).into(),
                joining: c.joining,
                member: Some(c.member.to_proto()),
                urgent: c.urgent,
                kind: c.kind.to_proto().into(),
                coordinate: c.coordinate.map(Coordinate::to_proto),
                healing: c.healing,
                lacking: c.lacking,
            }),
            Self::Welcome(w) => Kind::Welcome(proto::Welcome {
                epoch: w.epoch.get(),
                joining: w.joining,
                member: Some(w.member.to_proto()),
                link_number: w.link_number.0,
                referrals: referrals_to_proto(&w.referrals),
                coordinate: w.coordinate.map(Coordinate::to_proto),
            }),
            Self::Refuse(r) => Kind::Refuse(proto::Refuse {
                reason: refuse_to_proto(r.reason).into(),
                referrals: referrals_to_proto(&r.referrals),
            }),
            Self::Disconnect(d) => Kind::Disconnect(proto::Disconnect {
                reason: disconnect_to_proto(d.reason).into(),
                referrals: referrals_to_proto(&d.referrals),
            }),
            Self::Ping(nonce) => Kind::Ping(proto::Ping { nonce: *nonce }),
            Self::Pong(pong) => Kind::Pong(pong.to_proto()),
            Self::Probe { node, nonce, spread } => Kind::Probe(proto::Probe {
                node: Bytes::copy_from_slice(node.as_bytes()),
                nonce: *nonce,
                spread: *spread,
            }),
            Self::ProbeResult { nonce, answers } => {
                Kind::ProbeResult(proto::ProbeResult { nonce: *nonce, answers: *answers })
            }
            Self::Baseline { positions, last } => {
                Kind::Baseline(proto::Baseline { positions: positions_to_proto(positions), last: *last })
            }
            Self::Digest(ranges) => {
                Kind::Digest(proto::Digest { ranges: ranges.iter().map(DigestRange::to_proto).collect() })
            }
            Self::Announce(ranges) => Kind::Announce(proto::Announce { ranges: ranges_to_proto(ranges) }),
            Self::Pull(ranges) => Kind::Pull(proto::Pull { ranges: ranges_to_proto(ranges) }),
            Self::Gone(ranges) => Kind::Gone(proto::Gone { ranges: ranges_to_proto(ranges) }),
            Self::NotFromMe(ranges) => Kind::NotFromMe(proto::NotFromMe { ranges: ranges_to_proto(ranges) }),
            Self::Ack(positions) => Kind::Ack(proto::Ack { positions: positions_to_proto(positions) }),
            Self::Congestion { congested } => Kind::Congestion(proto::Congestion { congested: *congested }),
            Self::Members(members) => {
                Kind::Members(proto::Members { members: members.iter().map(Member::to_proto).collect() })
            }
            Self::MemberDigest(digest) => Kind::MemberDigest(digest.to_proto()),
            Self::MemberPull(nodes) => Kind::MemberPull(proto::MemberPull {
                nodes: nodes.iter().map(|node| Bytes::copy_from_slice(node.as_bytes())).collect(),
            }),
            Self::MemberDoubt(marks) => {
                Kind::MemberDoubt(proto::MemberDoubt { marks: marks_to_proto(marks) })
            }
            Self::Direct { nonce, payload } => {
                Kind::Direct(proto::Direct { nonce: *nonce, payload: payload.clone() })
            }
            Self::DirectAck { nonce } => Kind::DirectAck(proto::DirectAck { nonce: *nonce }),
            Self::Shuffle(shuffle) => Kind::Shuffle(shuffle.to_proto()),
            Self::TreeProbes(probes) => Kind::TreeProbes(proto::TreeProbes {
                probes: probes.iter().map(|probe| probe.to_proto()).collect(),
            }),
            Self::Graft(trees) => Kind::Graft(proto::Graft { trees: trees_to_proto(trees) }),
            Self::Cut(trees) => Kind::Cut(proto::Cut { trees: trees_to_proto(trees) }),
            Self::HistoryAsk(ask) => Kind::HistoryAsk(ask.to_proto()),
            Self::HistoryList(list) => Kind::HistoryList(list.to_proto()),
            Self::HistoryPull(pull) => Kind::HistoryPull(pull.to_proto()),
            Self::HistoryAnswer(answer) => Kind::HistoryAnswer(answer.to_proto()),
            Self::RollCall(call) => Kind::RollCall(call.to_proto()),
            Self::Receipt(receipt) => Kind::Receipt(receipt.to_proto()),
            Self::ChunkPull(pull) => Kind::ChunkPull(pull.to_proto()),
            Self::ChunksLater(later) => Kind::ChunksLater(later.to_proto()),
            Self::Unwanted(streams) => Kind::Unwanted(proto::Unwanted { streams: streams_to_proto(streams) }),
            Self::Wanted(streams) => Kind::Wanted(proto::Wanted { streams: streams_to_proto(streams) }),
            Self::Revocations(revocations) => Kind::Revocations(proto::Revocations {
                revocations: revocations.iter().map(|revocation| revocation.to_proto()).collect(),
            }),
            Self::Introduce(question) => Kind::Introduce(question.to_proto()),
            Self::Introduced(answer) => Kind::Introduced(answer.to_proto()),
        }
    }

    fn from_kind(kind: Kind) -> Result<Self, DecodeError> {
        Ok(match kind {
            Kind::Connect(c) => Self::Connect(Connect {
                epoch: Epoch::decode(c.epoch)?,
                purpose: purpose_from_proto(c.purpose)?,
                joining: c.joining,
                urgent: c.urgent,
                kind: LinkKind::from_proto(c.kind),
                coordinate: Coordinate::from_field(c.coordinate)?,
                healing: c.healing,
                lacking: c.lacking,
                member: MemberRecord::from_field(c.member.as_ref())?,
            }),
            Kind::Welcome(w) => Self::Welcome(Welcome {
                epoch: Epoch::decode(w.epoch)?,
                joining: w.joining,
                member: MemberRecord::from_field(w.member.as_ref())?,
                link_number: LinkNumber(w.link_number),
                referrals: referrals_from_proto(&w.referrals)?,
                coordinate: Coordinate::from_field(w.coordinate)?,
            }),
            Kind::Refuse(r) => Self::Refuse(Refuse {
                reason: refuse_from_proto(r.reason)?,
                referrals: referrals_from_proto(&r.referrals)?,
            }),
            Kind::Disconnect(d) => Self::Disconnect(Disconnect {
                reason: disconnect_from_proto(d.reason)?,
                referrals: referrals_from_proto(&d.referrals)?,
            }),
            Kind::Ping(p) => Self::Ping(p.nonce),
            Kind::Pong(p) => Self::Pong(Pong::from_proto(p)?),
            Kind::Probe(p) => {
                Self::Probe { node: NodeId::decode("node", &p.node)?, nonce: p.nonce, spread: p.spread }
            }
            Kind::ProbeResult(p) => Self::ProbeResult { nonce: p.nonce, answers: p.answers },
            Kind::Baseline(b) => {
                Self::Baseline { positions: positions_from_proto(&b.positions)?, last: b.last }
            }
            Kind::Digest(d) => {
                limit("digest", d.ranges.len(), POSITIONS_MAX)?;
                let ranges: Result<Vec<_>, _> = d.ranges.iter().map(DigestRange::from_proto).collect();
                Self::Digest(ranges?)
            }
            Kind::Announce(a) => Self::Announce(ranges_from_proto(&a.ranges)?),
            Kind::Pull(p) => Self::Pull(ranges_from_proto(&p.ranges)?),
            Kind::Gone(g) => Self::Gone(ranges_from_proto(&g.ranges)?),
            Kind::NotFromMe(n) => Self::NotFromMe(ranges_from_proto(&n.ranges)?),
            Kind::Ack(a) => Self::Ack(positions_from_proto(&a.positions)?),
            Kind::Congestion(c) => Self::Congestion { congested: c.congested },
            Kind::Members(m) => {
                limit("members", m.members.len(), POSITIONS_MAX)?;
                let members: Result<Vec<_>, _> =
                    m.members.iter().filter_map(|member| Member::from_proto(member).transpose()).collect();
                Self::Members(members?)
            }
            Kind::MemberDigest(d) => Self::MemberDigest(MemberDigest::from_proto(&d)?),
            Kind::MemberPull(p) => Self::MemberPull(nodes_from_proto(&p.nodes)?),
            Kind::MemberDoubt(d) => Self::MemberDoubt(marks_from_proto(&d.marks)?),
            Kind::Direct(d) => {
                limit("payload", d.payload.len(), DIRECT_PAYLOAD_MAX)?;
                Self::Direct { nonce: d.nonce, payload: d.payload }
            }
            Kind::DirectAck(d) => Self::DirectAck { nonce: d.nonce },
            Kind::Shuffle(s) => Self::Shuffle(Shuffle::from_proto(&s)?),
            Kind::TreeProbes(p) => {
                limit("tree probes", p.probes.len(), TREE_PROBES_MAX)?;
                let probes: Result<Vec<_>, _> = p.probes.iter().map(TreeProbe::from_proto).collect();
                Self::TreeProbes(probes?)
            }
            Kind::Graft(g) => Self::Graft(trees_from_proto(&g.trees)?),
            Kind::Cut(p) => Self::Cut(trees_from_proto(&p.trees)?),
            Kind::HistoryAsk(h) => Self::HistoryAsk(HistoryAsk::from_proto(&h)?),
            Kind::HistoryList(h) => Self::HistoryList(HistoryList::from_proto(&h)?),
            Kind::HistoryPull(h) => Self::HistoryPull(HistoryPull::from_proto(&h)?),
            Kind::HistoryAnswer(h) => Self::HistoryAnswer(HistoryAnswer::from_proto(&h)?),
            Kind::RollCall(c) => Self::RollCall(RollCall::from_proto(&c)?),
            Kind::Receipt(r) => Self::Receipt(Receipt::from_proto(r)?),
            Kind::ChunkPull(p) => Self::ChunkPull(ChunkPull::from_proto(&p)?),
            Kind::ChunksLater(l) => Self::ChunksLater(ChunksLater::from_proto(&l)?),
            Kind::Unwanted(u) => Self::Unwanted(streams_from_proto(&u.streams)?),
            Kind::Wanted(w) => Self::Wanted(streams_from_proto(&w.streams)?),
            Kind::Revocations(r) => {
                limit("revocations", r.revocations.len(), REVOCATIONS_MAX)?;
                let revocations: Result<Vec<_>, _> =
                    r.revocations.iter().map(Revocation::from_proto).collect();
                Self::Revocations(revocations?)
            }
            Kind::Introduce(i) => Self::Introduce(Introduce::from_proto(&i)?),
            Kind::Introduced(i) => Self::Introduced(Introduced::from_proto(&i)?),
        })
    }
}

fn referrals_to_proto(referrals: &[NodeAddress]) -> Vec<proto::NodeAddress> {
    referrals.iter().take(REFERRALS_MAX).map(NodeAddress::to_proto).collect()
}

fn referrals_from_proto(messages: &[proto::NodeAddress]) -> Result<Vec<NodeAddress>, DecodeError> {
    limit("referrals", messages.len(), REFERRALS_MAX)?;
    messages.iter().map(NodeAddress::from_proto).collect()
}

fn purpose_to_proto(purpose: LinkPurpose) -> proto::LinkPurpose {
    match purpose {
        LinkPurpose::Neighbor => proto::LinkPurpose::Neighbor,
        LinkPurpose::Direct => proto::LinkPurpose::Direct,
    }
}

fn purpose_from_proto(purpose: i32) -> Result<LinkPurpose, DecodeError> {
    match proto::LinkPurpose::try_from(purpose) {
        Ok(proto::LinkPurpose::Neighbor) => Ok(LinkPurpose::Neighbor),
        Ok(proto::LinkPurpose::Direct) => Ok(LinkPurpose::Direct),
        Ok(proto::LinkPurpose::Unspecified) | Err(_) => {
            Err(DecodeError::Invalid { field: "purpose", why: "unknown" })
        }
    }
}

fn refuse_to_proto(reason: RefuseReason) -> proto::RefuseReason {
    match reason {
        RefuseReason::NodeBusy => proto::RefuseReason::NodeBusy,
        RefuseReason::DuplicateNeighbor => proto::RefuseReason::DuplicateNeighbor,
        RefuseReason::DuplicateNodeId => proto::RefuseReason::DuplicateNodeId,
        RefuseReason::StaleEpoch => proto::RefuseReason::StaleEpoch,
        RefuseReason::LeavingMesh => proto::RefuseReason::LeavingMesh,
    }
}

fn refuse_from_proto(reason: i32) -> Result<RefuseReason, DecodeError> {
    match proto::RefuseReason::try_from(reason) {
        Ok(proto::RefuseReason::NodeBusy) => Ok(RefuseReason::NodeBusy),
        Ok(proto::RefuseReason::DuplicateNeighbor) => Ok(RefuseReason::DuplicateNeighbor),
        Ok(proto::RefuseReason::DuplicateNodeId) => Ok(RefuseReason::DuplicateNodeId),
        Ok(proto::RefuseReason::StaleEpoch) => Ok(RefuseReason::StaleEpoch),
        Ok(proto::RefuseReason::LeavingMesh) => Ok(RefuseReason::LeavingMesh),
        Ok(proto::RefuseReason::Unspecified) | Err(_) => {
            Err(DecodeError::Invalid { field: "refuse reason", why: "unknown" })
        }
    }
}

fn disconnect_to_proto(reason: DisconnectReason) -> proto::DisconnectReason {
    match reason {
        DisconnectReason::LeavingMesh => proto::DisconnectReason::LeavingMesh,
        DisconnectReason::NotUsefulNeighbor => proto::DisconnectReason::NotUsefulNeighbor,
        DisconnectReason::DuplicateNeighbor => proto::DisconnectReason::DuplicateNeighbor,
        DisconnectReason::NodeTooSlow => proto::DisconnectReason::NodeTooSlow,
        DisconnectReason::ProtocolViolation => proto::DisconnectReason::ProtocolViolation,
        DisconnectReason::Idle => proto::DisconnectReason::Idle,
        DisconnectReason::Suspended => proto::DisconnectReason::Suspended,
        DisconnectReason::Expelled => proto::DisconnectReason::Expelled,
        DisconnectReason::Banned => proto::DisconnectReason::Banned,
        DisconnectReason::OldPassword => proto::DisconnectReason::OldPassword,
    }
}

fn disconnect_from_proto(reason: i32) -> Result<DisconnectReason, DecodeError> {
    match proto::DisconnectReason::try_from(reason) {
        Ok(proto::DisconnectReason::LeavingMesh) => Ok(DisconnectReason::LeavingMesh),
        Ok(proto::DisconnectReason::NotUsefulNeighbor) => Ok(DisconnectReason::NotUsefulNeighbor),
        Ok(proto::DisconnectReason::DuplicateNeighbor) => Ok(DisconnectReason::DuplicateNeighbor),
        Ok(proto::DisconnectReason::NodeTooSlow) => Ok(DisconnectReason::NodeTooSlow),
        Ok(proto::DisconnectReason::ProtocolViolation) => Ok(DisconnectReason::ProtocolViolation),
        Ok(proto::DisconnectReason::Idle) => Ok(DisconnectReason::Idle),
        Ok(proto::DisconnectReason::Suspended) => Ok(DisconnectReason::Suspended),
        Ok(proto::DisconnectReason::Expelled) => Ok(DisconnectReason::Expelled),
        Ok(proto::DisconnectReason::Banned) => Ok(DisconnectReason::Banned),
        Ok(proto::DisconnectReason::OldPassword) => Ok(DisconnectReason::OldPassword),
        Ok(proto::DisconnectReason::Unspecified) | Err(_) => {
            Err(DecodeError::Invalid { field: "disconnect reason", why: "unknown" })
        }
    }
}
