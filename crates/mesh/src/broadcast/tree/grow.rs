//! Tree construction and repair: probes, grafts, cuts, and the route of this node's own messages.
//!
//! A root floods a small probe. Each node grafts to the neighbor that delivered it first, which builds a
//! lowest-latency tree without duplicate payloads. A lost or slow parent is replaced by another neighbor
//! that delivered the probe. A duplicate message cuts the link on which it arrived (after Plumtree, SRDS
//! 2007; docs/protocol.md section 4.4).

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::limits::{POSITIONS_MAX, SHARED_TREES, TREE_PROBES_MAX};
use peerchannel_wire::{ControlFrame, Features, MemberStatus, NodeId, Route, StreamRange, Tree, TreeProbe};

use super::state::{ProbeOutcome, ROUND, TREES_MAX, TreeState};
use crate::broadcast::neighbor::SERVING_MAX;
use crate::broadcast::{Broadcast, Env};
use crate::context::{Context, Timer};
use crate::input::LinkId;
use crate::links::Links;
use crate::membership::Membership;
use crate::time::Time;

/// A link is not cut from the same tree again for this long: copies are still on their way.
const CUT_AGAIN: Duration = Duration::from_millis(500);

/// Whoever grafts itself is sent what went along the tree this lately, as if it had asked for it:
/// more than it lacks, at times, but at once.
const CATCH_UP: Duration = Duration::from_millis(200);

/// Most bytes that it is sent unasked. Of more it has the larger part, as a rule: it is told of it, and
/// pulls the rest (measured: `cargo xtask bench flood-1k-50`).
const CATCH_UP_MAX: usize = 16 << 10;

/// A new round begins so long after the message that showed it to be due: who changes its parent
/// while a message is on its way may miss it, or have it twice.
const PASSED: Duration = Duration::from_secs(1);

/// Trees that nobody used for so long are forgotten. The next message costs a flood over every
/// link, as the first one did.
const TREE_LIFETIME: Duration = Duration::from_secs(3600);

/// Probes one neighbor may send in [`ROUND`]: each tree once, and as much again for new links and for
/// busy trees, which renew themselves up to six times. Of these some 300 fit, which carry 2000 messages a
/// second together; beyond, some of their rounds are lost on the way and the next one counts.
const PROBES_MAX: usize = 2 * TREES_MAX;

/// Probes of trees that carried nothing lately here which one neighbor may send at once: all there can
/// be, as one that is new sends them. They come back within [`SILENT_SPAN`], for trees that begin.
const SILENT_MAX: usize = TREES_MAX;
const SILENT_SPAN: Duration = Duration::from_secs(600);

/// Trees in which one neighbor may ask for messages within [`GRAFTS_IN`]: all there can be. Each may cost
/// what went along it lately.
const GRAFTS_MAX: usize = TREES_MAX;
const GRAFTS_IN: Duration = Duration::from_secs(1);

/// Trees to speak of, by neighbor.
type Grafts = BTreeMap<LinkId, Vec<Tree>>;

impl Broadcast {
    // ---- own messages ------------------------------------------------------

    /// Which way the next message of this node goes.
    pub(crate) fn own_route(&mut self, env: &mut Env<'_>, now: Time) -> Route {
        if !env.cx.config.trees {
            return Route::AllLinks;
        }
        let everybody = env.membership.are_all_neighbors(env.links);
        let active = self.activity.is_high(now);
        if (everybody || active) && self.own_tree_stands(env, now, everybody) {
            return Route::OwnTree;
        }
        // Sees to it that there are as many roots as trees.
        self.grow_shared_tree(env, now, env.cx.me.node.as_bytes()[0] % SHARED_TREES);
        // A message goes up to the root first: the nearer that is, the smaller the detour.
        let standing = (0..SHARED_TREES).filter_map(|number| {
            let branch = self.trees.get(&Tree::Shared(number))?;
            let stands = branch.stands(now) && self.is_rooted(env, branch, now);
            stands.then_some((branch.distance_us, number))
        });
        standing.min().map_or(Route::AllLinks, |(_, number)| Route::SharedTree(number))
    }

