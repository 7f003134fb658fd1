//! Handling of received statements (member records with their status). This module verifies them, applies
//! them to the member table, and reports the changes to the application.
//!
//! `gossip` spreads statements, `anti_entropy` compares whole tables, `suspicion` detects failures, and
//! `own_record` holds this node's own statement (docs/protocol.md sections 3.10 and 5).

use std::collections::BTreeSet;
use std::time::Duration;

use peerchannel_wire::{
    Epoch, Features, LinkPurpose, Member, MemberMark, MemberRecord, MemberStatus, NodeId,
};

use super::members::{Change, FACTS_INTERVAL, TOMBSTONE_LIFETIME, rank, share_epoch};
use super::{Env, Membership, MembershipEvent};
use crate::context::{Context, Leaving, Timer};
use crate::input::LinkId;
use crate::output::{Event, MemberLoss};
use crate::time::Time;

/// Interval between checks whether the member table has capacity to store a larger fraction of the members.
/// It applies only while the table stores a sample.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Base capacity of the token bucket that limits one neighbor's reports that members left or failed. The
/// actual capacity is this value plus the number of known members.
const DEPARTURES_BURST: usize = 64;

/// Time in which a neighbor's token bucket for departure reports refills completely. A full bucket is enough
/// to report the failure of all members.
const DEPARTURES_WINDOW: Duration = Duration::from_secs(60);

/// Number of departures of unknown members that comparisons may bring beyond a neighbor's rate limit, per
/// tombstone lifetime. It suffices to join a mesh with 16 departures per second.
///
/// A neighbor can invent members and start comparisons at will. The allowance is therefore shared by all
/// links, and is far smaller than the default number of tombstones.
const COMPARED_DEPARTURES_MAX: usize = 1024;

/// Maximum random delay before this node gossips a new member record of itself, after the sample of stored
/// members has grown to include it.
///
/// In a large mesh, member tables store only a sample of the members. Other nodes have no record of a member
/// that was outside that sample, so the member must announce itself.
const ANNOUNCE_WITHIN: Duration = Duration::from_secs(3);

impl Membership {
    pub(crate) fn on_members(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, members: Vec<Member>) {
        for member in members {
            self.on_member_statement(env, now, from, member.record, member.status);
        }
    }

    pub(crate) fn on_member_statement(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        record: MemberRecord,
        status: MemberStatus,
    ) {
        let node = record.facts().node;
        if node == env.cx.me.node {
            self.refute(env.cx, now, &record, status);
            return self
                .events
                .push_back(MembershipEvent::OwnRecordSeen { link: from, member: Member { status, record } });
        }
        let member = Member { status, record };
        if let Some(known) = self.members.get(node).filter(|known| share_epoch(&known.record, &member.record))
        {
            self.events.push_back(MembershipEvent::InstanceConflict { link: from, known: known.clone() });
        }
        let known = self.members.get(node);
        if status == MemberStatus::Alive && known.is_some_and(|known| rank(known) == rank(&member)) {
            // The common case: another neighbor has already sent this change.
            self.settle(env.links, from, node);
            return self.complete_snapshot(env.cx, now, node);
        }
        if self.members.is_unlisted(node)
            && status != MemberStatus::Alive
            && known.is_some_and(|known| known.record == member.record)
        {
            // Another neighbor has passed on the same messages.
            return;
        }
        let news = known.is_none_or(|known| rank(&member) > rank(known));
        let verified = known.is_some_and(|known| known.record == member.record);
        let is_unknown = known.is_none();
        let is_end = status != MemberStatus::Alive && news && !self.stays_unlisted(env, Some(from), &member);
        if is_end && !self.is_recalled(&member) && !self.may_report_departure(env, now, from, is_unknown) {
            return env.cx.overloaded("reports of members that are gone");
        }
        if verified || !self.members.is_news(&member, || env.links.reaches(node)) {
            return self.take_statement(env, now, from, member);
        }
        if env.cx.jobs.is_verifying_record(&member) {
            return;
        }
        if !env.cx.jobs.has_capacity_for_record(member.record.encoded_len()) {
            return env.cx.overloaded("verifications");
        }
        self.verify_member(env.cx, from, member);
    }

