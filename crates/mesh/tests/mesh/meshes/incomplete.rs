//! Tests of how a node reports possible message loss when it cannot tell exactly which messages are missing.

use std::time::Duration;

use peerchannel_mesh::{Config, Event, History, IncompleteReason, Input, Node, PastItem};
use peerchannel_wire::{ControlFrame, Cursor, Epoch, Sequence, StreamId, StreamRange};

use crate::world::{World, channel, node_id};

const SECOND: Duration = Duration::from_secs(1);

fn reports(world: &World, index: usize) -> Vec<IncompleteReason> {
    let reason = |event: &Event| match event {
        Event::Incomplete { reason, .. } | Event::HistoryIncomplete { reason, .. } => Some(*reason),
        _ => None,
    };
    world.members[index].events.iter().filter_map(reason).collect()
}

fn mesh(count: usize, config: &Config) -> World {
    let mut world = World::full(count, config);
    world.run_for(3 * SECOND);
    world
}

#[test]
fn exceeding_stream_limit_is_reported_on_that_channel() {
    let mut config = Config::default();
    (config.channels_per_origin_max, config.streams_max) = (1, 16);
    let mut world = mesh(1, &config);
    world.add(&Config::default(), vec![0]);
    world.start(1);
    for name in ["1", "2", "3", "4", "5", "6", "7", "8", "refused"] {
        world.with(1, |node, now| _ = node.publish(now, &channel(name), "x".into()).unwrap());
        world.run_for(SECOND);
    }
    let report =
        Event::Incomplete { channel: Some(channel("refused")), reason: IncompleteReason::StreamLimit };
    assert!(world.saw(0, |event| *event == report));
}

#[test]
fn empty_history_is_reported_as_incomplete_only_if_a_neighbor_did_not_answer() {
    for history in [History::Last(5), History::Since(100 * SECOND), History::Latest] {
        for silent in 0..=2 {
            let mut world = mesh(3, &Config::default());
            (1..=silent).for_each(|index| world.stop(index));
            world.with(0, |node, now| _ = node.history(now, &channel("c"), history.clone(), 1 << 20));
            world.run_until(40 * SECOND, "history", |w| !w.members[0].histories.is_empty());
            assert_eq!(
                reports(&world, 0),
                vec![IncompleteReason::HistoryUnanswered; silent.min(1)],
                "{history:?}"
            );
        }
    }
}

#[test]
fn loss_is_reported_if_the_only_source_of_messages_crashes() {
    let mut world = mesh(3, &Config::default());
    let stream = StreamId { origin: node_id(1), epoch: Epoch::new(1).unwrap(), channel: channel("c") };
    let announce = |last| {
        ControlFrame::Announce(vec![
            StreamRange::new(stream.clone(), Sequence::ZERO.next(), Sequence::new(last).unwrap()).unwrap(),
        ])
    };
    world.publish(1, "x");
    world.run_for(SECOND);
    world.input(0, Input::Control { link: world.link(0, 1), frame: announce(2) });
    world.kill(1, SECOND);
    world.run_for(5 * SECOND);
    // An announcement of an earlier position changes nothing.
    world.input(0, Input::Control { link: world.link(0, 2), frame: announce(1) });
    world.run_for(100 * SECOND);
    assert_eq!(reports(&world, 0), [IncompleteReason::SourceLost]);
}

#[test]
fn resumed_node_gets_the_messages_of_a_publisher_that_left_over_an_hour_ago() {
    for during in [false, true] {
        let mut world = mesh(3, &Config::default());
        world.publish(2, "before");
        world.run_for(20 * SECOND);
        world.with(0, Node::suspend);
        world.run_for(SECOND);
        if during {
            world.publish(2, "during");
        }
        world.with(2, Node::leave);
        world.run_for(4000 * SECOND);
        world.with(0, Node::resume);
        world.run_for(40 * SECOND);
        assert_eq!(world.members[0].delivered.len(), 1 + usize::from(during));
        assert_eq!([reports(&world, 0), reports(&world, 1)], [[], []]);
    }
}

