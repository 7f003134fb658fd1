//! The record headers of format 2. The index is built from these headers alone. Payloads are in the frames'
//! bodies.
//!
//! A record replaces an earlier one with the same key, so compaction can move it by appending it again.
//! Headers are protobuf messages, to which a later release can add fields. Times are in ms since 1970.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::{
    Batch, ChannelName, ChannelPattern, Channels, Epoch, MemberRecord, NodeId, PublisherRecord, Sequence,
    StreamId,
};
use prost::{Enumeration, Message, Oneof};

use super::clock::ClockState;
use crate::error::Fault;
use crate::log::ValueStamp;
use crate::rules::{Limits, Rules};

#[derive(Clone, Oneof)]
pub(crate) enum Record {
    #[prost(message, tag = "1")]
    Batch(BatchRecord),
    #[prost(message, tag = "2")]
    Expiry(ExpiryRecord),
    #[prost(message, tag = "3")]
    Value(ValueRecord),
    #[prost(message, tag = "4")]
    Outbox(OutboxRecord),
    #[prost(message, tag = "5")]
    Property(PropertyRecord),

    // The following records are never live: they are neither moved nor erased.
    #[prost(bytes = "vec", tag = "6")]
    RemoveStream(Vec<u8>),
    #[prost(bytes = "vec", tag = "7")]
    RemoveValue(Vec<u8>),
    #[prost(uint64, tag = "8")]
    RemoveOutbox(u64),
    #[prost(bytes = "vec", tag = "9")]
    RemoveProperty(Vec<u8>),
    #[prost(message, tag = "10")]
    Summary(Summary),
    #[prost(message, tag = "11")]
    Catalog(Catalog),
    #[prost(message, tag = "12")]
    RemovePlaceholder(PlaceholderKey),
}

#[derive(Message)]
struct Header {
    #[prost(oneof = "Record", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12")]
    record: Option<Record>,
}

impl Record {
    pub(crate) fn parse(header: &[u8]) -> Result<Self, Fault> {
        decode::<Header>(header)?.record.ok_or_else(|| Fault::invalid("record"))
    }
}

/// The header of a stored batch. The frame's body is the encoded batch.
#[derive(Clone, Message)]
pub(crate) struct BatchRecord {
    /// A [`stream_key`].
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) stream: Vec<u8>,
    /// The number that identifies the stream in the index.
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) revision: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) first: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) last: u64,
    #[prost(message, required, tag = "6")]
    pub(crate) times: Times,
    /// The messages whose bodies a filter has withheld.
    #[prost(uint64, repeated, tag = "7")]
    pub(crate) withheld: Vec<u64>,
    #[prost(message, repeated, tag = "8")]
    pub(crate) arrivals: Vec<Arrival>,
    /// Size in bytes of the publisher's member record if that record was stored because of this batch, or
    /// else zero. The retention limits count these bytes as part of the batch.
    #[prost(uint64, tag = "9")]
    pub(crate) publisher_bytes: u64,
    /// Whether this record is a placeholder for a damaged batch. Its body is then a [`LackingStores`].
    #[prost(bool, tag = "10")]
    pub(crate) is_damaged: bool,
    /// Whether the batch was migrated from format 1. The retention limits count the size of such a batch as
    /// format 1 did, so that a migration causes no eviction.
    #[prost(bool, tag = "11")]
    pub(crate) is_migrated: bool,
    /// Whether this placeholder is based only on another archive's unsigned damage report. If so, its
    /// messages may not exist.
    #[prost(bool, tag = "12")]
    pub(crate) is_unverified: bool,
}

#[derive(Clone, Message)]
pub(crate) struct PlaceholderKey {
    /// A [`stream_key`].
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) stream: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(crate) last: u64,
}

/// The other stores that are known to lack a damaged batch.
#[derive(Clone, Message)]
pub(crate) struct LackingStores {
    #[prost(fixed64, repeated, tag = "1")]
    pub(crate) ids: Vec<u64>,
}

