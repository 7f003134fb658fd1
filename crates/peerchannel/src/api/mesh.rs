//! A handle of a joined mesh.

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
use super::join::Join;
use super::subscription::{Directs, Events, Subscription};
use super::typed::TypedChannel;
use crate::driver::{self, Command, DriverHandle, Invitation, MeshInfo};
use crate::types::{
    Ban, BanError, ChangePasswordError, DirectError, InviteError, LeaveError, Left, MemberInfo, MeshSize,
    MeshStats, MetadataError, NetworkReport, ReloadError, RevokeError, Status,
};

/// A joined mesh: this node is a member until it leaves.
///
/// Cheap to clone. Dropping the last handle (channels and subscriptions count) leaves
/// abruptly, as a crash would: the others find out by themselves. [`leave`](Self::leave) says
/// goodbye.
#[derive(Clone)]
pub struct Mesh {
    driver: DriverHandle,
}

impl Mesh {
    /// Joins a mesh by its name with a node of its own; see [`Join`] for the options. At
    /// least one credential option is needed.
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

    /// A channel of this mesh, by its name: 1 to 127 bytes of UTF-8, case-sensitive. Nothing
    /// is sent and nothing needs to exist. With a name that cannot be used every publish
    /// fails and says so; [`try_channel`](Self::try_channel) is for names from outside the
    /// program. Subscribers and listeners match the name in any Unicode normalization form.
    #[must_use]
    pub fn channel(&self, name: impl AsRef<str>) -> Channel {
        Channel::new(self.driver.clone(), ChannelName::new(name.as_ref()))
    }

    /// A channel of this mesh, its name checked.
    ///
    /// # Errors
    /// [`NameError`] says what is wrong with the name.
    pub fn try_channel(&self, name: impl AsRef<str>) -> Result<Channel, NameError> {
        Ok(Channel::new(self.driver.clone(), Ok(ChannelName::new(name.as_ref())?)))
    }

    /// A channel of protobuf messages of one type.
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

    /// Waits until the [outbox](Join::store) is empty: a custodian has each of its messages, and so has an
    /// archive if the mesh has one for the channel. Returns at once without a store. Messages that have to
    /// wait for a later run are not waited for; [`store_usage`](Self::store_usage) counts them. Cancel safe.
    ///
    /// # Errors
    /// [`Left`]. What is left in the outbox is sent by the next run.
    pub async fn flush_outbox(&self) -> Result<(), Left> {
        let durable = self.driver.durable();
        match durable.outbox() {
            Some(outbox) => outbox.flushed(durable.host()).await,
            None => Ok(()),
        }
    }

    /// How much this node's [store](Join::store) holds; `None` if it has none. Cancel safe.
    ///
    /// # Errors
    /// [`StoreError`] if it cannot be read, or the mesh was left.
    pub async fn store_usage(&self) -> Result<Option<Usage>, StoreError> {
        self.driver.durable().usage().await
    }

    /// Subscribes to what happens in the mesh. The first subscription begins with the join,
    /// later ones with the call.
    pub fn events(&self) -> Events {
        Events::new(self.driver.registry().events(), self.driver.clone(), Ok(Channels::All))
    }

    /// Subscribes to direct messages to this node.
    pub fn directs(&self) -> Directs {
        Directs::new(self.driver.registry().directs(), self.driver.clone(), Ok(Channels::All))
    }

    /// Sends a message of at most 32 KiB to one member alone and waits until its node
    /// acknowledged it. A member behind a router is asked to let this node in,
    /// through the mesh. Dropping the future does not take the message back.
    ///
    /// # Errors
    /// [`DirectError`] says whether it may have arrived all the same.
    pub async fn send_direct(&self, to: NodeId, payload: impl Into<Bytes> + Send) -> Result<(), DirectError> {
        let (reply, answer) = oneshot::channel();
        self.driver.command(Command::Direct { to, payload: payload.into(), reply }).await?;
        answer.await.map_err(|_| Left)?
    }

