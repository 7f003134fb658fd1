//! The QUIC endpoint, which dials and accepts connections on one UDP port. Several meshes can share a
//! connection.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use peerchannel_runtime::time::timeout;
use peerchannel_security::{Identity, Tls};
use peerchannel_wire::NodeId;
use quinn::udp::Transmit;
use quinn::{AsyncUdpSocket, ConnectionError, TransportErrorCode};
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tokio::task::AbortHandle;

use crate::accept;
use crate::closing::Established;
use crate::config::{EndpointConfig, InvalidConfig};
use crate::connection::{Connection, Setup, WeakConnection};
use crate::datagram_socket::{CustomSocket, DatagramSocket, Released};
use crate::dial::{Dial, Target};
use crate::gate::{Gate, GatedRuntime, GatedSocket};
use crate::mtu::PathMtus;
use crate::reason::{CloseReason, ConnectionLost};
use crate::refusals::Refusals;
use crate::routed_socket::{RoutedSocket, in_family_of};
use crate::routes::{Routes, is_virtual};
use crate::stats::{EndpointCounters, EndpointStats, Meter};
use crate::ticks::Ticks;
use crate::tunnel::Tunnel;
use crate::watchdog::Watchdog;
use crate::windows::{WindowBudget, Windows};
use crate::{quic, socket};

/// Placeholder for the server name that quinn requires. It is never sent, since peers are authenticated by
/// key.
const SERVER_NAME: &str = "node.peerchannel.invalid";

/// TLS alert 120, `no_application_protocol` (RFC 7301 section 3.2).
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// A socket for quinn and, if it is an OS socket, a duplicate handle for peeking.
pub(crate) type Opened = (Arc<dyn AsyncUdpSocket>, Option<UdpSocket>);

/// A node's QUIC endpoint: one UDP port, one identity, any number of connections.
///
/// Handles are cheap to clone. When the last one is dropped, no more connections are accepted, but existing
/// ones stay open. [`close`](Self::close) closes them all.
#[derive(Debug, Clone)]
pub struct Endpoint {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    shared: Arc<EndpointShared>,
    local_address: SocketAddr,
    accepted: Mutex<mpsc::Receiver<Connection>>,
    accepting: AbortHandle,
}

/// State shared between the endpoint and its accept task.
#[derive(Debug)]
pub(crate) struct EndpointShared {
    pub(crate) quic: quinn::Endpoint,
    pub(crate) server: quinn::ServerConfig,
    pub(crate) routes: Arc<Routes>,
    pub(crate) windows: WindowBudget,
    pub(crate) mtus: PathMtus,
    gate: Arc<Gate>,
    ticks: Ticks,
    pub(crate) config: Arc<EndpointConfig>,
    pub(crate) meter: Meter,
    pub(crate) counters: EndpointCounters,
    tls: Tls,
    closing: AtomicBool,
    established: Established,
    refusals: Weak<Refusals>,
    // Owned by quinn. The port is freed when quinn drops it.
    socket: Weak<GatedSocket>,
}

impl EndpointShared {
    /// Wraps a connection whose handshake is complete.
    pub(crate) fn adopt(
        &self,
        quic: quinn::Connection,
        windows: Windows,
        watchdog: Arc<Watchdog>,
    ) -> Option<Connection> {
        Connection::new(
            quic,
            Setup {
                refusals: self.refusals.clone(),
                config: &self.config,
                routes: &self.routes,
                meter: &self.meter,
                ticks: self.ticks,
                windows,
                watchdog,
            },
        )
        .inspect(|connection| self.established.insert(WeakConnection::new(connection)))
    }
}

