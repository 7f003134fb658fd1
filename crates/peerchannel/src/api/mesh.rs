//! [`Mesh`], the handle of a joined mesh.

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::Filter;
use peerchannel_security::Password;
use peerchannel_store::{StoreError, Usage};
use peerchannel_wire::{
    ChannelName, ChannelPattern, Channels, CredentialKind, Epoch, MemberName, MeshId, MeshName, NameError,
    NodeId, PatternError, Revocation, Ticket,
};
use tokio::sync::oneshot;

use super::channel::Channel;
use super::inspector::Inspector;
use super::join::Join;
use super::subscription::{Directs, Events, Subscription};
use super::typed::TypedChannel;
use crate::driver::{self, Command, DriverHandle, Invitation, MeshInfo};
use crate::types::{
    Ban, BanError, ChangePasswordError, DirectError, InviteError, LeaveError, Left, MemberInfo, MeshSize,
    MeshStats, MetadataError, NetworkReport, ReloadError, RevokeError, Status,
};

/// A joined mesh, of which this node is a member until it leaves.
///
/// Cheap to clone. Dropping the last handle (including channels and subscriptions) leaves abruptly, which
/// other members detect as a crash. [`leave`](Self::leave) leaves gracefully.
#[derive(Clone)]
pub struct Mesh {
    driver: DriverHandle,
}

impl Mesh {
    /// Joins a mesh by name on a new node; see [`Join`] for the options. At least one credential option is
    /// needed.
    ///
    /// ```no_run
    /// # async fn example() -> peerchannel::Result<()> {
    /// use peerchannel::Mesh;
    ///
    /// let mesh = Mesh::join("kitchen").password("violet anchor tundra pickle orbit lamp").name("ann").await?;
    /// mesh.channel("chat").publish("hello").await?;
    /// mesh.leave().await;
    /// # Ok(())
    /// # }
    /// ```
    pub fn join(name: impl Into<String>) -> Join {
        Join::new(name.into(), None)
    }

    /// Joins the mesh that a ticket names. The mesh's credential is still needed, unless the ticket was
    /// made [to admit](Self::admit_by_ticket). A damaged ticket is reported when the join is awaited.
    pub fn join_ticket(ticket: impl Into<String>) -> Join {
        let text = ticket.into();
        match text.parse::<Ticket>() {
            Ok(_) => Self::join(text),
            Err(_) => Self::join("unknown").ticket(text),
        }
    }

    pub(super) const fn new(driver: DriverHandle) -> Self {
        Self { driver }
    }

    /// Returns a channel of this mesh by name: 1 to 127 bytes of UTF-8, case-sensitive. Nothing is sent, and
    /// the channel need not exist. With an invalid name every publish fails, so use
    /// [`try_channel`](Self::try_channel) for names from outside the program. Subscribers and listeners
    /// match the name in any Unicode normalization form.
    #[must_use]
    pub fn channel(&self, name: impl AsRef<str>) -> Channel {
        Channel::new(self.driver.clone(), ChannelName::new(name.as_ref()))
    }

    /// Returns a channel of this mesh after validating its name.
    ///
    /// # Errors
    /// [`NameError`] if the name is invalid.
    pub fn try_channel(&self, name: impl AsRef<str>) -> Result<Channel, NameError> {
        Ok(Channel::new(self.driver.clone(), Ok(ChannelName::new(name.as_ref())?)))
    }

    /// Returns a typed channel that carries protobuf messages of one type.
    #[must_use]
    pub fn channel_of<T: prost::Message + Default>(&self, name: impl AsRef<str>) -> TypedChannel<T> {
        TypedChannel::new(self.channel(name))
    }

    /// Subscribes to the messages of every channel; see [`Channel::subscribe`].
    pub fn subscribe_all(&self) -> Subscription {
        Subscription::new(
            self.driver.registry().messages(&Channels::All, usize::MAX),
            self.driver.clone(),
            Ok(Channels::All),
        )
    }

