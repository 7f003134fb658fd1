//! Tests of crashes that coincide with an outage of all the crashed member's neighbors, such as a pause of
//! their host. No neighbor can then leave the detection to another (docs/protocol.md section 3.10).

use std::time::Duration;

use peerchannel_mesh::{Input, Node};

use crate::grown::{complete, failures, grown};
use crate::stage::forty::no_audits;
use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);

/// The member that crashes.
const DEAD: usize = 2;

/// Time after which the links to a crashed member time out.
const LINK_TIMEOUT: Duration = Duration::from_secs(7);

/// Time within which a crash is reported, counted from the end of the outage.
const REPORTED_WITHIN: Duration = Duration::from_secs(13);

/// Crashes a member of a small and of a large mesh, and runs `outage` on the others at several stages of the
/// detection. Asserts that all report the crash in time, and nothing else.
fn check(outage: impl Fn(&mut World, &[usize])) {
    for count in [5, 20] {
        for after in [SECOND, LINK_TIMEOUT - SECOND / 2, LINK_TIMEOUT + SECOND / 5] {
            let mut world = grown(count, &no_audits());
            let others: Vec<usize> = (0..count).filter(|index| *index != DEAD).collect();
            world.kill(DEAD, LINK_TIMEOUT);
            world.run_for(after);
            outage(&mut world, &others);
            let what = format!("reported by all of {count}, with an outage after {after:?}");
            world.run_until(REPORTED_WITHIN, &what, complete);
            world.run_for(20 * SECOND);
            assert_eq!(failures(&world, |index| index == DEAD), count - 1, "{what}");
            assert_eq!(failures(&world, |index| index != DEAD), 0, "{what}");
        }
    }
}

fn change_network(world: &mut World, nodes: &[usize]) {
    for node in nodes {
        world.input(*node, Input::NetworkChanged);
    }
}

/// Stops the processes of `nodes` for the duration `paused`. A long pause times out their links.
fn pause(world: &mut World, nodes: &[usize], paused: Duration) {
    for node in nodes {
        world.stop(*node);
    }
    let silent = paused.min(LINK_TIMEOUT);
    world.run_for(silent);
    if paused > LINK_TIMEOUT {
        for node in nodes {
            world.time_out_links(*node);
        }
    }
    world.run_for(paused - silent);
    for node in nodes {
        world.cont(*node);
        world.input(*node, Input::Resumed { paused });
    }
}

#[test]
fn crash_is_reported_if_the_network_of_all_members_changes() {
    check(change_network);
}

/// A driver reports at most one change in 5 s.
#[test]
fn crash_is_reported_while_the_network_of_all_members_keeps_changing() {
    check(|world, nodes| {
        for _ in 0..3 {
            change_network(world, nodes);
            world.run_for(5 * SECOND);
        }
        assert!(complete(world));
    });
}

#[test]
fn crash_is_reported_if_all_members_pause_briefly() {
    check(|world, nodes| pause(world, nodes, 3 * SECOND));
}

#[test]
fn crash_is_reported_if_all_members_pause_briefly_and_save_power() {
    check(|world, nodes| {
        for node in nodes {
            world.node(*node).confirm_links_after_every_pause();
        }
        pause(world, nodes, 3 * SECOND);
    });
}

#[test]
fn crash_is_reported_if_all_members_pause_and_keep_their_links() {
    check(|world, nodes| pause(world, nodes, 6 * SECOND));
}

#[test]
fn crash_is_reported_if_all_members_pause_and_lose_their_links() {
    check(|world, nodes| pause(world, nodes, 60 * SECOND));
}

#[test]
fn crash_is_reported_if_all_members_suspend() {
    check(|world, nodes| {
        for node in nodes {
            world.with(*node, Node::suspend);
        }
        world.run_for(60 * SECOND);
        for node in nodes {
            world.with(*node, Node::resume);
        }
    });
}

#[test]
fn crash_is_reported_if_all_members_disconnect_from_the_crashed_one() {
    check(|world, nodes| {
        let dead = world.members[DEAD].id;
        for node in nodes {
            world.with(*node, |node, now| node.ban(now, dead, SECOND).unwrap());
        }
    });
}

/// The members that stay awake report the sleepers, but have no link to the crashed member.
#[test]
fn crash_is_reported_if_only_the_neighbors_of_the_crashed_member_sleep() {
    let mut world = grown(30, &no_audits());
    let neighbors: Vec<usize> = (0..30).filter(|other| world.linked(DEAD, *other)).collect();
    world.kill(DEAD, LINK_TIMEOUT);
    pause(&mut world, &neighbors, 60 * SECOND);
    assert_eq!(failures(&world, |index| index == DEAD), 0);
    world.run_until(30 * SECOND + REPORTED_WITHIN, "reported by all", complete);
    assert_eq!(failures(&world, |index| index != DEAD && !neighbors.contains(&index)), 0);
}

#[test]
fn node_that_is_cut_off_by_a_network_change_gets_no_healthy_member_reported() {
    const MOVED: usize = 3;
    for count in [5, 20] {
        let mut world = grown(count, &no_audits());
        let others: Vec<usize> = (0..count).filter(|index| *index != MOVED).collect();
        for other in &others {
            world.cut.extend([(MOVED, *other), (*other, MOVED)]);
            world.blackhole(MOVED, *other);
        }
        world.input(MOVED, Input::NetworkChanged);
        world.run_for(LINK_TIMEOUT);
        world.detect_dead_links();
        world.run_for(60 * SECOND);
        world.cut.clear();
        world.run_until(60 * SECOND, "merged", complete);
        // A node without neighbors reports its former ones to its own application.
        world.members[MOVED].events.clear();
        assert_eq!(failures(&world, |index| index != MOVED), 0, "among {count}");
    }
}

#[test]
fn briefly_paused_member_that_misses_a_disconnect_is_not_reported() {
    let mut world = grown(2, &no_audits());
    let paused = world.members[1].id;
    world.stop(1);
    world.blackhole(0, 1);
    world.with(0, |node, now| node.ban(now, paused, SECOND).unwrap());
    world.run_for(SECOND * 58 / 10);
    world.cont(1);
    world.detect_dead_links();
    world.run_for(30 * SECOND);
    assert_eq!(failures(&world, |_| true), 0);
}
