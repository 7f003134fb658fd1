//! One write transaction: appends, latest values, the outbox, and the eviction that follows them.
//!
//! # Invariants
//! - Every batch, value and emptied stream has one entry in `expiry`, and `Meta::pools` sums their costs.
//! - A stream loses batches only from its beginning, and takes none that has expired.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{
    ArchiveScope, Batch, Listed, LoggedBatch, Position, PublisherRecord, Sequence, StreamId,
};
use prost::Message as _;
use redb::{ReadableTable as _, ReadableTableMetadata as _, Table, TableDefinition, WriteTransaction};

use crate::arrivals::ArrivalLog;
use crate::changes::{Changes, Committed};
use crate::error::Fault;
use crate::log::ValueStamp;
use crate::rules::{Pool, Rules};
use crate::schema::{
    self, ExpiryKey, HeadRow, MessageId, Meta, OutboxRow, PublisherRow, StreamRow, ValueRow,
};

/// What an entry costs beyond its bytes: its keys, its head and its place in the order of eviction.
const ENTRY_OVERHEAD: u64 = 256;

/// Evictions per pool and commit beyond what the commit adds: a lowered limit must not stall writers.
const EVICTIONS_MAX: usize = 4096;

/// Most channels that are remembered one by one as having lost values (a guess).
const LOST_VALUES_MAX: usize = 16;

/// Most channels whose last outbox message is remembered. All are read at each start.
const TAILS_MAX: u64 = 1 << 16;

/// Applies changes and limits, in an era of the arrival log. The caller commits the transaction.
pub(crate) fn apply(
    transaction: &WriteTransaction,
    rules: &Rules,
    changes: &Changes,
    (era, now_ms): (u64, u64),
) -> Result<Committed, Fault> {
    let mut writer = Writer::new(transaction, rules, (era, now_ms))?;
    let publisher = |logged: &LoggedBatch| changes.publishers.get(&logged.stream.origin);
    for (logged, is_live) in &changes.batches {
        if writer.append(logged, publisher(logged))? {
            writer.note_arrival(logged, *is_live);
        }
    }
    writer.log_arrivals()?;
    for logged in changes.batches.iter().map(|(logged, _)| logged).chain(&changes.values) {
        writer.set_values(logged, publisher(logged))?;
    }
    let expiry_ms = writer.enforce_limits()?;
    let (mut meta, streams) = writer.finish()?;

    meta.outbox_epoch = changes.outbox_epochs().fold(meta.outbox_epoch, u64::max);
    let mut outbox = transaction.open_table(schema::OUTBOX)?;
    for (id, entry) in &changes.outbox {
        let old = match entry {
            Some((entry, stamp_ms)) => {
                meta.outbox_bytes += entry.cost();
                outbox.insert(id, &OutboxRow::new(entry, *stamp_ms).encode_to_vec()[..])?
            }
            None => outbox.remove(id)?,
        };
        if let Some(old) = old {
            meta.outbox_bytes = meta.outbox_bytes.saturating_sub(OutboxRow::parse(old.value())?.0.cost());
        }
    }
    for (id, sent_as) in &changes.marks {
        let Some(row) = outbox.get(id)?.map(|row| schema::decode::<OutboxRow>(row.value())).transpose()?
        else {
            continue;
        };
        if sent_as.is_some() || row.is_marked() {
            outbox.insert(id, &row.marked(*sent_as).encode_to_vec()[..])?;
        }
    }
    crate::outbox::write_seals(transaction, &outbox, changes)?;
    for Position { stream, contiguous } in changes.tails.values() {
        let mut tails = transaction.open_table(schema::TAILS)?;
        if tails.len()? >= TAILS_MAX && tails.get(stream.channel.as_str())?.is_none() {
            tails.pop_first()?;
        }
        let id = MessageId::new((stream.origin, stream.epoch, *contiguous));
        tails.insert(stream.channel.as_str(), &id.encode_to_vec()[..])?;
    }
    if let Some(archives) = &changes.archives {
        meta.archives = archives.iter().map(ArchiveScope::to_bytes).collect();
    }
    let mut revocations = transaction.open_table(schema::REVOCATIONS)?;
    for revocation in &changes.revocations {
        revocations.insert(revocation.grant.as_bytes(), revocation.expires_ms)?;
    }
    if !changes.revocations.is_empty() {
        revocations.retain(|_, expires_ms| expires_ms > now_ms)?;
    }
    transaction.open_table(schema::META)?.insert((), &meta.encode_to_vec()[..])?;
    Ok(Committed { streams, expiry_ms })
}

