//! The ids of the most recently finished messages.
//!
//! The reader drops duplicates itself, but a later reader may get the two copies of a message in the opposite order.

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel::channel::MESSAGE_ID_WINDOW;

use crate::group::checkpoint::FinishedId;

/// Number of ids that are remembered.
const IDS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct FinishedIds(VecDeque<FinishedId>);

impl FinishedIds {
    pub(super) fn insert(&mut self, id: FinishedId) {
        if !self.contains(id) {
            self.0.push_back(id);
        }
        if self.0.len() > IDS_MAX {
            self.0.pop_front();
        }
    }

    pub(super) fn merge(&mut self, ids: &[FinishedId]) {
        ids.iter().rev().take(IDS_MAX).rev().for_each(|id| self.insert(*id));
    }

    pub(super) fn remove(&mut self, id: FinishedId) {
        self.0.retain(|other| *other != id);
    }

    /// Returns whether a message with this id, published at nearly the same time, is finished.
    pub(super) fn contains(&self, id: FinishedId) -> bool {
        let distance =
            |other: &FinishedId| Duration::from_millis(other.published_ms.abs_diff(id.published_ms));
        self.0.iter().any(|other| other.hash == id.hash && distance(other) <= MESSAGE_ID_WINDOW)
    }

    pub(super) fn to_vec(&self) -> Vec<FinishedId> {
        self.0.iter().copied().collect()
    }
}
