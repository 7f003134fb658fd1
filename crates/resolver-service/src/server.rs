//! The directory server. It consists of a QUIC endpoint, one task per client, and the workers that store
//! registrations.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use peerchannel_nat::{
    Relay, RelayLimits, TlsIdentity, TrustedProxy, WebSocketConfig, WebSocketListener, WebSocketMetrics,
    WebSocketProtocols,
};
use peerchannel_security::{CertificateError, CertificateFault, CertificateHolder, Identity, TokenBucket};
use peerchannel_transport::{BindError, CloseReason, Connection, Endpoint, EndpointConfig};
use peerchannel_wire::{Epoch, MemberCertificate, MemberName, MeshKey, NodeId, RELAY_ALPN, RESOLVER_ALPN};
use thiserror::Error;
use tokio::sync::watch;
use tokio::task::{self, JoinSet};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::committer;
use crate::directory::{Directory, EXPIRE_EVERY, Own, Workers};
use crate::metrics::{Counters, Metrics};
#[cfg(feature = "postgres")]
use crate::postgres::{Database, PostgresStore};
use crate::registry::{Registry, RegistryConfig};
use crate::relaying::Relaying;
use crate::session;
use crate::store::{Store, StoreError};

/// Configuration of a [`Server`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ServerConfig {
    /// The listen address. Default `[::]:0`: any port, IPv4 and IPv6. Clients need a fixed port.
    pub listen: SocketAddr,
    /// Leases and quotas. Default: [`RegistryConfig::default`].
    pub registry: RegistryConfig,
    /// The meshes to serve, by their [`mesh_keys`](crate::mesh_keys); requests for others are refused.
    /// Default: `None`, which serves all.
    pub meshes: Option<BTreeSet<MeshKey>>,
    /// Maximum number of concurrently connected clients. Default: 10 000 (a guess; each client takes about 50
    /// KiB of memory). [`idle_timeout`](Self::idle_timeout) says how long a client keeps its slot.
    pub clients_max: usize,
    /// Maximum number of concurrent connections from one node key. Default: 16 (a guess). A node may briefly
    /// have one connection for each of its meshes, and a connection from before the node restarted may still
    /// be open.
    pub client_connections_max: usize,
    /// Sustained rate limit for one client, in requests per second. Default: 20 (a guess), which allows a
    /// node to resolve twenty meshes at once.
    pub requests_per_second: u32,
    /// Burst size of the per-client rate limit. Default: 100.
    pub requests_burst: u32,
    /// Time without a request after which a client is disconnected. Default: 60 s.
    ///
    /// A client on a low-power connection may stay ten times as long, so that it needs no handshake to refresh
    /// its registration. That applies only while at most half of `clients_max` are connected. If its node key
    /// uses more than half of `client_connections_max`, it is disconnected after a quarter of this time.
    pub idle_timeout: Duration,
    /// How long [`Server::shutdown`] waits for requests in progress. Default: 5 s.
    pub drain_timeout: Duration,
    /// The limits of the relay, which introduces nodes behind NATs and forwards their packets where
    /// hole punching fails. `None` turns it off. Default: [`RelayLimits::default`].
    pub relay: Option<RelayLimits>,
    /// The reverse proxies in front of [`Server::listen_websocket`]. A client behind one of them is known by
    /// the rightmost address in `X-Forwarded-For` that is not in this list. That address counts for the
    /// directory's limits and for the members' throttling of password attempts. Default: none, which ignores
    /// the header.
    pub trusted_proxies: Vec<TrustedProxy>,
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            listen: EndpointConfig::default().listen,
            registry: RegistryConfig::default(),
            meshes: None,
            clients_max: 10_000,
            client_connections_max: 16,
            requests_per_second: 20,
            requests_burst: 100,
            idle_timeout: Duration::from_secs(60),
            drain_timeout: Duration::from_secs(5),
            relay: Some(RelayLimits::default()),
            trusted_proxies: Vec::new(),
        }
    }
}

/// Why a server could not start.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The listen address could not be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The store could not be opened or loaded.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The store thread could not be started.
    #[error("cannot start the store thread: {0}")]
    Thread(#[source] std::io::Error),
}

