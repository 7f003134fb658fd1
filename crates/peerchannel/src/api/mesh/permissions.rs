//! The methods of [`Mesh`] for rights, enrollment and expulsion.

use std::time::Duration;

use peerchannel_runtime::time::timeout;
use peerchannel_security::{ExpulsionFault, MemberCredential, RosterEntry, Standing};
use peerchannel_wire::{ChannelPattern, MemberName, NodeId, Right, Rights};

use super::Mesh;
use crate::driver::Command;
use crate::host::MemberSource;
use crate::types::{ExpelError, Left, Message, ReinstateError, SetRightsError, log_target};

/// How long a change of rights waits for a neighbor's roster.
const NEIGHBOR_TIMEOUT: Duration = Duration::from_secs(10);

/// Permissions, in a mesh with certificates.
impl Mesh {
    /// Returns this member's current rights. Without certificates it has all.
    ///
    /// If they were [changed](Self::set_rights) while it was offline, it learns that as it connects. A program that
    /// lacks a right should therefore [wait until it is online](Self::wait_online) before it gives up.
    #[must_use]
    pub fn rights(&self) -> &Rights {
        self.driver.info().rights()
    }

    /// Waits until a change of this member's rights makes `check` fail, and returns its error. For consumer groups.
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn lost_right<E>(&self, check: impl Fn(&Rights) -> Result<(), E>) -> E {
        let Some(mut changes) = self.driver.info().member().map(MemberSource::changes) else {
            return std::future::pending().await;
        };
        loop {
            if let Err(error) = check(self.rights()) {
                return error;
            }
            // This handle keeps the sender alive.
            let _ = changes.changed().await;
        }
    }

    /// Returns the rights of a member, or of the publisher of a message that this node has recently received, even if
    /// it has left. A program that acts on behalf of a message's publisher should check them.
    ///
    /// Returns `None` for any other node of a mesh with rights, and inside a [`Filter`](crate::Filter).
    #[must_use]
    pub fn rights_of(&self, node: NodeId) -> Option<Rights> {
        (!self.driver.is_reentered()).then(|| self.driver.host().rights_of(node)).flatten()
    }

