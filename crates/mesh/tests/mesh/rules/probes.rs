//! Tests of one node's liveness probes: forwarding, timeouts, the local health score and audits
//! (docs/protocol.md section 3.10).

use std::time::Duration;

use peerchannel_mesh::{Config, DialFailure, Input};
use peerchannel_wire::{AdmissionRefusal, ControlFrame, RefuseReason};

use crate::stage::forty::{linked, no_audits};
use crate::stage::{DialResponse, SECOND, Stage, id};

const MINUTE: Duration = Duration::from_secs(60);
const MILLISECOND: Duration = Duration::from_millis(1);

/// Returns a converged node with `count` neighbors, none of which vouches for a suspect when probed.
fn unvouched(count: u16) -> Stage {
    let mut stage = linked(&no_audits(), count, |stage| stage.vouch = false);
    stage.run_for(MINUTE);
    stage
}

/// Fires the node's next timer `by` after its deadline.
fn fire_timer_late(stage: &mut Stage, by: Duration) {
    stage.now = stage.node.poll_timeout().unwrap() + by;
    stage.input(Input::Timeout);
}

/// Has neighbor `by` forward a probe for the suspect `about`.
fn forward_probe(stage: &mut Stage, by: u16, about: u16) {
    let link = stage.link(by);
    stage.control(link, ControlFrame::Probe { node: id(about), nonce: 7, spread: true });
}

/// Returns the number of positive probe results sent to a neighbor.
fn answers(stage: &Stage, to: u16) -> usize {
    stage.sent(to, |frame| *frame == ControlFrame::ProbeResult { nonce: 7, answers: true }).len()
}

/// Section 3.10: the node forwards a probe only once, but sends the result to every neighbor that sent it a
/// copy.
#[test]
fn probe_result_goes_to_every_sender_of_the_probe() {
    let mut stage = unvouched(4);
    forward_probe(&mut stage, 2, 50);
    forward_probe(&mut stage, 3, 50);
    assert_eq!(stage.probes_sent(1, 50).len(), 1, "passed on once");
    let link = stage.link(1);
    stage.control(link, ControlFrame::ProbeResult { nonce: 7, answers: true });
    assert_eq!([1, 2, 3, 4].map(|n| answers(&stage, n)), [0, 1, 1, 0]);
    forward_probe(&mut stage, 4, 50);
    assert_eq!([1, 2, 3, 4].map(|n| answers(&stage, n)), [0, 1, 1, 1], "also one that comes later");
}

/// Section 3.10.
#[test]
fn node_answers_a_pending_probe_once_it_has_a_link_to_the_suspect() {
    let mut stage = unvouched(3);
    forward_probe(&mut stage, 2, 50);
    stage.run_for(SECOND);
    assert_eq!(answers(&stage, 2), 0);
    stage.connect_near([50]);
    assert_eq!(answers(&stage, 2), 1);
}

/// Section 3.10: a node may have no neighbor when it begins to suspect a member. It must then send the
/// liveness probe to its next neighbor.
#[test]
fn outstanding_probe_is_sent_to_new_neighbor() {
    for neighbors in [8, 1] {
        let mut stage = unvouched(neighbors);
        stage.lose_link(neighbors);
        stage.run_for(SECOND / 2);
        stage.connect_near([9]);
        assert_eq!(stage.probes_sent(9, neighbors), [stage.now], "{neighbors}");
        stage.run_for(SECOND - MILLISECOND);
        assert!(!stage.reported_failed(neighbors), "{neighbors}");
        stage.run_for(2 * MILLISECOND);
        assert!(stage.reported_failed(neighbors), "{neighbors}");
    }
}

