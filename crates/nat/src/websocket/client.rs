//! The WebSocket client, which connects directly or through the proxy set in the environment.

use std::error::Error;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use http::Uri;
use hyper_util::client::legacy::connect::{HttpConnector, proxy};
use hyper_util::client::proxy::matcher::Matcher;
use peerchannel_transport::{Endpoint, Tunnel};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_websockets::ClientBuilder;
use tower_service::Service as _;

use super::{PATH, attach, limits, pump, tune};
use crate::WebSocketError;

/// The HTTPS port, which firewalls usually leave open.
const HTTPS_PORT: u16 = 443;

/// Timeout for opening a WebSocket, including the proxy, TCP and TLS handshakes and the HTTP upgrade. It
/// equals the QUIC handshake timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

type BoxError = Box<dyn Error + Send + Sync>;

/// A WebSocket connection to a directory service, which a local endpoint uses as a tunnel for QUIC packets.
/// Dropping the value closes the socket.
#[derive(Debug)]
pub struct WebSocketLink {
    tunnel: Arc<Tunnel>,
    _pump: JoinSet<()>,
}

impl WebSocketLink {
    /// Connects to `host` on both TCP port 443 and `port`, and keeps the connection that succeeds first.
    /// `host` is a name or an IP address. Honors `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`. Takes at most 5
    /// s. Cancel safe.
    ///
    /// # Errors
    /// [`WebSocketError`].
    pub async fn connect(endpoint: &Endpoint, host: &str, port: u16) -> Result<Self, WebSocketError> {
        let ports = if port == HTTPS_PORT { &[HTTPS_PORT][..] } else { &[port, HTTPS_PORT] };
        let attempts = ports.iter().map(|port| Box::pin(Self::connect_to(endpoint, host, *port)));
        let reason = match timeout(CONNECT_TIMEOUT, select_ok(attempts)).await {
            Ok(Ok((link, _))) => return Ok(link),
            Ok(Err(error)) => {
                let causes = std::iter::successors(Some(&*error as &dyn Error), |error| (*error).source());
                causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
            }
            Err(_) => format!("no answer within {} s", CONNECT_TIMEOUT.as_secs()),
        };
        Err(WebSocketError::new(host, reason))
    }

    /// Connects like [`connect`](Self::connect), but only to `port` and without a timeout.
    async fn connect_to(endpoint: &Endpoint, host: &str, port: u16) -> Result<Self, BoxError> {
        let name = ServerName::try_from(host.to_owned())?;
        let authority =
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let tcp = connect_tcp(format!("https://{authority}").parse()?).await?;
        tune(&tcp);
        let peer = tcp.peer_addr()?;
        let tls = TlsConnector::from(Arc::new(tls_config()?)).connect(name, tcp).await?;
        let builder = ClientBuilder::from_uri(format!("wss://{authority}{PATH}").parse()?).limits(limits());
        let (socket, _) = builder.connect_on(tls).await?;
        let tunnel = Arc::new(endpoint.open_tunnel(peer));
        let (queued, pumped, mut task) = (attach(&tunnel, peer), tunnel.clone(), JoinSet::new());
        task.spawn(async move { pump(socket, &pumped, queued).await });
        Ok(Self { tunnel, _pump: task })
    }

    /// Returns the tunnel (a virtual address) through which the local endpoint dials the directory service
    /// over this WebSocket.
    #[must_use]
    pub fn tunnel(&self) -> &Tunnel {
        &self.tunnel
    }
}

async fn connect_tcp(target: Uri) -> Result<TcpStream, BoxError> {
    let mut direct = HttpConnector::new();
    direct.enforce_http(false);
    let Some(intercept) = Matcher::from_env().intercept(&target) else {
        poll_fn(|cx| direct.poll_ready(cx)).await?;
        return Ok(direct.call(target).await?.into_inner());
    };
    if intercept.uri().scheme_str() != Some("http") {
        return Err("the proxy must be an http:// URL".into());
    }
    let mut proxy = proxy::Tunnel::new(intercept.uri().clone(), direct);
    if let Some(credentials) = intercept.basic_auth() {
        proxy = proxy.with_auth(credentials.clone());
    }
    poll_fn(|cx| proxy.poll_ready(cx)).await?;
    Ok(proxy.call(target).await?.into_inner())
}

fn tls_config() -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = Arc::new(AnyCertificate(provider.signature_verification_algorithms));
    let builder =
        ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&rustls::version::TLS13])?;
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
