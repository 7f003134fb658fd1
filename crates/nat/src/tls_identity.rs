//! The TLS certificate of a WebSocket listener.

mod reload;

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::{fmt, io};

use peerchannel_security::X509File;
use rustls::crypto::aws_lc_rs;
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedProtocolVersion};

use self::reload::Reloader;
use crate::lock;

/// The TLS versions around a WebSocket. Many reverse proxies default to TLS 1.2, toward both clients and
/// servers. The QUIC connection inside always uses TLS 1.3.
pub(crate) const OUTER_TLS_VERSIONS: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];

/// The TLS certificate and key of a [`WebSocketListener`](crate::WebSocketListener). Native clients accept
/// any certificate, but browsers and proxies verify it.
#[derive(Clone)]
pub struct TlsIdentity {
    config: Arc<Mutex<Arc<ServerConfig>>>,
    reloader: Option<Arc<tokio::sync::Mutex<Reloader>>>,
}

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
        Ok(Self { config: Arc::new(Mutex::new(server_config(file)?)), reloader: None })
    }

    /// Creates an identity from the result of `read`, which is called again whenever a client connects after
    /// one of `files` has changed. If it then fails, a warning is logged and the previous certificate stays.
    /// Blocks on file I/O.
    ///
    /// # Errors
    /// The error of the first call of `read`, or as [`new`](Self::new).
    pub fn reloading(
        files: Vec<PathBuf>,
        read: impl Fn() -> io::Result<X509File> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let (reloader, config) = Reloader::load(files, Box::new(read))?;
        Ok(Self { config: Arc::new(Mutex::new(config)), reloader: Some(Arc::new(reloader.into())) })
    }

    /// Returns the configuration for a new connection. Other connections do not wait for a reload.
    pub(crate) async fn current(&self) -> Arc<ServerConfig> {
        let idle = self.reloader.clone().and_then(|reloader| reloader.try_lock_owned().ok());
        if let Some(mut reloader) = idle.filter(|reloader| reloader.is_due()) {
            let config = self.config.clone();
            let reload = move || reloader.check().map(|reloaded| *lock(&config) = reloaded);
            // This fails only if the runtime shuts down.
            let _ = tokio::task::spawn_blocking(reload).await;
        }
        lock(&self.config).clone()
    }
}

fn server_config(file: X509File) -> io::Result<Arc<ServerConfig>> {
    let file = file.into_chain().map_err(invalid)?;
    let chain = file.certificates().map(|der| der.to_vec().into()).collect();
    let key = file.require_private_key().map_err(invalid)?.clone_key();
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(OUTER_TLS_VERSIONS)
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key));
    config.map(Arc::new).map_err(invalid)
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsIdentity")
    }
}
