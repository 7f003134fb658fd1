//! Decides which batches and values of a commit are stored, and dates them.

use std::collections::HashMap;
use std::num::NonZeroU64;

use peerchannel_wire::limits::DAMAGED_STORES_MAX;
use peerchannel_wire::{Channels, DamagedBatch, LoggedBatch, StreamId};
use prost::Message as _;

use super::eviction;
use super::transaction::Transaction;
use crate::changes::Changes;
use crate::engine::Storage;
use crate::engine::clock::Now;
use crate::engine::index::key;
use crate::engine::index::schema::{BatchRow, STREAM_ARRIVALS, STREAMS, StreamRow, VALUES, with_last};
use crate::engine::record::{
    self, Arrival, BatchRecord, LackingStores, MessageId, Property, PublisherEntry, PurgeEntry, Record,
    Times, ValueRecord, ValueState,
};
use crate::error::Fault;
use crate::log::ValueStamp;

/// How long a live batch may have waited for its commit.
const LIVE_DELAY_MAX_MS: u64 = 2000;

pub(super) struct Ingest<'a, 'b> {
    transaction: &'a mut Transaction<'b>,
    changes: &'a Changes,
    era: u64,
    now: Now,
    /// The streams that have grown in this commit.
    arrivals: HashMap<&'a StreamId, Arrival>,
    /// Read when the first copy from another archive needs them.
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

    /// Returns the keys of the streams that grew.
    pub(super) fn run(mut self, storage: &Storage) -> Result<Vec<Vec<u8>>, Fault> {
        let (changes, rules) = (self.changes, &storage.rules);
        for (logged, is_live) in
            changes.batches.iter().filter(|(logged, _)| rules.keeps(&logged.stream.channel))
        {
            let times = if *is_live { self.live_times(logged) } else { self.copy_times(logged) };
            if !is_live && self.is_purged(logged)? && self.expire(logged)? {
                continue;
            }
            self.add_batch(logged, times, if *is_live { logged.batch.first().get() } else { 0 })?;
            self.add_values(logged, times)?;
        }
        changes.damaged.iter().try_for_each(|damaged| self.add_stand_in(damaged, storage))?;
        for logged in changes.values.iter().filter(|logged| rules.keeps(&logged.stream.channel)) {
            if !self.is_purged(logged)? {
                self.add_values(logged, self.copy_times(logged))?;
            }
        }
        Ok(self.arrivals.into_keys().map(record::stream_key).collect())
    }

    /// `live` is its first message if it has arrived live, or zero.
    fn add_batch(
        &mut self,
        LoggedBatch { stream, batch, .. }: &'a LoggedBatch,
        mut times: Times,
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
        let replaced = replaced.first().map(|(_, old)| old);
        if let Some(old) = replaced {
            // A stand-in from another archive has the dates of the next batch, which may be too late.
            times.stored_ms = times.stored_ms.min(old.times.stored_ms);
            times.steady_ms = times.steady_ms.min(old.times.steady_ms);
        }
        if let Some(previous) = self.times_before(&row, first)? {
            // Times rise within a stream, so that evicting a batch takes no newer one with it.
            times.stored_ms = times.stored_ms.max(previous.stored_ms);
            times.steady_ms = times.steady_ms.max(previous.steady_ms);
        }
        let arrival = Arrival { end: row.end().max(last), live, arrived_ms, offset: 0 };
        let record = BatchRecord {
            stream: name,
            number: row.number,
            revision: self.transaction.revision(),
            first,
            last,
            times,
            withheld: record::withheld(batch),
            arrivals: self.log_arrival((stream, &row), arrival, replaced)?,
            publisher_bytes: self.add_publisher(stream)?,
            ..BatchRecord::default()
        };
        self.transaction.add_with_body(Record::Batch(record), batch.encoded().clone())
    }

