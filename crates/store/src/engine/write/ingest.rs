//! The step of a commit that decides which batches and values to store, and assigns their timestamps.

use std::collections::HashMap;
use std::num::NonZeroU64;

use peerchannel_wire::limits::DAMAGED_STORES_MAX;
use peerchannel_wire::{Channels, DamagedBatch, DamagedValue, LoggedBatch, StreamId};
use prost::Message as _;

use super::eviction;
use super::transaction::Transaction;
use crate::changes::{Changes, fit};
use crate::engine::Storage;
use crate::engine::clock::{DEFERRED_MAX_MS, LIVE_DELAY_MAX_MS, Now};
use crate::engine::index::key;
use crate::engine::index::schema::{BatchRow, STREAM_ARRIVALS, STREAMS, StreamRow, VALUES, with_last};
use crate::engine::record::{
    self, Arrival, BatchRecord, LackingStores, MessageId, Property, PublisherEntry, PurgeEntry, Record,
    Times, ValueRecord, ValueState,
};
use crate::error::Fault;
use crate::log::ValueStamp;

/// Maximum time in ms by which the timestamp of a lost value may lie in the future, when another archive
/// reports the loss. The store ignores reports with later timestamps. The limit equals the usual tolerance
/// for clock skew.
const FUTURE_MAX_MS: u64 = 60_000;

pub(super) struct Ingest<'a, 'b> {
    transaction: &'a mut Transaction<'b>,
    changes: &'a Changes,
    era: u64,
    now: Now,
    /// The arrival log entry of each stream that got new messages in this commit.
    arrivals: HashMap<&'a StreamId, Arrival>,
    /// The channels and cutoff time of each earlier purge. `None` until the commit first handles data copied
    /// from another archive.
    purges: Option<Vec<(Channels, u64)>>,
}

impl<'a, 'b> Ingest<'a, 'b> {
    pub(super) fn new(
        transaction: &'a mut Transaction<'b>,
        changes: &'a Changes,
        era: u64,
        now: Now,
    ) -> Self {
        Self { transaction, changes, era, now, arrivals: HashMap::new(), purges: None }
    }

    /// Adds the commit's batches, values and damage reports. Returns the keys of the streams that grew.
    pub(super) fn run(mut self, storage: &Storage) -> Result<Vec<Vec<u8>>, Fault> {
        let (changes, is_kept) = (self.changes, |stream: &StreamId| storage.rules.keeps(&stream.channel));
        for (logged, is_live) in changes.batches.iter().filter(|(logged, _)| is_kept(&logged.stream)) {
            let times = if *is_live { self.live_times(logged) } else { self.copy_times(logged.into()) };
            if !is_live && self.is_purged(&logged.stream, logged.into())? && self.expire(logged)? {
                continue;
            }
            if *is_live {
                self.remove_placeholders_after(&logged.stream, logged.batch.last().get())?;
            }
            self.add_batch(logged, times, if *is_live { logged.batch.first().get() } else { 0 })?;
            self.add_values(logged, times)?;
        }
        for logged in changes.values.iter().filter(|logged| is_kept(&logged.stream)) {
            if !self.is_purged(&logged.stream, logged.into())? {
                self.add_values(logged, self.copy_times(logged.into()))?;
            }
        }
        for damaged in changes.damaged.iter().filter(|damaged| is_kept(damaged.range.stream())) {
            self.add_placeholder(damaged, storage)?;
        }
        for damaged in changes.damaged_values.iter().filter(|damaged| is_kept(&damaged.stream)) {
            self.add_damaged_value(damaged)?;
        }
        Ok(self.arrivals.into_keys().map(record::stream_key).collect())
    }

