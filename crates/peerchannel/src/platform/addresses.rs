//! Selection of the addresses at which this node can be dialed.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::time::Duration;

use peerchannel_runtime::{HAS_UDP, Interface};
use peerchannel_wire::RelayAddress;
use peerchannel_wire::limits::NODE_ADDRESSES_MAX;

use crate::types::log_target;

/// Addresses reserved for documentation (RFC 5737, RFC 3849). Only the default route matches them, so they
/// serve to find that route's source address.
const OUTSIDE: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// Interface name prefixes of Docker, Podman, libvirt, LXC, CNI plugins, VirtualBox, VMware and Hyper-V.
const HOST_INTERNAL: [&str; 13] = [
    "docker",
    "br-",
    "veth",
    "podman",
    "virbr",
    "vnet",
    "lxcbr",
    "lxdbr",
    "cni",
    "flannel",
    "vboxnet",
    "vmnet",
    "vEthernet",
];

/// Returns the addresses to advertise. These are the configured addresses if there are any, or else the bound
/// address, or else the interface addresses with the bound port.
///
/// Link-local addresses are used only if there are no routable ones, as on a direct cable between two
/// machines. The addresses of container bridges do not count as routable for that. Loopback is the last
/// resort. A node without UDP can be reached only through relays.
pub(crate) fn advertised(given: &[SocketAddr], listening: SocketAddr) -> Vec<SocketAddr> {
    if !HAS_UDP {
        return vec![RelayAddress::UNKNOWN.to_entry()];
    }
    if !given.is_empty() {
        return given.iter().copied().take(NODE_ADDRESSES_MAX).collect();
    }
    if !listening.ip().is_unspecified() {
        return vec![listening];
    }
    let default_routes: Vec<IpAddr> = OUTSIDE.iter().filter_map(|outside| source_for(*outside)).collect();
    let ranked = |interface: &Interface| {
        let is_default = default_routes.contains(&interface.ip);
        (Rank::of(&interface.name, interface.is_up, is_default), interface.ip)
    };
    of_interfaces(interfaces().iter().map(ranked).collect(), listening)
}

/// Returns the best of the `advertised` addresses that a URL can name, or else loopback. An IPv6 link-local address
/// needs a zone, which browsers do not accept.
pub(crate) fn for_url(advertised: &[SocketAddr]) -> IpAddr {
    let needs_zone = |ip: &IpAddr| ip.is_ipv6() && Scope::of(*ip) == Scope::Link;
    advertised.iter().map(SocketAddr::ip).find(|ip| !needs_zone(ip)).unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// How likely other machines are to reach an interface, most likely first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    DefaultRoute,
    Ordinary,
    /// A bridge for containers or virtual machines, whose address is often the same on every host.
    HostInternal,
    /// An interface that is down. Its address may still be advertised, because the OS sends no event when the
    /// interface regains its carrier.
    Down,
}

impl Rank {
    fn of(name: &str, is_up: bool, is_default: bool) -> Self {
        if is_default {
            Self::DefaultRoute
        } else if !is_up {
            Self::Down
        } else if HOST_INTERNAL.iter().any(|prefix| name.starts_with(prefix)) {
            Self::HostInternal
        } else {
            Self::Ordinary
        }
    }
}

