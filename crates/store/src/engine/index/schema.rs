//! The tables of the index, and shared queries on them.
//!
//! This is not a stable format: a release that changes it raises [`VERSION`], and the index is rebuilt.

use std::collections::BTreeMap;

use peerchannel_wire::{Listed, PublisherRecord, SequenceSet, StreamId};
use prost::Message;

use super::layers::{Rows, Table, View, key, numbers};
use crate::engine::log::{Location, LogPosition};
use crate::engine::record::{
    self, Arrival, OutboxRecord, Property, PublisherEntry, Record, Summary, Times, ValueRecord,
};
use crate::error::Fault;
use crate::usage::Usage;

pub(super) const VERSION: u32 = 2;

/// A single row of totals, written by each checkpoint.
pub(super) const META: &Table<Meta> = &Table::new(0);
/// Segment sizes by segment number.
pub(crate) const SEGMENTS: &Table<SegmentRow> = &Table::new(1);
/// Streams by [`record::stream_key`].
pub(crate) const STREAMS: &Table<StreamRow> = &Table::new(2);
/// Stream keys by stream number.
pub(crate) const STREAM_KEYS: &Table<Vec<u8>> = &Table::new(3);
/// Batches by stream number and last sequence.
pub(crate) const BATCHES: &Table<BatchRow> = &Table::new(4);
/// The eviction queue, keyed by (eviction pool, time by the steady clock, stream or value number, last
/// sequence). For a latest value, the row holds the value's key.
pub(crate) const EVICTION: &Table<Vec<u8>> = &Table::new(5);
/// The message count of each batch, keyed by (storage time, stream number, last sequence). A stream whose
/// batches have all expired has one entry with sequence zero.
pub(crate) const BY_TIME: &Table<u64> = &Table::new(6);
/// The arrival log, which lists stream growth in commit order. Maps each offset to the number of the stream
/// that grew.
pub(crate) const ARRIVALS: &Table<u64> = &Table::new(7);
/// The entries of the arrival log, keyed by stream number and offset.
pub(crate) const STREAM_ARRIVALS: &Table<Arrival> = &Table::new(8);
/// Latest values by [`record::value_key`].
pub(crate) const VALUES: &Table<ValueRow> = &Table::new(9);
/// The keys of the values that were lost to damage.
pub(crate) const DAMAGED_VALUES: &Table<()> = &Table::new(10);
/// Outbox entries by id.
pub(crate) const OUTBOX: &Table<OutboxRow> = &Table::new(11);
/// Properties by [`Property::key`].
pub(crate) const PROPERTIES: &Table<PropertyRow> = &Table::new(12);
/// Reference counts of publisher records: how many streams and values need each one. Keyed by
/// [`record::run_key`].
pub(crate) const PUBLISHER_USES: &Table<u64> = &Table::new(13);

/// The index's totals, and the position up to which it reflects the log.
#[derive(Clone, Message)]
pub(crate) struct Meta {
    #[prost(uint32, tag = "1")]
    pub(super) version: u32,
    #[prost(message, required, tag = "2")]
    pub(crate) summary: Summary,
    #[prost(message, required, tag = "3")]
    pub(crate) end: LogPosition,
    /// The checksum key of the last segment, which ties a checkpoint to its log.
    #[prost(fixed64, tag = "4")]
    pub(crate) salt: u64,
    /// Hash of the retention rules that were in force when the index's entries were assigned to eviction
    /// pools. Empty if different entries were assigned under different rules.
    #[prost(bytes = "vec", tag = "5")]
    pub(crate) fingerprint: Vec<u8>,
    #[prost(btree_map = "uint64, message", tag = "6")]
    pub(crate) pools: BTreeMap<u64, PoolRow>,
    /// The sizes of all segments, summed.
    #[prost(message, required, tag = "7")]
    pub(crate) log: SegmentRow,
    /// Disk bytes that the retention limits have set aside for the index, summed over all pools.
    #[prost(uint64, tag = "8")]
    pub(crate) index_budget: u64,
    #[prost(uint64, tag = "9")]
    pub(crate) streams: u64,
    #[prost(uint64, tag = "10")]
    pub(crate) messages: u64,
    #[prost(uint64, tag = "11")]
    pub(crate) damaged_messages: u64,
    #[prost(uint64, tag = "12")]
    pub(crate) values: u64,
    #[prost(uint64, tag = "13")]
    pub(crate) damaged_values: u64,
    #[prost(uint64, tag = "14")]
    pub(crate) outbox_messages: u64,
    #[prost(uint64, tag = "15")]
    pub(crate) outbox_bytes: u64,
    #[prost(uint64, tag = "16")]
    pub(crate) tails: u64,
}

