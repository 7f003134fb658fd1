//! Reports of possible loss, for when the node cannot name the messages as a gap does.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use peerchannel_wire::{ChannelName, Extension, StreamId};

use crate::broadcast::DETECTION;
use crate::context::Moment;
use crate::node::Node;
use crate::output::Event;
use crate::time::Time;

/// A lasting cause is reported once per channel in this time.
const REPEAT: Duration = Duration::from_secs(1);

/// Reports per [`REPEAT`] that name a channel. One report for all channels stands for the rest.
const NAMED_MAX: usize = 256;

/// Why a subscription may lack messages that no gap names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum IncompleteReason {
    /// A stream was refused because of `streams_max` or `channels_per_origin_max`.
    StreamLimit,
    /// A neighbor announced messages and disappeared, and no other has offered them.
    SourceLost,
    /// This node was out of reach for longer than its neighbors remember streams.
    LongAbsence,
    /// A history request was not answered.
    HistoryUnanswered,
    /// The history has more streams or keys than a member keeps or lists.
    HistoryTruncated,
    /// The channel name is invalid, so nothing can be received.
    InvalidChannel,
}

impl IncompleteReason {
    /// A stable identifier for logs and JSON, such as `stream_limit`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::StreamLimit => "stream_limit",
            Self::SourceLost => "source_lost",
            Self::LongAbsence => "long_absence",
            Self::HistoryUnanswered => "history_unanswered",
            Self::HistoryTruncated => "history_truncated",
            Self::InvalidChannel => "invalid_channel",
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
            Self::HistoryTruncated => "the history has more publishers or keys than members keep",
            Self::InvalidChannel => "the channel name is invalid",
        })
    }
}

/// The rate limit on reports, which neighbors can cause.
#[derive(Debug, Default)]
pub(crate) struct RecentReports {
    since: Time,
    reported: BTreeSet<(Option<ChannelName>, IncompleteReason)>,
}

impl RecentReports {
    fn admit(&mut self, now: Time, channel: Option<&ChannelName>, reason: IncompleteReason) -> Option<Event> {
        if now.since(self.since) >= REPEAT {
            *self = Self { since: now, reported: BTreeSet::new() };
        }
        let channel = channel.filter(|_| self.reported.len() < NAMED_MAX).cloned();
        self.reported.insert((channel.clone(), reason)).then_some(Event::Incomplete { channel, reason })
    }
}

impl Node {
    pub(crate) fn report_incomplete(
        &mut self,
        now: Time,
        channel: Option<&ChannelName>,
        reason: IncompleteReason,
    ) {
        if let Some(event) = self.reports.admit(now, channel, reason) {
            self.tell(event);
        }
    }

    /// Messages up to this age were published and forgotten while this node could not receive them.
    /// The neighbors that shared its side of a partition missed them too.
    pub(crate) fn report_absence(&mut self, now: Time, age: Duration) {
        if !self.reach.admit_report(now) {
            return;
        }
        if Moment::at(now).minus(age) >= self.reach.joined() {
            self.report_incomplete(now, None, IncompleteReason::LongAbsence);
        }
        // Its own absence explains the loss, and is no concern of the others.
        if self.reach.absent_since(now).is_some_and(|since| since <= Moment::at(now).minus(age)) {
            return;
        }
        let same_side = self.links.flooding().filter(|link| now.since(link.since) >= DETECTION);
        for id in same_side.map(|link| link.id).collect::<Vec<_>>() {
            self.send_extension(id, &Extension::PartitionLoss(age));
        }
    }

    /// Messages of a stream are dropped because the stream table has no room for it.
    pub(crate) fn refuse_stream(&mut self, now: Time, stream: &StreamId) {
        self.overloaded("streams");
        self.report_incomplete(now, Some(&stream.channel), IncompleteReason::StreamLimit);
    }
}
