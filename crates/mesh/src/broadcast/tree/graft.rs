//! Tree repair with grafts and prunes.
//!
//! A lost or slow parent is replaced by another neighbor that delivered the probe. A duplicate message prunes
//! the link on which it arrived. The wire format calls a prune `Cut` (docs/protocol.md section 4.4).

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::limits::POSITIONS_MAX;
use peerchannel_wire::{ControlFrame, Features, NodeId, Route, StreamId, StreamRange, Tree};

use super::Plumtree;
use super::state::{TREES_MAX, TreeState};
use crate::broadcast::env::Env;
use crate::broadcast::stream::StreamTable;
use crate::context::Context;
use crate::input::LinkId;
use crate::links::Links;
use crate::time::Time;

/// A link is not cut from the same tree again for this long: copies are still on their way.
const PRUNE_INTERVAL: Duration = Duration::from_millis(500);

/// Whoever grafts itself is sent what went along the tree this lately, as if it had asked for it:
/// more than it lacks, at times, but at once.
const CATCH_UP: Duration = Duration::from_millis(200);

/// Most bytes that it is sent unasked. Of more it has the larger part, as a rule: it is told of it, and
/// pulls the rest (measured: `cargo xtask bench flood-1k-50`).
const CATCH_UP_MAX: usize = 16 << 10;

/// Trees in which one neighbor may ask for messages within [`GRAFTS_WINDOW`]: all there can be. Each may cost
/// what went along it lately.
const GRAFTS_MAX: usize = TREES_MAX;

const GRAFTS_WINDOW: Duration = Duration::from_secs(1);

/// Trees to speak of, by neighbor.
pub(crate) type Grafts = BTreeMap<LinkId, Vec<Tree>>;

/// The work that an accepted graft leaves to the caller.
#[derive(Debug)]
pub(crate) struct Grafted {
    /// The grafts that replace the new child in the trees where it was the parent.
    pub(crate) grafts: Grafts,
    /// Recent messages to send to the new child.
    pub(crate) to_send: Vec<StreamRange>,
    /// Recent messages that are too large to send unrequested.
    pub(crate) to_announce: Vec<StreamRange>,
}

impl Plumtree {
    /// Adds a neighbor as a child in `trees`. Returns `None` if the graft is rejected.
    pub(crate) fn on_graft(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        trees: &[Tree],
    ) -> Option<Grafted> {
        let link = env.links.get(from)?;
        if !env.links.supports(from, Features::TREES) {
            env.cx.report_violation(from, "a graft on a link without the feature");
            return None;
        }
        if !self.peers.of_mut(link).grafts.take_several(now, trees.len(), GRAFTS_MAX, GRAFTS_WINDOW) {
            env.cx.overloaded("grafts of a neighbor");
            return None;
        }
        // While it was looking for a parent, and its question on the way.
        let span = CATCH_UP.max(link.rtt * 2);
        // If it is the only way there is, it stays one.
        let neighbors = [tree_peers_except(env.links, from), vec![from]].concat();
        let (mut grafts, mut to_send, mut to_announce) = (Grafts::new(), Vec::new(), Vec::new());
        for tree in trees {
            let state = self.trees.entry(*tree, now);
            // Who answers a new round of a busy tree keeps its old parent until messages come from
            // here. What came by that one, sent once more, would only make it look faster.
            let renews = state.busy && now.since(state.heard) <= span;
            // Who is a child already was sent it.
            if !renews && !state.children.contains(&from) {
                let lately = state.within(span, now);
                let kept = |range: &StreamRange| env.store.find(range.stream(), range.first());
                let batches = lately.iter().filter_map(kept);
                let is_much = batches.map(|kept| kept.batch.payload_bytes()).sum::<usize>() > CATCH_UP_MAX;
                if is_much { &mut to_announce } else { &mut to_send }.extend(lately);
            }
            if state.parent == Some(from) {
                // It takes from here what came from there.
                state.add_child(from);
                state.parent = None;
                regraft(&mut grafts, *tree, state, &neighbors);
            }
            state.add_child(from);
        }
        Some(Grafted { grafts, to_send, to_announce })
    }

    /// Removes a neighbor from `trees`. Returns the grafts that replace it where it was the parent.
    pub(crate) fn on_prune(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, trees: &[Tree]) -> Grafts {
        if !env.links.supports(from, Features::TREES) {
            env.cx.report_violation(from, "a cut on a link without the feature");
            return Grafts::new();
        }
        let neighbors = tree_peers_except(env.links, from);
        let mut grafts = Grafts::new();
        for tree in trees {
            let state = self.trees.entry(*tree, now);
            if state.cut(from) {
                regraft(&mut grafts, *tree, state, &neighbors);
            }
            if state.round == 0 {
                state.declined.push(from);
            }
        }
        grafts
    }

    /// A link carries messages no more: whoever had its parent there takes another at once.
    pub(crate) fn on_neighbor_down(&mut self, links: &Links, id: LinkId) -> Grafts {
        let neighbors = tree_peers_except(links, id);
        let mut grafts = Grafts::new();
        for (tree, state) in self.trees.iter_mut() {
            if state.cut(id) {
                regraft(&mut grafts, *tree, state, &neighbors);
            }
        }
        grafts
    }

    /// Takes other parents in the trees whose messages come by this neighbor, where there are others.
    pub(crate) fn demote_parent(&mut self, from: LinkId) -> Grafts {
        let mut grafts = Grafts::new();
        for (tree, state) in self.trees.iter_mut().filter(|(_, state)| state.parent == Some(from)) {
            let had = state.children.contains(&from);
            state.cut(from);
            if had {
                state.add_child(from);
            }
            match state.change_parent() {
                Some(next) => grafts.entry(next).or_default().push(*tree),
                // Slow is better than nothing.
                None => state.parent = Some(from),
            }
        }
        grafts
    }

