//! A per-link queue that paces the sending of stream timelines (positions and message ages), so that they
//! never overflow the control lane.

use std::collections::BTreeSet;

use peerchannel_wire::StreamId;
use peerchannel_wire::limits::EXTENSION_STREAMS_MAX;

/// The streams whose timelines (positions and message ages) this node has yet to send to one neighbor.
#[derive(Debug, Default)]
pub(crate) struct TimelineQueue {
    streams: BTreeSet<StreamId>,
    ends_baseline: bool,
    congested: bool,
}

impl TimelineQueue {
    /// Queues streams, up to `limit` in all.
    pub(super) fn extend(&mut self, streams: Vec<StreamId>, limit: usize) {
        for stream in streams {
            if self.streams.len() < limit {
                self.streams.insert(stream);
            }
        }
    }

    /// Arranges for the queue's last frame to be flagged as the end of the neighbor's baseline.
    pub(super) const fn end_with_baseline(&mut self) {
        self.ends_baseline = true;
    }

    pub(super) const fn set_congested(&mut self, congested: bool) {
        self.congested = congested;
    }

    /// Returns whether a frame can be sent now.
    pub(super) fn is_ready(&self) -> bool {
        !self.congested && (self.ends_baseline || !self.streams.is_empty())
    }

    /// Removes the streams of the next frame. Also returns whether that frame ends the baseline.
    pub(super) fn next_frame(&mut self) -> (Vec<StreamId>, bool) {
        let streams = std::iter::from_fn(|| self.streams.pop_first()).take(EXTENSION_STREAMS_MAX).collect();
        if !self.streams.is_empty() {
            return (streams, false);
        }
        (streams, std::mem::take(self).ends_baseline)
    }
}
