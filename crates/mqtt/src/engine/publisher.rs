//! The path of a message from a client into the mesh, and to this listener's subscribers.
//!
//! Local subscribers get the message directly and not from the mesh, which orders only each channel. They
//! therefore see all topics of a client in the order in which it published. Other listeners restore that
//! [`order`](crate::order).

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use mqtt_proto::v5::{PubackReasonCode, Publish};
use mqtt_proto::{Pid, QoS, QosPid, TopicFilter};

use super::context::{Context, Incident, Ticket};
use super::hub::Hub;
use super::ids::SessionId;
use super::retained::Retained;
use super::sessions::{DueWill, Sessions};
use crate::auth::RetainSource;
use crate::message::{Exchange, Message, Position, Publication};
use crate::order::LastMessages;
use crate::record::{ClientKey, Key, MessageId};
use crate::topic::{TOPIC_MAX, covers};

/// The only topics of `$SYS` that clients may write. A Mosquitto bridge reports there whether it is connected.
const BRIDGE_STATES: &str = "$SYS/broker/connection/+/state";

/// Number of QoS 2 messages that are recognized when their client sends them again.
const RETRY_IDS_MAX: usize = 65_536;

/// Maximum bytes of the wills that wait while the mesh is busy (a guess).
const WILL_BYTES_MAX: usize = 64 << 20;

/// The engine's access to the mesh. No call blocks.
pub(crate) trait Uplink {
    fn publish(&mut self, publication: &Publication<'_>, placement: Placement)
    -> Result<Accepted, Rejection>;

    /// Publishes a record, or a claim if there is no key. It is part of the open batch.
    fn write(&mut self, key: Option<Key>, value: Bytes) -> Result<(), Rejection>;

    /// Adds a QoS 2 message to the open batch again, unless it is known to be stored.
    fn confirm_again(&mut self, exchange: Exchange);

    /// Returns whether the mesh lets this listener supply a subscription.
    fn may_subscribe(&self, _filter: &TopicFilter) -> bool {
        true
    }

    /// Returns whether the mesh lets this listener read a topic, which it may have stopped doing since it got a message.
    fn may_read(&self, _topic: &str) -> bool {
        true
    }

    /// Returns whether the node has no neighbor.
    fn is_alone(&self) -> bool {
        false
    }

    /// Returns the hash that names this listener's publishes.
    fn series(&self) -> u64;
}

/// The channel for a topic that this listener has not published in yet. A node has a limited number of channels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Placement {
    /// Its own, unless the listener has used many.
    Usual,
    /// Its own.
    Reserve,
    /// The overflow channel, even if the topic has its own.
    Overflow,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Accepted {
    pub(crate) id: Position,
    pub(crate) epoch: u64,
    /// Whether the message is part of the open batch, and may not be acknowledged before that is confirmed.
    pub(crate) is_pending: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// Backpressure: try again later.
    Busy,
    /// [`Placement::Usual`] has no channel left.
    Crowded,
    /// The store holds too much for absent clients, so the message may succeed later.
    Full(String),
    /// The message exceeds the `message_size_limit` of a `mosquitto.conf`.
    Oversized(String),
    Refused(PubackReasonCode, String),
}

/// What a `mosquitto.conf` says about all messages.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MessageRules {
    /// A limit in bytes below the mesh's own.
    pub(crate) payload_max: Option<usize>,
    /// Whether a message is delivered with the QoS of the subscription, even if its own is lower.
    pub(crate) upgrades_qos: bool,
    /// Whether a retained message is withheld while the ACL denies its publisher the topic.
    pub(crate) checks_sources: bool,
}

/// What is known of a message apart from its packet.
#[derive(Debug, Default)]
pub(super) struct Sender {
    /// The client whose earlier messages this one must not overtake.
    pub(super) key: Option<ClientKey>,
    /// The client's id, if the client must not get the message back through No Local.
    pub(super) client: Option<Arc<str>>,
    pub(super) source: Option<RetainSource>,
    /// The exchange of a QoS 2 message from a persistent session, and its id.
    pub(super) retry: Option<(Exchange, u64)>,
    /// Whether members may have the message from the client's former listener. They then drop it without a report.
    pub(super) may_be_dropped: bool,
    /// See [`Publication::recipient`].
    pub(super) recipient: Option<Arc<str>>,
    pub(super) is_import: bool,
    /// See [`Publication::is_from_reader`].
    pub(super) is_lagging: bool,
}

/// The result of a publish.
#[derive(Debug, Default)]
pub(super) struct Published {
    pub(super) id: Position,
    /// The ticket for the acknowledgement.
    pub(super) ticket: Ticket,
    /// A subscriber that the client should wait for.
    pub(super) congested: Option<SessionId>,
}

