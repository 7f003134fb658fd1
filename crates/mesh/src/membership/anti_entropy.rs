//! Anti-entropy for the member table: neighbors compare their tables and repair the differences. The same
//! process merges the tables after a partition.
//!
//! A member's *mark* is its id, epoch, incarnation and status. Two neighbors compare the hash sums of the
//! marks in a range of ids. (`broadcast::repair::digest` compares streams in the same way.) If the sums
//! differ, the neighbors split the range, or list its marks if it is small. Each neighbor then receives the
//! records that it lacks or that are newer than its own.
//!
//! If one neighbor lists a member as *failed* and the other as *alive*, neither status wins. Instead, a
//! *doubt* is flooded once, which asks the member to prove that it is alive. The member answers with a newer
//! record, which both neighbors accept.
//!
//! This matters after a partition, in which each side has declared the other side's members failed. Merging
//! the tables then costs one new record per member, and causes no new failure reports (docs/protocol.md
//! section 5.3).

use std::cmp::Reverse;
use std::time::Duration;

use peerchannel_wire::limits::POSITIONS_MAX;
use peerchannel_wire::{
    ControlFrame, MemberContent, MemberDigest, MemberMark, MemberRange, MemberStatus, MemberSum, NodeId,
};

use super::digest_ranges::{
    LISTED, Marks, are_in_order, compares_large_table, is_hint, pack_into_frames, split_range,
};
use super::members::rank_of;
use super::range_sums::Range;
use super::snapshot::{self, DownloadCheck, Snapshot, Source, TableSize};
use super::table::Row;
use super::{Env, Membership, MembershipEvent};
use crate::context::{Context, Timer};
use crate::input::LinkId;
use crate::links::{Link, Links};
use crate::output::Event;
use crate::time::Time;

/// Interval between member table comparisons with a neighbor whose table matched last time.
///
/// A comparison that falls due is not sent on its own, but together with the next digest of stream positions.
/// This interval is shorter than the longest interval between those digests, so that a comparison is due at
/// each digest on an idle link.
const COMPARE_INTERVAL: Duration = Duration::from_secs(22);

/// Interval between member table comparisons with a neighbor whose table differed last time.
const COMPARE_RETRY: Duration = Duration::from_secs(5);

/// Time after a digest in which the neighbor's records count as part of that comparison (a guess).
const EXCHANGE_WITHIN: Duration = Duration::from_secs(5);

/// Maximum number of members at which a range of node ids counts as nearly empty in a neighbor's member
/// table. If this node has many members in such a range, it sends the neighbor all their records without
/// waiting for a request.
const NEARLY_EMPTY: u32 = 4;

/// Maximum number of changed members that one frame announces. The value is slightly below the 256 members
/// that `pack_into_frames` allows per frame.
const HINTS_MAX: usize = 200;

/// Sentinel for the member count in a digest. It means that the sender is joining, and its member table is
/// still incomplete.
const PARTIAL: u32 = 0;

impl Membership {
    /// Starts the comparison of member tables on a new link. This node sends the first digest if it opened
    /// the link, or if it is joining and needs a table.
    pub(crate) fn start_members(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        if env.cx.is_unlisted() {
            return self.start_gossip(env, now, id);
        }
        if !self.synced && self.snapshot.is_none() {
            let snapshot = Snapshot::new(now, self.table_size());
            env.cx.timers.set(Timer::Snapshot, snapshot.next_check(now));
            self.snapshot = Some(snapshot);
        }
        let Some(link) = env.links.get(id) else { return };
        let compares = link.compares();
        let ours = link.opened_by_us();
        let heals = link.heals_until.is_some();
        if heals && ours {
            env.cx.stats.reservoir_merges += 1;
        }
        if !compares {
            // An older peer exchanges all records, including those of departed members.
            let nodes: Vec<NodeId> = self.members.iter().map(|m| m.record.facts().node).collect();
            return self.queue_records(env, now, id, nodes);
        }
        let source = self.source(link);
        match &self.snapshot {
            Some(snapshot) if snapshot.should_request(now, source) => self.request_table(env, now, source),
            Some(_) if ours && !heals => self.peers.of_mut(link).compare_at = now + snapshot::REQUEST_TIMEOUT,
            _ if ours => self.compare_members(env, now, id),
            _ => self.peers.of_mut(link).compare_at = now + COMPARE_RETRY,
        }
        self.start_gossip(env, now, id);
    }

