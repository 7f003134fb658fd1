//! Tracking of members' certificates. This node accepts a publisher's messages only while it knows the
//! publisher's certificate to be valid.
//!
//! Certificates are part of member records, which the driver validates on request ([`Output::VerifyMember`]).
//! This module requests missing records, tracks expelled members, and finds peers that never sent a record.
//! `broadcast::uncertified` buffers batches that arrive before their publisher's record (docs/protocol.md
//! section 2.6).
//!
//! The expiry is tracked for twice as many nodes as the member table holds, plus 1024. Beyond that, all
//! members are verified again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{ControlFrame, Member, MemberCertificate, MemberStatus, NodeId, StreamId};

use super::{Env, Membership, MembershipEvent};
use crate::context::{Context, Job};
use crate::input::LinkId;
use crate::links::{Link, Links};
use crate::output::{Event, MemberLoss, Output};
use crate::time::Time;

/// Maximum time that a neighbor may stay linked without a verified record.
const UNPROVEN_MAX: Duration = Duration::from_secs(10);

/// When this node learned of an expulsion, and whether it believed the expelled node to be running then.
#[derive(Debug, Clone, Copy)]
struct Expulsion {
    at: Time,
    was_running: bool,
}

/// The state of a publisher's certificate, which decides whether this node accepts its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Certification {
    Accepted,
    /// The publisher's record has not arrived yet.
    Unknown,
    Expelled,
    /// The publisher lacks the right to publish in the channel.
    Forbidden,
}

/// Maximum number of expelled nodes that this node remembers. If a node has been dropped from that list, its
/// next member record goes through certificate verification again.
const EXPELLED_MAX: usize = 4096;

/// Time in which a running member returns if its expulsion was a change of its rights.
const RETURN_TIME: Duration = Duration::from_secs(15);

/// State that only meshes with certificates use.
#[derive(Debug, Default)]
pub(crate) struct Certificates {
    /// This node's certificate. `None` if the mesh does not use certificates.
    own: Option<Arc<MemberCertificate>>,
    /// Whether a publisher's record is needed even where the member table is not expected to have it.
    requires_records: bool,

    expelled: BTreeMap<NodeId, Expulsion>,
    // Invariant: the nodes of `expelled`, in the order of expulsion.
    expulsion_order: VecDeque<NodeId>,
}

impl Certificates {
    pub(crate) const fn own(&self) -> Option<&Arc<MemberCertificate>> {
        self.own.as_ref()
    }

    pub(crate) fn has_expelled(&self, node: NodeId) -> bool {
        self.expelled.contains_key(&node)
    }

    pub(crate) fn expelled(&self) -> impl Iterator<Item = NodeId> {
        self.expelled.keys().copied()
    }

    pub(crate) fn has_expelled_any(&self) -> bool {
        !self.expelled.is_empty()
    }

    /// Returns whether a node has just been expelled, and may be about to return with other rights.
    pub(crate) fn may_return(&self, now: Time, node: NodeId) -> bool {
        self.expelled.get(&node).is_some_and(|it| it.was_running && now.since(it.at) < RETURN_TIME)
    }

    /// Returns whether any node [may return](Self::may_return).
    pub(crate) fn awaits_return(&self, now: Time) -> bool {
        self.expelled().any(|node| self.may_return(now, node))
    }

    pub(crate) fn has_expelled_after(&self, node: NodeId, time: Time) -> bool {
        self.expelled.get(&node).is_some_and(|expulsion| expulsion.at > time)
    }

    /// Returns the node that this one has displaced from the full list.
    fn expel(&mut self, node: NodeId, expulsion: Expulsion) -> Option<NodeId> {
        if !self.has_expelled(node) {
            self.expelled.insert(node, expulsion);
            self.expulsion_order.push_back(node);
        }
        if self.expelled.len() <= EXPELLED_MAX {
            return None;
        }
        let longest = self.expulsion_order.pop_front()?;
        self.expelled.remove(&longest);
        Some(longest)
    }
}

impl Membership {
    /// Implements `Node::set_certificate`.
    pub(crate) fn set_certificate(
        &mut self,
        cx: &mut Context,
        now: Time,
        certificate: Arc<MemberCertificate>,
    ) {
        self.certificates.own = Some(certificate);
        self.amend_own_record(cx, now);
    }

    /// Implements `Node::require_publisher_records`.
    pub(crate) const fn require_publisher_records(&mut self) {
        self.certificates.requires_records = true;
    }

    /// Asks the driver to verify a member record.
    pub(super) fn verify_member(&mut self, cx: &mut Context, from: LinkId, member: Member) {
        let record = member.record.clone();
        let job = cx.jobs.add(Job::VerifyMember { from, member });
        cx.push_output(if self.certificates.own.is_some() {
            Output::VerifyMember { job, record }
        } else {
            let (transcript, signature) = (record.transcript(&cx.me.mesh), *record.signature());
            Output::Verify { job, signer: record.facts().node, transcript, signature }
        });
    }

