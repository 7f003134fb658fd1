//! The running jobs that an earlier reader yielded.
//!
//! The current reader may yield another message with the same key or id first, because only each publisher's
//! own order is fixed. That message must wait until the running job has a result.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::group::checkpoint::FinishedId;
use crate::group::position::Position;

/// Maximum length of a message's key in bytes (docs/protocol.md section 4.13).
const KEY_MAX: usize = 64;

/// The key and the id's hash of each job.
#[derive(Debug, Default)]
pub(super) struct Inherited(BTreeMap<Position, (Bytes, Option<u64>)>);

impl Inherited {
    pub(super) fn insert(&mut self, position: Position, key: &[u8], id: Option<FinishedId>) {
        if !key.is_empty() || id.is_some() {
            // Longer keys are invalid, so cutting one only limits the memory that a peer can claim.
            let key = Bytes::copy_from_slice(&key[..key.len().min(KEY_MAX)]);
            self.0.insert(position, (key, id.map(|id| id.hash)));
        }
    }

    pub(super) fn remove(&mut self, position: Position) {
        self.0.remove(&position);
    }

    /// Returns whether a running job has this key or id.
    pub(super) fn conflicts(&self, key: &Bytes, id: Option<FinishedId>) -> bool {
        let id = id.map(|id| id.hash);
        self.0.values().any(|other| !key.is_empty() && other.0 == key || id.is_some() && other.1 == id)
    }
}
