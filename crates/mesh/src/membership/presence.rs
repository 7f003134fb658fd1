//! Presence: what a node says of itself, and what it makes of what others say of members.
//!
//! Statements travel by `gossip`, whole tables are compared by
//! `roster`, and who stopped answering is judged by
//! `suspicion` (docs/protocol.md sections 3.10 and 5).

use std::collections::BTreeSet;
use std::time::Duration;

use peerchannel_wire::{
    Epoch, Features, LinkPurpose, Member, MemberMark, MemberRecord, MemberStatus, NodeId,
};

use super::MembershipEvent;
use super::members::{Change, FACTS_INTERVAL, rank, share_epoch};
use crate::context::{Leaving, Timer};
use crate::input::LinkId;
use crate::node::Node;
use crate::output::{Event, MemberLoss};
use crate::time::Time;

/// How often a node whose sample has room looks whether a finer one fits.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Reports that members are gone that a neighbor may bring at once, beside one of every member.
const ENDS_BURST: usize = 64;

/// In this time all of them come back: a mesh whose members all fail is told of in one burst.
const ENDS_WINDOW: Duration = Duration::from_secs(60);

/// Over how long those that belong to a finer sample again say so.
const ANNOUNCE_WITHIN: Duration = Duration::from_secs(3);

impl Node {
    // ---- what others say ---------------------------------------------------

    pub(crate) fn on_members(&mut self, now: Time, from: LinkId, members: Vec<Member>) {
        for member in members {
            self.on_member_statement(now, from, member.record, member.status);
        }
    }

    pub(crate) fn on_member_statement(
        &mut self,
        now: Time,
        from: LinkId,
        record: MemberRecord,
        status: MemberStatus,
    ) {
        let node = record.facts().node;
        if node == self.me.node {
            self.refute(now, &record, status);
            return self
                .membership_events
                .push_back(MembershipEvent::OwnRecordSeen { link: from, member: Member { status, record } });
        }
        let member = Member { status, record };
        if let Some(known) = self.members.get(node).filter(|known| share_epoch(&known.record, &member.record))
        {
            self.membership_events
                .push_back(MembershipEvent::InstanceConflict { link: from, known: known.clone() });
        }
        let known = self.members.get(node);
        if status == MemberStatus::Alive && known.is_some_and(|known| rank(known) == rank(&member)) {
            // What most neighbors say of a change: the same as the first.
            self.settle(from, node);
            return self.complete_snapshot(node);
        }
        let news = known.is_none_or(|known| rank(&member) > rank(known));
        let verified = known.is_some_and(|known| known.record == member.record);
        if status != MemberStatus::Alive && news && !self.may_report_end(now, from) {
            return self.overloaded("reports of members that are gone");
        }
        if verified || !self.members.is_news(&member, || self.links.reaches(node)) {
            return self.take_statement(now, from, member);
        }
        if self.jobs.verifies_record(&member) {
            return;
        }
        if !self.jobs.has_room_of_records(member.record.encoded_len()) {
            return self.overloaded("verifications");
        }
        self.verify_member(from, member);
    }

    pub(crate) fn on_member_verified(&mut self, now: Time, from: LinkId, member: Member, valid: bool) {
        if valid {
            let node = member.record.facts().node;
            self.take_statement(now, from, member);
            return self.note_certified(node);
        }
        self.stats.bad_signatures += 1;
        // Whoever passes on a record has checked it, or should have.
        self.report_violation(from, "a member record with a bad signature");
    }

    /// Whether a neighbor may tell of one more member that is gone: others tell it too, and what
    /// is missed shows when tables are compared.
    fn may_report_end(&mut self, now: Time, from: LinkId) -> bool {
        let burst = ENDS_BURST + self.members.len();
        self.links
            .get(from)
            .is_some_and(|link| self.member_peers.of_mut(link).ends.take(now, burst, ENDS_WINDOW))
    }

