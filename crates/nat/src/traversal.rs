//! NAT traversal for one endpoint: its relay sessions, its routes, and their background tasks. A route is the
//! traversal state for one peer.
//!
//! One task receives all hole-punching probes. Each relay session and each route has a task of its own. A
//! route is removed when it has been idle for some time.

use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::{Instant, timeout};
use peerchannel_security::{NetworkRates, NetworkShares};
use peerchannel_transport::{ConnectError, Connection, ControlStream, Dial, Endpoint};
use peerchannel_wire::limits::NODE_ADDRESSES_MAX;
use peerchannel_wire::{MeshKey, NodeId, PathOffer, PathProbe, RelayFrame};
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::lock;
use crate::route::{Leg, LegId, Route};
use crate::session::{RelaySession, SessionError, WeakRelaySession};
use crate::websocket_link::WebSocketLink;

/// Maximum number of routes (NAT traversal states, one per peer) that peers can make this node create. It
/// equals a node's connection limit.
///
/// No subnet can take all routes. A subnet's peers may use at most half of the capacity that other subnets
/// are not using.
const ROUTES_MAX: usize = 1024;

/// Per-subnet rate limit for answering path offers, the messages with which peers request a connection
/// through a relay. `OFFERS_MAX` is the burst size, and `OFFERS_WINDOW` is the time to refill it.
const OFFERS_MAX: u32 = 256;
const OFFERS_WINDOW: Duration = Duration::from_secs(8);

/// Per-subnet rate limit for probes to unvalidated addresses: `PROBES_MAX` is the burst size, and
/// `PROBES_WINDOW` is the time to refill it.
///
/// Peers choose the addresses that this node probes. Without the limit, a peer could use this node to flood a
/// third party.
const PROBES_MAX: u32 = 256;
const PROBES_WINDOW: Duration = Duration::from_secs(16);

/// Delays in ms between the repetitions of a path offer, the message that asks a peer for a connection
/// through a relay. The offer is repeated because the peer may not have connected to the relay yet.
const OFFER_DELAYS_MS: [u64; 10] = [250, 250, 250, 250, 500, 500, 500, 500, 1000, 1000];

/// NAT traversal for one endpoint. It connects to peers through relays, and then moves the connections to
/// direct paths by hole punching.
///
/// Incoming connections arrive at [`Endpoint::accept`]. Dropping the `Traversal` breaks all of its
/// connections.
pub struct Traversal {
    shared: Arc<Shared>,
}

/// A path through a relay to a peer that has agreed to a connection. The peer can now be dialed over this
/// path.
pub struct PeerPath {
    route: Arc<Route>,
    endpoint: Endpoint,
}

/// An error from reaching a peer through a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ReachError {
    /// The peer did not answer. Either it is not a client of this relay, or it does not accept connections
    /// through the relay.
    #[error("the peer does not answer through the relay")]
    NoAnswer,
    /// The session with the relay is over.
    #[error("the relay session has ended")]
    SessionClosed,
}

struct Shared {
    endpoint: Endpoint,
    table: Mutex<Table>,
    networks: NetworkShares,
    started: Instant,
    /// The background tasks of NAT traversal. `None` after `Traversal::close` has been called.
    tasks: Mutex<Option<JoinSet<()>>>,
}

struct Table {
    by_peer: HashMap<NodeId, Arc<Route>>,
    by_id: HashMap<u64, Arc<Route>>,
    by_leg: HashMap<LegId, Arc<Route>>,
    sessions: Vec<WeakRelaySession>,
    candidates: Vec<SocketAddr>,
    offers: NetworkRates,
    probes: NetworkRates,
}

impl Traversal {
    /// Starts to listen for probes on the endpoint. Must be called within a tokio runtime.
    #[must_use]
    pub fn new(endpoint: &Endpoint) -> Self {
        let table = Table {
            by_peer: HashMap::new(),
            by_id: HashMap::new(),
            by_leg: HashMap::new(),
            sessions: Vec::new(),
            candidates: Vec::new(),
            offers: NetworkRates::new(OFFERS_MAX, OFFERS_WINDOW),
            probes: NetworkRates::new(PROBES_MAX, PROBES_WINDOW),
        };
        let shared = Arc::new(Shared {
            endpoint: endpoint.clone(),
            table: Mutex::new(table),
            networks: NetworkShares::default(),
            started: Instant::now(),
            tasks: Mutex::new(Some(JoinSet::new())),
        });
        shared.spawn(shared.clone().read_probes(endpoint.intercept(PathProbe::PREFIX)));
        Self { shared }
    }

