//! Tests of connection floods. Many or repeated inbound links must not displace a node's neighbors, whichever
//! flags their `Connect` frames carry.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Config, Event, Input, LinkId, LinkOpened, NeighborLoss};
use peerchannel_wire::{
    Connect, ControlFrame, DisconnectReason, Epoch, LinkKind, LinkNumber, LinkPurpose, Member, MemberFacts,
    MemberName, MemberStatus, MeshId, NodeId,
};

use crate::world::{World, address, node_id, sign};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a mesh in which node 0 has both inbound and outbound neighbors.
fn settled(count: usize, config: &Config) -> World {
    let mut world = World::new(count, config);
    for index in 0..count {
        world.members[index].bootstrap = if index == 0 { vec![] } else { vec![0, index - 1] };
        world.start(index);
        world.run_for(SECOND / 10);
    }
    world.run_for(60 * SECOND);
    world
}

fn unknown_peer(n: u32) -> NodeId {
    let mut id = [0xee; 32];
    id[..4].copy_from_slice(&n.to_be_bytes());
    NodeId::from_bytes(id)
}

/// Opens a link from an unknown peer to node 0 and sends `Connect`.
fn connect_neighbor(world: &mut World, n: u32, urgent: bool, healing: bool, kind: LinkKind) {
    connect_for(world, LinkPurpose::Neighbor, n, urgent, healing, kind);
}

fn connect_for(
    world: &mut World,
    purpose: LinkPurpose,
    n: u32,
    urgent: bool,
    healing: bool,
    kind: LinkKind,
) -> LinkId {
    let (link, node) = (LinkId(1_000_000 + u64::from(n)), unknown_peer(n));
    world.input(
        0,
        Input::LinkOpened(LinkOpened {
            link,
            peer: node,
            dial: None,
            address: address(500),
            number: LinkNumber(100_000 + n),
            rtt: SECOND / 100,
            features: peerchannel_wire::Features::SUPPORTED,
        }),
    );
    let epoch = Epoch::new(1).expect("small");
    let unsigned = MemberFacts::new(node, epoch, 0, MemberName::default()).unsigned();
    let signature = sign(node, &unsigned.transcript(&MeshId::from_bytes([9; 32])));
    let (coordinate, member) = (None, unsigned.sign(signature));
    // Any peer can set `lacking`.
    let lacking = true;
    let connect =
        Connect { epoch, purpose, joining: false, urgent, kind, coordinate, healing, lacking, member };
    world.input(0, Input::Control { link, frame: ControlFrame::Connect(connect) });
    link
}

#[test]
fn direct_link_carries_only_direct_messages() {
    let mut world = settled(20, &Config::default());
    let misbehaved = |world: &World| {
        world.saw(0, |event| matches!(event, Event::Misbehaved { node, .. } if *node == unknown_peer(1)))
    };
    let link = connect_for(&mut world, LinkPurpose::Direct, 1, false, false, LinkKind::Near);
    let payload = Bytes::from_static(b"hello");
    world.input(0, Input::Control { link, frame: ControlFrame::Direct { nonce: 1, payload } });
    world.input(0, Input::Control { link, frame: ControlFrame::Ping(7) });
    world.run_for(SECOND);
    assert!(!misbehaved(&world));
    assert!(world.saw(0, |event| matches!(event, Event::Direct { .. })));
    let known = world.node(0).members().count();
    let member = Member { status: MemberStatus::Alive, record: world.record(3) };
    world.input(0, Input::Control { link, frame: ControlFrame::Members(vec![member]) });
    let failed = Member { status: MemberStatus::Failed, record: world.record(3) };
    world.input(0, Input::Control { link, frame: ControlFrame::Members(vec![failed]) });
    let probe = ControlFrame::Probe { node: node_id(3), nonce: 9, spread: true };
    world.input(0, Input::Control { link, frame: probe });
    world.run_for(SECOND);
    assert_eq!(world.node(0).stats().direct_ignored, 3, "nothing of it is taken");
    assert!(!misbehaved(&world), "earlier releases send such frames");
    assert_eq!(world.node(0).members().count(), known);
    assert!(!world.saw(0, |event| matches!(event, Event::MemberDown { .. })));
    // A report about the receiver itself is still refuted.
    let itself = Member { status: MemberStatus::Failed, record: world.record(0) };
    world.input(0, Input::Control { link, frame: ControlFrame::Members(vec![itself]) });
    world.run_for(SECOND);
    assert_eq!(world.node(0).stats().refutations, 1);
    assert!(!misbehaved(&world));
    world.input(0, Input::Control { link, frame: ControlFrame::Digest(vec![]) });
    world.run_for(SECOND);
    assert!(misbehaved(&world), "the link is closed, and the application told why");
}

