//! The dispatcher's decisions about which worker runs which message: a state machine without clock or I/O.
//!
//! ```text
//!   read ─► behind its key ─► ready ─► running ─► finished
//!                               ▲         │ failed, or the worker is gone
//!                               └ delayed ◄┤
//!                                          └─► dead ─► finished, once the dead letter is stored
//! ```
//!
//! After a change of dispatcher, workers report jobs that the new one has not read yet. Such a job has an
//! entry without a message until the reader reaches it.

mod inherited;
mod keys;
mod slots;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use peerchannel::NodeId;
use peerchannel::channel::MESSAGE_ID_WINDOW;

use self::inherited::Inherited;
use self::keys::KeyQueues;
use self::slots::Slots;
use super::checkpoint::{Attempts, FinishedId, FinishedRange, Jobs, Totals, Worker};
use super::finished::{Finished, PASSED_MAX};
use super::frames::{JobFrame, Outcome, Report, shorten};
use super::position::Position;
use crate::ledger::{BYTES_MAX, Time};

/// Maximum number of unfinished messages that a group has read. At the limit it reads no more.
pub(super) const JOBS_MAX: usize = 4096;

/// Bytes of the mesh's largest message that are set aside for each unfinished message, so that a checkpoint
/// always fits. The message's attempts and two finished ranges take about 100 of them.
const CHECKPOINT_BYTES_PER_JOB: usize = 256;

/// Delay before a message that conflicts with an inherited job is considered again.
const CONFLICT_DELAY: Duration = Duration::from_millis(100);

/// Factor by which reports and checkpoints from peers may exceed [`JOBS_MAX`]. Beyond it they are
/// ignored, so their messages run again.
const PEER_FACTOR: usize = 8;

/// Number of ready messages that the group reads ahead of its workers (a guess).
const READ_AHEAD: usize = 512;

/// Number of ids of finished messages that are remembered. The reader drops duplicates itself, but a later
/// reader may get the two copies of a message in the opposite order.
const IDS_MAX: usize = 256;

/// Number of times that the backoff doubles.
const DOUBLINGS_MAX: u32 = 6;

/// The reason given for an attempt that ended without a report.
const WORKER_GONE: &str = "the worker stopped or was cut off";

#[derive(Debug, Clone, Copy)]
pub(super) struct RetryPolicy {
    pub(super) attempts: u32,
    pub(super) backoff: Duration,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self { attempts: 5, backoff: Duration::from_secs(1) }
    }
}

/// A message that the reader has yielded.
#[derive(Debug)]
pub(super) struct Loaded {
    /// The number of messages that the group read before this one.
    pub(super) index: u64,
    pub(super) job: Box<JobFrame>,
}

/// A message that has used up its attempts.
#[derive(Debug)]
pub(super) struct DeadLetter {
    pub(super) job: Box<JobFrame>,
    pub(super) reason: String,
}

#[derive(Debug, Default)]
struct Entry {
    /// Number of attempts started.
    attempts: u32,
    state: State,
    /// Why the last attempt failed; empty if that is unknown.
    reason: String,
    message: Option<Loaded>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    /// Ready, behind its key, or not read yet.
    #[default]
    Waiting,
    Running(NodeId),
    Delayed(Time),
    /// The dead letter is being published.
    Dead,
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    retry: RetryPolicy,
    // The limit on `loaded`.
    jobs_max: usize,
    entries: BTreeMap<Position, Entry>,
    // The read indexes of the entries that have a message, and the total size of their payloads.
    loaded: BTreeSet<u64>,
    bytes: usize,
    // The waiting entries that have a message and are first in their key's queue, by read index.
    ready: BTreeMap<u64, Position>,
    delayed: BTreeSet<(Time, Position)>,
    keys: KeyQueues,
    inherited: Inherited,
    slots: Slots,
    finished: Finished,
    ids: VecDeque<FinishedId>,
    totals: Totals,
    dead_letters: VecDeque<DeadLetter>,
}

impl Schedule {
    /// Creates an empty schedule, for a mesh whose messages have at most `max_message` bytes.
    pub(super) fn new(retry: RetryPolicy, max_message: usize) -> Self {
        Self { retry, jobs_max: JOBS_MAX.min(max_message / CHECKPOINT_BYTES_PER_JOB), ..Self::default() }
    }

