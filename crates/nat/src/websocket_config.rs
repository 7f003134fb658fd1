//! The settings and counters of a WebSocket listener.

use crate::TrustedProxy;

/// The settings of a [`WebSocketListener`](crate::WebSocketListener).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WebSocketConfig {
    /// Maximum number of concurrent WebSockets. Default: 20,000, which is two for each client of a directory.
    ///
    /// No subnet can take all sockets. A subnet's clients may use at most half of the capacity that other
    /// subnets are not using.
    pub clients_max: usize,
    /// The reverse proxies whose `X-Forwarded-For` header gives a client's address. Default: none.
    pub trusted_proxies: Vec<TrustedProxy>,
}

impl Default for WebSocketConfig {
    fn default() -> Self {
        Self { clients_max: 20_000, trusted_proxies: Vec::new() }
    }
}

/// Counters of a [`WebSocketListener`](crate::WebSocketListener) since it was bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct WebSocketMetrics {
    /// WebSockets whose client address came from a trusted proxy's `X-Forwarded-For` header.
    pub forwarded: u64,
    /// WebSockets whose `X-Forwarded-For` header was ignored, because it was invalid or its sender is not a
    /// trusted proxy.
    pub forwarded_ignored: u64,
}
