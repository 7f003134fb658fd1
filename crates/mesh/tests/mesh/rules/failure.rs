//! Tests of failure detection by one node (docs/protocol.md sections 3.10 and 3.11).
//!
//! They cover probes, audits (liveness checks of random members), and the reservoir (a sample of past members
//! that the node dials to heal partitions).

use std::time::Duration;

use peerchannel_mesh::{CloseCause, Config, Event, Time};
use peerchannel_wire::{
    Balance, ControlFrame, DisconnectReason, LinkKind, Member, MemberFacts, MemberStatus, Signature,
};

use crate::stage::forty::{linked, no_audits};
use crate::stage::{DialResponse, SECOND, Stage, id};

const MINUTE: Duration = Duration::from_secs(60);

/// Section 3.10: if another node vouches for a suspect, the node probes again after 12 s and after 5 min.
/// After three such answers, the node asks the suspect itself to refute the suspicion.
#[test]
fn suspect_must_prove_itself_alive_after_others_vouch_for_it_three_times() {
    let mut stage = linked(&no_audits(), 8, |_| ());
    stage.run_for(MINUTE);
    let lost = stage.now;
    stage.lose_link(8);
    stage.run_for(311 * SECOND);
    let doubts = |stage: &Stage| stage.sent(2, |frame| matches!(frame, ControlFrame::MemberDoubt(_))).len();
    assert_eq!((doubts(&stage), stage.reported_failed(8)), (0, false));
    stage.run_for(2 * SECOND);
    for peer in [1, 5, 7] {
        let asked: Vec<Duration> = stage.probes_sent(peer, 8).into_iter().map(|at| at.since(lost)).collect();
        // Each time the answer takes a round trip.
        let trip = SECOND / 100;
        assert_eq!(asked, [Duration::ZERO, 12 * SECOND + trip, 312 * SECOND + 2 * trip], "to {peer}");
    }
    assert_eq!(doubts(&stage), 1, "after the third answer everybody is told a doubt");
    assert!(!stage.reported_failed(8));
    stage.run_for(15 * SECOND);
    assert!(stage.reported_failed(8), "it said nothing");
}

/// Section 3.10: the node repeats a probe only if it has received no newer sign of life from the suspect.
#[test]
fn suspect_with_new_record_is_not_reprobed() {
    for speaks_after in [5, 100] {
        let mut stage = linked(&no_audits(), 8, |_| ());
        stage.lose_link(8);
        stage.run_for(speaks_after * SECOND);
        let asked = stage.probes_sent(1, 8).len();
        // The suspect rejoins through other neighbors.
        let record = stage.record(8, 2);
        let member = Member { status: MemberStatus::Alive, record };
        let link = stage.link(1);
        stage.control(link, ControlFrame::Members(vec![member]));
        stage.run_for(10 * MINUTE);
        assert_eq!(stage.probes_sent(1, 8).len(), asked);
    }
}

/// Section 3.10: the probe timeout.
#[test]
fn probe_timeout_scales_with_slowest_link_rtt() {
    // Whether the mesh is fully connected, the slowest round trip in ms, and the timeout in ms.
    let cases = [
        (false, 10, 1000),
        (false, 200, 1600),
        (false, 700, 3000),
        (true, 10, 300),
        (true, 200, 800),
        (true, 900, 3000),
    ];
    for (all, slowest, wait) in cases {
        let mut stage = Stage::new(&no_audits());
        stage.vouch = false;
        stage.rtt.insert(3, Duration::from_millis(slowest));
        stage.connect_near(1..=5);
        if !all {
            stage.report_alive(1, 101..140);
        }
        stage.run_for(MINUTE);
        stage.lose_link(5);
        stage.run_for(Duration::from_millis(wait - 1));
        assert!(!stage.reported_failed(5), "{all}, {slowest} ms");
        stage.run_for(Duration::from_millis(2));
        assert!(stage.reported_failed(5), "{all}, {slowest} ms");
    }
}

/// Section 3.10: a node without neighbors sends no probe and waits 3 s.
#[test]
fn node_reports_its_only_neighbor_as_failed_three_seconds_after_losing_the_link() {
    let mut stage = Stage::new(&no_audits());
    stage.connect_near([1]);
    stage.run_for(MINUTE);
    stage.lose_link(1);
    stage.run_for(3 * SECOND - SECOND / 100);
    assert!(!stage.reported_failed(1));
    stage.run_for(SECOND / 50);
    assert!(stage.reported_failed(1));
}

