//! Tests of message delivery in a simulated mesh: ordering, exactly-once delivery, repair of lost messages,
//! and gap reports.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{
    Config, DeliveryLane, DirectError, Event, FilterView, GapReason, Input, Origination, PublishError,
    Verdict,
};

use crate::world::{World, channel, node_id};

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);

fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}

fn pair() -> World {
    let mut world = World::full(2, &Config::default());
    world.run_until(5 * SECOND, "linked", |w| w.linked(0, 1) && w.linked(1, 0));
    // Both nodes dialed. Best-effort messages may be lost until the duplicate link is closed.
    world.run_for(SECOND / 2);
    world
}

#[test]
fn messages_arrive_once_in_order_and_are_committed() {
    let mut world = pair();
    for text in numbers(0..500) {
        world.publish(0, &text);
    }
    world.run_for(SECOND);
    assert_eq!(world.texts(1), numbers(0..500));
    assert!(world.saw(0, |e| matches!(e, Event::Committed { through, .. } if through.get() == 500)));
    assert!(world.texts(0).is_empty(), "no echo unless asked for");
}

#[test]
fn joiners_that_link_to_each_other_get_no_old_messages() {
    let mut world = World::full(2, &Config::default());
    world.run_for(5 * SECOND);
    world.publish(0, "before you came");
    world.run_for(SECOND);
    // At first the two joiners discover only each other.
    world.add(&Config::default(), vec![3]);
    world.add(&Config::default(), vec![2]);
    for index in [2, 3] {
        world.start(index);
        world.node(index).resolve_in_parts(true);
    }
    world.run_for(100 * MILLISECOND);
    assert!(world.linked(2, 3));
    world.members[2].bootstrap = vec![0, 1, 3];
    world.members[3].bootstrap = vec![0, 1, 2];
    world.run_for(5 * SECOND);
    assert!(world.linked(2, 0) && world.linked(3, 0));
    world.publish(0, "after");
    world.run_for(SECOND);
    assert_eq!((world.texts(2), world.texts(3)), (vec!["after".to_owned()], vec!["after".to_owned()]));
}

#[test]
fn later_joiners_treat_an_expired_stream_as_history() {
    let mut world = World::full(4, &Config::default());
    world.run_for(5 * SECOND);
    world.publish(3, "before you came");
    world.run_for(SECOND);
    world.with(3, |node, now| node.leave(now));
    // The first joiner learns of the stream, but no longer of its publisher.
    world.run_for(90 * SECOND);
    world.add(&Config::default(), vec![0, 1, 2]);
    world.start(4);
    // The original members expire the stream meanwhile. The second joiner gets its baseline from one of them,
    // and exchanges digests with the first joiner.
    world.run_for(120 * SECOND);
    world.add(&Config::default(), vec![0]);
    world.start(5);
    world.run_for(60 * SECOND);
    assert!(world.linked(5, 4));
    assert_eq!(world.gaps(), 0);
    assert!(world.texts(5).is_empty());
}

/// In a mesh larger than `members_max`, a node does not learn of most departures. The node therefore keeps
/// listing the streams of departed members in its digests, long after other nodes have expired those streams.
#[test]
#[ignore = "slow"]
fn joiner_skips_expired_stream_even_if_member_tables_are_sampled() {
    for (gone, length) in (4..9).flat_map(|gone| [(gone, 1), (gone, 9000)]) {
        let mut sampled = Config::default();
        (sampled.members_max, sampled.max_message, sampled.retention_bytes) = (6, 10_000, 65_536);
        (sampled.publish_window_bytes, sampled.held_alone_bytes) = (32_768, 32_768);
        let mut world = World::new(0, &sampled);
        for index in 0..9 {
            let config = if index == 0 { Config::default() } else { sampled.clone() };
            world.add(&config, (0..9).filter(|other| *other != index).collect());
            world.start(index);
        }
        world.run_for(5 * SECOND);
        for _ in 0..20 {
            world.publish(gone, &"x".repeat(length));
            world.run_for(SECOND / 100);
        }
        world.run_for(SECOND);
        world.with(gone, |node, now| node.leave(now));
        // Node 0 knows that the publisher left, and expires the stream.
        world.run_for(900 * SECOND);
        world.add(&sampled, vec![0]);
        world.start(9);
        world.run_for(120 * SECOND);
        assert!(world.neighbors(9) > 5);
        assert_eq!(world.gaps(), 0, "{gone} {length}");
        assert!(world.texts(9).is_empty(), "{gone} {length}: {}", world.texts(9).len());
    }
}