/// A directory service.
///
/// Dropping the server stops it immediately; acknowledged changes are already stored.
/// [`shutdown`](Self::shutdown) finishes requests in progress first.
#[derive(Debug)]
pub struct Server {
    endpoint: Endpoint,
    node: NodeId,
    shared: Arc<Shared>,
    stop: watch::Sender<bool>,
    /// The accept task, aborted on drop.
    accepting: JoinSet<()>,
    workers: Workers,
    relay: Option<Relay>,
    websockets: Vec<WebSocketListener>,
}

/// State shared by all client tasks.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: ServerConfig,
    pub(crate) directory: Directory,
    pub(crate) counters: Arc<Counters>,
    /// The reference instant from which the clients' token buckets measure time.
    pub(crate) started: Instant,
    certificate: Mutex<Option<MemberCertificate>>,
}

impl Shared {
    /// Returns the certificate that proves the directory's name, if any.
    pub(crate) fn certificate(&self) -> Option<MemberCertificate> {
        self.certificate.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Server {
    /// Loads the store and starts serving. Clients that know the node key of `identity` use it to
    /// authenticate the directory. Must be called within a tokio runtime.
    ///
    /// Dropping the future leaves nothing running.
    ///
    /// # Errors
    /// [`ServeError`], whose message gives the remedy. Nothing is left running.
    pub async fn start(
        identity: &Identity,
        config: ServerConfig,
        store: impl Store,
    ) -> Result<Self, ServeError> {
        let mut store: Box<dyn Store> = Box::new(store);
        // Bind first: it fails fastest, and avoids reading the store of another running instance.
        let endpoint = Endpoint::bind(identity, endpoint_config(&config))?;
        let mut registry = Registry::new(config.registry.clone());
        let loaded = task::spawn_blocking(move || {
            let (now, mut dropped) = (Instant::now(), 0usize);
            store.load(&mut |stored| dropped += usize::from(!registry.restore(now, stored)))?;
            if dropped > 0 {
                tracing::warn!(dropped, "stored registrations exceed the limits and are not loaded");
            }
            Ok((store, registry))
        });
        let (store, registry) = match loaded.await {
            Ok(loaded) => loaded.map_err(ServeError::Store)?,
            Err(panicked) => return Err(ServeError::Thread(std::io::Error::other(panicked))),
        };
        let store_description = store.describe();
        let counters = Arc::<Counters>::default();
        let (commits, storing) = committer::start(store, counters.clone()).map_err(ServeError::Thread)?;
        let directory = Directory::Own(Own::new(registry, commits));
        let shared =
            Shared { config, directory, counters, started: Instant::now(), certificate: Mutex::default() };
        Ok(Self::serve(identity, endpoint, shared, Workers::Thread(storing), &store_description))
    }

    /// Starts serving a directory from a database shared with other instances. Give all instances the same
    /// identity, leases and quotas.
    ///
    /// While the database is unreachable, requests are refused immediately. Service resumes when it is back.
    /// Must be called within a tokio runtime.
    ///
    /// Dropping the future leaves nothing running.
    ///
    /// # Errors
    /// [`ServeError`], whose message gives the remedy. Nothing is left running. The database must be
    /// reachable at startup.
    #[cfg(feature = "postgres")]
    pub async fn start_shared(
        identity: &Identity,
        config: ServerConfig,
        store: PostgresStore,
    ) -> Result<Self, ServeError> {
        let endpoint = Endpoint::bind(identity, endpoint_config(&config))?;
        let store_description = store.describe();
        let counters = Arc::<Counters>::default();
        let (database, tasks) = Database::open(store, config.registry.clone(), counters.clone()).await?;
        let directory = Directory::Shared(database);
        let shared =
            Shared { config, directory, counters, started: Instant::now(), certificate: Mutex::default() };
        Ok(Self::serve(identity, endpoint, shared, Workers::Tasks(tasks), &store_description))
    }

    fn serve(
        identity: &Identity,
        endpoint: Endpoint,
        shared: Shared,
        workers: Workers,
        store_description: &str,
    ) -> Self {
        let shared = Arc::new(shared);
        let (stop, stopped) = watch::channel(false);
        let mut accepting = JoinSet::new();
        let relaying =
            shared.config.relay.map(|limits| Relaying::new(&endpoint, limits, shared.config.meshes.clone()));
        let relay = relaying.as_ref().map(Relaying::relay);
        accepting.spawn(accept(endpoint.clone(), shared.clone(), relaying, stopped));
        let node = identity.node_id();
        tracing::info!(
            event = "directory_serves", address = %endpoint.local_address(), node = %node, store = store_description,
            registrations = shared.directory.counts().0, "the directory is serving"
        );
        Self { endpoint, node, shared, stop, accepting, workers, relay, websockets: Vec::new() }
    }

    /// Listens for WebSockets with and without TLS on a TCP address, for browsers and for clients whose network
    /// blocks UDP. Returns the bound address. Clients try TCP port 443 and the TCP port with the same number as
    /// the server's UDP port. Cancel safe.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    #[allow(clippy::unused_async, reason = "the signature is public")]
    pub async fn listen_websocket(
        &mut self,
        address: SocketAddr,
        tls: TlsIdentity,
    ) -> std::io::Result<SocketAddr> {
        let mut config = WebSocketConfig::default();
        // A node has one socket for the directory and one for the relay.
        config.clients_max = self.shared.config.clients_max.saturating_mul(2);
        config.trusted_proxies.clone_from(&self.shared.config.trusted_proxies);
        let mut protocols = WebSocketProtocols::default();
        (protocols.tls, protocols.plain) = (Some(tls), true);
        let listener = WebSocketListener::serve(address, protocols, &self.endpoint, config)?;
        let address = listener.local_address();
        self.websockets.push(listener);
        Ok(address)
    }

    /// Returns the bound address, including the assigned port.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.endpoint.local_address()
    }

    /// Returns the server's node id. Clients authenticate the server by giving this id in the resolver URI,
    /// as in `service:NODEKEY@HOST:PORT`.
    #[must_use]
    pub const fn node_id(&self) -> NodeId {
        self.node
    }

    /// Sets the certificate that proves this directory's name to clients, and returns that name.
    /// `certificate` is PEM, optionally followed by its issuers, and `key` is its unencrypted PEM private
    /// key. Call this again after renewal. Clients that pin the directory's node key need no certificate.
    ///
    /// # Errors
    /// [`CertificateError`] if the certificate or key is unusable. The server is then unchanged.
    pub fn certify(&self, certificate: &[u8], key: &[u8]) -> Result<MemberName, CertificateError> {
        let holder = CertificateHolder::from_pem(certificate, key)?;
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        // This fails only if the clock is far in the future.
        let epoch = u64::try_from(since_1970.as_millis()).ok().and_then(Epoch::new);
        let epoch = epoch.ok_or(CertificateError::Fault(CertificateFault::Expired))?;
        let shown = holder.delegate_directory(&self.node, epoch)?;
        *self.shared.certificate.lock().unwrap_or_else(PoisonError::into_inner) = Some(shown);
        Ok(holder.name().clone())
    }

    /// Returns a snapshot of the metrics.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        let (registrations, meshes) = self.shared.directory.counts();
        let relay = self.relay.as_ref().map_or_default(Relay::metrics);
        let mut websockets = WebSocketMetrics::default();
        for listener in self.websockets.iter().map(WebSocketListener::metrics) {
            websockets.forwarded += listener.forwarded;
            websockets.forwarded_ignored += listener.forwarded_ignored;
        }
        self.shared.counters.read(registrations, meshes, relay, websockets)
    }

