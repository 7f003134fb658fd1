//! Tests of how one node seeds, offers and pulls swarmed batches (docs/protocol.md section 4.17).

use std::sync::Arc;

use bytes::Bytes;
use peerchannel_mesh::{Config, Event, Input, Interest, LinkLoss};
use peerchannel_wire::limits::CHUNK_BYTES;
use peerchannel_wire::{
    Batch, ChannelName, Chunk, ChunkId, ControlFrame, DataFrame, DigestContent, DigestRange, Epoch,
    Extension, Features, Flood, Large, NodeId, PeerStatus, Position, Route, Sequence, StreamId, StreamRange,
    Supply, Tree, TreeProbe, UnsignedBatch,
};

use crate::stage::{Action, ME, SECOND, Stage, id};

/// The neighbor, out of 1 to 3, that publishes in the tests of a member.
const PUBLISHER: u16 = 1;

/// A publisher that is not a neighbor.
const DISTANT: u16 = 9;

fn range(origin: NodeId, first: u64, last: u64) -> StreamRange {
    let stream = StreamId { origin, epoch: Epoch::new(1).unwrap(), channel: ChannelName::new("c").unwrap() };
    StreamRange::new(stream, Sequence::new(first).unwrap(), Sequence::new(last).unwrap()).unwrap()
}

/// Returns a node whose three neighbors are custodians on other hosts.
fn mesh(mut config: Config, features: Features) -> Stage {
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.features = features;
    stage.at = (1..=3).map(|n| (u16::from(n), ([192, 0, 2, n], 4000).into())).collect();
    stage.connect_near(1..=3);
    stage.control(stage.link(PUBLISHER), ControlFrame::Baseline { positions: vec![], last: true });
    let mut status = PeerStatus::default();
    status.custodian = true;
    for neighbor in 1..=3 {
        stage.control(stage.link(neighbor), Extension::Status(status).to_frame());
    }
    stage.run_for(20 * SECOND);
    stage
}

/// Returns a node that has the first message of a swarmed stream.
fn member() -> Stage {
    let mut stage = mesh(Config::default(), Features::SUPPORTED);
    arrives(&mut stage, PUBLISHER, 1);
    stage.log.clear();
    stage
}

fn arrives(stage: &mut Stage, by: u16, sequence: u64) {
    send(stage, by, PUBLISHER, batch(sequence));
}

fn batch(sequence: u64) -> UnsignedBatch {
    UnsignedBatch::new(Sequence::new(sequence).unwrap(), 0, vec!["x".into()]).unwrap().in_swarm(true)
}

fn send(stage: &mut Stage, by: u16, publisher: u16, batch: UnsignedBatch) {
    send_in(stage, by, range(id(publisher), 1, 1).stream(), batch);
}

fn offer(stage: &mut Stage, by: u16, sequences: &[u64]) {
    let batches = sequences.iter().map(|sequence| range(id(PUBLISHER), *sequence, *sequence)).collect();
    stage.control(stage.link(by), Extension::Have(batches).to_frame());
}

/// Returns the neighbor and the sequence number of each message in the frames that `ranges_of` selects.
fn listed(stage: &Stage, ranges_of: impl Fn(&ControlFrame) -> Vec<StreamRange>) -> Vec<(u16, u64)> {
    let mut listed = Vec::new();
    for (_, neighbor, action) in &stage.log {
        let Action::Send(frame) = action else { continue };
        for range in ranges_of(frame) {
            listed.extend((range.first().get()..=range.last().get()).map(|sequence| (*neighbor, sequence)));
        }
    }
    listed
}

fn pulled(stage: &Stage) -> Vec<(u16, u64)> {
    listed(stage, |frame| if let ControlFrame::Pull(ranges) = frame { ranges.clone() } else { Vec::new() })
}

fn wanted(stage: &Stage) -> Vec<(u16, u64)> {
    listed(stage, |frame| match frame {
        ControlFrame::Direct { payload, .. } => match Extension::decode(payload.clone()) {
            Ok(Some(Extension::Want(messages))) => vec![messages],
            _ => Vec::new(),
        },
        _ => Vec::new(),
    })
}

fn offered(stage: &Stage) -> Vec<(u16, u64)> {
    listed(stage, |frame| match frame {
        ControlFrame::Direct { payload, .. } => match Extension::decode(payload.clone()) {
            Ok(Some(Extension::Have(batches))) => batches,
            _ => Vec::new(),
        },
        _ => Vec::new(),
    })
}

#[test]
fn swarmed_batch_is_offered_instead_of_pushed() {
    let mut stage = member();
    arrives(&mut stage, PUBLISHER, 2);
    arrives(&mut stage, 2, 3);
    assert_eq!(offered(&stage), [(PUBLISHER, 2), (2, 2), (3, 2), (3, 3)]);
    assert_eq!(stage.pushed, []);
}

