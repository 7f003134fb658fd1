//! A stand-in for the certificate of a WebSocket listener, since a page cannot listen.

use std::io;
use std::path::PathBuf;

use peerchannel_security::X509File;

/// The TLS certificate of a listener. It cannot be created in a browser.
#[derive(Debug, Clone)]
pub enum TlsIdentity {}

impl TlsIdentity {
    /// Creates nothing.
    ///
    /// # Errors
    /// Always [`io::ErrorKind::Unsupported`].
    pub fn reloading(_: Vec<PathBuf>, _: impl Fn() -> io::Result<X509File>) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
