//! The WebSocket client, which connects directly or through the proxy set in the environment.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, TryFutureExt as _};
use peerchannel_transport::Endpoint;
use peerchannel_wire::WebSocketUrl;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_websockets::{ClientBuilder, WebSocketStream};

use super::tcp::{self, BoxError, ProxyFault, authority, printable, with_causes};
use super::{PATH, Socket, attach, limits, pump, tune};
use crate::proxy::Selection;
use crate::tls_identity::OUTER_TLS_VERSIONS;
use crate::{Proxy, WebSocketError, WebSocketLink, upgrade};

/// The HTTPS port, which firewalls usually leave open.
const HTTPS_PORT: u16 = 443;

/// Timeout for opening a WebSocket, including the TCP and TLS handshakes and the HTTP upgrade. It equals the
/// QUIC handshake timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Replaces [`CONNECT_TIMEOUT`] if a proxy variable applies. It ends before the UDP dial that started 500 ms
/// earlier, so that the caller can report the proxy or the variable.
const PROXY_TIMEOUT: Duration = Duration::from_secs(4);

impl WebSocketLink {
    /// Connects to `host` on both TCP port 443 and `port`, and keeps the connection that succeeds first.
    /// `host` is a name or an IP address. Uses the [proxy in the environment](Proxy::from_env), if any. Takes
    /// at most 5 s. Cancel safe.
    ///
    /// # Errors
    /// [`WebSocketError`].
    pub async fn connect(endpoint: &Endpoint, host: &str, port: u16) -> Result<Self, WebSocketError> {
        Ok(Server::new(host, port)?.open().await?.into_link(endpoint))
    }

    /// Connects to the listener at `url`, like [`connect`](Self::connect). Cancel safe.
    ///
    /// # Errors
    /// [`WebSocketError`].
    pub async fn connect_to(endpoint: &Endpoint, url: &WebSocketUrl) -> Result<Self, WebSocketError> {
        let server = Server::new(url.host(), url.port())?;
        let server = Server { ports: vec![url.port()], is_tls: url.is_tls(), path: url.path(), ..server };
        Ok(server.open().await?.into_link(endpoint))
    }
}

impl Proxy {
    /// Checks that a WebSocket to the directory at `host` opens through this proxy, on TCP port 443 or
    /// `port`, and closes it again. Takes at most 4 s. Cancel safe.
    ///
    /// # Errors
    /// [`WebSocketError`] with the proxy's answer.
    pub async fn probe(&self, host: &str, port: u16) -> Result<(), WebSocketError> {
        let opened = Server::new(host, port)?.open_through(self).await;
        opened.map(drop).map_err(|reason| WebSocketError::of_proxy(host, reason))
    }
}

/// A WebSocket that has completed its handshake.
struct Opened {
    socket: WebSocketStream<Socket>,
    /// The address of the server, or of the proxy.
    peer: SocketAddr,
}

impl Opened {
    fn into_link(self, endpoint: &Endpoint) -> WebSocketLink {
        let tunnel = Arc::new(endpoint.open_tunnel(self.peer));
        let queued = attach(&tunnel, self.peer);
        WebSocketLink::new(tunnel.clone(), async move { pump(self.socket, &tunnel, queued).await })
    }
}

/// The host to which a WebSocket is being opened.
struct Server<'a> {
    host: &'a str,
    name: ServerName<'static>,
    ports: Vec<u16>,
    is_tls: bool,
    path: &'a str,
}

impl<'a> Server<'a> {
    fn new(host: &'a str, port: u16) -> Result<Self, WebSocketError> {
        // This check also keeps anything but a host out of the request to a proxy.
        let name = ServerName::try_from(host.to_owned())
            .map_err(|error| WebSocketError::new(host, error.to_string()))?;
        let ports = if port == HTTPS_PORT { vec![HTTPS_PORT] } else { vec![port, HTTPS_PORT] };
        Ok(Self { host, name, ports, is_tls: true, path: PATH })
    }