/// Returns a settled node in a mesh with twenty dialable members.
fn auditing(config: &Config, change: impl FnOnce(&mut Stage)) -> Stage {
    let mut stage = linked(config, 6, |stage| {
        stage.dialable_peers.extend(101..121);
        // Peers have spare links, so that each rotation drops one.
        let spare = Balance { spare: 2, surplus: 0 };
        stage.balance.extend((101..121).map(|n| (n, spare)));
        stage.answers.extend((101..121).map(|n| (n, DialResponse::Welcome)));
        change(stage);
    });
    stage.run_until(5 * MINUTE, "its far links", |s| s.outbound_far().len() == 2);
    stage.run_for(MINUTE);
    stage
}

/// Section 3.10: every 5 min, jittered, the node audits (checks the liveness of) a random member to which it
/// has no link.
#[test]
fn node_audits_a_random_member_by_dialing_it_and_then_closing_the_link() {
    let mut stage = auditing(&Config::default(), |_| ());
    let (before, neighbors) = (stage.now, stage.neighbors());
    let audits = stage.node.stats().audits;
    stage.run_for(6 * 60 * MINUTE);
    let connects = stage.connects();
    let became_neighbor =
        |at: Time, n: u16| connects.iter().any(|(then, peer, _)| *peer == n && *then == at + SECOND / 100);
    let audited: Vec<(Time, u16)> =
        stage.dials().into_iter().filter(|(at, n)| *at > before && !became_neighbor(*at, *n)).collect();
    // Every second audit dials a member, and most of the rest are skipped at random.
    let looks = 6 * 60 / 5;
    assert!((looks / 2..=looks).contains(&audited.len()), "{} of {looks}", audited.len());
    for pair in audited.windows(2) {
        let pause = pair[1].0.since(pair[0].0);
        assert!(pause >= 5 * MINUTE * 3 / 4, "{pause:?}");
    }
    let distinct: std::collections::BTreeSet<u16> = audited.iter().map(|(_, n)| *n).collect();
    assert!(distinct.len() >= 12, "{distinct:?}");
    assert!(stage.node.stats().audits - audits >= audited.len() as u64);
    let done =
        |n: u16| stage.closes().iter().any(|(_, peer, cause)| *peer == n && *cause == CloseCause::Done);
    assert!(distinct.iter().all(|n| done(*n)), "it is there: that was all");
    assert_eq!(stage.neighbors().len(), neighbors.len());
}

/// Section 3.10: if a member does not answer the dial of a liveness audit, the node probes it once through
/// its neighbors.
#[test]
fn unreachable_member_fails_audit_unless_a_peer_vouches() {
    for vouch in [true, false] {
        let mut stage = auditing(&Config::default(), |_| ());
        stage.answers.clear();
        stage.vouch = vouch;
        stage.run_until(60 * MINUTE, "an audit fails", |s| s.node.stats().audits_failed > 0);
        let at = stage.now;
        stage.run_for(10 * SECOND);
        let (_, audited) = stage.dials().into_iter().rfind(|(dialed, _)| *dialed < at).unwrap();
        assert_eq!(stage.probes_sent(1, audited), [at]);
        assert_eq!(stage.reported_failed(audited), !vouch);
    }
}

/// Section 3.8, rule 1: by dialing a member's loopback address, the node would reach its own machine.
#[test]
fn audit_does_not_dial_loopback_addresses() {
    let mut config = Config::default();
    (config.audit_interval, config.origin_auth) = (10 * SECOND, false);
    let mut stage = Stage::with(&config, 1, |me| me.addresses = vec![([192, 0, 2, 99], 9).into()]);
    for n in 1..=12 {
        stage.at.insert(n, ([192, 0, 2, 1], 2000 + n).into());
    }
    stage.connect_near(1..=12);
    stage.dialable_peers.extend(50..70);
    stage.report_alive(1, 50..70);
    stage.run_for(120 * MINUTE);
    assert!(stage.node.stats().audits > 0, "it is asked about");
    assert_eq!(stage.dials(), []);
}

