//! Tests of large messages, which nodes split into chunks and forward before they are complete. Large
//! messages have the same guarantees as other messages.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Config, Event, GapReason, History, PastItem, Published, Verdict};
use peerchannel_wire::Features;

use crate::world::{World, channel};

const MIB: usize = 1 << 20;

/// Returns a configuration for messages of up to `largest` bytes.
fn config(largest: usize) -> Config {
    let mut config = Config::default();
    config.max_message = largest;
    config.retention_bytes = config.retention_bytes.max(4 * largest);
    config.hold_back_bytes = config.hold_back_bytes.max(largest);
    config.publish_window_bytes = config.publish_window_bytes.max(largest);
    config.held_alone_bytes = config.held_alone_bytes.max(largest);
    config
}

fn body(size: usize, seed: usize) -> Bytes {
    (0..size).map(|at| (at.wrapping_mul(31) >> 3) as u8 ^ seed as u8).collect::<Vec<u8>>().into()
}

fn publish(world: &mut World, index: usize, name: &str, payload: &Bytes) -> Published {
    let mut published = None;
    world.with(index, |node, now| {
        published = Some(node.publish(now, &channel(name), payload.clone()).expect("room for it"));
    });
    published.expect("a running node")
}

fn bodies(world: &World, index: usize) -> Vec<Bytes> {
    world.members[index].delivered.iter().map(|delivery| delivery.payload.clone()).collect()
}

/// Returns whether every running member but the first has delivered exactly `wanted`.
fn all_have(world: &World, wanted: &[Bytes]) -> bool {
    (1..world.members.len())
        .filter(|index| world.members[*index].node.is_some())
        .all(|index| bodies(world, index) == wanted)
}

#[test]
fn large_and_small_messages_stay_in_order() {
    let (seconds, messages) = (
        Duration::from_secs(20),
        [body(10, 0), body(33_000, 1), body(20, 2), body(700_000, 3), body(MIB, 4), body(30, 5)],
    );
    let mut full = World::full(6, &config(MIB));
    let mut line = World::line(6, false);
    let mut ring = World::line(6, true);
    for world in [&mut full, &mut line, &mut ring] {
        world.run_for(Duration::from_secs(5));
        for message in &messages {
            publish(world, 0, "c", message);
        }
        world.run_until(seconds, "everybody has everything", |world| all_have(world, &messages));
        world.run_for(Duration::from_secs(5));
        assert!(all_have(world, &messages), "and nobody twice");
        assert_eq!(world.gaps(), 0);
        let last = messages.len() as u64;
        let committed =
            |event: &Event| matches!(event, Event::Committed { through, .. } if through.get() == last);
        assert!(world.saw(0, committed));
        let stats = world.node(3).stats();
        assert_eq!((stats.violations, stats.overloads), (0, 0));
    }
}

#[test]
fn chunks_are_forwarded_before_message_is_complete() {
    let mut world = World::line(3, false);
    world.run_for(Duration::from_secs(5));
    publish(&mut world, 0, "c", &body(10, 0));
    world.run_for(Duration::from_secs(5));
    // The message takes one second on each of the two links.
    world.throttle(1, MIB as u64);
    world.throttle(2, MIB as u64);
    let began = world.now;
    publish(&mut world, 0, "c", &body(MIB, 1));
    world.run_until(Duration::from_secs(5), "the last has it", |world| bodies(world, 2).len() == 2);
    let took = world.now.since(began);
    assert!(took < Duration::from_millis(1200), "{took:?}: one after the other");
}

#[test]
fn large_message_completes_after_forwarder_crash() {
    let mut world = World::full(6, &config(20 * MIB));
    world.run_for(Duration::from_secs(5));
    let message = body(20 * MIB, 1);
    for index in 1..6 {
        world.throttle(index, 10 * MIB as u64);
    }
    publish(&mut world, 0, "c", &message);
    world.run_for(Duration::from_secs(1));
    world.kill(2, Duration::from_secs(6));
    world.run_until(Duration::from_secs(20), "the others have it", |world| {
        all_have(world, std::slice::from_ref(&message))
    });
    assert_eq!(world.gaps(), 0);
}