/// A node must not send a failure report to the reported member if their only link is a direct link, which
/// carries only direct messages.
#[test]
fn failure_report_is_not_sent_on_direct_link() {
    let mut config = Config::default();
    (config.neighbors_low, config.neighbors_target, config.neighbors_high) = (1, 2, 3);
    config.full_mesh_members_max = 1;
    let mut world = settled(12, &config);
    let other = (1..12).find(|other| !world.linked(0, *other)).unwrap();
    let now = world.now;
    world.node(0).send_direct(now, node_id(other), Bytes::from_static(b"hello")).unwrap();
    world.input(0, Input::Timeout);
    world.run_for(SECOND);
    assert!(world.saw(0, |event| matches!(event, Event::DirectDone { result: Ok(()), .. })));
    let near = (1..12).find(|near| world.linked(0, *near)).unwrap();
    let (link, record) = (world.link(0, near), world.record(other));
    let report = Member { status: MemberStatus::Failed, record };
    world.input(0, Input::Control { link, frame: ControlFrame::Members(vec![report]) });
    world.run_for(3 * SECOND);
    let stats = world.node(other).stats();
    assert_eq!(stats.direct_ignored, 0);
    assert!(stats.refutations > 0, "it is asked across the mesh");
    for index in 0..12 {
        assert!(!world.saw(index, |event| matches!(event, Event::Misbehaved { .. })), "node {index}");
        assert!(!world.saw(index, |event| matches!(event, Event::MemberDown { .. })), "node {index}");
    }
}

fn honest(world: &mut World) -> usize {
    let known: Vec<NodeId> = world.members.iter().map(|member| member.id).collect();
    world.node(0).neighbors().filter(|neighbor| known.contains(&neighbor.node)).count()
}

/// Any peer can set the `urgent` flag in `Connect`, and can do so repeatedly.
#[test]
fn flood_of_peers_claiming_isolation_evicts_few_neighbors() {
    for config in [Config::default(), Config::peer_channel()] {
        let mut world = settled(20, &config);
        let before = honest(&mut world);
        let most = (world.node(0).neighbors_max_now() / 4).max(1);
        for n in 0..120 {
            connect_neighbor(&mut world, n, true, false, LinkKind::Near);
        }
        assert!(honest(&mut world) + 1 >= before, "one at once, not {before} to {}", honest(&mut world));
        let own = outbound_far(&world);
        for n in 120..400 {
            connect_neighbor(&mut world, n, true, false, LinkKind::Near);
            world.run_for(SECOND / 4);
            let evicted = world.node(0).stats().evicted_for_urgent;
            assert!(evicted <= 1 + u64::from(n) / 8, "{evicted}");
        }
        // The far end may prune a link when it is above its own limit. Node 0 must drop none.
        let not_useful = NeighborLoss::Disconnected(DisconnectReason::NotUsefulNeighbor);
        for far in &own {
            let last_loss = world.members[0].events.iter().rev().find_map(|event| match event {
                Event::NeighborDown { node, loss } if node == far => Some(loss),
                _ => None,
            });
            let pruned_by_peer = last_loss == Some(&not_useful);
            assert!(outbound_far(&world).contains(far) || pruned_by_peer, "a far link ended: {last_loss:?}");
        }
        let (after, pruned) = (honest(&mut world), world.node(0).stats().pruned as usize);
        assert!(after + most + pruned >= before, "{before} to {after}, {most} at most, {pruned} by choice");
    }
}

