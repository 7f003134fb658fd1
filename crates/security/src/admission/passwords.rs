//! Storage for the secrets with which a node authenticates in a password mesh. These are the current
//! password, the previous password (for some time after a change), and a ticket's secret (until the node's
//! first admission).

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use peerchannel_wire::{GrantTerms, MeshId, PasswordKey};
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

use crate::password::StretchedPassword;

/// A shared handle to the secrets with which this node authenticates in a password mesh. Clones share the
/// secrets, so a password change applies to all later admissions.
#[derive(Clone)]
pub(crate) struct Passwords(Arc<RwLock<Accepted>>);

/// A snapshot of a node's secrets for a password mesh: the current password, the previous password and a
/// ticket.
#[derive(Clone)]
pub(super) struct Accepted {
    // Invariant: both are stretched for one mesh.
    /// The current password. `None` only while this node holds a ticket and has not been admitted yet.
    pub(super) newest: Option<StretchedPassword>,
    pub(super) former: Option<StretchedPassword>,
    pub(super) ticket: Option<HeldTicket>,
}

/// The terms and the secret of the ticket with which this node requests admission.
#[derive(Clone)]
pub(super) struct HeldTicket {
    pub(super) terms: GrantTerms,
    pub(super) secret: Zeroizing<[u8; 32]>,
}

impl Passwords {
    pub(super) fn new(password: StretchedPassword) -> Self {
        Self::of(Accepted { newest: Some(password), former: None, ticket: None })
    }

    pub(super) fn of_ticket(terms: GrantTerms, secret: [u8; 32]) -> Self {
        let ticket = HeldTicket { terms, secret: Zeroizing::new(secret) };
        Self::of(Accepted { newest: None, former: None, ticket: Some(ticket) })
    }

    fn of(accepted: Accepted) -> Self {
        Self(Arc::new(RwLock::new(accepted)))
    }

    pub(super) fn accepted(&self) -> Accepted {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sets a new password and retains the current one as the previous password. Returns `false` if the new
    /// password equals the current one.
    pub(super) fn replace(&self, password: StretchedPassword) -> bool {
        let mut accepted = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if accepted.newest.as_ref().is_some_and(|newest| newest.is_spelling_of(&password)) {
            return false;
        }
        accepted.former = accepted.newest.replace(password);
        true
    }

    /// Stores the password that a member sent when it admitted this node by ticket. Does nothing if this node
    /// already knows a password.
    pub(super) fn learn(&self, mesh: &MeshId, key: &PasswordKey) {
        let mut accepted = self.0.write().unwrap_or_else(PoisonError::into_inner);
        accepted.newest.get_or_insert_with(|| StretchedPassword::of_member(*mesh, key));
    }

    /// Switches the current password to the spelling that a peer has proved, given as `proven`. A password
    /// can have two spellings: as typed, and Unicode-normalized. Does nothing unless `proven` is the spelling
    /// that is not in use. Later proofs and grants are derived from the new spelling.
    pub(super) fn prefer(&self, proven: &StretchedPassword) {
        let mut accepted = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let other = accepted.newest.as_ref().and_then(StretchedPassword::other_spelling);
        if let Some(other) = other.filter(|other| other.key().ct_eq(proven.key()).into()) {
            accepted.newest = Some(other);
        }
    }

    pub(super) fn forget_former(&self) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).former = None;
    }
}

impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Passwords(redacted)")
    }
}
