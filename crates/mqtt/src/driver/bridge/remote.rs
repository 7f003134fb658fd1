//! A bridge's connection to the other broker, whose protocol state is kept by the client of `mqtt-protocol-core`.
//!
//! That crate has its own types for packets, so they are exchanged with it in their encoding.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use mqtt_proto::v5::{self, Connack, Connect, ConnectReasonCode, Packet, SubscribeReasonCode};
use mqtt_proto::{Pid, Protocol, QosPid, v3};
use mqtt_protocol_core::mqtt as client;
use mqtt_protocol_core::mqtt::connection::{Event, TimerKind};
use mqtt_protocol_core::mqtt::packet::{GenericPacketTrait as _, v3_1_1, v5_0};
use mqtt_protocol_core::mqtt::result_code::MqttError;
use tokio::time::Instant;

use super::wire::Wire;
use crate::codec::{self, Frame, Version};
use crate::driver::stream::Stream;
use crate::mosquitto::bridge::BridgeConf;

/// Maximum size of a CONNACK in bytes.
const CONNACK_MAX: usize = 256 << 10;

/// Bytes within which a PUBLISH has its packet identifier.
const HEAD_MAX: usize = 5 + 2 + 65_535 + 2;

pub(super) enum HandshakeError {
    /// The broker refuses the protocol level.
    Version,
    /// The broker refuses the will, because it is retained.
    Retain,
    /// The broker refuses the QoS of the will.
    Qos,
    /// The broker has closed the connection without an answer.
    Closed,
    Other(String),
}

pub(super) enum SendError {
    /// The packet exceeds the broker's Maximum Packet Size. The connection is intact.
    TooLarge,
    Failed(String),
}

#[expect(clippy::large_enum_variant, reason = "it is returned, not stored")]
pub(super) enum Received {
    Packet(Packet),
    /// A message that was acknowledged although it cannot be passed on, or it would block the bridge for good.
    Dropped {
        topic: String,
        problem: &'static str,
    },
}

pub(super) struct Remote {
    pub(super) wire: Wire,
    client: client::Connection<client::role::Client>,
    version: Version,
    packet_max: usize,
    /// The size of the largest message that the broker takes, if it may not announce that.
    publish_max: Option<usize>,
    /// Bytes of a dropped message that have yet to be discarded.
    discarding: usize,
    /// The packet identifiers whose PUBREL was sent.
    releasing: BTreeSet<u16>,
    ping_at: Option<Instant>,
    pong_by: Option<Instant>,
}

impl Remote {
    pub(super) fn new(stream: Box<dyn Stream>, conf: &BridgeConf, packet_max: usize) -> Self {
        let version = conf.version;
        let protocol = if version == Version::V5 { client::Version::V5_0 } else { client::Version::V3_1_1 };
        Self {
            wire: Wire::new(stream),
            client: client::Connection::new(protocol),
            version,
            packet_max,
            publish_max: conf.packet_max,
            discarding: 0,
            releasing: BTreeSet::new(),
            ping_at: None,
            pong_by: None,
        }
    }

