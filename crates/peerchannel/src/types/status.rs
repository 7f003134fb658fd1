//! Snapshots of a node's state, members, neighbors and counters.

use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use peerchannel_mesh::Stats;
use peerchannel_transport::Path;
use peerchannel_wire::{Epoch, Features, MemberName, MemberStatus, MeshName, NodeId, WebSocketUrl};

use super::network::RelayInfo;
use super::store::{StoreId, StoreStats};

/// A member as this node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberInfo {
    /// The node.
    pub node: NodeId,
    /// Its display name; may be empty.
    pub name: MemberName,
    /// Whether it is alive, has left or has failed.
    pub status: MemberStatus,
    /// Its latest epoch known here.
    pub epoch: Epoch,
    /// Its advertised addresses.
    pub addresses: Vec<SocketAddr>,
    /// Its advertised relays.
    pub relays: Vec<SocketAddr>,
    /// Whether it is suspended: a member without links, until it resumes or leaves.
    pub suspended: bool,
    /// Its metadata; see [`Mesh::set_metadata`](crate::Mesh::set_metadata).
    pub metadata: Bytes,
    /// Whether it is this node.
    pub own: bool,
    /// Whether it stores messages on disk and serves them; see [`Join::store`](crate::Join::store).
    pub archive: bool,
    /// The id of its store, if it is an archive. Archives of release 0.2.0 advertise none.
    pub store: Option<StoreId>,
    /// The URL at which it accepts WebSockets; see [`Join::websocket`](crate::Join::websocket).
    pub websocket_url: Option<WebSocketUrl>,
    /// Whether it is [intermittent](crate::MeshConfig::intermittent), as every browser is.
    pub intermittent: bool,
    /// What its certificate allows. Without certificates, every member has all rights.
    pub rights: peerchannel_wire::Rights,
}

/// A neighbor: the node at the other end of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NeighborInfo {
    /// The node.
    pub node: NodeId,
    /// Its remote address; on a relayed path, the one that the relay sees.
    pub address: SocketAddr,
    /// Whether the link is direct, punched or relayed.
    pub path: Path,
    /// The link's round-trip time: the minimum of the latest few samples.
    pub rtt: Duration,
    /// Whether this is a far link: a link to a randomly chosen node. In a large mesh, half of a node's links
    /// are far links. The others are near links, to the nodes with the lowest round-trip times.
    pub far: bool,
    /// The optional protocol features that both ends offer.
    pub features: Features,
    /// The number of messages whose first copy arrived from this neighbor.
    pub useful: u64,
    /// The number of duplicate messages that arrived from this neighbor.
    pub duplicates: u64,
}

/// How many members a mesh has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct MeshSize {
    /// Active members, including this node.
    pub members: usize,
    /// Whether this node knows every member. If not, it knows only a sample of the members, and `members` is
    /// an estimate. The estimate is within 15 % in nineteen of twenty cases.
    pub complete: bool,
}

/// A resolver in use.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ResolverInfo {
    /// The resolver, as it was given.
    pub resolver: String,
    /// The error of the last attempt; `None` while the resolver answers.
    pub error: Option<String>,
    /// How many nodes its last lookup returned; `None` before its first answer.
    pub found: Option<usize>,
    /// Whether `error` is a failure of the [proxy](crate::diagnostics::Proxy) on the way to a directory.
    pub proxy_failed: bool,
}

/// A node's state in its mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The mesh.
    pub mesh: MeshName,
    /// This node.
    pub node: NodeId,
    /// This node's display name.
    pub name: MemberName,
    /// This node's epoch.
    pub epoch: Epoch,
    /// Whether this node has a neighbor.
    pub online: bool,
    /// Whether this node is suspended; see [`Mesh::suspend`](crate::Mesh::suspend).
    pub suspended: bool,
    /// The number of members.
    pub size: MeshSize,
    /// The UDP address that the node listens on.
    pub local_address: SocketAddr,
    /// This node's advertised addresses.
    pub advertised: Vec<SocketAddr>,
    /// This node's neighbors.
    pub neighbors: Vec<NeighborInfo>,
    /// The resolvers in use.
    pub resolvers: Vec<ResolverInfo>,
    /// The other nodes that the resolvers returned in the last lookup. Some may have crashed since.
    pub resolved: Vec<NodeId>,
    /// The relays through which others can reach this node.
    pub relays: Vec<RelayInfo>,
    /// The address that the NAT gateway forwards to this node, if port mapping is on and succeeded.
    pub mapped: Option<SocketAddr>,
    /// The URL at which this node accepts WebSockets; see [`Join::websocket`](crate::Join::websocket).
    pub websocket_url: Option<WebSocketUrl>,
    /// The slow member that this node's publishes wait for, if any. It need not be a neighbor.
    pub awaited_member: Option<NodeId>,
}

