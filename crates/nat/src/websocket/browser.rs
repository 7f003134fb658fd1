//! The WebSocket client of a browser, which handles TLS and proxies itself. A page cannot listen.

mod no_listener;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_runtime::WebSocket;
use peerchannel_runtime::time::timeout;
use peerchannel_transport::Endpoint;
use peerchannel_wire::limits::RELAYED_DATAGRAM_MAX;
use peerchannel_wire::{RelayAddress, WebSocketUrl};
use tokio::task::JoinSet;

pub use self::no_listener::WebSocketListener;
use crate::{WebSocketError, WebSocketLink};

const REASON: &str = "a browser cannot do that";

/// Timeout for opening a WebSocket. It equals the QUIC handshake timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

impl WebSocketLink {
    /// Connects to the directory at `host` by `wss://` on TCP ports `port` and 443, and by `ws://` on `port`.
    /// Keeps the connection that succeeds first. Takes at most 5 s. Cancel safe.
    ///
    /// # Errors
    /// [`WebSocketError`].
    pub async fn connect(endpoint: &Endpoint, host: &str, port: u16) -> Result<Self, WebSocketError> {
        let name = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let mut urls = vec![format!("wss://{name}:{port}"), format!("ws://{name}:{port}")];
        urls.extend((port != 443).then(|| format!("wss://{name}")));
        let mut attempts = JoinSet::new();
        for url in urls.iter().filter_map(|url| url.parse::<WebSocketUrl>().ok()) {
            let endpoint = endpoint.clone();
            attempts.spawn(async move { Self::connect_to(&endpoint, &url).await });
        }
        while let Some(attempt) = attempts.join_next().await {
            if let Ok(Ok(link)) = attempt {
                return Ok(link);
            }
        }
        let reason = format!("none of {} opens with a trusted certificate or without TLS", urls.join(", "));
        Err(WebSocketError::new(host, reason))
    }

    /// Connects to the listener at `url`. Takes at most 5 s. Cancel safe.
    ///
    /// # Errors
    /// [`WebSocketError`].
    pub async fn connect_to(endpoint: &Endpoint, url: &WebSocketUrl) -> Result<Self, WebSocketError> {
        let socket = match timeout(CONNECT_TIMEOUT, WebSocket::connect(&url.to_string())).await {
            Ok(opened) => opened.map_err(|error| error.to_string()),
            Err(_) => Err(format!("no answer within {} s", CONNECT_TIMEOUT.as_secs())),
        };
        let socket = Arc::new(socket.map_err(|reason| WebSocketError::new(url.host(), reason))?);
        // A page cannot resolve names.
        let ip = url.host().parse().unwrap_or(RelayAddress::UNKNOWN.get().ip());
        let peer = SocketAddr::new(ip, url.port());
        let (tunnel, sender) = (Arc::new(endpoint.open_tunnel(peer)), Arc::downgrade(&socket));
        tunnel
            .use_relay(peer, peer, move |datagram| sender.upgrade().iter().for_each(|to| to.send(datagram)));
        Ok(Self::new(tunnel.clone(), async move {
            while let Some(datagram) = socket.receive().await.filter(|it| it.len() <= RELAYED_DATAGRAM_MAX) {
                tunnel.receive(datagram.into()).await;
            }
        }))
    }
}