    /// `is_private` sets Mosquitto's flag for bridges, which gives MQTT 3 No Local and Retain As Published.
    pub(super) async fn connect(
        &mut self,
        connect: Connect,
        is_private: bool,
    ) -> Result<Connack, HandshakeError> {
        let other = |problem: &str| HandshakeError::Other(problem.to_owned());
        self.client.set_pingresp_recv_timeout(1000 * u64::from(connect.keep_alive));
        self.send(connect.into()).map_err(|_| other("its client id, user or password is invalid"))?;
        if is_private {
            codec::flag_bridge(&mut self.wire.output);
        }
        let not_mqtt = || other("the answer is no MQTT CONNACK: does the port take TLS or WebSockets?");
        let frame = loop {
            match Frame::parse(&self.wire.input).map_err(|_| not_mqtt())? {
                Some(frame) if !frame.is_connack() || frame.len > CONNACK_MAX => return Err(not_mqtt()),
                Some(frame) if frame.len <= self.wire.input.len() => break frame,
                _ => {}
            }
            self.wire.progress().await.map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => HandshakeError::Closed,
                _ => HandshakeError::Other(error.to_string()),
            })?;
        };
        let bytes = self.wire.input.split_to(frame.len);
        let connack = match (&bytes[..], self.version) {
            ([_, 2, _, 1], _) => return Err(HandshakeError::Version),
            ([_, 2, flags, code], Version::V3) => Connack::new(flags & 1 != 0, upgrade_code(*code)),
            (_, Version::V5) if let Ok(Packet::Connack(connack)) = frame.decode(&bytes, Version::V5) => {
                connack
            }
            _ => return Err(not_mqtt()),
        };
        match connack.reason_code {
            ConnectReasonCode::Success => {}
            ConnectReasonCode::UnsupportedProtocolVersion => return Err(HandshakeError::Version),
            ConnectReasonCode::RetainNotSupported => return Err(HandshakeError::Retain),
            ConnectReasonCode::QoSNotSupported => return Err(HandshakeError::Qos),
            code @ (ConnectReasonCode::BadUserNameOrPassword | ConnectReasonCode::NotAuthorized) => {
                let problem =
                    format!("the other broker answers {code:?}: check remote_username and remote_password");
                return Err(HandshakeError::Other(problem));
            }
            code => return Err(HandshakeError::Other(format!("the other broker answers {code:?}"))),
        }
        // The local session keeps to the Receive Maximum. The client would miscount an exchange that it has not begun.
        let mut unlimited = connack.clone();
        unlimited.properties.receive_max = None;
        let mut encoded = Vec::new();
        codec::encode(unlimited.into(), self.version, &mut encoded);
        let events = self.client.recv(&mut client::common::Cursor::new(&encoded[..]));
        self.execute(events).map_err(HandshakeError::Other)?;
        Ok(connack)
    }

    /// Takes a packet identifier for a request. Returns `false` if it is in use.
    pub(super) fn reserve(&mut self, pid: Pid) -> bool {
        self.client.register_packet_id(pid.value()).is_ok()
    }

    pub(super) fn release(&mut self, pid: Pid) {
        self.client.release_packet_id(pid.value());
    }

    /// Sends a packet. The identifier of a PUBLISH or a request must be reserved.
    pub(super) fn send(&mut self, packet: Packet) -> Result<(), SendError> {
        if let Packet::Pubrel(pubrel) = &packet {
            if !self.releasing.insert(pubrel.pid.value()) {
                return Ok(());
            }
            // The exchange may have begun on an earlier connection.
            self.reserve(pubrel.pid);
        }
        let invalid = || SendError::Failed("a packet cannot be encoded".to_owned());
        let is_publish = matches!(packet, Packet::Publish(_));
        let encoded = match self.version {
            Version::V5 => packet.encode().ok(),
            Version::V3 => downgrade(packet).and_then(|packet| packet.encode().ok()),
        };
        let encoded = encoded.ok_or_else(invalid)?;
        if is_publish && self.publish_max.is_some_and(|max| encoded.as_ref().len() > max) {
            return Err(SendError::TooLarge);
        }
        let packet = parse(encoded.as_ref(), self.version).ok_or_else(invalid)?;
        let events = self.client.send(packet);
        if events.iter().any(|event| matches!(event, Event::NotifyError(MqttError::PacketTooLarge))) {
            return Err(SendError::TooLarge);
        }
        self.execute(events).map(drop).map_err(SendError::Failed)
    }

    /// Takes the next packet from the input, if it is complete.
    pub(super) fn receive(&mut self) -> Result<Option<Received>, String> {
        loop {
            let input = &mut self.wire.input;
            self.discarding -= input.split_to(self.discarding.min(input.len())).len();
            let Some(frame) = Frame::parse(input).map_err(|fault| invalid(fault.text))? else {
                return Ok(None);
            };
            if frame.is_connack() || (frame.len > self.packet_max && !frame.is_publish()) {
                return Err(invalid("it is too large, or a second CONNACK"));
            }
            if frame.len > self.packet_max {
                return self.drop_message(frame, "exceeds the mesh's max_message");
            }
            if frame.len > input.len() {
                return Ok(None);
            }
            let mut salvaged = None;
            if frame.is_publish() && frame.decode(input, self.version).is_err() {
                let message = if self.version == Version::V5 { frame.salvage(input) } else { None };
                salvaged = message.and_then(|message| Packet::from(message).encode().ok());
                if salvaged.is_none() {
                    return self.drop_message(frame, "is invalid");
                }
            }
            let bytes = input.split_to(frame.len);
            let bytes = salvaged.as_ref().map_or(&bytes[..], AsRef::as_ref);
            let events = self.client.recv(&mut client::common::Cursor::new(bytes));
            if let Some(packet) = self.execute(events)? {
                return Ok(Some(Received::Packet(packet)));
            }
        }
    }

    /// Drops the PUBLISH at the start of the input, once its packet identifier has arrived.
    fn drop_message(&mut self, frame: Frame, problem: &'static str) -> Result<Option<Received>, String> {
        let Some((topic, qos_pid, _)) = frame.publish_head(&self.wire.input) else {
            let is_complete = self.wire.input.len() >= frame.len.min(HEAD_MAX);
            return if is_complete { Err(invalid("a PUBLISH is malformed")) } else { Ok(None) };
        };
        let topic = String::from_utf8_lossy(topic).into_owned();
        self.discarding = frame.len;
        let sent = match qos_pid {
            QosPid::Level0 => Ok(()),
            QosPid::Level1(pid) => self.send(v5::Puback::new_success(pid).into()),
            QosPid::Level2(pid) => self.send(v5::Pubrec::new_success(pid).into()),
        };
        sent.map_err(|_| "a message cannot be acknowledged")?;
        Ok(Some(Received::Dropped { topic, problem }))
    }

    /// Returns when to call [`on_timeout`](Self::on_timeout).
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.ping_at.into_iter().chain(self.pong_by).min()
    }

    /// `is_reading` tells whether an answer to a ping would have been noticed.
    pub(super) fn on_timeout(&mut self, is_reading: bool) -> Result<(), String> {
        let now = Instant::now();
        if self.pong_by.take_if(|at| *at <= now).is_some() && is_reading {
            return Err("the other broker does not answer a ping".to_owned());
        }
        if self.ping_at.take_if(|at| *at <= now).is_some() {
            let events = self.client.notify_timer_fired(TimerKind::PingreqSend);
            self.execute(events)?;
        }
        Ok(())
    }

    /// Returns the packet that the client has received, if there is one to relay.
    fn execute(&mut self, events: Vec<Event>) -> Result<Option<Packet>, String> {
        let mut received = None;
        for event in events {
            match event {
                Event::RequestSendPacket { packet, .. } => {
                    self.wire.output.extend_from_slice(&packet.to_continuous_buffer());
                }
                Event::NotifyPacketReceived(packet) => {
                    self.pong_by = None;
                    received = decode(&packet.to_continuous_buffer(), self.version)?;
                }
                Event::RequestTimerReset { kind, duration_ms } => {
                    let at = Instant::now() + Duration::from_millis(duration_ms);
                    match kind {
                        // Sending must not postpone the ping, or QoS 0 traffic would hide a dead connection.
                        TimerKind::PingreqSend => {
                            self.ping_at = Some(self.ping_at.map_or(at, |due| due.min(at)));
                        }
                        TimerKind::PingrespRecv => _ = self.pong_by.get_or_insert(at),
                        TimerKind::PingreqRecv => {}
                    }
                }
                Event::NotifyPacketIdReleased(pid) => _ = self.releasing.remove(&pid),
                Event::NotifyError(error) => return Err(format!("the protocol is violated: {error:?}")),
                // An error or a DISCONNECT accompanies a request to close.
                Event::RequestClose | Event::RequestTimerCancel(_) => {}
            }
        }
        Ok(received)
    }
}

