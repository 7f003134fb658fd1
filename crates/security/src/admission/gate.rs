//! Rate limiting of inbound admissions: backoff after failures, and a concurrency limit.
//!
//! Each node has one rate limiter, called its gate. The gate slows down password guessing and keeps
//! unauthenticated peers from exhausting the node's resources. It never affects established links or outbound
//! dials (an [`Opener`](super::Opener) does not consult it). See docs/protocol.md section 2.
//!
//! Failures are counted per address prefix (/24 of IPv4, /48 of IPv6). A failure is:
//!
//! - a wrong key confirmation (the value with which a side proves that it knows the password);
//! - an attempt that ends, for any reason, after this node sent its key confirmation and before it verified
//!   the peer's, because this node's confirmation lets the peer test one password guess;
//! - a malformed frame;
//! - silence until the admission deadline, or for 2 s before the `Hello` frame;
//! - a protocol violation by an admitted node.
//!
//! If a peer later authenticates, as opener or responder, its failed guesses for that mesh are subtracted
//! from the count. Such failures are harmless: either the user mistyped the password, or two nodes opened
//! streams to each other simultaneously and one stream was dropped midway.
//!
//! All of the gate's state is bounded, and the oldest entries are evicted first.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use peerchannel_wire::{MeshId, NodeId};

use super::ADMISSION_DEADLINE;
use crate::network::{Prefix, fair_share};
use crate::recent::Recent;

/// Number of failed admissions that an address prefix may have before backoff starts. It also limits how many
/// password guesses from one prefix may be in progress at once.
///
/// The value leaves a margin for a network in which many users mistype the password, or many nodes still have
/// an old password. An attacker gains almost nothing from 16 guesses at a 40-bit password.
pub(super) const FREE_FAILURES: u32 = 16;

/// Initial backoff for an address prefix that has used up its `FREE_FAILURES`. The backoff doubles with each
/// further failed admission.
const DELAY_MIN: Duration = Duration::from_secs(1);

/// Maximum backoff between password attempts from one address prefix.
///
/// This backoff allows a prefix 1,440 guesses per day, far too few to search 2^40 passwords. A longer backoff
/// would lock out honest nodes that share a prefix with an attacker.
const DELAY_MAX: Duration = Duration::from_secs(60);

/// Time after an address prefix's last failed admission at which the prefix's failure count is reset.
const FAILURE_LIFETIME: Duration = Duration::from_secs(60 * 60);

/// Maximum number of address prefixes whose failed admissions are tracked. The same limit applies to the
/// table of failures per node (about 1 MB).
///
/// An attacker that controls more prefixes can cause entries to be evicted, which resets their backoff. The
/// attacker gains nothing by this, because each unused prefix may fail a few times without backoff anyway.
const PREFIXES_MAX: usize = 4096;

/// How long a node that proved a mesh's password is exempt from the admission backoff in that mesh. A failed
/// admission of the node ends its exemption early.
///
/// The exemption lets members reconnect immediately even if an attacker has triggered backoff for their
/// address prefix (protocol.md section 2).
const EXEMPTION_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// Maximum number of (node, mesh) pairs that the admission rate limiter remembers as recently authenticated
/// (about 2 MB). The value equals the size of the member table.
const ADMITTED_MAX: usize = 10_000;

/// Maximum number of concurrent inbound admissions of unauthenticated peers. Each admission takes a stream, a
/// few hundred bytes and at most 0.3 ms of CPU time. An admission lasts about one round trip, so 64 at a time
/// allow hundreds of joins per second.
pub(super) const UNAUTHENTICATED_MAX: usize = 64;

/// Maximum number of concurrent admissions, in total, from address prefixes that have recent failures. This
/// is half of the admission slots for unauthenticated peers. The other half is reserved for prefixes without
/// failures (protocol.md section 2).
const SUSPECTS_MAX: usize = UNAUTHENTICATED_MAX / 2;

/// Maximum number of concurrent inbound admissions of nodes that have recently authenticated. These
/// admissions do not count towards the limit for unauthenticated peers.
const KNOWN_MAX: usize = 64;

/// Retry delay suggested to a peer that is refused because too many admissions are in progress. It lasts a
/// few round trips.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Age at which an inbound admission attempt stops counting towards the concurrency limit, even if it never
/// returned its `Permit`. By then the attempt is long past its deadline, so its responder was presumably
/// dropped.
const PERMIT_EXPIRES_AFTER: Duration = Duration::from_secs(2 * ADMISSION_DEADLINE.as_secs());

const _: () = assert!(SUSPECTS_MAX >= FREE_FAILURES as usize);

