//! The DHT resolver, which discovers nodes across the Internet without a dedicated server.
//!
//! It uses the BitTorrent Mainline DHT (BEP 5) where the original Peer Channel used PNRP. The DHT's millions
//! of nodes store small signed items for any client (BEP 44). The nodes of a mesh write their addresses into
//! a few such items, called **slots**. Locating the slots requires the mesh key and the mesh's password, if
//! it has one. See `dht/slot.rs` and docs/protocol.md section 6.4.

mod network;
mod observe;
mod slot;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mainline::MutableItem;
use peerchannel_security::ResolverSecret;
use peerchannel_transport::Endpoint;
use peerchannel_wire::{DhtEntry, DhtSlot, MeshKey, NodeAddress, NodeId};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use zeroize::Zeroizing;

use crate::dht::network::{DhtHandle, Network, WriteError};
use crate::dht::slot::{FRESH_MIN, Presence, Slot};
use crate::ended::without_result;
use crate::host::HostPort;
use crate::resolver::{BoxFuture, Found, Lease, Registration, Resolver, ResolverError, sample};
use crate::service::routable_addresses;

/// Timeout for a search for a mesh's nodes in the DHT. After the timeout, the underlying DHT lookup continues
/// in the background, which speeds up the next search.
const SEARCH_TIME: Duration = Duration::from_secs(5);

/// How long a search waits for more results after it has found the first node. The answers arrive at
/// different times, because the DHT nodes that store a mesh's items are spread around the world.
const LINGER: Duration = Duration::from_millis(500);

/// Timeout for reading a slot (a mutable DHT item that lists nodes) before writing to it.
const READ_TIME: Duration = Duration::from_secs(4);

/// Maximum number of versions to read of one slot (a mutable DHT item). Each of the slot's twenty replicas
/// returns one version.
const VERSIONS_MAX: usize = 32;

/// Maximum number of attempts to write a slot (a mutable DHT item) in one resolver call. An attempt fails if
/// another node writes the same slot concurrently.
const ATTEMPTS_MAX: u8 = 4;

/// Range of the random delay, in ms, before retrying a DHT write that conflicted with another node's write.
/// The randomness keeps the two writers from colliding again.
const RETRY_DELAY_MS: std::ops::Range<u64> = 50..500;

/// Maximum number of addresses in a node's DHT entry. With more, fewer nodes would fit into one DHT item.
const ADDRESSES_MAX: usize = 4;

/// Number of DHT nodes that are asked for this node's public address. Three answers are enough to detect a
/// single wrong one.
const OBSERVERS_MAX: usize = 3;

/// The lease that the resolver returns after it has just written this node's entry to the DHT.
///
/// A concurrent write by another node may remove the new entry. The lease is short, so that the next refresh
/// follows after half a minute and detects a missing entry.
const YOUNG_LEASE: Duration = Duration::from_secs(60);

/// The lease that the resolver returns after it has found this node's entry intact in the DHT.
///
/// The node refreshes after half of the lease. If newer entries have displaced its entry, that refresh
/// restores it.
const SETTLED_LEASE: Duration = Duration::from_secs(6 * 60);

/// Number of slots (mutable DHT items) that a node remembers having written to: the current slot and the
/// previous one. A node's slot changes at midnight and when the password changes. When the node leaves, it
/// removes its entry from each remembered slot.
const PLACEMENTS_MAX: usize = 2;

