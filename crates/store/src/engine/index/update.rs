//! Updates of the index from log records. Commits, the replay after a crash, and index rebuilds all use this
//! module.
//!
//! # Invariants
//! - Live records may come in any order, because compaction moves them.
//! - A segment's `live_bytes` are those of the frames that rows refer to. Every other frame gets erased.
//! - Every batch, value and emptied stream has one entry in `EVICTION`, and its pool includes its cost.

use std::collections::BTreeSet;

use peerchannel_wire::limits::REPLAY_SPANS_MAX;
use prost::Message;

use super::layers::{Layer, Table, View, key, numbers};
use super::removed;
use super::schema::{
    self, ARRIVALS, BATCHES, BY_TIME, BatchRow, Cost, DAMAGED_VALUES, EVICTION, Meta, OUTBOX, OutboxRow,
    PROPERTIES, PUBLISHER_USES, PropertyRow, SEGMENTS, STREAM_ARRIVALS, STREAM_KEYS, STREAMS, SegmentRow,
    StreamRow, VALUES, ValueRow,
};
use crate::engine::log::Location;
use crate::engine::record::{
    self, Arrival, BatchRecord, Catalog, ExpiryRecord, OutboxRecord, PlaceholderKey, Property,
    PropertyRecord, Record, ValueRecord, ValueState, sequence,
};
use crate::error::Fault;
use crate::rules::{Pool, Rules};

/// Uncommitted changes to the index, which are invisible to readers.
pub(crate) struct Update<'a> {
    base: View<'a>,
    rules: &'a Rules,
    delta: Delta,
    dead: Dead,
    unused_publishers: Vec<Vec<u8>>,
}

/// The frames that the index no longer refers to.
#[derive(Default)]
pub(crate) struct Dead {
    pub(crate) frames: Vec<Location>,
    /// The segments whose obsolete frames must be erased soon, because those frames hold a removed message or
    /// value. Frames that a newer record has merely superseded can be erased later.
    pub(crate) urgent: BTreeSet<u64>,
}

/// A finished [`Update`].
pub(crate) struct Delta {
    pub(super) meta: Meta,
    pub(super) layer: Layer,
}

/// Whether a row is being inserted into the index or removed from it. One function handles both cases for
/// each kind of row, so that their accounting cannot diverge.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Insert,
    Remove,
}

impl Change {
    const fn count(self, total: &mut u64, amount: u64) {
        *total = match self {
            Self::Insert => total.saturating_add(amount),
            Self::Remove => total.saturating_sub(amount),
        };
    }
}

impl<'a> Update<'a> {
    pub(crate) fn new(base: View<'a>, rules: &'a Rules) -> Self {
        let delta = Delta { meta: base.meta.clone(), layer: Layer::new() };
        Self { base, rules, delta, dead: Dead::default(), unused_publishers: Vec::new() }
    }

    pub(crate) fn apply(&mut self, record: Record, location: Location) -> Result<(), Fault> {
        self.skip(&record, location)?;
        match record {
            Record::Batch(batch) => self.apply_batch(&batch, location),
            Record::Expiry(expiry) => self.apply_expiry(&expiry, location),
            Record::Value(value) => self.apply_value(value, location),
            Record::Outbox(record) => {
                self.remove_outbox(record.id)?;
                self.outbox(Change::Insert, &OutboxRow { location, record })
            }
            Record::Property(PropertyRecord { key, value }) => {
                self.remove_property(&key)?;
                self.property(Change::Insert, &key, &PropertyRow { location, value })
            }
            Record::RemoveStream(name) => self.remove_stream(&name),
            Record::RemovePlaceholder(row_key) => self.remove_placeholder(&row_key),
            Record::RemoveValue(name) => self.remove_value(&name),
            Record::RemoveOutbox(id) => self.remove_outbox(id),
            Record::RemoveProperty(name) => self.remove_property(&name),
            Record::Summary(summary) => {
                self.delta.meta.summary = summary;
                Ok(())
            }
            Record::Catalog(catalog) => self.apply_catalog(&catalog, location.segment),
        }
    }

