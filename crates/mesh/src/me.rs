//! The identity of the local node in one mesh.

use std::net::SocketAddr;

use peerchannel_wire::{Epoch, MemberName, MeshId, NodeId};

/// The identity of this node in a mesh.
#[derive(Debug, Clone)]
pub struct Me {
    /// The id of the mesh.
    pub mesh: MeshId,
    /// The id of this node.
    pub node: NodeId,
    /// The epoch of this join. It must be higher than any earlier epoch of the same node in this mesh.
    pub epoch: Epoch,
    /// The display name.
    pub name: MemberName,
    /// The addresses at which this node can be dialed.
    pub addresses: Vec<SocketAddr>,
    /// The wall-clock time when the node is created, in ms since 1970. Used only for advisory message
    /// timestamps.
    pub wall_ms: u64,
}