/// An error from binding an endpoint. No resources remain allocated.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum BindError {
    /// The port is in use by another program, or by another node in this process.
    #[error(
        "{address} is in use by another program: stop it, or listen on another port (0 picks a free one)"
    )]
    InUse {
        /// The requested address.
        address: SocketAddr,
    },
    /// The address is not one of this machine's.
    #[error("{address} is not an address of this machine: listen on one it has, or on [::] for all")]
    NotLocal {
        /// The requested address.
        address: SocketAddr,
    },
    /// The system refused the socket for another reason.
    #[error("cannot listen on {address}")]
    Socket {
        /// The requested address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The configuration is invalid.
    #[error("transport configuration: {0}")]
    Config(#[from] InvalidConfig),
    /// The TLS provider lacks a required feature, which indicates a misconfigured build.
    #[error("TLS cannot be set up: {0}")]
    Tls(String),
    /// Called outside of a tokio runtime.
    #[error("an endpoint can only be bound within a tokio runtime")]
    NoRuntime,
}

/// An error from dialing a node.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The dial timed out: the node is down, or the address is wrong or unreachable.
    #[error("{address} does not answer")]
    NoAnswer {
        /// The address dialed.
        address: SocketAddr,
    },
    /// A different node than expected answered.
    #[error("{address} is node {}, not {}", .actual.short(), .expected.short())]
    WrongNode {
        /// The address dialed.
        address: SocketAddr,
        /// The expected node id.
        expected: NodeId,
        /// The node id that the peer presented.
        actual: NodeId,
    },
    /// The peer does not support this protocol or version.
    #[error("{address} does not speak this version of the protocol")]
    ProtocolMismatch {
        /// The address dialed.
        address: SocketAddr,
    },
    /// The peer is temporarily refusing connections.
    #[error("{address} accepts no more connections at the moment")]
    Busy {
        /// The address dialed.
        address: SocketAddr,
    },
    /// The address cannot be dialed: port 0, IPv6 from an IPv4 socket, or any from a browser.
    #[error("{address} cannot be dialed from here")]
    InvalidAddress {
        /// The address.
        address: SocketAddr,
    },
    /// The handshake failed otherwise.
    #[error("handshake with {address} failed: {lost}")]
    Handshake {
        /// The address dialed.
        address: SocketAddr,
        /// Why the handshake failed.
        lost: ConnectionLost,
    },
    /// This endpoint is closed.
    #[error("the endpoint is closed")]
    EndpointClosed,
}

impl Endpoint {
    /// Binds a UDP port for a node. In a browser, the endpoint has no port and uses only tunnels.
    ///
    /// Must be called within a tokio runtime, which runs the endpoint's tasks.
    ///
    /// # Errors
    /// [`BindError`], whose message gives the remedy.
    pub fn bind(identity: &Identity, config: EndpointConfig) -> Result<Self, BindError> {
        let (address, buffer) = (config.listen, config.socket_buffer);
        Self::over(identity, config, || {
            socket::open(address, buffer).map_err(|source| match source.kind() {
                io::ErrorKind::AddrInUse => BindError::InUse { address },
                io::ErrorKind::AddrNotAvailable => BindError::NotLocal { address },
                _ => BindError::Socket { address, source },
            })
        })
    }

    /// Creates an endpoint on a caller-provided socket, such as a proxy, a tunnel or a simulated network.
    /// [`listen`](EndpointConfig::listen) and [`socket_buffer`](EndpointConfig::socket_buffer) are ignored;
    /// otherwise this behaves like [`bind`](Self::bind).
    ///
    /// The endpoint uses only tokio's clock, so it works with `tokio::time::pause`.
    ///
    /// # Errors
    /// [`BindError::Socket`] if the socket cannot report its address, and the errors of `bind`.
    pub fn with_socket(
        identity: &Identity,
        config: EndpointConfig,
        socket: Arc<dyn DatagramSocket>,
    ) -> Result<Self, BindError> {
        let address = config.listen;
        Self::over(identity, config, || match CustomSocket::new(socket) {
            Ok(given) => Ok((Arc::new(given), None)),
            Err(source) => Err(BindError::Socket { address, source }),
        })
    }