#[test]
fn intermittent_member_offers_nothing_to_other_members() {
    let mut config = Config::default();
    config.intermittent = true;
    let mut stage = mesh(config, Features::SUPPORTED);
    arrives(&mut stage, 2, 1);
    assert_eq!((stage.delivered, offered(&stage)), (1, vec![]));
}

#[test]
fn each_batch_is_pulled_once_and_a_link_gets_the_next_when_it_has_delivered() {
    let mut stage = member();
    offer(&mut stage, 2, &[2, 3, 4]);
    offer(&mut stage, 3, &[2, 3, 4]);
    assert_eq!(pulled(&stage), [(2, 2), (3, 3)]);
    stage.run_for(SECOND / 2);
    arrives(&mut stage, 3, 3);
    assert_eq!(pulled(&stage), [(2, 2), (3, 3), (3, 4)]);
}

#[test]
fn batch_of_a_stalled_link_is_pulled_from_another() {
    let mut stage = member();
    offer(&mut stage, 2, &[2, 3]);
    offer(&mut stage, 3, &[2]);
    stage.run_for(7 * SECOND / 2);
    assert_eq!(pulled(&stage), [(2, 2), (3, 2)]);
}

#[test]
fn batch_that_a_link_skips_or_reports_as_gone_is_pulled_from_another() {
    let mut stage = member();
    offer(&mut stage, 2, &[2]);
    offer(&mut stage, 3, &[2]);
    stage.control(stage.link(2), ControlFrame::Gone(vec![range(id(PUBLISHER), 2, 2)]));
    assert_eq!(pulled(&stage), [(2, 2), (3, 2)]);

    // Quick deliveries deepen the pipeline.
    arrives(&mut stage, 3, 2);
    offer(&mut stage, 3, &[3, 4, 5]);
    arrives(&mut stage, 3, 3);
    offer(&mut stage, 2, &[4]);
    stage.log.clear();
    arrives(&mut stage, 3, 5);
    assert_eq!(pulled(&stage), [(2, 4)]);
}

#[test]
fn hole_that_nobody_offers_is_repaired_from_the_publisher_after_a_while() {
    let mut stage = member();
    arrives(&mut stage, 2, 3);
    stage.run_for(4 * SECOND);
    stage.control(stage.link(PUBLISHER), ControlFrame::Announce(vec![range(id(PUBLISHER), 1, 3)]));
    stage.run_for(3 * SECOND / 2);
    assert_eq!((wanted(&stage), pulled(&stage)), (vec![(PUBLISHER, 2), (PUBLISHER, 3)], vec![]));
    stage.run_for(2 * SECOND);
    assert_eq!(pulled(&stage), [(PUBLISHER, 2)]);
}

#[test]
fn repair_timeout_does_not_run_while_the_node_is_paused() {
    let mut stage = member();
    arrives(&mut stage, 1, 1);
    arrives(&mut stage, 1, 3);
    stage.run_for(SECOND);
    stage.now = stage.now + 40 * SECOND;
    let has_gap = |stage: &Stage| stage.events.iter().any(|event| matches!(event, Event::Gap { .. }));
    arrives(&mut stage, 1, 4);
    stage.run_for(20 * SECOND);
    assert!(!has_gap(&stage));
    stage.run_for(20 * SECOND);
    assert!(has_gap(&stage));
}

fn chat(first: u64, last: u64) -> StreamRange {
    let messages = range(id(PUBLISHER), first, last);
    let stream = StreamId { channel: ChannelName::new("chat").unwrap(), ..messages.stream().clone() };
    StreamRange::new(stream, messages.first(), messages.last()).unwrap()
}

fn chat_arrives(stage: &mut Stage, sequence: u64) {
    let batch = Arc::new(batch(sequence).in_swarm(false).sign(None));
    let flood = Flood { stream: chat(1, 1).stream().clone(), hops: 0, route: Route::OwnTree, batch };
    stage.input(Input::Data { link: stage.link(PUBLISHER), frame: DataFrame::Flood(flood) });
}

/// Returns how many seconds a member waits to pull the second message of a chat while the publisher swarms another
/// channel. Only the publisher advertises the chat, through the message `last`, and it pushes any after the second.
fn seconds_until_chat_is_repaired(last: u64) -> Option<u64> {
    let mut stage = member();
    chat_arrives(&mut stage, 1);
    stage.control(stage.link(PUBLISHER), ControlFrame::Announce(vec![chat(1, last)]));
    for sequence in 3..=last {
        chat_arrives(&mut stage, sequence);
    }
    for second in 1..30 {
        for half in 0..2 {
            arrives(&mut stage, PUBLISHER, 2 * second + half);
            stage.run_for(SECOND / 2);
        }
        if pulled(&stage).contains(&(PUBLISHER, 2)) {
            return Some(second);
        }
    }
    None
}

#[test]
fn swarm_of_another_channel_delays_only_the_repair_of_a_tail() {
    assert_eq!(seconds_until_chat_is_repaired(3), Some(1));
    assert!(matches!(seconds_until_chat_is_repaired(2), Some(5..=6)));
}

