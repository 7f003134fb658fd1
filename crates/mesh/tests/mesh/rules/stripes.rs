//! Tests of how one node handles striping (docs/protocol.md section 4.17). A publisher that stripes sends
//! each batch to only one neighbor, which forwards the batch to the others.

use bytes::Bytes;
use peerchannel_mesh::{Config, Input, Lane};
use peerchannel_wire::{
    ChannelName, ControlFrame, DataFrame, DisconnectReason, Epoch, Extension, Features, Flood, NodeId,
    Position, Route, Sequence, StreamId, StreamRange,
};

use crate::stage::{Action, ME, SECOND, Stage, id};

/// The neighbor, out of 1 to 4, that is the publisher.
const PUBLISHER: u16 = 1;

/// The neighbor that emulates the first release.
const LEGACY: u16 = 4;

fn stream_of(origin: NodeId) -> StreamId {
    StreamId { origin, epoch: Epoch::new(1).unwrap(), channel: ChannelName::new("c").unwrap() }
}

/// Returns a node in a fully connected mesh whose neighbors are no longer new.
fn mesh() -> Stage {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.connect_near(1..LEGACY);
    stage.features = stage.features & !Features::STRIPES;
    stage.connect_near([LEGACY]);
    stage.control(stage.link(PUBLISHER), ControlFrame::Baseline { positions: vec![], last: true });
    stage.run_for(20 * SECOND);
    stage
}

fn member() -> Stage {
    let mut stage = mesh();
    arrives(&mut stage, PUBLISHER, 1);
    stage
}

fn range(first: u64, last: u64) -> StreamRange {
    let [first, last] = [first, last].map(|sequence| Sequence::new(sequence).unwrap());
    StreamRange::new(stream_of(id(PUBLISHER)), first, last).unwrap()
}

fn notice(stage: &mut Stage, by: u16, sequence: u64, forwarder: NodeId) {
    let messages = range(sequence, sequence);
    stage.control(stage.link(by), Extension::Stripe { messages, forwarder }.to_frame());
}

fn arrives(stage: &mut Stage, by: u16, sequence: u64) {
    let DataFrame::Flood(flood) = stage.flood(sequence, 1) else { unreachable!() };
    let flood = Flood { stream: stream_of(id(PUBLISHER)), route: Route::OwnTree, ..flood };
    stage.input(Input::Data { link: stage.link(by), frame: DataFrame::Flood(flood) });
}

fn take_pushed(stage: &mut Stage) -> Vec<u16> {
    stage.pushed.drain(..).map(|(to, _)| to).collect()
}

/// Returns the source and sequence number of each pulled message.
fn pulled(stage: &Stage) -> Vec<(u16, u64)> {
    let mut pulled = Vec::new();
    for (_, from, action) in &stage.log {
        let Action::Send(ControlFrame::Pull(ranges)) = action else { continue };
        pulled.extend(
            ranges.iter().flat_map(|range| range.first().get()..=range.last().get()).map(|n| (*from, n)),
        );
    }
    pulled
}

#[test]
fn striped_batch_is_forwarded_once_whether_it_or_its_notice_comes_first() {
    let mut stage = member();
    notice(&mut stage, PUBLISHER, 2, ME);
    arrives(&mut stage, PUBLISHER, 2);
    assert_eq!(take_pushed(&mut stage), [2, 3]);

    arrives(&mut stage, PUBLISHER, 3);
    for sequence in [3, 3, 2, 1] {
        notice(&mut stage, PUBLISHER, sequence, ME);
    }
    assert_eq!(take_pushed(&mut stage), [2, 3]);

    notice(&mut stage, PUBLISHER, 4, id(2));
    arrives(&mut stage, 2, 4);
    assert_eq!(take_pushed(&mut stage), [], "another member's stripe");
}

/// Returns a node that expects messages 2 and 5 from neighbor 2, and 3 from neighbor 3. Only message 4 has
/// arrived.
fn waiting() -> Stage {
    let mut stage = member();
    for (sequence, forwarder) in [(2, id(2)), (3, id(3)), (4, ME), (5, id(2))] {
        notice(&mut stage, PUBLISHER, sequence, forwarder);
    }
    arrives(&mut stage, PUBLISHER, 4);
    stage
}

