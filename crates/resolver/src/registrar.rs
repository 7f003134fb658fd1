//! Scheduling of a node's registration with a resolver, and of its refreshes and retries.
//!
//! The scheduler refreshes a lease before half of it has passed. It retries failures indefinitely, with
//! jittered exponential backoff. If the directory has lost the registration, it registers the node again. In
//! contrast, the original Peer Channel refreshed at the moment of expiry, and gave up permanently after the
//! first timeout.
//!
//! ```text
//!              poll                 completed(Ok)
//!   Due(step) ------> Running(step) -------------> Due(Refresh, at 40-50 % of the lease)
//!       ^                 |
//!       |                 | completed(Err)    NotFound: Due(Register, at once)
//!       +-----------------+                   else:     Due(same step, after the back-off)
//!
//!   set_addresses: Due(Update, at once), or after the running step
//! ```

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_runtime::time::StdInstant as Instant;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::resolver::{Lease, Registration, ResolverError};

/// Initial backoff after a failure. Doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_secs(1);

/// Maximum backoff between retries of a failed resolver call. The value is half of the shortest typical lease
/// (a guess). It is long enough that retries do not overload a directory that is recovering.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Shortest time between two refreshes, whatever lease a directory grants.
const REFRESH_MIN: Duration = Duration::from_millis(400);

/// The resolver call to make next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegistrarStep {
    /// [`Resolver::register`](crate::Resolver::register).
    Register,
    /// [`Resolver::refresh`](crate::Resolver::refresh).
    Refresh,
    /// [`Resolver::update`](crate::Resolver::update).
    Update,
}

/// A sans-IO state machine that schedules registrations, refreshes and retries. Time is an argument, and
/// randomness comes from a seed.
///
/// Get the next step from [`poll`](Self::poll), execute it with [`registration`](Self::registration), pass
/// the result to [`completed`](Self::completed), and sleep until [`poll_timeout`](Self::poll_timeout).
/// [`keep_registered`](crate::keep_registered) implements that loop.
///
/// ```
/// use std::time::{Duration, Instant};
/// use peerchannel_resolver::{Lease, MeshKey, NodeId, Registrar, RegistrarStep, Registration};
///
/// let registration = Registration {
///     mesh: MeshKey::from_bytes([1; 32]),
///     node: NodeId::from_bytes([2; 32]),
///     addresses: vec!["192.0.2.7:4000".parse()?],
/// };
/// let now = Instant::now();
/// let mut registrar = Registrar::new(registration, 7, now);
/// assert_eq!(registrar.poll(now), Some(RegistrarStep::Register));
/// registrar.completed(now, &Ok(Lease::of(Duration::from_secs(600))));
///
/// let next = registrar.poll_timeout().ok_or("a lease must be refreshed")?;
/// assert!(next - now <= Duration::from_secs(300), "before half of the lease has passed");
/// assert_eq!(registrar.poll(next), Some(RegistrarStep::Refresh));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Registrar {
    registration: Registration,
    rng: SmallRng,
    state: State,
    /// Whether the resolver is believed to hold the registration. Set by a successful call, and cleared when
    /// a call returns `NotFound`.
    registered: bool,
    /// Whether the node's addresses changed after the resolver call in progress had started.
    stale: bool,
    /// Consecutive failures.
    failures: u32,
    /// Whether the last resolver call failed with a quota or bad-request error. An early retry would fail
    /// too, so the maximum backoff applies.
    asked_to_wait: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Due(RegistrarStep, Instant),
    Running(RegistrarStep),
    /// No call is due until the addresses change, because the lease is permanent or the node has no address.
    Idle,
}

impl Registrar {
    /// Creates a registrar. The first step is due immediately, or once the registration has addresses.
    #[must_use]
    pub fn new(registration: Registration, seed: u64, now: Instant) -> Self {
        let state = if registration.addresses.is_empty() {
            State::Idle
        } else {
            State::Due(RegistrarStep::Register, now)
        };
        let rng = SmallRng::seed_from_u64(seed);
        Self { registration, rng, state, registered: false, stale: false, failures: 0, asked_to_wait: false }
    }

