//! Tests of link setup, neighbor maintenance and presence in a simulated mesh.

use std::time::Duration;

use peerchannel_mesh::{Config, Event, MemberLoss, NeighborLoss};
use peerchannel_wire::{DisconnectReason, MemberStatus};

use crate::world::{DELAY, World, node_id};

const SECOND: Duration = Duration::from_secs(1);

fn full_mesh(world: &World) -> bool {
    let count = world.members.len();
    (0..count).all(|a| (0..count).all(|b| a == b || world.linked(a, b)))
}

#[test]
fn two_nodes_link_once_and_know_each_other() {
    let mut world = World::full(2, &Config::default());
    world.run_until(SECOND, "linked", full_mesh);
    world.run_for(5 * SECOND);
    for (a, b) in [(0, 1), (1, 0)] {
        assert_eq!(world.neighbors(a), 1, "both dialed, one link is left");
        assert!(world.saw(a, |e| matches!(e, Event::Online)));
        assert!(!world.saw(a, |e| matches!(e, Event::Offline)));
        let ups = world.members[a].events.iter().filter(|e| matches!(e, Event::NeighborUp { .. })).count();
        assert_eq!(ups, 1);
        assert!(world.saw(a, |e| matches!(e, Event::MemberUp { node, .. } if *node == node_id(b))));
    }
}

#[test]
fn closing_duplicate_link_emits_no_neighbor_events() {
    for slow in 0..4 {
        for millis in [1, 7, 15, 40, 200] {
            for after in [0, 3, 11, 26] {
                let mut world = World::new(2, &Config::default());
                world.slow.insert(slow, Duration::from_millis(millis));
                for index in 0..2 {
                    world.members[index].bootstrap = vec![1 - index];
                    world.start(index);
                    world.run_for(Duration::from_millis(after));
                }
                world.run_for(5 * SECOND);
                for (a, b) in [(0, 1), (1, 0)] {
                    let case = format!("wire {slow} slow by {millis} ms, started {after} ms apart, node {a}");
                    assert!(world.linked(a, b), "{case}");
                    let count =
                        |what: fn(&Event) -> bool| world.members[a].events.iter().filter(|e| what(e)).count();
                    assert_eq!(count(|e| matches!(e, Event::NeighborUp { .. })), 1, "{case}");
                    assert_eq!(count(|e| matches!(e, Event::NeighborDown { .. })), 0, "{case}");
                    assert_eq!(count(|e| matches!(e, Event::Offline)), 0, "{case}");
                }
            }
        }
    }
}

#[test]
fn nodes_that_dial_in_parallel_stay_neighbors_even_if_one_connection_stalls() {
    for dials in [[2, 0], [0, 2], [3, 0], [2, 1], [1, 2], [2, 2]] {
        for stalled in 0..dials.iter().sum() {
            for (after, stall) in (0..8).flat_map(|step| [(step * DELAY, 30), (step * DELAY, 300)]) {
                let mut world = World::new(2, &Config::default());
                for (index, count) in dials.into_iter().enumerate() {
                    world.members[index].bootstrap = vec![1 - index; count];
                    world.start(index);
                }
                world.run_for(after);
                world.slow.insert(stalled, Duration::from_millis(stall));
                world.run_for(5 * SECOND);
                let case = format!("{dials:?} dials, wire {stalled} stalls {stall} ms after {after:?}");
                for node in 0..2 {
                    assert_eq!(world.neighbors(node), 1, "{case}, node {node}");
                    let down = |e: &Event| matches!(e, Event::NeighborDown { .. } | Event::Offline);
                    assert!(!world.saw(node, down), "{case}, node {node}: {:?}", world.members[node].events);
                }
            }
        }
    }
}

/// Starts two nodes that dial each other, and calls `stall` at each step of the two handshakes. Asserts that
/// one link remains, and that neither node reports a loss.
fn check_simultaneous_dial(what: &str, stall: impl Fn(&mut World)) {
    let mut failed = Vec::new();
    for (first, apart) in [(0, 0), (0, 3), (1, 3), (0, 7), (1, 7), (0, 12), (1, 12)] {
        for step in 0..16 {
            let mut world = World::new(2, &Config::default());
            world.members[0].bootstrap = vec![1];
            world.members[1].bootstrap = vec![0];
            world.start(first);
            world.run_for(Duration::from_millis(apart));
            world.start(1 - first);
            world.run_for(step * DELAY / 2);
            stall(&mut world);
            world.run_for(15 * SECOND);
            for node in 0..2 {
                let down = |e: &&Event| matches!(e, Event::NeighborDown { .. } | Event::Offline);
                let loss = world.members[node].events.iter().find(down);
                if loss.is_some() || world.neighbors(node) != 1 {
                    failed.push(format!("{first} first by {apart} ms, step {step}, node {node}: {loss:?}"));
                }
            }
        }
    }
    assert!(failed.is_empty(), "{what}: {failed:#?}");
}