#[test]
fn stripes_of_silent_forwarder_are_pulled_from_publisher() {
    let mut stage = waiting();
    stage.run_for(SECOND * 19 / 10);
    assert_eq!(pulled(&stage), []);
    stage.run_until(SECOND / 2, "it pulls", |stage| !pulled(stage).is_empty());
    assert_eq!(pulled(&stage), [(PUBLISHER, 2), (PUBLISHER, 5)]);

    notice(&mut stage, PUBLISHER, 6, id(2));
    notice(&mut stage, PUBLISHER, 7, id(3));
    assert_eq!(pulled(&stage)[2..], [(PUBLISHER, 6)], "it is not waited for again");
}

#[test]
fn announced_stripes_are_pulled_from_the_announcer() {
    let mut stage = waiting();
    stage.control(stage.link(2), ControlFrame::Announce(vec![range(2, 5)]));
    assert_eq!(pulled(&stage), [(2, 2), (2, 5)]);

    stage.control(stage.link(3), ControlFrame::Announce(vec![range(6, 6)]));
    notice(&mut stage, PUBLISHER, 6, id(3));
    notice(&mut stage, PUBLISHER, 7, ME);
    stage.control(stage.link(PUBLISHER), ControlFrame::Announce(vec![range(7, 7)]));
    assert_eq!(pulled(&stage)[2..], [(3, 6), (PUBLISHER, 7)]);
}

#[test]
fn congested_forwarder_announces_every_stripe() {
    let mut stage = member();
    stage.input(Input::QueueHigh { link: stage.link(2), lane: Lane::Data });
    for (sequence, forwarder) in [(2, ME), (3, id(3)), (4, ME)] {
        notice(&mut stage, PUBLISHER, sequence, forwarder);
        arrives(&mut stage, if forwarder == ME { PUBLISHER } else { 3 }, sequence);
    }
    let announced = stage.log.iter().filter_map(|(_, to, action)| match action {
        Action::Send(ControlFrame::Announce(ranges)) if *to == 2 => Some(ranges[0].last().get()),
        _ => None,
    });
    assert_eq!(announced.collect::<Vec<_>>(), [2, 4]);
}

#[test]
fn node_pulls_lost_final_stripes_even_if_the_publisher_is_its_parent() {
    let mut stage = member();
    // A repair makes its source the parent.
    stage.control(stage.link(PUBLISHER), ControlFrame::Announce(vec![range(2, 2)]));
    stage.run_until(2 * SECOND, "it pulls", |stage| !pulled(stage).is_empty());
    arrives(&mut stage, PUBLISHER, 2);
    stage.log.clear();

    (3..=5).for_each(|sequence| notice(&mut stage, PUBLISHER, sequence, id(2)));
    stage.control(stage.link(3), ControlFrame::Announce(vec![range(5, 5)]));
    stage.run_until(3 * SECOND, "it pulls", |stage| !pulled(stage).is_empty());
    assert_eq!(pulled(&stage), [(PUBLISHER, 3), (PUBLISHER, 4), (PUBLISHER, 5)]);
}

#[test]
fn node_does_not_pull_batches_still_in_flight_when_striping_starts() {
    let mut stage = member();
    notice(&mut stage, PUBLISHER, 6, id(2));
    arrives(&mut stage, 2, 6);
    for sequence in 2..6 {
        stage.run_for(SECOND);
        arrives(&mut stage, PUBLISHER, sequence);
    }
    assert_eq!((pulled(&stage), stage.node.stats().delivered), (vec![], 6));
}

#[test]
fn node_does_not_forward_a_batch_that_does_not_match_its_stripe_notice() {
    let mut stage = member();
    arrives(&mut stage, PUBLISHER, 2);
    stage.control(
        stage.link(PUBLISHER),
        Extension::Stripe { messages: range(2, 9), forwarder: ME }.to_frame(),
    );
    arrives(&mut stage, PUBLISHER, 3);
    assert_eq!(take_pushed(&mut stage), []);
}