#[test]
fn messages_published_offline_reach_the_first_neighbor() {
    let mut world = World::new(3, &Config::default());
    world.start(0);
    world.run_for(3 * SECOND);
    for text in numbers(0..5) {
        world.publish(0, &text);
    }
    world.run_for(SECOND);
    world.members[1].bootstrap = vec![0];
    world.start(1);
    world.run_for(2 * SECOND);
    assert_eq!(world.texts(1), numbers(0..5));
    // A later joiner gets only new messages. The earlier ones are history.
    world.members[2].bootstrap = vec![1];
    world.start(2);
    world.run_for(3 * SECOND);
    world.publish(0, "later");
    world.run_for(SECOND);
    assert_eq!(world.texts(2), ["later"]);
    assert_eq!(world.gaps(), 0);
}

#[test]
fn offline_publish_above_limit_returns_an_error() {
    let mut config = Config::default();
    config.max_message = 1000;
    config.held_alone_bytes = 2000;
    let mut world = World::new(1, &config);
    world.start(0);
    let now = world.now;
    let publish = |world: &mut World| world.node(0).publish(now, &channel("c"), Bytes::from(vec![0; 900]));
    assert!(publish(&mut world).is_ok() && publish(&mut world).is_ok());
    assert_eq!(publish(&mut world).unwrap_err(), PublishError::HeldFull { held: 1800, limit: 2000 });
    let too_large = world.node(0).publish(now, &channel("c"), Bytes::from(vec![0; 1001])).unwrap_err();
    assert_eq!(too_large, PublishError::TooLarge { size: 1001, limit: 1000 });
}

#[test]
fn line_and_ring_deliver_all_messages_to_all() {
    for ring in [false, true] {
        let mut world = World::line(6, ring);
        world.run_until(20 * SECOND, "built", |w| {
            (0..5).all(|i| w.linked(i, i + 1)) && (!ring || w.linked(5, 0))
        });
        world.run_for(2 * SECOND);
        for text in numbers(0..50) {
            world.publish(0, &text);
            world.publish(3, &format!("three {text}"));
        }
        world.run_for(2 * SECOND);
        for index in 0..6 {
            let zero: Vec<String> = world.texts(index).into_iter().filter(|t| !t.contains("three")).collect();
            let three = world.texts(index).len() - zero.len();
            assert_eq!(zero, if index == 0 { vec![] } else { numbers(0..50) }, "ring {ring} node {index}");
            assert_eq!(three, if index == 3 { 0 } else { 50 });
        }
        let hops =
            world.members[if ring { 3 } else { 5 }].delivered.iter().find(|d| d.stream.origin == node_id(0));
        assert_eq!(hops.unwrap().hops, if ring { 3 } else { 5 });
        assert_eq!(world.gaps(), 0);
    }
}

#[test]
fn messages_lost_on_dead_link_arrive_once_in_order() {
    let mut world = World::line(4, true);
    world.run_until(20 * SECOND, "a ring", |w| (0..3).all(|i| w.linked(i, i + 1)) && w.linked(3, 0));
    world.run_for(2 * SECOND);
    for text in numbers(0..200) {
        world.publish(1, &text);
    }
    world.run_for(SECOND);
    // The links to nodes 2 and 0 fail silently, and 200 messages are lost in transit.
    world.blackhole(1, 2);
    world.blackhole(1, 0);
    for text in numbers(200..400) {
        world.publish(1, &text);
    }
    world.run_for(3 * SECOND);
    assert_eq!(world.texts(2).len(), 200);
    world.break_link(1, 2);
    world.break_link(1, 0);
    // `blackhole` marked the wires dead, so their ends must be notified explicitly.
    world.detect_dead_links();
    world.run_for(20 * SECOND);
    for index in [0, 2, 3] {
        assert_eq!(world.texts(index), numbers(0..400), "node {index}");
    }
    assert_eq!(world.gaps(), 0);
}

