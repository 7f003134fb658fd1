//! Detection of damaged records, by comparing a log segment with the index. This module writes nothing.

use std::collections::HashSet;

use bytes::Bytes;
use peerchannel_wire::StreamRange;
use prost::Message;

use super::Storage;
use super::index::schema::{
    BATCHES, BatchRow, OUTBOX, PROPERTIES, SEGMENTS, STREAM_ARRIVALS, STREAMS, StreamRow, VALUES,
};
use super::index::{View, key, numbers};
use super::log::{Frame, Location, Segments};
use super::record::{
    self, BatchRecord, ExpiryRecord, OutboxRecord, PropertyRecord, Record, Times, ValueState, sequence,
};
use crate::error::Fault;
use crate::health::{Damage, Loss};

/// The frames that could be parsed from a segment.
pub(super) struct Inspection {
    segment: u64,
    frames: Vec<Frame>,
    /// Number of written bytes that can no longer be parsed as frames.
    unreadable_bytes: u64,
    live_bytes: Option<u64>,
}

/// The records that must be copied to the end of the log before a segment can be deleted.
pub(super) struct Salvage {
    /// The intact live records, and placeholders for the damaged ones.
    pub(super) records: Vec<(Record, Bytes)>,
    pub(super) losses: Vec<Loss>,
    pub(super) damaged_bytes: u64,
}

impl Inspection {
    /// Reads a segment up to the length recorded in the index.
    pub(super) fn read(storage: &Storage, segment: u64) -> Result<Self, Fault> {
        let row = storage.index.read(|view| view.get(SEGMENTS, &key([segment])))?;
        let bytes = row.map_or(0, |row| row.bytes);
        let (frames, length) =
            (storage.segments.scan(segment, 0..bytes)?.frames, storage.segments.length(segment)?);
        let found =
            frames.iter().map(|frame| frame.location.end().min(length).saturating_sub(frame.location.offset));
        let unreadable_bytes = bytes.saturating_sub(found.sum());
        Ok(Self { segment, frames, unreadable_bytes, live_bytes: row.map(|row| row.live_bytes) })
    }

    /// Verifies all checksums of the segment, and returns whether it is undamaged.
    ///
    /// A frame that fails its checksum was usually erased on purpose, and counts as damage only if the index
    /// still refers to it. The index is locked only to look up such frames.
    pub(super) fn is_intact(&self, storage: &Storage) -> Result<bool, Fault> {
        for frame in self.frames.iter().filter(|frame| frame.body().is_none()) {
            if storage.index.read(|view| view.is_live(&Record::parse(&frame.header)?, frame.location))? {
                return Ok(false);
            }
        }
        Ok(self.unreadable_bytes == 0 && self.live_bytes.is_some())
    }

    pub(super) fn salvage(self, view: View<'_>) -> Result<Salvage, Fault> {
        let mut salvage =
            Salvage { records: Vec::new(), losses: Vec::new(), damaged_bytes: self.unreadable_bytes };
        let (mut intact, mut intact_bytes) = (HashSet::new(), 0);
        for frame in self.frames {
            let record = Record::parse(&frame.header)?;
            if !view.is_live(&record, frame.location)? {
                continue;
            }
            if let Some(body) = frame.body() {
                intact.insert(frame.location.offset);
                intact_bytes += frame.location.bytes();
                salvage.records.push((record, body));
            } else {
                salvage.damaged_bytes += frame.location.bytes();
            }
        }
        if self.live_bytes != Some(intact_bytes) {
            let is_lost =
                |location: Location| location.segment == self.segment && !intact.contains(&location.offset);
            for record in placeholders(view, is_lost)? {
                salvage.losses.extend(loss_of(&record)?);
                salvage.records.push((record, Bytes::new()));
            }
        }
        Ok(salvage)
    }
}

impl Salvage {
    /// Returns the damage report for the segment, or `None` if it was intact.
    pub(super) fn damage(&self, segments: &Segments, segment: u64, found_ms: u64) -> Option<DamageEntry> {
        let file =
            segments.name(segment).map_or_else(|| format!("{segment:010}-*.log"), |name| name.to_string());
        let mut entry = DamageEntry { bytes: self.damaged_bytes, ..DamageEntry::new(&file, found_ms) };
        for loss in &self.losses {
            match loss {
                Loss::Messages(range) => entry.messages += range.last().get() - range.first().get() + 1,
                Loss::Value(..) => entry.values += 1,
                Loss::OutboxMessage(_) => entry.outbox_messages += 1,
            }
        }
        (self.damaged_bytes > 0 || !self.losses.is_empty()).then_some(entry)
    }
}