fn invalid(text: &str) -> String {
    format!("the other broker sends an invalid packet: {text}")
}

const fn upgrade_code(code: u8) -> ConnectReasonCode {
    match code {
        0 => ConnectReasonCode::Success,
        2 => ConnectReasonCode::ClientIdentifierNotValid,
        3 => ConnectReasonCode::ServerUnavailable,
        4 => ConnectReasonCode::BadUserNameOrPassword,
        5 => ConnectReasonCode::NotAuthorized,
        _ => ConnectReasonCode::UnspecifiedError,
    }
}

/// Translates a packet of a client to MQTT 3.1.1.
fn downgrade(packet: Packet) -> Option<v3::Packet> {
    Some(match packet {
        Packet::Connect(Connect {
            clean_start,
            keep_alive,
            client_id,
            last_will,
            username,
            password,
            ..
        }) => {
            let last_will = last_will.map(|v5::LastWill { qos, retain, topic_name, payload, .. }| {
                v3::LastWill { qos, retain, topic_name, message: payload }
            });
            let (protocol, clean_session) = (Protocol::V311, clean_start);
            v3::Connect { protocol, clean_session, keep_alive, client_id, last_will, username, password }
                .into()
        }
        Packet::Publish(v5::Publish { dup, retain, qos_pid, topic_name, payload, .. }) => {
            v3::Publish { dup, retain, qos_pid, topic_name, payload }.into()
        }
        Packet::Subscribe(v5::Subscribe { pid, topics, .. }) => {
            let topics = topics.into_iter().map(|(filter, options)| (filter, options.max_qos));
            v3::Subscribe::new(pid, topics.collect()).into()
        }
        Packet::Unsubscribe(v5::Unsubscribe { pid, topics, .. }) => v3::Unsubscribe::new(pid, topics).into(),
        acknowledgement => codec::downgrade(acknowledgement)?,
    })
}

