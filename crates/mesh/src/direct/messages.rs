//! Sending and receiving of direct messages. A direct message goes to one member, over an existing link or a
//! newly dialed one.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::limits::DIRECT_PAYLOAD_MAX;
use peerchannel_wire::{
    ControlFrame, DisconnectReason, Extension, LinkKind, LinkPurpose, MemberStatus, NodeId,
};

use super::{Direct, Env};
use crate::context::{Context, Dial, DialPurpose, Leaving, Timer};
use crate::input::{Candidate, LinkId};
use crate::links::LinkState;
use crate::output::{DirectError, Event, Farewell, Output};
use crate::time::Time;

/// Maximum number of unacknowledged direct messages: 32 MiB at 32 KiB each.
const PENDING_MAX: usize = 1024;

/// Maximum bytes of unacknowledged direct messages per link. This is half of the link's control queue,
/// because an overflow of that queue closes the link.
const WINDOW_BYTES: usize = 128 * 1024;

/// Bytes that a direct message occupies in a link's control queue in addition to its payload.
const FRAME_BYTES: usize = 96;

/// Maximum number of links on which this node tries to send one direct message. Without this limit, a peer
/// that keeps closing links could cause unlimited dials.
const ATTEMPTS_MAX: u8 = 3;

/// Overall timeout for a direct message.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Time that this node gives a dial to a member before it tries hole punching. If the dial is still
/// unanswered then, this node assumes that the member is behind NAT, and requests an introduction. The value
/// is longer than an intercontinental handshake takes.
const HEAD_START: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Pending {
    to: NodeId,
    /// The payload, or `None` if the application only wants a link on which to open a byte stream.
    payload: Option<Bytes>,
    /// The link on which the message was sent.
    sent: Option<LinkId>,
    attempts: u8,
}

impl Pending {
    fn cost(&self) -> usize {
        self.payload.as_ref().map_or(0, |payload| payload.len() + FRAME_BYTES)
    }
}

/// Returns whether `reason` is a routine disconnect, after which the two nodes are still willing to exchange
/// messages.
fn is_routine(reason: DisconnectReason) -> bool {
    use DisconnectReason::{DuplicateNeighbor, Idle, NotUsefulNeighbor};
    matches!(reason, DuplicateNeighbor | NotUsefulNeighbor | Idle)
}

/// Returns whether a link to `node` is up or being established.
fn is_dialed(env: &Env<'_>, node: NodeId) -> bool {
    let ends = |state: &LinkState| matches!(state, LinkState::Draining(_) | LinkState::Finishing);
    env.links.iter().any(|link| link.peer == node && !ends(&link.state))
        || env.cx.dials.values().any(|dial| dial.node == Some(node))
}

impl Direct {
    /// Implements `Node::send_direct`.
    pub(crate) fn send_direct(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        to: NodeId,
        payload: Bytes,
    ) -> Result<u64, DirectError> {
        if payload.len() > DIRECT_PAYLOAD_MAX {
            return Err(DirectError::TooLarge { size: payload.len(), limit: DIRECT_PAYLOAD_MAX });
        }
        self.reach(env, now, to, Some(payload))
    }

    /// Starts establishing a link to `member`, unless one is already up. Implements `Node::approach`.
    pub(crate) fn approach(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        member: NodeId,
    ) -> Result<Option<u64>, DirectError> {
        if env.links.up_to(member).is_some() {
            return Ok(None);
        }
        match self.candidate_for(env, member) {
            Ok(_) | Err(DirectError::Unreachable) => {}
            Err(error) => return Err(error),
        }
        if self.pending.len() >= PENDING_MAX {
            return Err(DirectError::TooMany(PENDING_MAX));
        }
        if !self.request_introduction(env, now, member) {
            return Err(DirectError::Unreachable);
        }
        env.cx.timers.set_by(Timer::Introduce(member), now + HEAD_START);
        Ok(Some(self.expect(env.cx, now, member, None)))
    }

