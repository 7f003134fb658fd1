//! This node's state in each broadcast tree: its parent, its children and its backup parents.
//!
//! This file only keeps state and evaluates probes. `grow` decides what is sent (docs/protocol.md
//! section 4.4).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use peerchannel_wire::{NodeId, StreamRange, Tree, TreeProbe};

use crate::input::LinkId;
use crate::time::Time;

/// Most trees a node keeps. When there are more, the own tree of the origin that is silent for
/// the longest time is forgotten: who waited for its messages here hears of them by others.
pub(super) const TREES_MAX: usize = 1024;

/// A root probes again when its tree is used this long after its last probe: links change, and
/// a minute's churn leaves most of them (a guess).
pub(super) const ROUND: Duration = Duration::from_secs(60);

/// ... or this long after it, if the tree carried [`BUSY_MESSAGES`] since: every link that ends makes
/// the ways behind it longer until the next probe (measured: `cargo xtask sim hot-origin`, from 1.06
/// to 1.3 times the shortest within 20 s).
const BUSY_ROUND: Duration = Duration::from_secs(10);

/// A probe costs a node some eight small frames, and one copy more of a message if it changes its
/// parent: a few percent of what so many messages cost.
const BUSY_MESSAGES: u32 = 64;

/// A root that did not do so for this long is gone, or cut off.
const OVERDUE: Duration = Duration::from_secs(10);

/// A tree carries messages of its root only this long after its first probe: as long as the
/// probe takes through the mesh, and the answers to it (a guess).
const SETUP_TIME: Duration = Duration::from_secs(2);

/// A tree is in use if it carried something this lately.
const LATELY: Duration = Duration::from_secs(120);

/// Where a neighbor is in a tree.
#[derive(Debug, Clone, Copy)]
struct ProbePath {
    link: LinkId,
    /// From the root to the neighbor.
    distance_us: u32,
    /// From the root to this node by it.
    through_us: u32,
    limb: u32,
}

/// Batches that went along a tree lately, of which a new child may lack some.
const LATEST_MAX: usize = 16;

/// After so many holes in one round the parent is taken for one that leaves messages out (a guess).
const HOLES_MAX: u8 = 16;

/// What a probe means to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeOutcome {
    /// A new round, or a better root: to be followed and passed on.
    New,
    /// A further copy, by another neighbor.
    Copy,
    /// Of a root that gives way to the one that is known here.
    Worse,
    /// Of an earlier round.
    Old,
}

/// A node's links in one tree.
#[derive(Debug)]
pub(crate) struct TreeState {
    /// Where it begins, once known.
    pub(super) root: Option<NodeId>,
    /// The root's last probe; 0: there was none.
    pub(super) round: u64,
    /// From the root to this node, in microseconds.
    pub(super) distance_us: u32,
    /// On which limb of the tree this node is.
    limb: u32,
    /// The neighbor from whom messages of the root come.
    pub(super) parent: Option<LinkId>,
    /// Neighbors to whom they are pushed.
    pub(super) children: Vec<LinkId>,
    /// Neighbors that want nothing of it from here, while there was no probe.
    pub(super) declined: Vec<LinkId>,
    /// From whom the last probe came, and with what.
    paths: Vec<ProbePath>,
    /// A neighbor that is no parent, and brought the last message first.
    pub(super) faster: Option<LinkId>,
    /// The neighbor that was told last that this link is none of the tree, and when.
    pub(super) told: Option<(LinkId, Time)>,
    /// When the last round came.
    pub(super) heard: Time,
    /// Since when the next one is due.
    due: Option<Time>,
    /// When a message last went along it; the start of time if none did.
    pub(super) used: Time,
    /// From when on it carries messages of this node.
    established_at: Time,
    /// Batches that went along it since the last round.
    carried: u32,
    /// Whether they were many when this round came.
    pub(super) busy: bool,
    /// Holes in what the parent pushed since the last round.
    holes: u8,
    /// The last batches that went along it, and when; at most [`LATEST_MAX`].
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
            told: None,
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

    /// What a probe means. `gone`: the root that is known here takes part no more.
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

    /// Follows a new round.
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
        // Nobody signs rounds: who leaves messages out could begin one whenever it is to be left.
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

    /// Begins a round of this node's own.
    pub(super) fn begin(&mut self, me: NodeId, round: u64, now: Time) {
        let again = self.root == Some(me) && self.round > 0;
        if !again {
            self.established_at = now + SETUP_TIME;
        }
        self.root = Some(me);
        // Rounds of another root, whatever it claimed, are not compared with these.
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
        self.paths.retain(|way| way.link != link);
        self.paths.push(ProbePath { link, distance_us: probe.distance_us, through_us, limb: probe.limb });
    }

