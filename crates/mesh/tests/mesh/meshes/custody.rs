//! Tests of message custody: which nodes commit a message, and how a leaving custodian hands its messages to
//! another member.

use std::time::Duration;

use peerchannel_mesh::{Config, Event, History, Node, Role};
use peerchannel_wire::{Features, Sequence};

use crate::world::{World, channel};

const SECOND: Duration = Duration::from_secs(1);

fn committed(world: &World, index: usize) -> bool {
    world.saw(index, |event| matches!(event, Event::Committed { .. }))
}

fn handoff_failed(world: &World, index: usize) -> bool {
    assert!(world.saw(index, |event| *event == Event::Left));
    world.saw(index, |event| matches!(event, Event::HandoffFailed(_)))
}

fn set_role(world: &mut World, nodes: std::ops::Range<usize>, role: Role) {
    nodes.for_each(|index| world.with(index, |node, now| node.set_role(now, role)));
}

fn leave(world: &mut World, nodes: &[usize]) {
    nodes.iter().for_each(|index| world.with(*index, Node::leave));
    world.run_for(3 * SECOND);
}

#[test]
#[ignore = "slow"]
fn short_lived_publishers_wait_for_a_custodian() {
    for (count, role) in [(2, Role::Transient), (2, Role::Auto), (20, Role::Transient)] {
        let mut world = World::full(count, &Config::default());
        set_role(&mut world, 0..count, role);
        (0..count).for_each(|index| world.publish(index, "x"));
        world.run_for(20 * SECOND);
        assert!((0..count).all(|index| world.neighbors(index) > 0 && !committed(&world, index)));
        world.members.iter_mut().for_each(|member| member.bootstrap.push(count));
        world.add(&Config::default(), Vec::new());
        world.start(count);
        world.run_until(15 * SECOND, "committed", |w| (0..count).all(|index| committed(w, index)));
        assert_eq!(world.texts(count).len(), count, "uncommitted messages are not history");
    }
}

#[test]
fn commit_propagates_through_non_custodians() {
    let legacy = |index| if index == 3 { !Features::CUSTODY } else { Features::SUPPORTED };
    for features in [|_| Features::SUPPORTED, legacy] {
        let mut world = World::line(4, false);
        world.features = features;
        set_role(&mut world, 0..3, Role::Transient);
        world.run_for(5 * SECOND);
        world.publish(0, "x");
        world.run_until(SECOND, "committed", |w| committed(w, 0));
        assert_eq!(world.texts(3), ["x"]);
    }
}

#[test]
fn node_becomes_a_custodian_if_it_publishes_nothing_or_has_run_for_a_minute() {
    for (publishers, within) in [(1, SECOND), (2, 61 * SECOND)] {
        let mut world = World::full(2, &Config::default());
        set_role(&mut world, 0..2, Role::Auto);
        (0..publishers).for_each(|index| world.publish(index, "x"));
        world.run_until(within, "committed", |w| committed(w, 0));
    }
}

#[test]
fn custodian_that_leaves_hands_its_messages_to_a_member_that_joined_later() {
    for pause in [SECOND, 300 * SECOND] {
        let mut world = World::full(3, &Config::default());
        world.run_for(3 * SECOND);
        world.with(0, Node::suspend);
        world.run_for(SECOND);
        world.publish(1, "x");
        leave(&mut world, &[1]);
        world.run_for(pause);
        world.add(&Config::default(), vec![2]);
        world.start(3);
        // Handed-off messages must not look new to a subscriber that began with the latest values.
        world.with(3, |node, now| _ = node.history(now, &channel("c"), History::Latest, 1 << 20));
        world.run_for(3 * SECOND);
        leave(&mut world, &[2]);
        assert!(!handoff_failed(&world, 2));
        world.members[0].bootstrap = vec![3];
        world.with(0, Node::resume);
        world.run_for(10 * SECOND);
        assert_eq!((world.texts(0), world.texts(3), world.gaps()), (vec!["x".to_owned()], vec![], 0));
    }
}