    /// Stores a batch unless it is a duplicate or has expired. `live` is the batch's first sequence if it was
    /// just published, and zero if it is a copy of history.
    fn add_batch(
        &mut self,
        LoggedBatch { stream, batch, .. }: &'a LoggedBatch,
        times: Times,
        live: u64,
    ) -> Result<(), Fault> {
        let (name, first, last) = (record::stream_key(stream), batch.first().get(), batch.last().get());
        let row = self.stream(&name)?;
        let arrived_ms = if live > 0 { times.stored_ms } else { self.now.wall_ms };
        if first <= row.expired {
            return Ok(());
        }
        let replaced = self.transaction.view().batches_within(&row, (first, last))?;
        // Only a more complete copy of the same batch replaces an intact one, so no body is ever lost.
        let is_replaceable = |(old_last, old): &(u64, BatchRow)| {
            old.is_damaged
                || ((old.first, *old_last) == (first, last) && old.is_partial && batch.is_complete())
        };
        if !replaced.iter().all(is_replaceable) {
            return Ok(());
        }
        // Cursors whose watermark covers a placeholder have read or reported the batch, unless the
        // placeholder's bounds were false.
        let is_same = |(old_last, old): &&(u64, BatchRow)| {
            !old.is_unverified || (old.first, *old_last) == (first, last)
        };
        let replaced = replaced.first().filter(is_same).map(|(_, old)| old);
        let times = match replaced.filter(|old| !old.is_unverified) {
            Some(old) => old.times,
            None => self.after_previous(&row, first, times)?,
        };
        let mut arrivals = self.inherited_arrival(&row, replaced)?;
        let new = self.new_arrival()?;
        let arrival = self.arrivals.entry(stream).or_insert(new);
        (arrival.end, arrival.arrived_ms) = (row.verified_end.max(last), arrived_ms);
        arrival.live = if arrival.live == 0 { live } else { arrival.live };
        arrivals.push(*arrival);
        let record = BatchRecord {
            stream: name,
            number: row.number,
            revision: self.transaction.revision(),
            first,
            last,
            times,
            withheld: record::withheld(batch),
            arrivals,
            publisher_bytes: self.add_publisher(stream)?,
            ..BatchRecord::default()
        };
        self.transaction.add_with_body(Record::Batch(record), batch.encoded().clone())
    }

    /// Stores a placeholder for a batch that another archive reports as damaged. If a placeholder exists,
    /// adds that archive to its list of stores that lack the batch.
    fn add_placeholder(&mut self, damaged: &DamagedBatch, storage: &Storage) -> Result<(), Fault> {
        let (stream, first, last) =
            (damaged.range.stream(), damaged.range.first().get(), damaged.range.last().get());
        let (name, dates) = (record::stream_key(stream), Dates::from(damaged));
        let row = self.stream(&name)?;
        if first <= row.expired || self.is_purged(stream, dates)? {
            return Ok(());
        }
        let view = self.transaction.view();
        let old = match view.batches_within(&row, (first, last))?[..] {
            [] => None,
            // A placeholder from the current commit cannot be read yet. The next archive sync extends it.
            [(old_last, old)]
                if old.is_damaged
                    && (old.first, old_last) == (first, last)
                    && self.transaction.is_committed(old.location) =>
            {
                Some(old)
            }
            _ => return Ok(()),
        };
        let mut stores = old.map(|old| storage.lacking_stores(&old)).transpose()?.unwrap_or_default();
        let known = stores.len();
        for store in damaged.stores.iter().filter(|store| store.get() != view.meta.summary.id) {
            // Leaves one slot for this store's own id, which replies add.
            stores.extend((stores.len() + 1 < DAMAGED_STORES_MAX).then_some(store));
        }
        let times = match old {
            Some(_) if stores.len() == known => return Ok(()),
            Some(old) => old.times,
            None => {
                // A false date must not hide the stream's other batches from a window.
                let previous_ms = self.times_before(&row, first)?.map_or(0, |times| times.published_ms);
                let published_ms = dates.published_ms.min(self.now.wall_ms).max(previous_ms);
                self.after_previous(&row, first, self.copy_times(Dates { published_ms, ..dates }))?
            }
        };
        // A placeholder does not share its arrival with batches, because both may be removed together.
        let mut arrivals = self.inherited_arrival(&row, old.as_ref())?;
        let arrival =
            Arrival { end: row.verified_end.max(last), arrived_ms: self.now.wall_ms, ..self.new_arrival()? };
        arrivals.push(arrival);
        let record = BatchRecord {
            stream: name,
            number: row.number,
            revision: self.transaction.revision(),
            first,
            last,
            times,
            arrivals,
            is_damaged: true,
            is_unverified: old.is_none_or(|old| old.is_unverified),
            ..BatchRecord::default()
        };
        let body = LackingStores { ids: stores.into_iter().map(NonZeroU64::get).collect() };
        self.transaction.add_with_body(Record::Batch(record), body.encode_to_vec().into())
    }