#[test]
fn digest_triggers_repair_of_lost_last_messages() {
    let mut world = World::line(3, false);
    world.run_until(10 * SECOND, "a line", |w| w.linked(0, 1) && w.linked(1, 2));
    world.run_for(2 * SECOND);
    world.blackhole(1, 2);
    for text in numbers(0..20) {
        world.publish(0, &text);
    }
    world.run_for(SECOND);
    assert!(world.saw(0, |e| matches!(e, Event::Committed { through, .. } if through.get() == 20)));
    world.detect_dead_links();
    world.run_until(20 * SECOND, "linked again", |w| w.linked(1, 2));
    world.run_until(3 * SECOND, "repaired", |w| w.texts(2) == numbers(0..20));
}

#[test]
fn neighbor_pulls_the_messages_that_were_not_pushed_while_its_queue_was_full() {
    let mut world = World::line(3, false);
    world.run_until(10 * SECOND, "a line", |w| w.linked(0, 1) && w.linked(1, 2));
    world.run_for(2 * SECOND);
    world.queue_level(1, 2, true);
    for text in numbers(0..100) {
        world.publish(0, &text);
    }
    world.run_for(SECOND / 2);
    assert!(world.texts(2).is_empty(), "not pushed to a full queue");
    assert_eq!(world.texts(1), numbers(0..100), "which holds up nobody else");
    world.queue_level(1, 2, false);
    world.run_for(2 * SECOND);
    assert_eq!(world.texts(2), numbers(0..100));
    let stats = world.node(2).stats();
    assert!(stats.repairs == 100 && stats.gaps == 0, "{stats:?}");
}

#[test]
fn retention_that_many_one_shot_publishers_have_filled_still_holds_a_publish_window() {
    let mut config = Config::default();
    config.max_message = 10_000;
    config.retention_bytes = 512 << 10;
    config.publish_window_bytes = 64 << 10;
    config.held_alone_bytes = 64 << 10;
    let mut world = World::full(2, &config);
    let text = "x".repeat(8000);
    for index in 2..82 {
        world.add(&config, vec![0]);
        world.start(index);
        world.run_for(SECOND);
        world.publish(index, &text);
        world.with(index, |node, now| node.leave(now));
    }
    world.run_for(10 * SECOND);
    world.blackhole(0, 1);
    for _ in 0..6 {
        world.publish(0, &text);
    }
    world.run_for(SECOND);
    world.detect_dead_links();
    world.run_for(60 * SECOND);
    assert_eq!((world.texts(1).len(), world.gaps()), (86, 0));
}

#[test]
fn lagging_member_reports_a_gap_for_exactly_the_evicted_messages() {
    let mut config = Config::default();
    (config.neighbors_low, config.neighbors_target, config.neighbors_high) = (1, 2, 2);
    config.full_mesh_members_max = 1;
    config.max_message = 10_000;
    config.retention_bytes = 65_536;
    config.publish_window_bytes = 32_768;
    config.held_alone_bytes = 32_768;
    let mut world = World::line(3, false);
    for index in 0..3 {
        world.members[index].config = config.clone();
        world.start(index);
    }
    world.run_until(20 * SECOND, "a line", |w| w.linked(0, 1) && w.linked(1, 2));
    world.run_for(2 * SECOND);
    world.publish(0, "first");
    world.run_for(SECOND);
    world.queue_level(1, 2, true);
    // Publish twice the retention limit, which completes once the last member is treated as a straggler.
    let began = world.now;
    for _ in 0..20 {
        while !world.try_publish(0, &"x".repeat(8000)) {
            world.run_for(SECOND / 5);
            assert!(world.now.since(began) < 20 * SECOND, "it holds up the origin for ever");
        }
        world.run_for(SECOND / 5);
    }
    assert!(world.now.since(began) > 10 * SECOND, "the origin did not wait for it");
    world.queue_level(1, 2, false);
    world.run_for(10 * SECOND);
    world.publish(0, "last");
    world.run_for(2 * SECOND);
    let gaps: Vec<(u64, u64)> = world.members[2]
        .events
        .iter()
        .filter_map(|e| match e {
            Event::Gap { first, last, reason: GapReason::Gone, .. } => Some((first.get(), last.get())),
            _ => None,
        })
        .collect();
    assert_eq!(gaps.len(), 1, "{gaps:?}");
    let missing = gaps[0].1 - gaps[0].0 + 1;
    assert_eq!(gaps[0].0, 2);
    assert_eq!(world.texts(2).len() as u64 + missing, 22);
    assert_eq!(world.texts(2).last().unwrap(), "last");
    assert_eq!(world.node(2).stats().gaps, missing);
}

