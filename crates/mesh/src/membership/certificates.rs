//! Meshes with certificates: nobody is heard before its certificate is known, nor after it ended.
//!
//! Certificates are part of member records, and whoever checks records judges them: the core only
//! orders it ([`Output::VerifyMember`]) and is told. It keeps what arrives of a member before its
//! record, which is a matter of a round trip, and forgets members that are expelled
//! (docs/protocol.md section 2.6).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{
    ControlFrame, DisconnectReason, Epoch, Flood, Member, MemberCertificate, MemberRecord, MemberStatus,
    NodeId,
};

use crate::context::Job;
use crate::input::LinkId;
use crate::links::Link;
use crate::node::Node;
use crate::output::{Event, MemberLoss, Output};
use crate::time::Time;

/// Bytes of messages that may wait for the certificates of their origins. A guess: a hundred
/// members that join at once and speak at once.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// How long they wait. What came too early is found again by comparing streams.
const WAITING_MAX: Duration = Duration::from_secs(10);

/// Expelled nodes that are remembered. Whoever is forgotten is judged by its record again.
const EXPELLED_MAX: usize = 4096;

/// What only meshes with certificates need.
#[derive(Debug, Default)]
pub(crate) struct Certified {
    /// This node's certificate; without one the mesh asks for none.
    own: Option<Arc<MemberCertificate>>,
    // Invariant: the oldest first.
    waiting: VecDeque<Waiting>,
    // Invariant: the sizes of all of them.
    waiting_bytes: usize,
    expelled: BTreeSet<NodeId>,
    // Invariant: the same nodes, the longest expelled first.
    expelled_in_turn: VecDeque<NodeId>,
}

#[derive(Debug)]
struct Waiting {
    since: Time,
    from: LinkId,
    flood: Flood,
}

impl Waiting {
    /// What it takes, so that many small ones do not take more than a few large ones.
    fn size(&self) -> usize {
        size_of::<Self>() + self.flood.batch.encoded().len()
    }
}

impl Certified {
    pub(crate) const fn own(&self) -> Option<&Arc<MemberCertificate>> {
        self.own.as_ref()
    }

    pub(crate) fn has_expelled(&self, node: NodeId) -> bool {
        self.expelled.contains(&node)
    }

    fn expel(&mut self, node: NodeId) {
        if self.expelled.insert(node) {
            self.expelled_in_turn.push_back(node);
        }
        if self.expelled.len() > EXPELLED_MAX
            && let Some(longest) = self.expelled_in_turn.pop_front()
        {
            self.expelled.remove(&longest);
        }
        self.waiting.retain(|waiting| waiting.flood.stream.origin != node);
        self.count_waiting();
    }

    fn wait(&mut self, waiting: Waiting) -> bool {
        self.forget_late(waiting.since);
        self.waiting_bytes += waiting.size();
        self.waiting.push_back(waiting);
        let fits = self.waiting_bytes <= WAITING_BYTES_MAX;
        while self.waiting_bytes > WAITING_BYTES_MAX && self.forget_oldest() {}
        fits
    }

    fn forget_oldest(&mut self) -> bool {
        let oldest = self.waiting.pop_front();
        self.waiting_bytes -= oldest.as_ref().map_or(0, Waiting::size);
        oldest.is_some()
    }

    fn take_waiting(&mut self, node: NodeId) -> Vec<Waiting> {
        let all = std::mem::take(&mut self.waiting).into_iter();
        let (ready, rest): (Vec<_>, Vec<_>) = all.partition(|waiting| waiting.flood.stream.origin == node);
        self.waiting = rest.into();
        self.count_waiting();
        ready
    }

    fn forget_late(&mut self, now: Time) {
        while self.waiting.front().is_some_and(|oldest| now.since(oldest.since) >= WAITING_MAX) {
            self.forget_oldest();
        }
    }

    fn count_waiting(&mut self) {
        self.waiting_bytes = self.waiting.iter().map(Waiting::size).sum();
    }
}

impl Node {
    /// Makes this a mesh with certificates: from here on this node's record has this one, and
    /// records of others are judged by [`Output::VerifyMember`]. Call it right after
    /// [`new`](Self::new), and again with a renewed certificate.
    pub fn set_certificate(&mut self, now: Time, certificate: Arc<MemberCertificate>) {
        self.certified.own = Some(certificate);
        if self.record.is_some() {
            return self.change_own_record(now, Duration::ZERO);
        }
        // The record that is being signed does not have it.
        self.incarnation = self.incarnation.saturating_add(1);
        self.sign_own_record();
    }

    /// The records of other members, for those who judge them again. Also of those that are said to
    /// be gone: messages of them may still come, and a neighbor could say it of itself.
    pub fn records(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.iter().map(|member| &member.record)
    }

