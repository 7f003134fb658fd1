//! Tests of system sleep, stopped processes and network changes. A node that was paused must not falsely
//! report other members as failed.

use std::time::Duration;

use peerchannel_mesh::{Config, Input};
use peerchannel_wire::MemberStatus;

use crate::grown::{complete, failures, grown, statuses};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn node_that_was_paused_for_a_minute_rejoins_within_five_seconds() {
    let mut world = grown(30, &Config::default());
    world.stop(4);
    world.run_for(8 * SECOND);
    world.time_out_links(4);
    world.run_for(52 * SECOND);
    assert!(failures(&world, |i| i == 4) == 29, "it was reported");
    world.cont(4);
    world.input(4, Input::Resumed { paused: 60 * SECOND });
    world.run_until(5 * SECOND, "back", complete);
    assert_eq!(failures(&world, |i| i != 4), 0, "it accuses nobody for its own sleep");
}

/// A node that wakes from sleep has lost all its links, but must not probe its former neighbors while it
/// recovers. Otherwise a hundred nodes that wake together would flood the mesh with eight hundred probes.
#[test]
fn recovering_node_does_not_probe_the_neighbors_that_it_lost_while_asleep() {
    let mut world = grown(30, &Config::default());
    let gone = (0..30).find(|other| *other != 4 && world.linked(4, *other)).unwrap();
    world.stop(4);
    world.run_for(8 * SECOND);
    world.time_out_links(4);
    world.kill(gone, 7 * SECOND);
    world.run_for(52 * SECOND);
    let before = world.node(4).stats().suspects_vouched;
    world.cont(4);
    world.input(4, Input::Resumed { paused: 60 * SECOND });
    world.run_for(20 * SECOND);
    let asked = world.node(4).stats().suspects_vouched;
    assert_eq!(asked, before, "whoever is asked about and is there is vouched for");
    assert_eq!(statuses(&world, 4)[gone].0, MemberStatus::Failed, "the others told");
}

#[test]
fn low_power_member_that_loses_a_link_and_pauses_for_five_seconds_is_not_reported() {
    let mut world = grown(5, &Config::default());
    for other in 0..4 {
        let (own, theirs) = (world.link_to(4, other).unwrap(), world.link_to(other, 4).unwrap());
        world.node(4).set_low_power(own);
        world.node(other).set_peer_low_power(theirs);
    }
    world.node(4).confirm_links_after_every_pause();
    world.stop(4);
    world.break_link(0, 4);
    world.run_for(5 * SECOND);
    assert!(world.node(0).stats().suspects_vouched > 0);
    world.cont(4);
    world.input(4, Input::Resumed { paused: 5 * SECOND });
    world.run_for(30 * SECOND);
    assert_eq!(failures(&world, |_| true), 0);
}

#[test]
fn paused_member_with_only_low_power_neighbors_left_is_not_reported() {
    let mut world = grown(5, &Config::default());
    for other in 1..4 {
        let (own, theirs) = (world.link_to(other, 4).unwrap(), world.link_to(4, other).unwrap());
        world.node(other).set_low_power(own);
        world.node(4).set_peer_low_power(theirs);
    }
    world.stop(4);
    world.break_link(0, 4);
    world.run_for(5 * SECOND);
    world.cont(4);
    world.input(4, Input::Resumed { paused: 5 * SECOND });
    world.run_for(30 * SECOND);
    assert_eq!(failures(&world, |_| true), 0);
}

#[test]
fn crash_of_last_neighbor_is_detected_after_sleep() {
    let mut world = grown(2, &Config::default());
    world.stop(0);
    world.run_for(8 * SECOND);
    world.time_out_links(0);
    world.kill(1, SECOND);
    world.run_for(30 * SECOND);
    world.cont(0);
    world.input(0, Input::Resumed { paused: 38 * SECOND });
    // After a missed deadline, a node waits eight times as long before it reports a failure.
    world.run_for(40 * SECOND);
    assert_eq!(statuses(&world, 0)[1].0, MemberStatus::Failed);
}

#[test]
fn no_member_is_reported_as_failed_after_a_short_process_pause() {
    let mut world = grown(30, &Config::default());
    for node in 0..30 {
        world.stop(node);
        world.run_for(5 * SECOND);
        world.cont(node);
        world.run_for(SECOND);
    }
    world.run_for(30 * SECOND);
    assert_eq!(failures(&world, |_| true), 0);
    assert!(complete(&world));
}

#[test]
fn node_closes_dead_links_on_waking_even_if_its_clock_stopped_during_sleep() {
    let mut world = grown(20, &Config::default());
    let linked: Vec<usize> = (0..20).filter(|other| world.linked(3, *other)).collect();
    for other in linked.iter().skip(2) {
        world.blackhole(3, *other);
    }
    // The monotonic clock advances only three seconds during eight hours of sleep.
    world.stop(3);
    world.run_for(3 * SECOND);
    world.cont(3);
    world.input(3, Input::Timeout);
    world.input(3, Input::Resumed { paused: 8 * 3600 * SECOND });
    world.run_for(2 * SECOND);
    assert_eq!(world.node(3).stats().links_unconfirmed as usize, linked.len() - 2, "given up at once");
}

#[test]
fn network_change_closes_dead_links_promptly() {
    let mut world = grown(20, &Config::default());
    let linked: Vec<usize> = (0..20).filter(|other| world.linked(3, *other)).collect();
    for other in linked.iter().skip(2) {
        world.blackhole(3, *other);
    }
    world.input(3, Input::NetworkChanged);
    world.run_for(2 * SECOND);
    assert_eq!(world.node(3).stats().links_unconfirmed as usize, linked.len() - 2);
    world.run_until(3 * SECOND, "with neighbors that answer", |w| {
        (0..20).filter(|other| w.link_to(3, *other).is_some()).count() >= 6
    });
    world.run_for(30 * SECOND);
    assert_eq!(failures(&world, |_| true), 0);
}
