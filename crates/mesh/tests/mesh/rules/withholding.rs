//! Tests with neighbors that withhold messages (docs/protocol.md section 4.5). A node that detects
//! withholding falls back to pushing messages instead of only announcing them.

use std::sync::Arc;

use bytes::Bytes;
use peerchannel_mesh::{Config, Input};
use peerchannel_wire::{
    ChannelName, ControlFrame, DataFrame, Epoch, Flood, NodeAddress, Position, Route, Sequence, Shuffle,
    ShuffledNode, StreamId, StreamRange, Tree, TreeProbe, UnsignedBatch,
};

use crate::stage::{Action, ME, SECOND, Stage, id, number};

/// An origin that is not a neighbor.
const ORIGIN: u16 = 0x7000;

fn stream() -> StreamId {
    StreamId { origin: id(ORIGIN), epoch: Epoch::new(1).unwrap(), channel: ChannelName::new("c").unwrap() }
}

fn push(stage: &mut Stage, by: u16, sequence: u64, bytes: usize) {
    let body = Bytes::from(vec![7; bytes]);
    let batch = UnsignedBatch::new(Sequence::new(sequence).unwrap(), 0, vec![body]).unwrap();
    let batch = Arc::new(batch.sign(None));
    let frame = DataFrame::Flood(Flood { stream: stream(), hops: 1, route: Route::OwnTree, batch });
    let link = stage.link(by);
    stage.input(Input::Data { link, frame });
}

fn announce(stage: &mut Stage, by: u16, sequence: u64) {
    let at = Sequence::new(sequence).unwrap();
    let link = stage.link(by);
    stage.control(link, ControlFrame::Announce(StreamRange::new(stream(), at, at).into_iter().collect()));
}

/// Returns the recipients of the messages pushed since the last call.
fn pushed(stage: &mut Stage) -> Vec<u16> {
    let mut to: Vec<u16> = std::mem::take(&mut stage.pushed).into_iter().map(|(to, _)| to).collect();
    to.sort_unstable();
    to
}

/// Returns a node with neighbors 1 to 4 in a large mesh, whose parent is 2. Neighbor 2 sent message 1, and
/// neighbor 3 sent message 2. Neighbor 1 announced message 3, and answered the pull only if `is_answered`.
fn after_pull(is_answered: bool) -> Stage {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.dialable_peers.extend(1..=4);
    stage.connect_near(1..=4);
    stage.report_alive(1, (100..120).chain([ORIGIN]));
    stage.run_for(10 * SECOND); // later messages are not history
    let probe =
        TreeProbe { tree: Tree::Own(id(ORIGIN)), root: id(ORIGIN), round: 1, distance_us: 1000, limb: 1 };
    let link = stage.link(2);
    stage.control(link, ControlFrame::TreeProbes(vec![probe]));
    push(&mut stage, 2, 1, 10);
    push(&mut stage, 3, 2, 10);
    announce(&mut stage, 1, 3);
    stage.run_for(SECOND / 10);
    assert!(!stage.sent(1, |frame| matches!(frame, ControlFrame::Pull(_))).is_empty(), "it is asked");
    if is_answered {
        push(&mut stage, 1, 3, 10);
    }
    stage.ping(1);
    stage.run_for(SECOND);
    push(&mut stage, 2, 3, 10);
    pushed(&mut stage);
    stage.log.clear();
    stage
}

#[test]
fn node_pushes_small_messages_eagerly_after_a_neighbor_withholds_one() {
    let mut usual = after_pull(true);
    push(&mut usual, 2, 4, 10);
    assert_eq!(pushed(&mut usual), [], "nobody takes the messages of this tree from here");

    let mut fallback = after_pull(false);
    push(&mut fallback, 2, 4, 10);
    assert_eq!(pushed(&mut fallback), [3], "who has sent messages");
    fallback.run_for(SECOND / 50);
    let announced =
        |stage: &Stage, n| !stage.sent(n, |frame| matches!(frame, ControlFrame::Announce(_))).is_empty();
    assert_eq!(
        [1, 2, 3, 4].map(|n| announced(&fallback, n)),
        [true, false, false, true],
        "the others hear of it at once"
    );
    push(&mut fallback, 2, 5, 5000);
    assert_eq!(pushed(&mut fallback), [], "large ones are announced");

    fallback.run_for(61 * SECOND);
    push(&mut fallback, 2, 6, 10);
    assert_eq!(pushed(&mut fallback), [], "a minute later all is as before");
}