    /// Removes a stream's unverified placeholders for the messages after `newest`. Message `newest` was just
    /// published, so later messages cannot exist yet.
    fn remove_placeholders_after(&mut self, stream: &StreamId, newest: u64) -> Result<(), Fault> {
        let name = record::stream_key(stream);
        loop {
            let row = self.stream(&name)?;
            if row.damaged_messages == 0 {
                return Ok(());
            }
            match self.transaction.view().batch_from(&row, row.end())? {
                Some((last, batch)) if batch.is_unverified && batch.first > newest => {
                    eviction::remove_placeholder(self.transaction, &name, last)?;
                }
                _ => return Ok(()),
            }
        }
    }

    /// Replaces a stored value if another archive reports that a newer one was lost. This keeps the older
    /// value from being served as current.
    fn add_damaged_value(&mut self, damaged: &DamagedValue) -> Result<(), Fault> {
        let DamagedValue { stream, sequence, published_ms, stored_ms, .. } = damaged;
        let key = record::value_key(&stream.channel, &damaged.key);
        let stamp = ValueStamp::from_parts(stream.origin, stream.epoch, *sequence, *published_ms);
        let old = self.transaction.view().get(VALUES, &key)?.map(|row| row.record.stamp()).transpose()?;
        let dates = Dates { published_ms: *published_ms, stored_ms: *stored_ms };
        // Rejects future timestamps: publishers cannot read the timestamp of a lost value, so they could not
        // supersede it.
        if *published_ms > self.now.wall_ms.saturating_add(FUTURE_MAX_MS)
            || old.is_some_and(|old| !stamp.supersedes(&old) || stamp.published_ms < old.published_ms)
            || self.is_purged(stream, dates)?
        {
            return Ok(());
        }
        self.transaction.enter_era(self.era)?;
        self.transaction.add(Record::Value(ValueRecord {
            key,
            number: self.transaction.view().meta.summary.number + 1,
            revision: self.transaction.revision(),
            message: MessageId::new((stream.origin, stream.epoch, *sequence)),
            times: self.copy_times(dates),
            state: ValueState::Damaged.into(),
            is_unverified: true,
            ..ValueRecord::default()
        }))
    }

    /// Returns the arrival log entry that a new record takes over from the batch that it replaces, if any.
    fn inherited_arrival(
        &self,
        stream: &StreamRow,
        replaced: Option<&BatchRow>,
    ) -> Result<Vec<Arrival>, Fault> {
        let Some(old) = replaced else { return Ok(Vec::new()) };
        Ok(Vec::from_iter(self.transaction.view().get(STREAM_ARRIVALS, &key([stream.number, old.offset]))?))
    }

    /// Returns an empty entry for the arrival log, with the next offset.
    fn new_arrival(&mut self) -> Result<Arrival, Fault> {
        self.transaction.enter_era(self.era)?;
        Ok(Arrival { offset: self.transaction.view().meta.summary.offset + 1, ..Arrival::default() })
    }

