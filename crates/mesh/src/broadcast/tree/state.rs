//! The state that this node has in each broadcast tree: its parent, its children and its backup parents.
//!
//! This module only holds that state and classifies received tree probes. The modules `probe` and `graft`
//! decide which frames to send (docs/protocol.md section 4.4).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use peerchannel_wire::{NodeId, StreamRange, Tree, TreeProbe};

use crate::input::LinkId;
use crate::time::Time;

/// Maximum number of broadcast trees for which this node stores state.
///
/// Beyond this limit, this node evicts the tree of the publisher that has been idle the longest. Its children
/// in that tree must then get the publisher's messages from their other neighbors.
pub(super) const TREES_MAX: usize = 1024;

/// Interval at which the root of a broadcast tree floods a new probe to rebuild the tree, while the tree is
/// in use. Links change over time, but most last at least a minute (a guess).
pub(super) const ROUND: Duration = Duration::from_secs(60);

/// Interval at which the root of a busy broadcast tree floods a new probe. A tree is busy if it has carried
/// [`BUSY_MESSAGES`] batches since the last probe.
///
/// When a tree link closes, the nodes below it get longer paths from the root until the next probe. Measured
/// with `cargo xtask sim hot-origin`, paths grow from 1.06 to 1.3 times the shortest path within 20 s.
const BUSY_ROUND: Duration = Duration::from_secs(10);

/// Number of batches that a broadcast tree must carry between two of its root's probes to count as busy. The
/// root of a busy tree rebuilds it with a new probe more often.
///
/// One probe costs each node about eight small frames, plus one duplicate batch if the node's parent changes.
/// The value keeps that cost to a few percent of the tree's traffic.
const BUSY_MESSAGES: u32 = 64;

/// Time by which the next probe from a broadcast tree's root may be late. After that, this node assumes that
/// the root is gone or partitioned.
const OVERDUE: Duration = Duration::from_secs(10);

/// Time that this node waits after a tree's first probe before it publishes on the tree (a guess). It lets
/// the probe cross the mesh and the grafts come back.
const SETUP_TIME: Duration = Duration::from_secs(2);

/// Time after its last message for which a tree counts as in use.
const IN_USE_WINDOW: Duration = Duration::from_secs(120);

/// A path from a tree's root to this node through one neighbor, as reported by the probe that the neighbor
/// forwarded.
#[derive(Debug, Clone, Copy)]
struct ProbePath {
    link: LinkId,
    /// The latency from the root to the neighbor, in microseconds.
    distance_us: u32,
    /// The latency from the root to this node through the neighbor, in microseconds.
    through_us: u32,
    limb: u32,
}

/// Maximum number of recent batches that are remembered per tree, so that they can be resent to a new child.
const LATEST_MAX: usize = 16;

/// Maximum number of messages that this node's tree parent may fail to push between two rebuilds of the tree
/// (a guess). Beyond that, this node assumes that the parent drops messages.
const HOLES_MAX: u8 = 16;

/// How a received tree probe relates to the latest probe that this node has accepted for the same broadcast
/// tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeOutcome {
    /// The probe is newer than the last one from the tree's root, or comes from a root that takes precedence.
    /// This node adopts the probe and forwards it.
    New,
    /// The probe is a copy of the root's latest probe, and has arrived through another neighbor.
    Copy,
    /// The probe names a different root for the tree, but the root that this node already follows takes
    /// precedence.
    Worse,
    /// The probe is older than the latest one that this node has received from the tree's root.
    Old,
}

