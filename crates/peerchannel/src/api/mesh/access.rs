//! The methods of [`Mesh`] for access control: tickets, bans, passwords and certificates.

use std::num::NonZeroU32;
use std::time::Duration;

use peerchannel_security::Password;
use peerchannel_wire::{CredentialKind, NodeId, Revocation, Ticket};

use super::Mesh;
use crate::credentials::Invitation;
use crate::driver::{self, Command};
use crate::platform::blocking;
use crate::types::{Ban, BanError, ChangePasswordError, InviteError, Left, ReloadError, RevokeError};

/// Access control.
impl Mesh {
    /// Creates a ticket: a string with the mesh name and the addresses of some nodes, signed by this node.
    /// It does not contain the password. It expires after `lifetime`, or never without one.
    ///
    /// In the first 6 s after the join, this and the other methods that create tickets wait for a directory's relay and
    /// for a port mapping, if the node uses them. Cancel safe.
    ///
    /// # Errors
    /// [`InviteError`] if no node has a dialable address.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann)]
    /// # use std::time::Duration;
    /// use peerchannel::security::Ticket;
    ///
    /// let text = ann.invite(Some(Duration::from_secs(3600))).await?;
    /// let ticket: Ticket = text.parse()?;
    /// assert_eq!(ticket.facts().mesh.as_str(), "kitchen");
    /// # Ok(()) }
    /// ```
    pub async fn invite(&self, lifetime: Option<Duration>) -> Result<String, InviteError> {
        self.ticket(Invitation::Find(lifetime)).await
    }

    pub(in crate::api) async fn ticket(&self, invitation: Invitation) -> Result<String, InviteError> {
        self.driver.ask(Command::Startup).await?.finished().await;
        self.driver.ask(|reply| Command::Invite { invitation, reply }).await?
    }

    /// Creates a ticket that admits newcomers to a password mesh without the password: they need only
    /// [`Join::ticket`](crate::Join::ticket). Anyone who has the text can use it until `lifetime` is over, at
    /// most 30 days, or until it is [revoked](Self::revoke_ticket).
    ///
    /// `uses` limits how many distinct nodes the ticket admits, and is at most 1000. Each of those nodes may
    /// use the ticket repeatedly. Only this node counts the uses. Therefore no other member accepts the
    /// ticket, and the ticket becomes invalid when this node leaves. Without `uses`, every member accepts it.
    ///
    /// A node that joins by ticket is a full member, and can invite others.
    ///
    /// Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`InviteError`], for example if the mesh has no password or requires certificates.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// # use std::time::Duration;
    /// # use peerchannel::Mesh;
    /// # let password = "violet anchor tundra pickle orbit lamp";
    /// let ann = Mesh::join("kitchen").password(password).listen(loopback).resolver("none").await?;
    /// let ticket = ann.admit_by_ticket(Duration::from_secs(600), None).await?;
    ///
    /// // Bob does not know the password.
    /// let bob = Mesh::join_ticket(ticket).listen(loopback).await?;
    /// assert_eq!(bob.wait_members().await?.len(), 2);
    /// # Ok(()) }
    /// ```
    pub async fn admit_by_ticket(
        &self,
        lifetime: Duration,
        uses: Option<NonZeroU32>,
    ) -> Result<String, InviteError> {
        self.ticket(Invitation::Join { lifetime, uses }).await
    }

    /// Revokes an admitting ticket, whichever member created it. All members are notified; a partitioned
    /// member may accept the ticket until it learns of the revocation or the ticket expires. Nodes that have
    /// joined with it stay members. Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`RevokeError`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// # use std::time::Duration;
    /// # use peerchannel::{Mesh, MeshEvent};
    /// # let password = "violet anchor tundra pickle orbit lamp";
    /// # let ann = Mesh::join("kitchen").password(password).listen(loopback).resolver("none").await?;
    /// let ticket = ann.admit_by_ticket(Duration::from_secs(600), None).await?;
    /// ann.revoke_ticket(&ticket).await?;
    ///
    /// let bob = Mesh::join_ticket(ticket).listen(loopback).await?;
    /// let mut events = bob.events();
    /// while !matches!(events.next().await, Some(MeshEvent::Refused { .. })) {}
    /// assert!(!bob.is_online());
    /// # Ok(()) }
    /// ```
    pub async fn revoke_ticket(&self, ticket: &str) -> Result<(), RevokeError> {
        self.revoke(&ticket.parse()?).await
    }

    /// Revokes a ticket like [`revoke_ticket`](Self::revoke_ticket), but takes it already parsed.
    /// Cancel safe.
    ///
    /// # Errors
    /// [`RevokeError`].
    pub async fn revoke(&self, ticket: &Ticket) -> Result<(), RevokeError> {
        let (terms, _) = ticket.grant().ok_or(RevokeError::AdmitsNobody)?;
        let revocation = Revocation { grant: terms.id, expires_ms: terms.expires_ms };
        Ok(self.driver.ask(|reply| Command::Revoke { revocation, reply }).await?)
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
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// # use std::time::Duration;
    /// ann.ban(bob.node_id(), Duration::from_secs(60)).await?;
    /// assert_eq!(ann.bans().await?[0].node, bob.node_id());
    /// assert!(ann.unban(bob.node_id()).await?);
    /// # Ok(()) }
    /// ```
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
    /// first member's change. `overlap` is the period during which this node uses the new password but also
    /// accepts the previous one. Afterwards every linked node must prove the new password, or it loses its
    /// links.
    ///
    /// A second change during that period ends the first change's overlap: only the last two passwords are
    /// accepted.
    ///
    /// Calling this method with the current password can shorten a running overlap to `overlap`, but not
    /// extend it. Zero ends the overlap at once, to expel a member immediately.
    ///
    /// Deriving the new key takes about 0.2 s. Dropping the future during that time changes nothing.
    ///
    /// # Errors
    /// [`ChangePasswordError`], and nothing changes.
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!()]
    /// # use std::time::Duration;
    /// # use peerchannel::{Mesh, MeshEvent};
    /// # let password = "violet anchor tundra pickle orbit lamp";
    /// # let ann = Mesh::join("kitchen").password(password).listen(loopback).resolver("none").await?;
    /// let mut events = ann.events();
    /// let overlap = Duration::from_secs(600);
    /// ann.change_password("walnut ferry cobalt meadow signal drum", overlap).await?;
    /// while events.next().await.expect("the mesh is open") != (MeshEvent::PasswordChanged { overlap }) {}
    /// # Ok(()) }
    /// ```
    pub async fn change_password(
        &self,
        password: impl AsRef<str> + Send,
        overlap: Duration,
    ) -> Result<(), ChangePasswordError> {
        let info = self.driver.info();
        if !matches!(info.kind(), CredentialKind::Password | CredentialKind::PasswordAndCertificate) {
            return Err(ChangePasswordError::NoPassword);
        }
        let password = Password::new(password.as_ref())?;
        if !info.weak_password() {
            password.check_strength()?;
        }
        if let Some(cache) = info.key_cache().cloned() {
            let mesh = info.mesh();
            blocking(move || cache.remove(&mesh)).await?;
        }
        let password = driver::stretch(password, info.mesh_name().clone(), info.kind(), None).await??;
        Ok(self.driver.ask(|reply| Command::ChangePassword { password, overlap, reply }).await?)
    }

    /// Reloads the certificate files now rather than within the next 2 s:
    /// see [`CertificateFiles`](crate::CertificateFiles). Has no effect in a mesh without certificates.
    ///
    /// Once it returns, members whose certificates the files revoke are no longer admitted. If such a member
    /// has a link to this node, it is expelled right afterwards.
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
}