    /// Like [`rights_of`](Self::rights_of), but returns the rights that a recently received message was published
    /// with, if they have [changed](Self::set_rights) since and this node or an archive remembers them.
    ///
    /// A hostile member can pass off a new message as one from before the change, in a channel in which it may still
    /// publish. Use `rights_of` to decide what a member may do now.
    #[must_use]
    pub fn rights_at_publish(&self, message: &Message) -> Option<Rights> {
        if self.driver.is_reentered() {
            return None;
        }
        let former = self.driver.host().trust().former_records().rights(message.from, message.epoch);
        former.or_else(|| self.rights_of(message.from))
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
    /// again, and its invitees can be [reinstated](Self::reinstate). Cancel safe: it takes full effect or none.
    ///
    /// A name that the roster lacks is expelled too, with a warning in the log. Call
    /// [`preview_expulsion`](Self::preview_expulsion) first to catch a misspelling.
    ///
    /// # Errors
    /// [`ExpelError`], for example if this member lacks the right to expel.
    pub async fn expel(&self, name: &str) -> Result<Vec<NodeId>, ExpelError> {
        let name = name_to_expel(name)?;
        match self.affected_by(&name) {
            Ok(_) | Err(ExpelError::NoRoster) => {}
            Err(ExpelError::Unknown) => tracing::warn!(
                target: log_target::CERTIFICATES,
                "expelling {:?}, which the roster does not list",
                name.as_str()
            ),
            Err(error) if self.driver.info().checks_own_rights() => return Err(error),
            Err(_) => {}
        }
        let (nodes, store) = self.driver.ask(|reply| Command::Expel { name, through: None, reply }).await??;
        if let Some(sealing) = self.driver.parts().sealing() {
            sealing.update_keys().await;
        }
        store.flush().await.map_err(|(path, error)| ExpelError::NotStored { path, error })?;
        Ok(nodes)
    }

    /// Lists the members that [`expel`](Self::expel) would remove: those of that name, and those that they have invited
    /// or renewed. It is empty if they are expelled already. Cancel safe.
    ///
    /// # Errors
    /// Those of `expel`, and [`ExpelError::Unknown`] if the roster has no such name.
    pub async fn preview_expulsion(&self, name: &str) -> Result<Vec<RosterEntry>, ExpelError> {
        let name = name_to_expel(name)?;
        if let Some(roster) = self.driver.parts().roster() {
            roster.await_exchange().await;
        }
        match self.affected_by(&name) {
            Err(ExpelError::Unknown) if self.expelled().await?.contains(&name) => Ok(Vec::new()),
            result => result,
        }
    }

    fn affected_by(&self, name: &MemberName) -> Result<Vec<RosterEntry>, ExpelError> {
        let roster = self.driver.parts().roster().ok_or(ExpelError::NoRoster)?;
        self.rights().check(Right::Expel).map_err(ExpulsionFault::from)?;
        let is_expelled = |entry: &RosterEntry| entry.standing == Standing::Expelled;
        let named = roster.named(name);
        let mut affected = roster.affected_by(name);
        if named.is_empty() && affected.is_empty() {
            return Err(ExpelError::Unknown);
        }
        affected.retain(|entry| !is_expelled(entry));
        // Those that an earlier expulsion has removed are only affected if they are named.
        affected.retain(|entry| entry.standing != Standing::InviterExpelled || entry.name == *name);
        if affected.is_empty() && named.iter().any(|entry| entry.is_owner) {
            return Err(ExpelError::Owner);
        }
        let is_immune = |entry: &RosterEntry| {
            entry.standing.is_active() && !entry.is_owner && !entry.rights.is_restricted()
        };
        if self.rights().is_restricted() && named.iter().any(is_immune) {
            return Err(ExpelError::Unrestricted);
        }
        if roster.would_expel_itself(name) {
            return Err(ExpulsionFault::Oneself.into());
        }
        Ok(affected)
    }

    /// Gives new certificates to members that are out only because one of their inviters was expelled. They keep their
    /// names, keys and rights, and this member becomes their inviter.
    ///
    /// Each gets its certificate from any other member when it next connects. A running one waits 8 s for it before it
    /// leaves, so call this right after [`expel`](Self::expel). Cancel safe: it takes full effect or none.
    ///
    /// # Errors
    /// [`ReinstateError`], for example if this member could not invite one of them.
    pub async fn reinstate(
        &self,
        names: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<(), ReinstateError> {
        let names: Vec<_> =
            names.into_iter().map(|name| MemberName::new(name.as_ref())).collect::<Result<_, _>>()?;
        let (Some(credential), Some(roster)) = (self.credential(), self.driver.parts().roster()) else {
            return Err(ReinstateError::NoCredential);
        };
        roster.await_exchange().await;
        if self.driver.host().has_left() {
            return Err(Left.into());
        }
        roster
            .reinstate(&credential, &names)
            .map_err(|(name, fault)| ReinstateError::Refused { name: name.to_string(), fault })?;
        if let Some(sealing) = self.driver.parts().sealing() {
            sealing.update_keys().await;
        }
        roster.save().await.map_err(|(path, error)| ReinstateError::NotStored { path, error })
    }

    /// Replaces the rights of a member, whether or not it is online. Returns `false` if it has these rights already.
    ///
    /// Its certificate is expelled, and a new one for the same key reaches it through any other member. It keeps
    /// running, and so do its invitees. This member must be able to expel it, and to invite it with `rights`.
    ///
    /// # Cancel safety
    /// If the future is dropped, both certificates may be valid until the call is repeated.
    ///
    /// # Errors
    /// [`SetRightsError`], for example if no other member comes online within 10 s.
    pub async fn set_rights(&self, name: &str, rights: &Rights) -> Result<bool, SetRightsError> {
        let name = MemberName::new(name)?.normalized();
        let (Some(member), Some(roster)) = (self.driver.info().member(), self.driver.parts().roster()) else {
            return Err(SetRightsError::NoCredential);
        };
        let connect = async {
            self.wait_online().await?;
            roster.exchanged().await;
            Ok::<_, Left>(())
        };
        timeout(NEIGHBOR_TIMEOUT, connect).await.map_err(|_| SetRightsError::NoNeighbor)??;
        let Some(plan) = roster.plan_rights(&member.credential(), &name, rights)? else { return Ok(false) };

        // The certificates go first, so that whoever refuses the old ones can offer them.
        roster.add_planned(&plan);
        timeout(NEIGHBOR_TIMEOUT, roster.exchanged()).await.map_err(|_| SetRightsError::NotPassedOn)?;
        let through = Some(plan.through());
        let expelled = self.driver.ask(|reply| Command::Expel { name, through, reply }).await?;
        let (_, store) = expelled.map_err(SetRightsError::Expel)?;
        roster.add_planned(&plan);
        if let Some(sealing) = self.driver.parts().sealing() {
            sealing.update_keys().await;
        }
        let stored = roster.save().await.and(store.flush().await);
        stored.map(|()| true).map_err(|(path, error)| SetRightsError::NotStored { path, error })
    }

    /// Lists everybody that was enrolled, whether online or not, in the order of their names. It is empty unless this
    /// node has joined with a member file or credential.
    ///
    /// Every member keeps a copy. If this node has just connected, it waits up to 2 s for a neighbor's. Cancel safe.
    pub async fn roster(&self) -> Vec<RosterEntry> {
        match self.driver.parts().roster() {
            Some(roster) => roster.entries().await,
            None => Vec::new(),
        }
    }

    /// Returns whether the [roster](Self::roster) lists everybody, provided that the owner's own copy is current.
    ///
    /// That needs a mesh that release 0.4.0 or a later one has created, and in which only the owner may invite. The owner
    /// must be online, and this node must have had a neighbor's copy, for which it waits like `roster`. Cancel safe.
    pub async fn is_roster_complete(&self) -> bool {
        match self.driver.parts().roster() {
            Some(roster) => roster.is_complete().await,
            None => false,
        }
    }

    /// Lists the names that this node knows to have been expelled, including those that were invited again or have
    /// had their rights changed. Cancel safe.
    ///
    /// # Errors
    /// [`Left`].
    pub async fn expelled(&self) -> Result<Vec<MemberName>, Left> {
        self.driver.ask(Command::Expelled).await
    }
}

fn name_to_expel(name: &str) -> Result<MemberName, ExpelError> {
    let name = MemberName::new(name)?.normalized();
    if name.as_str().trim().is_empty() { Err(ExpelError::Nameless) } else { Ok(name) }
}