/// Returns the source address that the OS would use for a destination. Connecting a UDP socket sends nothing.
fn source_for(destination: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if destination.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((destination, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns whether an address is in the subnet of a local interface, in which case no NAT or firewall is on
/// the path.
pub(crate) fn is_on_link(ip: IpAddr) -> bool {
    let contains = |interface: &Interface| match (interface.ip, interface.netmask, ip) {
        (IpAddr::V4(own), IpAddr::V4(mask), IpAddr::V4(ip)) => own & mask == ip & mask,
        (IpAddr::V6(own), IpAddr::V6(mask), IpAddr::V6(ip)) => own & mask == ip & mask,
        _ => false,
    };
    Scope::of(ip) != Scope::Wide || interfaces().iter().any(contains)
}

/// Returns the addresses to use after a network change: `found`, or `None` if `found` is empty or has a
/// narrower scope than `before`.
///
/// A node never falls back to loopback, because peers would then dial themselves. Nor does it fall back from
/// routable to link-local addresses. Virtual interfaces always have link-local addresses, so these do not
/// show that the machine is connected.
pub(crate) fn moved(before: &[SocketAddr], found: Vec<SocketAddr>) -> Option<Vec<SocketAddr>> {
    (!found.is_empty() && widest_scope(&found) >= widest_scope(before)).then_some(found)
}

/// Returns the widest scope among the addresses.
fn widest_scope(addresses: &[SocketAddr]) -> Scope {
    addresses.iter().map(|address| Scope::of(address.ip())).max().unwrap_or(Scope::Machine)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Machine,
    Link,
    Wide,
}

impl Scope {
    const fn of(ip: IpAddr) -> Self {
        match ip {
            ip if ip.is_loopback() => Self::Machine,
            IpAddr::V4(ip) if ip.is_link_local() => Self::Link,
            IpAddr::V6(ip) if ip.is_unicast_link_local() => Self::Link,
            _ => Self::Wide,
        }
    }
}

/// Returns the addresses of the machine's interfaces, or none if they cannot be read.
pub(crate) fn of_machine() -> Vec<IpAddr> {
    interfaces().iter().map(|interface| interface.ip).collect()
}

fn interfaces() -> Vec<Interface> {
    peerchannel_runtime::interfaces().unwrap_or_else(|error| {
        tracing::warn!(target: log_target::ADDRESSES, %error, "cannot read the addresses of this machine");
        Vec::new()
    })
}

/// Expands advertised addresses into those to dial. Member records and tickets carry no scope id, so an IPv6
/// link-local address is tried on every local link (RFC 4007 section 6). Resolvers that received the address
/// directly supply its scope id.
pub(crate) fn with_scope_ids(peer_addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    if !peer_addresses.iter().any(lacks_scope_id) {
        return peer_addresses.to_vec();
    }
    let links = interfaces().into_iter().filter(|interface| !interface.ip.is_loopback());
    // Container bridges come last, because many of them would fill the list.
    let links: BTreeSet<(Rank, u32)> = links
        .filter(|link| link.ip.is_ipv6() && Scope::of(link.ip) == Scope::Link)
        .filter_map(|link| Some((Rank::of(&link.name, link.is_up, false), link.index?)))
        .collect();
    expand_scope_ids(peer_addresses, &links.into_iter().map(|(_, index)| index).collect::<Vec<_>>())
}

fn expand_scope_ids(peer_addresses: &[SocketAddr], links: &[u32]) -> Vec<SocketAddr> {
    let mut expanded = Vec::new();
    for address in peer_addresses {
        match address {
            SocketAddr::V6(v6) if lacks_scope_id(address) => {
                let on_link = |&link: &u32| SocketAddr::from(SocketAddrV6::new(*v6.ip(), v6.port(), 0, link));
                expanded.extend(links.iter().map(on_link));
            }
            _ => expanded.push(*address),
        }
    }
    expanded.truncate(NODE_ADDRESSES_MAX);
    expanded
}

fn lacks_scope_id(address: &SocketAddr) -> bool {
    matches!(address, SocketAddr::V6(v6) if v6.ip().is_unicast_link_local() && v6.scope_id() == 0)
}

/// Returns whether a node is bound to an address that its machine no longer has. Returns `false` if the
/// machine's addresses are unreadable or momentarily empty.
pub(crate) fn is_lost(listening: SocketAddr, of_machine: &[IpAddr]) -> bool {
    !listening.ip().is_unspecified() && !of_machine.is_empty() && !of_machine.contains(&listening.ip())
}

/// Returns whether an address is reachable from beyond its link. Network change detection ignores link-local
/// addresses, because they come and go together with the routable ones.
pub(crate) fn is_usable(ip: IpAddr) -> bool {
    !ip.is_unspecified() && Scope::of(ip) == Scope::Wide
}

/// Waits until a port that this process closed can be bound again. QUIC's tasks release it shortly after the
/// last handle is dropped.
pub(crate) async fn is_free(address: SocketAddr) {
    tokio::task::yield_now().await;
    while HAS_UDP && UdpSocket::bind(address).is_err() {
        peerchannel_runtime::time::sleep(Duration::from_millis(1)).await;
    }
}

fn of_interfaces(mut ranked: Vec<(Rank, IpAddr)>, listening: SocketAddr) -> Vec<SocketAddr> {
    // Sort for a deterministic order. Within a rank IPv4 comes first, as most meshes are on one network.
    ranked.sort_unstable();
    ranked.retain(|(_, ip)| !ip.is_unspecified() && (ip.is_ipv4() || listening.is_ipv6()));
    let is_external = |rank: Rank| rank < Rank::HostInternal;
    let widest = ranked.iter().map(|(_, ip)| Scope::of(*ip)).max();
    let widest_external =
        ranked.iter().filter(|(rank, _)| is_external(*rank)).map(|(_, ip)| Scope::of(*ip)).max();
    let mut chosen = Vec::new();
    for (rank, ip) in ranked {
        let scope = Some(Scope::of(ip));
        let address = SocketAddr::new(ip, listening.port());
        let is_cable = is_external(rank) && scope == Some(Scope::Link) && scope == widest_external;
        if (scope == widest || is_cable) && !chosen.contains(&address) {
            chosen.push(address);
        }
    }
    chosen.truncate(NODE_ADDRESSES_MAX);
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(ips: &[&str], listening: &str, expected: &[&str]) {
        let ips = ips.iter().map(|ip| (Rank::Ordinary, ip.parse().unwrap())).collect();
        let addresses = of_interfaces(ips, listening.parse().unwrap());
        let expected: Vec<SocketAddr> = expected.iter().map(|address| address.parse().unwrap()).collect();
        assert_eq!(addresses, expected);
    }

    #[test]
    fn bound_address_is_lost_when_interfaces_lack_it() {
        let check = |listening: &str, machine: &[&str], lost: bool| {
            let machine: Vec<IpAddr> = machine.iter().map(|ip| ip.parse().unwrap()).collect();
            assert_eq!(is_lost(listening.parse().unwrap(), &machine), lost, "{listening} of {machine:?}");
        };
        check("192.0.2.7:4000", &["127.0.0.1", "192.0.2.7"], false);
        check("192.0.2.7:4000", &["127.0.0.1"], true);
        check("[2001:db8::7]:4000", &["127.0.0.1", "192.0.2.7"], true);
        check("0.0.0.0:4000", &["127.0.0.1"], false);
        check("[::]:4000", &["127.0.0.1"], false);
        check("192.0.2.7:4000", &[], false);
    }

    #[test]
    fn bridges_and_down_interfaces_are_ranked_last() {
        let ranked =
            |name, is_up, is_default, ip: [u8; 4]| (Rank::of(name, is_up, is_default), IpAddr::from(ip));
        let mut all: Vec<_> = (0..20).map(|net| ranked("br-3f2a", true, false, [172, 16, net, 1])).collect();
        all.push(ranked("eth1", false, false, [10, 0, 0, 1]));
        all.push(ranked("eth0", true, false, [192, 168, 178, 10]));
        all.push(ranked("br-lan", true, true, [192, 168, 200, 10]));
        let peer_addresses: Vec<_> =
            of_interfaces(all, "[::]:1".parse().unwrap()).iter().map(ToString::to_string).collect();
        assert_eq!(peer_addresses[..3], ["192.168.200.10:1", "192.168.178.10:1", "172.16.0.1:1"]);
        assert!(!peer_addresses.contains(&"10.0.0.1:1".to_owned()));
    }

    #[test]
    fn loopback_is_advertised_only_as_last_resort() {
        check(&["127.0.0.1", "192.0.2.7"], "0.0.0.0:4000", &["192.0.2.7:4000"]);
        check(&["127.0.0.1"], "0.0.0.0:4000", &["127.0.0.1:4000"]);
    }

    #[test]
    fn link_local_is_advertised_only_without_routable_ip() {
        let ips = ["127.0.0.1", "fe80::1", "169.254.1.1"];
        check(&ips, "0.0.0.0:4000", &["169.254.1.1:4000"]);
        check(&ips, "[::]:4000", &["169.254.1.1:4000", "[fe80::1]:4000"]);
        check(&["fe80::1", "127.0.0.1"], "0.0.0.0:4000", &["127.0.0.1:4000"]);
    }

    #[test]
    fn cable_is_advertised_before_container_bridges() {
        let check = |interfaces: &[(&str, &str)], expected: &[&str]| {
            let ranked =
                interfaces.iter().map(|(name, ip)| (Rank::of(name, true, false), ip.parse().unwrap()));
            let addresses = of_interfaces(ranked.collect(), "[::]:1".parse().unwrap());
            assert_eq!(addresses.iter().map(|it| it.ip().to_string()).collect::<Vec<_>>(), expected);
        };
        let docker =
            [("lo", "127.0.0.1"), ("docker0", "172.17.0.1"), ("docker0", "fe80::2"), ("veth1", "fe80::3")];
        let cable = [("eth0", "169.254.1.1"), ("eth0", "fe80::1")];
        check(&docker, &["172.17.0.1"]);
        check(&[&docker[..], &cable].concat(), &["169.254.1.1", "fe80::1", "172.17.0.1"]);
        check(&[&docker[..], &cable, &[("wlan0", "192.0.2.7")]].concat(), &["192.0.2.7", "172.17.0.1"]);
    }

    #[test]
    fn ipv6_is_advertised_only_if_socket_is_ipv6() {
        let ips = ["fe80::1", "2001:db8::7", "192.0.2.7"];
        check(&ips, "0.0.0.0:4000", &["192.0.2.7:4000"]);
        check(&ips, "[::]:4000", &["192.0.2.7:4000", "[2001:db8::7]:4000"]);
    }

    #[test]
    fn unscoped_link_local_address_is_tried_on_each_link() {
        let check = |peer_addresses: &[&str], links: &[u32], expected: &[&str]| {
            let at = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<_>>();
            assert_eq!(expand_scope_ids(&at(peer_addresses), links), at(expected), "{peer_addresses:?}");
        };
        let peer_addresses = ["192.0.2.7:4000", "[fe80::1]:4000", "[fe80::2%5]:4000"];
        check(
            &peer_addresses,
            &[2, 3],
            &["192.0.2.7:4000", "[fe80::1%2]:4000", "[fe80::1%3]:4000", "[fe80::2%5]:4000"],
        );
        check(&peer_addresses, &[], &["192.0.2.7:4000", "[fe80::2%5]:4000"]);
    }

    #[test]
    fn network_change_never_narrows_address_scope() {
        let at = |text: &str| vec![text.parse::<SocketAddr>().unwrap()];
        let check = |before: &str, found: Vec<SocketAddr>, expected: Option<Vec<SocketAddr>>| {
            assert_eq!(moved(&at(before), found), expected);
        };
        check("192.0.2.7:4000", at("127.0.0.1:4000"), None);
        check("192.0.2.7:4000", vec![], None);
        check("192.0.2.7:4000", at("192.0.2.8:4000"), Some(at("192.0.2.8:4000")));
        check("192.0.2.7:4000", at("192.0.2.7:4000"), Some(at("192.0.2.7:4000")));
        check("127.0.0.1:4000", at("127.0.0.1:4000"), Some(at("127.0.0.1:4000")));
        check("127.0.0.1:4000", at("192.0.2.7:4000"), Some(at("192.0.2.7:4000")));
        check("192.0.2.7:4000", at("[fe80::1]:4000"), None);
        check("[fe80::1]:4000", at("[fe80::2]:4000"), Some(at("[fe80::2]:4000")));
        check("[fe80::1]:4000", at("127.0.0.1:4000"), None);
    }

    #[test]
    fn configured_or_bound_address_is_advertised() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        assert_eq!(advertised(&[at("203.0.113.1:9")], at("0.0.0.0:4000")), [at("203.0.113.1:9")]);
        assert_eq!(advertised(&[], at("127.0.0.1:4000")), [at("127.0.0.1:4000")]);
    }

    #[test]
    fn url_never_names_an_ipv6_link_local_address() {
        let chosen =
            |list: &[&str]| for_url(&list.iter().map(|text| text.parse().unwrap()).collect::<Vec<_>>());
        assert_eq!(chosen(&["[fe80::1]:1", "169.254.0.7:1"]).to_string(), "169.254.0.7");
        assert_eq!(chosen(&["[fe80::1]:1"]).to_string(), "127.0.0.1");
        assert_eq!(chosen(&["[2001:db8::1]:1", "192.0.2.7:1"]).to_string(), "2001:db8::1");
    }
}
