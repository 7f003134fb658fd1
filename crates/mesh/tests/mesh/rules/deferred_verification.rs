//! Tests of the rule that a link authenticates its publisher's batches for delivery, but not for other nodes
//! (docs/protocol.md section 4.3).

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_mesh::{Config, Input};
use peerchannel_wire::{
    ChannelName, ControlFrame, DataFrame, DisconnectReason, Epoch, Flood, HistoryPull, LoggedBatch, Route,
    Sequence, Signature, StreamId, StreamRange, UnsignedBatch,
};

use crate::stage::{BAD_SIGNATURE, SECOND, Stage, id};

const PUBLISHER: u16 = 1;
const OTHER: u16 = 2;
const GOOD_SIGNATURE: Signature = Signature::from_bytes([1; 64]);

thread_local! {
    /// Number of deferred verifications that the node has made.
    static DEFERRED: Cell<usize> = const { Cell::new(0) };
}

fn stream() -> StreamId {
    StreamId { origin: id(PUBLISHER), epoch: Epoch::new(1).unwrap(), channel: ChannelName::new("c").unwrap() }
}

fn seq(number: u64) -> Sequence {
    Sequence::new(number).unwrap()
}

fn range(first: u64, last: u64) -> Vec<StreamRange> {
    vec![StreamRange::new(stream(), seq(first), seq(last)).unwrap()]
}

fn batch(sequence: u64) -> UnsignedBatch {
    UnsignedBatch::new(seq(sequence), 0, vec![Bytes::from_static(b"x")]).unwrap()
}

fn flood(sequence: u64, signature: Signature) -> Flood {
    Flood {
        stream: stream(),
        hops: 0,
        route: Route::OwnTree,
        batch: Arc::new(batch(sequence).sign(Some(signature))),
    }
}

fn receive(stage: &mut Stage, from: u16, flood: Flood) {
    stage.input(Input::Data { link: stage.link(from), frame: DataFrame::Flood(flood) });
}

/// Returns a node in a fully connected mesh that has received nothing yet.
fn mesh() -> Stage {
    DEFERRED.set(0);
    let mut stage = Stage::without_audits(Config::default());
    stage.node.defer_verification(|_, _, signature| {
        DEFERRED.set(DEFERRED.get() + 1);
        *signature != BAD_SIGNATURE
    });
    stage.connect_near(1..=3);
    stage.control(stage.link(PUBLISHER), ControlFrame::Baseline { positions: vec![], last: true });
    stage.run_for(20 * SECOND);
    stage.verifications = 0;
    stage
}

/// Returns a node that has received the publisher's first batch, and then one batch for each of `signatures`.
fn member(signatures: &[Signature]) -> Stage {
    let mut stage = mesh();
    for (sequence, signature) in (1..).zip([GOOD_SIGNATURE].iter().chain(signatures)) {
        receive(&mut stage, PUBLISHER, flood(sequence, *signature));
    }
    assert_eq!((stage.delivered, stage.verifications, DEFERRED.get()), (signatures.len() + 1, 1, 0));
    assert_eq!(stage.pushed, []);
    stage
}

#[track_caller]
fn assert_only_dropped(stage: &Stage, offender: u16) {
    let drops: Vec<_> = stage.drops().into_iter().map(|(_, peer, reason)| (peer, reason)).collect();
    assert_eq!(drops, [(offender, DisconnectReason::ProtocolViolation)]);
    assert_eq!(stage.node.stats().bad_signatures, 1);
}

#[test]
fn batch_from_its_publisher_is_verified_once_when_it_is_first_served() {
    let mut stage = member(&[GOOD_SIGNATURE; 3]);
    for puller in [2, 3] {
        stage.control(stage.link(puller), ControlFrame::Pull(range(1, 3)));
    }
    assert_eq!((stage.pushed.len(), DEFERRED.get()), (6, 2));
    assert_eq!(stage.drops(), []);
}

#[test]
fn badly_signed_batch_is_reported_as_gone_and_its_publisher_is_dropped() {
    let mut stage = member(&[GOOD_SIGNATURE, BAD_SIGNATURE, GOOD_SIGNATURE]);
    stage.control(stage.link(OTHER), ControlFrame::Pull(range(1, 4)));
    assert_eq!(stage.pushed.len(), 3);
    assert_eq!(stage.sent(OTHER, |frame| *frame == ControlFrame::Gone(range(3, 3))).len(), 1);
    assert_only_dropped(&stage, PUBLISHER);
}

#[test]
fn badly_signed_batch_is_not_served_as_history() {
    let mut stage = member(&[BAD_SIGNATURE]);
    stage
        .control(stage.link(OTHER), ControlFrame::HistoryPull(HistoryPull { nonce: 1, ranges: range(2, 2) }));
    assert_eq!(stage.pushed, []);
    let is_gone =
        |frame: &_| matches!(frame, ControlFrame::HistoryAnswer(answer) if answer.gone == range(2, 2));
    assert_eq!(stage.sent(OTHER, is_gone).len(), 1);
    assert_only_dropped(&stage, PUBLISHER);
}

