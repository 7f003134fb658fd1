//! The WebSocket client, which connects directly or through the proxy set in the environment.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, TryFutureExt as _};
use peerchannel_transport::{Endpoint, Tunnel};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_websockets::ClientBuilder;

use super::tcp::{self, BoxError, ProxyFault, authority, printable, with_causes};
use super::{PATH, attach, limits, pump, tune};
use crate::tls_identity::OUTER_TLS_VERSIONS;
use crate::{Proxy, WebSocketError};

/// The HTTPS port, which firewalls usually leave open.
const HTTPS_PORT: u16 = 443;

/// Timeout for opening a WebSocket, including the TCP and TLS handshakes and the HTTP upgrade. It equals the
/// QUIC handshake timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for opening a WebSocket through a proxy. It ends before the UDP dial that started 500 ms earlier,
/// so that the caller can report a proxy that does not answer.
const PROXY_TIMEOUT: Duration = Duration::from_secs(4);

/// A WebSocket connection to a directory service, which a local endpoint uses as a tunnel for QUIC packets.
/// Dropping the value closes the socket.
#[derive(Debug)]
pub struct WebSocketLink {
    tunnel: Arc<Tunnel>,
    _pump: JoinSet<()>,
}

impl WebSocketLink {
    /// Connects to `host` on both TCP port 443 and `port`, and keeps the connection that succeeds first.
    /// `host` is a name or an IP address. Uses the [proxy in the environment](Proxy::from_env), if any. Takes
    /// at most 5 s. Cancel safe.
    ///
    /// # Errors
    /// [`WebSocketError`].
    pub async fn connect(endpoint: &Endpoint, host: &str, port: u16) -> Result<Self, WebSocketError> {
        let ports = if port == HTTPS_PORT { &[HTTPS_PORT][..] } else { &[port, HTTPS_PORT] };
        // This check also keeps anything but a host out of the request to a proxy.
        let name = ServerName::try_from(host.to_owned())
            .map_err(|error| WebSocketError::new(host, error.to_string()))?;
        let server = Server { endpoint, host, name };
        match Proxy::from_env(host).map_err(|error| WebSocketError::of_proxy(host, error.to_string()))? {
            None => race(ports, |port| server.connect(port))
                .await
                .map_err(|faults| WebSocketError::new(host, describe(&faults))),
            Some(proxy) => race(ports, |port| server.connect_through(&proxy, port)).await.map_err(|faults| {
                WebSocketError::of_proxy(host, format!("the proxy {proxy} {}", describe(&faults)))
            }),
        }
    }

    /// Returns the tunnel (a virtual address) through which the local endpoint dials the directory service
    /// over this WebSocket.
    #[must_use]
    pub fn tunnel(&self) -> &Tunnel {
        &self.tunnel
    }
}

/// The host to which a WebSocket is being opened.
struct Server<'a> {
    endpoint: &'a Endpoint,
    host: &'a str,
    name: ServerName<'static>,
}

impl Server<'_> {
    async fn connect(&self, port: u16) -> Result<WebSocketLink, String> {
        let opened = async {
            let tcp = tcp::connect(&authority(self.host, port)).await?;
            self.upgrade(tcp, port).await
        };
        match timeout(CONNECT_TIMEOUT, opened).await {
            Ok(opened) => opened.map_err(|error| with_causes(&*error)),
            Err(_) => Err(format!("no answer within {} s", CONNECT_TIMEOUT.as_secs())),
        }
    }

    async fn connect_through(&self, proxy: &Proxy, port: u16) -> Result<WebSocketLink, ProxyFault> {
        let deadline = Instant::now() + PROXY_TIMEOUT;
        let tcp = tcp::connect_through(proxy, self.host, port, deadline).await?;
        match timeout_at(deadline, self.upgrade(tcp, port)).await {
            Ok(upgraded) => upgraded.map_err(|error| ProxyFault::Handshake(printable(&error.to_string()))),
            Err(_) => Err(ProxyFault::Handshake("no answer".to_owned())),
        }
    }

    /// Runs the TLS handshake and the HTTP upgrade, and attaches the socket to a new tunnel.
    async fn upgrade(&self, tcp: TcpStream, port: u16) -> Result<WebSocketLink, BoxError> {
        let authority = authority(self.host, port);
        tune(&tcp);
        let peer = tcp.peer_addr()?;
        let tls = TlsConnector::from(Arc::new(tls_config()?)).connect(self.name.clone(), tcp).await?;
        let builder = ClientBuilder::from_uri(format!("wss://{authority}{PATH}").parse()?).limits(limits());
        let (socket, _) = builder.connect_on(tls).await?;
        let tunnel = Arc::new(self.endpoint.open_tunnel(peer));
        let (queued, pumped, mut task) = (attach(&tunnel, peer), tunnel.clone(), JoinSet::new());
        task.spawn(async move { pump(socket, &pumped, queued).await });
        Ok(WebSocketLink { tunnel, _pump: task })
    }
}

/// Tries all ports concurrently. Returns the first link, or else the failure of each port, lowest port first.
async fn race<E, F: Future<Output = Result<WebSocketLink, E>>>(
    ports: &[u16],
    connect: impl Fn(u16) -> F,
) -> Result<WebSocketLink, Vec<(u16, E)>> {
    let mut attempts = FuturesUnordered::new();
    for &port in ports {
        attempts.push(connect(port).map_err(move |fault| (port, fault)));
    }
    let mut faults = Vec::new();
    while let Some(attempt) = attempts.next().await {
        match attempt {
            Ok(link) => return Ok(link),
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