#[derive(Clone, Copy, Message)]
pub(crate) struct Times {
    #[prost(uint64, tag = "1")]
    pub(crate) published_ms: u64,
    /// Wall time at which an archive first stored the batch.
    #[prost(uint64, tag = "2")]
    pub(crate) stored_ms: u64,
    /// Storage time by the [steady clock](super::clock), which determines eviction.
    #[prost(uint64, tag = "3")]
    pub(crate) steady_ms: u64,
}

/// An entry of the arrival log, which records that one stream got new messages in one commit
/// (docs/protocol.md section 9.6).
#[derive(Clone, Copy, Message)]
pub(crate) struct Arrival {
    #[prost(uint64, tag = "1")]
    pub(crate) offset: u64,
    /// The stream's last sequence number after the commit.
    #[prost(uint64, tag = "2")]
    pub(crate) end: u64,
    /// Sequence number of the entry's first message that arrived as a live broadcast and not as a copy of
    /// history. Zero if no message arrived live.
    #[prost(uint64, tag = "3")]
    pub(crate) live: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) arrived_ms: u64,
}

/// A record that expires the oldest messages of a stream. The store retains the record for two purposes: to
/// report the missed messages to readers with a cursor, and to reject expired batches that are offered again.
#[derive(Clone, Message)]
pub(crate) struct ExpiryRecord {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) stream: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) revision: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) through: u64,
    /// The stream's last publish time, and the time of the expiry.
    #[prost(message, required, tag = "5")]
    pub(crate) times: Times,
    /// The stream's last expired entry in the arrival log. Earlier entries are removed.
    #[prost(message, optional, tag = "6")]
    pub(crate) arrival: Option<Arrival>,
}

/// The header of a latest value. The frame's body is the batch that contains the value, with its other
/// payloads replaced by their hashes.
#[derive(Clone, Message)]
pub(crate) struct ValueRecord {
    /// A [`value_key`].
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) key: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) revision: u64,
    #[prost(message, required, tag = "4")]
    pub(crate) message: MessageId,
    #[prost(message, required, tag = "5")]
    pub(crate) times: Times,
    #[prost(enumeration = "ValueState", tag = "6")]
    pub(crate) state: i32,
    #[prost(uint64, tag = "7")]
    pub(crate) publisher_bytes: u64,
    #[prost(bool, tag = "8")]
    pub(crate) is_migrated: bool,
    /// Whether the value's version stamp comes only from another archive's unsigned damage report.
    #[prost(bool, tag = "9")]
    pub(crate) is_unverified: bool,
}

/// The state of a latest value. `Damaged` and `Purged` values have no body, but they keep their version stamp
/// and so still supersede older values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
pub(crate) enum ValueState {
    Set = 0,
    Deleted = 1,
    Damaged = 2,
    Purged = 3,
}

impl ValueRecord {
    pub(crate) fn stamp(&self) -> Result<ValueStamp, Fault> {
        let (origin, epoch, sequence) = self.message.parse()?;
        Ok(ValueStamp { origin, epoch, sequence, published_ms: self.times.published_ms })
    }

    pub(crate) fn stream(&self) -> Result<StreamId, Fault> {
        let (origin, epoch, _) = self.message.parse()?;
        Ok(StreamId { origin, epoch, channel: split_key(&self.key)?.0 })
    }

    pub(crate) fn has_body(&self) -> bool {
        matches!(self.state(), ValueState::Set | ValueState::Deleted)
    }
}

/// The header of an outbox entry. The frame's body is the payload.
#[derive(Clone, Message)]
pub(crate) struct OutboxRecord {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    /// A [`value_key`], whose key may be empty.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) key: Vec<u8>,
    /// The message id under which the entry was sent, unless a [`Property::Mark`] overrides it.
    #[prost(message, optional, tag = "3")]
    pub(crate) sent_as: Option<MessageId>,
    /// The publish time of a value.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) stamp_ms: Option<u64>,
    #[prost(uint64, tag = "5")]
    pub(crate) cost: u64,
    #[prost(bool, tag = "6")]
    pub(crate) is_damaged: bool,
    /// The message's encoded id and headers. A release that does not know them ignores the field.
    #[prost(bytes = "vec", tag = "7")]
    pub(crate) attributes: Vec<u8>,
}

