//! Tests of neighbor selection in meshes of a few dozen nodes. They cover random (far) and low-latency (near)
//! links, link replacement, shuffles, and the limits on the number of neighbors.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_mesh::{Candidate, Config, Input, LinkId, LinkOpened, NeighborView, Stats};
use peerchannel_wire::{
    Connect, ControlFrame, Epoch, Features, LinkKind, LinkNumber, LinkPurpose, MemberFacts, MemberName,
    MeshId,
};

use crate::world::{World, address, node_id, sign};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a mesh at two sites with a round trip of 40 ms: even nodes at one, odd nodes at the other.
fn two_sites(count: usize, config: &Config) -> World {
    let mut world = World::new(count, config);
    for a in 0..count {
        for b in (0..count).filter(|b| a % 2 != b % 2) {
            world.distance.insert((a, b), Duration::from_millis(20));
        }
    }
    join_one_by_one(&mut world, count);
    world
}

fn join_one_by_one(world: &mut World, count: usize) {
    for index in 0..count {
        world.members[index].bootstrap = if index == 0 { vec![] } else { vec![0, index / 2] };
        world.start(index);
        world.run_for(SECOND / 10);
    }
}

fn links(world: &World, index: usize) -> Vec<NeighborView> {
    world.members[index].node.as_ref().map_or_default(|node| node.neighbors().collect())
}

fn total(world: &World, of: impl Fn(&Stats) -> u64) -> u64 {
    world.members.iter().filter_map(|m| m.node.as_ref()).map(|node| of(&node.stats())).sum()
}

fn degrees_are_within(world: &World, config: &Config) {
    let outside: Vec<(usize, usize)> = degrees_outside(world, config);
    assert_eq!(outside, [], "(node, neighbors)");
}

/// Returns the nodes with fewer neighbors than the low limit or more than the high limit.
fn degrees_outside(world: &World, config: &Config) -> Vec<(usize, usize)> {
    let limits = config.neighbors_low..=config.neighbors_high;
    let degrees = (0..world.members.len()).map(|index| (index, world.neighbors(index)));
    degrees.filter(|(_, degree)| !limits.contains(degree)).collect()
}

/// Returns the mean round-trip time of near links, in ms.
fn near_ms(world: &World) -> f64 {
    let near: Vec<f64> = (0..world.members.len())
        .flat_map(|index| links(world, index))
        .filter(|link| !link.far)
        .map(|link| link.rtt.as_secs_f64() * 1000.0)
        .collect();
    near.iter().sum::<f64>() / near.len() as f64
}

#[test]
fn nodes_replace_near_links_with_faster_ones_but_retain_far_links() {
    let config = Config::default();
    let mut world = two_sites(40, &config);
    world.run_for(20 * SECOND);
    let early = near_ms(&world);
    world.run_for(400 * SECOND);
    let late = near_ms(&world);
    degrees_are_within(&world, &config);
    assert!(total(&world, |s| s.swaps) > 0);
    assert!(late < early * 0.8, "{early:.1} ms, then {late:.1} ms");
    for index in 0..40 {
        let outbound_far = links(&world, index).iter().filter(|link| link.far && link.opened_by_us).count();
        assert!(outbound_far >= 1, "node {index} has {outbound_far} far links of its own choice");
    }
    let crossing = (0..40)
        .flat_map(|index| links(&world, index).into_iter().map(move |link| (index, link)))
        .filter(|(index, link)| link.far && usize::from(link.node.as_bytes()[0] - 1) % 2 != index % 2)
        .count();
    assert!(crossing > 20, "{crossing} ends of far links lead to the other place");
}

#[test]
fn settled_mesh_stops_swapping_links() {
    let mut world = two_sites(30, &Config::default());
    world.run_for(600 * SECOND);
    let before = total(&world, |s| s.links_made);
    let (mut seen, mut below) = (BTreeMap::new(), [0; 30]);
    for _ in 0..120 {
        world.run_for(5 * SECOND);
        for (index, below) in below.iter_mut().enumerate() {
            let degree = world.neighbors(index);
            *seen.entry(degree).or_insert(0) += 1;
            *below = if degree < 8 { *below + 5 } else { 0 };
            // One missing link is replaced after a minute, after two more if that dial fails, and after four
            // more if the second fails too (protocol.md section 3.4).
            assert!(*below <= 530, "node {index} has {degree} links, too few for {below} s");
        }
    }
    let made = total(&world, |s| s.links_made) - before;
    // Each node rotates once in 10 minutes, and some rotations cause one more link.
    assert!(made <= 30 * 4, "{made} links made in ten quiet minutes by 30 nodes");
    let sum: usize = seen.iter().map(|(degree, times)| degree * times).sum();
    assert!((30 * 120 * 8..=30 * 120 * 9).contains(&sum), "{seen:?}");
}

