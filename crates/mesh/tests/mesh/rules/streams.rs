//! Tests of how one node tracks streams and pulls missing messages (docs/protocol.md section 4.5).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Config, Event, Input, Lane, Time};
use peerchannel_wire::limits::CHUNK_BYTES;
use peerchannel_wire::{
    ChannelName, Checkpoint, ControlFrame, DataFrame, DigestContent, DigestRange, DisconnectReason, Epoch,
    Extension, Flood, Large, Member, MemberStatus, PeerStatus, Position, Route, Sequence, StreamId,
    StreamRange, StreamTimeline, Supply, Tree, TreeProbe, UnsignedBatch,
};

use crate::stage::{Action, SECOND, Stage, id};

/// Has neighbors advertise five messages but serve none. Returns the number of reported gaps.
fn gaps_for_evicted_stream(members_max: usize, origin: u16, epoch: u64) -> usize {
    let mut config = Config::default();
    config.members_max = members_max;
    let mut stage = Stage::new(&config);
    stage.connect_near([1, 2]);
    stage.report_alive(1, 100..160);
    stage.run_for(10 * SECOND);
    let stream = StreamId {
        origin: id(origin),
        epoch: Epoch::new(epoch).unwrap(),
        channel: ChannelName::new("c").unwrap(),
    };
    let five = Sequence::new(5).unwrap();
    for n in [1, 2] {
        let positions = vec![Position { stream: stream.clone(), contiguous: five }];
        let content = DigestContent::Positions { positions, reply: false };
        let link = stage.link(n);
        stage.control(link, ControlFrame::Digest(vec![DigestRange { from: None, until: None, content }]));
    }
    stage.run_for(SECOND);
    assert!(!stage.sent(1, |frame| matches!(frame, ControlFrame::Pull(_))).is_empty(), "it asks for them");
    for n in [1, 2] {
        let all = StreamRange::new(stream.clone(), Sequence::new(1).unwrap(), five).unwrap();
        let link = stage.link(n);
        stage.control(link, ControlFrame::Gone(vec![all]));
    }
    stage.run_for(60 * SECOND);
    stage.events.iter().filter(|event| matches!(event, Event::Gap { .. })).count()
}

/// Messages before the baseline are history, never a gap.
#[test]
fn evicted_stream_is_reported_as_a_gap_unless_it_predates_the_join() {
    let sample = 16;
    assert_eq!(gaps_for_evicted_stream(sample, 50, 1), 0, "nobody who is known, joined before this node");
    assert_eq!(gaps_for_evicted_stream(sample, 50, 2), 1, "joined later");
    assert_eq!(gaps_for_evicted_stream(sample, 2, 1), 1, "a member that is there");
    assert_eq!(
        gaps_for_evicted_stream(10_000, 50, 1),
        1,
        "neighbors with complete tables do not speak of it"
    );
}

/// Returns a node that joined a second ago and got an empty baseline from custodians 1 and 2.
fn newcomer(config: &Config) -> Stage {
    let mut stage = Stage::with(config, 1, |me| me.wall_ms = 10_000_000);
    stage.connect_near([1, 2]);
    stage.report_alive(1, 100..160);
    for n in [1, 2] {
        let mut status = PeerStatus::default();
        status.custodian = true;
        stage.control(stage.link(n), Extension::Status(status).to_frame());
        let baseline = Extension::Timelines { streams: Vec::new(), ends_baseline: true };
        stage.control(stage.link(n), baseline.to_frame());
    }
    stage.run_for(SECOND);
    stage
}