    // ---- messages ------------------------------------------------------------

    /// Returns whether the reader should supply another message.
    pub(super) fn wants_message(&self) -> bool {
        // Finished ranges accumulate while an old job holds the cursor back.
        let has_room = self.loaded.len() < self.jobs_max
            && self.bytes < BYTES_MAX
            && self.finished.len() < PASSED_MAX + 2 * self.jobs_max;
        self.loaded.is_empty() || has_room && self.ready.len() < READ_AHEAD
    }

    /// Adds a message from the reader, unless it is finished.
    pub(super) fn add_message(&mut self, message: Loaded) {
        let position = message.job.position.into();
        if self.finished.note_read(position, message.index) {
            return;
        }
        let entry = self.entries.entry(position).or_default();
        if entry.message.is_none() {
            self.loaded.insert(message.index);
            self.bytes += message.job.payload.len();
            self.keys.push(&message.job.key, position);
            entry.message = Some(message);
            self.make_ready(position);
        }
    }

    /// Records a gap of `count` messages from `first` on, and returns how many of them were not finished. They
    /// get no entry, so one that turns up later still runs.
    pub(super) fn note_gap(&mut self, first: Position, count: u64) -> u64 {
        let Some(last) = count.checked_sub(1).map(|others| first.sequence.saturating_add(others)) else {
            return 0;
        };
        let lost = count - self.finished.count(first, last);
        self.totals.lost = self.totals.lost.saturating_add(lost);
        lost
    }

    /// Records that the reader has read everything at `index`, and forgets the jobs that it did not yield.
    pub(super) fn note_caught_up(&mut self, index: u64) {
        self.finished.note_caught_up(index);
        self.entries.retain(|_, entry| entry.message.is_some() || entry.state != State::Waiting);
    }

    /// Drops all messages, because the reader starts again at `index`. Running jobs continue.
    pub(super) fn rewind(&mut self, index: u64) {
        self.finished.rewind(index);
        for (position, entry) in &mut self.entries {
            if let (Some(Loaded { job, .. }), State::Running(_)) = (entry.message.take(), entry.state) {
                self.inherited.insert(*position, &job.key, job.id_record);
            }
        }
        self.entries.retain(|_, entry| entry.attempts > 0 || entry.state != State::Waiting);
        (self.loaded, self.bytes, self.ready, self.keys) = Default::default();
    }

    /// Returns the read index of the oldest unfinished message.
    pub(super) fn oldest_unfinished(&self) -> Option<u64> {
        self.loaded.first().copied()
    }

    /// Returns whether checkpoints stay small if the cursor remains behind finished messages.
    pub(super) fn can_hold_cursor(&self) -> bool {
        self.finished.len() < PASSED_MAX + self.jobs_max / 8
    }

    /// Drops records that the cursor at the read index `cursor` has made redundant.
    pub(super) fn compact(&mut self, cursor: u64) {
        self.finished.compact(cursor);
    }

    // ---- workers -------------------------------------------------------------

    /// Handles a new link of a worker. Its jobs that are not in `running` count as lost.
    pub(super) fn attach(&mut self, now: Time, worker: NodeId, running: &BTreeSet<Position>) {
        let lost: Vec<_> = self.jobs_of(worker).filter(|position| !running.contains(position)).collect();
        for position in lost {
            self.fail(now, position, WORKER_GONE);
        }
    }

    /// Sets how many jobs a worker may hold. With 0 it gets no new ones, but keeps those that it has.
    pub(super) fn set_slots(&mut self, worker: NodeId, slots: usize) {
        self.slots.set(worker, slots);
    }

    /// Removes a worker, and retries its jobs.
    pub(super) fn remove_worker(&mut self, now: Time, worker: NodeId) {
        self.attach(now, worker, &BTreeSet::new());
        self.slots.remove(worker);
    }

    pub(super) fn has_jobs_on(&self, worker: NodeId) -> bool {
        self.slots.running(worker) > 0
    }

