//! The order of unfinished messages that share a key.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::group::frames::JobFrame;
use crate::group::position::{Position, hash};

/// Maximum number of series whose start is remembered. A worker reports no more unsaved results than that.
const STARTED_MAX: usize = 65_536;

/// A queue of messages for each key. Only the first of a queue may run. An empty key means no key.
///
/// A *series* is the messages of one key, publisher and channel. Every reader yields them in the same order.
#[derive(Debug, Default)]
pub(super) struct KeyQueues {
    /// Each message with the hash of its series.
    queues: BTreeMap<Bytes, VecDeque<(Position, u64)>>,
    /// The series that had a message started while there were finished messages to read.
    started: BTreeSet<u64>,
}

impl KeyQueues {
    pub(super) fn push(&mut self, job: &JobFrame) {
        if !job.key.is_empty() {
            let queue = self.queues.entry(Bytes::copy_from_slice(&job.key)).or_default();
            queue.push_back((job.position.into(), series_hash(job)));
        }
    }

    pub(super) fn is_first(&self, key: &Bytes, position: Position) -> bool {
        self.queues.get(key).is_none_or(|queue| queue.front().is_some_and(|(first, _)| *first == position))
    }

    /// Returns the first queued message of a job's series, unless that is the job itself.
    pub(super) fn earlier(&self, job: &JobFrame) -> Option<Position> {
        let queue = self.queues.get(&job.key)?;
        let series = series_hash(job);
        let (first, _) = queue.iter().find(|(_, other)| *other == series)?;
        (*first != job.position.into()).then_some(*first)
    }

    /// Removes a message, and returns the one that is now first in its queue.
    pub(super) fn remove(&mut self, key: &Bytes, position: Position) -> Option<Position> {
        let queue = self.queues.get_mut(key)?;
        queue.remove(queue.iter().position(|(queued, _)| *queued == position)?);
        let first = queue.front().map(|(first, _)| *first);
        if first.is_none() {
            self.queues.remove(key);
        }
        first
    }

    pub(super) fn note_started(&mut self, job: &JobFrame) {
        if self.started.len() < STARTED_MAX {
            self.started.insert(series_hash(job));
        }
    }

    /// Returns whether a message of this job's series was [started](Self::note_started).
    pub(super) fn has_started(&self, job: &JobFrame) -> bool {
        !self.started.is_empty() && self.started.contains(&series_hash(job))
    }

    pub(super) fn forget_started(&mut self) {
        self.started.clear();
    }
}

/// Returns a hash of a job's publisher, channel and key. Dead letters that were sent back are a series of their own.
fn series_hash(job: &JobFrame) -> u64 {
    hash(&[&job.from, job.channel.as_bytes(), &[u8::from(job.is_returned)], &job.key].concat()).0
}
