//! Mesh topology control: which peers a directory returns to each node.
//!
//! If a directory has a shaper, its nodes send each other no referrals. Each node links to the peers that the
//! directory returns, and accepts links from nodes to which the directory returned it. This corresponds to
//! `ControlMeshShape` in the original Peer Channel, which left the selection unspecified.

use std::cmp::Reverse;
use std::fmt;
use std::net::IpAddr;

use rand::Rng;

use peerchannel_wire::RelayAddress;

use crate::registry::{Member, Members};

/// Selects the peers that the directory returns to a node, and thereby the node's neighbors.
///
/// A node resolves when it joins, while it is below its target neighbor count, and every few minutes. It
/// links to all returned peers, up to that target. A shaper whose results vary causes neighbor churn, and one
/// that returns too few peers partitions the mesh. The topology should tolerate the loss of any member.
///
/// # Example
/// This shaper links every node to the oldest member:
///
/// ```
/// use peerchannel_resolver_service::{Member, MeshShaper, Members, Rng};
///
/// #[derive(Debug)]
/// struct Star;
///
/// impl MeshShaper for Star {
///     fn choose<'a>(&self, members: Members<'a>, _max: usize, _rng: &mut dyn Rng) -> Vec<Member<'a>> {
///         members.before().next_back().into_iter().collect()
///     }
/// }
///
/// let mut config = peerchannel_resolver_service::ServerConfig::default();
/// config.registry.shaper = Some(std::sync::Arc::new(Star));
/// ```
pub trait MeshShaper: fmt::Debug + Send + Sync + 'static {
    /// Returns the peers for the requesting node. The result is truncated to `max`.
    ///
    /// Called while the directory is locked, so it should examine at most hundreds of members, not all of a
    /// large mesh.
    fn choose<'a>(&self, members: Members<'a>, max: usize, rng: &mut dyn Rng) -> Vec<Member<'a>>;
}

/// Selects random peers, so that the mesh stays connected regardless of which members leave.
#[derive(Debug, Clone, Copy, Default)]
pub struct RandomShape;

impl MeshShaper for RandomShape {
    fn choose<'a>(&self, members: Members<'a>, max: usize, rng: &mut dyn Rng) -> Vec<Member<'a>> {
        members.random(max, rng)
    }
}

/// A shaper that prefers the peers whose IP addresses share the longest prefix with the requesting node's
/// address. It suits meshes that span several sites, with fast networks inside each site and slow links
/// between sites.
///
/// One peer in four is chosen at random. Otherwise each site would form its own partition.
#[derive(Debug, Clone, Copy, Default)]
pub struct NearFirstShape;

/// Number of members that `NearFirstShape` samples when it looks for peers near a node. With this sample
/// size, the chosen peers are among the nearest 5 % of the mesh.
const SAMPLE_SIZE: usize = 160;

/// Number of peers returned, equal to a node's target neighbor count (protocol.md section 3).
const PEERS_MAX: usize = 8;

impl MeshShaper for NearFirstShape {
    fn choose<'a>(&self, members: Members<'a>, max: usize, rng: &mut dyn Rng) -> Vec<Member<'a>> {
        let max = max.min(PEERS_MAX);
        let mut sampled = members.random(SAMPLE_SIZE, rng);
        let Some(asker) = members.asker() else {
            sampled.truncate(max);
            return sampled;
        };
        let mut chosen = sampled.split_off(sampled.len().min(max / 4));
        chosen.sort_by_key(|member| Reverse(nearness(&asker, member)));
        chosen.truncate(max - sampled.len());
        chosen.append(&mut sampled);
        chosen
    }
}

/// Returns the longest common prefix, in bits, between any addresses of the two members.
fn nearness(one: &Member<'_>, other: &Member<'_>) -> u32 {
    // A shared relay says nothing about distance.
    let direct = one.addresses().iter().filter(|address| RelayAddress::from_entry(**address).is_none());
    let pairs = direct.flat_map(|a| other.addresses().iter().map(move |b| (a.ip(), b.ip())));
    pairs.map(|(a, b)| common_prefix_len(a, b)).max().unwrap_or(0)
}

/// Returns the common prefix length, from 0 to 32. The 64-bit IPv6 network prefix is scaled to that range.
fn common_prefix_len(a: IpAddr, b: IpAddr) -> u32 {
    match (a.to_canonical(), b.to_canonical()) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros().min(64) / 2,
        _ => 0,
    }
}

/// A shaper that links the members into a chain, in registration order. This topology has the fewest links
/// and the longest paths.
///
/// If a member fails, the chain is partitioned until that member's lease expires or its neighbors resolve
/// again. Use this shaper only for tests and demonstrations.
#[derive(Debug, Clone, Copy, Default)]
pub struct LineShape;