    /// Grows or renews the tree of this node. Where everybody is a neighbor it needs no probe.
    fn own_tree_stands(&mut self, env: &mut Env<'_>, now: Time, everybody: bool) -> bool {
        let tree = Tree::Own(env.cx.me.node);
        if self.trees.get(&tree).is_none_or(|branch| branch.root.is_none()) {
            let neighbors = env.links.flooding_ids();
            let branch = self.trees.entry(tree, now);
            branch.root = Some(env.cx.me.node);
            branch.distance_us = 0;
            // The way from a neighbor is the link to it, until it finds a faster one.
            branch.children = neighbors;
        }
        if everybody {
            return true;
        }
        // Nobody heard of a round that fell due while there was no neighbor.
        let branch = self.trees.entry(tree, now);
        if branch.round == 0 || branch.is_overdue(now) {
            self.probe_tree(env, now, tree);
        }
        self.trees.get(&tree).is_some_and(|branch| branch.round > 0 && branch.stands(now))
    }

    /// Becomes the root of a shared tree that has none.
    fn grow_shared_tree(&mut self, env: &mut Env<'_>, now: Time, number: u8) {
        let tree = Tree::Shared(number);
        if self.trees.get(&tree).is_none_or(|branch| !self.is_rooted(env, branch, now)) {
            self.probe_tree(env, now, tree);
        }
    }

    fn is_rooted(&self, env: &Env<'_>, branch: &TreeState, now: Time) -> bool {
        !branch.is_overdue(now) && branch.root.is_some_and(|root| !self.is_gone(env, root))
    }

    fn is_gone(&self, env: &Env<'_>, node: NodeId) -> bool {
        node != env.cx.me.node
            && env.membership.members().get(node).is_some_and(|member| member.status != MemberStatus::Alive)
    }

    /// Whether a probe is of the own tree of somebody who does not exist. Of a shared tree's root
    /// the record may still be on its way.
    fn is_invented(&self, membership: &Membership, probe: &TreeProbe) -> bool {
        let informed = membership.is_synced() && membership.members().is_complete();
        informed && matches!(probe.tree, Tree::Own(origin) if membership.members().get(origin).is_none())
    }

    /// Sends a probe of a tree whose root this node is, or becomes, once there is somebody to send it to.
    fn probe_tree(&mut self, env: &mut Env<'_>, now: Time, tree: Tree) {
        if env.links.flooding().next().is_none() {
            return;
        }
        let (me, round) = (env.cx.me.node, env.cx.wall_ms(now));
        let branch = self.trees.entry(tree, now);
        branch.begin(me, round, now);
        let probe = TreeProbe { tree, root: me, round: branch.round, distance_us: 0, limb: 0 };
        env.cx.stats.tree_rounds += 1;
        self.spread_probes(env, &[probe], None);
    }

    // ---- probes ------------------------------------------------------------

    fn spread_probes(&mut self, env: &mut Env<'_>, probes: &[TreeProbe], except: Option<LinkId>) {
        for id in env.links.flooding_ids() {
            if Some(id) != except && env.links.supports(id, Features::TREES) {
                for chunk in probes.chunks(TREE_PROBES_MAX) {
                    env.cx.send_control(id, ControlFrame::TreeProbes(chunk.to_vec()));
                }
            }
        }
    }

    /// Tells a new neighbor of the trees in use: one that joins finds its place in them, and two
    /// parts of a mesh that meet become one tree.
    pub(crate) fn tell_trees(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        if !env.links.supports(id, Features::TREES) {
            return;
        }
        if let Some(own) = self.trees.get_mut(&Tree::Own(env.cx.me.node)) {
            own.add_child(id);
        }
        let in_use =
            |branch: &TreeState| (branch.is_used(now) || branch.grows(now)) && !branch.is_overdue(now);
        let in_use = self.trees.iter().filter(|(_, branch)| in_use(branch));
        let probes: Vec<TreeProbe> =
            in_use.filter_map(|(tree, branch)| branch.probe(*tree)).take(TREE_PROBES_MAX).collect();
        if !probes.is_empty() {
            env.cx.send_control(id, ControlFrame::TreeProbes(probes));
        }
    }