    /// Fills a hole with a stand-in for another archive's damaged batch, or adds stores to an existing stand-in.
    ///
    /// A stand-in after the last stored batch could claim messages that are not published yet, and its eviction would
    /// make the store reject them. For the same reason it takes the dates of the next batch.
    fn add_stand_in(&mut self, damaged: &'a DamagedBatch, storage: &Storage) -> Result<(), Fault> {
        let (stream, first, last) =
            (damaged.range.stream(), damaged.range.first().get(), damaged.range.last().get());
        let (name, view) = (record::stream_key(stream), self.transaction.view());
        let row = self.stream(&name)?;
        let Some((next_last, next)) = view.batch_from(&row, first)?.filter(|_| first > row.expired) else {
            return Ok(());
        };
        let replaced = (next.first <= last).then_some(&next);
        // A stand-in of this very commit cannot be read yet. The next comparison adds to it.
        let is_same_loss = next.is_damaged
            && (next.first, next_last) == (first, last)
            && self.transaction.is_committed(next.location);
        if replaced.is_some() && !is_same_loss {
            return Ok(());
        }
        let mut stores = replaced.map(|old| storage.lacking_stores(old)).transpose()?.unwrap_or_default();
        let known = stores.len();
        for store in damaged.stores.iter().filter(|store| store.get() != view.meta.summary.id) {
            // An answer adds this store's own id.
            stores.extend((stores.len() + 1 < DAMAGED_STORES_MAX).then_some(store));
        }
        if replaced.is_some() && stores.len() == known {
            return Ok(());
        }
        let arrival = Arrival { end: row.end(), arrived_ms: self.now.wall_ms, ..Arrival::default() };
        let record = BatchRecord {
            stream: name,
            number: row.number,
            revision: self.transaction.revision(),
            first,
            last,
            times: next.times,
            arrivals: self.log_arrival((stream, &row), arrival, replaced)?,
            is_damaged: true,
            ..BatchRecord::default()
        };
        let body = LackingStores { ids: stores.into_iter().map(NonZeroU64::get).collect() };
        self.transaction.add_with_body(Record::Batch(record), body.encode_to_vec().into())
    }