/// Delivers the first message of a hundred swarmed streams, and returns the ranges of their second.
fn open_holes(stage: &mut Stage) -> Vec<StreamRange> {
    let mut holes = Vec::new();
    for index in 0..100 {
        let channel = ChannelName::new(&format!("c/{index:02}")).unwrap();
        let stream = StreamId { channel, ..chat(1, 1).stream().clone() };
        arrives_in(stage, PUBLISHER, &stream, 1);
        holes.push(StreamRange::new(stream, Sequence::new(2).unwrap(), Sequence::new(2).unwrap()).unwrap());
    }
    holes
}

/// Returns a member that lacks the second message of many streams. Neighbor 2 has offered them, and neighbor 3 has them.
fn member_behind_in_many_streams() -> (Stage, Vec<StreamRange>) {
    let mut stage = member();
    let holes = open_holes(&mut stage);
    for hole in &holes {
        stage.control(stage.link(2), Extension::Have(vec![hole.clone()]).to_frame());
        stage.control(stage.link(3), ControlFrame::Announce(vec![hole.clone()]));
    }
    assert_eq!(pulled(&stage), [(2, 2)]);
    (stage, holes)
}

fn arrives_in(stage: &mut Stage, by: u16, stream: &StreamId, sequence: u64) {
    send_in(stage, by, stream, batch(sequence));
}

fn send_in(stage: &mut Stage, by: u16, stream: &StreamId, batch: UnsignedBatch) {
    let batch = Arc::new(batch.sign(None));
    let flood = Flood { stream: stream.clone(), hops: 1, route: Route::OwnTree, batch };
    stage.input(Input::Data { link: stage.link(by), frame: DataFrame::Flood(flood) });
}

#[test]
fn offered_holes_that_wait_for_a_slow_link_are_not_all_repaired() {
    let (mut stage, holes) = member_behind_in_many_streams();
    for hole in &holes[..80] {
        stage.run_for(SECOND / 2);
        arrives_in(&mut stage, 2, hole.stream(), 2);
    }
    let repaired = wanted(&stage).iter().filter(|(neighbor, _)| *neighbor == 3).count();
    assert!((1..=8).contains(&repaired), "{repaired} holes in 40 s");
    assert!(!stage.events.iter().any(|event| matches!(event, Event::Gap { .. })));
}

#[test]
fn offered_holes_do_not_time_out_while_their_pulls_wait_behind_other_batches() {
    let (mut stage, holes) = member_behind_in_many_streams();
    for hole in &holes {
        arrives_in(&mut stage, PUBLISHER, hole.stream(), 3);
    }
    // The last hole is the only one that the publisher advertises, so it has its turn at once, and then stays open.
    stage.control(stage.link(PUBLISHER), ControlFrame::Announce(holes[99..].to_vec()));
    for hole in &holes[..80] {
        stage.run_for(SECOND / 2);
        arrives_in(&mut stage, 2, hole.stream(), 2);
    }
    assert!(wanted(&stage).contains(&(PUBLISHER, 2)));
    assert!(!stage.events.iter().any(|event| matches!(event, Event::Gap { .. })));
}

/// The publisher has the message, but its position has yet to arrive over the busy line.
#[test]
fn loss_is_not_reported_before_the_other_neighbors_can_answer_over_a_busy_line() {
    for (is_refused, pieces) in [(true, 20), (false, 80)] {
        let (mut stage, holes) = member_behind_in_many_streams();
        let missing = range(id(PUBLISHER), 2, 2);
        stage.control(stage.link(3), ControlFrame::Announce(vec![missing.clone()]));
        if is_refused {
            stage.control(stage.link(3), ControlFrame::Gone(vec![missing]));
        } else {
            stage.lose_link(3);
        }
        let is_loss = |event: &Event| matches!(event, Event::Gap { .. } | Event::Incomplete { .. });
        for hole in &holes[..pieces] {
            stage.run_for(SECOND / 2);
            arrives_in(&mut stage, 2, hole.stream(), 2);
        }
        assert!(!stage.events.iter().any(is_loss), "refused: {is_refused}");
    }
}

#[test]
fn offers_of_a_silent_neighbor_do_not_delay_the_repair_of_many_streams() {
    let (mut stage, holes) = member_behind_in_many_streams();
    stage.run_for(5 * SECOND);
    assert_eq!(wanted(&stage).iter().filter(|(neighbor, _)| *neighbor == 3).count(), holes.len());
}

#[test]
fn offers_still_count_when_several_links_stall_at_once() {
    let (mut stage, holes) = member_behind_in_many_streams();
    for hole in &holes {
        stage.control(stage.link(3), Extension::Have(vec![hole.clone()]).to_frame());
    }
    stage.run_for(10 * SECOND);
    let pulls = pulled(&stage).len();
    assert!(pulls < holes.len() / 10, "{pulls} pulls");
}