    /// The record of one other member, gone or not.
    #[must_use]
    pub fn record_of(&self, node: NodeId) -> Option<&MemberRecord> {
        self.members.get(node).map(|member| &member.record)
    }

    /// Whether a node takes part, or has a link whatever is said of it.
    #[must_use]
    pub fn is_there(&self, node: NodeId) -> bool {
        self.members.is_alive(node) || self.links.up_to(node).is_some()
    }

    /// Orders that a record is verified.
    pub(crate) fn verify_member(&mut self, from: LinkId, member: Member) {
        let record = member.record.clone();
        let job = self.jobs.add(Job::VerifyMember { from, member });
        self.order(if self.certified.own.is_some() {
            Output::VerifyMember { job, record }
        } else {
            let (transcript, signature) = (record.transcript(&self.me.mesh), *record.signature());
            Output::Verify { job, signer: record.facts().node, transcript, signature }
        });
    }

    /// Whether nothing of an origin is taken, or not yet. Its record is asked for.
    pub(crate) fn is_unheard(&mut self, now: Time, from: LinkId, origin: NodeId) -> bool {
        if self.certified.own.is_none() || origin == self.me.node {
            return false;
        }
        if self.certified.has_expelled(origin) {
            return true;
        }
        // Of a sample not everybody's record is kept.
        let unknown = self.members.is_complete() && self.members.get(origin).is_none();
        if unknown && self.links.get(from).is_some_and(Link::compares) && self.rumors.may_ask(origin, now) {
            self.control(from, ControlFrame::MemberPull(vec![origin]));
        }
        unknown
    }

    /// Keeps a batch whose origin has shown no certificate yet.
    pub(crate) fn keep_unheard(&mut self, now: Time, from: LinkId, flood: Flood) {
        if self.certified.has_expelled(flood.stream.origin) {
            return;
        }
        if !self.certified.wait(Waiting { since: now, from, flood }) {
            self.overloaded("messages of members without a certificate");
        }
    }

    /// A record is genuine, and its certificate is accepted.
    pub(crate) fn hear(&mut self, now: Time, node: NodeId) {
        if self.certified.expelled.remove(&node) {
            self.certified.expelled_in_turn.retain(|expelled| *expelled != node);
        }
        if !self.certified.waiting.is_empty() && self.members.get(node).is_some() {
            for Waiting { from, flood, .. } in self.certified.take_waiting(node) {
                // What a link brought that is gone is found again by comparing streams.
                if self.links.get(from).is_some() {
                    self.on_flood(now, from, flood);
                }
            }
        }
    }

    /// A record is genuine, but its certificate is not accepted: not any more, not yet, or not
    /// here. Whoever passed it on may have an older revocation list, and is not to blame.
    pub(crate) fn on_unwelcome(&mut self, now: Time, member: &Member) {
        let facts = member.record.facts();
        // Somebody may replay an old record of a member that is known by a newer one. In a join of
        // its own a member is not what it was before.
        let known = self.members.get(facts.node).map(|known| known.record.facts().epoch);
        if member.status == MemberStatus::Alive && known < Some(facts.epoch) {
            self.expel(now, facts.node, Some(facts.epoch));
        }
    }

    /// Ends what there is with a node whose certificate is not accepted any more; `epoch` limits
    /// it to links of one join.
    pub(crate) fn expel(&mut self, now: Time, node: NodeId, epoch: Option<Epoch>) {
        self.certified.expel(node);
        self.end_links(now, node, epoch, DisconnectReason::Expelled);
        let inside = self.members.is_inside(node);
        let told_as_gone = self.just_failed.remove(&node).is_some();
        if let Some(member) = self.members.expel(node)
            && member.status == MemberStatus::Alive
            && inside
            && !told_as_gone
        {
            let name = member.record.facts().name.clone();
            self.tell(Event::MemberDown { node, name, loss: MemberLoss::Expelled });
        }
        self.acquit(node);
        self.forget_candidate(node);
        self.reservoir.forget(node);
        self.fail_waiting_directs(node);
        self.member_places_changed(now);
    }

    /// Forgets messages of members that never showed a certificate, and ends the links of
    /// neighbors that did so in admission alone: without a record nobody could judge them again.
    pub(crate) fn forget_unheard(&mut self, now: Time) {
        self.certified.forget_late(now);
        if self.certified.own.is_none() {
            return;
        }
        let complete = self.members.is_complete();
        let unproven = |link: &&Link| {
            // Of a sample only neighbors are kept.
            let should_be_known = link.is_up() && (complete || link.carries_floods());
            should_be_known && now.since(link.since) >= WAITING_MAX && self.members.get(link.peer).is_none()
        };
        let links: Vec<LinkId> = self.links.iter().filter(unproven).map(|link| link.id).collect();
        for id in links {
            self.drop_link(now, id, DisconnectReason::NotUsefulNeighbor);
        }
    }
}