    fn reach(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        to: NodeId,
        payload: Option<Bytes>,
    ) -> Result<u64, DirectError> {
        let way = self.candidate_for(env, to);
        if let Err(error) = way
            && error != DirectError::Unreachable
        {
            return Err(error);
        }
        if self.pending.len() >= PENDING_MAX {
            return Err(DirectError::TooMany(PENDING_MAX));
        }
        let link = env.links.up_to(to).map(|link| link.id);

        if link.is_none() {
            match way {
                Ok(candidate) if !is_dialed(env, to) => self.dial_for_direct(env, to, candidate),
                Err(error) if !is_dialed(env, to) && !self.request_introduction(env, now, to) => {
                    return Err(error);
                }
                _ => {}
            }
            // Also set the timer if a dial for another purpose is pending, since that dial may fail.
            env.cx.timers.set_by(Timer::Introduce(to), now + HEAD_START);
        }
        let token = self.expect(env.cx, now, to, payload);
        if let Some(link) = link {
            self.send_waiting_directs(env, now, to, link);
        }
        Ok(token)
    }

    /// Registers a pending message or link request, starts its timeout and returns its token.
    fn expect(&mut self, cx: &mut Context, now: Time, to: NodeId, payload: Option<Bytes>) -> u64 {
        let token = self.next_token;
        self.next_token += 1;
        self.pending.insert(token, Pending { to, payload, sent: None, attempts: 0 });
        cx.timers.set(Timer::Direct(token), now + DIRECT_TIMEOUT);
        token
    }

    /// Returns the addresses at which to open a byte stream to `member`, and restarts the idle timeout of any
    /// direct link to it. Implements `Node::way_for_stream`.
    pub(crate) fn way_for_stream(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        member: NodeId,
    ) -> Result<Candidate, DirectError> {
        let way = self.candidate_for(env, member)?;
        if let Some(link) = env.links.up_to(member).filter(|link| link.purpose == LinkPurpose::Direct) {
            let id = link.id;
            env.links.refresh_idle_timeout(env.cx, now, id);
            // The peer's core does not see the stream either, so reset its idle timer with a ping.
            let nonce = env.cx.rng.number();
            env.cx.send_control(id, ControlFrame::Ping(nonce));
        }
        Ok(way)
    }

    fn candidate_for(&self, env: &Env<'_>, member: NodeId) -> Result<Candidate, DirectError> {
        if env.cx.leaving != Leaving::No {
            return Err(DirectError::Leaving);
        }
        if env.cx.is_suspended() {
            return Err(DirectError::Suspended);
        }
        if env.policy.bans().has(member) {
            return Err(DirectError::Banned);
        }
        if let Some(link) = env.links.up_to(member) {
            return Ok(Candidate { node: Some(member), addresses: vec![link.address] });
        }
        let known = env.membership.members().get(member).ok_or(DirectError::UnknownMember)?;
        if let Some(absent) = self.absence(env, member) {
            return Err(absent);
        }
        let address = known.record.address().ok_or(DirectError::Unreachable)?;
        Ok(Candidate { node: Some(member), addresses: address.addresses().to_vec() })
    }

    /// Sends the direct messages queued for `peer` on link `id`, and stops when `WINDOW_BYTES` are
    /// unacknowledged. If earlier messages to `peer` are still unacknowledged on another link, sends nothing,
    /// so that the messages stay in order.
    pub(crate) fn send_waiting_directs(&mut self, env: &mut Env<'_>, now: Time, peer: NodeId, id: LinkId) {
        let in_flight =
            || self.pending.values().filter(|pending| pending.to == peer && pending.sent.is_some());
        let mut open = in_flight().all(|pending| pending.sent == Some(id));
        let mut bytes: usize = in_flight().map(Pending::cost).sum();
        let mut linked = Vec::new();
        let waiting =
            self.pending.iter_mut().filter(|(_, pending)| pending.to == peer && pending.sent.is_none());
        for (&nonce, pending) in waiting {
            bytes += pending.cost();
            open &= bytes <= WINDOW_BYTES;
            match &pending.payload {
                None => linked.push(nonce),
                Some(payload) if open => {
                    env.cx.send_control(id, ControlFrame::Direct { nonce, payload: payload.clone() });
                    pending.sent = Some(id);
                    pending.attempts += 1;
                }
                Some(_) => {}
            }
        }
        for token in linked {
            self.finish_direct(env.cx, token, Ok(()));
        }
        env.links.refresh_idle_timeout(env.cx, now, id);
    }

