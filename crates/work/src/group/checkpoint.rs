//! The stored progress of a consumer group (docs/protocol.md section 10.3).

use std::cmp::Reverse;

use bytes::Bytes;
use peerchannel::{Cursor, NodeId};
use prost::Message;

use super::position::WirePosition;

/// The format version that this release writes, and the highest that it reads.
const VERSION: u32 = 1;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Checkpoint {
    #[prost(uint32, tag = "1")]
    pub(super) version: u32,
    #[prost(string, tag = "2")]
    pub(super) group: String,
    /// The channel's name or the pattern's text.
    #[prost(string, tag = "3")]
    pub(super) selection: String,
    #[prost(bool, tag = "4")]
    pub(super) is_pattern: bool,
    #[prost(string, tag = "5")]
    pub(super) dead_letter_channel: String,
    #[prost(message, required, tag = "6")]
    pub(super) place: Place,
    #[prost(message, required, tag = "7")]
    pub(super) jobs: Jobs,
    /// The workers, including the dispatcher.
    #[prost(message, repeated, tag = "8")]
    pub(super) workers: Vec<Worker>,
    /// Whether the dispatcher stopped in order, so that it assigned no job after this checkpoint.
    #[prost(bool, tag = "9")]
    pub(super) is_final: bool,
    /// The time of the last reset or deletion that this progress follows, in ms since 1970, or zero.
    #[prost(uint64, tag = "10")]
    pub(super) reset_ms: u64,
    /// The id that this checkpoint's [changes](super::journal::Change) refer to.
    #[prost(fixed64, tag = "11")]
    pub(super) journal: u64,
}

/// Maximum number of records of each kind in one part of a handover. Such a part takes under 3 MiB.
const HANDOVER_RECORDS_MAX: usize = 16_384;

/// The read position before the oldest unfinished message.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Place {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) cursor: Bytes,
    /// The number of messages that the group had read at the cursor.
    #[prost(uint64, tag = "2")]
    pub(super) index: u64,
    /// The time from which the group consumes, in ms since 1970. Zero if it began with the oldest message.
    #[prost(uint64, tag = "3")]
    pub(super) start_ms: u64,
}

/// The state of the messages after the cursor, and the group's counters.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Jobs {
    #[prost(message, repeated, tag = "1")]
    pub(super) finished: Vec<FinishedRange>,
    #[prost(message, repeated, tag = "2")]
    pub(super) attempts: Vec<AttemptsRecord>,
    /// The ids of the most recently finished messages.
    #[prost(message, repeated, tag = "3")]
    pub(super) ids: Vec<FinishedId>,
    #[prost(message, required, tag = "4")]
    pub(super) totals: Totals,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct FinishedRange {
    #[prost(message, required, tag = "1")]
    pub(super) first: WirePosition,
    #[prost(uint64, tag = "2")]
    pub(super) last: u64,
    /// The read index of the last message, if the range lies before the cursor.
    #[prost(uint64, optional, tag = "3")]
    pub(super) passed_at: Option<u64>,
}

/// The attempts at an unfinished message.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct AttemptsRecord {
    #[prost(message, required, tag = "1")]
    pub(super) position: WirePosition,
    /// The number of attempts started.
    #[prost(uint32, tag = "2")]
    pub(super) count: u32,
    /// Whether the last attempt has no result, and is lost if it gets none. One that runs alone fails instead.
    #[prost(bool, tag = "3")]
    pub(super) is_open: bool,
    /// The number of earlier attempts that were lost.
    #[prost(uint32, tag = "4")]
    pub(super) lost: u32,
    /// Of those, the number since the handler last failed.
    #[prost(uint32, tag = "5")]
    pub(super) lost_in_a_row: u32,
    /// Whether the handler wants no retry.
    #[prost(bool, tag = "6")]
    pub(super) is_rejected: bool,
    /// When the next attempt is due, in ms since 1970.
    #[prost(uint64, tag = "7")]
    pub(super) due_ms: u64,
    /// The time that was left until then. It limits the wait of a dispatcher whose clock is behind.
    #[prost(uint64, tag = "8")]
    pub(super) delay_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(super) struct FinishedId {
    // First, so that ids sort by age.
    #[prost(uint64, tag = "2")]
    pub(super) published_ms: u64,
    #[prost(fixed64, tag = "1")]
    pub(super) hash: u64,
}

