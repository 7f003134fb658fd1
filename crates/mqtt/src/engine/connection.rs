//! The state of one network connection: its buffers, its limits, and the replies that wait for a confirmation.

use std::collections::VecDeque;
use std::sync::Arc;

use mqtt_proto::v5::{Connect, DisconnectReasonCode, Packet, Publish, SubscribeReasonCode};
use mqtt_proto::{QoS, TopicName};

use super::context::{Context, Ticket};
use super::ids::SessionId;
use super::queue::QUEUE_MAX;
use crate::auth::PolicyId;
use crate::codec::{self, Fault, Version};
use crate::limits::Limits;

/// Maximum number of QoS 1 and 2 messages that are unacknowledged in each direction. It fills a link with a
/// round trip of 25 ms at 10,000 messages per second. A client that sends more with QoS 1 is only slowed down.
pub(super) const WINDOW: u16 = 256;

/// The default window for QoS 2 messages to a client of MQTT 3, which cannot announce its own. A Mosquitto that bridges
/// in acknowledges and drops those beyond its `max_inflight_messages`, whose default this is.
const V3_QOS2_WINDOW: u16 = 20;

/// Bytes of unacknowledged messages at which a client gets no further one.
const WINDOW_BYTES: usize = QUEUE_MAX / 4;

/// Bytes of unsent replies at which a connection's input pauses.
const REPLIES_MAX: usize = 32 << 10;

/// ```text
/// Opened ─ CONNECT ─► Authenticating ─► Connected ─► Closed
/// ```
#[derive(Debug)]
pub(super) enum Phase {
    Opened,
    Authenticating(Box<Connect>),
    Connected(SessionId),
    Closed,
}

/// What a client can receive.
#[derive(Debug, Clone, Copy)]
pub(super) struct Peer {
    pub(super) version: Version,
    qos1_window: u16,
    qos2_window: u16,
    pub(super) window_bytes: usize,
    pub(super) packet_max: u32,
    pub(super) wants_reasons: bool,
    /// Whether retained messages must wait, because small clients discard those that precede their SUBACK.
    pub(super) awaits_suback: bool,
}

impl Peer {
    /// Returns the number of unacknowledged messages at which one with this QoS must wait.
    pub(super) const fn window(self, qos: QoS) -> usize {
        if matches!(qos, QoS::Level2) { self.qos2_window as usize } else { self.qos1_window as usize }
    }

    /// Appends a reply to `out`, unless it is too large for the client (MQTT-3.1.2-25).
    fn encode(self, packet: Packet, out: &mut Vec<u8>) {
        let start = out.len();
        codec::encode(packet, self.version, out);
        if out.len() - start > self.packet_max as usize {
            out.truncate(start);
        }
    }
}

/// Encoded replies that wait for one ticket.
#[derive(Debug)]
struct Held {
    ticket: Ticket,
    bytes: Vec<u8>,
    has_suback: bool,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) phase: Phase,
    pub(super) peer: Peer,
    pub(super) policy: PolicyId,
    pub(super) limits: Arc<Limits>,
    /// Whether the client is a Mosquitto bridge with MQTT 3, which has no subscription options to ask for, or one of
    /// this listener's own bridges.
    pub(super) is_bridge: bool,
    /// The remote address, for the log.
    pub(super) address: Box<str>,
    /// Bytes that were received but not processed.
    pub(super) input: Vec<u8>,
    /// The session whose full queue pauses this connection's input.
    pub(super) blocked_by: Option<SessionId>,
    /// The time of the CONNECT, or of the accept before that.
    pub(super) since_ms: u64,
    /// The results so far of a SUBSCRIBE that was deferred.
    pub(super) granted: Vec<SubscribeReasonCode>,
    /// The number of retained messages that were compared with filters in the current call.
    pub(super) scanned: usize,
    heard_ms: u64,
    keep_alive_s: u16,
    ready: Vec<u8>,
    held: VecDeque<Held>,
    /// The oldest and the newest ticket that this connection waits for.
    awaited: Option<(Ticket, Ticket)>,
    /// The QoS 2 messages on this connection that await their PUBREL.
    unreleased: u16,
    aliases: Vec<Option<TopicName>>,
}