/// Returns the outbound far neighbors of node 0.
fn outbound_far(world: &World) -> Vec<NodeId> {
    let own = |n: &peerchannel_mesh::NeighborView| n.far && n.opened_by_us;
    world.members[0].node.as_ref().expect("it runs").neighbors().filter(own).map(|n| n.node).collect()
}

/// Breaks the outbound far links of node 0, and blocks its dials until the test clears `world.cut`. Returns
/// the number of broken links.
fn break_outbound_far(world: &mut World) -> usize {
    let own = outbound_far(world);
    for other in 1..world.members.len() {
        world.cut.insert((0, other));
        if own.contains(&node_id(other)) {
            world.break_link(0, other);
        }
    }
    world.run_for(SECOND);
    assert!(outbound_far(world).is_empty());
    own.len()
}

/// The dialing peer decides whether a link is far, so a node cannot trust that an inbound far link is random.
/// Inbound links therefore must not reduce the number of far links that the node dials itself.
#[test]
fn inbound_far_links_leave_outbound_slots_free() {
    let mut world = settled(20, &Config::default());
    break_outbound_far(&mut world);
    for n in 0..120 {
        connect_neighbor(&mut world, n, false, false, LinkKind::Far);
    }
    let max = world.node(0).neighbors_max_now();
    assert_eq!(world.neighbors(0), max - 2);
    world.cut.clear();
    world.run_for(300 * SECOND);
    assert!(outbound_far(&world).len() >= 2);
}

#[test]
fn node_at_its_neighbor_limit_still_dials_to_replace_lost_far_links() {
    let mut world = settled(20, &Config::peer_channel());
    break_outbound_far(&mut world);
    let max = world.node(0).neighbors_max_now();
    for n in 0..120 {
        connect_neighbor(&mut world, n, false, true, LinkKind::Near);
    }
    assert!(world.neighbors(0) >= max);
    world.cut.clear();
    // The peer may prune the link later.
    world.run_until(300 * SECOND, "a far link of its own choice", |w| !outbound_far(w).is_empty());
    assert!(world.neighbors(0) <= max);
}

#[test]
fn links_that_heal_a_partition_may_briefly_exceed_the_neighbor_limit() {
    let mut world = settled(20, &Config::default());
    for n in 0..120 {
        connect_neighbor(&mut world, n, false, false, LinkKind::Near);
    }
    let (before, max) = (world.neighbors(0), world.node(0).neighbors_max_now());
    let all = |world: &mut World| world.node(0).neighbors().map(|n| n.node).collect::<Vec<_>>();
    let there = all(&mut world);
    assert!(before + 2 >= max && max == 32, "{before} of {max}");
    for n in 200..250 {
        connect_neighbor(&mut world, n, false, true, LinkKind::Far);
    }
    assert_eq!(world.neighbors(0), max + 4);
    let now = all(&mut world);
    assert!(there.iter().all(|node| now.contains(node)), "none goes for them");
    let healing_links = |world: &mut World| {
        all(world).iter().filter(|node| (200..250).any(|n| unknown_peer(n) == **node)).count()
    };
    let few = healing_links(&mut world);
    world.run_for(28 * SECOND);
    assert_eq!(healing_links(&mut world), few);
    world.run_for(4 * SECOND);
    assert!(world.neighbors(0) <= max);
}

/// Peers with ever new identities connect with the `healing` flag. The node accepts their links in addition
/// to its limit, so they displace no neighbor.
#[test]
#[ignore = "slow"]
fn flood_of_links_claiming_to_heal_a_partition_evicts_no_neighbor() {
    for (config, kind) in [
        (Config::default(), LinkKind::Far),
        (Config::default(), LinkKind::Near),
        (Config::peer_channel(), LinkKind::Far),
    ] {
        let mut world = settled(20, &config);
        let honest = |world: &World| (1..20).filter(|n| world.linked(0, *n)).count();
        let before = honest(&world);
        for round in 0..58 {
            for n in 0..6 {
                connect_neighbor(&mut world, round * 6 + n, false, true, kind);
            }
            world.run_for(31 * SECOND);
            let now = honest(&world);
            assert!(now >= before.min(config.neighbors_target), "{now} of {before} in round {round}");
        }
    }
}