#[test]
fn simultaneous_dial_survives_a_link_delayed_by_seconds() {
    for (wire, delay) in [(0, 6), (1, 6), (0, 3), (1, 3)] {
        check_simultaneous_dial(&format!("wire {wire} is delayed by {delay} s"), |world| {
            world.slow.insert(wire, delay * SECOND);
        });
    }
}

#[test]
fn simultaneous_dial_survives_a_stalled_process() {
    for (node, stall) in [(0, 6), (1, 6), (0, 3), (1, 3)] {
        check_simultaneous_dial(&format!("node {node} stalls for {stall} s"), |world| {
            world.stop(node);
            world.run_for(stall * SECOND);
            world.cont(node);
        });
    }
}

#[test]
fn stalled_handshake_blocks_a_second_link_to_the_peer_only_until_it_times_out() {
    let config = Config::default();
    let mut world = World::new(2, &config);
    world.slow.insert(0, 3600 * SECOND);
    world.members[0].bootstrap = vec![1, 1];
    world.start(0);
    world.start(1);
    world.run_until(config.connect_timeout + 3 * SECOND, "linked", full_mesh);
}

#[test]
fn half_open_link_is_replaced_before_peer_timeout() {
    for (dials, lost) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let other = 1 - lost;
        let mut world = World::new(3, &Config::default());
        world.members[dials].bootstrap = vec![1 - dials];
        world.members[2].bootstrap = vec![0];
        for index in 0..3 {
            world.start(index);
        }
        world.run_until(5 * SECOND, "complete", full_mesh);
        world.run_for(30 * SECOND);
        // As after an address change: the connection cannot migrate, and the peer has not timed out yet.
        world.break_one_end(lost, other);
        let case = format!("{dials} dialed, {lost} lost its end");
        world.run_until(SECOND, &case, |w| w.link_to(lost, other).is_some() && full_mesh(w));
        world.run_for(SECOND / 2);
        world.publish(lost, "from the one");
        world.publish(other, "from the other");
        world.run_for(SECOND / 10);
        for (to, text) in [(other, "from the one"), (lost, "from the other")] {
            assert!(world.texts(to).contains(&text.to_owned()), "{case}");
        }
        let down = |e: &Event| matches!(e, Event::NeighborDown { .. } | Event::Offline);
        assert!(!world.saw(other, down), "{case}: a neighbor all along");
        world.run_for(10 * SECOND);
        assert!(full_mesh(&world), "{case}");
        assert!(!world.saw(other, down), "{case}: the old link's end changes nothing");
    }
}

#[test]
fn duplicate_link_that_connects_late_does_not_replace_the_working_link() {
    // Vary which node dials the slow link.
    for first in [0, 1] {
        let mut world = World::new(2, &Config::default());
        world.slow.insert(0, Duration::from_millis(5500));
        world.members[first].bootstrap = vec![1 - first];
        world.members[1 - first].bootstrap = vec![first];
        world.start(first);
        world.start(1 - first);
        world.run_until(SECOND, "linked", full_mesh);
        world.run_for(30 * SECOND);
        for (a, b) in [(0, 1), (1, 0)] {
            let count = |what: fn(&Event) -> bool| world.members[a].events.iter().filter(|e| what(e)).count();
            assert!(world.linked(a, b), "{first} dialed slowly, node {a}");
            assert_eq!(count(|e| matches!(e, Event::NeighborUp { .. })), 1, "{first}, node {a}");
            assert_eq!(count(|e| matches!(e, Event::NeighborDown { .. })), 0, "{first}, node {a}");
        }
    }
}

#[test]
fn peer_dialed_before_its_join_is_retried_soon() {
    let mut world = World::full(2, &Config::default());
    world.unjoined = [0, 1].into();
    world.run_for(SECOND);
    world.unjoined.clear();
    world.run_until(3 * SECOND, "linked", |w| w.linked(0, 1));
}

