//! [`Endpoint`], an address at which a listener accepts clients, and its text.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use peerchannel::error::ParseAddressError;
use peerchannel::options::parse_address;
use thiserror::Error;

/// An address at which a listener accepts clients, with its transport.
///
/// Its text is `ADDR:PORT` for TCP, or that after `mqtt://`, `mqtts://` (TLS), `ws://` or `wss://` (WebSocket).
/// Port 0 picks a free port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoint {
    pub(crate) scheme: Scheme,
    pub(crate) address: SocketAddr,
    /// Whether `[::]` leaves its port to another socket for IPv4.
    pub(crate) is_ipv6_only: bool,
}

/// The layers between a socket and MQTT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Scheme {
    pub(crate) is_tls: bool,
    pub(crate) is_websocket: bool,
}

impl Endpoint {
    /// Returns the TCP address.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) const fn is_tls(&self) -> bool {
        self.scheme.is_tls
    }
}

impl FromStr for Endpoint {
    type Err = ParseEndpointError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (scheme, address) = text.trim().split_once("://").unwrap_or(("mqtt", text));
        let scheme = match scheme.to_ascii_lowercase().as_str() {
            "mqtt" | "tcp" => Scheme { is_tls: false, is_websocket: false },
            "mqtts" | "ssl" | "tls" => Scheme { is_tls: true, is_websocket: false },
            "ws" => Scheme { is_tls: false, is_websocket: true },
            "wss" => Scheme { is_tls: true, is_websocket: true },
            _ => return Err(ParseEndpointError::Scheme),
        };
        Ok(Self { scheme, address: parse_address(address.trim_end_matches('/'))?, is_ipv6_only: false })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.scheme.is_websocket { "ws" } else { "mqtt" };
        let suffix = if self.scheme.is_tls { "s" } else { "" };
        write!(f, "{name}{suffix}://{}", self.address)
    }
}

/// Why a text is no [`Endpoint`].
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ParseEndpointError {
    /// The scheme is unknown.
    #[error("expected ADDR:PORT, or that after mqtt://, mqtts://, ws:// or wss://")]
    Scheme,
    /// The address is invalid.
    #[error(transparent)]
    Address(#[from] ParseAddressError),
}
