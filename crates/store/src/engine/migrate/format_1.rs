//! The tables and rows of store format 1, which was a single redb database. `tests/golden` holds a store of
//! this format.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use redb::TableDefinition;

use crate::engine::record::{MessageId, PublisherEntry};

/// A single [`Meta`] row.
pub(crate) const META: TableDefinition<'_, (), &[u8]> = TableDefinition::new("meta");
/// Maps a stream key to its [`StreamRow`].
pub(crate) const STREAMS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("streams");
/// Maps a stream number to its [`PublisherEntry`].
pub(crate) const PUBLISHERS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("publishers");
/// Maps a stream number and last sequence to a [`HeadRow`].
pub(crate) const HEADS: TableDefinition<'_, (u64, u64), HeadRow> = TableDefinition::new("heads");
/// Maps a stream number, last sequence and offset to one piece of an encoded batch.
pub(crate) const BODIES: TableDefinition<'_, (u64, u64, u64), &[u8]> = TableDefinition::new("bodies");
/// Maps a value key to its [`ValueRow`].
pub(crate) const VALUES: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("values");
/// The eviction queue. Each row holds an entry's cost and its key in `streams` or `values`.
pub(crate) const EXPIRY: TableDefinition<'_, ExpiryKey, (u64, &[u8])> = TableDefinition::new("expiry");
/// Maps a grant id to the ticket's expiry, in ms since 1970.
pub(crate) const REVOCATIONS: TableDefinition<'_, [u8; 16], u64> = TableDefinition::new("revocations");
/// Maps an outbox id to its [`OutboxRow`].
pub(crate) const OUTBOX: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("outbox");
/// Maps a channel to the [`MessageId`] of the last message that left the outbox. Stores of release 0.2.0 lack
/// this table, and also `SEALS`, `ENDS` and `ERAS`.
pub(crate) const TAILS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("outbox tails");
/// Maps the lowest outbox id of a sent batch to the batch's seal (its header and signature).
pub(crate) const SEALS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("outbox seals");
/// The arrival log, which records when each stream got new messages. The key is (stream number, log offset).
/// The value is (last sequence, first sequence that arrived live, commit time).
pub(crate) const ENDS: TableDefinition<'_, (u64, u64), (u64, u64, u64)> = TableDefinition::new("ends");
/// The last arrival log offset of each earlier era, by era id. An era is one run of the store.
pub(crate) const ERAS: TableDefinition<'_, u64, u64> = TableDefinition::new("eras");

/// A batch's first sequence number, publish time and storage time.
pub(crate) type HeadRow = (u64, u64, u64);

/// A key of the eviction queue: (eviction pool, storage time, stream or value number, last sequence of the
/// batch).
pub(crate) type ExpiryKey = (u64, u64, u64, u64);

#[derive(Clone, Message)]
pub(crate) struct Meta {
    #[prost(uint32, tag = "1")]
    pub(crate) format: u32,
    #[prost(fixed64, tag = "2")]
    pub(crate) id: u64,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) mesh: Vec<u8>,
    /// Number of commits.
    #[prost(uint64, tag = "4")]
    pub(crate) revision: u64,
    /// The last number assigned to a stream or a value.
    #[prost(uint64, tag = "5")]
    pub(crate) number: u64,
    /// Hash of the retention rules under which the entries were assigned to eviction pools.
    #[prost(bytes = "vec", tag = "6")]
    pub(crate) fingerprint: Vec<u8>,
    /// Stored bytes by eviction pool number.
    #[prost(btree_map = "uint64, uint64", tag = "7")]
    pub(crate) pools: BTreeMap<u64, u64>,
    /// The channels from which latest values were evicted. An empty name stands for all channels.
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
    /// The id of the current era, which is one run of the store. An older release that has no arrival log
    /// drops this field when it writes the store. A missing id therefore means that the arrival log must be
    /// rebuilt.
    #[prost(fixed64, tag = "20")]
    pub(crate) era: u64,
    /// The last offset of the arrival log.
    #[prost(uint64, tag = "21")]
    pub(crate) offset: u64,
    /// The highest arrival log offset among the streams that were removed entirely. Keyed by a hash bucket of
    /// the channel name.
    #[prost(btree_map = "uint32, uint64", tag = "22")]
    pub(crate) removed_offsets: BTreeMap<u32, u64>,
    /// Upper bound on the number of stored messages.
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
    /// The time at which the stream's last batch expired, if no batch is left.
    #[prost(uint64, optional, tag = "7")]
    pub(crate) emptied_ms: Option<u64>,
    /// The time at which a batch of this stream last expired, in ms since 1970.
    #[prost(uint64, tag = "8")]
    pub(crate) expired_ms: u64,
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
    /// The batch that contains the value. Its other message bodies are replaced by their hashes.
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) batch: Bytes,
    #[prost(message, optional, tag = "7")]
    pub(crate) publisher: Option<PublisherEntry>,
    #[prost(bool, tag = "8")]
    pub(crate) deleted: bool,
}

#[derive(Clone, Message)]
pub(crate) struct OutboxRow {
    #[prost(string, tag = "1")]
    pub(crate) channel: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) payload: Bytes,
    #[prost(message, optional, tag = "4")]
    pub(crate) sent_as: Option<MessageId>,
    /// The publish time of a value.
    #[prost(uint64, optional, tag = "5")]
    pub(crate) stamp_ms: Option<u64>,
}
