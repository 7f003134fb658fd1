//! The relay server, which forwards encrypted datagrams between its clients. It also forwards path offers,
//! the messages with which two clients exchange their addresses.
//!
//! # Invariants
//! * A frame is forwarded only to a connected client of the sender's mesh, never to an arbitrary address.
//! * The relay writes the sender's identity into every frame, so a client cannot impersonate another.
//! * If a client reads slowly, the relay drops datagrams addressed to it. Other clients are not delayed.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::{Instant, sleep_until, timeout};
use peerchannel_security::{NetworkShares, TokenBucket};
use peerchannel_transport::{CloseReason, Connection, ControlStream};
use peerchannel_wire::{MeshKey, NodeId, PathOffer, RelayFrame, SessionId};
use tokio::sync::mpsc;

use crate::framed::{self, QUEUED_MAX, Reader};
use crate::lock;

/// Timeout for receiving a new relay client's `Hello` frame. It equals the timeout of the admission
/// handshake.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of relay sessions of one node in one mesh. The limit allows for one session per address
/// family, plus stale sessions left by a crashed process.
const SESSIONS_PER_NODE_MAX: usize = 4;

/// Rate limit for the path offers and answers (connection setup messages) that one relay client sends.
/// `OFFERS_MAX` is the burst size, and `OFFERS_WINDOW` is the time to refill it. The limit must allow for a
/// joining node, which sends offers to 16 peers at once.
const OFFERS_MAX: u32 = 256;
const OFFERS_WINDOW: Duration = Duration::from_secs(4);

/// Burst allowance of the relay's bandwidth limits. A sender may get ahead of its permitted rate by the
/// number of bytes that the rate allows in this time.
const BURST: Duration = Duration::from_millis(100);

/// Minimum number of bytes that each frame counts towards the relay's bandwidth limits. This minimum also
/// limits the rate of tiny frames.
const FRAME_COST_MIN: usize = 100;

/// Interval at which the relay checks whether a client's source address or the relay's own public
/// reachability has changed.
const OBSERVE_INTERVAL: Duration = Duration::from_secs(3);

/// Session and bandwidth limits of a [`Relay`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RelayLimits {
    /// Maximum number of concurrent sessions. Default: 10,000.
    ///
    /// No subnet can take all sessions. A subnet's clients may use at most half of the capacity that other
    /// subnets are not using.
    pub clients_max: usize,
    /// Maximum bytes per second that one client may send; a faster client is throttled. Default: 12.5 MB,
    /// which is 100 Mbit/s.
    pub bytes_per_second: u64,
    /// Maximum bytes per second for all clients combined. Default: 125 MB, which is 1 Gbit/s.
    pub total_bytes_per_second: u64,
}

impl Default for RelayLimits {
    fn default() -> Self {
        Self { clients_max: 10_000, bytes_per_second: 12_500_000, total_bytes_per_second: 125_000_000 }
    }
}

/// Counters of a [`Relay`] since its creation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RelayMetrics {
    /// Currently open sessions.
    pub clients: u64,
    /// Sessions refused because a limit was reached or the relay does not serve the mesh.
    pub clients_refused: u64,
    /// Number of forwarded path offers and answers, the messages with which two clients set up a connection.
    pub offers: u64,
    /// Datagrams forwarded.
    pub packets: u64,
    /// Bytes of forwarded datagrams.
    pub bytes: u64,
    /// Number of frames that the relay dropped, because the receiving client was slow or had disconnected, or
    /// because the sending client exceeded its rate limit for path offers.
    pub dropped: u64,
    /// Number of times that the relay paused a client because the per-client or the total bandwidth limit was
    /// exceeded.
    pub throttled: u64,
}

/// A relay server, which forwards datagrams between clients that cannot reach each other. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Relay {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    limits: RelayLimits,
    unreachable: AtomicBool,
    clients: Mutex<Clients>,
    networks: NetworkShares,
    total: Mutex<Pacer>,
    counters: Counters,
}

#[derive(Debug, Default)]
struct Counters {
    refused: AtomicU64,
    offers: AtomicU64,
    packets: AtomicU64,
    bytes: AtomicU64,
    dropped: AtomicU64,
    throttled: AtomicU64,
}

fn count(counter: &AtomicU64, amount: usize) {
    counter.fetch_add(amount as u64, Ordering::Relaxed);
}

/// Rate limiter for a byte stream.
#[derive(Debug, Default)]
struct Pacer {
    paid_until: Option<Instant>,
}

