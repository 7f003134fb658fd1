//! Tests of how one node builds and repairs broadcast trees (docs/protocol.md section 4.4).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Config, Input, LinkLoss};
use peerchannel_wire::{
    ChannelName, ControlFrame, DataFrame, Epoch, Features, Flood, NodeId, Route, Sequence, StreamId,
    StreamRange, Tree, TreeProbe, UnsignedBatch,
};

use crate::stage::{Action, ME, SECOND, Stage, id};

/// An origin that is not a neighbor.
const ORIGIN: u16 = 0x7000;

fn tree() -> Tree {
    Tree::Own(id(ORIGIN))
}

fn probe(round: u64, distance_us: u32, limb: u32) -> TreeProbe {
    TreeProbe { tree: tree(), root: id(ORIGIN), round, distance_us, limb }
}

fn shared(root: NodeId, round: u64) -> TreeProbe {
    TreeProbe { tree: Tree::Shared(3), root, round, distance_us: 1000, limb: 1 }
}

/// Returns a node with neighbors 1 to `count` in a large mesh, with origin authentication off.
fn stage(count: u16) -> Stage {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.connect_near(1..=count);
    stage.report_alive(1, (100..120).chain([ORIGIN]));
    stage.log.clear();
    stage
}

fn send_probe(stage: &mut Stage, by: u16, probe: TreeProbe) {
    let link = stage.link(by);
    stage.control(link, ControlFrame::TreeProbes(vec![probe]));
}

fn flood(origin: u16, sequence: u64, route: Route) -> DataFrame {
    let batch = UnsignedBatch::new(Sequence::new(sequence).unwrap(), 0, vec![Bytes::from_static(b"x")]);
    let (origin, epoch) = (id(origin), Epoch::new(1).unwrap());
    let stream = StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() };
    DataFrame::Flood(Flood { stream, hops: 1, route, batch: Arc::new(batch.unwrap().sign(None)) })
}

fn announcement(origin: u16, first: u64, last: u64) -> ControlFrame {
    let DataFrame::Flood(Flood { stream, batch, .. }) = flood(origin, first, Route::OwnTree) else {
        unreachable!()
    };
    ControlFrame::Announce(vec![
        StreamRange::new(stream, batch.first(), Sequence::new(last).unwrap()).unwrap(),
    ])
}

fn push(stage: &mut Stage, by: u16, sequence: u64, route: Route) {
    let link = stage.link(by);
    stage.input(Input::Data { link, frame: flood(ORIGIN, sequence, route) });
}

/// Drains the log, and applies `which` to each sent frame. Returns the recipient and result for each frame
/// that `which` accepts.
fn sent<T>(stage: &mut Stage, which: impl Fn(&ControlFrame) -> Option<T>) -> Vec<(u16, T)> {
    let log = std::mem::take(&mut stage.log);
    let frames = log.into_iter().filter_map(|(_, to, action)| match action {
        Action::Send(frame) => which(&frame).map(|found| (to, found)),
        _ => None,
    });
    frames.collect()
}

fn grafts(stage: &mut Stage) -> Vec<u16> {
    let of_tree = |frame: &ControlFrame| matches!(frame, ControlFrame::Graft(trees) if trees[..] == [tree()]);
    sent(stage, |frame| of_tree(frame).then_some(())).into_iter().map(|(to, ())| to).collect()
}

fn cuts(stage: &mut Stage) -> Vec<u16> {
    let frames = sent(stage, |frame| matches!(frame, ControlFrame::Cut(_)).then_some(()));
    frames.into_iter().map(|(to, ())| to).collect()
}

/// Returns the recipients of the messages pushed since the last call.
fn pushed(stage: &mut Stage) -> Vec<u16> {
    let mut to: Vec<u16> = std::mem::take(&mut stage.pushed).into_iter().map(|(to, _)| to).collect();
    to.sort_unstable();
    to
}