/// A node's rate limiter for inbound admissions: backoff after failures, and a concurrency limit. Each node
/// has one, shared by all its [`Responder`](super::Responder)s.
///
/// - **Failures** are counted per address prefix (/24 of IPv4, /48 of IPv6). A failure is a wrong password
///   guess, a malformed frame, or silence until the admission deadline. The first 16 failures cause no delay.
///   After that, the prefix must wait 1 s, 2 s, 4 s and up to a minute between password attempts, until an
///   hour passes without a failure. Guesses in progress count as failures, so parallel guessing cannot bypass
///   the backoff.
/// - **Exemptions** from the backoff apply to nodes that proved the mesh's password in the last 24 hours and
///   have not failed since. A successful proof also cancels the node's earlier failures. Open meshes have no
///   backoff, and outbound dials bypass the gate.
/// - **Concurrency** is limited to 64 admissions (slots) for unauthenticated peers and 64 for recently
///   authenticated nodes. Prefixes with failures may together use only 32 of the slots for unauthenticated
///   peers. One prefix gets at most half of the slots that other prefixes leave free.
/// - **Memory** is bounded to 4,096 prefixes, 4,096 nodes with failures and 10,000 admitted nodes. The oldest
///   entries are evicted first.
#[derive(Debug)]
pub struct Gate {
    failures: Recent<Prefix, Failures>,
    // Failed guesses per node, to be forgiven if the node authenticates.
    blamed: Recent<(NodeId, MeshId), Blame>,
    admitted: Recent<(NodeId, MeshId), ()>,
    // Invariant: at most `UNAUTHENTICATED_MAX + KNOWN_MAX` entries.
    attempts: BTreeMap<u64, Attempt>,
    next_permit: u64,
}

/// Permission from the rate limiter (`Gate`) to run one inbound admission. The responder returns the permit
/// when the admission ends.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Permit {
    number: u64,
    peer: NodeId,
    prefix: Prefix,
}

/// The outcome of an inbound admission attempt, as reported to the rate limiter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AttemptOutcome {
    /// The peer proved the credential (password or certificate) of the given mesh.
    Proven(MeshId),
    /// The peer made a password guess that did not succeed, or violated the protocol.
    Failed,
    /// The peer neither proved a credential nor did anything that counts as a failure.
    Neutral,
}

#[derive(Debug, Clone, Copy)]
struct Failures {
    count: u32,
    blocked_until: Duration,
}

/// The number of one node's failed password guesses, and the address prefix that they were counted against.
/// The guesses are subtracted from the prefix's failures if the node later authenticates.
#[derive(Debug, Clone, Copy)]
struct Blame {
    prefix: Prefix,
    guesses: u32,
}

#[derive(Debug)]
struct Attempt {
    prefix: Prefix,
    known: bool,
    /// The mesh whose credential the peer is trying to prove. `None` until the proof has started.
    guess: Option<MeshId>,
    since: Duration,
}

impl Default for Gate {
    fn default() -> Self {
        Self::new()
    }
}

impl Gate {
    /// Creates an empty gate.
    #[must_use]
    pub fn new() -> Self {
        Self {
            failures: Recent::new(PREFIXES_MAX, FAILURE_LIFETIME),
            blamed: Recent::new(PREFIXES_MAX, FAILURE_LIFETIME),
            admitted: Recent::new(ADMITTED_MAX, EXEMPTION_LIFETIME),
            attempts: BTreeMap::new(),
            next_permit: 0,
        }
    }

    /// Records that `peer` authenticated in `mesh`. For 24 h, the peer is then exempt from the backoff that
    /// follows failed admissions to that mesh. The peer's own earlier failures no longer count.
    ///
    /// Call this when an [`Opener`](super::Opener) completes an admission to a *password* mesh. Do not call
    /// it for an open mesh, where admission proves nothing. For inbound admissions, the
    /// [`Responder`](super::Responder) makes this call itself.
    pub fn admitted(&mut self, now: Duration, peer: NodeId, mesh: MeshId) {
        self.admitted.put(now, (peer, mesh), ());
        let Some(blame) = self.blamed.remove(&(peer, mesh)) else { return };
        let Some(failures) = self.failures.get_mut(now, &blame.prefix) else { return };
        failures.count = failures.count.saturating_sub(blame.guesses);
        if failures.count <= FREE_FAILURES {
            failures.blocked_until = now;
        }
        if failures.count == 0 {
            self.failures.remove(&blame.prefix);
        }
    }

    /// Records a protocol violation by `peer`, which was admitted to `mesh` and connected from `ip`. The peer
    /// loses the exemption from backoff that it gained by authenticating. The violation also counts as a
    /// failed admission from the address prefix of `ip`, until the peer authenticates again.
    pub fn misbehaved(&mut self, now: Duration, peer: NodeId, ip: IpAddr, mesh: MeshId) {
        let prefix = Prefix::of(ip);
        self.admitted.remove(&(peer, mesh));
        self.blame(now, peer, prefix, mesh);
        self.fail(now, prefix);
    }

    /// Returns whether `peer` authenticated in one of this node's meshes in the last 24 h. An authentication
    /// no longer counts once the peer fails an admission to that mesh or violates the protocol in it.
    #[must_use]
    pub fn knows(&self, now: Duration, peer: NodeId) -> bool {
        let (first, last) = (MeshId::from_bytes([0; 32]), MeshId::from_bytes([0xff; 32]));
        self.admitted.any(now, (peer, first)..=(peer, last))
    }

