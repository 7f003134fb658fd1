//! The link handshake (Connect, Welcome, Refuse), and the calls that it makes into each component.

use std::net::SocketAddr;

use peerchannel_wire::{
    AdmissionRefusal, Connect, ControlFrame, DisconnectReason, LinkPurpose, MemberRecord, MemberStatus,
    Refuse, RefuseReason, Welcome,
};

use super::Node;
use crate::broadcast::broadcast_env;
use crate::context::{ChannelMap, DialPurpose};
use crate::direct::direct_env;
use crate::epochs::{REDIAL_DISPLACED, epochs_env};
use crate::history::history_env;
use crate::input::{DialFailure, DialId, LinkId, LinkOpened};
use crate::links::{DuplicateVerdict, LINKS_MAX, Link, LinkState, NeighborStatus};
use crate::membership::membership_env;
use crate::output::{CloseCause, Event, NeighborLoss, Output};
use crate::overlay::{BACKOFF_AFTER_DISCONNECT, Room, overlay_env};
use crate::publish::publish_env;
use crate::time::Time;

/// Maximum number of direct links that peers may open.
const DIRECT_LINKS_MAX: usize = 32;

impl Node {
    pub(super) fn on_link_opened(&mut self, now: Time, opened: &LinkOpened) {
        let dial = opened.dial.and_then(|id| self.cx.dials.remove(&id));
        if dial.as_ref().is_some_and(|dial| dial.purpose == DialPurpose::Liveness)
            && !self.overlay.lacks(&overlay_env!(self), opened.peer)
        {
            // The liveness probe succeeded, so the link is no longer needed.
            return self.cx.push_output(Output::Close { link: opened.link, cause: CloseCause::Done });
        }
        self.overlay.note_opened(now, opened, dial.as_ref());
        let closed = self.cx.is_closing() || self.cx.is_suspended() || self.policy.bans().has(opened.peer);
        let redundant = dial.as_ref().is_some_and(|dial| dial.purpose != DialPurpose::Direct)
            && (self.links.awaits_welcome(opened.peer)
                || self.links.would_dispute(&self.cx, now, opened.peer)
                || self.overlay.is_served(&self.cx, &self.links));
        if closed || redundant || opened.peer == self.cx.me.node || self.links.len() >= LINKS_MAX {
            self.overlay.abort_swap_or_rotation(&mut self.cx, now, opened.dial, None);
            return self.cx.push_output(Output::Close { link: opened.link, cause: CloseCause::Unwanted });
        }
        self.links.open(&mut self.cx, now, opened, dial.as_ref());
        if opened.dial.is_some() {
            self.send_connect(now, opened.link);
        } else {
            self.membership.found_dialable(&mut self.cx, now);
        }
    }

    pub(super) fn on_dial_failed(
        &mut self,
        now: Time,
        id: DialId,
        address: Option<SocketAddr>,
        failure: DialFailure,
    ) {
        let Some(dial) = self.cx.dials.remove(&id) else { return };
        self.overlay.note_dial_failed(&mut overlay_env!(self), now, id, &dial, &failure);
        match (dial.purpose, dial.node, &failure) {
            (DialPurpose::Liveness | DialPurpose::Heal, ..) => return,
            (DialPurpose::Direct, Some(node), DialFailure::Unreachable(_) | DialFailure::WrongNode(_)) => {
                self.direct.on_direct_dial_failed(&mut direct_env!(self), now, node);
            }
            // A node that refused would refuse again.
            (DialPurpose::Direct, Some(node), _) => self.direct.on_dial_refused(&mut direct_env!(self), node),
            (DialPurpose::Direct | DialPurpose::Neighbor, ..) => {}
        }
        // A member that has left meanwhile is not expected to answer, nor to know the mesh any longer.
        let left = dial
            .node
            .and_then(|node| self.membership.members().get(node))
            .is_some_and(|member| member.status != MemberStatus::Alive);
        let expected = left
            && matches!(
                failure,
                DialFailure::Unreachable(_)
                    | DialFailure::Refused { reason: AdmissionRefusal::UnknownMesh, .. }
            );
        if failure != DialFailure::Oneself && !expected {
            self.cx.emit(Event::DialFailed { node: dial.node, address, failure });
        }
    }

