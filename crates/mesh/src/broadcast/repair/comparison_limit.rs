//! A limit on comparisons of all streams, for a node that pulls swarmed pieces.
//!
//! Such a node differs from its neighbors in most streams. Their lists have priority over the messages that it lacks,
//! and could take its whole line (docs/protocol.md section 4.5).

use super::RecoveryParts;
use super::digest::{DIGEST_INTERVAL_MAX, LISTED_MAX};
use crate::broadcast::env::Env;
use crate::time::Time;

/// Bytes of messages per stream that must arrive between two comparisons. Listing a stream takes about 64 bytes, so
/// they get a sixteenth of the line.
const BYTES_PER_STREAM: u64 = 1024;

/// The last comparison of all streams.
#[derive(Debug, Default)]
pub(super) struct ComparisonLimit {
    at: Time,
    /// The bytes that had ever been stored by then.
    kept: u64,
}

impl ComparisonLimit {
    /// Returns whether a comparison may begin, and records it if so.
    pub(super) fn admit(&mut self, env: &Env<'_>, parts: &RecoveryParts<'_>, now: Time) -> bool {
        let streams = parts.streams.len();
        let is_limited = streams > LISTED_MAX && parts.downloads.is_pulling();
        let received = env.store.kept().saturating_sub(self.kept);
        let is_due =
            received >= streams as u64 * BYTES_PER_STREAM || now.since(self.at) >= DIGEST_INTERVAL_MAX;
        if is_limited && !is_due {
            return false;
        }
        *self = Self { at: now, kept: env.store.kept() };
        true
    }
}