#[test]
fn downstream_member_reports_gaps_for_messages_that_a_forwarder_filtered_out() {
    let mut world = World::line(3, false);
    world.run_until(10 * SECOND, "a line", |w| w.linked(0, 1) && w.linked(1, 2));
    world.run_for(2 * SECOND);
    world.node(1).set_filter(Some(Box::new(|m: &FilterView<'_>| {
        assert_eq!(m.origination, Origination::Remote);
        if m.payload.starts_with(b"bad") { Verdict::Local } else { Verdict::LocalAndRemote }
    })));
    for text in ["one", "bad two", "three", "bad four", "five"] {
        world.publish(0, text);
    }
    world.run_for(15 * SECOND);
    assert_eq!(world.texts(1), ["one", "bad two", "three", "bad four", "five"]);
    assert_eq!(world.texts(2), ["one", "three", "five"]);
    let gaps: Vec<(u64, GapReason)> = world.members[2]
        .events
        .iter()
        .filter_map(|e| {
            if let Event::Gap { first, reason, .. } = e { Some((first.get(), *reason)) } else { None }
        })
        .collect();
    assert_eq!(gaps, [(2, GapReason::Filtered), (4, GapReason::Filtered)]);
}

#[test]
fn member_without_a_link_to_a_badly_signing_publisher_reports_a_gap() {
    let mut world = World::full(3, &Config::default());
    world.run_for(15 * SECOND);
    world.publish(0, "signed");
    world.run_for(SECOND);
    world.blackhole(0, 2);
    world.forge();
    world.publish(0, "badly signed");
    world.run_for(40 * SECOND);
    assert_eq!(world.texts(1), ["signed", "badly signed"]);
    assert_eq!(world.texts(2), ["signed"]);
    assert!(
        world.saw(2, |e| matches!(e, Event::Gap { first, last, .. } if (first.get(), last.get()) == (2, 2)))
    );
    assert!(world.saw(1, |e| matches!(e, Event::Misbehaved { node, .. } if *node == node_id(0))));
    assert!(!world.saw(2, |e| matches!(e, Event::Misbehaved { node, .. } if *node == node_id(1))));
    assert!(world.linked(1, 2));
}

#[test]
fn node_disconnects_a_neighbor_that_sends_a_forged_batch() {
    let mut world = pair();
    world.run_for(SECOND);
    world.forge();
    world.publish(0, "forged");
    world.run_for(SECOND / 10);
    assert!(world.texts(1).is_empty());
    let stats = world.node(1).stats();
    assert!(stats.bad_signatures == 1 && stats.violations == 1, "{stats:?}");
    let accused = |e: &Event| matches!(e, Event::Misbehaved { node, .. } if *node == node_id(0));
    assert!(world.saw(1, accused));
    assert!(world.saw(1, |e| matches!(e, Event::NeighborDown { .. })));
}

#[test]
fn hop_limit_bounds_the_delivery_radius() {
    let mut world = World::line(6, false);
    world.run_until(20 * SECOND, "a line", |w| (0..5).all(|i| w.linked(i, i + 1)));
    for hops in [0, 1, 3, 64] {
        world.with(0, |node, now| {
            node.publish_local(now, &channel("c"), Bytes::from(format!("h{hops}")), hops).unwrap();
        });
    }
    world.run_for(SECOND);
    for index in 1..6 {
        let expected: Vec<String> =
            [1, 3, 64].iter().filter(|h| index <= **h).map(|h| format!("h{h}")).collect();
        assert_eq!(world.texts(index), expected, "node {index}");
    }
    let at_two = world.members[2].delivered.iter().find(|d| d.payload == "h3").unwrap();
    assert_eq!((at_two.hops, at_two.lane), (2, DeliveryLane::Local { hops_left: 1 }));
    let error = world
        .node(0)
        .publish_local(peerchannel_mesh::Time::ZERO, &channel("c"), Bytes::new(), 65)
        .unwrap_err();
    assert_eq!(error, PublishError::TooManyHops { hops: 65, limit: 64 });
}

