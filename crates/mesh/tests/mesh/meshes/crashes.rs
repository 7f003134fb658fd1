//! Tests of failure detection in a mesh: which members are reported as failed, and how soon.

use std::time::Duration;

use peerchannel_mesh::{Config, Event, Input, MemberLoss};
use peerchannel_wire::{ControlFrame, Member, MemberStatus, NodeId};

use crate::grown::{complete, failures, grown, statuses};
use crate::world::{World, node_id};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn crash_is_reported_promptly_without_false_positives() {
    let mut world = grown(60, &Config::default());
    world.kill(7, 7 * SECOND);
    world.run_for(7 * SECOND);
    world.run_until(4 * SECOND, "known to all", |w| {
        (0..60).all(|i| i == 7 || w.saw(i, |e| matches!(e, Event::MemberDown { .. })))
    });
    world.run_for(60 * SECOND);
    assert_eq!(failures(&world, |i| i == 7), 59);
    assert_eq!(failures(&world, |i| i != 7), 0);
}

#[test]
#[ignore = "slow"]
fn crash_is_reported_promptly_despite_staggered_timeouts() {
    for apart in [SECOND / 10, SECOND / 4, SECOND / 2] {
        let mut world = grown(60, &Config::default());
        let links = u32::try_from(world.neighbors(7)).unwrap();
        world.kill_staggered(7, 6 * SECOND, apart);
        world.run_for(6 * SECOND + apart * (links - 1));
        world.run_until(4 * SECOND, "known to all", |w| {
            (0..60).all(|i| i == 7 || w.saw(i, |e| matches!(e, Event::MemberDown { .. })))
        });
        world.run_for(60 * SECOND);
        assert_eq!((failures(&world, |i| i == 7), failures(&world, |i| i != 7)), (59, 0));
    }
}

/// A neighbor sends a probe about one suspect with the nonce of a pending probe about another.
#[test]
fn probe_is_answered_even_if_a_probe_about_another_suspect_has_the_same_nonce() {
    let mut world = World::line(5, false);
    world.run_for(20 * SECOND);
    let (from, onward) = (world.link(2, 1), world.link(2, 3));
    let nobody = NodeId::from_bytes([0xee; 32]);
    for node in [nobody, node_id(4)] {
        world.input(
            2,
            Input::Control { link: from, frame: ControlFrame::Probe { node, nonce: 7, spread: true } },
        );
    }
    world.sent.clear();
    world.run_for(SECOND);
    let answer = ControlFrame::ProbeResult { nonce: 7, answers: true };
    assert!(world.sent.contains(&(2, from, answer)), "on {onward:?}");
}

/// A well-connected member answers probes with the false claim that a crashed member is alive.
#[test]
fn false_vouching_only_delays_failure_detection() {
    let mut world = grown(20, &Config::default());
    let attacker = (0..20).filter(|i| *i != 7).max_by_key(|i| world.neighbors(*i)).unwrap();
    world.kill(7, 7 * SECOND);
    for _ in 0..4200 {
        world.run_for(SECOND / 10);
        for (index, link, frame) in std::mem::take(&mut world.sent) {
            let ControlFrame::Probe { node, nonce, .. } = frame else { continue };
            let lies = world.link_to(index, attacker) == Some(link) && node == node_id(7);
            if lies && world.members[index].node.is_some() {
                let frame = ControlFrame::ProbeResult { nonce, answers: true };
                world.input(index, Input::Control { link, frame });
            }
        }
    }
    let held =
        (0..20).filter(|i| ![7, attacker].contains(i) && statuses(&world, *i)[7].0 == MemberStatus::Alive);
    assert_eq!(held.collect::<Vec<_>>(), [] as [usize; 0]);
    assert_eq!(failures(&world, |i| i != 7), 0);
}

