//! Tests of [`JoinBaseline`] with a stream table, in isolation from the rest of broadcast.

use std::time::Duration;

use peerchannel_wire::Sequence;
use peerchannel_wire::limits::EXTENSION_STREAMS_MAX;

use super::*;
use crate::broadcast::env::BroadcastEvent;
use crate::broadcast::env::tests::{Lower, seq};
use crate::broadcast::stream::StreamTable;

fn at(secs: u64) -> Time {
    Time::ZERO + Duration::from_secs(secs)
}

#[test]
fn stream_starts_after_its_baseline_position() {
    let mut lower = Lower::new();
    let (baseline, mut streams) =
        (JoinBaseline::new(at(0)), StreamTable::new(&lower.cx.config, lower.cx.me.node));
    let (remote, own) = (lower.stream(1), lower.stream(0));
    let positions = [&remote, &own].map(|stream| Position { stream: stream.clone(), contiguous: seq(5) });
    baseline.on_positions(&mut lower.cx, &mut streams, at(0), LinkId(1), &positions);
    assert_eq!(streams.position_of(&lower.cx, &remote), seq(5));
    assert_eq!((streams.position_of(&lower.cx, &own), streams.len()), (Sequence::ZERO, 1));
}

#[test]
fn node_stops_waiting_for_a_baseline_if_all_its_neighbors_are_joining() {
    let mut lower = Lower::new();
    let (mut baseline, streams) =
        (JoinBaseline::new(at(0)), StreamTable::new(&lower.cx.config, lower.cx.me.node));
    let discovery = Discovery { asking: false, in_parts: false };
    for link in 1..=3 {
        assert!(
            baseline.on_deadline(&mut lower.env(), at(1), discovery).is_none(),
            "link {link} may know it"
        );
        let event = baseline.send_or_defer(&mut lower.env(), &streams, at(0), LinkId(link));
        assert!(matches!(event, Some(BroadcastEvent::BaselineWanted)));
    }
    let event = baseline.on_deadline(&mut lower.env(), at(1), discovery);
    assert!(matches!(event, Some(BroadcastEvent::BaselineComplete { from: None })));
    assert!(baseline.fix_baseline(&mut lower.cx) && !baseline.fix_baseline(&mut lower.cx));
}

#[test]
fn baseline_timeout_is_extended_when_a_full_frame_of_timelines_arrives() {
    let mut baseline = JoinBaseline::new(at(0));
    assert!(!baseline.has_timed_out(at(4), at(0)) && baseline.has_timed_out(at(5), at(0)));
    baseline.record_timeline_frame(at(4), EXTENSION_STREAMS_MAX);
    assert!(!baseline.has_timed_out(at(8), at(0)) && baseline.has_timed_out(at(9), at(0)));
}