#[test]
fn handoff_between_leaving_custodians_fails() {
    let mut world = World::full(3, &Config::default());
    world.run_for(3 * SECOND);
    world.publish(0, "x");
    leave(&mut world, &[0]);
    leave(&mut world, &[1, 2]);
    assert_eq!([0, 1, 2].map(|index| handoff_failed(&world, index)), [false, true, true]);
}

/// Publishes at node 0, starts counting the members that have the message, and runs `meanwhile`. Returns the
/// number of members reached and the total number of members.
fn reached(world: &mut World, meanwhile: impl FnOnce(&mut World)) -> Option<(usize, usize)> {
    world.publish(0, "x");
    world.with(0, |node, now| {
        _ = node.count_members_with(now, &channel("c"), Sequence::ZERO.next(), 3 * SECOND);
    });
    world.run_for(SECOND);
    meanwhile(world);
    world.run_for(3 * SECOND);
    world.members[0].events.iter().find_map(|event| match event {
        Event::Reached { members, of, .. } => Some((*members, *of)),
        _ => None,
    })
}

#[test]
fn uncommitted_message_counts_as_reaching_no_member() {
    let mut world = World::full(2, &Config::default());
    set_role(&mut world, 0..2, Role::Transient);
    world.run_for(3 * SECOND);
    assert_eq!(reached(&mut world, |_| ()), Some((0, 1)));
}

#[test]
fn count_of_reached_members_excludes_departed_member() {
    let mut world = World::full(4, &Config::default());
    world.run_for(3 * SECOND);
    world.stop(3);
    assert_eq!(reached(&mut world, |world| leave(world, &[1])), Some((1, 2)));
}

#[test]
fn new_custodian_gets_messages_of_live_publisher() {
    for (count, bytes) in [(1, 1), (300, 10_000), (2, 500_000)] {
        let mut world = World::full(3, &Config::default());
        set_role(&mut world, 0..1, Role::Transient);
        world.run_for(3 * SECOND);
        world.with(2, Node::suspend);
        for _ in 0..count {
            world.run_for(SECOND / 10);
            world.publish(0, &"x".repeat(bytes));
        }
        world.run_for(3 * SECOND);
        world.add(&Config::default(), vec![1]);
        world.start(3);
        world.run_for(3 * SECOND);
        leave(&mut world, &[1]);
        assert!(!handoff_failed(&world, 1), "{count}");
        leave(&mut world, &[0]);
        world.members[2].bootstrap = vec![3];
        world.with(2, Node::resume);
        world.run_for(10 * SECOND);
        assert_eq!((world.texts(2).len(), world.texts(3).len()), (count, 0));
    }
}

#[test]
fn non_custodian_commits_only_channels_in_its_custody() {
    for kept in ["c", "other"] {
        let mut world = World::full(2, &Config::default());
        set_role(&mut world, 1..2, Role::Transient);
        world.node(1).add_custody_channel(channel(kept));
        world.publish(0, "x");
        world.run_for(3 * SECOND);
        assert_eq!(committed(&world, 0), kept == "c");
    }
}

#[test]
fn known_custodian_is_dialed_after_forwarder_leaves() {
    let mut world = World::new(22, &Config::default());
    world.cut.extend((2..22).flat_map(|index| [(0, index), (index, 0)]));
    for index in 0..22 {
        world.members[index].epoch = index as u64;
        world.members[index].bootstrap = (0..index).collect();
        world.start(index);
    }
    set_role(&mut world, 1..22, Role::Transient);
    world.run_for(120 * SECOND);
    leave(&mut world, &[1]);
    world.cut.retain(|(from, _)| *from == 0);
    world.publish(2, "x");
    world.run_until(10 * SECOND, "committed", |w| committed(w, 2));
}