/// Two members lose their link permanently, and neither updates its record for a long time. Each keeps
/// suspecting the other, and other nodes keep vouching for the suspect. Eventually the suspect is asked to
/// refute the suspicion itself.
#[test]
fn repeatedly_suspected_member_proves_itself_alive() {
    let mut world = grown(20, &Config::default());
    let other = (1..20).find(|other| world.linked(0, *other)).unwrap();
    world.cut.extend([(0, other), (other, 0)]);
    world.break_link(0, other);
    world.run_for(600 * SECOND);
    assert_eq!(failures(&world, |_| true), 0);
    assert!(world.node(other).stats().refutations + world.node(0).stats().refutations > 0);
}

/// A suspected member's process is paused just when the member is asked to refute a failure report. The pause
/// is slightly shorter than the link timeout.
#[test]
fn suspected_member_that_pauses_briefly_is_not_reported_as_failed() {
    for count in [8, 20] {
        let mut world = grown(count, &Config::default());
        let other = (1..count).find(|other| world.linked(0, *other)).unwrap();
        world.cut.extend([(0, other), (other, 0)]);
        world.break_link(0, other);
        world.run_until(600 * SECOND, "vouched for a third time", |w| {
            w.members[0].node.as_ref().unwrap().stats().suspects_vouched >= 3
        });
        world.stop(other);
        world.run_for(SECOND * 58 / 10);
        world.cont(other);
        world.run_for(30 * SECOND);
        assert_eq!(failures(&world, |_| true), 0, "among {count}");
        assert_eq!(statuses(&world, 0)[other].0, MemberStatus::Alive);
    }
}

#[test]
fn leave_reaches_all_members_within_a_second() {
    let mut world = grown(60, &Config::default());
    world.with(7, peerchannel_mesh::Node::leave);
    world.run_until(SECOND, "known to all", |w| {
        (0..60).all(|i| i == 7 || w.saw(i, |e| matches!(e, Event::MemberDown { loss: MemberLoss::Left, .. })))
    });
    assert_eq!(failures(&world, |_| true), 0);
}

#[test]
#[ignore = "slow"]
fn mass_crash_is_detected_without_false_positives() {
    let mut world = grown(60, &Config::default());
    for index in (0..60).step_by(3) {
        world.kill(index, (6 * SECOND) + SECOND * u32::try_from(index % 4).unwrap());
    }
    world.run_until(30 * SECOND, "noticed", complete);
    assert_eq!(failures(&world, |i| i % 3 != 0), 0);
}

#[test]
#[ignore = "slow"]
fn member_with_one_remaining_link_does_not_fail() {
    let mut world = grown(40, &Config::default());
    for round in 0..40 {
        let node = round % 40;
        // Break all but one of this node's links, and keep those paths down for a while.
        let linked: Vec<usize> = (0..40).filter(|other| world.linked(node, *other)).collect();
        for other in linked.iter().skip(1) {
            world.cut.extend([(node, *other), (*other, node)]);
            world.break_link(node, *other);
        }
        world.run_for(5 * SECOND);
        world.cut.clear();
    }
    world.run_for(60 * SECOND);
    assert_eq!(failures(&world, |_| true), 0);
    assert!(complete(&world));
}

#[test]
fn crash_of_a_member_is_detected_even_if_all_its_neighbors_crash_too() {
    let mut config = Config::default();
    (config.neighbors_low, config.neighbors_target, config.neighbors_high) = (2, 3, 3);
    config.full_mesh_members_max = 1;
    let mut world = grown(40, &config);
    // Kill a node and everything within two hops, so that no survivor had a link to it or its neighbors.
    let ring = |world: &World, of: &[usize]| -> Vec<usize> {
        (0..40).filter(|o| of.contains(o) || of.iter().any(|n| world.linked(*n, *o))).collect()
    };
    let gone = ring(&world, &ring(&world, &[5]));
    assert!(gone.len() < 30, "{}", gone.len());
    for index in &gone {
        world.kill(*index, 7 * SECOND);
    }
    world.run_until(3600 * SECOND, "no ghosts", complete);
    assert_eq!(failures(&world, |i| !gone.contains(&i)), 0);
}

