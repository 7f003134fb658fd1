//! The state of a mesh that handles can read without a command to the driver.

use std::net::SocketAddr;

use peerchannel_mesh::{Me, Node};
use peerchannel_wire::{
    Channels, CredentialKind, Epoch, MemberName, MeshId, MeshName, NodeId, Rights, SealedChannels, Sequence,
    StreamId,
};
use tokio::sync::watch;

use super::member::MemberSource;
use super::rights::OwnRights;
use crate::platform::KeyCache;

/// The properties of a joined mesh. All but the epoch and the rights are constant.
#[derive(Debug)]
pub(crate) struct MeshInfo {
    mesh_name: MeshName,
    mesh: MeshId,
    kind: CredentialKind,
    node: NodeId,
    name: MemberName,
    epoch: watch::Sender<Epoch>,
    local_address: SocketAddr,
    max_message: usize,
    weak_password: bool,
    key_cache: Option<KeyCache>,
    rights: OwnRights,
    checks_own_rights: bool,
    member: Option<MemberSource>,
    sealed: SealedChannels,
}

impl MeshInfo {
    pub(crate) fn new(
        mesh_name: MeshName,
        kind: CredentialKind,
        me: &Me,
        local_address: SocketAddr,
        max_message: usize,
    ) -> Self {
        Self {
            mesh_name,
            mesh: me.mesh,
            kind,
            node: me.node,
            name: me.name.clone(),
            epoch: watch::Sender::new(me.epoch),
            local_address,
            max_message,
            weak_password: false,
            key_cache: None,
            rights: OwnRights::new(Rights::ALL),
            checks_own_rights: true,
            member: None,
            sealed: SealedChannels::default(),
        }
    }

    pub(crate) fn with_password(self, key_cache: Option<KeyCache>, weak_password: bool) -> Self {
        Self { weak_password, key_cache, ..self }
    }

    pub(crate) fn with_rights(self, rights: Rights, checks_own_rights: bool) -> Self {
        Self { rights: OwnRights::new(rights), checks_own_rights, ..self }
    }

    pub(crate) fn with_member(self, member: Option<MemberSource>, sealed: SealedChannels) -> Self {
        Self { member, sealed, ..self }
    }

    /// Records the higher epoch of a rejoin, and returns the previous one.
    pub(crate) fn set_epoch(&self, epoch: Epoch) -> Epoch {
        self.epoch.send_replace(epoch)
    }

    pub(crate) fn epochs(&self) -> watch::Receiver<Epoch> {
        self.epoch.subscribe()
    }

    pub(crate) fn epoch(&self) -> Epoch {
        *self.epoch.borrow()
    }

    pub(crate) const fn mesh_name(&self) -> &MeshName {
        &self.mesh_name
    }

    pub(crate) const fn mesh(&self) -> MeshId {
        self.mesh
    }

    pub(crate) const fn kind(&self) -> CredentialKind {
        self.kind
    }

    pub(crate) const fn node(&self) -> NodeId {
        self.node
    }

    pub(crate) const fn name(&self) -> &MemberName {
        &self.name
    }

    pub(crate) const fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// Returns the size of the largest payload that the application may publish, before it is sealed.
    pub(crate) const fn max_message(&self) -> usize {
        self.max_message
    }

    /// Returns whether passwords that are easy to guess are accepted.
    pub(crate) const fn weak_password(&self) -> bool {
        self.weak_password
    }

    /// Returns the cache that may hold the key with which this node joined.
    pub(crate) const fn key_cache(&self) -> Option<&KeyCache> {
        self.key_cache.as_ref()
    }

    /// Returns the rights to which this node holds itself.
    pub(crate) fn rights(&self) -> &Rights {
        self.rights.current()
    }

    /// Returns whether the rights have changed since the join.
    pub(crate) fn have_rights_changed(&self) -> bool {
        self.rights.have_changed()
    }

    pub(crate) fn change_rights(&self, rights: Rights) {
        self.rights.change(rights);
    }

    /// Returns `false` only in tests of what other members enforce.
    pub(crate) const fn checks_own_rights(&self) -> bool {
        self.checks_own_rights
    }

    /// Returns the credential, if the node joined as an enrolled member.
    pub(crate) const fn member(&self) -> Option<&MemberSource> {
        self.member.as_ref()
    }

    pub(crate) const fn sealed(&self) -> &SealedChannels {
        &self.sealed
    }

    /// Returns the core's position in each stream of `channels` that this member may read.
    pub(crate) fn readable_positions(
        &self,
        core: &Node,
        channels: &Channels,
    ) -> impl Iterator<Item = (StreamId, Sequence)> {
        let readable =
            core.positions(channels).filter(|position| self.rights().may_read(&position.stream.channel));
        readable.map(|position| (position.stream, position.contiguous))
    }
}