/// Finds and announces nodes through the BitTorrent DHT.
///
/// A mesh with a password needs its [secret](Self::with_secret). For a mesh without one, any party that
/// guesses the name can read and overwrite the entries. There is no network traffic before the first call,
/// and the resolver leaves the DHT a minute after the last call.
///
/// A node removes its entry when it leaves. Otherwise the entry expires after two hours, or is evicted
/// earlier by newer ones.
///
/// # Limits
/// About thirty nodes of a mesh are discoverable at a time. That is enough, because a node that links to one
/// member learns of all others. Reaching the DHT requires IPv4, but the addresses found may be of either
/// family. Uses one thread and one UDP port while active.
///
/// ```no_run
/// use peerchannel_resolver::{DhtResolver, MeshKey, Resolver};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let dht = DhtResolver::new([]);
/// for place in dht.resolve(MeshKey::from_bytes([7; 32]), 8).await? {
///     println!("{:?} at {:?}", place.node, place.addresses);
/// }
/// # Ok(())
/// # }
/// ```
pub struct DhtResolver {
    network: Network,
    secret: Option<watch::Receiver<ResolverSecret>>,
    /// This process's own registrations, which are excluded from search results.
    registered: Mutex<BTreeMap<(MeshKey, NodeId), Registered>>,
    /// The DHT nodes that reported this node's public address in the last call of [`observe`](Self::observe).
    observers: Mutex<Vec<SocketAddr>>,
}

#[derive(Default)]
struct Registered {
    /// The slots (mutable DHT items) that may hold this node's entry, most recent first.
    placements: Vec<Placement>,
    /// Number of consecutive register or refresh calls that did not find this node's entry in the DHT.
    missing: u32,
}

struct Placement {
    slot: Arc<Slot>,
    replicas: Vec<SocketAddrV4>,
}

/// The result of reading one slot (a mutable DHT item that lists nodes) from its replicas.
struct Reading {
    entries: Vec<DhtEntry>,
    /// The highest sequence number that any replica returned.
    latest: Option<i64>,
    /// Whether all replicas that hold the item have the same version.
    is_unanimous: bool,
    /// Addresses of the slot's replicas. Empty if the lookup timed out.
    replicas: Vec<SocketAddrV4>,
}

impl DhtResolver {
    /// Creates a resolver that bootstraps from these DHT nodes, or from well-known public ones if none are
    /// given.
    #[must_use]
    pub fn new(bootstrap: impl IntoIterator<Item = HostPort>) -> Self {
        Self {
            network: Network::new(bootstrap.into_iter().collect()),
            secret: None,
            registered: Mutex::default(),
            observers: Mutex::default(),
        }
    }

    /// Sets the secret that is derived from a mesh's password. The resolver needs the secret to find, read
    /// and write the DHT entries of that mesh. Default: none, which is correct for a mesh without a password.
    #[must_use]
    pub fn with_secret(self, secret: ResolverSecret) -> Self {
        // The last value outlives its sender.
        self.with_changing_secret(watch::Sender::new(secret).subscribe())
    }

    /// Sets a watch channel that supplies the secret derived from the mesh's password, for meshes whose
    /// password may change. The resolver always uses the channel's latest value. DHT entries that were
    /// written with an earlier secret are left to expire. Default: none.
    #[must_use]
    pub fn with_changing_secret(mut self, secret: watch::Receiver<ResolverSecret>) -> Self {
        self.secret = Some(secret);
        self
    }

    /// Asks up to three DHT nodes for the address at which they observe `endpoint`, and returns their
    /// answers, if any. The same nodes are reused while they respond, so repeated calls keep a NAT mapping
    /// alive. Cancel safe.
    pub async fn observe(&self, endpoint: &Endpoint) -> Vec<SocketAddr> {
        let observers = || self.observers.lock().unwrap_or_else(PoisonError::into_inner);
        let mut nodes = observers().clone();
        if nodes.is_empty()
            && let Ok(caller) = self.network.call().await
        {
            nodes = self.run_isolated(async move { caller.nodes().await }).await.unwrap_or_default();
            nodes.retain(|node| !node.ip().is_loopback());
            nodes.truncate(OBSERVERS_MAX);
        }
        let (answering, observed) = observe::observe(endpoint, &nodes).await.into_iter().unzip();
        *observers() = answering;
        observed
    }

    fn root(&self, mesh: MeshKey) -> Zeroizing<[u8; 32]> {
        slot::root(mesh, self.secret.as_ref().map(|secret| secret.borrow().clone()).as_ref())
    }