#[test]
fn leave_waits_for_message_being_signed() {
    let mut world = pair();
    world.run_for(SECOND);
    world.with(0, |node, now| {
        node.publish_local(now, &channel("c"), Bytes::from_static(b"last words"), 1).unwrap();
        node.leave(now);
    });
    world.run_for(SECOND);
    assert_eq!(world.texts(1), ["last words"]);
    assert!(
        world.saw(1, |e| matches!(e, Event::MemberDown { loss: peerchannel_mesh::MemberLoss::Left, .. }))
    );
}

#[test]
fn volatile_values_of_a_key_are_delivered_in_the_order_of_publication() {
    let mut world = pair();
    world.with(0, |node, now| {
        for n in 0..3 {
            let payload = Bytes::from(format!("v{n}"));
            node.publish_volatile(now, &channel("c"), Bytes::from_static(b"k"), payload, SECOND).unwrap();
        }
        let big = node.publish_volatile(now, &channel("c"), Bytes::new(), Bytes::from(vec![0; 2000]), SECOND);
        assert!(matches!(big, Err(PublishError::TooLarge { size: 2000, .. })));
    });
    world.run_for(SECOND);
    assert_eq!(world.texts(1), ["v0", "v1", "v2"]);
    assert!(world.members[1].delivered.iter().all(|d| d.lane == DeliveryLane::Volatile && d.key == "k"));
}

#[test]
fn direct_message_reaches_only_its_target() {
    // Node 1 in the middle; the outer two may have one neighbor each.
    let mut config = Config::default();
    (config.neighbors_low, config.neighbors_target, config.neighbors_high) = (1, 1, 1);
    config.full_mesh_members_max = 1;
    let mut world = World::new(3, &config);
    world.members[1].config.neighbors_high = 2;
    for (index, bootstrap) in [(1, vec![]), (0, vec![1]), (2, vec![1])] {
        world.members[index].bootstrap = bootstrap;
        world.start(index);
        world.run_for(SECOND);
    }
    assert!(world.linked(0, 1) && world.linked(1, 2));
    world.with(0, |node, now| {
        node.send_direct(now, node_id(1), Bytes::from_static(b"near")).unwrap();
        node.send_direct(now, node_id(2), Bytes::from_static(b"far")).unwrap();
        let nobody = node.send_direct(now, node_id(9), Bytes::new());
        assert_eq!(nobody, Err(DirectError::UnknownMember));
    });
    world.run_for(SECOND);
    let got = |world: &World, index: usize| -> Vec<Bytes> {
        world.members[index]
            .events
            .iter()
            .filter_map(|e| if let Event::Direct { payload, .. } = e { Some(payload.clone()) } else { None })
            .collect()
    };
    assert_eq!((got(&world, 1), got(&world, 2)), (vec![Bytes::from("near")], vec![Bytes::from("far")]));
    let done = |e: &Event| matches!(e, Event::DirectDone { result: Ok(()), .. });
    assert_eq!(world.members[0].events.iter().filter(|e| done(e)).count(), 2);
    world.run_for(60 * SECOND);
    assert_eq!(world.neighbors(0), 1, "the link for the direct message was not a neighbor's");
}

/// Returns a line of four, whose end nodes are not neighbors.
fn ends_of_a_line() -> World {
    let mut world = World::line(4, false);
    world.run_until(10 * SECOND, "a line", |w| w.linked(0, 1) && w.linked(1, 2) && w.linked(2, 3));
    world.run_for(SECOND);
    world.cut.clear();
    world
}

