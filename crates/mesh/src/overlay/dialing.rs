//! Handling of dial results and link changes. This module updates the candidates in the passive view and
//! their backoff, and selects the referrals to send to peers.

use std::time::Duration;

use peerchannel_wire::limits::REFERRALS_MAX;
use peerchannel_wire::{
    AdmissionRefusal, DisconnectReason, Member, MemberRecord, MemberStatus, NodeAddress, NodeId, RefuseReason,
};

use super::candidate::Source;
use super::{Env, Overlay};
use crate::context::{CandidateKey, Context, Dial, DialPurpose};
use crate::input::{DialFailure, DialId, LinkId, LinkOpened};
use crate::links::Closed;
use crate::membership::is_present;
use crate::time::Time;

/// Backoff before redialing a peer that refused admission for a lasting reason, such as a wrong credential.
const BACKOFF_REFUSED: Duration = Duration::from_secs(30);

/// Upper limit on the retry delay that a peer may request when it refuses admission.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// Backoff before redialing a peer after a link was pruned or refused because one end had too many links. The
/// backoff applies only in large meshes, where other candidates are available.
const BACKOFF_AFTER_PRUNE: Duration = Duration::from_secs(60);

/// Backoff before redialing a node that was dropped or has left.
pub(crate) const BACKOFF_AFTER_DISCONNECT: Duration = Duration::from_secs(10);

/// Backoff before redialing a peer that closed the link during the handshake without replying. Such a peer
/// may close every further attempt too.
const BACKOFF_UNANSWERED: Duration = Duration::from_secs(1);

/// Backoff before redialing a suspended member. Only a node without neighbors dials such a member. Other
/// nodes learn from their neighbors when the member resumes.
const BACKOFF_SUSPENDED: Duration = Duration::from_secs(20);

impl Overlay {
    /// Records that a connection passed admission. `dial` is `None` unless this node dialed the connection.
    pub(crate) fn note_opened(&mut self, now: Time, opened: &LinkOpened, dial: Option<&Dial>) {
        if dial.is_some_and(|dial| dial.purpose == DialPurpose::Heal) {
            self.reservoir.answered(opened.peer, now);
        }
        if let Some(key) = dial.and_then(|dial| dial.candidate) {
            self.passive.succeeded(key, opened.peer, opened.address, now);
        }
        self.passive.found_at(opened.address, opened.peer);
    }

    pub(crate) fn note_dial_failed(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: DialId,
        dial: &Dial,
        failure: &DialFailure,
    ) {
        self.abort_swap_or_rotation(env.cx, now, Some(id), None);
        match (dial.candidate, dial.node, dial.purpose) {
            (Some(key), ..) => self.back_off_candidate(env, now, key, failure),
            (None, Some(node), DialPurpose::Liveness) => return self.on_probe_failed(env.cx, node, failure),
            (None, Some(node), DialPurpose::Heal) => {
                let hurry = self.probes_reservoir_fast(env.links, now);
                return self.reservoir.failed(node, hurry, now, &mut env.cx.rng);
            }
            _ => {}
        }
        self.maintain_soon(env.cx, now);
    }

    fn back_off_candidate(&mut self, env: &mut Env<'_>, now: Time, key: CandidateKey, failure: &DialFailure) {
        let isolated = env.links.overlay().next().is_none();
        let given_up = match failure {
            DialFailure::Oneself => {
                self.passive.failed_permanently(key, now, &mut env.cx.rng);
                false
            }
            DialFailure::Refused { reason, retry_after } => {
                // These refusals are unlikely to change soon. An unknown mesh may: the peer could be about to
                // join it.
                let lasting = matches!(
                    reason,
                    AdmissionRefusal::BadCredential
                        | AdmissionRefusal::Version
                        | AdmissionRefusal::Malformed
                        | AdmissionRefusal::Declined
                        | AdmissionRefusal::Banned
                        | AdmissionRefusal::TicketExpired
                        | AdmissionRefusal::TicketRevoked
                        | AdmissionRefusal::TicketUsedUp
                ) || reason.is_of_certificate();
                let asked = retry_after.map(|after| after.min(RETRY_AFTER_MAX));
                let pause = asked.or(lasting.then_some(BACKOFF_REFUSED));
                self.passive.failed(key, pause, isolated, now, &mut env.cx.rng)
            }
            DialFailure::Unacceptable { .. } => {
                self.passive.failed(key, Some(BACKOFF_REFUSED), isolated, now, &mut env.cx.rng)
            }
            DialFailure::Unreachable(_) | DialFailure::WrongNode(_) => {
                self.passive.failed(key, None, isolated, now, &mut env.cx.rng)
            }
        };
        // Otherwise the sampler would return the node again before its backoff ends.
        if let (true, CandidateKey::Node(node)) = (given_up, key) {
            self.neighborhood.sampler.forget(node);
        }
    }

    /// Records that a peer refused this node's Connect. The peer is not dialed again for `pause`.
    pub(crate) fn note_refused(
        &mut self,
        env: &Env<'_>,
        now: Time,
        peer: NodeId,
        reason: RefuseReason,
        pause: Duration,
    ) {
        self.pause_candidate(peer, now + pause);
        if reason == RefuseReason::NodeBusy && env.membership.is_large(env.cx) {
            self.passive.spare(peer, now + BACKOFF_AFTER_PRUNE);
        }
    }

