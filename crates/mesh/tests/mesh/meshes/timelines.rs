//! Tests of how a joining node distinguishes messages published before its join (history) from later ones.
//! The result must not depend on wall clocks or on the order in which links open.

use std::time::Duration;

use peerchannel_mesh::{Config, Event, Input, Node};

use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);

/// Links nodes 0 and 1, and has node 0 publish "before" and "after". The other nodes start between the two
/// messages, and have no peers yet.
fn late_link(count: usize, publisher_clock_ms: u64) -> World {
    let mut world = World::new(count, &Config::default());
    world.members[0].clock_ms = publisher_clock_ms;
    world.members[0].bootstrap = vec![1];
    (0..2).for_each(|index| world.start(index));
    world.publish(0, "before");
    world.run_for(3 * SECOND);
    (2..count).for_each(|index| world.start(index));
    world.publish(0, "after");
    world.run_for(SECOND);
    world
}

fn introduce(world: &mut World, node: usize, to: usize) {
    world.members[node].bootstrap = vec![to];
    world.with(node, Node::refresh);
    world.run_for(10 * SECOND);
}

#[test]
fn joiner_gets_exactly_the_messages_since_its_join() {
    for clock_ms in [1, 1_000_000, 100_000_000] {
        for (publisher_leaves, pause) in [(false, SECOND), (true, SECOND), (true, 900 * SECOND)] {
            for own_mesh_first in [false, true] {
                let mut world = late_link(4, clock_ms);
                if publisher_leaves {
                    world.with(0, Node::leave);
                }
                world.run_for(pause);
                if own_mesh_first {
                    introduce(&mut world, 2, 3);
                }
                introduce(&mut world, 2, 1);
                assert_eq!(
                    world.texts(2),
                    ["after"],
                    "{clock_ms} {publisher_leaves} {pause:?} {own_mesh_first}"
                );
                assert_eq!(world.gaps(), 0);
            }
        }
    }
}

#[test]
fn node_learns_of_a_gap_from_a_member_that_joined_later() {
    let mut world = late_link(3, 1);
    world.add(&Config::default(), vec![1]);
    world.start(3);
    world.run_for(3 * SECOND);
    (0..2).for_each(|index| world.kill(index, SECOND));
    world.run_for(30 * SECOND);
    introduce(&mut world, 2, 3);
    assert!(world.saw(
        2,
        |event| matches!(event, Event::Gap { first, last, .. } if (first.get(), last.get()) == (2, 2))
    ));
    assert_eq!(world.gaps(), 1);
}

#[test]
fn message_age_includes_the_time_during_which_the_local_clock_was_stopped() {
    let mut world = late_link(2, 1);
    world.add(&Config::default(), Vec::new());
    world.start(2);
    world.node(2).clock_stood_still(2 * SECOND);
    // A step of the wall clock is reported as a pause too, and must not count.
    world.input(2, Input::Resumed { paused: 3600 * SECOND });
    introduce(&mut world, 2, 1);
    assert_eq!(world.texts(2), ["after"]);
}

#[test]
fn resumed_custodian_serves_messages_only_it_holds() {
    let mut world = World::full(4, &Config::default());
    world.run_for(100 * SECOND);
    world.cut.extend([(0, 2), (2, 0), (0, 3), (3, 0), (1, 2), (2, 1), (1, 3), (3, 1)]);
    [(0, 2), (0, 3), (1, 2), (1, 3)].into_iter().for_each(|(a, b)| world.blackhole(a, b));
    world.publish(0, "x");
    world.with(0, Node::leave);
    world.run_for(SECOND);
    world.with(1, Node::suspend);
    world.run_for(SECOND);
    world.detect_dead_links();
    world.run_for(150 * SECOND);
    world.cut.retain(|(from, _)| *from != 1);
    world.with(1, Node::resume);
    world.run_for(10 * SECOND);
    assert_eq!([world.texts(2), world.texts(3)], [["x"], ["x"]]);
}