/// A node's links in one tree.
#[derive(Debug)]
pub(crate) struct TreeState {
    /// The root, once it is known.
    pub(super) root: Option<NodeId>,
    /// The round number of the root's last probe, or 0 if this node has seen no probe of the tree.
    pub(super) round: u64,
    /// The latency from the root to this node, in microseconds.
    pub(super) distance_us: u32,
    /// The id of the branch of the tree that contains this node. A branch consists of one child of the root
    /// and all descendants of that child.
    limb: u32,
    /// The neighbor that pushes the root's messages to this node.
    pub(super) parent: Option<LinkId>,
    /// When the parent last delivered a new message.
    pub(super) parent_pushed: Time,
    /// The neighbors to which this node pushes the root's messages.
    pub(super) children: Vec<LinkId>,
    /// The neighbors that asked this node to stop pushing the tree's messages (a prune) before any probe from
    /// the root had built the tree.
    pub(super) declined: Vec<LinkId>,
    /// The paths from the root on which the latest probe arrived, one per neighbor.
    paths: Vec<ProbePath>,
    /// The neighbor that delivered the tree's last message sooner than this node's parent, if any. That
    /// neighbor is a candidate to replace the parent.
    pub(super) faster: Option<LinkId>,
    /// The link that was pruned last, and when.
    pub(super) last_pruned: Option<(LinkId, Time)>,
    /// When this node received the latest probe from the tree's root, or sent that probe if it is the root
    /// itself.
    pub(super) heard: Time,
    /// The time since which the root's next probe, which rebuilds the tree, has been due. `None` if that
    /// probe is not due yet.
    due: Option<Time>,
    /// When the tree last carried a message, or `Time::ZERO` if it never has.
    pub(super) used: Time,
    /// The time from which this node may publish its messages on the tree.
    established_at: Time,
    /// Number of batches that the tree has carried since the root's last probe.
    carried: u32,
    /// Whether the tree carried enough batches between the root's last two probes to count as busy.
    pub(super) busy: bool,
    /// Number of times since the last probe round that the parent failed to push a message.
    holes: u8,
    /// The tree's most recent batches with their times, at most [`LATEST_MAX`].
    latest: VecDeque<(Time, StreamRange)>,
}

impl TreeState {
    fn new(now: Time) -> Self {
        Self {
            root: None,
            round: 0,
            distance_us: u32::MAX,
            limb: 0,
            parent: None,
            children: Vec::new(),
            declined: Vec::new(),
            paths: Vec::new(),
            faster: None,
            parent_pushed: Time::ZERO,
            last_pruned: None,
            heard: now,
            due: None,
            used: Time::ZERO,
            established_at: now,
            carried: 0,
            busy: false,
            holes: 0,
            latest: VecDeque::new(),
        }
    }

    /// Compares a received tree probe with the latest probe that this node accepted for this tree. `gone` is
    /// set if the tree's current root is no longer alive.
    pub(super) fn classify(&self, probe: &TreeProbe, now: Time, gone: bool) -> ProbeOutcome {
        let Some(root) = self.root.filter(|_| self.round > 0 && !gone && !self.is_overdue(now)) else {
            return ProbeOutcome::New;
        };
        if probe.root != root {
            return if rank(&probe.root) < rank(&root) { ProbeOutcome::New } else { ProbeOutcome::Worse };
        }
        match probe.round.cmp(&self.round) {
            std::cmp::Ordering::Greater => ProbeOutcome::New,
            std::cmp::Ordering::Equal => ProbeOutcome::Copy,
            std::cmp::Ordering::Less => ProbeOutcome::Old,
        }
    }

    /// Adopts the root and round number of a new probe, and makes the probe's sender this node's parent.
    pub(super) fn follow(
        &mut self,
        probe: &TreeProbe,
        from: LinkId,
        (distance_us, limb): (u32, u32),
        now: Time,
    ) {
        if self.root != Some(probe.root) {
            self.established_at = now + SETUP_TIME;
        }
        self.root = Some(probe.root);
        self.round = probe.round;
        self.distance_us = distance_us;
        self.limb = limb;
        // Rounds are not signed, so a withholding parent could start one to reset its count of holes.
        if now.since(self.heard) >= BUSY_ROUND {
            self.holes = 0;
        }
        self.heard = now;
        self.busy = self.carried >= BUSY_MESSAGES;
        self.carried = 0;
        self.due = None;
        self.faster = None;
        self.declined = Vec::new();
        self.children.retain(|child| *child != from);
        self.paths.clear();
        self.record_path(from, probe, distance_us);
        self.parent = Some(from);
    }

    /// Makes this node the tree's root, and records that it is about to flood a new probe to build the tree.
    pub(super) fn begin(&mut self, me: NodeId, round: u64, now: Time) {
        let again = self.root == Some(me) && self.round > 0;
        if !again {
            self.established_at = now + SETUP_TIME;
        }
        self.root = Some(me);
        // The round numbers of a previous root, whatever it claimed, do not carry over.
        self.round = if again { round.max(self.round.saturating_add(1)) } else { round.max(1) };
        self.distance_us = 0;
        self.limb = 0;
        self.parent = None;
        self.heard = now;
        self.busy = self.carried >= BUSY_MESSAGES;
        self.carried = 0;
        self.due = None;
        self.paths.clear();
    }

