//! The registry: a directory's registrations, leases and request handling.
//!
//! Sans-IO: time and randomness are arguments, and a change that must be stored before the reply is returned
//! as [`Answer::AfterCommit`]. A record is keyed by the node key of the connection that created it, so no
//! client can modify another's (in the original Peer Channel, knowing a GUID was enough). Unlike in the
//! original's service, results contain no expired records, no duplicates and never the caller.
//!
//! # Time
//! Leases use a monotonic clock, so that a wall clock jump expires none. Refreshes are therefore not stored.
//! After a restart every stored record gets a full lifetime, enough for a client that refreshes halfway
//! through its lease. Records of dead nodes are returned for at most that long.

mod members;

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use peerchannel_wire::limits::{LEASE_MAX, LEASE_MIN, RESOLVED_NODES_MAX};
use peerchannel_wire::{
    MeshKey, NodeAddress, NodeId, RegistrationId, ResolverRefusal, ResolverRefusalKind, ResolverReply,
    ResolverRequest,
};
use rand::Rng;

use self::members::{Entry, Mesh};
pub use self::members::{Member, Members};
use crate::shape::MeshShaper;
use crate::store::{Change, StoredRegistration};

/// Lease, quota and topology settings of a directory.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RegistryConfig {
    /// Lifetime of a registration without a refresh; clients refresh halfway through. Clamped to between 1 s
    /// and 24 h. Default: 10 min (Peer Channel's value).
    pub lifetime: Duration,
    /// Maximum number of registrations per client. A client needs one for each mesh. Default: 64 (a guess:
    /// ten times what a heavy user needs).
    pub client_registrations_max: usize,
    /// Maximum number of registrations per mesh. Default: 100 000.
    ///
    /// The default is ten times the capacity of a node's member table. It is enough for a mesh of any size,
    /// because a joining node needs to find only some of the members.
    pub mesh_registrations_max: usize,
    /// Maximum total registrations. Default: 1 000 000, about 500 MB.
    pub registrations_max: usize,
    /// The strategy that selects which peers the directory returns to each node, and so controls the mesh
    /// topology. If a shaper is set, the directory instructs its clients not to share referrals.
    ///
    /// Default: none, so clients get random peers and share referrals. A server that uses a shared database
    /// returns random peers even if a shaper is set.
    pub shaper: Option<Arc<dyn MeshShaper>>,
}

impl Default for RegistryConfig {
    fn default() -> Self {
        Self {
            lifetime: Duration::from_mins(10),
            client_registrations_max: 64,
            mesh_registrations_max: 100_000,
            registrations_max: 1_000_000,
            shaper: None,
        }
    }
}

impl RegistryConfig {
    /// Clamps the lifetime to the range that the protocol allows.
    pub(crate) fn bounded(mut self) -> Self {
        self.lifetime = self.lifetime.clamp(LEASE_MIN, LEASE_MAX);
        self
    }
}

/// The action that the caller must take to answer a request.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the client waits"]
pub enum Answer {
    /// Send the reply.
    Reply(ResolverReply),
    /// Store the change durably, then send the reply. If storing fails, send a refusal instead, so that the
    /// client retries.
    AfterCommit {
        /// The change to store.
        change: Change,
        /// The reply to send after the commit.
        reply: ResolverReply,
    },
}

/// The registrations of a directory.
///
/// ```
/// use std::time::Instant;
/// use peerchannel_resolver_service::{Answer, Registry, RegistryConfig};
/// use peerchannel_wire::{MeshKey, NodeId, ResolverReply, ResolverRequest};
///
/// let mut registry = Registry::new(RegistryConfig::default());
/// let (mesh, now, mut rng) = (MeshKey::from_bytes([1; 32]), Instant::now(), rand::rng());
/// let (ann, bob) = (NodeId::from_bytes([2; 32]), NodeId::from_bytes([3; 32]));
///
/// let request = ResolverRequest::Register { mesh, addresses: vec!["192.0.2.7:4000".parse()?] };
/// assert!(matches!(registry.handle(now, ann, &request, &mut rng), Answer::AfterCommit { .. }));
///
/// let resolve = ResolverRequest::Resolve { mesh, nodes_max: 10 };
/// let Answer::Reply(ResolverReply::Resolved(nodes)) = registry.handle(now, bob, &resolve, &mut rng)
///     else { return Err("a list".into()) };
/// assert_eq!(nodes[0].node(), ann);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Registry {
    config: RegistryConfig,
    // Clients choose the mesh keys, so the maps need a randomly seeded hasher.
    meshes: HashMap<MeshKey, Mesh>,
    /// Number of registrations of each client. Invariant: no value is zero, and the values add up to `count`.
    clients: HashMap<NodeId, usize>,
    /// The registrations ordered by expiry. Invariant: exactly one entry per registration, with its
    /// `expires`.
    expiries: BTreeSet<(Instant, MeshKey, NodeId)>,
    count: usize,
}

