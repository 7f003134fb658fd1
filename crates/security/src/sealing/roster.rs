//! The members in a keyring: everybody that was ever enrolled, whether or not it is online.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use peerchannel_wire::{KeyId, MemberName, NodeId, Rights};
use thiserror::Error;

use super::crypto::public_key_of_member;
use super::entries::KeyEntries;
use crate::certificate::{Chain, Expelled, Lineage, is_from_expeller};
use crate::{CLOCK_SKEW, CertificateFault, Expiry, IssueError};

/// Maximum number of members, which take about 2 KiB each. It is above the size of a complete member table.
pub(super) const MEMBERS_MAX: usize = 16_384;

/// One enrolled member, whether or not it is online.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RosterEntry {
    /// Its name. A name that was invited several times has an entry for each.
    pub name: MemberName,
    /// What it may do.
    pub rights: Rights,
    /// The members whose expulsion also expels it, because they invited or renewed it or one of its inviters. It is
    /// empty if only the owner has.
    pub inviters: Vec<MemberName>,
    /// When the newest known certificate of the member expires.
    pub expires: SystemTime,
    /// The validity of each renewal. The owner has none.
    pub lifetime: Option<Duration>,
    /// Whether it may connect.
    pub standing: Standing,
    /// Whether it created the mesh.
    pub is_owner: bool,
    /// Whether it may connect, and a node of its name is online. A keyring alone cannot tell, and leaves it `false`.
    pub is_online: bool,
}

/// Whether an enrolled member may connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Standing {
    /// It may.
    Valid,
    /// It may, but its renewal is overdue, and its certificate expires within 30 days.
    Expiring,
    /// Its certificate has expired, so it needs a new invitation.
    Expired,
    /// One of its inviters was expelled. It can be reinstated.
    InviterExpelled,
    /// Its name was expelled, so it needs a new invitation.
    Expelled,
}

impl Standing {
    /// Returns whether the member may connect.
    #[must_use]
    pub const fn is_active(self) -> bool {
        matches!(self, Self::Valid | Self::Expiring)
    }

    /// Returns the stable name that the command, JSON and Python use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Expiring => "expiring",
            Self::Expired => "expired",
            Self::InviterExpelled => "inviter_expelled",
            Self::Expelled => "expelled",
        }
    }
}

/// Why a member cannot be reinstated.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ReinstateFault {
    /// The roster has no such name.
    #[error("no member has this name")]
    Unknown,
    /// A member of that name may connect.
    #[error("it is not expelled")]
    Active,
    /// It was expelled by name, or has expired.
    #[error("it was expelled itself, or has expired: invite it again")]
    Final,
    /// Several keys have the name, so one may be an impostor that the inviter has certified.
    #[error("several members have this name, and one may be an impostor: invite the right one again")]
    Ambiguous,
    /// This member could not invite it.
    #[error(transparent)]
    Issue(#[from] IssueError),
}

/// The facts in a member's certificates.
#[derive(Debug)]
pub(super) struct Member {
    /// Renewals keep it.
    pub(super) id: KeyId,
    pub(super) name: MemberName,
    pub(super) signing_key: NodeId,
    pub(super) public_key: [u8; 32],
    pub(super) rights: Rights,
    /// The start of its validity, which a change of its rights advances.
    pub(super) since: u64,
    pub(super) lineage: Lineage,
    pub(super) expires: Duration,
    expiry: Expiry,
    lifetime: Option<Duration>,
    /// The key of the member in its chain that the owner invited. All that descend from it share their budgets.
    pub(super) account: [u8; 32],
    /// The entry with its certificates.
    pub(super) entry: KeyId,
}

impl Member {
    pub(super) fn read(entry: KeyId, certificates: &[Bytes]) -> Result<Self, CertificateFault> {
        let Chain { name, key, rights, since, expires, expiry, lifetime, lineage, top_key } =
            Chain::read(certificates)?;
        let public_key = public_key_of_member(&key).ok_or(CertificateFault::WrongUsage)?;
        // An inviter can certify any key, so the key alone must not identify a member.
        let facts = format!("{since} {} {rights}\n{name}", u8::from(lineage.is_owner()));
        let hash = blake3::derive_key("peerchannel/1 keyring member id", &[&key, facts.as_bytes()].concat());
        let id = std::array::from_fn(|index| hash[index]);
        let signing_key = NodeId::from_bytes(key);
        Ok(Self {
            id,
            name,
            signing_key,
            public_key,
            rights,
            since,
            lineage,
            expires,
            expiry,
            lifetime,
            account: top_key,
            entry,
        })
    }

