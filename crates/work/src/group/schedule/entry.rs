//! What a [`Schedule`](super::Schedule) takes, keeps and returns for one message.

use peerchannel::NodeId;

use super::attempts::Attempts;
use crate::group::checkpoint::AttemptsRecord;
use crate::group::frames::JobFrame;
use crate::group::position::{Position, millis};
use crate::ledger::Time;

/// A message that the reader has yielded.
#[derive(Debug)]
pub(in crate::group) struct Loaded {
    /// The number of messages that the group read before this one.
    pub(in crate::group) index: u64,
    pub(in crate::group) job: Box<JobFrame>,
}

/// When a job may be sent to its worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::group) enum Dispatch {
    AtOnce,
    /// Once a checkpoint has its start. With an earlier checkpoint, a successor would repeat a last attempt, or make a
    /// dead letter of the job that the worker got before.
    AfterCheckpoint,
}

/// A message that has used up its attempts.
#[derive(Debug)]
pub(in crate::group) struct FailedJob {
    pub(in crate::group) job: Box<JobFrame>,
    pub(in crate::group) reason: String,
}

#[derive(Debug, Default)]
pub(super) struct Entry {
    pub(super) attempts: Attempts,
    pub(super) state: State,
    /// Whether the message was ahead and must run again, so that its earlier result no longer counts.
    pub(super) is_repeat: bool,
    pub(super) message: Option<Loaded>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum State {
    /// Ready, behind its key, or not read yet.
    #[default]
    Waiting,
    /// Ready, and waiting for an idle worker.
    Suspect,
    Running(NodeId),
    /// Waiting for a retry.
    Delayed(Time),
    /// Waiting for the time that its publisher chose, in ms since 1970.
    Scheduled(u64),
    /// The dead letter is being published.
    Dead,
    /// Finished, while an earlier message with its key is not.
    Ahead,
}

impl Entry {
    /// Returns whether a worker's report on an attempt still counts. One that was cut off can report an attempt that
    /// another has superseded.
    pub(super) fn is_current(&self, worker: NodeId, attempt: u32) -> bool {
        let is_latest = attempt >= self.attempts.count();
        match self.state {
            State::Running(holder) => holder == worker && is_latest,
            State::Waiting | State::Suspect | State::Delayed(_) | State::Scheduled(_) => is_latest,
            State::Dead | State::Ahead => false,
        }
    }

    /// Returns the record for a checkpoint. `wall_ms` is `now` by the wall clock.
    pub(super) fn record(&self, position: Position, now: Time, wall_ms: u64) -> AttemptsRecord {
        let mut record = AttemptsRecord { position: position.into(), ..self.attempts.record() };
        if let State::Delayed(due) = self.state {
            record.delay_ms = millis(due.saturating_sub(now));
            record.due_ms = wall_ms.saturating_add(record.delay_ms);
        }
        record
    }
}
