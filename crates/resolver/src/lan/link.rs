//! The machine's network interfaces, and the links on which mDNS runs.
//!
//! IPv4 and IPv6 on one interface are two separate links (RFC 6762 section 20).

use std::collections::BTreeMap;
use std::net::IpAddr;

use if_addrs::{IfAddr, Interface};

/// Name prefixes of Apple's peer-to-peer Wi-Fi interfaces, on which traffic disturbs the ordinary Wi-Fi.
const PEER_TO_PEER: [&str; 2] = ["awdl", "llw"];

/// An IP version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Family {
    V4,
    V6,
}

impl Family {
    pub(super) const fn of(ip: IpAddr) -> Self {
        if ip.is_ipv4() { Self::V4 } else { Self::V6 }
    }
}

/// An interface index and an IP version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkId {
    pub(super) index: u32,
    pub(super) family: Family,
}

/// A snapshot of the machine's interfaces.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Interfaces {
    /// The addresses of all interfaces, including those without mDNS.
    addresses: Vec<IpAddr>,
    /// The addresses of each link on which mDNS runs. Invariant: no list is empty.
    links: BTreeMap<LinkId, Vec<IfAddr>>,
}

impl Interfaces {
    /// Selects the interfaces of `all` that are up and shared with other hosts. If `names` is not empty, it
    /// restricts the selection.
    pub(super) fn select(all: &[Interface], names: &[String]) -> Self {
        let is_selected = |interface: &&Interface| {
            interface.is_oper_up()
                && !interface.is_p2p
                && !PEER_TO_PEER.iter().any(|prefix| interface.name.starts_with(prefix))
                && (names.is_empty() || names.contains(&interface.name))
        };
        let mut links = BTreeMap::<_, Vec<_>>::new();
        for interface in all.iter().filter(is_selected) {
            let link = LinkId { index: interface.index.unwrap_or(0), family: Family::of(interface.ip()) };
            links.entry(link).or_default().push(interface.addr.clone());
        }
        Self { addresses: all.iter().map(Interface::ip).collect(), links }
    }

    /// Returns the addresses of all interfaces, including those without mDNS.
    pub(super) fn addresses(&self) -> &[IpAddr] {
        &self.addresses
    }

    pub(super) fn links(&self) -> impl Iterator<Item = LinkId> {
        self.links.keys().copied()
    }

    /// Returns one of the machine's addresses on `link`, or `None` if mDNS does not run there.
    pub(super) fn address_on(&self, link: LinkId) -> Option<IpAddr> {
        self.on(link).first().map(IfAddr::ip)
    }

    /// Returns whether a node's address `ip` is valid on `link`. Link-local subnets are the same on all
    /// links, so such an address is valid only on the interface that has it.
    pub(super) fn is_valid_on(&self, link: LinkId, ip: IpAddr) -> bool {
        self.on(link).iter().any(|own| if is_link_local(ip) { own.ip() == ip } else { in_subnet(own, ip) })
    }

    /// Returns whether a packet from `ip` comes from a local link rather than through a router.
    pub(super) fn is_on_link(&self, ip: IpAddr) -> bool {
        is_link_local(ip) || self.links.values().flatten().any(|own| in_subnet(own, ip))
    }

    /// Returns whether `ip` belongs to an interface that has only link-local addresses, as on a direct cable.
    pub(super) fn is_on_unconfigured_interface(&self, ip: IpAddr) -> bool {
        self.links().filter(|link| self.on(*link).iter().any(|own| own.ip() == ip)).any(|link| {
            let both = [Family::V4, Family::V6].map(|family| self.on(LinkId { family, ..link }));
            both.into_iter().flatten().all(|own| is_link_local(own.ip()))
        })
    }

    fn on(&self, link: LinkId) -> &[IfAddr] {
        self.links.get(&link).map_or_default(Vec::as_slice)
    }
}

pub(super) const fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

fn in_subnet(own: &IfAddr, ip: IpAddr) -> bool {
    match (own, ip) {
        (IfAddr::V4(own), IpAddr::V4(ip)) => own.ip & own.netmask == ip & own.netmask,
        (IfAddr::V6(own), IpAddr::V6(ip)) => own.ip & own.netmask == ip & own.netmask,
        _ => false,
    }
}

#[cfg(test)]
impl Interfaces {
    /// Builds interfaces from their indexes and addresses, in /24 and /64 subnets.
    pub(super) fn of(addresses: &[(u32, &str)]) -> Self {
        let mut interfaces = Self::default();
        for &(index, ip) in addresses {
            let ip: IpAddr = ip.parse().unwrap();
            let own = match ip {
                IpAddr::V4(ip) => {
                    let netmask = (u32::MAX << 8).into();
                    IfAddr::V4(if_addrs::Ifv4Addr { ip, netmask, prefixlen: 24, broadcast: None })
                }
                IpAddr::V6(ip) => {
                    let netmask = (u128::MAX << 64).into();
                    IfAddr::V6(if_addrs::Ifv6Addr { ip, netmask, prefixlen: 64, broadcast: None })
                }
            };
            interfaces.addresses.push(ip);
            interfaces.links.entry(LinkId { index, family: Family::of(ip) }).or_default().push(own);
        }
        interfaces
    }
}

#[cfg(test)]
impl LinkId {
    pub(super) const fn v4(index: u32) -> Self {
        Self { index, family: Family::V4 }
    }
}