impl Pacer {
    /// Counts `bytes` against a limit of `per_second` bytes per second. If the sender has exceeded its burst
    /// allowance, returns the time until which it must wait.
    fn charge(&mut self, now: Instant, bytes: usize, per_second: u64) -> Option<Instant> {
        let cost = Duration::from_nanos(bytes as u64 * 1_000_000_000 / per_second.max(1));
        let paid_until = *self.paid_until.insert(self.paid_until.map_or(now, |until| until.max(now)) + cost);
        (paid_until > now + BURST).then(|| paid_until - BURST / 2)
    }
}

#[derive(Debug, Default)]
struct Clients {
    queues: HashMap<(MeshKey, SessionId), (mpsc::Sender<Bytes>, Connection)>,
    sessions: HashMap<(MeshKey, NodeId), Vec<SessionId>>,
}

impl Relay {
    /// Creates a relay without clients.
    #[must_use]
    pub fn new(limits: RelayLimits) -> Self {
        Self { shared: Arc::new(Shared { limits, ..Shared::default() }) }
    }

    /// Sets whether the relay tells its clients that it is publicly reachable. A client advertises a relay to
    /// other nodes only if the relay is reachable. Default: `true`.
    pub fn set_reachable(&self, reachable: bool) {
        self.shared.unreachable.store(!reachable, Ordering::Relaxed);
    }

    /// Serves one client until it leaves, then closes its connection. The connection must not be used for
    /// anything else. `allows` decides whether to serve the mesh that the client requests. Dropping the
    /// future ends the session.
    pub async fn serve(&self, stream: ControlStream, allows: impl FnOnce(&MeshKey) -> bool) {
        let connection = stream.connection().clone();
        let reason = self.run(&connection, stream, allows).await;
        if matches!(reason, CloseReason::Refused | CloseReason::Busy) {
            count(&self.shared.counters.refused, 1);
        }
        tracing::debug!(client = %connection.peer().short(), %reason, "relay session ended");
        connection.close(reason);
    }

    /// Ends the sessions of the nodes that `is_unwanted` selects.
    pub fn disconnect(&self, is_unwanted: impl Fn(NodeId) -> bool) {
        let clients = lock(&self.shared.clients);
        for (_, connection) in
            clients.queues.values().filter(|(_, connection)| is_unwanted(connection.peer()))
        {
            connection.close(CloseReason::Refused);
        }
    }

    /// Returns a snapshot of the counters.
    #[must_use]
    pub fn metrics(&self) -> RelayMetrics {
        let (counters, read) = (&self.shared.counters, |counter: &AtomicU64| counter.load(Ordering::Relaxed));
        RelayMetrics {
            clients: lock(&self.shared.clients).queues.len() as u64,
            clients_refused: read(&counters.refused),
            offers: read(&counters.offers),
            packets: read(&counters.packets),
            bytes: read(&counters.bytes),
            dropped: read(&counters.dropped),
            throttled: read(&counters.throttled),
        }
    }

    async fn run(
        &self,
        connection: &Connection,
        mut stream: ControlStream,
        allows: impl FnOnce(&MeshKey) -> bool,
    ) -> CloseReason {
        let shared = &*self.shared;
        let Some(_share) = shared.networks.take(connection.remote_address().ip(), shared.limits.clients_max)
        else {
            return CloseReason::Busy;
        };
        let mesh = match timeout(HELLO_TIMEOUT, stream.recv())
            .await
            .map(|read| read.map(|body| body.map(RelayFrame::decode)))
        {
            Ok(Ok(Some(Ok(RelayFrame::Hello { mesh })))) => mesh,
            Ok(_) => return CloseReason::ProtocolViolation,
            Err(_) => return CloseReason::DeadlinePassed,
        };
        if !allows(&mesh) {
            return CloseReason::Refused;
        }
        let (queue, queued) = mpsc::channel(QUEUED_MAX);
        let Some(client) = Client::register(shared, connection, mesh, queue) else {
            return CloseReason::Busy;
        };
        let Ok(stream) = stream.into_bytes() else { return CloseReason::Abandoned };
        let (reader, writer) = framed::split(stream);
        let ended = tokio::select! {
            biased;
            ended = client.observe() => ended,
            ended = client.forward(reader) => ended,
            ended = writer.drain(queued) => ended,
        };
        match ended {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => CloseReason::ProtocolViolation,
            _ => CloseReason::Unused,
        }
    }
}

/// One client's session in the relay's table of clients. Dropping the value removes the session from the
/// table.
struct Client<'a> {
    relay: &'a Shared,
    connection: &'a Connection,
    mesh: MeshKey,
    session: SessionId,
    queue: mpsc::Sender<Bytes>,
}