    /// Handles a worker's report on a job.
    pub(super) fn on_report(&mut self, now: Time, worker: NodeId, report: &Report) {
        let position = report.position.into();
        if self.finished.contains(position) || !self.entries.contains_key(&position) && self.is_full() {
            return;
        }
        if report.outcome() == Outcome::Acknowledged {
            self.totals.acknowledged = self.totals.acknowledged.saturating_add(1);
            report.id.into_iter().for_each(|id| self.remember_id(id));
            return self.finish(position);
        }
        let entry = self.entries.entry(position).or_default();
        // A worker that was cut off can report an attempt that another one has superseded.
        let is_current = match entry.state {
            State::Running(holder) => holder == worker && report.attempt >= entry.attempts,
            State::Waiting | State::Delayed(_) => report.attempt >= entry.attempts,
            State::Dead => false,
        };
        if !is_current {
            return;
        }
        entry.attempts = report.attempt;
        match report.outcome() {
            Outcome::Running => {
                self.set_state(position, State::Running(worker));
                self.inherited.insert(position, &report.key, report.id);
            }
            Outcome::Failed => self.fail(now, position, &report.reason),
            Outcome::Released | Outcome::Acknowledged => {
                entry.attempts = entry.attempts.saturating_sub(1);
                self.set_state(position, State::Waiting);
            }
        }
    }

    /// Assigns ready messages to free workers, oldest first and to the least busy worker. A message without
    /// attempts left becomes a dead letter instead.
    pub(super) fn assign(&mut self, now: Time, mut send: impl FnMut(NodeId, Box<JobFrame>)) {
        while let Some(&(_, position)) = self.delayed.first().filter(|(due, _)| *due <= now) {
            self.set_state(position, State::Waiting);
        }
        while let Some((_, &position)) = self.ready.first_key_value()
            && let Some(Entry { attempts, reason, message: Some(message), .. }) =
                self.entries.get_mut(&position)
        {
            if message.job.id_record.is_some_and(|id| has_finished_id(&self.ids, id)) {
                self.finish(position);
                continue;
            }
            if self.inherited.conflicts(&message.job.key, message.job.id_record) {
                self.set_state(position, State::Delayed(now + CONFLICT_DELAY));
                continue;
            }
            if *attempts >= self.retry.attempts {
                let reason = if reason.is_empty() { WORKER_GONE.to_owned() } else { reason.clone() };
                message.job.attempt = *attempts;
                self.dead_letters.push_back(DeadLetter { job: message.job.clone(), reason });
                self.set_state(position, State::Dead);
                continue;
            }
            let Some(worker) = self.slots.least_busy() else { return };
            self.totals.retries = self.totals.retries.saturating_add(u64::from(*attempts > 0));
            *attempts += 1;
            message.job.attempt = *attempts;
            send(worker, message.job.clone());
            self.set_state(position, State::Running(worker));
        }
    }

    /// Returns when [`assign`](Self::assign) must next be called, if nothing else happens.
    pub(super) fn next_retry(&self) -> Option<Time> {
        self.delayed.first().map(|(due, _)| *due)
    }

    pub(super) fn poll_dead_letter(&mut self) -> Option<DeadLetter> {
        self.dead_letters.pop_front()
    }

    /// Finishes a message whose dead letter is stored.
    pub(super) fn on_dead_letter_stored(&mut self, position: Position) {
        self.totals.dead_letters = self.totals.dead_letters.saturating_add(1);
        self.finish(position);
    }

    // ---- checkpoints ---------------------------------------------------------

    /// Returns the state to store with the cursor at the read index `cursor`.
    pub(super) fn snapshot(&self, cursor: u64) -> (Jobs, Vec<Worker>) {
        let range = |(first, last, read): (Position, u64, Option<u64>)| FinishedRange {
            first: first.into(),
            last,
            passed_at: read.filter(|read| *read < cursor),
        };
        let tried = self.entries.iter().filter(|(_, entry)| entry.attempts > 0);
        let jobs = Jobs {
            finished: self.finished.iter().map(range).collect(),
            attempts: tried
                .map(|(at, entry)| Attempts { position: (*at).into(), count: entry.attempts })
                .collect(),
            ids: self.ids.iter().copied().collect(),
            totals: self.totals,
        };
        (jobs, self.slots.snapshot())
    }