    /// Returns whether to expel a member whose record has a valid signature but a rejected certificate. The
    /// peer that forwarded the record is not at fault, since it may have an older revocation list.
    pub(crate) fn should_expel_join(&self, member: &Member) -> bool {
        let facts = member.record.facts();
        // An old record of a known member may be a replay. Only a record from a newer epoch counts.
        let known = self.members.get(facts.node).map(|known| known.record.facts().epoch);
        member.status == MemberStatus::Alive && known < Some(facts.epoch)
    }

    pub(crate) fn certification(&self, cx: &Context, stream: &StreamId) -> Certification {
        let origin = stream.origin;
        if self.certificates.own.is_none() || origin == cx.me.node {
            return Certification::Accepted;
        }
        if self.certificates.has_expelled(origin) {
            return Certification::Expelled;
        }
        match self.members.get(origin) {
            Some(member) if member.record.rights().may_publish(&stream.channel) => Certification::Accepted,
            Some(_) => Certification::Forbidden,
            // A sampled table does not hold every record.
            None if self.members.is_complete() || self.certificates.requires_records => {
                Certification::Unknown
            }
            None => Certification::Accepted,
        }
    }

    /// Returns whether this node accepts a stream's past messages, whose publisher may have left long ago.
    pub(crate) fn accepts_history(&self, cx: &Context, stream: &StreamId) -> bool {
        match self.certification(cx, stream) {
            Certification::Accepted => true,
            Certification::Unknown => !self.certificates.requires_records,
            Certification::Expelled | Certification::Forbidden => false,
        }
    }

    /// Requests the member record of `origin` from a neighbor that forwards the messages of `origin`.
    pub(crate) fn request_record(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, origin: NodeId) {
        if env.links.get(from).is_some_and(Link::compares) && self.rumors.may_pull(origin, now) {
            env.cx.send_control(from, ControlFrame::MemberPull(vec![origin]));
        }
    }

    /// Returns whether a statement is about a departed publisher whose record this node has requested.
    pub(super) fn is_recalled(&self, member: &Member) -> bool {
        let node = member.record.facts().node;
        self.certificates.own.is_some()
            && member.status != MemberStatus::Alive
            && self.rumors.is_pulled(node)
            && self.members.get(node).is_none()
    }

    /// Keeps the record of a departed publisher for the neighbors that have missed its messages.
    pub(crate) fn keep_former(&mut self, member: Member) {
        if self.certificates.own.is_some()
            && let Some(evicted) = self.former.insert(member)
        {
            self.events.push_back(MembershipEvent::RecordForgotten(evicted));
        }
    }

    /// Records that a member's signature and certificate were accepted.
    pub(super) fn note_certified(&mut self, node: NodeId) {
        if self.certificates.expelled.remove(&node).is_some() {
            self.certificates.expulsion_order.retain(|expelled| *expelled != node);
        }
        if self.certificates.own.is_some() {
            self.events.push_back(MembershipEvent::Certified(node));
        }
    }

    /// Removes a member whose certificate is no longer accepted.
    pub(crate) fn expel(&mut self, env: &mut Env<'_>, now: Time, node: NodeId) {
        let displaced =
            self.certificates.expel(node, Expulsion { at: now, was_running: self.members.is_alive(node) });
        self.events.extend(displaced.map(MembershipEvent::RecordForgotten));
        self.former.remove(node);
        let inside = self.members.is_inside(node);
        let already_reported = self.just_failed.remove(&node).is_some();
        if let Some(member) = self.members.expel(node)
            && member.status == MemberStatus::Alive
            && inside
            && !already_reported
        {
            let name = member.record.facts().name.clone();
            env.cx.emit(Event::MemberDown { node, name, loss: MemberLoss::Expelled });
        }
        self.clear_suspicion(env, node);
    }

    /// Returns the links whose peer presented a certificate at admission but has not sent its member record.
    ///
    /// Revocation checks cover only the certificates in member records. A peer could therefore escape
    /// revocation by never sending its record.
    pub(crate) fn unproven_links(&self, links: &Links, now: Time) -> Vec<LinkId> {
        if self.certificates.own.is_none() {
            return Vec::new();
        }
        let complete = self.members.is_complete();
        let unproven = |link: &&Link| {
            // A sampled table holds neighbors, but not the peers of direct links.
            let should_be_known = link.is_up() && (complete || link.carries_floods());
            should_be_known && now.since(link.since) >= UNPROVEN_MAX && self.members.get(link.peer).is_none()
        };
        links.iter().filter(unproven).map(|link| link.id).collect()
    }
}