/// Assigns every entry to the pool of the rule that now matches its channel.
pub(crate) fn reassign(transaction: &WriteTransaction, rules: &Rules) -> Result<(), Fault> {
    const FORMER: TableDefinition<'_, ExpiryKey, (u64, &[u8])> = TableDefinition::new("former expiry");
    transaction.rename_table(schema::EXPIRY, FORMER)?;
    let mut header = transaction.open_table(schema::META)?;
    let mut meta = Meta { fingerprint: rules.fingerprint(), pools: BTreeMap::new(), ..Meta::load(&header)? };
    let (former, mut expiry) = (transaction.open_table(FORMER)?, transaction.open_table(schema::EXPIRY)?);
    for entry in former.iter()? {
        let (place, entry) = entry?;
        let ((pool, stored_ms, number, last), (cost, key)) = (place.value(), entry.value());
        let pool = Pool::like(pool, rules.index_of(&schema::split_key(key)?.0)).number();
        expiry.insert((pool, stored_ms, number, last), (cost, key))?;
        *meta.pools.entry(pool).or_default() += cost;
    }
    transaction.delete_table(former)?;
    header.insert((), &meta.encode_to_vec()[..])?;
    Ok(())
}

struct Writer<'a> {
    rules: &'a Rules,
    now_ms: u64,
    meta: Meta,
    streams: Table<'a, &'static [u8], &'static [u8]>,
    publishers: Table<'a, u64, &'static [u8]>,
    heads: Table<'a, (u64, u64), HeadRow>,
    bodies: Table<'a, (u64, u64, u64), &'static [u8]>,
    values: Table<'a, &'static [u8], &'static [u8]>,
    expiry: Table<'a, ExpiryKey, (u64, &'static [u8])>,
    log: ArrivalLog<'a>,
    /// The streams that got batches, with their rank and their first live message.
    arrived: BTreeMap<StreamId, (usize, Option<Sequence>)>,
    /// Rows are written once, at the end.
    changed: BTreeMap<StreamId, (StreamRow, Listed)>,
    added: usize,
}

impl<'a> Writer<'a> {
    fn new(
        transaction: &'a WriteTransaction,
        rules: &'a Rules,
        (era, now_ms): (u64, u64),
    ) -> Result<Self, Fault> {
        let mut meta = Meta::load(&transaction.open_table(schema::META)?)?;
        meta.revision += 1;
        Ok(Self {
            log: ArrivalLog::open(transaction, &mut meta, era)?,
            arrived: BTreeMap::new(),
            rules,
            now_ms,
            meta,
            streams: transaction.open_table(schema::STREAMS)?,
            publishers: transaction.open_table(schema::PUBLISHERS)?,
            heads: transaction.open_table(schema::HEADS)?,
            bodies: transaction.open_table(schema::BODIES)?,
            values: transaction.open_table(schema::VALUES)?,
            expiry: transaction.open_table(schema::EXPIRY)?,
            changed: BTreeMap::new(),
            added: 0,
        })
    }