    fn take_statement(&mut self, now: Time, from: LinkId, member: Member) {
        let node = member.record.facts().node;
        if member.status != MemberStatus::Alive
            && member.record.facts().epoch
                >= self.members.get(node).map_or(member.record.facts().epoch, |m| m.record.facts().epoch)
            && let Some(link) = self.links.up_to(node)
            && link.id != from
        {
            // We talk to it right now: let it answer the report itself.
            let link = link.id;
            if self.links.get(link).is_none_or(|link| link.purpose == LinkPurpose::Direct) {
                // A link for direct messages carries no statements: it is asked across the mesh.
                let mark = MemberMark { status: MemberStatus::Failed, ..MemberMark::of(&member) };
                return self.doubt(now, from, mark);
            }
            return self.control(link, peerchannel_wire::ControlFrame::Members(vec![member]));
        }
        self.apply(now, Some(from), &member);
        self.complete_snapshot(node);
    }

    /// The record of a member came, which may be the last that a newcomer waits for.
    fn complete_snapshot(&mut self, node: NodeId) {
        if self.rumors.completes_snapshot(node) {
            self.members_known();
        }
    }

    pub(crate) fn apply(&mut self, now: Time, from: Option<LinkId>, member: &Member) {
        let record = member.record.clone();
        let facts = record.facts();
        let node = facts.node;
        let level = self.members.level();
        // Of one that is known the table knows it.
        let linked = self.members.get(node).is_none() && self.links.reaches(node);
        let change = self.members.apply(member.clone(), linked, now);
        self.rumors.note_heard(node);
        self.check_member_epoch(now, from, member, &change);
        // Of a sample the application hears; a neighbor outside it is a neighbor, no more.
        let inside = self.members.is_inside(node);
        let was_failed = self.just_failed.contains_key(&node);
        let told = inside && self.is_to_tell(now, member, &change);
        if self.members.level() != level {
            self.level_changed();
            self.timers.set_by(Timer::Sample, now + SAMPLE_INTERVAL);
        }
        match change {
            Change::Nothing => return from.into_iter().for_each(|from| self.settle(from, node)),
            Change::Outside => return,
            Change::Contradicted => return self.contradict(now, from, node),
            // It was there all along: only this node's sight grew.
            Change::Up if inside && !was_failed && self.members.is_added(node, now) => {}
            Change::Up | Change::Back if told => {
                self.tell(Event::MemberUp { node, name: facts.name.clone(), epoch: facts.epoch });
            }
            Change::Facts if told => self.tell(Event::MemberChanged { node, name: facts.name.clone() }),
            Change::Down if inside => {
                let left = member.status == MemberStatus::Left;
                let loss = if left { MemberLoss::Left } else { MemberLoss::Failed };
                if told {
                    self.tell(Event::MemberDown { node, name: facts.name.clone(), loss });
                }
                if !left {
                    self.membership_events
                        .push_back(MembershipEvent::Failed { node, alive: self.members.alive() });
                }
            }
            // Told as failed already, and gone in any case.
            Change::Left => {}
            Change::Restated | Change::Up | Change::Back | Change::Facts | Change::Down => {}
        }
        if let Some(from) = from {
            self.settle(from, node);
        }
        if member.status == MemberStatus::Alive {
            self.acquit(node);
        }
        self.membership_events.push_back(MembershipEvent::Changed(member.clone()));
        // A neighbor outside the sample is nobody else's business.
        if !inside {
            return;
        }
        // Whoever may raise its incarnation may also raise its epoch.
        let again = matches!(change, Change::Facts | Change::Restated | Change::Back);
        if again && !self.members.may_pass_facts(node, now) {
            self.withheld.insert(node);
            return self.timers.set_by(Timer::Withheld, now + FACTS_INTERVAL);
        }
        self.spread(now, node, from);
    }

    /// The sender of a statement has not heard that the member is gone. Perhaps we are wrong.
    fn contradict(&mut self, now: Time, from: Option<LinkId>, node: NodeId) {
        let Some(known) = self.members.get(node) else { return };
        let mark = MemberMark::of(known);
        let Some(link) = from.and_then(|from| self.links.get(from)) else { return };
        let (id, compares) = (link.id, link.features.contains(Features::MEMBERSHIP));
        if compares && mark.status == MemberStatus::Failed {
            self.owe_doubt(now, id, mark);
        } else {
            self.owe_records(now, id, [node]);
        }
    }

