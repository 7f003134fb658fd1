//! Tests of one node's ticks and low-power links (docs/protocol.md sections 1.1 and 1.4).

use std::time::Duration;

use peerchannel_mesh::{Input, Time};
use peerchannel_wire::ControlFrame;

use crate::stage::forty::{linked, no_audits};
use crate::stage::{SECOND, id};

#[test]
fn node_vouches_over_a_low_power_link_and_tests_it_unless_the_suspect_asked_for_it() {
    for (node_asked, suspect_asked) in [(true, false), (false, true), (true, true)] {
        let mut stage = linked(&no_audits(), 4, |stage| stage.vouch = false);
        let (suspect, asker) = (stage.link(1), stage.link(2));
        if node_asked {
            stage.node.set_low_power(suspect);
        }
        if suspect_asked {
            stage.node.set_peer_low_power(suspect);
        }
        stage.control(asker, ControlFrame::Probe { node: id(1), nonce: 7, spread: true });
        let vouches = stage.sent(2, |frame| *frame == ControlFrame::ProbeResult { nonce: 7, answers: true });
        let expected = if suspect_asked { (1, 0) } else { (1, 1) };
        assert_eq!((vouches.len(), stage.probes_sent(1, 1).len()), expected, "{node_asked} {suspect_asked}");
    }
}

#[test]
fn only_a_low_power_node_confirms_its_links_after_a_short_pause() {
    for low_power in [false, true] {
        let mut stage = linked(&no_audits(), 4, |_| ());
        if low_power {
            stage.node.confirm_links_after_every_pause();
        }
        stage.run_for(60 * SECOND);
        stage.input(Input::Resumed { paused: Duration::from_millis(3300) });
        for neighbor in 1..=4 {
            let pings = stage.sent(neighbor, |frame| matches!(frame, ControlFrame::Ping { .. }));
            assert_eq!(pings.contains(&stage.now), low_power, "{neighbor}");
        }
    }
}

#[test]
fn digests_do_not_wait_for_a_tick_in_an_active_mesh() {
    let mut config = no_audits();
    config.origin_auth = false;
    let mut stage = linked(&config, 4, |_| ());
    // No jittered pause ends at such an odd time by chance.
    let (first, period) = (stage.now + Duration::from_nanos(7), SECOND);
    stage.node.align_timers(first, period);
    for sequence in 1..=120 {
        stage.peer_floods(1, sequence, 1);
        stage.run_for(SECOND);
    }
    let digests = stage.sent(2, |frame| matches!(frame, ControlFrame::Digest(_)));
    let is_within = |at: &&Time| (first + 40 * SECOND..first + 119 * SECOND).contains(*at);
    let is_tick = |at: &Time| at.since(first).as_nanos().is_multiple_of(period.as_nanos());
    let active: Vec<bool> = digests.iter().filter(is_within).map(is_tick).collect();
    assert!(!active.is_empty() && !active.contains(&true), "{active:?}");
}