/// A joining node learns from a neighbor's timeline how old a stream's messages are, and thus which of them
/// predate the join. Pulled messages travel on a data lane and could overtake the timeline. The node
/// therefore must not pull before the timeline arrives.
#[test]
fn joiner_does_not_pull_messages_until_it_knows_their_age() {
    for (members_max, first_source_is_lost) in [(10_000, false), (16, false), (10_000, true), (16, true)] {
        let mut config = Config::default();
        config.members_max = members_max;
        let mut stage = newcomer(&config);
        let DataFrame::Flood(Flood { stream, .. }) = stage.flood(1, 1) else { unreachable!() };
        let position = Position { stream: stream.clone(), contiguous: Sequence::new(5).unwrap() };
        let content = DigestContent::Positions { positions: vec![position.clone()], reply: false };
        let digest = ControlFrame::Digest(vec![DigestRange { from: None, until: None, content }]);
        if first_source_is_lost {
            stage.control(stage.link(1), digest.clone());
            stage.lose_link(1);
            stage.run_for(2 * SECOND);
        }
        stage.control(stage.link(2), digest);
        stage.run_for(SECOND / 2);

        let case = format!("a table of {members_max}, first source lost: {first_source_is_lost}");
        let request = Extension::TimelineRequest(stream).to_frame();
        assert_eq!(stage.sent(2, |frame| *frame == request).len(), 1, "{case}");
        let checkpoints = vec![Checkpoint { through: position.contiguous, age: 600 * SECOND }];
        let streams = vec![StreamTimeline { position, checkpoints }];
        stage.control(stage.link(2), Extension::Timelines { streams, ends_baseline: false }.to_frame());
        stage.run_for(60 * SECOND);
        assert_eq!(stage.sent(2, |frame| matches!(frame, ControlFrame::Pull(_))), [], "{case}");
        assert!(!stage.events.iter().any(|event| matches!(event, Event::Gap { .. })), "{case}");
    }
}

/// A joining node's first neighbor may have missed a publisher's last messages. That neighbor then cannot
/// report how old those messages are.
#[test]
fn joiner_skips_more_old_messages_if_a_second_neighbor_sends_a_longer_timeline() {
    for digest_comes_first in [false, true] {
        let mut stage = newcomer(&Config::default());
        let DataFrame::Flood(Flood { stream, .. }) = stage.flood(9, 1) else { unreachable!() };
        let position = |last| Position { stream: stream.clone(), contiguous: Sequence::new(last).unwrap() };
        let timeline = |position: Position| {
            let checkpoints = vec![Checkpoint { through: position.contiguous, age: 600 * SECOND }];
            let streams = vec![StreamTimeline { position, checkpoints }];
            Extension::Timelines { streams, ends_baseline: false }.to_frame()
        };
        stage.control(stage.link(1), timeline(position(6)));
        if digest_comes_first {
            let content = DigestContent::Positions { positions: vec![position(10)], reply: false };
            stage.control(
                stage.link(2),
                ControlFrame::Digest(vec![DigestRange { from: None, until: None, content }]),
            );
            stage.run_for(SECOND);
            let request = Extension::TimelineRequest(stream.clone()).to_frame();
            assert_eq!(stage.sent(2, |frame| *frame == request).len(), 1);
        }
        stage.control(stage.link(2), timeline(position(10)));
        stage.run_for(60 * SECOND);
        assert_eq!(stage.sent(2, |frame| matches!(frame, ControlFrame::Pull(_))), []);
        assert_eq!(stage.node.stats().gaps, 0);
    }
}

#[test]
fn joiner_pulls_a_stream_after_its_repeated_timeline_requests_go_unanswered() {
    for repair_limit in [2 * SECOND, 30 * SECOND] {
        let mut config = Config::default();
        (config.members_max, config.repair_limit) = (16, repair_limit);
        let mut stage = newcomer(&config);
        let DataFrame::Flood(Flood { stream, .. }) = stage.flood(1, 1) else { unreachable!() };
        let first = Sequence::new(1).unwrap();
        let announce = ControlFrame::Announce(vec![StreamRange::new(stream.clone(), first, first).unwrap()]);
        for _ in 0..15 {
            // The neighbor is eventually dropped for unanswered pulls.
            if stage.is_neighbor(1) {
                stage.control(stage.link(1), announce.clone());
            }
            stage.run_for(repair_limit / 25);
        }
        let request = Extension::TimelineRequest(stream).to_frame();
        assert!(stage.sent(1, |frame| *frame == request).len() > 1, "{repair_limit:?}");
        assert_ne!(stage.sent(1, |frame| matches!(frame, ControlFrame::Pull(_))), [], "{repair_limit:?}");
    }
}

/// Returns a node in a large mesh that is pulling a message, and the pulled range. The node joined more than
/// ten seconds ago, and does not know the message's age because it has no timeline for the stream.
fn pulling_an_undated_stream() -> (Stage, StreamRange) {
    let mut config = Config::default();
    (config.members_max, config.origin_auth) = (16, false);
    let mut stage = newcomer(&config);
    stage.run_for(11 * SECOND);
    let DataFrame::Flood(Flood { stream, .. }) = stage.flood(1, 1) else { unreachable!() };
    let range = StreamRange::new(stream, Sequence::ZERO.next(), Sequence::ZERO.next()).unwrap();
    stage.control(stage.link(1), ControlFrame::Announce(vec![range.clone()]));
    stage.run_until(SECOND, "a pull", |stage| {
        !stage.sent(1, |frame| matches!(frame, ControlFrame::Pull(_))).is_empty()
    });
    (stage, range)
}