    pub(crate) fn on_tree_probes(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        probes: Vec<TreeProbe>,
    ) {
        let Some(link) = env.links.get(from) else { return };
        if !link.features.contains(Features::TREES) {
            return env.cx.report_violation(from, "a tree probe on a link without the feature");
        }
        let (peer, rtt) = (link.peer, link.rtt);
        if self.is_of_no_way(env, now, from) {
            return;
        }
        let limb = env.cx.me.node.as_bytes().first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
        let half = u32::try_from(rtt.as_micros() / 2).unwrap_or(u32::MAX).max(1);
        let (mut onward, mut grafts, mut answers) = (Vec::new(), Vec::new(), Vec::new());
        let mut left = Grafts::new();
        for probe in probes {
            if !env
                .links
                .get(from)
                .is_some_and(|link| self.peers.of_mut(link).probes.take(now, PROBES_MAX, ROUND))
            {
                env.cx.overloaded("tree probes of a neighbor");
                break;
            }
            if probe.root == env.cx.me.node
                || self.is_gone(env, probe.root)
                || self.is_invented(env.membership, &probe)
            {
                continue;
            }
            let is_used = self.trees.get(&probe.tree).is_some_and(|branch| branch.is_used(now));
            if !is_used
                && !env.links.get(from).is_some_and(|link| {
                    self.peers.of_mut(link).silent_probes.take(now, SILENT_MAX, SILENT_SPAN)
                })
            {
                env.cx.overloaded("probes of silent trees by a neighbor");
                continue;
            }
            let gone =
                self.trees.get(&probe.tree).and_then(|b| b.root).is_some_and(|root| self.is_gone(env, root));
            let distance_us = probe.distance_us.saturating_add(half);
            let branch = self.trees.entry(probe.tree, now);
            match branch.judge(&probe, now, gone) {
                ProbeOutcome::News => {
                    let limb = if peer == probe.root { limb } else { probe.limb };
                    let before = branch.parent.filter(|parent| *parent != from);
                    branch.follow(&probe, from, (distance_us, limb), now);
                    // Where messages are many, the next one shows whether the old parent is faster
                    // after all. Where they are few, that copy would cost what the tree saves.
                    if let Some(before) = before.filter(|_| !branch.busy) {
                        left.entry(before).or_default().push(probe.tree);
                    }
                    // Also to the same parent as before: it may have forgotten the tree.
                    grafts.push(probe.tree);
                    onward.push(TreeProbe { distance_us, limb, ..probe });
                }
                ProbeOutcome::Copy => branch.note_way(from, &probe, distance_us),
                ProbeOutcome::Worse => answers.extend(branch.probe(probe.tree)),
                ProbeOutcome::Old => {}
            }
        }
        self.graft(env.cx, from, &grafts);
        // Before the probe, by which the old parent may become a child.
        for (before, trees) in left {
            env.cx.stats.cuts += trees.len() as u64;
            env.cx.send_control(before, ControlFrame::Cut(trees));
        }
        self.spread_probes(env, &onward, Some(from));
        if !answers.is_empty() {
            env.cx.send_control(from, ControlFrame::TreeProbes(answers));
        }
    }

    // ---- edges -------------------------------------------------------------

    /// Asks a neighbor to push the messages of these trees.
    fn graft(&mut self, cx: &mut Context, to: LinkId, trees: &[Tree]) {
        if trees.is_empty() {
            return;
        }
        cx.stats.grafts += trees.len() as u64;
        for chunk in trees.chunks(POSITIONS_MAX) {
            cx.send_control(to, ControlFrame::Graft(chunk.to_vec()));
        }
    }