#[test]
fn repairs_of_many_streams_share_one_digest_a_second() {
    let (mut stage, _) = member_behind_in_many_streams();
    stage.run_for(20 * SECOND);
    let digests = stage.sent(3, |frame| matches!(frame, ControlFrame::Digest(_))).len();
    assert!((1..=21).contains(&digests), "{digests} digests");
}

/// Lets neighbor 2 refuse and offer `holes` again twice a second, so that it never stalls, while the publisher swarms.
fn repeat_false_offers(stage: &mut Stage, holes: &[StreamRange], seconds: u64) {
    for step in 0..2 * seconds {
        arrives(stage, PUBLISHER, step + 2);
        for hole in holes {
            stage.control(stage.link(2), ControlFrame::Gone(vec![hole.clone()]));
            stage.control(stage.link(2), Extension::Have(vec![hole.clone()]).to_frame());
        }
        stage.run_for(SECOND / 2);
    }
}

#[test]
fn false_offer_delays_the_repair_of_a_pushed_stream_only_once() {
    let mut stage = member();
    chat_arrives(&mut stage, 1);
    stage.control(stage.link(3), ControlFrame::Announce(vec![chat(1, 9)]));
    repeat_false_offers(&mut stage, &[chat(2, 2)], 8);
    assert!(pulled(&stage).iter().any(|(neighbor, sequence)| *neighbor != 2 && *sequence == 9));
}

#[test]
fn false_offers_postpone_a_gap_only_for_a_limited_time() {
    let mut config = Config::default();
    config.repair_limit = 3 * SECOND;
    let mut stage = mesh(config, Features::SUPPORTED);
    arrives(&mut stage, PUBLISHER, 1);
    let holes = open_holes(&mut stage);
    for hole in &holes {
        arrives_in(&mut stage, PUBLISHER, hole.stream(), 3);
        stage.control(stage.link(2), ControlFrame::Announce(vec![hole.clone()]));
    }
    repeat_false_offers(&mut stage, &holes, 40);
    assert_eq!(stage.events.iter().filter(|event| matches!(event, Event::Gap { .. })).count(), holes.len());
}

#[test]
fn pulled_ranges_of_several_streams_take_turns() {
    let mut stage = member();
    // The routes tell the streams apart.
    let pulls = [(chat(1, 2), Route::OwnTree), (range(id(2), 1, 2), Route::AllLinks)];
    for (range, route) in &pulls {
        for sequence in 1..=2 {
            let batch = Arc::new(batch(sequence).in_swarm(false).sign(None));
            let flood = Flood { stream: range.stream().clone(), hops: 1, route: *route, batch };
            stage.input(Input::Data { link: stage.link(2), frame: DataFrame::Flood(flood) });
        }
    }
    stage.pushed.clear();
    stage.control(stage.link(3), ControlFrame::Pull(pulls.map(|(range, _)| range).into()));
    assert_eq!(stage.pushed, [(3, Route::OwnTree), (3, Route::AllLinks)].repeat(2));
}

#[test]
fn hole_is_pulled_before_a_short_repair_limit_ends() {
    let mut config = Config::default();
    config.repair_limit = 3 * SECOND;
    let mut stage = mesh(config, Features::SUPPORTED);
    arrives(&mut stage, PUBLISHER, 1);
    arrives(&mut stage, PUBLISHER, 3);
    stage.run_for(5 * SECOND / 2);
    assert_eq!(pulled(&stage).first(), Some(&(PUBLISHER, 2)));
}

#[test]
fn member_that_is_behind_asks_for_offers_and_pulls_them_one_by_one() {
    let mut stage = member();
    arrives(&mut stage, 2, 4);
    stage.control(stage.link(3), ControlFrame::Announce(vec![range(id(PUBLISHER), 1, 4)]));
    stage.run_for(SECOND / 2);
    assert_eq!(wanted(&stage), [(3, 2), (3, 3), (3, 4), (PUBLISHER, 2), (PUBLISHER, 3), (PUBLISHER, 4)]);
    offer(&mut stage, 3, &[2, 3]);
    assert_eq!(pulled(&stage), [(3, 2)]);
}

#[test]
fn wanted_batches_are_offered_from_retention() {
    let mut stage = member();
    stage.control(stage.link(3), Extension::Want(range(id(PUBLISHER), 1, 9)).to_frame());
    assert_eq!(offered(&stage), [(3, 1)]);
}

#[test]
fn unanswered_pull_is_not_repeated_to_a_neighbor_that_has_the_messages() {
    let mut stage = mesh(Config::default(), Features::SUPPORTED);
    stage.control(stage.link(PUBLISHER), ControlFrame::Announce(vec![range(id(PUBLISHER), 1, 1)]));
    stage.run_for(4 * SECOND);
    assert_eq!(pulled(&stage), [(PUBLISHER, 1)]);
    stage.run_for(4 * SECOND);
    assert_eq!(pulled(&stage), [(PUBLISHER, 1); 2], "the pull or its answer may have been dropped");
}