impl Registry {
    /// Creates an empty registry.
    #[must_use]
    pub fn new(config: RegistryConfig) -> Self {
        let config = config.bounded();
        Self { config, meshes: HashMap::new(), clients: HashMap::new(), expiries: BTreeSet::new(), count: 0 }
    }

    /// Returns the number of registrations, including those that expired since the last
    /// [`expire`](Self::expire).
    #[must_use]
    pub const fn len(&self) -> usize {
        self.count
    }

    /// Returns whether there are no registrations.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the number of meshes with registrations.
    #[must_use]
    pub fn meshes(&self) -> usize {
        self.meshes.len()
    }

    /// Restores a stored registration after a restart, with a full lifetime from `now`. Returns `false` if it
    /// exceeds a quota, which happens when limits were lowered.
    pub fn restore(&mut self, now: Instant, stored: StoredRegistration) -> bool {
        if self.quota(stored.mesh, stored.node).is_err() {
            return false;
        }
        self.insert(now, stored);
        true
    }

    /// Handles one request. `client` is the node key of the connection.
    pub fn handle(
        &mut self,
        now: Instant,
        client: NodeId,
        request: &ResolverRequest,
        rng: &mut impl Rng,
    ) -> Answer {
        match request {
            ResolverRequest::Register { mesh, addresses } => {
                self.register(now, *mesh, client, addresses, rng)
            }
            ResolverRequest::Update { mesh, registration, addresses } => {
                if self.entry(now, *mesh, client).is_some_and(|e| e.registration == *registration) {
                    self.replace(now, *mesh, client, *registration, addresses)
                } else {
                    self.register(now, *mesh, client, addresses, rng)
                }
            }
            ResolverRequest::Refresh { mesh, registration } => {
                let lifetime = self.refresh(now, *mesh, client, *registration);
                Answer::Reply(ResolverReply::Refreshed(lifetime))
            }
            ResolverRequest::Unregister { mesh, registration } => {
                if self.entry(now, *mesh, client).is_some_and(|e| e.registration == *registration) {
                    self.remove(*mesh, client);
                    let change = Change::Remove { mesh: *mesh, node: client };
                    return Answer::AfterCommit { change, reply: ResolverReply::Unregistered };
                }
                Answer::Reply(ResolverReply::Unregistered)
            }
            ResolverRequest::Resolve { mesh, nodes_max } => {
                let max = usize::try_from(*nodes_max).unwrap_or(usize::MAX).min(RESOLVED_NODES_MAX);
                Answer::Reply(ResolverReply::Resolved(self.resolve(now, *mesh, client, max, rng)))
            }
            ResolverRequest::Settings => Answer::Reply(ResolverReply::Settings {
                certificate: None,
                control_mesh_shape: self.config.shaper.is_some(),
                lifetime: self.config.lifetime,
            }),
        }
    }

    /// Removes up to `max` expired registrations and returns the changes for the store. Fewer than `max`
    /// changes means that no expired registration remains.
    pub fn expire(&mut self, now: Instant, max: usize) -> Vec<Change> {
        let mut changes = Vec::new();
        while changes.len() < max {
            match self.expiries.first() {
                Some(&(expires, mesh, node)) if expires <= now => {
                    self.remove(mesh, node);
                    changes.push(Change::Remove { mesh, node });
                }
                _ => break,
            }
        }
        changes
    }

    /// Returns when the next lease expires.
    #[must_use]
    pub fn next_expiry(&self) -> Option<Instant> {
        self.expiries.first().map(|(expires, ..)| *expires)
    }

    fn register(
        &mut self,
        now: Instant,
        mesh: MeshKey,
        node: NodeId,
        addresses: &[SocketAddr],
        rng: &mut impl Rng,
    ) -> Answer {
        if let Err(refusal) = self.quota(mesh, node) {
            return Answer::Reply(ResolverReply::Refused(refusal));
        }
        let last = self.meshes.get(&mesh).and_then(|mesh| mesh.order.last());
        let registration = members::next_registration(last.map(|(last, _)| last), rng);
        self.replace(now, mesh, node, registration, addresses)
    }