/// A small key-value entry that is stored entirely in the index.
#[derive(Clone, Message)]
pub(crate) struct PropertyRecord {
    /// A [`Property::key`].
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) value: Vec<u8>,
}

/// The kinds of properties. Numbers in property keys are big-endian.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Property {
    /// Maps a [`run_key`] to its [`PublisherEntry`].
    Publisher = 1,
    /// Maps the id of an earlier era (one run of the store) to the era's last offset in the arrival log.
    Era = 2,
    /// Maps a grant id to the ticket's expiry.
    Revocation = 3,
    /// A single [`RuleList`] with the retention rules, stored for operator tools to read.
    Rules = 4,
    /// Maps an encoded [`Selector`] to its [`PurgeEntry`].
    Purge = 5,
    /// Maps a slot in the ring buffer of recent damage reports to a
    /// [`DamageEntry`](super::damage::DamageEntry).
    Damage = 6,
    /// Maps an outbox id to its [`Mark`].
    Mark = 7,
    /// Maps the lowest outbox id of a batch to its [`SealRow`](crate::seal::SealRow).
    Seal = 8,
    /// Maps a channel to the [`MessageId`] of the last message that left the outbox.
    Tail = 9,
    /// A single [`ScopeList`] of the archives that the outbox has seen.
    SeenArchives = 10,
    /// What is held, which exists while the store has [`Holds`](crate::holds::Holds).
    Holds = 11,
}

impl Property {
    pub(crate) fn key(self, name: impl AsRef<[u8]>) -> Vec<u8> {
        [&[self as u8], name.as_ref()].concat()
    }

    pub(crate) fn record(self, name: impl AsRef<[u8]>, value: &impl Message) -> Record {
        Record::Property(PropertyRecord { key: self.key(name), value: value.encode_to_vec() })
    }

    pub(crate) fn owns(self, key: &[u8]) -> bool {
        key.first() == Some(&(self as u8))
    }
}

/// The store-wide state that cannot be derived from the log's live records. Every segment begins with a copy
/// of this summary.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Summary {
    /// The store id. Zero in a backup, which generates its own id when it is first opened.
    #[prost(fixed64, tag = "1")]
    pub(crate) id: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) mesh: Vec<u8>,
    /// Number of commits that changed a stream or a value.
    #[prost(uint64, tag = "3")]
    pub(crate) revision: u64,
    /// The last number assigned to a stream or a value.
    #[prost(uint64, tag = "4")]
    pub(crate) number: u64,
    /// The random id of the current era, which is one run of the store. After a restore from a backup, the
    /// store may assign the same arrival log offsets again. The era id distinguishes the new offsets from the
    /// old ones.
    #[prost(fixed64, tag = "5")]
    pub(crate) era: u64,
    /// The last offset of the arrival log.
    #[prost(uint64, tag = "6")]
    pub(crate) offset: u64,
    /// The highest arrival log offset among the streams that were removed entirely. Keyed by a hash bucket of
    /// the channel name.
    #[prost(btree_map = "uint32, uint64", tag = "7")]
    pub(crate) removed_offsets: BTreeMap<u32, u64>,
    /// Names of the channels from which latest values were evicted. An empty name stands for all channels.
    #[prost(string, repeated, tag = "8")]
    pub(crate) lost_values: Vec<String>,
    /// The highest epoch in which the outbox has sent a message.
    #[prost(uint64, tag = "9")]
    pub(crate) outbox_epoch: u64,
    #[prost(message, required, tag = "10")]
    pub(crate) clock: ClockState,
    /// Number of times that damage was found.
    #[prost(uint64, tag = "11")]
    pub(crate) damage_count: u64,
    /// Set if damage destroyed records that the store cannot identify. Holds upper bounds for the arrival log
    /// offsets and the times of the lost records.
    #[prost(message, optional, tag = "12")]
    pub(crate) unidentified_loss: Option<LossBound>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct LossBound {
    #[prost(uint64, tag = "1")]
    pub(crate) offset: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) time_ms: u64,
}

