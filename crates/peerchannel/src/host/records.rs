//! The records of members that the member table may have forgotten, and the rights of their earlier runs.
//!
//! With certificates, a message is worthless without its publisher's record. Retention can outlast the table's memory
//! of a departure, so a replay of retained messages takes the records from here.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::{Mutex, MutexGuard, PoisonError};

use peerchannel_wire::{Epoch, NodeId, PublisherRecord, Rights};

/// Maximum number of records, which take about 1 KiB each. The oldest is evicted, and its messages become a gap.
const RECORDS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct FormerRecords {
    records: Mutex<Recent<NodeId, PublisherRecord>>,
    /// A change of rights begins a new epoch, so all messages of one epoch have the same rights.
    rights: Mutex<Recent<(NodeId, Epoch), Rights>>,
}

impl FormerRecords {
    /// Keeps a verified record.
    pub(crate) fn insert(&self, publisher: PublisherRecord) {
        let facts = publisher.record.facts();
        if self.rights(facts.node, facts.epoch).is_none() {
            self.insert_rights(facts.node, facts.epoch, publisher.record.rights().clone());
        }
        lock(&self.records).insert(facts.node, publisher);
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<PublisherRecord> {
        lock(&self.records).values.get(&node).cloned()
    }

    pub(crate) fn insert_rights(&self, node: NodeId, epoch: Epoch, rights: Rights) {
        lock(&self.rights).insert((node, epoch), rights);
    }

    pub(crate) fn rights(&self, node: NodeId, epoch: Epoch) -> Option<Rights> {
        lock(&self.rights).values.get(&(node, epoch)).cloned()
    }
}

/// A map that keeps the [`RECORDS_MAX`] keys that were added last.
#[derive(Debug)]
struct Recent<K, V> {
    values: HashMap<K, V>,
    order: VecDeque<K>,
}

impl<K, V> Default for Recent<K, V> {
    fn default() -> Self {
        Self { values: HashMap::new(), order: VecDeque::new() }
    }
}

impl<K: Copy + Eq + Hash, V> Recent<K, V> {
    fn insert(&mut self, key: K, value: V) {
        if self.values.insert(key, value).is_none() {
            self.order.push_back(key);
        }
        if self.order.len() > RECORDS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.values.remove(&oldest);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