    pub(crate) fn on_graft(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, trees: &[Tree]) {
        let Some(rtt) = env.links.get(from).map(|link| link.rtt) else { return };
        if !env.links.supports(from, Features::TREES) {
            return env.cx.report_violation(from, "a graft on a link without the feature");
        }
        let link = env.links.get(from);
        if !link.is_some_and(|link| {
            self.peers.of_mut(link).grafts.take_several(now, trees.len(), GRAFTS_MAX, GRAFTS_IN)
        }) {
            return env.cx.overloaded("grafts of a neighbor");
        }
        // While it was looking for a parent, and its question on the way.
        let span = CATCH_UP.max(rtt * 2);
        // If it is the only way there is, it stays one.
        let neighbors = [self.others_in_trees(env.links, from), vec![from]].concat();
        let (mut grafts, mut missed, mut told) = (Grafts::new(), Vec::new(), Vec::new());
        for tree in trees {
            let branch = self.trees.entry(*tree, now);
            // Who answers a new round of a busy tree keeps its old parent until messages come from
            // here. What came by that one, sent once more, would only make it look faster.
            let renews = branch.busy && now.since(branch.heard) <= span;
            // Who is a child already was sent it.
            if !renews && !branch.children.contains(&from) {
                let lately = branch.within(span, now);
                let kept = |range: &StreamRange| env.store.find(range.stream(), range.first());
                let batches = lately.iter().filter_map(kept);
                let is_much = batches.map(|kept| kept.batch.payload_bytes()).sum::<usize>() > CATCH_UP_MAX;
                if is_much { &mut told } else { &mut missed }.extend(lately);
            }
            if branch.parent == Some(from) {
                // It takes from here what came from there.
                branch.add_child(from);
                branch.parent = None;
                regraft(&mut grafts, *tree, branch, &neighbors);
            }
            branch.add_child(from);
        }
        self.graft_all(env, now, grafts);
        self.want_trees(env, now, trees);
        missed.truncate(SERVING_MAX);
        self.on_pull(env, now, from, missed);
        self.tell_of(env, now, from, &told);
    }

    pub(crate) fn on_cut(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, trees: &[Tree]) {
        if !env.links.supports(from, Features::TREES) {
            return env.cx.report_violation(from, "a cut on a link without the feature");
        }
        let neighbors = self.others_in_trees(env.links, from);
        let mut grafts = Grafts::new();
        for tree in trees {
            let branch = self.trees.entry(*tree, now);
            if branch.cut(from) {
                regraft(&mut grafts, *tree, branch, &neighbors);
            }
            if branch.round == 0 {
                branch.declined.push(from);
            }
        }
        self.graft_all(env, now, grafts);
    }

    /// A link carries messages no more: whoever had its parent there takes another at once.
    pub(crate) fn lose_edges(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let neighbors = self.others_in_trees(env.links, id);
        let mut grafts = Grafts::new();
        for (tree, branch) in self.trees.iter_mut() {
            if branch.cut(id) {
                regraft(&mut grafts, *tree, branch, &neighbors);
            }
        }
        self.graft_all(env, now, grafts);
    }

    /// Neighbors that know of trees, but this one.
    fn others_in_trees(&self, links: &Links, except: LinkId) -> Vec<LinkId> {
        let others = links.flooding().filter(|link| link.id != except);
        others.filter(|link| link.features.contains(Features::TREES)).map(|link| link.id).collect()
    }

    /// A neighbor announces from now on instead of pushing.
    pub(crate) fn on_congestion(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, congested: bool) {
        if congested {
            self.leave_parent(env, now, from);
        }
    }

    /// Takes other parents in the trees whose messages come by this neighbor, where there are others.
    pub(in crate::broadcast) fn leave_parent(&mut self, env: &mut Env<'_>, now: Time, from: LinkId) {
        let mut grafts = Grafts::new();
        for (tree, branch) in self.trees.iter_mut().filter(|(_, branch)| branch.parent == Some(from)) {
            let had = branch.children.contains(&from);
            branch.cut(from);
            if had {
                branch.add_child(from);
            }
            match branch.change_parent() {
                Some(next) => grafts.entry(next).or_default().push(*tree),
                // Slow is better than nothing.
                None => branch.parent = Some(from),
            }
        }
        self.graft_all(env, now, grafts);
    }

    fn graft_all(&mut self, env: &mut Env<'_>, now: Time, grafts: Grafts) {
        for (link, trees) in grafts {
            self.graft(env.cx, link, &trees);
            // What passed while nobody pushed is found now rather than at the next turn.
            self.send_digest(env, now, link);
        }
    }

