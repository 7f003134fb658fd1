//! Tests of [`Plumtree`] together with the subcomponents that it depends on.

use peerchannel_wire::{ControlFrame, Route, StreamRange, Tree, TreeProbe};

use super::*;
use crate::broadcast::chunked::ChunkTransfers;
use crate::broadcast::env::tests::{Lower, flood, seq};
use crate::broadcast::stream::StreamTable;
use crate::time::Time;

const NOW: Time = Time::ZERO;

/// Attaches the node under test to the tree of publisher 9. That tree's probe arrives on link 1 and then on
/// link 2.
fn join(lower: &mut Lower) -> (Plumtree, StreamId, Tree) {
    let (mut plumtree, stream) = (Plumtree::default(), lower.stream(9));
    let tree = Tree::Own(stream.origin);
    for link in 1..=2 {
        let probe = TreeProbe { tree, root: stream.origin, round: 1, distance_us: 100, limb: 1 };
        let streams = StreamTable::new(&lower.cx.config, lower.cx.me.node);
        plumtree.on_tree_probes(&mut lower.env(), &streams, NOW, LinkId(link), vec![probe]);
    }
    assert!(lower.control_frames().contains(&(1, ControlFrame::Graft(vec![tree]))));
    (plumtree, stream, tree)
}

/// Forwards a message from link 1, and returns the links that it is pushed on.
fn forward(lower: &mut Lower, plumtree: &mut Plumtree, stream: &StreamId, sequence: u64) -> Vec<u64> {
    let (streams, mut chunks) =
        (StreamTable::new(&lower.cx.config, lower.cx.me.node), ChunkTransfers::default());
    let batch = flood(stream, sequence, 1, Route::OwnTree);
    plumtree.forward(&mut lower.env(), &streams, &mut chunks, NOW, &batch, &[LinkId(1)]);
    lower.data_links()
}

#[test]
fn graft_makes_a_peer_eager_and_prune_makes_it_lazy() {
    let mut lower = Lower::new();
    let (mut plumtree, stream, tree) = join(&mut lower);
    assert!(plumtree.on_graft(&mut lower.env(), NOW, LinkId(3), &[tree]).is_some());
    assert_eq!(forward(&mut lower, &mut plumtree, &stream, 1), [3]);
    assert!(plumtree.on_prune(&mut lower.env(), NOW, LinkId(3), &[tree]).is_empty());
    assert_eq!(forward(&mut lower, &mut plumtree, &stream, 2), []);
}

#[test]
fn lazy_peer_gets_one_ihave_for_several_batches() {
    let mut lower = Lower::new();
    let (mut plumtree, stream, _) = join(&mut lower);
    for sequence in 1..=2 {
        forward(&mut lower, &mut plumtree, &stream, sequence);
    }
    let streams = StreamTable::new(&lower.cx.config, lower.cx.me.node);
    plumtree.flush_ihave(&mut lower.env(), &streams, LinkId(2));
    let range = StreamRange::new(stream, seq(1), seq(2)).unwrap();
    assert_eq!(lower.control_frames(), [(2, ControlFrame::Announce(vec![range]))]);
}

#[test]
fn link_that_delivers_duplicates_is_pruned_only_once() {
    let mut lower = Lower::new();
    let (mut plumtree, stream, tree) = join(&mut lower);
    for link in [1, 2, 2] {
        plumtree.prune_on_duplicate(&mut lower.env(), NOW, LinkId(link), stream.origin, Route::OwnTree);
    }
    assert_eq!(lower.control_frames(), [(2, ControlFrame::Cut(vec![tree]))], "link 1 is the parent");
}

#[test]
fn lost_parent_is_replaced_by_the_next_best_neighbor() {
    let mut lower = Lower::new();
    let (mut plumtree, stream, tree) = join(&mut lower);
    assert_eq!(plumtree.on_neighbor_down(&lower.links, LinkId(1)), Grafts::from([(LinkId(2), vec![tree])]));
    assert_eq!(plumtree.parent_on(stream.origin, Route::OwnTree), Some(LinkId(2)));
}