#[test]
fn liveness_audit_does_not_report_undialable_members_as_failed() {
    let mut config = Config::default();
    config.audit_interval = 10 * SECOND;
    let mut world = World::new(40, &config);
    for index in 0..40 {
        if index % 3 == 1 {
            world.cut.extend((0..40).map(|other| (other, index)));
        }
        world.members[index].bootstrap = vec![0, 3, 6];
        world.start(index);
    }
    world.run_for(400 * SECOND);
    assert_eq!(failures(&world, |_| true), 0);
    assert!(complete(&world));
    let stats: Vec<_> = world.members.iter().map(|m| m.node.as_ref().unwrap().stats()).collect();
    assert!(stats.iter().map(|s| s.audits).sum::<u64>() > 100);
    assert_eq!(stats.iter().map(|s| s.audits_failed).sum::<u64>(), 0);
}

#[test]
fn report_that_a_member_left_overrides_a_failure_report() {
    let mut world = grown(30, &Config::default());
    let report = |world: &mut World, index: usize, status| {
        let other = (0..30).find(|o| *o != 7 && world.linked(index, *o)).unwrap();
        let link = world.link(index, other);
        let record = world.record(7);
        world.input(
            index,
            Input::Control { link, frame: ControlFrame::Members(vec![Member { status, record }]) },
        );
    };
    world.kill(7, 7 * SECOND);
    world.run_for(15 * SECOND);
    assert!((0..30).filter(|i| *i != 7).all(|i| statuses(&world, i)[7].0 == MemberStatus::Failed));
    report(&mut world, 3, MemberStatus::Left);
    world.run_for(SECOND);
    assert!((0..30).filter(|i| *i != 7).all(|i| statuses(&world, i)[7].0 == MemberStatus::Left));
    // The departure was only a third-party report, so the member is still dialed.
    world.members[7].bootstrap = vec![];
    world.start(7);
    world.run_until(120 * SECOND, "dialed by those who remember it", |w| w.neighbors(7) > 0);
}

mod full {
    use super::*;

    /// A neighbor sends more probes for unknown nodes than the probe table holds.
    #[test]
    #[ignore = "large"]
    fn probe_flood_does_not_block_own_probes() {
        let mut world = grown(20, &Config::default());
        let linked: Vec<usize> = (1..20).filter(|other| world.linked(0, *other)).collect();
        let (asking, lost) = (linked[0], linked[1]);
        let link = world.link(0, asking);
        for nonce in 0..1100u32 {
            let mut id = [0xee; 32];
            id[..4].copy_from_slice(&nonce.to_be_bytes());
            let frame =
                ControlFrame::Probe { node: NodeId::from_bytes(id), nonce: nonce.into(), spread: true };
            world.input(0, Input::Control { link, frame });
        }
        world.cut.extend([(0, lost), (lost, 0)]);
        world.break_link(0, lost);
        world.run_for(60 * SECOND);
        assert_eq!(failures(&world, |_| true), 0);
    }

    #[test]
    #[ignore = "large"]
    fn mesh_floods_about_one_liveness_probe_per_minute() {
        let mut config = Config::default();
        config.audit_interval = 10 * SECOND;
        let mut world = World::new(40, &config);
        for index in 0..40 {
            if index % 2 == 1 {
                world.cut.extend((0..40).map(|other| (other, index)));
            }
            world.members[index].bootstrap = vec![0, 2, 4];
            world.start(index);
        }
        world.run_for(100 * SECOND);
        let asked = |w: &World| -> u64 {
            w.members.iter().map(|m| m.node.as_ref().unwrap().stats().suspects_vouched).sum()
        };
        let before = asked(&world);
        world.run_for(3600 * SECOND);
        let asked = asked(&world) - before;
        // Half of the audits choose among dialable members, which need no probe.
        assert!((1..=75).contains(&asked), "{asked} in an hour");
        assert_eq!(failures(&world, |_| true), 0);
    }
}
