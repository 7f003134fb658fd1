//! An authenticated QUIC connection to another node. All meshes that the two nodes have in common share it.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use peerchannel_runtime::time::Instant;
use peerchannel_security::node_id_from_spki;
use peerchannel_wire::NodeId;
use quinn::crypto::rustls::HandshakeData;
use rustls::pki_types::CertificateDer;
use thiserror::Error;
use tokio::task::AbortHandle;

use crate::config::EndpointConfig;
use crate::control::ControlStream;
use crate::ending::Ending;
use crate::liveness::Liveness;
use crate::path::Path;
use crate::reason::{CloseReason, ConnectionLost};
use crate::refusals::Refusals;
use crate::registry::{self, Registry};
use crate::routes::{Pinned, Routes, is_virtual};
use crate::stats::{ConnectionStats, Meter};
use crate::ticks::Ticks;
use crate::watchdog::{Watchdog, Watched};
use crate::windows::Windows;

static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// Minimum send window that [`Connection::limit_backlog`] sets, so that the congestion window can grow.
const BACKLOG_MIN: u64 = 64 * 1024;

/// A mutually authenticated QUIC connection to another node.
///
/// Handles are cheap to clone. The connection closes when its last handle, control stream and link are
/// dropped; [`close`](Self::close) closes it immediately.
#[derive(Debug, Clone)]
pub struct Connection {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    id: u64,
    peer: NodeId,
    quic: quinn::Connection,
    config: Arc<EndpointConfig>,
    registry: Arc<Registry>,
    ending: Arc<Ending>,
    watchdog: Arc<Watchdog>,
    serving: AbortHandle,
    routes: Arc<Routes>,
    // The initial address and path, reported after the connection's tunnel is gone.
    first_location: (SocketAddr, Path),
    unsolicited: bool,
    ticks: Ticks,
    _pinned: Option<Pinned>,
}

/// A reference to a connection that does not keep it open.
#[derive(Debug)]
pub(crate) struct WeakConnection(Weak<Inner>);

impl WeakConnection {
    pub(crate) fn new(connection: &Connection) -> Self {
        Self(Arc::downgrade(&connection.inner))
    }

    pub(crate) fn upgrade(&self) -> Option<Connection> {
        self.0.upgrade().map(|inner| Connection { inner })
    }

    pub(crate) fn has_handle(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// Returns the QUIC connection, unless it was dropped or its peer timed out.
    pub(crate) fn quic(&self) -> Option<quinn::Connection> {
        let inner = self.0.upgrade()?;
        (!inner.ending.is_timed_out()).then(|| inner.quic.clone())
    }
}

/// The endpoint resources that a new connection needs.
pub(crate) struct Setup<'a> {
    pub(crate) config: &'a Arc<EndpointConfig>,
    pub(crate) routes: &'a Arc<Routes>,
    pub(crate) meter: &'a Meter,
    pub(crate) ticks: Ticks,
    pub(crate) windows: Windows,
    pub(crate) watchdog: Arc<Watchdog>,
    pub(crate) refusals: Weak<Refusals>,
}

/// The TLS exporter failed because the connection has closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("no keying material can be exported")]
pub struct ExportError;

impl Connection {
    /// Wraps a QUIC connection. Returns `None` if the peer presented no valid key, which the TLS
    /// configuration rules out, or if the connection's tunnel is gone.
    pub(crate) fn new(quic: quinn::Connection, setup: Setup<'_>) -> Option<Self> {
        let Setup { config, routes, meter, ticks, windows, watchdog, refusals } = setup;
        let identity = quic.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
        let peer = node_id_from_spki(identity.first()?)?;
        let remote = quic.remote_address();
        let first_location = routes.locate(remote)?;
        let is_direct = !is_virtual(remote);
        let unsolicited = is_direct && quic.side().is_server() && !routes.lock().has_contacted(remote);
        let registry = Arc::new(Registry::new(quic.clone(), config.clone(), windows, Meter::below(meter)));
        let ending = Arc::<Ending>::default();
        watchdog.start(Watched {
            quic: quic.clone(),
            liveness: Liveness::new(Instant::now(), config, ticks, quic.side()),
            ending: ending.clone(),
            tunnel: routes.tunnel(remote),
            refusals: refusals.upgrade().is_some_and(|refusals| refusals.is_enabled()).then_some(refusals),
        });
        let inner = Inner {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            peer,
            quic,
            config: config.clone(),
            // One task per connection; ends with the connection, which `Drop` closes.
            serving: tokio::spawn(registry::serve(registry.clone(), watchdog.clone())).abort_handle(),
            registry,
            ending,
            watchdog,
            routes: routes.clone(),
            first_location,
            unsolicited,
            ticks,
            _pinned: is_direct.then(|| routes.pin(remote)),
        };
        Some(Self { inner: Arc::new(inner) })
    }

