//! Links: Connect, Welcome, Refuse, Disconnect, and two links to one node.
//!
//! Two links to one node id are resolved the same way at both ends (docs/protocol.md
//! section 3): the higher epoch wins; of one epoch, and the older one fresh and dialed by the
//! other side, the one dialed by the larger id is closed; else the newer wins after the older
//! failed a test.

use std::time::Duration;

use peerchannel_wire::limits::REFERRALS_MAX;
use peerchannel_wire::{
    AdmissionRefusal, Connect, ControlFrame, DisconnectReason, LinkKind, LinkPurpose, MemberRecord,
    MemberStatus, NodeAddress, Refuse, RefuseReason, Welcome,
};

use super::{Errand, Node};
use crate::broadcast::{Baseline, DIGEST_INTERVAL, Ignored};
use crate::context::{Allowance, Timer};
use crate::direct::DIRECT_IDLE;
use crate::epochs::REDIAL_DISPLACED;
use crate::input::{DialFailure, DialId, LinkId, LinkOpened};
use crate::links::{Level, Link, LinkState, RoundTrips, Urgency};
use crate::membership::{Debt, is_present};
use crate::output::{CloseCause, Event, NeighborLoss, Output};
use crate::overlay::{Credit, Room, Source};
use crate::time::Time;

/// Most links of one mesh at once, handshakes and direct ones included. Beyond, new ones are
/// closed unanswered: three times the neighbor limit, and room for direct messages.
pub(crate) const LINKS_MAX: usize = 256;

/// Most links for direct messages that others may open.
const DIRECT_LINKS_MAX: usize = 32;

/// A link that is up for less than this may have been dialed by one end while the other dialed
/// too. After that, nobody dials who still has the link: it is tested. Longer than any frame is
/// on its way, shorter than the transport takes to notice a dead peer.
const FRESH: Duration = Duration::from_secs(5);

/// Shortest test of an older link to the same node.
const TEST_MIN: Duration = Duration::from_millis(50);

/// A node whose admission refused this one for good is not dialed again before this.
const PAUSE_REFUSED: Duration = Duration::from_secs(30);

/// Longest pause a refusing node may ask for.
const PAUSE_ASKED_MAX: Duration = Duration::from_secs(300);

/// In a large mesh, where there are others, a node that was dropped because there were too many
/// neighbors is not dialed again before this.
pub(crate) const PAUSE_AFTER_PRUNE: Duration = Duration::from_secs(60);

/// A node that was dropped, or that left, is not dialed again before this.
pub(crate) const PAUSE_AFTER_GOODBYE: Duration = Duration::from_secs(10);

/// How long a link that mends a split is not dropped for another's sake.
pub(crate) const HEALING: Duration = Duration::from_secs(30);

/// Links above the limit that there may be to mend a split. A guess: one is enough.
pub(crate) const HEALING_MAX: usize = 4;

enum DuplicateVerdict {
    KeepNew { drop: Option<LinkId> },
    KeepOld,
    Test(LinkId),
    Stale,
}