impl Meta {
    /// Returns the totals, except [`Usage::outbox_next`], which requires a search.
    pub(crate) fn usage(&self) -> Usage {
        Usage {
            archive_bytes: self.pools.values().map(|pool| pool.cost.nominal).sum(),
            streams: self.streams,
            values: self.values,
            outbox_messages: self.outbox_messages,
            outbox_bytes: self.outbox_bytes,
            outbox_epoch: self.summary.outbox_epoch,
            outbox_next: 0,
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PoolRow {
    #[prost(message, required, tag = "1")]
    pub(crate) cost: Cost,
    /// Lower bound of this eviction pool's keys in [`EVICTION`]. A search for the pool's oldest entry starts
    /// at this key, to skip the tombstones of evicted entries.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) floor: Vec<u8>,
}

/// The size of stored data, as counted against a retention limit.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Cost {
    /// Bytes of encoded batches, plus a fixed overhead for each.
    #[prost(uint64, tag = "1")]
    pub(crate) nominal: u64,
    /// Bytes of frames and index entries.
    #[prost(uint64, tag = "2")]
    pub(crate) disk: u64,
}

impl Cost {
    const ENTRY_OVERHEAD: u64 = 256;

    pub(crate) const fn of(location: Location, extra_bytes: u64) -> Self {
        Self {
            nominal: location.body_bytes + Self::ENTRY_OVERHEAD,
            disk: location.bytes() + index_bytes(location) + extra_bytes,
        }
    }

    /// Returns the cost of a stream's rows and its expiry record.
    pub(crate) fn of_stream(key: &[u8], row: &StreamRow) -> Self {
        let expiry = row.expiry.map_or(0, |location| Self::of(location, 0).disk);
        Self {
            nominal: if row.is_emptied() { Self::ENTRY_OVERHEAD } else { 0 },
            disk: stream_index_bytes(key) + expiry,
        }
    }

    pub(crate) const fn subtract(&mut self, other: Self) {
        self.nominal = self.nominal.saturating_sub(other.nominal);
        self.disk = self.disk.saturating_sub(other.disk);
    }
}

/// Estimates the size of a record's index entries, including obsolete versions in the tree.
pub(super) const fn index_bytes(location: Location) -> u64 {
    2 * location.header_bytes + 32
}

pub(super) const fn stream_index_bytes(key: &[u8]) -> u64 {
    3 * key.len() as u64 + 128
}

#[derive(Clone, Copy, Message)]
pub(crate) struct SegmentRow {
    #[prost(uint64, tag = "1")]
    pub(crate) bytes: u64,
    /// Bytes of the frames that the index refers to.
    #[prost(uint64, tag = "2")]
    pub(crate) live_bytes: u64,
}

impl SegmentRow {
    pub(crate) const fn garbage(self) -> u64 {
        self.bytes.saturating_sub(self.live_bytes)
    }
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
    pub(super) held: Vec<u64>,
    #[prost(uint64, repeated, tag = "5")]
    pub(super) doubtful: Vec<u64>,
    /// The timestamps of the stream's last batch. If no batch is left, those of the stream's expiry record.
    #[prost(message, required, tag = "6")]
    pub(crate) times: Times,
    /// The time at which a batch of this stream last expired, in ms since 1970.
    #[prost(uint64, tag = "7")]
    pub(crate) expired_ms: u64,
    #[prost(message, optional, tag = "8")]
    pub(crate) expiry: Option<Location>,
    /// Lower bound of the stream's offsets in the arrival log.
    #[prost(uint64, tag = "9")]
    pub(crate) offset_floor: u64,
    #[prost(uint64, tag = "10")]
    pub(super) pool: u64,
    /// Number of messages, including damaged ones.
    #[prost(uint64, tag = "11")]
    pub(crate) messages: u64,
    #[prost(uint64, tag = "12")]
    pub(crate) damaged_messages: u64,
    /// The size of the stream's batches, counted as in `Cost::nominal`.
    #[prost(uint64, tag = "13")]
    pub(crate) bytes: u64,
    /// Offset of the stream's last entry in the arrival log.
    #[prost(uint64, tag = "14")]
    pub(super) last_offset: u64,
    /// The last sequence number that is known to exist in the stream. Any later sequence numbers come only
    /// from other archives' damage reports. Those reports are unsigned and may be false.
    #[prost(uint64, tag = "15")]
    pub(crate) verified_end: u64,
}

impl StreamRow {
    pub(crate) fn new(number: u64) -> Self {
        Self { number, offset_floor: u64::MAX, ..Self::default() }
    }

    pub(crate) fn listed(&self, stream: StreamId) -> Result<Listed, Fault> {
        let ((held, doubtful), expired) = (self.ranges()?, record::sequence(self.expired)?);
        Ok(Listed { stream, expired, held, doubtful, last_ms: self.times.published_ms, start: None })
    }

    /// Returns the stream's held sequences and its doubtful sequences. The doubtful ones are the subset that
    /// may be incomplete or damaged.
    pub(crate) fn ranges(&self) -> Result<(SequenceSet, SequenceSet), Fault> {
        let set = |bounds| SequenceSet::from_bounds(bounds).ok_or_else(|| Fault::invalid("ranges"));
        Ok((set(&self.held)?, set(&self.doubtful)?))
    }

    pub(crate) fn end(&self) -> u64 {
        self.held.last().copied().unwrap_or(self.expired)
    }

    pub(crate) const fn is_emptied(&self) -> bool {
        self.held.is_empty()
    }
}

#[derive(Clone, Copy, Message)]
pub(crate) struct BatchRow {
    #[prost(message, required, tag = "1")]
    pub(crate) location: Location,
    #[prost(uint64, tag = "2")]
    pub(crate) first: u64,
    #[prost(message, required, tag = "3")]
    pub(crate) times: Times,
    #[prost(uint64, tag = "4")]
    pub(super) pool: u64,
    /// Offset of the batch's first entry in the arrival log.
    #[prost(uint64, tag = "5")]
    pub(crate) offset: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) publisher_bytes: u64,
    #[prost(bool, tag = "7")]
    pub(crate) is_damaged: bool,
    /// Whether a filter withheld some of the batch's message bodies.
    #[prost(bool, tag = "8")]
    pub(crate) is_partial: bool,
    #[prost(bool, tag = "9")]
    pub(crate) is_migrated: bool,
    /// See [`BatchRecord::is_unverified`](record::BatchRecord::is_unverified).
    #[prost(bool, tag = "10")]
    pub(crate) is_unverified: bool,
    /// Offset of the batch's second entry in the arrival log, or zero if there is none.
    ///
    /// Only a placeholder that is based on another archive's damage report has a second entry. The entry is
    /// added when one more store reports that it lacks the batch.
    #[prost(uint64, tag = "11")]
    pub(super) later_offset: u64,
}

impl BatchRow {
    /// Returns the batch's offsets in the arrival log. Code that rewrites the batch's record must preserve
    /// these offsets.
    pub(crate) fn offsets(&self) -> impl Iterator<Item = u64> + use<> {
        [self.offset, self.later_offset].into_iter().filter(|offset| *offset > 0)
    }

