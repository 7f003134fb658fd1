//! The server's end of WebSockets: each becomes a tunnel of its endpoint.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use peerchannel_security::{NetworkRates, NetworkShares, X509File};
use peerchannel_transport::Endpoint;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_websockets::ServerBuilder;

use super::{attach, limits, pump, tune};

/// How long TLS and the upgrade may take.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);

/// Bytes of an upgrade request: what web servers allow.
const REQUEST_BYTES_MAX: u64 = 16 * 1024;

/// Handshakes of one subnet: a burst of this many, refilled within the window. The same as for QUIC.
const HANDSHAKES_MAX: u32 = 512;
const HANDSHAKES_WINDOW: Duration = Duration::from_secs(2);

/// Pause after `accept` fails, as it does without free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The certificate and key of a [`WebSocketListener`]. Clients accept any, but a proxy may not.
#[derive(Clone)]
pub struct TlsIdentity(Arc<ServerConfig>);

impl TlsIdentity {
    /// Parses a certificate chain in any order, and its unencrypted private key, as [`X509File::parse`] does.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] with the cause.
    pub fn from_pem(certificates: &[u8], key: &[u8]) -> io::Result<Self> {
        let parse = |bytes| X509File::parse(bytes).map_err(invalid);
        Self::new(parse(certificates)?.with_key(parse(key)?).map_err(invalid)?)
    }

    /// Takes a parsed file that has both the certificates and the private key.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] with the cause.
    pub fn new(file: X509File) -> io::Result<Self> {
        let file = file.into_chain().map_err(invalid)?;
        let chain = file.certificates().map(|der| der.to_vec().into()).collect();
        let key = file.require_private_key().map_err(invalid)?.clone_key();
        let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key));
        config.map(|config| Self(Arc::new(config))).map_err(invalid)
    }
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsIdentity")
    }
}

/// Accepts WebSockets for an endpoint. Dropping it closes them all.
#[derive(Debug)]
pub struct WebSocketListener {
    local_address: SocketAddr,
    _accepting: JoinSet<()>,
}

impl WebSocketListener {
    /// Listens on a TCP address for at most `clients_max` sockets at a time. One subnet may use half of
    /// those that the others leave. Cancel safe.
    ///
    /// # Errors
    /// Those of binding the address.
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

    /// The address, with its port filled in.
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
                sleep(ACCEPT_PAUSE).await;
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
    let upgraded = timeout(HANDSHAKE_WITHIN, async {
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