    /// Sets the propagation filter: it decides about every message, once, whether it is
    /// delivered here and whether it is passed on. Without one, both. A channel may have one of its
    /// own beside it ([`Channel::set_filter`]).
    ///
    /// Returns when it is in use: it judges whatever is published after that. It runs while the mesh
    /// waits for it, publishers too: it must not publish itself, nor wait for somebody who does.
    ///
    /// Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn set_filter(&self, filter: impl Filter + 'static) -> Result<(), Left> {
        self.driver.replace_filter(None, Some(Box::new(filter))).await
    }

    /// Removes the propagation filter. Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn clear_filter(&self) -> Result<(), Left> {
        self.driver.replace_filter(None, None).await
    }

    /// Asks the resolvers and tries to have one more link, as after a change of network.
    ///
    /// Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn refresh(&self) -> Result<(), Left> {
        self.driver.command(Command::Refresh).await
    }

    /// Reads the files with certificates now, rather than within the next 2 s: see
    /// [`CertificateFiles`](crate::CertificateFiles). Without effect in a mesh that has none.
    ///
    /// When it returns, no member whose certificate the files revoke is admitted any more. Those
    /// that are linked are expelled right after.
    ///
    /// Dropping the future may leave them to be read within the 2 s.
    ///
    /// # Errors
    /// [`ReloadError`]; what was read before still counts.
    pub async fn reload_certificates(&self) -> Result<(), ReloadError> {
        match self.driver.ask(Command::Reloader).await? {
            Some(reloader) => Ok(reloader.reload().await?),
            None => Ok(()),
        }
    }

    /// Has nothing to do with a node for a while: its links end at once, this node does not dial it and
    /// refuses it when it dials, and nothing it publishes is delivered here. A ban that there is lasts
    /// that long from now on.
    ///
    /// That is this node's own affair. The node stays a member, is told that it was banned, and the
    /// others hear its messages, by way of this node too; what to do with it is up to each. It may
    /// come back with a new identity as long as it has the mesh's credential: to keep somebody out,
    /// [change the password](Self::change_password) or revoke the certificate.
    ///
    /// A ban ends with the join: who leaves and joins again begins without any.
    ///
    /// Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`BanError`], and nothing changes. At most 1024 nodes are banned at a time.
    pub async fn ban(&self, node: NodeId, lasts: Duration) -> Result<(), BanError> {
        Ok(self.driver.ask(|reply| Command::Ban { node, lasts, reply }).await??)
    }

    /// Ends a ban. Says whether there was one. Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn unban(&self, node: NodeId) -> Result<bool, Left> {
        self.driver.ask(|reply| Command::Unban { node, reply }).await
    }

    /// Whom this node has banned. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn bans(&self) -> Result<Vec<Ban>, Left> {
        self.driver.ask(Command::Bans).await
    }

    /// Changes the mesh's password without leaving the mesh. Every member does so for itself, within
    /// `overlap` of the first: until that is over this node proves the new password and accepts
    /// the former one beside it. Then every node it has a link to must prove the new one, and loses
    /// its links if it does not.
    ///
    /// A second change within the overlap ends the first: the password before the last two counts
    /// no more.
    ///
    /// With the password there is already, the former one ends after `overlap`, if that is sooner than was
    /// said before: at once with zero, for when somebody has to go now.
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

    /// Takes a break from the mesh without leaving it: says goodbye to every neighbor and looks
    /// for none until [`resume`](Self::resume). The others keep this node as a member that is
    /// suspended. What is published meanwhile is held, within a limit. Without effect if the
    /// node is suspended already.
    ///
    /// Returns when the break is ordered; [`MeshEvent::Offline`](crate::MeshEvent::Offline)
    /// tells when the last link is closed, if the node was online.
    ///
    /// Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn suspend(&self) -> Result<(), Left> {
        self.driver.command(Command::Suspend).await
    }

    /// Ends a break. What the others published meanwhile is recovered as far as somebody still
    /// has it, and the rest is reported as gaps. Without effect if the node is not suspended.
    ///
    /// Returns when that is ordered; [`wait_online`](Self::wait_online) waits for a neighbor.
    ///
    /// Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn resume(&self) -> Result<(), Left> {
        self.driver.command(Command::Resume).await
    }

    /// Says something of this node to every member, in place of what was said before: a role,
    /// a presence text, a version. At most 512 bytes, which every member keeps; members of the
    /// first release do not see it. Changes within a tenth of a second are one; if there are
    /// more than one a second, they may take seconds to spread.
    ///
    /// The others are told by [`MeshEvent::MemberChanged`](crate::MeshEvent::MemberChanged),
    /// and find it in [`members`](Self::members). Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`MetadataError`], and nothing changes.
    pub async fn set_metadata(&self, metadata: impl Into<Bytes> + Send) -> Result<(), MetadataError> {
        let metadata = metadata.into();
        Ok(self.driver.ask(|reply| Command::SetMetadata { metadata, reply }).await??)
    }

    /// Who takes part, as far as this node knows, itself included; with those that recently
    /// left or failed. In a mesh of more members than `members_max` a sample:
    /// [`size`](Self::size) says so. Right after joining it is this node alone;
    /// [`wait_members`](Self::wait_members) waits for the others. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn members(&self) -> Result<Vec<MemberInfo>, Left> {
        self.driver.ask(Command::Members).await
    }

    /// How many members the mesh has, and whether [`members`](Self::members) tells of each.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn size(&self) -> Result<MeshSize, Left> {
        self.driver.ask(Command::Size).await
    }

    /// How this node stands in the mesh: links, addresses, resolvers. Cancel safe.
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

    /// What was counted since the mesh was joined. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn stats(&self) -> Result<MeshStats, Left> {
        self.driver.ask(Command::Stats).await
    }

    /// Whether this node has a neighbor.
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

    /// Waits until a neighbor told this node who takes part, and says it: the
    /// [`members`](Self::members) at that moment. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn wait_members(&self) -> Result<Vec<MemberInfo>, Left> {
        self.driver.wait_for(|readiness| readiness.members_known).await?;
        self.members().await
    }

    /// A ticket: a text with this mesh's name and addresses of nodes in it, signed by this
    /// node. It says where the mesh is, not what the password is. It ends after `lifetime`;
    /// without one, never. Cancel safe.
    ///
    /// # Errors
    /// [`InviteError`] if nobody could be dialed.
    pub async fn invite(&self, lifetime: Option<Duration>) -> Result<String, InviteError> {
        let invitation = Invitation::Find(lifetime);
        self.driver.ask(|reply| Command::Invite { invitation, reply }).await?
    }

    /// A ticket that lets newcomers into a mesh with a password who do not know that:
    /// [`Join::ticket`] is all they need. Whoever has the text can use it until `lifetime` is over, at
    /// most 30 days, or until it is [revoked](Self::revoke_ticket).
    ///
    /// With a number of `uses`, at most 1000, it admits so many nodes, each any number of times. This
    /// node counts them, so that it alone admits by the ticket, and only until it leaves. Without one,
    /// any member does.
    ///
    /// Who has joined is a member like any other, and can invite others.
    ///
    /// Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`InviteError`]; among others where the mesh has no password, or asks for certificates.
    pub async fn admit_by_ticket(
        &self,
        lifetime: Duration,
        uses: Option<NonZeroU32>,
    ) -> Result<String, InviteError> {
        let invitation = Invitation::Join { lifetime, uses };
        self.driver.ask(|reply| Command::Invite { invitation, reply }).await?
    }

    /// Takes a ticket back that admits. All members are told, whoever made it; one that is cut off
    /// from the others may admit by it until it hears of that, or the ticket ends. Whoever joined by
    /// it is a member, and stays one. Cancel safe: it is done or not begun.
    ///
    /// # Errors
    /// [`RevokeError`].
    pub async fn revoke_ticket(&self, ticket: &str) -> Result<(), RevokeError> {
        self.revoke(&ticket.parse()?).await
    }

    /// Like [`revoke_ticket`](Self::revoke_ticket), for a ticket that is parsed already. Cancel safe.
    ///
    /// # Errors
    /// [`RevokeError`].
    pub async fn revoke(&self, ticket: &Ticket) -> Result<(), RevokeError> {
        let (terms, _) = ticket.grant().ok_or(RevokeError::AdmitsNobody)?;
        let revocation = Revocation { grant: terms.id, expires_ms: terms.expires_ms };
        Ok(self.driver.ask(|reply| Command::Revoke { revocation, reply }).await?)
    }

    /// Leaves the mesh within 2 s. Up to one second (`leave_timeout`) goes to finding a custodian for
    /// this node's messages and those in its custody; [`events`](Self::events) name what none took.
    /// Every handle, channel and subscription ends with it. Leaving twice does no harm. Dropping the
    /// future does not stop the leaving.
    pub async fn leave(&self) {
        // A mesh that is left already has nobody to take the command.
        let _ = self.driver.command(Command::Leave(None)).await;
        self.driver.stopped().await;
    }

    /// Like [`leave`](Self::leave), but looks for a custodian for up to `timeout`, even if no other
    /// member is known, and returns the outcome. Dropping the future does not stop the leaving.
    ///
    /// # Errors
    /// [`LeaveError`] if no custodian took some messages. The mesh is left all the same.
    pub async fn leave_within(&self, timeout: Duration) -> Result<(), LeaveError> {
        let _ = self.driver.command(Command::Leave(Some(timeout.min(peerchannel_mesh::TIME_MAX)))).await;
        self.driver.stopped().await;
        self.driver.readiness().left_behind.into_result()
    }

    /// The mesh's name.
    #[must_use]
    pub fn mesh_name(&self) -> &MeshName {
        &self.driver.info().mesh_name
    }

    /// The mesh's id: of its name and its kind of credential.
    #[must_use]
    pub fn mesh_id(&self) -> MeshId {
        self.driver.info().mesh
    }

    /// This node's id.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.driver.info().node
    }

    /// The name this node shows in the mesh.
    #[must_use]
    pub fn name(&self) -> &MemberName {
        &self.driver.info().name
    }

    /// This node's join of the mesh. It rises with [`MeshEvent::Rejoined`](crate::MeshEvent::Rejoined).
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        *self.driver.info().epoch.borrow()
    }

    /// The UDP address this node listens at.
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
