//! Routes a link handshake (Connect, Welcome, Refuse) through the components that have a say in it.

use std::net::SocketAddr;

use peerchannel_wire::{
    Connect, ControlFrame, DisconnectReason, LinkPurpose, MemberRecord, MemberStatus, Refuse, RefuseReason,
    Welcome,
};

use super::Node;
use crate::context::Errand;
use crate::epochs::REDIAL_DISPLACED;
use crate::input::{DialFailure, DialId, LinkId, LinkOpened};
use crate::links::{DuplicateVerdict, LINKS_MAX, Link, LinkState, NeighborStatus};
use crate::output::{CloseCause, Event, NeighborLoss, Output};
use crate::overlay::{PAUSE_AFTER_GOODBYE, Room};
use crate::time::Time;

/// Most links for direct messages that others may open.
const DIRECT_LINKS_MAX: usize = 32;

impl Node {
    pub(crate) fn on_link_opened(&mut self, now: Time, opened: &LinkOpened) {
        let dial = opened.dial.and_then(|id| self.dials.remove(&id));
        if dial.as_ref().is_some_and(|dial| dial.errand == Errand::Audit) && !self.lacks(opened.peer) {
            // The liveness probe has its answer.
            return self.order(Output::Close { link: opened.link, cause: CloseCause::Done });
        }
        self.note_opened(now, opened, dial.as_ref());
        let closed = self.is_closing() || self.is_suspended_inner() || self.bans.has(opened.peer);
        if closed || opened.peer == self.me.node || self.links.len() >= LINKS_MAX {
            self.dial_came_to_nothing(now, opened.dial, None);
            return self.order(Output::Close { link: opened.link, cause: CloseCause::Unwanted });
        }
        self.open_link(now, opened, dial.as_ref());
        if opened.dial.is_some() {
            self.send_connect(now, opened.link);
        } else {
            self.found_dialable(now);
        }
    }

    pub(crate) fn on_dial_failed(
        &mut self,
        now: Time,
        id: DialId,
        address: Option<SocketAddr>,
        failure: DialFailure,
    ) {
        let Some(dial) = self.dials.remove(&id) else { return };
        self.note_dial_failed(now, id, &dial, &failure);
        match (dial.errand, dial.node, &failure) {
            (Errand::Audit | Errand::Heal, ..) => return,
            (Errand::Direct, Some(node), DialFailure::Unreachable(_) | DialFailure::WrongNode(_)) => {
                self.no_way_to(now, node)
            }
            // A node that refused would refuse again.
            (Errand::Direct, Some(node), _) => self.fail_waiting_directs(node),
            (Errand::Direct | Errand::Neighbor, ..) => {}
        }
        // A member that has left meanwhile is not expected to answer.
        let left = dial
            .node
            .and_then(|node| self.members.get(node))
            .is_some_and(|member| member.status != MemberStatus::Alive);
        let expected = left && matches!(failure, DialFailure::Unreachable(_));
        if failure != DialFailure::Oneself && !expected {
            self.tell(Event::DialFailed { node: dial.node, address, failure });
        }
    }

    /// Our record is signed: handshakes that waited for it go on, or a suspension does.
    pub(crate) fn on_record_signed(&mut self, now: Time, record: MemberRecord) {
        let suspended = record.facts().suspended;
        if !self.adopt_record(now, record) {
            return;
        }
        if suspended {
            return self.go_on_break(now);
        }
        let waiting =
            self.links.iter().filter(|link| link.opened_by_us() && link.state == LinkState::Awaiting);
        for id in waiting.map(|link| link.id).collect::<Vec<_>>() {
            self.send_connect(now, id);
        }
    }

    /// Sends Connect on a link we opened, once our own record is signed.
    pub(crate) fn send_connect(&mut self, now: Time, id: LinkId) {
        let urgent = self.links.flooding().next().is_none();
        let coordinate = self.place_for(id);
        let lacking = self.is_lacking(now);
        let (Some(member), Some(link)) = (self.record.clone(), self.links.get(id)) else { return };

        let connect = Connect {
            epoch: self.me.epoch,
            purpose: link.purpose,
            joining: !self.knows_baseline(),
            urgent,
            kind: link.kind,
            coordinate,
            healing: link.heals_until.is_some(),
            lacking,
            member,
        };
        self.note_connect_sent(id);
        self.control(id, ControlFrame::Connect(connect));
    }