#[test]
fn neighbor_whose_copy_of_a_tree_probe_arrives_earliest_becomes_the_parent() {
    let mut stage = stage(4);
    send_probe(&mut stage, 2, probe(1, 5000, 7));
    let passed = sent(&mut stage, |frame| match frame {
        ControlFrame::TreeProbes(probes) => Some(probes[0]),
        ControlFrame::Graft(_) => Some(probe(0, 0, 0)),
        _ => None,
    });
    // Half of the round trip of 10 ms to the neighbor is added.
    let onward = probe(1, 10_000, 7);
    assert_eq!(passed, [(2, probe(0, 0, 0)), (1, onward), (3, onward), (4, onward)]);
    for (by, round) in [(3, 1), (4, 1), (2, 1), (1, 0)] {
        send_probe(&mut stage, by, probe(round, 10, 8));
    }
    assert_eq!(sent(&mut stage, |_| Some(())), [], "copies and earlier rounds change nothing");
    send_probe(&mut stage, 3, probe(2, 5000, 7));
    assert_eq!(grafts(&mut stage), [3], "a new round may find a faster way");
}

#[test]
fn publisher_becomes_the_parent_if_its_probe_is_a_close_second() {
    for (delay_ms, expected) in [(2, vec![2, 1]), (3, vec![2])] {
        let mut stage = stage(4);
        let own = TreeProbe { tree: Tree::Own(id(1)), root: id(1), round: 1, distance_us: 0, limb: 0 };
        send_probe(&mut stage, 2, TreeProbe { distance_us: 100, limb: 7, ..own });
        stage.run_for(Duration::from_millis(delay_ms));
        send_probe(&mut stage, 1, own);
        let frames = sent(&mut stage, |frame| match frame {
            ControlFrame::Graft(_) => Some(true),
            ControlFrame::Cut(_) => Some(false),
            _ => None,
        });
        let grafted: Vec<u16> = frames.iter().filter(|(_, is_graft)| *is_graft).map(|(to, _)| *to).collect();
        assert_eq!(frames.contains(&(2, false)), expected.len() == 2, "the first parent is cut");
        assert_eq!(grafted, expected);
    }
}

#[test]
fn message_is_announced_only_if_its_publisher_relies_on_relays() {
    for (is_probed, expected) in [(false, 0), (true, 2)] {
        let mut stage = stage(4);
        if is_probed {
            let own = TreeProbe { tree: Tree::Own(id(1)), root: id(1), round: 1, distance_us: 0, limb: 0 };
            send_probe(&mut stage, 1, own);
        }
        // New neighbors would be pushed to.
        stage.run_for(11 * SECOND);
        let DataFrame::Flood(relayed) = flood(1, 1, Route::OwnTree) else { unreachable!() };
        let link = stage.link(1);
        stage.input(Input::Data { link, frame: DataFrame::Flood(Flood { hops: 0, ..relayed }) });
        stage.run_for(SECOND / 5);
        let announced = sent(&mut stage, |frame| matches!(frame, ControlFrame::Announce(_)).then_some(()));
        assert_eq!(announced.len(), expected);
    }
}

#[test]
fn publisher_does_not_replace_a_parent_that_has_a_backlog() {
    let mut stage = stage(4);
    let own = TreeProbe { tree: Tree::Own(id(1)), root: id(1), round: 1, distance_us: 0, limb: 0 };
    send_probe(&mut stage, 2, TreeProbe { distance_us: 100, limb: 7, ..own });
    let parent = stage.link(2);
    stage.input(Input::Data { link: parent, frame: flood(1, 1, Route::OwnTree) });
    stage.control(parent, announcement(1, 2, 9));
    stage.log.clear();
    send_probe(&mut stage, 1, own);
    assert_eq!(sent(&mut stage, |frame| matches!(frame, ControlFrame::Graft(_)).then_some(())), []);
}

#[test]
fn reminders_of_one_publisher_are_followed_at_a_limited_rate() {
    let mut stage = stage(4);
    stage.run_for(11 * SECOND);
    let link = stage.link(1);
    stage.input(Input::Data { link, frame: flood(1, 1, Route::OwnTree) });
    for _ in 0..30 {
        stage.control(link, announcement(1, 1, 1));
    }
    assert_eq!(stage.node.stats().overloads, 6);

    stage.run_for(2 * SECOND);
    stage.log.clear();
    stage.control(link, announcement(1, 1, 1));
    stage.run_for(SECOND / 5);
    let announced = sent(&mut stage, |frame| matches!(frame, ControlFrame::Announce(_)).then_some(()));
    assert_eq!(announced, [(2, ()), (3, ()), (4, ())]);
}