    pub(crate) fn pause_candidate(&mut self, peer: NodeId, until: Time) {
        self.passive.pause(peer, until);
    }

    pub(crate) fn note_new_neighbor(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let Some(link) = env.links.get(id) else { return };
        if let Some(address) = self.address_of(env.membership, link)
            && let Some(address) = env.links.dialable_addresses(env.cx, &address)
        {
            self.neighborhood.sampler.feed(&address);
        }
        let Some(link) = env.links.get(id) else { return };
        if let Some(dial) = link.dial {
            env.cx.stats.links_made += 1;
            self.dialed_link_is_up(env, now, id, dial);
        } else {
            self.neighborhood.dialable = true;
        }
    }

    /// Adds a former neighbor to the passive view.
    pub(crate) fn keep_as_candidate(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let Some(link) = env.links.get(id).filter(|link| !link.is_client) else { return };
        let (peer, coordinate, rtt) = (link.peer, link.coordinate, link.rtt);
        let (dialed, measured) = (link.opened_by_us(), link.round_trips.count() > 0);
        let Some(address) = self.address_of(env.membership, link) else { return };
        self.add_candidate(env, now, &address, Source::Referral);
        self.passive.was_neighbor(peer, dialed, coordinate, now);
        if measured {
            self.passive.note_measured(peer, rtt);
        }
    }

    /// Starts a dial backoff for a peer after a Disconnect. The backoff is longer if the reason was that
    /// either node had too many links.
    pub(crate) fn pause_after(&mut self, env: &Env<'_>, now: Time, peer: NodeId, reason: DisconnectReason) {
        self.passive.pause(peer, now + BACKOFF_AFTER_DISCONNECT);
        if reason == DisconnectReason::NotUsefulNeighbor && env.membership.is_large(env.cx) {
            self.passive.spare(peer, now + BACKOFF_AFTER_PRUNE);
        }
    }

    /// Handles the loss of the last neighbor.
    pub(crate) fn on_isolated(&mut self, cx: &mut Context, now: Time) {
        self.retry_soon(cx, now);
        self.speed_up_reservoir(cx, now);
    }

    /// Handles a link that was closed and removed.
    pub(crate) fn note_closed(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, closed: &Closed) {
        self.peers.remove(id);
        if closed.broke && !closed.was_client && self.reservoir.lost_link(now, env.links.overlay().count()) {
            self.on_partition_suspected(env, now);
        }
        if closed.unanswered.is_some() {
            let is_suspended = env.membership.members().is_suspended(closed.peer);
            self.pause_candidate(
                closed.peer,
                now + if is_suspended { BACKOFF_SUSPENDED } else { BACKOFF_UNANSWERED },
            );
        }
        self.maintain_soon(env.cx, now);
    }

    /// Updates the passive view after a member changed. Only members that are alive and not suspended are
    /// candidates.
    pub(crate) fn on_member_changed(&mut self, env: &mut Env<'_>, now: Time, member: &Member) {
        let node = member.record.facts().node;
        if !is_present(member) {
            self.forget_candidate(node);
        } else if let Some(address) = member.record.address() {
            if env.membership.members().is_complete() || env.links.reaches(node) {
                self.add_member_candidate(env, now, &address);
            }
            self.reservoir.remember(&member.record, now);
        }
        if member.status == MemberStatus::Alive {
            self.maintain_if_below_target(env, now);
        }
    }

    /// Returns the addresses of a few random nodes, to send as referrals on the link `to`.
    pub(crate) fn referrals(&mut self, env: &mut Env<'_>, now: Time, to: LinkId) -> Vec<NodeAddress> {
        if !self.passive.takes_referrals() {
            return Vec::new();
        }
        let peer = env.links.get(to).map(|l| l.peer);
        // All members keep the same sample, so referring to it would overload its nodes. In a sampled mesh,
        // refer to neighbors and candidates instead.
        let complete = env.membership.members().is_complete();
        let records: Vec<&MemberRecord> = env
            .membership
            .members()
            .iter()
            .filter(|m| is_present(m) && Some(m.record.facts().node) != peer)
            .filter(|m| complete || env.links.up_to(m.record.facts().node).is_some())
            .map(|m| &m.record)
            .filter(|record| !record.facts().addresses.is_empty())
            .collect();
        let count = if complete { REFERRALS_MAX } else { records.len() };
        let chosen = env.cx.rng.sample(records, count);
        let mut known: Vec<NodeAddress> = chosen.into_iter().filter_map(MemberRecord::address).collect();
        if !complete {
            let advertised = self.passive.sample_to_advertise(REFERRALS_MAX, now, &mut env.cx.rng, |_| false);
            known.extend(
                advertised
                    .into_iter()
                    .map(|advertised| advertised.address)
                    .filter(|a| Some(a.node()) != peer),
            );
        }
        env.cx.rng.sample(known, REFERRALS_MAX)
    }

    pub(crate) fn learn_referrals(&mut self, env: &mut Env<'_>, now: Time, referrals: &[NodeAddress]) {
        for referral in referrals {
            self.add_candidate(env, now, referral, Source::Referral);
        }
    }
}
