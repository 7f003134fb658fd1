//! The records that listeners share as latest values (docs/protocol.md section 11).

use bytes::Bytes;
use data_encoding::HEXLOWER;
use mqtt_proto::v5::{Packet, Publish};

use crate::codec::{Frame, Version};
use crate::hash::hash;

/// The channel of the listeners' own records, which dashboards read too.
pub(crate) const LISTENERS_CHANNEL: &str = "$mqtt/listeners";

/// The channel of all other records, and of claims. One channel keeps a listener's writes in order.
pub(crate) const STATE_CHANNEL: &str = "$mqtt/state";

/// The start of the channels that record the imports of Mosquitto's databases.
pub(crate) const IMPORTS_PREFIX: &str = "$mqtt/imports/";

/// The pattern of all these.
pub(crate) const ALL_RECORDS: &str = "$mqtt/#";

/// A channel that every listener may read, and that has no messages.
pub(crate) const EMPTY_CHANNEL: &str = "$mqtt/empty";

/// The random id of one run of a listener.
pub(crate) type Run = u64;

/// The hash of a client id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ClientKey([u8; 16]);

impl ClientKey {
    pub(crate) const MIN: Self = Self([0; 16]);

    pub(crate) fn of(client_id: &str) -> Self {
        let hash = blake3::hash(client_id.as_bytes());
        Self(std::array::from_fn(|index| hash.as_bytes()[index]))
    }
}

/// The key of a record. A listener writes records in the order of their keys, so that none precedes what it
/// relies on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// A checkpoint that lagging sessions refer to. The index is reused, so that few tombstones remain.
    Pin(Run, u32),
    Will(ClientKey),
    Session(ClientKey),
    /// The checkpoint of all sessions of a run that have no pin.
    Floor(Run),
    Listener(Run),
}

impl Key {
    pub(crate) fn encode(self) -> String {
        match self {
            Self::Pin(run, index) => format!("pin/{run:016x}/{index}"),
            Self::Will(client) => format!("will/{}", HEXLOWER.encode(&client.0)),
            Self::Session(client) => format!("session/{}", HEXLOWER.encode(&client.0)),
            Self::Floor(run) => format!("floor/{run:016x}"),
            Self::Listener(run) => format!("listener/{run:016x}"),
        }
    }

    pub(crate) fn parse(key: &[u8]) -> Option<Self> {
        let (kind, rest) = str::from_utf8(key).ok()?.split_once('/')?;
        let run = |text| Run::from_str_radix(text, 16).ok();
        let client = || Some(ClientKey(HEXLOWER.decode(rest.as_bytes()).ok()?.try_into().ok()?));
        match kind {
            "pin" => {
                rest.split_once('/').and_then(|(id, index)| Some(Self::Pin(run(id)?, index.parse().ok()?)))
            }
            "will" => client().map(Self::Will),
            "session" => client().map(Self::Session),
            "floor" => run(rest).map(Self::Floor),
            "listener" => run(rest).map(Self::Listener),
            _ => None,
        }
    }
}

/// The presence of a listener.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct ListenerRecord {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) node: Bytes,
    /// The node's epoch when the listener started, or last renewed it.
    #[prost(uint64, tag = "2")]
    pub(crate) epoch: u64,
    #[prost(bool, tag = "3")]
    pub(crate) is_stopped: bool,
    #[prost(string, repeated, tag = "4")]
    pub(crate) endpoints: Vec<String>,
    #[prost(uint64, tag = "5")]
    pub(crate) clients: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) sessions: u64,
    #[prost(uint64, tag = "7")]
    pub(crate) received: u64,
    #[prost(uint64, tag = "8")]
    pub(crate) sent: u64,
    #[prost(uint64, tag = "9")]
    pub(crate) lost: u64,
    #[prost(message, repeated, tag = "10")]
    pub(crate) bridges: Vec<BridgeRecord>,
}

/// A bridge in a listener's configuration.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct BridgeRecord {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// When the listener started. The oldest live one runs the bridge.
    #[prost(uint64, tag = "2")]
    pub(crate) started_ms: u64,
    /// The host name in the bridge's default client id. All listeners take over the one that was chosen first.
    #[prost(string, tag = "3")]
    pub(crate) host: String,
    #[prost(uint64, tag = "4")]
    pub(crate) host_chosen_ms: u64,
}

/// A position in all channels, from which a session's messages can be read again.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct CheckpointRecord {
    /// The cursor of the pattern `#`. If it is empty, reading starts at `wall_ms`.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) cursor: Bytes,
    #[prost(uint64, tag = "2")]
    pub(crate) wall_ms: u64,
}

/// An unkeyed message, which announces that a client without a session record has connected.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Claim {
    #[prost(string, tag = "1")]
    pub(crate) client_id: String,
    #[prost(message, required, tag = "2")]
    pub(crate) owner: Owner,
}

/// The listener that a client has connected to. Of two owners, the greater one wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(crate) struct Owner {
    /// The time of the CONNECT in ms since 1970, raised above that of any known earlier one.
    #[prost(uint64, tag = "1")]
    pub(crate) generation: u64,
    #[prost(fixed64, tag = "2")]
    pub(crate) run: Run,
}