/// Section 3.10, local health: late timers raise a score that lengthens the probe timeout. A timer that is
/// more than 500 ms late adds one point, plus one per whole second. Ten seconds without a late timer subtract
/// one point.
#[test]
fn late_timers_extend_probe_timeout_up_to_cap() {
    // The number of late timers, their delay in ms, the quiet time in seconds, and the probe timeout in
    // seconds.
    let cases = [
        (1, 400, 0, 1),
        (1, 600, 0, 2),
        (1, 1200, 0, 3),
        (1, 1200, 10, 2),
        (1, 1200, 20, 1),
        (3, 1200, 0, 5),
    ];
    for (times, late, quiet, wait) in cases {
        let mut stage = unvouched(8);
        for _ in 0..times {
            fire_timer_late(&mut stage, Duration::from_millis(late));
        }
        stage.run_for(quiet * SECOND);
        stage.lose_link(8);
        stage.run_for(wait * SECOND - MILLISECOND);
        assert!(!stage.reported_failed(8), "{times} times {late} ms, {quiet} s");
        stage.run_for(2 * MILLISECOND);
        assert!(stage.reported_failed(8), "{times} times {late} ms, {quiet} s");
    }
}

/// Section 3.10: if a probe's timer fires late, the node was stalled, and an answer to the probe may have
/// arrived during the stall.
#[test]
fn probe_is_repeated_if_its_timer_fires_late() {
    for (late, asked) in [(400, 1), (600, 2)] {
        let mut stage = unvouched(8);
        stage.lose_link(8);
        stage.run_for(SECOND - MILLISECOND);
        stage.now = stage.now + MILLISECOND + Duration::from_millis(late);
        stage.input(Input::Timeout);
        assert_eq!(stage.probes_sent(1, 8).len(), asked, "{late} ms");
        assert_eq!(stage.reported_failed(8), asked == 1, "{late} ms");
    }
}