    /// Stops accepting clients, finishes requests in progress (for at most
    /// [`drain_timeout`](ServerConfig::drain_timeout)), notifies the clients and closes the store. Dropping
    /// the future stops the server immediately.
    pub async fn shutdown(self) {
        let Self { endpoint, shared, stop, mut accepting, workers, .. } = self;
        let _ = stop.send(true);
        if timeout(shared.config.drain_timeout, accepting.join_next()).await.is_err() {
            tracing::warn!("requests in progress took too long and are dropped");
            accepting.shutdown().await;
        }
        endpoint.close().await;
        // Dropping the last reference makes the workers store the queued changes and exit.
        drop(shared);
        if workers.ended().await {
            tracing::info!("the directory is closed");
        }
    }
}

/// Per-client state. The server retains it after the client disconnects, until the token bucket has refilled.
/// Otherwise a client could bypass the rate limit by reconnecting.
#[derive(Debug)]
pub(crate) struct Client {
    connections: AtomicUsize,
    rate: Mutex<TokenBucket>,
}

impl Client {
    fn new(config: &ServerConfig) -> Self {
        let burst = config.requests_burst.max(1);
        let interval = Duration::from_secs(1) / config.requests_per_second.max(1);
        let bucket = TokenBucket::new(burst, interval * burst);
        Self { connections: AtomicUsize::new(0), rate: Mutex::new(bucket) }
    }