#[test]
fn direct_message_to_absent_member_fails_immediately() {
    let hello = || Bytes::from_static(b"hello");
    let mut world = ends_of_a_line();
    world.with(3, |node, now| node.leave(now));
    world.run_for(SECOND);
    world.with(0, |node, now| {
        assert_eq!(node.send_direct(now, node_id(3), hello()), Err(DirectError::MemberLeft));
    });
    world.start(3);
    world.run_until(10 * SECOND, "back", |w| w.linked(2, 3));
    world.run_for(SECOND);
    world.with(0, |node, now| _ = node.send_direct(now, node_id(3), hello()).unwrap());
    world.run_for(SECOND);
    assert!(world.saw(3, |e| matches!(e, Event::Direct { .. })));
    world.run_for(40 * SECOND);
    world.kill(3, 8 * SECOND);
    world.run_for(20 * SECOND);
    world.with(0, |node, now| {
        assert_eq!(node.send_direct(now, node_id(3), hello()), Err(DirectError::MemberFailed));
    });
}

#[test]
fn pending_direct_message_fails_if_target_leaves() {
    let mut world = ends_of_a_line();
    // The dial is slow, so the news of the departure arrives first.
    world.distance.extend([((0, 3), 4 * SECOND), ((3, 0), 4 * SECOND)]);
    let now = world.now;
    let sent = world.node(0).send_direct(now, node_id(3), Bytes::from_static(b"x")).unwrap();
    world.input(0, Input::Timeout);
    world.with(3, |node, now| node.leave(now));
    world.run_for(SECOND);
    let result = Err(DirectError::MemberLeft);
    assert!(world.saw(0, |e| *e == Event::DirectDone { token: sent, result }));
}

#[test]
fn restart_causes_no_duplicates_or_reordering() {
    let mut world = World::full(3, &Config::default());
    world.run_until(5 * SECOND, "complete", |w| w.linked(0, 1) && w.linked(1, 2) && w.linked(0, 2));
    for text in numbers(0..50) {
        world.publish(0, &text);
        world.publish(1, &format!("old {text}"));
    }
    world.run_for(SECOND);
    world.kill(1, 8 * SECOND);
    world.start(1);
    world.members[1].delivered.clear();
    world.run_until(5 * SECOND, "back", |w| w.linked(1, 0) && w.linked(1, 2));
    for text in numbers(50..100) {
        world.publish(0, &text);
        world.publish(1, &format!("new {text}"));
    }
    world.run_for(10 * SECOND);
    assert_eq!(world.texts(1), numbers(50..100), "its own old messages are not delivered back");
    let of_one: Vec<String> = world.texts(2).into_iter().filter(|t| t.contains(' ')).collect();
    assert_eq!(of_one.len(), 100);
    assert_eq!(world.gaps(), 0);
}

#[test]
fn node_sends_its_pending_messages_before_it_leaves() {
    let mut world = pair();
    world.run_for(SECOND);
    for text in numbers(0..100) {
        world.publish(0, &text);
    }
    world.with(0, |node, now| node.leave(now));
    let refused = world.node(0).publish(peerchannel_mesh::Time::ZERO, &channel("c"), Bytes::new());
    assert_eq!(refused, Err(PublishError::Leaving));
    world.run_until(2 * SECOND, "left", |w| w.saw(0, |e| matches!(e, Event::Left)));
    world.run_for(SECOND);
    assert_eq!(world.texts(1), numbers(0..100));
}

#[test]
fn leaving_node_reports_its_messages_as_uncommitted_only_if_it_finds_no_neighbor() {
    let mut world = World::full(2, &Config::default());
    world.publish(0, "x");
    world.with(0, |node, now| node.leave(now));
    world.run_until(2 * SECOND, "left", |w| w.saw(0, |e| matches!(e, Event::Left)));
    world.run_for(SECOND);
    assert_eq!(world.texts(1), ["x"], "published and left within a moment of joining");
    assert!(!world.saw(0, |e| matches!(e, Event::Uncommitted { .. })));

    let mut alone = World::full(1, &Config::default());
    for text in ["1", "2"] {
        alone.publish(0, text);
    }
    alone.with(0, |node, now| node.leave(now));
    alone.run_until(2 * SECOND, "left", |w| w.saw(0, |e| matches!(e, Event::Left)));
    let lost = |e: &Event| matches!(e, Event::Uncommitted { first, last, .. } if (first.get(), last.get()) == (1, 2));
    assert!(alone.saw(0, lost));
}