#[test]
fn tree_messages_go_only_to_grafted_neighbors() {
    let mut stage = stage(4);
    send_probe(&mut stage, 1, probe(1, 5000, 7));
    push(&mut stage, 1, 1, Route::OwnTree);
    assert_eq!(pushed(&mut stage), []);
    let link = stage.link(3);
    stage.control(link, ControlFrame::Graft(vec![tree()]));
    assert_eq!(pushed(&mut stage), [3], "what went along the tree just now is sent after");
    push(&mut stage, 1, 2, Route::OwnTree);
    assert_eq!(pushed(&mut stage), [3]);
    stage.control(link, ControlFrame::Cut(vec![tree()]));
    push(&mut stage, 1, 3, Route::OwnTree);
    assert_eq!(pushed(&mut stage), []);
    push(&mut stage, 1, 4, Route::AllLinks);
    assert_eq!(pushed(&mut stage), [2, 3, 4]);
}

/// A node that changes its parent in a busy broadcast tree keeps both parents until the next message shows
/// which is faster. Messages that the old parent delivered must not be resent, because that would bias this
/// comparison.
#[test]
fn node_that_changes_parent_on_a_busy_tree_keeps_the_old_one_until_the_next_message() {
    for (messages, left, sent_after) in [(63, vec![1], vec![3]), (64, vec![], vec![])] {
        let mut stage = stage(4);
        send_probe(&mut stage, 1, probe(1, 5000, 7));
        for sequence in 1..=messages {
            push(&mut stage, 1, sequence, Route::OwnTree);
        }
        stage.log.clear();
        send_probe(&mut stage, 2, probe(2, 5000, 7));
        assert_eq!(cuts(&mut stage), left, "after {messages} messages");
        let link = stage.link(3);
        stage.control(link, ControlFrame::Graft(vec![tree()]));
        let mut to = pushed(&mut stage);
        to.dedup();
        assert_eq!(to, sent_after, "after {messages} messages");
    }
}

/// A neighbor asks to become a child (a *graft*) in a tree that the node has expired or never learned of. The
/// node still receives that tree's messages, and so can forward them.
#[test]
fn node_accepts_a_child_in_a_tree_that_it_does_not_know() {
    let mut stage = stage(4);
    stage.run_for(11 * SECOND); // no neighbor is new any more
    let link = stage.link(3);
    stage.control(link, ControlFrame::Graft(vec![Tree::Own(id(1))]));
    let link = stage.link(1);
    stage.input(Input::Data { link, frame: flood(1, 1, Route::OwnTree) });
    assert_eq!(pushed(&mut stage), [3]);
}

#[test]
fn shared_tree_forwards_in_both_directions() {
    let mut stage = stage(4);
    send_probe(&mut stage, 1, shared(id(ORIGIN), 1));
    let link = stage.link(3);
    stage.control(link, ControlFrame::Graft(vec![Tree::Shared(3)]));
    push(&mut stage, 3, 1, Route::SharedTree(3));
    assert_eq!(pushed(&mut stage), [1], "up");
    push(&mut stage, 1, 2, Route::SharedTree(3));
    assert_eq!(pushed(&mut stage), [3], "down");
    push(&mut stage, 1, 3, Route::SharedTree(4));
    assert_eq!(pushed(&mut stage), [2, 3, 4], "a tree of which nothing is known is every link");
}