    /// Accounts for a record whose body was erased, without adding the record to the index.
    ///
    /// This extends the recorded length of the record's segment. It also raises the store's counters, so that
    /// the record's stream or value number, revision and arrival log offsets are not reused.
    pub(crate) fn skip(&mut self, record: &Record, location: Location) -> Result<(), Fault> {
        let (number, revision, arrivals) = match record {
            Record::Batch(batch) => (batch.number, batch.revision, &batch.arrivals[..]),
            Record::Expiry(expiry) => (expiry.number, expiry.revision, expiry.arrival.as_slice()),
            Record::Value(value) => (value.number, value.revision, &[][..]),
            _ => (0, 0, &[][..]),
        };
        let summary = &mut self.delta.meta.summary;
        (summary.number, summary.revision) = (summary.number.max(number), summary.revision.max(revision));
        summary.offset = arrivals.iter().map(|arrival| arrival.offset).fold(summary.offset, u64::max);
        self.extend_segment(location.segment, location.end())
    }

    /// Raises a segment's recorded length to at least `bytes`.
    pub(crate) fn extend_segment(&mut self, number: u64, bytes: u64) -> Result<(), Fault> {
        let row = self.view().get(SEGMENTS, &key([number]))?.unwrap_or_default();
        if bytes > row.bytes {
            self.delta.meta.log.bytes += bytes - row.bytes;
            self.set(Change::Insert, SEGMENTS, &key([number]), &SegmentRow { bytes, ..row });
        }
        Ok(())
    }

    /// Moves a stream to the eviction pool of the rule that now matches it. Its batches are moved separately.
    pub(crate) fn reassign_stream(&mut self, name: &[u8], row: StreamRow) -> Result<(), Fault> {
        if !row.is_emptied() && row.pool != self.pool_of(Pool::Messages, name)? {
            self.replace_stream(name, Some(&row.clone()), row)?;
        }
        Ok(())
    }

    pub(crate) fn reassign_batch(&mut self, row_key: &[u8], row: BatchRow) -> Result<(), Fault> {
        let [number, last] = numbers(row_key);
        let (_, mut stream) = self.view().stream(number)?;
        if row.pool != stream.pool {
            let moved = BatchRow { pool: stream.pool, ..row };
            self.batch(Change::Remove, &mut stream, (last, row))?;
            self.batch(Change::Insert, &mut stream, (last, moved))?;
        }
        Ok(())
    }

    pub(crate) fn reassign_value(&mut self, row: ValueRow) -> Result<(), Fault> {
        if row.pool != self.pool_of_value(&row.record)? {
            self.apply_value(row.record, row.location)?;
        }
        Ok(())
    }