/// Section 3.10: a node defers its probes after its process was paused. The test covers a pause that the node
/// detects from a late timer, and a pause that the driver reports.
#[test]
fn node_defers_its_probes_by_two_seconds_after_a_long_process_pause() {
    /// A test case: its label, a function that pauses the node, and the seconds for which probes are then
    /// suppressed.
    type Case = (&'static str, fn(&mut Stage), u32);
    let cases: [Case; 4] = [
        ("1.9 s", |stage| fire_timer_late(stage, 1900 * MILLISECOND), 0),
        ("2.1 s", |stage| fire_timer_late(stage, 2100 * MILLISECOND), 2),
        ("5.9 s", |stage| fire_timer_late(stage, 5900 * MILLISECOND), 2),
        ("told of 3 s", |stage| stage.input(Input::Resumed { paused: 3 * SECOND }), 2),
    ];
    for (pause, sleep, withheld) in cases {
        let mut stage = unvouched(8);
        sleep(&mut stage);
        let awake = stage.now;
        stage.lose_link(8);
        stage.run_for(3 * SECOND);
        assert_eq!(stage.probes_sent(1, 8).first(), Some(&(awake + withheld * SECOND)), "{pause}");
    }
}

/// Section 3.10, waking up: the probes for lost links are spread over 50 ms per member.
#[test]
fn node_spreads_the_probes_for_links_that_it_lost_in_a_network_change() {
    let mut stage = linked(&no_audits(), 8, |_| ());
    stage.run_for(MINUTE);
    stage.mute.extend(2..=8);
    let changed = stage.now;
    stage.input(Input::NetworkChanged);
    stage.run_for(10 * SECOND);
    let probes = (2..=8).flat_map(|lost| stage.probes_sent(1, lost));
    let mut delays: Vec<Duration> = probes.map(|at| at.since(changed)).collect();
    delays.sort();
    assert_eq!(delays.len(), 7);
    let spread = 3 * SECOND..=3 * SECOND + 47 * 50 * MILLISECOND;
    assert!(delays.iter().all(|delay| spread.contains(delay)), "{delays:?}");
    assert!(delays[6] - delays[0] > SECOND, "{delays:?}");
}

/// Section 3.10, waking up: a large mesh that wakes together could not carry repeated probes.
#[test]
fn node_in_a_large_mesh_probes_once_for_each_link_that_it_lost_in_a_network_change() {
    let mut stage = linked(&no_audits(), 8, |_| ());
    for first in (200..500).step_by(50) {
        stage.report_alive(1, first..first + 50);
    }
    stage.run_for(MINUTE);
    stage.mute.extend(2..=8);
    let changed = stage.now;
    stage.input(Input::NetworkChanged);
    stage.run_for(MINUTE);
    for lost in 2..=8 {
        let probes = stage.probes_sent(1, lost);
        assert_eq!(probes.len(), 1, "{probes:?}");
        assert!(probes[0].since(changed) >= 15 * SECOND, "{probes:?}");
        assert!(!stage.reported_failed(lost));
    }
}

/// Section 3.10, waking up.
#[test]
fn node_queries_resolvers_immediately_after_waking_or_a_network_change() {
    for input in [Input::Resumed { paused: 6 * SECOND }, Input::NetworkChanged] {
        let mut stage = linked(&no_audits(), 8, |_| ());
        stage.run_for(30 * MINUTE);
        assert_ne!(stage.resolved.last(), Some(&stage.now));
        let what = format!("{input:?}");
        stage.input(input);
        assert_eq!(stage.resolved.last(), Some(&stage.now), "{what}");
    }
}

/// Runs a node until it first dials a member to check its liveness, and returns the node one second later.
/// The dial ends in `failure`.
fn audited(failure: &DialFailure) -> Stage {
    let mut stage = linked(&Config::default(), 8, |stage| {
        stage.dialable_peers.extend(101..140);
        stage.answers.extend((101..140).map(|n| (n, DialResponse::Fail(failure.clone()))));
    });
    stage.run_until(10 * MINUTE, "an audit", |stage| stage.node.stats().audits > 0);
    stage.run_for(SECOND);
    stage
}

/// Returns the number of probes sent to neighbor 1, for any suspect.
fn probe_count(stage: &Stage) -> usize {
    stage.sent(1, |frame| matches!(frame, ControlFrame::Probe { .. })).len()
}

/// Section 3.10: a node audits a member's liveness by dialing it. Even a refusal of that dial proves that the
/// member is alive.
#[test]
fn auditing_node_sends_a_probe_only_if_its_dial_does_not_reach_the_member() {
    let refused = DialFailure::Refused { reason: AdmissionRefusal::Busy, retry_after: None };
    let cases = [
        (DialFailure::Unreachable(String::new()), 1),
        (DialFailure::WrongNode(id(50)), 1),
        (refused, 0),
        (DialFailure::Oneself, 0),
    ];
    for (failure, asked) in cases {
        assert_eq!(probe_count(&audited(&failure)), asked, "{failure:?}");
    }
}

/// Section 3.10, liveness audit: once another node vouches for the audited member, the auditor needs no
/// further probe. If the vouching node later loses its link to the member, the vouching node sends probes
/// itself.
#[test]
fn answered_audit_probe_is_not_repeated() {
    let mut stage = audited(&DialFailure::Unreachable(String::new()));
    assert_eq!(stage.node.stats().suspects_vouched, 1);
    stage.run_for(20 * SECOND);
    assert_eq!(probe_count(&stage), 1, "who lost a link asks again after twelve seconds");
}

/// Section 3.10, liveness audit: if the node stores only a sample of the members, it multiplies the audit
/// interval by the ratio of mesh size to sample size.
#[test]
fn sampled_table_lengthens_the_audit_interval() {
    let audits = |members_max| {
        let mut config = Config::default();
        (config.audit_interval, config.members_max) = (30 * SECOND, members_max);
        let mut stage = Stage::new(&config);
        stage.dialable_peers.extend(101..301);
        stage.answers.extend((101..301).map(|n| (n, DialResponse::Refuse(RefuseReason::NodeBusy))));
        stage.connect_near([1]);
        stage.report_alive(1, 101..301);
        stage.connect_near(2..=8);
        stage.run_for(4 * 60 * MINUTE);
        // The member count includes the node itself, its neighbors and the sample.
        (stage.node.stats().audits, stage.node.stats().members)
    };
    let (all, everybody) = audits(1000);
    let (some, known) = audits(16);
    assert!((450..=510).contains(&all), "{all} in four hours");
    let larger = everybody / known;
    assert!((all / larger / 2..=all / larger * 2).contains(&some), "{some}, not {all} / {larger}");
}
