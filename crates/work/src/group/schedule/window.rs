//! The unfinished messages that a group holds in memory, and the limits on them.

use std::collections::BTreeMap;

use super::entry::Loaded;
use crate::ledger::BYTES_MAX;

/// Maximum number and bytes of the unfinished messages, most of which then wait for a time or behind their key.
/// Each takes about 1 kB besides its bytes.
pub(in crate::group) const HELD_MAX: usize = 1 << 17;
pub(in crate::group) const HELD_BYTES_MAX: usize = 256 << 20;

/// Number of ready messages that the group reads ahead of its workers (a guess).
const READ_AHEAD: usize = 512;

#[derive(Debug, Default)]
pub(super) struct Window {
    /// The publish time of each message in ms since 1970, by its read index.
    messages: BTreeMap<u64, u64>,
    bytes: usize,
}

impl Window {
    pub(super) fn insert(&mut self, message: &Loaded) {
        self.messages.insert(message.index, message.job.published_ms);
        self.bytes += message.job.size();
    }

    pub(super) fn remove(&mut self, message: &Loaded) {
        self.messages.remove(&message.index);
        self.bytes -= message.job.size();
    }

    /// Returns whether to read another message, while `ready` of them wait only for a worker.
    pub(super) fn has_room(&self, ready: usize) -> bool {
        let bytes_max = if ready == 0 { HELD_BYTES_MAX } else { BYTES_MAX };
        ready < READ_AHEAD && self.messages.len() < HELD_MAX && self.bytes < bytes_max
    }

    /// Returns the read index and the publish time of the message that was read first.
    pub(super) fn oldest(&self) -> Option<(u64, u64)> {
        self.messages.first_key_value().map(|(index, published_ms)| (*index, *published_ms))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }
}