    /// Returns the number of admissions in progress.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.attempts.len()
    }

    /// Issues a permit for an inbound admission of `peer` from `ip`. If too many admissions are in progress,
    /// returns how long the peer should wait before it retries.
    pub(super) fn enter(&mut self, now: Duration, peer: NodeId, ip: IpAddr) -> Result<Permit, Duration> {
        self.attempts.retain(|_, attempt| now.saturating_sub(attempt.since) < PERMIT_EXPIRES_AFTER);
        let prefix = Prefix::of(ip);
        let known = self.knows(now, peer);
        let count =
            |pick: &dyn Fn(&Attempt) -> bool| self.attempts.values().filter(|attempt| pick(attempt)).count();
        let has_slot = if known {
            count(&|attempt| attempt.known) < KNOWN_MAX
        } else {
            let suspect = |prefix: &Prefix| self.failures.get(now, prefix).is_some();
            let own = count(&|attempt| !attempt.known && attempt.prefix == prefix);
            let others = count(&|attempt| !attempt.known) - own;
            own < fair_share(UNAUTHENTICATED_MAX, others)
                && (!suspect(&prefix)
                    || count(&|attempt| !attempt.known && suspect(&attempt.prefix)) < SUSPECTS_MAX)
        };
        if !has_slot {
            return Err(BUSY_RETRY_DELAY);
        }
        let number = self.next_permit;
        self.next_permit += 1;
        self.attempts.insert(number, Attempt { prefix, known, guess: None, since: now });
        Ok(Permit { number, peer, prefix })
    }

    /// Checks whether the admission that holds `permit` may start proving the credential of `mesh`. If the
    /// peer's address prefix is in backoff or has too many proofs in progress, returns how long the peer
    /// should wait.
    pub(super) fn guess(&mut self, now: Duration, permit: &Permit, mesh: &MeshId) -> Result<(), Duration> {
        if self.admitted.get(now, &(permit.peer, *mesh)).is_none() {
            self.check_delay(now, permit.prefix)?;
        }
        if let Some(attempt) = self.attempts.get_mut(&permit.number) {
            attempt.guess = Some(*mesh);
        }
        Ok(())
    }

    fn check_delay(&self, now: Duration, prefix: Prefix) -> Result<(), Duration> {
        let (count, blocked_until) = self
            .failures
            .get(now, &prefix)
            .map_or((0, Duration::ZERO), |failures| (failures.count, failures.blocked_until));
        if now < blocked_until {
            return Err(blocked_until - now);
        }
        // Guesses in progress count as failures, so that parallel guessing cannot bypass the backoff.
        let open = self
            .attempts
            .values()
            .filter(|attempt| attempt.guess.is_some() && attempt.prefix == prefix)
            .count();
        let open = u32::try_from(open).unwrap_or(u32::MAX);
        if open > 0 && count.saturating_add(open) >= FREE_FAILURES {
            return Err(BUSY_RETRY_DELAY);
        }
        Ok(())
    }

    /// Releases a permit and records the outcome of its attempt.
    #[allow(clippy::needless_pass_by_value)] // A permit is used up.
    pub(super) fn leave(&mut self, now: Duration, permit: Permit, ending: AttemptOutcome) {
        let attempt = self.attempts.remove(&permit.number);
        match ending {
            AttemptOutcome::Proven(mesh) => self.admitted(now, permit.peer, mesh),
            AttemptOutcome::Failed => {
                // A node that fails loses its exemption, since the password may have changed.
                if let Some(mesh) = attempt.and_then(|attempt| attempt.guess) {
                    self.admitted.remove(&(permit.peer, mesh));
                    self.blame(now, permit.peer, permit.prefix, mesh);
                }
                self.fail(now, permit.prefix);
            }
            AttemptOutcome::Neutral => {}
        }
    }

    fn blame(&mut self, now: Duration, peer: NodeId, prefix: Prefix, mesh: MeshId) {
        let key = (peer, mesh);
        // A node that moved is forgiven only the failures from its current prefix.
        let before = self.blamed.get(now, &key).filter(|blame| blame.prefix == prefix);
        let guesses = before.map_or(0, |blame| blame.guesses).saturating_add(1);
        self.blamed.put(now, key, Blame { prefix, guesses });
    }

    fn fail(&mut self, now: Duration, prefix: Prefix) {
        let before = self.failures.get(now, &prefix).map_or(0, |failures| failures.count);
        let count = before.saturating_add(1);
        let blocked_until = now.saturating_add(delay_after(count));
        self.failures.put(now, prefix, Failures { count, blocked_until });
    }
}

/// Returns how long an address prefix must wait after its `count`th failed admission.
fn delay_after(count: u32) -> Duration {
    match count.checked_sub(FREE_FAILURES + 1) {
        None => Duration::ZERO,
        Some(doublings) => DELAY_MIN.saturating_mul(1 << doublings.min(16)).min(DELAY_MAX),
    }
}

#[cfg(test)]
mod tests;
