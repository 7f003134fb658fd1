//! Framing, decoding and encoding of packets.
//!
//! The rest of the crate sees only packets of MQTT 5. This module translates those of MQTT 3.1 and 3.1.1.

use std::borrow::Cow;

use mqtt_proto::v5::{self, ConnectReasonCode, DisconnectReasonCode, ErrorV5, Packet, SubscribeReasonCode};
use mqtt_proto::{Error, Pid, PollHeader, QoS, QosPid, v3};

/// The bit that a Mosquitto bridge sets in the protocol level.
const BRIDGE: u8 = 0x80;

/// The flags of a CONNECT packet for a will, and for Will Retain.
const WILL: u8 = 0x04;
const WILL_RETAIN: u8 = 0x20;

/// The protocol version of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    /// MQTT 3.1 or 3.1.1.
    V3,
    V5,
}

/// Why a listener closes a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) code: DisconnectReasonCode,
    pub(crate) text: &'static str,
}

impl Fault {
    const MALFORMED: Self = Self::new(DisconnectReasonCode::MalformedPacket, "malformed packet");

    pub(crate) const fn new(code: DisconnectReasonCode, text: &'static str) -> Self {
        Self { code, text }
    }

    pub(crate) const fn protocol(text: &'static str) -> Self {
        Self::new(DisconnectReasonCode::ProtocolError, text)
    }
}

impl From<ErrorV5> for Fault {
    fn from(error: ErrorV5) -> Self {
        match error {
            ErrorV5::Common(error) => error.into(),
            ErrorV5::InvalidPayloadFormat => {
                Self::new(DisconnectReasonCode::PayloadFormatInvalid, "the payload is not UTF-8")
            }
            ErrorV5::DuplicatedProperty(_) => Self::protocol("a property occurs twice"),
            ErrorV5::InvalidResponseTopic => Self::protocol("the response topic has a wildcard"),
            _ => Self::MALFORMED,
        }
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        match error {
            Error::InvalidTopicName(_) => {
                Self::new(DisconnectReasonCode::TopicNameInvalid, "a topic cannot contain +, # or NUL")
            }
            Error::InvalidTopicFilter(_) => {
                Self::new(DisconnectReasonCode::TopicFilterInvalid, "invalid topic filter")
            }
            Error::EmptySubscription => Self::protocol("a subscription needs a filter"),
            Error::ZeroPid => Self::protocol("a packet identifier cannot be 0"),
            _ => Self::MALFORMED,
        }
    }
}

/// The fixed header of a packet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Frame {
    control: u8,
    header_len: usize,
    /// The length of the whole packet.
    pub(crate) len: usize,
}

