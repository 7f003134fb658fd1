//! The store as a [`Log`]. Each call is one short read transaction, so a slow reader pins no pages.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::{
    Batch, ChannelName, Channels, Listed, LoggedBatch, PublisherRecord, ReplayEnd, ReplayQuery, Scan,
    ScanEnd, Scanned, Sequence, StreamId,
};
use redb::{ReadTransaction, TableDefinition};

use crate::answer::{PAGE_BYTES, PAGE_ENTRIES};
use crate::error::{Fault, StoreError};
use crate::log::{Head, Log, Page, ValueKey};
use crate::scan::Scanner;
use crate::schema::{self, HeadRow, Meta, PublisherRow, StreamNumber, StreamRow, ValueRow};
use crate::store::Store;

impl Log for Store {
    fn describe(&self, channels: &Channels) -> Result<ReplayEnd, StoreError> {
        let meta = self.read(|transaction| Meta::load(&transaction.open_table(schema::META)?))?;
        let lost = |name: &String| ChannelName::new(name).map_or(true, |name| channels.contains(&name));
        Ok(ReplayEnd {
            store: Some(self.id()),
            revision: meta.revision,
            archived: self.rules().channels().any(|kept| kept.covers(channels)),
            truncated: meta.lost_values.iter().any(lost),
        })
    }

    fn streams(
        &self,
        query: &ReplayQuery,
        after: Option<&StreamId>,
    ) -> Result<Page<Listed, StreamId>, StoreError> {
        self.read(|transaction| {
            let after = after.map(schema::stream_key);
            let page = scan(transaction, schema::STREAMS, &query.channels, after.as_deref(), |key, row| {
                let (stream, row) = (schema::stream_of(key)?, schema::decode::<StreamRow>(row)?);
                let selected = row.revision > query.changed_after && query.contains(&stream);
                selected.then(|| row.listed(stream)).transpose()
            })?;
            Ok(Page { items: page.items, next: page.next.as_deref().map(schema::stream_of).transpose()? })
        })
    }

    fn scan(&self, scan: &Scan, now_ms: u64) -> Result<Option<(Vec<Scanned>, ScanEnd)>, StoreError> {
        self.read(|transaction| Scanner::new(transaction, scan, now_ms)?.map_or(Ok(None), Scanner::page))
    }

    fn at_or_after(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<Head>, StoreError> {
        self.read_stream(stream, |transaction, number| {
            head_from(transaction, number, sequence)?.map(|(last, row)| schema::head(last, row)).transpose()
        })
    }

    fn at_or_before(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<Head>, StoreError> {
        self.read_stream(stream, |transaction, number| {
            if let Some((last, row)) = head_from(transaction, number, sequence)?
                && row.0 <= sequence.get()
            {
                return schema::head(last, row).map(Some);
            }
            let heads = transaction.open_table(schema::HEADS)?;
            let previous = heads.range((number, 0)..(number, sequence.get()))?.next_back().transpose()?;
            previous.map(|(place, row)| schema::head(place.value().1, row.value())).transpose()
        })
    }

    fn batch(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<LoggedBatch>, StoreError> {
        self.read_stream(stream, |transaction, number| {
            let head = head_from(transaction, number, sequence)?.filter(|(_, row)| row.0 <= sequence.get());
            let Some((last, (_, _, stored_ms))) = head else { return Ok(None) };
            let bodies = transaction.open_table(schema::BODIES)?;
            let pieces = bodies.range((number, last, 0)..=(number, last, u64::MAX))?;
            let pieces = pieces.map(|piece| Ok(piece?.1)).collect::<Result<Vec<_>, Fault>>()?;
            let encoded = pieces.iter().map(|piece| piece.value()).collect::<Vec<_>>().concat();
            Ok(Some(LoggedBatch { stream: stream.clone(), batch: parse_batch(encoded.into())?, stored_ms }))
        })
    }

    fn publisher(&self, stream: &StreamId) -> Result<Option<PublisherRecord>, StoreError> {
        self.read_stream(stream, |transaction, number| {
            let row = transaction.open_table(schema::PUBLISHERS)?.get(number)?;
            row.map(|row| schema::decode::<PublisherRow>(row.value())?.parse()).transpose()
        })
    }

    fn values(
        &self,
        query: &ReplayQuery,
        after: Option<&ValueKey>,
    ) -> Result<Page<(LoggedBatch, Option<PublisherRecord>), ValueKey>, StoreError> {
        self.read(|transaction| {
            let after = after.map(|(channel, key)| schema::value_key(channel, key));
            let page = scan(transaction, schema::VALUES, &query.channels, after.as_deref(), |key, row| {
                let row = schema::decode::<ValueRow>(row)?;
                let (origin, epoch, _) = row.message.parse()?;
                let stream = StreamId { origin, epoch, channel: schema::split_key(key)?.0 };
                if row.revision <= query.changed_after || !query.contains(&stream) {
                    return Ok(None);
                }
                let value = LoggedBatch { stream, batch: parse_batch(row.batch)?, stored_ms: row.stored_ms };
                Ok(Some((value, row.publisher.map(|publisher| publisher.parse()).transpose()?)))
            })?;
            let next = page.next.as_deref().map(schema::split_key).transpose()?;
            Ok(Page {
                items: page.items,
                next: next.map(|(channel, key)| (channel, Bytes::copy_from_slice(key))),
            })
        })
    }
}

fn parse_batch(encoded: Bytes) -> Result<Arc<Batch>, Fault> {
    Batch::from_bytes(encoded).map(Arc::new).map_err(|_| Fault::invalid("batch"))
}

pub(crate) fn stream_number(transaction: &ReadTransaction, stream: &StreamId) -> Result<Option<u64>, Fault> {
    let row = transaction.open_table(schema::STREAMS)?.get(&schema::stream_key(stream)[..])?;
    row.map(|row| Ok(schema::decode::<StreamNumber>(row.value())?.number)).transpose()
}

/// The last sequence and the head of the first batch that ends at or after a message.
fn head_from(
    transaction: &ReadTransaction,
    number: u64,
    sequence: Sequence,
) -> Result<Option<(u64, HeadRow)>, Fault> {
    let heads = transaction.open_table(schema::HEADS)?;
    let head = heads.range((number, sequence.get())..=(number, u64::MAX))?.next().transpose()?;
    Ok(head.map(|(place, row)| (place.value().1, row.value())))
}

/// One page of a table whose keys begin with a channel.
fn scan<T>(
    transaction: &ReadTransaction,
    table: TableDefinition<'_, &[u8], &[u8]>,
    channels: &Channels,
    after: Option<&[u8]>,
    mut select: impl FnMut(&[u8], &[u8]) -> Result<Option<T>, Fault>,
) -> Result<Page<T, Vec<u8>>, Fault> {
    let prefix = schema::key_prefix(channels);
    let start = after.map_or(Bound::Included(&prefix[..]), Bound::Excluded);
    let (mut items, mut bytes) = (Vec::new(), 0);
    for (count, entry) in (1..).zip(transaction.open_table(table)?.range::<&[u8]>((start, Bound::Unbounded))?)
    {
        let (key, row) = entry?;
        if !key.value().starts_with(&prefix) {
            break;
        }
        items.extend(select(key.value(), row.value())?);
        bytes += row.value().len();
        if count == PAGE_ENTRIES || bytes >= PAGE_BYTES {
            return Ok(Page { items, next: Some(key.value().to_vec()) });
        }
    }
    Ok(Page { items, next: None })
}