#[test]
fn node_removes_a_link_from_the_tree_if_it_delivers_a_duplicate_message() {
    let mut stage = stage(4);
    send_probe(&mut stage, 1, probe(1, 5000, 7));
    push(&mut stage, 1, 1, Route::OwnTree);
    push(&mut stage, 2, 1, Route::OwnTree);
    assert_eq!(cuts(&mut stage), [2]);
    push(&mut stage, 2, 1, Route::OwnTree);
    assert_eq!(cuts(&mut stage), [], "once for what is on its way");
    // A neighbor that pushes a message sooner than the parent replaces it.
    push(&mut stage, 3, 2, Route::OwnTree);
    push(&mut stage, 1, 2, Route::OwnTree);
    let said = sent(&mut stage, |frame| match frame {
        ControlFrame::Graft(_) => Some("graft"),
        ControlFrame::Cut(_) => Some("cut"),
        _ => None,
    });
    assert_eq!(said, [(3, "graft"), (1, "cut")]);
    push(&mut stage, 2, 2, Route::AllLinks);
    assert_eq!(cuts(&mut stage), [], "what goes over every link comes more than once");
}

/// A backup parent must be nearer to the root or on another branch. Such a neighbor cannot be a descendant of
/// this node, so no loop forms.
#[test]
fn lost_parent_is_replaced_by_loop_free_backup() {
    let mut stage = stage(5);
    send_probe(&mut stage, 1, probe(1, 5000, 7));
    send_probe(&mut stage, 2, probe(1, 20_000, 7));
    send_probe(&mut stage, 3, probe(1, 30_000, 8));
    send_probe(&mut stage, 4, probe(1, 9000, 7));
    let link = stage.link(1);
    stage.log.clear();
    stage.input(Input::LinkClosed { link, loss: LinkLoss::TimedOut });
    assert_eq!(grafts(&mut stage), [4], "nearer to the root");
    let link = stage.link(4);
    stage.control(link, ControlFrame::Congestion { congested: true });
    assert_eq!(grafts(&mut stage), [3], "on another limb");
    let link = stage.link(3);
    stage.control(link, ControlFrame::Cut(vec![tree()]));
    assert_eq!(grafts(&mut stage), [2, 4, 5], "each may have its messages from here: all are asked");
    push(&mut stage, 5, 1, Route::OwnTree);
    push(&mut stage, 2, 1, Route::OwnTree);
    assert_eq!(cuts(&mut stage), [2], "the first to bring a message is the parent");
}

/// A node's parent in a broadcast tree may lose its own parent and have no backup. The orphaned parent then
/// asks each of its children to become its new parent (a *graft*), because one of the children may have a
/// backup parent.
#[test]
fn graft_from_parent_triggers_a_parent_switch() {
    let mut stage = stage(4);
    send_probe(&mut stage, 1, shared(id(ORIGIN), 1));
    send_probe(&mut stage, 2, TreeProbe { limb: 9, ..shared(id(ORIGIN), 1) });
    stage.log.clear();
    let link = stage.link(1);
    stage.control(link, ControlFrame::Graft(vec![Tree::Shared(3)]));
    let asked = sent(&mut stage, |frame| matches!(frame, ControlFrame::Graft(_)).then_some(()));
    assert_eq!(asked, [(2, ())]);
    stage.pushed.clear();
    push(&mut stage, 2, 1, Route::SharedTree(3));
    assert_eq!(pushed(&mut stage), [1], "and passes on to the old one what the new one brings");
}

#[test]
fn only_neighbor_stays_parent_even_if_it_asks_to_become_a_child() {
    let mut stage = stage(1);
    send_probe(&mut stage, 1, shared(id(ORIGIN), 1));
    stage.log.clear();
    let link = stage.link(1);
    stage.control(link, ControlFrame::Graft(vec![Tree::Shared(3)]));
    let asked = sent(&mut stage, |frame| matches!(frame, ControlFrame::Graft(_)).then_some(()));
    assert_eq!(asked, [(1, ())]);
}

#[test]
fn node_answers_a_shared_tree_probe_with_the_lowest_known_root() {
    let (low, high) = (id(5), id(6));
    let mut stage = stage(3);
    send_probe(&mut stage, 1, shared(high, 9));
    send_probe(&mut stage, 2, shared(low, 1));
    stage.log.clear();
    send_probe(&mut stage, 3, shared(high, 10));
    let answers = sent(&mut stage, |frame| match frame {
        ControlFrame::TreeProbes(probes) => Some(probes[0].root),
        _ => None,
    });
    assert_eq!(answers, [(3, low)]);
}