/// A log record that lists the earlier segments and their lengths. Recovery uses the list to distinguish a
/// missing or truncated segment from one that was deleted on purpose.
#[derive(Clone, Message)]
pub(crate) struct Catalog {
    #[prost(btree_map = "uint64, uint64", tag = "1")]
    pub(crate) lengths: BTreeMap<u64, u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MessageId {
    #[prost(bytes = "vec", tag = "1")]
    origin: Vec<u8>,
    #[prost(uint64, tag = "2")]
    epoch: u64,
    #[prost(uint64, tag = "3")]
    sequence: u64,
}

impl MessageId {
    pub(crate) fn new((origin, epoch, sequence): (NodeId, Epoch, Sequence)) -> Self {
        Self { origin: origin.as_bytes().into(), epoch: epoch.get(), sequence: sequence.get() }
    }

    pub(crate) fn parse(&self) -> Result<(NodeId, Epoch, Sequence), Fault> {
        let origin = self.origin[..].try_into().ok().map(NodeId::from_bytes);
        let (origin, epoch) =
            origin.zip(Epoch::new(self.epoch)).ok_or_else(|| Fault::invalid("message id"))?;
        Ok((origin, epoch, sequence(self.sequence)?))
    }
}

#[derive(Clone, Message)]
pub(crate) struct Mark {
    #[prost(message, optional, tag = "1")]
    pub(crate) sent_as: Option<MessageId>,
}

#[derive(Clone, Message)]
pub(crate) struct PublisherEntry {
    #[prost(bytes = "vec", tag = "1")]
    record: Vec<u8>,
    #[prost(uint64, tag = "2")]
    seen_ms: u64,
}

impl PublisherEntry {
    pub(crate) fn new(publisher: &PublisherRecord) -> Self {
        Self { record: publisher.record.to_bytes(), seen_ms: publisher.seen_ms }
    }

    pub(crate) fn parse(&self) -> Result<PublisherRecord, Fault> {
        let record = MemberRecord::from_bytes(&self.record).map_err(|_| Fault::invalid("member record"))?;
        Ok(PublisherRecord { record, seen_ms: self.seen_ms })
    }

    /// Returns the record in this entry if its rights differ from those of `other`, which `entry` encodes.
    pub(crate) fn with_other_rights(&self, entry: &Self, other: &PublisherRecord) -> Option<PublisherRecord> {
        if self.record == entry.record {
            return None;
        }
        self.parse().ok().filter(|own| own.record.rights() != other.record.rights())
    }

    /// Returns whether this publisher entry differs from `other` and is newer, and so should replace it. The
    /// newer entry may carry a renewed certificate.
    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        self.record != other.record && self.seen_ms > other.seen_ms
    }
}

/// Encoded `ArchiveScope`s.
#[derive(Clone, Message)]
pub(crate) struct ScopeList {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub(crate) scopes: Vec<Vec<u8>>,
}

/// The record of a purge, which removed the selected channels' messages that were stored before a given time.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PurgeEntry {
    #[prost(message, required, tag = "1")]
    pub(crate) channels: Selector,
    #[prost(uint64, tag = "2")]
    pub(crate) before_ms: u64,
}

/// The stored form of [`Channels`]. An empty name selects all channels.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Selector {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bool, tag = "2")]
    is_pattern: bool,
}

impl Selector {
    pub(crate) fn new(channels: &Channels) -> Self {
        match channels {
            Channels::All => Self::default(),
            Channels::Matching(pattern) => Self { name: pattern.as_str().to_owned(), is_pattern: true },
            Channels::One(name) => Self { name: name.as_str().to_owned(), is_pattern: false },
        }
    }

