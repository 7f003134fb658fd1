//! Tests of the frames that one node sends when it tracks thousands of streams.

use peerchannel_mesh::{Config, Input, Lane};
use peerchannel_wire::{
    ChannelName, ControlFrame, CustodyRequest, DigestContent, Epoch, Extension, Features, HistoryPull,
    Position, Sequence, StreamId, StreamRange,
};

use crate::stage::{Action, SECOND, Stage, id};

/// A stream whose channel has the longest name.
fn stream(origin: u16, number: usize) -> StreamId {
    let channel = ChannelName::new(&format!("{number:0127}")).unwrap();
    StreamId { origin: id(origin), epoch: Epoch::new(1).unwrap(), channel }
}

fn message(stream: StreamId, sequence: u64) -> StreamRange {
    let sequence = Sequence::new(sequence).unwrap();
    StreamRange::new(stream, sequence, sequence).unwrap()
}

/// Returns a node that got its baseline from neighbor 1. `origins` gives each origin and its number of
/// streams, and each stream has one message.
fn following(origins: &[(u16, usize)]) -> Stage {
    let mut stage = Stage::new(&Config::default());
    stage.connect_near([1]);
    stage.report_alive(1, origins.iter().map(|(origin, _)| *origin));
    let streams = origins.iter().flat_map(|&(origin, count)| (0..count).map(move |n| stream(origin, n)));
    let positions = streams.map(|stream| Position { stream, contiguous: Sequence::ZERO.next() }).collect();
    stage.control(stage.link(1), ControlFrame::Baseline { positions, last: true });
    stage
}

fn frames_to(stage: &Stage, peer: u16) -> impl Iterator<Item = &ControlFrame> {
    stage.log.iter().filter_map(move |(_, to, action)| match action {
        Action::Send(frame) if *to == peer => Some(frame),
        _ => None,
    })
}

fn baseline_to(stage: &Stage, peer: u16) -> impl Iterator<Item = &Position> {
    frames_to(stage, peer).flat_map(|frame| match frame {
        ControlFrame::Baseline { positions, .. } => positions.as_slice(),
        _ => &[],
    })
}

#[test]
fn large_baseline_and_acks_respect_backpressure() {
    const STREAMS: usize = 32_768;
    let mut stage = following(&[(2, STREAMS)]);
    stage.features = !Features::CUSTODY;
    stage.peer_connects(2, |connect| connect.joining = true);
    let at_once: usize = frames_to(&stage, 2).map(|frame| frame.encode().len()).sum();
    assert!(at_once < 128 * 1024, "{at_once} bytes");
    stage.run_for(SECOND / 2);
    assert_eq!(baseline_to(&stage, 2).count(), STREAMS);
    let acks = |frame: &ControlFrame| if let ControlFrame::Ack(list) = frame { list.len() } else { 0 };
    assert_eq!(frames_to(&stage, 2).map(acks).sum::<usize>(), STREAMS);
}

#[test]
fn baseline_for_a_legacy_peer_starts_with_256_streams_per_origin() {
    let mut stage = following(&[(3, 1000), (4, 1)]);
    stage.features = !Features::CUSTODY;
    stage.peer_connects(2, |connect| connect.joining = true);
    stage.run_for(SECOND);
    assert_eq!(baseline_to(&stage, 2).position(|position| position.stream.origin == id(4)), Some(256));
    assert_eq!(baseline_to(&stage, 2).count(), 1001);
}

#[test]
fn node_defers_history_pulls_and_answers_until_the_control_queue_drains() {
    let mut stage = following(&[(3, 64)]);
    let (link, lane) = (stage.link(1), Lane::Control);
    stage.input(Input::QueueHigh { link, lane });
    let ranges: Vec<StreamRange> = (0..64).map(|number| message(stream(3, number), 1)).collect();
    let request = CustodyRequest { nonce: 1, ranges: ranges.clone(), hops_left: 0, transfer: true };
    stage.control(link, Extension::CustodyRequest(request).to_frame());
    stage.control(link, ControlFrame::HistoryPull(HistoryPull { nonce: u64::MAX, ranges }));
    let sent = |stage: &Stage| {
        let pulls = stage.sent(1, |frame| matches!(frame, ControlFrame::HistoryPull(_)));
        (pulls.len(), stage.sent(1, |frame| matches!(frame, ControlFrame::HistoryAnswer(_))).len())
    };
    assert_eq!(sent(&stage), (0, 0));
    stage.input(Input::QueueDrained { link, lane });
    stage.run_for(SECOND / 10);
    assert_eq!(sent(&stage), (64, 1));
}

#[test]
fn node_asks_another_neighbor_for_its_stream_position_after_a_pull_is_refused() {
    let mut stage = following(&[(3, 4000)]);
    stage.connect_near([2]);
    let missing = message(stream(3, 7), 2);
    stage.control(stage.link(1), ControlFrame::Announce(vec![missing.clone()]));
    stage.run_until(SECOND, "a pull", |s| !s.sent(1, |f| matches!(f, ControlFrame::Pull(_))).is_empty());
    stage.log.clear();
    stage.control(stage.link(1), ControlFrame::Gone(vec![missing.clone()]));
    stage.run_for(SECOND / 10);
    let asks = |frame: &ControlFrame| {
        let ControlFrame::Digest(ranges) = frame else { return false };
        ranges.iter().any(|range| {
            matches!(range.content, DigestContent::Positions { reply: true, .. })
                && (range.from.as_ref(), &range.until) == (Some(missing.stream()), &Some(stream(3, 8)))
        })
    };
    assert_eq!(stage.sent(2, asks).len(), 1);
}
