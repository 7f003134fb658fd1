//! The server: a QUIC endpoint, one task per client, and what works for the store.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use peerchannel_nat::{Relay, RelayLimits, TlsIdentity, WebSocketListener};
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

/// How a [`Server`] is run.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ServerConfig {
    /// Where to listen. Default `[::]:0`: any port, IPv4 and IPv6. Clients need a fixed one.
    pub listen: SocketAddr,
    /// Leases and quotas. Default: [`RegistryConfig::default`].
    pub registry: RegistryConfig,
    /// The meshes it serves, by their [`mesh_keys`](crate::mesh_keys); requests about others are
    /// refused. Default: `None`, which is any.
    pub meshes: Option<BTreeSet<MeshKey>>,
    /// Most clients connected at a time. Default: 10 000 (a guess: about 50 KiB each). A
    /// client stays connected only while it asks.
    pub clients_max: usize,
    /// Most connections of one node key at a time. Default: 16 (a guess): a node may have one
    /// per mesh for the seconds in which it asks, and a restarted node's old one may linger.
    pub client_connections_max: usize,
    /// Requests a client may make per second, on average. Default: 20 (a guess: a node with
    /// twenty meshes that all resolve at once).
    pub requests_per_second: u32,
    /// Requests a client may make at once before that counts. Default: 100.
    pub requests_burst: u32,
    /// A client that asks nothing this long is disconnected. Default: 60 s.
    pub idle_timeout: Duration,
    /// How long [`Server::shutdown`] waits for requests in progress. Default: 5 s.
    pub drain_timeout: Duration,
    /// The limits of the relay, which introduces nodes behind NATs and forwards their packets where
    /// hole punching fails. `None` turns it off. Default: [`RelayLimits::default`].
    pub relay: Option<RelayLimits>,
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
        }
    }
}

/// Why a server could not start.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The address.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The operating system gives no thread.
    #[error("cannot start the store thread: {0}")]
    Thread(#[source] std::io::Error),
}

/// A directory service.
///
/// Dropping it stops it at once; what was acknowledged is in the store.
/// [`shutdown`](Self::shutdown) finishes requests in progress first.
#[derive(Debug)]
pub struct Server {
    endpoint: Endpoint,
    node: NodeId,
    shared: Arc<Shared>,
    stop: watch::Sender<bool>,
    /// One task, aborted when dropped.
    accepting: JoinSet<()>,
    workers: Workers,
    relay: Option<Relay>,
    websockets: Vec<WebSocketListener>,
}

/// What all clients' tasks use.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: ServerConfig,
    pub(crate) directory: Directory,
    pub(crate) counters: Arc<Counters>,
    /// The origin of time for the clients' token buckets.
    pub(crate) started: Instant,
    certificate: Mutex<Option<MemberCertificate>>,
}

