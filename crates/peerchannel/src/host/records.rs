//! The records of members that the member table may have forgotten.
//!
//! Where rights apply, a message is worthless without its publisher's record. Retention can outlast the table's memory
//! of a departure, so a replay of retained messages takes the records from here.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use peerchannel_wire::{NodeId, PublisherRecord};

/// Maximum number of records, which take about 1 KiB each. The oldest is evicted, and its messages become a gap.
const RECORDS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct FormerRecords(Mutex<(HashMap<NodeId, PublisherRecord>, VecDeque<NodeId>)>);

impl FormerRecords {
    /// Keeps a verified record.
    pub(crate) fn insert(&self, publisher: PublisherRecord) {
        let (records, order) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let node = publisher.record.facts().node;
        if records.insert(node, publisher).is_none() {
            order.push_back(node);
        }
        if order.len() > RECORDS_MAX {
            order.pop_front().map(|oldest| records.remove(&oldest));
        }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<PublisherRecord> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).0.get(&node).cloned()
    }
}