#[test]
fn old_batch_is_delivered_only_if_it_was_published_after_the_join() {
    for (age, expected) in [(600 * SECOND, 0), (SECOND, 1)] {
        let (mut stage, range) = pulling_an_undated_stream();
        stage.peer_floods(1, 1, 1);
        let position = Position { stream: range.stream().clone(), contiguous: range.last() };
        let streams =
            vec![StreamTimeline { position, checkpoints: vec![Checkpoint { through: range.last(), age }] }];
        stage.control(stage.link(1), Extension::Timelines { streams, ends_baseline: false }.to_frame());
        stage.peer_floods(1, 1, 1);
        assert_eq!(stage.node.stats().delivered, expected, "{age:?}");
    }
}

/// How a neighbor offers messages that predate the join.
#[derive(Debug, Clone, Copy)]
enum Offer {
    Batch,
    LargeMessage,
    AnnouncementThenGone,
}

/// What the node under test knows about a stream before a neighbor offers it an old message of that stream.
#[derive(Debug, Clone, Copy)]
enum Prior {
    Nothing,
    /// The link to a neighbor with the stream was lost before that neighbor reported the messages' ages.
    LostSource,
    /// A neighbor that was disconnected from the publisher reported the ages of only the first five messages.
    PartialTimeline,
}

/// Returns a node to which neighbor 2 has offered message 6 of a publisher. The publisher is not in the
/// node's sampled member table. When the node asks for the ages of the stream's messages, the neighbor
/// reports `age` and then sends the message again.
fn offered_an_old_message(prior: Prior, offer: Offer, age: Duration) -> Stage {
    let mut config = Config::default();
    (config.members_max, config.origin_auth) = (16, false);
    let mut stage = newcomer(&config);
    stage.run_for(100 * SECOND);
    let DataFrame::Flood(Flood { stream, .. }) = stage.flood(1, 1) else { unreachable!() };
    let [first, fifth, sixth] = [1, 5, 6].map(|number| Sequence::new(number).unwrap());
    let range = |first, last| vec![StreamRange::new(stream.clone(), first, last).unwrap()];
    let timeline = |checkpoints: &[(Sequence, Duration)]| {
        let position = Position { stream: stream.clone(), contiguous: checkpoints.last().unwrap().0 };
        let checkpoints = checkpoints.iter().map(|&(through, age)| Checkpoint { through, age }).collect();
        let streams = vec![StreamTimeline { position, checkpoints }];
        Extension::Timelines { streams, ends_baseline: false }.to_frame()
    };
    match prior {
        Prior::Nothing => {}
        Prior::LostSource => {
            stage.control(stage.link(1), ControlFrame::Announce(range(first, fifth)));
            stage.lose_link(1);
            stage.run_for(17 * SECOND);
        }
        Prior::PartialTimeline => stage.control(stage.link(1), timeline(&[(fifth, 900 * SECOND)])),
    }

    match offer {
        Offer::Batch => stage.peer_floods(2, 6, 1),
        Offer::LargeMessage => {
            let body = Bytes::from(vec![0; 3 * CHUNK_BYTES]);
            let batch = UnsignedBatch::new(sixth, 0, vec![body]).unwrap().sign(None);
            let (stream, manifest) = (stream.clone(), batch.manifest().unwrap().clone());
            let large = Large { stream, hops: 1, route: Route::AllLinks, supply: Supply::Asked, manifest };
            stage.input(Input::Data { link: stage.link(2), frame: DataFrame::Large(large) });
            assert_eq!(stage.sent(2, |frame| matches!(frame, ControlFrame::ChunkPull(_))), [], "{prior:?}");
        }
        Offer::AnnouncementThenGone => {
            stage.control(stage.link(2), ControlFrame::Announce(range(sixth, sixth)));
            stage.run_for(SECOND / 5);
            stage.control(stage.link(2), ControlFrame::Gone(range(first, sixth)));
        }
    }
    let request = Extension::TimelineRequest(stream.clone()).to_frame();
    assert_ne!(stage.sent(2, |frame| *frame == request), [], "{prior:?}, {offer:?}");
    stage.control(stage.link(2), timeline(&[(fifth, 900 * SECOND), (sixth, age)]));
    stage.peer_floods(2, 6, 1);
    stage.run_for(60 * SECOND);
    stage
}