#[test]
#[ignore = "slow"]
fn large_message_reaches_all_members_if_its_origin_crashes_after_one_has_it() {
    let mut world = World::full(6, &config(4 * MIB));
    world.run_for(Duration::from_secs(5));
    let message = body(4 * MIB, 1);
    for index in 2..6 {
        world.throttle(index, MIB as u64);
    }
    publish(&mut world, 0, "c", &message);
    world.run_until(Duration::from_secs(5), "one has it", |world| bodies(world, 1).len() == 1);
    assert!((2..6).all(|index| bodies(&world, index).is_empty()), "and only that one");
    world.kill(0, Duration::from_secs(6));
    world.run_until(Duration::from_secs(30), "all have it", |world| {
        all_have(world, std::slice::from_ref(&message))
    });
    assert_eq!(world.gaps(), 0);
}

#[test]
fn large_message_that_no_member_fully_received_is_reported_as_a_gap() {
    let mut config = config(4 * MIB);
    config.repair_limit = Duration::from_secs(10);
    let mut world = World::full(4, &config);
    world.run_for(Duration::from_secs(5));
    for index in 1..4 {
        world.throttle(index, MIB as u64);
    }
    publish(&mut world, 0, "c", &body(4 * MIB, 1));
    world.run_for(Duration::from_secs(1));
    world.kill(0, Duration::from_secs(6));
    let gap = |event: &Event| matches!(event, Event::Gap { first, last, .. } if first.get() == 1 && last.get() == 1);
    world.run_until(Duration::from_secs(60), "all are told", |world| {
        (1..4).all(|index| world.saw(index, gap))
    });
    assert_eq!(world.gaps(), 3);
}

#[test]
fn large_message_delays_only_its_own_channel() {
    let mut world = World::full(2, &config(4 * MIB));
    world.run_for(Duration::from_secs(5));
    world.throttle(1, 2 * MIB as u64);
    publish(&mut world, 0, "pictures", &body(4 * MIB, 1));
    world.run_for(Duration::from_millis(100));
    publish(&mut world, 0, "pictures", &body(5, 2));
    publish(&mut world, 0, "movies", &body(200_000, 3));
    world.run_until(Duration::from_secs(5), "all came", |world| bodies(world, 1).len() == 3);
    assert_eq!(bodies(&world, 1), [body(200_000, 3), body(4 * MIB, 1), body(5, 2)]);
}

#[test]
fn legacy_neighbor_gets_unchunked_message_or_gap() {
    let mut world = World::new(4, &config(4 * MIB));
    world.features = |index| if index == 2 { !Features::LARGE_MESSAGES } else { Features::SUPPORTED };
    for index in 0..4 {
        world.members[index].bootstrap = (0..4).filter(|other| *other != index).collect();
        world.start(index);
    }
    world.run_for(Duration::from_secs(5));
    let messages = [body(MIB, 1), body(2 * MIB, 2), body(9, 3)];
    for message in &messages {
        publish(&mut world, 0, "c", message);
    }
    world.run_until(Duration::from_secs(20), "all have the last", |world| {
        (1..4).all(|index| bodies(world, index).last() == messages.last())
    });
    assert_eq!(bodies(&world, 2), [body(MIB, 1), body(9, 3)]);
    assert_eq!((bodies(&world, 1).len(), bodies(&world, 3).len()), (3, 3));
    let gap = |event: &Event| {
        matches!(event, Event::Gap { first, last, reason: GapReason::Gone, .. }
        if first.get() == 2 && last.get() == 2)
    };
    assert!(world.saw(2, gap) && world.gaps() == 1);
}

