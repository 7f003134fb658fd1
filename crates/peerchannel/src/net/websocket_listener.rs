//! This node's WebSocket listener, through which browsers join: its options, and the URL that it advertises.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use peerchannel_nat::{
    HttpConnection, HttpHandler, OriginFilter, TlsIdentity, TrustedProxy, WebSocketConfig, WebSocketListener,
    WebSocketProtocols,
};
use peerchannel_security::X509File;
use peerchannel_transport::Endpoint;
use peerchannel_wire::WebSocketUrl;

use super::origins::{Origins, Protection};
use crate::platform::{addresses, blocking};

/// Maximum number of concurrent sockets. A page has two, and a member's relay serves 256 clients.
const SOCKETS_MAX: usize = 768;

/// The settings of a member's WebSocket listener; see [`Join::websocket`](crate::Join::websocket).
#[derive(Debug, Clone)]
#[must_use = "options do nothing until a node starts with them"]
pub struct WebSocketOptions {
    pub(crate) listen: SocketAddr,
    url: Option<WebSocketUrl>,
    pub(crate) certificate: Option<TlsFiles>,
    trusted_proxies: Vec<TrustedProxy>,
    allowed_origins: Vec<String>,
    http: Option<HttpHandler>,
}

#[derive(Debug, Clone)]
pub(crate) struct TlsFiles {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

impl WebSocketOptions {
    /// Returns the options of a listener for plain `ws://` on a TCP address; port 0 picks a free port.
    ///
    /// The connections inside a WebSocket are encrypted and authenticated without its TLS. A page that was
    /// loaded by `https://` needs `wss://`, though: set a [`certificate`](Self::certificate), or use a reverse
    /// proxy.
    pub const fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            url: None,
            certificate: None,
            trusted_proxies: Vec::new(),
            allowed_origins: Vec::new(),
            http: None,
        }
    }

    /// Sets the URL that tickets and other members get, such as that of a reverse proxy. Default: the node's
    /// best IP address, with the listener's port.
    pub fn url(mut self, url: WebSocketUrl) -> Self {
        self.url = Some(url);
        self
    }

    /// Serves `wss://` instead of `ws://`, with a certificate chain and its unencrypted key, which may be one
    /// file. The files are read again when they have changed. Default: no TLS.
    pub fn certificate(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.certificate = Some(TlsFiles { certificate: certificate.into(), key: key.into() });
        self
    }

    /// Takes a client's address from the `X-Forwarded-For` header of this reverse proxy. May be called
    /// repeatedly. Default: none, so all clients of a proxy share its limits and its password throttle.
    pub fn trusted_proxy(mut self, proxy: TrustedProxy) -> Self {
        self.trusted_proxies.push(proxy);
        self
    }

    /// Lets the pages of an origin, such as `https://app.example`, join an open mesh; `*` stands for every website.
    /// May be called repeatedly. Default: only pages from this machine, and from the listener itself.
    ///
    /// A node whose meshes all have a credential accepts every page. Starting fails if the text is no origin.
    pub fn allow_origin(mut self, origin: impl Into<String>) -> Self {
        self.allowed_origins.push(origin.into());
        self
    }

    /// Returns whether [`allow_origin`](Self::allow_origin) takes a text.
    #[doc(hidden)]
    #[must_use]
    pub fn is_origin(text: &str) -> bool {
        let Some((_, rest)) = text.split_once("://") else { return text == "*" };
        let authority = rest.trim_end_matches('/');
        !authority.is_empty() && !authority.contains(['*', '/'])
    }

    /// Passes each connection whose first request is not a WebSocket upgrade to `serve`, for example to serve
    /// a page from the same port. `serve` reads the request from its start, should answer only that one, and
    /// is cancelled after 5 minutes. Default: such a request is answered with status 400.
    pub fn serve_http<F: Future<Output = ()> + Send + 'static>(
        mut self,
        serve: impl Fn(Box<dyn HttpConnection>) -> F + Send + Sync + 'static,
    ) -> Self {
        self.http = Some(HttpHandler::new(serve));
        self
    }
}

/// A running listener. Dropping it closes its sockets.
pub(crate) struct OwnListener {
    listener: WebSocketListener,
    url: Option<WebSocketUrl>,
    is_tls: bool,
    origins: Arc<Origins>,
}

impl OwnListener {
    /// Starts to listen. `read` parses the certificate files, and blocks.
    pub(crate) async fn bind(
        options: WebSocketOptions,
        endpoint: &Endpoint,
        read: fn(&TlsFiles) -> io::Result<X509File>,
    ) -> io::Result<Self> {
        if let Some(invalid) =
            options.allowed_origins.iter().find(|origin| !WebSocketOptions::is_origin(origin))
        {
            let why = format!("{invalid:?} is no origin: expected one such as https://app.example, or *");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        let mut protocols = WebSocketProtocols::default();
        if let Some(files) = options.certificate {
            let paths = vec![files.certificate.clone(), files.key.clone()];
            protocols.tls =
                Some(blocking(move || TlsIdentity::reloading(paths, move || read(&files))).await??);
        }
        let is_tls = protocols.tls.is_some();
        protocols.plain = !is_tls;
        protocols.http = options.http;
        let origins = Arc::new(Origins::new(&options.allowed_origins, options.url.as_ref(), is_tls));
        let filter = origins.clone();
        protocols.origins = Some(OriginFilter::new(move |origin, host| filter.accepts(origin, host)));
        let mut config = WebSocketConfig::default();
        config.clients_max = SOCKETS_MAX;
        config.trusted_proxies = options.trusted_proxies;
        let listener = WebSocketListener::serve(options.listen, protocols, endpoint, config)?;
        Ok(Self { listener, url: options.url, is_tls, origins })
    }

    /// Returns the URL to advertise. `advertised` are the UDP addresses that the application configured.
    pub(crate) fn url(&self, advertised: &[SocketAddr]) -> WebSocketUrl {
        if let Some(url) = &self.url {
            return url.clone();
        }
        let bound = self.listener.local_address();
        let given = if bound.ip().is_unspecified() { advertised } else { &[] };
        let best = addresses::for_url(&addresses::advertised(given, bound));
        let url = WebSocketUrl::at(SocketAddr::new(best, bound.port()));
        if self.is_tls { url.with_tls() } else { url }
    }

    pub(super) fn set_protection(&self, protection: Protection) {
        self.origins.set_protection(protection);
    }

    pub(crate) fn open_sockets(&self) -> u64 {
        self.listener.metrics().open
    }
}

impl fmt::Debug for OwnListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OwnListener({})", self.listener.local_address())
    }
}
