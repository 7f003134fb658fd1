//! The DHT resolver: nodes anywhere find each other with no server of their own.
//!
//! It has the place that PNRP had in the original, on a network that exists: the BitTorrent
//! Mainline DHT, some millions of nodes (BEP 5), which keep small signed items for everybody
//! (BEP 44). The nodes of a mesh write where they are into a few **slots** that only those can
//! find who know the mesh and its password; see `dht/slot.rs`. docs/protocol.md section 6.4.

mod network;
mod observe;
mod slot;

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mainline::MutableItem;
use peerchannel_security::ResolverSecret;
use peerchannel_transport::Endpoint;
use peerchannel_wire::{DhtEntry, MeshKey, NodeAddress, NodeId};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use zeroize::Zeroizing;

use crate::dht::network::{Caller, Network, WriteError};
use crate::dht::slot::{FRESH_MIN, Slot, Step};
use crate::ended::without_result;
use crate::host::HostPort;
use crate::resolver::{BoxFuture, Found, Lease, Registration, Resolver, ResolverError, sample};
use crate::service::worth_registering;

/// How long a search may take. It goes on after that, and the next one profits.
const SEARCH_TIME: Duration = Duration::from_secs(5);

/// How long more nodes are waited for once somebody was found: the answers of several slots
/// come from all over the world.
const MORE_TIME: Duration = Duration::from_millis(500);

/// How long the versions of a slot are waited for before it is written.
const READ_TIME: Duration = Duration::from_secs(4);

/// Most versions of a slot that are read: of the twenty nodes that keep it each has one.
const VERSIONS_MAX: usize = 32;

/// How often a slot is written in one call if others write it at the same time.
const ATTEMPTS_MAX: u8 = 4;

/// Pause before the next attempt, in ms, so that those who met once do not meet again.
const ATTEMPT_PAUSE_MS: std::ops::Range<u64> = 50..500;

/// Addresses of a node in a slot: with more, fewer nodes have room.
const ADDRESSES_MAX: usize = 4;

/// Nodes of the DHT that are asked for a public address: enough to notice one that is wrong.
const OBSERVERS_MAX: usize = 3;

/// The lease after writing: half a minute later it is looked whether somebody who wrote at the
/// same time left this node out.
const YOUNG_LEASE: Duration = Duration::from_secs(60);

/// The lease of an entry that is where it should be.
const SETTLED_LEASE: Duration = Duration::from_secs(40 * 60);

/// Finds nodes through the BitTorrent DHT and announces ours.
///
/// Nodes of a mesh with a password need its [secret](Self::with_secret); those of one without are
/// found, and can be replaced, by whoever guesses the name. Nothing happens on the network
/// before the first call, and a minute after the last one this machine has left the DHT.
///
/// A registration is forgotten two hours after it was written last: at once on leaving only
/// where the DHT answers quickly.
///
/// # Limits
/// Some thirty nodes of a mesh can be found at a time; the others are not needed for it, since
/// whoever is linked to one member learns of all. IPv4 is needed to reach the DHT; what is found
/// may have any address. One thread and one UDP port while it is used.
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
    /// Whom this process registered: not found by itself.
    registered: Mutex<BTreeSet<(MeshKey, NodeId)>>,
    /// The nodes that answered [`observe`](Self::observe) last.
    observers: Mutex<Vec<SocketAddr>>,
}

impl DhtResolver {
    /// Enters the DHT by these nodes of it, or, without any, by well-known public ones.
    #[must_use]
    pub fn new(bootstrap: impl IntoIterator<Item = HostPort>) -> Self {
        Self {
            network: Network::new(bootstrap.into_iter().collect()),
            secret: None,
            registered: Mutex::default(),
            observers: Mutex::default(),
        }
    }

    /// For meshes with a password: only who knows it finds, reads and writes their entries.
    /// Default: none, as for open meshes.
    #[must_use]
    pub fn with_secret(self, secret: ResolverSecret) -> Self {
        // The last value outlives its sender.
        self.with_changing_secret(watch::Sender::new(secret).subscribe())
    }

