//! The deadlines of a live feed, after which missing messages are skipped (docs/protocol.md section 4.20).
//!
//! Only a signed later batch sets a deadline, so a neighbor cannot cause a gap by a false position. This is the
//! too-late packet drop of SRT, measured by arrivals, so that it needs no common clock.

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_wire::{Batch, Sequence};

use crate::time::Time;

/// Number of deadlines per wait that are tracked apart. A message may be skipped early by that fraction.
const STEPS: u32 = 16;

/// Returns how long a piece of a live feed may wait at one stage: for a link, or for earlier messages. `None` if the
/// batch is of an ordinary stream.
pub(crate) fn live_wait(batch: &Batch) -> Option<Duration> {
    batch.max_delay().map(|delay| delay / 2)
}

#[derive(Debug, Default)]
pub(crate) struct LiveFeed {
    wait: Duration,
    /// When the messages before each sequence are skipped. Invariant: both ascend, and there are about [`STEPS`].
    deadlines: VecDeque<(Time, Sequence)>,
}

impl LiveFeed {
    pub(super) const fn set_wait(&mut self, wait: Duration) {
        self.wait = wait;
    }

    /// Records that the newest batch, which begins with the message `first`, has arrived before earlier messages.
    pub(super) fn note_early(&mut self, now: Time, first: Sequence) {
        let due = now + self.wait;
        if self.deadlines.len() > 2 * STEPS as usize {
            self.deadlines.pop_front();
        }
        match self.deadlines.back_mut() {
            Some((at, before)) if due < *at + self.wait / STEPS => *before = first,
            _ => self.deadlines.push_back((due, first)),
        }
    }

    /// Removes the deadlines that have passed, and returns the message before which nothing is awaited any more.
    pub(super) fn take_due(&mut self, now: Time) -> Option<Sequence> {
        let passed = self.deadlines.partition_point(|(at, _)| *at <= now);
        self.deadlines.drain(..passed).next_back().map(|(_, before)| before)
    }

    pub(super) const fn wait(&self) -> Duration {
        self.wait
    }
}
