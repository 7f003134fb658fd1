//! Read access to batches and latest values, whether they are on disk or in memory.

use bytes::Bytes;
use peerchannel_wire::{
    Batch, ChannelName, Channels, DamagedBatch, DamagedValue, Epoch, Listed, LoggedBatch, NodeId,
    Predecessor, PublisherRecord, ReplayEnd, ReplayQuery, Scan, ScanEnd, Scanned, Sequence, StreamId,
    StreamRange,
};

use crate::error::StoreError;

/// Batches by stream, and latest values by key. The content may change between any two calls.
///
/// Every method fails with a [`StoreError`] if the log cannot be read.
#[expect(clippy::missing_errors_doc, reason = "the same for all methods")]
pub trait Log {
    /// Returns the log's identity and its current state for `channels`. The result is sent as the last frame
    /// of the answer to a replay request.
    fn describe(&self, channels: &Channels) -> Result<ReplayEnd, StoreError>;

    /// Returns a page of the selected streams, in an implementation-defined order.
    fn streams(
        &self,
        query: &ReplayQuery,
        after: Option<&StreamId>,
    ) -> Result<Page<Listed, StreamId>, StoreError>;

    /// Like [`streams`](Self::streams), but may omit those whose last message was published before `since_ms`.
    fn streams_since(
        &self,
        query: &ReplayQuery,
        after: Option<&StreamId>,
        since_ms: u64,
    ) -> Result<Page<Listed, StreamId>, StoreError> {
        let _ = since_ms;
        self.streams(query, after)
    }

    /// Returns one page of the streams that have new messages, without their [`start`](Listed::start).
    /// Returns `None` if the log does not track which streams grew. `now_ms` is the time in ms since 1970.
    fn scan(&self, scan: &Scan, now_ms: u64) -> Result<Option<(Vec<Scanned>, ScanEnd)>, StoreError> {
        let _ = (scan, now_ms);
        Ok(None)
    }