    pub(crate) const fn cost(&self) -> Cost {
        let cost = Cost::of(self.location, self.publisher_bytes);
        if self.is_migrated { Cost { disk: 0, ..cost } } else { cost }
    }
}

#[derive(Clone, Message)]
pub(crate) struct ValueRow {
    #[prost(message, required, tag = "1")]
    pub(crate) location: Location,
    #[prost(message, required, tag = "2")]
    pub(crate) record: ValueRecord,
    #[prost(uint64, tag = "3")]
    pub(super) pool: u64,
}

impl ValueRow {
    pub(crate) const fn cost(&self) -> Cost {
        let cost = Cost::of(self.location, self.record.publisher_bytes);
        if self.record.is_migrated { Cost { disk: 0, ..cost } } else { cost }
    }
}

#[derive(Clone, Message)]
pub(crate) struct OutboxRow {
    #[prost(message, required, tag = "1")]
    pub(crate) location: Location,
    #[prost(message, required, tag = "2")]
    pub(crate) record: OutboxRecord,
}

#[derive(Clone, Message)]
pub(crate) struct PropertyRow {
    #[prost(message, required, tag = "1")]
    pub(crate) location: Location,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) value: Vec<u8>,
}

impl<'a> View<'a> {
    /// Returns the key and the row of the stream with this number.
    pub(crate) fn stream(self, number: u64) -> Result<(Vec<u8>, StreamRow), Fault> {
        let name = self.require(STREAM_KEYS, &key([number]))?;
        self.require(STREAMS, &name).map(|row| (name, row))
    }

