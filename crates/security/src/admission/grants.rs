//! Ticket grants. A grant is the part of a ticket that admits the ticket's holder to a password mesh.
//!
//! A grant's secret is derived from the mesh's password and the grant's terms, such as its expiry time. Every
//! member can therefore compute the secret from the terms that the holder presents. Non-members can neither
//! forge a grant nor change its terms.
//!
//! This module stores only what cannot be derived: the revocations, and the use counts of limited-use grants.
//! Only the node that issued a grant counts its uses (docs/protocol.md section 2.9).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_wire::limits::GRANT_LIFETIME_MAX;
use peerchannel_wire::{AdmissionRefusal, GrantId, GrantTerms, NodeId, Revocation};
use thiserror::Error;

/// Maximum number of limited-use ticket grants whose uses one node counts at a time (a guess).
const COUNTED_MAX: usize = 1024;

/// Maximum number of uses of a limited-use grant. To invite more nodes, issue an unlimited grant.
pub const GRANT_USES_MAX: u32 = 1000;

/// Maximum number of ticket revocations that a node stores, including those received from other members
/// (protocol.md section 2.9).
const REVOKED_MAX: usize = 1024;

/// Tolerated clock skew between the member that issues a ticket grant and the member that checks it. A grant
/// is refused if its remaining lifetime exceeds the maximum grant lifetime by more than this skew.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The reason that a grant could not be issued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum GrantError {
    /// The mesh has no password, or requires certificates as well. Only a password-only mesh supports grants.
    #[error("only a ticket for a mesh with a password, and without certificates, can admit its holder")]
    NoPassword,
    /// This node joined with a ticket and has not been admitted yet, so it does not know the password.
    #[error("this node has not been admitted yet: wait until it is online")]
    NotAdmitted,
    /// The mesh's password is too weak. A ticket's holder could use the grant to guess the password offline.
    #[error("the mesh's password is too weak: an admitting ticket would allow offline guessing")]
    WeakPassword,
    /// The requested lifetime of the grant exceeds the limit of 30 days.
    #[error("an admitting ticket lasts at most 30 days")]
    TooLong,
    /// The requested number of uses is out of range.
    #[error("a ticket admits 1 to {GRANT_USES_MAX} nodes, or any number")]
    Uses,
    /// This node already has the maximum number of limited-use grants that have neither expired nor been
    /// revoked.
    #[error("{COUNTED_MAX} limited-use tickets are outstanding, which is the limit: revoke some first")]
    TooMany,
}

/// The use counts and revocations of grants. Clones share the state.
#[derive(Debug, Clone, Default)]
pub(super) struct Grants(Arc<Mutex<GrantTable>>);

#[derive(Debug, Default)]
struct GrantTable {
    // Invariant: at most `COUNTED_MAX` entries, and no entry has more nodes than uses.
    counted: BTreeMap<GrantId, Counted>,
    // Expiry time of each revocation. Invariant: at most `REVOKED_MAX` entries.
    revoked: BTreeMap<GrantId, u64>,
}

impl GrantTable {
    /// Checks that a grant with the given terms admits `node` now. Returns the grant's use counter, or `None`
    /// if the grant has no use limit.
    fn grant(
        &mut self,
        terms: &GrantTerms,
        me: &NodeId,
        node: &NodeId,
        now_ms: u64,
    ) -> Result<Option<&mut Counted>, AdmissionRefusal> {
        if self.revoked.contains_key(&terms.id) {
            return Err(AdmissionRefusal::TicketRevoked);
        }
        // Members never issue longer grants, which would outlive their revocation.
        let longest = GRANT_LIFETIME_MAX + CLOCK_SKEW_MAX;
        if terms.expires_ms <= now_ms || u128::from(terms.expires_ms - now_ms) > longest.as_millis() {
            return Err(AdmissionRefusal::TicketExpired);
        }
        if terms.uses.is_none() {
            return Ok(None);
        }
        if terms.inviter != *me {
            return Err(AdmissionRefusal::TicketElsewhere);
        }
        let counted = self.counted.get_mut(&terms.id).filter(|grant| grant.admits(node));
        counted.map(Some).ok_or(AdmissionRefusal::TicketUsedUp)
    }
}

#[derive(Debug)]
struct Counted {
    uses: u32,
    // Stored by id, so that a node that rejoins after a restart is not counted twice.
    admitted: BTreeSet<NodeId>,
    expires_ms: u64,
}

impl Counted {
    fn admits(&self, node: &NodeId) -> bool {
        self.admitted.contains(node) || self.left() > 0
    }

    fn left(&self) -> u32 {
        self.uses.saturating_sub(u32::try_from(self.admitted.len()).unwrap_or(u32::MAX))
    }
}

