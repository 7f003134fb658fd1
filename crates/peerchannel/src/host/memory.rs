//! The streams and batches that the core holds in memory. As a [`Log`], they can be replayed like an archive.

use std::sync::Arc;

use peerchannel_catchup::Cut;
use peerchannel_mesh::{Retention, Verdict};
use peerchannel_store::{Head, Log, Page, StoreError, ValueKey};
use peerchannel_wire::{
    Batch, Channels, Listed, LoggedBatch, Predecessor, PublisherRecord, ReplayEnd, ReplayQuery, Sequence,
    StreamId, StreamRange,
};

use super::Host;
use super::members::record_of;
use super::shared::SharedCore;
use super::trust::Trustworthiness;
use crate::dispatch::Inlet;
use crate::platform::wall_ms;

/// Maximum number of entries to read each time the core's lock is taken. Reading them takes well under a
/// millisecond (a guess).
const PAGE_ENTRIES: usize = 256;

/// Size in bytes at which one read of latest values from the core's memory ends its page. The message store
/// uses the same limit.
const PAGE_BYTES: usize = 512 << 10;

/// A view of the core's retention and of the batches that the outbox offers to archives.
pub(crate) struct Memory<'a> {
    core: Arc<SharedCore>,
    host: &'a Host,
}

impl<'a> Memory<'a> {
    pub(super) const fn new(core: Arc<SharedCore>, host: &'a Host) -> Self {
        Self { core, host }
    }

    /// Returns the core's position in each stream of `channels`.
    pub(crate) fn positions(&self, channels: &Channels) -> Cut {
        self.core.with(|core, _| core.positions(channels).map(|at| (at.stream, at.contiguous)).collect())
    }

    /// See [`Node::is_refused_by_all`](peerchannel_mesh::Node::is_refused_by_all).
    pub(crate) fn is_refused_by_all(&self, size: usize) -> bool {
        self.core.with(|core, _| core.is_refused_by_all(size))
    }

    /// Ends the history of a subscription at the core's positions, and returns those. With `since_ms`, the core
    /// first asks its neighbors for the streams from that time on.
    pub(crate) fn cut(&self, inlet: &Inlet, since_ms: Option<u64>) -> Cut {
        self.core.with(|core, now| {
            if let Some(since_ms) = since_ms {
                core.want_since(now, inlet.channels().clone(), since_ms);
            }
            let cut = self.host.info().readable_positions(core, inlet.channels()).collect();
            // Under the core's lock, so that the core cannot advance first.
            inlet.end_history_at(&cut);
            cut
        })
    }

    /// Returns the last message of a stream that the core considers older than this node's join.
    pub(crate) fn last_before_join(&self, stream: &StreamId) -> Sequence {
        self.core.with(|core, _| core.last_before_join(stream))
    }

    /// Returns whether a propagation filter applies to a stream.
    pub(crate) fn is_filtered(&self, stream: &StreamId) -> bool {
        self.core.with(|core, _| core.is_filtered(stream))
    }

    /// Returns the filter's verdict for each message of a replayed batch, or `None` if all pass.
    pub(crate) fn verdicts(
        &self,
        logged: &LoggedBatch,
        trust: Option<Trustworthiness>,
    ) -> Option<Vec<Verdict>> {
        self.core.with(|core, _| match trust {
            Some(Trustworthiness::Admitted | Trustworthiness::Expelled) => {
                core.judge_stored(&logged.stream, &logged.batch)
            }
            Some(Trustworthiness::Untrusted) | None => core.judge_replayed(&logged.stream, &logged.batch),
        })
    }

    /// Retains a verified batch, so that this node can serve it too.
    pub(crate) fn retain(&self, logged: &LoggedBatch) {
        self.core.with(|core, _| core.retain(logged));
    }

    /// Retains a verified batch from before this node's join, and offers it to members that return from an absence.
    pub(crate) fn restore(&self, logged: &LoggedBatch, publisher: Option<&PublisherRecord>) {
        self.core.with(|core, now| core.restore(now, logged, publisher.map(|it| &it.record)));
    }

    /// Returns the messages of another member's listing that live delivery will not bring, and that would stay in
    /// retention.
    pub(crate) fn lacking_history(&self, offered: &Listed) -> Vec<StreamRange> {
        let stream = &offered.stream;
        self.core.with(|core, _| {
            if !core.retention().has_room_for(stream.origin) {
                return Vec::new();
            }
            let end = core.history_end(stream).unwrap_or_else(|| offered.end());
            let lacking = offered.held.without(&core.retention().stream(stream).held);
            let range = |(first, last): (_, Sequence)| StreamRange::new(stream.clone(), first, last.min(end));
            lacking.ranges().filter_map(range).collect()
        })
    }

    pub(crate) fn evicted_ms(&self, channels: &Channels) -> Option<u64> {
        self.core.with(|core, _| core.retention().evicted_ms(channels))
    }

    /// Retains the values in a verified batch.
    pub(crate) fn retain_values(&self, logged: &LoggedBatch) {
        self.core.with(|core, _| core.retain_values(logged));
    }

    /// Records the timestamp of a value that may not be retained, so that this node's later writes supersede it.
    pub(crate) fn note_value_date(&self, (channel, key): &ValueKey, published_ms: u64) {
        self.core.with(|core, _| core.note_value_date(channel, key, published_ms));
    }

