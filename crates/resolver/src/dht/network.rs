//! Management of this process's DHT node, which is started on demand and stopped when idle.
//!
//! The `mainline` crate runs the node on its own thread, which wakes twenty times a second and generates
//! traffic even when unused. A mesh queries the DHT only every few minutes. The node is therefore stopped a
//! minute after the last resolver call. The remote DHT nodes that it knew are saved, and used to bootstrap
//! its next start.

use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_core::Stream as _;
use mainline::async_dht::{AsyncDht, GetStream};
use mainline::errors::{ConcurrencyError, PutMutableError};
use mainline::{Config, Dht, MutableItem, Node, ServerSettings};
use tokio::sync::Mutex;
use tokio::task::{AbortHandle, JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep_until};

use crate::ended::without_result;
use crate::host::HostPort;
use crate::resolver::ResolverError;

/// Public bootstrap nodes, operated by BitTorrent, Transmission, libtorrent and pkarr.
const PUBLIC: [&str; 4] = [
    "router.bittorrent.com:6881",
    "dht.transmissionbt.com:6881",
    "dht.libtorrent.org:25401",
    "relay.pkarr.org:6881",
];

/// Idle time after which the local DHT node stops. It is longer than the interval between related resolver
/// calls, so these share one DHT node.
const IDLE: Duration = Duration::from_secs(60);

/// Timeout for a request to a remote DHT node.
///
/// It is short because many known nodes are dead, and every lookup has to wait for a few dead nodes to time
/// out. An item has twenty replicas, so missing a few slow ones is acceptable.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// Shorter timeout for a request to a remote DHT node, used while this node leaves the mesh.
///
/// A leaving node has only 1.5 s to remove its entry from the DHT. Before it can write, it must look up the
/// nodes that store the entry. That lookup waits for this timeout if any DHT node is unresponsive.
const SHORT_NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of items that the local DHT node stores for other DHT users. The node begins to store such
/// items after a quarter of an hour, when it becomes a DHT server. With this limit, the items take a few
/// hundred KiB of memory instead of tens of MiB.
const SERVED_MAX: usize = 100;

/// Maximum number of remote DHT nodes that are remembered when the local DHT node stops. They are used to
/// bootstrap its next start. The number equals the capacity of two routing table buckets.
const REMEMBERED_MAX: usize = 40;

/// Manages the on-demand DHT node and its bootstrap hosts.
#[derive(Debug)]
pub(super) struct Network {
    bootstrap: Vec<HostPort>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    node: Option<Running>,
    /// The remote DHT nodes that the local DHT node knew when it last stopped. They bootstrap its next start.
    remembered: Vec<SocketAddrV4>,
}

#[derive(Debug)]
struct Running {
    caller: DhtHandle,
    used: Instant,
    /// The task that stops the node when it is idle.
    watching: AbortHandle,
}

/// A handle to the running DHT node, for one call.
#[derive(Debug, Clone)]
pub(super) struct DhtHandle {
    dht: AsyncDht,
    /// One of the bootstrap addresses, preferring one that is not loopback.
    pub(super) bootstrap_address: SocketAddr,
}

impl Network {
    /// Creates the manager of the local DHT node. The node will bootstrap from the hosts in `bootstrap`, or
    /// from well-known public nodes if that list is empty.
    pub(super) fn new(bootstrap: Vec<HostPort>) -> Self {
        Self { bootstrap, state: Arc::default() }
    }

    pub(super) fn describe(&self) -> String {
        if self.bootstrap.is_empty() {
            return "BitTorrent DHT".to_owned();
        }
        let nodes: Vec<String> = self.bootstrap.iter().map(ToString::to_string).collect();
        format!("DHT entered by {}", nodes.join(", "))
    }

    /// Returns a handle to the DHT node, starting it if needed.
    pub(super) async fn call(&self) -> Result<DhtHandle, ResolverError> {
        // Concurrent callers wait on the lock for the same startup.
        let mut state = self.state.lock().await;
        if let Some(running) = &mut state.node
            && !running.watching.is_finished()
        {
            running.used = Instant::now();
            return Ok(running.caller.clone());
        }
        let mut bootstrap_addresses = std::mem::take(&mut state.remembered);
        if bootstrap_addresses.is_empty() {
            bootstrap_addresses = self.bootstrap_addresses().await?;
        }
        let caller = start(bootstrap_addresses, NODE_TIMEOUT).await?;
        // One task for each node, aborted with it.
        let watching = tokio::spawn(end_when_idle(self.state.clone())).abort_handle();
        state.node = Some(Running { caller: caller.clone(), used: Instant::now(), watching });
        Ok(caller)
    }

    /// Stops a failed DHT node. The next call starts a new one from the original bootstrap hosts.
    pub(super) async fn restart(&self) {
        *self.state.lock().await = State::default();
    }

    /// Resolves the bootstrap hosts to IPv4 addresses.
    async fn bootstrap_addresses(&self) -> Result<Vec<SocketAddrV4>, ResolverError> {
        let hosts = if self.bootstrap.is_empty() {
            PUBLIC.iter().filter_map(|host| host.parse().ok()).collect()
        } else {
            self.bootstrap.clone()
        };
        let mut lookups = JoinSet::new();
        for host in hosts {
            lookups.spawn(async move { host.lookup().await });
        }
        let (mut found, mut failure) = (Vec::new(), None);
        while let Some(lookup) = lookups.join_next().await {
            match lookup {
                Ok(Ok(addresses)) => found.extend(addresses.into_iter().filter_map(v4)),
                Ok(Err(reason)) => {
                    failure = Some(ResolverError::Unreachable { what: self.describe(), reason });
                }
                Err(error) => failure = Some(without_result("look-up", &error)),
            }
        }
        if found.is_empty() {
            let reason = "its nodes must be named by IPv4 addresses".to_owned();
            return Err(failure.unwrap_or(ResolverError::Unreachable { what: self.describe(), reason }));
        }
        Ok(found)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.watching.abort();
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // The task holds the state, too.
        if let Ok(mut state) = self.state.try_lock() {
            state.node = None;
        }
    }
}