    /// Returns whether the batch was new.
    fn append(&mut self, logged: &LoggedBatch, publisher: Option<&PublisherRecord>) -> Result<bool, Fault> {
        let LoggedBatch { stream, batch, .. } = logged;
        let Some(rule) = self.rules.index_of(&stream.channel) else { return Ok(false) };
        let (pool, key) = (Pool::Messages(Some(rule)), schema::stream_key(stream));
        let (first, last) = (batch.first().get(), batch.last().get());
        let (number, expired) = match self.changed.get(stream) {
            Some((row, listed)) => (row.number, listed.expired.get()),
            None => self.stream_row(&key)?.map_or((0, 0), |row| (row.number, row.expired)),
        };
        if first <= expired {
            return Ok(false);
        }
        let next = self.heads.range((number, first)..=(number, u64::MAX))?.next().transpose()?;
        let next = next.map(|(place, head)| (place.value().1, head.value()));
        if let Some((old_last, old)) = next.filter(|(_, old)| old.0 <= last) {
            // Only a complete copy replaces one with withheld bodies, so no body is ever lost.
            let same = (old.0, old_last) == (first, last) && batch.is_complete();
            if !same || !self.is_doubtful(stream, &key, batch)? {
                return Ok(false);
            }
            self.remove_batch(pool, number, last, old.2)?;
        }
        // Storage times rise within a stream, so that evicting a batch takes no newer one with it.
        let previous = self.heads.range((number, 0)..(number, first))?.next_back().transpose()?;
        let stored_ms = self.stored_ms(logged).max(previous.map_or(0, |(_, head)| head.value().2));

        let (row, listed) = self.change(stream, &key)?;
        listed.add(batch);
        let (number, emptied_ms) = (row.number, row.emptied_ms.take());
        if let Some(emptied_ms) = emptied_ms {
            self.unlist((Pool::Expired.number(), emptied_ms, number, 0))?;
        }
        if let Some(publisher) = publisher
            && self.publishers.get(number)?.is_none()
        {
            self.publishers.insert(number, &PublisherRow::new(publisher).encode_to_vec()[..])?;
        }
        self.heads.insert((number, last), (first, batch.published_ms(), stored_ms))?;
        let mut offset = 0;
        for piece in schema::pieces(batch.encoded()) {
            self.bodies.insert((number, last, offset), piece)?;
            offset += piece.len() as u64;
        }
        self.list((pool.number(), stored_ms, number, last), offset, &key)?;
        Ok(true)
    }

    fn note_arrival(&mut self, LoggedBatch { stream, batch, .. }: &LoggedBatch, is_live: bool) {
        let rank = self.arrived.len();
        let (_, live) = self.arrived.entry(stream.clone()).or_insert((rank, None));
        *live = live.or(is_live.then(|| batch.first()));
        self.meta.messages = self.meta.messages.saturating_add(batch.count() as u64);
    }

    fn log_arrivals(&mut self) -> Result<(), Fault> {
        let mut arrived: Vec<_> = std::mem::take(&mut self.arrived).into_iter().collect();
        arrived.sort_unstable_by_key(|(_, (rank, _))| *rank);
        for (stream, (_, live)) in arrived {
            let Some((row, listed)) = self.changed.get(&stream) else { continue };
            let arrival = (listed.end().get(), live.map_or(0, Sequence::get), self.now_ms);
            self.log.append(&mut self.meta, (row.number, &schema::stream_key(&stream)), arrival)?;
        }
        Ok(())
    }

    fn is_doubtful(&self, stream: &StreamId, key: &[u8], batch: &Batch) -> Result<bool, Fault> {
        let doubts = |listed: &Listed| {
            listed.doubtful.run_from(batch.first()).is_some_and(|run| run.0 <= batch.last())
        };
        match self.changed.get(stream) {
            Some((_, listed)) => Ok(doubts(listed)),
            None => Ok(doubts(&self.stream_row(key)?.unwrap_or_default().listed(stream.clone())?)),
        }
    }