    /// Returns an id that is unique for the lifetime of this process.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.inner.id
    }

    /// Returns the peer's node id, as authenticated by TLS.
    #[must_use]
    pub fn peer(&self) -> NodeId {
        self.inner.peer
    }

    /// Returns the peer's current address, which changes with QUIC migration. IPv4 addresses are never
    /// IPv4-mapped, even on a dual-stack socket. On a relayed path, this is the address that the relay
    /// observes.
    #[must_use]
    pub fn remote_address(&self) -> SocketAddr {
        self.location().0
    }

    /// Returns the connection's current path.
    #[must_use]
    pub fn path(&self) -> Path {
        self.location().1
    }

    fn location(&self) -> (SocketAddr, Path) {
        self.inner.routes.locate(self.inner.quic.remote_address()).unwrap_or(self.inner.first_location)
    }

    /// Returns whether this is an incoming direct connection from a host that this endpoint had not recently
    /// contacted. A NAT or stateful firewall in front of this endpoint would have blocked such a connection.
    #[must_use]
    pub fn is_unsolicited(&self) -> bool {
        self.inner.unsolicited
    }

    /// Returns the negotiated ALPN protocol.
    #[must_use]
    pub fn protocol(&self) -> Option<Vec<u8>> {
        self.inner.quic.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol
    }

    /// Limits the bytes that are written but not yet acknowledged to twice the current congestion window.
    /// Call this method before each write.
    ///
    /// The method is meant for a connection to a relay, which has no links and carries the packets of other
    /// QUIC connections. Under congestion, such packets should be dropped rather than queued.
    pub fn limit_backlog(&self) {
        let quic = &self.inner.quic;
        quic.set_send_window(quic.stats().path.cwnd.saturating_mul(2).max(BACKLOG_MIN));
    }

    /// Returns the local IP address of an accepted connection. Such a connection breaks if the host loses
    /// that address.
    ///
    /// Returns `None` for a dialed connection. The system picks its source address per packet, so it survives
    /// address changes (QUIC migration).
    #[must_use]
    pub fn local_ip(&self) -> Option<IpAddr> {
        if self.opened_by_us() { None } else { self.inner.quic.local_ip().map(|ip| ip.to_canonical()) }
    }

    /// Whether this side dialed.
    #[must_use]
    pub fn opened_by_us(&self) -> bool {
        self.inner.quic.side().is_client()
    }

    /// Returns whether the connection uses the low-power keep-alive interval, because either end asked for
    /// it. That takes a round trip after the handshake, and then lasts as long as the connection.
    #[must_use]
    pub fn is_low_power(&self) -> bool {
        self.inner.watchdog.is_low_power()
    }

    /// Returns whether the peer asked for the low-power keep-alive interval.
    #[must_use]
    pub fn is_peer_low_power(&self) -> bool {
        self.inner.watchdog.is_peer_low_power()
    }

    /// Returns the [ticks](crate::Endpoint::ticks) of the connection's endpoint.
    #[must_use]
    pub fn ticks(&self) -> Ticks {
        self.inner.ticks
    }

    /// Returns the smoothed round-trip time.
    #[must_use]
    pub fn rtt(&self) -> Duration {
        self.inner.quic.rtt()
    }

    /// Derives 32 secret bytes from the TLS session (RFC 8446 section 7.5). Both ends get the same bytes for
    /// the same label and context.
    ///
    /// # Errors
    /// [`ExportError`] if the TLS session is gone.
    pub fn export_keying_material(&self, label: &[u8], context: &[u8]) -> Result<[u8; 32], ExportError> {
        let mut material = [0; 32];
        self.inner.quic.export_keying_material(&mut material, label, context).map_err(|_| ExportError)?;
        Ok(material)
    }

    /// Opens a control stream, through which one mesh uses this connection. The peer sees the stream once the
    /// first bytes are sent. Waits while the peer's limit of control streams (32) is reached. Cancel safe.
    ///
    /// # Errors
    /// [`ConnectionLost`].
    pub async fn open_control(&self) -> Result<ControlStream, ConnectionLost> {
        let (send, recv) = self.inner.quic.open_bi().await.map_err(|error| self.lost(&error))?;
        Ok(ControlStream::new(self.clone(), send, recv))
    }

    /// Accepts the next control stream that the peer opens. Cancel safe.
    ///
    /// # Errors
    /// [`ConnectionLost`].
    pub async fn accept_control(&self) -> Result<ControlStream, ConnectionLost> {
        let (send, recv) = self.inner.quic.accept_bi().await.map_err(|error| self.lost(&error))?;
        Ok(ControlStream::new(self.clone(), send, recv))
    }

    /// Closes the connection and all of its streams immediately. Only the first call's reason is used.
    pub fn close(&self, reason: CloseReason) {
        self.inner.ending.close_locally(reason);
        self.inner.quic.close(reason.varint(), b"");
    }

    /// Waits until the connection has closed. Cancel safe.
    pub async fn closed(&self) -> ConnectionLost {
        let error = self.inner.quic.closed().await;
        self.lost(&error)
    }

    /// Returns why the connection closed, or `None` if it is open.
    #[must_use]
    pub fn close_reason(&self) -> Option<ConnectionLost> {
        self.inner.quic.close_reason().map(|error| self.lost(&error))
    }

    /// Returns whether the connection has closed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.inner.quic.close_reason().is_some()
    }

    /// Returns the connection's statistics.
    #[must_use]
    pub fn stats(&self) -> ConnectionStats {
        let stats = self.inner.quic.stats();
        ConnectionStats {
            traffic: self.inner.registry.meter.read(),
            rtt: stats.path.rtt,
            udp_bytes_sent: stats.udp_tx.bytes,
            udp_bytes_received: stats.udp_rx.bytes,
            packets_sent: stats.path.sent_packets,
            packets_lost: stats.path.lost_packets,
            congestion_window: stats.path.cwnd,
            path_mtu: stats.path.current_mtu,
        }
    }

    pub(crate) fn quic(&self) -> &quinn::Connection {
        &self.inner.quic
    }

    pub(crate) fn config(&self) -> &Arc<EndpointConfig> {
        &self.inner.config
    }

    pub(crate) fn registry(&self) -> &Arc<Registry> {
        &self.inner.registry
    }

    pub(crate) fn lost(&self, error: &quinn::ConnectionError) -> ConnectionLost {
        self.inner.ending.lost(error)
    }

    pub(crate) fn ending(&self) -> Arc<Ending> {
        self.inner.ending.clone()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.ending.close_locally(CloseReason::Unused);
        self.quic.close(CloseReason::Unused.varint(), b"");
        self.serving.abort();
    }
}
