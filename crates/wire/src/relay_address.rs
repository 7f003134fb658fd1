//! Encoding of a relay's address as an entry of an ordinary address list.
//!
//! Member records, referrals, registrations, tickets, DHT items and stored anchors all carry lists of socket
//! addresses. Older releases store and forward these lists, but know nothing about relays. A relay's address
//! is therefore encoded as an IPv6 address that is never routed, which all of these formats carry unchanged
//! (docs/protocol.md section 8.1):
//!
//! | relay | entry |
//! |---|---|
//! | IPv4 | `100::7265:6c79:a.b.c.d`, in the discard-only prefix of RFC 6666 |
//! | IPv6 in `2000::/3` | the same address in `4000::/3`, which is reserved |
//! | IPv6 in `fd00::/8` | the same address in `9d00::/8`, which is reserved |

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::address::is_dialable;

/// The 96-bit prefix of the unroutable IPv6 address that stands for an IPv4 relay in a node's address list.
/// The relay's IPv4 address follows the prefix.
const IPV4_PREFIX: u128 = 0x0100_0000_0000_0000_7265_6c79;

/// XOR mask that converts a relay's IPv6 address to the unroutable address that stands for the relay in a
/// node's address list. Applying the mask again restores the real address.
const IPV6_FLIP: u128 = 0x60 << 120;

/// The address of a relay through which a node can be reached.
///
/// ```
/// use peerchannel_wire::RelayAddress;
///
/// let relay = RelayAddress::new("192.0.2.7:4400".parse()?).ok_or("not a relay address")?;
/// assert_eq!(relay.to_entry().to_string(), "[100::7265:6c79:c000:207]:4400");
/// assert_eq!(RelayAddress::from_entry(relay.to_entry()), Some(relay));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct RelayAddress(SocketAddr);

impl RelayAddress {
    /// Stands for a relay whose UDP address the node does not know, so that a node without a port of its own
    /// has an address to advertise. It is the dummy address of RFC 7600, which is never routed.
    pub const UNKNOWN: Self = Self(SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8)), 9));

    /// Returns whether an entry of an address list has the IP address of [`UNKNOWN`](Self::UNKNOWN), as a relay
    /// or directly, and so tells another node nothing.
    #[must_use]
    pub fn is_placeholder(entry: SocketAddr) -> bool {
        Self::from_entry(entry).map_or(entry, Self::get).ip() == Self::UNKNOWN.0.ip()
    }

    /// Creates a relay address. Returns `None` if `address` is not routable, such as a loopback or link-local
    /// one.
    #[must_use]
    pub fn new(address: SocketAddr) -> Option<Self> {
        let ip = address.ip().to_canonical();
        let is_routable = match ip {
            IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
            IpAddr::V6(ip) => matches!(ip.octets()[0], 0x20..=0x3f | 0xfd),
        };
        let address = SocketAddr::new(ip, address.port());
        (is_routable && is_dialable(&address)).then_some(Self(address))
    }

    /// Decodes the relay from an entry of an address list. Returns `None` for a direct address.
    #[must_use]
    pub fn from_entry(entry: SocketAddr) -> Option<Self> {
        let IpAddr::V6(ip) = entry.ip() else { return None };
        let ip = if ip.to_bits() >> 32 == IPV4_PREFIX {
            let [.., a, b, c, d] = ip.octets();
            IpAddr::V4(Ipv4Addr::new(a, b, c, d))
        } else if matches!(ip.octets()[0], 0x40..=0x5f | 0x9d) {
            IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() ^ IPV6_FLIP))
        } else {
            return None;
        };
        Self::new(SocketAddr::new(ip, entry.port()))
    }

    /// Encodes the relay as an entry of an address list.
    #[must_use]
    pub fn to_entry(self) -> SocketAddr {
        let bits = match self.0.ip() {
            IpAddr::V4(ip) => IPV4_PREFIX << 32 | u128::from(ip.to_bits()),
            IpAddr::V6(ip) => ip.to_bits() ^ IPV6_FLIP,
        };
        SocketAddr::new(Ipv6Addr::from_bits(bits).into(), self.0.port())
    }

    /// Returns the relay's socket address.
    #[must_use]
    pub const fn get(self) -> SocketAddr {
        self.0
    }

    /// Separates an address list into its direct addresses and those of its relays.
    /// [`UNKNOWN`](Self::UNKNOWN) is in neither.
    #[must_use]
    pub fn split(entries: &[SocketAddr]) -> (Vec<SocketAddr>, Vec<SocketAddr>) {
        let direct = entries.iter().copied().filter(|entry| Self::from_entry(*entry).is_none());
        let relays = entries.iter().filter_map(|entry| Self::from_entry(*entry));
        (direct.collect(), relays.filter(|relay| *relay != Self::UNKNOWN).map(Self::get).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn relay_address_round_trips_as_unroutable_ipv6_address() {
        let check = |relay: &str, entry: &str| {
            assert_eq!(RelayAddress::new(at(relay)).map(RelayAddress::to_entry), Some(at(entry)));
            assert_eq!(RelayAddress::split(&[at(entry), at(relay)]), (vec![at(relay)], vec![at(relay)]));
        };
        check("10.1.2.3:1", "[100::7265:6c79:a01:203]:1");
        check("[2001:db8::7]:4400", "[4001:db8::7]:4400");
        check("[3fff::1]:4400", "[5fff::1]:4400");
        check("[fd12::1]:4400", "[9d12::1]:4400");
    }

    #[test]
    fn unroutable_address_is_rejected_as_a_relay_address() {
        for address in ["127.0.0.1:1", "[::1]:1", "169.254.1.1:1", "[fe80::1]:1", "0.0.0.0:1", "192.0.2.7:0"]
        {
            assert_eq!(RelayAddress::new(at(address)), None, "{address}");
        }
        assert_eq!(RelayAddress::from_entry(at("[100::7265:6c79:7f00:1]:1")), None);
    }
}
