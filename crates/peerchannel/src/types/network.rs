//! Reports about NATs, relays and paths.

use std::net::SocketAddr;

use peerchannel_nat::{NatKind, UdpReach};

/// A relay through which others can reach this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RelayInfo {
    /// The relay's address.
    pub address: SocketAddr,
    /// Whether the relay is a member of the mesh rather than a directory service.
    pub is_member: bool,
    /// Whether the session runs over a WebSocket, because the relay did not answer by UDP.
    pub websocket: bool,
    /// This node's address as the relay sees it. `None` over a WebSocket.
    pub observed: Option<SocketAddr>,
}

/// The result of [`Mesh::probe_network`](crate::Mesh::probe_network).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NetworkReport {
    /// The kind of NAT in front of this node.
    pub nat: NatKind,
    /// This node's address, as each host that answered sees it.
    pub observed: Vec<SocketAddr>,
    /// The hosts that were tested, directory services first.
    pub paths: Vec<PathReport>,
}

/// The result of probing one host over UDP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PathReport {
    /// The host.
    pub address: SocketAddr,
    /// Whether the host is a directory service rather than a member.
    pub is_directory: bool,
    /// Which UDP probes were answered.
    pub udp: UdpReach,
}