    fn add_values(
        &mut self,
        LoggedBatch { stream, batch, .. }: &LoggedBatch,
        times: Times,
    ) -> Result<(), Fault> {
        // Iterates in reverse, so that superseded values are never written.
        for (sequence, name) in batch.keys().collect::<Vec<_>>().into_iter().rev() {
            let Some(payload) = batch.payload_of(sequence) else { continue };
            let (key, stamp) =
                (record::value_key(&stream.channel, name), ValueStamp::new(stream, batch, sequence));
            if let Some(old) = self.transaction.view().get(VALUES, &key)?.map(|row| row.record) {
                let repairs = old.state() == ValueState::Damaged && old.stamp()? == stamp;
                // The sequence number in a report may be false, and could then supersede the whole stream.
                let refutes = old.is_unverified && stamp.published_ms > old.times.published_ms;
                if !repairs && !refutes && !stamp.supersedes(&old.stamp()?) {
                    continue;
                }
            }
            self.transaction.enter_era(self.era)?;
            let record = ValueRecord {
                key,
                number: self.transaction.view().meta.summary.number + 1,
                revision: self.transaction.revision(),
                message: MessageId::new((stream.origin, stream.epoch, sequence)),
                times,
                state: if payload.is_empty() { ValueState::Deleted } else { ValueState::Set }.into(),
                is_migrated: false,
                is_unverified: false,
                // A value outlives the batch that was charged for the publisher's record.
                publisher_bytes: self
                    .add_publisher(stream)?
                    .max(self.publisher_share(stream, sequence.get())),
            };
            let alone = if batch.count() == 1 { None } else { batch.alone(sequence) };
            self.transaction
                .add_with_body(Record::Value(record), alone.as_ref().unwrap_or(batch).encoded().clone())?;
        }
        Ok(())
    }

    /// Stores the record of a stream's publisher, unless the stored one is current. Returns the bytes added.
    fn add_publisher(&mut self, stream: &StreamId) -> Result<u64, Fault> {
        let Some(publisher) = self.changes.publisher_of(stream) else { return Ok(0) };
        let entry = PublisherEntry::new(publisher);
        let run = record::run_key(stream);
        if let Some(old) = self.transaction.view().property::<PublisherEntry>(Property::Publisher, &run)? {
            let replaces = match old.with_other_rights(&entry, publisher) {
                Some(old) => fit(publisher, stream) > fit(&old, stream),
                None => entry.supersedes(&old),
            };
            if !replaces {
                return Ok(0);
            }
        }
        self.transaction.add(Property::Publisher.record(run, &entry))?;
        Ok(publisher_bytes(&entry))
    }

    /// Returns how many bytes of the publisher's member record the retention limits count as part of a latest
    /// value.
    ///
    /// If the value is its stream's first message, the whole record counts, because the publisher may never
    /// send another message. For later messages, the result is zero.
    fn publisher_share(&self, stream: &StreamId, sequence: u64) -> u64 {
        let publisher = self.changes.publisher_of(stream).filter(|_| sequence == 1);
        publisher.map_or(0, |publisher| publisher_bytes(&PublisherEntry::new(publisher)))
    }

    /// Returns whether an earlier purge covers a batch or value that was copied from another archive.
    ///
    /// A purge also marks a stream's messages as expired, but that alone cannot reject such a copy. The store
    /// may forget the expired stream before it forgets the purge.
    fn is_purged(
        &mut self,
        stream: &StreamId,
        Dates { published_ms, stored_ms }: Dates,
    ) -> Result<bool, Fault> {
        if stored_ms == 0 {
            return Ok(false);
        }
        if self.purges.is_none() {
            let entries = self.transaction.view().properties::<PurgeEntry>(Property::Purge);
            let parse = |(_, entry): (_, PurgeEntry)| Ok((entry.channels.parse()?, entry.before_ms));
            self.purges = Some(entries.map(|entry| entry.and_then(parse)).collect::<Result<_, _>>()?);
        }
        let time_ms = published_ms.max(stored_ms);
        Ok(self
            .purges
            .iter()
            .flatten()
            .any(|(channels, before_ms)| time_ms < *before_ms && channels.contains(&stream.channel)))
    }