    fn over(
        identity: &Identity,
        config: EndpointConfig,
        open: impl FnOnce() -> Result<Opened, BindError>,
    ) -> Result<Self, BindError> {
        config.validate()?;
        Handle::try_current().map_err(|_| BindError::NoRuntime)?;
        let tls = Tls::new(identity, &config.alpn).map_err(|error| BindError::Tls(error.to_string()))?;
        let server = quic::server_config(&tls, &config).map_err(|error| BindError::Tls(error.to_string()))?;
        let (socket, probe) = open()?;
        let of_socket = |source| BindError::Socket { address: config.listen, source };
        let local_address = socket.local_addr().map_err(of_socket)?;
        let mtus = if probe.is_some() { PathMtus::Routed } else { PathMtus::Unknown };
        let settings = quic::endpoint_config(identity, mtus);
        let gate = Gate::new(probe);
        let (routes, injected) = Routes::new();
        let socket = Arc::new(RoutedSocket::new(socket, local_address, routes.clone(), injected));
        let refusals = socket.refusals();
        let socket = Arc::new(GatedSocket::new(socket, gate.clone()));
        let of_quic = Arc::downgrade(&socket);
        let runtime = Arc::new(GatedRuntime::new(gate.clone()));
        let quic = quinn::Endpoint::new_with_abstract_socket(settings, Some(server.clone()), socket, runtime)
            .map_err(of_socket)?;
        let shared = Arc::new(EndpointShared {
            quic,
            server,
            routes,
            windows: WindowBudget::new(&config),
            mtus,
            gate,
            ticks: Ticks::starting_now(config.keep_alive),
            config: Arc::new(config),
            meter: Meter::root(),
            counters: EndpointCounters::default(),
            tls,
            closing: AtomicBool::new(false),
            established: Established::default(),
            refusals,
            socket: of_quic,
        });
        // Capacity one, so that further waiting connections still count as handshakes.
        let (ready, accepted) = mpsc::channel(1);
        let accepting = tokio::spawn(accept::run(shared.clone(), ready)).abort_handle();
        let accepted = Mutex::new(accepted);
        Ok(Self { inner: Arc::new(Inner { shared, local_address, accepted, accepting }) })
    }

