//! Peer discovery for one mesh: resolver lookups, and this node's registrations with the resolvers.
//!
//! The core decides when to look up peers. Registrations run on their own, one task per resolver, from
//! [`Discovery::register`] until [`Discovery::unregister`] or [`Discovery::shut_down`].

mod choice;
mod health;
mod websocket;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use peerchannel_mesh::{Candidate, Role};
use peerchannel_resolver::{
    Announcement, CompositeResolver, MeshKey, Registration, Resolver, keep_registered,
};
use peerchannel_runtime::time::{sleep, timeout};
use peerchannel_security::{ResolverSecret, StretchedPassword, resolver_key};
use peerchannel_wire::MeshId;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{Instrument as _, Span};

use self::health::Health;
use crate::dispatch::Registry;
use crate::host::{Host, Readiness};
use crate::types::{JoinError, ResolverInfo};

pub(crate) use self::choice::{CheckedChoice, Local, Rendezvous, ResolverChoice, Service};

/// Timeout for a peer lookup across all resolvers. It is longer than each resolver's own timeout, so that a
/// resolver's error is reported before this timeout expires.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of nodes requested per lookup: twice the target number of neighbors.
const RESOLVE_MAX: usize = 16;

/// Time after which a short-lived node announces itself on the LAN, unless it has a neighbor (a guess). Most
/// one-shot commands have left by then, so members do not dial them in vain, and other commands do not find them first.
const TRANSIENT_ANNOUNCE_DELAY: Duration = Duration::from_millis(250);

/// Time that the member of the last run gets to answer, before the resolvers are asked. It suffices for a handshake on a
/// LAN (a guess).
const FORMER_MEMBER_WAIT: Duration = Duration::from_millis(100);

/// Time for which a short-lived node that has a neighbor stays silent on the LAN, where every machine pays for a query.
const CLIENT_SILENCE: Duration = Duration::from_secs(1);

/// The resolvers of one mesh.
pub(super) struct Discovery {
    resolver: Arc<CompositeResolver>,
    /// The LAN resolver without health tracking, and its index among the parts of `resolver`.
    lan: Option<(usize, Arc<dyn Resolver>)>,
    key: MeshKey,
    health: Arc<Health>,
    // One secret for each spelling of the password.
    secrets: Vec<watch::Sender<ResolverSecret>>,
    // The registrars unregister and end when this sender is dropped.
    announcement: Option<watch::Sender<Announcement>>,
    registrars: JoinSet<()>,
    /// Resolves when lookups may begin.
    ready: Shared<BoxFuture<'static, ()>>,
    // The result of the last lookup.
    found: Vec<Candidate>,
}

impl Discovery {
    /// Constructs the resolvers without using the network. `password` is the mesh's password, if this node
    /// knows it.
    pub(super) fn open(
        mesh: &MeshId,
        choices: Vec<CheckedChoice>,
        local: &Local<'_>,
        password: Option<&StretchedPassword>,
        registry: Arc<Registry>,
    ) -> Result<(Self, Rendezvous), JoinError> {
        let key = MeshKey::from_bytes(resolver_key(mesh));
        let mut rendezvous = Rendezvous::new(key);
        let secrets: Vec<_> = password.into_iter().flat_map(secrets_of).map(watch::Sender::new).collect();
        let health = Health::new(registry);
        let mut resolvers = Vec::new();
        let mut lan = None;
        for choice in choices.into_iter().filter(CheckedChoice::finds_nodes) {
            // The DHT uses a separate location for each secret, so it gets one resolver per secret.
            let again = if choice.is_public() {
                secrets.get(1).map(|secret| (choice.clone(), Some(secret)))
            } else {
                None
            };
            for (choice, secret) in std::iter::once((choice, secrets.first())).chain(again) {
                let is_lan = choice.is_lan();
                let resolver = choice.open(local, secret, &mut rendezvous)?;
                if is_lan {
                    lan = Some((resolvers.len(), resolver.clone()));
                }
                resolvers.push(health.watch(resolver));
            }
        }
        let discovery = Self {
            resolver: Arc::new(CompositeResolver::new(resolvers)),
            lan,
            key,
            health,
            secrets,
            announcement: None,
            registrars: JoinSet::new(),
            ready: std::future::ready(()).boxed().shared(),
            found: Vec::new(),
        };
        Ok((discovery, rendezvous))
    }