/// Returns a node whose former neighbors, numbered from 20, have been reported with `status` by a current
/// neighbor.
fn with_former_neighbors(neighbors: u16, others: u16, status: MemberStatus) -> Stage {
    let past = 20..20 + others;
    let mut stage = linked(&no_audits(), neighbors, |stage| stage.dialable_peers.extend(past.clone()));
    stage.connect_near(past.clone());
    for n in past.clone() {
        stage.peer_disconnects(n, DisconnectReason::NodeTooSlow);
    }
    stage.report(1, past, status);
    // Twelve members or so remain, which is few enough for each to dial at the full rate.
    stage.report(1, 101 + 11 - neighbors..140, MemberStatus::Left);
    stage
}

/// Section 3.11: the node redials a past member that is not listed as alive. The backoff grows from 20 s to
/// an hour, and the node gives up after nineteen consecutive failures.
#[test]
fn failed_member_is_redialed_with_limited_retries() {
    let mut stage = with_former_neighbors(2, 1, MemberStatus::Failed);
    stage.run_for(20 * 60 * MINUTE);
    let dials = stage.dials_of(20);
    assert_eq!(dials.len(), 19, "{dials:?}");
    for (index, pair) in dials.windows(2).enumerate() {
        let own = Duration::from_secs((20 << index).min(3600));
        let pause = pair[1].since(pair[0]);
        // The reservoir is checked every 30 s.
        assert!(pause >= own * 3 / 4 && pause <= own * 5 / 4 + 40 * SECOND, "{index}: {pause:?}");
    }
}

/// Section 3.11: the node dials a past member from its reservoir as a far neighbor, and sets `healing` in
/// `Connect`.
#[test]
fn failed_member_is_redialed_as_far_healing_link() {
    let mut stage = with_former_neighbors(8, 1, MemberStatus::Failed);
    stage.answers.insert(20, DialResponse::Welcome);
    stage.run_for(2 * MINUTE);
    assert_eq!(stage.outbound_far(), [20]);
    let healing = stage.sent(20, |frame| {
        matches!(frame, ControlFrame::Connect(connect) if connect.healing && connect.kind == LinkKind::Far)
    });
    assert_eq!(healing.len(), 1);
}

/// Section 3.11: when a member itself sends `LeavingMesh`, the node removes it from the reservoir of past
/// members to redial.
#[test]
fn member_that_left_is_never_dialed_again() {
    let mut stage = linked(&no_audits(), 2, |stage| stage.dialable_peers.extend([20]));
    stage.connect_near([20]);
    stage.peer_disconnects(20, DisconnectReason::LeavingMesh);
    stage.run_for(2 * 60 * MINUTE);
    assert_eq!(stage.dials_of(20), []);
}

/// Section 3.11: a third party's report that a member has left is not signed by that member, so the report
/// may be false.
#[test]
fn member_reported_left_by_others_is_still_dialed() {
    let mut stage = with_former_neighbors(2, 1, MemberStatus::Left);
    stage.run_for(2 * 60 * MINUTE);
    assert!(stage.dials_of(20).len() >= 5, "{:?}", stage.dials_of(20));
}

/// Section 3.11: while the node suspects a partition or has no neighbor, failed dials remove no past member
/// from its reservoir.
#[test]
fn offline_node_redials_past_members_without_limit() {
    let mut stage = with_former_neighbors(8, 1, MemberStatus::Failed);
    for n in 1..=8 {
        stage.peer_disconnects(n, DisconnectReason::LeavingMesh);
    }
    stage.run_for(60 * MINUTE);
    let dials = stage.dials_of(20);
    assert!(dials.len() > 100, "{}", dials.len());
    for pair in dials.windows(2).skip(1) {
        assert!(pair[1].since(pair[0]) <= 20 * SECOND * 5 / 4 + 3 * SECOND, "{pair:?}");
    }
}

/// Section 3.11: for half an hour, the node dials one past member from its reservoir every 2 s. The backoff
/// per member is at most 20 s, and no member is removed.
#[test]
fn suspected_partition_speeds_up_dials_of_past_members() {
    let mut stage = with_former_neighbors(8, 8, MemberStatus::Failed);
    stage.vouch = false;
    stage.run_for(10 * MINUTE);
    let before = stage.dials().len();
    assert!((15..=25).contains(&before), "one in half a minute: {before}");
    // Lose at least a quarter of the links, and at least two.
    for n in 6..=8 {
        stage.lose_link(n);
    }
    let suspected = stage.now;
    stage.run_for(29 * MINUTE);
    let dials = stage.dials().split_off(before);
    // Each of the eight entries is dialed about every 20 s.
    assert!(dials.len() > 29 * 60 / 20 * 6, "{}", dials.len());
    for pair in dials.windows(2) {
        assert!(pair[1].0.since(pair[0].0) >= 2 * SECOND * 3 / 4, "{pair:?}");
    }
    for n in 20..28 {
        let dials: Vec<Time> = stage.dials_of(n).into_iter().filter(|at| *at >= suspected).collect();
        for pair in dials.windows(2) {
            assert!(pair[1].since(pair[0]) <= 20 * SECOND * 5 / 4 + 15 * SECOND, "{pair:?}");
        }
        assert!(dials.len() > 50, "more often than one is forgiven otherwise: {}", dials.len());
    }
}