    /// Takes the keys (origin and epoch) of the publisher records that may no longer be needed.
    pub(crate) fn take_unused_publishers(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.unused_publishers)
    }

    /// Returns the changes to merge, and the frames that are no longer live.
    pub(crate) fn finish(self) -> (Delta, Dead) {
        (self.delta, self.dead)
    }

    pub(crate) const fn view(&self) -> View<'_> {
        View { meta: &self.delta.meta, uncommitted: Some(&self.delta.layer), ..self.base }
    }

    pub(crate) const fn meta_mut(&mut self) -> &mut Meta {
        &mut self.delta.meta
    }

    fn apply_batch(&mut self, record: &BatchRecord, location: Location) -> Result<(), Fault> {
        let old = self.view().get(STREAMS, &record.stream)?;
        let mut stream = old.clone().unwrap_or_else(|| StreamRow::new(record.number));
        if record.first <= stream.expired {
            self.dead.frames.push(location);
            return Ok(());
        }
        // Only a placeholder can have different bounds, if the archive that reported it was wrong.
        let mut has_other_bounds = false;
        for (last, replaced) in self.view().batches_within(&stream, (record.first, record.last))? {
            has_other_bounds |= (replaced.first, last) != (record.first, record.last);
            self.remove_batch(&mut stream, (last, replaced))?;
        }
        let row = BatchRow {
            location,
            first: record.first,
            times: record.times,
            pool: self.pool_of(Pool::Messages, &record.stream)?,
            offset: record.arrivals.first().map_or(0, |arrival| arrival.offset),
            later_offset: record
                .arrivals
                .get(1)
                .filter(|_| record.is_unverified)
                .map_or(0, |later| later.offset),
            publisher_bytes: record.publisher_bytes,
            is_damaged: record.is_damaged,
            is_migrated: record.is_migrated,
            is_unverified: record.is_unverified,
            is_partial: !record.withheld.is_empty(),
        };
        self.batch(Change::Insert, &mut stream, (record.last, row))?;
        record.arrivals.iter().try_for_each(|arrival| self.add_arrival(&mut stream, *arrival))?;
        if !record.is_unverified && record.last >= stream.verified_end {
            (stream.verified_end, stream.times) = (record.last, record.times);
        } else if stream.is_emptied() {
            stream.times = record.times;
        } else if record.last > stream.verified_end {
            stream.times.published_ms = stream.times.published_ms.max(record.times.published_ms);
        }
        stream.revision = stream.revision.max(record.revision);
        add_ranges(&mut stream, record)?;
        if has_other_bounds {
            trim_ranges(self.view(), &mut stream)?;
        }
        self.replace_stream(&record.stream, old.as_ref(), stream)
    }

    fn apply_expiry(&mut self, record: &ExpiryRecord, location: Location) -> Result<(), Fault> {
        let old = self.view().get(STREAMS, &record.stream)?;
        let mut stream = old.clone().unwrap_or_else(|| StreamRow::new(record.number));
        self.remove_batches(&mut stream, record.through)?;
        if let Some(arrival) = record.arrival {
            self.remove_arrivals(&stream, arrival.offset.saturating_sub(1))?;
            stream.offset_floor = arrival.offset;
            self.add_arrival(&mut stream, arrival)?;
        }
        remove_ranges(&mut stream, 0, record.through)?;
        (stream.expired, stream.expired_ms) = (record.through, record.times.stored_ms);
        stream.verified_end = stream.verified_end.max(record.through);
        stream.revision = stream.revision.max(record.revision);
        if stream.is_emptied() {
            stream.times = record.times;
        }
        stream.expiry.replace(location).into_iter().try_for_each(|old| self.frame(Change::Remove, old))?;
        self.frame(Change::Insert, location)?;
        self.replace_stream(&record.stream, old.as_ref(), stream)
    }

    fn apply_value(&mut self, record: ValueRecord, location: Location) -> Result<(), Fault> {
        match self.view().get(VALUES, &record.key)? {
            Some(old) if record.state() == ValueState::Set => self.value(Change::Remove, &old)?,
            Some(_) => self.remove_value(&record.key)?,
            None => {}
        }
        let pool = self.pool_of_value(&record)?;
        self.value(Change::Insert, &ValueRow { location, record, pool })
    }

    fn apply_catalog(&mut self, catalog: &Catalog, current: u64) -> Result<(), Fault> {
        let known = self.view().segments()?;
        for (number, row) in
            known.range(..current).filter(|(number, _)| !catalog.lengths.contains_key(number))
        {
            Change::Remove.count(&mut self.delta.meta.log.bytes, row.bytes);
            Change::Remove.count(&mut self.delta.meta.log.live_bytes, row.live_bytes);
            self.set(Change::Remove, SEGMENTS, &key([*number]), row);
        }
        let is_longer =
            |(number, bytes): &(&u64, &u64)| known.get(number).is_none_or(|row| row.bytes < **bytes);
        catalog
            .lengths
            .iter()
            .filter(is_longer)
            .try_for_each(|(number, bytes)| self.extend_segment(*number, *bytes))
    }

    fn remove_stream(&mut self, name: &[u8]) -> Result<(), Fault> {
        let Some(mut stream) = self.view().get(STREAMS, name)? else { return Ok(()) };
        // Batches can remain during a replay, which skips the erased expiry record that emptied the stream.
        self.remove_batches(&mut stream, u64::MAX)?;
        let offset = self.remove_arrivals(&stream, u64::MAX)?;
        removed::note(&mut self.delta.meta.summary, &record::split_key(name)?.0, offset);
        stream.expiry.into_iter().try_for_each(|expiry| self.frame(Change::Remove, expiry))?;
        self.set(Change::Remove, STREAM_KEYS, &key([stream.number]), &Vec::new());
        if !stream.is_emptied() {
            self.publisher_use(Change::Remove, record::split_key(name)?.1)?;
        }
        self.stream(Change::Remove, name, &stream);
        Ok(())
    }

    fn remove_placeholder(
        &mut self,
        PlaceholderKey { stream: name, last }: &PlaceholderKey,
    ) -> Result<(), Fault> {
        let Some(old) = self.view().get(STREAMS, name)? else { return Ok(()) };
        let row = self.view().get(BATCHES, &key([old.number, *last]))?;
        let Some(row) = row.filter(|row| row.is_unverified) else { return Ok(()) };
        let mut stream = old.clone();
        self.remove_batch(&mut stream, (*last, row))?;
        trim_ranges(self.view(), &mut stream)?;
        self.replace_stream(name, Some(&old), stream)
    }

    /// Removes a batch from the index.
    ///
    /// If the batch is a placeholder from another archive's unverified damage report, its entries in the
    /// arrival log are removed too. The messages that such a placeholder names may not have been published
    /// yet, so a reader's watermark must not count them as read.
    fn remove_batch(&mut self, stream: &mut StreamRow, (last, row): (u64, BatchRow)) -> Result<(), Fault> {
        for offset in row.offsets().filter(|_| row.is_unverified) {
            self.set(Change::Remove, STREAM_ARRIVALS, &key([stream.number, offset]), &Arrival::default());
            self.set(Change::Remove, ARRIVALS, &key([offset]), &0);
        }
        self.batch(Change::Remove, stream, (last, row))
    }

    fn remove_batches(&mut self, stream: &mut StreamRow, through: u64) -> Result<(), Fault> {
        let keys = key([stream.number, stream.expired + 1])..=key([stream.number, through]);
        let batches = self.view().range(BATCHES, keys).into_vec()?;
        batches.into_iter().try_for_each(|batch| self.batch(Change::Remove, stream, schema::with_last(batch)))
    }

    fn remove_value(&mut self, name: &[u8]) -> Result<(), Fault> {
        let Some(row) = self.view().get(VALUES, name)? else { return Ok(()) };
        self.note_payload(Change::Remove, row.location);
        self.value(Change::Remove, &row)
    }

    fn remove_outbox(&mut self, id: u64) -> Result<(), Fault> {
        self.view().get(OUTBOX, &key([id]))?.map_or(Ok(()), |row| self.outbox(Change::Remove, &row))
    }

    fn remove_property(&mut self, name: &[u8]) -> Result<(), Fault> {
        self.view().get(PROPERTIES, name)?.map_or(Ok(()), |row| self.property(Change::Remove, name, &row))
    }

    /// Inserts or updates an entry of the arrival log. A stream's batches in one commit share one entry, and
    /// the last batch carries its final state.
    fn add_arrival(&mut self, stream: &mut StreamRow, arrival: Arrival) -> Result<(), Fault> {
        let (row_key, rank) =
            (key([stream.number, arrival.offset]), |arrival: Arrival| (arrival.end, arrival.live));
        stream.offset_floor = stream.offset_floor.min(arrival.offset);
        let is_new = arrival.offset > stream.last_offset;
        stream.last_offset = stream.last_offset.max(arrival.offset);
        if is_new
            || self.view().get(STREAM_ARRIVALS, &row_key)?.is_none_or(|known| rank(known) < rank(arrival))
        {
            self.set(Change::Insert, STREAM_ARRIVALS, &row_key, &arrival);
            self.set(Change::Insert, ARRIVALS, &key([arrival.offset]), &stream.number);
        }
        Ok(())
    }

    /// Removes a stream's entries in the arrival log up to `through`, and returns the highest removed offset.
    fn remove_arrivals(&mut self, stream: &StreamRow, through: u64) -> Result<u64, Fault> {
        let arrivals = self.view().arrivals_back(stream, through).into_vec()?;
        for (row_key, arrival) in &arrivals {
            self.set(Change::Remove, STREAM_ARRIVALS, row_key, arrival);
            self.set(Change::Remove, ARRIVALS, &key([arrival.offset]), &0);
        }
        Ok(arrivals.first().map_or(0, |(_, arrival)| arrival.offset))
    }

    fn replace_stream(
        &mut self,
        name: &[u8],
        old: Option<&StreamRow>,
        mut new: StreamRow,
    ) -> Result<(), Fault> {
        match old {
            Some(old) => self.stream(Change::Remove, name, old),
            None => self.set(Change::Insert, STREAM_KEYS, &key([new.number]), &name.to_vec()),
        }
        if old.is_none_or(StreamRow::is_emptied) != new.is_emptied() {
            let change = if new.is_emptied() { Change::Remove } else { Change::Insert };
            self.publisher_use(change, record::split_key(name)?.1)?;
        }
        new.pool =
            if new.is_emptied() { Pool::Expired.number() } else { self.pool_of(Pool::Messages, name)? };
        self.stream(Change::Insert, name, &new);
        Ok(())
    }

    fn stream(&mut self, change: Change, name: &[u8], row: &StreamRow) {
        self.set(change, STREAMS, name, row);
        if row.is_emptied() {
            self.queue_for_eviction(change, [row.pool, row.times.steady_ms, row.number, 0], &[]);
            self.set(change, BY_TIME, &key([row.times.stored_ms, row.number, 0]), &0);
        }
        self.charge(change, row.pool, Cost::of_stream(name, row));
        change.count(&mut self.delta.meta.streams, 1);
        change.count(&mut self.delta.meta.index_budget, schema::stream_index_bytes(name));
    }

    fn batch(
        &mut self,
        change: Change,
        stream: &mut StreamRow,
        (last, row): (u64, BatchRow),
    ) -> Result<(), Fault> {
        let count = last.saturating_sub(row.first) + 1;
        self.set(change, BATCHES, &key([stream.number, last]), &row);
        self.set(change, BY_TIME, &key([row.times.stored_ms, stream.number, last]), &count);
        self.queue_for_eviction(change, [row.pool, row.times.steady_ms, stream.number, last], &[]);
        self.charge(change, row.pool, row.cost());
        change.count(&mut stream.bytes, row.cost().nominal);
        change.count(&mut stream.messages, count);
        change.count(&mut self.delta.meta.messages, count);
        self.note_payload(change, row.location);
        if row.is_damaged {
            change.count(&mut stream.damaged_messages, count);
            change.count(&mut self.delta.meta.damaged_messages, count);
        }
        self.frame(change, row.location)
    }

    fn value(&mut self, change: Change, row: &ValueRow) -> Result<(), Fault> {
        let ValueRecord { key, times, number, .. } = &row.record;
        self.set(change, VALUES, key, row);
        self.queue_for_eviction(change, [row.pool, times.steady_ms, *number, 0], key);
        self.charge(change, row.pool, row.cost());
        if row.record.has_body() {
            change.count(&mut self.delta.meta.values, 1);
            self.publisher_use(change, &record::run_key(&row.record.stream()?))?;
        } else if row.record.state() == ValueState::Damaged {
            change.count(&mut self.delta.meta.damaged_values, 1);
            self.set(change, DAMAGED_VALUES, key, &());
        }
        self.frame(change, row.location)
    }

    fn outbox(&mut self, change: Change, row: &OutboxRow) -> Result<(), Fault> {
        let OutboxRecord { id, cost, .. } = row.record;
        self.note_payload(change, row.location);
        self.set(change, OUTBOX, &key([id]), row);
        change.count(&mut self.delta.meta.outbox_messages, 1);
        change.count(&mut self.delta.meta.outbox_bytes, cost);
        self.frame(change, row.location)
    }

    fn property(&mut self, change: Change, name: &[u8], row: &PropertyRow) -> Result<(), Fault> {
        self.set(change, PROPERTIES, name, row);
        change.count(&mut self.delta.meta.tails, Property::Tail.owns(name).into());
        self.frame(change, row.location)
    }

    fn frame(&mut self, change: Change, location: Location) -> Result<(), Fault> {
        change.count(&mut self.delta.meta.index_budget, schema::index_bytes(location));
        let row_key = key([location.segment]);
        let Some(mut segment) = self.view().get(SEGMENTS, &row_key)? else { return Ok(()) };
        change.count(&mut segment.live_bytes, location.bytes());
        change.count(&mut self.delta.meta.log.live_bytes, location.bytes());
        self.set(Change::Insert, SEGMENTS, &row_key, &segment);
        match change {
            Change::Remove => self.dead.frames.push(location),
            // A row that changes its pool is removed and inserted again, with the same frame.
            Change::Insert => _ = self.dead.frames.pop_if(|dead| *dead == location),
        }
        Ok(())
    }

    fn note_payload(&mut self, change: Change, location: Location) {
        self.dead.urgent.extend((change == Change::Remove).then_some(location.segment));
    }

    fn publisher_use(&mut self, change: Change, run: &[u8]) -> Result<(), Fault> {
        let mut uses = self.view().get(PUBLISHER_USES, run)?.unwrap_or(0);
        change.count(&mut uses, 1);
        self.set(if uses == 0 { Change::Remove } else { Change::Insert }, PUBLISHER_USES, run, &uses);
        self.unused_publishers.extend((uses == 0).then(|| run.to_vec()));
        Ok(())
    }

    /// Inserts an entry into the eviction queue, or removes one. Call this before [`charge`](Self::charge),
    /// because this function checks whether the entry's eviction pool is still empty.
    fn queue_for_eviction(&mut self, change: Change, row_key: [u64; 4], value_key: &[u8]) {
        let (pool, row_key) = (self.delta.meta.pools.entry(row_key[0]).or_default(), key(row_key));
        if pool.cost.nominal == 0 || row_key < pool.floor {
            pool.floor.clone_from(&row_key);
        }
        self.set(change, EVICTION, &row_key, &value_key.to_vec());
    }

    fn charge(&mut self, change: Change, pool: u64, cost: Cost) {
        let total = &mut self.delta.meta.pools.entry(pool).or_default().cost;
        change.count(&mut total.nominal, cost.nominal);
        change.count(&mut total.disk, cost.disk);
    }

    fn set<V: Message>(&mut self, change: Change, table: &Table<V>, key: &[u8], row: &V) {
        self.delta
            .layer
            .insert(table.key(key), (change == Change::Insert).then(|| row.encode_to_vec().into()));
    }

    fn pool_of_value(&self, record: &ValueRecord) -> Result<u64, Fault> {
        let (channel, key) = record::split_key(&record.key)?;
        let rule = self.rules.index_of(&channel);
        let is_reserved = rule.is_some() && self.rules.is_reserved(key) && record.state() == ValueState::Set;
        Ok(if is_reserved { Pool::Reserved } else { Pool::Values(rule) }.number())
    }

    fn pool_of(&self, kind: fn(Option<usize>) -> Pool, key: &[u8]) -> Result<u64, Fault> {
        Ok(kind(self.rules.index_of(&record::split_key(key)?.0)).number())
    }
}