/// Returns the client's form of an encoded packet.
fn parse(bytes: &[u8], version: Version) -> Option<client::packet::Packet> {
    let (control, body) = (*bytes.first()?, Frame::parse(bytes).ok()??.body(bytes)?);
    macro_rules! parse_as {
        ($version:ident) => {
            match control >> 4 {
                1 => $version::Connect::parse(body).ok()?.0.into(),
                3 => $version::Publish::parse(control & 0x0f, body.into()).ok()?.0.into(),
                4 => $version::Puback::parse(body).ok()?.0.into(),
                5 => $version::Pubrec::parse(body).ok()?.0.into(),
                6 => $version::Pubrel::parse(body).ok()?.0.into(),
                7 => $version::Pubcomp::parse(body).ok()?.0.into(),
                8 => $version::Subscribe::parse(body).ok()?.0.into(),
                10 => $version::Unsubscribe::parse(body).ok()?.0.into(),
                _ => return None,
            }
        };
    }
    Some(match version {
        Version::V3 => parse_as!(v3_1_1),
        Version::V5 => parse_as!(v5_0),
    })
}

/// Decodes a packet of a broker, unless only the client needs it.
fn decode(bytes: &[u8], version: Version) -> Result<Option<Packet>, String> {
    let Some(frame) = Frame::parse(bytes).map_err(|fault| invalid(fault.text))? else { return Ok(None) };
    match (bytes[0] >> 4, frame.body(bytes), version) {
        // CONNACK, UNSUBACK and PINGRESP.
        (2 | 11 | 13, ..) => Ok(None),
        (9, Some([high, low, code]), Version::V3) => {
            let pid = Pid::try_from(u16::from_be_bytes([*high, *low])).unwrap_or_default();
            let code = SubscribeReasonCode::from_u8(*code).unwrap_or(SubscribeReasonCode::UnspecifiedError);
            Ok(Some(v5::Suback::new(pid, vec![code]).into()))
        }
        _ => frame.decode(bytes, version).map(Some).map_err(|fault| invalid(fault.text)),
    }
}
