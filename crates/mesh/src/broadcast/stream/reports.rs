//! Reporting of possible message loss in cases where the lost sequences are unknown, so that no exact gap can
//! be reported.

use std::collections::BTreeSet;
use std::time::Duration;

use peerchannel_wire::{ChannelName, StreamId};

use super::table::StreamTable;
use crate::context::Context;
use crate::incomplete::IncompleteReason;
use crate::output::Event;
use crate::time::Time;

/// Minimum interval between two loss reports with the same cause and channel.
const REPEAT: Duration = Duration::from_secs(1);

/// Maximum number of loss reports per [`REPEAT`] interval that name a specific channel. Further reports are
/// merged into one report for all channels.
const NAMED_MAX: usize = 256;

/// The state of the rate limit on reports of possible message loss. The limit is needed because neighbors can
/// trigger such reports.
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

impl StreamTable {
    pub(crate) fn report_incomplete(
        &mut self,
        cx: &mut Context,
        now: Time,
        channel: Option<&ChannelName>,
        reason: IncompleteReason,
    ) {
        if let Some(event) = self.reports.admit(now, channel, reason) {
            cx.emit(event);
        }
    }

    /// Reports a possible loss to the application, because this node has reached its limit on streams and
    /// must drop the messages of a new stream.
    pub(crate) fn refuse_stream(&mut self, cx: &mut Context, now: Time, stream: &StreamId) {
        cx.overloaded("streams");
        self.report_incomplete(cx, now, Some(&stream.channel), IncompleteReason::StreamLimit);
    }
}
