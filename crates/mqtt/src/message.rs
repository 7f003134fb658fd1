//! Application messages, and the headers that carry their MQTT properties through the mesh.

use std::fmt;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use data_encoding::BASE64;
use mqtt_proto::v5::{Publish, PublishProperties, UserProperty};
use mqtt_proto::{Encodable as _, QoS, TopicName};
use peerchannel::NodeId;
use peerchannel::channel::Headers;
use peerchannel::error::HeaderError;
use peerchannel::membership::Epoch;

use crate::auth::RetainSource;
use crate::hash::hash;
use crate::record::{ClientKey, MessageId};
use crate::topic::{self, OVERFLOW_CHANNEL};

/// The key of a channel's retained message.
pub(crate) const RETAINED_KEY: &[u8] = b"retained";

/// The header that every message from an MQTT client has.
pub(crate) const QOS: &str = "mqtt-qos";
pub(crate) const TOPIC: &str = "mqtt-topic";
const CLIENT: &str = "mqtt-client";
const RECIPIENT: &str = "mqtt-to";
const RETAIN: &str = "mqtt-retain";
const ORDER: &str = "mqtt-order";
const EXPIRY: &str = "mqtt-expiry";
const FORMAT: &str = "mqtt-payload-format";
const CONTENT_TYPE: &str = "mqtt-content-type";
const RESPONSE_TOPIC: &str = "mqtt-response-topic";
const CORRELATION: &str = "mqtt-correlation-data";

/// The prefix of a user property whose name is empty or begins with `mqtt-`.
const USER_PREFIX: &str = "mqtt-user-";

/// Memory that a message takes apart from its contents, in bytes.
const OVERHEAD: usize = 256;

/// A position in a sequence that is named by a hash: a stream of the mesh, or all publishes of one listener.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) series: u64,
    pub(crate) number: u64,
}

impl Position {
    /// Returns whether both are in one series, and this position is not the later one.
    pub(crate) const fn is_up_to(self, other: Self) -> bool {
        self.series == other.series && self.number <= other.number
    }
}

/// Returns the hash that names a stream. With an empty channel, it names all streams of a publisher.
pub(crate) fn series(node: NodeId, epoch: Epoch, channel: &str) -> u64 {
    hash(&[node.as_bytes(), &epoch.get().to_be_bytes(), channel.as_bytes()])
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX)
}

/// A client, and the packet identifier of a QoS 2 message from it.
pub(crate) type Exchange = (ClientKey, u16);

/// A message on its way from a client into the mesh.
#[derive(Debug)]
pub(crate) struct Publication<'a> {
    pub(crate) packet: &'a Publish,
    /// The client's id, if the client has a subscription with No Local.
    pub(crate) client: Option<Arc<str>>,
    /// The publisher of a retained message, if listeners check it.
    pub(crate) source: Option<RetainSource>,
    /// The number of this publish at its listener, by which a replay restores the order across topics.
    pub(crate) order: Option<u64>,
    /// The client's previous message, which other listeners route first.
    pub(crate) after: Option<Predecessor>,
    /// The id by which the mesh recognizes a QoS 2 message that is sent again to another listener.
    pub(crate) retry_id: Option<String>,
    /// Set together with `retry_id`.
    pub(crate) exchange: Option<Exchange>,
    /// The id of the only client that gets the message, which is from an imported queue.
    pub(crate) recipient: Option<Arc<str>>,
    /// Whether the open batch waits until the message is stored.
    pub(crate) is_confirmed: bool,
    /// Whether the client is catching up with its own queue. A full store takes its messages all the same, because a
    /// refusal could disconnect the client that is making room.
    pub(crate) is_from_reader: bool,
}

