//! The records of departed publishers that the member table has forgotten.
//!
//! In a mesh with certificates, a message is accepted only with its publisher's record. A neighbor that returns from an
//! absence pulls these records with the messages that it has missed, and verifies them itself. This node trusts them
//! for nothing.

use std::collections::{BTreeMap, VecDeque};

use peerchannel_wire::{Member, NodeId};

/// Maximum number of records, which take about 1 KiB each.
const RECORDS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct FormerPublishers {
    records: BTreeMap<NodeId, Member>,
    // Invariant: the keys of `records`, oldest first.
    order: VecDeque<NodeId>,
}

impl FormerPublishers {
    /// Keeps a record, and returns the publisher whose record this evicts.
    pub(super) fn insert(&mut self, member: Member) -> Option<NodeId> {
        let node = member.record.facts().node;
        if self.records.insert(node, member).is_none() {
            self.order.push_back(node);
        }
        if self.order.len() <= RECORDS_MAX {
            return None;
        }
        let oldest = self.order.pop_front()?;
        self.records.remove(&oldest);
        Some(oldest)
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        if self.records.remove(&node).is_some() {
            self.order.retain(|other| *other != node);
        }
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Member> {
        self.records.get(&node)
    }
}