    /// Returns the number of open connections with this client's node key.
    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    pub(crate) fn rate(&self) -> MutexGuard<'_, TokenBucket> {
        self.rate.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Accepts clients and removes expired registrations until `stop` is set, then waits for the client tasks.
/// Aborting this task aborts them too.
async fn accept(
    endpoint: Endpoint,
    shared: Arc<Shared>,
    mut relaying: Option<Relaying>,
    mut stop: watch::Receiver<bool>,
) {
    // At most `clients_max` tasks, one per connection.
    let mut clients: JoinSet<()> = JoinSet::new();
    // The client of each task, since a task that panicked cannot return it.
    let mut tasks: HashMap<task::Id, NodeId> = HashMap::new();
    let mut known: HashMap<NodeId, Arc<Client>> = HashMap::new();
    let mut ticks = interval(EXPIRE_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let stopped = stop.clone();
    loop {
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            _ = ticks.tick() => {
                if shared.directory.expire(&shared.counters) {
                    ticks.reset_immediately();
                }
                let now = shared.started.elapsed();
                known.retain(|_, client| client.connections() > 0 || !client.rate().is_full(now));
            }
            Some(gone) = clients.join_next_with_id() => {
                shared.counters.clients.decrement();
                let id = match gone {
                    Ok((id, ())) => id,
                    Err(error) => {
                        tracing::error!(%error, "a client's session ended without a result");
                        error.id()
                    }
                };
                if let Some(node) = tasks.remove(&id)
                    && let Some(client) = known.get(&node)
                {
                    client.connections.fetch_sub(1, Ordering::Relaxed);
                }
            }
            connection = endpoint.accept() => {
                let Some(connection) = connection else { break };
                if let Some(relaying) = relaying.as_mut().filter(|_| connection.protocol().as_deref() == Some(RELAY_ALPN)) {
                    relaying.serve(connection);
                    continue;
                }
                let node = connection.peer();
                let count = known.get(&node).map_or(0, |client| client.connections());
                // Recently disconnected clients count too, because new keys are free to generate.
                let full = count == 0 && known.len() >= shared.config.clients_max.saturating_mul(2);
                if full
                    || clients.len() >= shared.config.clients_max
                    || count >= shared.config.client_connections_max
                {
                    refuse(&shared, &connection);
                    continue;
                }
                let client = known.entry(node).or_insert_with(|| Arc::new(Client::new(&shared.config))).clone();
                client.connections.fetch_add(1, Ordering::Relaxed);
                shared.counters.connections.add(1);
                shared.counters.clients.add(1);
                let (shared, stopped) = (shared.clone(), stopped.clone());
                let task =
                    clients.spawn(async move { session::serve(&shared, &connection, &client, stopped).await });
                tasks.insert(task.id(), node);
            }
        }
    }
    while clients.join_next().await.is_some() {
        shared.counters.clients.decrement();
    }
}

fn refuse(shared: &Shared, connection: &Connection) {
    shared.counters.connections_refused.add(1);
    tracing::debug!(client = %connection.peer().short(), "a client is turned away");
    connection.close(CloseReason::Busy);
}

fn endpoint_config(config: &ServerConfig) -> EndpointConfig {
    let mut endpoint = EndpointConfig::default();
    endpoint.listen = config.listen;
    endpoint.alpn = RESOLVER_ALPN.to_vec();
    // One stream per client carries everything; no lanes, no datagrams.
    endpoint.control_streams_max = 1;
    endpoint.data_lanes_max = 2;
    // Requests are small, so limit the memory that one client can occupy. Only a relay session adds a stream
    // window.
    endpoint.base_window = 64 * 1024;
    endpoint.stream_window = 256 * 1024;
    endpoint.wan_window_budget = 0;
    if config.relay.is_some() {
        endpoint.other_protocols = vec![RELAY_ALPN.to_vec()];
    }
    endpoint
}