    /// Returns the current registration.
    #[must_use]
    pub const fn registration(&self) -> &Registration {
        &self.registration
    }

    /// Returns whether the resolver is believed to hold the registration, based on the results of the calls
    /// so far.
    #[must_use]
    pub const fn is_registered(&self) -> bool {
        self.registered
    }

    /// Returns the resolver call that is due at `now`, if any. The call then counts as running until the
    /// caller reports its result with [`completed`](Self::completed).
    #[must_use]
    pub fn poll(&mut self, now: Instant) -> Option<RegistrarStep> {
        match self.state {
            State::Due(step, at) if at <= now => {
                self.state = State::Running(step);
                self.stale = false;
                Some(step)
            }
            State::Due(..) | State::Running(_) | State::Idle => None,
        }
    }

    /// Returns the time at which [`poll`](Self::poll) will return the next resolver call. Returns `None`
    /// while a call is running, or if the registration needs no refresh.
    #[must_use]
    pub const fn poll_timeout(&self) -> Option<Instant> {
        match self.state {
            State::Due(_, at) => Some(at),
            State::Running(_) | State::Idle => None,
        }
    }

    /// Records the result of the resolver call that `poll` last returned, and schedules the next call. Does
    /// nothing if no call is running.
    pub fn completed(&mut self, now: Instant, result: &Result<Lease, ResolverError>) {
        let State::Running(step) = self.state else { return };
        self.asked_to_wait = result.as_ref().is_err_and(asks_to_wait);
        match result {
            Ok(lease) => {
                self.failures = 0;
                self.registered = true;
                self.state = match lease.lifetime {
                    Some(lifetime) => {
                        let pause = lifetime.mul_f64(self.rng.random_range(0.4..=0.5));
                        State::Due(RegistrarStep::Refresh, now + pause.max(REFRESH_MIN))
                    }
                    None => State::Idle,
                };
            }
            // Register again immediately, regardless of earlier failures, but only once. If the directory
            // loses the registration again right away, back off.
            Err(ResolverError::NotFound) if self.registered => {
                self.registered = false;
                self.failures = 1;
                self.state = State::Due(RegistrarStep::Register, now);
            }
            Err(error) => {
                let again = if *error == ResolverError::NotFound { RegistrarStep::Register } else { step };
                self.state = State::Due(again, now + self.pause(error));
                self.failures = self.failures.saturating_add(1);
            }
        }
        if self.registration.addresses.is_empty() {
            self.state = State::Idle;
        } else if self.stale {
            self.change(now);
        }
    }

    /// Sets the node's addresses and schedules an immediate update. With no addresses, for example when
    /// offline, the registrar idles until it gets some.
    pub fn set_addresses(&mut self, now: Instant, addresses: Vec<SocketAddr>) {
        if self.registration.addresses == addresses {
            return;
        }
        self.registration.addresses = addresses;
        self.stale = true;
        if matches!(self.state, State::Running(_)) {
            return;
        }
        if self.registration.addresses.is_empty() {
            self.state = State::Idle;
        } else {
            self.change(now);
        }
    }

    /// Makes the next scheduled resolver call due immediately. Use this after a network change or a resume
    /// from sleep, because the registration's lease may have expired unnoticed.
    ///
    /// Does not shorten the backoff after a quota or bad-request error.
    pub fn wake(&mut self, now: Instant) {
        if self.asked_to_wait {
            return;
        }
        self.failures = 0;
        if let State::Due(step, _) = self.state {
            self.state = State::Due(step, now);
        }
    }

    fn change(&mut self, now: Instant) {
        let step = if self.registered { RegistrarStep::Update } else { RegistrarStep::Register };
        // After failures, retain the current delay: an address change must not reset the backoff.
        let at = match self.state {
            State::Due(_, at) if self.failures > 0 => at,
            State::Due(..) | State::Running(_) | State::Idle => now,
        };
        self.state = State::Due(step, at);
    }