    pub(crate) fn on_member_verified(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        member: Member,
        valid: bool,
    ) {
        if valid {
            let node = member.record.facts().node;
            self.take_statement(env, now, from, member);
            return self.note_certified(node);
        }
        env.cx.stats.bad_signatures += 1;
        // A peer must verify a record before forwarding it.
        env.cx.report_violation(from, "a member record with a bad signature");
    }

    /// Returns whether the rate limit admits a neighbor's report that a member left or failed. Dropping a
    /// report is safe: other neighbors send it too, and anti-entropy repairs any remaining loss.
    ///
    /// A comparison of tables can bring all departures of the last minute, which exceed that limit after many
    /// short-lived nodes. Those of unknown members draw on a separate allowance first.
    fn may_report_departure(&mut self, env: &Env<'_>, now: Time, from: LinkId, is_unknown: bool) -> bool {
        let Some(link) = env.links.get(from) else { return false };
        let peer = self.peers.of_mut(link);
        let is_compared = is_unknown && now < peer.exchanges_until;
        (is_compared && self.compared_departures.take(now, COMPARED_DEPARTURES_MAX, TOMBSTONE_LIFETIME))
            || peer.ends.take(now, DEPARTURES_BURST + self.members.len(), DEPARTURES_WINDOW)
    }

    fn take_statement(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, member: Member) {
        let node = member.record.facts().node;
        if member.status != MemberStatus::Alive
            && member.record.facts().epoch
                >= self.members.get(node).map_or(member.record.facts().epoch, |m| m.record.facts().epoch)
            && let Some(link) = env.links.up_to(node)
            && link.id != from
        {
            // The member is linked to this node, so let it refute the report itself.
            let link = link.id;
            if env.links.get(link).is_none_or(|link| link.purpose == LinkPurpose::Direct) {
                // A direct link carries no statements, so flood a doubt instead.
                let mark = MemberMark { status: MemberStatus::Failed, ..MemberMark::of(&member) };
                return self.doubt(env, now, from, mark);
            }
            return env.cx.send_control(link, peerchannel_wire::ControlFrame::Members(vec![member]));
        }
        let is_recalled = self.is_recalled(&member);
        self.apply(env, now, Some(from), &member);
        if is_recalled {
            self.members.mark_recalled(node);
        }
        self.complete_snapshot(env.cx, now, node);
    }