#[test]
fn shuffles_end_after_a_few_hops() {
    let mut world = two_sites(40, &Config::default());
    world.run_for(120 * SECOND);
    let (sent, received) = (total(&world, |s| s.shuffles_sent), total(&world, |s| s.shuffles_received));
    assert!(sent >= 40 * 4, "{sent} in two minutes");
    assert!(received > sent * 2 && received <= sent * 4, "{received} of {sent}: relayed, and ended");
}

#[test]
fn legacy_peers_are_sent_no_shuffles_coordinates_or_link_balances() {
    let config = Config::default();
    let mut world = World::new(30, &config);
    // `World` encodes any frame, so the core itself must not send unsupported ones.
    world.features = |index| if index % 2 == 0 { Features::NONE } else { Features::SUPPORTED };
    join_one_by_one(&mut world, 30);
    world.run_for(120 * SECOND);
    assert!(!world.sent_without_feature, "a shuffle, a coordinate or a balance on an old link");
    // Older nodes cannot set `lacking`, so each is accepted above the high limit. Wait for the excess link to
    // be pruned.
    for _ in 0..5 {
        if !degrees_outside(&world, &config).is_empty() {
            world.run_for(SECOND);
        }
    }
    degrees_are_within(&world, &config);
    assert!(total(&world, |s| s.shuffles_received) > 0, "newer nodes use it among themselves");
}

#[test]
fn nodes_in_a_small_mesh_neither_replace_links_nor_send_shuffles() {
    let mut world = World::full(9, &Config::default());
    world.run_for(1500 * SECOND);
    for index in 0..9 {
        assert_eq!(world.neighbors(index), 8);
    }
    let moved = total(&world, |s| s.swaps + s.swaps_failed + s.rotations + s.shuffles_sent + s.pruned);
    assert_eq!(moved, 0);
}

#[test]
fn mass_join_through_one_seed_meets_degree_limits() {
    let config = Config::default();
    let mut world = World::new(60, &config);
    for index in 0..60 {
        world.members[index].bootstrap = if index == 0 { vec![] } else { vec![0] };
        world.start(index);
    }
    world.run_for(40 * SECOND);
    degrees_are_within(&world, &config);
    assert!(total(&world, |s| s.refused_full + s.evicted_for_urgent) > 0, "the one was full");
}

#[test]
fn undialable_node_gets_enough_outbound_links() {
    let config = Config::default();
    let mut world = World::new(40, &config);
    // Every third node cannot be dialed.
    for index in (0..40).filter(|index| index % 3 == 1) {
        for other in 0..40 {
            world.cut.insert((other, index));
        }
    }
    join_one_by_one(&mut world, 40);
    world.run_for(60 * SECOND);
    degrees_are_within(&world, &config);
    let dialable = world.node(0).neighbors_max_now();
    let hidden = world.node(1).neighbors_max_now();
    assert_eq!((dialable, hidden), (config.dialable_high, config.neighbors_high));
}

