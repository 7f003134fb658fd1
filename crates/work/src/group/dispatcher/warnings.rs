//! The dispatcher's warnings to its application.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::group::ConsumerEvent;
use crate::group::schedule::{HELD_BYTES_MAX, HELD_MAX};
use crate::group::worker::Worker;

/// The numbers of dead letters in a row that cause a warning.
const DEAD_IN_A_ROW: [u64; 4] = [10, 100, 1000, 10_000];

/// Minimum interval between warnings that waiting jobs stop the others.
const CONGESTION_INTERVAL: Duration = Duration::from_mins(10);

pub(super) struct Warnings {
    worker: Arc<Worker>,
    /// Number of dead letters since the last acknowledgement.
    dead_in_a_row: u64,
    congested_at: Option<Instant>,
}

impl Warnings {
    pub(super) const fn new(worker: Arc<Worker>) -> Self {
        Self { worker, dead_in_a_row: 0, congested_at: None }
    }

    pub(super) fn warn(&self, text: impl Into<String>) {
        self.worker.emit(ConsumerEvent::Warning(text.into()));
    }

    pub(super) const fn on_acknowledged(&mut self) {
        self.dead_in_a_row = 0;
    }

    pub(super) fn on_dead_letter(&mut self) {
        self.dead_in_a_row += 1;
        if DEAD_IN_A_ROW.contains(&self.dead_in_a_row) {
            self.warn(format!(
                "{} jobs in a row became dead letters: if a service that they need is down, pause the group, and \
                 retry its dead letters later",
                self.dead_in_a_row
            ));
        }
    }

    pub(super) fn on_congested(&mut self, now: Instant) {
        if self.congested_at.is_none_or(|at| now >= at + CONGESTION_INTERVAL) {
            self.congested_at = Some(now);
            self.warn(format!(
                "the group reads no further jobs until waiting ones finish: it holds at most {HELD_MAX} of them, in \
                 {} MiB",
                HELD_BYTES_MAX >> 20
            ));
        }
    }
}