    /// Adopts this node's newly signed member record. Continues any handshakes that were waiting for the
    /// signature, and any pending suspension.
    pub(super) fn on_record_signed(&mut self, now: Time, record: MemberRecord) {
        let suspended = record.facts().suspended;
        if !self.membership.adopt_record(&mut membership_env!(self), now, record) {
            return;
        }
        if suspended {
            return self.finish_suspending(now);
        }
        let waiting =
            self.links.iter().filter(|link| link.opened_by_us() && link.state == LinkState::Awaiting);
        for id in waiting.map(|link| link.id).collect::<Vec<_>>() {
            self.send_connect(now, id);
        }
    }

    /// Sends Connect on a link we opened, once our own record is signed.
    fn send_connect(&mut self, now: Time, id: LinkId) {
        let urgent = self.links.flooding().next().is_none();
        let coordinate = self.links.coordinate_for(id);
        let lacking = self.overlay.is_lacking(&overlay_env!(self), now);
        let (Some(member), Some(link)) = (self.membership.record().cloned(), self.links.get(id)) else {
            return;
        };

        let connect = Connect {
            epoch: self.cx.me.epoch,
            purpose: link.purpose,
            joining: !self.broadcast.knows_baseline(),
            urgent,
            kind: link.kind,
            coordinate,
            healing: link.heals_until.is_some(),
            lacking,
            member,
        };
        self.links.note_connect_sent(id);
        self.cx.send_control(id, ControlFrame::Connect(connect));
    }

    pub(super) fn on_connect(&mut self, now: Time, id: LinkId, connect: Connect) {
        let Some(link) = self.links.get(id) else { return };
        let peer = link.peer;
        if connect.member.facts().node != peer || connect.member.facts().epoch != connect.epoch {
            return self.violation(now, id, "a member record of another node or epoch");
        }
        self.links.note_connect(id, &connect);
        if self.membership.record().is_none() || self.epochs.declines_while_displaced(&self.links, id) {
            return self.refuse(now, id, RefuseReason::NodeBusy);
        }
        if connect.purpose == LinkPurpose::Direct {
            let direct = self.links.iter().filter(|l| l.purpose == LinkPurpose::Direct && l.is_up()).count();
            if direct >= DIRECT_LINKS_MAX {
                return self.refuse(now, id, RefuseReason::NodeBusy);
            }
            return self.welcome(now, id, &connect);
        }
        self.become_member(now);
        self.broadcast.readmit(peer, connect.epoch);
        if self.epochs.reject_stale_join(&mut epochs_env!(self), now, id, &connect.member, connect.joining) {
            return self.refuse(now, id, RefuseReason::StaleEpoch);
        }
        match self.compare_with_duplicate(now, id, None) {
            DuplicateVerdict::Stale => self.refuse(now, id, RefuseReason::StaleEpoch),
            DuplicateVerdict::KeepOld => self.refuse(now, id, RefuseReason::DuplicateNeighbor),
            DuplicateVerdict::Test(old) => self.links.test_older(&mut self.cx, now, id, old, connect),
            DuplicateVerdict::KeepNew { drop } => {
                let room = self.overlay.admit(&mut overlay_env!(self), now, id, &connect, drop);
                if let Room::Refused(reason) = room {
                    return self.refuse(now, id, reason);
                }

                self.welcome(now, id, &connect);
                if let Room::Instead(other) = room {
                    self.drop_link(now, other, DisconnectReason::NotUsefulNeighbor);
                }
                if let Some(old) = drop {
                    self.drop_link(now, old, DisconnectReason::DuplicateNeighbor);
                }
            }
        }
    }

