//! Read access to batches and latest values, whether they are on disk or in memory.

use bytes::Bytes;
use peerchannel_wire::{
    Batch, ChannelName, Channels, DamagedBatch, DamagedValue, Epoch, Listed, LoggedBatch, NodeId,
    PublisherRecord, ReplayEnd, ReplayQuery, Scan, ScanEnd, Scanned, Sequence, StreamId, StreamRange,
};

use crate::error::StoreError;

/// Batches by stream, and latest values by key. The content may change between any two calls.
///
/// Every method fails with a [`StoreError`] if the log cannot be read.
#[expect(clippy::missing_errors_doc, reason = "the same for all methods")]
pub trait Log {
    /// What identifies the log and its present state.
    fn describe(&self, channels: &Channels) -> Result<ReplayEnd, StoreError>;

    /// A page of the selected streams, in an order of the log's own.
    fn streams(
        &self,
        query: &ReplayQuery,
        after: Option<&StreamId>,
    ) -> Result<Page<Listed, StreamId>, StoreError>;

    /// The streams of one page of a scan, without their [`start`](Listed::start). `None` if the log cannot tell
    /// which streams grew. `now_ms` is the time in ms since 1970.
    fn scan(&self, scan: &Scan, now_ms: u64) -> Result<Option<(Vec<Scanned>, ScanEnd)>, StoreError> {
        let _ = (scan, now_ms);
        Ok(None)
    }

    /// The batch that holds a message, or else the next one.
    fn at_or_after(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<Head>, StoreError>;

    /// The batch that holds a message, or else the previous one.
    fn at_or_before(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<Head>, StoreError>;

    /// The content of the batch that holds a message. A damaged batch has a [`Head`], but no content.
    fn batch(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<LoggedBatch>, StoreError>;

    /// Describes the batch that ends at `last`, after [`batch`](Self::batch) has found no content. `None` if it has
    /// expired instead.
    fn damaged_batch(&self, stream: &StreamId, last: Sequence) -> Result<Option<DamagedBatch>, StoreError> {
        let head = self.at_or_after(stream, last)?.filter(|head| head.last == last);
        Ok(head.and_then(|head| StreamRange::new(stream.clone(), head.first, last)).map(DamagedBatch::new))
    }

    /// The record of a stream's publisher.
    fn publisher(&self, stream: &StreamId) -> Result<Option<PublisherRecord>, StoreError>;

    /// A page of the selected latest values, by channel and key. Each batch has one body.
    fn values(
        &self,
        query: &ReplayQuery,
        after: Option<&ValueKey>,
    ) -> Result<Page<(LoggedBatch, Option<PublisherRecord>), ValueKey>, StoreError>;

    /// A page of the selected latest values that were lost to damage, by channel and key.
    fn damaged_values(
        &self,
        query: &ReplayQuery,
        after: Option<&ValueKey>,
    ) -> Result<Page<DamagedValue, ValueKey>, StoreError> {
        let _ = (query, after);
        Ok(Page { items: Vec::new(), next: None })
    }
}

/// A channel and a key in it.
pub type ValueKey = (ChannelName, Bytes);

/// A part of a listing, which may be empty although more follows.
#[derive(Debug)]
pub struct Page<T, K> {
    /// The entries.
    pub items: Vec<T>,
    /// After what the next page begins; `None` at the end.
    pub next: Option<K>,
}

/// The extent and the date of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    /// Its first message.
    pub first: Sequence,
    /// Its last message.
    pub last: Sequence,
    /// Its publish time, in ms since 1970.
    pub published_ms: u64,
}

impl From<&Batch> for Head {
    fn from(batch: &Batch) -> Self {
        Self { first: batch.first(), last: batch.last(), published_ms: batch.published_ms() }
    }
}

/// What decides between two values of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValueStamp {
    pub(crate) origin: NodeId,
    pub(crate) epoch: Epoch,
    pub(crate) sequence: Sequence,
    pub(crate) published_ms: u64,
}

impl ValueStamp {
    /// The stamp of one message of a batch.
    #[must_use]
    pub const fn new(stream: &StreamId, batch: &Batch, sequence: Sequence) -> Self {
        Self::from_parts(stream.origin, stream.epoch, sequence, batch.published_ms())
    }

    /// The stamp of a message with this publish time, in ms since 1970.
    #[must_use]
    pub const fn from_parts(origin: NodeId, epoch: Epoch, sequence: Sequence, published_ms: u64) -> Self {
        Self { origin, epoch, sequence, published_ms }
    }

    /// Within one stream the later message wins. Otherwise the later publish time does, then the higher origin and
    /// epoch. A publisher's dates do not fall within a stream, so the order is total and replicas converge.
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        if (self.origin, self.epoch) == (other.origin, other.epoch) {
            return self.sequence > other.sequence;
        }
        let rank = |stamp: &Self| (stamp.published_ms, stamp.origin, stamp.epoch);
        rank(self) > rank(other)
    }
}