    // ---- messages teach ----------------------------------------------------

    /// A message goes along a tree: its root sees to it that it stays a good one.
    pub(in crate::broadcast) fn use_tree(
        &mut self,
        cx: &mut Context,
        now: Time,
        tree: Tree,
        messages: StreamRange,
    ) {
        let me = cx.me.node;
        if let Some(branch) = self.trees.get_mut(&tree)
            && branch.note_use(now, messages)
            && branch.root == Some(me)
        {
            cx.timers.set_by(Timer::Renew, now + PASSED);
        }
    }

    pub(crate) fn renew_trees(&mut self, env: &mut Env<'_>, now: Time) {
        let me = Some(env.cx.me.node);
        let due = self.trees.iter().filter(|(_, branch)| branch.root == me && branch.is_due(now));
        let due: Vec<Tree> = due.map(|(tree, _)| *tree).collect();
        for tree in due {
            self.probe_tree(env, now, tree);
        }
    }

    /// The first copy of a message came by a link.
    pub(in crate::broadcast) fn note_first_copy(
        &mut self,
        env: &Env<'_>,
        from: LinkId,
        origin: NodeId,
        route: Route,
    ) {
        // A link without the feature brings everything anyway, and knows of no grafts.
        if !env.links.supports(from, Features::TREES) {
            return;
        }
        let me = env.cx.me.node;
        let Some(branch) = route.tree(origin).and_then(|tree| self.trees.get_mut(&tree)) else { return };
        if branch.is_lost(me) && !branch.children.contains(&from) {
            branch.parent = Some(from);
        } else if route == Route::OwnTree {
            branch.faster = Some(from).filter(|from| branch.parent.is_some_and(|parent| parent != *from));
        }
    }

    /// A copy too many came by a link: it is none of the tree.
    pub(in crate::broadcast) fn cut_after_copy(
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
        let branch = self.trees.entry(tree, now);
        // Without a probe the link to the origin is the only one that is sure to bring its messages.
        if (by_origin && branch.round == 0)
            || (matches!(tree, Tree::Shared(_)) && branch.children.contains(&from))
        {
            return;
        }
        let mut instead = None;
        if branch.parent == Some(from) {
            // If another pushes as well, and was first, it takes the parent's place.
            instead = branch.faster.take();
            let Some(faster) = instead else { return };
            branch.parent = Some(faster);
            branch.children.retain(|child| *child != faster);
        }
        let told = branch.told.is_some_and(|(link, at)| link == from && now.since(at) < CUT_AGAIN);
        branch.told = Some((from, now)).filter(|_| !told).or(branch.told);
        if let Some(faster) = instead {
            self.graft(env.cx, faster, &[tree]);
        }
        if told {
            return;
        }
        env.cx.stats.cuts += 1;
        env.cx.send_control(from, ControlFrame::Cut(vec![tree]));
    }

    /// A message of an origin's tree was missed, and a neighbor has it: it becomes the parent.
    pub(in crate::broadcast) fn graft_to_source(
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
        let branch = self.trees.entry(tree, now);
        if branch.parent != Some(to) {
            branch.parent = Some(to);
            branch.children.retain(|child| *child != to);
            self.graft(env.cx, to, &[tree]);
        }
    }

    pub(in crate::broadcast) fn forget_trees(&mut self, now: Time) {
        self.trees.forget_unused(now, TREE_LIFETIME);
    }
}

/// Asks the next best neighbor for the messages of a tree whose parent is lost. If each of them may
/// depend on this node, all are asked: who had its parent here looks for another then, the first that
/// brings a message becomes the parent, and copies cut the others.
fn regraft(grafts: &mut Grafts, tree: Tree, branch: &mut TreeState, neighbors: &[LinkId]) {
    if let Some(next) = branch.change_parent() {
        return grafts.entry(next).or_default().push(tree);
    }
    if branch.round > 0 {
        branch.children.clear();
        for neighbor in neighbors {
            grafts.entry(*neighbor).or_default().push(tree);
        }
    }
}