    /// Subscribes to the channels that match a pattern with MQTT's wildcards; see [`ChannelPattern`].
    /// [History](Subscription::history), latest values and cursors work as for one channel.
    ///
    /// ```no_run
    /// # async fn example(mesh: peerchannel::Mesh) -> peerchannel::Result<()> {
    /// let mut readings = mesh.subscribe_matching("sensors/+/temperature")?;
    /// while let Some(reading) = readings.next().await.and_then(peerchannel::Incoming::message) {
    ///     println!("{}: {}", reading.channel, reading.text());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`PatternError`] says what is wrong with the pattern.
    pub fn subscribe_matching(&self, pattern: impl AsRef<str>) -> Result<Subscription, PatternError> {
        let channels = Channels::Matching(ChannelPattern::new(pattern.as_ref())?);
        let receiver = self.driver.registry().messages(&channels, usize::MAX);
        Ok(Subscription::new(receiver, self.driver.clone(), Ok(channels)))
    }

    /// Waits until the [outbox](Join::store) is empty: each of its messages has reached a custodian, and also
    /// an archive if the mesh has one for the channel. Returns at once without a store. Messages that are
    /// deferred to a later run are not awaited; [`store_usage`](Self::store_usage) counts them. Cancel safe.
    ///
    /// # Errors
    /// [`Left`]. The next run sends the remaining messages.
    pub async fn flush_outbox(&self) -> Result<(), Left> {
        let durable = self.driver.durable();
        match durable.outbox() {
            Some(outbox) => outbox.flushed(durable.host()).await,
            None => Ok(()),
        }
    }

    /// Returns the archives that the [outbox](Join::store) is waiting for. If one is retired, pass it to
    /// [`StoreOptions::forget_archive`](crate::StoreOptions::forget_archive) in the next run.
    #[must_use]
    pub fn awaited_archives(&self) -> Vec<crate::types::StoreId> {
        self.driver.durable().awaited_archives()
    }

    /// Returns how much this node's [store](Join::store) holds, or `None` without a store. Cancel safe.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read, or the mesh was left.
    pub async fn store_usage(&self) -> Result<Option<Usage>, StoreError> {
        self.driver.durable().usage().await
    }

    /// Returns the size and health of this node's [store](Join::store), or `None` without a store.
    #[must_use]
    pub fn store_status(&self) -> Option<crate::types::StoreStatus> {
        self.driver.durable().status()
    }

    /// Subscribes to the mesh's events. The first subscription starts at the join, later ones at the call.
    pub fn events(&self) -> Events {
        Events::new(self.driver.registry().events(), self.driver.clone(), Ok(Channels::All))
    }

    /// Subscribes to direct messages to this node.
    pub fn directs(&self) -> Directs {
        Directs::new(self.driver.registry().directs(), self.driver.clone(), Ok(Channels::All))
    }

    /// Sends a message of at most 32 KiB to one member, and waits until its node has acknowledged it. A
    /// member behind a NAT is reached by an introduction through the mesh. Dropping the future does not
    /// recall the message.
    ///
    /// # Errors
    /// [`DirectError`], whose cause indicates whether the message may have arrived anyway.
    pub async fn send_direct(&self, to: NodeId, payload: impl Into<Bytes> + Send) -> Result<(), DirectError> {
        let (reply, answer) = oneshot::channel();
        self.driver.command(Command::Direct { to, payload: payload.into(), reply }).await?;
        answer.await.map_err(|_| Left)?
    }