impl DhtHandle {
    /// Starts a separate DHT node with a short request timeout. Its bootstrap nodes are `replicas`, the DHT
    /// nodes known to store the item that the caller wants to write. The node stops when the last clone of
    /// the handle is dropped.
    pub(super) async fn with_short_timeout(replicas: Vec<SocketAddrV4>) -> Result<Self, ResolverError> {
        start(replicas, SHORT_NODE_TIMEOUT).await
    }

    /// Looks up the mutable DHT item with the public key `key`. Returns a stream that yields each replica's
    /// version of the item as it arrives.
    pub(super) fn read(&self, key: &[u8; 32]) -> Versions {
        Versions(self.dht.get_mutable(key, None, None))
    }

    /// Returns the addresses of the DHT nodes that store the item with the public key `key`. If a
    /// [`read`](Self::read) of that item is in progress, both calls share one DHT lookup.
    pub(super) async fn replicas(&self, key: &[u8; 32]) -> Vec<SocketAddrV4> {
        let closest = self.dht.get_closest_nodes(MutableItem::target_from_key(key, None)).await;
        closest.iter().take(REMEMBERED_MAX).map(Node::address).collect()
    }

    /// Writes an item. If `cas` (compare-and-swap) is set, a replica accepts the write only if it has that
    /// sequence number or does not have the item.
    pub(super) async fn write(&self, item: MutableItem, cas: Option<i64>) -> Result<(), WriteError> {
        match self.dht.put_mutable(item, cas).await {
            Ok(_) => Ok(()),
            Err(PutMutableError::Concurrency(error)) => Err(WriteError::Conflict(error)),
            Err(PutMutableError::Query(error)) => Err(WriteError::Failed(error.to_string())),
        }
    }

    /// Returns the DHT nodes that have answered, followed by the bootstrap node.
    pub(super) async fn nodes(&self) -> Vec<SocketAddr> {
        let known = self.dht.to_bootstrap().await;
        let others =
            known.iter().filter_map(|node| node.parse().ok()).filter(|node| *node != self.bootstrap_address);
        others.chain([self.bootstrap_address]).collect()
    }

    /// Returns whether any remote DHT node has ever answered the local DHT node.
    pub(super) async fn has_neighbors(&self) -> bool {
        !self.dht.to_bootstrap().await.is_empty()
    }
}

/// Why an item could not be written.
#[derive(Debug)]
pub(super) enum WriteError {
    /// Another node wrote concurrently, so the item must be read again.
    Conflict(ConcurrencyError),
    Failed(String),
}

/// A stream of the versions of one mutable DHT item, as its replicas return them. The stream ends when the
/// DHT lookup ends.
pub(super) struct Versions(GetStream<MutableItem>);

impl Versions {
    pub(super) async fn next(&mut self) -> Option<MutableItem> {
        poll_fn(|context| Pin::new(&mut self.0).poll_next(context)).await
    }
}

/// Starts a DHT node. Spawning its thread takes a few milliseconds.
async fn start(
    bootstrap_addresses: Vec<SocketAddrV4>,
    request_timeout: Duration,
) -> Result<DhtHandle, ResolverError> {
    let bootstrap_address =
        bootstrap_addresses.iter().min_by_key(|address| address.ip().is_loopback()).copied();
    let bootstrap_address = bootstrap_address.unwrap_or(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0));
    let config = Config {
        bootstrap: Some(bootstrap_addresses),
        port: Some(0),
        bind_address: bootstrap_address.ip().is_loopback().then_some(Ipv4Addr::LOCALHOST),
        request_timeout,
        server_settings: ServerSettings {
            max_info_hashes: SERVED_MAX,
            max_peers_per_info_hash: SERVED_MAX,
            max_immutable_values: SERVED_MAX,
            max_mutable_values: SERVED_MAX,
            ..ServerSettings::default()
        },
        ..Config::default()
    };
    match spawn_blocking(move || Dht::new(config)).await {
        Ok(Ok(dht)) => Ok(DhtHandle { dht: dht.as_async(), bootstrap_address: bootstrap_address.into() }),
        Ok(Err(error)) => Err(ResolverError::Machine { reason: format!("no socket for the DHT: {error}") }),
        Err(error) => Err(without_result("DHT node startup", &error)),
    }
}

async fn end_when_idle(state: Arc<Mutex<State>>) {
    let mut idle_at = Instant::now() + IDLE;
    loop {
        sleep_until(idle_at).await;
        let mut state = state.lock().await;
        let Some(running) = &state.node else { return };
        idle_at = running.used + IDLE;
        if Instant::now() < idle_at {
            continue;
        }
        let known = running.caller.dht.to_bootstrap().await;
        state.remembered = known.iter().filter_map(|node| node.parse().ok()).take(REMEMBERED_MAX).collect();
        state.node = None;
        return;
    }
}

const fn v4(address: SocketAddr) -> Option<SocketAddrV4> {
    match address {
        SocketAddr::V4(address) => Some(address),
        SocketAddr::V6(_) => None,
    }
}
