//! The WebSocket server, which attaches each accepted socket to the endpoint as a tunnel.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerchannel_security::{NetworkRates, NetworkShare, NetworkShares};
use peerchannel_transport::Endpoint;
use tokio::io::{AsyncReadExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;
use tokio_websockets::ServerBuilder;

use super::{Socket, attach, limits, pump, tune};
use crate::forwarded::{client_ip, is_trusted};
use crate::upgrade::UpgradeRequest;
use crate::{TlsIdentity, WebSocketConfig, WebSocketMetrics, WebSocketProtocols, lock};

/// Timeout for an inbound WebSocket's TLS handshake and HTTP upgrade.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit of an ordinary HTTP connection. It allows for a download of 2 MB at 56 kbit/s.
const HTTP_TIMEOUT: Duration = Duration::from_secs(300);

/// Time for which QUIC can read a closed socket's last packets, which may say why the client left (a guess).
const DRAIN_TIME: Duration = Duration::from_millis(250);

/// The first byte of a TLS handshake record (RFC 8446 section 5.1). No HTTP method begins with it.
const TLS_HANDSHAKE: u8 = 22;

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
    clients: Arc<Clients>,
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
        Self::bind_with(address, tls, endpoint, WebSocketConfig { clients_max, ..WebSocketConfig::default() })
            .await
    }

    /// Listens like [`bind`](Self::bind), with further settings. Cancel safe.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    #[allow(clippy::unused_async, reason = "the signature is public")]
    pub async fn bind_with(
        address: SocketAddr,
        tls: TlsIdentity,
        endpoint: &Endpoint,
        config: WebSocketConfig,
    ) -> io::Result<Self> {
        let protocols = WebSocketProtocols { tls: Some(tls), ..WebSocketProtocols::default() };
        Self::serve(address, protocols, endpoint, config)
    }

    /// Listens like [`bind_with`](Self::bind_with), for `ws://`, `wss://` or both. Must be called within a
    /// tokio runtime.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub fn serve(
        address: SocketAddr,
        protocols: WebSocketProtocols,
        endpoint: &Endpoint,
        config: WebSocketConfig,
    ) -> io::Result<Self> {
        let listener = peerchannel_transport::bind_tcp(address)?;
        let local_address = listener.local_addr()?;
        let mut accepting = JoinSet::new();
        let clients = Arc::new(Clients::new(config));
        accepting.spawn(accept(listener, protocols, endpoint.clone(), clients.clone()));
        Ok(Self { local_address, clients, _accepting: accepting })
    }

    /// Returns the bound address, including the assigned port.
    #[must_use]
    pub const fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// Returns a snapshot of the counters.
    #[must_use]
    pub fn metrics(&self) -> WebSocketMetrics {
        *lock(&self.clients.metrics)
    }
}

/// The addresses of a listener's clients, and the limits of their subnets.
#[derive(Debug)]
struct Clients {
    config: WebSocketConfig,
    networks: NetworkShares,
    rates: Mutex<NetworkRates>,
    started: Instant,
    metrics: Mutex<WebSocketMetrics>,
}

impl Clients {
    fn new(config: WebSocketConfig) -> Self {
        let rates = Mutex::new(NetworkRates::new(HANDSHAKES_MAX, HANDSHAKES_WINDOW));
        Self {
            config,
            networks: NetworkShares::default(),
            rates,
            started: Instant::now(),
            metrics: Mutex::default(),
        }
    }

    /// Counts a socket against the limits of its subnet. Returns `None` if one of them is reached.
    fn admit(&self, ip: IpAddr) -> Option<NetworkShare> {
        let share = self.networks.take(ip, self.config.clients_max)?;
        lock(&self.rates).take(self.started.elapsed(), ip).then_some(share)
    }

    /// Returns the address of the client that `peer` connected for. The header has no port, so the peer's is
    /// retained.
    fn locate(&self, peer: SocketAddr, forwarded_for: Option<&[u8]>) -> SocketAddr {
        let Some(header) = forwarded_for else { return peer };
        let Some(ip) = client_ip(&self.config.trusted_proxies, peer.ip(), header) else {
            lock(&self.metrics).forwarded_ignored += 1;
            return peer;
        };
        lock(&self.metrics).forwarded += 1;
        SocketAddr::new(ip, peer.port())
    }
}

