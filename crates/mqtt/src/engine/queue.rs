//! The messages that wait for one client.

use std::collections::VecDeque;
use std::sync::Arc;

use mqtt_proto::QoS;

use super::checkpoints::Slot;
use super::context::JobId;
use crate::message::{Message, Position};

/// Maximum bytes in one queue. A burst of 30,000 small messages fits.
pub(super) const QUEUE_MAX: usize = 16 << 20;

/// Bytes in a queue above which its publishers may have to wait, and below which they continue.
const HIGH_WATERMARK: usize = 2 << 20;
const LOW_WATERMARK: usize = 1 << 20;

/// Publishers wait only for a client that takes [`PROGRESS_BYTES`] in each [`PROGRESS_INTERVAL_MS`].
const PROGRESS_BYTES: usize = 512 << 10;
const PROGRESS_INTERVAL_MS: u64 = 500;

/// Memory of an [`Entry`] in bytes.
pub(super) const ENTRY_BYTES: usize = size_of::<Entry>();

/// Why a client gets a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// It matched a subscription, after the checkpoint in this slot was taken.
    Routed(Slot),
    /// It matched a further subscription. No replay makes up for such a copy.
    Duplicate,
    /// It is retained, and the client has just subscribed.
    Retained,
    /// It is a job of a shared subscription.
    Job(JobId),
}

/// One message for one client.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) message: Arc<Message>,
    pub(super) source: Source,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    pub(super) subscription_ids: Box<[u32]>,
    /// This entry's share of the message's memory, which it has in common with other queues.
    pub(super) cost: u32,
}

impl Entry {
    /// Returns the message's id and slot, if a persistent session must get it even after a restart.
    pub(super) fn tracking(&self) -> Option<(Position, Slot)> {
        match self.source {
            Source::Routed(slot) if self.qos > QoS::Level0 => Some((self.message.id?, slot)),
            _ => None,
        }
    }

    fn size(&self) -> usize {
        // A retained message is in memory anyway.
        ENTRY_BYTES + if self.source == Source::Retained { 0 } else { self.message.size() }
    }
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    entries: VecDeque<Entry>,
    bytes: usize,
    cost: usize,
    /// Bytes taken since `progress_ms`.
    taken: usize,
    progress_ms: u64,
}

impl Queue {
    /// Returns whether an entry fits below `limit`. One that is alone always does.
    pub(super) fn has_room(&self, entry: &Entry, limit: usize) -> bool {
        self.entries.is_empty() || self.bytes + entry.size() <= limit
    }

    pub(super) fn push(&mut self, entry: Entry, now_ms: u64) {
        if self.bytes < LOW_WATERMARK {
            (self.taken, self.progress_ms) = (0, now_ms);
        }
        self.bytes += entry.size();
        self.cost += ENTRY_BYTES + entry.cost as usize;
        self.entries.push_back(entry);
    }

    pub(super) fn front(&self) -> Option<&Entry> {
        self.entries.front()
    }

    pub(super) fn pop(&mut self, now_ms: u64) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.bytes -= entry.size();
        self.cost -= ENTRY_BYTES + entry.cost as usize;
        self.taken += entry.size();
        if self.taken >= PROGRESS_BYTES {
            (self.taken, self.progress_ms) = (0, now_ms);
        }
        Some(entry)
    }

    /// Removes and returns the entries that `is_removed` selects.
    pub(super) fn remove(&mut self, is_removed: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        let (mut removed, old) = (Vec::new(), std::mem::take(self));
        for entry in old.entries {
            if is_removed(&entry) { removed.push(entry) } else { self.push(entry, old.progress_ms) }
        }
        removed
    }

    /// Frees the memory that a burst has left.
    pub(super) fn shrink(&mut self) {
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to_fit();
        }
    }

    /// Returns whether publishers should begin to wait for this queue.
    pub(super) const fn is_congested(&self, now_ms: u64) -> bool {
        self.bytes > HIGH_WATERMARK && self.is_draining(now_ms)
    }

    /// Returns whether publishers that wait should go on waiting.
    pub(super) const fn is_draining(&self, now_ms: u64) -> bool {
        self.bytes > LOW_WATERMARK && now_ms < self.progress_ms + PROGRESS_INTERVAL_MS
    }

    /// Returns whether a replay may add messages.
    pub(super) const fn is_short(&self) -> bool {
        self.bytes < HIGH_WATERMARK
    }

    pub(super) fn oldest_slot(&self) -> Option<Slot> {
        self.entries.iter().find_map(Entry::tracking).map(|(_, slot)| slot)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) const fn cost(&self) -> usize {
        self.cost
    }
}