/// Counters over the whole life of a group.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Totals {
    #[prost(uint64, tag = "1")]
    pub(super) acknowledged: u64,
    #[prost(uint64, tag = "2")]
    pub(super) retries: u64,
    #[prost(uint64, tag = "3")]
    pub(super) dead_letters: u64,
    /// Messages that were reported as gaps.
    #[prost(uint64, tag = "4")]
    pub(super) lost: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Worker {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) node: Bytes,
    #[prost(uint32, tag = "2")]
    pub(super) slots: u32,
    #[prost(uint32, tag = "3")]
    pub(super) running: u32,
}

impl Checkpoint {
    /// Returns an empty checkpoint in the current format.
    pub(super) fn empty() -> Self {
        Self { version: VERSION, ..Self::default() }
    }

    /// Drops the cursor's message ids if the checkpoint would otherwise exceed `bytes`.
    pub(super) fn within(mut self, bytes: usize) -> Self {
        if self.encoded_len() > bytes
            && let Some(mut cursor) = self.place.parse_cursor()
        {
            cursor.take_message_ids();
            self.place.cursor = cursor.to_bytes().into();
        }
        self
    }

    /// Encodes the checkpoint as several that each fit into a frame, and that merge into this one.
    pub(super) fn into_handover(mut self) -> Vec<Bytes> {
        let mut finished = std::mem::take(&mut self.jobs.finished).into_iter();
        let mut attempts = std::mem::take(&mut self.jobs.attempts).into_iter();
        let mut parts = Vec::new();
        while parts.is_empty() || finished.len() + attempts.len() > 0 {
            self.jobs.finished = finished.by_ref().take(HANDOVER_RECORDS_MAX).collect();
            self.jobs.attempts = attempts.by_ref().take(HANDOVER_RECORDS_MAX).collect();
            parts.push(self.encode_to_vec().into());
        }
        parts
    }

    /// Decodes a checkpoint. The error describes the problem to the user.
    pub(super) fn parse(bytes: Bytes) -> Result<Self, String> {
        let checkpoint = Self::decode(bytes).map_err(|error| format!("it is damaged: {error}"))?;
        if checkpoint.version != VERSION {
            return Err(format!("it has version {}, so it needs a later release", checkpoint.version));
        }
        Cursor::from_bytes(&checkpoint.place.cursor).map_err(|error| error.to_string())?;
        Ok(checkpoint)
    }
}

impl Place {
    pub(super) fn parse_cursor(&self) -> Option<Cursor> {
        Cursor::from_bytes(&self.cursor).ok()
    }

    /// Returns a key that orders two places by preference. The one with the earlier start wins, since the
    /// other has skipped messages. With equal starts, the one that has read further wins.
    pub(super) const fn preference(&self) -> (Reverse<u64>, u64) {
        (Reverse(self.start_ms), self.index)
    }
}

impl Totals {
    /// Combines two copies of the counters. Work that two sides of a partition did separately is undercounted.
    pub(super) fn merge(&mut self, other: &Self) {
        self.acknowledged = self.acknowledged.max(other.acknowledged);
        self.retries = self.retries.max(other.retries);
        self.dead_letters = self.dead_letters.max(other.dead_letters);
        self.lost = self.lost.max(other.lost);
    }
}

impl Worker {
    pub(super) fn node_id(&self) -> Option<NodeId> {
        self.node[..].try_into().ok().map(NodeId::from_bytes)
    }
}