/// If a fabricated announcement triggered the fallback to eager push, an attacker could make nodes send each
/// other duplicates.
#[test]
fn fabricated_announcement_does_not_enable_eager_push() {
    let mut stage = after_pull(true);
    let other = StreamId { channel: ChannelName::new("other").unwrap(), ..stream() };
    let first = Sequence::new(1).unwrap();
    let invented = StreamRange::new(other, first, first).unwrap();
    for _ in 0..20 {
        if !stage.is_neighbor(4) {
            break;
        }
        let link = stage.link(4);
        stage.control(link, ControlFrame::Announce(vec![invented.clone()]));
        stage.run_for(SECOND / 5);
    }
    assert!(!stage.sent(4, |frame| matches!(frame, ControlFrame::Pull(_))).is_empty(), "it is asked");
    assert!(!stage.is_neighbor(4), "and dropped");
    pushed(&mut stage);
    push(&mut stage, 2, 4, 10);
    assert_eq!(pushed(&mut stage), []);
}

#[test]
fn node_that_saw_withholding_sends_a_test_pull_to_a_neighbor_that_has_delivered_nothing() {
    let asked = |stage: &Stage| stage.sent(4, |frame| matches!(frame, ControlFrame::Pull(_))).len();
    let mut usual = after_pull(true);
    announce(&mut usual, 4, 3);
    assert_eq!(asked(&usual), 0);

    let mut fallback = after_pull(false);
    announce(&mut fallback, 4, 3);
    announce(&mut fallback, 4, 3);
    assert_eq!(asked(&fallback), 1);
    push(&mut fallback, 4, 3, 10);
    push(&mut fallback, 2, 4, 10);
    assert_eq!(pushed(&mut fallback), [3, 4], "it has shown that it sends them");
    announce(&mut fallback, 4, 4);
    assert_eq!(asked(&fallback), 1);
}

#[test]
fn neighbor_that_ignores_test_pulls_is_dropped() {
    let mut stage = after_pull(false);
    for _ in 0..60 {
        if !stage.is_neighbor(4) {
            break;
        }
        announce(&mut stage, 4, 3);
        stage.run_for(SECOND / 20);
    }
    assert!(!stage.is_neighbor(4));
    assert!(stage.is_neighbor(2) && stage.is_neighbor(3));
}

/// Section 4.5: if only one neighbor delivers messages, that neighbor may be the only honest one. The node
/// therefore sends pulls to the other neighbors, to test whether they withhold messages.
#[test]
fn node_sends_test_pulls_to_other_neighbors_if_only_a_few_have_delivered_messages() {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.connect_near(1..=4);
    stage.report_alive(1, (100..120).chain([ORIGIN]));
    stage.run_for(10 * SECOND);
    let asked = |stage: &Stage, n| stage.sent(n, |frame| matches!(frame, ControlFrame::Pull(_))).len();
    push(&mut stage, 2, 1, 10);
    announce(&mut stage, 2, 1);
    announce(&mut stage, 4, 1);
    assert_eq!([2, 4].map(|n| asked(&stage, n)), [0, 1]);
    push(&mut stage, 4, 1, 10);
    push(&mut stage, 3, 2, 10);
    announce(&mut stage, 1, 2);
    assert_eq!(asked(&stage, 1), 0, "three have sent some");
}

