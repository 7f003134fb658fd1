//! Tests of members that suspend and then resume, leave or crash.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Config, DirectError, Event, Input};
use peerchannel_wire::{MemberName, MemberStatus};

use crate::grown::{failures, grown, statuses};
use crate::world::{World, node_id};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn suspended_member_catches_up_on_resume() {
    let mut world = grown(12, &Config::default());
    world.publish(3, "before");
    world.run_for(SECOND);
    world.with(5, peerchannel_mesh::Node::suspend);
    world.run_for(2 * SECOND);
    assert_eq!(world.neighbors(5), 0);
    let quiet = world.members[5].events.len();
    assert!(world.try_publish(5, "while away"));
    world.publish(3, "meanwhile");
    world.run_for(1200 * SECOND);
    assert_eq!(world.members[5].events.len(), quiet, "it does nothing");
    for index in (0..12).filter(|i| *i != 5) {
        assert_eq!(statuses(&world, index)[5], (MemberStatus::Alive, true));
        assert_eq!(world.node(index).stats().members, 11);
    }
    assert!((0..12).all(|i| world.node(i).size_estimate() == 11), "who takes a break does not take part");
    assert_eq!(failures(&world, |_| true), 0);
    world.with(5, peerchannel_mesh::Node::resume);
    world.run_until(5 * SECOND, "back", |w| {
        (0..12).all(|i| statuses(w, i)[5] == (MemberStatus::Alive, false)) && w.neighbors(5) > 0
    });
    world.run_for(10 * SECOND);
    assert_eq!(world.texts(5), ["before", "meanwhile"]);
    assert!(world.texts(1).contains(&"while away".to_owned()));
    assert_eq!(world.gaps(), 0);
}

#[test]
fn resume_delivers_messages_of_departed_members() {
    let mut world = grown(12, &Config::default());
    world.with(5, peerchannel_mesh::Node::suspend);
    world.run_for(2 * SECOND);
    world.publish(7, "farewell");
    world.run_for(SECOND);
    world.with(7, peerchannel_mesh::Node::leave);
    world.run_for(1200 * SECOND);
    world.with(5, peerchannel_mesh::Node::resume);
    world.run_until(15 * SECOND, "told", |w| w.texts(5) == ["farewell"]);
}

#[test]
fn member_that_leaves_while_suspended_is_reported_as_having_left() {
    let mut world = grown(5, &Config::default());
    world.with(2, peerchannel_mesh::Node::suspend);
    world.run_for(60 * SECOND);
    world.with(2, peerchannel_mesh::Node::leave);
    world.run_until(2 * SECOND, "left", |w| w.saw(2, |e| matches!(e, Event::Left)));
    world.run_for(SECOND);
    for index in [0, 1, 3, 4] {
        assert_eq!(statuses(&world, index)[2].0, MemberStatus::Left, "node {index}");
    }
}

#[test]
fn suspended_node_leaves_without_waiting_for_the_leave_timeout() {
    let mut config = Config::default();
    config.leave_timeout = 20 * SECOND;
    let mut world = grown(5, &config);
    world.with(2, peerchannel_mesh::Node::suspend);
    world.run_for(60 * SECOND);
    world.with(2, peerchannel_mesh::Node::leave);
    world.run_until(SECOND, "left", |w| w.saw(2, |e| matches!(e, Event::Left)));
    world.run_for(SECOND);
    for index in [0, 1, 3, 4] {
        assert_eq!(statuses(&world, index)[2].0, MemberStatus::Left, "node {index}");
    }
}

#[test]
fn leave_right_after_suspend_completes_promptly() {
    for millis in [0, 20, 2000] {
        let mut world = grown(5, &Config::default());
        world.with(2, |node, now| node.set_name(now, MemberName::new("away").unwrap()));
        world.with(2, peerchannel_mesh::Node::suspend);
        world.run_for(SECOND * millis / 1000);
        world.with(2, peerchannel_mesh::Node::leave);
        world.run_until(SECOND, "left", |w| w.saw(2, |e| matches!(e, Event::Left)));
        world.run_for(SECOND);
        for index in [0, 1, 3, 4] {
            // The node has left and is no longer listed as suspended.
            assert_eq!(statuses(&world, index)[2], (MemberStatus::Left, false), "{index} after {millis} ms");
        }
    }
}

#[test]
fn all_members_learn_that_a_node_suspended_again_right_after_resuming() {
    for (rest, back) in [(90, 5), (90, 10), (90, 20), (200, 0), (200, 20), (200, 60), (3000, 10)] {
        for count in [2, 5] {
            let mut world = grown(count, &Config::default());
            // Slow down link establishment.
            world.distance.extend((0..count).flat_map(|n| [((n, 1), SECOND / 30), ((1, n), SECOND / 30)]));
            world.with(1, peerchannel_mesh::Node::suspend);
            world.run_for(Duration::from_millis(rest));
            world.with(1, peerchannel_mesh::Node::resume);
            world.run_for(Duration::from_millis(back));
            world.with(1, peerchannel_mesh::Node::suspend);
            world.run_for(SECOND / 2);
            assert_eq!(world.neighbors(1), 0, "{rest} {back} {count}");
            for index in (0..count).filter(|index| *index != 1) {
                assert!(!world.linked(index, 1));
                let seen = statuses(&world, index)[1];
                assert_eq!(seen, (MemberStatus::Alive, true), "{rest} {back} {count}");
            }
        }
    }
}

