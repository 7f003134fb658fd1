//! History frames, by which a late joiner fetches the messages that a neighbor retains.
//!
//! They belong to [`Features::HISTORY`](crate::Features::HISTORY). The messages themselves are sent as floods
//! with [`Route::History`](crate::Route::History) (docs/protocol.md section 4.11).

use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::limits::POSITIONS_MAX;
use crate::name::ChannelName;
use crate::stream::{
    Position, StreamRange, channel, positions_from_proto, positions_to_proto, ranges_from_proto,
    ranges_to_proto,
};

/// The messages of a channel that a history request selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryPart {
    /// The given number of most recent messages, by (publish time, origin, sequence). Invariant: not 0.
    Last(u32),
    /// The messages published since a given time.
    Since {
        /// The time in ms since 1970, by the origins' clocks.
        ms: u64,
        /// Whether the reply should also list the retained streams that have no message since the time `ms`.
        /// Each such stream is listed with its last sequence.
        ends: bool,
    },
    /// The latest value of each key. Only on links with
    /// [`Features::INTEREST`](crate::Features::INTEREST).
    Latest,
}

/// A request for the list of a channel's messages that the receiver retains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryAsk {
    /// A number that identifies the request. Each `HistoryList` in reply echoes it.
    pub nonce: u64,
    /// The channel.
    pub channel: ChannelName,
    /// The requested messages.
    pub part: HistoryPart,
}

/// The answer to a [`HistoryAsk`], which lists the retained messages. A long answer is split over several of
/// these frames.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryList {
    /// The nonce of the request.
    pub nonce: u64,
    /// The ranges that match the request. The sender may lack some messages within them.
    pub ranges: Vec<StreamRange>,
    /// The last retained message of each stream that is not in `ranges`. Both lists together have at most 256
    /// entries.
    pub ends: Vec<Position>,
    /// Whether this is the final frame of the answer.
    pub last: bool,
}

/// A request for past messages that a neighbor retains; at most 256 ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryPull {
    /// A number that identifies the pull. The `HistoryAnswer` echoes it.
    pub nonce: u64,
    /// The ranges.
    pub ranges: Vec<StreamRange>,
}

/// The answer to a [`HistoryPull`], which lists the requested ranges that will not be sent. Its three lists
/// together have at most 256 entries.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HistoryAnswer {
    /// The nonce of the pull.
    pub nonce: u64,
    /// Ranges that the requester should pull again later. Either they exceed the size limit of one answer, or
    /// the answering node has not received them yet.
    pub later: Vec<StreamRange>,
    /// Ranges that the sender does not retain.
    pub gone: Vec<StreamRange>,
    /// Ranges that the sender will not serve because of its propagation filter.
    pub barred: Vec<StreamRange>,
}

impl HistoryAsk {
    pub(crate) fn to_proto(&self) -> proto::HistoryAsk {
        let ask = proto::HistoryAsk {
            nonce: self.nonce,
            channel: self.channel.as_str().into(),
            ..proto::HistoryAsk::default()
        };
        match self.part {
            HistoryPart::Last(last) => proto::HistoryAsk { last, ..ask },
            HistoryPart::Since { ms, ends } => proto::HistoryAsk { since_ms: ms, ends, ..ask },
            HistoryPart::Latest => proto::HistoryAsk { latest: true, ..ask },
        }
    }

    pub(crate) fn from_proto(message: &proto::HistoryAsk) -> Result<Self, DecodeError> {
        let part = match message.last {
            _ if message.latest => HistoryPart::Latest,
            0 => HistoryPart::Since { ms: message.since_ms, ends: message.ends },
            last => HistoryPart::Last(last),
        };
        Ok(Self { nonce: message.nonce, channel: channel(&message.channel)?, part })
    }
}

impl HistoryList {
    pub(crate) fn to_proto(&self) -> proto::HistoryList {
        proto::HistoryList {
            nonce: self.nonce,
            ranges: ranges_to_proto(&self.ranges),
            ends: positions_to_proto(&self.ends),
            last: self.last,
        }
    }

    pub(crate) fn from_proto(message: &proto::HistoryList) -> Result<Self, DecodeError> {
        limit("history list", message.ranges.len() + message.ends.len(), POSITIONS_MAX)?;
        Ok(Self {
            nonce: message.nonce,
            ranges: ranges_from_proto(&message.ranges)?,
            ends: positions_from_proto(&message.ends)?,
            last: message.last,
        })
    }
}

impl HistoryPull {
    pub(crate) fn to_proto(&self) -> proto::HistoryPull {
        proto::HistoryPull { nonce: self.nonce, ranges: ranges_to_proto(&self.ranges) }
    }

    pub(crate) fn from_proto(message: &proto::HistoryPull) -> Result<Self, DecodeError> {
        Ok(Self { nonce: message.nonce, ranges: ranges_from_proto(&message.ranges)? })
    }
}

impl HistoryAnswer {
    /// Returns the total number of ranges.
    #[must_use]
    pub fn len(&self) -> usize {
        self.later.len() + self.gone.len() + self.barred.len()
    }

    /// Returns whether no range is listed, which means that all requested messages will be sent.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn to_proto(&self) -> proto::HistoryAnswer {
        proto::HistoryAnswer {
            nonce: self.nonce,
            later: ranges_to_proto(&self.later),
            gone: ranges_to_proto(&self.gone),
            barred: ranges_to_proto(&self.barred),
        }
    }

    pub(crate) fn from_proto(message: &proto::HistoryAnswer) -> Result<Self, DecodeError> {
        let named = message.later.len() + message.gone.len() + message.barred.len();
        limit("history answer", named, POSITIONS_MAX)?;
        Ok(Self {
            nonce: message.nonce,
            later: ranges_from_proto(&message.later)?,
            gone: ranges_from_proto(&message.gone)?,
            barred: ranges_from_proto(&message.barred)?,
        })
    }
}