/// A shared tree carries few messages, so the node leaves the old parent immediately instead of waiting for a
/// duplicate.
#[test]
fn node_on_a_shared_tree_leaves_its_old_parent_at_once() {
    let mut stage = stage(3);
    send_probe(&mut stage, 1, shared(id(ORIGIN), 1));
    stage.log.clear();
    send_probe(&mut stage, 2, shared(id(ORIGIN), 2));
    let said = sent(&mut stage, |frame| match frame {
        ControlFrame::Graft(_) => Some("graft"),
        ControlFrame::Cut(_) => Some("cut"),
        ControlFrame::TreeProbes(_) => Some("probe"),
        _ => None,
    });
    // The old parent may become a child in response to the probe, so the cut must precede the probe.
    assert_eq!(said, [(2, "graft"), (1, "cut"), (1, "probe"), (3, "probe")]);
    send_probe(&mut stage, 2, shared(id(ORIGIN), 3));
    assert_eq!(cuts(&mut stage), [], "the parent stays");
}

#[test]
fn origin_uses_shared_tree_with_nearest_root() {
    let mut stage = stage(3);
    let own = ME.as_bytes()[0] % 8;
    for (number, distance_us) in [(own, 50_000), ((own + 1) % 8, 9000), ((own + 2) % 8, 20_000)] {
        send_probe(
            &mut stage,
            1,
            TreeProbe { tree: Tree::Shared(number), distance_us, ..shared(id(ORIGIN), 1) },
        );
    }
    stage.run_for(2 * SECOND);
    let now = stage.now;
    stage.node.publish(now, &ChannelName::new("c").unwrap(), Bytes::from_static(b"x")).unwrap();
    stage.drain();
    assert_eq!(stage.pushed.first().map(|(_, route)| *route), Some(Route::SharedTree((own + 1) % 8)));
}

#[test]
fn origin_probes_its_tree_more_often_if_it_publishes_at_a_higher_rate() {
    let mut rounds = [5, 10].map(|per_second| {
        let mut stage = stage(6);
        let mut rounds = 0;
        for _ in 0..40 * per_second {
            let now = stage.now;
            stage.node.publish(now, &ChannelName::new("c").unwrap(), Bytes::from_static(b"x")).unwrap();
            stage.drain();
            let own = |frame: &ControlFrame| match frame {
                ControlFrame::TreeProbes(probes) => (probes[0].tree == Tree::Own(ME)).then_some(()),
                _ => None,
            };
            rounds += usize::from(!sent(&mut stage, own).is_empty());
            stage.run_for(SECOND / per_second);
        }
        rounds
    });
    rounds.sort_unstable();
    assert_eq!(rounds, [3, 4], "after 64 messages, and not within 10 s");
}

#[test]
fn origin_moves_from_shared_to_own_tree_when_active() {
    let mut stage = stage(6);
    let channel = ChannelName::new("c").unwrap();
    let number = ME.as_bytes()[0] % 8;
    let mut probed = Vec::new();
    let mut routes = Vec::new();
    for _ in 0..12 {
        let now = stage.now;
        stage.node.publish(now, &channel, Bytes::from_static(b"x")).unwrap();
        stage.drain();
        routes.extend(std::mem::take(&mut stage.pushed).first().map(|(_, route)| *route));
        let trees = sent(&mut stage, |frame| match frame {
            ControlFrame::TreeProbes(probes) => Some(probes[0].tree),
            _ => None,
        });
        probed.extend(trees.first().map(|(_, tree)| *tree));
        stage.run_for(SECOND);
    }
    assert_eq!(probed, [Tree::Shared(number), Tree::Own(ME)], "the first root is who needs one");
    let expected = [(2, Route::AllLinks), (7, Route::SharedTree(number)), (3, Route::OwnTree)];
    let expected: Vec<Route> = expected.iter().flat_map(|(times, route)| vec![*route; *times]).collect();
    assert_eq!(routes, expected, "each tree has two seconds to grow");
}

