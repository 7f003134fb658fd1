//! The rules of docs/protocol.md section 4.4 about trees, seen from one node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{Config, Input, LinkLoss};
use peerchannel_wire::{
    ChannelName, ControlFrame, DataFrame, Epoch, Features, Flood, NodeId, Route, Sequence, StreamId, Tree,
    TreeProbe, UnsignedBatch,
};

use crate::stage::{Did, ME, SECOND, Stage, id};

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
    stage.near(1..=count);
    stage.teach(1, (100..120).chain([ORIGIN]));
    stage.log.clear();
    stage
}

fn tell(stage: &mut Stage, by: u16, probe: TreeProbe) {
    let link = stage.link(by);
    stage.control(link, ControlFrame::TreeProbes(vec![probe]));
}

fn flood(origin: u16, sequence: u64, route: Route) -> DataFrame {
    let batch = UnsignedBatch::new(Sequence::new(sequence).unwrap(), 0, vec![Bytes::from_static(b"x")]);
    let (origin, epoch) = (id(origin), Epoch::new(1).unwrap());
    let stream = StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() };
    DataFrame::Flood(Flood { stream, hops: 1, route, batch: Arc::new(batch.unwrap().sign(None)) })
}

fn push(stage: &mut Stage, by: u16, sequence: u64, route: Route) {
    let link = stage.link(by);
    stage.input(Input::Data { link, frame: flood(ORIGIN, sequence, route) });
}