/// Section 3.11: the members of a larger mesh together dial about once a second.
#[test]
fn members_of_a_large_mesh_share_the_dials_of_past_members() {
    let mut stage = with_former_neighbors(8, 8, MemberStatus::Failed);
    stage.report_alive(1, 200..248);
    stage.vouch = false;
    for n in 6..=8 {
        stage.lose_link(n);
    }
    let before = stage.dials().len();
    stage.run_for(25 * MINUTE);
    // It is one of about sixty members.
    let dials = stage.dials().len() - before;
    assert!((12..=45).contains(&dials), "{dials}");
}

/// Section 5.4: in a large mesh, the member table holds only a sample of the members. A neighbor outside the
/// sample stays in the table only while it is linked.
#[test]
fn resampling_evicts_former_neighbors_outside_sample() {
    let mut config = Config::default();
    config.members_max = 4;
    let mut stage = Stage::without_audits(config);
    stage.connect_near(1..=7);
    stage.run_for(10 * SECOND);
    for n in 2..=7 {
        stage.lose_link(n);
    }
    stage.report_alive(1, 100..200);
    let stats = stage.node.stats();
    assert_eq!(stats.neighbors, 1);
    assert!(stats.members <= 4 + 1 + 1, "{} members are known, of which 4 may be", stats.members);
}

/// Sends the node reports about member 20, each given as (delay in seconds, status, epoch, incarnation).
/// Returns the time of each resulting event, with `true` for `MemberUp` and `false` for `MemberDown`.
fn member_events(said: &[(u32, MemberStatus, u64, u32)]) -> Vec<(u64, bool)> {
    let mut stage = linked(&no_audits(), 8, |_| ());
    let begun = stage.now;
    let mut member_events = Vec::new();
    let mut listen = |stage: &mut Stage, until: Time| {
        while stage.now < until {
            stage.run_for(SECOND / 2);
            let at = stage.now.since(begun).as_secs();
            member_events.extend(std::mem::take(&mut stage.events).iter().filter_map(|event| match event {
                Event::MemberUp { node, .. } if *node == id(20) => Some((at, true)),
                Event::MemberDown { node, .. } if *node == id(20) => Some((at, false)),
                _ => None,
            }));
        }
    };
    for (after, status, epoch, incarnation) in said {
        listen(&mut stage, begun + *after * SECOND);
        let facts = MemberFacts { incarnation: *incarnation, ..stage.record(20, *epoch).facts().clone() };
        let record = facts.unsigned().sign(Signature::from_bytes([7; 64]));
        let link = stage.link(1);
        stage.control(link, ControlFrame::Members(vec![Member { status: *status, record }]));
    }
    listen(&mut stage, begun + MINUTE);
    member_events
}

/// Section 3.10: the return of a failed member is reported no earlier than 10 s after its failure.
#[test]
fn late_alive_record_does_not_make_a_failed_member_flap() {
    use MemberStatus::{Alive, Failed};
    let crash = [(5, Alive, 1, 0), (10, Failed, 1, 0), (12, Alive, 1, 1)];
    assert_eq!(member_events(&crash), [(5, true), (10, false), (20, true)], "it was a false alarm");
    let twice = [&crash[..], &[(15, Failed, 1, 1)]].concat();
    assert_eq!(member_events(&twice), [(5, true), (10, false)]);
    let again = [&twice[..], &[(17, Alive, 1, 2)]].concat();
    assert_eq!(member_events(&again), [(5, true), (10, false), (20, true)], "whatever else was said of it");
    let anew = [&crash[..], &[(15, Alive, 2, 0)]].concat();
    assert_eq!(member_events(&anew), [(5, true), (10, false), (15, true)], "a new epoch is no last word");
    let late = [&crash[..2], &[(25, Alive, 1, 1)]].concat();
    assert_eq!(member_events(&late), [(5, true), (10, false), (25, true)]);
}