/// Applications publish as soon as they have joined.
#[test]
fn origin_that_published_offline_still_builds_tree() {
    let mut stage = Stage::without_audits(Config::default());
    let publish = |stage: &mut Stage| {
        stage.node.publish(stage.now, &ChannelName::new("c").unwrap(), Bytes::from_static(b"x")).unwrap();
        stage.drain();
    };
    let own = |frame: &ControlFrame| match frame {
        ControlFrame::TreeProbes(probes) => {
            probes.iter().any(|probe| probe.tree == Tree::Own(ME)).then_some(())
        }
        _ => None,
    };
    for _ in 0..20 {
        publish(&mut stage);
        stage.run_for(SECOND / 100);
    }
    stage.connect_near(1..=3);
    stage.report_alive(1, 100..120);
    stage.run_for(SECOND / 2);
    let routes: Vec<Route> = stage.pushed.iter().map(|(_, route)| *route).collect();
    assert!(!routes.is_empty() && !routes.contains(&Route::OwnTree), "nobody knows of it yet: {routes:?}");
    publish(&mut stage);
    let recipients = |found: Vec<(u16, ())>| found.into_iter().map(|(to, ())| to).collect::<Vec<_>>();
    assert_eq!(recipients(sent(&mut stage, own)), [1, 2, 3]);
    stage.connect_near([4]);
    assert_eq!(
        recipients(sent(&mut stage, own)),
        [4],
        "who comes while it grows, before it carries anything"
    );
}

/// A node floods a message on all links if it does not know the tree that the message names. Otherwise the
/// first forwarder could suppress a message by routing it on a tree that does not exist.
#[test]
fn message_on_unknown_tree_floods_all_links() {
    let mut stage = stage(4);
    stage.run_for(11 * SECOND); // no neighbor is new any more
    push(&mut stage, 2, 1, Route::OwnTree);
    assert_eq!(pushed(&mut stage), [1, 3, 4]);
}

/// A neighbor may ask to become a child (a *graft*) before the tree is established. The node must then still
/// send messages to its other neighbors too.
#[test]
fn origin_sends_to_all_neighbors_even_if_one_grafts_before_the_tree_is_built() {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.connect_near(1..=4);
    stage.run_for(11 * SECOND);
    let link = stage.link(3);
    stage.control(link, ControlFrame::Graft(vec![Tree::Own(ME)]));
    let now = stage.now;
    stage.node.publish(now, &ChannelName::new("c").unwrap(), Bytes::from_static(b"x")).unwrap();
    stage.drain();
    assert_eq!(pushed(&mut stage), [1, 2, 3, 4]);
}

#[test]
fn legacy_links_are_part_of_every_tree() {
    let mut stage = stage(2);
    stage.features = Features::NEIGHBORHOOD | Features::MEMBERSHIP;
    stage.connect_near([3]);
    send_probe(&mut stage, 1, probe(1, 5000, 7));
    push(&mut stage, 1, 1, Route::OwnTree);
    assert_eq!(pushed(&mut stage), [3]);
    push(&mut stage, 3, 1, Route::AllLinks);
    assert_eq!(cuts(&mut stage), []);
    send_probe(&mut stage, 3, probe(2, 0, 0));
    assert!(!stage.is_neighbor(3), "it never offered to speak of trees");
}

/// If a tree link is dead, other neighbors soon announce the missing messages.
#[test]
fn announcer_of_missed_message_becomes_parent() {
    let mut stage = stage(6);
    stage.run_for(6 * SECOND); // no baseline arrives, so it is empty
    send_probe(&mut stage, 1, probe(1, 5000, 7));
    push(&mut stage, 1, 1, Route::OwnTree);
    stage.run_for(Duration::from_millis(150));
    let announced = sent(&mut stage, |frame| matches!(frame, ControlFrame::Announce(_)).then_some(()));
    assert_eq!(announced.len(), 2, "of five others two are told: {announced:?}");
    let link = stage.link(4);
    let DataFrame::Flood(next) = flood(ORIGIN, 2, Route::OwnTree) else { unreachable!() };
    let range = StreamRange::new(next.stream, next.batch.first(), next.batch.last());
    stage.control(link, ControlFrame::Announce(vec![range.unwrap()]));
    stage.run_for(Duration::from_millis(100));
    let said = sent(&mut stage, |frame| match frame {
        ControlFrame::Pull(_) => Some("pull"),
        ControlFrame::Graft(_) => Some("graft"),
        _ => None,
    });
    assert_eq!(said, [(4, "pull"), (4, "graft")]);
}