/// Clears the log, and returns the recipient and value of each sent frame that `which` selects.
fn sent<T>(stage: &mut Stage, which: impl Fn(&ControlFrame) -> Option<T>) -> Vec<(u16, T)> {
    let log = std::mem::take(&mut stage.log);
    let frames = log.into_iter().filter_map(|(_, to, did)| match did {
        Did::Send(frame) => which(&frame).map(|found| (to, found)),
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
fn the_first_neighbor_to_bring_a_probe_becomes_the_parent() {
    let mut stage = stage(4);
    tell(&mut stage, 2, probe(1, 5000, 7));
    let passed = sent(&mut stage, |frame| match frame {
        ControlFrame::TreeProbes(probes) => Some(probes[0]),
        ControlFrame::Graft(_) => Some(probe(0, 0, 0)),
        _ => None,
    });
    // Half of the round trip of 10 ms to the neighbor is added.
    let onward = probe(1, 10_000, 7);
    assert_eq!(passed, [(2, probe(0, 0, 0)), (1, onward), (3, onward), (4, onward)]);
    for (by, round) in [(3, 1), (4, 1), (2, 1), (1, 0)] {
        tell(&mut stage, by, probe(round, 10, 8));
    }
    assert_eq!(sent(&mut stage, |_| Some(())), [], "copies and earlier rounds change nothing");
    tell(&mut stage, 3, probe(2, 5000, 7));
    assert_eq!(grafts(&mut stage), [3], "a new round may find a faster way");
}

#[test]
fn messages_go_to_those_who_grafted_themselves_and_to_nobody_else() {
    let mut stage = stage(4);
    tell(&mut stage, 1, probe(1, 5000, 7));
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

/// On a busy tree, the next message shows which parent is faster. Resending what the old parent delivered
/// would bias that race in its favor.
#[test]
fn a_new_round_of_a_busy_tree_leaves_the_old_parent_until_the_next_message() {
    for (messages, left, sent_after) in [(63, vec![1], vec![3]), (64, vec![], vec![])] {
        let mut stage = stage(4);
        tell(&mut stage, 1, probe(1, 5000, 7));
        for sequence in 1..=messages {
            push(&mut stage, 1, sequence, Route::OwnTree);
        }
        stage.log.clear();
        tell(&mut stage, 2, probe(2, 5000, 7));
        assert_eq!(cuts(&mut stage), left, "after {messages} messages");
        let link = stage.link(3);
        stage.control(link, ControlFrame::Graft(vec![tree()]));
        let mut to = pushed(&mut stage);
        to.dedup();
        assert_eq!(to, sent_after, "after {messages} messages");
    }
}

/// The node has expired the tree or never saw its probe, but still receives its messages.
#[test]
fn whoever_grafts_itself_is_served_without_a_probe() {
    let mut stage = stage(4);
    stage.run_for(11 * SECOND); // no neighbor is new any more
    let link = stage.link(3);
    stage.control(link, ControlFrame::Graft(vec![Tree::Own(id(1))]));
    let link = stage.link(1);
    stage.input(Input::Data { link, frame: flood(1, 1, Route::OwnTree) });
    assert_eq!(pushed(&mut stage), [3]);
}

#[test]
fn a_shared_tree_is_used_in_both_directions() {
    let mut stage = stage(4);
    tell(&mut stage, 1, shared(id(ORIGIN), 1));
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
fn a_copy_too_many_cuts_its_link_from_the_tree() {
    let mut stage = stage(4);
    tell(&mut stage, 1, probe(1, 5000, 7));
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

/// A neighbor that is nearer to the root, or on another branch, cannot depend on this node.
#[test]
fn whoever_loses_its_parent_takes_a_neighbor_that_does_not_depend_on_it() {
    let mut stage = stage(5);
    tell(&mut stage, 1, probe(1, 5000, 7));
    tell(&mut stage, 2, probe(1, 20_000, 7));
    tell(&mut stage, 3, probe(1, 30_000, 8));
    tell(&mut stage, 4, probe(1, 9000, 7));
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

/// A node without a backup parent also grafts to its children, which may have one.
#[test]
fn whoever_is_asked_by_its_parent_looks_for_another() {
    let mut stage = stage(4);
    tell(&mut stage, 1, shared(id(ORIGIN), 1));
    tell(&mut stage, 2, TreeProbe { limb: 9, ..shared(id(ORIGIN), 1) });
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
fn who_has_one_neighbor_stays_behind_it() {
    let mut stage = stage(1);
    tell(&mut stage, 1, shared(id(ORIGIN), 1));
    stage.log.clear();
    let link = stage.link(1);
    stage.control(link, ControlFrame::Graft(vec![Tree::Shared(3)]));
    let asked = sent(&mut stage, |frame| matches!(frame, ControlFrame::Graft(_)).then_some(()));
    assert_eq!(asked, [(1, ())]);
}

#[test]
fn the_lower_of_two_roots_stays_and_is_told_of() {
    let (low, high) = (id(5), id(6));
    let mut stage = stage(3);
    tell(&mut stage, 1, shared(high, 9));
    tell(&mut stage, 2, shared(low, 1));
    stage.log.clear();
    tell(&mut stage, 3, shared(high, 10));
    let answers = sent(&mut stage, |frame| match frame {
        ControlFrame::TreeProbes(probes) => Some(probes[0].root),
        _ => None,
    });
    assert_eq!(answers, [(3, low)]);
}

/// A shared tree carries few messages, so the old parent is cut immediately instead of after a duplicate.
#[test]
fn whoever_takes_a_new_parent_in_a_shared_tree_leaves_the_old_one() {
    let mut stage = stage(3);
    tell(&mut stage, 1, shared(id(ORIGIN), 1));
    stage.log.clear();
    tell(&mut stage, 2, shared(id(ORIGIN), 2));
    let said = sent(&mut stage, |frame| match frame {
        ControlFrame::Graft(_) => Some("graft"),
        ControlFrame::Cut(_) => Some("cut"),
        ControlFrame::TreeProbes(_) => Some("probe"),
        _ => None,
    });
    // The old parent may become a child in response to the probe, so the cut must precede the probe.
    assert_eq!(said, [(2, "graft"), (1, "cut"), (1, "probe"), (3, "probe")]);
    tell(&mut stage, 2, shared(id(ORIGIN), 3));
    assert_eq!(cuts(&mut stage), [], "the parent stays");
}

#[test]
fn of_the_shared_trees_an_origin_takes_the_one_whose_root_is_nearest() {
    let mut stage = stage(3);
    let own = ME.as_bytes()[0] % 8;
    for (number, distance_us) in [(own, 50_000), ((own + 1) % 8, 9000), ((own + 2) % 8, 20_000)] {
        tell(&mut stage, 1, TreeProbe { tree: Tree::Shared(number), distance_us, ..shared(id(ORIGIN), 1) });
    }
    stage.run_for(2 * SECOND);
    let now = stage.now;
    stage.node.publish(now, &ChannelName::new("c").unwrap(), Bytes::from_static(b"x")).unwrap();
    stage.drain();
    assert_eq!(stage.pushed.first().map(|(_, route)| *route), Some(Route::SharedTree((own + 1) % 8)));
}

#[test]
fn a_busy_tree_is_renewed_sooner() {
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
fn an_origin_probes_when_it_becomes_active_and_shares_a_tree_until_then() {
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
fn an_origin_that_published_before_it_had_neighbors_has_a_tree_all_the_same() {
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
    stage.near(1..=3);
    stage.teach(1, 100..120);
    stage.run_for(SECOND / 2);
    let routes: Vec<Route> = stage.pushed.iter().map(|(_, route)| *route).collect();
    assert!(!routes.is_empty() && !routes.contains(&Route::OwnTree), "nobody knows of it yet: {routes:?}");
    publish(&mut stage);
    let told = |found: Vec<(u16, ())>| found.into_iter().map(|(to, ())| to).collect::<Vec<_>>();
    assert_eq!(told(sent(&mut stage, own)), [1, 2, 3]);
    stage.near([4]);
    assert_eq!(told(sent(&mut stage, own)), [4], "who comes while it grows, before it carries anything");
}

#[test]
fn a_tree_that_nobody_knows_stops_no_message_of_a_stranger() {
    let mut stage = stage(4);
    stage.run_for(11 * SECOND); // no neighbor is new any more
    push(&mut stage, 2, 1, Route::OwnTree);
    assert_eq!(pushed(&mut stage), [1, 3, 4]);
}

/// A neighbor may graft to a tree that is not established yet, which must not exclude the other neighbors.
#[test]
fn whoever_asks_for_the_tree_of_an_origin_early_is_not_alone_in_it() {
    let mut config = Config::default();
    config.origin_auth = false;
    let mut stage = Stage::without_audits(config);
    stage.near(1..=4);
    stage.run_for(11 * SECOND);
    let link = stage.link(3);
    stage.control(link, ControlFrame::Graft(vec![Tree::Own(ME)]));
    let now = stage.now;
    stage.node.publish(now, &ChannelName::new("c").unwrap(), Bytes::from_static(b"x")).unwrap();
    stage.drain();
    assert_eq!(pushed(&mut stage), [1, 2, 3, 4]);
}

#[test]
fn links_without_the_feature_are_part_of_every_tree() {
    let mut stage = stage(2);
    stage.features = Features::NEIGHBORHOOD | Features::MEMBERSHIP;
    stage.near([3]);
    tell(&mut stage, 1, probe(1, 5000, 7));
    push(&mut stage, 1, 1, Route::OwnTree);
    assert_eq!(pushed(&mut stage), [3]);
    push(&mut stage, 3, 1, Route::AllLinks);
    assert_eq!(cuts(&mut stage), []);
    tell(&mut stage, 3, probe(2, 0, 0));
    assert!(!stage.is_neighbor(3), "it never offered to speak of trees");
}

/// If a tree link is dead, other neighbors soon announce the missing messages.
#[test]
fn who_hears_of_what_its_parent_did_not_send_takes_another() {
    let mut stage = stage(6);
    stage.run_for(6 * SECOND); // no baseline arrives, so it is empty
    tell(&mut stage, 1, probe(1, 5000, 7));
    push(&mut stage, 1, 1, Route::OwnTree);
    stage.run_for(Duration::from_millis(150));
    let told = sent(&mut stage, |frame| matches!(frame, ControlFrame::Announce(_)).then_some(()));
    assert_eq!(told.len(), 2, "of five others two are told: {told:?}");
    let link = stage.link(4);
    let DataFrame::Flood(next) = flood(ORIGIN, 2, Route::OwnTree) else { unreachable!() };
    let range = peerchannel_wire::StreamRange::new(next.stream, next.batch.first(), next.batch.last());
    stage.control(link, ControlFrame::Announce(vec![range.unwrap()]));
    stage.run_for(Duration::from_millis(100));
    let said = sent(&mut stage, |frame| match frame {
        ControlFrame::Pull(_) => Some("pull"),
        ControlFrame::Graft(_) => Some("graft"),
        _ => None,
    });
    assert_eq!(said, [(4, "pull"), (4, "graft")]);
}

/// A parent that skips a message but keeps pushing is still faster than any replacement.
#[test]
fn who_pulls_what_its_parent_lacks_keeps_it_while_it_goes_on() {
    let mut stage = stage(4);
    stage.run_for(6 * SECOND); // no baseline arrives, so it is empty
    tell(&mut stage, 4, probe(1, 5000, 7));
    for sequence in [1, 2, 5, 6] {
        push(&mut stage, 4, sequence, Route::OwnTree);
    }
    stage.log.clear();
    let link = stage.link(1);
    let DataFrame::Flood(lost) = flood(ORIGIN, 3, Route::OwnTree) else { unreachable!() };
    let range = peerchannel_wire::StreamRange::new(lost.stream, lost.batch.first(), lost.batch.last().next());
    stage.control(link, ControlFrame::Announce(vec![range.unwrap()]));
    stage.run_for(Duration::from_millis(200));
    let said = sent(&mut stage, |frame| match frame {
        ControlFrame::Pull(_) => Some("pull"),
        ControlFrame::Graft(_) => Some("graft"),
        _ => None,
    });
    assert_eq!(said, [(1, "pull")]);
}

/// Otherwise the parent could omit messages forever.
#[test]
fn a_parent_with_many_holes_is_left() {
    let mut stage = stage(4);
    stage.run_for(6 * SECOND); // no baseline arrives, so it is empty
    tell(&mut stage, 4, probe(1, 5000, 7));
    push(&mut stage, 4, 1, Route::OwnTree);
    stage.log.clear();
    for hole in 1..=17 {
        push(&mut stage, 4, 2 * hole + 1, Route::OwnTree);
        let link = stage.link(1);
        let DataFrame::Flood(lost) = flood(ORIGIN, 2 * hole, Route::OwnTree) else { unreachable!() };
        let range = peerchannel_wire::StreamRange::new(lost.stream, lost.batch.first(), lost.batch.last());
        stage.control(link, ControlFrame::Announce(vec![range.unwrap()]));
        assert_eq!(grafts(&mut stage), []);
        stage.run_for(Duration::from_millis(200));
        push(&mut stage, 1, 2 * hole, Route::AllLinks);
    }
    assert_eq!(grafts(&mut stage), [1]);
}

#[test]
fn a_new_child_is_sent_what_it_may_lack_once_and_only_if_that_is_little() {
    for (batches, sent_after) in [(4, vec![3; 4]), (5, vec![])] {
        let mut stage = stage(4);
        tell(&mut stage, 1, probe(1, 5000, 7));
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

/// In a fully connected mesh every member forwards to a new neighbor, which needs only one copy.
#[test]
fn a_newcomer_that_has_the_messages_says_so() {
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
fn while_its_own_tree_grows_an_origin_uses_any_that_stands() {
    let mut stage = stage(6);
    tell(&mut stage, 1, shared(id(ORIGIN), 1));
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

/// Neighbors of the first release flood every link, and may be faster than the tree.
#[test]
fn nothing_about_trees_is_said_on_links_without_the_feature() {
    let mut stage = stage(2);
    stage.features = Features::NEIGHBORHOOD | Features::MEMBERSHIP;
    stage.near([3]);
    tell(&mut stage, 1, probe(1, 5000, 7));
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

/// Section 4.12: an unwanted stream is suppressed only on the origin's own tree.
#[test]
fn what_is_rare_or_has_a_key_goes_also_to_those_who_do_without_the_stream() {
    let mut stage = stage(2);
    tell(&mut stage, 1, probe(1, 5000, 7));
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
