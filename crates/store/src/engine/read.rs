//! The store's methods for reading archived batches and values. Each call locks the index only briefly, so a
//! slow reader does not delay commits.

use bytes::Bytes;
use peerchannel_wire::{
    ChannelName, Channels, DamagedBatch, DamagedValue, GrantId, Listed, LoggedBatch, PublisherRecord,
    ReplayEnd, ReplayQuery, Revocation, Scan, ScanEnd, Scanned, Sequence, SequenceSet, StreamId, StreamRange,
    Window,
};
use prost::Message;

use super::Storage;
use super::index::schema::{BatchRow, DAMAGED_VALUES, STREAMS, StreamRow, VALUES, ValueRow, with_last};
use super::index::{self, Table, View};
use super::record::{self, Property, ValueState, parse_batch, sequence};
use super::scan::Scanner;
use super::store::Store;
use crate::answer::{PAGE_BYTES, PAGE_ENTRIES};
use crate::error::{Fault, StoreError};
use crate::log::{Head, Log, Page, ValueKey, ValueStamp};

impl Store {
    /// Returns the sequence ranges stored for one stream. Damaged messages are listed in its `doubtful`
    /// ranges.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn stream(&self, stream: &StreamId) -> Result<Listed, StoreError> {
        self.read_stream(stream, |_, _, row| row.listed(stream.clone()))
    }

    /// Returns the messages of a stream that are known to be damaged.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn damaged(&self, stream: &StreamId) -> Result<SequenceSet, StoreError> {
        self.read_stream(stream, |view, _, row| damaged(view, row))
    }

    /// Returns whether a batch contains a purged value, or an older value of a purged key.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn is_purged(&self, LoggedBatch { stream, batch, .. }: &LoggedBatch) -> Result<bool, StoreError> {
        self.read(|view, _| {
            for (at, key) in batch.keys().filter(|(at, _)| batch.payload_of(*at).is_some()) {
                if let Some(ValueRow { record, .. }) =
                    view.get(VALUES, &record::value_key(&stream.channel, key))?
                    && record.state() == ValueState::Purged
                    && !ValueStamp::new(stream, batch, at).supersedes(&record.stamp()?)
                {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }

    /// Returns the ticket revocations, which may include some for expired tickets.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn revocations(&self) -> Result<Vec<Revocation>, StoreError> {
        let parse = |(grant, expires_ms): (Vec<u8>, u64)| {
            let grant = GrantId::from_bytes(grant.try_into().map_err(|_| Fault::invalid("grant"))?);
            Ok(Revocation { grant, expires_ms })
        };
        self.read(|view, _| {
            view.properties(Property::Revocation).map(|entry| entry.and_then(parse)).collect()
        })
    }

    /// Calls `read` with a stream's row, which is empty for an unknown stream.
    fn read_stream<T>(
        &self,
        stream: &StreamId,
        read: impl Fn(View<'_>, &Storage, &StreamRow) -> Result<T, Fault>,
    ) -> Result<T, StoreError> {
        self.read(|view, storage| {
            read(view, storage, &view.get(STREAMS, &record::stream_key(stream))?.unwrap_or_default())
        })
    }
}

impl Log for Store {
    fn describe(&self, channels: &Channels) -> Result<ReplayEnd, StoreError> {
        self.read(|view, _| {
            Ok(ReplayEnd {
                store: Some(self.id()),
                revision: view.meta.summary.revision,
                archived: self.rules().channels().any(|kept| kept.covers(channels)),
                truncated: has_lost_values(view, channels)?,
            })
        })
    }

    fn streams(
        &self,
        query: &ReplayQuery,
        after: Option<&StreamId>,
    ) -> Result<Page<Listed, StreamId>, StoreError> {
        self.read(|view, _| {
            let page = page(view, STREAMS, (&query.channels, after.map(record::stream_key)), |key, row| {
                let stream = record::stream_of(key)?;
                let is_selected = row.revision > query.changed_after && query.contains(&stream);
                is_selected.then(|| Ok((row.listed(stream)?, row.encoded_len()))).transpose()
            })?;
            Ok(Page { items: page.items, next: page.next.as_deref().map(record::stream_of).transpose()? })
        })
    }

    fn scan(&self, scan: &Scan, now_ms: u64) -> Result<Option<(Vec<Scanned>, ScanEnd)>, StoreError> {
        self.read(|view, _| Scanner::new(view, self.id(), scan, now_ms)?.page())
    }

    fn at_or_after(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<Head>, StoreError> {
        self.read_stream(stream, |view, _, row| view.batch_from(row, sequence.get())?.map(head).transpose())
    }

    fn at_or_before(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<Head>, StoreError> {
        self.read_stream(stream, |view, _, row| match batch_at(view, row, sequence)? {
            Some(batch) => head(batch).map(Some),
            None => view.batch_before(row, sequence.get())?.map(head).transpose(),
        })
    }

    fn batch(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<LoggedBatch>, StoreError> {
        self.read_stream(stream, |view, storage, row| {
            let Some((_, row)) = batch_at(view, row, sequence)?.filter(|(_, row)| !row.is_damaged) else {
                return Ok(None);
            };
            let batch = storage.body(row.location)?.map(parse_batch).transpose()?;
            Ok(batch.map(|batch| LoggedBatch {
                stream: stream.clone(),
                batch,
                stored_ms: row.times.stored_ms,
            }))
        })
    }

    fn stream_bytes(&self, listed: &Listed) -> Result<u64, StoreError> {
        self.read_stream(&listed.stream, |_, _, row| Ok(row.bytes))
    }

    fn steady_ms(&self, stream: &StreamId) -> Result<u64, StoreError> {
        self.read_stream(stream, |_, _, row| Ok(row.times.steady_ms))
    }

    fn damaged_batch(&self, stream: &StreamId, last: Sequence) -> Result<Option<DamagedBatch>, StoreError> {
        self.read_stream(stream, |view, storage, row| {
            let Some((_, row)) = batch_at(view, row, last)? else { return Ok(None) };
            // The batch may have been repaired since the failed read.
            if !row.is_damaged && storage.body(row.location)?.is_some() {
                return Ok(None);
            }
            let Some(range) = StreamRange::new(stream.clone(), sequence(row.first)?, last) else {
                return Ok(None);
            };
            let mut damaged = DamagedBatch::new(range);
            (damaged.published_ms, damaged.stored_ms) = (row.times.published_ms, row.times.stored_ms);
            damaged.stores = storage.lacking_stores(&row)?;
            damaged.stores.insert(self.id());
            Ok(Some(damaged))
        })
    }

    fn publisher(&self, stream: &StreamId) -> Result<Option<PublisherRecord>, StoreError> {
        self.read(|view, _| view.publisher(stream))
    }

    fn values(
        &self,
        query: &ReplayQuery,
        after: Option<&ValueKey>,
    ) -> Result<Page<(LoggedBatch, Option<PublisherRecord>), ValueKey>, StoreError> {
        let since_ms = if let Window::Since(ms) = query.window { ms } else { 0 };
        let read = |view: View<'_>, storage: &Storage| {
            let (after, mut is_intact) = (after.map(|(channel, key)| record::value_key(channel, key)), true);
            let page =
                page(view, VALUES, (&query.channels, after), |_, ValueRow { location, record, .. }| {
                    if !record.has_body()
                        || record.revision <= query.changed_after
                        || record.times.published_ms < since_ms
                    {
                        return Ok(None);
                    }
                    let stream = record.stream()?;
                    if !query.contains(&stream) {
                        return Ok(None);
                    }
                    let Some(body) = storage.body(location)? else {
                        is_intact = false;
                        return Ok(None);
                    };
                    let (bytes, publisher) = (body.len(), view.publisher(&stream)?);
                    let value =
                        LoggedBatch { stream, batch: parse_batch(body)?, stored_ms: record.times.stored_ms };
                    Ok(Some(((value, publisher), bytes)))
                })?;
            Ok((by_value_key(page)?, is_intact))
        };
        let (page, is_intact) = self.read(read)?;
        if !is_intact {
            // Records the damage, so that `describe` reports the loss.
            self.salvage()?;
        }
        Ok(page)
    }

    fn value(
        &self,
        (channel, key): &ValueKey,
        since_ms: u64,
    ) -> Result<Option<(LoggedBatch, Option<PublisherRecord>)>, StoreError> {
        self.read(|view, storage| {
            let Some(ValueRow { location, record, .. }) =
                view.get(VALUES, &record::value_key(channel, key))?
            else {
                return Ok(None);
            };
            if !record.has_body() || record.times.published_ms < since_ms {
                return Ok(None);
            }
            let Some(body) = storage.body(location)? else { return Ok(None) };
            let stream = record.stream()?;
            let publisher = view.publisher(&stream)?;
            Ok(Some((
                LoggedBatch { stream, batch: parse_batch(body)?, stored_ms: record.times.stored_ms },
                publisher,
            )))
        })
    }

    fn damaged_values(
        &self,
        query: &ReplayQuery,
        after: Option<&ValueKey>,
    ) -> Result<Page<DamagedValue, ValueKey>, StoreError> {
        self.read(|view, _| {
            let after = after.map(|(channel, key)| record::value_key(channel, key));
            by_value_key(page(view, DAMAGED_VALUES, (&query.channels, after), |name, ()| {
                let record = view.require(VALUES, name)?.record;
                let (stream, stamp) = (record.stream()?, record.stamp()?);
                if record.revision <= query.changed_after || !query.contains(&stream) {
                    return Ok(None);
                }
                let key = Bytes::copy_from_slice(record::split_key(name)?.1);
                let mut damaged = DamagedValue::new(stream, stamp.sequence, key, stamp.published_ms);
                damaged.stored_ms = record.times.stored_ms;
                Ok(Some((damaged, name.len())))
            })?)
        })
    }
}

fn by_value_key<T>(Page { items, next }: Page<T, Vec<u8>>) -> Result<Page<T, ValueKey>, Fault> {
    let next = next.as_deref().map(record::split_key).transpose()?;
    Ok(Page { items, next: next.map(|(channel, key)| (channel, Bytes::copy_from_slice(key))) })
}

pub(super) fn damaged(view: View<'_>, stream: &StreamRow) -> Result<SequenceSet, Fault> {
    let mut damaged = SequenceSet::default();
    if stream.damaged_messages == 0 {
        return Ok(damaged);
    }
    for (from, through) in stream.ranges()?.1.ranges() {
        for batch in view.batches_from(stream, from.get()) {
            match with_last(batch?) {
                (_, row) if row.first > through.get() => break,
                (last, row) if row.is_damaged => damaged.insert(sequence(row.first)?, sequence(last)?),
                _ => {}
            }
        }
    }
    Ok(damaged)
}

fn has_lost_values(view: View<'_>, channels: &Channels) -> Result<bool, Fault> {
    if view.meta.damaged_values > 0 {
        for entry in view.range(DAMAGED_VALUES, record::key_range(channels)) {
            if channels.contains(&record::split_key(&entry?.0)?.0) {
                return Ok(true);
            }
        }
    }
    let is_selected = |name: &String| ChannelName::new(name).map_or(true, |name| channels.contains(&name));
    Ok(view.meta.summary.unidentified_loss.is_some() || view.meta.summary.lost_values.iter().any(is_selected))
}

fn batch_at(view: View<'_>, stream: &StreamRow, at: Sequence) -> Result<Option<(u64, BatchRow)>, Fault> {
    Ok(view.batch_from(stream, at.get())?.filter(|(_, row)| row.first <= at.get()))
}

fn head((last, row): (u64, BatchRow)) -> Result<Head, Fault> {
    Ok(Head { first: sequence(row.first)?, last: sequence(last)?, published_ms: row.times.published_ms })
}

/// Returns one page of a table whose keys begin with a channel. `select` maps a row to an item and its size
/// in bytes.
fn page<V: Message + Default, T>(
    view: View<'_>,
    table: &Table<V>,
    (channels, after): (&Channels, Option<Vec<u8>>),
    mut select: impl FnMut(&[u8], V) -> Result<Option<(T, usize)>, Fault>,
) -> Result<Page<T, Vec<u8>>, Fault> {
    let (keys, mut items, mut bytes) = (record::key_range(channels), Vec::new(), 0);
    let start = after.map_or(keys.start, |key| index::after(&key));
    for (count, entry) in (1..).zip(view.range(table, start..keys.end)) {
        let (key, row) = entry?;
        if let Some((item, size)) = select(&key, row)? {
            items.push(item);
            bytes += size;
        }
        if count == PAGE_ENTRIES || bytes >= PAGE_BYTES {
            return Ok(Page { items, next: Some(key) });
        }
    }
    Ok(Page { items, next: None })
}
