//! Format 1 of the database: tables, keys and rows. `tests/golden` holds a store of this format.
//!
//! Rows are protobuf messages, so a later release can add fields. Integers in byte keys are big-endian.

use std::collections::BTreeMap;

use bytes::Bytes;
use peerchannel_wire::{
    ChannelName, Channels, Epoch, Listed, MemberRecord, NodeId, PublisherRecord, Sequence, SequenceSet,
    StreamId,
};
use prost::Message;
use redb::{ReadableTable, TableDefinition};

use crate::changes::OutboxEntry;
use crate::error::Fault;
use crate::log::{Head, ValueStamp};

/// One [`Meta`].
pub(crate) const META: TableDefinition<'_, (), &[u8]> = TableDefinition::new("meta");
/// [`stream_key`] to [`StreamRow`].
pub(crate) const STREAMS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("streams");
/// Stream number to [`PublisherRow`].
pub(crate) const PUBLISHERS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("publishers");
/// Stream number and last sequence to [`HeadRow`].
pub(crate) const HEADS: TableDefinition<'_, (u64, u64), HeadRow> = TableDefinition::new("heads");
/// Stream number, last sequence and offset to one of the [`pieces`] of an encoded batch.
pub(crate) const BODIES: TableDefinition<'_, (u64, u64, u64), &[u8]> = TableDefinition::new("bodies");
/// [`value_key`] to [`ValueRow`].
pub(crate) const VALUES: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("values");
/// The order of eviction, to the entry's cost and its key in `streams` or `values`.
pub(crate) const EXPIRY: TableDefinition<'_, ExpiryKey, (u64, &[u8])> = TableDefinition::new("expiry");
/// Grant id to the end of the ticket, in ms since 1970.
pub(crate) const REVOCATIONS: TableDefinition<'_, [u8; 16], u64> = TableDefinition::new("revocations");
/// Id to [`OutboxRow`].
pub(crate) const OUTBOX: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("outbox");
/// Channel to the [`MessageId`] of the last message that left the outbox. Missing in stores of release 0.2.0.
pub(crate) const TAILS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("outbox tails");

/// First sequence, publish time and storage time.
pub(crate) type HeadRow = (u64, u64, u64);

/// Pool, storage time, the number of the stream or value, and the last sequence of a batch.
pub(crate) type ExpiryKey = (u64, u64, u64, u64);

/// What redb adds to a piece that has a page of its own, with room to spare.
const PAGE_OVERHEAD: usize = 64;
const PAGE_MIN: usize = 4096;
const PAGE_MAX: usize = 1 << 20;

/// Splits a body into pieces that fill redb's pages, whose sizes are powers of two. Stored whole, a full
/// batch of 65 KiB would take 128 KiB.
pub(crate) fn pieces(mut body: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let page = (1 << (body.len() + PAGE_OVERHEAD).ilog2()).clamp(PAGE_MIN, PAGE_MAX);
        body.split_off(..body.len().min(page - PAGE_OVERHEAD)).filter(|piece| !piece.is_empty())
    })
}