    /// Handles the case of two links to the same peer when the older link has not answered a liveness ping in
    /// time. The newer link replaces the older one, unless a third link has come up meanwhile and takes
    /// precedence.
    pub(super) fn on_duplicate_test_timeout(
        &mut self,
        now: Time,
        id: LinkId,
        old: LinkId,
        connect: &Connect,
    ) {
        let drop = match self.compare_with_duplicate(now, id, Some(old)) {
            DuplicateVerdict::KeepNew { drop } => {
                self.welcome(now, id, connect);
                drop
            }
            // The third link came up after the test began, so it needs no test.
            DuplicateVerdict::KeepOld | DuplicateVerdict::Test(_) => {
                self.refuse(now, id, RefuseReason::DuplicateNeighbor);
                None
            }
            DuplicateVerdict::Stale => {
                self.refuse(now, id, RefuseReason::StaleEpoch);
                None
            }
        };
        for older in [Some(old), drop].into_iter().flatten() {
            self.drop_link(now, older, DisconnectReason::DuplicateNeighbor);
        }
    }

    /// Keeps a link that answered its liveness ping, and refuses the newer links to the same peer.
    pub(super) fn on_duplicate_test_passed(&mut self, now: Time, old: LinkId) {
        for id in self.links.waiting_for(old) {
            self.refuse(now, id, RefuseReason::DuplicateNeighbor);
        }
    }

    fn welcome(&mut self, now: Time, id: LinkId, connect: &Connect) {
        let referrals = self.overlay.referrals(&mut overlay_env!(self), now, id);
        let (Some(member), Some(link)) = (self.membership.record().cloned(), self.links.get(id)) else {
            return;
        };
        let welcome = Welcome {
            epoch: self.cx.me.epoch,
            joining: !self.broadcast.knows_baseline(),
            member,
            link_number: link.number,
            referrals,
            coordinate: self.links.coordinate_for(id),
        };
        // Establish first: the peer may reply with messages and a Disconnect immediately.
        self.cx.push_output(Output::Establish { link: id, number: link.number });
        self.cx.send_control(id, ControlFrame::Welcome(welcome));

        self.accepted(now, id, connect.member.clone(), connect.joining);
    }

    pub(super) fn on_welcome(&mut self, now: Time, id: LinkId, welcome: Welcome) {
        let Some(link) = self.links.get(id) else { return };
        let facts = welcome.member.facts();
        if facts.node != link.peer || facts.epoch != welcome.epoch || welcome.link_number != link.number {
            return self.violation(now, id, "a Welcome of another node, epoch or link");
        }
        let (purpose, number) = (link.purpose, link.number);
        self.links.note_welcome(id, &welcome);
        // Needed even for a disconnect, which the peer processes only after the message lanes have ended.
        self.cx.push_output(Output::Establish { link: id, number });
        if self.cx.is_closing() {
            return self.drop_link(now, id, DisconnectReason::LeavingMesh);
        }
        self.broadcast.readmit(facts.node, welcome.epoch);
        if self.epochs.reject_stale_join(&mut epochs_env!(self), now, id, &welcome.member, welcome.joining) {
            self.overlay.pause_candidate(facts.node, now + REDIAL_DISPLACED);
            return self.drop_link(now, id, DisconnectReason::DuplicateNeighbor);
        }

        self.overlay.learn_referrals(&mut overlay_env!(self), now, &welcome.referrals);
        let older: Vec<LinkId> = self
            .links
            .flooding()
            .filter(|_| purpose == LinkPurpose::Neighbor)
            .filter(|l| self.links.get(id).is_some_and(|new| new.peer == l.peer && new.id != l.id))
            .map(|l| l.id)
            .collect();
        // The responder has accepted this link, so the older one needs no test. If the handshakes crossed,
        // the responder saw no duplicate, and both ends now choose by node id.
        let keep_new = match self.compare_with_duplicate(now, id, None) {
            DuplicateVerdict::KeepNew { .. } | DuplicateVerdict::Test(_) => true,
            DuplicateVerdict::KeepOld | DuplicateVerdict::Stale => older.is_empty(),
        };
        self.accepted(now, id, welcome.member, welcome.joining);
        if keep_new {
            for old in older {
                self.drop_link(now, old, DisconnectReason::DuplicateNeighbor);
            }
        } else {
            self.drop_link(now, id, DisconnectReason::DuplicateNeighbor);
        }
    }

