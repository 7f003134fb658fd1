//! The state of a mesh that handles can read without a command to the driver.

use std::net::SocketAddr;

use peerchannel_mesh::Node;
use peerchannel_wire::{
    Channels, CredentialKind, Epoch, MemberName, MeshId, MeshName, NodeId, Rights, SealedChannels, Sequence,
    StreamId,
};
use tokio::sync::watch;

use super::member::MemberSource;
use crate::platform::KeyCache;
use crate::types::LeaveError;

/// The properties of a joined mesh. All but the epoch are constant.
#[derive(Debug)]
pub(crate) struct MeshInfo {
    pub(crate) mesh_name: MeshName,
    pub(crate) mesh: MeshId,
    pub(crate) kind: CredentialKind,
    /// Whether passwords that are easy to guess are accepted.
    pub(crate) weak_password: bool,
    /// The cache that may hold the key with which this node joined.
    pub(crate) key_cache: Option<KeyCache>,
    pub(crate) node: NodeId,
    pub(crate) name: MemberName,
    /// The current epoch, which a rejoin raises.
    pub(crate) epoch: watch::Sender<Epoch>,
    pub(crate) local_address: SocketAddr,
    /// The rights to which this node holds itself.
    pub(crate) rights: Rights,
    /// False only in tests of what other members enforce.
    pub(crate) checks_own_rights: bool,
    /// The credential, if the node joined as an enrolled member.
    pub(crate) member: Option<MemberSource>,
    pub(crate) sealed: SealedChannels,
    /// The size of the largest payload that the application may publish, before it is sealed.
    pub(crate) max_message: usize,
}

impl MeshInfo {
    /// Returns the core's position in each stream of `channels` that this member may read.
    pub(crate) fn readable_positions(
        &self,
        core: &Node,
        channels: &Channels,
    ) -> impl Iterator<Item = (StreamId, Sequence)> {
        let readable =
            core.positions(channels).filter(|position| self.rights.may_read(&position.stream.channel));
        readable.map(|position| (position.stream, position.contiguous))
    }
}

/// The conditions that handles can wait for. The driver publishes it on a watch channel.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Readiness {
    /// Whether this node has a neighbor.
    pub(crate) online: bool,
    /// Whether the first neighbor has sent its member table.
    pub(crate) members_known: bool,
    /// The messages that no custodian had taken when this node left.
    pub(crate) left_behind: LeaveError,
}