#[test]
fn new_child_is_not_pushed_the_recent_swarmed_batches() {
    let mut stage = member();
    adopt_parent(&mut stage, PUBLISHER, PUBLISHER);
    arrives(&mut stage, PUBLISHER, 2);
    stage.control(stage.link(3), ControlFrame::Graft(vec![Tree::Own(id(PUBLISHER))]));
    assert_eq!(stage.pushed, []);
}

/// Makes the neighbor `parent` the node's parent in the tree of `publisher`.
fn adopt_parent(stage: &mut Stage, parent: u16, publisher: u16) {
    stage.report_alive(parent, [publisher]);
    let root = id(publisher);
    let probe = TreeProbe { tree: Tree::Own(root), root, round: 1, distance_us: 1000, limb: 1 };
    stage.control(stage.link(parent), ControlFrame::TreeProbes(vec![probe]));
}

#[test]
fn parent_of_an_earlier_release_is_cut_when_it_pushes_a_duplicate() {
    let mut stage = member();
    stage.features = Features::SUPPORTED & !Features::SWARM;
    stage.connect_near([4]);
    adopt_parent(&mut stage, 4, DISTANT);
    send(&mut stage, 2, DISTANT, batch(1));
    send(&mut stage, 4, DISTANT, batch(1));
    assert_eq!(stage.sent(4, |frame| matches!(frame, ControlFrame::Cut(_))).len(), 1);
    assert_eq!(stage.sent(2, |frame| matches!(frame, ControlFrame::Graft(_))).len(), 1);
}

#[test]
fn neighbor_that_has_opted_out_gets_no_offers() {
    let mut stage = member();
    stage.control(stage.link(3), ControlFrame::Unwanted(vec![range(id(PUBLISHER), 1, 1).stream().clone()]));
    arrives(&mut stage, PUBLISHER, 2);
    assert_eq!(offered(&stage), [(PUBLISHER, 2), (2, 2)]);
}

/// Returns a node that has opted out of a distant publisher's stream after its 8th message. Its parent is neighbor 2.
fn opted_out() -> Stage {
    let mut stage = member();
    stage.node.set_interest(stage.now, Interest::Only([].into()));
    adopt_parent(&mut stage, 2, DISTANT);
    for sequence in 1..=8 {
        send(&mut stage, 2, DISTANT, batch(sequence));
    }
    assert_eq!(stage.sent(2, |frame| matches!(frame, ControlFrame::Unwanted(_))).len(), 1);
    stage.log.clear();
    stage
}

fn keyed(sequence: u64) -> UnsignedBatch {
    batch(sequence).with_keys(vec![(0, "key".into())])
}

#[test]
fn member_that_has_opted_out_keeps_a_value_that_a_position_has_overtaken() {
    let mut stage = opted_out();
    stage.control(stage.link(2), ControlFrame::Announce(vec![range(id(DISTANT), 10, 10)]));
    send(&mut stage, 2, DISTANT, keyed(9));
    stage.control(stage.link(3), ControlFrame::Pull(vec![range(id(DISTANT), 9, 9)]));
    assert_eq!(take_pushed(&mut stage), [3]);
}

#[test]
fn member_that_has_opted_out_pulls_a_value_that_another_has_overtaken() {
    let mut stage = opted_out();
    send(&mut stage, 2, DISTANT, keyed(10));
    stage.control(stage.link(2), Extension::Have(vec![range(id(DISTANT), 9, 9)]).to_frame());
    assert_eq!(pulled(&stage), [(2, 9)]);
}

/// Returns a publisher with a backlog of 16 KiB messages, which no neighbor has acknowledged in time.
fn congested_publisher(features: Features) -> Stage {
    let mut stage = mesh(Config::default(), features);
    for _ in 0..10 {
        let payload = Bytes::from(vec![0; 16 << 10]);
        stage.node.publish(stage.now, &ChannelName::new("c").unwrap(), payload).unwrap();
        stage.input(Input::Timeout);
    }
    stage.run_for(SECOND / 10);
    stage
}

/// An outbox writes only signed batches.
#[test]
fn congested_publisher_batches_its_backlog_when_it_loses_its_last_neighbor() {
    let mut stage = congested_publisher(Features::SUPPORTED);
    let before = stage.node.stats().batches_sent;
    for neighbor in 1..=3 {
        stage.input(Input::LinkClosed { link: stage.link(neighbor), loss: LinkLoss::TimedOut });
    }
    stage.run_for(SECOND);
    assert!(stage.node.stats().batches_sent > before);
}

fn take_pushed(stage: &mut Stage) -> Vec<u16> {
    stage.pushed.drain(..).map(|(to, _)| to).collect()
}