impl MeshShaper for LineShape {
    fn choose<'a>(&self, members: Members<'a>, _max: usize, _rng: &mut dyn Rng) -> Vec<Member<'a>> {
        members.before().take(1).chain(members.after().take(1)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use peerchannel_wire::{MeshKey, NodeId, ResolverReply, ResolverRequest};
    use rand::SeedableRng as _;
    use rand::rngs::SmallRng;

    use super::*;
    use crate::registry::{Answer, Registry, RegistryConfig};
    use crate::store::{Change, StoredRegistration};

    const MESH: MeshKey = MeshKey::from_bytes([1; 32]);

    struct Shaped {
        registry: Registry,
        now: Instant,
        rng: SmallRng,
        stored: Vec<StoredRegistration>,
    }

    impl Shaped {
        fn new(shaper: impl MeshShaper) -> Self {
            let config = RegistryConfig { shaper: Some(Arc::new(shaper)), ..Default::default() };
            let (registry, rng) = (Registry::new(config), SmallRng::seed_from_u64(1));
            Self { registry, now: Instant::now(), rng, stored: Vec::new() }
        }

        fn handle(&mut self, node: u8, request: &ResolverRequest) -> Answer {
            self.registry.handle(self.now, NodeId::from_bytes([node; 32]), request, &mut self.rng)
        }

        fn register(&mut self, node: u8, ip: [u8; 4]) {
            let request = ResolverRequest::Register { mesh: MESH, addresses: vec![(ip, 4000).into()] };
            let Answer::AfterCommit { change: Change::Put(stored), .. } = self.handle(node, &request) else {
                panic!("registered")
            };
            self.stored.push(stored);
        }

        fn resolve(&mut self, node: u8, nodes_max: u32) -> Vec<u8> {
            let answer = self.handle(node, &ResolverRequest::Resolve { mesh: MESH, nodes_max });
            let Answer::Reply(ResolverReply::Resolved(nodes)) = answer else { panic!("{answer:?}") };
            nodes.iter().map(|node| node.node().as_bytes()[0]).collect()
        }
    }

    #[test]
    fn line_shape_arranges_unexpired_members_in_registration_order() {
        let mut line = Shaped::new(LineShape);
        for node in [3, 1, 4, 2] {
            line.register(node, [192, 0, 2, node]);
        }
        let check = |line: &mut Shaped| {
            assert_eq!(
                [3, 1, 4, 2].map(|node| line.resolve(node, 16)),
                [vec![1], vec![3, 4], vec![1, 2], vec![4]]
            );
            assert_eq!(line.resolve(9, 16), [2], "a newcomer is told of the end");
        };
        check(&mut line);
        // Simulate a restart from a store that loads in a different order.
        line.registry =
            Registry::new(RegistryConfig { shaper: Some(Arc::new(LineShape)), ..Default::default() });
        line.stored.sort_by_key(|stored| stored.node);
        for stored in line.stored.clone() {
            assert!(line.registry.restore(line.now, stored));
        }
        check(&mut line);
        line.now += Duration::from_mins(6);
        for node in [3, 4, 2] {
            let registration =
                line.stored.iter().find(|s| s.node.as_bytes()[0] == node).unwrap().registration;
            let _ = line.handle(node, &ResolverRequest::Refresh { mesh: MESH, registration });
        }
        line.now += Duration::from_mins(6);
        assert_eq!([3, 4, 2].map(|node| line.resolve(node, 16)), [vec![4], vec![3, 2], vec![4]]);
    }

    #[test]
    fn near_first_shape_prefers_local_peers_but_includes_remote_ones() {
        let mut sites = Shaped::new(NearFirstShape);
        for node in 0..60 {
            sites.register(node, [10, node % 3, 0, node]);
        }
        let mut far = 0;
        for node in 0..60 {
            let peers = sites.resolve(node, 16);
            assert_eq!(peers.len(), PEERS_MAX);
            assert!(peers[..PEERS_MAX - 2].iter().all(|other| other % 3 == node % 3), "{node}: {peers:?}");
            far += peers[PEERS_MAX - 2..].iter().filter(|other| **other % 3 != node % 3).count();
        }
        assert!(far > 60, "{far} of 120 are of another site");
        assert_eq!(sites.resolve(200, 5).len(), 5, "a newcomer is told of anybody");
    }

    #[test]
    fn nearness_of_two_addresses_is_the_length_of_their_common_prefix() {
        let check = |a: &str, b: &str, bits| {
            assert_eq!(common_prefix_len(a.parse().unwrap(), b.parse().unwrap()), bits);
        };
        check("192.0.2.1", "192.0.2.129", 24);
        check("::ffff:192.0.2.1", "192.0.2.1", 32);
        check("2001:db8:1::7", "2001:db8:1::8", 32);
        check("2001:db8:1::7", "2001:db8:8001::7", 16);
        check("2001:db8::7", "192.0.2.1", 0);
    }
}