    /// Checks whether this joining node has received the whole member table, and repeats the request if the
    /// transfer has stalled.
    pub(crate) fn on_snapshot_timer(&mut self, env: &mut Env<'_>, now: Time) {
        let size = self.table_size();
        let Some(snapshot) = &mut self.snapshot else { return };
        env.cx.timers.set(Timer::Snapshot, snapshot.next_check(now));
        match snapshot.check(now, size) {
            DownloadCheck::Advancing => {}
            DownloadCheck::Stalled => {
                // The source of the baseline may have left before it sent its table.
                self.is_founder |=
                    self.knows_baseline && env.cx.dials.is_empty() && self.has_no_upstream(env.links);
                self.request_table_again(env, now);
            }
            DownloadCheck::Done => self.mark_synced(env.cx),
        }
    }

    /// Records that this joining node has received its baseline (the stream positions at its join).
    ///
    /// If all neighbors are still joining too, this method also requests their member tables again. Before
    /// the baseline was known, two matching tables could both have been incomplete. Now a match counts as
    /// proof that this node's table is complete.
    pub(crate) fn on_baseline_known(&mut self, env: &mut Env<'_>, now: Time, from: Option<LinkId>) {
        self.knows_baseline = true;
        if let Some(link) = from.and_then(|id| env.links.get(id)) {
            self.peers.of_mut(link).sent_baseline = true;
        }
        if env.links.iter().filter(|link| link.compares()).all(|link| self.peers.of(link).newcomer) {
            self.is_founder = self.has_no_upstream(env.links);
            self.request_table_again(env, now);
        }
    }

    /// Starts a member table comparison with each neighbor that still waits for a complete table. Called when
    /// this node's own table has become complete.
    pub(crate) fn offer_table(&mut self, env: &mut Env<'_>, now: Time) {
        for id in env.links.flooding_ids() {
            if self.peers.by_id(id).has_partial_table {
                self.compare_members(env, now, id);
            }
        }
    }

    /// Returns whether this node has neighbors, but cannot expect a complete member table from any of them.
    fn has_no_upstream(&self, links: &Links) -> bool {
        links.has_neighbors() && !links.flooding().any(|link| self.peers.of(link).is_upstream())
    }

    /// Returns whether this node's member table is known to contain every member that has finished joining.
    const fn is_authoritative(&self) -> bool {
        self.synced || self.is_founder
    }

    /// Records what a digest reveals about its sender's member table: its size, and whether it is complete.
    fn note_table(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, digest: &MemberDigest) {
        let Some(link) = env.links.get(from) else { return };
        self.is_founder &= self.peers.of(link).newcomer || digest.members == PARTIAL;
        let completed = self.peers.of_mut(link).note_table(digest.members == PARTIAL);
        let Some(snapshot) = self.snapshot_from(env.links, from) else { return };
        if compares_large_table(digest) {
            snapshot.on_size(TableSize { level: digest.level, members: digest.members });
        }
        let source = Source { link: from, is_joining: false };
        if completed && (snapshot.awaits(from) || snapshot.should_request(now, source)) {
            self.request_table(env, now, source);
        }
    }

    pub(super) fn request_table_again(&mut self, env: &mut Env<'_>, now: Time) {
        if env.cx.is_closing() {
            return;
        }
        let Some(snapshot) = &self.snapshot else { return };
        let sources = env.links.iter().filter(|link| link.compares()).map(|link| self.source(link));
        if let Some(source) = snapshot.choose(sources) {
            self.request_table(env, now, source);
        }
    }