#[test]
fn two_nodes_exchange_few_frames_while_neither_publishes() {
    let mut world = pair();
    world.publish(0, "x");
    world.run_for(120 * SECOND);
    let before = world.frames();
    world.run_for(60 * SECOND);
    let frames = world.frames() - before;
    // About every 30 s, one node sends a digest and a ping in one packet, and the other sends a pong.
    assert!(frames <= 16, "{frames} frames in an idle minute");
}

#[test]
fn idle_neighbors_share_one_digest_schedule() {
    let mut world = World::full(2, &Config::default());
    world.run_until(SECOND, "linked", |w| w.linked(0, 1));
    world.publish(0, "the only one");
    world.run_for(300 * SECOND);
    let before = world.frames();
    world.run_for(600 * SECOND);
    let frames = world.frames() - before;
    // A round is a digest, a ping and a pong. There would be forty rounds if both ends ran their own. The
    // remaining frames compare member tables.
    assert!((60..=100).contains(&frames), "{frames} frames in ten minutes");
    // The backoff does not delay a new message.
    world.publish(1, "another");
    world.run_for(SECOND);
    assert_eq!(world.texts(0), ["another"]);
}

/// In a fully connected mesh, the origin sends each message directly to every member.
#[test]
fn small_mesh_sends_no_duplicate_messages() {
    let mut world = World::full(6, &Config::default());
    world.run_for(20 * SECOND); // messages are forwarded to new neighbors at first
    let copies = |world: &mut World| -> u64 { (0..6).map(|i| world.node(i).stats().duplicates).sum() };
    let before = copies(&mut world);
    for index in 0..6 {
        for text in numbers(0..20) {
            world.publish(index, &text);
        }
    }
    world.run_for(SECOND);
    for index in 0..6 {
        assert_eq!(world.texts(index).len(), 5 * 20);
        assert_eq!(world.node(index).stats().forwarded, 0, "nobody has to pass anything on");
    }
    assert_eq!(copies(&mut world), before);
}

/// With forty members of eight neighbors each, flooding every link would deliver six duplicates per member.
#[test]
fn large_mesh_uses_a_tree_with_few_duplicates() {
    let mut world = World::full(40, &Config::default());
    world.run_for(120 * SECOND);
    let publish = |world: &mut World, count: usize| {
        for text in numbers(0..count) {
            world.publish(7, &text);
            world.run_for(SECOND / 5);
        }
    };
    publish(&mut world, 20); // builds the tree
    let copies = |world: &mut World| -> u64 { (0..40).map(|i| world.node(i).stats().duplicates).sum() };
    let before = copies(&mut world);
    publish(&mut world, 100);
    let surplus = copies(&mut world) - before;
    assert!(surplus <= 100 * 39 / 50, "{surplus} copies too many of {}", 100 * 39);
    assert!((0..40).filter(|i| *i != 7).all(|i| world.texts(i).len() == 120));
    assert_eq!(world.gaps(), 0);
}

/// The joiner knows only its first neighbor, and must not assume that the mesh is fully connected.
#[test]
fn publish_right_after_join_floods_a_large_mesh() {
    let mut world = World::full(40, &Config::default());
    world.run_for(60 * SECOND);
    world.add(&Config::default(), vec![3]);
    world.start(40);
    world.run_until(SECOND, "linked", |w| w.neighbors(40) > 0);
    world.publish(40, "hello");
    world.run_for(SECOND / 10);
    for index in 0..40 {
        assert_eq!(world.texts(index), ["hello"], "member {index}");
    }
}

/// A forwarder may deliver a message sooner than the direct path from the message's origin does. The
/// forwarder still must not replace the origin as the receiver's parent in the broadcast tree.
#[test]
fn origin_stays_tree_parent_despite_slow_link() {
    let mut world = World::new(6, &Config::default());
    for pair in [(0, 5), (5, 0)] {
        world.distance.insert(pair, 150 * MILLISECOND);
    }
    for index in 0..6 {
        world.members[index].bootstrap = (0..6).filter(|other| *other != index).collect();
        world.start(index);
    }
    world.run_for(20 * SECOND);
    for text in numbers(0..40) {
        world.publish(0, &text);
        world.run_for(170 * MILLISECOND);
        assert!(world.texts(5).contains(&text), "{text} is late");
    }
}

