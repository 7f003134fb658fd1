//! The handling of the packets that a connected client sends (MQTT 5 chapter 3).

use std::sync::Arc;

use mqtt_proto::v5::{
    Disconnect, DisconnectReasonCode, Packet, Puback, PubackReasonCode, Pubcomp, PubcompReasonCode, Publish,
    Pubrec, PubrecReasonCode, Pubrel, PubrelReasonCode, RetainHandling, Suback, Subscribe,
    SubscribeReasonCode, SubscriptionOptions, Unsuback, Unsubscribe, UnsubscribeReasonCode,
};
use mqtt_proto::{Pid, QoS, QosPid, TopicFilter};

use super::connection::Connection;
use super::context::{Context, Incident, Ticket};
use super::ids::SessionId;
use super::progress::SessionPosition;
use super::publisher::{Published, Publisher, Rejection, Sender, Uplink};
use super::session::{Options, Session, Start};
use super::sessions::Sessions;
use crate::auth::Access;
use crate::codec::{Fault, Version};
use crate::topic;

/// Number of retained messages that a client's filters are compared with before its input pauses, so that others get
/// the engine's lock.
const SCANNED_MAX: usize = 20_000;

/// How far another member's clock may be behind, without a new subscription skipping its messages as old.
const CLOCK_MARGIN_MS: u64 = 2000;

/// What became of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It was handled, and its reply waits for this ticket.
    Handled(Ticket),
    /// It must be handled again later.
    Deferred,
    /// It was a DISCONNECT.
    Ended,
}

/// One packet's view of the engine.
pub(super) struct Request<'a, U> {
    pub(super) cx: &'a mut Context,
    pub(super) connection: &'a mut Connection,
    pub(super) id: SessionId,
    pub(super) sessions: &'a mut Sessions,
    pub(super) publisher: &'a mut Publisher<U>,
}

