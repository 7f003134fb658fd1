//! What handles can read about a mesh without asking the driver.

use std::net::SocketAddr;

use peerchannel_wire::{CredentialKind, Epoch, MemberName, MeshId, MeshName, NodeId};
use tokio::sync::watch;

use crate::types::LeaveError;

/// What does not change while a mesh is joined.
#[derive(Debug)]
pub(crate) struct MeshInfo {
    pub(crate) mesh_name: MeshName,
    pub(crate) mesh: MeshId,
    pub(crate) kind: CredentialKind,
    /// Passwords that are easy to guess are accepted.
    pub(crate) weak_password: bool,
    pub(crate) node: NodeId,
    pub(crate) name: MemberName,
    /// The exception: a rejoin raises it.
    pub(crate) epoch: watch::Sender<Epoch>,
    pub(crate) local_address: SocketAddr,
}

/// The conditions that handles can wait for. The driver publishes it on a watch channel.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Readiness {
    /// There is a neighbor.
    pub(crate) online: bool,
    /// The first neighbor told of the members it knows.
    pub(crate) members_known: bool,
    /// What no custodian had taken when the mesh was left.
    pub(crate) left_behind: LeaveError,
}
