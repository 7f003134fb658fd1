//! The methods of [`Mesh`] for rights, enrollment and expulsion.

use peerchannel_security::MemberCredential;
use peerchannel_wire::{ChannelPattern, MemberName, NodeId, Rights};

use super::Mesh;
use crate::driver::Command;
use crate::host::MemberSource;
use crate::types::{ExpelError, Left};

/// Permissions, in a mesh with certificates.
impl Mesh {
    /// Returns this member's rights. They do not change while it is joined. Without certificates it has all.
    #[must_use]
    pub fn rights(&self) -> &Rights {
        self.driver.info().rights()
    }

    /// Returns the rights of a member, or of the publisher of a message that this node has recently received, even if
    /// it has left. A program that acts on behalf of a message's publisher should check them.
    ///
    /// Returns `None` for any other node of a mesh with rights, and inside a [`Filter`](crate::Filter).
    #[must_use]
    pub fn rights_of(&self, node: NodeId) -> Option<Rights> {
        (!self.driver.is_reentered()).then(|| self.driver.host().rights_of(node)).flatten()
    }

    /// Returns the patterns of the channels that the mesh [seals](crate::security::create_sealed_mesh).
    #[must_use]
    pub fn sealed_channels(&self) -> &[ChannelPattern] {
        self.driver.info().sealed().patterns()
    }

    /// Returns this member's credential with its latest certificate, if it joined with one or with a ticket that
    /// enrolls. A program without a [member file](crate::Join::member_file) should store it after joining, and after
    /// each [`CertificateRenewed`](crate::MeshEvent::CertificateRenewed).
    #[must_use]
    pub fn credential(&self) -> Option<MemberCredential> {
        self.driver.info().member().map(MemberSource::credential)
    }

    /// Expels every member of this name, and all members that they have invited or renewed. Returns the nodes of that
    /// name that this node knew; the expulsion also applies to those that are offline.
    ///
    /// The expulsion is stored, reaches every member as it connects, and cannot be undone. The name can be invited
    /// again. Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`ExpelError`], for example if this member lacks the right to expel.
    pub async fn expel(&self, name: &str) -> Result<Vec<NodeId>, ExpelError> {
        let name = MemberName::new(name)?.normalized();
        if name.as_str().trim().is_empty() {
            return Err(ExpelError::Nameless);
        }
        let (nodes, store) = self.driver.ask(|reply| Command::Expel { name, reply }).await??;
        if let Some(sealing) = self.driver.parts().sealing() {
            sealing.update_keys().await;
        }
        store.flush().await.map_err(|(path, error)| ExpelError::NotStored { path, error })?;
        Ok(nodes)
    }

    /// Lists the names that this node knows to have been expelled, including those that were invited again. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn expelled(&self) -> Result<Vec<MemberName>, Left> {
        self.driver.ask(Command::Expelled).await
    }
}