    async fn search(&self, mesh: MeshKey, max: usize) -> Result<Vec<Found>, ResolverError> {
        let started = Instant::now();
        let caller = self.network.call().await?;
        let now_s = now_s();
        let slots = slot::slots_at(&self.root(mesh), now_s);
        let (sender, mut receiver) = mpsc::channel(slots.len());
        let mut searches = JoinSet::new();
        let mut versions = vec![Vec::new(); slots.len()];
        for (index, slot) in slots.into_iter().enumerate() {
            let (caller, sender) = (caller.clone(), sender.clone());
            searches.spawn(async move {
                let mut versions = caller.read(&slot.key());
                for _ in 0..VERSIONS_MAX {
                    let Some(item) = versions.next().await else { return };
                    if let Some(content) = slot.open(&item)
                        && sender.send((index, item.seq(), content)).await.is_err()
                    {
                        return;
                    }
                }
            });
        }
        drop(sender);
        let is_other = |entry: &DhtEntry| !self.registered().contains_key(&(mesh, entry.node.node()));
        let (mut deadline, mut answered) = (started + SEARCH_TIME, false);
        while let Ok(Some((index, sequence, content))) = timeout_at(deadline, receiver.recv()).await {
            answered = true;
            if content.entries.iter().any(is_other) {
                deadline = deadline.min(Instant::now() + LINGER);
            }
            versions[index].push((sequence, content));
        }
        while let Some(ended) = searches.try_join_next() {
            if let Err(error) = ended {
                self.network.restart().await;
                return Err(without_result("DHT lookup", &error));
            }
        }
        if !answered && !self.run_isolated(async move { caller.has_neighbors().await }).await? {
            self.network.restart().await;
            return Err(self.silence());
        }
        let now_min = minutes(now_s);
        let mut entries = slot::merged(versions.into_iter().flat_map(slot::current), now_min);
        entries.retain(is_other);
        // Use stale entries only if there are no fresh ones. They may just come from a wrong clock.
        let fresh = entries.iter().take_while(|entry| slot::age(entry, now_min) < FRESH_MIN).count();
        if fresh > 0 {
            entries.truncate(fresh);
        }
        let found = |entry: DhtEntry| Found {
            node: Some(entry.node.node()),
            // Another writer may list more addresses, which would crowd out those from other resolvers.
            addresses: entry.node.addresses().iter().take(ADDRESSES_MAX).copied().collect(),
        };
        // The latest writers are the most likely to be alive; the random half spreads the load.
        let mut youngest: Vec<Found> = entries.into_iter().map(found).collect();
        let others = youngest.split_off(youngest.len().min(max / 2));
        youngest.extend(sample(others, max - max / 2));
        Ok(youngest)
    }

    /// Ensures that the node is listed in a slot (a mutable DHT item), and that all replicas of the slot hold
    /// the same version.
    async fn announce(&self, registration: &Registration) -> Result<Lease, ResolverError> {
        let key = (registration.mesh, registration.node);
        self.registered().entry(key).or_default();
        let caller = self.network.call().await?;
        let root = self.root(registration.mesh);
        let mut lost = 0;
        for _ in 0..ATTEMPTS_MAX {
            let now_s = now_s();
            let me = entry(registration, &caller, minutes(now_s))?;
            let slot = Arc::new(slot::slot_of(&root, &registration.node, now_s, lost));
            let reading = self.read(&caller, &slot).await?;
            let presence = slot::presence(&reading.entries, &me);
            let Some(item) = reading.successor(&slot, &slot::with_entry(reading.entries.clone(), me)) else {
                lost = lost.saturating_add(1);
                continue;
            };
            // Record the slot before writing, since the write may succeed even if this future is dropped.
            self.registered().entry(key).or_default().place(slot, &reading.replicas);
            let is_settled = presence == Presence::Current && reading.is_unanimous;
            if is_settled || self.write(&caller, item, &reading).await? {
                return Ok(self.registered().entry(key).or_default().lease_after(presence));
            }
            sleep(Duration::from_millis(rand::random_range(RETRY_DELAY_MS))).await;
        }
        Err(self.contention())
    }