async fn accept(
    listener: TcpListener,
    protocols: WebSocketProtocols,
    endpoint: Endpoint,
    clients: Arc<Clients>,
) {
    let mut sockets = JoinSet::new();
    loop {
        let (socket, peer) = match listener.accept().await {
            Ok((socket, peer)) => (socket, SocketAddr::new(peer.ip().to_canonical(), peer.port())),
            Err(error) => {
                tracing::debug!(%error, "no TCP connection accepted");
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        while sockets.try_join_next().is_some() {}
        if sockets.len() >= clients.config.clients_max {
            continue;
        }
        // A trusted proxy's socket counts against its client's subnet, which only the request reveals.
        let share = if is_trusted(&clients.config.trusted_proxies, peer.ip()) {
            None
        } else {
            let Some(share) = clients.admit(peer.ip()) else { continue };
            Some(share)
        };
        let protocols = protocols.clone();
        let endpoint = endpoint.clone();
        let clients = clients.clone();
        sockets.spawn(async move {
            let client = Client { peer, share, clients: &clients };
            if let Err(error) = client.serve(socket, &protocols, &endpoint).await {
                tracing::debug!(%peer, %error, "no WebSocket");
            }
        });
    }
}

/// An accepted TCP connection.
struct Client<'a> {
    peer: SocketAddr,
    /// `None` for a trusted proxy.
    share: Option<NetworkShare>,
    clients: &'a Clients,
}

impl Client<'_> {
    async fn serve(
        self,
        socket: TcpStream,
        protocols: &WebSocketProtocols,
        endpoint: &Endpoint,
    ) -> io::Result<()> {
        let clients = self.clients;
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let (mut socket, request) = timeout_at(deadline, read_request(socket, protocols)).await??;
        if let Some(http) = &protocols.http
            && request.field("sec-websocket-version").is_none()
        {
            let (reader, writer) = tokio::io::split(socket);
            let connection = tokio::io::join(io::Cursor::new(request.into_head()).chain(reader), writer);
            return Ok(timeout(HTTP_TIMEOUT, (http.0)(Box::new(connection))).await?);
        }
        let lists =
            |name, token: &[u8]| request.tokens(name).iter().any(|given| given.eq_ignore_ascii_case(token));
        if !lists("upgrade", b"websocket") || !lists("connection", b"upgrade") {
            let why = "the request lacks `upgrade: websocket` or `connection: upgrade`";
            return Err(timeout_at(deadline, UpgradeRequest::refuse(&mut socket, why)).await?);
        }
        if let Some(filter) = &protocols.origins
            && let Some(origin) = request.remote_origin()
            && !(filter.0)(&origin, &String::from_utf8_lossy(request.field("host").unwrap_or_default()))
        {
            let why = "the page's origin is not allowed";
            return Err(timeout_at(deadline, UpgradeRequest::refuse(&mut socket, why)).await?);
        }
        timeout_at(deadline, request.accept(&mut socket, None)).await??;
        let client = clients.locate(self.peer, request.field("x-forwarded-for"));
        let Some(_share) = self.share.or_else(|| clients.admit(client.ip())) else { return Ok(()) };
        let tunnel = endpoint.open_tunnel(client);
        lock(&clients.metrics).open += 1;
        pump(ServerBuilder::new().limits(limits()).serve(socket), &tunnel, attach(&tunnel, client)).await;
        lock(&clients.metrics).open -= 1;
        sleep(DRAIN_TIME).await;
        endpoint.close_tunnel(tunnel);
        Ok(())
    }
}

/// Runs any TLS handshake, and reads the head of the first request.
async fn read_request(
    socket: TcpStream,
    protocols: &WebSocketProtocols,
) -> io::Result<(Socket, UpgradeRequest)> {
    tune(&socket);
    let mut first = [0];
    socket.peek(&mut first).await?;
    let mut socket: Socket = match (first == [TLS_HANDSHAKE], &protocols.tls) {
        (true, Some(tls)) => Box::new(TlsAcceptor::from(tls.current().await).accept(socket).await?),
        (false, _) if protocols.plain => Box::new(BufReader::new(socket)),
        (true, None) => return Err(io::Error::other("the client uses TLS, but this listener does not")),
        (false, _) => return Err(io::Error::other("this listener requires TLS")),
    };
    let request = UpgradeRequest::read(&mut socket).await?;
    Ok((socket, request))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_is_believed_only_from_a_trusted_proxy() {
        let trusted_proxies = vec!["127.0.0.1".parse().unwrap()];
        let clients = Clients::new(WebSocketConfig { trusted_proxies, ..WebSocketConfig::default() });
        for (peer, header, expected) in [
            ("127.0.0.1:9", Some("192.0.2.7"), "192.0.2.7:9"),
            ("127.0.0.1:9", Some("unknown"), "127.0.0.1:9"),
            ("127.0.0.1:9", None, "127.0.0.1:9"),
            ("127.0.0.2:9", Some("192.0.2.7"), "127.0.0.2:9"),
        ] {
            let client = clients.locate(peer.parse().unwrap(), header.map(str::as_bytes));
            assert_eq!(client.to_string(), expected);
        }
        assert_eq!(*lock(&clients.metrics), WebSocketMetrics { open: 0, forwarded: 1, forwarded_ignored: 2 });
    }
}