    /// Returns the sequence range and publish time of the batch that contains `sequence`, or else of the next
    /// batch.
    fn at_or_after(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<Head>, StoreError>;

    /// Returns the sequence range and publish time of the batch that contains `sequence`, or else of the
    /// previous batch.
    fn at_or_before(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<Head>, StoreError>;

    /// Returns the content of the batch that contains `sequence`. A damaged batch has a [`Head`], but no
    /// content.
    fn batch(&self, stream: &StreamId, sequence: Sequence) -> Result<Option<LoggedBatch>, StoreError>;

    /// Returns the size in bytes of the batches that a listing of a stream has named.
    fn stream_bytes(&self, listed: &Listed) -> Result<u64, StoreError> {
        let mut bytes = 0;
        let mut next = listed.held.first();
        while let Some(sequence) = next
            && let Some(head) = self.at_or_after(&listed.stream, sequence)?
        {
            if let Some(logged) = self.batch(&listed.stream, head.first)? {
                bytes += logged.batch.encoded().len() as u64;
            }
            next = (head.last < listed.end()).then(|| head.last.next());
        }
        Ok(bytes)
    }

    /// Returns the earlier runs that a stream follows, if the log has its first batch.
    fn predecessor(&self, stream: &StreamId) -> Result<Option<Predecessor>, StoreError> {
        Ok(self.batch(stream, Sequence::ZERO.next())?.and_then(|logged| logged.batch.predecessor()))
    }

    /// Returns when the newest batch of a stream was stored, in ms by a clock that never goes back. Returns zero if the log
    /// does not record that.
    fn steady_ms(&self, stream: &StreamId) -> Result<u64, StoreError> {
        let _ = stream;
        Ok(0)
    }

    /// Returns how far a stream's publish times are behind its arrival, in ms. A window includes its messages by the later
    /// time. Returns zero if the log does not record that, or reports arrivals in its scans.
    fn lag_ms(&self, stream: &StreamId) -> Result<u64, StoreError> {
        let _ = stream;
        Ok(0)
    }

    /// Describes the damaged batch that ends at `last`. Call this method when [`batch`](Self::batch) has
    /// returned no content. Returns `None` if the content is missing because the batch has expired.
    fn damaged_batch(&self, stream: &StreamId, last: Sequence) -> Result<Option<DamagedBatch>, StoreError> {
        let head = self.at_or_after(stream, last)?.filter(|head| head.last == last);
        Ok(head.and_then(|head| StreamRange::new(stream.clone(), head.first, last)).map(DamagedBatch::new))
    }

    /// Returns the record of a stream's publisher.
    fn publisher(&self, stream: &StreamId) -> Result<Option<PublisherRecord>, StoreError>;

    /// Returns a page of the selected latest values, ordered by channel and key. Each is returned as its
    /// batch, with only that value's body included.
    fn values(
        &self,
        query: &ReplayQuery,
        after: Option<&ValueKey>,
    ) -> Result<Page<(LoggedBatch, Option<PublisherRecord>), ValueKey>, StoreError>;

    /// Returns the latest value of one key, as [`values`](Self::values) does, unless it was published before `since_ms`.
    fn value(
        &self,
        key: &ValueKey,
        since_ms: u64,
    ) -> Result<Option<(LoggedBatch, Option<PublisherRecord>)>, StoreError> {
        let query = ReplayQuery::new(Channels::One(key.0.clone()));
        let is_wanted = |value: &LoggedBatch| {
            value.batch.published_ms() >= since_ms
                && value.value_key().is_some_and(|(other, _)| other == *key)
        };
        let mut after = None;
        loop {
            let Page { items, next } = self.values(&query, after.as_ref())?;
            let found = items.into_iter().find(|(value, _)| is_wanted(value));
            if found.is_some() || next.is_none() {
                return Ok(found);
            }
            after = next;
        }
    }

    /// Returns a page of the selected latest values that were lost to damage, ordered by channel and key.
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

/// One page of a listing. It may be empty even if more pages follow.
#[derive(Debug)]
pub struct Page<T, K> {
    /// The entries.
    pub items: Vec<T>,
    /// The key after which the next page begins; `None` on the last page.
    pub next: Option<K>,
}

/// The sequence range and publish time of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    /// The sequence number of the first message.
    pub first: Sequence,
    /// The sequence number of the last message.
    pub last: Sequence,
    /// The publish time, in ms since 1970.
    pub published_ms: u64,
}

impl From<&Batch> for Head {
    fn from(batch: &Batch) -> Self {
        Self { first: batch.first(), last: batch.last(), published_ms: batch.published_ms() }
    }
}

/// The version of a value, which determines the winner among writes to one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValueStamp {
    pub(crate) origin: NodeId,
    pub(crate) epoch: Epoch,
    pub(crate) sequence: Sequence,
    pub(crate) published_ms: u64,
}

impl ValueStamp {
    /// Returns the stamp of one message of a batch.
    #[must_use]
    pub const fn new(stream: &StreamId, batch: &Batch, sequence: Sequence) -> Self {
        Self::from_parts(stream.origin, stream.epoch, sequence, batch.published_ms())
    }

    /// Creates a stamp from a message's id and its publish time in ms since 1970.
    #[must_use]
    pub const fn from_parts(origin: NodeId, epoch: Epoch, sequence: Sequence, published_ms: u64) -> Self {
        Self { origin, epoch, sequence, published_ms }
    }

    /// Returns whether this value replaces `other`.
    ///
    /// Within one stream, the higher sequence wins. Otherwise the later publish time wins, then the higher
    /// origin and epoch. Publish times never decrease within a stream, so the order is total and replicas
    /// converge.
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        if (self.origin, self.epoch) == (other.origin, other.epoch) {
            return self.sequence > other.sequence;
        }
        let rank = |stamp: &Self| (stamp.published_ms, stamp.origin, stamp.epoch);
        rank(self) > rank(other)
    }
}