#[derive(Clone, Message)]
pub(crate) struct Meta {
    #[prost(uint32, tag = "1")]
    pub(crate) format: u32,
    #[prost(fixed64, tag = "2")]
    pub(crate) id: u64,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) mesh: Vec<u8>,
    /// Counts commits.
    #[prost(uint64, tag = "4")]
    pub(crate) revision: u64,
    /// The last number that a stream or a value was given.
    #[prost(uint64, tag = "5")]
    pub(crate) number: u64,
    /// Of the rules by which entries are assigned to pools.
    #[prost(bytes = "vec", tag = "6")]
    pub(crate) fingerprint: Vec<u8>,
    /// Bytes by pool.
    #[prost(btree_map = "uint64, uint64", tag = "7")]
    pub(crate) pools: BTreeMap<u64, u64>,
    /// Channels that lost values. An empty name stands for all.
    #[prost(string, repeated, tag = "8")]
    pub(crate) lost_values: Vec<String>,
    #[prost(uint64, tag = "9")]
    pub(crate) outbox_bytes: u64,
    /// The encoded scopes of the archives that the outbox has seen.
    #[prost(bytes = "vec", repeated, tag = "10")]
    pub(crate) archives: Vec<Vec<u8>>,
    /// The highest epoch in which the outbox has sent a message.
    #[prost(uint64, tag = "11")]
    pub(crate) outbox_epoch: u64,
    /// The era of the arrival log. Releases without one drop this field, and the log is built again.
    #[prost(fixed64, tag = "20")]
    pub(crate) era: u64,
    /// The last offset of the arrival log.
    #[prost(uint64, tag = "21")]
    pub(crate) offset: u64,
    /// By a hash of its channel, the last offset of a stream that was removed whole.
    #[prost(btree_map = "uint32, uint64", tag = "22")]
    pub(crate) removed_offsets: BTreeMap<u32, u64>,
    /// At least as many messages as are stored.
    #[prost(uint64, tag = "23")]
    pub(crate) messages: u64,
}

#[derive(Clone, Message)]
pub(crate) struct StreamRow {
    #[prost(uint64, tag = "1")]
    pub(crate) number: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) revision: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) expired: u64,
    #[prost(uint64, repeated, tag = "4")]
    pub(crate) held: Vec<u64>,
    #[prost(uint64, repeated, tag = "5")]
    pub(crate) doubtful: Vec<u64>,
    #[prost(uint64, tag = "6")]
    pub(crate) last_ms: u64,
    /// When its last batch expired, if none is left.
    #[prost(uint64, optional, tag = "7")]
    pub(crate) emptied_ms: Option<u64>,
    /// When a batch last expired.
    #[prost(uint64, tag = "8")]
    pub(crate) expired_ms: u64,
}

/// The part of a [`StreamRow`] that a lookup needs.
#[derive(Clone, Message)]
pub(crate) struct StreamNumber {
    #[prost(uint64, tag = "1")]
    pub(crate) number: u64,
}

#[derive(Clone, Message)]
pub(crate) struct PublisherRow {
    #[prost(bytes = "vec", tag = "1")]
    record: Vec<u8>,
    #[prost(uint64, tag = "2")]
    seen_ms: u64,
}

#[derive(Clone, Message)]
pub(crate) struct ValueRow {
    #[prost(uint64, tag = "1")]
    pub(crate) number: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) revision: u64,
    #[prost(message, required, tag = "3")]
    pub(crate) message: MessageId,
    #[prost(uint64, tag = "4")]
    pub(crate) published_ms: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) stored_ms: u64,
    /// The batch with the hashes of its other bodies.
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) batch: Bytes,
    #[prost(message, optional, tag = "7")]
    pub(crate) publisher: Option<PublisherRow>,
    #[prost(bool, tag = "8")]
    pub(crate) deleted: bool,
}

#[derive(Clone, Message)]
pub(crate) struct MessageId {
    #[prost(bytes = "vec", tag = "1")]
    origin: Vec<u8>,
    #[prost(uint64, tag = "2")]
    epoch: u64,
    #[prost(uint64, tag = "3")]
    sequence: u64,
}

#[derive(Clone, Message)]
pub(crate) struct OutboxRow {
    #[prost(string, tag = "1")]
    channel: String,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    payload: Bytes,
    #[prost(message, optional, tag = "4")]
    sent_as: Option<MessageId>,
    /// The publish time of a value.
    #[prost(uint64, optional, tag = "5")]
    stamp_ms: Option<u64>,
}

pub(crate) fn decode<T: Message + Default>(row: &[u8]) -> Result<T, Fault> {
    T::decode(row).map_err(|error| Fault::Corrupt(error.to_string()))
}

pub(crate) fn sequence(number: u64) -> Result<Sequence, Fault> {
    Sequence::new(number).ok_or_else(|| Fault::invalid("sequence"))
}