    /// Sets this node's addresses that peers should probe for hole punching, best first. Peers also probe the
    /// address at which a relay observes this node. If the addresses have changed, the search for a direct
    /// path restarts for every peer.
    pub fn set_candidates(&self, candidates: &[SocketAddr]) {
        let candidates = &candidates[..candidates.len().min(NODE_ADDRESSES_MAX)];
        let mut table = lock(&self.shared.table);
        if table.candidates == candidates {
            return;
        }
        table.candidates = candidates.to_vec();
        let routes: Vec<_> = table.by_peer.values().cloned().collect();
        drop(table);
        for route in routes {
            route.tunnel().doubt_direct();
            self.shared.offer_again(&route);
        }
    }

    /// Opens a relay session for `mesh` on `stream`, a control stream to the relay. The stream's connection
    /// must belong to this endpoint and must not be used for anything else. If that connection runs over a
    /// WebSocket, pass it as `websocket`: the session then keeps it open until the session ends. Dropping the
    /// future opens nothing.
    ///
    /// # Errors
    /// [`SessionError`].
    pub async fn open_session(
        &self,
        stream: ControlStream,
        mesh: MeshKey,
        websocket: Option<WebSocketLink>,
    ) -> Result<RelaySession, SessionError> {
        let (session, io) = RelaySession::open(stream, mesh, websocket).await?;
        let mut table = lock(&self.shared.table);
        table.sessions.retain(|session| session.upgrade().is_some());
        table.sessions.push(session.downgrade());
        drop(table);
        let shared = self.shared.clone();
        self.shared
            .spawn(io.run(session.downgrade(), move |session, frame| shared.clone().take(session, frame)));
        Ok(session)
    }

    /// Asks `peer` for a connection through the relay of `session`, and waits up to 5 s for the peer's
    /// answer. Returns the path over which the peer can be dialed. Cancel safe.
    ///
    /// # Errors
    /// [`ReachError`].
    pub async fn reach(&self, peer: NodeId, session: &RelaySession) -> Result<PeerPath, ReachError> {
        let route = self.shared.route_to(peer, session.address(), ());
        route.note_offer_via(session);
        let mut offer_signal = route.offer_signal();
        for pause in OFFER_DELAYS_MS.map(Duration::from_millis) {
            if session.is_closed() {
                return Err(ReachError::SessionClosed);
            }
            route.touch();
            session.send(&route.offer(None, self.shared.candidates()));
            if timeout(pause, offer_signal.changed()).await.is_ok() {
                return Ok(PeerPath { route, endpoint: self.shared.endpoint.clone() });
            }
        }
        Err(ReachError::NoAnswer)
    }

    /// Ends all relay sessions and all routes to peers. Close the `Endpoint` before calling this method, so
    /// that peers are notified while the routes still work.
    pub fn close(&self) {
        drop(lock(&self.shared.tasks).take());
        let mut table = lock(&self.shared.table);
        table.sessions.drain(..).filter_map(|session| session.upgrade()).for_each(|session| session.close());
        table.by_peer.clear();
        table.by_id.clear();
        table.by_leg.clear();
    }
}

impl Drop for Traversal {
    fn drop(&mut self) {
        self.close();
    }
}

impl PeerPath {
    /// Dials the peer. Dropping the future cancels the attempt.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn connect(&self) -> Result<Connection, ConnectError> {
        self.endpoint.dial(Dial::through(self.route.tunnel()).expecting(Some(self.route.peer()))).await
    }
}