impl Publication<'_> {
    /// Returns whether the message replaces its topic's retained message.
    pub(crate) const fn is_value(&self) -> bool {
        self.packet.retain && self.recipient.is_none()
    }

    /// Returns whether the message needs any header other than that of its QoS.
    pub(crate) fn has_more_headers(&self, channel: &str) -> bool {
        *self.packet.topic_name != *channel
            || self.client.is_some()
            || self.source.is_some()
            || self.order.is_some()
            || self.recipient.is_some()
            || self.packet.properties != PublishProperties::default()
    }

    pub(crate) fn headers(&self, channel: &str) -> Result<Headers, HeaderError> {
        let Publish { qos_pid, topic_name, properties, .. } = self.packet;
        let mut headers = qos_header(qos_pid.qos());
        let values = [
            (TOPIC, (**topic_name != *channel).then(|| topic_name.to_string())),
            (CLIENT, self.client.as_deref().map(str::to_owned)),
            (RECIPIENT, self.recipient.as_deref().map(str::to_owned)),
            (RETAIN, (self.packet.retain && !self.is_value()).then(|| "1".to_owned())),
            (ORDER, self.order.map(|order| order.to_string())),
            // See `append_predecessor` for why it has this name.
            (ORDER, self.source.as_ref().map(RetainSource::to_string)),
            (EXPIRY, properties.message_expiry_interval.map(|seconds| seconds.to_string())),
            (FORMAT, properties.payload_is_utf8.map(|is_utf8| u8::from(is_utf8).to_string())),
            (CONTENT_TYPE, properties.content_type.as_deref().map(str::to_owned)),
            (RESPONSE_TOPIC, properties.response_topic.as_deref().map(str::to_owned)),
            (CORRELATION, properties.correlation_data.as_deref().map(|data| BASE64.encode(data))),
        ];
        for (name, value) in values {
            value.map(|value| headers.append(name, value)).transpose()?;
        }
        for UserProperty { name, value } in &properties.user_properties {
            if name.is_empty() || name.starts_with("mqtt-") {
                headers.append(format!("{USER_PREFIX}{name}"), value)?;
            } else {
                headers.append(name, value)?;
            }
        }
        Ok(headers)
    }
}

/// Returns the headers of a message without properties.
pub(crate) fn qos_header(qos: QoS) -> Headers {
    let mut headers = Headers::new();
    headers.append(QOS, ["0", "1", "2"][qos as usize]).expect("a short header is valid");
    headers
}

/// The message that a client has published before another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Predecessor {
    pub(crate) id: Position,
    /// The listener's epoch. A rejoin gives the messages in flight other positions, so `id` is void in a later one.
    pub(crate) epoch: u64,
    /// The time between the two messages.
    pub(crate) age_ms: u64,
}

impl Predecessor {
    /// Parses the value of a header. Further fields are left for later releases.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.strip_prefix("after ")?.split(' ');
        let epoch = fields.next()?.parse().ok()?;
        let series = u64::from_str_radix(fields.next()?, 16).ok()?;
        let number = fields.next()?.parse().ok()?;
        let age_ms = fields.next()?.parse().ok()?;
        Some(Self { id: Position { series, number }, epoch, age_ms })
    }
}

impl fmt::Display for Predecessor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "after {} {:016x} {} {}", self.epoch, self.id.series, self.id.number, self.age_ms)
    }
}

/// Names a message's predecessor in its last header, unless the client's properties leave no room.
///
/// The name is that of [`Publication::order`], because earlier releases pass unknown headers to their clients. They read
/// only the first header of this name, and take a value that is no number for a missing one.
pub(crate) fn append_predecessor(headers: &mut Headers, after: Predecessor) {
    let _ = headers.append(ORDER, after.to_string());
}

pub(crate) fn predecessor(message: &peerchannel::Message) -> Option<Predecessor> {
    let mut values = message.headers.iter().filter(|(name, _)| *name == ORDER);
    values.find_map(|(_, value)| Predecessor::parse(value)).filter(|after| after.epoch == message.epoch.get())
}

/// A message as subscribers get it. They share one copy.
#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) topic: TopicName,
    pub(crate) payload: Bytes,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    /// The encoded properties, without their length and without the expiry interval.
    pub(crate) properties: Bytes,
    /// When the message expires, in ms since 1970.
    pub(crate) expires_ms: Option<u64>,
    /// See [`Publication::client`].
    pub(crate) client: Option<Arc<str>>,
    /// See [`Publication::source`].
    pub(crate) source: Option<Box<RetainSource>>,
    /// See [`Publication::recipient`].
    pub(crate) recipient: Option<ClientKey>,
    /// The position in its stream, or `None` if the mesh cannot replay it.
    pub(crate) id: Option<Position>,
    pub(crate) message_id: Option<MessageId>,
    pub(crate) replayed: Option<Replayed>,
}