    /// Returns the bound address, including the assigned port. The IP address may be unspecified (`[::]`),
    /// meaning all local addresses.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.inner.local_address
    }

    /// Returns the ticks at which this endpoint sends its keep-alives. Periodic work that runs at the same
    /// ticks causes no wakeups of its own.
    #[must_use]
    pub fn ticks(&self) -> Ticks {
        self.inner.shared.ticks
    }

    /// Returns whether this endpoint was configured with [`low_power`](EndpointConfig::low_power).
    #[must_use]
    pub fn is_low_power(&self) -> bool {
        self.inner.shared.config.low_power
    }

    /// Makes later connections time out within a fraction of a second if the peer is silent and its host reports that
    /// the port is closed, as it does after a crash of the process. Has an effect only for an OS socket on Linux.
    pub fn heed_refusals(&self) {
        let shared = &self.inner.shared;
        if let Some((refusals, socket)) = shared.refusals.upgrade().zip(shared.gate.duplicate_socket()) {
            refusals.enable(socket);
        }
    }

    /// Dials a node. Takes at most [`handshake_timeout`](EndpointConfig::handshake_timeout). Dropping the
    /// future cancels the attempt.
    ///
    /// If `expected` is set and a node with a different id answers, the dial fails before that node learns
    /// this node's id.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn connect(
        &self,
        address: SocketAddr,
        expected: Option<NodeId>,
    ) -> Result<Connection, ConnectError> {
        self.dial(Dial::to(address).expecting(expected)).await
    }

    /// Dials like [`connect`](Self::connect), optionally through a tunnel or with other protocols. Dropping
    /// the future cancels the attempt.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn dial(&self, dial: Dial<'_>) -> Result<Connection, ConnectError> {
        let (shared, Dial { target, expected, protocols }) = (&self.inner.shared, dial);
        let (remote, _pinned) = match target {
            Target::Address(address) if is_virtual(address) || !peerchannel_runtime::HAS_UDP => {
                return Err(ConnectError::InvalidAddress { address });
            }
            Target::Address(address) => shared.routes.begin_dial(address),
            Target::Tunnel(tunnel) => (tunnel.address(), None),
        };
        let address = match target {
            Target::Address(address) => address,
            Target::Tunnel(_) => shared.routes.locate(remote).map_or(remote, |(peer, _)| peer),
        };
        let lost = |error: &ConnectionError| ConnectionLost::new(error, None);
        let setup = |why: String| ConnectError::Handshake { address, lost: ConnectionLost::Transport(why) };
        let tls = match protocols {
            [] => shared.tls.clone(),
            _ => shared.tls.with_protocols(protocols.iter().map(|name| name.to_vec()).collect()),
        };
        let windows = shared.windows.grant(&shared.config, address);
        let (config, presented) =
            quic::client_config(&tls, &shared.config, expected, remote, &windows, shared.mtus)
                .map_err(|error| setup(error.to_string()))?;
        let watchdog = Arc::<Watchdog>::default();
        let connecting = watchdog.attach(|| shared.quic.connect_with(config, remote, SERVER_NAME));
        let connecting = connecting.map_err(|error| match error {
            quinn::ConnectError::EndpointStopping => ConnectError::EndpointClosed,
            quinn::ConnectError::InvalidRemoteAddress(_) => ConnectError::InvalidAddress { address },
            error => setup(error.to_string()),
        })?;
        let connected = timeout(shared.config.handshake_timeout, connecting).await;
        let quic = match connected {
            Err(_) | Ok(Err(ConnectionError::TimedOut)) => return Err(ConnectError::NoAnswer { address }),
            Ok(Err(error)) => {
                // Check the key first, since a rejected key also appears as a failed handshake.
                return Err(match (expected, presented.get()) {
                    (Some(expected), Some(actual)) if expected != actual => {
                        ConnectError::WrongNode { address, expected, actual }
                    }
                    _ if speaks_another_protocol(&error) => ConnectError::ProtocolMismatch { address },
                    _ if is_busy(&error) => ConnectError::Busy { address },
                    _ if matches!(error, ConnectionError::LocallyClosed) => ConnectError::EndpointClosed,
                    _ => ConnectError::Handshake { address, lost: lost(&error) },
                });
            }
            Ok(Ok(quic)) => quic,
        };
        shared.counters.dialed.add(1);
        shared.adopt(quic, windows, watchdog).ok_or_else(|| setup("the peer presented no node id".to_owned()))
    }

    /// Sends one byte to an address, so that a NAT on the path admits packets from that address. The receiver
    /// ignores the byte, because it lacks QUIC's fixed bit (RFC 9000 section 17.2).
    ///
    /// Never blocks. Sends nothing if the socket buffer is full or the address is unusable.
    pub fn knock(&self, address: SocketAddr) {
        self.punch(address, &[0]);
    }

    /// Sends a non-QUIC datagram from the endpoint's port. Never blocks. Sends nothing if the socket buffer
    /// is full or the address is unusable.
    pub fn send_raw(&self, address: SocketAddr, datagram: &[u8]) {
        let destination = in_family_of(self.inner.local_address, address);
        let is_possible = !is_virtual(address) && destination.is_ipv6() == self.inner.local_address.is_ipv6();
        let transmit =
            Transmit { destination, ecn: None, contents: datagram, segment_size: None, src_ip: None };
        if let Some(socket) = self.inner.shared.socket.upgrade().filter(|_| is_possible)
            && let Err(error) = socket.try_send(&transmit)
        {
            tracing::debug!(%address, %error, "datagram not sent");
        }
    }

    /// Sends a hole-punching datagram, which opens a NAT or firewall to a peer. Works like
    /// [`send_raw`](Self::send_raw), except that later connections from that host do not count as
    /// [unsolicited](Connection::is_unsolicited).
    pub fn punch(&self, address: SocketAddr, datagram: &[u8]) {
        self.inner.shared.routes.lock().note_contacted(address);
        self.send_raw(address, datagram);
    }

    /// Diverts datagrams that begin with `prefix` from QUIC to the returned channel, with their source
    /// addresses. The prefix must be long enough not to occur by chance. Datagrams are dropped while the
    /// channel is full.
    #[must_use]
    pub fn intercept(&self, prefix: &'static [u8]) -> mpsc::Receiver<(SocketAddr, Bytes)> {
        self.inner.shared.routes.intercept(prefix)
    }

    /// Opens a tunnel to a peer whose reported address is `peer`. The tunnel has no route yet.
    #[must_use]
    pub fn open_tunnel(&self, peer: SocketAddr) -> Tunnel {
        self.inner.shared.routes.open_tunnel(peer)
    }

    /// Closes a tunnel whose path is gone for good. Its connections end now, instead of at their idle timeout.
    pub fn close_tunnel(&self, tunnel: Tunnel) {
        let connections = self.inner.shared.established.to(tunnel.address());
        drop(tunnel);
        connections.iter().for_each(|connection| connection.close(CloseReason::Abandoned));
    }

    /// Accepts the next authenticated incoming connection, or returns `None` once the endpoint is closed.
    /// Handshakes run concurrently, so a slow one does not delay others. Connections waiting to be accepted
    /// count toward [`handshakes_max`](EndpointConfig::handshakes_max). Cancel safe.
    pub async fn accept(&self) -> Option<Connection> {
        let mut accepted = self.inner.accepted.lock().await;
        loop {
            let connection = accepted.recv().await?;
            if !self.inner.shared.closing.load(Ordering::Acquire) {
                return Some(connection);
            }
        }
    }

    /// Returns the endpoint's statistics.
    #[must_use]
    pub fn stats(&self) -> EndpointStats {
        let shared = &self.inner.shared;
        EndpointStats {
            traffic: shared.meter.read(),
            connections_open: shared.quic.open_connections() as u64,
            connections_dialed: shared.counters.dialed.get(),
            connections_accepted: shared.counters.accepted.get(),
            handshakes_failed: shared.counters.failed.get(),
            handshakes_refused: shared.counters.refused.get(),
            handshakes_retried: shared.counters.retried.get(),
        }
    }

    /// Closes every connection with [`CloseReason::Shutdown`], stops accepting, and waits up to
    /// [`close_timeout`](EndpointConfig::close_timeout) for the peers to confirm that. Finish links first if
    /// they should close gracefully. The port is freed once all connection handles are dropped too, even if a
    /// cancelled dial is still draining.
    ///
    /// Dropping the future only stops the wait; the port is then freed with the last handle.
    pub async fn close(&self) {
        let shared = &self.inner.shared;
        shared.closing.store(true, Ordering::Release);
        let confirmed = shared.established.confirmed();
        shared.quic.close(CloseReason::Shutdown.varint(), b"");
        tokio::select! {
            biased;
            _ = timeout(shared.config.close_timeout, shared.quic.wait_idle()) => {}
            () = confirmed => {}
        }
        self.release_port();
    }

    /// Frees the UDP port by replacing quinn's socket with a no-op socket. Otherwise quinn would hold the
    /// port until the last connection has drained.
    ///
    /// The socket is replaced twice, because quinn keeps reading its previous socket for a while after each
    /// replacement.
    fn release_port(&self) {
        self.inner.shared.gate.end();
        for _ in 0..2 {
            let released = Released { address: self.inner.local_address };
            // Cannot fail: quinn only queries the new socket's address.
            let _ = self.inner.shared.quic.rebind_abstract(Arc::new(released));
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.accepting.abort();
        // Connections can keep quinn's endpoint alive, so stop it from accepting new ones.
        self.shared.quic.set_server_config(None);
    }
}

fn speaks_another_protocol(error: &ConnectionError) -> bool {
    let no_protocol = TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL);
    match error {
        ConnectionError::VersionMismatch => true,
        ConnectionError::ConnectionClosed(close) => close.error_code == no_protocol,
        ConnectionError::TransportError(error) => error.code == no_protocol,
        _ => false,
    }
}

fn is_busy(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ConnectionClosed(close)
        if close.error_code == TransportErrorCode::CONNECTION_REFUSED)
}
