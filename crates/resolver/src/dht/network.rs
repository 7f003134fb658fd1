//! This process's node of the DHT: started when it is needed, gone when it is not.
//!
//! `mainline` runs it on a thread of its own, which wakes up twenty times a second and keeps in
//! touch with the network whether there are calls or not. A mesh asks the DHT every few minutes,
//! so the node ends a minute after the last call and leaves the addresses of those it knew for
//! the next one.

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

/// Through whom the public DHT is entered: operated by BitTorrent, Transmission, libtorrent and
/// pkarr for everybody.
const PUBLIC: [&str; 4] = [
    "router.bittorrent.com:6881",
    "dht.transmissionbt.com:6881",
    "dht.libtorrent.org:25401",
    "relay.pkarr.org:6881",
];

/// The node ends when nobody called for so long: calls that belong together are closer.
const IDLE: Duration = Duration::from_secs(60);

/// How long a node of the DHT is waited for. Many of those it knows are gone, and each search
/// ends with some of them; of the twenty that keep an item a few slow ones may be missed.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// The same while leaving, when the write must be sent within 1.5 s although its lookup waits for
/// silent nodes.
const HASTY_NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// What this node keeps for the DHT, should it be in use for so long that others come to rely on
/// it (a quarter of an hour): some hundred KiB instead of the usual tens of MiB.
const SERVED_MAX: usize = 100;

/// Most nodes remembered for the next start: a bucket of the DHT's tables, twice.
const REMEMBERED_MAX: usize = 40;

/// The way into the DHT.
#[derive(Debug)]
pub(super) struct Network {
    bootstrap: Vec<HostPort>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    node: Option<Running>,
    /// Nodes that the last one knew.
    remembered: Vec<SocketAddrV4>,
}

#[derive(Debug)]
struct Running {
    caller: Caller,
    used: Instant,
    /// Ends the node when it is idle.
    watching: AbortHandle,
}

/// The node, for one call.
#[derive(Debug, Clone)]
pub(super) struct Caller {
    dht: AsyncDht,
    /// A node of the DHT: on this machine only if all of it is.
    pub(super) entrance: SocketAddr,
}

impl Network {
    /// Entered by these; without any, by the public nodes.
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

    /// The node, started if there is none.
    pub(super) async fn call(&self) -> Result<Caller, ResolverError> {
        // Whoever comes meanwhile waits for the same start.
        let mut state = self.state.lock().await;
        if let Some(running) = &mut state.node
            && !running.watching.is_finished()
        {
            running.used = Instant::now();
            return Ok(running.caller.clone());
        }
        let mut entrances = std::mem::take(&mut state.remembered);
        if entrances.is_empty() {
            entrances = self.entrances().await?;
        }
        let caller = start(entrances, NODE_TIMEOUT).await?;
        // One task for each node, aborted with it.
        let watching = tokio::spawn(end_when_idle(self.state.clone())).abort_handle();
        state.node = Some(Running { caller: caller.clone(), used: Instant::now(), watching });
        Ok(caller)
    }

    /// Ends a node that did not do as it should: the next call starts another, which enters the
    /// DHT as the first one did.
    pub(super) async fn restart(&self) {
        *self.state.lock().await = State::default();
    }

    /// Looks up the hosts by which the DHT is entered.
    async fn entrances(&self) -> Result<Vec<SocketAddrV4>, ResolverError> {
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

impl Caller {
    /// A separate node that begins at these replicas of an item and soon gives up on silent nodes. It
    /// ends with its last clone.
    pub(super) async fn hasty(replicas: Vec<SocketAddrV4>) -> Result<Self, ResolverError> {
        start(replicas, HASTY_NODE_TIMEOUT).await
    }

    /// The versions of an item that the DHT has, as they come.
    pub(super) fn read(&self, key: &[u8; 32]) -> Versions {
        Versions(self.dht.get_mutable(key, None, None))
    }

    /// The nodes that store an item. Shares the lookup of a running [`read`](Self::read).
    pub(super) async fn replicas(&self, key: &[u8; 32]) -> Vec<SocketAddrV4> {
        let closest = self.dht.get_closest_nodes(MutableItem::target_from_key(key, None)).await;
        closest.iter().take(REMEMBERED_MAX).map(Node::address).collect()
    }

    /// Writes an item. With `cas`, only to replicas that have this sequence number or no item.
    pub(super) async fn write(&self, item: MutableItem, cas: Option<i64>) -> Result<(), WriteError> {
        match self.dht.put_mutable(item, cas).await {
            Ok(_) => Ok(()),
            Err(PutMutableError::Concurrency(error)) => Err(WriteError::Overtaken(error)),
            Err(PutMutableError::Query(error)) => Err(WriteError::Failed(error.to_string())),
        }
    }

    /// Nodes of the DHT that have answered, then the one by which it was entered.
    pub(super) async fn nodes(&self) -> Vec<SocketAddr> {
        let known = self.dht.to_bootstrap().await;
        let others = known.iter().filter_map(|node| node.parse().ok()).filter(|node| *node != self.entrance);
        others.chain([self.entrance]).collect()
    }

    /// Whether any node of the DHT ever answered.
    pub(super) async fn has_neighbors(&self) -> bool {
        !self.dht.to_bootstrap().await.is_empty()
    }
}

/// Why an item could not be written.
#[derive(Debug)]
pub(super) enum WriteError {
    /// Somebody else wrote meanwhile: read again.
    Overtaken(ConcurrencyError),
    Failed(String),
}

/// The versions of one item, until the search for it is over.
pub(super) struct Versions(GetStream<MutableItem>);

impl Versions {
    pub(super) async fn next(&mut self) -> Option<MutableItem> {
        poll_fn(|context| Pin::new(&mut self.0).poll_next(context)).await
    }
}

/// Takes some milliseconds, in which its thread starts.
async fn start(entrances: Vec<SocketAddrV4>, request_timeout: Duration) -> Result<Caller, ResolverError> {
    let entrance = entrances.iter().min_by_key(|address| address.ip().is_loopback()).copied();
    let entrance = entrance.unwrap_or(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0));
    let config = Config {
        bootstrap: Some(entrances),
        port: Some(0),
        bind_address: entrance.ip().is_loopback().then_some(Ipv4Addr::LOCALHOST),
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
        Ok(Ok(dht)) => Ok(Caller { dht: dht.as_async(), entrance: entrance.into() }),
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
