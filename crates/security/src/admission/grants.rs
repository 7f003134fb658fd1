//! Grants: tickets that admit, as a member of a mesh with a password makes and judges them.
//!
//! The secret of a grant is made of the mesh's password and the grant's terms. So every member can
//! compute it from the terms that its holder shows, and nobody else can make one or change its terms.
//! Only what cannot be computed is kept here: which grants were revoked, and how often those with a
//! number of uses were used, which the inviter alone counts (docs/protocol.md section 2.9).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_wire::limits::GRANT_LIFETIME_MAX;
use peerchannel_wire::{AdmissionRefusal, GrantId, GrantTerms, NodeId, Revocation};
use thiserror::Error;

/// Most grants with a number of uses that one node counts at a time (a guess).
const COUNTED_MAX: usize = 1024;

/// Most uses of such a grant: who invites more makes one without a number.
pub const GRANT_USES_MAX: u32 = 1000;

/// Most revocations that are remembered: with those that members pass on (section 2.9).
const REVOKED_MAX: usize = 1024;

/// How far the clocks of two members may be apart.
const CLOCKS_APART: Duration = Duration::from_secs(24 * 60 * 60);

/// Why no grant was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum GrantError {
    /// The mesh has no password that a grant could stand for.
    #[error("only a ticket for a mesh with a password, and without certificates, can admit its holder")]
    NoPassword,
    /// This node joined by a ticket and was not admitted yet.
    #[error("this node has not been admitted yet: wait until it is online")]
    NotAdmitted,
    /// Who has the ticket could try guesses of the password.
    #[error("the mesh's password is too weak: an admitting ticket would allow offline guessing")]
    WeakPassword,
    /// It would last too long.
    #[error("an admitting ticket lasts at most 30 days")]
    TooLong,
    /// It would admit too many.
    #[error("a ticket admits 1 to {GRANT_USES_MAX} nodes, or any number")]
    Uses,
    /// There are too many already.
    #[error("{COUNTED_MAX} limited-use tickets are outstanding, which is the limit: revoke some first")]
    TooMany,
}

/// What a member knows of grants beside the password. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct Grants(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    // Invariant: at most COUNTED_MAX, each with at most as many nodes as uses.
    counted: BTreeMap<GrantId, Counted>,
    // Invariant: at most REVOKED_MAX. With the time at which each is forgotten.
    revoked: BTreeMap<GrantId, u64>,
}

impl Known {
    /// The grant that admits a node here and now; `None` for one that is good any number of times.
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
        // Nobody makes one that lasts longer: its revocation would be forgotten before it ends.
        let longest = GRANT_LIFETIME_MAX + CLOCKS_APART;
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
    // Who comes back after a restart is not counted again.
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
    /// Counts the uses of a grant from now on, if they have a number.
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

    /// Admits nobody by it any more.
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

    /// How many nodes a grant of this node may still admit; `None` if it is not counted here.
    pub(super) fn left(&self, grant: &GrantId) -> Option<u32> {
        self.lock().counted.get(grant).map(Counted::left)
    }

    /// Whether a grant with these terms would admit a node here and now.
    pub(super) fn check(
        &self,
        terms: &GrantTerms,
        me: &NodeId,
        node: &NodeId,
        now_ms: u64,
    ) -> Result<(), AdmissionRefusal> {
        self.lock().grant(terms, me, node, now_ms).map(drop)
    }

    /// The same, and counts it.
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

    fn lock(&self) -> MutexGuard<'_, Known> {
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
    fn each_node_is_counted_once_and_the_inviter_counts() {
        let (grants, node) = (Grants::default(), |byte| NodeId::from_bytes([byte; 32]));
        grants.issue(&terms(2), 1).unwrap();
        let redeem = |byte| grants.redeem(&terms(2), &ANN, &node(byte), 50);
        assert_eq!((redeem(2), redeem(2), redeem(3)), (Ok(()), Ok(()), Ok(())));
        assert_eq!((redeem(4), redeem(3)), (Err(AdmissionRefusal::TicketUsedUp), Ok(())));
        assert_eq!(grants.left(&terms(2).id), Some(0));
        let elsewhere = Grants::default().check(&terms(2), &node(7), &node(2), 50);
        assert_eq!(elsewhere, Err(AdmissionRefusal::TicketElsewhere));
        // After a restart the inviter does not know how many there were.
        let forgotten = Grants::default().check(&terms(2), &ANN, &node(2), 50);
        assert_eq!(forgotten, Err(AdmissionRefusal::TicketUsedUp));
    }

    #[test]
    fn one_without_a_number_is_good_anywhere_until_it_ends_or_is_revoked() {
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