#[test]
fn above_high_limit_only_peers_short_of_links_are_accepted() {
    let config = Config::default();
    let mut world = World::new(40, &config);
    // One node in four is dialable. These carry the links of all others.
    for index in (0..40).filter(|index| index % 4 != 0) {
        for other in 0..40 {
            world.cut.insert((other, index));
        }
    }
    join_one_by_one(&mut world, 40);
    world.run_for(120 * SECOND);
    let few = (0..40).filter(|index| world.neighbors(*index) < config.neighbors_low).count();
    assert_eq!(few, 0, "who lacks links says so and finds room");
    let before = world.neighbors(0);
    assert!(before >= config.neighbors_high && before + 2 < config.dialable_high, "{before}");
    let refused = world.node(0).stats().refused_full;
    let mut unknown_peer = |number: usize, lacking: bool| {
        let (node, link) = (node_id(100 + number), LinkId(90_000 + number as u64));
        let opened = LinkOpened {
            link,
            peer: node,
            dial: None,
            address: address(100 + number),
            number: LinkNumber(999),
            rtt: Duration::from_millis(1),
            features: Features::SUPPORTED,
        };
        world.input(0, Input::LinkOpened(opened));
        let epoch = Epoch::new(1).unwrap();
        let unsigned = MemberFacts::new(node, epoch, 0, MemberName::default()).unsigned();
        let signature = sign(node, &unsigned.transcript(&MeshId::from_bytes([9; 32])));
        let connect = Connect {
            epoch,
            purpose: LinkPurpose::Neighbor,
            joining: true,
            urgent: false,
            kind: LinkKind::Near,
            coordinate: None,
            healing: false,
            lacking,
            member: unsigned.sign(signature),
        };
        world.input(0, Input::Control { link, frame: ControlFrame::Connect(connect) });
        (world.neighbors(0), world.node(0).stats().refused_full)
    };
    assert_eq!(unknown_peer(1, false), (before, refused + 1));
    assert_eq!(unknown_peer(2, true), (before + 1, refused + 1));
}

#[test]
#[ignore = "slow"]
fn far_links_are_rotated_and_anchors_remembered() {
    let mut world = two_sites(24, &Config::default());
    world.run_for(3600 * SECOND);
    let rotations = total(&world, |s| s.rotations);
    assert!(rotations >= 48, "about one and a half each in half an hour, {rotations} in twice that");
    let anchors = world.node(5).anchors();
    assert_eq!(anchors.len(), 2);
    // A restarted node rejoins through its anchors alone.
    world.kill(5, Duration::ZERO);
    world.members[5].bootstrap = Vec::new();
    world.start(5);
    world.with(5, |node, now| {
        let own = Candidate { node: Some(node_id(5)), addresses: vec![address(5)] };
        node.add_anchors(now, [vec![own], anchors].concat());
    });
    world.run_until(20 * SECOND, "back", |w| w.neighbors(5) > 0);
}

#[test]
fn survivors_regain_neighbors_after_half_of_the_mesh_crashes() {
    let config = Config::default();
    let mut world = two_sites(40, &config);
    world.run_for(60 * SECOND);
    for index in 0..20 {
        world.kill(index, 5 * SECOND);
    }
    world.run_for(20 * SECOND);
    for index in 20..40 {
        let degree = world.neighbors(index);
        assert!(degree >= config.neighbors_low, "node {index}: {degree}");
    }
}

/// Rule 2 of docs/protocol.md section 3.4: below ten members, no node prunes, swaps, rotates, shuffles or
/// distinguishes far from near links. The high limit still applies.
#[test]
fn small_mesh_with_the_peer_channel_preset_does_not_optimize_links() {
    let config = Config::peer_channel();
    for count in 4..=9 {
        let mut world = World::full(count, &config);
        world.run_for(1800 * SECOND);
        for index in 0..count {
            let degree = world.neighbors(index);
            assert!((3..=7).contains(&degree), "node {index} of {count} has {degree} links");
            assert!(world.members[index].node.as_ref().unwrap().neighbors().all(|link| !link.far));
            let stats = world.node(index).stats();
            let moved =
                stats.swaps + stats.swaps_failed + stats.rotations + stats.shuffles_sent + stats.pruned;
            assert_eq!(moved, 0, "node {index} of {count}: {stats:?}");
        }
    }
}

/// The test supplies no network coordinates, so every node starts from the initial one.
#[test]
fn coordinates_converge_from_a_cold_start() {
    let mut world = two_sites(20, &Config::default());
    world.run_for(120 * SECOND);
    let predicted_ms = |a: usize, b: usize| {
        let coordinate = |index| world.coordinates.get(&index).expect("every node reports a coordinate");
        coordinate(a).distance(coordinate(b)).as_millis()
    };
    for index in 0..18 {
        let (same_site, other_site) = (predicted_ms(index, index + 2), predicted_ms(index, index + 1));
        assert!(same_site < 20 && other_site > 30, "node {index}: {same_site} ms and {other_site} ms");
    }
}
