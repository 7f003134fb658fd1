//! Storage for the batches that this node's outbox offers for archives to fetch. The batches are held
//! separately from retention, because retention may be full. No I/O.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use peerchannel_wire::{
    Batch, Listed, LoggedBatch, NodeId, PublisherRecord, Sequence, StreamId, StreamRange,
};

/// Maximum number of publisher records retained for offered batches.
const RECORDS_MAX: usize = 4096;

/// The batches that the outbox offers to archives, and the member records of their publishers.
///
/// This type has no size limit for batches, because the outbox enforces one. The outbox offers at most a
/// quarter of the retention limit, and withdraws each batch once an archive has stored it.
#[derive(Debug, Default)]
pub(crate) struct Offers {
    /// The batches of each stream, keyed by their last sequence number.
    batches: BTreeMap<StreamId, BTreeMap<Sequence, Arc<Batch>>>,
    /// The publishers' records, oldest first.
    records: VecDeque<PublisherRecord>,
}

impl Offers {
    pub(crate) fn add(&mut self, LoggedBatch { stream, batch, .. }: &LoggedBatch) {
        self.batches.entry(stream.clone()).or_default().insert(batch.last(), batch.clone());
    }

    pub(crate) fn withdraw(&mut self, range: &StreamRange) {
        if let Some(batches) = self.batches.get_mut(range.stream()) {
            batches.remove(&range.last());
            if batches.is_empty() {
                self.batches.remove(range.stream());
            }
        }
    }

    pub(crate) fn set_record(&mut self, origin: NodeId, record: Option<PublisherRecord>) {
        self.records.retain(|known| known.record.facts().node != origin);
        self.records.extend(record);
        if self.records.len() > RECORDS_MAX {
            self.records.pop_front();
        }
    }

    pub(crate) fn record(&self, origin: NodeId) -> Option<&PublisherRecord> {
        self.records.iter().rfind(|known| known.record.facts().node == origin)
    }

    pub(crate) fn streams(&self) -> impl Iterator<Item = &StreamId> {
        self.batches.keys()
    }

    /// Adds the offered batches of `listed.stream` to `listed`.
    pub(crate) fn extend(&self, listed: &mut Listed) {
        if let Some(batches) = self.batches.get(&listed.stream) {
            for batch in batches.values() {
                listed.add(batch);
            }
        }
    }

    /// Returns the offered batch that contains `sequence`, or else the stream's next offered batch.
    pub(crate) fn at_or_after(&self, stream: &StreamId, sequence: Sequence) -> Option<&Arc<Batch>> {
        self.batches.get(stream)?.range(sequence..).next().map(|(_, batch)| batch)
    }
}
