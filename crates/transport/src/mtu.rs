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

/// The largest QUIC datagram that quinn puts into such a packet, after its header, its tag and the frame's header.
pub(crate) const ETHERNET_DATAGRAM: usize = ETHERNET as usize - 35;

/// The bytes of an IPv6 and a UDP header.
const HEADERS: u16 = 48;

/// Minimum MTU increase in bytes for which quinn sends a probe.
///
/// It is just above half of the range between QUIC's minimum of 1200 bytes and [`ETHERNET`]. So quinn probes the latter
/// first, and falls back to 1325 bytes. By default, it sends four probes from each end of every connection (measured:
/// 11 KB of the 20 KB that a new connection costs), and a node connects to many candidates that it does not keep.
///
/// Reaching [`DATAGRAM_MAX`] takes six probes. A larger step would skip Ethernet's size, which may be the limit of the
/// path, and is that of releases up to 0.4.0.
const STEP: u16 = 127;

/// quinn's initial congestion window in bytes.
const ETHERNET_WINDOW: u64 = 12_000;

/// What an endpoint knows about the paths of its socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PathMtus {
    /// The socket is the operating system's, whose routes have an MTU.
    Routed,
    /// The application has provided the socket.
    Unknown,
}

impl PathMtus {
    /// Returns the limit for a connection to `remote`.
    pub(crate) fn limit(self, remote: SocketAddr) -> MtuLimit {
        // The internet carries no jumbo frames, even if the first link does.
        let is_local = self == Self::Routed && !is_virtual(remote) && !is_public(remote.ip());
        let route = if is_local { route_mtu(remote) } else { None };
        let bytes = route.map_or(ETHERNET, |mtu| mtu.saturating_sub(HEADERS).clamp(ETHERNET, DATAGRAM_MAX));
        MtuLimit { remote, bytes }
    }
}

/// The largest UDP payload that a connection tries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MtuLimit {
    remote: SocketAddr,
    bytes: u16,
}

impl MtuLimit {
    pub(crate) fn discovery(self) -> Option<MtuDiscoveryConfig> {
        // A tunnel's path changes without QUIC's knowledge, so a discovered MTU would not last.
        if is_virtual(self.remote) {
            return None;
        }
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.upper_bound(self.bytes).minimum_change(STEP);
        Some(discovery)
    }

    /// Returns an initial congestion window that holds as many packets as on Ethernet.
    ///
    /// One jumbo probe would otherwise fill the window. quinn then holds back even a `CONNECTION_CLOSE`, and the peer
    /// never learns the reason.
    pub(crate) fn initial_window(self) -> u64 {
        ETHERNET_WINDOW * u64::from(self.bytes) / u64::from(ETHERNET)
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