    pub(crate) fn parse(&self) -> Result<Channels, Fault> {
        let literal = || ChannelName::new(&self.name).ok();
        let channels = match self.name.as_str() {
            "" => Some(Channels::All),
            name if self.is_pattern => ChannelPattern::new(name)
                .ok()
                .map(Channels::Matching)
                .or_else(|| literal().map(Channels::named)),
            _ => literal().map(Channels::One),
        };
        channels.ok_or_else(|| Fault::invalid("channel"))
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RuleList {
    #[prost(message, repeated, tag = "1")]
    rules: Vec<RuleEntry>,
}

#[derive(Clone, PartialEq, Message)]
struct RuleEntry {
    #[prost(message, required, tag = "1")]
    channels: Selector,
    #[prost(uint64, tag = "2")]
    bytes: u64,
    #[prost(uint64, optional, tag = "3")]
    age_ms: Option<u64>,
}

impl RuleList {
    pub(crate) fn new(rules: &Rules) -> Self {
        let entry = |(channels, limits): &(Channels, Limits)| RuleEntry {
            channels: Selector::new(channels),
            bytes: limits.bytes,
            age_ms: limits.age_ms(),
        };
        Self { rules: rules.list.iter().map(entry).collect() }
    }

    pub(crate) fn parse(&self) -> Result<Rules, Fault> {
        let rule = |entry: &RuleEntry| {
            let age = entry.age_ms.map(std::time::Duration::from_millis);
            Ok((entry.channels.parse()?, Limits { bytes: entry.bytes, age }))
        };
        let mut rules = Rules::default();
        rules.list = self.rules.iter().map(rule).collect::<Result<_, Fault>>()?;
        Ok(rules)
    }
}

pub(crate) fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T, Fault> {
    T::decode(bytes).map_err(|error| Fault::Corrupt(error.to_string()))
}

pub(crate) fn parse_batch(body: Bytes) -> Result<Arc<Batch>, Fault> {
    Batch::from_bytes(body).map(Arc::new).map_err(|_| Fault::invalid("batch"))
}

pub(crate) fn withheld(batch: &Batch) -> Vec<u64> {
    let messages = batch.messages().take_while(|_| !batch.is_complete()).map(|(at, _)| at);
    messages.filter(|at| batch.payload_of(*at).is_none()).map(Sequence::get).collect()
}

pub(crate) fn sequence(number: u64) -> Result<Sequence, Fault> {
    Sequence::new(number).ok_or_else(|| Fault::invalid("sequence"))
}

/// Returns the key that identifies a publisher within one epoch: the origin followed by the epoch.
pub(crate) fn run_key(stream: &StreamId) -> Vec<u8> {
    [&stream.origin.as_bytes()[..], &stream.epoch.get().to_be_bytes()].concat()
}

/// Concatenates the channel, a zero byte and the key. Names contain no zero byte, so keys sort by channel
/// first.
pub(crate) fn value_key(channel: &ChannelName, key: &[u8]) -> Vec<u8> {
    [channel.as_str().as_bytes(), &[0], key].concat()
}

/// Concatenates the channel, a zero byte, the origin and the epoch.
pub(crate) fn stream_key(stream: &StreamId) -> Vec<u8> {
    value_key(&stream.channel, &run_key(stream))
}

/// Returns a key range that includes all keys of `channels`.
pub(crate) fn key_range(channels: &Channels) -> Range<Vec<u8>> {
    match channels {
        Channels::One(channel) => value_key(channel, &[])..[channel.as_str().as_bytes(), &[1]].concat(),
        // Names are UTF-8, which never contains the byte 0xff.
        _ => channels.prefix().into()..[channels.prefix().as_bytes(), &[u8::MAX]].concat(),
    }
}

/// Splits a stream key or value key into its channel and the remainder.
pub(crate) fn split_key(key: &[u8]) -> Result<(ChannelName, &[u8]), Fault> {
    let split = || {
        let at = key.iter().position(|byte| *byte == 0)?;
        Some((ChannelName::new(str::from_utf8(&key[..at]).ok()?).ok()?, &key[at + 1..]))
    };
    split().ok_or_else(|| Fault::invalid("key"))
}

pub(crate) fn stream_of(key: &[u8]) -> Result<StreamId, Fault> {
    let (channel, rest) = split_key(key)?;
    let parse = || {
        let (origin, epoch) = rest.split_first_chunk()?;
        let epoch = Epoch::new(u64::from_be_bytes(epoch.try_into().ok()?))?;
        Some(StreamId { origin: NodeId::from_bytes(*origin), epoch, channel })
    };
    parse().ok_or_else(|| Fault::invalid("stream"))
}