    fn request_table(&mut self, env: &mut Env<'_>, now: Time, source: Source) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.on_requested(now, source);
        }
        self.compare_members(env, now, source.link);
    }

    fn source(&self, link: &Link) -> Source {
        let peer = self.peers.of(link);
        Source { link: link.id, is_joining: !peer.is_upstream() || peer.has_partial_table }
    }

    /// Marks the initial member table as complete if the record of `node` was the last one missing.
    pub(super) fn complete_snapshot(&mut self, cx: &mut Context, now: Time, node: NodeId) {
        let Some(mut snapshot) = self.snapshot.take() else { return };
        if snapshot.on_record(node, |level| self.table_sum(cx, now, level)) {
            self.mark_synced(cx);
        } else {
            self.snapshot = Some(snapshot);
        }
    }

    /// Returns the state of this node's initial member table download, if the neighbor on link `id` can
    /// contribute to it. Returns `None` if the download is over, or if that neighbor's own table is
    /// incomplete.
    pub(super) fn snapshot_from(&mut self, links: &Links, id: LinkId) -> Option<&mut Snapshot> {
        let is_established = links.get(id).is_some_and(|link| self.peers.of(link).is_established());
        if is_established { self.snapshot.as_mut() } else { None }
    }

    /// Returns whether to skip the member table comparison with the neighbor on link `id`.
    ///
    /// The comparison is skipped if both nodes are still joining and this node expects a complete table from
    /// another neighbor. Two partial tables could match, and each node would then mistake its table for a
    /// complete one. The skipped neighbor repeats its request later.
    fn is_comparison_premature(&self, links: &Links, id: LinkId) -> bool {
        let is_upstream = |link: &Link| self.peers.of(link).is_upstream();
        self.snapshot.is_some()
            && !links.get(id).is_some_and(is_upstream)
            && links.iter().any(|link| link.compares() && is_upstream(link))
    }

    /// Compares member tables on a link if a comparison is due.
    pub(crate) fn compare_members_if_due(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        if env.links.get(id).is_some_and(|link| now >= self.peers.of(link).compare_at) {
            self.compare_members(env, now, id);
        }
    }

    pub(crate) fn compare_members(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let Some(link) = env.links.get(id).filter(|link| link.compares()) else { return };
        if env.cx.is_unlisted() || self.members.is_unlisted(link.peer) {
            return;
        }
        self.peers.of_mut(link).compare_at =
            now + if self.peers.of(link).agreed { COMPARE_INTERVAL } else { COMPARE_RETRY };
        self.peers.of_mut(link).exchanges_until = now + EXCHANGE_WITHIN;
        if self.peers.of(link).differs {
            let at = self.peers.of(link).compare_at;
            env.cx.timers.set_by(Timer::Digest(id), at);
        }
        let level = self.members.level();
        let content = MemberContent::Sum(self.table_sum(env.cx, now, level));
        self.send_member_ranges(env.cx, id, level, vec![MemberRange { from: None, until: None, content }]);
    }

    /// Announces changed members to a neighbor by sending their marks (version and status). The neighbor
    /// pulls the records that it lacks.
    pub(super) fn send_hints(&mut self, cx: &mut Context, id: LinkId, marks: &[MemberMark]) {
        for marks in marks.chunks(HINTS_MAX) {
            let content = MemberContent::Marks { marks: marks.to_vec(), reply: false };
            let level = self.members.level();
            self.send_member_ranges(cx, id, level, vec![MemberRange { from: None, until: None, content }]);
        }
    }

    /// Sends a neighbor a member table digest with `ranges`, which were computed at the sampling level
    /// `level`.
    ///
    /// When replying to a neighbor that stores a smaller sample of the members, pass that neighbor's sampling
    /// level. With any other level, the two nodes would restart their table comparison with every frame.
    fn send_member_ranges(&mut self, cx: &mut Context, id: LinkId, level: u32, ranges: Vec<MemberRange>) {
        let members = if self.is_authoritative() { self.table_size().members } else { PARTIAL };
        for ranges in pack_into_frames(ranges) {
            cx.send_control(id, ControlFrame::MemberDigest(MemberDigest { level, members, ranges }));
        }
    }

    fn table_size(&self) -> TableSize {
        let members = u32::try_from(self.members.alive() + 1).unwrap_or(u32::MAX);
        TableSize { level: self.members.level(), members }
    }

    fn table_sum(&mut self, cx: &Context, now: Time, level: u32) -> MemberSum {
        self.sum_of_range(cx, now, level, (None, None))
    }

    /// Returns the hash sum of the members in a range of ids, including this node.
    fn sum_of_range(&mut self, cx: &Context, now: Time, level: u32, range: Range) -> MemberSum {
        let sum = self.members.sum(level, range, now);
        self.own_mark(cx, level, range).map_or(sum, |own| sum.plus(MemberSum::of(&own)))
    }

    /// Returns the marks (version and status) of the members in a range, including this node, in id order.
    fn marks(&self, cx: &Context, now: Time, level: u32, range: Range) -> Marks {
        let compared = self.members.compared(level, range, now);
        let mut marks: Marks = compared.map(|row| (MemberMark::of(&row.member), row.sum)).collect();
        if let Some(own) = self.own_mark(cx, level, range) {
            let at = marks.partition_point(|(other, _)| other.node < own.node);
            marks.insert(at, (own, MemberSum::of(&own)));
        }
        marks
    }

    /// Returns the marks of all live members and of the latest departures, as many as one listing holds.
    /// Returns `None` if the live members do not fit.
    ///
    /// A joining node then waits for no more records than that, however many nodes have left in the last
    /// minute. If it stays, later comparisons bring it the other departures.
    fn marks_for_joiner(&self, cx: &Context, now: Time, level: u32) -> Option<Marks> {
        if self.members.alive() >= LISTED {
            return None;
        }
        let mut marks = self.marks(cx, now, level, (None, None));
        let has_departed = |mark: &MemberMark| mark.status != MemberStatus::Alive;
        marks.sort_by_cached_key(|(mark, _)| (has_departed(mark), Reverse(self.members.since(mark.node))));
        if marks.get(LISTED).is_some_and(|(mark, _)| !has_departed(mark)) {
            return None;
        }
        marks.truncate(LISTED);
        marks.sort_unstable_by_key(|(mark, _)| mark.node);
        Some(marks)
    }

    /// Returns this node's own mark (version and status). Returns `None` if this node's id is outside the
    /// given id range, or outside the sample of members at sampling level `level`.
    fn own_mark(&self, cx: &Context, level: u32, (from, until): Range) -> Option<MemberMark> {
        let me = cx.me.node;
        let inside = from.is_none_or(|f| f <= me) && until.is_none_or(|u| me < u);
        // This node's own mark is subject to sampling like any other: a coarser level covers fewer ids.
        if !inside || !self.members.is_inside_at(me, level) {
            return None;
        }
        let facts = self.record.as_ref()?.facts();
        let epoch = facts.epoch;
        let incarnation = facts.incarnation;
        Some(MemberMark { node: me, epoch, incarnation, status: MemberStatus::Alive })
    }

    pub(crate) fn on_member_digest(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        digest: MemberDigest,
    ) {
        if !env.links.get(from).is_some_and(Link::compares) {
            return;
        }
        if !are_in_order(&digest.ranges) {
            return env.cx.report_violation(from, "ranges of a member digest out of order");
        }
        self.adopt_neighbor_level(env, now, from, &digest);
        self.note_table(env, now, from, &digest);
        if !is_hint(&digest) && self.is_comparison_premature(env.links, from) {
            return;
        }
        if digest.ranges.is_empty() {
            return self.note_agreement(env, now, from, true);
        }
        if let Some(link) = env.links.get(from)
            && !is_hint(&digest)
        {
            self.peers.of_mut(link).exchanges_until = now + EXCHANGE_WITHIN;
        }
        // Equal tables may both be incomplete while both nodes are still joining.
        let is_conclusive = self.is_authoritative()
            || (self.knows_baseline && digest.members != PARTIAL)
            || self.snapshot_from(env.links, from).is_some();
        let mine = self.members.level();
        let level = mine.max(digest.level);
        let mut answer = Vec::new();
        let mut coarser = false;
        for range in digest.ranges {
            let ids = (range.from, range.until);
            let part = ids != (None, None);
            if part && digest.level == mine {
                // Subranges are compared only if the tables differ.
                self.note_difference(env, now, from);
            }
            match range.content {
                // The peer's sum covers members outside this node's sample, so reply with this node's sum.
                MemberContent::Sum(_) if digest.level < mine => coarser |= ids == (None, None),
                MemberContent::Sum(theirs) => {
                    let ours = self.sum_of_range(env.cx, now, level, ids);
                    let same = ours == theirs;
                    if same && (part || !is_conclusive) {
                        continue;
                    }
                    if ids == (None, None) {
                        self.note_agreement(env, now, from, same);
                        if let Some(snapshot) = self.snapshot_from(env.links, from) {
                            snapshot.on_different_sum(level, theirs);
                        }
                    }
                    if same {
                        self.send_agreement(env, from, level);
                        continue;
                    }
                    let is_large = ours.count() as usize > LISTED;
                    let is_for_joiner = is_large && !part && digest.members == PARTIAL;
                    if is_for_joiner && let Some(marks) = self.marks_for_joiner(env.cx, now, level) {
                        answer.extend(split_range(&marks, ids));
                    } else if is_large && theirs.count() <= NEARLY_EMPTY {
                        self.queue_range(env, now, from, level, ids);
                    } else {
                        answer.extend(split_range(&self.marks(env.cx, now, level, ids), ids));
                    }
                }
                MemberContent::Marks { marks: theirs, reply } => {
                    let whole = reply.then_some(ids);
                    let (same, conflicts) = self.reconcile_marks(env, now, from, level, &theirs, whole);
                    if same && is_conclusive && whole == Some((None, None)) {
                        self.note_agreement(env, now, from, true);
                        self.send_agreement(env, from, level);
                    }
                    if !conflicts.is_empty() {
                        let content = MemberContent::Marks { marks: conflicts, reply: false };
                        answer.push(MemberRange { from: ids.0, until: ids.1, content });
                    }
                }
            }
        }
        if coarser {
            self.compare_members(env, now, from);
        }
        self.send_member_ranges(env.cx, from, level, answer);
    }

    /// Raises the member table's sampling level to the median of the neighbors' levels, if those levels
    /// indicate a far larger mesh than this node knows of.
    ///
    /// A higher level makes this node drop members from its table. Using the median keeps a single lying
    /// neighbor from forcing that.
    fn adopt_neighbor_level(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, digest: &MemberDigest) {
        let whole =
            |range: &MemberRange| range.until.is_none() && matches!(range.content, MemberContent::Sum(_));
        // A reply uses the coarser of the two levels. Only a request shows the sender's own level.
        if !digest.ranges.iter().any(|range| range.from.is_none() && whole(range)) {
            return;
        }
        let full = (digest.members as usize).saturating_mul(4) >= env.cx.config.members_max;
        if let Some(link) = env.links.get(from) {
            self.peers.of_mut(link).claims = Some((digest.level, full));
        }
        if let Some(level) =
            self.claimed_level(env.links, true).filter(|level| *level > self.members.level() + 1)
        {
            self.members.set_level(level);
            self.level_changed(env);
            env.cx.timers.set_by(Timer::RefineSample, now + COMPARE_RETRY);
        }
    }

    /// Returns the lower median of the sampling levels that the neighbors advertise for their member tables.
    ///
    /// If `full_only` is set, a neighbor's level is believed only if its table is at least a quarter full.
    /// Any other neighbor counts as level 0.
    pub(super) fn claimed_level(&self, links: &Links, full_only: bool) -> Option<u32> {
        let claims = links.flooding().filter_map(|link| self.peers.of(link).claims);
        let mut levels: Vec<u32> =
            claims.map(|(level, full)| if full || !full_only { level } else { 0 }).collect();
        levels.sort_unstable();
        levels.get(levels.len().saturating_sub(1) / 2).copied()
    }

    /// Notifies a neighbor that its member table matches this node's. The notification is sent once per link,
    /// and again each time a difference between the tables is resolved.
    fn send_agreement(&mut self, env: &mut Env<'_>, id: LinkId, level: u32) {
        let Some(link) = env.links.get(id) else { return };
        if !std::mem::replace(&mut self.peers.of_mut(link).agreement_sent, true) {
            let members = self.table_size().members;
            env.cx.send_control(
                id,
                ControlFrame::MemberDigest(MemberDigest { level, members, ranges: vec![] }),
            );
        }
    }

    fn note_agreement(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, same: bool) {
        let Some(link) = env.links.get(id) else { return };
        self.peers.of_mut(link).agreed = same;
        if same {
            self.peers.of_mut(link).differs = false;
            self.mark_synced(env.cx);
        } else {
            self.note_difference(env, now, id);
        }
    }

    /// Records that a neighbor's member table differs from this node's, and schedules another comparison.
    /// Comparisons repeat until both nodes know that the tables match.
    fn note_difference(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let Some(link) = env.links.get(id) else { return };
        self.peers.of_mut(link).differs = true;
        self.peers.of_mut(link).agreement_sent = false;
        self.peers.of_mut(link).compare_at = self.peers.of(link).compare_at.min(now + COMPARE_RETRY);
        let at = self.peers.of(link).compare_at;
        env.cx.timers.set_by(Timer::Digest(id), at);
    }

    /// Marks the initial member table as complete, and emits `MembersKnown` once.
    fn mark_synced(&mut self, cx: &mut Context) {
        if !std::mem::replace(&mut self.synced, true) {
            cx.timers.cancel(&Timer::Snapshot);
            self.snapshot = None;
            self.events.push_back(MembershipEvent::Synced);
            let members = self.members.estimate(cx.me.node);
            cx.emit(Event::MembersKnown { members, complete: self.members.is_complete() });
        }
    }

    /// Queues the records of all members in a range of node ids, to be sent to a neighbor. If the neighbor
    /// sends one of those records first, that record is removed from the queue.
    fn queue_range(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, level: u32, range: Range) {
        env.cx.stats.members_merged += 1;
        if let Some(link) = env.links.get(id) {
            self.gossip.of_mut(link).compare_after = true;
        }
        let nodes: Vec<NodeId> = self.members.compared(level, range, now).map(Row::node).collect();
        self.queue_records(env, now, id, nodes);
    }

    /// Compares the member marks (version and status) that a neighbor sent with the local ones, and exchanges
    /// the records that differ.
    ///
    /// If the neighbor wants a reply, `whole` holds the range of node ids that its marks (`theirs`) cover.
    ///
    /// Returns two values. The first is whether all marks match. The second holds the marks of the members
    /// that this node lists as failed but the neighbor lists as alive.
    fn reconcile_marks(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        level: u32,
        theirs: &[MemberMark],
        whole: Option<Range>,
    ) -> (bool, Vec<MemberMark>) {
        let mut owed = Vec::new();
        let mut wanted = Vec::new();
        let mut conflicts = Vec::new();
        for mark in theirs {
            let known = if mark.node == env.cx.me.node {
                self.own_mark(env.cx, level, (None, None))
            } else {
                self.members.compared_mark(mark.node, level, now)
            };
            match known {
                None if self.members.get(mark.node).is_some() || mark.node == env.cx.me.node => {
                    // The member is known, but departed too long ago or is outside the compared sample.
                    self.reconcile_tombstone(env, now, from, mark);
                }
                None if self.members.is_inside(mark.node) => wanted.push(mark.node),
                None => {}
                Some(known) if (known.epoch, known.incarnation) == (mark.epoch, mark.incarnation) => {
                    match (known.status, mark.status) {
                        (MemberStatus::Alive, MemberStatus::Failed) => self.doubt(env, now, from, *mark),
                        (MemberStatus::Failed, MemberStatus::Alive) if whole.is_some() => {
                            conflicts.push(known);
                        }
                        (MemberStatus::Left, MemberStatus::Alive | MemberStatus::Failed) => {
                            owed.push(mark.node);
                        }
                        (MemberStatus::Alive | MemberStatus::Failed, MemberStatus::Left) => {
                            wanted.push(mark.node);
                        }
                        (ours, theirs) if ours == theirs => self.settle(env.links, from, mark.node),
                        _ => {}
                    }
                }
                Some(known) if rank_of(&known) > rank_of(mark) => owed.push(mark.node),
                Some(_) => wanted.push(mark.node),
            }
        }
        if let Some(range) = whole {
            let mut theirs: Vec<NodeId> = theirs.iter().map(|mark| mark.node).collect();
            theirs.sort_unstable();
            let lacks = |node: &NodeId| theirs.binary_search(node).is_err();
            owed.extend(self.members.compared(level, range, now).map(Row::node).filter(lacks));
            owed.extend(self.own_mark(env.cx, level, range).map(|own| own.node).filter(lacks));
        }
        if whole.is_none() {
            // Several neighbors announce a fresh change at once: pull it only from the first.
            wanted.retain(|node| self.rumors.may_pull(*node, now));
        }
        if whole == Some((None, None))
            && self.snapshot_from(env.links, from).is_some_and(|snapshot| snapshot.on_listing(&wanted))
        {
            self.mark_synced(env.cx);
        }
        let differ = owed.len() + wanted.len() > 0;
        if differ {
            env.cx.stats.members_merged += 1;
        }
        self.queue_records(env, now, from, owed);
        for chunk in wanted.chunks(POSITIONS_MAX) {
            env.cx.send_control(from, ControlFrame::MemberPull(chunk.to_vec()));
        }
        (!differ && conflicts.is_empty(), conflicts)
    }

    pub(crate) fn on_member_pull(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, nodes: Vec<NodeId>) {
        let known: Vec<NodeId> = nodes
            .into_iter()
            .filter(|node| *node == env.cx.me.node || self.statement_of(*node).is_some())
            .collect();
        self.queue_records(env, now, from, known);
    }
}