    pub(super) fn apply(&mut self, env: &mut Env<'_>, now: Time, from: Option<LinkId>, member: &Member) {
        let record = member.record.clone();
        let facts = record.facts();
        let node = facts.node;
        let level = self.members.level();
        // For a known member, the table already has the flag.
        let linked = self.members.get(node).is_none() && env.links.reaches(node);
        let is_unlisted = self.members.is_news(member, || linked) && self.stays_unlisted(env, from, member);
        let change = self.members.apply(member.clone(), linked, now);
        if is_unlisted {
            self.members.mark_unlisted(node);
        }
        if is_unlisted && change == Change::Nothing {
            // This node has never served the client, and needs the record only for its messages.
            self.members.mark_recalled(node);
        }
        self.rumors.note_heard(node);
        self.check_member_epoch(env, now, from, member, &change);
        // Only members in the sample cause member events, even if they are neighbors.
        let inside = self.members.is_inside(node);
        let was_failed = self.just_failed.contains_key(&node);
        let should_emit = inside && self.should_report(env.cx, now, member, &change);
        if self.members.level() != level {
            self.level_changed(env);
            env.cx.timers.set_by(Timer::RefineSample, now + SAMPLE_INTERVAL);
        }
        match change {
            Change::Nothing => return from.into_iter().for_each(|from| self.settle(env.links, from, node)),
            Change::Outside => return,
            Change::Contradicted => return self.contradict(env, now, from, node),
            // The member is not new: only this node's sample grew.
            Change::Up if inside && !was_failed && self.members.is_added(node, now) => {}
            Change::Up | Change::Back if should_emit => {
                env.cx.emit(Event::MemberUp { node, name: facts.name.clone(), epoch: facts.epoch });
            }
            Change::Facts if should_emit => {
                env.cx.emit(Event::MemberChanged { node, name: facts.name.clone() });
            }
            Change::Down if inside => {
                let left = member.status == MemberStatus::Left;
                let loss = if left { MemberLoss::Left } else { MemberLoss::Failed };
                if should_emit {
                    env.cx.emit(Event::MemberDown { node, name: facts.name.clone(), loss });
                }
                if !left {
                    self.events.push_back(MembershipEvent::Failed { node, alive: self.members.alive() });
                }
            }
            // The member was already reported as failed.
            Change::Left => {}
            Change::Restated | Change::Up | Change::Back | Change::Facts | Change::Down => {}
        }
        if let Some(from) = from {
            self.settle(env.links, from, node);
        }
        if member.status == MemberStatus::Alive {
            self.clear_suspicion(env, node);
        }
        self.events.push_back(MembershipEvent::Changed(member.clone()));
        // A neighbor outside the sample is not gossiped.
        if !inside || is_unlisted {
            return;
        }
        // New epochs are rate limited too, since a member can raise its epoch as easily as its incarnation.
        let again = matches!(change, Change::Facts | Change::Restated | Change::Back);
        if again && !self.members.may_forward_change(node, now) {
            self.withheld.insert(node);
            return env.cx.timers.set_by(Timer::DelayedGossip, now + FACTS_INTERVAL);
        }
        self.spread(env, now, node, from);
    }

    /// Corrects a neighbor that lists a member as alive although this node lists it as left or failed.
    ///
    /// If the member left, sends the neighbor the member's record and status. If the member failed, this node
    /// may be the one that is wrong. It therefore sends a doubt instead, which asks the member to prove that
    /// it is alive.
    fn contradict(&mut self, env: &mut Env<'_>, now: Time, from: Option<LinkId>, node: NodeId) {
        let Some(known) = self.members.get(node) else { return };
        let mark = MemberMark::of(known);
        let Some(link) = from.and_then(|from| env.links.get(from)) else { return };
        let (id, compares) = (link.id, link.features.contains(Features::MEMBERSHIP));
        if compares && mark.status == MemberStatus::Failed {
            self.queue_doubt(env, now, id, mark);
        } else {
            self.queue_records(env, now, id, [node]);
        }
    }

    /// Forwards the current records of members whose changes were delayed by the rate limit.
    pub(crate) fn spread_delayed_changes(&mut self, env: &mut Env<'_>, now: Time) {
        for node in std::mem::take(&mut self.withheld) {
            if self.members.may_forward_change(node, now) {
                self.spread(env, now, node, None);
            } else {
                self.withheld.insert(node);
                env.cx.timers.set_by(Timer::DelayedGossip, now + FACTS_INTERVAL);
            }
        }
    }

