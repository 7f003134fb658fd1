//! A path to one peer that can change underneath a QUIC connection.
//!
//! QUIC sees a tunnel as a fixed virtual address. Datagrams to that address go to a relay, to a real
//! address, or to both. QUIC never notices a switch, so no stream is interrupted by one. The idea is that
//! of Tailscale's and iroh's magic socket.
//!
//! ```text
//!            use_direct(address)              doubt_direct, stall
//!  relay only ─────────────────▶ direct only ─────────────────────▶ both
//!      ▲                              ▲───────use_direct(address)─────┤
//!      └───────────────────────────abandon_direct─────────────────────┘
//! ```
//!
//! Finding and validating paths is left to the tunnel's owner.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::Instant;
use tokio::sync::Notify;

use crate::path::Path;
use crate::routes::Routes;

/// Time without a reply after which a tunnel counts as stalled.
///
/// The time is measured from the first unanswered packet, and is checked only when QUIC sends another packet.
/// The value exceeds any terrestrial round trip. It also leaves most of QUIC's idle timeout for switching to
/// another path.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// Period after a packet is received during which outgoing packets are assumed to be pure acknowledgements.
/// QUIC delays an acknowledgement by at most 25 ms.
///
/// The peer does not reply to a pure acknowledgement. Packets sent in this period therefore do not start the
/// timer that detects a stalled tunnel.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_millis(100);

/// Hands a datagram to a relay without waiting, or drops it.
type SendToRelay = Arc<dyn Fn(&[u8]) + Send + Sync>;

/// A virtual address of an [`Endpoint`](crate::Endpoint) for one peer. The tunnel's owner controls its route.
///
/// Connections are dialed through it with [`Dial::through`](crate::Dial::through), and accepted as usual.
/// They use QUIC's minimum MTU, which every path supports. Dropping the tunnel breaks them.
pub struct Tunnel {
    state: Arc<TunnelState>,
    routes: Arc<Routes>,
}

impl Tunnel {
    pub(crate) fn new(state: Arc<TunnelState>, routes: Arc<Routes>) -> Self {
        Self { state, routes }
    }

    /// Routes this tunnel's datagrams through the relay at the address `relay`. `peer` is the peer's address
    /// as that relay observes it. The tunnel calls `send` to hand a datagram to the relay, and `send` must
    /// not block.
    pub fn use_relay(
        &self,
        relay: SocketAddr,
        peer: SocketAddr,
        send: impl Fn(&[u8]) + Send + Sync + 'static,
    ) {
        let mut route = self.state.lock();
        route.relay = Some((relay, Arc::new(send)));
        route.peer = peer;
    }

    /// Passes a relayed datagram to QUIC. Waits while the endpoint's queue is full. Dropping the future drops
    /// the datagram.
    pub async fn receive(&self, datagram: Bytes) {
        self.state.note_received();
        self.routes.inject(self.state.address, datagram).await;
    }

    /// Makes this tunnel accept UDP datagrams from `address` as coming from its peer. The caller must have
    /// verified that the peer receives datagrams at `address`.
    ///
    /// Returns `false` if a connection or a handshake is using `address` directly, without a tunnel.
    #[must_use]
    pub fn accept_direct(&self, address: SocketAddr) -> bool {
        self.routes.add_alias(address, &self.state)
    }

    /// Sends datagrams only to `address` from now on. Does nothing if the tunnel already has a working direct
    /// address. The peer must already accept datagrams from this node's address.
    pub fn use_direct(&self, address: SocketAddr) {
        let mut route = self.state.lock();
        if route.direct.is_none() || route.in_doubt {
            (route.direct, route.in_doubt) = (Some(address), false);
        }
    }

    /// Marks the direct path as possibly broken. Datagrams then go over both the direct path and the relay,
    /// until the caller confirms or abandons the direct path.
    pub fn doubt_direct(&self) {
        self.state.lock().in_doubt = true;
    }

    /// Stops using the direct path if it is marked as possibly broken. Datagrams from its address are no
    /// longer attributed to this tunnel, since another process may have taken the address over.
    pub fn abandon_direct(&self) {
        let mut route = self.state.lock();
        let is_abandoned = route.in_doubt && route.direct.take().is_some();
        drop(route);
        if is_abandoned {
            self.routes.remove_aliases(self.state.address);
        }
    }

