//! [`Schedule`], which decides when an editor writes a snapshot.
//!
//! A snapshot is as large as the document, and every member receives it. The editors therefore take turns by rank, and
//! each that sees another's snapshot waits for its end, and then decides anew.

use std::time::Duration;

use crate::progress::PATIENCE;

/// The time between the turns of two editors, in which the first piece of a snapshot reaches everybody (a guess).
const TURN: Duration = Duration::from_secs(2);

/// The highest rank that has a turn of its own.
const RANK_MAX: u32 = 16;

/// The time from an edit until the document is measured, because it may have shrunk (a guess).
const MEASURE_AFTER: Duration = Duration::from_secs(30);

/// How much a snapshot is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    None,
    /// Any editor's would do.
    Shared,
    /// Only this editor's would do.
    Own,
}

#[derive(Debug, Default)]
pub(crate) struct Schedule {
    due: Option<Duration>,
    /// Until then, another snapshot is arriving, or the last one was too large.
    not_before: Duration,
    measures_at: Option<Duration>,
}

impl Schedule {
    /// Returns a schedule that measures the document as soon as it can.
    pub(crate) fn new() -> Self {
        Self { measures_at: Some(Duration::ZERO), ..Self::default() }
    }

    pub(crate) fn note_edit(&mut self, now: Duration) {
        self.measures_at.get_or_insert(now + MEASURE_AFTER);
        self.not_before = self.not_before.min(now + PATIENCE);
    }

    /// Notes a piece of another editor's snapshot.
    pub(crate) fn note_piece(&mut self, now: Duration, is_last: bool) {
        self.due = None;
        // The last piece is followed by deletions.
        self.not_before = now + if is_last { TURN } else { PATIENCE };
    }

    /// Notes a request for a snapshot. All editors count their turns from it, so that two do not answer at once.
    pub(crate) const fn note_request(&mut self) {
        self.due = None;
    }

    pub(crate) fn note_measured(&mut self) {
        self.due = None;
        self.measures_at = None;
    }

    /// Waits for an edit, which may make the document small enough.
    pub(crate) const fn note_too_large(&mut self) {
        self.not_before = Duration::MAX;
    }

    pub(crate) fn wants_measure(&self, now: Duration) -> bool {
        self.measures_at.is_some_and(|at| at <= now)
    }

    /// `rank` is the number of editors that come before this one.
    pub(crate) fn update(&mut self, now: Duration, need: Need, rank: usize) {
        let earliest = now.max(self.not_before);
        let turn = TURN * u32::try_from(rank).unwrap_or(RANK_MAX).min(RANK_MAX);
        self.due = match need {
            _ if earliest == Duration::MAX => None,
            Need::None => None,
            Need::Shared => self.due.or(Some(earliest + turn)),
            Need::Own => Some(earliest),
        };
    }

    pub(crate) fn is_due(&self, now: Duration) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    pub(crate) fn next_timeout(&self, now: Duration) -> Option<Duration> {
        self.due.into_iter().chain(self.measures_at).filter(|at| *at > now).min()
    }
}