impl Connection {
    pub(super) fn new(address: &str, policy: PolicyId, limits: Arc<Limits>, now_ms: u64) -> Self {
        Self {
            phase: Phase::Opened,
            peer: Peer {
                version: Version::V3,
                qos1_window: WINDOW,
                qos2_window: WINDOW,
                window_bytes: WINDOW_BYTES,
                packet_max: u32::MAX,
                wants_reasons: false,
                awaits_suback: false,
            },
            policy,
            limits,
            is_bridge: false,
            address: address.into(),
            input: Vec::new(),
            blocked_by: None,
            since_ms: now_ms,
            granted: Vec::new(),
            scanned: 0,
            heard_ms: now_ms,
            keep_alive_s: 0,
            ready: Vec::new(),
            held: VecDeque::new(),
            awaited: None,
            unreleased: 0,
            aliases: Vec::new(),
        }
    }

    /// Applies the limits that the client has announced.
    pub(super) fn configure(&mut self, connect: &Connect) {
        let (peer, properties) = (&mut self.peer, &connect.properties);
        let window = properties.receive_max.or(self.limits.inflight_max);
        let qos2_default = if peer.version == Version::V3 { V3_QOS2_WINDOW } else { WINDOW };
        peer.qos1_window = window.unwrap_or(WINDOW).min(WINDOW);
        peer.qos2_window = window.unwrap_or(qos2_default).min(WINDOW);
        peer.window_bytes = self.limits.inflight_bytes_max.unwrap_or(WINDOW_BYTES).min(WINDOW_BYTES);
        peer.packet_max = properties.max_packet_size.unwrap_or(u32::MAX);
        // A reason string must not make a packet exceed the client's limit.
        peer.wants_reasons = properties.request_problem_info != Some(false) && peer.packet_max >= 512;
        self.keep_alive_s = self.limits.lowered_keep_alive(connect.keep_alive).unwrap_or(connect.keep_alive);
    }

    pub(super) const fn note_heard(&mut self, now_ms: u64) {
        self.heard_ms = now_ms;
    }

    /// Returns whether the client has been silent for one and a half times its keep-alive (MQTT-3.1.2-22). It
    /// is not blamed while this listener reads nothing because it waits for the mesh.
    pub(super) fn is_silent(&mut self, now_ms: u64) -> bool {
        if self.is_window_full() {
            self.heard_ms = now_ms;
        }
        self.keep_alive_s > 0 && now_ms > self.heard_ms + u64::from(self.keep_alive_s) * 1500
    }

    /// Returns whether the next packet must wait until replies have been confirmed or sent.
    pub(super) fn is_saturated(&self) -> bool {
        self.ready.len() >= REPLIES_MAX || self.is_window_full()
    }

    /// MQTT 3 has no flow control, and some clients of MQTT 5 ignore it, so clients are limited by their held replies.
    fn is_window_full(&self) -> bool {
        self.held.iter().map(|held| held.bytes.len()).sum::<usize>() >= REPLIES_MAX
    }

    /// Queues a packet ahead of the held replies.
    pub(super) fn send(&mut self, packet: impl Into<Packet>) {
        self.peer.encode(packet.into(), &mut self.ready);
    }

    /// Queues a reply behind all earlier ones, until `ticket` is confirmed.
    pub(super) fn reply(&mut self, packet: Packet, ticket: Ticket) {
        if ticket > self.held.back().map_or(0, |held| held.ticket) {
            self.held.push_back(Held { ticket, bytes: Vec::new(), has_suback: false });
        }
        let Some(held) = self.held.back_mut() else { return self.send(packet) };
        held.has_suback |= matches!(packet, Packet::Suback(_));
        self.peer.encode(packet, &mut held.bytes);
    }