    /// The same where the password may change: the latest secret is used. What was registered under
    /// an earlier one ends by itself. Default: none.
    #[must_use]
    pub fn with_changing_secret(mut self, secret: watch::Receiver<ResolverSecret>) -> Self {
        self.secret = Some(secret);
        self
    }

    /// Asks up to three nodes of the DHT at which address they see `endpoint`, and returns their answers.
    /// The same nodes are asked while they answer, so repeated calls keep a NAT mapping alive. Empty if
    /// none answers. Cancel safe.
    pub async fn observe(&self, endpoint: &Endpoint) -> Vec<SocketAddr> {
        let observers = || self.observers.lock().unwrap_or_else(PoisonError::into_inner);
        let mut nodes = observers().clone();
        if nodes.is_empty()
            && let Ok(caller) = self.network.call().await
        {
            nodes = self.apart(async move { caller.nodes().await }).await.unwrap_or_default();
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
        let (tell, mut told) = mpsc::channel(slots.len());
        let mut searches = JoinSet::new();
        for slot in slots {
            let (caller, tell) = (caller.clone(), tell.clone());
            searches.spawn(async move {
                let mut versions = caller.read(&slot.key());
                for _ in 0..VERSIONS_MAX {
                    let Some(item) = versions.next().await else { return };
                    if let Some(content) = slot.open(&item)
                        && tell.send(content).await.is_err()
                    {
                        return;
                    }
                }
            });
        }
        drop(tell);
        let (mut contents, mut deadline, mut answered) = (Vec::new(), started + SEARCH_TIME, false);
        while let Ok(Some(mut content)) = timeout_at(deadline, told.recv()).await {
            answered = true;
            content.entries.retain(|entry| !self.registered().contains(&(mesh, entry.node.node())));
            if !content.entries.is_empty() {
                contents.push(content);
                deadline = deadline.min(Instant::now() + MORE_TIME);
            }
        }
        while let Some(ended) = searches.try_join_next() {
            if let Err(error) = ended {
                self.network.restart().await;
                return Err(without_result("search of the DHT", &error));
            }
        }
        if !answered && !self.apart(async move { caller.has_neighbors().await }).await? {
            self.network.restart().await;
            return Err(self.silence());
        }
        let now_min = minutes(now_s);
        let mut entries = slot::merged(contents, now_min);
        // Who is probably gone is worth a try if there is nobody else: a clock may be wrong.
        let fresh = entries.iter().take_while(|entry| slot::age(entry, now_min) < FRESH_MIN).count();
        if fresh > 0 {
            entries.truncate(fresh);
        }
        let found = |entry: DhtEntry| Found {
            node: Some(entry.node.node()),
            // Others may have written more, in the place of what other resolvers say of the node.
            addresses: entry.node.addresses().iter().take(ADDRESSES_MAX).copied().collect(),
        };
        Ok(sample(entries.into_iter().map(found).collect(), max))
    }

    /// Sees to it that the node is in a slot.
    async fn announce(&self, registration: &Registration) -> Result<Lease, ResolverError> {
        self.registered().insert((registration.mesh, registration.node));
        let caller = self.network.call().await?;
        let root = self.root(registration.mesh);
        let mut lost = 0;
        for _ in 0..ATTEMPTS_MAX {
            let now_s = now_s();
            let me = entry(registration, &caller, minutes(now_s))?;
            let slot = slot::slot_of(&root, &registration.node, now_s, lost);
            let (entries, latest) = self.read(&caller, &slot, minutes(now_s)).await?;
            let content = match slot::step(entries, &me) {
                Step::Write(content) => content,
                Step::Stay | Step::Full => return Ok(Lease::of(SETTLED_LEASE)),
            };
            let Some(item) = slot::next_sequence(latest).and_then(|next| slot.seal(&content, next)) else {
                lost = lost.saturating_add(1);
                continue;
            };
            match self.write(&caller, item, latest).await? {
                Ok(()) => return Ok(Lease::of(YOUNG_LEASE)),
                Err(WriteError::Overtaken(error)) => {
                    tracing::debug!(%error, "a slot of the DHT is written by others");
                }
                Err(WriteError::Failed(reason)) => {
                    return Err(ResolverError::Unreachable { what: self.network.describe(), reason });
                }
            }
            sleep(Duration::from_millis(rand::random_range(ATTEMPT_PAUSE_MS))).await;
        }
        let reason = "others write the same entries all the time".to_owned();
        Err(ResolverError::Unavailable { what: self.network.describe(), reason })
    }

    /// Removes the node from its slot.
    async fn withdraw(&self, registration: &Registration) -> Result<(), ResolverError> {
        self.registered().remove(&(registration.mesh, registration.node));
        let caller = self.network.call().await?;
        let root = self.root(registration.mesh);
        let now_s = now_s();
        let slot = slot::slot_of(&root, &registration.node, now_s, 0);
        let (mut entries, latest) = self.read(&caller, &slot, minutes(now_s)).await?;
        let before = entries.len();
        entries.retain(|entry| entry.node.node() != registration.node);
        let content = peerchannel_wire::DhtSlot { entries };
        let item = slot::next_sequence(latest).and_then(|next| slot.seal(&content, next));
        if let Some(item) = item.filter(|_| content.entries.len() < before) {
            // Who wrote meanwhile kept the entry, which then ends by itself.
            let _ = self.write(&caller, item, latest).await?;
        }
        Ok(())
    }

    /// What a slot has, and the number of its latest version.
    async fn read(
        &self,
        caller: &Caller,
        slot: &Slot,
        now_min: u32,
    ) -> Result<(Vec<DhtEntry>, Option<i64>), ResolverError> {
        let (caller, key) = (caller.clone(), slot.key());
        let found = self.apart(async move {
            let mut versions = caller.read(&key);
            let (mut found, deadline) = (Vec::new(), Instant::now() + READ_TIME);
            while let Ok(Some(item)) = timeout_at(deadline, versions.next()).await {
                found.push(item);
                if found.len() == VERSIONS_MAX {
                    break;
                }
            }
            found
        });
        let found = found.await?;
        let latest = found.iter().map(MutableItem::seq).max();
        Ok((slot::merged(found.iter().filter_map(|item| slot.open(item)), now_min), latest))
    }

    /// Writes the version after the latest.
    async fn write(
        &self,
        caller: &Caller,
        item: MutableItem,
        latest: Option<i64>,
    ) -> Result<Result<(), WriteError>, ResolverError> {
        let caller = caller.clone();
        self.apart(async move { caller.write(item, latest.unwrap_or(0)).await }).await
    }

    /// Runs a call in a task of its own, which ends with this future: a panic in the DHT's crate is
    /// an answer, and the next call starts another node.
    async fn apart<T: Send + 'static>(
        &self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, ResolverError> {
        let mut task = JoinSet::new();
        task.spawn(call);
        match task.join_next().await {
            Some(Ok(done)) => Ok(done),
            Some(Err(error)) => {
                self.network.restart().await;
                Err(without_result("call to the DHT", &error))
            }
            None => Err(self.silence()),
        }
    }

    fn registered(&self) -> MutexGuard<'_, BTreeSet<(MeshKey, NodeId)>> {
        self.registered.lock().unwrap_or_else(PoisonError::into_inner)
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

    /// The same as registering: what is in the slot decides.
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

/// The entry of a node, with the addresses that mean something where the DHT is.
fn entry(registration: &Registration, caller: &Caller, written_min: u32) -> Result<DhtEntry, ResolverError> {
    let addresses = worth_registering(&registration.addresses, caller.entrance);
    NodeAddress::new(registration.node, addresses.into_iter().take(ADDRESSES_MAX))
        .map(|node| DhtEntry { node, written_min })
        .ok_or_else(|| ResolverError::BadRequest {
            reason: "none of the addresses can be dialed from elsewhere".to_owned(),
        })
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn minutes(seconds: u64) -> u32 {
    u32::try_from(seconds / 60).unwrap_or(u32::MAX)
}