#[test]
fn joiner_silently_skips_old_messages_of_an_origin_outside_its_sample() {
    for prior in [Prior::LostSource, Prior::Nothing, Prior::PartialTimeline] {
        for offer in [Offer::Batch, Offer::LargeMessage, Offer::AnnouncementThenGone] {
            let stats = offered_an_old_message(prior, offer, 800 * SECOND).node.stats();
            assert_eq!((stats.delivered, stats.gaps), (0, 0), "{prior:?}, {offer:?}");
        }
    }
}

#[test]
fn new_message_is_delivered_even_if_its_publisher_has_a_slow_clock() {
    for prior in [Prior::PartialTimeline, Prior::LostSource, Prior::Nothing] {
        let stats = offered_an_old_message(prior, Offer::Batch, SECOND).node.stats();
        assert_eq!((stats.delivered, stats.gaps), (1, 0), "{prior:?}");
    }
}

#[test]
fn node_reports_no_message_ages_for_a_stream_of_unknown_age() {
    let (mut stage, range) = pulling_an_undated_stream();
    stage.control(stage.link(1), ControlFrame::Gone(vec![range.clone()]));
    stage.run_for(10 * SECOND);
    let kind = std::mem::discriminant(&Extension::TimelineRequest(range.stream().clone()).to_frame());
    let extensions = |stage: &Stage| stage.sent(2, |frame| std::mem::discriminant(frame) == kind).len();
    let before = extensions(&stage);
    stage.control(stage.link(2), Extension::TimelineRequest(range.stream().clone()).to_frame());
    stage.run_for(SECOND / 10);
    assert_eq!((extensions(&stage), stage.node.stats().gaps), (before, 0));
}

/// Without this rule, an attacker could store signed messages of a publisher's old epoch, and replay them to
/// every joining node as new messages.
#[test]
fn joiner_does_not_deliver_messages_of_an_old_epoch_that_predate_its_join() {
    let joined_ms = 10_000_000;
    let delivered = |epoch: u64, published_ms: u64| {
        let mut config = Config::default();
        config.origin_auth = false;
        let mut stage = Stage::with(&config, 1, |me| me.wall_ms = joined_ms);
        // Wall clocks decide only for neighbors that send no timelines.
        stage.features = stage.features & !peerchannel_wire::Features::CUSTODY;
        stage.connect_near([1, 2]);
        let member = Member { status: MemberStatus::Alive, record: stage.record(50, 2) };
        let link = stage.link(1);
        stage.control(link, ControlFrame::Members(vec![member]));
        stage.run_for(10 * SECOND);
        let batch =
            UnsignedBatch::new(Sequence::new(1).unwrap(), published_ms, vec![Bytes::from_static(b"x")]);
        let (origin, epoch) = (id(50), Epoch::new(epoch).unwrap());
        let stream = StreamId { origin, epoch, channel: ChannelName::new("door").unwrap() };
        let batch = Arc::new(batch.unwrap().sign(None));
        let frame = DataFrame::Flood(Flood { stream, hops: 1, route: Route::AllLinks, batch });
        stage.input(Input::Data { link, frame });
        stage.node.stats().delivered
    };
    assert_eq!(delivered(1, 1000), 0, "long before this node joined, and its sender has joined anew");
    assert_eq!(delivered(1, joined_ms + 5000), 1, "its sender joined anew a moment ago");
    assert_eq!(delivered(2, 1000), 1, "of a member whose clock may be wrong");
}