/// A tree parent that skips a few messages but keeps pushing later ones is still faster than any replacement.
#[test]
fn parent_is_kept_if_it_continues_after_skipping_messages() {
    let mut stage = stage(4);
    stage.run_for(6 * SECOND); // no baseline arrives, so it is empty
    send_probe(&mut stage, 4, probe(1, 5000, 7));
    for sequence in [1, 2, 5, 6] {
        push(&mut stage, 4, sequence, Route::OwnTree);
    }
    stage.log.clear();
    let link = stage.link(1);
    let DataFrame::Flood(lost) = flood(ORIGIN, 3, Route::OwnTree) else { unreachable!() };
    let range = StreamRange::new(lost.stream, lost.batch.first(), lost.batch.last().next());
    stage.control(link, ControlFrame::Announce(vec![range.unwrap()]));
    stage.run_for(Duration::from_millis(200));
    let said = sent(&mut stage, |frame| match frame {
        ControlFrame::Pull(_) => Some("pull"),
        ControlFrame::Graft(_) => Some("graft"),
        _ => None,
    });
    assert_eq!(said, [(1, "pull")]);
}

/// A node must replace a tree parent that skips many messages. Otherwise that parent could omit messages
/// forever.
#[test]
fn parent_that_skips_many_messages_is_replaced() {
    let mut stage = stage(4);
    stage.run_for(6 * SECOND); // no baseline arrives, so it is empty
    send_probe(&mut stage, 4, probe(1, 5000, 7));
    push(&mut stage, 4, 1, Route::OwnTree);
    stage.log.clear();
    for hole in 1..=17 {
        push(&mut stage, 4, 2 * hole + 1, Route::OwnTree);
        let link = stage.link(1);
        let DataFrame::Flood(lost) = flood(ORIGIN, 2 * hole, Route::OwnTree) else { unreachable!() };
        let range = StreamRange::new(lost.stream, lost.batch.first(), lost.batch.last());
        stage.control(link, ControlFrame::Announce(vec![range.unwrap()]));
        assert_eq!(grafts(&mut stage), []);
        stage.run_for(Duration::from_millis(200));
        push(&mut stage, 1, 2 * hole, Route::AllLinks);
    }
    assert_eq!(grafts(&mut stage), [1]);
}

#[test]
fn new_child_is_sent_recent_messages_if_they_are_small() {
    for (batches, sent_after) in [(4, vec![3; 4]), (5, vec![])] {
        let mut stage = stage(4);
        send_probe(&mut stage, 1, probe(1, 5000, 7));
        for sequence in 1..=batches {
            let link = stage.link(1);
            let payload = Bytes::from(vec![0; 4096]);
            let DataFrame::Flood(message) = stage.flood_of(sequence, vec![payload]) else { unreachable!() };
            let message = Flood { route: Route::OwnTree, ..message };
            stage.input(Input::Data { link, frame: DataFrame::Flood(message) });
        }
        let link = stage.link(3);
        stage.control(link, ControlFrame::Graft(vec![tree()]));
        assert_eq!(pushed(&mut stage), sent_after, "{batches} messages of 4 KiB");
        stage.control(link, ControlFrame::Graft(vec![tree()]));
        assert_eq!(pushed(&mut stage), [], "a child has had it");
    }
}

