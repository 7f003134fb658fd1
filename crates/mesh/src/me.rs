//! The identity of the local node in one mesh.

use std::net::SocketAddr;

use peerchannel_wire::{Epoch, MemberName, MeshId, NodeId};

/// Who this node is in a mesh.
#[derive(Debug, Clone)]
pub struct Me {
    /// The mesh.
    pub mesh: MeshId,
    /// Its id.
    pub node: NodeId,
    /// This join: higher than any earlier one of the same node in this mesh.
    pub epoch: Epoch,
    /// The name it shows.
    pub name: MemberName,
    /// Where it can be dialed.
    pub addresses: Vec<SocketAddr>,
    /// The wall clock in ms since 1970 at the moment given as `now`: advisory, for messages.
    pub wall_ms: u64,
}
