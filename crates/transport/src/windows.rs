//! Selection of the flow control window sizes for each connection.
//!
//! A stream carries at most one window of data per round trip, so a long RTT needs a large window. However,
//! QUIC fixes the window in the handshake, before the RTT is known. This module therefore uses the peer's
//! address to estimate how distant the peer is. Connections to public addresses get the larger WAN window, as
//! long as the endpoint's memory budget allows.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::config::EndpointConfig;
use crate::lane::Lane;

/// The memory that an endpoint may still grant as large receive windows for connections to public addresses.
#[derive(Debug)]
pub(crate) struct WindowBudget(Arc<Semaphore>);

/// The flow control window sizes of one connection. Dropping the value returns their memory to the endpoint's
/// budget.
#[derive(Debug)]
pub(crate) struct Windows {
    /// Receive window of each stream.
    pub(crate) stream: u32,
    /// Send window of each link: the maximum number of unacknowledged bytes.
    pub(crate) link_send: u64,
    _grant: Option<OwnedSemaphorePermit>,
}

impl WindowBudget {
    pub(crate) fn new(config: &EndpointConfig) -> Self {
        let per_connection = (config.wan_stream_window as usize).saturating_mul(Lane::ALL.len());
        let grants = config.wan_window_budget / per_connection.max(1);
        Self(Arc::new(Semaphore::new(grants.min(Semaphore::MAX_PERMITS))))
    }

    pub(crate) fn grant(&self, config: &EndpointConfig, peer: SocketAddr) -> Windows {
        let gain = config.wan_stream_window.saturating_sub(config.stream_window);
        let grant =
            (gain > 0 && is_public(peer.ip())).then(|| self.0.clone().try_acquire_owned().ok()).flatten();
        let gain = if grant.is_some() { gain } else { 0 };
        // Both data lanes may be full.
        let link_send = config.send_window.saturating_add(2 * u64::from(gain));
        Windows { stream: config.stream_window + gain, link_send, _grant: grant }
    }
}

/// Whether an address is outside the loopback, link-local and private ranges.
#[must_use]
pub fn is_public(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let is_carrier_nat = matches!(ip.octets(), [100, 64..128, ..]); // RFC 6598
            !(ip.is_loopback() || ip.is_private() || ip.is_link_local() || is_carrier_nat)
        }
        IpAddr::V6(ip) => !(ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_peers_get_the_wan_window_while_the_budget_lasts() {
        let mut config = EndpointConfig::default();
        config.wan_window_budget = 3 * config.wan_stream_window as usize;
        let budget = WindowBudget::new(&config);
        let grant = |peer: &str| budget.grant(&config, peer.parse().unwrap());
        assert_eq!(grant("192.168.1.2:1").stream, config.stream_window);
        let first = grant("192.0.2.7:1");
        assert_eq!(
            (first.stream, grant("192.0.2.8:1").stream),
            (config.wan_stream_window, config.stream_window)
        );
        drop(first);
        assert_eq!(grant("192.0.2.8:1").stream, config.wan_stream_window);
    }
}