#[derive(Debug)]
pub(super) struct Publisher<U> {
    uplink: U,
    retained: Retained,
    rules: MessageRules,
    /// The order of the last message that has one.
    count: u64,
    last_messages: LastMessages,
    retry_ids: HashSet<u64>,
    retry_order: VecDeque<u64>,
    wills: VecDeque<DueWill>,
    will_bytes: usize,
}

impl<U: Uplink> Publisher<U> {
    /// The orders start from the time, so that they exceed those of an earlier listener on the same node.
    pub(super) fn new(uplink: U, rules: MessageRules, wall_ms: u64) -> Self {
        let (retained, retry_ids, retry_order, wills) = Default::default();
        Self {
            uplink,
            retained,
            rules,
            count: wall_ms.saturating_mul(1000),
            last_messages: LastMessages::default(),
            retry_ids,
            retry_order,
            wills,
            will_bytes: 0,
        }
    }

    pub(super) fn publish(
        &mut self,
        cx: &mut Context,
        sessions: &mut Sessions,
        mut packet: Publish,
        Sender { key, client, source, retry, may_be_dropped, recipient, is_import, is_lagging }: Sender,
    ) -> Result<Published, Rejection> {
        self.check(&packet)?;
        let is_confirmed = is_import || packet.qos_pid.qos() > QoS::Level0;
        if self.rules.upgrades_qos && recipient.is_none() {
            packet.qos_pid = QosPid::Level2(Pid::default());
        }
        let is_ordered = packet.qos_pid.qos() > QoS::Level0 && sessions.has_seen_persistent();
        let order = is_ordered.then_some(self.count + 1);
        let (exchange, retry_id) = retry.unzip();
        // Subscribers of the topic's channel have no use for a copy from one client's queue.
        let placement = if recipient.is_some() { Placement::Overflow } else { Placement::Usual };
        let publication = Publication {
            packet: &packet,
            client,
            source: source.filter(|_| self.rules.checks_sources),
            order,
            after: key.and_then(|key| self.last_messages.get(key, cx.now.ms)),
            retry_id: retry_id.map(|id| format!("{id:016x}")),
            exchange,
            recipient,
            is_from_reader: is_lagging,
            is_confirmed,
        };
        let accepted = match self.uplink.publish(&publication, placement) {
            // Latest values and consumer groups find a topic only in its own channel.
            Err(Rejection::Crowded) if packet.retain || sessions.is_shared(&packet.topic_name) => {
                self.uplink.publish(&publication, Placement::Reserve)
            }
            Err(Rejection::Crowded) => self.uplink.publish(&publication, Placement::Overflow),
            result => result,
        }?;
        self.count += u64::from(is_ordered);
        if let Some(key) = key
            && !may_be_dropped
        {
            self.last_messages.set(key, accepted.id, accepted.epoch, cx.now.ms);
        }
        retry_id.into_iter().for_each(|id| self.note_retry_id(id));
        cx.stats.received += 1;
        cx.traffic.received.count_payload(&packet.payload);
        let message_id =
            publication.retry_id.map(|id| MessageId::new(&packet.topic_name, &id, cx.now.wall_ms));
        let (client, id) = (publication.client, Some(accepted.id));
        let recipient = publication.recipient.as_deref().map(ClientKey::of);
        let source = publication.source.map(Box::new);
        let message = Arc::new(Message {
            client,
            source,
            recipient,
            id,
            message_id,
            ..Message::new(packet, cx.now.wall_ms)
        });
        if message.retain && message.recipient.is_none() {
            self.retained.set_local(message.clone(), cx.now.ms);
        }
        let ticket = if accepted.is_pending { cx.ticket() } else { 0 };
        Ok(Published { id: accepted.id, ticket, congested: sessions.route(cx, &message) })
    }

    fn check(&self, Publish { topic_name: topic, retain, payload, .. }: &Publish) -> Result<(), Rejection> {
        let (code, problem) = if topic.len() > TOPIC_MAX {
            (PubackReasonCode::TopicNameInvalid, format!("a topic may have at most {TOPIC_MAX} bytes"))
        } else if topic.is_shared() || (topic.is_sys() && !covers(BRIDGE_STATES, topic)) {
            (PubackReasonCode::NotAuthorized, "clients cannot publish below $SYS/ or $share/".to_owned())
        } else if let Some(limit) = self.rules.payload_max.filter(|limit| payload.len() > *limit) {
            return Err(Rejection::Oversized(format!(
                "the payload exceeds the message_size_limit of {limit} bytes"
            )));
        } else if *retain && !self.retained.has_room(topic, payload.len()) {
            (PubackReasonCode::QuotaExceeded, "there are too many retained messages: delete some".to_owned())
        } else {
            return Ok(());
        };
        Err(Rejection::Refused(code, problem))
    }