impl Node {
    pub(crate) fn on_link_opened(&mut self, now: Time, opened: &LinkOpened) {
        let dial = opened.dial.and_then(|id| self.dials.remove(&id));
        let errand = dial.as_ref().map(|dial| dial.errand);
        let purpose =
            if errand == Some(Errand::Direct) { LinkPurpose::Direct } else { LinkPurpose::Neighbor };
        if errand == Some(Errand::Audit) && !self.lacks(opened.peer) {
            // It is there: that was all.
            return self.order(Output::Close { link: opened.link, cause: CloseCause::Done });
        }
        if errand == Some(Errand::Heal) {
            self.reservoir.answered(opened.peer, now);
        }
        if let Some(key) = dial.as_ref().and_then(|dial| dial.candidate) {
            self.candidates.succeeded(key, opened.peer, opened.address, now);
        }
        self.candidates.found_at(opened.address, opened.peer);
        let closed = self.is_closing() || self.is_suspended() || self.bans.has(opened.peer);
        if closed || opened.peer == self.me.node || self.links.len() >= LINKS_MAX {
            self.dial_came_to_nothing(now, opened.dial, None);
            return self.order(Output::Close { link: opened.link, cause: CloseCause::Unwanted });
        }
        self.links.insert(Link {
            id: opened.link,
            peer: opened.peer,
            dial: opened.dial,
            address: opened.address,
            number: opened.number,
            rtt: opened.rtt,
            features: opened.features,
            state: LinkState::Awaiting,
            kind: dial.map_or(LinkKind::Near, |dial| dial.kind),
            purpose,
            epoch: None,
            since: now,
            verdict: None,
            owed_baseline: None,
            provisional_baseline: false,
            status: Default::default(),
            timelines: Default::default(),
            lanes_finished: 0,
            replaced: false,
            level: Level::Low,
            high_since: now,
            bulk: Level::Low,
            told_congested: false,
            announce: std::collections::BTreeMap::new(),
            serving: std::collections::VecDeque::new(),
            digest_interval: DIGEST_INTERVAL,
            acked: std::collections::BTreeMap::new(),
            progress: now,
            slow: false,
            keeps_up: true,
            debt: Debt::default(),
            heard: now,
            ignored: Ignored::default(),
            sent: None,
            tried_out: None,
            copies_due: 0,
            useful: 0,
            duplicates: 0,
            ping: None,
            measuring: None,
            measured: now,
            round_trips: RoundTrips::default(),
            coordinate: None,
            balance: None,
            shuffles: Credit::new(now),
            introductions: Default::default(),
            probes: Allowance::default(),
            silent_probes: Allowance::default(),
            history: Allowance::default(),
            calls: Allowance::default(),
            compared: Allowance::default(),
            grafts: Allowance::default(),
            revocations: Allowance::default(),
            unwanted: std::collections::BTreeSet::new(),
            urgency: Urgency::None,
        });
        self.timers.set(Timer::Link(opened.link), now + self.config.connect_timeout);
        if opened.dial.is_none() {
            self.found_dialable(now);
        }
        if errand == Some(Errand::Heal)
            && let Some(link) = self.links.get_mut(opened.link)
        {
            link.debt.heals_until = Some(now + HEALING);
        }
        if opened.dial.is_some() {
            self.send_connect(now, opened.link);
        }
    }

    /// Sends Connect on a link we opened, once our own record is signed.
    pub(crate) fn send_connect(&mut self, now: Time, id: LinkId) {
        let urgent = self.links.flooding().next().is_none();
        let coordinate = self.place_for(id);
        let lacking = self.neighborhood.lacking || self.lacks_helpers(now);
        let (Some(member), Some(link)) = (self.record.clone(), self.links.get_mut(id)) else { return };
        link.state = LinkState::Connecting;
        let connect = Connect {
            epoch: self.me.epoch,
            purpose: link.purpose,
            joining: self.baseline != Baseline::Known,
            urgent,
            kind: link.kind,
            coordinate,
            healing: link.debt.heals_until.is_some(),
            lacking,
            member,
        };
        self.control(id, ControlFrame::Connect(connect));
    }