    /// Passes on the changes of members that changed too often, as they now stand.
    pub(crate) fn spread_withheld(&mut self, now: Time) {
        for node in std::mem::take(&mut self.withheld) {
            if self.members.may_pass_facts(node, now) {
                self.spread(now, node, None);
            } else {
                self.withheld.insert(node);
                self.timers.set_by(Timer::Withheld, now + FACTS_INTERVAL);
            }
        }
    }

    /// Keeps a finer sample where the mesh shrank. Those it adds tell of themselves.
    pub(crate) fn refine_sample(&mut self, now: Time) {
        if self.members.is_complete() {
            return;
        }
        let outside = !self.members.is_inside(self.me.node);
        let bound = self.members.bound;
        // Down at once to what neighbors keep, a level at a time below that.
        if let Some(claimed) = self.claimed_level(false)
            && self.members.has_room()
            && claimed + 1 < self.members.level()
        {
            self.members.set_level(claimed + 1);
        }
        if self.members.lower_level() {
            for id in self.links.flooding_ids() {
                if let Some(link) = self.links.get(id) {
                    self.member_peers.of_mut(link).compare_at = now;
                }
            }
            if outside && self.members.is_inside(self.me.node) {
                let within = self.chance.within(ANNOUNCE_WITHIN);
                self.change_own_record(now, within);
            }
        }
        if self.members.bound > bound {
            self.members.note_widened(bound, now);
        }
        let pause = self.chance.jitter(SAMPLE_INTERVAL);
        self.timers.set(Timer::Sample, now + pause);
    }

    /// Whoever suspended and did not come back is called failed by those that know it longest.
    pub(crate) fn give_up_suspended(&mut self, now: Time) {
        if self.is_suspended_inner() || self.leaving != Leaving::No {
            return; // nobody hears it
        }
        for member in self.members.overdue(now) {
            self.stats.members_failed += 1;
            self.apply(now, None, &Member { status: MemberStatus::Failed, ..member });
        }
    }

    /// A member said goodbye to the join of this epoch. Returns `false` if that is not its latest known join.
    pub(crate) fn on_member_left(&mut self, now: Time, node: NodeId, epoch: Epoch) -> bool {
        self.jobs.note_left(node, epoch);
        let Some(member) = self.members.get(node).filter(|m| m.record.facts().epoch == epoch).cloned() else {
            return false;
        };
        self.apply(now, None, &Member { status: MemberStatus::Left, ..member });
        self.members.set_linked(node, false);
        true
    }

    /// Forgets members that have been gone for long.
    pub(crate) fn forget_tombstones(&mut self, now: Time) {
        self.members.forget_old(now);
    }

    /// Whether the mesh is so small that everyone links to everyone.
    pub(crate) fn is_small(&self) -> bool {
        self.members.alive() < self.config.full_mesh()
    }

    /// Whether far and near links are told apart.
    pub(crate) fn is_large(&self) -> bool {
        !self.is_small() && self.members.alive() + 1 >= LARGE
    }

    /// Checks a gossiped record against what its sender may not know.
    pub(crate) fn check_member_epoch(
        &mut self,
        now: Time,
        from: Option<LinkId>,
        member: &Member,
        change: &Change,
    ) {
        let (node, epoch) = (member.record.facts().node, member.record.facts().epoch);
        let (Some(from), Some(known)) = (from, self.members.get(node)) else { return };
        let known = known.record.facts().epoch;
        if known > epoch && member.status == MemberStatus::Alive {
            self.owe_records(now, from, [node]);
        } else if known == epoch {
            let joined = matches!(change, Change::Up | Change::Back);
            self.membership_events.push_back(MembershipEvent::EpochSeen { link: from, node, epoch, joined });
        }
    }

    /// Implements `Node::size_estimate`.
    pub(crate) fn size_estimate_inner(&self) -> usize {
        self.members.estimate(self.me.node).saturating_sub(self.is_suspended_inner().into())
    }
}

/// Members whose changes wait for their turn.
pub(crate) type Withheld = BTreeSet<NodeId>;

/// Members from which on far and near links are told apart: below, every member can be every
/// other's neighbor.
const LARGE: usize = 10;