    /// Opens a WebSocket by the route that the environment selects.
    fn open(&self) -> BoxFuture<'_, Result<Opened, WebSocketError>> {
        Box::pin(async move {
            let Selection { proxy, ignored } = Selection::from_env(self.host);
            let opened = match proxy {
                Ok(None) if ignored.is_none() => {
                    let opened = self.open_directly(CONNECT_TIMEOUT).await;
                    return opened.map_err(|reason| WebSocketError::new(self.host, reason));
                }
                Ok(None) => {
                    let opened = self.open_directly(PROXY_TIMEOUT).await;
                    opened.map_err(|reason| format!("a direct WebSocket failed: {reason}"))
                }
                Ok(Some(proxy)) => self.open_through(&proxy).await,
                Err(error) => Err(error.to_string()),
            };
            opened.map_err(|reason| {
                let ignored = ignored.map_or_default(|error| format!("{error}; it was ignored, and "));
                WebSocketError::of_proxy(self.host, format!("{ignored}{reason}"))
            })
        })
    }

    async fn open_directly(&self, time_limit: Duration) -> Result<Opened, String> {
        let opened = race(&self.ports, |port| self.connect(port, time_limit)).await;
        opened.map_err(|faults| describe(&faults))
    }

    async fn open_through(&self, proxy: &Proxy) -> Result<Opened, String> {
        let opened = race(&self.ports, |port| self.connect_through(proxy, port)).await;
        opened.map_err(|faults| format!("the proxy {proxy} {}", describe(&faults)))
    }

    async fn connect(&self, port: u16, time_limit: Duration) -> Result<Opened, String> {
        let opened = async {
            let tcp = tcp::connect(&authority(self.host, port)).await?;
            self.upgrade(tcp, port).await
        };
        match timeout(time_limit, opened).await {
            Ok(opened) => opened.map_err(|error| with_causes(&*error)),
            Err(_) => Err(format!("no answer within {} s", time_limit.as_secs())),
        }
    }

    async fn connect_through(&self, proxy: &Proxy, port: u16) -> Result<Opened, ProxyFault> {
        let deadline = Instant::now() + PROXY_TIMEOUT;
        let tcp = tcp::connect_through(proxy, self.host, port, deadline).await?;
        match timeout_at(deadline, self.upgrade(tcp, port)).await {
            Ok(upgraded) => upgraded.map_err(|error| ProxyFault::Handshake(printable(&error.to_string()))),
            Err(_) => Err(ProxyFault::Handshake("no answer".to_owned())),
        }
    }

    /// Runs any TLS handshake and the HTTP upgrade.
    async fn upgrade(&self, tcp: TcpStream, port: u16) -> Result<Opened, BoxError> {
        tune(&tcp);
        let peer = tcp.peer_addr()?;
        let mut socket: Socket = if self.is_tls {
            Box::new(TlsConnector::from(Arc::new(tls_config()?)).connect(self.name.clone(), tcp).await?)
        } else {
            Box::new(BufReader::new(tcp))
        };
        upgrade::request(&mut socket, &authority(self.host, port), self.path).await?;
        Ok(Opened { socket: ClientBuilder::new().limits(limits()).take_over(socket), peer })
    }
}

/// Tries all ports concurrently. Returns the first socket, or else the failure of each port, lowest port
/// first.
async fn race<E, F: Future<Output = Result<Opened, E>>>(
    ports: &[u16],
    connect: impl Fn(u16) -> F,
) -> Result<Opened, Vec<(u16, E)>> {
    let mut attempts = FuturesUnordered::new();
    for &port in ports {
        attempts.push(connect(port).map_err(move |fault| (port, fault)));
    }
    let mut faults = Vec::new();
    while let Some(attempt) = attempts.next().await {
        match attempt {
            Ok(opened) => return Ok(opened),
            Err(fault) => faults.push(fault),
        }
    }
    faults.sort_by_key(|(port, _)| *port);
    Err(faults)
}

/// Describes the failures of all ports, and names the ports only if the failures differ.
fn describe<E: Display + PartialEq>(faults: &[(u16, E)]) -> String {
    match faults {
        [(_, first), rest @ ..] if rest.iter().all(|(_, fault)| fault == first) => first.to_string(),
        _ => {
            let each: Vec<_> = faults.iter().map(|(port, fault)| format!("{fault} (port {port})")).collect();
            each.join(" and ")
        }
    }
}

fn tls_config() -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = Arc::new(AnyCertificate(provider.signature_verification_algorithms));
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(OUTER_TLS_VERSIONS)?;
    let mut config = builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// A TLS verifier that accepts any server certificate on a WebSocket. This is safe because the QUIC
/// connection inside the WebSocket authenticates the server. A middlebox that intercepts the outer TLS sees
/// only encrypted QUIC packets, as any router does.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