/// Section 3.5, rule 9.
#[test]
fn node_that_saw_withholding_evicts_the_neighbor_that_ignored_a_pull() {
    for scoring in [false, true] {
        let mut stage = after_pull(!scoring);
        while stage.neighbors().len() < 32 {
            stage.peer_connects(20 + stage.neighbors().len() as u16, |connect| connect.urgent = true);
        }
        for n in [70, 71] {
            stage.peer_connects(n, |_| ());
        }
        assert_eq!([1, 70, 71].map(|n| stage.is_neighbor(n)), [!scoring, scoring, false]);
        assert_eq!(stage.neighbors().len(), 32, "nobody else goes for anybody");
    }
}

/// Section 3.5, rule 9.
#[test]
fn node_that_saw_withholding_prefers_referrals_of_reliable_neighbors() {
    let named = |stage: &mut Stage, by: u16, n: u16, hops_left: u32| {
        let address = NodeAddress::new(id(n), [stage.address(n)]).unwrap();
        let entry = ShuffledNode { address, coordinate: None, age_s: 0 };
        let link = stage.link(by);
        stage.control(link, ControlFrame::Shuffle(Shuffle::new(hops_left, vec![entry])));
    };
    for scoring in [false, true] {
        let mut stage = after_pull(!scoring);
        stage.connect_near(5..=8);
        named(&mut stage, 3, 60, 3);
        // Neighbor 4 delivers no messages, and neighbor 2 only forwards another node's shuffle.
        named(&mut stage, 4, 50, 3);
        named(&mut stage, 2, 51, 2);
        stage.run_for(6 * SECOND);
        let dials = stage.dials();
        let first = dials.iter().map(|(_, n)| *n).find(|n| [50, 51, 60].contains(n));
        assert_eq!(first == Some(60), scoring, "{dials:?}");
    }
}

/// Section 3.5, rule 9.
#[test]
fn node_that_saw_withholding_shuffles_only_with_neighbors_that_deliver() {
    let mut stage = after_pull(false);
    stage.connect_near(5..=8);
    stage.run_for(60 * SECOND);
    let shuffles = stage.log.iter().filter_map(|(_, to, action)| match action {
        Action::Send(ControlFrame::Shuffle(shuffle)) => Some((*to, shuffle)),
        _ => None,
    });
    let shuffles: Vec<_> = shuffles.collect();
    assert!(shuffles.len() >= 4, "{}", shuffles.len());
    for (to, shuffle) in shuffles {
        let listed: Vec<u16> = shuffle.nodes().iter().map(|entry| number(entry.address.node())).collect();
        assert!([2, 3].contains(&to), "to {to}");
        let other = if to == 2 { 3 } else { 2 };
        assert_eq!(listed, [number(ME), other]);
    }
}

/// Section 4.4, rule 11: on a shared tree, an origin pushes a message to only a few neighbors. Those
/// neighbors could withhold it from the whole mesh.
#[test]
fn origin_on_a_shared_tree_announces_to_neighbors_that_sent_no_ack() {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.connect_near(1..=4);
    stage.report_alive(1, (100..120).chain([ORIGIN]));
    let probe = TreeProbe { tree: Tree::Shared(3), root: id(ORIGIN), round: 1, distance_us: 1000, limb: 1 };
    let link = stage.link(1);
    stage.control(link, ControlFrame::TreeProbes(vec![probe]));
    stage.run_for(3 * SECOND);
    stage.log.clear();

    let (now, channel) = (stage.now, ChannelName::new("c").unwrap());
    let published = stage.node.publish(now, &channel, Bytes::from_static(b"x")).unwrap();
    stage.drain();
    assert_eq!(pushed(&mut stage), [1], "its parent");
    let (link, stream) = (stage.link(3), published.stream);
    assert_eq!(stream.origin, ME);
    stage.control(link, ControlFrame::Ack(vec![Position { stream, contiguous: published.sequence }]));
    stage.run_for(SECOND / 5);
    let announced = |n| !stage.sent(n, |frame| matches!(frame, ControlFrame::Announce(_))).is_empty();
    assert_eq!([1, 2, 3, 4].map(announced), [false, true, false, true]);
}