#[test]
fn resumed_node_reports_a_long_absence_only_if_streams_that_it_missed_are_forgotten() {
    for during in [false, true] {
        let mut config = Config::default();
        (config.channels_per_origin_max, config.streams_max) = (8, 16);
        let mut world = mesh(2, &config);
        if during {
            world.with(0, Node::suspend);
        }
        // Each publisher's streams become dormant, and evict those of an earlier one.
        for index in 2..8 {
            world.add(&config, vec![1]);
            world.start(index);
            world.run_for(3 * SECOND);
            for name in ["1", "2", "3", "4", "5", "6", "7"] {
                world.with(index, |node, now| _ = node.publish(now, &channel(name), "x".into()).unwrap());
            }
            world.run_for(SECOND);
            world.with(index, Node::leave);
            world.run_for(4000 * SECOND);
        }
        if !during {
            world.with(0, Node::suspend);
            world.run_for(100 * SECOND);
        }
        world.with(0, Node::resume);
        world.run_for(40 * SECOND);
        assert_eq!(reports(&world, 0).contains(&IncompleteReason::LongAbsence), during);
        assert_eq!(reports(&world, 1), []);
    }
}

fn small_retention() -> Config {
    let mut config = Config::default();
    config.max_message = 4096;
    config.within(1 << 17)
}

/// Starts one more node that requests `history`, and returns its index.
fn join_with(world: &mut World, history: History) -> usize {
    let index = world.members.len();
    world.add(&Config::default(), vec![0]);
    world.start(index);
    world.with(index, |node, now| _ = node.history(now, &channel("c"), history, 1 << 20));
    world.run_until(40 * SECOND, "history", |w| !w.members[index].histories.is_empty());
    index
}

#[test]
fn eviction_of_latest_values_is_reported_as_incomplete_history() {
    for (keys, expected) in [(2, 0), (250, 1)] {
        let mut world = mesh(2, &small_retention());
        for key in 0..keys {
            world.with(1, |node, now| {
                _ = node.publish_keyed(now, &channel("c"), key.to_string().into(), "x".into()).unwrap();
            });
            world.run_for(SECOND);
        }
        let late = join_with(&mut world, History::Latest);
        assert_eq!(reports(&world, late), vec![IncompleteReason::HistoryTruncated; expected]);
    }
}

#[test]
fn history_from_a_cursor_reports_a_gap_if_a_whole_stream_was_evicted() {
    let mut world = mesh(2, &small_retention());
    world.publish(1, "evicted");
    for _ in 0..50 {
        world.run_for(SECOND);
        world.with(1, |node, now| _ = node.publish(now, &channel("other"), vec![0; 2000].into()).unwrap());
    }
    world.with(1, Node::leave);
    world.run_for(600 * SECOND);
    let cursor =
        Cursor { channel: channel("c"), since_ms: world.members[0].clock_ms, positions: Default::default() };
    let late = join_with(&mut world, History::From(cursor));
    assert!(matches!(world.members[late].histories[&0].items[..], [PastItem::Gap { .. }]));
}

#[test]
fn node_does_not_trust_an_empty_history_from_a_transient_member() {
    for custodian_found in [false, true] {
        let mut world = mesh(1, &Config::default());
        world.add(&Config::default(), vec![0]);
        world.start(1);
        world.publish(1, "old");
        world.with(1, Node::leave);
        world.run_for(600 * SECOND);
        for index in [2, 3] {
            world.add(&Config::default(), vec![2]);
            world.start(index);
        }
        world.with(2, |node, now| node.set_role(now, peerchannel_mesh::Role::Transient));
        world.with(3, |node, now| _ = node.history(now, &channel("c"), History::Last(5), 1 << 20));
        world.run_for(3 * SECOND);
        world.members[3].bootstrap.extend(custodian_found.then_some(0));
        world.with(3, Node::refresh);
        world.run_for(10 * SECOND);
        let outcome = (world.members[3].histories[&0].items.len(), reports(&world, 3));
        assert_eq!(
            outcome,
            if custodian_found { (1, vec![]) } else { (0, vec![IncompleteReason::HistoryUnanswered]) }
        );
    }
}