    /// Sends the direct messages queued for `peer`, dialing a new link if necessary. Called when earlier
    /// messages to `peer` have completed.
    fn send_next(&mut self, env: &mut Env<'_>, now: Time, peer: NodeId) {
        if !self.wants(peer) {
            return;
        }
        if let Some(link) = env.links.up_to(peer).map(|link| link.id) {
            return self.send_waiting_directs(env, now, peer, link);
        }
        env.cx.timers.set_by(Timer::Introduce(peer), now + HEAD_START);
        match self.candidate_for(env, peer) {
            Ok(candidate) if !is_dialed(env, peer) => self.dial_for_direct(env, peer, candidate),
            Ok(_) | Err(DirectError::Unreachable) => {}
            Err(error) => self.fail_directs(env.cx, |p| p.to == peer && p.sent.is_none(), error),
        }
    }

    pub(crate) fn on_direct(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        nonce: u64,
        payload: Bytes,
    ) {
        let Some(link) = env.links.get(from) else { return };
        let peer = link.peer;
        env.cx.emit(Event::Direct { from: peer, payload });
        env.cx.send_control(from, ControlFrame::DirectAck { nonce });
        env.links.refresh_idle_timeout(env.cx, now, from);
    }

    pub(crate) fn on_direct_ack(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, nonce: u64) {
        if self.pending.get(&nonce).is_some_and(|pending| pending.sent == Some(from)) {
            self.finish_direct(env.cx, nonce, Ok(()));
        }
        // Even a late acknowledgement shows that the queue is moving again.
        if let Some(link) = env.links.get(from) {
            self.send_next(env, now, link.peer);
        }
    }

    /// Fails a direct message that timed out. The next queued message is not sent yet, because the failed
    /// message may still occupy the link's send queue.
    pub(crate) fn on_direct_deadline(&mut self, cx: &mut Context, token: u64) {
        if let Some(pending) = self.pending.get(&token) {
            let error = if pending.sent.is_some() { DirectError::Lost } else { DirectError::Unreachable };
            self.finish_direct(cx, token, Err(error));
        }
    }

    /// Sends `farewell`, the last frame of a closing link.
    ///
    /// A `Disconnect` that reports no fault is delayed until the peer has acknowledged the direct messages
    /// sent on the link. The delay is needed because this node stops reading a link after sending its last
    /// frame, and would miss those acknowledgements.
    pub(crate) fn finish_link(&mut self, cx: &mut Context, link: LinkId, farewell: Farewell) {
        let routine = matches!(&farewell, Farewell::Disconnect(disconnect) if is_routine(disconnect.reason));
        if routine && self.awaits_ack(link) {
            self.farewells.insert(link, Some(farewell));
        } else {
            cx.push_output(Output::Finish { link, farewell });
        }
    }

    /// Sends `farewell` at once if it reports a fault and a routine `Disconnect` is still delayed on the
    /// link. The routine `Disconnect` is discarded.
    ///
    /// Because of the fault, this node's acknowledgement of a direct message may have been dropped. A routine
    /// `Disconnect` would make the peer resend that message, and this node would deliver it twice.
    pub(crate) fn override_farewell(&mut self, cx: &mut Context, link: LinkId, farewell: Farewell) {
        let fault = matches!(&farewell, Farewell::Disconnect(disconnect) if !is_routine(disconnect.reason));
        if fault && self.farewells.get_mut(&link).and_then(Option::take).is_some() {
            cx.push_output(Output::Finish { link, farewell });
        }
    }

    /// Ends the wait for acknowledgements of direct messages on a closing link. Called when the link's timer
    /// expires. If the link's last frame was delayed for those acknowledgements and is still unsent, sends it
    /// now.
    ///
    /// Returns `true` if the frame had been delayed. The caller must then give the link more time to close.
    pub(crate) fn end_delay(&mut self, cx: &mut Context, link: LinkId) -> bool {
        let Some(delayed) = self.farewells.remove(&link) else { return false };
        if let Some(farewell) = delayed {
            cx.push_output(Output::Finish { link, farewell });
        }
        true
    }

