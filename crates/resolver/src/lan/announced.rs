//! Selection of the addresses that a node announces by mDNS on the local network.

use std::net::{IpAddr, SocketAddr};

use peerchannel_wire::limits::NODE_ADDRESSES_MAX;
use peerchannel_wire::{RelayAddress, is_dialable};

/// A node's addresses in one mDNS announcement, grouped by the type of DNS record that carries them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Announced {
    /// The addresses that are announced as A and AAAA records. They all have the same port. Each address is
    /// announced only on the network that it belongs to.
    pub(super) records: Vec<SocketAddr>,
    /// The addresses that are announced in the TXT record. Unlike A and AAAA records, that record is the same
    /// on every network.
    pub(super) further: Vec<SocketAddr>,
}

impl Announced {
    pub(super) fn new(registered: &[SocketAddr], listening: Option<SocketAddr>) -> Self {
        let Some(listening) = listening else { return Self::choose(registered, None, &[]) };
        let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
        Self::choose(
            registered,
            Some(listening),
            &interfaces.iter().map(if_addrs::Interface::ip).collect::<Vec<_>>(),
        )
    }

    fn choose(registered: &[SocketAddr], listening: Option<SocketAddr>, interfaces: &[IpAddr]) -> Self {
        let (mut registered, _relays) = RelayAddress::split(registered);
        registered.retain(is_dialable);
        registered.truncate(NODE_ADDRESSES_MAX);
        let records: Vec<SocketAddr> = match listening {
            Some(listening) if listening.ip().is_unspecified() => {
                let served = interfaces.iter().filter(|ip| ip.is_ipv4() || listening.is_ipv6());
                let own = served.map(|ip| SocketAddr::new(*ip, listening.port()));
                own.filter(|address| is_routable(address.ip()) || registered.contains(address)).collect()
            }
            Some(listening) => vec![listening],
            None => Vec::new(),
        };
        if records.is_empty() {
            let port = registered.first().map(SocketAddr::port);
            let (records, further) = registered.into_iter().partition(|address| Some(address.port()) == port);
            return Self { records, further };
        }
        registered.retain(|address| !records.contains(address));
        Self { records, further: registered }
    }

    pub(super) fn all(&self) -> Vec<SocketAddr> {
        [&self.records[..], &self.further].concat()
    }
}

const fn is_routable(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn wildcard_listener_announces_every_interface() {
        let bridges = (0..20).map(|bridge| IpAddr::from([172, 17 + bridge, 0, 1]));
        let interfaces: Vec<IpAddr> =
            bridges.chain([[192, 168, 178, 10], [127, 0, 0, 1]].map(IpAddr::from)).collect();
        let relay = RelayAddress::new(at("192.0.2.7:4400")).unwrap().to_entry();
        let announced = Announced::choose(&[at("203.0.113.1:9"), relay], Some(at("[::]:4000")), &interfaces);
        assert_eq!(
            (announced.records.len(), announced.records.last()),
            (21, Some(&at("192.168.178.10:4000")))
        );
        assert_eq!(announced.further, [at("203.0.113.1:9")]);
    }
}
