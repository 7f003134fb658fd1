//! Node locations, the delays between them, and their simulated addresses.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use peerchannel_wire::NodeId;

use crate::plan::Map;
use crate::rng::{SeededRng, mix};

/// First octet of the IPv4 addresses of nodes in region 0. Every other region adds its index to this value.
/// The remaining octets are assigned so that only one node in 2^16 falls into any given /24.
const FIRST_OCTET: u8 = 20;

/// First octet of unreachable addresses.
const DEAD_OCTET: u8 = 11;

/// First octet of addresses of nodes that belong to other meshes.
const FOREIGN_OCTET: u8 = 12;

/// The port of a node before its first address change.
const PORT: u16 = 4000;

/// A node's location in the simulated geography, which determines its delay to other nodes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Place {
    pub(crate) region: u16,
    x_ms: f32,
    y_ms: f32,
    last_mile_ms: f32,
    /// Seed for pairwise delays, used when they are random instead of derived from distance.
    lot: u64,
}

impl Place {
    pub(crate) fn draw(map: &Map, index: usize, rng: &mut SeededRng) -> Self {
        let region = index % map.regions.len();
        let (x, y) = map.regions[region];
        let angle = rng.unit() * std::f64::consts::TAU;
        let radius = rng.unit().sqrt() * map.spread_ms;
        let mile = &map.last_mile_ms;
        Self {
            region: u16::try_from(region).unwrap_or(0),
            x_ms: (x + radius * angle.cos()) as f32,
            y_ms: (y + radius * angle.sin()) as f32,
            last_mile_ms: (mile.start + rng.unit() * (mile.end - mile.start)) as f32,
            lot: if map.pair_ms.is_some() { rng.number() } else { 0 },
        }
    }

    /// Returns the one-way delay without queueing, including the receiver's processing time.
    pub(crate) fn delay_to(&self, other: &Self, map: &Map) -> Duration {
        let ms = if let Some(pair) = &map.pair_ms {
            let part = mix(self.lot ^ other.lot) as f64 / u64::MAX as f64;
            pair.start + part * (pair.end - pair.start)
        } else {
            let (x, y) = (self.x_ms - other.x_ms, self.y_ms - other.y_ms);
            f64::from((x * x + y * y).sqrt() + self.last_mile_ms + other.last_mile_ms)
        };
        Duration::from_secs_f64(ms / 1000.0) + map.handling
    }
}

/// The kind of host that a simulated address leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Destination {
    /// A node, given as its index and its number of address changes so far. The address becomes invalid at
    /// the node's next address change.
    ToNode(u32, u16),
    /// A node of another mesh.
    ForeignMesh,
    /// No host.
    Nowhere,
}

/// Returns the address of a node after `moves` address changes.
pub(crate) fn address(index: u32, region: u16, moves: u16) -> SocketAddr {
    let [high, middle, low] = scattered(index);
    let first = FIRST_OCTET.saturating_add(u8::try_from(region % 200).unwrap_or(0));
    SocketAddr::from((Ipv4Addr::new(first, low, middle, high), PORT.saturating_add(moves)))
}

fn scattered(index: u32) -> [u8; 3] {
    let [_, high, middle, low] = index.to_be_bytes();
    [high.wrapping_add(1), middle, low]
}

/// Returns an unreachable address.
pub(crate) fn dead_address(number: u64) -> SocketAddr {
    external_address(DEAD_OCTET, number)
}

/// Returns the address of a node of another mesh.
pub(crate) fn foreign_address(number: u64) -> SocketAddr {
    external_address(FOREIGN_OCTET, number)
}

fn external_address(first: u8, number: u64) -> SocketAddr {
    let [a, b, ..] = number.to_le_bytes();
    SocketAddr::from((Ipv4Addr::new(first, a, b, 1), PORT))
}