    /// Starts the tasks that keep this node registered with the resolvers. The tasks log within `span`.
    pub(super) fn register(&mut self, host: &Host, addresses: &[SocketAddr], role: Role, span: &Span) {
        let node = host.info().node();
        let (sender, receiver) = watch::channel(Announcement { addresses: addresses.to_vec(), wakes: 0 });
        let registration = Registration { mesh: self.key, node, addresses: addresses.to_vec() };
        for (index, resolver) in self.resolver.parts().iter().enumerate() {
            // `Health` already reports each outcome.
            let ignore = |_, _: &_| {};
            let registrar = keep_registered(resolver.clone(), registration.clone(), receiver.clone(), ignore);
            let is_delayed =
                role == Role::Transient && self.lan.as_ref().is_some_and(|(lan, _)| *lan == index);
            let mut changes = receiver.clone();
            let silence = stay_silent(host.watches().readiness(), TRANSIENT_ANNOUNCE_DELAY);
            let registrar = async move {
                if is_delayed {
                    tokio::select! {
                        biased;
                        () = async { while changes.changed().await.is_ok() {} } => return,
                        () = silence => {}
                    }
                }
                registrar.await;
            };
            self.registrars.spawn(registrar.instrument(span.clone()));
        }
        self.announcement = Some(sender);
    }

    /// Delays the first lookups, because this node dials the member that served its last run.
    pub(super) fn await_former_member(&mut self, host: &Host) {
        self.ready = stay_silent(host.watches().readiness(), FORMER_MEMBER_WAIT).boxed().shared();
    }

    pub(super) const fn uses_lan(&self) -> bool {
        self.lan.is_some()
    }

    /// Refreshes this node's registrations with the resolvers now, with new addresses if any are given.
    pub(super) fn announce(&self, addresses: Option<&[SocketAddr]>) {
        let Some(announcement) = &self.announcement else { return };
        announcement.send_modify(|announcement| {
            if let Some(addresses) = addresses {
                announcement.addresses = addresses.to_vec();
            }
            announcement.wakes += 1;
        });
    }

    /// Derives the resolver secrets from a new password, and registers this node again under them.
    pub(super) fn replace_secret(&self, password: &StretchedPassword) {
        for (secret, new) in self.secrets.iter().zip(secrets_of(password).cycle()) {
            secret.send_replace(new);
        }
        self.announce(None);
    }

    /// Returns a lookup to run as a task. A failed lookup yields no candidates; `Health` reports the error.
    pub(super) fn resolve(&self) -> impl Future<Output = Vec<Candidate>> + Send + use<> {
        self.look_up(self.resolver.clone(), RESOLVE_MAX)
    }

    /// Returns a lookup on the LAN alone, which ends as soon as `wanted` nodes have answered.
    pub(super) fn resolve_on_lan(
        &self,
        wanted: usize,
    ) -> Option<impl Future<Output = Vec<Candidate>> + Send + use<>> {
        self.lan.as_ref().map(|(_, lan)| self.look_up(lan.clone(), wanted))
    }

    fn look_up(
        &self,
        resolver: Arc<dyn Resolver>,
        max: usize,
    ) -> impl Future<Output = Vec<Candidate>> + Send + use<> {
        let ready = self.ready.clone();
        let key = self.key;
        async move {
            ready.await;
            let found = timeout(RESOLVE_TIMEOUT, resolver.resolve(key, max)).await;
            let found = found.ok().and_then(Result::ok).unwrap_or_default();
            found
                .into_iter()
                .map(|found| Candidate { node: found.node, addresses: found.addresses })
                .collect()
        }
    }

    pub(super) fn note_found(&mut self, found: &[Candidate]) {
        self.found = found.to_vec();
    }

    /// Returns the result of the last lookup.
    pub(super) fn found(&self) -> &[Candidate] {
        &self.found
    }

    /// Starts to withdraw this node's registrations from the resolvers.
    pub(super) fn unregister(&mut self) {
        self.announcement = None;
    }

    /// Waits until a registration task ends; `None` at once if there is none. Cancel safe.
    pub(super) async fn registrar_ended(&mut self) -> Option<()> {
        self.registrars.join_next().await.map(drop)
    }

    /// Aborts the registration tasks. Registrations that were not withdrawn expire with their lease.
    pub(super) async fn shut_down(&mut self) {
        self.registrars.shutdown().await;
    }

    pub(super) fn has_registrars(&self) -> bool {
        !self.registrars.is_empty()
    }

    pub(super) fn can_share_referrals(&self) -> bool {
        self.resolver.can_share_referrals()
    }

    pub(super) fn answers_in_parts(&self) -> bool {
        self.resolver.answers_in_parts()
    }

    pub(super) fn status(&self) -> Vec<ResolverInfo> {
        self.health.report()
    }
}

/// Waits for `patience`, or for [`CLIENT_SILENCE`] from the moment within that time at which the node comes online.
async fn stay_silent(mut readiness: watch::Receiver<Readiness>, patience: Duration) {
    let is_online = timeout(patience, readiness.wait_for(|readiness| readiness.online)).await.is_ok();
    if is_online {
        sleep(CLIENT_SILENCE).await;
    }
}

fn secrets_of(password: &StretchedPassword) -> impl Iterator<Item = ResolverSecret> + Clone + use<> {
    let other = password.other_spelling().map(|other| other.resolver_secret());
    std::iter::once(password.resolver_secret()).chain(other)
}
