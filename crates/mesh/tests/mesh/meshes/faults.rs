//! Tests of how a mesh recovers from partitions, simultaneous disconnects and stalled neighbors.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{
    Config, Event, FilterView, Input, LinkId, LinkLoss, LinkOpened, MemberLoss, NeighborLoss, Origination,
    Verdict,
};
use peerchannel_wire::{
    Connect, ControlFrame, Disconnect, DisconnectReason, Epoch, LinkKind, LinkNumber, LinkPurpose,
    MemberFacts, MemberName, MeshId,
};

use crate::world::{World, address, channel, node_id, sign};

const SECOND: Duration = Duration::from_secs(1);

fn linked(world: &World) -> bool {
    let count = world.members.len();
    (0..count).all(|a| (0..count).all(|b| a == b || world.linked(a, b)))
}

fn full(count: usize) -> World {
    let mut world = World::full(count, &Config::default());
    world.run_until(5 * SECOND, "linked", linked);
    world.run_for(3 * SECOND);
    world
}

fn count(world: &World, index: usize, what: impl Fn(&Event) -> bool) -> usize {
    world.members[index].events.iter().filter(|event| what(event)).count()
}

fn disconnect(link: LinkId, reason: DisconnectReason) -> Input {
    let frame = ControlFrame::Disconnect(Disconnect { reason, referrals: Vec::new() });
    Input::Control { link, frame }
}

#[test]
fn delivery_resumes_after_long_partition() {
    let mut world = full(2);
    world.publish(0, "before");
    world.run_for(200 * SECOND);
    world.cut.extend([(0, 1), (1, 0)]);
    world.break_link(0, 1);
    world.run_for(400 * SECOND);
    assert!(world.saw(1, |e| matches!(e, Event::MemberDown { loss: MemberLoss::Failed, .. })));
    world.publish(0, "meanwhile");
    world.cut.clear();
    world.run_until(60 * SECOND, "healed", linked);
    world.publish(0, "after");
    world.run_for(5 * SECOND);
    assert_eq!(world.texts(1), ["before", "meanwhile", "after"]);
    assert_eq!(world.gaps(), 0);
}

#[test]
fn partly_filtered_batch_is_not_forwarded_in_a_loop() {
    // 0 - 1 - {2, 3, 4}, which are fully connected. The filter of node 1 blocks one message of a batch.
    let mut world = World::new(5, &Config::default());
    for other in 2..5 {
        world.cut.extend([(0, other), (other, 0)]);
    }
    for index in 0..5 {
        world.members[index].bootstrap = (0..5).filter(|other| *other != index).collect();
        world.start(index);
    }
    world.run_until(5 * SECOND, "linked", |w| {
        w.linked(0, 1) && (2..5).all(|a| (1..5).all(|b| a == b || w.linked(a, b)))
    });
    world.run_for(3 * SECOND);
    world.with(1, |node, _| {
        node.set_filter(Some(Box::new(|message: &FilterView<'_>| {
            let bars = message.origination == Origination::Remote && message.payload == "5";
            if bars { Verdict::Local } else { Verdict::LocalAndRemote }
        })));
    });
    world.with(0, |node, now| {
        for n in 0..10 {
            node.publish(now, &channel("c"), Bytes::from(n.to_string())).unwrap();
        }
    });
    let before = world.frames();
    world.run_for(2 * SECOND);
    let frames = world.frames() - before;
    assert!(frames < 300, "{frames} frames for ten messages");
    world.run_for(30 * SECOND);
    let others: Vec<String> = (0..10).filter(|n| *n != 5).map(|n| n.to_string()).collect();
    for index in 2..5 {
        assert_eq!(world.texts(index), others);
    }
    assert_eq!(world.gaps(), 3);
}

#[test]
fn node_reports_the_disconnect_reason_even_if_the_peer_closes_the_link_at_once() {
    let mut world = full(2);
    let link = world.link_to(1, 0).unwrap();
    world.blackhole(0, 1);
    world.input(1, disconnect(link, DisconnectReason::LeavingMesh));
    world.input(1, Input::LinkClosed { link, loss: LinkLoss::ClosedByPeer(String::new()) });
    let left = |e: &Event| matches!(e, Event::MemberDown { loss: MemberLoss::Left, .. });
    assert_eq!(count(&world, 1, left), 1);
    let expected = NeighborLoss::Disconnected(DisconnectReason::LeavingMesh);
    assert_eq!(count(&world, 1, |e| matches!(e, Event::NeighborDown { loss, .. } if *loss == expected)), 1);
}

#[test]
fn simultaneous_disconnects_emit_one_offline_event() {
    let mut world = full(3);
    let links = [world.link_to(0, 1).unwrap(), world.link_to(0, 2).unwrap()];
    world.blackhole(0, 1);
    world.blackhole(0, 2);
    for link in links {
        world.input(0, disconnect(link, DisconnectReason::LeavingMesh));
    }
    world.run_for(3 * SECOND);
    assert_eq!(count(&world, 0, |e| matches!(e, Event::NeighborDown { .. })), 2);
    assert_eq!(count(&world, 0, |e| matches!(e, Event::Offline)), 1);
}

#[test]
fn node_emits_neighbor_down_once_if_both_ends_disconnect_at_the_same_time() {
    let mut world = full(2);
    let link = world.link_to(1, 0).unwrap();
    world.blackhole(0, 1);
    world.input(1, disconnect(link, DisconnectReason::LeavingMesh));
    world.with(1, |node, now| node.leave(now));
    world.run_for(5 * SECOND);
    assert_eq!(count(&world, 1, |e| matches!(e, Event::NeighborDown { .. })), 1);
    assert_eq!(count(&world, 1, |e| matches!(e, Event::Left)), 1);
}