/// In a fully connected mesh, announcements reveal a dead link long before the connection times out.
#[test]
fn dead_link_in_small_mesh_delays_messages_briefly() {
    let mut world = World::full(6, &Config::default());
    world.run_for(30 * SECOND);
    world.publish(0, "warm");
    world.run_for(SECOND);
    world.blackhole(0, 5);
    for text in numbers(0..12) {
        world.publish(0, &text);
        world.run_for(400 * MILLISECOND);
        assert!(world.texts(5).contains(&text), "{text} is late");
    }
}

#[test]
fn members_of_a_small_mesh_do_not_announce_what_all_have_acknowledged() {
    let mut world = World::full(6, &Config::default());
    world.run_for(30 * SECOND);
    let before = world.bytes_to[&5];
    for text in numbers(0..100) {
        world.publish(0, &text);
        world.run_for(100 * MILLISECOND);
    }
    // The message with its signature, and a share of the digests.
    let bytes = (world.bytes_to[&5] - before) / 100;
    assert!(bytes < 120, "{bytes} bytes for each message");
}

#[test]
fn last_message_before_a_link_closes_is_repaired_without_waiting_for_a_digest() {
    let mut world = World::full(6, &Config::default());
    world.run_for(30 * SECOND);
    world.blackhole(0, 5);
    world.cut.extend([(0, 5), (5, 0)]);
    world.publish(0, "last");
    world.detect_dead_links();
    world.run_for(400 * MILLISECOND);
    assert_eq!(world.texts(5), ["last"]);
}

#[test]
fn dead_link_delays_a_message_briefly_if_its_publisher_leaves_at_once() {
    let mut world = World::full(6, &Config::default());
    world.run_for(30 * SECOND);
    world.blackhole(0, 5);
    world.publish(0, "last");
    world.with(0, |node, now| node.leave(now));
    world.run_for(400 * MILLISECOND);
    assert_eq!(world.texts(5), ["last"]);
}

#[test]
fn dead_link_delays_a_message_briefly_if_all_acknowledgements_are_late() {
    let mut world = World::full(6, &Config::default());
    world.run_for(30 * SECOND);
    world.blackhole(0, 5);
    (1..5).for_each(|index| world.stop(index));
    world.publish(0, "late");
    world.run_for(SECOND / 4);
    (1..5).for_each(|index| world.cont(index));
    world.run_for(400 * MILLISECOND);
    assert_eq!(world.texts(5), ["late"]);
}

mod full {
    use super::*;

    /// In a large mesh, most members know an origin only from its messages.
    #[test]
    #[ignore = "large"]
    fn publisher_outside_member_table_is_delivered_after_a_day_of_silence() {
        let mut config = Config::default();
        config.members_max = 4;
        let mut world = World::full(12, &config);
        world.run_for(60 * SECOND);
        world.publish(0, "first");
        world.run_for(26 * 3600 * SECOND);
        world.publish(0, "second");
        world.run_for(10 * SECOND);
        for index in 1..12 {
            assert_eq!(world.texts(index), ["first", "second"], "member {index}");
        }
    }

    #[test]
    #[ignore = "large"]
    fn history_is_not_delivered_after_an_idle_day() {
        let mut config = Config::default();
        config.members_max = 4;
        let mut world = World::full(12, &config);
        world.run_for(60 * SECOND);
        world.publish(0, "first");
        world.run_for(60 * SECOND);
        for known in [3, 5, 7] {
            world.add(&config, vec![known]);
            world.start(world.members.len() - 1);
        }
        world.run_for(26 * 3600 * SECOND);
        world.publish(0, "second");
        world.run_for(10 * SECOND);
        for index in 12..15 {
            assert_eq!(world.texts(index), ["second"], "member {index}");
        }
        assert_eq!(world.gaps(), 0);
    }
}
