//! The WebSocket server, which attaches each accepted socket to the endpoint as a tunnel.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_security::{NetworkRates, NetworkShares};
use peerchannel_transport::Endpoint;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_websockets::ServerBuilder;

use super::{attach, limits, pump, tune};
use crate::TlsIdentity;

/// Timeout for an inbound WebSocket's TLS handshake and HTTP upgrade.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of an upgrade request in bytes, as in common web servers.
const REQUEST_BYTES_MAX: u64 = 16 * 1024;

/// Rate limit for the WebSocket handshakes of one subnet: `HANDSHAKES_MAX` is the burst size, and
/// `HANDSHAKES_WINDOW` is the time to refill it. QUIC handshakes have the same limit.
const HANDSHAKES_MAX: u32 = 512;
const HANDSHAKES_WINDOW: Duration = Duration::from_secs(2);

/// Delay after `accept` fails, for example when file descriptors run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A TCP listener that accepts WebSockets and passes the datagrams in them to an endpoint. Dropping the
/// listener closes all of its WebSockets.
#[derive(Debug)]
pub struct WebSocketListener {
    local_address: SocketAddr,
    _accepting: JoinSet<()>,
}

impl WebSocketListener {
    /// Listens on a TCP address, and allows at most `clients_max` concurrent WebSockets. Cancel safe.
    ///
    /// No subnet can take all sockets. A subnet's clients may use at most half of the capacity that other
    /// subnets are not using.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn bind(
        address: SocketAddr,
        tls: TlsIdentity,
        endpoint: &Endpoint,
        clients_max: usize,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let (local_address, mut accepting) = (listener.local_addr()?, JoinSet::new());
        accepting.spawn(accept(listener, TlsAcceptor::from(tls.0), endpoint.clone(), clients_max));
        Ok(Self { local_address, _accepting: accepting })
    }

    /// Returns the bound address, including the assigned port.
    #[must_use]
    pub const fn local_address(&self) -> SocketAddr {
        self.local_address
    }
}

async fn accept(listener: TcpListener, tls: TlsAcceptor, endpoint: Endpoint, clients_max: usize) {
    let (mut clients, networks, started) = (JoinSet::new(), NetworkShares::default(), Instant::now());
    let mut rates = NetworkRates::new(HANDSHAKES_MAX, HANDSHAKES_WINDOW);
    loop {
        let (socket, peer) = match listener.accept().await {
            Ok((socket, peer)) => (socket, SocketAddr::new(peer.ip().to_canonical(), peer.port())),
            Err(error) => {
                tracing::debug!(%error, "no TCP connection accepted");
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        while clients.try_join_next().is_some() {}
        let Some(share) =
            networks.take(peer.ip(), clients_max).filter(|_| rates.take(started.elapsed(), peer.ip()))
        else {
            continue;
        };
        let (tls, endpoint) = (tls.clone(), endpoint.clone());
        clients.spawn(async move {
            if let Err(error) = serve(socket, peer, &tls, &endpoint).await {
                tracing::debug!(%peer, %error, "no WebSocket");
            }
            drop(share);
        });
    }
}

async fn serve(
    socket: TcpStream,
    peer: SocketAddr,
    tls: &TlsAcceptor,
    endpoint: &Endpoint,
) -> io::Result<()> {
    tune(&socket);
    let builder = ServerBuilder::new().limits(limits());
    let upgraded = timeout(HANDSHAKE_TIMEOUT, async {
        let (reading, writing) = tokio::io::split(tls.accept(socket).await?);
        // The library buffers a request of any length.
        let limited = tokio::io::join(reading.take(REQUEST_BYTES_MAX), writing);
        let (_, mut socket) = builder.accept(limited).await.map_err(io::Error::other)?;
        socket.get_mut().reader_mut().set_limit(u64::MAX);
        io::Result::Ok(socket)
    });
    let socket = upgraded.await??;
    let tunnel = endpoint.open_tunnel(peer);
    pump(socket, &tunnel, attach(&tunnel, peer)).await;
    Ok(())
}
