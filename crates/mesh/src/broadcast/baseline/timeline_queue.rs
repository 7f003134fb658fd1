//! A per-link queue of the stream timelines (positions and message ages) that are waiting to be sent. The
//! queue paces them, so that they never overflow the control lane.

use std::collections::BTreeSet;

use peerchannel_wire::limits::EXTENSION_STREAMS_MAX;
use peerchannel_wire::{Epoch, Extension, StreamId};

/// The streams whose timelines (positions and message ages) this node has yet to send to one neighbor.
#[derive(Debug, Default)]
pub(crate) struct TimelineQueue {
    /// Oldest run first, which is the order in which the neighbor delivers ended streams.
    streams: BTreeSet<(Epoch, StreamId)>,
    ends_baseline: bool,
    /// The answer to the neighbor's selection, which must follow the queued timelines.
    answer: Option<Extension>,
    congested: bool,
}

impl TimelineQueue {
    /// Queues `streams` so that their timelines will be sent. Once the queue holds `limit` streams, the rest
    /// are ignored.
    pub(super) fn extend(&mut self, streams: Vec<StreamId>, limit: usize) {
        for stream in streams {
            if self.streams.len() < limit {
                self.streams.insert((stream.epoch, stream));
            }
        }
    }

    /// Records that the queued timelines are part of a baseline. The frame that empties the queue is then
    /// flagged as the end of that baseline.
    pub(super) const fn end_with_baseline(&mut self) {
        self.ends_baseline = true;
    }

    pub(super) fn end_with_answer(&mut self, answer: Extension) {
        self.answer = Some(answer);
    }

    pub(super) const fn set_congested(&mut self, congested: bool) {
        self.congested = congested;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.streams.is_empty() && !self.ends_baseline
    }

    /// Returns whether the next frame of queued timelines can be sent now.
    pub(super) fn is_ready(&self) -> bool {
        !self.congested && (self.ends_baseline || self.answer.is_some() || !self.streams.is_empty())
    }

    /// Removes and returns the streams whose timelines go into the next frame. Also returns whether that
    /// frame is the last one of the neighbor's baseline.
    pub(super) fn next_frame(&mut self) -> (Vec<StreamId>, bool) {
        let oldest = std::iter::from_fn(|| self.streams.pop_first()).take(EXTENSION_STREAMS_MAX);
        let streams = oldest.map(|(_, stream)| stream).collect();
        if !self.streams.is_empty() {
            return (streams, false);
        }
        (streams, std::mem::take(&mut self.ends_baseline))
    }

    /// Returns the answer to the neighbor's selection, once no timeline precedes it.
    pub(super) fn take_answer(&mut self) -> Option<Extension> {
        if self.streams.is_empty() { self.answer.take() } else { None }
    }
}