    /// Returns whether the tunnel has a direct path that is not marked as possibly broken.
    #[must_use]
    pub fn is_direct(&self) -> bool {
        let route = self.state.lock();
        route.direct.is_some() && !route.in_doubt
    }

    /// Returns the time since the last datagram arrived, or since the tunnel was opened.
    #[must_use]
    pub fn idle_for(&self) -> Duration {
        self.state.lock().received_at.elapsed()
    }

    /// Returns [`idle_for`](Self::idle_for), less the additional silence that is normal if the tunnel has
    /// carried a [low-power](crate::Connection::is_low_power) connection.
    #[must_use]
    pub fn unexpectedly_idle_for(&self) -> Duration {
        let route = self.state.lock();
        route.received_at.elapsed().saturating_sub(route.extra_silence)
    }

    /// Waits until QUIC has been sending for a second without a reply. The direct path is then marked as
    /// possibly broken. Only one task may wait at a time. Cancel safe.
    pub async fn stalled(&self) {
        self.state.stalled.notified().await;
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.state.address
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.routes.remove_tunnel(self.state.address);
    }
}

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.state.fmt(f)
    }
}

/// State shared between a tunnel's owner and the socket.
pub(crate) struct TunnelState {
    address: SocketAddr,
    route: Mutex<Route>,
    stalled: Notify,
}

struct Route {
    relay: Option<(SocketAddr, SendToRelay)>,
    /// The peer's address as observed by the relay.
    peer: SocketAddr,
    direct: Option<SocketAddr>,
    in_doubt: bool,
    received_at: Instant,
    /// By how much the longest keep-alive interval of a connection in this tunnel exceeds the normal one.
    extra_silence: Duration,
    /// When the first packet that expects a reply was sent. Cleared whenever a packet arrives.
    unanswered_since: Option<Instant>,
}

/// The destinations of one outgoing transmit: the relay, a direct address, or both.
pub(crate) struct Outlets {
    pub(crate) direct: Option<SocketAddr>,
    pub(crate) relay: Option<SendToRelay>,
}

impl TunnelState {
    pub(crate) fn new(address: SocketAddr, peer: SocketAddr) -> Self {
        let route = Route {
            relay: None,
            peer,
            direct: None,
            in_doubt: false,
            received_at: Instant::now(),
            extra_silence: Duration::ZERO,
            unanswered_since: None,
        };
        Self { address, route: Mutex::new(route), stalled: Notify::new() }
    }

    pub(crate) const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Records a transmit for stall detection and returns its destinations.
    pub(crate) fn outlets(&self) -> Outlets {
        let (mut route, now) = (self.lock(), Instant::now());
        if now - route.received_at > ACKNOWLEDGED_WITHIN
            && now - *route.unanswered_since.get_or_insert(now) >= STALLED_AFTER
        {
            // Restart the timer, so that each further second of silence signals another stall.
            (route.unanswered_since, route.in_doubt) = (Some(now), true);
            self.stalled.notify_one();
        }
        let relay = route.relay.as_ref().filter(|_| route.direct.is_none() || route.in_doubt);
        Outlets { direct: route.direct, relay: relay.map(|(_, send)| send.clone()) }
    }

    pub(crate) fn allow_silence(&self, extra: Duration) {
        let mut route = self.lock();
        route.extra_silence = route.extra_silence.max(extra);
    }

    pub(crate) fn note_received(&self) {
        let mut route = self.lock();
        (route.received_at, route.unanswered_since) = (Instant::now(), None);
    }

    /// Returns the peer's address and the current path.
    pub(crate) fn locate(&self) -> (SocketAddr, Path) {
        let route = self.lock();
        match (route.direct, &route.relay) {
            (None, Some((relay, _))) => (route.peer, Path::Relayed { relay: *relay }),
            (direct, _) => (direct.unwrap_or(route.peer), Path::Punched),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Route> {
        self.route.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for TunnelState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (peer, path) = self.locate();
        write!(f, "Tunnel({peer}, {path})")
    }
}