impl Shared {
    /// What shows the directory's name.
    pub(crate) fn certificate(&self) -> Option<MemberCertificate> {
        self.certificate.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Server {
    /// Loads the store and begins to serve. The identity is the directory's: clients that
    /// know its node key are sure to talk to it. Must be called within a tokio runtime.
    ///
    /// Dropping the future leaves nothing running.
    ///
    /// # Errors
    /// [`ServeError`] says what to do; nothing is left running.
    pub async fn start(
        identity: &Identity,
        config: ServerConfig,
        store: impl Store,
    ) -> Result<Self, ServeError> {
        let mut store: Box<dyn Store> = Box::new(store);
        // The port first: it fails fastest, and a store of another instance must not be read.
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
        let kept_in = store.describe();
        let counters = Arc::<Counters>::default();
        let (commits, storing) = committer::start(store, counters.clone()).map_err(ServeError::Thread)?;
        let directory = Directory::Own(Own::new(registry, commits));
        let shared =
            Shared { config, directory, counters, started: Instant::now(), certificate: Mutex::default() };
        Ok(Self::serve(identity, endpoint, shared, Workers::Thread(storing), &kept_in))
    }

    /// Begins to serve a directory whose registrations are in a database, beside other instances
    /// with the same one. Give all of them the same identity, and the same leases and quotas.
    ///
    /// While the database cannot be reached clients are told so at once, and the server goes on
    /// when it is back. Must be called within a tokio runtime.
    ///
    /// Dropping the future leaves nothing running.
    ///
    /// # Errors
    /// [`ServeError`] says what to do; nothing is left running. The database must be reachable
    /// now.
    #[cfg(feature = "postgres")]
    pub async fn start_shared(
        identity: &Identity,
        config: ServerConfig,
        store: PostgresStore,
    ) -> Result<Self, ServeError> {
        let endpoint = Endpoint::bind(identity, endpoint_config(&config))?;
        let kept_in = store.describe();
        let counters = Arc::<Counters>::default();
        let (database, tasks) = Database::open(store, config.registry.clone(), counters.clone()).await?;
        let directory = Directory::Shared(database);
        let shared =
            Shared { config, directory, counters, started: Instant::now(), certificate: Mutex::default() };
        Ok(Self::serve(identity, endpoint, shared, Workers::Tasks(tasks), &kept_in))
    }

    fn serve(
        identity: &Identity,
        endpoint: Endpoint,
        shared: Shared,
        workers: Workers,
        kept_in: &str,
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
            event = "directory_serves", address = %endpoint.local_address(), node = %node, store = kept_in,
            registrations = shared.directory.counts().0, "the directory is serving"
        );
        Self { endpoint, node, shared, stop, accepting, workers, relay, websockets: Vec::new() }
    }

    /// Also serves clients whose network blocks UDP, by TLS and WebSocket on a TCP address, which it
    /// returns with the port filled in. Clients try port 443 and the number of the UDP port. Cancel safe.
    ///
    /// # Errors
    /// Those of binding the address.
    pub async fn listen_websocket(
        &mut self,
        address: SocketAddr,
        tls: TlsIdentity,
    ) -> std::io::Result<SocketAddr> {
        // A node has one socket for the directory and one for the relay.
        let sockets_max = self.shared.config.clients_max.saturating_mul(2);
        let listener = WebSocketListener::bind(address, tls, &self.endpoint, sockets_max).await?;
        let address = listener.local_address();
        self.websockets.push(listener);
        Ok(address)
    }

    /// The address it listens at, its port filled in.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.endpoint.local_address()
    }

    /// Its node key: what clients put before the `@`.
    #[must_use]
    pub const fn node_id(&self) -> NodeId {
        self.node
    }

    /// Shows clients from now on that this directory has a name, which it returns: that of a
    /// certificate, perhaps followed by those of its issuers, whose private key is the other argument
    /// (both PEM, the key without a password). Call it again with a renewed one. Clients that know the
    /// directory by its node key need none.
    ///
    /// # Errors
    /// [`CertificateError`] if they cannot be used; then nothing has changed.
    pub fn certify(&self, certificate: &[u8], key: &[u8]) -> Result<MemberName, CertificateError> {
        let holder = CertificateHolder::from_pem(certificate, key)?;
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        // Only a clock that is far in the future has none.
        let epoch = u64::try_from(since_1970.as_millis()).ok().and_then(Epoch::new);
        let epoch = epoch.ok_or(CertificateError::Fault(CertificateFault::Expired))?;
        let shown = holder.delegate_directory(&self.node, epoch)?;
        *self.shared.certificate.lock().unwrap_or_else(PoisonError::into_inner) = Some(shown);
        Ok(holder.name().clone())
    }