/// The origin of a message in a replay.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Replayed {
    /// The hash that names the publisher.
    pub(crate) publisher: u64,
    /// [`Publication::order`], or 0 without one. `None` if the publisher is a native member.
    pub(crate) order: Option<u64>,
    pub(crate) published_ms: u64,
}

/// The fields that a message of the mesh and a job of a consumer group have in common.
#[derive(Debug)]
pub(crate) struct Received<'a> {
    pub(crate) channel: &'a str,
    pub(crate) key: &'a [u8],
    pub(crate) headers: &'a Headers,
    pub(crate) payload: &'a [u8],
    pub(crate) published: SystemTime,
}

impl Message {
    /// Creates the message of a PUBLISH packet that arrived at `wall_ms`.
    pub(crate) fn new(packet: Publish, wall_ms: u64) -> Self {
        let Publish { retain, qos_pid, topic_name: topic, payload, mut properties, .. } = packet;
        let expiry_s = properties.message_expiry_interval.take();
        let expires_ms = expiry_s.map(|seconds| wall_ms.saturating_add(u64::from(seconds) * 1000));
        let (qos, properties) = (qos_pid.qos(), encode_properties(&properties));
        Self {
            topic,
            payload,
            qos,
            retain,
            properties,
            expires_ms,
            client: None,
            source: None,
            recipient: None,
            id: None,
            message_id: None,
            replayed: None,
        }
    }

    /// Converts a message of the mesh, or returns `None` if its channel is no valid topic.
    pub(crate) fn from_mesh(message: &peerchannel::Message) -> Option<Self> {
        let peerchannel::Message { channel, from, epoch, key, headers, payload, published, .. } = message;
        let channel = channel.as_str();
        let mut converted =
            Self::convert(&Received { channel, key, headers, payload, published: *published })?;
        if message.lane == peerchannel::channel::Lane::Reliable {
            converted.id =
                Some(Position { series: series(*from, *epoch, channel), number: message.sequence.get() });
            converted.message_id =
                message.id().map(|id| MessageId::new(&converted.topic, id, unix_ms(*published)));
        } else {
            (converted.qos, converted.retain) = (QoS::Level0, false);
        }
        Some(converted)
    }

    /// Like [`from_mesh`](Self::from_mesh), with the fields that a replay needs.
    pub(crate) fn from_history(message: &peerchannel::Message) -> Option<Self> {
        let number = || message.headers.get(ORDER).and_then(|order| order.parse().ok()).unwrap_or(0);
        let replayed = Replayed {
            publisher: series(message.from, message.epoch, ""),
            order: message.headers.get(QOS).map(|_| number()),
            published_ms: unix_ms(message.published),
        };
        Some(Self { replayed: Some(replayed), ..Self::from_mesh(message)? })
    }

    /// Like [`from_mesh`](Self::from_mesh), but the result has no position.
    pub(crate) fn convert(received: &Received<'_>) -> Option<Self> {
        let Received { channel, key, headers, payload, published } = *received;
        let topic = topic_of(channel, headers);
        // The payload is copied, because it may be a small part of a large frame.
        let mut packet = Publish::new(
            mqtt_proto::QosPid::Level0,
            TopicName::try_from(topic).ok()?,
            Bytes::copy_from_slice(payload),
        );
        let (properties, mut qos, mut client) = (&mut packet.properties, QoS::Level2, None);
        let mut source = None;
        for (name, value) in headers.iter() {
            match name {
                QOS => qos = value.parse().ok().and_then(|qos| QoS::from_u8(qos).ok()).unwrap_or(qos),
                CLIENT => client = Some(value.into()),
                ORDER if let Some(parsed) = RetainSource::parse(value) => source = Some(Box::new(parsed)),
                TOPIC | ORDER | RECIPIENT | RETAIN => {}
                EXPIRY => properties.message_expiry_interval = value.parse().ok(),
                FORMAT => properties.payload_is_utf8 = Some(value == "1" && str::from_utf8(payload).is_ok()),
                CONTENT_TYPE => properties.content_type = Some(value.into()),
                RESPONSE_TOPIC => properties.response_topic = TopicName::try_from(value).ok(),
                CORRELATION => {
                    properties.correlation_data = BASE64.decode(value.as_bytes()).ok().map(Bytes::from);
                }
                _ => {
                    let name = name.strip_prefix(USER_PREFIX).unwrap_or(name).into();
                    properties.user_properties.push(UserProperty { name, value: value.into() });
                }
            }
        }
        let recipient = headers.get(RECIPIENT).map(ClientKey::of);
        let is_value = key == RETAINED_KEY && channel != OVERFLOW_CHANNEL;
        let retain =
            if recipient.is_some() { key.is_empty() && headers.get(RETAIN).is_some() } else { is_value };
        Some(Self { qos, retain, client, source, recipient, ..Self::new(packet, unix_ms(published)) })
    }