    /// Marks a batch as expired, so that it is not fetched again. Returns `false` instead if that would also
    /// expire intact batches.
    fn expire(&mut self, LoggedBatch { stream, batch, .. }: &LoggedBatch) -> Result<bool, Fault> {
        let (name, last) = (record::stream_key(stream), batch.last().get());
        let mut placeholders = Vec::new();
        for stored in self.transaction.view().batches_from(&self.stream(&name)?, 0) {
            match with_last(stored?) {
                (_, stored) if stored.first > last => break,
                (end, stored) if stored.is_unverified => placeholders.push(end),
                (end, stored) if stored.is_damaged && end <= last => {}
                _ => return Ok(false),
            }
        }
        placeholders
            .into_iter()
            .try_for_each(|end| eviction::remove_placeholder(self.transaction, &name, end))?;
        let mut row = self.stream(&name)?;
        if last > row.expired {
            row.times.published_ms = row.times.published_ms.max(batch.published_ms());
            eviction::expire(self.transaction, (name, &row), last, self.now)?;
        }
        Ok(true)
    }

    fn stream(&self, name: &[u8]) -> Result<StreamRow, Fault> {
        let view = self.transaction.view();
        Ok(view.get(STREAMS, name)?.unwrap_or_else(|| StreamRow::new(view.meta.summary.number + 1)))
    }

    /// Adjusts the `times` of a new batch so that storage times never decrease within its stream. Evicting a
    /// batch also removes the stream's earlier batches, so those must not have later storage times.
    fn after_previous(&self, stream: &StreamRow, first: u64, mut times: Times) -> Result<Times, Fault> {
        if let Some(previous) = self.times_before(stream, first)? {
            times.stored_ms = times.stored_ms.max(previous.stored_ms);
            times.steady_ms = times.steady_ms.max(previous.steady_ms);
        }
        Ok(times)
    }

    fn times_before(&self, stream: &StreamRow, first: u64) -> Result<Option<Times>, Fault> {
        if first > stream.end() {
            return Ok((!stream.is_emptied()).then_some(stream.times));
        }
        Ok(self.transaction.view().batch_before(stream, first)?.map(|(_, BatchRow { times, .. })| times))
    }

    fn live_times(&self, logged: &LoggedBatch) -> Times {
        let Now { wall_ms, steady_ms, .. } = self.now;
        let published_ms = logged.batch.published_ms();
        if logged.stored_ms == 0 || wall_ms.saturating_sub(logged.stored_ms) > DEFERRED_MAX_MS {
            return Times { published_ms, stored_ms: wall_ms, steady_ms };
        }
        let stored_ms = logged.stored_ms.min(wall_ms);
        if wall_ms - stored_ms <= LIVE_DELAY_MAX_MS {
            return Times { published_ms, stored_ms, steady_ms };
        }
        // A step of the clock since the arrival does not count as a delay.
        let arrived_ms = self.now.steady_at(stored_ms);
        Times {
            published_ms,
            stored_ms: wall_ms.saturating_sub(steady_ms - arrived_ms),
            steady_ms: arrived_ms,
        }
    }

    /// Returns the timestamps for a batch or value copied from another archive. The copy keeps its claimed
    /// storage time, clamped between its signed publish time and now.
    fn copy_times(&self, Dates { published_ms, stored_ms }: Dates) -> Times {
        let stored_ms = match stored_ms {
            0 => self.now.wall_ms,
            claimed => claimed.max(published_ms).min(self.now.wall_ms),
        };
        Times { published_ms, stored_ms, steady_ms: self.now.steady_at(stored_ms) }
    }
}

/// The timestamps that accompany a copied batch or value, in ms since 1970.
#[derive(Clone, Copy)]
struct Dates {
    published_ms: u64,
    /// When an archive first stored the copy, or zero if none has.
    stored_ms: u64,
}

impl From<&LoggedBatch> for Dates {
    fn from(logged: &LoggedBatch) -> Self {
        Self { published_ms: logged.batch.published_ms(), stored_ms: logged.stored_ms }
    }
}

impl From<&DamagedBatch> for Dates {
    fn from(damaged: &DamagedBatch) -> Self {
        Self { published_ms: damaged.published_ms, stored_ms: damaged.stored_ms }
    }
}

/// Estimates the bytes of a publisher record's frame and index entries.
fn publisher_bytes(entry: &PublisherEntry) -> u64 {
    3 * entry.encoded_len() as u64 + 192
}