/// Injects another link from node 0 into node 1, bypassing the simulated network.
fn inject_link(world: &mut World, link: LinkId, epoch: u64) {
    world.input(
        1,
        Input::LinkOpened(LinkOpened {
            link,
            peer: node_id(0),
            dial: None,
            address: address(0),
            number: LinkNumber(999),
            rtt: Duration::from_millis(1),
            features: peerchannel_wire::Features::SUPPORTED,
        }),
    );
    let epoch = Epoch::new(epoch).unwrap();
    let known = MemberFacts::new(node_id(0), epoch, 0, MemberName::new("n0").unwrap());
    let unsigned = MemberFacts { addresses: vec![address(0)], ..known }.unsigned();
    let signature = sign(node_id(0), &unsigned.transcript(&MeshId::from_bytes([9; 32])));
    let member = unsigned.sign(signature);
    let connect = Connect {
        epoch,
        purpose: LinkPurpose::Neighbor,
        joining: false,
        urgent: true,
        kind: LinkKind::Near,
        coordinate: None,
        healing: false,
        lacking: false,
        member,
    };
    world.input(1, Input::Control { link, frame: ControlFrame::Connect(connect) });
}

#[test]
fn replacing_a_draining_link_emits_no_events() {
    let mut world = full(2);
    let old = world.link_to(1, 0).unwrap();
    world.blackhole(0, 1);
    world.input(1, disconnect(old, DisconnectReason::DuplicateNeighbor));
    inject_link(&mut world, LinkId(9999), 1);
    world.run_for(3 * SECOND);
    assert_eq!(world.neighbors(1), 1);
    assert_eq!(count(&world, 1, |e| matches!(e, Event::NeighborUp { .. })), 1);
    assert_eq!(count(&world, 1, |e| matches!(e, Event::Online)), 1);
    assert_eq!(count(&world, 1, |e| matches!(e, Event::NeighborDown { .. } | Event::Offline)), 0);
}

#[test]
fn member_that_leaves_and_rejoins_at_once_is_not_reported_as_down() {
    let mut world = full(2);
    let old = world.link_to(1, 0).unwrap();
    world.blackhole(0, 1);
    world.input(1, disconnect(old, DisconnectReason::LeavingMesh));
    inject_link(&mut world, LinkId(9999), 2);
    world.run_for(3 * SECOND);
    assert_eq!(count(&world, 1, |e| matches!(e, Event::MemberUp { .. })), 2);
    assert_eq!(count(&world, 1, |e| matches!(e, Event::MemberDown { .. })), 0);
}

#[test]
fn stalled_neighbor_blocks_publishing_only_briefly() {
    let mut world = full(3);
    world.run_for(60 * SECOND);
    world.queue_level(0, 1, true);
    assert!(!world.try_publish(0, "first"), "it may still read");
    world.run_for(12 * SECOND);
    assert!(world.saw(0, |e| matches!(e, Event::PublishReady)));
    for n in 0..20 {
        assert!(world.try_publish(0, &n.to_string()), "message {n}");
        world.run_for(3 * SECOND);
    }
}

#[test]
fn publisher_that_was_idle_still_waits_the_full_timeout_for_an_ack() {
    let mut world = full(3);
    world.publish(0, "first");
    world.run_for(3600 * SECOND);
    world.blackhole(0, 1);
    world.publish(0, "second");
    // Fill the retention, so that publishing blocks on the neighbor.
    let large = "x".repeat(1 << 20);
    for _ in 0..20 {
        while world.try_publish(0, &large) {}
        world.run_for(SECOND / 20);
    }
    world.members[0].events.clear();
    world.run_for(7 * SECOND);
    assert!(!world.saw(0, |e| matches!(e, Event::PublishReady)), "given up too soon");
    world.run_for(4 * SECOND);
    assert!(world.saw(0, |e| matches!(e, Event::PublishReady)));
}

#[test]
fn peer_that_closes_links_is_dialed_with_backoff() {
    let mut world = full(2);
    world.with(1, |node, now| node.leave(now));
    world.run_for(SECOND);
    let before = world.frames();
    world.run_for(60 * SECOND);
    let frames = world.frames() - before;
    assert!(frames < 120, "{frames} frames in a minute");
}

#[test]
fn concurrent_joiners_treat_old_messages_as_history() {
    for delay in 0..8 {
        let mut world = full(2);
        for n in 0..5 {
            world.publish(0, &n.to_string());
        }
        world.run_for(10 * SECOND);
        let config = Config::default();
        for index in 2..4 {
            world.add(&config, vec![5 - index, 0, 1]);
        }
        world.start(2);
        world.run_for(Duration::from_millis(4 * delay));
        world.start(3);
        world.run_for(5 * SECOND);
        world.publish(0, "later");
        world.run_for(5 * SECOND);
        for index in 2..4 {
            assert_eq!(world.texts(index), ["later"], "node {index}, {delay}");
        }
        assert_eq!(world.gaps(), 0);
    }
}

#[test]
fn short_lived_publisher_reaches_lone_member() {
    let mut world = World::new(2, &Config::default());
    world.start(0);
    world.run_for(100 * SECOND);
    world.members[1].bootstrap = vec![0];
    world.start(1);
    world.run_until(SECOND, "linked", linked);
    world.publish(1, "hello");
    world.with(1, |node, now| node.leave(now));
    world.run_until(SECOND, "left", |w| w.saw(1, |e| matches!(e, Event::Left)));
    assert!(world.saw(1, |e| matches!(e, Event::Committed { .. })));
    assert_eq!(world.texts(0), ["hello"]);
}