/// Counters since the mesh was joined, and a few gauges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct MeshStats {
    /// The mesh's counters: members, deliveries, duplicates, repairs and retention.
    pub mesh: Stats,
    /// Bytes received on the links of this mesh, including framing but not QUIC overhead.
    pub bytes_in: u64,
    /// Bytes sent on the links of this mesh, including framing but not QUIC overhead.
    pub bytes_out: u64,
    /// Bytes in the links' send queues.
    pub queue_bytes: u64,
    /// Volatile messages that were not sent, because they did not fit into a datagram or the link could not
    /// send a datagram at that moment.
    pub datagrams_dropped: u64,
    /// Current links whose connections use the [low-power](crate::NodeOptions::low_power_connections)
    /// keep-alive interval.
    pub low_power_links: u64,
    /// Current sockets of this node's [WebSocket listener](crate::Join::websocket), for all its meshes.
    pub websockets: u64,
    /// Panics of the propagation filter.
    pub filter_panics: u64,
    /// Incoming requests refused because too many were pending; see
    /// [`Channel::requests`](crate::Channel::requests).
    pub requests_refused: u64,
    /// Incoming streams, requests and direct messages that were refused because their sender lacks a right.
    pub forbidden: u64,
    /// Number of expulsions that this node knows.
    pub expulsions: u64,
    /// Incoming requests to any worker that this node declined because its application was busy.
    pub requests_declined: u64,
    /// Times that a request of this node lost its worker and went back to waiting for one. Each may have
    /// caused a second run.
    pub request_failovers: u64,
    /// Messages that live delivery missed and that running subscriptions recovered later.
    pub recovered: u64,
    /// Messages that subscriptions skipped because they had already yielded one with the same
    /// [id](crate::channel::Publish::id), or because it only gave a keyed message a later publish time. They are
    /// counted per subscription.
    pub deduplicated: u64,
    /// Incoming admissions that ended in a refusal; see
    /// [`MeshEvent::TurnedAway`](crate::MeshEvent::TurnedAway).
    pub admissions_refused: u64,
    /// When this node's own certificate expires, if it has one.
    pub certificate_expiry: Option<SystemTime>,
    /// The metrics of this node's store, if it has one.
    pub store: Option<StoreStats>,
    /// The metrics of sealed channels, if the mesh has any.
    pub sealing: Option<SealingStats>,
    /// The enrolled members that this node knows of, if it has joined with a member file or credential.
    pub roster: Option<RosterStats>,
}

/// The metrics of a node in a mesh with [sealed channels](crate::security::create_sealed_mesh).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SealingStats {
    /// Messages that this node has encrypted.
    pub sealed: u64,
    /// Messages that subscriptions skipped because they could not be decrypted, counted per subscription.
    pub undecryptable: u64,
    /// Times that this node asked another member for the key of a message.
    pub key_requests: u64,
    /// Size of the keyring in bytes.
    pub keyring_bytes: u64,
    /// Entries that were evicted because the keyring was full.
    pub keys_evicted: u64,
}

/// The number of members in the [roster](crate::Mesh::roster), whether or not they are online. It can lag by a
/// minute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RosterStats {
    /// Members that may connect.
    pub active: u64,
    /// Those of them whose renewal is overdue, and whose certificate expires within 30 days.
    pub expiring: u64,
    /// Members whose certificate has expired, and that were neither expelled nor invited again.
    pub expired: u64,
    /// Certificates that a change of rights has replaced.
    pub rights_changes: u64,
}

/// A node that this one has banned: see [`Mesh::ban`](crate::Mesh::ban).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ban {
    /// The node.
    pub node: NodeId,
    /// The time until the ban ends.
    pub left: Duration,
}

/// The number of members that have a message. `Display` writes `reached 3 of 5`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reached {
    /// The number of members whose nodes have the message, excluding the publisher. If all members are
    /// honest, the true number is at least this high. The count is zero until the message is committed.
    pub members: usize,
    /// The number of members that should have the message: those that have been active since before the
    /// delivery count began, excluding the publisher. It is an estimate if the mesh has more than
    /// `members_max` members.
    pub of: usize,
}

impl Reached {
    /// Returns whether every other member has the message, and there is at least one: `reached 0 of 0` is not
    /// success.
    #[must_use]
    pub const fn is_everybody(&self) -> bool {
        self.members > 0 && self.members >= self.of
    }
}

impl fmt::Display for Reached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "reached {} of {}", self.members, self.of)
    }
}