    /// Removes the node's entry from the slots (mutable DHT items) that it has written to.
    async fn withdraw(&self, registration: &Registration) -> Result<(), ResolverError> {
        let registered = self.registered().remove(&(registration.mesh, registration.node));
        let mut placements = registered.unwrap_or_default().placements;
        if placements.is_empty() {
            let slot = slot::slot_of(&self.root(registration.mesh), &registration.node, now_s(), 0);
            placements.push(Placement { slot: Arc::new(slot), replicas: Vec::new() });
        }
        let mut outcome = Ok(());
        for Placement { slot, replicas } in placements {
            // A write waits for its lookup, and so for every unresponsive node on the path. Try the known
            // replicas first.
            if !replicas.is_empty()
                && let Ok(caller) = DhtHandle::with_short_timeout(replicas).await
                && self.remove(&caller, &slot, registration.node).await == Ok(true)
            {
                continue;
            }
            let caller = self.network.call().await?;
            outcome = outcome.and(self.remove(&caller, &slot, registration.node).await.map(drop));
        }
        outcome
    }

    /// Removes a node's entry from a slot (a mutable DHT item). Returns `false` if no replica returned the
    /// slot.
    async fn remove(&self, caller: &DhtHandle, slot: &Slot, node: NodeId) -> Result<bool, ResolverError> {
        for _ in 0..ATTEMPTS_MAX {
            let reading = self.read(caller, slot).await?;
            let mut content = DhtSlot { entries: reading.entries.clone() };
            content.entries.retain(|entry| entry.node.node() != node);
            let is_gone = content.entries.len() == reading.entries.len() && reading.is_unanimous;
            let Some(item) = reading.successor(slot, &content).filter(|_| !is_gone) else {
                return Ok(reading.latest.is_some());
            };
            if self.write(caller, item, &reading).await? {
                return Ok(true);
            }
        }
        Err(self.contention())
    }

    async fn read(&self, caller: &DhtHandle, slot: &Slot) -> Result<Reading, ResolverError> {
        let (caller, key) = (caller.clone(), slot.key());
        let found = self.run_isolated(async move {
            let mut versions = caller.read(&key);
            let (mut items, deadline) = (Vec::new(), Instant::now() + READ_TIME);
            let (replicas, ()) = tokio::join!(timeout_at(deadline, caller.replicas(&key)), async {
                while items.len() < VERSIONS_MAX
                    && let Ok(Some(item)) = timeout_at(deadline, versions.next()).await
                {
                    items.push(item);
                }
            });
            (items, replicas.unwrap_or_default())
        });
        let (items, replicas) = found.await?;
        let versions = items.iter().filter_map(|item| Some((item.seq(), slot.open(item)?))).collect();
        Ok(Reading {
            entries: slot::merged(slot::current(versions), minutes(now_s())),
            latest: items.iter().map(MutableItem::seq).max(),
            is_unanimous: items.windows(2).all(|pair| pair[0].signature() == pair[1].signature()),
            replicas,
        })
    }

    /// Writes the next version of a slot (a mutable DHT item). Returns `false` if another node wrote the slot
    /// concurrently.
    async fn write(
        &self,
        caller: &DhtHandle,
        item: MutableItem,
        read: &Reading,
    ) -> Result<bool, ResolverError> {
        // A replica that missed a write would refuse every `cas` from then on (BEP 44).
        let (caller, cas) = (caller.clone(), read.is_unanimous.then(|| read.latest.unwrap_or(0)));
        match self.run_isolated(async move { caller.write(item, cas).await }).await? {
            Ok(()) => Ok(true),
            Err(WriteError::Conflict(error)) => {
                tracing::debug!(%error, "a slot of the DHT is written by others");
                Ok(false)
            }
            Err(WriteError::Failed(reason)) => {
                Err(ResolverError::Unreachable { what: self.network.describe(), reason })
            }
        }
    }