    /// Merges `new`, whose offset is ignored, into the stream's arrival in this commit. Returns the arrivals for a
    /// batch's record, which takes over that of the batch it replaces.
    fn log_arrival(
        &mut self,
        (stream, row): (&'a StreamId, &StreamRow),
        new: Arrival,
        replaced: Option<&BatchRow>,
    ) -> Result<Vec<Arrival>, Fault> {
        let inherited =
            replaced.map(|old| self.transaction.view().get(STREAM_ARRIVALS, &key([row.number, old.offset])));
        let inherited = inherited.transpose()?.flatten();
        self.transaction.enter_era(self.era)?;
        let offset = self.transaction.view().meta.summary.offset + 1;
        let arrival = self.arrivals.entry(stream).or_insert(Arrival { offset, ..Arrival::default() });
        (arrival.end, arrival.arrived_ms) = (new.end, new.arrived_ms);
        arrival.live = if arrival.live == 0 { new.live } else { arrival.live };
        Ok(inherited.into_iter().chain([*arrival]).collect())
    }

    fn add_values(
        &mut self,
        LoggedBatch { stream, batch, .. }: &LoggedBatch,
        times: Times,
    ) -> Result<(), Fault> {
        // The last one first, so that the values which it supersedes are not written at all.
        for (sequence, name) in batch.keys().collect::<Vec<_>>().into_iter().rev() {
            let Some(payload) = batch.payload_of(sequence) else { continue };
            let (key, stamp) =
                (record::value_key(&stream.channel, name), ValueStamp::new(stream, batch, sequence));
            if let Some(old) = self.transaction.view().get(VALUES, &key)?.map(|row| row.record) {
                let repairs = old.state() == ValueState::Damaged && old.stamp()? == stamp;
                if !repairs && !stamp.supersedes(&old.stamp()?) {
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
                // A value outlives the batch that was charged for the record.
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

    /// Stores the record of a stream's publisher unless that is done. Returns the space that this takes.
    fn add_publisher(&mut self, stream: &StreamId) -> Result<u64, Fault> {
        let Some(entry) = self.changes.publishers.get(&stream.origin).map(PublisherEntry::new) else {
            return Ok(0);
        };
        let run = record::run_key(stream);
        if self
            .transaction
            .view()
            .property(Property::Publisher, &run)?
            .is_some_and(|old| !entry.supersedes(&old))
        {
            return Ok(0);
        }
        self.transaction.add(Property::Publisher.record(run, &entry))?;
        Ok(publisher_bytes(&entry))
    }

    /// The first message of a stream may be all that its publisher ever sends.
    fn publisher_share(&self, stream: &StreamId, sequence: u64) -> u64 {
        let publisher = self.changes.publishers.get(&stream.origin).filter(|_| sequence == 1);
        publisher.map_or(0, |publisher| publisher_bytes(&PublisherEntry::new(publisher)))
    }

    /// Whether a copy from another archive falls under a purge. This outlasts the positions of the purged streams.
    fn is_purged(&mut self, LoggedBatch { stream, batch, stored_ms }: &LoggedBatch) -> Result<bool, Fault> {
        if *stored_ms == 0 {
            return Ok(false);
        }
        if self.purges.is_none() {
            let entries = self.transaction.view().properties::<PurgeEntry>(Property::Purge);
            let parse = |(_, entry): (_, PurgeEntry)| Ok((entry.channels.parse()?, entry.before_ms));
            self.purges = Some(entries.map(|entry| entry.and_then(parse)).collect::<Result<_, _>>()?);
        }
        let time_ms = batch.published_ms().max(*stored_ms);
        Ok(self
            .purges
            .iter()
            .flatten()
            .any(|(channels, before_ms)| time_ms < *before_ms && channels.contains(&stream.channel)))
    }

    /// Counts a batch as expired, so that it is not fetched again. `false` if that would take intact ones with it.
    fn expire(&mut self, LoggedBatch { stream, batch, .. }: &LoggedBatch) -> Result<bool, Fault> {
        let (name, mut last) = (record::stream_key(stream), batch.last().get());
        let mut row = self.stream(&name)?;
        for stored in self.transaction.view().batches_from(&row, 0) {
            match with_last(stored?) {
                (_, stored) if stored.first > last => break,
                (end, stored) if stored.is_damaged => last = last.max(end),
                _ => return Ok(false),
            }
        }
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

    fn times_before(&self, stream: &StreamRow, first: u64) -> Result<Option<Times>, Fault> {
        if first > stream.end() {
            return Ok((!stream.is_emptied()).then_some(stream.times));
        }
        Ok(self.transaction.view().batch_before(stream, first)?.map(|(_, BatchRow { times, .. })| times))
    }

    fn live_times(&self, logged: &LoggedBatch) -> Times {
        let Now { wall_ms, steady_ms, .. } = self.now;
        let is_plausible = logged.stored_ms > 0 && wall_ms.abs_diff(logged.stored_ms) <= LIVE_DELAY_MAX_MS;
        let stored_ms = if is_plausible { logged.stored_ms.min(wall_ms) } else { wall_ms };
        Times { published_ms: logged.batch.published_ms(), stored_ms, steady_ms }
    }

    /// A copy from another archive keeps its age, but is not older than its signed publish time says.
    fn copy_times(&self, logged: &LoggedBatch) -> Times {
        let published_ms = logged.batch.published_ms();
        let stored_ms = match logged.stored_ms {
            0 => self.now.wall_ms,
            claimed => claimed.max(published_ms).min(self.now.wall_ms),
        };
        Times { published_ms, stored_ms, steady_ms: self.now.steady_at(stored_ms) }
    }
}

/// An estimate for the frame and the index entries.
fn publisher_bytes(entry: &PublisherEntry) -> u64 {
    3 * entry.encoded_len() as u64 + 192
}