    pub(crate) fn on_connect(&mut self, now: Time, id: LinkId, connect: Connect) {
        let Some(link) = self.links.get_mut(id) else { return };
        let peer = link.peer;
        if connect.member.facts().node != peer || connect.member.facts().epoch != connect.epoch {
            return self.violation(now, id, "a member record of another node or epoch");
        }
        link.purpose = connect.purpose;
        link.epoch = Some(connect.epoch);
        link.kind = if connect.kind == LinkKind::Far { LinkKind::Far } else { LinkKind::Near };
        // A further link is no better than the first.
        let came_to_mend = self.links.flooding().any(|l| l.peer == peer && l.debt.came_to_mend);
        if let Some(link) = self.links.get_mut(id) {
            link.debt.came_to_mend = came_to_mend;
        }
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
        if self.reject_stale_join(now, id, &connect.member, connect.joining) {
            return self.refuse(now, id, RefuseReason::StaleEpoch);
        }
        match self.judge_duplicate(now, id, None) {
            DuplicateVerdict::Stale => self.refuse(now, id, RefuseReason::StaleEpoch),
            DuplicateVerdict::KeepOld => self.refuse(now, id, RefuseReason::DuplicateNeighbor),
            DuplicateVerdict::Test(old) => self.test_older(now, id, old, connect),
            DuplicateVerdict::KeepNew { drop } => {
                // The replaced link frees its own place.
                let others: Vec<LinkId> =
                    self.links.flooding().map(|l| l.id).filter(|l| Some(*l) != drop).collect();
                let heals = connect.healing && self.lets_heal(now, id, others.len());
                let room = if heals { Room::Free } else { self.room_for(now, id, &connect, others) };
                if let Room::Refused(reason) = room {
                    return self.refuse(now, id, reason);
                }
                if connect.urgent
                    && let Some(link) = self.links.get_mut(id)
                {
                    let made = matches!(room, Room::Instead(_));
                    link.urgency = if made { Urgency::MadeRoom } else { Urgency::Urgent };
                }
                self.welcome(now, id, &connect);
                if let Room::Instead(other) = room {
                    if connect.urgent {
                        self.stats.evicted_for_urgent += 1;
                        self.neighborhood.evicted = Some(now);
                    }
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
        let drop = match self.judge_duplicate(now, id, Some(old)) {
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

    /// Compares a link with the one there is to the same node, `except` apart.
    fn judge_duplicate(&self, now: Time, id: LinkId, except: Option<LinkId>) -> DuplicateVerdict {
        let Some(new) = self.links.get(id) else { return DuplicateVerdict::KeepOld };
        let known = self.members.get(new.peer).map(|member| member.record.facts().epoch);
        if known > new.epoch {
            return DuplicateVerdict::Stale;
        }
        let Some(old) =
            self.links.flooding().find(|l| l.peer == new.peer && l.id != id && Some(l.id) != except)
        else {
            return DuplicateVerdict::KeepNew { drop: None };
        };
        if new.epoch != old.epoch {
            return if new.epoch > old.epoch {
                DuplicateVerdict::KeepNew { drop: Some(old.id) }
            } else {
                DuplicateVerdict::Stale
            };
        }
        if new.opened_by_us() == old.opened_by_us() || now.since(old.since) >= FRESH {
            return DuplicateVerdict::Test(old.id);
        }
        // One was dialed by each side, at once: the one dialed by the larger id is closed.
        let dialed_by_larger = |link: &Link| link.opened_by_us() == (self.me.node > link.peer);
        if dialed_by_larger(new) {
            DuplicateVerdict::KeepOld
        } else {
            DuplicateVerdict::KeepNew { drop: Some(old.id) }
        }
    }

    fn test_older(&mut self, now: Time, id: LinkId, old: LinkId, connect: Connect) {
        let fresh = self.chance.number();
        let Some(link) = self.links.get_mut(old) else { return };
        // A test that is under way answers for this one too.
        let nonce = link.ping.map_or(fresh, |(nonce, _)| nonce);
        let wait = TEST_MIN.max(link.rtt * 2);
        link.ping = Some((nonce, now));
        self.control(old, ControlFrame::Ping(nonce));
        if let Some(link) = self.links.get_mut(id) {
            link.state = LinkState::Testing { old, connect: Box::new(connect) };
            self.timers.set(Timer::Link(id), now + wait);
        }
    }

    /// The older link of a test answered: it stays.
    pub(crate) fn older_answers(&mut self, now: Time, old: LinkId) {
        let testing: Vec<LinkId> = self
            .links
            .iter()
            .filter(|l| matches!(l.state, LinkState::Testing { old: tested, .. } if tested == old))
            .map(|l| l.id)
            .collect();
        for id in testing {
            self.refuse(now, id, RefuseReason::DuplicateNeighbor);
        }
    }

    pub(crate) fn welcome(&mut self, now: Time, id: LinkId, connect: &Connect) {
        let referrals = self.referrals(now, id);
        let (Some(member), Some(link)) = (self.record.clone(), self.links.get(id)) else { return };
        let welcome = Welcome {
            epoch: self.me.epoch,
            joining: self.baseline != Baseline::Known,
            member,
            link_number: link.number,
            referrals,
            coordinate: self.place_for(id),
        };
        // First: the peer may answer with messages and a goodbye at once.
        self.order(Output::Establish { link: id, number: link.number });
        self.control(id, ControlFrame::Welcome(welcome));
        self.learn_place_by_connect(id, connect);
        self.accepted(now, id, connect.member.clone(), connect.joining);
    }

    pub(crate) fn on_welcome(&mut self, now: Time, id: LinkId, welcome: Welcome) {
        let Some(link) = self.links.get_mut(id) else { return };
        let facts = welcome.member.facts();
        if facts.node != link.peer || facts.epoch != welcome.epoch || welcome.link_number != link.number {
            return self.violation(now, id, "a Welcome of another node, epoch or link");
        }
        link.epoch = Some(welcome.epoch);
        let (purpose, number) = (link.purpose, link.number);
        // Of a goodbye too: the other side takes it when the lanes for messages have ended.
        self.order(Output::Establish { link: id, number });
        if self.is_closing() {
            return self.drop_link(now, id, DisconnectReason::LeavingMesh);
        }
        if self.reject_stale_join(now, id, &welcome.member, welcome.joining) {
            self.candidates.pause(facts.node, now + REDIAL_DISPLACED);
            return self.drop_link(now, id, DisconnectReason::DuplicateNeighbor);
        }
        self.learn_place_by_welcome(id, &welcome);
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
        let keep_new = match self.judge_duplicate(now, id, None) {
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
        self.recovery.note_link(now, member.facts().node, id);
        self.announce_replacement(id, &member);
        let apart = self.was_apart(now, id, member.facts().node, joining);
        let status = self.status_on_arrival(now, member.facts().node, joining, apart);
        if let Some(link) = self.links.get_mut(id) {
            link.debt.newcomer = joining;
            link.status = status;
        }
        self.on_member_statement(now, id, member, MemberStatus::Alive);
        self.link_up(now, id, joining);
        if apart && self.links.get(id).is_some_and(Link::carries_floods) {
            self.tell_ended(now, id);
        }
    }

    /// The link may carry everything from here on.
    fn link_up(&mut self, now: Time, id: LinkId, joining: bool) {
        let online = self.links.has_neighbors();
        let Some(peer) = self.links.get(id).map(|link| link.peer) else { return };
        let known = self.links.has_neighbor(peer);
        let Some(link) = self.links.get_mut(id) else { return };
        let (address, purpose) = (link.address, link.purpose);
        link.state = LinkState::Up;
        link.since = now;
        link.progress = now;
        self.timers.cancel(&Timer::Link(id));
        debug_assert!(peer != self.me.node, "nobody is its own neighbor");
        self.acquit(peer);
        self.members.set_linked(peer, true);
        self.answer_questions(peer);
        if purpose == LinkPurpose::Direct {
            self.timers.set(Timer::Link(id), now + DIRECT_IDLE);
            return self.send_waiting_directs(now, peer, id);
        }
        if !online {
            self.tell(Event::Online);
        }
        if !known {
            self.tell(Event::NeighborUp { node: peer, address });
        }
        self.send_status(now, id);
        self.reach.came_online(now);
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
        self.timers.set_by(Timer::Maintain, now);
        self.goodbye_has_link(now);
        self.go_on_break(now);
    }

    fn note_new_neighbor(&mut self, now: Time, id: LinkId) {
        let Some(link) = self.links.get(id) else { return };
        if let Some(address) = self.address_of(link)
            && let Some(address) = self.sane(&address)
        {
            self.neighborhood.sampler.feed(&address);
        }
        let Some(link) = self.links.get(id) else { return };
        if let Some(dial) = link.dial {
            self.stats.links_made += 1;
            self.dialed_link_is_up(now, id, dial);
        } else {
            self.neighborhood.dialable = true;
        }
    }

    pub(crate) fn on_moved(&mut self, id: LinkId, address: std::net::SocketAddr) {
        if let Some(link) = self.links.get_mut(id) {
            link.address = address;
        }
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
        self.candidates.pause(peer, now + self.recovery.pause_after_refusal());
        if busy && self.is_large() {
            self.candidates.spare(peer, now + PAUSE_AFTER_PRUNE);
        }
        self.order(Output::Close { link: id, cause: CloseCause::Done });
        self.on_link_closed(now, id, NeighborLoss::Dropped(DisconnectReason::NotUsefulNeighbor));
        self.refused_by(peer, purpose);
    }

    pub(crate) fn on_dial_failed(
        &mut self,
        now: Time,
        id: DialId,
        address: Option<std::net::SocketAddr>,
        failure: DialFailure,
    ) {
        let Some(dial) = self.dials.remove(&id) else { return };
        self.dial_came_to_nothing(now, Some(id), None);
        if let Some(key) = dial.candidate {
            let isolated = self.links.flooding().next().is_none();
            let given_up = match &failure {
                DialFailure::Oneself => {
                    self.candidates.failed_for_long(key, now, &mut self.chance);
                    false
                }
                DialFailure::Refused { reason, retry_after } => {
                    // Nothing of these changes by itself soon. An unknown mesh does: the node
                    // there may be about to join it.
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
                    let asked = retry_after.map(|after| after.min(PAUSE_ASKED_MAX));
                    let pause = asked.or(lasting.then_some(PAUSE_REFUSED));
                    self.candidates.failed(key, pause, isolated, now, &mut self.chance)
                }
                DialFailure::Unacceptable { .. } => {
                    self.candidates.failed(key, Some(PAUSE_REFUSED), isolated, now, &mut self.chance)
                }
                DialFailure::Unreachable(_) | DialFailure::WrongNode(_) => {
                    self.candidates.failed(key, None, isolated, now, &mut self.chance)
                }
            };
            // Its slot would name it again before its pause is over.
            if let (true, Some(node)) = (given_up, dial.node) {
                self.neighborhood.sampler.forget(node);
            }
        } else if let Some(node) = dial.node {
            match dial.errand {
                Errand::Audit => return self.audit_failed(now, node, &failure),
                Errand::Heal => {
                    let hurry = self.seeks_past(now);
                    return self.reservoir.failed(node, hurry, now, &mut self.chance);
                }
                Errand::Direct | Errand::Neighbor => match &failure {
                    DialFailure::Unreachable(_) | DialFailure::WrongNode(_) => self.no_way_to(now, node),
                    // Whoever said no says so again.
                    _ => self.fail_waiting_directs(node),
                },
            }
        }
        // Whoever left in the meantime is not expected to answer.
        let left = dial.node.is_some_and(|node| {
            self.members.get(node).is_some_and(|member| member.status != MemberStatus::Alive)
        });
        let expected = left && matches!(failure, DialFailure::Unreachable(_));
        if failure != DialFailure::Oneself && !expected {
            self.tell(Event::DialFailed { node: dial.node, address, failure });
        }
        self.timers.set_by(Timer::Maintain, now);
    }

    /// Other neighbors this one may try, at random.
    pub(crate) fn referrals(&mut self, now: Time, to: LinkId) -> Vec<NodeAddress> {
        if !self.candidates.takes_hearsay() {
            return Vec::new();
        }
        let peer = self.links.get(to).map(|l| l.peer);
        // All members keep the same sample: it would be dialed by all. So of a large mesh the
        // candidates are told, and the neighbors.
        let complete = self.members.is_complete();
        let records: Vec<&MemberRecord> = self
            .members
            .iter()
            .filter(|m| is_present(m) && Some(m.record.facts().node) != peer)
            .filter(|m| complete || self.links.up_to(m.record.facts().node).is_some())
            .map(|m| &m.record)
            .filter(|record| !record.facts().addresses.is_empty())
            .collect();
        let count = if complete { REFERRALS_MAX } else { records.len() };
        let chosen = self.chance.sample(records, count);
        let mut known: Vec<NodeAddress> = chosen.into_iter().filter_map(MemberRecord::address).collect();
        if !complete {
            let told = self.candidates.to_tell(REFERRALS_MAX, now, &mut self.chance, |_| false);
            known.extend(told.into_iter().map(|told| told.address).filter(|a| Some(a.node()) != peer));
        }
        self.chance.sample(known, REFERRALS_MAX)
    }

    pub(crate) fn learn_referrals(&mut self, now: Time, referrals: &[NodeAddress]) {
        for referral in referrals {
            self.hear_of(now, referral, Source::Hearsay);
        }
    }
}