fn remove_ranges(stream: &mut StreamRow, first: u64, last: u64) -> Result<(), Fault> {
    let ((mut held, mut doubtful), first, last) = (stream.ranges()?, sequence(first)?, sequence(last)?);
    held.remove(first, last);
    doubtful.remove(first, last);
    (stream.held, stream.doubtful) = (held.to_bounds(), doubtful.to_bounds());
    Ok(())
}

/// Trims a stream's sequence ranges to the span from its first to its last batch. If a placeholder was
/// removed from the middle of the span, its sequences stay listed as doubtful. This keeps the number of
/// ranges from growing.
fn trim_ranges(view: View<'_>, stream: &mut StreamRow) -> Result<(), Fault> {
    let (first, last, end) =
        (view.batch_from(stream, 0)?, view.batch_before(stream, stream.end() + 1)?, stream.end());
    let (before_first, last) =
        first.zip(last).map_or((end, end), |((_, first), (last, _))| (first.first - 1, last));
    remove_ranges(stream, 0, before_first)?;
    if last < end { remove_ranges(stream, last + 1, end) } else { Ok(()) }
}

/// Adds a batch to its stream's sequence ranges. A damaged batch is listed as doubtful (possibly
/// unavailable), so that readers prefer another source and the archive fetches it again.
fn add_ranges(stream: &mut StreamRow, record: &BatchRecord) -> Result<(), Fault> {
    let ((mut held, mut doubtful), first, last) =
        (stream.ranges()?, sequence(record.first)?, sequence(record.last)?);
    held.insert(first, last);
    if record.is_damaged {
        doubtful.insert(first, last);
    } else {
        doubtful.remove(first, last);
    }
    for withheld in &record.withheld {
        doubtful.insert(sequence(*withheld)?, sequence(*withheld)?);
    }
    held.coarsen(REPLAY_SPANS_MAX).ranges().for_each(|(first, last)| doubtful.insert(first, last));
    doubtful.coarsen(REPLAY_SPANS_MAX);
    (stream.held, stream.doubtful) = (held.to_bounds(), doubtful.to_bounds());
    Ok(())
}