    /// Completes a handshake that both ends have accepted.
    fn accepted(&mut self, now: Time, id: LinkId, member: MemberRecord, joining: bool) {
        self.epochs.announce_replacement(&mut epochs_env!(self), now, id, &member);
        let apart = self.broadcast.is_returning(&broadcast_env!(self), now, id, member.facts().node, joining);
        let status = self.broadcast.status_on_arrival(
            &self.cx,
            &self.membership,
            now,
            member.facts().node,
            joining,
            apart,
        );
        self.membership.note_newcomer(&self.links, id, joining);
        if member.is_intermittent() {
            self.links.set_intermittent(id);
        }
        if member.is_selective() {
            self.links.set_selection(id, ChannelMap::default());
        }
        self.membership.on_member_statement(&mut membership_env!(self), now, id, member, MemberStatus::Alive);
        self.link_up(now, id, status);
        if apart && self.links.get(id).is_some_and(Link::carries_floods) {
            self.broadcast.send_ended_positions(&mut broadcast_env!(self), now, id);
        }
    }

    /// Marks a link as up, and lets each component start using it.
    fn link_up(&mut self, now: Time, id: LinkId, status: NeighborStatus) {
        let Some(&Link { peer, address, purpose, .. }) = self.links.get(id) else { return };
        let (online, known, joining) =
            (self.links.has_neighbors(), self.links.has_neighbor(peer), status.is_joining());
        self.links.set_up(&mut self.cx, now, id, status);
        self.membership.on_member_linked(&mut membership_env!(self), peer);
        if purpose == LinkPurpose::Direct {
            return self.direct.send_waiting_directs(&mut direct_env!(self), now, peer, id);
        }
        if !online {
            self.cx.emit(Event::Online);
        }
        if !known {
            self.cx.emit(Event::NeighborUp { node: peer, address });
        }
        self.start_client_timer(now);
        self.publish.start_pacing(&self.links, now, id);
        self.publish.send_status(&mut publish_env!(self), now, id);
        self.broadcast.note_online(now);
        self.store.note_neighbor(now);
        self.publish.custodians_changed(&mut self.cx, now);
        self.broadcast.update_selection(&mut broadcast_env!(self), now);
        if joining {
            self.broadcast.send_or_defer_baseline(&mut broadcast_env!(self), now, id);
        }
        self.membership.start_members(&mut membership_env!(self), now, id);
        self.broadcast.advertise_trees(&mut broadcast_env!(self), now, id);
        self.broadcast.resume_for_neighbor(&mut broadcast_env!(self), now, id);
        self.policy.send_all_revocations(&mut self.cx, &self.links, id);
        if self.membership.certificates().own().is_some() {
            self.policy.expulsions_mut().pull(&mut self.cx, &self.links, id);
        }
        self.publish.send_acks(&mut publish_env!(self), id);
        self.publish.send_unconfirmed(&mut publish_env!(self), now, id);
        self.direct.send_waiting_directs(&mut direct_env!(self), now, peer, id);
        self.broadcast.send_digest(&mut broadcast_env!(self), now, id);
        self.history.request_lists(&mut history_env!(self), now, id);
        self.membership.resume_suspicions(&mut membership_env!(self), now, id);
        self.sweep_replaced(now, peer);
        self.overlay.note_new_neighbor(&mut overlay_env!(self), now, id);
        self.overlay.maintain_soon(&mut self.cx, now);
        self.continue_leave_on_link_up(now);
        self.finish_suspending(now);
    }

