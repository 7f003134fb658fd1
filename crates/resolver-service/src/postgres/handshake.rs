//! An implementation of the TLS traits of `tokio-postgres` on top of `rustls`, with channel binding (RFC 5929
//! §4).

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use aws_lc_rs::digest;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::Socket;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_rustls::{TlsConnector, client};
use x509_parser::signature_algorithm::SignatureAlgorithm;

use super::verifier;

/// A TLS handshake with one database host. It starts only if the server accepts the request for TLS.
#[derive(Clone)]
pub(super) struct Handshake {
    connector: TlsConnector,
    host: String,
    has_begun: Arc<AtomicBool>,
}

impl Handshake {
    pub(super) fn new(config: Arc<ClientConfig>, host: &str) -> Self {
        Self { connector: config.into(), host: host.to_owned(), has_begun: Arc::default() }
    }

    /// Returns whether the server agreed to TLS, for this handshake or a clone of it.
    pub(super) fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Relaxed)
    }
}

impl MakeTlsConnect<Socket> for Handshake {
    type Stream = Stream<Socket>;
    type TlsConnect = Self;
    type Error = Infallible;

    fn make_tls_connect(&mut self, _host: &str) -> Result<Self, Infallible> {
        Ok(self.clone())
    }
}

impl TlsConnect<Socket> for Handshake {
    type Stream = Stream<Socket>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Stream<Socket>>> + Send>>;

    fn connect(self, socket: Socket) -> Self::Future {
        self.has_begun.store(true, Ordering::Relaxed);
        Box::pin(async move {
            let name = ServerName::try_from(self.host).map_err(io::Error::other)?;
            self.connector.connect(name, socket).await.map(Stream).map_err(|error| {
                match error.get_ref().and_then(|cause| cause.downcast_ref()) {
                    // A refusal of the verifier, which `rustls` would call an "unexpected error".
                    Some(rustls::Error::General(why)) => io::Error::other(why.clone()),
                    _ => error,
                }
            })
        })
    }
}

/// An encrypted connection.
pub(super) struct Stream<S>(client::TlsStream<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream for Stream<S> {
    fn channel_binding(&self) -> ChannelBinding {
        let leaf = self.0.get_ref().1.peer_certificates().and_then(<[_]>::first);
        leaf.and_then(|der| end_point(der))
            .map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

/// Computes the `tls-server-end-point` channel binding value for the server certificate `der`. The value is a
/// hash of the certificate, made with the hash function of the certificate's signature algorithm. Returns
/// `None` for Ed25519, which has no such function.
fn end_point(der: &[u8]) -> Option<Vec<u8>> {
    let signature = verifier::parse(der).ok()?.signature_algorithm;
    let oid = match SignatureAlgorithm::try_from(&signature) {
        Ok(SignatureAlgorithm::RSASSA_PSS(parameters)) => parameters.hash_algorithm_oid().to_id_string(),
        _ => signature.algorithm.to_id_string(),
    };
    // Each line lists the OIDs for RSA, for ECDSA, and for the bare hash.
    let function = match oid.as_str() {
        "1.2.840.113549.1.1.14" | "1.2.840.10045.4.3.1" | "2.16.840.1.101.3.4.2.4" => &digest::SHA224,
        "1.2.840.113549.1.1.11" | "1.2.840.10045.4.3.2" | "2.16.840.1.101.3.4.2.1" => &digest::SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" | "2.16.840.1.101.3.4.2.2" => &digest::SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" | "2.16.840.1.101.3.4.2.3" => &digest::SHA512,
        // SHA-256 replaces SHA-1, and MD5 with RSA.
        "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" | "1.3.14.3.2.26" | "1.2.840.113549.1.1.4" => {
            &digest::SHA256
        }
        _ => return None,
    };
    Some(digest::digest(function, der).as_ref().to_vec())
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
