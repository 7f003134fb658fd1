//! The settings and counters of a WebSocket listener.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};

use crate::{TlsIdentity, TrustedProxy};

/// What a [`WebSocketListener`](crate::WebSocketListener) serves on its port. The first byte of a connection
/// shows whether it uses TLS.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct WebSocketProtocols {
    /// The certificate for `wss://`. Default: none.
    pub tls: Option<TlsIdentity>,
    /// Whether connections without TLS are accepted. Default: no.
    pub plain: bool,
    /// Serves requests that are not upgrades. Default: none, and they are answered with status 400.
    pub http: Option<HttpHandler>,
    /// Decides on the WebSockets of pages that are not from this machine. Default: none, and all are accepted.
    pub origins: Option<OriginFilter>,
}

/// A client's connection, after any TLS handshake and before its first HTTP request.
pub trait HttpConnection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> HttpConnection for S {}

type Serve = dyn Fn(Box<dyn HttpConnection>) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync;

/// A function that serves ordinary HTTP on a listener's port. Its connections count against the listener's
/// limits, and end after 5 minutes.
#[derive(Clone)]
pub struct HttpHandler(pub(crate) Arc<Serve>);

impl HttpHandler {
    /// Wraps a function that is called for each connection.
    pub fn new<F: Future<Output = ()> + Send + 'static>(
        serve: impl Fn(Box<dyn HttpConnection>) -> F + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(move |connection| Box::pin(serve(connection))))
    }
}

impl fmt::Debug for HttpHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HttpHandler")
    }
}

type Accepts = dyn Fn(&str, &str) -> bool + Send + Sync;

/// A function that decides whether a web page may open a WebSocket.
#[derive(Clone)]
pub struct OriginFilter(pub(crate) Arc<Accepts>);

impl OriginFilter {
    /// Wraps a function that is called with the `Origin` and `Host` fields of each request.
    pub fn new(accepts: impl Fn(&str, &str) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(accepts))
    }
}

impl fmt::Debug for OriginFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OriginFilter")
    }
}

/// The settings of a [`WebSocketListener`](crate::WebSocketListener).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WebSocketConfig {
    /// Maximum number of concurrent WebSockets. Default: 20,000, which is two for each client of a directory.
    ///
    /// No subnet can take all sockets. A subnet's clients may use at most half of the capacity that other
    /// subnets are not using.
    pub clients_max: usize,
    /// The reverse proxies whose `X-Forwarded-For` header gives a client's address. Default: none.
    pub trusted_proxies: Vec<TrustedProxy>,
}

impl Default for WebSocketConfig {
    fn default() -> Self {
        Self { clients_max: 20_000, trusted_proxies: Vec::new() }
    }
}

/// Counters of a [`WebSocketListener`](crate::WebSocketListener) since it was bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct WebSocketMetrics {
    /// Currently open WebSockets.
    pub open: u64,
    /// WebSockets whose client address came from a trusted proxy's `X-Forwarded-For` header.
    pub forwarded: u64,
    /// WebSockets whose `X-Forwarded-For` header was ignored, because it was invalid or its sender is not a
    /// trusted proxy.
    pub forwarded_ignored: u64,
}
