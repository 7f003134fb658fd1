//! Reasons why a subscription may have missed messages without a gap report.

use std::fmt;

/// The reason why a subscription may have missed messages without receiving a gap report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum IncompleteReason {
    /// This node refused to track a new stream, because it had reached the limit `streams_max` or
    /// `channels_per_origin_max`.
    StreamLimit,
    /// A neighbor announced messages and then disappeared, and no other neighbor has offered them.
    SourceLost,
    /// This node was unreachable for so long that other nodes have since expired messages that it missed.
    LongAbsence,
    /// A history request was not answered.
    HistoryUnanswered,
    /// The history is truncated, for one of two reasons. Either the channel has more streams or keys than a
    /// member can retain or list, or an archive has lost records to corruption.
    HistoryTruncated,
    /// The channel name is invalid, so nothing can be received.
    InvalidChannel,
    /// The subscription ended before all of its history was replayed. Its cursor is still correct.
    HistoryInterrupted,
    /// The archives that the subscription's cursor refers to were replaced or restored from a backup.
    /// Messages older than the cursor are treated as already read.
    ArchiveReplaced,
    /// This member may not read any of the subscribed channels. The subscription ends.
    Forbidden,
    /// The subscription waits for the key of a sealed message, and yields nothing else until it has that.
    KeyMissing,
    /// The cursor has passed messages that this member had no right to read, and its rights have changed since.
    RightsChanged,
}

impl IncompleteReason {
    /// Returns a stable identifier for logs and JSON, such as `stream_limit`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::StreamLimit => "stream_limit",
            Self::SourceLost => "source_lost",
            Self::LongAbsence => "long_absence",
            Self::HistoryUnanswered => "history_unanswered",
            Self::HistoryTruncated => "history_truncated",
            Self::InvalidChannel => "invalid_channel",
            Self::HistoryInterrupted => "history_interrupted",
            Self::ArchiveReplaced => "archive_replaced",
            Self::Forbidden => "forbidden",
            Self::KeyMissing => "key_missing",
            Self::RightsChanged => "rights_changed",
        }
    }
}

impl fmt::Display for IncompleteReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::StreamLimit => "a stream exceeds streams_max or channels_per_origin_max",
            Self::SourceLost => "the neighbor that announced them disappeared before sending them",
            Self::LongAbsence => "this node was disconnected for longer than its neighbors remember",
            Self::HistoryUnanswered => "the history request was not answered",
            Self::HistoryTruncated => {
                "the history has more publishers or keys than members keep, or an archive is damaged"
            }
            Self::InvalidChannel => "the channel name is invalid",
            Self::HistoryInterrupted => "the subscription ended before all history was read",
            Self::ArchiveReplaced => "the archive that this reader last used was replaced or restored",
            Self::Forbidden => "this member lacks the right to read the channel",
            Self::KeyMissing => "this member has yet to get the key of a sealed message",
            Self::RightsChanged => "this reader has skipped channels that its earlier rights did not allow",
        })
    }
}