#[test]
fn bad_signature_found_by_the_driver_evicts_only_that_batch_and_later_ones() {
    let mut stage = member(&[GOOD_SIGNATURE, BAD_SIGNATURE, BAD_SIGNATURE]);
    assert_eq!(stage.node.retention().at_or_after(&stream(), seq(3)), None);
    stage.input(Input::Timeout);
    assert_only_dropped(&stage, PUBLISHER);
    assert_eq!(stage.node.retention().at_or_before(&stream(), seq(4)).unwrap().first(), seq(2));
    assert_eq!(DEFERRED.get(), 2);
}

#[test]
fn verified_copy_replaces_an_unverified_one() {
    let mut stage = member(&[BAD_SIGNATURE]);
    let Flood { stream, batch, .. } = flood(2, GOOD_SIGNATURE);
    stage.node.retain(&LoggedBatch { stream, batch, stored_ms: 0 });
    stage.control(stage.link(OTHER), ControlFrame::Pull(range(2, 2)));
    assert_eq!((stage.pushed.len(), DEFERRED.get()), (1, 0));
}

#[test]
fn one_history_pull_makes_a_bounded_number_of_verifications() {
    let mut stage = member(&[GOOD_SIGNATURE; 1000]);
    let pull = HistoryPull { nonce: 1, ranges: range(2, 1001) };
    stage.control(stage.link(OTHER), ControlFrame::HistoryPull(pull));
    assert!((1..=256).contains(&DEFERRED.get()), "{}", DEFERRED.get());
    let rest = range(DEFERRED.get() as u64 + 2, 1001);
    let is_postponed =
        |frame: &_| matches!(frame, ControlFrame::HistoryAnswer(answer) if answer.later == rest);
    assert_eq!(stage.sent(OTHER, is_postponed).len(), 1);
}

#[test]
fn redelivery_to_the_application_needs_no_verification() {
    let stage = member(&[GOOD_SIGNATURE]);
    assert_eq!(stage.node.replay(&range(2, 2)[0]).len(), 1);
    assert!(stage.node.retention().attributes(&stream(), seq(2)).is_some());
    assert_eq!(DEFERRED.get(), 0);
}

#[test]
fn one_burst_of_pulled_batches_makes_a_bounded_number_of_verifications() {
    let mut stage = member(&[GOOD_SIGNATURE; 1000]);
    stage.control(stage.link(OTHER), ControlFrame::Pull(range(2, 1001)));
    assert!((1..=256).contains(&DEFERRED.get()), "{}", DEFERRED.get());
    stage.run_for(SECOND / 10);
    assert_eq!((stage.pushed.len(), DEFERRED.get()), (1000, 1000));
}

/// Checks that a bad signature is detected on arrival. `prepare` returns the sender and may change the batch.
#[track_caller]
fn check_rejected_on_arrival(prepare: impl FnOnce(&mut Stage, &mut Flood) -> u16) {
    let (mut stage, mut flood) = (member(&[]), flood(2, BAD_SIGNATURE));
    let from = prepare(&mut stage, &mut flood);
    stage.verifications = 0;
    receive(&mut stage, from, flood);
    assert_eq!((stage.delivered, stage.verifications, stage.pushed.len()), (1, 1, 0));
    assert_eq!(stage.node.take_retained(), []);
    assert_only_dropped(&stage, from);
}

#[test]
fn batch_that_another_member_forwards_is_verified_on_arrival() {
    check_rejected_on_arrival(|_, _| OTHER);
}

#[test]
fn first_batch_of_a_stream_is_verified_on_arrival() {
    check_rejected_on_arrival(|_, flood| {
        flood.stream.channel = ChannelName::new("new").unwrap();
        PUBLISHER
    });
}

#[test]
fn batch_that_this_node_forwards_is_verified_on_arrival() {
    check_rejected_on_arrival(|_, flood| {
        flood.route = Route::AllLinks;
        PUBLISHER
    });
    check_rejected_on_arrival(|stage, _| {
        stage.connect_near([4]);
        PUBLISHER
    });
    check_rejected_on_arrival(|_, flood| {
        let swarmed = UnsignedBatch::new(flood.batch.first(), 0, vec!["x".into()]).unwrap().in_swarm(true);
        flood.batch = Arc::new(swarmed.sign(Some(BAD_SIGNATURE)));
        PUBLISHER
    });
}

#[test]
fn batch_that_is_stored_or_cached_as_a_value_is_verified_on_arrival() {
    check_rejected_on_arrival(|stage, _| {
        stage.node.set_archive(stage.now);
        PUBLISHER
    });
    check_rejected_on_arrival(|_, flood| {
        flood.batch = Arc::new(batch(2).with_keys(vec![(0, "key".into())]).sign(Some(BAD_SIGNATURE)));
        PUBLISHER
    });
}
