//! An implementation of [`Log`] for the batches that the core retains in memory. It lets them be replayed
//! like an archive.

use std::sync::Arc;

use peerchannel_mesh::{Node, Retention};
use peerchannel_store::{Head, Log, Page, StoreError, ValueKey};
use peerchannel_wire::{
    Batch, Channels, Listed, LoggedBatch, NodeId, PublisherRecord, ReplayEnd, ReplayQuery, Sequence, StreamId,
};

use crate::driver::host::{Host, SharedCore};
use crate::platform::wall_ms;

/// Maximum number of entries to read each time the core's lock is taken. Reading them takes well under a
/// millisecond (a guess).
const PAGE_ENTRIES: usize = 256;

/// Size in bytes at which one read of latest values from the core's memory ends its page. The message store
/// uses the same limit.
const PAGE_BYTES: usize = 512 << 10;

pub(super) struct Memory<'a>(pub(super) &'a SharedCore, pub(super) &'a Host);

impl Memory<'_> {
    /// Returns the batch that contains `sequence`, or else the next batch of the stream. Searches both the
    /// core's retention and the batches that the outbox offers to archives.
    fn next_batch(&self, stream: &StreamId, sequence: Sequence) -> Option<Arc<Batch>> {
        self.0.with_offers(|core, offers| {
            let batches =
                [core.retention().at_or_after(stream, sequence), offers.at_or_after(stream, sequence)];
            batches.into_iter().flatten().min_by_key(|batch| batch.first()).cloned()
        })
    }

    fn former(&self, stream: &StreamId) -> Option<PublisherRecord> {
        self.1.former_records.get(stream.origin).filter(|_| self.1.has_restricted())
    }

    fn read<T>(&self, read: impl FnOnce(Retention<'_>) -> T) -> Result<T, StoreError> {
        Ok(self.0.with(|core, _| read(core.retention())))
    }
}

/// Returns the current record of a member or of this node.
pub(crate) fn record_of(core: &Node, node: NodeId) -> Option<PublisherRecord> {
    let own = || core.own_record().filter(|record| record.facts().node == node);
    let record = core.record_of(node).or_else(own)?.clone();
    Some(PublisherRecord { record, seen_ms: wall_ms() })
}

impl Log for Memory<'_> {
    fn describe(&self, channels: &Channels) -> Result<ReplayEnd, StoreError> {
        self.read(|retention| ReplayEnd {
            truncated: retention.has_evicted_values(channels),
            ..ReplayEnd::default()
        })
    }

    fn streams(
        &self,
        query: &ReplayQuery,
        after: Option<&StreamId>,
    ) -> Result<Page<Listed, StreamId>, StoreError> {
        let mut items: Vec<Listed> =
            self.read(|retention| retention.streams(&query.channels, after).take(PAGE_ENTRIES).collect())?;
        let next = items.get(PAGE_ENTRIES - 1).map(|listed| listed.stream.clone());
        self.0.with_offers(|core, offers| {
            let is_evicted =
                |stream: &&StreamId| core.retention().at_or_after(stream, Sequence::ZERO).is_none();
            items.extend(
                offers.streams().filter(|_| next.is_none()).filter(is_evicted).cloned().map(Listed::new),
            );
            items.iter_mut().for_each(|listed| offers.extend(listed));
        });
        items.retain(|listed| query.contains(&listed.stream));
        Ok(Page { items, next })
    }

    fn at_or_after(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<Head>, StoreError> {
        Ok(self.next_batch(stream, sequence).map(|batch| Head::from(&*batch)))
    }

    fn at_or_before(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<Head>, StoreError> {
        self.read(|retention| retention.at_or_before(stream, sequence).map(|batch| Head::from(&**batch)))
    }

    fn batch(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<LoggedBatch>, StoreError> {
        let batch = self.next_batch(stream, sequence).filter(|batch| batch.first() <= sequence);
        Ok(batch.map(|batch| LoggedBatch { stream: stream.clone(), batch, stored_ms: 0 }))
    }

    fn publisher(&self, stream: &StreamId) -> Result<Option<PublisherRecord>, StoreError> {
        // Writers of values compare `seen_ms` with storage times, which use the mesh's clock. With
        // certificates it must be the system clock, against which they are checked.
        let seen_ms = if self.1.certification.is_some() { wall_ms() } else { self.1.now_ms() };
        let publisher = self.0.with(|core, _| record_of(core, stream.origin));
        let dated = publisher
            .map(|publisher| PublisherRecord { seen_ms, ..publisher })
            .or_else(|| self.former(stream));
        Ok(self.0.with_offers(|_, offers| offers.record(stream.origin).cloned()).or(dated))
    }

    fn values(
        &self,
        query: &ReplayQuery,
        after: Option<&ValueKey>,
    ) -> Result<Page<(LoggedBatch, Option<PublisherRecord>), ValueKey>, StoreError> {
        Ok(self.0.with(|core, _| {
            let (mut items, mut bytes) = (Vec::new(), 0);
            let values = core.retention().values(&query.channels, after);
            for (stream, batch) in values.filter(|(stream, _)| query.contains(stream)) {
                let value = LoggedBatch { stream: stream.clone(), batch: batch.clone(), stored_ms: 0 };
                bytes += batch.encoded().len();
                let is_full = bytes >= PAGE_BYTES || items.len() + 1 == PAGE_ENTRIES;
                let next = is_full.then(|| super::values::key_of(&value)).flatten().map(|(key, _)| key);
                items.push((value, record_of(core, stream.origin).or_else(|| self.former(stream))));
                if next.is_some() {
                    return Page { items, next };
                }
            }
            Page { items, next: None }
        }))
    }
}