    pub(super) fn record_path(&mut self, link: LinkId, probe: &TreeProbe, through_us: u32) {
        self.paths.retain(|path| path.link != link);
        self.paths.push(ProbePath { link, distance_us: probe.distance_us, through_us, limb: probe.limb });
    }

    /// Returns the best replacement for this node's parent: the neighbor with the shortest path from the root
    /// that is not a descendant of this node. A neighbor is known not to be a descendant if it is nearer to
    /// the root than this node, or in another subtree of the root.
    ///
    /// If the chosen neighbor has changed its own parent since the last probe, a loop may form. The next
    /// probe round breaks such a loop.
    fn next_parent(&self) -> Option<LinkId> {
        let apart = |path: &&ProbePath| path.distance_us < self.distance_us || path.limb != self.limb;
        let candidates = self.paths.iter().filter(apart).filter(|path| !self.children.contains(&path.link));
        candidates.min_by_key(|path| (path.through_us, path.link)).map(|path| path.link)
    }

    /// Removes a link from the tree. Returns whether it led to the parent.
    pub(super) fn remove_link(&mut self, link: LinkId) -> bool {
        self.children.retain(|child| *child != link);
        self.declined.retain(|declined| *declined != link);
        self.paths.retain(|path| path.link != link);
        self.faster = self.faster.filter(|faster| *faster != link);
        self.last_pruned = self.last_pruned.filter(|(pruned, _)| *pruned != link);
        let was_parent = self.parent == Some(link);
        if was_parent {
            self.parent = None;
        }
        was_parent
    }

    /// Replaces this node's parent with the best other neighbor that forwarded the root's latest probe.
    /// Returns the new parent, or `None` if there is no suitable neighbor.
    pub(super) fn change_parent(&mut self) -> Option<LinkId> {
        self.parent = self.next_parent();
        self.parent
    }

    pub(super) fn add_child(&mut self, link: LinkId) {
        self.declined.retain(|declined| *declined != link);
        if !self.children.contains(&link) {
            self.children.push(link);
        }
    }

    /// Records that the tree carries a batch. Returns whether the root's next probe is due.
    pub(super) fn note_use(&mut self, now: Time, messages: StreamRange) -> bool {
        self.used = now;
        if self.latest.len() == LATEST_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back((now, messages));
        self.carried = self.carried.saturating_add(1);
        if self.round > 0 && self.due.is_none() && now.since(self.heard) >= ROUND {
            self.due = Some(now);
        }
        self.is_due(now)
    }

    /// Returns whether the tree's root should flood a new probe.
    pub(super) fn is_due(&self, now: Time) -> bool {
        let busy = self.carried >= BUSY_MESSAGES && now.since(self.heard) >= BUSY_ROUND;
        self.due.is_some() || (self.round > 0 && busy)
    }

    /// Counts a message that this node's parent failed to push. Returns whether the number of such messages
    /// is still at most `HOLES_MAX`.
    pub(super) fn count_hole(&mut self) -> bool {
        self.holes = self.holes.saturating_add(1);
        self.holes <= HOLES_MAX
    }

    /// Returns whether the tree carries many messages. Duplicates are then expensive, and late messages are
    /// usually in flight.
    pub(super) const fn is_busy(&self) -> bool {
        self.busy || self.carried >= BUSY_MESSAGES
    }

    /// Returns whether this node is disconnected from the tree: it has no parent, although another node is
    /// the root.
    pub(super) fn is_lost(&self, me: NodeId) -> bool {
        self.round > 0 && self.parent.is_none() && self.root != Some(me)
    }

    /// Returns whether the tree is still being built, because its first probe was only just sent.
    pub(super) fn is_forming(&self, now: Time) -> bool {
        self.round > 0 && now < self.established_at
    }

    pub(super) fn is_used(&self, now: Time) -> bool {
        self.used > Time::ZERO && now.since(self.used) < IN_USE_WINDOW
    }

    /// Returns the batches that the tree has carried within the last `span`.
    pub(super) fn within(&self, span: Duration, now: Time) -> Vec<StreamRange> {
        self.latest
            .iter()
            .filter(|(at, _)| now.since(*at) <= span)
            .map(|(_, messages)| messages.clone())
            .collect()
    }