#[test]
fn receiver_reports_a_gap_for_a_message_above_its_size_limit() {
    let mut world = World::new(3, &config(4 * MIB));
    world.members[2].config = config(MIB);
    world.members[2].config.hold_back_bytes = 2 * MIB;
    for index in 0..3 {
        world.members[index].bootstrap = (0..3).filter(|other| *other != index).collect();
        world.start(index);
    }
    world.run_for(Duration::from_secs(5));
    for message in [body(9, 1), body(4 * MIB, 2), body(2 * MIB, 3)] {
        publish(&mut world, 0, "c", &message);
    }
    world.run_until(Duration::from_secs(10), "the others came", |world| {
        (bodies(world, 1).len(), bodies(world, 2).len()) == (3, 2)
    });
    let gap = |event: &Event| matches!(event, Event::Gap { first, reason: GapReason::TooLarge, .. } if first.get() == 2);
    assert!(world.saw(2, gap) && world.gaps() == 1);
}

#[test]
fn message_is_committed_only_by_a_custodian_that_accepts_its_size() {
    let mut world = World::new(3, &config(4 * MIB));
    world.members[1].config = config(MIB);
    world.members[1].config.hold_back_bytes = 2 * MIB;
    for (index, member) in world.members.iter_mut().enumerate().take(3) {
        member.bootstrap = (0..index).collect();
    }
    let has_committed = |world: &World, sequence: u64| {
        world.saw(0, |event| matches!(event, Event::Committed { through, .. } if through.get() >= sequence))
    };
    world.start(0);
    world.start(1);
    world.run_for(Duration::from_secs(5));
    for message in [body(2 * MIB, 1), body(3 * MIB, 2), body(9, 3)] {
        publish(&mut world, 0, "c", &message);
        world.run_for(Duration::from_secs(2));
    }
    assert_eq!(bodies(&world, 1), [body(2 * MIB, 1), body(9, 3)]);
    assert!(has_committed(&world, 1) && !has_committed(&world, 2));

    world.start(2);
    world.run_until(Duration::from_secs(10), "the commit", |world| has_committed(world, 3));
    assert_eq!(bodies(&world, 2), [body(3 * MIB, 2), body(9, 3)]);
}

#[test]
fn filter_runs_before_large_message_is_forwarded() {
    let mut world = World::line(3, false);
    world.run_for(Duration::from_secs(5));
    let secret = |payload: &Bytes| payload.first() == Some(&7);
    world.with(1, |node, _| {
        node.set_filter(Some(Box::new(move |view: &peerchannel_mesh::FilterView<'_>| {
            if secret(view.payload) { Verdict::Local } else { Verdict::LocalAndRemote }
        })));
    });
    let hidden = Bytes::from(vec![7; 500_000]);
    for message in [&body(400_000, 1), &hidden, &body(5, 2)] {
        publish(&mut world, 0, "c", message);
    }
    world.run_until(Duration::from_secs(40), "the last came", |world| bodies(world, 2).len() == 2);
    assert_eq!(bodies(&world, 1).len(), 3);
    assert!(world.saw(2, |event| matches!(event, Event::Gap { reason: GapReason::Filtered, .. })));
}

#[test]
fn large_messages_are_served_as_history() {
    let mut world = World::new(3, &config(4 * MIB));
    for (index, member) in world.members.iter_mut().enumerate().take(3) {
        member.bootstrap = (0..index).collect();
    }
    world.start(0);
    world.start(1);
    world.run_for(Duration::from_secs(5));
    let messages = [body(500_000, 1), body(3 * MIB, 2), body(5, 3)];
    for message in &messages {
        publish(&mut world, 0, "c", message);
    }
    world.run_for(Duration::from_secs(5));
    world.start(2);
    let mut token = 0;
    world.with(2, |node, now| token = node.history(now, &channel("c"), History::Last(10), 8 << 20));
    world.run_until(Duration::from_secs(20), "history came", |world| !world.members[2].histories.is_empty());
    let past = world.members[2].histories.remove(&token).unwrap();
    let payloads = past.items.iter().map(|item| match item {
        PastItem::Message(delivery) => delivery.payload.clone(),
        gap @ PastItem::Gap { .. } => panic!("{gap:?}"),
    });
    assert!(payloads.eq(messages));
}
