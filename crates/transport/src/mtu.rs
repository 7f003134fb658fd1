//! The limits of MTU discovery: Ethernet's size in general, and more on loopback and on a LAN with jumbo frames.
//!
//! QUIC's costs are mostly per packet, so larger packets save CPU time on fast links.

use std::net::SocketAddr;

use quinn::MtuDiscoveryConfig;

use crate::routes::is_virtual;
use crate::windows::is_public;

/// The largest UDP payload that is sent or received: a jumbo frame of 9,000 bytes without the headers. Larger ones
/// gain nothing on loopback (measured: `cargo xtask bench blast-64k-10`), and take more probes.
pub(crate) const DATAGRAM_MAX: u16 = 9000 - HEADERS;

/// The largest UDP payload on Ethernet.
const ETHERNET: u16 = 1500 - HEADERS;

/// The bytes of an IPv6 and a UDP header.
const HEADERS: u16 = 48;

/// Minimum MTU increase in bytes for which quinn sends a probe.
///
/// It is just above half of the range between QUIC's minimum of 1200 bytes and [`ETHERNET`]. So quinn probes the latter
/// first, and falls back to 1325 bytes. By default, it sends four probes from each end of every connection (measured:
/// 11 KB of the 20 KB that a new connection costs), and a node connects to many candidates that it does not keep.
const STEP: u16 = 127;

/// What an endpoint knows about the paths of its socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PathMtus {
    /// The socket is the operating system's, whose routes have an MTU.
    Routed,
    /// The application has provided the socket.
    Unknown,
}

impl PathMtus {
    /// Configures MTU discovery for a connection to `remote`.
    pub(crate) fn discovery(self, remote: SocketAddr) -> Option<MtuDiscoveryConfig> {
        // A tunnel's path changes without QUIC's knowledge, so a discovered MTU would not last.
        if is_virtual(remote) {
            return None;
        }
        // The internet carries no jumbo frames, even if the first link does.
        let is_local = self == Self::Routed && !is_public(remote.ip());
        let route = if is_local { route_mtu(remote) } else { None };
        let upper_bound =
            route.map_or(ETHERNET, |mtu| mtu.saturating_sub(HEADERS).clamp(ETHERNET, DATAGRAM_MAX));
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.upper_bound(upper_bound).minimum_change(STEP);
        Some(discovery)
    }
}

/// Returns the MTU of the route to `remote`. Connecting a UDP socket sends nothing.
#[cfg(target_os = "linux")]
fn route_mtu(remote: SocketAddr) -> Option<u16> {
    use nix::sys::socket::{getsockopt, sockopt};
    use socket2::{Domain, Socket, Type};

    let socket = Socket::new(Domain::for_address(remote), Type::DGRAM, None).ok()?;
    socket.connect(&remote.into()).ok()?;
    let mtu = getsockopt(&socket, sockopt::IpMtu).ok()?;
    Some(u16::try_from(mtu).unwrap_or(u16::MAX))
}

#[cfg(not(target_os = "linux"))]
const fn route_mtu(_: SocketAddr) -> Option<u16> {
    None
}