/// Has neighbor 1 of 4 announce each message but ignore pulls for it. Neighbor 2 sends the message half a
/// second later. Returns the time at which the node dropped neighbor 1, if it did.
fn dropped_for_withholding(crowd: u16, speaks: bool) -> Option<Time> {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.connect_near(1..=4);
    stage.report_alive(1, 100..100 + crowd);
    stage.run_for(10 * SECOND);
    let begun = stage.now;
    let DataFrame::Flood(flood) = stage.flood(1, 1) else { unreachable!() };
    for sequence in 1..=10 {
        let at = Sequence::new(sequence).unwrap_or(Sequence::ZERO);
        let announcement =
            || ControlFrame::Announce(vec![StreamRange::new(flood.stream.clone(), at, at).unwrap()]);
        let link = stage.is_neighbor(1).then(|| stage.link(1));
        for _ in 0..10 {
            if let Some(link) = link.filter(|_| speaks || stage.now == begun) {
                stage.control(link, announcement());
            }
            stage.run_for(SECOND / 20);
        }
        stage.peer_floods(2, sequence, 1);
    }
    let not_useful = |(at, n, reason): &(Time, u16, DisconnectReason)| {
        (*n == 1 && *reason == DisconnectReason::NotUsefulNeighbor).then_some(*at)
    };
    let dropped = stage.drops().iter().find_map(not_useful);
    assert!(dropped.is_none() || !stage.is_neighbor(1));
    if dropped.is_some() {
        stage.peer_connects(1, |_| ());
        assert!(!stage.is_neighbor(1), "it is let in again later, if there are others");
    }
    dropped
}

/// Every neighbor has message 2 and none has message 1, so none is at fault.
#[test]
fn no_neighbor_is_dropped_for_lacking_a_message_that_all_neighbors_lack() {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.connect_near(1..=4);
    stage.report_alive(1, 100..160);
    stage.run_for(10 * SECOND);
    for n in 1..=4 {
        stage.peer_floods(n, 2, 1);
    }
    for _ in 0..200 {
        stage.run_for(SECOND / 10);
        for n in 1..=4 {
            stage.ping(n);
        }
    }
    assert_eq!(stage.drops(), []);
}

/// A neighbor that leaves four pulls unanswered over at least two seconds is dropped.
#[test]
fn withholding_neighbor_is_dropped_in_large_mesh() {
    let dropped = dropped_for_withholding(60, true).expect("it is of no use");
    assert!(dropped >= Time::ZERO + 12 * SECOND, "{dropped:?}");
    assert_eq!(dropped_for_withholding(2, true), None, "in a small mesh everybody is linked to everybody");
    assert_eq!(dropped_for_withholding(60, false), None, "who says nothing at all may sleep");
}

/// Returns a node that receives a remote origin's messages from neighbor 1, its parent in the broadcast tree.
fn child_node() -> Stage {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.connect_near(1..=3);
    let origin = id(0x7000);
    stage.report_alive(1, (100..160).chain([0x7000]));
    stage.run_for(6 * SECOND);
    let link = stage.link(1);
    let probe = TreeProbe { tree: Tree::Own(origin), root: origin, round: 1, distance_us: 5000, limb: 7 };
    stage.control(link, ControlFrame::TreeProbes(vec![probe]));
    stage
}

fn push(stage: &mut Stage, sequence: u64, bytes: usize) {
    push_by(stage, 1, sequence, bytes);
}

fn push_by(stage: &mut Stage, by: u16, sequence: u64, bytes: usize) {
    let link = stage.link(by);
    let DataFrame::Flood(flood) = stage.flood_of(sequence, vec![Bytes::from(vec![0; bytes])]) else {
        unreachable!()
    };
    stage.input(Input::Data { link, frame: DataFrame::Flood(Flood { route: Route::OwnTree, ..flood }) });
}

fn announce(stage: &mut Stage, by: u16, first: u64, last: u64) {
    let DataFrame::Flood(flood) = stage.flood(first, 1) else { unreachable!() };
    let range = StreamRange::new(flood.stream, Sequence::new(first).unwrap(), Sequence::new(last).unwrap());
    let link = stage.link(by);
    stage.control(link, ControlFrame::Announce(vec![range.unwrap()]));
}

fn pulls(stage: &Stage) -> usize {
    (1..=3).map(|n| stage.sent(n, |frame| matches!(frame, ControlFrame::Pull(_))).len()).sum()
}

/// Returns whether the node sent `neighbor` a pull that ends at `last`. This excludes the one-message pulls
/// with which the node tests a neighbor.
fn pulled_through(stage: &Stage, neighbor: u16, last: u64) -> bool {
    let reaches = |ranges: &[StreamRange]| ranges.iter().any(|range| range.last().get() == last);
    stage.log.iter().any(|(_, to, action)| {
        *to == neighbor && matches!(action, Action::Send(ControlFrame::Pull(ranges)) if reaches(ranges))
    })
}

