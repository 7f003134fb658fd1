//! The methods of [`Mesh`] that report its members and this node's identity.

use std::net::SocketAddr;

use bytes::Bytes;
use peerchannel_wire::{Channels, Epoch, MemberName, MeshId, MeshName, NodeId};

use super::Mesh;
use crate::api::Events;
use crate::driver::Command;
use crate::types::{Left, MemberInfo, MeshSize, MetadataError};

/// Members and presence.
impl Mesh {
    /// Lists the members that this node knows, including itself and those that recently left or failed. In a
    /// mesh of more than `members_max` members, the list is only a sample; [`size`](Self::size) reports
    /// whether it is complete. Right after joining, the list holds only this node;
    /// [`wait_members`](Self::wait_members) waits for the others. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let members = ann.members().await?;
    /// let other = members.iter().find(|member| !member.own).expect("another member");
    /// assert_eq!(other.name.as_str(), "bob");
    /// # Ok(()) }
    /// ```
    pub async fn members(&self) -> Result<Vec<MemberInfo>, Left> {
        self.driver.host().list_members().await
    }

    /// Waits until a neighbor has sent its member list, and returns the [`members`](Self::members) at that
    /// moment. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann)]
    /// # use peerchannel::Mesh;
    /// let at_ann = format!("static:{}", ann.local_address());
    /// let bob = Mesh::join("kitchen").open().listen(loopback).resolver(at_ann).await?;
    /// assert_eq!(bob.wait_members().await?.len(), 2);
    /// # Ok(()) }
    /// ```
    pub async fn wait_members(&self) -> Result<Vec<MemberInfo>, Left> {
        self.driver.host().wait_members().await?;
        self.members().await
    }

    /// Returns the number of members, and whether [`members`](Self::members) lists all of them.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// let size = ann.size().await?;
    /// assert_eq!(size.members, 2);
    /// assert!(size.complete);
    /// # Ok(()) }
    /// ```
    pub async fn size(&self) -> Result<MeshSize, Left> {
        self.driver.host().fetch_members().await;
        self.driver.ask(Command::Size).await
    }

    /// Subscribes to the mesh's events. The first subscription also yields the events since this node joined.
    /// Later subscriptions yield only the events after this call.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// use peerchannel::MeshEvent;
    ///
    /// let mut events = ann.events();
    /// bob.leave().await;
    /// while let Some(event) = events.next().await {
    ///     if let MeshEvent::MemberDown { node, .. } = event {
    ///         assert_eq!(node, bob.node_id());
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn events(&self) -> Events {
        Events::new(self.driver.registry().events(), self.driver.clone(), Ok(Channels::All))
    }

    /// Replaces this node's metadata, such as a role, a presence text or a version. Every member stores the
    /// metadata, so it is limited to 512 bytes. Members that run the first release do not see it. Changes
    /// within 100 ms are coalesced, and changes that come faster than one per second may take seconds to
    /// spread.
    ///
    /// Other members get [`MeshEvent::MemberChanged`](crate::MeshEvent::MemberChanged), and find the metadata
    /// in [`members`](Self::members). Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`MetadataError`], and nothing changes.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// use peerchannel::MeshEvent;
    ///
    /// let mut events = ann.events();
    /// bob.set_metadata("at lunch").await?;
    /// while let Some(event) = events.next().await {
    ///     if let MeshEvent::MemberChanged { metadata, .. } = event {
    ///         assert_eq!(metadata, "at lunch");
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn set_metadata(&self, metadata: impl Into<Bytes> + Send) -> Result<(), MetadataError> {
        let metadata = metadata.into();
        Ok(self.driver.ask(|reply| Command::SetMetadata { metadata, reply }).await??)
    }

    /// Returns the mesh's name.
    #[must_use]
    pub fn mesh_name(&self) -> &MeshName {
        self.driver.info().mesh_name()
    }

    /// Returns the mesh id, which is derived from the mesh's name and kind of credential.
    #[must_use]
    pub fn mesh_id(&self) -> MeshId {
        self.driver.info().mesh()
    }

    /// Returns this node's id.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.driver.info().node()
    }

    /// Returns this node's display name.
    #[must_use]
    pub fn name(&self) -> &MemberName {
        self.driver.info().name()
    }

    /// Returns the epoch of this node's join. It increases with
    /// [`MeshEvent::Rejoined`](crate::MeshEvent::Rejoined).
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.driver.info().epoch()
    }

    /// Returns the UDP address that this node listens on.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.driver.info().local_address()
    }
}