    /// Returns the batches that end at or after `sequence`.
    pub(crate) fn batches_from(self, stream: &StreamRow, sequence: u64) -> Rows<'a, BatchRow> {
        self.range(
            BATCHES,
            key([stream.number, sequence.max(stream.expired + 1)])..=key([stream.number, stream.end()]),
        )
    }

    /// Returns the first batch that ends at or after `sequence`, with its last sequence.
    pub(crate) fn batch_from(
        self,
        stream: &StreamRow,
        sequence: u64,
    ) -> Result<Option<(u64, BatchRow)>, Fault> {
        // A point lookup is much cheaper than a seek, and finds every single-message batch.
        match self.get(BATCHES, &key([stream.number, sequence]))? {
            Some(row) => Ok(Some((sequence, row))),
            None => Ok(self.batches_from(stream, sequence).first()?.map(with_last)),
        }
    }

    /// Returns the batches that overlap `first..=last`, each with its last sequence.
    pub(crate) fn batches_within(
        self,
        stream: &StreamRow,
        (first, last): (u64, u64),
    ) -> Result<Vec<(u64, BatchRow)>, Fault> {
        if last <= stream.end()
            && let Some(same) =
                self.get(BATCHES, &key([stream.number, last]))?.filter(|row| row.first == first)
        {
            return Ok(vec![(last, same)]);
        }
        let (mut batches, mut next) = (Vec::new(), first);
        while next <= last.min(stream.end())
            && let Some(batch) = self.batch_from(stream, next)?.filter(|(_, row)| row.first <= last)
        {
            next = batch.0 + 1;
            batches.push(batch);
        }
        Ok(batches)
    }

    /// Returns the last batch that ends before `sequence`.
    pub(crate) fn batch_before(
        self,
        stream: &StreamRow,
        sequence: u64,
    ) -> Result<Option<(u64, BatchRow)>, Fault> {
        let keys = key([stream.number, stream.expired + 1])..key([stream.number, sequence]);
        Ok(self.range_back(BATCHES, keys).first()?.map(with_last))
    }

    pub(crate) fn arrivals_from(self, stream: &StreamRow, offset: u64) -> Rows<'a, Arrival> {
        self.range(
            STREAM_ARRIVALS,
            key([stream.number, offset.max(stream.offset_floor)])..=key([stream.number, stream.last_offset]),
        )
    }

    /// Returns a stream's entries in the arrival log up to `offset`, newest first.
    pub(crate) fn arrivals_back(self, stream: &StreamRow, offset: u64) -> Rows<'a, Arrival> {
        self.range_back(
            STREAM_ARRIVALS,
            key([stream.number, stream.offset_floor])..=key([stream.number, offset.min(stream.last_offset)]),
        )
    }

    pub(crate) fn property<V: Message + Default>(
        self,
        kind: Property,
        name: impl AsRef<[u8]>,
    ) -> Result<Option<V>, Fault> {
        self.get(PROPERTIES, &kind.key(name))?.map(|row| record::decode(&row.value)).transpose()
    }

    /// Returns the names and values of all properties of one kind.
    pub(crate) fn properties<V: Message + Default>(
        self,
        kind: Property,
    ) -> impl Iterator<Item = Result<(Vec<u8>, V), Fault>> {
        let rows = self.range(PROPERTIES, vec![kind as u8]..vec![kind as u8 + 1]);
        rows.map(|row| row.and_then(|(key, row)| Ok((key[1..].to_vec(), record::decode(&row.value)?))))
    }

    pub(crate) fn publisher(self, stream: &StreamId) -> Result<Option<PublisherRecord>, Fault> {
        let entry = self.property::<PublisherEntry>(Property::Publisher, record::run_key(stream))?;
        entry.map(|entry| entry.parse()).transpose()
    }

    pub(crate) fn segments(self) -> Result<BTreeMap<u64, SegmentRow>, Fault> {
        self.range(SEGMENTS, ..).map(|row| row.map(|(key, row)| (numbers::<1>(&key)[0], row))).collect()
    }

    /// Returns whether the index refers to this copy of a record.
    pub(crate) fn is_live(self, record: &Record, location: Location) -> Result<bool, Fault> {
        let current = match record {
            Record::Batch(batch) => match self.get(STREAMS, &batch.stream)? {
                Some(stream) => self.get(BATCHES, &key([stream.number, batch.last]))?.map(|row| row.location),
                None => None,
            },
            Record::Expiry(expiry) => self.get(STREAMS, &expiry.stream)?.and_then(|row| row.expiry),
            Record::Value(value) => self.get(VALUES, &value.key)?.map(|row| row.location),
            Record::Outbox(entry) => self.get(OUTBOX, &key([entry.id]))?.map(|row| row.location),
            Record::Property(property) => self.get(PROPERTIES, &property.key)?.map(|row| row.location),
            _ => None,
        };
        Ok(current == Some(location))
    }
}

/// Converts a batch's `(key, row)` into `(last sequence, row)`.
pub(crate) fn with_last((key, row): (Vec<u8>, BatchRow)) -> (u64, BatchRow) {
    (numbers::<2>(&key)[1], row)
}
