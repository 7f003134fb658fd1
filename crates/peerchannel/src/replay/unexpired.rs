//! A view of the messages in an archive node's memory, without those that the node's store has expired or
//! purged.
//!
//! The core may still retain the omitted messages. Neighbors may need them to repair live delivery, even if the
//! store's limits are very small.

use peerchannel_store::{Head, Log, Page, Store, StoreError, ValueKey};
use peerchannel_wire::{
    Channels, Listed, LoggedBatch, Predecessor, PublisherRecord, ReplayEnd, ReplayQuery, Sequence, StreamId,
};

use crate::host::Memory;

pub(super) struct Unexpired<'a> {
    pub(super) memory: Memory<'a>,
    pub(super) store: &'a Store,
}

impl Unexpired<'_> {
    /// Returns the last sequence of a stream that the store has expired. Returns zero on error, so that an
    /// unreadable store does not break replay from memory.
    fn expired(&self, stream: &StreamId) -> Sequence {
        self.store.stream(stream).map_or(Sequence::ZERO, |listed| listed.expired)
    }
}

impl Log for Unexpired<'_> {
    fn describe(&self, channels: &Channels) -> Result<ReplayEnd, StoreError> {
        self.memory.describe(channels)
    }

    fn streams(
        &self,
        query: &ReplayQuery,
        after: Option<&StreamId>,
    ) -> Result<Page<Listed, StreamId>, StoreError> {
        self.streams_since(query, after, 0)
    }

    fn streams_since(
        &self,
        query: &ReplayQuery,
        after: Option<&StreamId>,
        since_ms: u64,
    ) -> Result<Page<Listed, StreamId>, StoreError> {
        let mut page = self.memory.streams_since(query, after, since_ms)?;
        // Hide nothing from a query for one publisher: it comes from an archive whose receipt this node is
        // waiting for.
        if query.publisher.is_none() {
            page.items.retain_mut(|listed| {
                let expired = self.expired(&listed.stream);
                listed.held.remove(Sequence::ZERO, expired);
                listed.doubtful.remove(Sequence::ZERO, expired);
                listed.held.first().is_some()
            });
        }
        Ok(page)
    }

    fn at_or_after(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<Head>, StoreError> {
        self.memory.at_or_after(stream, sequence)
    }

    fn at_or_before(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<Head>, StoreError> {
        Ok(self.memory.at_or_before(stream, sequence)?.filter(|head| head.last > self.expired(stream)))
    }

    fn batch(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<LoggedBatch>, StoreError> {
        self.memory.batch(stream, sequence)
    }

    fn lag_ms(&self, stream: &StreamId) -> Result<u64, StoreError> {
        self.memory.lag_ms(stream)
    }

    fn predecessor(&self, stream: &StreamId) -> Result<Option<Predecessor>, StoreError> {
        self.memory.predecessor(stream)
    }

    fn publisher(&self, stream: &StreamId) -> Result<Option<PublisherRecord>, StoreError> {
        self.memory.publisher(stream)
    }

    fn values(
        &self,
        query: &ReplayQuery,
        after: Option<&ValueKey>,
    ) -> Result<Page<(LoggedBatch, Option<PublisherRecord>), ValueKey>, StoreError> {
        let mut page = self.memory.values(query, after)?;
        page.items.retain(|(value, _)| self.store.is_purged(value) != Ok(true));
        Ok(page)
    }

    fn value(
        &self,
        key: &ValueKey,
        since_ms: u64,
    ) -> Result<Option<(LoggedBatch, Option<PublisherRecord>)>, StoreError> {
        Ok(self.memory.value(key, since_ms)?.filter(|(value, _)| self.store.is_purged(value) != Ok(true)))
    }
}
