//! The limits of a `mosquitto.conf` on what one session queues while its client is absent.
//!
//! As in Mosquitto, the oldest messages are kept. A session that was read from a record has no queue until its client
//! returns, so the limits also apply to the replayed messages that were published during the absence.

use std::collections::BTreeMap;

use super::queue::{Entry, Queue};
use crate::limits::QueueLimits;
use crate::message::{Message, Position};

/// Maximum number of streams whose dropped messages are remembered. A session's record has no more marks.
const DROPPED_STREAMS_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct QueueQuota {
    limits: QueueLimits,
    /// The number of messages that were queued for the last absence, and the bytes of their payloads.
    messages: usize,
    bytes: usize,
    /// The wall time at which the client has left, or 0 if that is unknown.
    left_ms: u64,
    /// The wall time at which the client has returned, or `None` while it is absent.
    returned_ms: Option<u64>,
    /// The last dropped message of each stream, until the session's position may pass it.
    dropped: BTreeMap<u64, u64>,
}

impl QueueQuota {
    pub(super) const fn on_connected(&mut self, limits: QueueLimits, left_ms: u64, wall_ms: u64) {
        self.limits = limits;
        self.left_ms = left_ms;
        self.returned_ms = Some(wall_ms);
    }

    pub(super) fn on_disconnected(&mut self, queue: &Queue) {
        self.returned_ms = None;
        self.messages = queue.len();
        self.bytes = queue.iter().map(|entry| entry.message.payload.len()).sum();
    }

    /// Returns whether an entry must be dropped.
    pub(super) fn excludes(&self, entry: &Entry) -> bool {
        self.is_used_up() && self.applies_to(&entry.message)
    }

    pub(super) fn is_used_up(&self) -> bool {
        self.limits.messages_max.is_some_and(|max| self.messages >= max)
            || self.limits.bytes_max.is_some_and(|max| self.bytes >= max)
    }

    fn applies_to(&self, message: &Message) -> bool {
        let Some(returned_ms) = self.returned_ms else { return true };
        message.replayed.is_some_and(|it| (self.left_ms..returned_ms).contains(&it.published_ms))
    }

    pub(super) fn note_queued(&mut self, entry: &Entry) {
        if self.applies_to(&entry.message) {
            self.messages += 1;
            self.bytes += entry.message.payload.len();
        }
    }

    pub(super) fn note_dropped(&mut self, entry: &Entry) {
        let Some((id, _)) = entry.tracking() else { return };
        // A stream that is left out can only have its dropped messages replayed.
        if self.dropped.len() < DROPPED_STREAMS_MAX || self.dropped.contains_key(&id.series) {
            self.dropped.insert(id.series, id.number);
        }
    }

    pub(super) const fn keeps_qos0(&self) -> bool {
        self.limits.keeps_qos0
    }

    pub(super) fn has_dropped(&self) -> bool {
        !self.dropped.is_empty()
    }

    pub(super) fn take_dropped(&mut self) -> impl Iterator<Item = Position> + use<> {
        std::mem::take(&mut self.dropped).into_iter().map(|(series, number)| Position { series, number })
    }
}