    /// Publishes the wills that are due, as far as the mesh accepts them now.
    pub(super) fn publish_wills(&mut self, cx: &mut Context, sessions: &mut Sessions) {
        while let Some(will) = sessions.next_will() {
            if self.will_bytes > WILL_BYTES_MAX {
                cx.report(
                    Incident::Lost(1),
                    &will.packet.topic_name,
                    format_args!("too many wills wait for the mesh"),
                );
            } else {
                self.will_bytes += will.packet.topic_name.len() + will.packet.payload.len();
                self.wills.push_back(will);
            }
        }
        while let Some(will) = self.wills.pop_front() {
            let sender = Sender { key: will.client, source: will.source.clone(), ..Sender::default() };
            match self.publish(cx, sessions, will.packet.clone(), sender) {
                Ok(_) => {}
                Err(
                    Rejection::Refused(_, problem) | Rejection::Full(problem) | Rejection::Oversized(problem),
                ) => {
                    cx.report(
                        Incident::Lost(1),
                        &will.packet.topic_name,
                        format_args!("a will was refused: {problem}"),
                    );
                }
                Err(_) => return self.wills.push_front(will),
            }
            self.will_bytes -= will.packet.topic_name.len() + will.packet.payload.len();
        }
    }

    /// Publishes a retained message to this listener's clients only, if its payload has changed.
    pub(super) fn publish_status(
        &mut self,
        cx: &mut Context,
        sessions: &mut Sessions,
        topic: &str,
        text: String,
    ) {
        let is_current = self.retained.matching(topic).any(|message| message.payload == text);
        let Some(topic) = topic.try_into().ok().filter(|_| !is_current) else { return };
        let packet = Publish { retain: true, ..Publish::new(QosPid::Level0, topic, text.into()) };
        let message = Arc::new(Message::new(packet, cx.now.wall_ms));
        self.retained.update(message.clone(), 0, cx.now.ms);
        sessions.route(cx, &message);
    }

    /// Applies a latest value of the mesh.
    pub(super) fn on_retained(&mut self, cx: &mut Context, message: &Arc<Message>, date_ms: u64) {
        if !self.retained.update(message.clone(), date_ms, cx.now.ms) {
            report_unretained(cx, message);
        }
    }

    /// See [`Retained::settle`].
    pub(super) fn settle_retained(&mut self, cx: &mut Context) {
        for message in self.retained.settle(cx.now.ms) {
            report_unretained(cx, &message);
        }
    }

    /// Remembers the id of a QoS 2 message that the mesh has.
    pub(super) fn note_retry_id(&mut self, id: u64) {
        if self.retry_ids.insert(id) {
            self.retry_order.push_back(id);
        }
        if self.retry_order.len() > RETRY_IDS_MAX {
            self.retry_order.pop_front().map(|oldest| self.retry_ids.remove(&oldest));
        }
    }

    pub(super) fn is_published(&self, retry_id: u64) -> bool {
        self.retry_ids.contains(&retry_id)
    }

    /// Returns the position of this listener's last publish.
    pub(super) fn position(&self) -> Position {
        Position { series: self.uplink.series(), number: self.count }
    }

    pub(super) fn may_subscribe(&self, filter: &TopicFilter) -> bool {
        self.uplink.may_subscribe(filter)
    }

    /// Queues the retained messages for a subscription. Returns how many it has compared with the filter.
    pub(super) fn send_retained(
        &self,
        cx: &mut Context,
        hub: &mut Hub,
        id: SessionId,
        filter: &TopicFilter,
    ) -> usize {
        let Some(options) = hub[id].subscriptions.get(filter).copied() else { return 0 };
        for message in self.retained.matching(filter) {
            if self.uplink.may_read(&message.topic)
                && (!self.rules.checks_sources || hub.allows_source(message))
            {
                let date_ms = self.retained.origin(&message.topic).map_or(0, |(_, date_ms)| date_ms);
                hub.send_retained(cx, id, (message, date_ms.min(cx.now.wall_ms)), options);
            }
        }
        self.retained.candidates(filter).count()
    }

    pub(super) fn has_wills(&self) -> bool {
        !self.wills.is_empty()
    }

    pub(super) const fn retained(&mut self) -> &mut Retained {
        &mut self.retained
    }

    pub(super) const fn uplink(&mut self) -> &mut U {
        &mut self.uplink
    }
}

fn report_unretained(cx: &mut Context, message: &Message) {
    cx.report(Incident::Lost(1), &message.topic, format_args!("there are too many retained messages"));
}