impl<U: Uplink> Request<'_, U> {
    pub(super) fn handle(mut self, packet: Packet) -> Result<Outcome, Fault> {
        let cx = &mut *self.cx;
        let session = &mut self.sessions.hub_mut()[self.id];
        let key = session.record_key();
        match packet {
            Packet::Publish(publish) => return self.publish(publish),
            Packet::Subscribe(subscribe) => return self.subscribe(subscribe),
            Packet::Unsubscribe(unsubscribe) => return Ok(self.unsubscribe(unsubscribe)),
            Packet::Disconnect(disconnect) => return self.disconnect(&disconnect),
            Packet::Pingreq => self.connection.send(Packet::Pingresp),
            Packet::Puback(puback) => session.outbound.on_acknowledged(cx, puback.pid),
            Packet::Pubrec(pubrec) if pubrec.reason_code as u8 >= 0x80 => {
                session.outbound.on_acknowledged(cx, pubrec.pid);
            }
            Packet::Pubrec(Pubrec { pid, .. }) => {
                let ticket = session.outbound.on_received(cx, pid, key);
                let code =
                    ticket.map_or(PubrelReasonCode::PacketIdentifierNotFound, |_| PubrelReasonCode::Success);
                return Ok(self.reply(Pubrel::new(pid, code), ticket.unwrap_or(0)));
            }
            Packet::Pubrel(Pubrel { pid, .. }) => {
                self.connection.note_released();
                let is_known = session.inbound.release(pid.value());
                let code = if is_known {
                    PubcompReasonCode::Success
                } else {
                    PubcompReasonCode::PacketIdentifierNotFound
                };
                // Otherwise a restart could bring the identifier back, and the next message with it would be dropped.
                let ticket = self.save_if_persistent();
                return Ok(self.reply(Pubcomp::new(pid, code), ticket));
            }
            Packet::Pubcomp(pubcomp) => session.outbound.on_completed(cx, pubcomp.pid),
            _ => return Err(Fault::protocol("a connected client may not send this packet")),
        }
        Ok(Outcome::Handled(0))
    }

    fn publish(&mut self, mut packet: Publish) -> Result<Outcome, Fault> {
        self.connection.check_features(&packet)?;
        self.connection.resolve_alias(&mut packet)?;
        if packet.topic_name.is_empty() || packet.properties.subscription_id.is_some() {
            return Err(Fault::protocol("a PUBLISH needs a topic, and no subscription identifier"));
        }
        let qos_pid = packet.qos_pid;
        let session = &mut self.sessions.hub_mut()[self.id];
        let mut retry = None;
        let mut may_be_dropped = false;
        match qos_pid {
            QosPid::Level0 if packet.dup => {
                return Err(Fault::protocol("a QoS 0 message cannot be a duplicate"));
            }
            QosPid::Level0 | QosPid::Level1(_) => {}
            QosPid::Level2(pid) if session.inbound.contains(pid.value()) => {
                let exchange = (session.key, pid.value());
                self.publisher.uplink().confirm_again(exchange);
                let ticket = self.save_if_persistent().max(self.cx.ticket());
                return Ok(self.reply(Pubrec::new_success(pid), ticket));
            }
            QosPid::Level2(pid) if session.is_persistent() => {
                let id = session.inbound.retry_id(pid.value(), &packet);
                if packet.dup && !self.publisher.is_published(id) && session.retries.request_search(self.cx) {
                    return Ok(Outcome::Deferred);
                }
                retry = Some(((session.key, pid.value()), id));
                may_be_dropped = session.retries.note_message(&packet);
                self.connection.check_window()?;
            }
            QosPid::Level2(_) => self.connection.check_window()?,
        }
        let topic = packet.topic_name.clone();
        let client = session.subscriptions.has_no_local().then(|| session.client_id.clone());
        let key = Some(session.key);
        let is_lagging = session.outbound.progress().is_some_and(SessionPosition::is_lagging);
        let result = if !self.sessions.hub().allows(self.id, Access::Write, &topic) {
            Err(Rejection::Refused(PubackReasonCode::NotAuthorized, "the ACL denies writing".to_owned()))
        } else if retry.is_some_and(|(_, id)| self.publisher.is_published(id)) {
            Ok(Published::default())
        } else {
            let source = self.sessions.hub().retain_source(self.id, &packet);
            let sender =
                Sender { key, client, source, retry, may_be_dropped, is_lagging, ..Sender::default() };
            self.publisher.publish(self.cx, self.sessions, packet, sender)
        };
        let (code, problem) = match &result {
            Ok(Published { ticket, congested, .. }) => {
                // A client that waited for itself could not send its acknowledgements.
                self.connection.blocked_by = congested.filter(|id| *id != self.id);
                return Ok(self.acknowledge(qos_pid, *ticket));
            }
            Err(Rejection::Busy | Rejection::Crowded) => return Ok(Outcome::Deferred),
            Err(Rejection::Full(problem) | Rejection::Oversized(problem)) => {
                (PubackReasonCode::QuotaExceeded, problem)
            }
            Err(Rejection::Refused(code, problem)) => (*code, problem),
        };
        let client = self.session().client_id.clone();
        let topic = abbreviate(&topic);
        self.cx.report(Incident::Rejected, &client, format_args!("cannot publish on {topic:?}: {problem}"));
        let is_v3 = self.connection.peer.version == Version::V3;
        match result {
            _ if qos_pid == QosPid::Level0 => Ok(Outcome::Handled(0)),
            // MQTT 3 cannot refuse. Like Mosquitto, acknowledge what would otherwise be sent forever.
            Err(Rejection::Oversized(_) | Rejection::Refused(PubackReasonCode::NotAuthorized, _))
                if is_v3 =>
            {
                Ok(self.acknowledge(qos_pid, 0))
            }
            _ if is_v3 => Err(Fault::new(
                DisconnectReasonCode::QuotaExceeded,
                "MQTT 3 has no other way to refuse a message",
            )),
            Err(Rejection::Full(_)) if self.connection.is_bridge => Err(Fault::new(
                DisconnectReasonCode::QuotaExceeded,
                "the other broker must keep the message for now",
            )),
            _ => Ok(self.refuse(qos_pid, code, problem)),
        }
    }

    fn acknowledge(&mut self, qos_pid: QosPid, ticket: Ticket) -> Outcome {
        let Some(pid) = qos_pid.pid() else { return Outcome::Handled(0) };
        if qos_pid.qos() == QoS::Level1 {
            return self.reply(Puback::new_success(pid), ticket);
        }
        self.connection.note_received();
        self.sessions.hub_mut()[self.id].inbound.insert(pid.value());
        let ticket = self.save_if_persistent().max(ticket);
        self.reply(Pubrec::new_success(pid), ticket)
    }

    fn refuse(&mut self, qos_pid: QosPid, code: PubackReasonCode, problem: &str) -> Outcome {
        let Some(pid) = qos_pid.pid() else { return Outcome::Handled(0) };
        let reason: Option<Arc<str>> = self.connection.peer.wants_reasons.then(|| problem.into());
        if qos_pid.qos() == QoS::Level1 {
            let mut puback = Puback::new(pid, code);
            puback.properties.reason_string = reason;
            self.reply(puback, 0)
        } else {
            let code = PubrecReasonCode::from_u8(code as u8).unwrap_or(PubrecReasonCode::UnspecifiedError);
            let mut pubrec = Pubrec::new(pid, code);
            pubrec.properties.reason_string = reason;
            self.reply(pubrec, 0)
        }
    }

    fn subscribe(&mut self, Subscribe { pid, properties, topics }: Subscribe) -> Result<Outcome, Fault> {
        let id = properties.subscription_id.map(|id| id.value());
        if id == Some(0) || topics.iter().any(|(filter, options)| filter.is_shared() && options.no_local) {
            return Err(Fault::protocol(
                "a subscription has the identifier 0, or is shared and has No Local",
            ));
        }
        for (filter, options) in topics.iter().skip(self.connection.granted.len()) {
            if self.connection.scanned >= SCANNED_MAX || !self.sessions.hub_mut().pace(filter, self.cx.now.ms)
            {
                return Ok(Outcome::Deferred);
            }
            let code = self.subscribe_to(filter, *options, id);
            self.connection.granted.push(code);
        }
        let codes = std::mem::take(&mut self.connection.granted);
        Ok(self.reply_when_saved(pid, |pid| Suback::new(pid, codes).into()))
    }

    fn subscribe_to(
        &mut self,
        filter: &TopicFilter,
        asked: SubscriptionOptions,
        id: Option<u32>,
    ) -> SubscribeReasonCode {
        let earlier = self.session().subscriptions.get(filter).copied();
        if let Some((code, problem)) = self.check_filter(filter, earlier.is_none()) {
            let client = self.session().client_id.clone();
            let filter = abbreviate(filter);
            self.cx.report(
                Incident::Rejected,
                &client,
                format_args!("cannot subscribe to {filter:?}: {problem}"),
            );
            return code;
        }
        // What a subscription with QoS 0 has matched was not queued, and must not be replayed now.
        let start = match earlier {
            Some(earlier) if earlier.qos > QoS::Level0 || filter.is_shared() => earlier.start,
            _ => self.start_now(),
        };
        let qos = asked.max_qos.min(self.connection.limits.qos_max);
        let options = Options {
            // A consumer group delivers at least once.
            qos: if filter.is_shared() { qos.min(QoS::Level1) } else { qos },
            no_local: asked.no_local || self.connection.is_bridge,
            retain_as_published: asked.retain_as_published || self.connection.is_bridge,
            id,
            start,
        };
        self.sessions.subscribe(self.cx, self.id, filter, options);
        let wants_retained = match asked.retain_handling {
            RetainHandling::SendAtSubscribe => true,
            RetainHandling::SendAtSubscribeIfNotExist => earlier.is_none(),
            RetainHandling::DoNotSend => false,
        };
        if wants_retained && !filter.is_shared() {
            let hub = self.sessions.hub_mut();
            self.connection.scanned += self.publisher.send_retained(self.cx, hub, self.id, filter);
        }
        [SubscribeReasonCode::GrantedQoS0, SubscribeReasonCode::GrantedQoS1, SubscribeReasonCode::GrantedQoS2]
            [options.qos as usize]
    }

    fn start_now(&mut self) -> Start {
        let wall_ms = self.cx.now.wall_ms;
        let margin_ms = if self.publisher.uplink().is_alone() { 0 } else { CLOCK_MARGIN_MS };
        let is_lagging = self.session().outbound.progress().is_some_and(SessionPosition::is_lagging);
        let skips_before_ms = if is_lagging { wall_ms.saturating_sub(margin_ms) } else { 0 };
        Start { last_publish: self.publisher.position(), wall_ms, skips_before_ms }
    }

    fn check_filter(
        &self,
        filter: &TopicFilter,
        is_new: bool,
    ) -> Option<(SubscribeReasonCode, &'static str)> {
        let hub = self.sessions.hub();
        if !topic::is_well_formed(filter) {
            Some((SubscribeReasonCode::TopicFilterInvalid, "a wildcard must be a whole level"))
        } else if !topic::is_within_limits(filter) {
            Some((SubscribeReasonCode::TopicFilterInvalid, "a filter may have 2,048 bytes and 200 levels"))
        } else if !hub.allows_filter(self.id, topic::unshared(filter)) {
            Some((SubscribeReasonCode::NotAuthorized, "the ACL denies reading every topic that it matches"))
        } else if !self.publisher.may_subscribe(filter) {
            Some((SubscribeReasonCode::NotAuthorized, "the listener's rights in the mesh do not allow it"))
        } else if is_new && !hub.has_room(self.id, filter) {
            Some((SubscribeReasonCode::QuotaExceeded, "there are too many subscriptions"))
        } else {
            None
        }
    }

    fn unsubscribe(&mut self, Unsubscribe { pid, topics, .. }: Unsubscribe) -> Outcome {
        let mut remove = |filter| {
            let existed = self.sessions.unsubscribe(self.cx, self.id, filter);
            if existed {
                UnsubscribeReasonCode::Success
            } else {
                UnsubscribeReasonCode::NoSubscriptionExisted
            }
        };
        let codes = topics.iter().map(&mut remove).collect();
        self.reply_when_saved(pid, |pid| Unsuback::new(pid, codes).into())
    }

    fn disconnect(&mut self, disconnect: &Disconnect) -> Result<Outcome, Fault> {
        let session = &mut self.sessions.hub_mut()[self.id];
        match disconnect.properties.session_expiry_interval {
            Some(1..) if session.expiry_s == 0 => {
                return Err(Fault::protocol(
                    "a session without an expiry interval cannot get one at its end",
                ));
            }
            Some(seconds) => session.expiry_s = seconds.min(self.connection.limits.expiry_max_s),
            None => {}
        }
        if disconnect.reason_code == DisconnectReasonCode::NormalDisconnect {
            self.sessions.take_will(self.cx, self.id);
        }
        Ok(Outcome::Ended)
    }

    fn reply_when_saved(&mut self, pid: Pid, packet: impl FnOnce(Pid) -> Packet) -> Outcome {
        let ticket = self.sessions.save(self.cx, self.id);
        self.reply(packet(pid), ticket)
    }

    fn save_if_persistent(&mut self) -> Ticket {
        if self.session().is_persistent() { self.sessions.save(self.cx, self.id) } else { 0 }
    }

    fn reply(&mut self, packet: impl Into<Packet>, ticket: Ticket) -> Outcome {
        self.connection.reply(packet.into(), ticket);
        Outcome::Handled(ticket)
    }

    fn session(&self) -> &Session {
        &self.sessions.hub()[self.id]
    }
}

/// Returns the start of a client's text, for the log.
fn abbreviate(text: &str) -> &str {
    &text[..text.floor_char_boundary(256)]
}