#[test]
fn congested_publisher_sends_each_batch_to_one_neighbor_that_has_room() {
    let mut stage = congested_publisher(Features::SUPPORTED);
    assert_eq!(take_pushed(&mut stage), [1, 2, 3, 1, 2], "the first message to all, and then two seeds");
    stage.run_for(SECOND / 2);
    stage.control(stage.link(2), Extension::Have(vec![range(ME, 3, 3)]).to_frame());
    assert_eq!(take_pushed(&mut stage), [3]);
    assert_eq!(offered(&stage), []);
}

/// Returns the publisher's position, as it lists it to a neighbor that asks.
fn advertised(stage: &mut Stage) -> u64 {
    stage.log.clear();
    let content = DigestContent::Positions { positions: Vec::new(), reply: true };
    stage
        .control(stage.link(3), ControlFrame::Digest(vec![DigestRange { from: None, until: None, content }]));
    let listed = listed(stage, |frame| match frame {
        ControlFrame::Digest(ranges) => match &ranges[0].content {
            DigestContent::Positions { positions, .. } => vec![range(ME, 1, positions[0].contiguous.get())],
            DigestContent::Fingerprint(_) => Vec::new(),
        },
        _ => Vec::new(),
    });
    listed.last().unwrap().1
}

#[test]
fn publisher_advertises_a_batch_only_when_it_has_seeded_it() {
    let mut stage = congested_publisher(Features::SUPPORTED);
    assert_eq!(stage.node.stats().batches_sent, 4);
    assert_eq!(advertised(&mut stage), 3);
    stage.control(stage.link(2), Extension::Have(vec![range(ME, 3, 3)]).to_frame());
    assert_eq!(advertised(&mut stage), 4);
}

#[test]
fn publisher_offers_a_batch_that_has_not_spread() {
    let mut stage = congested_publisher(Features::SUPPORTED);
    stage.run_for(7 * SECOND / 2);
    assert_eq!(offered(&stage), [(2, 2), (3, 3)], "one neighbor can pass it on");
    stage.run_for(7 * SECOND / 2);
    assert!([(3, 2), (1, 3)].iter().all(|late| offered(&stage).contains(late)));
    assert!(!offered(&stage).contains(&(1, 2)), "its seed is in flight");
}

#[test]
fn publisher_answers_a_want_without_the_batches_that_are_spreading() {
    let mut stage = congested_publisher(Features::SUPPORTED);
    stage.run_for(7 * SECOND);
    stage.log.clear();
    stage.control(stage.link(1), Extension::Want(range(ME, 2, 10)).to_frame());
    assert_eq!(offered(&stage), [(1, 2), (1, 3)]);
}

#[test]
fn pulled_range_is_answered_with_one_swarmed_batch_and_offers_of_the_others() {
    let mut stage = member();
    arrives(&mut stage, PUBLISHER, 2);
    arrives(&mut stage, PUBLISHER, 3);
    send(&mut stage, PUBLISHER, PUBLISHER, batch(4).in_swarm(false));
    stage.log.clear();
    stage.pushed.clear();
    stage.control(stage.link(3), ControlFrame::Pull(vec![range(id(PUBLISHER), 1, 4)]));
    assert_eq!(offered(&stage), [(3, 2), (3, 3)]);
    assert_eq!(take_pushed(&mut stage), [3, 3], "the first batch, and the one that is not swarmed");
}

#[test]
fn live_feed_skips_a_hole_that_has_delayed_a_later_batch_for_half_of_its_maximum_delay() {
    let mut stage = member();
    send(&mut stage, 2, PUBLISHER, batch(4).with_max_delay(Some(4 * SECOND)));
    stage.run_for(3 * SECOND / 2);
    assert_eq!(stage.delivered, 1);
    stage.run_for(SECOND);
    assert_eq!((stage.delivered, stage.node.stats().gaps), (2, 2));
}

#[test]
fn live_feed_waits_for_its_first_late_message_after_a_long_time_in_order() {
    let mut stage = member();
    let live = |sequence| batch(sequence).with_max_delay(Some(SECOND));
    for sequence in 2..100 {
        send(&mut stage, 2, PUBLISHER, live(sequence));
        stage.run_for(SECOND / 20);
    }
    send(&mut stage, 2, PUBLISHER, live(101));
    stage.run_for(SECOND / 4);
    send(&mut stage, 2, PUBLISHER, live(100));
    assert_eq!((stage.delivered, stage.node.stats().gaps), (101, 0));
}

#[test]
fn old_offers_of_one_neighbor_do_not_outdate_those_of_another() {
    let mut stage = member();
    send(&mut stage, 2, PUBLISHER, batch(2).with_max_delay(Some(SECOND)));
    offer(&mut stage, 3, &[1000, 1001]);
    stage.run_for(SECOND);
    offer(&mut stage, 2, &[3]);
    assert!(pulled(&stage).contains(&(2, 3)));
}