impl Shared {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = &mut *lock(&self.tasks) {
            while tasks.try_join_next().is_some() {}
            tasks.spawn(task);
        }
    }

    fn candidates(&self) -> Vec<SocketAddr> {
        lock(&self.table).candidates.clone()
    }

    /// Returns the route to a peer, creating it if needed. A new route holds `guard` until it ends.
    fn route_to(
        self: &Arc<Self>,
        peer: NodeId,
        address: SocketAddr,
        guard: impl Send + 'static,
    ) -> Arc<Route> {
        let mut table = lock(&self.table);
        if let Some(route) = table.by_peer.get(&peer) {
            route.touch();
            return route.clone();
        }
        let route = Arc::new(Route::new(peer, self.endpoint.open_tunnel(address)));
        table.by_peer.insert(peer, route.clone());
        table.by_id.insert(route.id(), route.clone());
        drop(table);
        let (shared, served, mut offer_signal) = (self.clone(), route.clone(), route.offer_signal());
        self.spawn(async move {
            while !shared.remove_if_expired(&served) {
                served
                    .maintain(
                        shared.endpoint.ticks(),
                        &mut offer_signal,
                        || shared.offer_again(&served),
                        |to, probe| shared.probe(to, probe),
                    )
                    .await;
            }
            drop(guard);
        });
        route
    }

    fn probe(&self, to: SocketAddr, probe: &[u8]) {
        let is_allowed = lock(&self.table).probes.take(self.started.elapsed(), to.ip());
        if is_allowed {
            self.endpoint.punch(to, probe);
        }
    }

    /// Removes the route if it has expired. The check runs under the lock of the route map, so it cannot
    /// remove a route that another task has just obtained.
    fn remove_if_expired(&self, route: &Arc<Route>) -> bool {
        let mut table = lock(&self.table);
        let is_expired = route.is_expired();
        if is_expired {
            table.by_peer.remove(&route.peer());
            table.by_id.remove(&route.id());
            table.by_leg.retain(|_, other| !Arc::ptr_eq(other, route));
        }
        is_expired
    }

    /// Sends this node's addresses to the route's peer again, in a new path offer. The offer goes through
    /// every relay that the route uses, and through every relay at which this node accepts connections.
    fn offer_again(&self, route: &Route) {
        let own: Vec<_> = lock(&self.table).sessions.iter().filter_map(WeakRelaySession::upgrade).collect();
        let mut sessions: Vec<_> = route.legs().into_iter().map(|leg| leg.session).collect();
        sessions.extend(own.into_iter().filter(RelaySession::accepts_offers));
        sessions.sort_by_key(RelaySession::id);
        sessions.dedup_by_key(|session| session.id());
        let offer = route.offer(None, self.candidates());
        for session in sessions {
            session.send(&offer);
        }
    }

    async fn take(self: Arc<Self>, session: RelaySession, frame: RelayFrame) {
        match frame {
            RelayFrame::Packet { session: peer, datagram } => {
                let leg = (session.id(), peer);
                let route = lock(&self.table).by_leg.get(&leg).cloned();
                if let Some(route) = route {
                    route.handle_packet(leg, datagram).await;
                }
            }
            RelayFrame::Offer(offer) => self.handle_offer(&session, &offer),
            RelayFrame::SessionEnded(peer) => {
                let leg = (session.id(), peer);
                let route = lock(&self.table).by_leg.remove(&leg);
                route.into_iter().for_each(|route| route.remove_leg(leg));
            }
            _ => {}
        }
    }

    fn handle_offer(self: &Arc<Self>, session: &RelaySession, offer: &PathOffer) {
        let Some(observed) = offer.observed else { return };
        let mut table = lock(&self.table);
        if !table.offers.take(self.started.elapsed(), observed.ip()) {
            return;
        }
        let known = table.by_peer.get(&offer.node).cloned();
        // A relay can claim any sender, so one that was dialed for a single peer is trusted only for that
        // peer.
        if !session.accepts_offers() && !known.as_ref().is_some_and(|route| route.was_offered_via(session)) {
            return;
        }
        known.iter().for_each(|route| route.touch());
        drop(table);
        let route = match known {
            Some(route) => route,
            None if offer.answer => return,
            None => match self.networks.take(observed.ip(), ROUTES_MAX) {
                Some(share) => self.route_to(offer.node, observed, share),
                None => return,
            },
        };
        let leg = Leg { session: session.clone(), peer: offer.session, observed };
        let mut table = lock(&self.table);
        table.by_leg.insert(leg.id(), route.clone());
        if let Some(evicted) = route.handle_offer(leg, offer) {
            table.by_leg.remove(&evicted);
        }
        if !offer.answer {
            session.send(&route.offer(Some(offer.session), table.candidates.clone()));
        }
    }

    async fn read_probes(self: Arc<Self>, mut datagrams: mpsc::Receiver<(SocketAddr, Bytes)>) {
        while let Some((from, datagram)) = datagrams.recv().await {
            let Ok(probe) = PathProbe::decode(&datagram) else { continue };
            let route = lock(&self.table).by_id.get(&probe.route).cloned();
            if let Some(route) = route {
                route.handle_probe(&self.endpoint, from, &probe);
            }
        }
    }
}

impl fmt::Debug for Traversal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Traversal")
            .field("routes", &lock(&self.shared.table).by_peer.len())
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for PeerPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.route.tunnel().fmt(f)
    }
}
