//! The set of known workers, and their ranking for a task by rendezvous hashing.

use std::collections::BTreeMap;

use peerchannel::{Epoch, NodeId};

use crate::task::TaskId;

/// Maximum number of known workers. Further ones are not ranked.
const WORKERS_MAX: usize = 4096;

#[derive(Debug)]
pub(crate) struct Workers {
    me: NodeId,
    /// The epoch in which each worker was last seen. The value is `None` if the worker is the local node.
    known: BTreeMap<NodeId, Option<Epoch>>,
}

impl Workers {
    pub(crate) const fn new(me: NodeId) -> Self {
        Self { me, known: BTreeMap::new() }
    }

    /// Adds this member as a worker.
    pub(crate) fn add_self(&mut self) {
        self.known.insert(self.me, None);
    }

    /// Records a worker seen in `epoch`, and returns whether the worker or the epoch is new.
    pub(crate) fn add_worker(&mut self, worker: NodeId, epoch: Epoch) -> bool {
        if !self.known.contains_key(&worker) && self.known.len() >= WORKERS_MAX {
            return false;
        }
        self.known.insert(worker, Some(epoch)) != Some(Some(epoch))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = NodeId> {
        self.known.keys().copied()
    }

    /// Returns whether any other member is a worker.
    pub(crate) fn has_others(&self) -> bool {
        self.known.keys().any(|worker| *worker != self.me)
    }

    /// Removes a worker and returns whether it was known. This member is never removed.
    pub(crate) fn remove_worker(&mut self, worker: NodeId) -> bool {
        worker != self.me && self.known.remove(&worker).is_some()
    }

    /// Returns whether `worker` was seen in the epoch `joined` or a later one.
    pub(crate) fn is_known_since(&self, worker: NodeId, joined: Epoch) -> bool {
        self.known.get(&worker).copied().flatten().is_some_and(|known| known >= joined)
    }

    /// Returns the number of workers ranked before this member for a task.
    pub(crate) fn rank(&self, id: TaskId) -> u32 {
        let own = weight(id, self.me);
        let before = self.known.keys().filter(|worker| weight(id, **worker) < own).count();
        u32::try_from(before).unwrap_or(u32::MAX)
    }
}

/// Returns the rendezvous hash of a task and a worker: SplitMix64 over both ids. The lowest weight ranks
/// first.
pub(crate) fn weight(id: TaskId, worker: NodeId) -> u64 {
    id.as_bytes().chunks(8).chain(worker.as_bytes().chunks(8)).fold(0, |state, chunk| {
        let word = chunk.iter().fold(0, |word: u64, byte| word << 8 | u64::from(*byte));
        let mut z = (state ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    })
}
