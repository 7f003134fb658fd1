//! Stand-ins for the WebSocket types in a build with `--cfg peerchannel_omit="websocket"`. They have the same
//! API as the real types, but connecting and listening always fail.
#![allow(missing_docs, clippy::missing_errors_doc, reason = "documented in the complete build")]
#![allow(clippy::unused_async, reason = "the signatures are those of the complete build")]

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;

use peerchannel_transport::{Endpoint, Tunnel};

use crate::{Proxy, TlsIdentity, WebSocketConfig, WebSocketError, WebSocketMetrics};

const REASON: &str = "this program was built with `--cfg peerchannel_omit=\"websocket\"`";

#[derive(Debug)]
pub struct WebSocketLink(Infallible);

impl WebSocketLink {
    /// Always fails, because this build has no WebSocket support. Cancel safe.
    pub async fn connect(_: &Endpoint, host: &str, _: u16) -> Result<Self, WebSocketError> {
        Err(WebSocketError::new(host, REASON.to_owned()))
    }

    pub fn tunnel(&self) -> &Tunnel {
        match self.0 {}
    }
}

impl Proxy {
    /// Always fails, because this build has no WebSocket support. Cancel safe.
    pub async fn probe(&self, host: &str, _: u16) -> Result<(), WebSocketError> {
        Err(WebSocketError::new(host, REASON.to_owned()))
    }
}

#[derive(Debug)]
pub struct WebSocketListener(Infallible);

impl WebSocketListener {
    /// Always fails, because this build has no WebSocket support. Cancel safe.
    pub async fn bind(_: SocketAddr, _: TlsIdentity, _: &Endpoint, _: usize) -> io::Result<Self> {
        Err(io::Error::new(io::ErrorKind::Unsupported, REASON))
    }

    /// Always fails, because this build has no WebSocket support. Cancel safe.
    pub async fn bind_with(
        _: SocketAddr,
        _: TlsIdentity,
        _: &Endpoint,
        _: WebSocketConfig,
    ) -> io::Result<Self> {
        Err(io::Error::new(io::ErrorKind::Unsupported, REASON))
    }

    pub fn metrics(&self) -> WebSocketMetrics {
        match self.0 {}
    }

    pub const fn local_address(&self) -> SocketAddr {
        match self.0 {}
    }
}
