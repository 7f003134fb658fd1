//! The order of unfinished messages that share a key.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::group::position::Position;

/// A queue of messages for each key. Only the first of a queue may run. An empty key means no key.
#[derive(Debug, Default)]
pub(super) struct KeyQueues(BTreeMap<Bytes, VecDeque<Position>>);

impl KeyQueues {
    pub(super) fn push(&mut self, key: &Bytes, position: Position) {
        if !key.is_empty() {
            self.0.entry(Bytes::copy_from_slice(key)).or_default().push_back(position);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_first(&self, key: &Bytes, position: Position) -> bool {
        self.0.get(key).is_none_or(|queue| queue.front() == Some(&position))
    }

    /// Removes a message, and returns the one that is now first in its queue.
    pub(super) fn remove(&mut self, key: &Bytes, position: Position) -> Option<Position> {
        let queue = self.0.get_mut(key)?;
        queue.remove(queue.iter().position(|queued| *queued == position)?);
        let first = queue.front().copied();
        if first.is_none() {
            self.0.remove(key);
        }
        first
    }
}