#[test]
fn messages_that_only_a_lost_neighbor_offered_are_reported_even_if_earlier_ones_were_missing() {
    let mut stage = member();
    arrives(&mut stage, 2, 3);
    offer(&mut stage, 3, &[4]);
    stage.input(Input::LinkClosed { link: stage.link(3), loss: LinkLoss::TimedOut });
    arrives(&mut stage, 2, 2);
    stage.run_for(35 * SECOND);
    assert!(stage.events.iter().any(|event| matches!(event, Event::Incomplete { .. })));
}

#[test]
fn member_that_has_opted_out_pulls_the_chunks_of_a_large_value() {
    let mut stage = opted_out();
    let body = Bytes::from(vec![7; CHUNKS * CHUNK_BYTES]);
    let message = range(id(DISTANT), 9, 9);
    let value =
        UnsignedBatch::new(message.first(), 0, vec![body]).unwrap().with_keys(vec![(0, "key".into())]);
    let manifest = value.in_swarm(true).sign(None).manifest().unwrap().clone();
    let stream = message.stream().clone();
    let large = Large { stream, hops: 1, route: Route::OwnTree, supply: Supply::Asked, manifest };
    stage.input(Input::Data { link: stage.link(2), frame: DataFrame::Large(large) });
    stage.run_for(SECOND / 2);
    stage.control(stage.link(3), Extension::Have(vec![message]).to_frame());
    assert_eq!(pulled_chunks(&stage), [(3, 0)]);
}

/// Returns a publisher that has begun to seed a message of 1 MiB.
fn publisher_of_a_large_message() -> Stage {
    let mut stage = mesh(Config::default(), Features::SUPPORTED);
    stage.node.publish(stage.now, &ChannelName::new("c").unwrap(), vec![0; 1 << 20].into()).unwrap();
    stage.input(Input::Timeout);
    stage
}

fn acknowledge_first(stage: &mut Stage, by: u16) {
    let message = range(ME, 1, 1);
    let position = Position { stream: message.stream().clone(), contiguous: message.last() };
    stage.control(stage.link(by), ControlFrame::Ack(vec![position]));
}

#[test]
fn publisher_stops_seeding_a_large_message_that_all_neighbors_have_acknowledged() {
    let mut stage = publisher_of_a_large_message();
    stage.node.publish(stage.now, &ChannelName::new("c").unwrap(), "x".into()).unwrap();
    for neighbor in 1..=3 {
        acknowledge_first(&mut stage, neighbor);
    }
    stage.run_for(SECOND / 10);
    assert!(!stage.pushed.is_empty());
}

#[test]
fn idle_publisher_offers_the_chunks_to_all_neighbors() {
    let mut stage = publisher_of_a_large_message();
    let message = range(ME, 1, 1);
    for index in 0..(1 << 20) / CHUNK_BYTES {
        let (neighbor, _) = offered_chunks(&stage)[index];
        let arrived = ChunkId::new(message.stream().clone(), message.first(), index);
        stage.control(stage.link(neighbor), Extension::HaveChunks(vec![arrived]).to_frame());
    }
    assert_eq!(offered_chunks(&stage).len(), 3 * (1 << 20) / CHUNK_BYTES);
}

#[test]
fn leaving_publisher_waits_until_two_custodians_have_its_swarmed_messages() {
    let mut stage = publisher_of_a_large_message();
    stage.node.leave_within(stage.now, 30 * SECOND);
    acknowledge_first(&mut stage, 1);
    assert_eq!(stage.drops().len(), 0);
    acknowledge_first(&mut stage, 2);
    assert_eq!(stage.drops().len(), 3);
}

#[test]
fn live_feed_skips_nothing_because_of_an_offer() {
    let mut stage = member();
    send(&mut stage, 2, PUBLISHER, batch(2).with_max_delay(Some(SECOND)));
    offer(&mut stage, 3, &[9]);
    stage.run_for(10 * SECOND);
    assert_eq!(stage.node.stats().gaps, 0);
}

/// The number of chunks of [`large`].
const CHUNKS: usize = 5;

/// Returns the second message of the publisher, which is swarmed chunk by chunk.
fn large() -> Batch {
    let body = Bytes::from(vec![7; CHUNKS * CHUNK_BYTES]);
    UnsignedBatch::new(Sequence::new(2).unwrap(), 0, vec![body]).unwrap().in_swarm(true).sign(None)
}

fn chunk_id(index: usize) -> ChunkId {
    let message = range(id(PUBLISHER), 2, 2);
    ChunkId::new(message.stream().clone(), message.first(), index)
}

fn manifest_arrives(stage: &mut Stage, by: u16) {
    let manifest = large().manifest().unwrap().clone();
    let large =
        Large { stream: chunk_id(0).stream, hops: 1, route: Route::OwnTree, supply: Supply::Asked, manifest };
    stage.input(Input::Data { link: stage.link(by), frame: DataFrame::Large(large) });
}

fn chunk_arrives(stage: &mut Stage, by: u16, index: u32) {
    let ChunkId { stream, sequence, .. } = chunk_id(0);
    let chunk = Chunk { stream, sequence, index, data: vec![7; CHUNK_BYTES].into() };
    stage.input(Input::Data { link: stage.link(by), frame: DataFrame::Chunk(chunk) });
}