#[test]
fn nine_nodes_become_a_complete_graph_from_one_address() {
    let mut world = World::new(9, &Config::default());
    for index in 0..9 {
        world.members[index].bootstrap = if index == 0 { vec![] } else { vec![0] };
        world.start(index);
    }
    world.run_until(10 * SECOND, "complete", full_mesh);
    for member in &world.members[..9] {
        assert_eq!(member.node.as_ref().unwrap().members().count(), 9);
    }
}

#[test]
fn forty_nodes_all_learn_of_each_other_within_their_neighbor_limits() {
    let config = Config::default();
    let mut world = World::new(40, &config);
    for index in 0..40 {
        world.members[index].bootstrap = if index == 0 { vec![] } else { vec![0, index / 2] };
        world.start(index);
        world.run_for(SECOND / 20);
    }
    world.run_for(60 * SECOND);
    for index in 0..40 {
        let degree = world.neighbors(index);
        assert!((config.neighbors_low..=config.neighbors_high).contains(&degree), "node {index}: {degree}");
        let alive = world.members[index]
            .node
            .as_ref()
            .unwrap()
            .members()
            .filter(|m| m.status == MemberStatus::Alive)
            .count();
        assert_eq!(alive, 40, "node {index}");
    }
}

#[test]
fn idle_node_in_settled_mesh_rarely_wakes() {
    let mut world = World::new(14, &Config::default());
    for index in 0..14 {
        world.members[index].bootstrap = if index == 0 { vec![] } else { vec![0] };
        world.start(index);
    }
    world.run_for(120 * SECOND);
    // A node with enough links does not keep polling its candidates.
    let mut wakes = 0;
    let end = world.now + 60 * SECOND;
    while let Some(at) = world.node(3).poll_timeout().filter(|at| *at < end) {
        wakes += 1;
        world.run_for(at.since(world.now) + Duration::from_nanos(1));
    }
    assert!(wakes < 60, "{wakes} wakes in an idle minute");
}

#[test]
fn leave_is_reported_to_non_neighbors_too() {
    let mut world = World::line(4, false);
    world.run_until(10 * SECOND, "a line", |w| (0..3).all(|i| w.linked(i, i + 1)));
    world.run_for(3 * SECOND);
    world.with(3, |node, now| node.leave(now));
    world.run_until(5 * SECOND, "left", |w| w.saw(3, |e| matches!(e, Event::Left)));
    world.run_for(SECOND);
    for index in 0..3 {
        let left = |e: &Event| matches!(e, Event::MemberDown { node, loss: MemberLoss::Left, .. } if *node == node_id(3));
        assert!(world.saw(index, left), "node {index}");
    }
    let disconnect = NeighborLoss::Disconnected(DisconnectReason::LeavingMesh);
    assert!(world.saw(2, |e| matches!(e, Event::NeighborDown { loss, .. } if *loss == disconnect)));
}

#[test]
fn leave_during_handshake_is_not_a_violation() {
    for millis in 0..60 {
        let mut world = World::new(2, &Config::default());
        world.members[0].bootstrap = vec![1];
        world.start(1);
        world.start(0);
        world.run_for(Duration::from_millis(millis));
        world.with(0, |node, now| node.leave(now));
        world.run_for(5 * SECOND);
        let node = world.node(1);
        assert_eq!((node.stats().violations, node.neighbors().count()), (0, 0), "left after {millis} ms");
        let failed = |e: &Event| matches!(e, Event::MemberDown { loss: MemberLoss::Failed, .. });
        assert!(!world.saw(1, failed), "left after {millis} ms, and was taken for dead");
    }
}

#[test]
fn suspend_during_handshake_is_not_a_violation() {
    for millis in 0..60 {
        let mut world = World::new(2, &Config::default());
        world.members[0].bootstrap = vec![1];
        world.start(1);
        world.start(0);
        world.run_for(Duration::from_millis(millis));
        world.with(0, peerchannel_mesh::Node::suspend);
        world.run_for(5 * SECOND);
        let node = world.node(1);
        assert_eq!((node.stats().violations, node.neighbors().count()), (0, 0), "after {millis} ms");
        assert!(!world.saw(1, |e| matches!(e, Event::Misbehaved { .. })));
        let failed = |e: &Event| matches!(e, Event::MemberDown { loss: MemberLoss::Failed, .. });
        assert!(!world.saw(1, failed), "suspended after {millis} ms, and was taken for dead");
    }
}

