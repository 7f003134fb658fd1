//! A change of a member's rights: the expulsion of its certificate, and the certificates that replace those to which
//! that applies (docs/protocol.md section 12.5).

use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{Exclusion, MemberName, Right, Rights};
use thiserror::Error;

use super::entries::KeyEntries;
use super::roster::{Member, Roster};
use crate::certificate::{Expelled, RightsChange};
use crate::{CLOCK_SKEW, IssueError, MemberCredential};

/// Maximum number of interrupted changes of one member that a later change completes.
const UNFINISHED_MAX: u64 = 10;

/// Why a member's rights cannot be changed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SetRightsFault {
    /// The roster has no such name.
    #[error("the roster has no member of that name")]
    Unknown,
    /// No member of that name may connect.
    #[error(
        "that member is expelled or has expired: invite it again, or reinstate it if only its inviter was expelled"
    )]
    Inactive,
    /// Several keys have the name, or one key was certified under it twice.
    #[error("several members have that name: expel it, and invite each under a name of its own")]
    Ambiguous,
    /// The member created the mesh.
    #[error("that member is the mesh's owner, which always has all rights")]
    Owner,
    /// The member has all rights, and this one does not.
    #[error("that member has all rights, so only another member with all rights can change them")]
    Unrestricted,
    /// The change would expel this member's own certificate.
    #[error("a member cannot change its own rights, or those of a member that invited it")]
    Oneself,
    /// This member lacks the right to expel, or could not invite the member with its new rights.
    #[error(transparent)]
    Issue(#[from] IssueError),
    /// This member could not invite one of the other's invitees, which all need new certificates.
    #[error("its invitee {name:?} needs a new certificate too, which fails: {error}")]
    #[non_exhaustive]
    Invitee {
        /// The name of the invitee.
        name: String,
        /// The cause.
        error: IssueError,
    },
}

/// The certificates of one change of rights, from [`Keyring::plan_rights`](super::Keyring::plan_rights).
#[derive(Debug)]
pub struct RightsPlan {
    through: u64,
    /// The member's new chain, and then those of its invitees.
    chains: Vec<Vec<Bytes>>,
}

impl RightsPlan {
    /// Returns the [`through`](peerchannel_wire::Expulsion::through) of the expulsion that completes the change.
    #[must_use]
    pub const fn through(&self) -> u64 {
        self.through
    }

    pub(super) fn chains(&self) -> &[Vec<Bytes>] {
        &self.chains
    }

    /// Issues the certificates. Returns `None` if nothing would change.
    pub(super) fn new(
        (roster, entries, expelled): (&Roster, &KeyEntries, &Expelled),
        credential: &MemberCredential,
        name: &MemberName,
        rights: &Rights,
        now: Duration,
    ) -> Result<Option<Self>, SetRightsFault> {
        credential.rights().check(Right::Expel).map_err(IssueError::from)?;
        let is_unrestricted = !credential.rights().is_restricted();
        let named = select(roster, expelled, name, now)?;
        let (Some(first), Some(last)) = (named.first(), named.last()) else {
            return Err(SetRightsFault::Inactive);
        };
        if !is_unrestricted && named.iter().any(|member| !member.rights.is_restricted()) {
            return Err(SetRightsFault::Unrestricted);
        }
        if named.iter().all(|member| member.rights == *rights) {
            return Ok(None);
        }

        let through = last.since;
        let mut expulsion = Expelled::default();
        expulsion.extend([Exclusion::new(name.clone(), through, is_unrestricted)]);
        let own = Member::read([0; 16], credential.chain()).map_err(IssueError::from)?;
        if expulsion.applies_to(&own.lineage) {
            return Err(SetRightsFault::Oneself);
        }

        let change = RightsChange { name: name.clone(), rights: rights.clone(), through };
        let issue = |member: &Member| {
            let chain = entries.chain(&member.entry).ok_or(IssueError::NotRenewable)?;
            credential.apply_change(&chain, &change, now)
        };
        let mut chains = vec![issue(first)?];
        for member in roster.values() {
            let is_invitee = member.name != *name && expulsion.applies_to(&member.lineage);
            if is_invitee && member.is_active(expelled, now) {
                let failure = |error| SetRightsFault::Invitee { name: member.name.to_string(), error };
                chains.push(issue(member).map_err(failure)?);
            }
        }
        Ok(Some(Self { through, chains }))
    }
}

/// Returns the valid entries of a name, the earliest first. One key has several after concurrent or interrupted changes.
///
/// Any inviter can add an entry for any name and key. Its start of validity must not date the new certificates beyond
/// the reach of an expulsion.
fn select<'a>(
    roster: &'a Roster,
    expelled: &Expelled,
    name: &MemberName,
    now: Duration,
) -> Result<Vec<&'a Member>, SetRightsFault> {
    let mut named: Vec<_> = roster.values().filter(|member| member.name == *name).collect();
    if named.is_empty() {
        return Err(SetRightsFault::Unknown);
    }
    if named.iter().any(|member| member.lineage.is_owner()) {
        return Err(SetRightsFault::Owner);
    }
    named.retain(|member| member.is_active(expelled, now));
    named.sort_by_key(|member| member.since);
    let is_same = |member: &&Member| {
        member.holder() == named[0].holder() && member.since <= named[0].since + UNFINISHED_MAX
    };
    if !named.iter().all(is_same) {
        return Err(SetRightsFault::Ambiguous);
    }
    named.retain(|member| member.since <= (now + CLOCK_SKEW).as_secs());
    Ok(named)
}
