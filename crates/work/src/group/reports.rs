//! What a worker must be able to tell a dispatcher: its running jobs, and its results that are not saved yet.

use std::collections::{BTreeMap, VecDeque};

use super::frames::{JobFrame, Outcome, Report, Verdict};
use super::position::Position;

/// Maximum number of unsaved results, which covers several checkpoint intervals at full speed. Beyond it the
/// oldest is dropped. The dispatcher has that result, so its job runs again only if the dispatcher fails too.
const UNSAVED_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct Reports {
    /// The report on each job that this worker holds.
    running: BTreeMap<Position, Report>,
    unsaved: VecDeque<Unsaved>,
    /// Number of results on the current link that precede the first in `unsaved`.
    removed: u64,
}

/// A result that waits to be saved. A fast worker has many, and nearly all are plain acknowledgements.
#[derive(Debug)]
enum Unsaved {
    Acknowledged(Position, u32),
    Other(Box<Report>),
}

impl Reports {
    /// Records a job from the dispatcher. Returns `false` if the worker is already running that message, in
    /// which case the current run stands for the new attempt.
    pub(super) fn start(&mut self, job: &JobFrame) -> bool {
        let report = Report::new(job.position.into(), job.attempt, Outcome::Running, "");
        self.running
            .insert(job.position.into(), Report { key: job.key.clone(), id: job.id_record, ..report })
            .is_none()
    }

    /// Records a job's result, and returns the report to send.
    pub(super) fn finish(&mut self, position: Position, verdict: Verdict<'_>) -> Option<Report> {
        let Report { attempt, id, .. } = self.running.remove(&position)?;
        let report = Report { id, ..Report::result(position, attempt, verdict) };
        if self.unsaved.len() == UNSAVED_MAX {
            self.on_saved(self.removed + 1);
        }
        self.unsaved.push_back(match (report.outcome(), id) {
            (Outcome::Acknowledged, None) => Unsaved::Acknowledged(position, attempt),
            _ => Unsaved::Other(Box::new(report.clone())),
        });
        Some(report)
    }

    /// Returns the reports with which a new link begins.
    pub(super) fn relink(&mut self) -> impl Iterator<Item = Report> {
        self.removed = 0;
        let results = self.unsaved.iter().map(|result| match result {
            Unsaved::Acknowledged(position, attempt) => {
                Report::new(*position, *attempt, Outcome::Acknowledged, "")
            }
            Unsaved::Other(report) => (**report).clone(),
        });
        results.chain(self.running.values().cloned())
    }

    /// Forgets the first `count` results of the current link.
    pub(super) fn on_saved(&mut self, count: u64) {
        while self.removed < count && self.unsaved.pop_front().is_some() {
            self.removed += 1;
        }
    }

    pub(super) fn running(&self) -> usize {
        self.running.len()
    }

    pub(super) fn unsaved(&self) -> usize {
        self.unsaved.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(sequence: u64) -> Position {
        Position { stream: (1, 1), sequence }
    }

    fn job(sequence: u64, attempt: u32) -> JobFrame {
        JobFrame { position: at(sequence).into(), attempt, ..JobFrame::default() }
    }

    fn relink(reports: &mut Reports) -> Vec<(u64, Outcome)> {
        reports.relink().map(|report| (Position::from(report.position).sequence, report.outcome())).collect()
    }

    #[test]
    fn new_link_gets_the_unsaved_results_and_running_jobs() {
        let mut reports = Reports::default();
        (1..=4).for_each(|sequence| assert!(reports.start(&job(sequence, 1))));
        (1..=3).for_each(|sequence| _ = reports.finish(at(sequence), Verdict::Acknowledge));
        reports.on_saved(1);
        let acknowledged = |sequence| (sequence, Outcome::Acknowledged);
        assert_eq!(relink(&mut reports), [acknowledged(2), acknowledged(3), (4, Outcome::Running)]);
        // The count starts again on the new link.
        reports.on_saved(1);
        assert_eq!(relink(&mut reports), [acknowledged(3), (4, Outcome::Running)]);
    }

    #[test]
    fn job_that_is_assigned_again_while_running_starts_once() {
        let mut reports = Reports::default();
        assert!(reports.start(&job(1, 1)) && !reports.start(&job(1, 2)));
        assert_eq!(reports.finish(at(1), Verdict::Fail("no")).unwrap().attempt, 2);
    }
}
