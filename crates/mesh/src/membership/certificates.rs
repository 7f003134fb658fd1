//! Meshes with certificates: nobody is heard before its certificate is known, nor after it ended.
//!
//! Certificates are part of member records, and whoever checks records judges them: the core only
//! orders it ([`Output::VerifyMember`]) and is told. It keeps what arrives of a member before its
//! record, which is a matter of a round trip, and forgets members that are expelled
//! (docs/protocol.md section 2.6).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{ControlFrame, Member, MemberCertificate, MemberStatus, NodeId};

use super::MembershipEvent;
use crate::context::Job;
use crate::input::LinkId;
use crate::links::Link;
use crate::node::Node;
use crate::output::{Event, MemberLoss, Output};
use crate::time::Time;

/// How long a neighbor may go without a verified record.
const UNPROVEN_MAX: Duration = Duration::from_secs(10);

/// Whether the messages of a publisher are accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Certification {
    Accepted,
    /// Its record has not arrived yet.
    Unknown,
    Expelled,
}

/// Expelled nodes that are remembered. Whoever is forgotten is judged by its record again.
const EXPELLED_MAX: usize = 4096;

/// What only meshes with certificates need.
#[derive(Debug, Default)]
pub(crate) struct Certified {
    /// This node's certificate; without one the mesh asks for none.
    own: Option<Arc<MemberCertificate>>,

    expelled: BTreeSet<NodeId>,
    // Invariant: the same nodes, the longest expelled first.
    expelled_in_turn: VecDeque<NodeId>,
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
    }
}

impl Node {
    /// Implements `Node::set_certificate`.
    pub(crate) fn set_certificate_inner(&mut self, now: Time, certificate: Arc<MemberCertificate>) {
        self.certified.own = Some(certificate);
        if self.record.is_some() {
            return self.change_own_record(now, Duration::ZERO);
        }
        // The record that is being signed does not have it.
        self.incarnation = self.incarnation.saturating_add(1);
        self.sign_own_record();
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

    /// A record is genuine, but its certificate is not accepted: not any more, not yet, or not
    /// here. Whoever passed it on may have an older revocation list, and is not to blame.
    /// Returns whether to expel its join.
    pub(crate) fn is_unwelcome_join(&self, member: &Member) -> bool {
        let facts = member.record.facts();
        // Somebody may replay an old record of a member that is known by a newer one. In a join of
        // its own a member is not what it was before.
        let known = self.members.get(facts.node).map(|known| known.record.facts().epoch);
        member.status == MemberStatus::Alive && known < Some(facts.epoch)
    }

    pub(crate) fn certification(&self, origin: NodeId) -> Certification {
        if self.certified.own.is_none() || origin == self.me.node {
            return Certification::Accepted;
        }
        if self.certified.has_expelled(origin) {
            return Certification::Expelled;
        }
        // A sampled table does not hold every record.
        let unknown = self.members.is_complete() && self.members.get(origin).is_none();
        if unknown { Certification::Unknown } else { Certification::Accepted }
    }

    /// Asks a neighbor for the record of a publisher whose messages it forwards.
    pub(crate) fn request_record(&mut self, now: Time, from: LinkId, origin: NodeId) {
        if self.links.get(from).is_some_and(Link::compares) && self.rumors.may_ask(origin, now) {
            self.control(from, ControlFrame::MemberPull(vec![origin]));
        }
    }

    /// A record is genuine, and its certificate is accepted.
    pub(crate) fn note_certified(&mut self, node: NodeId) {
        if self.certified.expelled.remove(&node) {
            self.certified.expelled_in_turn.retain(|expelled| *expelled != node);
        }
        if self.certified.own.is_some() {
            self.membership_events.push_back(MembershipEvent::Certified(node));
        }
    }

    /// Removes a member whose certificate is no longer accepted.
    pub(crate) fn expel_member(&mut self, node: NodeId) {
        self.certified.expel(node);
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
    }

    /// Links whose peer showed a certificate only in admission. Without a record it could never be revoked.
    pub(crate) fn unproven_links(&self, now: Time) -> Vec<LinkId> {
        if self.certified.own.is_none() {
            return Vec::new();
        }
        let complete = self.members.is_complete();
        let unproven = |link: &&Link| {
            // A sampled table holds neighbors, but not the peers of direct links.
            let should_be_known = link.is_up() && (complete || link.carries_floods());
            should_be_known && now.since(link.since) >= UNPROVEN_MAX && self.members.get(link.peer).is_none()
        };
        self.links.iter().filter(unproven).map(|link| link.id).collect()
    }
}