    /// A copy from another archive keeps its age, but is not older than its signed publish time says.
    fn stored_ms(&self, logged: &LoggedBatch) -> u64 {
        match logged.stored_ms {
            0 => self.now_ms,
            claimed => claimed.max(logged.batch.published_ms()).min(self.now_ms),
        }
    }

    fn set_values(&mut self, logged: &LoggedBatch, publisher: Option<&PublisherRecord>) -> Result<(), Fault> {
        let LoggedBatch { stream, batch, .. } = logged;
        let mut keys = batch.keys().peekable();
        let Some(rule) = keys.peek().and_then(|_| self.rules.index_of(&stream.channel)) else {
            return Ok(());
        };
        let pool = Pool::Values(Some(rule)).number();
        for (sequence, name) in keys {
            let Some(payload) = batch.payload_of(sequence) else { continue };
            let key = schema::value_key(&stream.channel, name);
            if let Some(old) = self.value_row(&key)? {
                if !ValueStamp::new(stream, batch, sequence).supersedes(&old.stamp()?) {
                    continue;
                }
                self.unlist((pool, old.stored_ms, old.number, 0))?;
            }
            let alone = if batch.count() == 1 { None } else { batch.alone(sequence).map(Arc::new) };
            self.meta.number += 1;
            let row = ValueRow {
                number: self.meta.number,
                revision: self.meta.revision,
                message: MessageId::new((stream.origin, stream.epoch, sequence)),
                published_ms: batch.published_ms(),
                stored_ms: self.stored_ms(logged),
                batch: alone.as_ref().unwrap_or(batch).encoded().clone(),
                publisher: publisher.map(PublisherRow::new),
                deleted: payload.is_empty(),
            };
            self.values.insert(&key[..], &row.encode_to_vec()[..])?;
            self.list((pool, row.stored_ms, row.number, 0), row.encoded_len() as u64, &key)?;
        }
        Ok(())
    }

    /// Returns when there is more to evict.
    fn enforce_limits(&mut self) -> Result<Option<u64>, Fault> {
        // Without rules the pools are those of an earlier run.
        let pools = self.rules.pools().filter(|_| !self.rules.is_empty());
        let due: Result<Vec<_>, _> = pools.map(|(pool, bytes, age)| self.shrink(pool, bytes, age)).collect();
        Ok(due?.into_iter().flatten().min())
    }

    fn shrink(&mut self, pool: Pool, bytes_max: u64, age: Option<Duration>) -> Result<Option<u64>, Fault> {
        let number = pool.number();
        let age_ms = age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        for _ in 0..EVICTIONS_MAX + self.added {
            let oldest = self.expiry.range((number, 0, 0, 0)..(number + 1, 0, 0, 0))?.next().transpose()?;
            let Some((place, key)) = oldest.map(|(place, entry)| (place.value(), entry.value().1.to_vec()))
            else {
                return Ok(None);
            };
            let due = age_ms.map(|age_ms| place.1.saturating_add(age_ms));
            let fits = self.meta.pools.get(&number).is_none_or(|bytes| *bytes <= bytes_max);
            if fits && due.is_none_or(|due| due > self.now_ms) {
                return Ok(due);
            }
            match pool {
                Pool::Messages(_) => self.expire_through(pool, &key, schema::sequence(place.3)?)?,
                Pool::Values(_) => self.evict_value(&key)?,
                Pool::Expired => {
                    self.changed.remove(&schema::stream_of(&key)?);
                    self.streams.remove(&key[..])?;
                    self.log.remove(&mut self.meta, place.2, &schema::split_key(&key)?.0)?;
                }
            }
            self.unlist(place)?;
        }
        Ok(Some(self.now_ms))
    }

