//! Stand-ins for the WebSocket listener and the proxy check, in a build that has neither. They always fail.
#![allow(missing_docs, clippy::missing_errors_doc, reason = "documented in the complete build")]
#![allow(clippy::unused_async, reason = "the signatures are those of the complete build")]

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;

use peerchannel_transport::Endpoint;

use super::REASON;
use crate::{Proxy, TlsIdentity, WebSocketConfig, WebSocketError, WebSocketMetrics, WebSocketProtocols};

impl Proxy {
    /// Always fails in this build. Cancel safe.
    pub async fn probe(&self, host: &str, _: u16) -> Result<(), WebSocketError> {
        Err(WebSocketError::new(host, REASON.to_owned()))
    }
}

#[derive(Debug)]
pub struct WebSocketListener(Infallible);

impl WebSocketListener {
    /// Always fails in this build. Cancel safe.
    pub async fn bind(_: SocketAddr, _: TlsIdentity, _: &Endpoint, _: usize) -> io::Result<Self> {
        Err(unsupported())
    }

    /// Always fails in this build. Cancel safe.
    pub async fn bind_with(
        _: SocketAddr,
        _: TlsIdentity,
        _: &Endpoint,
        _: WebSocketConfig,
    ) -> io::Result<Self> {
        Err(unsupported())
    }

    pub fn serve(_: SocketAddr, _: WebSocketProtocols, _: &Endpoint, _: WebSocketConfig) -> io::Result<Self> {
        Err(unsupported())
    }

    pub fn metrics(&self) -> WebSocketMetrics {
        match self.0 {}
    }

    pub const fn local_address(&self) -> SocketAddr {
        match self.0 {}
    }
}

fn unsupported() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, REASON)
}