    /// Returns the memory that the message takes, in bytes.
    pub(crate) fn size(&self) -> usize {
        OVERHEAD + self.topic.len() + self.payload.len() + self.properties.len()
    }

    pub(crate) fn is_expired(&self, wall_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms < wall_ms)
    }
}

/// Returns the topic of a message in a channel.
pub(crate) fn topic_of<'a>(channel: &'a str, headers: &'a Headers) -> &'a str {
    // A header cannot move a message to the topic of another channel.
    let belongs = |topic: &&str| channel == OVERFLOW_CHANNEL || topic::channel_of(topic) == channel;
    headers.get(TOPIC).filter(|topic| !topic.is_empty()).filter(belongs).unwrap_or(channel)
}

fn encode_properties(properties: &PublishProperties) -> Bytes {
    if *properties == PublishProperties::default() {
        return Bytes::new();
    }
    let mut encoded = Vec::with_capacity(properties.encode_len());
    properties.encode(&mut encoded).expect("writing to a vector succeeds");
    let length_len = 1 + encoded.iter().take_while(|byte| **byte >= 0x80).count();
    Bytes::from(encoded).slice(length_len..)
}

#[cfg(test)]
mod tests {
    use mqtt_proto::{Pid, QosPid};

    use super::*;

    fn through_mesh(packet: &Publish, channel: &str) -> Option<Message> {
        let headers = Publication {
            packet,
            client: None,
            source: None,
            order: Some(1),
            after: None,
            retry_id: None,
            exchange: None,
            recipient: None,
            is_confirmed: true,
            is_from_reader: false,
        }
        .headers(channel)
        .unwrap();
        let (payload, published) = (&packet.payload, UNIX_EPOCH);
        Message::convert(&Received { channel, key: &[], headers: &headers, payload, published })
    }

    fn packet(topic: &str) -> Publish {
        Publish::new(QosPid::Level1(Pid::default()), topic.try_into().unwrap(), "text".into())
    }

    #[test]
    fn properties_and_long_topics_survive_the_mesh() {
        let user = |name: &str| UserProperty { name: name.into(), value: "v".repeat(100).into() };
        let mut packet = packet(&"x/".repeat(200));
        packet.properties = PublishProperties {
            payload_is_utf8: Some(true),
            message_expiry_interval: Some(5),
            response_topic: Some("reply".try_into().unwrap()),
            correlation_data: Some(Bytes::from_static(&[0, 255])),
            user_properties: ["b", "a", "b", "", "mqtt-qos", "mqtt-user-x"].map(user).into(),
            content_type: Some("text/plain".into()),
            ..PublishProperties::default()
        };
        let remote = through_mesh(&packet, &topic::channel_of(&packet.topic_name)).unwrap();
        assert_eq!(format!("{remote:?}"), format!("{:?}", Message::new(packet, 0)));
    }

    #[test]
    fn header_cannot_name_the_topic_of_another_channel() {
        assert_eq!(&*through_mesh(&packet("admin/cmd"), "public").unwrap().topic, "public");
        assert!(through_mesh(&packet("a"), "c++").is_none());
    }

    #[test]
    fn predecessor_header_has_a_fixed_format() {
        let predecessor = Predecessor { id: Position { series: 0xabc, number: 17 }, epoch: 3, age_ms: 250 };
        assert_eq!(predecessor.to_string(), "after 3 0000000000000abc 17 250");
        assert_eq!(Predecessor::parse("after 3 0000000000000abc 17 250"), Some(predecessor));
        assert_eq!(Predecessor::parse("after 3 abc 17 250 more"), Some(predecessor));
        for invalid in ["", "17", "after 3 abc 17", "after 3 xyz 17 250", "after 3 abc -1 250"] {
            assert_eq!(Predecessor::parse(invalid), None, "{invalid:?}");
        }
    }
}