    /// Handles a frame that arrives while this node delays its `Disconnect` to wait for acknowledgements.
    /// Direct messages are still accepted, because the peer may be waiting for acknowledgements too.
    pub(crate) fn on_finishing_link(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: LinkId,
        frame: ControlFrame,
    ) {
        if self.farewells.get(&id).is_none_or(Option::is_none) {
            return;
        }
        match frame {
            ControlFrame::Direct { nonce, payload } if nonce != Extension::NONCE => {
                self.on_direct(env, now, id, nonce, payload);
            }
            ControlFrame::DirectAck { nonce } => self.on_direct_ack(env, now, id, nonce),
            ControlFrame::Disconnect(disconnect) => self.on_disconnect(env, now, id, disconnect.reason),
            _ => {}
        }
    }

    /// Handles a peer's `Disconnect`. If the `Disconnect` reports no fault, resends the direct messages that
    /// the peer has not acknowledged. No message is delivered twice, because a peer acknowledges every
    /// message that it accepted before it disconnects.
    pub(crate) fn on_disconnect(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: LinkId,
        reason: DisconnectReason,
    ) {
        let Some(peer) = env.links.get(id).map(|link| link.peer) else { return };
        if !is_routine(reason) || !self.awaits_ack(id) {
            return;
        }
        for pending in self.pending.values_mut().filter(|pending| pending.sent == Some(id)) {
            pending.sent = None;
        }
        self.release_farewell(env.cx, id);
        let exhausted = |p: &Pending| p.to == peer && p.sent.is_none() && p.attempts >= ATTEMPTS_MAX;
        self.fail_directs(env.cx, exhausted, DirectError::Unreachable);
        self.send_next(env, now, peer);
    }

    fn awaits_ack(&self, link: LinkId) -> bool {
        self.pending.values().any(|pending| pending.sent == Some(link))
    }

    fn release_farewell(&mut self, cx: &mut Context, link: LinkId) {
        if self.farewells.contains_key(&link)
            && !self.awaits_ack(link)
            && let Some(farewell) = self.farewells.get_mut(&link).and_then(Option::take)
        {
            cx.push_output(Output::Finish { link, farewell });
        }
    }

    /// Removes the direct messaging state of a broken link. Messages that were sent on the link but not
    /// acknowledged fail as lost: they may or may not have arrived.
    pub(crate) fn forget_link(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        self.introduction_limits.remove(id);
        self.farewells.remove(&id);
        let Some(peer) = self.pending.values().find(|pending| pending.sent == Some(id)).map(|p| p.to) else {
            return;
        };
        self.fail_directs(env.cx, |pending| pending.sent == Some(id), DirectError::Lost);
        self.send_next(env, now, peer);
    }

    /// Handles a failed dial to the recipient of a direct message. Requests an introduction, because the
    /// recipient may be able to dial this node instead.
    pub(crate) fn on_direct_dial_failed(&mut self, env: &mut Env<'_>, now: Time, node: NodeId) {
        if self.wants(node) && env.links.up_to(node).is_none() && !self.request_introduction(env, now, node) {
            self.fail_waiting_directs(env.cx, node);
        }
    }

    /// Requests an introduction if the dial to `node` has produced no link within `HEAD_START`.
    pub(crate) fn on_head_start_over(&mut self, env: &mut Env<'_>, now: Time, node: NodeId) {
        if !self.wants(node) {
            return;
        }
        if !env.links.reaches(node) && env.links.up_to(node).is_none() {
            self.request_introduction(env, now, node);
        }
        // Check again later: a pending link may fail, and a reply may be lost.
        env.cx.timers.set(Timer::Introduce(node), now + HEAD_START);
    }