    pub(super) fn describe(&self, expelled: &Expelled, now: Duration) -> RosterEntry {
        let mut inviters: Vec<_> = self.lineage.iter().skip(1).map(|it| it.name.clone()).collect();
        inviters.sort();
        inviters.dedup();
        let standing = if expelled.applies_only_to_inviters(&self.lineage) {
            Standing::InviterExpelled
        } else if expelled.applies_to(&self.lineage) {
            Standing::Expelled
        } else if !self.is_active(expelled, now) {
            Standing::Expired
        } else if self.expiry.is_near(now) {
            Standing::Expiring
        } else {
            Standing::Valid
        };
        RosterEntry {
            name: self.name.clone(),
            rights: self.rights.clone(),
            inviters,
            expires: UNIX_EPOCH + self.expires,
            lifetime: self.lifetime,
            standing,
            is_owner: self.lineage.is_owner(),
            is_online: false,
        }
    }

    /// Returns whether it would be admitted.
    pub(super) fn is_active(&self, expelled: &Expelled, now: Duration) -> bool {
        now <= self.expires.saturating_add(CLOCK_SKEW) && !expelled.applies_to(&self.lineage)
    }

    /// Returns what stays the same when its rights are changed.
    pub(super) const fn holder(&self) -> (&MemberName, NodeId) {
        (&self.name, self.signing_key)
    }

    /// Returns whether these certificates replace those of `known`. Nodes with the same expulsions agree on that.
    ///
    /// An inviter can certify another member's key with a later expiry, which must not outlast its own expulsion.
    pub(super) fn supersedes(&self, known: &Self, expelled: &Expelled) -> bool {
        let rank = |it: &Self| (!expelled.applies_to(&it.lineage), it.expires, it.entry);
        rank(self) > rank(known)
    }
}

pub(super) type Roster = BTreeMap<KeyId, Member>;

/// Chooses the member of a full roster that makes room for `newcomer`, if any should.
///
/// That is one for which `is_obsolete` holds, or else one of an account that is larger than the newcomer's. An inviter
/// that floods the roster therefore displaces only its own invitees.
pub(super) fn displaced(
    roster: &Roster,
    newcomer: &Member,
    is_obsolete: impl Fn(&Member) -> bool,
    me: &KeyId,
) -> Option<KeyId> {
    let mut sizes = BTreeMap::<_, usize>::new();
    roster.values().for_each(|member| *sizes.entry(member.account).or_default() += 1);
    let size = |member: &Member| sizes.get(&member.account).copied().unwrap_or_default();
    let others = roster.values().filter(|member| member.id != *me);
    let victim = others.max_by_key(|member| (is_obsolete(member), size(member)))?;
    (is_obsolete(victim) || size(victim) > size(newcomer) + 1).then_some(victim.id)
}

/// Returns the entries that a change of rights has replaced: the expelled ones whose holder has a later certificate.
pub(super) fn replaced(roster: &Roster, expelled: &Expelled) -> BTreeSet<KeyId> {
    let mut latest = BTreeMap::new();
    for member in roster.values() {
        let since = latest.entry(member.holder()).or_insert(member.since);
        *since = member.since.max(*since);
    }
    let is_replaced =
        |it: &&Member| latest.get(&it.holder()) > Some(&it.since) && expelled.applies_to(&it.lineage);
    roster.values().filter(is_replaced).map(|member| member.id).collect()
}

/// Returns the valid entry for the holder of an expelled certificate: a reinstatement, or else the earliest change of
/// its rights by a member that may make one.
pub(super) fn successor<'a>(
    (roster, entries): (&'a Roster, &KeyEntries),
    of: &Member,
    expelled: &Expelled,
    now: Duration,
) -> Option<&'a Member> {
    if let Some(same) = roster.get(&of.id).filter(|member| member.is_active(expelled, now)) {
        return Some(same);
    }
    let later = roster.values().filter(|member| member.holder() == of.holder() && member.since > of.since);
    let is_change = |member: &&Member| {
        member.is_active(expelled, now)
            && entries.chain(&member.entry).is_some_and(|chain| is_from_expeller(&chain, &of.rights))
    };
    later.filter(is_change).min_by_key(|member| member.since)
}

/// Returns the one member of a name that only the expulsion of an inviter keeps out.
pub(super) fn reinstatable<'a>(
    roster: &'a Roster,
    name: &MemberName,
    expelled: &Expelled,
    now: Duration,
) -> Result<&'a Member, ReinstateFault> {
    let mut named: Vec<_> = roster.values().filter(|member| member.name == *name).collect();
    if named.is_empty() {
        return Err(ReinstateFault::Unknown);
    }
    if named.iter().any(|member| member.is_active(expelled, now)) {
        return Err(ReinstateFault::Active);
    }
    named.retain(|it| expelled.applies_only_to_inviters(&it.lineage) && !it.expiry.has_passed(now));
    match named[..] {
        [member] => Ok(member),
        [] => Err(ReinstateFault::Final),
        _ => Err(ReinstateFault::Ambiguous),
    }
}