#[test]
fn all_members_report_a_crashed_member_as_failed() {
    let mut world = World::full(5, &Config::default());
    world.run_until(5 * SECOND, "complete", full_mesh);
    world.kill(2, 9 * SECOND);
    world.run_for(11 * SECOND);
    for index in [0, 1, 3, 4] {
        assert!(world.saw(index, |e| {
            matches!(e, Event::MemberDown { node, loss: MemberLoss::Failed, .. } if *node == node_id(2))
        }));
    }
}

#[test]
fn restarted_node_replaces_its_stale_link() {
    let mut world = World::full(3, &Config::default());
    world.run_until(5 * SECOND, "complete", full_mesh);
    // The other nodes have not detected the crash yet.
    world.kill(1, 8 * SECOND);
    world.start(1);
    world.run_until(5 * SECOND, "back", full_mesh);
    world.run_for(SECOND);
    let ups = world.members[0]
        .events
        .iter()
        .filter(|e| matches!(e, Event::MemberUp { node, .. } if *node == node_id(1)))
        .count();
    assert_eq!(ups, 2);
    world.run_for(10 * SECOND);
    assert!(full_mesh(&world), "the old link's end changes nothing");
    assert!(!world.saw(0, |e| matches!(e, Event::MemberDown { .. })));
}

#[test]
fn indirect_probe_prevents_false_failure_report() {
    let mut world = World::full(4, &Config::default());
    world.run_until(5 * SECOND, "complete", full_mesh);
    world.run_for(2 * SECOND);
    // Node 0 alone loses node 3 and cannot dial it again; the others still reach it.
    world.cut.insert((0, 3));
    world.cut.insert((3, 0));
    world.break_link(0, 3);
    world.run_for(5 * SECOND);
    assert!(!world.linked(0, 3));
    assert!(!world.saw(0, |e| matches!(e, Event::MemberDown { .. })), "an indirect probe answered");
    assert!(world.saw(0, |e| matches!(e, Event::NeighborDown { .. })));
}

#[test]
fn isolated_node_reconnects_when_network_returns() {
    let mut world = World::full(3, &Config::default());
    world.run_until(5 * SECOND, "complete", full_mesh);
    for other in [1, 2] {
        world.cut.insert((0, other));
        world.cut.insert((other, 0));
        world.break_link(0, other);
    }
    world.run_for(60 * SECOND);
    assert!(world.saw(0, |e| matches!(e, Event::Offline)));
    world.cut.clear();
    world.run_until(15 * SECOND, "healed", full_mesh);
    world.run_for(5 * SECOND);
    for (index, member) in world.members[..3].iter().enumerate() {
        let alive =
            member.node.as_ref().unwrap().members().filter(|m| m.status == MemberStatus::Alive).count();
        assert_eq!(alive, 3, "node {index}: reports of failure were refuted");
    }
}

#[test]
fn same_seed_gives_the_same_run() {
    let run = || {
        let mut world = World::full(6, &Config::default());
        world.run_for(20 * SECOND);
        world.members.iter().map(|m| format!("{:?}", m.events)).collect::<Vec<_>>()
    };
    assert_eq!(run(), run());
}

/// In a small mesh, two nodes often discover each other simultaneously, but they need only one link.
#[test]
fn small_mesh_opens_few_duplicate_links() {
    for count in [5, 9, 33] {
        let mut config = Config::default();
        config.full_mesh_members_max = count;
        config.neighbors_high = config.neighbors_high.max(count - 1);
        let mut world = World::new(count, &config);
        let last = count - 1;
        for (index, member) in world.members[..count].iter_mut().enumerate() {
            member.bootstrap = [1, 3].map(|step| (index + step) % count).to_vec();
        }
        let complete = |world: &World| (0..last).all(|node| world.neighbors(node) == last - 1);
        (0..last).for_each(|index| world.start(index));
        world.run_until(10 * SECOND, "those that joined together have their links", complete);
        let (made, needed) = (world.links_made(), last * (last - 1) / 2);
        assert!(made <= needed * 6 / 5, "{made} links made by {last} nodes, {needed} needed");

        world.start(last);
        world.run_until(5 * SECOND, "the newcomer has its links", full_mesh);
        // Until the joiner learns that the mesh is small, it dials as many nodes as in a large mesh.
        let more = world.links_made() - made;
        assert!(more <= last + 3, "{more} links made with one more node, {last} needed");
    }
}
