//! The timing of a dispatcher's checkpoints, and the frames that wait for one.
//!
//! Jobs are normally sent before a checkpoint records them. A job that crashes the dispatcher's own process
//! would then never be counted, and be retried forever. So a dispatcher saves first and sends afterwards
//! (*write-ahead*) for its first jobs, and after a crash for long enough to reach such a job. It also does so
//! for every suspect.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::links::Receipts;
use crate::group::frames::{Frame, JobFrame};
use crate::group::link::Outbox;

/// Minimum interval between checkpoints (a guess). Each costs every archive a sync.
const INTERVAL_MIN: Duration = Duration::from_millis(200);

/// The rate that checkpoints may use, in bytes per second (a guess). Large ones are saved less often.
const BYTES_PER_SECOND: u64 = 64 << 10;

/// Duration of write-ahead after a crash, from the first result. It exceeds the usual interval, so the group always makes progress.
const WRITE_AHEAD: Duration = Duration::from_secs(1);

type Saving = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

pub(super) struct Saver {
    is_dirty: bool,
    not_before: Instant,
    saving: Option<(Saving, Receipts)>,
    write_ahead: WriteAhead,
    /// The jobs that are sent once the next checkpoint is saved.
    held: Vec<(Arc<Outbox>, Box<JobFrame>)>,
}

#[derive(Clone, Copy)]
enum WriteAhead {
    FirstJobs,
    /// A job that crashes this process may come after a long one.
    UntilResult,
    Until(Instant),
}

impl Saver {
    pub(super) fn new(follows_crash: bool) -> Self {
        let write_ahead = if follows_crash { WriteAhead::UntilResult } else { WriteAhead::FirstJobs };
        Self { is_dirty: true, not_before: Instant::now(), saving: None, write_ahead, held: Vec::new() }
    }

    pub(super) const fn note_change(&mut self) {
        self.is_dirty = true;
    }

    pub(super) fn note_result(&mut self, now: Instant) {
        if matches!(self.write_ahead, WriteAhead::UntilResult) {
            self.write_ahead_from(now);
        }
    }

    /// Holds the next jobs. After a suspect's result, that keeps their crash from counting against the suspect.
    pub(super) fn write_ahead_from(&mut self, now: Instant) {
        self.write_ahead = WriteAhead::Until(now + WRITE_AHEAD);
    }

    /// Returns whether jobs can be assigned now. During write-ahead, they must get into the next checkpoint.
    pub(super) fn accepts_jobs(&self, now: Instant) -> bool {
        self.can_hold() || self.held.is_empty() && !self.writes_ahead(now)
    }

    /// Returns whether a job that is assigned now gets into the checkpoint that held jobs wait for.
    pub(super) const fn can_hold(&self) -> bool {
        self.saving.is_none()
    }

    /// Sends a job to its worker, or holds it until it is saved.
    pub(super) fn send(&mut self, now: Instant, outbox: &Arc<Outbox>, job: Box<JobFrame>) {
        self.is_dirty = true;
        if self.held.is_empty() && !self.writes_ahead(now) {
            return outbox.push(Frame::Job(job));
        }
        if matches!(self.write_ahead, WriteAhead::FirstJobs) {
            self.write_ahead = WriteAhead::Until(now);
        }
        self.held.push((outbox.clone(), job));
        self.not_before = now;
    }

    /// Holds a suspect until it is saved. Requires [`can_hold`](Self::can_hold).
    pub(super) fn send_suspect(&mut self, now: Instant, outbox: &Arc<Outbox>, job: Box<JobFrame>) {
        self.write_ahead_from(now);
        self.send(now, outbox, job);
    }

    /// Sends the held jobs.
    pub(super) fn release(&mut self) {
        self.held.drain(..).for_each(|(outbox, job)| outbox.push(Frame::Job(job)));
    }

    /// Returns when the next checkpoint is due.
    pub(super) fn due(&self) -> Option<Instant> {
        (self.is_dirty && self.saving.is_none()).then_some(self.not_before)
    }

    /// Starts saving a checkpoint of `bytes` bytes.
    pub(super) fn start(&mut self, saving: Saving, receipts: Receipts, bytes: usize) {
        let interval = Duration::from_millis(bytes as u64 * 1000 / BYTES_PER_SECOND).max(INTERVAL_MIN);
        (self.is_dirty, self.not_before) = (false, Instant::now() + interval);
        self.saving = Some((saving, receipts));
    }

    /// Delays the next checkpoint, because there is nothing to save yet.
    pub(super) fn postpone(&mut self) {
        self.not_before = Instant::now() + INTERVAL_MIN;
        self.release();
    }

    /// Waits until the current checkpoint is saved or has failed, and sends the frames that waited for it.
    /// Jobs are sent in both cases, so that the group keeps working without its archives. Cancel safe.
    pub(super) async fn saved(&mut self) -> Result<(), String> {
        let Some((saving, _)) = &mut self.saving else { return std::future::pending().await };
        let outcome = saving.await;
        match self.saving.take() {
            Some((_, receipts)) if outcome.is_ok() => receipts.send(),
            _ => self.is_dirty = true,
        }
        self.release();
        outcome
    }

    fn writes_ahead(&self, now: Instant) -> bool {
        match self.write_ahead {
            WriteAhead::FirstJobs | WriteAhead::UntilResult => true,
            WriteAhead::Until(end) => now < end,
        }
    }
}