    /// Lowers the member table's sampling level if the mesh has shrunk enough, so that the table stores a
    /// larger fraction of the members. Members that enter the sample this way then gossip their records.
    pub(crate) fn refine_sample(&mut self, env: &mut Env<'_>, now: Time) {
        if self.members.is_complete() {
            return;
        }
        let outside = !self.members.is_inside(env.cx.me.node);
        let bound = self.members.bound;
        // Jump close to the neighbors' level, then descend one level at a time.
        if let Some(claimed) = self.claimed_level(env.links, false)
            && self.members.has_room()
            && claimed + 1 < self.members.level()
        {
            self.members.set_level(claimed + 1);
        }
        if self.members.lower_level() {
            for id in env.links.flooding_ids() {
                if let Some(link) = env.links.get(id) {
                    self.peers.of_mut(link).compare_at = now;
                }
            }
            if outside && self.members.is_inside(env.cx.me.node) {
                let within = env.cx.rng.within(ANNOUNCE_WITHIN);
                self.change_own_record(env.cx, now, within);
            }
        }
        if self.members.bound > bound {
            self.members.note_widened(bound, now);
        }
        let pause = env.cx.rng.jitter(SAMPLE_INTERVAL);
        env.cx.timers.set(Timer::RefineSample, now + pause);
    }

    /// Declares the failure of every member that has been suspended, or a client, for too long.
    pub(crate) fn expire_suspended(&mut self, env: &mut Env<'_>, now: Time) {
        if env.cx.is_suspended() || env.cx.leaving != Leaving::No {
            return; // no neighbor would receive the report
        }
        for member in self.members.overdue(now) {
            env.cx.stats.members_failed += 1;
            self.apply(env, now, None, &Member { status: MemberStatus::Failed, ..member });
        }
    }

    /// Marks a member as left in `epoch`. Returns `false` if `epoch` is not the member's latest known epoch.
    pub(crate) fn on_member_left(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        node: NodeId,
        epoch: Epoch,
    ) -> bool {
        env.cx.jobs.note_left(node, epoch);
        let Some(member) = self.members.get(node).filter(|m| m.record.facts().epoch == epoch).cloned() else {
            return false;
        };
        self.apply(env, now, None, &Member { status: MemberStatus::Left, ..member });
        self.members.set_linked(node, false);
        true
    }

    /// Removes expired tombstones. It keeps the records of those members that `has_published`.
    pub(crate) fn forget_tombstones(&mut self, now: Time, has_published: impl Fn(NodeId) -> bool) {
        for member in self.members.forget_old(now) {
            if has_published(member.record.facts().node) {
                self.keep_former(member);
            }
        }
    }

    /// Returns whether the mesh is small enough to be fully connected.
    pub(crate) fn is_small(&self, cx: &Context) -> bool {
        self.members.alive() < cx.config.full_mesh()
    }

    /// Returns whether the mesh is large enough to distinguish far (random) links from near (low-latency)
    /// links.
    pub(crate) fn is_large(&self, cx: &Context) -> bool {
        !self.is_small(cx) && self.members.alive() + 1 >= LARGE
    }

    /// Compares the epoch of a gossiped member record with that member's epoch in the member table. If the
    /// record lists the member as alive in an older epoch, sends the newer record back. If the epochs are
    /// equal, emits `EpochSeen`.
    fn check_member_epoch(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: Option<LinkId>,
        member: &Member,
        change: &Change,
    ) {
        let (node, epoch) = (member.record.facts().node, member.record.facts().epoch);
        let (Some(from), Some(known)) = (from, self.members.get(node)) else { return };
        let known = known.record.facts().epoch;
        if known > epoch && member.status == MemberStatus::Alive {
            self.queue_records(env, now, from, [node]);
        } else if known == epoch {
            let joined = matches!(change, Change::Up | Change::Back);
            self.events.push_back(MembershipEvent::EpochSeen { link: from, node, epoch, joined });
        }
    }

    /// Implements `Node::size_estimate`.
    pub(crate) fn size_estimate(&self, cx: &Context) -> usize {
        self.members.estimate(cx.me.node).saturating_sub(cx.is_suspended().into())
    }
}

/// The members whose record changes this node has not forwarded yet because of the rate limit.
pub(crate) type Withheld = BTreeSet<NodeId>;

/// Minimum mesh size at which far (random) links are distinguished from near (low-latency) links. In smaller
/// meshes, every pair of members can be neighbors.
const LARGE: usize = 10;
