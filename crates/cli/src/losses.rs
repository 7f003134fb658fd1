//! Tracking of the messages that a command lost or did not print. Such losses cause warnings on stderr and
//! determine the exit status.

use std::io::{IsTerminal as _, stderr, stdout};
use std::time::{Duration, Instant};

use peerchannel::{Incoming, IncompleteReason};

use crate::failure::Failure;
use crate::output::tell;

/// Minimum interval between warnings on stderr about lost messages. Rate limiting hides nothing: every loss
/// is also reported on stdout, and the final error gives the total.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

/// How long the command waits, after a signal, for the reader of stdout to take the remaining messages.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(crate) struct Losses {
    lost: u64,
    incomplete: Option<IncompleteReason>,
    /// Whether an archive did not answer. It may have supplied the messages since.
    is_unanswered: bool,
    /// Whether the subscription waits for a key. Its next message shows that nothing was lost.
    awaits_key: bool,
    unprinted: bool,
    warned: Option<Instant>,
    is_unthrottled: bool,
}

impl Losses {
    /// Creates a tracker that warns of every loss, without rate limiting. It is for output formats that omit
    /// loss reports.
    pub(crate) fn unthrottled() -> Self {
        Self { is_unthrottled: true, ..Self::default() }
    }

    pub(crate) fn note(&mut self, incoming: &Incoming) {
        self.awaits_key = false;
        match incoming {
            Incoming::Incomplete(report) if report.reason == IncompleteReason::KeyMissing => {
                self.awaits_key = true;
            }
            _ if is_unanswered(incoming) => self.is_unanswered = true,
            Incoming::Gap(gap) => self.lost = self.lost.saturating_add(gap.count()),
            Incoming::Lagged(missed) => self.lost = self.lost.saturating_add(*missed),
            Incoming::Incomplete(report) => self.incomplete = Some(report.reason),
            _ => return,
        }
        let is_due = self.warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        let is_printed = !self.is_unthrottled && !self.awaits_key;
        // A terminal already shows a report that is printed on stdout.
        let is_shown = stdout().is_terminal() && stderr().is_terminal();
        if !is_printed || (is_due && !is_shown) {
            self.warned = Some(Instant::now());
            tell(&format!("warning: {incoming}"));
        }
    }

    pub(crate) const fn is_unanswered(&self) -> bool {
        self.is_unanswered
    }

    /// Records that nothing is lost because of the archives that did not answer.
    pub(crate) fn note_recovered(&mut self) {
        if std::mem::take(&mut self.is_unanswered) {
            tell("note: the archives have answered since, so nothing is missing because of them");
        }
    }

    /// Stops counting the archives that did not answer, because the caller reports what they have left unread.
    pub(crate) const fn ignore_unanswered(&mut self) {
        self.is_unanswered = false;
    }

    /// Records that the process is stopping before all received messages were written.
    pub(crate) const fn note_unprinted(&mut self) {
        self.unprinted = true;
    }

    pub(crate) fn verdict(&self) -> Result<(), Failure> {
        let lost = match self.lost {
            0 => None,
            1 => Some("1 message was lost".to_owned()),
            lost => Some(format!("{lost} messages were lost")),
        };
        let reason = match self.incomplete {
            _ if self.awaits_key => Some(IncompleteReason::KeyMissing),
            // An interruption is only the consequence.
            None | Some(IncompleteReason::HistoryInterrupted) if self.is_unanswered => {
                Some(IncompleteReason::HistoryUnanswered)
            }
            reason => reason,
        };
        let incomplete = reason.map(|reason| format!("messages may be missing: {reason}"));
        let unprinted =
            self.unprinted.then(|| "stopped before all received messages were written to stdout".to_owned());
        let causes: Vec<String> = [lost, incomplete, unprinted].into_iter().flatten().collect();
        if causes.is_empty() { Ok(()) } else { Err(Failure::runtime(causes.join("; "))) }
    }
}

/// Returns whether an item reports that an archive did not answer.
pub(crate) fn is_unanswered(incoming: &Incoming) -> bool {
    matches!(incoming, Incoming::Incomplete(report) if report.reason == IncompleteReason::HistoryUnanswered)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_history_does_not_hide_the_missing_archive() {
        let incomplete = Some(IncompleteReason::HistoryInterrupted);
        let losses = Losses { incomplete, is_unanswered: true, ..Losses::default() };
        let text = losses.verdict().unwrap_err().to_string();
        assert!(text.ends_with(&IncompleteReason::HistoryUnanswered.to_string()), "{text}");
    }
}