impl Grants {
    /// Starts counting the uses of a limited-use grant. Does nothing for an unlimited one.
    pub(super) fn issue(&self, terms: &GrantTerms, now_ms: u64) -> Result<(), GrantError> {
        let Some(uses) = terms.uses else { return Ok(()) };
        if uses.get() > GRANT_USES_MAX {
            return Err(GrantError::Uses);
        }
        let mut known = self.lock();
        known.counted.retain(|_, grant| grant.expires_ms > now_ms);
        if known.counted.len() >= COUNTED_MAX {
            return Err(GrantError::TooMany);
        }
        let (admitted, expires_ms) = (BTreeSet::new(), terms.expires_ms);
        known.counted.insert(terms.id, Counted { uses: uses.get(), admitted, expires_ms });
        Ok(())
    }

    /// Records a revocation, so that the grant is no longer accepted.
    pub(super) fn revoke(&self, revocation: &Revocation, now_ms: u64) {
        let mut known = self.lock();
        known.counted.remove(&revocation.grant);
        known.revoked.retain(|_, expires_ms| *expires_ms > now_ms);
        known.revoked.insert(revocation.grant, revocation.expires_ms);
        if known.revoked.len() > REVOKED_MAX {
            let soonest = known.revoked.iter().min_by_key(|(_, expires_ms)| **expires_ms);
            if let Some(grant) = soonest.map(|(grant, _)| *grant) {
                known.revoked.remove(&grant);
            }
        }
    }

    /// Returns the remaining uses of a grant, or `None` if this node does not track its uses.
    pub(super) fn left(&self, grant: &GrantId) -> Option<u32> {
        self.lock().counted.get(grant).map(Counted::left)
    }

    /// Checks that a grant with these terms would admit `node` now, without consuming a use.
    pub(super) fn check(
        &self,
        terms: &GrantTerms,
        me: &NodeId,
        node: &NodeId,
        now_ms: u64,
    ) -> Result<(), AdmissionRefusal> {
        self.lock().grant(terms, me, node, now_ms).map(drop)
    }

    /// Checks that the grant admits `node` now, and consumes a use.
    pub(super) fn redeem(
        &self,
        terms: &GrantTerms,
        me: &NodeId,
        node: &NodeId,
        now_ms: u64,
    ) -> Result<(), AdmissionRefusal> {
        if let Some(counted) = self.lock().grant(terms, me, node, now_ms)? {
            counted.admitted.insert(*node);
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, GrantTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    const ANN: NodeId = NodeId::from_bytes([1; 32]);

    fn terms(uses: u32) -> GrantTerms {
        let id = GrantId::from_bytes([9; 16]);
        GrantTerms { id, inviter: ANN, expires_ms: 100, uses: NonZeroU32::new(uses) }
    }

    #[test]
    fn readmitting_a_node_does_not_count_as_another_use_of_the_grant() {
        let (grants, node) = (Grants::default(), |byte| NodeId::from_bytes([byte; 32]));
        grants.issue(&terms(2), 1).unwrap();
        let redeem = |byte| grants.redeem(&terms(2), &ANN, &node(byte), 50);
        assert_eq!((redeem(2), redeem(2), redeem(3)), (Ok(()), Ok(()), Ok(())));
        assert_eq!((redeem(4), redeem(3)), (Err(AdmissionRefusal::TicketUsedUp), Ok(())));
        assert_eq!(grants.left(&terms(2).id), Some(0));
        let elsewhere = Grants::default().check(&terms(2), &node(7), &node(2), 50);
        assert_eq!(elsewhere, Err(AdmissionRefusal::TicketElsewhere));
        // A restarted inviter has lost the use count.
        let forgotten = Grants::default().check(&terms(2), &ANN, &node(2), 50);
        assert_eq!(forgotten, Err(AdmissionRefusal::TicketUsedUp));
    }

    #[test]
    fn unlimited_grant_is_valid_until_expired_or_revoked() {
        let (grants, bob) = (Grants::default(), NodeId::from_bytes([2; 32]));
        let check = |now_ms| grants.check(&terms(0), &bob, &bob, now_ms);
        assert_eq!((check(99), check(100)), (Ok(()), Err(AdmissionRefusal::TicketExpired)));
        grants.revoke(&Revocation { grant: terms(0).id, expires_ms: 100 }, 50);
        assert_eq!(check(60), Err(AdmissionRefusal::TicketRevoked));
        for index in 0..=REVOKED_MAX as u128 {
            let grant = GrantId::from_bytes((index + 1000).to_be_bytes());
            grants.revoke(&Revocation { grant, expires_ms: 200 }, 50);
        }
        assert_eq!(grants.lock().revoked.len(), REVOKED_MAX);
    }
}
