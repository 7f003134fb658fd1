//! The members in a keyring: everybody that was ever enrolled, whether or not it is online.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{KeyId, NodeId, Rights};

use super::crypto::public_key_of_member;
use crate::certificate::{Chain, Expelled, Lineage};
use crate::{CLOCK_SKEW, CertificateFault};

/// Maximum number of members, which take about 2 KiB each. It is above the size of a complete member table.
pub(super) const MEMBERS_MAX: usize = 16_384;

/// The facts in a member's certificates.
#[derive(Debug)]
pub(super) struct Member {
    /// Renewals keep it.
    pub(super) id: KeyId,
    pub(super) signing_key: NodeId,
    pub(super) public_key: [u8; 32],
    pub(super) rights: Rights,
    pub(super) lineage: Lineage,
    pub(super) expires: Duration,
    /// The key of the member in its chain that the owner invited. All that descend from it share their budgets.
    pub(super) account: [u8; 32],
    /// The entry with its certificates.
    pub(super) entry: KeyId,
}

impl Member {
    pub(super) fn read(entry: KeyId, certificates: &[Bytes]) -> Result<Self, CertificateFault> {
        let Chain { name, key, rights, since, expires, lineage, top_key } = Chain::read(certificates)?;
        let public_key = public_key_of_member(&key).ok_or(CertificateFault::WrongUsage)?;
        // An inviter can certify any key, so the key alone must not identify a member.
        let facts = format!("{since} {} {rights}\n{name}", u8::from(lineage.is_owner()));
        let hash = blake3::derive_key("peerchannel/1 keyring member id", &[&key, facts.as_bytes()].concat());
        let (id, signing_key) = (std::array::from_fn(|index| hash[index]), NodeId::from_bytes(key));
        Ok(Self { id, signing_key, public_key, rights, lineage, expires, account: top_key, entry })
    }

    /// Returns whether it would be admitted.
    pub(super) fn is_active(&self, expelled: &Expelled, now: Duration) -> bool {
        now <= self.expires.saturating_add(CLOCK_SKEW) && !expelled.applies_to(&self.lineage)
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