#[test]
fn stripes_of_departed_forwarder_are_pulled_promptly() {
    let mut stage = waiting();
    stage.peer_disconnects(2, DisconnectReason::LeavingMesh);
    stage.run_until(SECOND / 2, "it pulls", |stage| !pulled(stage).is_empty());
    assert_eq!(pulled(&stage), [(PUBLISHER, 2), (PUBLISHER, 5)]);
}

#[test]
fn stripe_of_unlinked_forwarder_is_pulled_immediately() {
    let mut stage = member();
    notice(&mut stage, PUBLISHER, 2, id(9));
    assert_eq!(pulled(&stage), [(PUBLISHER, 2)]);
}

#[test]
fn only_the_publisher_assigns_forwarders() {
    let mut stage = member();
    notice(&mut stage, 2, 1, ME);
    assert_eq!((take_pushed(&mut stage), stage.node.stats().violations), (vec![], 1));
}

const BATCHES: u64 = 100;

/// Returns a node that has published more messages than its uplink can carry.
fn publisher() -> Stage {
    let mut stage = mesh();
    for n in 1..=LEGACY {
        let mut status = peerchannel_wire::PeerStatus::default();
        status.custodian = true;
        stage.control(stage.link(n), Extension::Status(status).to_frame());
    }
    for _ in 0..BATCHES {
        stage.node.publish(stage.now, &stream_of(ME).channel, Bytes::from(vec![0; 64 << 10])).unwrap();
    }
    stage
}

fn acknowledge(stage: &mut Stage, by: impl IntoIterator<Item = u16>, through: u64) {
    stage.run_for(SECOND / 10);
    let position = Position { stream: stream_of(ME), contiguous: Sequence::new(through).unwrap() };
    by.into_iter().for_each(|n| stage.control(stage.link(n), ControlFrame::Ack(vec![position.clone()])));
}

/// Returns a publisher that has begun striping (sending each batch through one forwarder), and the position
/// that its neighbors have acknowledged.
fn striping() -> (Stage, u64) {
    let mut stage = publisher();
    let through = (1..BATCHES).find(|through| {
        acknowledge(&mut stage, 1..=LEGACY, *through);
        stage.node.stats().batches_striped > 0
    });
    // Let the larger window fill.
    stage.run_for(SECOND / 10);
    (stage, through.unwrap())
}

#[test]
fn legacy_neighbor_gets_every_batch_from_publisher() {
    let (mut stage, through) = striping();
    (through..=BATCHES).for_each(|through| acknowledge(&mut stage, 1..=LEGACY, through));
    let (pushed, striped) = (take_pushed(&mut stage), stage.node.stats().batches_striped);
    let copies_to = |n| pushed.iter().filter(|to| **to == n).count() as u64;
    assert_eq!(copies_to(LEGACY), BATCHES);
    assert_eq!((1..LEGACY).map(copies_to).sum::<u64>(), 3 * BATCHES - 2 * striped);
}

/// A striping publisher sends each batch through one forwarder. If a forwarder withholds its batches, only
/// that forwarder acknowledges them. Those acknowledgements alone must not make the publisher continue
/// striping.
#[test]
fn publisher_stops_striping_if_only_one_forwarder_acknowledges() {
    let (mut stage, through) = striping();
    let striped = stage.node.stats().batches_striped;
    (through..through + 10).for_each(|through| acknowledge(&mut stage, [2], through));
    assert_eq!(stage.node.stats().batches_striped, striped);
}

#[test]
fn publisher_that_is_leaving_sends_its_remaining_batches_without_striping() {
    let (mut stage, _) = striping();
    let striped = stage.node.stats().batches_striped;
    stage.node.leave_within(stage.now, 10 * SECOND);
    stage.run_for(SECOND);
    assert_eq!((stage.node.stats().batches_sent, stage.node.stats().batches_striped), (BATCHES, striped));
}