    /// Fails the messages queued for a node that cannot be dialed, unless a link to it is already up.
    pub(crate) fn on_dial_refused(&mut self, env: &mut Env<'_>, node: NodeId) {
        if env.links.up_to(node).is_none() {
            self.fail_waiting_directs(env.cx, node);
        }
    }

    pub(crate) fn fail_waiting_directs(&mut self, cx: &mut Context, node: NodeId) {
        self.fail_directs(
            cx,
            |pending| pending.to == node && pending.sent.is_none(),
            DirectError::Unreachable,
        );
    }

    /// Handles a refused link. A member that refuses a neighbor link may still accept a direct link.
    pub(crate) fn refused_by(&mut self, env: &mut Env<'_>, peer: NodeId, purpose: LinkPurpose) {
        if !self.wants(peer) || env.links.reaches(peer) || env.links.up_to(peer).is_some() {
            return;
        }
        match self.candidate_for(env, peer) {
            Ok(candidate) if purpose == LinkPurpose::Neighbor => self.dial_for_direct(env, peer, candidate),
            _ => self.fail_waiting_directs(env.cx, peer),
        }
    }

    /// Fails all messages that have not been sent yet.
    pub(crate) fn fail_directs_unsent(&mut self, cx: &mut Context, error: DirectError) {
        self.fail_directs(cx, |pending| pending.sent.is_none(), error);
    }

    /// Fails the unsent messages to a member that has left, failed or suspended.
    pub(crate) fn fail_directs_to_absent(&mut self, env: &mut Env<'_>, node: NodeId) {
        if let Some(absent) = self.absence(env, node) {
            self.fail_directs(env.cx, |pending| pending.to == node && pending.sent.is_none(), absent);
        }
    }

    /// Returns the error for a member that the member table lists as left, failed or suspended.
    fn absence(&self, env: &Env<'_>, node: NodeId) -> Option<DirectError> {
        let member = env.membership.members().get(node)?;
        let ends = |state: &LinkState| matches!(state, LinkState::Draining(_) | LinkState::Finishing);
        match member.status {
            MemberStatus::Left => Some(DirectError::MemberLeft),
            // A member with an open link is alive, whatever other members report.
            MemberStatus::Failed => {
                let linking = env.links.iter().any(|link| link.peer == node && !ends(&link.state));
                (!linking).then_some(DirectError::MemberFailed)
            }
            MemberStatus::Alive => member.record.facts().suspended.then_some(DirectError::MemberSuspended),
        }
    }

    pub(crate) fn fail_all_directs(&mut self, cx: &mut Context, error: DirectError) {
        self.fail_directs(cx, |_| true, error);
    }

    fn fail_directs(&mut self, cx: &mut Context, which: impl Fn(&Pending) -> bool, error: DirectError) {
        let failed: Vec<u64> =
            self.pending.iter().filter(|(_, p)| which(p)).map(|(token, _)| *token).collect();
        for token in failed {
            self.finish_direct(cx, token, Err(error));
        }
    }

    fn finish_direct(&mut self, cx: &mut Context, token: u64, result: Result<(), DirectError>) {
        if let Some(link) = self.pending.remove(&token).and_then(|pending| pending.sent) {
            self.release_farewell(cx, link);
        }
        cx.timers.cancel(&Timer::Direct(token));
        cx.emit(Event::DirectDone { token, result });
    }

    /// Dials a link that carries only direct messages.
    pub(super) fn dial_for_direct(&mut self, env: &mut Env<'_>, node: NodeId, candidate: Candidate) {
        debug_assert!(
            env.links.iter().all(|l| l.peer != node || l.purpose == LinkPurpose::Direct || !l.is_up())
        );
        let purpose = DialPurpose::Direct;
        let dial = env.policy.register_dial(
            env.cx,
            env.links,
            Dial { candidate: None, node: Some(node), kind: LinkKind::Near, purpose },
        );
        env.cx.push_output(Output::Dial { dial, candidate });
    }

    /// Returns whether a pending direct message or link request still waits for a link to `node`, or for send
    /// capacity on that link.
    pub(super) fn wants(&self, node: NodeId) -> bool {
        self.pending.values().any(|pending| pending.to == node && pending.sent.is_none())
    }
}