    /// The neighbor on the shortest way from the root, of those that did not have the last probe
    /// from here: they are nearer to the root than this node, or on another limb. Others that took
    /// new parents since may depend on it all the same; the next round parts them.
    fn next_parent(&self) -> Option<LinkId> {
        let apart = |way: &&ProbePath| way.distance_us < self.distance_us || way.limb != self.limb;
        let able = self.paths.iter().filter(apart).filter(|way| !self.children.contains(&way.link));
        able.min_by_key(|way| (way.through_us, way.link)).map(|way| way.link)
    }

    /// The link is none of this tree any more. Tells whether it led to the parent.
    pub(super) fn cut(&mut self, link: LinkId) -> bool {
        self.children.retain(|child| *child != link);
        self.declined.retain(|declined| *declined != link);
        self.paths.retain(|way| way.link != link);
        self.faster = self.faster.filter(|faster| *faster != link);
        self.told = self.told.filter(|(told, _)| *told != link);
        let was_parent = self.parent == Some(link);
        if was_parent {
            self.parent = None;
        }
        was_parent
    }

    /// Takes the next best parent, if the last round showed one.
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

    /// Messages go along it. Tells whether the root had better begin a new round.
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

    /// Whether the root had better begin a new round.
    pub(super) fn is_due(&self, now: Time) -> bool {
        let busy = self.carried >= BUSY_MESSAGES && now.since(self.heard) >= BUSY_ROUND;
        self.due.is_some() || (self.round > 0 && busy)
    }

    /// The parent goes on behind a hole. Says whether it may.
    pub(super) fn count_hole(&mut self) -> bool {
        self.holes = self.holes.saturating_add(1);
        self.holes <= HOLES_MAX
    }

    /// Whether many messages go along it: then copies cost much, and what is late is on its way.
    pub(super) const fn is_busy(&self) -> bool {
        self.busy || self.carried >= BUSY_MESSAGES
    }

    /// Whether it has a root elsewhere, and no way to it.
    pub(super) fn is_lost(&self, me: NodeId) -> bool {
        self.round > 0 && self.parent.is_none() && self.root != Some(me)
    }

    /// Whether its first probe was sent a moment ago: nothing takes it yet.
    pub(super) fn is_forming(&self, now: Time) -> bool {
        self.round > 0 && now < self.established_at
    }

    pub(super) fn is_used(&self, now: Time) -> bool {
        self.used > Time::ZERO && now.since(self.used) < LATELY
    }

    /// What went along it this lately.
    pub(super) fn within(&self, span: Duration, now: Time) -> Vec<StreamRange> {
        self.latest
            .iter()
            .filter(|(at, _)| now.since(*at) <= span)
            .map(|(_, messages)| messages.clone())
            .collect()
    }

    /// Whether its root did not probe though it should have.
    pub(super) fn is_overdue(&self, now: Time) -> bool {
        self.due.is_some_and(|due| now.since(due) >= OVERDUE)
    }

    /// Whether it carries messages of this node yet.
    pub(super) fn is_established(&self, now: Time) -> bool {
        now >= self.established_at
    }

    /// What this node tells others of the last round.
    pub(super) fn probe(&self, tree: Tree) -> Option<TreeProbe> {
        let root = self.root.filter(|_| self.round > 0)?;
        Some(TreeProbe { tree, root, round: self.round, distance_us: self.distance_us, limb: self.limb })
    }
}

/// Which of two roots of a shared tree stays: the lower. Node ids are uniform, so that the roots
/// of eight trees are of no special kind.
fn rank(root: &NodeId) -> &[u8; 32] {
    root.as_bytes()
}

/// All trees a node knows.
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

    /// The node's place in a tree, made if it has none.
    pub(super) fn entry(&mut self, tree: Tree, now: Time) -> &mut TreeState {
        if self.table.len() >= TREES_MAX && !self.table.contains_key(&tree) {
            let own = self.table.iter().filter(|(tree, _)| matches!(tree, Tree::Own(_)));
            // Whoever speaks of trees that do not exist pushes out no other.
            let silent = own.min_by_key(|(_, state)| (state.used, state.heard));
            if let Some(silent) = silent.map(|(tree, _)| *tree) {
                self.table.remove(&silent);
            }
        }
        self.table.entry(tree).or_insert_with(|| TreeState::new(now))
    }

    /// Forgets trees that nobody used for so long.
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
    fn trees_that_carry_nothing_make_room_first() {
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

    /// Whoever becomes the root of a tree is not bound by what the one before it claimed.
    #[test]
    fn no_claim_of_a_round_outlives_its_root() {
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
