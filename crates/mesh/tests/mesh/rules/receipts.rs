//! Tests of how one node handles roll calls (docs/protocol.md section 4.6). A publisher uses a roll call to
//! collect the aggregated acknowledgements of all members.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Config, Event, Input};
use peerchannel_wire::{
    ChannelName, ControlFrame, DataFrame, Epoch, Extension, Features, Flood, NodeId, Position, Receipt,
    RollCall, Route, Sequence, StreamId, StreamRange, UnsignedBatch,
};

use crate::stage::{Action, ME, SECOND, Stage, id};

/// An origin that is not a neighbor.
const ORIGIN: u16 = 0x7000;

fn seq(n: u64) -> Sequence {
    Sequence::new(n).unwrap()
}

fn stream() -> StreamId {
    StreamId { origin: id(ORIGIN), epoch: Epoch::new(1).unwrap(), channel: ChannelName::new("c").unwrap() }
}

/// Returns a node with neighbors 1 to `count` in a large mesh, with origin authentication off.
fn stage(count: u16) -> Stage {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.connect_near(1..=count);
    stage.report_alive(1, (100..120).chain([ORIGIN]));
    let link = stage.link(1);
    stage.control(link, ControlFrame::Baseline { positions: vec![], last: true });
    stage.run_for(6 * SECOND);
    stage.log.clear();
    stage
}

/// Has neighbor `by` push one message of the origin.
fn push(stage: &mut Stage, by: u16, sequence: u64) {
    let batch = UnsignedBatch::new(seq(sequence), 0, vec![Bytes::from_static(b"x")]).unwrap().sign(None);
    let flood = Flood { stream: stream(), hops: 1, route: Route::AllLinks, batch: Arc::new(batch) };
    let link = stage.link(by);
    stage.input(Input::Data { link, frame: DataFrame::Flood(flood) });
}

/// Has neighbor `by` forward a roll call, which asks for acknowledgements of the messages `first..=last`.
fn call(stage: &mut Stage, by: u16, nonce: u64, first: u64, last: u64) {
    let messages = StreamRange::new(stream(), seq(first), seq(last)).unwrap();
    let link = stage.link(by);
    let call = RollCall { nonce, messages, route: Route::AllLinks, count: false };
    stage.control(link, ControlFrame::RollCall(call));
}

fn answer(stage: &mut Stage, by: u16, nonce: u64, position: u64, members: u32, complete: bool) {
    let link = stage.link(by);
    let receipt = Receipt { nonce, position: seq(position), members, complete };
    stage.control(link, ControlFrame::Receipt(receipt));
}

/// Drains the log, and returns each receipt that the node sent as (recipient, nonce, position, member count,
/// whether complete).
fn answers(stage: &mut Stage) -> Vec<(u16, u64, u64, u32, bool)> {
    let log = std::mem::take(&mut stage.log);
    let receipts = log.into_iter().filter_map(|(_, to, action)| match action {
        Action::Send(ControlFrame::Receipt(r)) => {
            Some((to, r.nonce, r.position.get(), r.members, r.complete))
        }
        _ => None,
    });
    receipts.collect()
}

/// Drains the log, and returns the recipient and nonce of each roll call that the node sent.
fn asked(stage: &mut Stage) -> Vec<(u16, u64)> {
    let log = std::mem::take(&mut stage.log);
    let calls = log.into_iter().filter_map(|(_, to, action)| match action {
        Action::Send(ControlFrame::RollCall(call)) => Some((to, call.nonce)),
        _ => None,
    });
    calls.collect()
}

/// Drains the log, and returns the recipient of each report of an awaited member, and that member.
fn awaited(stage: &mut Stage) -> Vec<(u16, NodeId)> {
    let log = std::mem::take(&mut stage.log);
    let reports = log.into_iter().filter_map(|(_, to, action)| {
        let Action::Send(ControlFrame::Direct { payload, .. }) = action else { return None };
        let Ok(Some(Extension::Awaited { member, .. })) = Extension::decode(payload) else { return None };
        Some((to, member))
    });
    reports.collect()
}

#[test]
fn awaited_member_is_reported_upstream_when_it_changes() {
    let mut stage = stage(2);
    call(&mut stage, 1, 77, 1, 1);
    stage.run_for(SECOND);
    assert_eq!(awaited(&mut stage), [], "this node lacks the message itself");

    push(&mut stage, 1, 1);
    stage.run_for(SECOND);
    assert_eq!(awaited(&mut stage), [(1, id(2))]);

    stage.control(stage.link(2), Extension::Awaited { nonce: 77, member: id(100) }.to_frame());
    stage.run_for(SECOND);
    assert_eq!(awaited(&mut stage), [(1, id(100))]);
}