    pub(super) fn on_refuse(&mut self, now: Time, id: LinkId, refuse: &Refuse) {
        self.overlay.learn_referrals(&mut overlay_env!(self), now, &refuse.referrals);
        let Some(link) = self.links.get(id) else { return };
        let (peer, address, purpose) = (link.peer, link.address, link.purpose);
        // A busy refusal is normal when this node has enough neighbors, so it is not reported.
        let enough = self.links.flooding().count() >= self.cx.config.neighbors_low;
        let busy = refuse.reason == RefuseReason::NodeBusy;
        let matters = refuse.reason != RefuseReason::DuplicateNeighbor && !(busy && enough);
        if matters && !self.cx.is_closing() {
            self.cx.emit(Event::ConnectRefused { node: peer, address, reason: refuse.reason });
        }
        let pause =
            if self.epochs.recovery().is_displaced() { REDIAL_DISPLACED } else { BACKOFF_AFTER_DISCONNECT };
        self.overlay.note_refused(&overlay_env!(self), now, peer, refuse.reason, pause);
        self.cx.push_output(Output::Close { link: id, cause: CloseCause::Done });
        self.on_link_closed(now, id, NeighborLoss::Dropped(DisconnectReason::NotUsefulNeighbor));
        self.direct.refused_by(&mut direct_env!(self), peer, purpose);
    }

    fn compare_with_duplicate(&self, now: Time, id: LinkId, except: Option<LinkId>) -> DuplicateVerdict {
        let member = self.links.get(id).and_then(|link| self.membership.members().get(link.peer));
        self.links.resolve_duplicate(
            &self.cx,
            now,
            id,
            except,
            member.map(|member| member.record.facts().epoch),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use peerchannel_wire::{
        ControlFrame, Epoch, Features, LinkNumber, MemberName, MeshId, NodeId, Signature,
    };

    use super::*;
    use crate::config::Config;
    use crate::input::{Input, LinkId, LinkOpened};
    use crate::me::Me;
    use crate::membership::membership_env;

    fn node_with_one_member() -> Node {
        let me = Me {
            mesh: MeshId::from_bytes([9; 32]),
            node: NodeId::from_bytes([0; 32]),
            epoch: Epoch::new(1).unwrap(),
            name: MemberName::default(),
            addresses: vec![],
            wall_ms: 0,
        };
        let mut node = Node::new(Config::default(), me, [1; 32], Time::ZERO).unwrap();
        while let Some(output) = node.poll_output() {
            if let Output::Sign { job, .. } = output {
                node.handle(Time::ZERO, Input::Signed { job, signature: Signature::from_bytes([0; 64]) });
            }
        }
        node.membership.add_member(&mut membership_env!(node), 1);
        while node.poll_output().is_some() {}
        node
    }

    #[test]
    fn node_that_needs_neighbors_sends_connect_on_the_link_it_dialed_for_a_liveness_check() {
        let mut node = node_with_one_member();
        node.overlay.probe_liveness(&mut overlay_env!(node), Time::ZERO);
        let dialed = std::iter::from_fn(|| node.poll_output()).find_map(|output| match output {
            Output::Dial { dial, candidate } => Some((dial, candidate)),
            _ => None,
        });
        let (dial, candidate) = dialed.unwrap();
        let opened = LinkOpened {
            link: LinkId(1),
            peer: candidate.node.unwrap(),
            dial: Some(dial),
            address: candidate.addresses[0],
            number: LinkNumber(1),
            rtt: Duration::from_millis(1),
            features: Features::SUPPORTED,
        };
        node.handle(Time::ZERO, Input::LinkOpened(opened));
        let outputs: Vec<Output> = std::iter::from_fn(|| node.poll_output()).collect();
        let connects = |o: &Output| matches!(o, Output::Control { frame: ControlFrame::Connect(_), .. });
        assert!(outputs.iter().any(connects), "{outputs:?}");
        assert!(!outputs.iter().any(|o| matches!(o, Output::Close { .. } | Output::Dial { .. })));
    }
}