    /// What it did, in numbers.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        let (registrations, meshes) = self.shared.directory.counts();
        let relay = self.relay.as_ref().map(Relay::metrics).unwrap_or_default();
        self.shared.counters.read(registrations, meshes, relay)
    }

    /// Takes no more clients, finishes the requests in progress (at most
    /// [`drain_timeout`](ServerConfig::drain_timeout)), tells the clients, closes the store.
    /// Dropping the future stops at once.
    pub async fn shutdown(self) {
        let Self { endpoint, shared, stop, mut accepting, workers, .. } = self;
        let _ = stop.send(true);
        if timeout(shared.config.drain_timeout, accepting.join_next()).await.is_err() {
            tracing::warn!("requests in progress took too long and are dropped");
            accepting.shutdown().await;
        }
        endpoint.close().await;
        // The last owner: what is queued is stored, and the workers end.
        drop(shared);
        if workers.ended().await {
            tracing::info!("the directory is closed");
        }
    }
}

/// What is known of a client while it is connected, and until it may ask as much as a new one: to
/// connect again must not be worth it.
#[derive(Debug)]
struct Client {
    connections: usize,
    rate: Arc<Mutex<TokenBucket>>,
}

impl Client {
    fn new(config: &ServerConfig) -> Self {
        let burst = config.requests_burst.max(1);
        let interval = Duration::from_secs(1) / config.requests_per_second.max(1);
        let bucket = TokenBucket::new(burst, interval * burst);
        Self { connections: 0, rate: Arc::new(Mutex::new(bucket)) }
    }

    fn rate(&self) -> MutexGuard<'_, TokenBucket> {
        self.rate.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Accepts clients and removes what expired, until told to stop; then waits for the clients'
/// tasks. Aborting it aborts them.
async fn accept(
    endpoint: Endpoint,
    shared: Arc<Shared>,
    mut relaying: Option<Relaying>,
    mut stop: watch::Receiver<bool>,
) {
    // At most `clients_max` tasks, one per connection.
    let mut clients: JoinSet<()> = JoinSet::new();
    // Whose each task is: one that panicked cannot say so any more.
    let mut tasks: HashMap<task::Id, NodeId> = HashMap::new();
    let mut known: HashMap<NodeId, Client> = HashMap::new();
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
                known.retain(|_, client| client.connections > 0 || !client.rate().is_full(now));
            }
            Some(gone) = clients.join_next_with_id() => {
                shared.counters.clients.one_less();
                let id = match gone {
                    Ok((id, ())) => id,
                    Err(error) => {
                        tracing::error!(%error, "a client's session ended without a result");
                        error.id()
                    }
                };
                if let Some(node) = tasks.remove(&id)
                    && let Some(client) = known.get_mut(&node)
                {
                    client.connections -= 1;
                }
            }
            connection = endpoint.accept() => {
                let Some(connection) = connection else { break };
                if let Some(relaying) = relaying.as_mut().filter(|_| connection.protocol().as_deref() == Some(RELAY_ALPN)) {
                    relaying.serve(connection);
                    continue;
                }
                let node = connection.peer();
                let count = known.get(&node).map_or(0, |client| client.connections);
                // Those that went a moment ago count as well: keys cost nothing.
                let full = count == 0 && known.len() >= shared.config.clients_max.saturating_mul(2);
                if full
                    || clients.len() >= shared.config.clients_max
                    || count >= shared.config.client_connections_max
                {
                    refuse(&shared, &connection);
                    continue;
                }
                let client = known.entry(node).or_insert_with(|| Client::new(&shared.config));
                client.connections += 1;
                let rate = client.rate.clone();
                shared.counters.connections.add(1);
                shared.counters.clients.add(1);
                let (shared, stopped) = (shared.clone(), stopped.clone());
                let task =
                    clients.spawn(async move { session::serve(&shared, &connection, &rate, stopped).await });
                tasks.insert(task.id(), node);
            }
        }
    }
    while clients.join_next().await.is_some() {
        shared.counters.clients.one_less();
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
    // Requests are small: what one client can make us hold. Only a relay session adds a stream window.
    endpoint.base_window = 64 * 1024;
    endpoint.stream_window = 256 * 1024;
    endpoint.wan_window_budget = 0;
    if config.relay.is_some() {
        endpoint.other_protocols = vec![RELAY_ALPN.to_vec()];
    }
    endpoint
}