/// Returns the neighbor and the index of each chunk in the extension frames that `chunks_of` selects.
fn listed_chunks(stage: &Stage, chunks_of: impl Fn(Extension) -> Vec<ChunkId>) -> Vec<(u16, usize)> {
    let mut listed = Vec::new();
    for (_, neighbor, action) in &stage.log {
        if let Action::Send(ControlFrame::Direct { payload, .. }) = action
            && let Ok(Some(extension)) = Extension::decode(payload.clone())
        {
            listed.extend(chunks_of(extension).iter().map(|chunk| (*neighbor, chunk.index)));
        }
    }
    listed
}

fn pulled_chunks(stage: &Stage) -> Vec<(u16, usize)> {
    listed_chunks(stage, |frame| if let Extension::PullChunks(chunks) = frame { chunks } else { Vec::new() })
}

fn offered_chunks(stage: &Stage) -> Vec<(u16, usize)> {
    listed_chunks(stage, |frame| if let Extension::HaveChunks(chunks) = frame { chunks } else { Vec::new() })
}

#[test]
fn large_message_is_pulled_as_a_manifest_and_then_chunk_by_chunk_from_all_who_offer_it() {
    let mut stage = member();
    stage.control(stage.link(2), Extension::HaveChunks(vec![chunk_id(3)]).to_frame());
    offer(&mut stage, 3, &[2]);
    assert_eq!((pulled(&stage), pulled_chunks(&stage)), (vec![(2, 2)], vec![]));
    manifest_arrives(&mut stage, 2);
    assert_eq!(pulled_chunks(&stage), [(3, 0), (2, 3)]);
    chunk_arrives(&mut stage, 2, 3);
    chunk_arrives(&mut stage, 3, 0);
    assert_eq!(offered_chunks(&stage), [(PUBLISHER, 3), (PUBLISHER, 0), (2, 0)]);
    for index in [1, 2, 4] {
        chunk_arrives(&mut stage, 3, index);
    }
    assert_eq!(pulled_chunks(&stage)[2..], [(3, 1), (3, 2), (3, 4)]);
    assert_eq!((stage.delivered, offered(&stage)), (2, vec![(2, 2)]));
}

#[test]
fn offered_large_message_does_not_time_out_while_other_streams_have_their_turn() {
    let (mut stage, holes) = member_behind_in_many_streams();
    manifest_arrives(&mut stage, 3);
    offer(&mut stage, 3, &[2]);
    for hole in &holes[..80] {
        stage.run_for(SECOND / 2);
        arrives_in(&mut stage, 2, hole.stream(), 2);
    }
    assert_eq!(stage.node.stats().gaps, 0);
    for index in 0..5 {
        chunk_arrives(&mut stage, 3, index);
    }
    assert_eq!(stage.delivered, 1 + 100 + 80 + 1);
}

#[test]
fn sources_of_a_large_message_that_nobody_offers_are_asked_for_offers() {
    let mut stage = member();
    manifest_arrives(&mut stage, 2);
    assert_eq!(wanted(&stage), [(2, 2)]);
    stage.run_for(6 * SECOND);
    assert_eq!(wanted(&stage), [(2, 2); 2]);
}

#[test]
fn swarmed_large_message_is_fetched_from_a_neighbor_of_an_earlier_release() {
    let mut stage = mesh(Config::default(), Features::SUPPORTED & !Features::SWARM);
    manifest_arrives(&mut stage, 2);
    let asks_for_all =
        |frame: &ControlFrame| matches!(frame, ControlFrame::ChunkPull(pull) if pull.chunks.len() == CHUNKS);
    assert_eq!(stage.sent(2, asks_for_all).len(), 1);
}

#[test]
fn publisher_offers_each_chunk_of_a_large_message_to_one_neighbor() {
    let mut stage = publisher_of_a_large_message();
    assert_eq!(offered_chunks(&stage), [(1, 0), (2, 1)]);
    let message = range(ME, 1, 1);
    let arrived = ChunkId::new(message.stream().clone(), message.first(), 0);
    stage.control(stage.link(1), Extension::HaveChunks(vec![arrived]).to_frame());
    assert_eq!(offered_chunks(&stage)[2..], [(3, 2)]);
}

#[test]
fn publisher_with_neighbors_of_an_earlier_release_pushes_everything() {
    let mut stage = congested_publisher(Features::SUPPORTED & !Features::SWARM);
    assert_eq!(stage.node.stats().batches_striped, 0);
    assert!(take_pushed(&mut stage).chunks(3).all(|neighbors| neighbors == [1, 2, 3]));
    assert!(stage.node.publish(stage.now, &ChannelName::new("c").unwrap(), "x".into()).is_ok());
    stage.run_for(SECOND);
    assert_eq!(take_pushed(&mut stage), [1, 2, 3], "no window holds it back");
}