/// Messages that are queued at a node's parent in the broadcast tree will arrive anyway, so pulling them
/// would cause duplicates.
#[test]
fn backlog_is_not_pulled_while_parent_keeps_sending() {
    for (ahead, bytes, at_once) in
        [(17, 1024, false), (16, 1024, true), (3, 65_536, false), (2, 65_536, true)]
    {
        let mut stage = child_node();
        push(&mut stage, 1, bytes);
        for sequence in 2..6 {
            announce(&mut stage, 2, sequence, sequence + ahead - 1);
            stage.run_for(SECOND / 5);
            push(&mut stage, sequence, bytes);
        }
        assert_eq!(pulls(&stage) > 0, at_once, "{ahead} messages of {bytes} B");
        stage.run_for(2 * SECOND);
        assert!(pulls(&stage) > 0, "{ahead} messages of {bytes} B, once it stands still");
    }
}

/// A parent in the broadcast tree does not push a message that it has only announced. The node therefore has
/// no reason to wait before pulling that message.
#[test]
fn messages_announced_by_parent_are_pulled_promptly() {
    let mut stage = child_node();
    push(&mut stage, 1, 4096);
    announce(&mut stage, 2, 2, 99);
    stage.run_for(SECOND / 10);
    assert_eq!(pulls(&stage), 0, "another may be ahead of it");
    announce(&mut stage, 1, 2, 99);
    stage.run_for(SECOND / 10);
    assert_eq!(pulls(&stage), 1);
}

/// If duplicates counted as progress, a tree parent could withhold new messages forever by resending old
/// ones.
#[test]
fn duplicates_do_not_count_as_stream_progress() {
    let mut stage = child_node();
    push(&mut stage, 1, 4096);
    announce(&mut stage, 2, 2, 99);
    for _ in 0..15 {
        stage.run_for(SECOND / 5);
        push(&mut stage, 1, 4096);
    }
    assert!(pulled_through(&stage, 2, 99));
}

/// A node must pull from a faster neighbor if its tree parent is too slow. Otherwise the parent could delay a
/// stream forever by forwarding only an occasional message.
#[test]
fn node_pulls_from_a_faster_neighbor_if_its_parent_forwards_too_slowly() {
    let mut stage = child_node();
    push(&mut stage, 1, 4096);
    announce(&mut stage, 2, 2, 99);
    let mut answered = false;
    for sequence in 2..16 {
        for _ in 0..40 {
            stage.run_for(SECOND / 200);
            // Neighbor 2 is sampled with a pull for one message, and answers immediately.
            if !answered && pulled_through(&stage, 2, sequence) {
                answered = true;
                push_by(&mut stage, 2, sequence, 4096);
            }
        }
        push(&mut stage, sequence, 4096);
    }
    assert!(pulled_through(&stage, 2, 99));
}

/// A parent that pushes one channel probably has the other in its queue, but not forever.
#[test]
fn parent_is_replaced_only_if_it_keeps_omitting_a_channel() {
    let mut stage = child_node();
    let omitted = |stage: &Stage, sequence| {
        let DataFrame::Flood(mut flood) = stage.flood(sequence, 1) else { unreachable!() };
        flood.stream.channel = ChannelName::new("omitted").unwrap();
        Flood { route: Route::OwnTree, ..flood }
    };
    let is_replaced =
        |stage: &Stage| !stage.sent(2, |frame| matches!(frame, ControlFrame::Graft(_))).is_empty();
    let (parent, other) = (stage.link(1), stage.link(2));
    stage.input(Input::Data { link: parent, frame: DataFrame::Flood(omitted(&stage, 1)) });
    for second in 0..8 {
        let flood = omitted(&stage, second + 2);
        let range = StreamRange::new(flood.stream.clone(), flood.batch.first(), flood.batch.last());
        for tenth in 1..=10 {
            push(&mut stage, second * 10 + tenth, 100);
            if tenth == 9 {
                stage.control(other, ControlFrame::Announce(vec![range.clone().unwrap()]));
            }
            stage.run_for(SECOND / 10);
        }
        stage.input(Input::Data { link: other, frame: DataFrame::Flood(flood) });
        assert_eq!(is_replaced(&stage), second >= 5, "after {second} s");
    }
}