/// Returns a placeholder record for each indexed record whose frame is lost. Placeholders have no body. This
/// scans the whole index, which is acceptable because damage is rare.
fn placeholders(view: View<'_>, is_lost: impl Fn(Location) -> bool) -> Result<Vec<Record>, Fault> {
    let mut records = Vec::new();
    for row in view.range(BATCHES, ..) {
        let (row_key, row) = row?;
        if is_lost(row.location) {
            records.push(damaged_batch(view, numbers(&row_key), row)?);
        }
    }
    for row in view.range(STREAMS, ..) {
        let (name, row) = row?;
        if row.expiry.is_some_and(&is_lost) {
            records.push(expiry_record(view, name, &row)?);
        }
    }
    for row in view.range(VALUES, ..) {
        let (_, row) = row?;
        records.extend(is_lost(row.location).then(|| damaged_value(row.record)));
    }
    for row in view.range(OUTBOX, ..) {
        let (_, row) = row?;
        let record = Record::Outbox(OutboxRecord { is_damaged: true, ..row.record });
        records.extend(is_lost(row.location).then_some(record));
    }
    for row in view.range(PROPERTIES, ..) {
        let (key, row) = row?;
        records.extend(
            is_lost(row.location).then_some(Record::Property(PropertyRecord { key, value: row.value })),
        );
    }
    Ok(records)
}

pub(super) fn damaged_batch(
    view: View<'_>,
    [number, last]: [u64; 2],
    row: BatchRow,
) -> Result<Record, Fault> {
    let (stream, StreamRow { revision, .. }) = view.stream(number)?;
    let arrival = |offset| view.get(STREAM_ARRIVALS, &key([number, offset])).transpose();
    Ok(Record::Batch(BatchRecord {
        stream,
        number,
        revision,
        first: row.first,
        last,
        times: row.times,
        withheld: Vec::new(),
        arrivals: row.offsets().filter_map(arrival).collect::<Result<_, _>>()?,
        publisher_bytes: row.publisher_bytes,
        is_damaged: true,
        is_migrated: row.is_migrated,
        is_unverified: row.is_unverified,
    }))
}

pub(super) fn damaged_value(mut record: record::ValueRecord) -> Record {
    if record.has_body() {
        record.set_state(ValueState::Damaged);
    }
    Record::Value(record)
}

/// Builds the record that reproduces a stream's current expiry state.
pub(super) fn expiry_record(view: View<'_>, stream: Vec<u8>, row: &StreamRow) -> Result<Record, Fault> {
    let oldest = view.arrivals_from(row, 0).first()?.map(|(_, arrival)| arrival);
    Ok(Record::Expiry(ExpiryRecord {
        stream,
        number: row.number,
        revision: row.revision,
        through: row.expired,
        times: Times { stored_ms: row.expired_ms, ..row.times },
        arrival: oldest.filter(|arrival| arrival.end <= row.expired),
    }))
}

/// Returns the loss that a placeholder record represents, or `None` for other records.
pub(super) fn loss_of(record: &Record) -> Result<Option<Loss>, Fault> {
    Ok(match record {
        Record::Batch(batch) if batch.is_damaged => {
            let stream = record::stream_of(&batch.stream)?;
            StreamRange::new(stream, sequence(batch.first)?, sequence(batch.last)?).map(Loss::Messages)
        }
        Record::Value(value) if value.state() == ValueState::Damaged => {
            let (channel, key) = record::split_key(&value.key)?;
            Some(Loss::Value(channel, Bytes::copy_from_slice(key)))
        }
        Record::Outbox(entry) if entry.is_damaged => {
            Some(Loss::OutboxMessage(record::split_key(&entry.key)?.0))
        }
        _ => None,
    })
}

/// The stored form of a [`Damage`].
#[derive(Clone, Message)]
pub(crate) struct DamageEntry {
    #[prost(string, tag = "1")]
    file: String,
    #[prost(uint64, tag = "2")]
    found_ms: u64,
    #[prost(uint64, tag = "3")]
    bytes: u64,
    #[prost(uint64, tag = "4")]
    messages: u64,
    #[prost(uint64, tag = "5")]
    values: u64,
    #[prost(uint64, tag = "6")]
    outbox_messages: u64,
}

impl DamageEntry {
    pub(super) fn new(file: &str, found_ms: u64) -> Self {
        Self { file: file.to_owned(), found_ms, ..Self::default() }
    }

    pub(super) fn into_damage(self) -> Damage {
        let Self { file, found_ms, bytes, messages, values, outbox_messages } = self;
        Damage { file, found_ms, bytes, messages, values, outbox_messages }
    }
}