    /// Makes a batch from the outbox available for archives to fetch, together with its publisher's member
    /// record.
    pub(crate) fn offer(&self, logged: &LoggedBatch, publisher: Option<PublisherRecord>) {
        self.core.with_offers(|core, offers| {
            core.retain(logged);
            offers.add(logged);
            let origin = logged.stream.origin;
            // This node's current record also covers its earlier epochs.
            if core.own_record().is_none_or(|own| own.facts().node != origin) {
                offers.set_record(origin, publisher);
            }
        });
    }

    pub(crate) fn withdraw_offer(&self, range: &StreamRange) {
        self.core.with_offers(|_, offers| offers.withdraw(range));
    }

    pub(crate) fn contains(&self, stream: &StreamId, sequence: Sequence) -> bool {
        self.next_batch(stream, sequence).is_some_and(|batch| batch.first() <= sequence)
    }

    /// Returns the batch that contains `sequence`, or else the next batch of the stream. Searches both the
    /// core's retention and the batches that the outbox offers to archives.
    fn next_batch(&self, stream: &StreamId, sequence: Sequence) -> Option<Arc<Batch>> {
        self.core.with_offers(|core, offers| {
            let batches =
                [core.retention().at_or_after(stream, sequence), offers.at_or_after(stream, sequence)];
            batches.into_iter().flatten().min_by_key(|batch| batch.first()).cloned()
        })
    }

    /// Returns the record of a publisher that the member table has forgotten. Only meshes with certificates keep those.
    fn former(&self, stream: &StreamId) -> Option<PublisherRecord> {
        self.host.trust().former_records().get(stream.origin)
    }

    fn read<T>(&self, read: impl FnOnce(Retention<'_>) -> T) -> Result<T, StoreError> {
        Ok(self.core.with(|core, _| read(core.retention())))
    }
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
        self.streams_since(query, after, 0)
    }

    fn streams_since(
        &self,
        query: &ReplayQuery,
        after: Option<&StreamId>,
        since_ms: u64,
    ) -> Result<Page<Listed, StreamId>, StoreError> {
        let mut items: Vec<Listed> = self.read(|retention| {
            retention.streams_since(&query.channels, after, since_ms).take(PAGE_ENTRIES).collect()
        })?;
        let next = items.get(PAGE_ENTRIES - 1).map(|listed| listed.stream.clone());
        self.core.with_offers(|core, offers| {
            let is_evicted =
                |stream: &&StreamId| core.retention().at_or_after(stream, Sequence::ZERO).is_none();
            if next.is_none() {
                items.extend(offers.streams().filter(is_evicted).cloned().map(Listed::new));
            }
            for listed in &mut items {
                offers.extend(listed);
            }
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

    fn predecessor(&self, stream: &StreamId) -> Result<Option<Predecessor>, StoreError> {
        self.read(|retention| retention.predecessor(stream))
    }

    fn lag_ms(&self, stream: &StreamId) -> Result<u64, StoreError> {
        self.read(|retention| retention.lag_ms(stream))
    }

    fn publisher(&self, stream: &StreamId) -> Result<Option<PublisherRecord>, StoreError> {
        // Writers of values compare `seen_ms` with storage times, which use the mesh's clock. With
        // certificates it must be the system clock, against which they are checked.
        let seen_ms = if self.host.trust().requires_certificates() { wall_ms() } else { self.host.now_ms() };
        let publisher = self.core.with(|core, _| record_of(core, stream.origin));
        let dated = publisher
            .map(|publisher| PublisherRecord { seen_ms, ..publisher })
            .or_else(|| self.former(stream));
        Ok(self.core.with_offers(|_, offers| offers.record(stream.origin).cloned()).or(dated))
    }

    fn values(
        &self,
        query: &ReplayQuery,
        after: Option<&ValueKey>,
    ) -> Result<Page<(LoggedBatch, Option<PublisherRecord>), ValueKey>, StoreError> {
        Ok(self.core.with(|core, _| {
            let mut items = Vec::new();
            let mut bytes = 0;
            let values = core.retention().values(&query.channels, after);
            for (stream, batch) in values.filter(|(stream, _)| query.contains(stream)) {
                let value = LoggedBatch { stream: stream.clone(), batch: batch.clone(), stored_ms: 0 };
                bytes += batch.encoded().len();
                let is_full = bytes >= PAGE_BYTES || items.len() + 1 == PAGE_ENTRIES;
                let next = if is_full { value.value_key().map(|(key, _)| key) } else { None };
                items.push((value, record_of(core, stream.origin).or_else(|| self.former(stream))));
                if next.is_some() {
                    return Page { items, next };
                }
            }
            Page { items, next: None }
        }))
    }

    fn value(
        &self,
        (channel, key): &ValueKey,
        since_ms: u64,
    ) -> Result<Option<(LoggedBatch, Option<PublisherRecord>)>, StoreError> {
        Ok(self.core.with(|core, _| {
            let (stream, batch) = core.retention().value(channel, key)?;
            if batch.published_ms() < since_ms {
                return None;
            }
            let value = LoggedBatch { stream: stream.clone(), batch: batch.clone(), stored_ms: 0 };
            Some((value, record_of(core, stream.origin).or_else(|| self.former(stream))))
        }))
    }
}
