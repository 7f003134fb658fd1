//! The TLS certificate of a WebSocket listener.

use std::sync::Arc;
use std::{fmt, io};

use peerchannel_security::X509File;
use rustls::crypto::aws_lc_rs;
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedProtocolVersion};

/// The TLS versions around a WebSocket. Many reverse proxies default to TLS 1.2, toward both clients and
/// servers. The QUIC connection inside always uses TLS 1.3.
pub(crate) const OUTER_TLS_VERSIONS: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];

/// The TLS certificate and key of a [`WebSocketListener`](crate::WebSocketListener). Clients accept any
/// certificate, but a proxy may verify it.
#[derive(Clone)]
pub struct TlsIdentity(pub(crate) Arc<ServerConfig>);

impl TlsIdentity {
    /// Parses a certificate chain in any order, and its unencrypted private key, as [`X509File::parse`] does.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] with the cause.
    pub fn from_pem(certificates: &[u8], key: &[u8]) -> io::Result<Self> {
        let parse = |bytes| X509File::parse(bytes).map_err(invalid);
        Self::new(parse(certificates)?.with_key(parse(key)?).map_err(invalid)?)
    }

    /// Creates an identity from a parsed file that contains both the certificates and the private key.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] with the cause.
    pub fn new(file: X509File) -> io::Result<Self> {
        let file = file.into_chain().map_err(invalid)?;
        let chain = file.certificates().map(|der| der.to_vec().into()).collect();
        let key = file.require_private_key().map_err(invalid)?.clone_key();
        let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(OUTER_TLS_VERSIONS)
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