    /// Adds what another dispatcher has finished and tried. `has_its_cursor` is set if the reader starts at
    /// that dispatcher's cursor.
    pub(super) fn merge(&mut self, jobs: &Jobs, has_its_cursor: bool) {
        for range in &jobs.finished {
            let first = Position::from(range.first);
            if range.last < first.sequence || self.is_full() {
                continue;
            }
            let last = Position { sequence: range.last, ..first };
            let covered: Vec<_> = self.entries.range(first..=last).map(|(position, _)| *position).collect();
            covered.into_iter().for_each(|position| self.finish(position));
            self.finished.insert(first, range.last, range.passed_at.filter(|_| has_its_cursor));
        }
        for &Attempts { position, count } in &jobs.attempts {
            if !self.finished.contains(position.into()) && !self.is_full() {
                let entry = self.entries.entry(position.into()).or_default();
                // The attempt number of a running job identifies its worker's report.
                if !matches!(entry.state, State::Running(_)) {
                    entry.attempts = entry.attempts.max(count);
                }
            }
        }
        jobs.ids.iter().rev().take(IDS_MAX).rev().for_each(|id| self.remember_id(*id));
        self.totals.merge(&jobs.totals);
    }

    // ---- transitions ---------------------------------------------------------

    fn fail(&mut self, now: Time, position: Position, reason: &str) {
        let Some(entry) = self.entries.get_mut(&position) else { return };
        entry.reason = shorten(reason);
        let factor = 1 << entry.attempts.saturating_sub(1).min(DOUBLINGS_MAX);
        let due = now.saturating_add(self.retry.backoff.saturating_mul(factor));
        let state = if entry.attempts < self.retry.attempts { State::Delayed(due) } else { State::Waiting };
        self.set_state(position, state);
    }

    fn finish(&mut self, position: Position) {
        let message = self.remove(position);
        self.finished.insert(position, position.sequence, message.as_ref().map(|message| message.index));
        if let Some(id) = message.and_then(|message| message.job.id_record) {
            self.remember_id(id);
        }
    }

    /// Removes an entry, and makes the next message with its key ready.
    fn remove(&mut self, position: Position) -> Option<Loaded> {
        self.leave_state(position);
        let message = self.entries.remove(&position)?.message?;
        self.loaded.remove(&message.index);
        self.bytes -= message.job.payload.len();
        if let Some(next) = self.keys.remove(&message.job.key, position) {
            self.make_ready(next);
        }
        Some(message)
    }

    fn set_state(&mut self, position: Position, state: State) {
        let Some(entry) = self.leave_state(position) else { return };
        entry.state = state;
        match state {
            State::Waiting => self.make_ready(position),
            State::Running(worker) => self.slots.occupy(worker),
            State::Delayed(due) => _ = self.delayed.insert((due, position)),
            State::Dead => {}
        }
    }

    /// Removes an entry from the index of its current state.
    fn leave_state(&mut self, position: Position) -> Option<&mut Entry> {
        let entry = self.entries.get_mut(&position)?;
        match entry.state {
            State::Waiting => _ = entry.message.as_ref().map(|message| self.ready.remove(&message.index)),
            State::Running(worker) => {
                self.slots.release(worker);
                self.inherited.remove(position);
            }
            State::Delayed(due) => _ = self.delayed.remove(&(due, position)),
            State::Dead => {}
        }
        Some(entry)
    }

    fn make_ready(&mut self, position: Position) {
        if let Some(Entry { state: State::Waiting, message: Some(message), .. }) = self.entries.get(&position)
            && self.keys.is_first(&message.job.key, position)
        {
            self.ready.insert(message.index, position);
        }
    }

    fn jobs_of(&self, worker: NodeId) -> impl Iterator<Item = Position> {
        let held = self.entries.iter().filter(move |(_, entry)| entry.state == State::Running(worker));
        held.map(|(position, _)| *position)
    }

    fn is_full(&self) -> bool {
        self.entries.len().max(self.finished.len()) >= PEER_FACTOR * JOBS_MAX
    }

    fn remember_id(&mut self, id: FinishedId) {
        if !has_finished_id(&self.ids, id) {
            self.ids.push_back(id);
        }
        if self.ids.len() > IDS_MAX {
            self.ids.pop_front();
        }
    }
}

/// Returns whether `finished` has the id of a message that was published at nearly the same time.
fn has_finished_id(finished: &VecDeque<FinishedId>, id: FinishedId) -> bool {
    let distance = |other: &FinishedId| Duration::from_millis(other.published_ms.abs_diff(id.published_ms));
    finished.iter().any(|other| other.hash == id.hash && distance(other) <= MESSAGE_ID_WINDOW)
}

#[cfg(test)]
mod tests;