    pub(crate) fn on_connect(&mut self, now: Time, id: LinkId, connect: Connect) {
        let Some(link) = self.links.get(id) else { return };
        let peer = link.peer;
        if connect.member.facts().node != peer || connect.member.facts().epoch != connect.epoch {
            return self.violation(now, id, "a member record of another node or epoch");
        }
        self.note_connect(id, &connect);
        if self.record.is_none() || self.declines_while_displaced(id) {
            return self.refuse(now, id, RefuseReason::NodeBusy);
        }
        if connect.purpose == LinkPurpose::Direct {
            let direct = self.links.iter().filter(|l| l.purpose == LinkPurpose::Direct && l.is_up()).count();
            if direct >= DIRECT_LINKS_MAX {
                return self.refuse(now, id, RefuseReason::NodeBusy);
            }
            return self.welcome(now, id, &connect);
        }
        self.readmit(peer, connect.epoch);
        if self.reject_stale_join(now, id, &connect.member, connect.joining) {
            return self.refuse(now, id, RefuseReason::StaleEpoch);
        }
        match self.compare_with_duplicate(now, id, None) {
            DuplicateVerdict::Stale => self.refuse(now, id, RefuseReason::StaleEpoch),
            DuplicateVerdict::KeepOld => self.refuse(now, id, RefuseReason::DuplicateNeighbor),
            DuplicateVerdict::Test(old) => self.test_older(now, id, old, connect),
            DuplicateVerdict::KeepNew { drop } => {
                let room = self.admit(now, id, &connect, drop);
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

    /// The older link of a test did not answer in time: the newer one takes its place, unless
    /// a third has come up meanwhile that stays.
    pub(crate) fn older_is_silent(&mut self, now: Time, id: LinkId, old: LinkId, connect: &Connect) {
        let drop = match self.compare_with_duplicate(now, id, Some(old)) {
            DuplicateVerdict::KeepNew { drop } => {
                self.welcome(now, id, connect);
                drop
            }
            // Younger than the test: it needs none.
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

    /// The older link of a test answered: it stays.
    pub(crate) fn older_answers(&mut self, now: Time, old: LinkId) {
        for id in self.waiting_for(old) {
            self.refuse(now, id, RefuseReason::DuplicateNeighbor);
        }
    }

    pub(crate) fn welcome(&mut self, now: Time, id: LinkId, connect: &Connect) {
        let referrals = self.referrals(now, id);
        let (Some(member), Some(link)) = (self.record.clone(), self.links.get(id)) else { return };
        let welcome = Welcome {
            epoch: self.me.epoch,
            joining: !self.knows_baseline(),
            member,
            link_number: link.number,
            referrals,
            coordinate: self.place_for(id),
        };
        // First: the peer may answer with messages and a goodbye at once.
        self.order(Output::Establish { link: id, number: link.number });
        self.control(id, ControlFrame::Welcome(welcome));

        self.accepted(now, id, connect.member.clone(), connect.joining);
    }

    pub(crate) fn on_welcome(&mut self, now: Time, id: LinkId, welcome: Welcome) {
        let Some(link) = self.links.get(id) else { return };
        let facts = welcome.member.facts();
        if facts.node != link.peer || facts.epoch != welcome.epoch || welcome.link_number != link.number {
            return self.violation(now, id, "a Welcome of another node, epoch or link");
        }
        let (purpose, number) = (link.purpose, link.number);
        self.note_welcome(id, &welcome);
        // Of a goodbye too: the other side takes it when the lanes for messages have ended.
        self.order(Output::Establish { link: id, number });
        if self.is_closing() {
            return self.drop_link(now, id, DisconnectReason::LeavingMesh);
        }
        self.readmit(facts.node, welcome.epoch);
        if self.reject_stale_join(now, id, &welcome.member, welcome.joining) {
            self.pause_candidate(facts.node, now + REDIAL_DISPLACED);
            return self.drop_link(now, id, DisconnectReason::DuplicateNeighbor);
        }

        self.learn_referrals(now, &welcome.referrals);
        let older: Vec<LinkId> = self
            .links
            .flooding()
            .filter(|_| purpose == LinkPurpose::Neighbor)
            .filter(|l| self.links.get(id).is_some_and(|new| new.peer == l.peer && new.id != l.id))
            .map(|l| l.id)
            .collect();
        // The responder has decided already; we come to the same result. A link that it dialed
        // itself is up here for longer than there, so what is not fresh there is not here.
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

    /// Both ends have accepted each other.
    fn accepted(&mut self, now: Time, id: LinkId, member: MemberRecord, joining: bool) {
        self.announce_replacement(now, id, &member);
        let apart = self.was_apart(now, id, member.facts().node, joining);
        let status = self.status_on_arrival(now, member.facts().node, joining, apart);
        self.note_newcomer(id, joining);
        self.on_member_statement(now, id, member, MemberStatus::Alive);
        self.link_up(now, id, status);
        if apart && self.links.get(id).is_some_and(Link::carries_floods) {
            self.tell_ended(now, id);
        }
    }

    /// The link may carry everything from here on.
    fn link_up(&mut self, now: Time, id: LinkId, status: NeighborStatus) {
        let Some(&Link { peer, address, purpose, .. }) = self.links.get(id) else { return };
        let (online, known, joining) =
            (self.links.has_neighbors(), self.links.has_neighbor(peer), status.is_joining());
        self.set_up(now, id, status);
        self.on_member_linked(peer);
        if purpose == LinkPurpose::Direct {
            return self.send_waiting_directs(now, peer, id);
        }
        if !online {
            self.tell(Event::Online);
        }
        if !known {
            self.tell(Event::NeighborUp { node: peer, address });
        }
        self.start_pacing(now, id);
        self.send_status(now, id);
        self.note_online(now);
        self.custodians_changed(now);
        if joining {
            self.tell_or_owe_baseline(now, id);
        }
        self.start_members(now, id);
        self.tell_trees(now, id);
        self.want_for_neighbor(now, id);
        self.introduce_revocations(id);
        self.send_acks(id);
        self.send_unconfirmed(now, id);
        self.send_waiting_directs(now, peer, id);
        self.send_digest(now, id);
        self.ask_for_history(now, id);
        self.resume_suspicions(now, id);
        self.sweep_replaced(now, peer);
        self.note_new_neighbor(now, id);
        self.maintain_soon(now);
        self.goodbye_has_link(now);
        self.go_on_break(now);
    }

    pub(crate) fn on_refuse(&mut self, now: Time, id: LinkId, refuse: &Refuse) {
        self.learn_referrals(now, &refuse.referrals);
        let Some(link) = self.links.get(id) else { return };
        let (peer, address, purpose) = (link.peer, link.address, link.purpose);
        // Who has enough links and refuses one that has enough does as it should: nobody needs to
        // know.
        let enough = self.links.flooding().count() >= self.config.neighbors_low;
        let busy = refuse.reason == RefuseReason::NodeBusy;
        let matters = refuse.reason != RefuseReason::DuplicateNeighbor && !(busy && enough);
        if matters && !self.is_closing() {
            self.tell(Event::ConnectRefused { node: peer, address, reason: refuse.reason });
        }
        let pause = if self.recovery.is_displaced() { REDIAL_DISPLACED } else { PAUSE_AFTER_GOODBYE };
        self.note_refused(now, peer, refuse.reason, pause);
        self.order(Output::Close { link: id, cause: CloseCause::Done });
        self.on_link_closed(now, id, NeighborLoss::Dropped(DisconnectReason::NotUsefulNeighbor));
        self.refused_by(peer, purpose);
    }

    fn compare_with_duplicate(&self, now: Time, id: LinkId, except: Option<LinkId>) -> DuplicateVerdict {
        let member = self.links.get(id).and_then(|link| self.members.get(link.peer));
        self.judge_duplicate(now, id, except, member.map(|member| member.record.facts().epoch))
    }
}