/// Returns the destination that an address refers to.
pub(crate) fn destination(address: &SocketAddr) -> Destination {
    let IpAddr::V4(ip) = address.ip() else { return Destination::Nowhere };
    match ip.octets() {
        [DEAD_OCTET, ..] => Destination::Nowhere,
        [FOREIGN_OCTET, ..] => Destination::ForeignMesh,
        [first, low, middle, high] if first >= FIRST_OCTET => {
            let index = u32::from_be_bytes([0, high.wrapping_sub(1), middle, low]);
            address
                .port()
                .checked_sub(PORT)
                .map_or(Destination::Nowhere, |moves| Destination::ToNode(index, moves))
        }
        _ => Destination::Nowhere,
    }
}

/// Returns a node id that is pseudorandom except for the last four bytes, which hold the host's index.
/// `identity` distinguishes successive identities on the same host.
pub(crate) fn node_id(seed: u64, index: u32, identity: u32) -> NodeId {
    let mut bytes = [0; 32];
    let base = mix(mix(seed ^ u64::from(index)) ^ (u64::from(identity) << 32));
    for (part, number) in bytes.as_chunks_mut().0.iter_mut().zip(0u64..) {
        *part = mix(base ^ number).to_le_bytes();
    }
    bytes[28..].copy_from_slice(&index.to_le_bytes());
    NodeId::from_bytes(bytes)
}

/// Returns the host index encoded in a node id. The caller must check that the id is the host's current one.
pub(crate) fn index_of(node: &NodeId) -> u32 {
    let mut index = [0; 4];
    index.copy_from_slice(&node.as_bytes()[28..]);
    u32::from_le_bytes(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_round_trips_to_node_index() {
        for index in [0, 1, 255, 256, 65_535, 65_536, 1_000_000] {
            assert_eq!(destination(&address(index, 3, 2)), Destination::ToNode(index, 2), "{index}");
            assert!(peerchannel_wire::is_dialable(&address(index, 0, 0)), "{index}");
            assert_eq!(index_of(&node_id(7, index, 1)), index);
        }
        assert_eq!(destination(&dead_address(77)), Destination::Nowhere);
        assert_eq!(destination(&foreign_address(77)), Destination::ForeignMesh);
        assert_ne!(node_id(7, 1, 0), node_id(7, 1, 1));
        assert_ne!(node_id(7, 1, 0), node_id(8, 1, 0));
    }

    #[test]
    fn delay_is_low_within_region_and_high_across() {
        let (map, mut rng) = (Map::default(), SeededRng::fork(1, "places"));
        let places: Vec<Place> = (0..800).map(|index| Place::draw(&map, index, &mut rng)).collect();
        let ms = |a: usize, b: usize| places[a].delay_to(&places[b], &map).as_secs_f64() * 1000.0;
        let near = (1..100).map(|n| ms(0, 8 * n)).fold(0.0, f64::max);
        let far = (0..800).map(|n| ms(0, n)).fold(0.0, f64::max);
        assert!(near < 14.5 && far > 100.0 && far < 140.0, "near {near}, far {far}");
    }

    #[test]
    fn pairwise_delays_are_uniform_and_symmetric() {
        let map = Map { pair_ms: Some(10.0..50.0), handling: Duration::ZERO, ..Map::default() };
        let mut rng = SeededRng::fork(1, "places");
        let places: Vec<Place> = (0..100).map(|index| Place::draw(&map, index, &mut rng)).collect();
        let ms = |a: &Place, b: &Place| a.delay_to(b, &map).as_secs_f64() * 1000.0;
        let mut all = Vec::new();
        for (index, a) in places.iter().enumerate() {
            for b in &places[index + 1..] {
                assert!((ms(a, b) - ms(b, a)).abs() < 1e-9);
                all.push(ms(a, b));
            }
        }
        all.sort_by(f64::total_cmp);
        let at = |share: f64| all[(share * (all.len() - 1) as f64) as usize];
        for (share, expected) in [(0.0, 10.0), (0.25, 20.0), (0.5, 30.0), (0.75, 40.0), (1.0, 50.0)] {
            assert!((at(share) - expected).abs() < 1.0, "{share}: {}", at(share));
        }
    }
}