pub(crate) fn head(last: u64, (first, published_ms, _): HeadRow) -> Result<Head, Fault> {
    if first == 0 || first > last {
        return Err(Fault::invalid("batch"));
    }
    Ok(Head { first: sequence(first)?, last: sequence(last)?, published_ms })
}

/// Channel, a zero byte, and the key. Names hold no zero byte, so keys sort by channel first.
pub(crate) fn value_key(channel: &ChannelName, key: &[u8]) -> Vec<u8> {
    [channel.as_str().as_bytes(), &[0], key].concat()
}

/// Channel, a zero byte, origin and epoch.
pub(crate) fn stream_key(stream: &StreamId) -> Vec<u8> {
    value_key(&stream.channel, &[&stream.origin.as_bytes()[..], &stream.epoch.get().to_be_bytes()].concat())
}

/// What the keys of some channels begin with.
pub(crate) fn key_prefix(channels: &Channels) -> Vec<u8> {
    match channels {
        Channels::One(channel) => value_key(channel, &[]),
        _ => channels.prefix().into(),
    }
}

/// The channel of either kind of key, and the rest.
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

impl Meta {
    pub(crate) fn load(table: &impl ReadableTable<(), &'static [u8]>) -> Result<Self, Fault> {
        decode(table.get(())?.ok_or_else(|| Fault::invalid("header"))?.value())
    }
}

impl StreamRow {
    pub(crate) fn listed(&self, stream: StreamId) -> Result<Listed, Fault> {
        let set = |bounds| SequenceSet::from_bounds(bounds).ok_or_else(|| Fault::invalid("ranges"));
        let (held, doubtful) = (set(&self.held)?, set(&self.doubtful)?);
        Ok(Listed {
            stream,
            expired: sequence(self.expired)?,
            held,
            doubtful,
            last_ms: self.last_ms,
            start: None,
        })
    }

    pub(crate) fn set(&mut self, listed: &Listed) {
        (self.held, self.doubtful) = (listed.held.to_bounds(), listed.doubtful.to_bounds());
        (self.expired, self.last_ms) = (listed.expired.get(), listed.last_ms);
    }
}

impl PublisherRow {
    pub(crate) fn new(publisher: &PublisherRecord) -> Self {
        Self { record: publisher.record.to_bytes(), seen_ms: publisher.seen_ms }
    }

    pub(crate) fn parse(&self) -> Result<PublisherRecord, Fault> {
        let record = MemberRecord::from_bytes(&self.record).map_err(|_| Fault::invalid("member record"))?;
        Ok(PublisherRecord { record, seen_ms: self.seen_ms })
    }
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

impl ValueRow {
    pub(crate) fn stamp(&self) -> Result<ValueStamp, Fault> {
        let (origin, epoch, sequence) = self.message.parse()?;
        Ok(ValueStamp { origin, epoch, sequence, published_ms: self.published_ms })
    }
}

impl OutboxRow {
    pub(crate) fn new(entry: &OutboxEntry, stamp_ms: Option<u64>) -> Self {
        let OutboxEntry { channel, key, payload, sent_as } = entry.clone();
        Self { channel: channel.to_string(), key, payload, sent_as: sent_as.map(MessageId::new), stamp_ms }
    }

    pub(crate) const fn is_marked(&self) -> bool {
        self.sent_as.is_some()
    }

    pub(crate) fn marked(self, sent_as: Option<(NodeId, Epoch, Sequence)>) -> Self {
        Self { sent_as: sent_as.map(MessageId::new), ..self }
    }

    pub(crate) fn parse(row: &[u8]) -> Result<(OutboxEntry, Option<u64>), Fault> {
        let Self { channel, key, payload, sent_as, stamp_ms } = decode(row)?;
        let channel = ChannelName::new(&channel).map_err(|_| Fault::invalid("channel"))?;
        let sent_as = sent_as.map(|id| id.parse()).transpose()?;
        Ok((OutboxEntry { channel, key, payload, sent_as }, stamp_ms))
    }
}