impl Frame {
    /// Parses the header at the start of `bytes`, or returns `None` if it is incomplete.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Option<Self>, Fault> {
        let mut remaining = 0;
        for index in 0..4 {
            let Some(byte) = bytes.get(1 + index) else { return Ok(None) };
            remaining |= usize::from(byte & 0x7f) << (7 * index);
            if byte & 0x80 == 0 {
                return Ok(Some(Self {
                    control: bytes[0],
                    header_len: 2 + index,
                    len: 2 + index + remaining,
                }));
            }
        }
        Err(Fault::MALFORMED)
    }

    pub(crate) const fn is_connect(self) -> bool {
        self.control == 0x10
    }

    pub(crate) const fn is_connack(self) -> bool {
        self.control == 0x20
    }

    /// Returns what follows the header, or `None` if the packet is incomplete.
    pub(crate) fn body(self, bytes: &[u8]) -> Option<&[u8]> {
        bytes.get(self.header_len..self.len)
    }

    pub(crate) const fn is_publish(self) -> bool {
        self.control >> 4 == 3
    }

    /// Returns whether a CONNECT packet has the protocol name of MQTT, whatever its version.
    pub(crate) fn names_mqtt(self, bytes: &[u8]) -> bool {
        bytes.get(self.header_len..).is_some_and(|body| body.starts_with(b"\0\x04MQTT"))
    }

    /// Returns the version that a CONNECT packet names, or `None` if it is unknown or not in `bytes` yet.
    pub(crate) fn version(self, bytes: &[u8]) -> Option<Version> {
        let (name, level) = self.protocol(bytes)?;
        match (name, level) {
            (b"MQTT", 5) => Some(Version::V5),
            _ if matches!((name, level & !BRIDGE), (b"MQTT", 4) | (b"MQIsdp", 3)) => Some(Version::V3),
            _ => None,
        }
    }

    pub(crate) fn is_from_bridge(self, bytes: &[u8]) -> bool {
        self.protocol(bytes).is_some_and(|(_, level)| level & BRIDGE != 0)
    }

    /// Returns the protocol name and level of a CONNECT packet.
    fn protocol(self, bytes: &[u8]) -> Option<(&[u8], u8)> {
        let (len, rest) = bytes.get(self.header_len..)?.split_first_chunk()?;
        let (name, rest) = rest.split_at_checked(u16::from_be_bytes(*len).into())?;
        Some((name, *rest.first()?))
    }

    /// Decodes the packet, which must be complete in `bytes`.
    pub(crate) fn decode(self, bytes: &[u8], version: Version) -> Result<Packet, Fault> {
        let mut body = Cow::from(self.body(bytes).ok_or(Fault::MALFORMED)?);
        if self.is_connect()
            && let Some((name, _)) = self.protocol(bytes)
            && let Some([level, flags, ..]) = body.to_mut().get_mut(2 + name.len()..)
        {
            *level &= !BRIDGE;
            if *flags & (WILL | WILL_RETAIN) == WILL_RETAIN {
                return Err(Fault::new(DisconnectReasonCode::MalformedPacket, "Will Retain needs a will"));
            }
        }
        match version {
            Version::V5 => self.decode_as::<v5::Header>(&body).and_then(check_strings),
            Version::V3 => self.decode_as::<v3::Header>(&body).and_then(upgrade),
        }
    }

    /// Returns the topic, the QoS and the packet identifier of a PUBLISH, and what `bytes` has of the rest.
    pub(crate) fn publish_head(self, bytes: &[u8]) -> Option<(&[u8], QosPid, &[u8])> {
        let (len, rest) = bytes.get(self.header_len..self.len.min(bytes.len()))?.split_first_chunk()?;
        let (topic, rest) = rest.split_at_checked(u16::from_be_bytes(*len).into())?;
        let with_pid = match self.control >> 1 & 3 {
            0 => return Some((topic, QosPid::Level0, rest)),
            1 => QosPid::Level1,
            _ => QosPid::Level2,
        };
        let (pid, rest) = rest.split_first_chunk()?;
        Some((topic, with_pid(u16::from_be_bytes(*pid).try_into().ok()?), rest))
    }

    /// Decodes a PUBLISH of MQTT 5 without its properties. Other brokers pass on invalid ones.
    pub(crate) fn salvage(self, bytes: &[u8]) -> Option<v5::Publish> {
        let (topic, qos_pid, rest) = self.publish_head(bytes)?;
        // The properties have a length like that of a packet.
        let length = [&[0], &rest[..rest.len().min(4)]].concat();
        let payload = rest.get(Self::parse(&length).ok()??.len - 1..)?;
        let topic = str::from_utf8(topic).ok()?.try_into().ok()?;
        let (dup, retain) = (self.control & 8 != 0, self.control & 1 != 0);
        Some(v5::Publish { dup, retain, ..v5::Publish::new(qos_pid, topic, payload.to_vec().into()) })
    }

    fn decode_as<H: PollHeader>(self, body: &[u8]) -> Result<H::Packet, Fault>
    where
        Fault: From<H::Error>,
    {
        // At most 2^28 + 5, as `parse` shows.
        let header = H::new_with(self.control, body.len() as u32, self.len as u32)?;
        let mut offset = 0;
        let packet = match header.build_empty_packet() {
            Some(packet) => packet,
            None => header.decode_buffer(body, &mut offset)?,
        };
        if offset == body.len() { Ok(packet) } else { Err(Fault::MALFORMED) }
    }
}