/// A session that outlives its connection, or has a shared subscription.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct SessionRecord {
    #[prost(message, required, tag = "1")]
    pub(crate) owner: Owner,
    #[prost(uint32, tag = "2")]
    pub(crate) expiry_s: u32,
    /// When the client disconnected, in ms since 1970.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) disconnected_ms: Option<u64>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) subscriptions: Vec<SubscriptionRecord>,
    #[prost(message, required, tag = "5")]
    pub(crate) progress: ProgressRecord,
    /// The QoS 2 packets from the client that await their PUBREL.
    #[prost(uint32, repeated, tag = "6")]
    pub(crate) received_pids: Vec<u32>,
    /// A counter of the client's QoS 2 messages, which starts at a value that is unique to the session.
    #[prost(fixed64, tag = "7")]
    pub(crate) received_count: u64,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct SubscriptionRecord {
    #[prost(string, tag = "1")]
    pub(crate) filter: String,
    #[prost(uint32, tag = "2")]
    pub(crate) qos: u32,
    #[prost(bool, tag = "3")]
    pub(crate) no_local: bool,
    #[prost(bool, tag = "4")]
    pub(crate) retain_as_published: bool,
    #[prost(uint32, optional, tag = "5")]
    pub(crate) id: Option<u32>,
    /// The listener at which the subscription was made, and the number of its last publish before that.
    #[prost(fixed64, tag = "6")]
    pub(crate) since_series: u64,
    #[prost(uint64, tag = "7")]
    pub(crate) since_number: u64,
    #[prost(uint64, tag = "8")]
    pub(crate) since_ms: u64,
    /// The publish time before which a replay skips the messages of others, or 0.
    #[prost(uint64, tag = "9")]
    pub(crate) skips_before_ms: u64,
}

/// What a session has received.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct ProgressRecord {
    /// The index of the session's pin. Without one, the owner's floor applies.
    #[prost(uint32, optional, tag = "1")]
    pub(crate) pin: Option<u32>,
    /// The time of that checkpoint. It identifies a pin, and replaces a checkpoint that is missing.
    #[prost(uint64, tag = "2")]
    pub(crate) checkpoint_ms: u64,
    /// Streams, and the last message of each that the client has acknowledged.
    #[prost(fixed64, repeated, tag = "3")]
    pub(crate) streams: Vec<u64>,
    #[prost(uint64, repeated, tag = "4")]
    pub(crate) acknowledged: Vec<u64>,
    #[prost(message, repeated, tag = "5")]
    pub(crate) flights: Vec<FlightRecord>,
    /// The ids of the newest acknowledged messages that have one.
    #[prost(message, repeated, tag = "6")]
    pub(crate) message_ids: Vec<MessageId>,
}

/// What the copies of a retried message have in common: the hash of its topic and id, and roughly the time.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct MessageId {
    #[prost(fixed64, tag = "1")]
    pub(crate) hash: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) published_ms: u64,
}

impl MessageId {
    pub(crate) fn new(topic: &str, id: &str, published_ms: u64) -> Self {
        Self { hash: hash(&[topic.as_bytes(), &[0], id.as_bytes()]), published_ms }
    }
}

/// A QoS 2 message to the client that is beyond the acknowledged position of its stream.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct FlightRecord {
    /// The packet identifier, or 0 once the exchange is complete.
    #[prost(uint32, tag = "1")]
    pub(crate) pid: u32,
    #[prost(fixed64, tag = "2")]
    pub(crate) stream: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) sequence: u64,
    /// Whether the client has sent PUBREC.
    #[prost(bool, tag = "4")]
    pub(crate) is_received: bool,
}

/// A will, which another listener publishes if its owner fails.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct WillRecord {
    #[prost(message, required, tag = "1")]
    pub(crate) owner: Owner,
    #[prost(uint32, tag = "2")]
    pub(crate) delay_s: u32,
    /// A PUBLISH packet of MQTT 5. It is empty once another listener has published the will.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) packet: Bytes,
}

/// Decodes the packet of a [`WillRecord`].
pub(crate) fn decode_will(packet: &[u8]) -> Option<Publish> {
    match Frame::parse(packet).ok()??.decode(packet, Version::V5) {
        Ok(Packet::Publish(will)) if !will.topic_name.is_empty() => Some(will),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn keys_keep_their_stored_form() {
        let client = ClientKey::of("ann");
        let hash = &blake3::hash(b"ann").to_hex()[..32];
        for (key, text) in [
            (Key::Pin(255, 7), "pin/00000000000000ff/7".to_owned()),
            (Key::Will(client), format!("will/{hash}")),
            (Key::Session(client), format!("session/{hash}")),
            (Key::Floor(1), "floor/0000000000000001".to_owned()),
            (Key::Listener(1), "listener/0000000000000001".to_owned()),
        ] {
            assert_eq!((Key::parse(text.as_bytes()), key.encode()), (Some(key), text));
        }
    }

    #[test]
    fn session_record_keeps_its_stored_form() {
        let stored = "0a0b08051109000000000000001003180422070a0161100128022a17080110061a08070000000000000022010\
                      82a0408012001320102390300000000000000";
        let record = SessionRecord::decode(&HEXLOWER.decode(stored.as_bytes()).unwrap()[..]).unwrap();
        assert_eq!((record.owner, record.expiry_s), (Owner { generation: 5, run: 9 }, 3));
        assert_eq!(
            (record.disconnected_ms, record.received_pids, record.received_count),
            (Some(4), vec![2], 3)
        );
        let SubscriptionRecord { filter, qos, id, .. } = &record.subscriptions[0];
        assert_eq!((filter.as_str(), *qos, *id), ("a", 1, Some(2)));
        let ProgressRecord { pin, checkpoint_ms, streams, acknowledged, flights, .. } = record.progress;
        assert_eq!((pin, checkpoint_ms, streams, acknowledged), (Some(1), 6, vec![7], vec![8]));
        assert_eq!(flights, [FlightRecord { pid: 1, stream: 0, sequence: 0, is_received: true }]);
    }
}