/// In a fully connected mesh, every member forwards messages to a new neighbor. The new neighbor needs only
/// one copy of each message, so it can ask the members to stop forwarding.
#[test]
fn node_pushes_messages_to_a_new_neighbor_until_it_opts_out_or_a_timeout_expires() {
    let mut stage = stage(4);
    let from_neighbor = |stage: &mut Stage, sequence| {
        let link = stage.link(1);
        stage.input(Input::Data { link, frame: flood(1, sequence, Route::OwnTree) });
        pushed(stage)
    };
    assert_eq!(from_neighbor(&mut stage, 1), [2, 3, 4]);
    let link = stage.link(3);
    stage.control(link, ControlFrame::Cut(vec![Tree::Own(id(1))]));
    assert_eq!(from_neighbor(&mut stage, 2), [2, 4]);
    stage.run_for(10 * SECOND);
    assert_eq!(from_neighbor(&mut stage, 3), []);
}

#[test]
fn origin_uses_an_existing_tree_while_it_builds_a_new_one() {
    let mut stage = stage(6);
    send_probe(&mut stage, 1, shared(id(ORIGIN), 1));
    stage.run_for(2 * SECOND);
    let number = ME.as_bytes()[0] % 8;
    let mut routes = Vec::new();
    for _ in 0..3 {
        let now = stage.now;
        stage.node.publish(now, &ChannelName::new("c").unwrap(), Bytes::from_static(b"x")).unwrap();
        stage.drain();
        routes.extend(std::mem::take(&mut stage.pushed).first().map(|(_, route)| *route));
        stage.run_for(SECOND);
    }
    assert_eq!(routes, [Route::SharedTree(3), Route::SharedTree(3), Route::SharedTree(number)]);
}

/// Neighbors that run the first release know no broadcast trees and flood every link. Their copies of a
/// message may arrive before the copy sent along the tree.
#[test]
fn tree_frames_are_not_sent_on_legacy_links() {
    let mut stage = stage(2);
    stage.features = Features::NEIGHBORHOOD | Features::MEMBERSHIP;
    stage.connect_near([3]);
    send_probe(&mut stage, 1, probe(1, 5000, 7));
    stage.log.clear();
    for sequence in 1..4 {
        push(&mut stage, 3, sequence, Route::AllLinks);
        push(&mut stage, 1, sequence, Route::OwnTree);
        push(&mut stage, 3, sequence + 3, Route::OwnTree);
        push(&mut stage, 1, sequence + 3, Route::OwnTree);
    }
    let about_trees = |frame: &ControlFrame| {
        matches!(frame, ControlFrame::Graft(_) | ControlFrame::Cut(_) | ControlFrame::TreeProbes(_))
    };
    let said = sent(&mut stage, |frame| about_trees(frame).then_some(()));
    assert_eq!(said, []);
}

/// Section 4.12: a neighbor's `Unwanted` frame suppresses only unkeyed messages on the origin's own tree.
#[test]
fn neighbor_that_opted_out_still_gets_keyed_messages_and_those_on_a_shared_tree() {
    let mut stage = stage(2);
    send_probe(&mut stage, 1, probe(1, 5000, 7));
    let link = stage.link(2);
    stage.control(link, ControlFrame::Graft(vec![tree()]));
    push(&mut stage, 1, 1, Route::OwnTree);
    let DataFrame::Flood(first) = flood(ORIGIN, 1, Route::OwnTree) else { unreachable!() };
    stage.control(link, ControlFrame::Unwanted(vec![first.stream.clone()]));
    assert_eq!(pushed(&mut stage), [2]);
    push(&mut stage, 1, 2, Route::OwnTree);
    assert_eq!(pushed(&mut stage), []);
    push(&mut stage, 1, 3, Route::SharedTree(3));
    assert_eq!(pushed(&mut stage), [2]);
    let keyed = UnsignedBatch::new(Sequence::new(4).unwrap(), 0, vec![Bytes::from_static(b"x")]);
    let keyed = keyed.unwrap().with_keys(vec![(0, "key".into())]).sign(None);
    let link = stage.link(1);
    stage.input(Input::Data { link, frame: DataFrame::Flood(Flood { batch: Arc::new(keyed), ..first }) });
    assert_eq!(pushed(&mut stage), [2]);
}