    /// Runs a call in its own task, which is aborted with this future. A panic in `mainline` becomes an
    /// error, and the next call starts a new DHT node.
    async fn run_isolated<T: Send + 'static>(
        &self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, ResolverError> {
        let mut task = JoinSet::new();
        task.spawn(call);
        match task.join_next().await {
            Some(Ok(done)) => Ok(done),
            Some(Err(error)) => {
                self.network.restart().await;
                Err(without_result("DHT call", &error))
            }
            None => Err(self.silence()),
        }
    }

    fn registered(&self) -> MutexGuard<'_, BTreeMap<(MeshKey, NodeId), Registered>> {
        self.registered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn contention(&self) -> ResolverError {
        let reason = "others write the same entries all the time".to_owned();
        ResolverError::Unavailable { what: self.network.describe(), reason }
    }

    fn silence(&self) -> ResolverError {
        let reason = "no node of it answers: is UDP allowed to leave this network?".to_owned();
        ResolverError::Unreachable { what: self.network.describe(), reason }
    }
}

impl Resolver for DhtResolver {
    fn resolve(&self, mesh: MeshKey, max: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(self.search(mesh, max))
    }

    fn describe(&self) -> String {
        self.network.describe()
    }

    fn register<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        Box::pin(self.announce(registration))
    }

    /// Registers the node again. This writes to the DHT only if the node's entry is missing or outdated, or
    /// if the replicas disagree.
    fn refresh<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        Box::pin(self.announce(registration))
    }

    fn unregister<'a>(&'a self, registration: &'a Registration) -> BoxFuture<'a, Result<(), ResolverError>> {
        Box::pin(self.withdraw(registration))
    }
}

impl fmt::Debug for DhtResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DhtResolver").field("network", &self.network).finish_non_exhaustive()
    }
}

impl Registered {
    fn place(&mut self, slot: Arc<Slot>, replicas: &[SocketAddrV4]) {
        let known = self.placements.extract_if(.., |placement| placement.slot.key() == slot.key()).next();
        let replicas =
            known.filter(|_| replicas.is_empty()).map_or_else(|| replicas.to_vec(), |known| known.replicas);
        self.placements.insert(0, Placement { slot, replicas });
        self.placements.truncate(PLACEMENTS_MAX);
    }

    /// Returns the lease for a register or refresh call, depending on whether the call found this node's DHT
    /// entry current, outdated or missing.
    ///
    /// The lease doubles with each consecutive call that finds the entry missing, up to `SETTLED_LEASE`. The
    /// reason is that a large mesh has more entries than fit into its DHT items, so each write displaces
    /// another node's entry. Longer leases make the nodes rewrite their entries less often.
    fn lease_after(&mut self, presence: Presence) -> Lease {
        let missing = std::mem::take(&mut self.missing);
        Lease::of(match presence {
            Presence::Current => SETTLED_LEASE,
            Presence::Outdated => YOUNG_LEASE,
            Presence::Missing => {
                self.missing = missing.saturating_add(1);
                YOUNG_LEASE.saturating_mul(2_u32.saturating_pow(missing)).min(SETTLED_LEASE)
            }
        })
    }
}

impl Reading {
    /// Builds the next version of the slot's DHT item. Returns `None` if an attacker has exhausted the item's
    /// sequence numbers.
    fn successor(&self, slot: &Slot, content: &DhtSlot) -> Option<MutableItem> {
        slot.seal(content, slot::next_sequence(self.latest)?)
    }
}

/// Builds a node's DHT entry from its registration. Omits addresses that other hosts cannot reach, such as
/// link-local ones.
fn entry(
    registration: &Registration,
    caller: &DhtHandle,
    written_min: u32,
) -> Result<DhtEntry, ResolverError> {
    let addresses = routable_addresses(&registration.addresses, caller.bootstrap_address);
    NodeAddress::new(registration.node, addresses.into_iter().take(ADDRESSES_MAX))
        .map(|node| DhtEntry { node, written_min })
        .ok_or_else(|| ResolverError::BadRequest {
            reason: "none of the addresses is reachable from other hosts".to_owned(),
        })
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn minutes(seconds: u64) -> u32 {
    u32::try_from(seconds / 60).unwrap_or(u32::MAX)
}