impl<'a> Client<'a> {
    fn register(
        relay: &'a Shared,
        connection: &'a Connection,
        mesh: MeshKey,
        queue: mpsc::Sender<Bytes>,
    ) -> Option<Self> {
        // Random, so that only peers that exchanged offers with a session can address it.
        let session = SessionId(rand::random_range(1..=u64::MAX));
        let client = Self { relay, connection, mesh, session, queue };
        // The welcome must be first in the queue.
        client.welcome();
        let mut clients = lock(&relay.clients);
        let sessions = clients.sessions.entry((mesh, connection.peer())).or_default();
        let has_room = sessions.len() < SESSIONS_PER_NODE_MAX;
        if has_room {
            sessions.push(session);
            clients.queues.insert((mesh, session), (client.queue.clone(), connection.clone()));
        }
        drop(clients);
        has_room.then_some(client)
    }

    fn welcome_contents(&self) -> (SocketAddr, bool) {
        (self.connection.remote_address(), !self.relay.unreachable.load(Ordering::Relaxed))
    }

    /// Queues a `Welcome` frame for the client. Returns the two values that the frame reports: the client's
    /// observed address, and whether the relay is publicly reachable. Returns `None` if the queue is full.
    fn welcome(&self) -> Option<(SocketAddr, bool)> {
        let (observed, reachable) = self.welcome_contents();
        let queued = self.queue.try_send(RelayFrame::Welcome { observed, reachable }.encode());
        queued.ok().map(|()| (observed, reachable))
    }

    /// Sends the client a new `Welcome` frame whenever the client's observed address or the relay's public
    /// reachability changes.
    async fn observe(&self) -> io::Result<()> {
        let mut advertised = Some(self.welcome_contents());
        // The checks of all clients share the wakeups at which the endpoint sends its keep-alives.
        let ticks = self.connection.ticks().every(OBSERVE_INTERVAL);
        while !self.connection.is_closed() {
            sleep_until(ticks.after(Instant::now())).await;
            if advertised != Some(self.welcome_contents()) {
                advertised = self.welcome();
            }
        }
        Ok(())
    }

    async fn forward(&self, mut reader: Reader) -> io::Result<()> {
        let (counters, started) = (&self.relay.counters, Instant::now());
        let mut offers = TokenBucket::new(OFFERS_MAX, OFFERS_WINDOW);
        let mut pacer = Pacer::default();
        loop {
            let mut cost = FRAME_COST_MIN;
            match reader.next().await? {
                RelayFrame::Packet { session, datagram } => {
                    cost = cost.max(datagram.len());
                    self.forward_packet(session, datagram);
                }
                RelayFrame::Offer(offer) if offers.take(started.elapsed()) => self.forward_offer(offer),
                RelayFrame::Offer(_) => count(&counters.dropped, 1),
                _ => {}
            }
            let (now, limits) = (Instant::now(), &self.relay.limits);
            let total = lock(&self.relay.total).charge(now, cost, limits.total_bytes_per_second);
            if let Some(until) = pacer.charge(now, cost, limits.bytes_per_second).max(total) {
                count(&counters.throttled, 1);
                sleep_until(until).await;
            }
        }
    }

    fn forward_packet(&self, to: SessionId, datagram: Bytes) {
        let length = datagram.len();
        if self.deliver(to, RelayFrame::Packet { session: self.session, datagram }.encode()) {
            count(&self.relay.counters.packets, 1);
            count(&self.relay.counters.bytes, length);
        }
    }

    fn forward_offer(&self, offer: PathOffer) {
        let mut receivers =
            lock(&self.relay.clients).sessions.get(&(self.mesh, offer.node)).cloned().unwrap_or_default();
        receivers.retain(|session| !offer.answer || *session == offer.session);
        let (node, observed) = (self.connection.peer(), Some(self.connection.remote_address()));
        let frame = RelayFrame::Offer(PathOffer { node, session: self.session, observed, ..offer }).encode();
        let delivered = receivers.into_iter().filter(|to| self.deliver(*to, frame.clone())).count();
        count(&self.relay.counters.offers, delivered);
    }

    fn deliver(&self, to: SessionId, frame: Bytes) -> bool {
        let sent = lock(&self.relay.clients)
            .queues
            .get(&(self.mesh, to))
            .map(|(queue, _)| queue.try_send(frame).is_ok());
        if sent.is_none() {
            let _ = self.queue.try_send(RelayFrame::SessionEnded(to).encode());
        }
        if sent != Some(true) {
            count(&self.relay.counters.dropped, 1);
        }
        sent == Some(true)
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        let (mut clients, key) = (lock(&self.relay.clients), (self.mesh, self.connection.peer()));
        clients.queues.remove(&(self.mesh, self.session));
        if let Some(sessions) = clients.sessions.get_mut(&key) {
            sessions.retain(|session| *session != self.session);
            if sessions.is_empty() {
                clients.sessions.remove(&key);
            }
        }
    }
}
