//! Records live deliveries while a subscription is still replaying its history.

use std::sync::{Mutex, MutexGuard, PoisonError};

use peerchannel_catchup::Cut;
use peerchannel_wire::limits::WIDE_CURSOR_STREAMS_MAX;
use peerchannel_wire::{Sequence, StreamId};

use crate::types::{Incoming, Incomplete};

/// Maximum number of loss reports to buffer. It allows one report of each kind for a few channels (a guess).
const REPORTS_MAX: usize = 64;

/// Records the position at which live delivery began in each stream, and any loss reports. The live messages
/// themselves are not buffered, because a replay can fetch them again.
#[derive(Debug, Default)]
pub(crate) struct Arrivals(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    before: Cut,
    reports: Vec<Incomplete>,
}

impl Arrivals {
    pub(super) fn note(&self, item: &Incoming) {
        if let Some((stream, first, _)) = item.span() {
            self.note_message(stream, first);
        } else if let Incoming::Incomplete(report) = item {
            let reports = &mut self.lock().reports;
            if reports.len() < REPORTS_MAX && !reports.contains(report) {
                reports.push(report.clone());
            }
        }
    }

    pub(super) fn note_message(&self, stream: StreamId, sequence: Sequence) {
        let before = &mut self.lock().before;
        if before.len() < WIDE_CURSOR_STREAMS_MAX {
            before.entry(stream).or_insert(sequence.previous());
        }
    }

    /// Returns, per stream, the sequence just before the first delivered message.
    pub(crate) fn beginnings(&self) -> Cut {
        self.lock().before.clone()
    }

    pub(crate) fn has(&self, stream: &StreamId) -> bool {
        self.lock().before.contains_key(stream)
    }

    pub(crate) fn take_reports(&self) -> Vec<Incomplete> {
        std::mem::take(&mut self.lock().reports)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