    fn replace(
        &mut self,
        now: Instant,
        mesh: MeshKey,
        node: NodeId,
        registration: RegistrationId,
        addresses: &[SocketAddr],
    ) -> Answer {
        let stored = StoredRegistration { mesh, node, registration, addresses: addresses.into() };
        self.insert(now, stored.clone());
        let reply = ResolverReply::Registered { registration, lifetime: self.config.lifetime };
        Answer::AfterCommit { change: Change::Put(stored), reply }
    }

    /// Renews a lease. Returns the new lifetime, or `None` if there is no such registration.
    fn refresh(
        &mut self,
        now: Instant,
        mesh: MeshKey,
        node: NodeId,
        registration: RegistrationId,
    ) -> Option<Duration> {
        let lifetime = self.config.lifetime;
        let entries = self.meshes.get_mut(&mesh)?;
        let entry = entries.entries.get_mut(*entries.index.get(&node)?)?;
        if entry.registration != registration || entry.expires <= now {
            return None;
        }
        self.expiries.remove(&(entry.expires, mesh, node));
        entry.expires = now + lifetime;
        self.expiries.insert((entry.expires, mesh, node));
        Some(lifetime)
    }

    /// Selects up to `max` peers to return to `client`.
    fn resolve(
        &self,
        now: Instant,
        mesh: MeshKey,
        client: NodeId,
        max: usize,
        rng: &mut impl Rng,
    ) -> Vec<NodeAddress> {
        let Some(mesh) = self.meshes.get(&mesh) else { return Vec::new() };
        let members = Members { mesh, asker: client, now };
        let chosen = match &self.config.shaper {
            Some(shaper) => shaper.choose(members, max, rng),
            None => members.random(max, rng),
        };
        let address =
            |member: Member<'_>| NodeAddress::new(member.node(), member.addresses().iter().copied());
        chosen.into_iter().take(max).filter_map(address).collect()
    }

    /// Returns a node's registration, unless it has expired.
    fn entry(&self, now: Instant, mesh: MeshKey, node: NodeId) -> Option<&Entry> {
        self.meshes.get(&mesh)?.unexpired(now, node)
    }

    /// Checks the quotas for a new registration. Replacing an existing one is always allowed.
    fn quota(&self, mesh: MeshKey, node: NodeId) -> Result<(), ResolverRefusal> {
        let in_mesh = self.meshes.get(&mesh);
        if in_mesh.is_some_and(|mesh| mesh.index.contains_key(&node)) {
            return Ok(());
        }
        let of_client = self.clients.get(&node).copied().unwrap_or(0);
        let in_mesh = in_mesh.map_or(0, |mesh| mesh.entries.len());
        let checks = [
            (of_client, self.config.client_registrations_max, "this client"),
            (in_mesh, self.config.mesh_registrations_max, "this mesh"),
            (self.count, self.config.registrations_max, "this directory"),
        ];
        match checks.into_iter().find(|(count, max, _)| count >= max) {
            Some((_, max, whose)) => Err(over_quota(whose, max)),
            None => Ok(()),
        }
    }

    /// Inserts or replaces a registration.
    fn insert(&mut self, now: Instant, stored: StoredRegistration) {
        let StoredRegistration { mesh, node, registration, addresses } = stored;
        self.remove(mesh, node);
        let expires = now + self.config.lifetime;
        self.meshes.entry(mesh).or_default().add(Entry { node, registration, addresses, expires });
        self.expiries.insert((expires, mesh, node));
        *self.clients.entry(node).or_default() += 1;
        self.count += 1;
    }

    fn remove(&mut self, mesh: MeshKey, node: NodeId) {
        let Some(entries) = self.meshes.get_mut(&mesh) else { return };
        let Some(entry) = entries.remove(node) else { return };
        if entries.entries.is_empty() {
            self.meshes.remove(&mesh);
        }
        self.expiries.remove(&(entry.expires, mesh, node));
        if let Some(count) = self.clients.get_mut(&node) {
            *count -= 1;
            if *count == 0 {
                self.clients.remove(&node);
            }
        }
        self.count -= 1;
    }
}

/// Builds the refusal for an exceeded quota.
pub(crate) fn over_quota(whose: &str, max: usize) -> ResolverRefusal {
    let detail = format!("{whose} has {max} registrations, which is the limit");
    ResolverRefusal { kind: ResolverRefusalKind::Quota, detail }
}

#[cfg(test)]
mod tests;
