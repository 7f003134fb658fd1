//! Tests of how one node seeds, offers and pulls swarmed batches (docs/protocol.md section 4.17).

use std::sync::Arc;

use bytes::Bytes;
use peerchannel_mesh::{Config, Input, Interest};
use peerchannel_wire::{
    ChannelName, ControlFrame, DataFrame, Epoch, Extension, Features, Flood, NodeId, PeerStatus, Route,
    Sequence, StreamId, StreamRange, Tree, TreeProbe, UnsignedBatch,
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
    let stream = range(id(publisher), 1, 1).stream().clone();
    let flood = Flood { stream, hops: 1, route: Route::OwnTree, batch: Arc::new(batch.sign(None)) };
    stage.input(Input::Data { link: stage.link(by), frame: DataFrame::Flood(flood) });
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

fn take_pushed(stage: &mut Stage) -> Vec<u16> {
    stage.pushed.drain(..).map(|(to, _)| to).collect()
}

#[test]
fn congested_publisher_sends_each_batch_to_one_neighbor_that_has_room() {
    let mut stage = congested_publisher(Features::SUPPORTED);
    assert_eq!(take_pushed(&mut stage), [1, 2, 3, 1, 2, 3], "the first message to all, and then one to each");
    stage.run_for(SECOND / 2);
    stage.control(stage.link(2), Extension::Have(vec![range(ME, 3, 3)]).to_frame());
    assert_eq!(take_pushed(&mut stage), [2]);
    assert_eq!(offered(&stage), []);
}

#[test]
fn publisher_offers_a_batch_that_has_not_spread() {
    let mut stage = congested_publisher(Features::SUPPORTED);
    stage.run_for(7 * SECOND / 2);
    assert!([(2, 2), (3, 2), (1, 3), (3, 3)].iter().all(|late| offered(&stage).contains(late)));
    assert!(!offered(&stage).contains(&(1, 2)), "its seed is in flight");
}

#[test]
fn publisher_answers_a_want_without_the_batches_that_it_is_seeding() {
    let mut stage = congested_publisher(Features::SUPPORTED);
    stage.control(stage.link(2), Extension::Have(vec![range(ME, 3, 3)]).to_frame());
    stage.control(stage.link(1), Extension::Want(range(ME, 2, 10)).to_frame());
    assert_eq!(offered(&stage), [(1, 3)]);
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