    /// Returns the delay before retrying a resolver call that failed with `error`.
    ///
    /// The delay starts at 1 s and doubles with each consecutive failure, up to 60 s. It is 60 s at once if
    /// an early retry would be refused too. The result is then multiplied by a random factor between one half
    /// and one.
    fn pause(&mut self, error: &ResolverError) -> Duration {
        let full = match error {
            error if asks_to_wait(error) => BACKOFF_MAX,
            _ => BACKOFF_MIN.saturating_mul(1 << self.failures.min(16)).min(BACKOFF_MAX),
        };
        full.mul_f64(self.rng.random_range(0.5..=1.0))
    }
}

/// Returns whether the error calls for the maximum backoff, because an early retry would be refused too.
const fn asks_to_wait(error: &ResolverError) -> bool {
    matches!(error, ResolverError::Quota { .. } | ResolverError::BadRequest { .. })
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{MeshKey, NodeId};

    use super::*;

    const LEASE: Duration = Duration::from_secs(600);

    fn at(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    fn start() -> (Registrar, Instant) {
        let registration = Registration {
            mesh: MeshKey::from_bytes([1; 32]),
            node: NodeId::from_bytes([2; 32]),
            addresses: vec![at(1)],
        };
        let now = Instant::now();
        (Registrar::new(registration, 1, now), now)
    }

    fn registered() -> (Registrar, Instant) {
        let (mut registrar, now) = start();
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Register));
        registrar.completed(now, &Ok(Lease::of(LEASE)));
        (registrar, now)
    }

    fn timed_out() -> Result<Lease, ResolverError> {
        Err(ResolverError::TimedOut { what: "it".into(), after: Duration::from_secs(5) })
    }

    #[test]
    fn lease_is_refreshed_before_half_its_lifetime() {
        let (mut registrar, mut now) = registered();
        for _ in 0..20 {
            let next = registrar.poll_timeout().unwrap();
            assert!((LEASE.mul_f64(0.4)..=LEASE / 2).contains(&(next - now)), "{:?}", next - now);
            assert_eq!(registrar.poll(next - Duration::from_millis(1)), None);
            assert_eq!(registrar.poll(next), Some(RegistrarStep::Refresh));
            assert_eq!(registrar.poll_timeout(), None, "it runs");
            registrar.completed(next, &Ok(Lease::of(LEASE)));
            now = next;
        }
    }

    #[test]
    fn failures_are_retried_forever_with_backoff() {
        let (mut registrar, mut now) = start();
        let mut longest = Duration::ZERO;
        for attempt in 0..40 {
            assert_eq!(registrar.poll(now), Some(RegistrarStep::Register), "attempt {attempt}");
            registrar.completed(now, &timed_out());
            let next = registrar.poll_timeout().unwrap();
            longest = longest.max(next - now);
            assert!(next - now >= BACKOFF_MIN / 2 && next - now <= BACKOFF_MAX);
            now = next;
        }
        assert!(longest > BACKOFF_MAX / 2);
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Register));
        registrar.completed(now, &Ok(Lease::of(LEASE)));
        assert!(registrar.is_registered());
    }

    #[test]
    fn refresh_is_retried_after_a_timeout_without_reregistering() {
        let (mut registrar, _) = registered();
        let now = registrar.poll_timeout().unwrap();
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Refresh));
        registrar.completed(now, &timed_out());
        let next = registrar.poll_timeout().unwrap();
        assert!(next - now <= BACKOFF_MIN);
        assert_eq!(registrar.poll(next), Some(RegistrarStep::Refresh));
    }

    #[test]
    fn registrar_redoes_a_lost_registration_at_once_but_backs_off_if_that_fails() {
        let (mut registrar, _) = registered();
        let now = registrar.poll_timeout().unwrap();
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Refresh));
        registrar.completed(now, &Err(ResolverError::NotFound));
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Register));
        registrar.completed(now, &Err(ResolverError::NotFound));
        assert_eq!(registrar.poll(now), None);
        assert!(registrar.poll_timeout().unwrap() > now);
    }

    #[test]
    fn registration_lost_in_an_outage_is_redone_immediately() {
        let (mut registrar, _) = registered();
        let mut now = registrar.poll_timeout().unwrap();
        for _ in 0..8 {
            assert_eq!(registrar.poll(now), Some(RegistrarStep::Refresh));
            registrar.completed(now, &timed_out());
            now = registrar.poll_timeout().unwrap();
        }
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Refresh));
        registrar.completed(now, &Err(ResolverError::NotFound));
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Register));
    }

    #[test]
    fn registrar_sends_an_update_as_soon_as_its_addresses_change() {
        let (mut registrar, now) = registered();
        registrar.set_addresses(now, vec![at(1)]);
        assert_eq!(registrar.poll(now), None, "nothing changed");
        registrar.set_addresses(now, vec![at(2)]);
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Update));
        assert_eq!(registrar.registration().addresses, [at(2)]);
        registrar.set_addresses(now, vec![at(3)]);
        assert_eq!(registrar.poll(now), None, "a step is running");
        registrar.completed(now, &Ok(Lease::of(LEASE)));
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Update), "the change during the step");
        registrar.completed(now, &Ok(Lease::of(LEASE)));
        assert_eq!(registrar.poll(now), None);
    }

    #[test]
    fn registrar_retries_a_failed_update_without_registering_again() {
        let (mut registrar, now) = registered();
        registrar.set_addresses(now, vec![at(2)]);
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Update));
        registrar.completed(now, &timed_out());
        let next = registrar.poll_timeout().unwrap();
        assert_eq!(registrar.poll(next), Some(RegistrarStep::Update));
    }

    #[test]
    fn flapping_addresses_do_not_reset_backoff() {
        let (mut registrar, mut now) = start();
        for _ in 0..5 {
            assert_eq!(registrar.poll(now), Some(RegistrarStep::Register));
            registrar.completed(now, &timed_out());
            now = registrar.poll_timeout().unwrap();
        }
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Register));
        registrar.completed(now, &timed_out());
        registrar.set_addresses(now, vec![at(2)]);
        assert_eq!(registrar.poll(now), None);
    }

    #[test]
    fn registrar_schedules_nothing_while_it_has_no_addresses() {
        let (mut registrar, now) = registered();
        registrar.set_addresses(now, vec![]);
        assert_eq!(registrar.poll_timeout(), None);
        registrar.set_addresses(now, vec![at(4)]);
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Update));
        registrar.set_addresses(now, vec![]);
        registrar.completed(now, &timed_out());
        assert_eq!(registrar.poll_timeout(), None);
    }

    #[test]
    fn permanent_lease_is_not_refreshed() {
        let (mut registrar, now) = start();
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Register));
        registrar.completed(now, &Ok(Lease::PERMANENT));
        assert_eq!(registrar.poll_timeout(), None);
        registrar.set_addresses(now, vec![at(9)]);
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Update));
    }

    #[test]
    fn registrar_refreshes_its_lease_immediately_when_it_is_woken() {
        let (mut registrar, now) = registered();
        registrar.wake(now);
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Refresh));
    }

    #[test]
    fn registrar_uses_the_maximum_backoff_after_a_quota_error() {
        let (mut registrar, now) = start();
        assert_eq!(registrar.poll(now), Some(RegistrarStep::Register));
        registrar.completed(now, &Err(ResolverError::Quota { what: "it".into(), reason: "full".into() }));
        assert!(registrar.poll_timeout().unwrap() - now >= BACKOFF_MAX / 2);
        // Network changes do not shorten the backoff either.
        registrar.wake(now);
        assert!(registrar.poll_timeout().unwrap() - now >= BACKOFF_MAX / 2);
    }
}