    /// Sets the propagation filter, which decides once per message whether it is delivered here and whether
    /// it is forwarded. Without a filter, every message is delivered and forwarded. A channel may have an
    /// additional filter ([`Channel::set_filter`]).
    ///
    /// Returns once the filter is in effect for everything published later. The filter blocks the mesh and
    /// its publishers while it runs, so it must not publish or wait for a task that does.
    ///
    /// Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn set_filter(&self, filter: impl Filter + 'static) -> Result<(), Left> {
        self.driver.replace_filter(None, Some(Box::new(filter))).await
    }

    /// Removes the propagation filter. Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn clear_filter(&self) -> Result<(), Left> {
        self.driver.replace_filter(None, None).await
    }

    /// Queries the resolvers and tries to add a link, as after a network change.
    ///
    /// Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn refresh(&self) -> Result<(), Left> {
        self.driver.command(Command::Refresh).await
    }

    /// Reloads the certificate files now rather than within the next 2 s:
    /// see [`CertificateFiles`](crate::CertificateFiles). Has no effect in a mesh without certificates.
    ///
    /// Once it returns, members that the files revoke are no longer admitted. Those that are linked are
    /// expelled right afterwards.
    ///
    /// Dropping the future may leave the reload to the next check, within 2 s.
    ///
    /// # Errors
    /// [`ReloadError`]; the previous contents stay in effect.
    pub async fn reload_certificates(&self) -> Result<(), ReloadError> {
        match self.driver.ask(Command::Reloader).await? {
            Some(reloader) => Ok(reloader.reload().await?),
            None => Ok(()),
        }
    }

    /// Bans a node for a period: its links close at once, this node neither dials nor accepts it, and its
    /// messages are not delivered here. An existing ban restarts with the new period.
    ///
    /// A ban is local to this node. The banned node stays a member and is notified, and other members still
    /// receive its messages, also through this node. It can return with a new identity as long as it has the
    /// mesh's credential: to exclude it, [change the password](Self::change_password) or revoke its
    /// certificate.
    ///
    /// Bans end when this node leaves the mesh.
    ///
    /// Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`BanError`], and nothing changes. At most 1024 nodes are banned at a time.
    pub async fn ban(&self, node: NodeId, lasts: Duration) -> Result<(), BanError> {
        Ok(self.driver.ask(|reply| Command::Ban { node, lasts, reply }).await??)
    }

    /// Lifts a ban, and returns whether there was one. Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn unban(&self, node: NodeId) -> Result<bool, Left> {
        self.driver.ask(|reply| Command::Unban { node, reply }).await
    }

    /// Lists the nodes that this node has banned. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn bans(&self) -> Result<Vec<Ban>, Left> {
        self.driver.ask(Command::Bans).await
    }

    /// Changes the mesh password without leaving the mesh. Every member must do so within `overlap` of the
    /// first. During the overlap this node uses the new password and also accepts the previous one.
    /// Afterwards every linked node must prove the new one, or loses its links.
    ///
    /// A second change during the overlap ends the first: only the last two passwords are accepted.
    ///
    /// Called with the current password, it shortens the overlap to `overlap` if that ends sooner. Zero ends
    /// it at once, to expel a member immediately.
    ///
    /// Takes about 0.2 s. Dropping the future before that changes nothing.
    ///
    /// # Errors
    /// [`ChangePasswordError`], and nothing changes.
    pub async fn change_password(
        &self,
        password: impl AsRef<str> + Send,
        overlap: Duration,
    ) -> Result<(), ChangePasswordError> {
        let MeshInfo { kind, weak_password, mesh_name, .. } = self.driver.info();
        if !matches!(kind, CredentialKind::Password | CredentialKind::PasswordAndCertificate) {
            return Err(ChangePasswordError::NoPassword);
        }
        let password = Password::new(password.as_ref())?;
        if !weak_password {
            password.check_strength()?;
        }
        let password = driver::stretch(password, mesh_name.clone(), *kind).await??;
        Ok(self.driver.ask(|reply| Command::ChangePassword { password, overlap, reply }).await?)
    }

    /// Suspends this node without leaving the mesh: it disconnects from every neighbor and looks for none
    /// until [`resume`](Self::resume). Other members list it as suspended. Messages published meanwhile are
    /// held, up to a limit. Has no effect if the node is already suspended.
    ///
    /// Returns once suspending has begun. If the node was online,
    /// [`MeshEvent::Offline`](crate::MeshEvent::Offline) follows when the last link is closed.
    ///
    /// Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn suspend(&self) -> Result<(), Left> {
        self.driver.command(Command::Suspend).await
    }

    /// Resumes a suspended node. Messages published meanwhile are recovered if a member still retains them,
    /// and reported as gaps otherwise. Has no effect if the node is not suspended.
    ///
    /// Returns once resuming has begun; [`wait_online`](Self::wait_online) waits for a neighbor.
    ///
    /// Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn resume(&self) -> Result<(), Left> {
        self.driver.command(Command::Resume).await
    }

    /// Replaces this node's metadata, such as a role, a presence text or a version. It is limited to 512
    /// bytes, because every member stores it; members of the first release do not see it. Changes within
    /// 100 ms are coalesced, and more than one a second may take seconds to spread.
    ///
    /// Other members get [`MeshEvent::MemberChanged`](crate::MeshEvent::MemberChanged), and find it in
    /// [`members`](Self::members). Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`MetadataError`], and nothing changes.
    pub async fn set_metadata(&self, metadata: impl Into<Bytes> + Send) -> Result<(), MetadataError> {
        let metadata = metadata.into();
        Ok(self.driver.ask(|reply| Command::SetMetadata { metadata, reply }).await??)
    }

    /// Lists the members that this node knows, including itself and those that recently left or failed.
    /// Above `members_max` members the list is a sample, which [`size`](Self::size) reports. Right after
    /// joining it holds only this node; [`wait_members`](Self::wait_members) waits for the others.
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn members(&self) -> Result<Vec<MemberInfo>, Left> {
        self.driver.ask(Command::Members).await
    }

    /// Returns the number of members, and whether [`members`](Self::members) lists all of them.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn size(&self) -> Result<MeshSize, Left> {
        self.driver.ask(Command::Size).await
    }

    /// Returns this node's links, addresses and resolvers. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn status(&self) -> Result<Status, Left> {
        self.driver.ask(Command::Status).await
    }

    /// Tests UDP to the mesh's directory services, relays and a few members, and classifies the NAT in front
    /// of this node. Takes about 2 s if one of them is silent. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn probe_network(&self) -> Result<NetworkReport, Left> {
        Ok(self.driver.ask(Command::ProbeNetwork).await?.run().await)
    }

    /// Returns the counters since the mesh was joined. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn stats(&self) -> Result<MeshStats, Left> {
        self.driver.ask(Command::Stats).await
    }

    /// Returns a reader of a member's links and counters; the member may be this node. No request is sent
    /// until a report is read.
    #[must_use]
    pub fn inspect(&self, member: NodeId) -> Inspector {
        Inspector::new(self.driver.clone(), member)
    }

    /// Returns whether this node has a neighbor.
    #[must_use]
    pub fn is_online(&self) -> bool {
        self.driver.readiness().online
    }

    /// Waits until this node has a neighbor. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn wait_online(&self) -> Result<(), Left> {
        self.driver.wait_for(|readiness| readiness.online).await
    }

    /// Waits until a neighbor has sent its member list, and returns the [`members`](Self::members) at that
    /// moment. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn wait_members(&self) -> Result<Vec<MemberInfo>, Left> {
        self.driver.wait_for(|readiness| readiness.members_known).await?;
        self.members().await
    }

    /// Creates a ticket: a string with the mesh name and the addresses of some nodes, signed by this node.
    /// It does not contain the password. It expires after `lifetime`, or never without one. Cancel safe.
    ///
    /// # Errors
    /// [`InviteError`] if no node has a dialable address.
    pub async fn invite(&self, lifetime: Option<Duration>) -> Result<String, InviteError> {
        let invitation = Invitation::Find(lifetime);
        self.driver.ask(|reply| Command::Invite { invitation, reply }).await?
    }

    /// Creates a ticket that admits newcomers to a password mesh without the password: they need only
    /// [`Join::ticket`]. Anyone who has the text can use it until `lifetime` is over, at most 30 days, or
    /// until it is [revoked](Self::revoke_ticket).
    ///
    /// With `uses`, at most 1000, it admits that many nodes, each any number of times. This node counts
    /// them, so only this node accepts the ticket, and only until it leaves. Without `uses`, every member
    /// accepts it.
    ///
    /// A node that joins by ticket is a full member, and can invite others.
    ///
    /// Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`InviteError`], for example if the mesh has no password or requires certificates.
    pub async fn admit_by_ticket(
        &self,
        lifetime: Duration,
        uses: Option<NonZeroU32>,
    ) -> Result<String, InviteError> {
        let invitation = Invitation::Join { lifetime, uses };
        self.driver.ask(|reply| Command::Invite { invitation, reply }).await?
    }

    /// Revokes an admitting ticket, whichever member created it. All members are notified; a partitioned
    /// member may accept the ticket until it learns of the revocation or the ticket expires. Nodes that have
    /// joined with it stay members. Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`RevokeError`].
    pub async fn revoke_ticket(&self, ticket: &str) -> Result<(), RevokeError> {
        self.revoke(&ticket.parse()?).await
    }

    /// Revokes a ticket like [`revoke_ticket`](Self::revoke_ticket), but takes it already parsed. Cancel
    /// safe.
    ///
    /// # Errors
    /// [`RevokeError`].
    pub async fn revoke(&self, ticket: &Ticket) -> Result<(), RevokeError> {
        let (terms, _) = ticket.grant().ok_or(RevokeError::AdmitsNobody)?;
        let revocation = Revocation { grant: terms.id, expires_ms: terms.expires_ms };
        Ok(self.driver.ask(|reply| Command::Revoke { revocation, reply }).await?)
    }

    /// Leaves the mesh gracefully, within 2 s. It spends up to one second (`leave_timeout`) looking for a
    /// custodian for this node's messages and those in its custody; [`events`](Self::events) report those
    /// that no custodian took. Every handle, channel and subscription ends with it. Leaving twice is
    /// harmless. Dropping the future does not cancel leaving.
    pub async fn leave(&self) {
        // The command fails only if the driver has already stopped.
        let _ = self.driver.command(Command::Leave(None)).await;
        self.driver.stopped().await;
    }

    /// Leaves like [`leave`](Self::leave), but looks for a custodian for up to `timeout`, even if no other
    /// member is known, and returns the outcome. Dropping the future does not cancel leaving.
    ///
    /// # Errors
    /// [`LeaveError`] if some messages reached no custodian. The node has left regardless.
    pub async fn leave_within(&self, timeout: Duration) -> Result<(), LeaveError> {
        let _ = self.driver.command(Command::Leave(Some(timeout.min(peerchannel_mesh::TIME_MAX)))).await;
        self.driver.stopped().await;
        self.driver.readiness().left_behind.into_result()
    }

    /// Returns the mesh's name.
    #[must_use]
    pub fn mesh_name(&self) -> &MeshName {
        &self.driver.info().mesh_name
    }

    /// Returns the mesh id, which is derived from the mesh's name and kind of credential.
    #[must_use]
    pub fn mesh_id(&self) -> MeshId {
        self.driver.info().mesh
    }

    /// Returns this node's id.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.driver.info().node
    }

    /// Returns this node's display name.
    #[must_use]
    pub fn name(&self) -> &MemberName {
        &self.driver.info().name
    }

    /// Returns the epoch of this node's join. It increases with
    /// [`MeshEvent::Rejoined`](crate::MeshEvent::Rejoined).
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        *self.driver.info().epoch.borrow()
    }

    /// Returns the UDP address that this node listens on.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.driver.info().local_address
    }
}

impl std::fmt::Debug for Mesh {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.driver.fmt(f)
    }
}

#[allow(dead_code)]
const fn is_send_and_sync<T: Send + Sync>(_: PhantomData<T>) {}
const _: () = is_send_and_sync(PhantomData::<Mesh>);

#[allow(dead_code)]
const fn is_unwind_safe<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
const _: () = is_unwind_safe::<(Mesh, Channel, Subscription, super::Published)>();