/// Sets the flag of a Mosquitto bridge in an encoded CONNECT.
pub(crate) fn flag_bridge(connect: &mut [u8]) {
    if let Ok(Some(frame)) = Frame::parse(connect)
        && let Some((name, _)) = frame.protocol(connect)
    {
        let level = frame.header_len + 2 + name.len();
        connect[level] |= BRIDGE;
    }
}

/// Rejects NUL in the text of a property (MQTT-1.5.4-2), which the codec checks only in topics.
fn check_strings(packet: Packet) -> Result<Packet, Fault> {
    let has_nul = |pairs: &[v5::UserProperty], text: Option<&str>| {
        text.is_some_and(|text| text.contains('\0'))
            || pairs.iter().any(|pair| pair.name.contains('\0') || pair.value.contains('\0'))
    };
    let is_invalid = match &packet {
        Packet::Connect(v5::Connect { properties, last_will, .. }) => {
            let will = last_will.as_ref().map(|will| &will.properties);
            has_nul(&properties.user_properties, None)
                || will.is_some_and(|will| has_nul(&will.user_properties, will.content_type.as_deref()))
        }
        Packet::Publish(v5::Publish { properties, .. }) => {
            has_nul(&properties.user_properties, properties.content_type.as_deref())
        }
        Packet::Subscribe(packet) => has_nul(&packet.properties.user_properties, None),
        Packet::Unsubscribe(packet) => has_nul(&packet.properties.user_properties, None),
        Packet::Disconnect(v5::Disconnect { properties, .. }) => {
            has_nul(&properties.user_properties, properties.reason_string.as_deref())
        }
        _ => false,
    };
    if is_invalid {
        return Err(Fault::new(DisconnectReasonCode::MalformedPacket, "a property contains NUL"));
    }
    Ok(packet)
}

fn upgrade(packet: v3::Packet) -> Result<Packet, Fault> {
    Ok(match packet {
        v3::Packet::Connect(connect) => upgrade_connect(connect).into(),
        v3::Packet::Publish(v3::Publish { dup, retain, qos_pid, topic_name, payload }) => {
            v5::Publish { dup, retain, qos_pid, topic_name, payload, properties: Default::default() }.into()
        }
        v3::Packet::Puback(pid) => v5::Puback::new_success(pid).into(),
        v3::Packet::Pubrec(pid) => v5::Pubrec::new_success(pid).into(),
        v3::Packet::Pubrel(pid) => v5::Pubrel::new_success(pid).into(),
        v3::Packet::Pubcomp(pid) => v5::Pubcomp::new_success(pid).into(),
        v3::Packet::Subscribe(v3::Subscribe { pid, topics }) => {
            let with_options = |(filter, qos)| {
                let mut options = v5::SubscriptionOptions::new(qos);
                options.retain_as_published = false;
                (filter, options)
            };
            v5::Subscribe::new(pid, topics.into_iter().map(with_options).collect()).into()
        }
        v3::Packet::Unsubscribe(v3::Unsubscribe { pid, topics }) => v5::Unsubscribe::new(pid, topics).into(),
        v3::Packet::Pingreq => Packet::Pingreq,
        v3::Packet::Disconnect => v5::Disconnect::new_normal().into(),
        _ => return Err(Fault::protocol("only a server may send this packet")),
    })
}

fn upgrade_connect(connect: v3::Connect) -> v5::Connect {
    let v3::Connect { protocol, clean_session, keep_alive, client_id, last_will, username, password } =
        connect;
    let last_will = last_will.map(|v3::LastWill { qos, retain, topic_name, message }| v5::LastWill {
        qos,
        retain,
        topic_name,
        payload: message,
        properties: Default::default(),
    });
    let session_expiry_interval = (!clean_session).then_some(u32::MAX);
    let properties = v5::ConnectProperties { session_expiry_interval, ..Default::default() };
    let clean_start = clean_session;
    v5::Connect { protocol, clean_start, keep_alive, properties, client_id, last_will, username, password }
}