    /// Returns whether the root's next probe has been due for at least `OVERDUE` without arriving.
    pub(super) fn is_overdue(&self, now: Time) -> bool {
        self.due.is_some_and(|due| now.since(due) >= OVERDUE)
    }

    /// Returns whether the tree is ready to carry this node's messages.
    pub(super) fn is_established(&self, now: Time) -> bool {
        now >= self.established_at
    }

    /// Returns the root's latest probe in the form in which this node forwards it: with this node's distance
    /// from the root, and the id of this node's subtree.
    pub(super) fn probe(&self, tree: Tree) -> Option<TreeProbe> {
        let root = self.root.filter(|_| self.round > 0)?;
        Some(TreeProbe { tree, root, round: self.round, distance_us: self.distance_us, limb: self.limb })
    }
}

/// Returns the rank of a node as a candidate for the root of a shared tree. Of two candidates, the one with
/// the lower rank becomes the root.
///
/// The rank is the node id. Node ids are uniformly distributed, so the roots of the eight shared trees are
/// not biased towards any kind of node.
fn rank(root: &NodeId) -> &[u8; 32] {
    root.as_bytes()
}

/// All trees that this node knows.
#[derive(Debug, Default)]
pub(crate) struct Trees {
    table: BTreeMap<Tree, TreeState>,
}

impl Trees {
    pub(super) fn get(&self, tree: &Tree) -> Option<&TreeState> {
        self.table.get(tree)
    }

    pub(super) fn get_mut(&mut self, tree: &Tree) -> Option<&mut TreeState> {
        self.table.get_mut(tree)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Tree, &TreeState)> {
        self.table.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Tree, &mut TreeState)> {
        self.table.iter_mut()
    }

    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns this node's state in a tree, and creates it if necessary.
    pub(super) fn entry(&mut self, tree: Tree, now: Time) -> &mut TreeState {
        if self.table.len() >= TREES_MAX && !self.table.contains_key(&tree) {
            let own = self.table.iter().filter(|(tree, _)| matches!(tree, Tree::Own(_)));
            // Trees that never carried a message are evicted first, so fake trees cannot displace real ones.
            let silent = own.min_by_key(|(_, state)| (state.used, state.heard));
            if let Some(silent) = silent.map(|(tree, _)| *tree) {
                self.table.remove(&silent);
            }
        }
        self.table.entry(tree).or_insert_with(|| TreeState::new(now))
    }

    /// Removes the trees that have been unused for `lifetime`.
    pub(super) fn remove_unused(&mut self, now: Time, lifetime: Duration) {
        self.table.retain(|_, state| now.since(state.used.max(state.heard)) < lifetime);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u16) -> NodeId {
        let mut bytes = [0; 32];
        bytes[..2].copy_from_slice(&n.to_be_bytes());
        NodeId::from_bytes(bytes)
    }

    fn at(secs: u64) -> Time {
        Time::ZERO + Duration::from_secs(secs)
    }

    #[test]
    fn unused_trees_are_evicted_before_trees_that_are_in_use() {
        let mut trees = Trees::default();
        let real = Tree::Own(id(0));
        trees.entry(real, at(1)).used = at(2);
        trees.entry(Tree::Shared(0), at(1));
        for n in 1..3000 {
            trees.entry(Tree::Own(id(n)), at(3));
            assert!(trees.len() <= TREES_MAX);
        }
        assert!(trees.get(&real).is_some() && trees.get(&Tree::Shared(0)).is_some());
    }

    /// When a tree gets a new root, the new root's round numbers need not exceed those of the previous root.
    #[test]
    fn new_root_does_not_inherit_the_old_roots_round_number() {
        let mut state = TreeState::new(at(0));
        let probe = |root, round| TreeProbe { tree: Tree::Shared(1), root, round, distance_us: 1, limb: 1 };
        state.follow(&probe(id(5), u64::MAX), LinkId(1), (2, 1), at(0));
        assert_eq!(state.classify(&probe(id(5), 7), at(1), false), ProbeOutcome::Old);
        assert_eq!(state.classify(&probe(id(4), 7), at(1), false), ProbeOutcome::New, "of a better root");
        assert_eq!(state.classify(&probe(id(6), 7), at(1), true), ProbeOutcome::New, "its root is gone");
        state.begin(id(9), 7, at(2));
        assert_eq!(state.round, 7);
        state.begin(id(9), 7, at(3));
        assert_eq!(state.round, 8, "of two own rounds the later is higher, whatever the clock says");
    }
}