#[test]
fn roll_call_is_forwarded_and_receipts_are_summed() {
    let mut stage = stage(4);
    push(&mut stage, 1, 1);
    stage.log.clear();
    call(&mut stage, 1, 7, 1, 1);
    assert_eq!(asked(&mut stage), [(2, 7), (3, 7), (4, 7)]);
    answer(&mut stage, 2, 7, 1, 5, true);
    answer(&mut stage, 3, 7, 1, 2, false);
    answer(&mut stage, 4, 7, 1, 0, true);
    assert_eq!(answers(&mut stage), [], "some are still asked behind 3");
    stage.run_for(SECOND / 4);
    assert_eq!(answers(&mut stage), [(1, 7, 1, 8, false)], "what is known meanwhile");
    answer(&mut stage, 3, 7, 1, 3, true);
    assert_eq!(answers(&mut stage), [(1, 7, 1, 9, true)], "5 + 3 + itself");
    answer(&mut stage, 3, 7, 1, 99, true);
    assert_eq!(answers(&mut stage), [], "it is answered for good");
}

/// Two neighbors that forward the same roll call to each other must not deadlock, and no member may be
/// counted twice.
#[test]
fn duplicate_roll_call_gets_an_empty_receipt() {
    let mut stage = stage(3);
    push(&mut stage, 1, 1);
    stage.log.clear();
    call(&mut stage, 1, 7, 1, 1);
    assert_eq!(asked(&mut stage), [(2, 7), (3, 7)]);
    call(&mut stage, 2, 7, 1, 1);
    assert_eq!(answers(&mut stage), [(2, 7, 1, 0, true)]);
    answer(&mut stage, 2, 7, 1, 0, true);
    answer(&mut stage, 3, 7, 1, 1, true);
    assert_eq!(answers(&mut stage), [(1, 7, 1, 2, true)]);
    call(&mut stage, 3, 7, 1, 1);
    assert_eq!(answers(&mut stage), [(3, 7, 1, 0, true)], "also when it is over");
}

#[test]
fn node_answers_a_roll_call_only_once_the_messages_in_question_arrive() {
    let mut stage = stage(1);
    call(&mut stage, 1, 7, 1, 2);
    stage.run_for(SECOND);
    assert_eq!(answers(&mut stage), []);
    push(&mut stage, 1, 1);
    stage.run_for(SECOND / 4);
    assert_eq!(answers(&mut stage), [(1, 7, 1, 0, false)]);
    push(&mut stage, 1, 2);
    assert_eq!(answers(&mut stage), [(1, 7, 2, 1, true)]);
}

/// A node counts a neighbor that opted out of a channel as a receiver of a message as soon as the node itself
/// has that message. The node retains the channel's messages on that neighbor's behalf.
#[test]
fn node_counts_an_unsubscribed_neighbor_as_a_receiver_once_it_has_the_message_itself() {
    let mut stage = stage(2);
    let link = stage.link(2);
    stage.control(link, ControlFrame::Unwanted(vec![stream()]));
    call(&mut stage, 1, 7, 1, 1);
    answer(&mut stage, 2, 7, 1, 1, true);
    stage.run_for(SECOND);
    assert!(answers(&mut stage).iter().all(|(.., members, _)| *members == 0));
    push(&mut stage, 1, 1);
    assert_eq!(answers(&mut stage), [(1, 7, 1, 2, true)]);
}

/// A node's position advances past gaps, so the position alone does not prove that the node has the messages.
#[test]
fn node_with_a_gap_is_not_counted_as_a_receiver() {
    let mut stage = stage(1);
    push(&mut stage, 1, 3);
    stage.run_for(40 * SECOND);
    assert!(stage.events.iter().any(|event| matches!(event, Event::Gap { .. })));
    stage.log.clear();
    call(&mut stage, 1, 7, 2, 3);
    call(&mut stage, 1, 8, 3, 3);
    assert_eq!(answers(&mut stage), [(1, 7, 3, 0, true), (1, 8, 3, 1, true)]);
}

#[test]
fn roll_calls_stop_waiting_for_a_lagging_neighbor_until_it_catches_up() {
    let mut stage = stage(3);
    push(&mut stage, 1, 1);
    call(&mut stage, 1, 7, 1, 1);
    answer(&mut stage, 2, 7, 1, 1, true);
    stage.run_for(9 * SECOND);
    assert_eq!(answers(&mut stage).last(), Some(&(1, 7, 1, 2, false)));
    stage.run_for(2 * SECOND);
    assert_eq!(answers(&mut stage), [(1, 7, 1, 2, true)], "3 said nothing");
    assert_eq!(stage.node.stats().left_behind, 1);
    call(&mut stage, 1, 8, 1, 1);
    answer(&mut stage, 2, 8, 1, 1, true);
    assert_eq!(answers(&mut stage), [(1, 8, 1, 2, true)], "it is asked, and not waited for");
    answer(&mut stage, 3, 8, 1, 1, true);
    call(&mut stage, 1, 9, 1, 1);
    answer(&mut stage, 2, 9, 1, 1, true);
    assert_eq!(answers(&mut stage), [], "it has caught up");
}