/// Appends a packet other than PUBLISH to `out`. MQTT 3 has no DISCONNECT from a server, so that is omitted.
pub(crate) fn encode(packet: Packet, version: Version, out: &mut Vec<u8>) {
    let codes = if let Packet::Suback(suback) = &packet { suback.topics.len() } else { 0 };
    let encoded = match version {
        Version::V5 => Some(packet.encode()),
        Version::V3 => downgrade(packet).map(|packet| packet.encode()),
    };
    // Encoding fails only above 256 MiB, and a reply is smaller than its request.
    if let Some(Ok(bytes)) = encoded {
        out.extend_from_slice(bytes.as_ref());
        // mqtt-proto 0.4 encodes the failure code of MQTT 3's SUBACK as 3, which is no code in either version.
        out.iter_mut().rev().take(codes).filter(|code| **code == 3).for_each(|code| *code = 0x80);
    }
}

pub(crate) fn downgrade(packet: Packet) -> Option<v3::Packet> {
    Some(match packet {
        Packet::Connack(connack) => {
            let code = match connack.reason_code {
                ConnectReasonCode::Success => v3::ConnectReturnCode::Accepted,
                ConnectReasonCode::UnsupportedProtocolVersion => {
                    v3::ConnectReturnCode::UnacceptableProtocolVersion
                }
                ConnectReasonCode::ClientIdentifierNotValid => v3::ConnectReturnCode::IdentifierRejected,
                ConnectReasonCode::BadUserNameOrPassword => v3::ConnectReturnCode::BadUserNameOrPassword,
                ConnectReasonCode::NotAuthorized => v3::ConnectReturnCode::NotAuthorized,
                ConnectReasonCode::QuotaExceeded | ConnectReasonCode::ServerUnavailable => {
                    v3::ConnectReturnCode::ServerUnavailable
                }
                _ => return None,
            };
            v3::Connack::new(connack.session_present, code).into()
        }
        Packet::Puback(packet) => v3::Packet::Puback(packet.pid),
        Packet::Pubrec(packet) => v3::Packet::Pubrec(packet.pid),
        Packet::Pubrel(packet) => v3::Packet::Pubrel(packet.pid),
        Packet::Pubcomp(packet) => v3::Packet::Pubcomp(packet.pid),
        Packet::Suback(v5::Suback { pid, topics, .. }) => {
            let code = |code| match code {
                SubscribeReasonCode::GrantedQoS0 => v3::SubscribeReturnCode::MaxLevel0,
                SubscribeReasonCode::GrantedQoS1 => v3::SubscribeReturnCode::MaxLevel1,
                SubscribeReasonCode::GrantedQoS2 => v3::SubscribeReturnCode::MaxLevel2,
                _ => v3::SubscribeReturnCode::Failure,
            };
            v3::Suback::new(pid, topics.into_iter().map(code).collect()).into()
        }
        Packet::Unsuback(packet) => v3::Packet::Unsuback(packet.pid),
        Packet::Pingresp => v3::Packet::Pingresp,
        _ => return None,
    })
}

/// A PUBLISH packet for one subscriber.
///
/// It is framed here, because the codec would encode the properties again for each subscriber, and supports only
/// one subscription identifier.
#[derive(Debug)]
pub(crate) struct Delivery<'a> {
    pub(crate) topic: &'a str,
    pub(crate) payload: &'a [u8],
    pub(crate) qos: QoS,
    pub(crate) pid: Option<Pid>,
    pub(crate) retain: bool,
    pub(crate) dup: bool,
    /// The encoded properties that are the same for all subscribers.
    pub(crate) properties: &'a [u8],
    pub(crate) expiry_s: Option<u32>,
    pub(crate) subscription_ids: &'a [u32],
}