    fn expire_through(&mut self, pool: Pool, key: &[u8], through: Sequence) -> Result<(), Fault> {
        let now_ms = self.now_ms;
        let (row, listed) = self.change(&schema::stream_of(key)?, key)?;
        listed.expired = through;
        listed.held.remove(Sequence::ZERO, through);
        listed.doubtful.remove(Sequence::ZERO, through);
        row.expired_ms = now_ms;
        row.emptied_ms = listed.held.first().is_none().then_some(now_ms);
        let (number, emptied) = (row.number, row.emptied_ms.is_some());
        loop {
            let head = self.heads.range((number, 0)..=(number, through.get()))?.next().transpose()?;
            let Some((last, stored_ms)) = head.map(|(place, head)| (place.value().1, head.value().2)) else {
                break;
            };
            self.remove_batch(pool, number, last, stored_ms)?;
        }
        self.log.expire(number, through.get())?;
        if emptied {
            // The row stays, so that a cursor learns what it missed and no archive sends it again.
            self.publishers.remove(number)?;
            self.list((Pool::Expired.number(), now_ms, number, 0), 0, key)?;
        }
        Ok(())
    }

    fn remove_batch(&mut self, pool: Pool, number: u64, last: u64, stored_ms: u64) -> Result<(), Fault> {
        self.heads.remove((number, last))?;
        let mut offset = 0;
        while let Some(length) = self.bodies.remove((number, last, offset))?.map(|piece| piece.value().len())
        {
            offset += length as u64;
        }
        self.unlist((pool.number(), stored_ms, number, last))
    }

    fn evict_value(&mut self, key: &[u8]) -> Result<(), Fault> {
        if self.value_row(key)?.is_some_and(|row| !row.deleted) {
            let lost = &mut self.meta.lost_values;
            let channel = if lost.len() < LOST_VALUES_MAX {
                schema::split_key(key)?.0.to_string()
            } else {
                String::new()
            };
            if !lost.contains(&channel) {
                lost.push(channel);
            }
        }
        self.values.remove(key)?;
        Ok(())
    }

    /// Enters something into the order of eviction.
    fn list(&mut self, place: ExpiryKey, bytes: u64, key: &[u8]) -> Result<(), Fault> {
        let cost = bytes + ENTRY_OVERHEAD;
        self.expiry.insert(place, (cost, key))?;
        *self.meta.pools.entry(place.0).or_default() += cost;
        self.added += 1;
        Ok(())
    }

    fn unlist(&mut self, place: ExpiryKey) -> Result<(), Fault> {
        if let Some(entry) = self.expiry.remove(place)? {
            let bytes = self.meta.pools.entry(place.0).or_default();
            *bytes = bytes.saturating_sub(entry.value().0);
        }
        Ok(())
    }

    /// The row of a stream for a change, created if there is none.
    fn change(&mut self, stream: &StreamId, key: &[u8]) -> Result<&mut (StreamRow, Listed), Fault> {
        let stored = if self.changed.contains_key(stream) { None } else { self.stream_row(key)? };
        match self.changed.entry(stream.clone()) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => {
                let row = stored.unwrap_or_else(|| {
                    self.meta.number += 1;
                    StreamRow { number: self.meta.number, ..StreamRow::default() }
                });
                let listed = row.listed(stream.clone())?;
                Ok(entry.insert((row, listed)))
            }
        }
    }

    fn stream_row(&self, key: &[u8]) -> Result<Option<StreamRow>, Fault> {
        self.streams.get(key)?.map(|row| schema::decode(row.value())).transpose()
    }

    fn value_row(&self, key: &[u8]) -> Result<Option<ValueRow>, Fault> {
        self.values.get(key)?.map(|row| schema::decode(row.value())).transpose()
    }

    fn finish(mut self) -> Result<(Meta, Vec<Listed>), Fault> {
        let mut changed = Vec::new();
        for (stream, (mut row, listed)) in self.changed {
            row.set(&listed);
            row.revision = self.meta.revision;
            self.streams.insert(&schema::stream_key(&stream)[..], &row.encode_to_vec()[..])?;
            changed.push(listed);
        }
        Ok((self.meta, changed))
    }
}