#[test]
fn shared_roll_call_is_answered_only_once_the_messages_of_all_its_channels_arrive() {
    let mut stage = stage(1);
    let other = StreamId { channel: ChannelName::new("other").unwrap(), ..stream() };
    let ranges = vec![StreamRange::new(other.clone(), seq(1), seq(1)).unwrap()];
    let link = stage.link(1);
    stage.control(link, Extension::AlsoCalled { nonce: 7, ranges }.to_frame());
    call(&mut stage, 1, 7, 1, 1);
    push(&mut stage, 1, 1);
    stage.run_for(SECOND);
    assert_eq!(answers(&mut stage), [], "a position would claim all channels");
    let batch = UnsignedBatch::new(seq(1), 0, vec![Bytes::from_static(b"x")]).unwrap().sign(None);
    let flood = Flood { stream: other, hops: 1, route: Route::AllLinks, batch: Arc::new(batch) };
    stage.input(Input::Data { link, frame: DataFrame::Flood(flood) });
    assert_eq!(answers(&mut stage), [(1, 7, 1, 1, true)]);
}

#[test]
fn neighbor_is_awaited_while_it_takes_the_minimum_rate_in_other_channels() {
    let mut stage = stage(2);
    push(&mut stage, 1, 1);
    call(&mut stage, 1, 7, 1, 1);
    for (bytes, stragglers) in [(70_000, 0), (50_000, 1)] {
        for _ in 0..25 {
            stage.control(stage.link(2), Extension::Progress { nonce: 7, bytes }.to_frame());
            stage.run_for(SECOND);
        }
        assert_eq!(stage.node.stats().left_behind, stragglers);
    }
}

#[test]
fn roll_call_total_includes_the_partial_count_from_a_neighbor_whose_link_was_lost() {
    let mut stage = stage(3);
    push(&mut stage, 1, 1);
    stage.log.clear();
    call(&mut stage, 1, 7, 1, 1);
    answer(&mut stage, 2, 7, 1, 4, false);
    answer(&mut stage, 3, 7, 1, 1, true);
    assert_eq!(answers(&mut stage), [], "2 has more to say");
    stage.lose_link(2);
    assert_eq!(answers(&mut stage), [(1, 7, 1, 6, true)]);
}

/// Publishes a message and starts counting the members that have it. Returns the token of the count.
fn count(stage: &mut Stage, within: Duration) -> u64 {
    let channel = ChannelName::new("c").unwrap();
    let published = stage.node.publish(stage.now, &channel, Bytes::from_static(b"x")).unwrap();
    let token = stage.node.count_members_with(stage.now, &channel, published.sequence, within).unwrap();
    stage.drain();
    let position = Position { stream: published.stream, contiguous: published.sequence };
    stage.control(stage.link(1), ControlFrame::Ack(vec![position]));
    token
}

fn reached(stage: &Stage, token: u64) -> Option<(usize, usize)> {
    stage.events.iter().find_map(|event| match event {
        Event::Reached { token: other, members, of } if *other == token => Some((*members, *of)),
        _ => None,
    })
}

#[test]
fn roll_call_repeats_until_complete_or_timeout() {
    for all in [true, false] {
        let mut stage = stage(2);
        let members = stage.node.members().count() - 1;
        let token = count(&mut stage, 5 * SECOND);
        let first = asked(&mut stage);
        assert_eq!(first.iter().map(|(to, _)| *to).collect::<Vec<_>>(), [1, 2]);
        let half = u32::try_from(members / 2).unwrap();
        answer(&mut stage, 1, first[0].1, 1, half, true);
        answer(&mut stage, 2, first[0].1, 1, 1, true);
        assert_eq!(reached(&stage, token), None);
        stage.run_for(SECOND);
        let again = asked(&mut stage);
        assert!(again[0].1 != first[0].1, "a new call: nobody would answer the same twice");
        if all {
            let rest = u32::try_from(members).unwrap() - half;
            answer(&mut stage, 1, again[0].1, 1, half, true);
            answer(&mut stage, 2, again[0].1, 1, rest, true);
            assert_eq!(reached(&stage, token), Some((members, members)));
        } else {
            stage.run_for(5 * SECOND);
            assert_eq!(reached(&stage, token), Some((members / 2 + 1, members)));
        }
    }
}

#[test]
fn legacy_neighbors_are_counted_by_their_acks() {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.features = Features::NEIGHBORHOOD | Features::MEMBERSHIP | Features::TREES;
    stage.connect_near([1, 2]);
    stage.run_for(6 * SECOND);
    stage.log.clear();
    let token = count(&mut stage, 5 * SECOND);
    let stream =
        StreamId { origin: ME, epoch: Epoch::new(1).unwrap(), channel: ChannelName::new("c").unwrap() };
    for n in [1, 2] {
        let link = stage.link(n);
        let position = Position { stream: stream.clone(), contiguous: seq(1) };
        stage.control(link, ControlFrame::Ack(vec![position]));
    }
    stage.run_for(SECOND);
    assert_eq!(asked(&mut stage), [], "they do not know the frame");
    assert_eq!(reached(&stage, token), Some((2, 2)));
}