impl Delivery<'_> {
    /// Appends the packet to `out`. Returns `false`, and appends nothing, if it has more than `limit` bytes.
    pub(crate) fn encode(&self, version: Version, limit: usize, out: &mut Vec<u8>) -> bool {
        let ids: usize = self.subscription_ids.iter().map(|id| 1 + varint_len(*id as usize)).sum();
        let properties = self.properties.len() + self.expiry_s.map_or(0, |_| 5) + ids;
        let mut remaining = 2 + self.topic.len() + self.pid.map_or(0, |_| 2) + self.payload.len();
        if version == Version::V5 {
            remaining += varint_len(properties) + properties;
        }
        if 1 + varint_len(remaining) + remaining > limit {
            return false;
        }
        out.push(0x30 | u8::from(self.dup) << 3 | (self.qos as u8) << 1 | u8::from(self.retain));
        put_varint(remaining, out);
        // A `TopicName` has at most 65,535 bytes.
        out.extend_from_slice(&(self.topic.len() as u16).to_be_bytes());
        out.extend_from_slice(self.topic.as_bytes());
        if let Some(pid) = self.pid {
            out.extend_from_slice(&pid.value().to_be_bytes());
        }
        if version == Version::V5 {
            put_varint(properties, out);
            out.extend_from_slice(self.properties);
            if let Some(seconds) = self.expiry_s {
                out.push(v5::PropertyId::MessageExpiryInterval as u8);
                out.extend_from_slice(&seconds.to_be_bytes());
            }
            for id in self.subscription_ids {
                out.push(v5::PropertyId::SubscriptionIdentifier as u8);
                put_varint(*id as usize, out);
            }
        }
        out.extend_from_slice(self.payload);
        true
    }
}

const fn varint_len(value: usize) -> usize {
    (value | 1).ilog2() as usize / 7 + 1
}

fn put_varint(mut value: usize, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(bytes: &[u8], version: Version) -> Result<Packet, Fault> {
        Frame::parse(bytes)?.unwrap().decode(bytes, version)
    }

    #[test]
    fn delivery_is_a_valid_publish_of_the_announced_size() {
        for (version, size) in [(Version::V3, 0), (Version::V5, 110), (Version::V5, 20_000)] {
            let delivery = Delivery {
                topic: "a/b",
                payload: &vec![7; size],
                qos: QoS::Level1,
                pid: Some(Pid::default()),
                retain: true,
                dup: true,
                properties: &[],
                expiry_s: Some(9),
                subscription_ids: &[300],
            };
            let mut bytes = Vec::new();
            assert!(delivery.encode(version, usize::MAX, &mut bytes));
            assert!(delivery.encode(version, bytes.len(), &mut Vec::new()));
            assert!(!delivery.encode(version, bytes.len() - 1, &mut Vec::new()));
            let Ok(Packet::Publish(publish)) = decode(&bytes, version) else { unreachable!() };
            assert_eq!((publish.payload.len(), publish.dup, publish.retain), (size, true, true));
            let id = publish.properties.subscription_id.map(v5::VarByteInt::value);
            assert_eq!(id, (version == Version::V5).then_some(300));
        }
    }

    #[test]
    fn refused_subscription_has_the_failure_code_of_its_version() {
        let codes = vec![SubscribeReasonCode::NotAuthorized, SubscribeReasonCode::GrantedQoS2];
        for (version, expected) in
            [(Version::V3, &[0x90, 4, 0, 3, 0x80, 2][..]), (Version::V5, &[0x90, 5, 0, 3, 0, 0x87, 2])]
        {
            let mut bytes = Vec::new();
            encode(v5::Suback::new(Pid::try_from(3).unwrap(), codes.clone()).into(), version, &mut bytes);
            assert_eq!(bytes, expected);
        }
    }

    #[test]
    fn trailing_bytes_and_overlong_lengths_are_malformed() {
        for bytes in [&[0xc0, 1, 0][..], &[0x40, 3, 0, 1, 0], &[0x30, 0xff, 0xff, 0xff, 0xff, 1]] {
            assert_eq!(decode(bytes, Version::V3), Err(Fault::MALFORMED), "{bytes:?}");
        }
    }
}
