//! What an outbox offers to archives beside retention, which may be too full to take it. No I/O.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use peerchannel_wire::{
    Batch, Listed, LoggedBatch, NodeId, PublisherRecord, Sequence, StreamId, StreamRange,
};

/// Most publishers of offered batches whose records are kept.
const RECORDS_MAX: usize = 4096;

/// The outbox bounds the batches: it offers a quarter of retention, and withdraws what an archive has.
#[derive(Debug, Default)]
pub(super) struct Offers {
    /// By their last message.
    batches: BTreeMap<StreamId, BTreeMap<Sequence, Arc<Batch>>>,
    /// The latest last.
    records: VecDeque<PublisherRecord>,
}

impl Offers {
    pub(super) fn add(&mut self, LoggedBatch { stream, batch, .. }: &LoggedBatch) {
        self.batches.entry(stream.clone()).or_default().insert(batch.last(), batch.clone());
    }

    pub(super) fn withdraw(&mut self, range: &StreamRange) {
        if let Some(batches) = self.batches.get_mut(range.stream()) {
            batches.remove(&range.last());
            if batches.is_empty() {
                self.batches.remove(range.stream());
            }
        }
    }

    pub(super) fn set_record(&mut self, origin: NodeId, record: Option<PublisherRecord>) {
        self.records.retain(|known| known.record.facts().node != origin);
        self.records.extend(record);
        if self.records.len() > RECORDS_MAX {
            self.records.pop_front();
        }
    }

    pub(super) fn record(&self, origin: NodeId) -> Option<&PublisherRecord> {
        self.records.iter().rfind(|known| known.record.facts().node == origin)
    }

    pub(super) fn streams(&self) -> impl Iterator<Item = &StreamId> {
        self.batches.keys()
    }

    /// Adds the offered batches of its stream to a listing.
    pub(super) fn extend(&self, listed: &mut Listed) {
        self.batches
            .get(&listed.stream)
            .into_iter()
            .flat_map(BTreeMap::values)
            .for_each(|batch| listed.add(batch));
    }

    /// The batch that holds a message, or else the next one.
    pub(super) fn at_or_after(&self, stream: &StreamId, sequence: Sequence) -> Option<&Arc<Batch>> {
        self.batches.get(stream)?.range(sequence..).next().map(|(_, batch)| batch)
    }
}