    /// Checks that a PUBLISH uses nothing that the CONNACK has declared unavailable.
    pub(super) fn check_features(&self, publish: &Publish) -> Result<(), Fault> {
        if publish.qos_pid.qos() > self.limits.qos_max {
            Err(Fault::new(DisconnectReasonCode::QoSNotSupported, "a message exceeds the max_qos"))
        } else if publish.retain && !self.limits.allows_retain {
            Err(Fault::new(DisconnectReasonCode::RetainNotSupported, "retain_available is false"))
        } else {
            Ok(())
        }
    }

    /// Checks a new QoS 2 message against the Receive Maximum. Its client cannot be slowed down instead, because
    /// the PUBREL packets that would make room are behind the message.
    pub(super) fn check_window(&self) -> Result<(), Fault> {
        if self.unreleased >= WINDOW && self.peer.version == Version::V5 && !self.is_bridge {
            let code = DisconnectReasonCode::ReceiveMaximumExceeded;
            return Err(Fault::new(code, "more unfinished QoS 2 messages than the Receive Maximum"));
        }
        Ok(())
    }

    pub(super) const fn note_received(&mut self) {
        self.unreleased = self.unreleased.saturating_add(1);
    }

    pub(super) const fn note_released(&mut self) {
        self.unreleased = self.unreleased.saturating_sub(1);
    }

    /// Returns whether a SUBACK waits for a confirmation, or for the rest of its SUBSCRIBE.
    pub(super) fn owes_suback(&self) -> bool {
        !self.granted.is_empty() || self.held.iter().any(|held| held.has_suback)
    }

    /// Records that the connection waits for a ticket. Returns `false` if it already did.
    pub(super) fn await_ticket(&mut self, ticket: Ticket) -> bool {
        let (oldest, newest) = self.awaited.unwrap_or((ticket, 0));
        self.awaited = Some((oldest, newest.max(ticket)));
        ticket > newest
    }

    /// Ends the wait for a ticket. Returns `false` if there was none, because the connection's id was reused.
    pub(super) fn end_wait(&mut self, ticket: Ticket) -> bool {
        let Some((_, newest)) = self.awaited.filter(|(oldest, _)| *oldest <= ticket) else { return false };
        self.awaited = (newest > ticket).then_some((ticket + 1, newest));
        true
    }

    /// Moves the replies that may be sent to `out`.
    pub(super) fn transmit(&mut self, cx: &Context, out: &mut Vec<u8>) {
        out.extend(std::mem::take(&mut self.ready));
        while let Some(held) = self.held.pop_front_if(|held| cx.is_confirmed(held.ticket)) {
            out.extend(held.bytes);
        }
    }

    /// Closes the connection, and returns its session. Unconfirmed replies are never sent.
    pub(super) fn close(&mut self, cx: &Context) -> Option<SessionId> {
        let mut confirmed = Vec::new();
        self.transmit(cx, &mut confirmed);
        (self.ready, self.held, self.input) = (confirmed, VecDeque::new(), Vec::new());
        match std::mem::replace(&mut self.phase, Phase::Closed) {
            Phase::Connected(session) => Some(session),
            _ => None,
        }
    }

    /// Replaces a packet's topic alias by its topic, or defines the alias (MQTT 5 section 3.3.2.3.4).
    pub(super) fn resolve_alias(&mut self, publish: &mut Publish) -> Result<(), Fault> {
        let Some(alias) = publish.properties.topic_alias.take() else { return Ok(()) };
        if !(1..=self.limits.aliases_max).contains(&alias) {
            return Err(Fault::new(
                DisconnectReasonCode::TopicAliasInvalid,
                "the topic alias is out of range",
            ));
        }
        let index = usize::from(alias - 1);
        self.aliases.resize(self.aliases.len().max(index + 1), None);
        if publish.topic_name.is_empty() {
            publish.topic_name = self.aliases[index].clone().ok_or(Fault::protocol("unknown topic alias"))?;
        } else {
            self.aliases[index] = Some(publish.topic_name.clone());
        }
        Ok(())
    }
}
