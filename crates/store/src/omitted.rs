//! A stand-in for the store in builds with `--cfg peerchannel_omit="store"`. It has the same API as the real
//! store, but opening it always fails.

use std::convert::Infallible;
use std::num::NonZeroU64;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use peerchannel_wire::{
    ArchiveScope, ChannelName, Channels, Listed, LoggedBatch, MeshId, Position, PublisherRecord, ReplayEnd,
    ReplayQuery, Revocation, Sequence, SequenceSet, StreamId,
};

use crate::{
    Changes, ClockReading, Committed, Damage, Disk, Head, Health, Log, OutboxEntry, OutboxMessage, Page,
    Rules, SealedBatch, StoreError, Usage, ValueKey,
};

/// The message store, which this build omits.
#[derive(Debug)]
pub struct Store(Infallible);

#[allow(missing_docs, clippy::missing_errors_doc, reason = "documented in the complete build")]
impl Store {
    pub fn open(folder: impl AsRef<Path>, _: MeshId, _: Rules) -> Result<Self, StoreError> {
        let detail = "this program was built with `--cfg peerchannel_omit=\"store\"`".to_owned();
        Err(StoreError::Io { path: folder.as_ref().to_owned(), detail })
    }

    pub fn on_disk(_: Arc<dyn Disk>, mesh: MeshId, rules: Rules) -> Result<Self, StoreError> {
        Self::open("(custom disk)", mesh, rules)
    }

    /// Would commit changes at a time in ms since 1970. It cannot be called, because this store never opens.
    pub fn commit(&self, _: &Changes, _: u64) -> Result<Committed, StoreError> {
        match self.0 {}
    }

    pub fn commit_at(&self, _: &Changes, _: ClockReading) -> Result<Committed, StoreError> {
        match self.0 {}
    }

    pub fn maintain(&self, _: ClockReading) -> Result<Vec<Damage>, StoreError> {
        match self.0 {}
    }

    /// Would verify a segment and return its size in bytes. It cannot be called, because this store never
    /// opens.
    pub fn scrub(&self) -> Result<Option<u64>, StoreError> {
        match self.0 {}
    }

    pub fn health(&self) -> Health {
        match self.0 {}
    }

    pub fn damaged(&self, _: &StreamId) -> Result<SequenceSet, StoreError> {
        match self.0 {}
    }

    pub fn is_purged(&self, _: &LoggedBatch) -> Result<bool, StoreError> {
        match self.0 {}
    }

    /// Returns the id, channel and size in bytes of the outbox entries with these ids.
    pub fn outbox_index(&self, _: Range<u64>) -> Result<Vec<(u64, ChannelName, u64)>, StoreError> {
        match self.0 {}
    }

    pub fn reopen(&self) -> Result<(), StoreError> {
        match self.0 {}
    }

    pub fn close(&self) {
        match self.0 {}
    }

    pub fn stream(&self, _: &StreamId) -> Result<Listed, StoreError> {
        match self.0 {}
    }

    /// Returns the outbox entries, starting at the given id.
    pub fn outbox(&self, _: u64) -> Result<Vec<(u64, OutboxEntry)>, StoreError> {
        match self.0 {}
    }

    /// Returns the outbox entries, starting at the given id, with their publish times in ms since 1970.
    pub fn outbox_stamped(&self, _: u64) -> Result<Vec<(u64, OutboxEntry, Option<u64>)>, StoreError> {
        match self.0 {}
    }

    /// Returns the outbox entries with these ids, with their publish times in ms since 1970.
    pub fn outbox_entries(&self, _: &[u64]) -> Result<Vec<(u64, OutboxEntry, Option<u64>)>, StoreError> {
        match self.0 {}
    }

    /// Returns the outbox messages, starting at the given id.
    pub fn outbox_page(&self, _: u64) -> Result<Vec<(u64, OutboxMessage)>, StoreError> {
        match self.0 {}
    }

    /// Returns the outbox messages with these ids.
    pub fn outbox_messages(&self, _: &[u64]) -> Result<Vec<(u64, OutboxMessage)>, StoreError> {
        match self.0 {}
    }

    /// Returns the signed batch whose lowest outbox id is the given one.
    pub fn outbox_batch(&self, _: u64) -> Result<Option<SealedBatch>, StoreError> {
        match self.0 {}
    }

    pub fn seen_archives(&self) -> Result<Vec<ArchiveScope>, StoreError> {
        match self.0 {}
    }

    pub fn outbox_tails(&self) -> Result<Vec<Position>, StoreError> {
        match self.0 {}
    }

    pub fn revocations(&self) -> Result<Vec<Revocation>, StoreError> {
        match self.0 {}
    }

    pub fn usage(&self) -> Result<Usage, StoreError> {
        match self.0 {}
    }

    pub const fn id(&self) -> NonZeroU64 {
        match self.0 {}
    }

    pub const fn may_block(&self) -> bool {
        match self.0 {}
    }

    pub fn path(&self) -> &Path {
        match self.0 {}
    }

    pub const fn rules(&self) -> &Rules {
        match self.0 {}
    }
}

impl Log for Store {
    fn describe(&self, _: &Channels) -> Result<ReplayEnd, StoreError> {
        match self.0 {}
    }

    fn streams(&self, _: &ReplayQuery, _: Option<&StreamId>) -> Result<Page<Listed, StreamId>, StoreError> {
        match self.0 {}
    }

    fn at_or_after(&self, _: &StreamId, _: Sequence) -> Result<Option<Head>, StoreError> {
        match self.0 {}
    }

    fn at_or_before(&self, _: &StreamId, _: Sequence) -> Result<Option<Head>, StoreError> {
        match self.0 {}
    }

    fn batch(&self, _: &StreamId, _: Sequence) -> Result<Option<LoggedBatch>, StoreError> {
        match self.0 {}
    }

    fn publisher(&self, _: &StreamId) -> Result<Option<PublisherRecord>, StoreError> {
        match self.0 {}
    }

    fn values(
        &self,
        _: &ReplayQuery,
        _: Option<&ValueKey>,
    ) -> Result<Page<(LoggedBatch, Option<PublisherRecord>), ValueKey>, StoreError> {
        match self.0 {}
    }
}