#[test]
fn suspended_node_neither_dials_nor_exchanges_direct_messages() {
    let mut world = grown(12, &Config::default());
    let before = world.actions(5);
    world.with(5, peerchannel_mesh::Node::suspend);
    world.run_for(2 * SECOND);
    assert_eq!(world.actions(5), before, "no dial, no question to a resolver");
    let now = world.now;
    let hello = || Bytes::from_static(b"hello");
    assert_eq!(world.node(1).send_direct(now, node_id(5), hello()), Err(DirectError::MemberSuspended));
    assert_eq!(world.node(5).send_direct(now, node_id(1), hello()), Err(DirectError::Suspended));
    world.with(5, peerchannel_mesh::Node::refresh);
    world.input(5, Input::NetworkChanged);
    world.input(5, Input::Resumed { paused: 60 * SECOND });
    let (frames, asleep) = (world.actions(5), world.now);
    world.run_for(3600 * SECOND);
    assert_eq!(world.actions(5), frames, "dials and questions to resolvers since {asleep:?}");
}

#[test]
fn pending_direct_message_fails_if_target_suspends() {
    let mut config = Config::default();
    (config.neighbors_low, config.neighbors_target, config.neighbors_high) = (1, 2, 3);
    config.full_mesh_members_max = 1;
    let mut world = grown(12, &config);
    let other = (1..12).find(|other| !world.linked(0, *other)).unwrap();
    // The dial is slow, so the news of the suspension arrives first.
    world.distance.extend([((0, other), 4 * SECOND), ((other, 0), 4 * SECOND)]);
    let now = world.now;
    world.with(other, peerchannel_mesh::Node::suspend);
    let sent = world.node(0).send_direct(now, node_id(other), Bytes::from_static(b"x")).unwrap();
    world.input(0, Input::Timeout);
    world.run_for(SECOND);
    let result = Err(DirectError::MemberSuspended);
    assert!(world.saw(0, |e| *e == Event::DirectDone { token: sent, result }));
}

#[test]
fn resume_after_short_suspend_reconnects_promptly() {
    for (count, pause) in [(2, 1), (2, 30), (12, 1), (30, 3)] {
        let mut world = grown(count, &Config::default());
        world.with(1, peerchannel_mesh::Node::suspend);
        world.run_for(SECOND * pause);
        assert_eq!(world.neighbors(1), 0);
        world.with(1, peerchannel_mesh::Node::resume);
        let what = format!("back among {count} after {pause} s");
        world.run_until(SECOND, &what, |w| {
            w.neighbors(1) > 0 && (0..count).all(|i| statuses(w, i)[1] == (MemberStatus::Alive, false))
        });
    }
}

#[test]
fn member_that_crashed_while_suspended_expires() {
    let mut world = grown(5, &Config::default());
    world.with(2, peerchannel_mesh::Node::suspend);
    world.run_for(60 * SECOND);
    world.members[2].node = None;
    world.run_for(23 * 3600 * SECOND);
    assert_eq!(statuses(&world, 0)[2], (MemberStatus::Alive, true));
    // A later join does not extend the lifetime of the record.
    world.add(&Config::default(), vec![0]);
    world.start(5);
    world.run_for(2 * 3600 * SECOND);
    for index in [0, 1, 3, 4, 5] {
        let known = world.node(index).member(node_id(2));
        assert!(known.is_none_or(|member| member.status == MemberStatus::Failed), "node {index}");
    }
    world.start(2);
    world.run_until(5 * SECOND, "back", |w| {
        [0, 1, 3, 4, 5].iter().all(|i| statuses(w, *i)[2] == (MemberStatus::Alive, false))
    });
}

/// Resolvers keep returning the address of a suspended member. Dialing that member would be useless, because
/// it closes each link immediately.
#[test]
fn suspended_member_is_not_dialed() {
    let mut world = grown(5, &Config::default());
    let minute = |world: &mut World| {
        let (before, mut woken) = (world.actions(2), 0);
        for _ in 0..6000 {
            let due = world.node(2).poll_timeout();
            world.run_for(SECOND / 100);
            woken += usize::from(due.is_some_and(|at| at <= world.now));
        }
        (world.actions(2) - before, woken)
    };
    let (usual, wakes) = minute(&mut world);
    world.with(1, peerchannel_mesh::Node::suspend);
    world.run_for(5 * SECOND);
    let (meanwhile, woken) = minute(&mut world);
    assert!(meanwhile <= usual, "{meanwhile} actions in a minute, usually {usual}");
    assert!(woken <= wakes * 2, "woke {woken} times in a minute, usually {wakes}");
}