    /// The first copy of a message came by a link.
    pub(crate) fn note_first_copy(&mut self, env: &Env<'_>, from: LinkId, origin: NodeId, route: Route) {
        // A link without the feature brings everything anyway, and knows of no grafts.
        if !env.links.supports(from, Features::TREES) {
            return;
        }
        let me = env.cx.me.node;
        let Some(state) = route.tree(origin).and_then(|tree| self.trees.get_mut(&tree)) else { return };
        if state.is_lost(me) && !state.children.contains(&from) {
            state.parent = Some(from);
        } else if route == Route::OwnTree {
            state.faster = Some(from).filter(|from| state.parent.is_some_and(|parent| parent != *from));
        }
    }

    /// A copy too many came by a link: it is none of the tree.
    pub(crate) fn prune_on_duplicate(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        origin: NodeId,
        route: Route,
    ) {
        let Some(tree) = route.tree(origin) else { return };
        if !env.links.supports(from, Features::TREES) {
            return;
        }
        let by_origin = env.links.get(from).is_some_and(|link| link.peer == origin);
        let state = self.trees.entry(tree, now);
        // Without a probe the link to the origin is the only one that is sure to bring its messages.
        if (by_origin && state.round == 0)
            || (matches!(tree, Tree::Shared(_)) && state.children.contains(&from))
        {
            return;
        }
        let mut instead = None;
        if state.parent == Some(from) {
            // If another pushes as well, and was first, it takes the parent's place.
            instead = state.faster.take();
            let Some(faster) = instead else { return };
            state.parent = Some(faster);
            state.children.retain(|child| *child != faster);
        }
        let told = state.told.is_some_and(|(link, at)| link == from && now.since(at) < PRUNE_INTERVAL);
        state.told = Some((from, now)).filter(|_| !told).or(state.told);
        if let Some(faster) = instead {
            send_graft(env.cx, faster, &[tree]);
        }
        if told {
            return;
        }
        env.cx.stats.cuts += 1;
        env.cx.send_control(from, ControlFrame::Cut(vec![tree]));
    }

    /// A message of an origin's tree was missed, and a neighbor has it: it becomes the parent.
    pub(crate) fn graft_to_source(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        to: LinkId,
        origin: NodeId,
        route: Route,
    ) {
        if route != Route::OwnTree || !env.links.supports(to, Features::TREES) {
            return;
        }
        let tree = Tree::Own(origin);
        let state = self.trees.entry(tree, now);
        if state.parent != Some(to) {
            state.parent = Some(to);
            state.children.retain(|child| *child != to);
            send_graft(env.cx, to, &[tree]);
        }
    }

    /// Makes `to` the parent on a publisher's own tree, and prunes the previous parent.
    pub(crate) fn switch_parent(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        to: LinkId,
        origin: NodeId,
        route: Route,
    ) {
        let previous = self.parent_on(origin, route);
        self.graft_to_source(env, now, to, origin, route);
        let can_prune = |id: &LinkId| route == Route::OwnTree && env.links.supports(*id, Features::TREES);
        if let Some(previous) = previous.filter(can_prune) {
            env.cx.stats.cuts += 1;
            env.cx.send_control(previous, ControlFrame::Cut(vec![Tree::Own(origin)]));
        }
    }

    /// Counts a hole in the messages that the parent pushed. Returns whether the parent is still tolerated.
    pub(crate) fn tolerate_hole(&mut self, origin: NodeId, route: Route) -> bool {
        route.tree(origin).and_then(|tree| self.trees.get_mut(&tree)).is_some_and(TreeState::count_hole)
    }

    /// Returns the neighbor that pushes the messages of a publisher and route to this node.
    pub(crate) fn parent_on(&self, origin: NodeId, route: Route) -> Option<LinkId> {
        self.trees.get(&route.tree(origin)?)?.parent
    }

    /// Returns the neighbor that pushes the messages of a stream to this node.
    pub(crate) fn parent_of(&self, streams: &StreamTable, stream: &StreamId) -> Option<LinkId> {
        self.parent_on(stream.origin, streams.get(stream)?.route())
    }
}

/// Asks a neighbor to push the messages of these trees.
pub(crate) fn send_graft(cx: &mut Context, to: LinkId, trees: &[Tree]) {
    if trees.is_empty() {
        return;
    }
    cx.stats.grafts += trees.len() as u64;
    for chunk in trees.chunks(POSITIONS_MAX) {
        cx.send_control(to, ControlFrame::Graft(chunk.to_vec()));
    }
}

/// Neighbors that know of trees, but this one.
fn tree_peers_except(links: &Links, except: LinkId) -> Vec<LinkId> {
    let others = links.flooding().filter(|link| link.id != except);
    others.filter(|link| link.features.contains(Features::TREES)).map(|link| link.id).collect()
}

/// Asks the next best neighbor for the messages of a tree whose parent is lost. If each of them may
/// depend on this node, all are asked: who had its parent here looks for another then, the first that
/// brings a message becomes the parent, and copies cut the others.
fn regraft(grafts: &mut Grafts, tree: Tree, state: &mut TreeState, neighbors: &[LinkId]) {
    if let Some(next) = state.change_parent() {
        return grafts.entry(next).or_default().push(tree);
    }
    if state.round > 0 {
        state.children.clear();
        for neighbor in neighbors {
            grafts.entry(*neighbor).or_default().push(tree);
        }
    }
}