/// A source that answers a pull with old messages is replaced before the repair times out.
#[test]
fn pull_fails_over_if_source_sends_only_duplicates() {
    let mut stage = child_node();
    push(&mut stage, 1, 4096);
    announce(&mut stage, 1, 2, 99);
    stage.run_for(SECOND / 5);
    assert!(!stage.sent(1, |frame| matches!(frame, ControlFrame::Pull(_))).is_empty());
    announce(&mut stage, 2, 2, 99);
    for _ in 0..30 {
        stage.run_for(SECOND / 5);
        push(&mut stage, 1, 4096);
    }
    assert!(pulled_through(&stage, 2, 99));
}

/// A neighbor's advertised position is an unverified claim, so the node discards it when the link ends.
#[test]
fn node_discards_a_falsely_advertised_position_when_the_link_to_its_sender_is_lost() {
    let mut stage = child_node();
    push(&mut stage, 1, 1024);
    announce(&mut stage, 3, 2, 1 << 40);
    stage.run_for(3 * SECOND);
    stage.lose_link(3);
    let before = pulls(&stage);
    push(&mut stage, 2, 1024);
    announce(&mut stage, 2, 3, 30);
    stage.run_for(SECOND / 5);
    assert_eq!(pulls(&stage), before, "it flows as if nothing had been said");
}

#[test]
fn node_pulls_elsewhere_if_a_lagging_parent_sends_only_duplicates() {
    let mut stage = child_node();
    push(&mut stage, 1, 4096);
    announce(&mut stage, 2, 2, 99);
    announce(&mut stage, 1, 2, 2);
    push(&mut stage, 2, 30_000);
    for _ in 0..30 {
        stage.run_for(SECOND / 5);
        push(&mut stage, 1, 4096);
    }
    assert!(pulled_through(&stage, 2, 99));
}

/// A congested node announces its messages instead of pushing them. Its child in the broadcast tree therefore
/// sends a pull every few milliseconds.
#[test]
fn deferred_pulls_are_all_served_after_queue_drains() {
    let mut stage = child_node();
    let link = stage.link(2);
    stage.input(Input::QueueHigh { link, lane: Lane::Data });
    for sequence in 1..=1000 {
        push(&mut stage, sequence, 10);
        let DataFrame::Flood(flood) = stage.flood(sequence, 1) else { unreachable!() };
        let range = StreamRange::new(flood.stream, flood.batch.first(), flood.batch.last());
        stage.control(link, ControlFrame::Pull(vec![range.unwrap()]));
        stage.run_for(SECOND / 200);
    }
    stage.input(Input::QueueDrained { link, lane: Lane::Data });
    stage.run_for(SECOND);
    assert_eq!(stage.node.stats().served, 1000);
}

/// During a burst, a node waits longer before it pulls missing messages, because they may still be in the
/// sender's queue. A message that is missing between two received messages cannot be in that queue. The node
/// therefore pulls it without the extra wait.
#[test]
fn message_missing_between_two_others_is_pulled_without_delay() {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::new(&config);
    stage.connect_near([1, 2]);
    stage.control(stage.link(1), ControlFrame::Baseline { positions: vec![], last: true });
    stage.run_for(6 * SECOND);
    let flood = |stage: &Stage, sequence| match stage.flood(sequence, 1) {
        DataFrame::Flood(flood) => Flood { route: Route::OwnTree, ..flood },
        other => unreachable!("{other:?}"),
    };
    let push = |stage: &mut Stage, sequence| {
        stage.input(Input::Data { link: stage.link(1), frame: DataFrame::Flood(flood(stage, sequence)) });
    };
    let pulls = |stage: &Stage| {
        stage.log.iter().filter(|(.., action)| matches!(action, Action::Send(ControlFrame::Pull(_)))).count()
    };
    push(&mut stage, 1);
    let mut waited = SECOND / 100;
    for sequence in 2..16 {
        let Flood { stream, batch, .. } = flood(&stage, sequence);
        let announced = StreamRange::new(stream, batch.first(), batch.last()).unwrap();
        stage.control(stage.link(2), ControlFrame::Announce(vec![announced]));
        stage.run_for(waited);
        push(&mut stage, sequence);
        waited = waited * 7 / 5;
    }
    assert_eq!(pulls(&stage), 0, "it has learned to wait for most of a second");
    push(&mut stage, 17);
    stage.run_for(SECOND * 3 / 10);
    assert_eq!(pulls(&stage), 1);
}
