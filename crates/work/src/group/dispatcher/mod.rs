//! The dispatcher: the task on the elected worker that connects the [`Reader`], the [`Schedule`], the workers'
//! links and the group's stored progress.

mod links;
mod saver;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use peerchannel::membership::MemberStatus;
use peerchannel::{Events, Incoming, MeshEvent, NodeId};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use self::links::Links;
use self::saver::Saver;
use super::checkpoint::{Checkpoint, Place};
use super::election::Roster;
use super::frames::{Frame, Outcome};
use super::link::Duplex;
use super::position::{Position, unix_ms};
use super::progress::{CONFIRM_TIMEOUT, Progress};
use super::reader::{Read, Reader};
use super::schedule::{JOBS_MAX, Schedule};
use super::worker::Worker;
use super::{ConsumerEvent, GroupError, Settings, dead_letter};
use crate::ledger::LEASE;

/// Time for which a new dispatcher waits for a member that only the checkpoint lists as a worker (a guess).
/// A worker that is still running has normally announced itself, and is then awaited for a whole lease.
const LISTED_WORKER_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of dead letters that are published at a time.
const DEAD_LETTERS_MAX: usize = 64;

/// The numbers of dead letters in a row at which the dispatcher warns.
const DEAD_IN_A_ROW_WARNINGS: [u64; 4] = [10, 100, 1000, 10_000];

/// Maximum number of messages read before the dispatcher serves its links again.
const READ_BURST: usize = 512;

/// The longest sleep. It keeps a deadline within the range of `Instant`.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// A worker and its new link.
pub(super) type Arrival = (NodeId, Box<dyn Duplex>);

/// The reason why a dispatcher stops.
pub(super) enum Ending {
    /// Another worker was elected.
    Deposed,
    /// This node's worker has closed.
    Resigned,
}

struct Dispatcher {
    settings: Arc<Settings>,
    worker: Arc<Worker>,
    began: Instant,
    reader: Reader,
    schedule: Schedule,
    links: Links,
    progress: Progress,
    saver: Saver,
    dead_letters: JoinSet<Position>,
    /// Number of dead letters since the last acknowledgement.
    dead_in_a_row: u64,
    /// The workers that the election knew of when it was last consulted.
    announced: BTreeSet<NodeId>,
    /// Whether every known worker has attached or timed out, so that jobs can be assigned.
    has_started: bool,
    /// The place from which a new reader must start.
    restart: Option<Place>,
}

/// Dispatches until `ending` fires or this node leaves the mesh. Returns the last checkpoint.
pub(super) async fn run(
    settings: Arc<Settings>,
    worker: Arc<Worker>,
    roster: watch::Receiver<Roster>,
    arrivals: mpsc::Receiver<Arrival>,
    mut ending: oneshot::Receiver<Ending>,
) -> Option<Checkpoint> {
    let events = settings.mesh.events();
    let mut dispatcher = tokio::select! {
        biased;
        _ = &mut ending => return None,
        loaded = Dispatcher::load(settings, worker) => loaded.ok()?,
    };
    let ending = dispatcher.serve(roster, events, arrivals, ending).await.ok()?;
    dispatcher.stop(ending).await
}

impl Dispatcher {
    async fn load(settings: Arc<Settings>, worker: Arc<Worker>) -> Result<Self, GroupError> {
        let (progress, mut checkpoints) = Progress::load(&settings, &worker).await?;
        checkpoints.sort_by_key(|checkpoint| std::cmp::Reverse(checkpoint.place.preference()));
        let place = checkpoints.first().map(|checkpoint| &checkpoint.place);
        let reader = Reader::open(&settings, place).await?;
        let members = settings.mesh.members().await.map_err(|_| GroupError::Left)?;
        let (began, mut schedule, mut links) =
            (Instant::now(), Schedule::new(settings.retry, settings.mesh.max_message()), Links::new());
        for (rank, checkpoint) in checkpoints.iter().enumerate() {
            schedule.merge(Duration::ZERO, unix_ms(settings.mesh.wall_time()), &checkpoint.jobs, rank == 0);
            for node in checkpoint.workers.iter().filter_map(|listed| listed.node_id()) {
                if members.iter().any(|member| member.node == node && member.status == MemberStatus::Alive) {
                    links.expect(node, began + LISTED_WORKER_TIMEOUT);
                }
            }
        }
        let saver = Saver::new(checkpoints.iter().any(|checkpoint| !checkpoint.is_final));
        Ok(Self {
            settings,
            worker,
            began,
            reader,
            schedule,
            links,
            progress,
            saver,
            dead_letters: JoinSet::new(),
            dead_in_a_row: 0,
            announced: BTreeSet::new(),
            has_started: false,
            restart: None,
        })
    }

    async fn serve(
        &mut self,
        mut roster: watch::Receiver<Roster>,
        mut events: Events,
        mut arrivals: mpsc::Receiver<Arrival>,
        mut ending: oneshot::Receiver<Ending>,
    ) -> Result<Ending, GroupError> {
        self.on_roster(&roster.borrow_and_update());
        let mut timer = std::pin::pin!(sleep_until(self.began));
        loop {
            self.read_burst()?;
            if let Some(place) = self.restart.take() {
                self.reader = Reader::open(&self.settings, Some(&place)).await?;
            }
            let deadline = self.poll(Instant::now());
            if deadline < timer.deadline() || timer.is_elapsed() {
                timer.as_mut().reset(deadline);
            }
            tokio::select! {
                biased;
                ending = &mut ending => return Ok(ending.unwrap_or(Ending::Deposed)),
                Ok(()) = roster.changed() => self.on_roster(&roster.borrow_and_update()),
                event = events.next() => {
                    if let MeshEvent::MemberDown { node, .. } = event.ok_or(GroupError::Left)? {
                        self.remove_worker(node);
                    }
                }
                Some((worker, stream)) = arrivals.recv() => {
                    self.on_link_ended(worker);
                    self.links.open(worker, stream);
                }
                saved = self.saver.saved() => {
                    if let Err(problem) = saved {
                        self.worker.emit(ConsumerEvent::Warning(format!("progress is not saved: {problem}")));
                    }
                }
                checkpoint = self.progress.next() => self.merge(&checkpoint.ok_or(GroupError::Left)?),
                Some(Ok(position)) = self.dead_letters.join_next() => self.on_dead_letter_stored(position),
                (worker, frames) = self.links.next() => match frames {
                    Some(frames) => frames.into_iter().for_each(|frame| self.on_frame(worker, frame)),
                    None => self.on_link_ended(worker),
                },
                read = self.reader.next(), if self.schedule.wants_message() => self.on_read(read)?,
                () = &mut timer => {}
            }
        }
    }

    /// Does the work that is due, and returns when more will be.
    fn poll(&mut self, now: Instant) -> Instant {
        while let Some((worker, _)) = self.links.next_missing().filter(|(_, deadline)| *deadline <= now) {
            self.remove_worker(worker);
        }
        self.has_started |= self.links.next_missing().is_none();
        let assigns = self.has_started && self.saver.accepts_jobs(now);
        if assigns {
            self.assign(now);
        }
        while self.dead_letters.len() < DEAD_LETTERS_MAX
            && let Some(letter) = self.schedule.poll_dead_letter()
        {
            let (settings, worker) = (self.settings.clone(), self.worker.clone());
            self.dead_letters.spawn(dead_letter::publish(settings, worker, letter, self.needs_archive()));
        }
        if self.has_started && self.reader.is_live() && self.schedule.oldest_unfinished().is_none() {
            self.links.announce_caught_up(!self.reader.is_incomplete());
        }
        // An earlier checkpoint would omit the workers that have not attached yet.
        let save_at = |dispatcher: &Self| dispatcher.saver.due().filter(|_| dispatcher.has_started);
        if save_at(self).is_some_and(|due| due <= now) {
            self.save();
        }
        let retry = self.schedule.next_retry().filter(|_| assigns);
        let retry = retry.map(|due| now + due.saturating_sub(now - self.began).min(SLEEP_MAX));
        let deadlines = [retry, save_at(self), self.links.next_missing().map(|(_, deadline)| deadline)];
        deadlines.into_iter().flatten().min().unwrap_or(now + SLEEP_MAX)
    }

    fn assign(&mut self, now: Instant) {
        self.schedule.assign(now - self.began, |worker, job| {
            if let Some(outbox) = self.links.outbox(worker) {
                self.saver.send(now, outbox, job);
            }
        });
        if self.saver.can_hold() {
            self.schedule.assign_suspects(|worker, job| {
                if let Some(outbox) = self.links.outbox(worker) {
                    self.saver.send_suspect(now, outbox, job);
                }
            });
        }
    }

    // ---- messages ------------------------------------------------------------

    fn read_burst(&mut self) -> Result<(), GroupError> {
        for _ in 0..READ_BURST {
            let wanted = self.restart.is_none() && self.schedule.wants_message();
            let Some(read) = wanted.then(|| self.reader.try_next()).flatten() else { break };
            self.on_read(read)?;
        }
        Ok(())
    }

    fn on_read(&mut self, read: Read) -> Result<(), GroupError> {
        match read {
            Read::Message(message) => self.schedule.add_message(message),
            Read::Loss(loss) => {
                if let Incoming::Gap(gap) = &loss {
                    self.saver.note_change();
                    // Finished messages after the cursor can expire before the next dispatcher reads them again.
                    if self.schedule.note_gap(self.reader.start_of(gap), gap.count()) == 0 {
                        return Ok(());
                    }
                }
                self.worker.emit(ConsumerEvent::Loss(Box::new(loss)));
            }
            Read::CaughtUp => self.saver.note_change(),
            Read::Overflow => {
                self.read_again();
                return Ok(());
            }
            Read::End => return Err(GroupError::Left),
        }
        if self.reader.needs_mark() {
            self.advance();
        }
        Ok(())
    }

    fn on_dead_letter_stored(&mut self, position: Position) {
        self.schedule.on_dead_letter_stored(position);
        self.saver.note_change();
        self.dead_in_a_row += 1;
        if DEAD_IN_A_ROW_WARNINGS.contains(&self.dead_in_a_row) {
            self.worker.emit(ConsumerEvent::Warning(format!(
                "{} jobs in a row became dead letters: if a service that they need is down, stop the workers, or \
                 raise the attempts and the backoff",
                self.dead_in_a_row
            )));
        }
    }

    /// Replaces the reader by one that starts at the group's cursor.
    fn read_again(&mut self) {
        if let Some(place) = self.reader.place().filter(|_| self.restart.is_none()) {
            self.schedule.rewind(place.index);
            self.restart = Some(place);
        }
    }

    // ---- workers -------------------------------------------------------------

    fn on_frame(&mut self, worker: NodeId, frame: Frame) {
        let now = self.began.elapsed();
        match frame {
            Frame::Report(report) => {
                if self.schedule.has_suspect_on(worker) {
                    self.saver.write_ahead_from(self.began + now);
                } else if self.links.is_attached(worker) {
                    self.saver.note_result(self.began + now);
                }
                if report.outcome() == Outcome::Acknowledged {
                    self.dead_in_a_row = 0;
                }
                self.links.note_report(worker, &report);
                self.schedule.on_report(now, worker, &report);
            }
            Frame::Slots(slots) => {
                if let Some(running) = self.links.attach(worker) {
                    self.schedule.attach(now, worker, &running);
                    // An old report of missing messages must not fail this worker's wait to catch up.
                    if self.has_started && self.reader.is_incomplete() {
                        self.read_again();
                    }
                }
                self.schedule.set_slots(worker, JOBS_MAX.min(slots as usize));
                if slots == 0 {
                    self.saver.release();
                    self.links.outbox(worker).inspect(|outbox| outbox.push(Frame::Drained(true)));
                }
            }
            Frame::Handover(bytes) => _ = Checkpoint::parse(bytes).map(|checkpoint| self.merge(&checkpoint)),
            Frame::Job(_) | Frame::Saved(_) | Frame::Drained(_) | Frame::CaughtUp(_) => return,
        }
        self.saver.note_change();
    }

    /// Handles the end of a link. A worker that holds jobs keeps them for a lease, in which it can reconnect.
    fn on_link_ended(&mut self, worker: NodeId) {
        self.links.close(worker);
        if self.schedule.has_jobs_on(worker) {
            self.schedule.set_slots(worker, 0);
            self.links.expect(worker, Instant::now() + LEASE);
        } else {
            self.schedule.remove_worker(self.began.elapsed(), worker);
        }
        self.saver.note_change();
    }

    fn on_roster(&mut self, Roster { workers, .. }: &Roster) {
        let before = std::mem::replace(&mut self.announced, workers.clone());
        before.difference(workers).for_each(|worker| self.remove_worker(*worker));
        for &worker in workers.difference(&before).filter(|_| !self.has_started) {
            self.links.stop_expecting(worker);
            self.links.expect(worker, Instant::now() + LEASE);
        }
    }

    fn remove_worker(&mut self, worker: NodeId) {
        if self.links.is_attached(worker) || self.schedule.has_jobs_on(worker) {
            self.saver.note_change();
        }
        self.links.close(worker);
        self.links.stop_expecting(worker);
        self.schedule.remove_worker(self.began.elapsed(), worker);
    }

    // ---- checkpoints ---------------------------------------------------------

    /// Merges the progress of another dispatcher, and continues from its cursor if that is preferable.
    fn merge(&mut self, other: &Checkpoint) {
        let own = self.restart.clone().or_else(|| self.reader.place());
        let adopts = own.is_none_or(|own| other.place.preference() > own.preference());
        if adopts {
            self.schedule.rewind(0);
            self.restart = Some(other.place.clone());
        }
        self.schedule.merge(self.began.elapsed(), self.wall_ms(), &other.jobs, adopts);
        self.saver.note_change();
    }

    /// Moves the group's cursor up to its oldest unfinished message.
    fn advance(&mut self) {
        if let Some(index) = self.reader.caught_up_at() {
            self.schedule.note_caught_up(index);
        }
        let id_limit = self.reader.id_limit().filter(|_| self.schedule.can_hold_cursor());
        let cursor = self.reader.advance(self.schedule.oldest_unfinished().into_iter().chain(id_limit).min());
        self.schedule.compact(cursor);
    }

    /// Returns the current checkpoint, or `None` if a new group has not found its start yet.
    fn checkpoint(&mut self) -> Option<Checkpoint> {
        if self.restart.is_none() {
            self.advance();
        }
        let (place, names) = (self.restart.clone().or_else(|| self.reader.place())?, &self.settings.names);
        let (jobs, workers) = self.schedule.snapshot(self.began.elapsed(), self.wall_ms(), place.index);
        let checkpoint = Checkpoint {
            group: names.group().to_owned(),
            selection: names.selection().to_owned(),
            is_pattern: names.is_pattern(),
            dead_letter_channel: self.settings.dead_letters.as_str().to_owned(),
            place,
            jobs,
            workers,
            ..Checkpoint::empty()
        };
        Some(checkpoint.within(self.settings.mesh.max_message()))
    }

    /// Returns whether progress and dead letters count as saved only once an archive has them.
    fn needs_archive(&self) -> bool {
        self.reader.relies_on_archive() || self.settings.mesh.has_archive_for(self.settings.names.channels())
    }

    fn wall_ms(&self) -> u64 {
        unix_ms(self.settings.mesh.wall_time())
    }

    fn save(&mut self) {
        let Some(checkpoint) = self.checkpoint() else { return self.saver.postpone() };
        let saving = self.progress.save(&checkpoint, self.needs_archive());
        self.saver.start(Box::pin(saving), self.links.receipts(), checkpoint.encoded_len());
    }

    /// Ends the links after their queued jobs, so that the workers can report every assigned job to the next
    /// dispatcher. If this node resigns, it first saves a final checkpoint.
    async fn stop(mut self, ending: Ending) -> Option<Checkpoint> {
        self.saver.release();
        if matches!(ending, Ending::Resigned) && self.has_started {
            while let Ok(Some(Ok(position))) = timeout(CONFIRM_TIMEOUT, self.dead_letters.join_next()).await {
                self.schedule.on_dead_letter_stored(position);
            }
            self.schedule.remove_worker(self.began.elapsed(), self.settings.mesh.node_id());
            if let Some(checkpoint) = self.checkpoint() {
                let last = Checkpoint { is_final: true, ..checkpoint };
                let saving = self.progress.save(&last, self.needs_archive());
                if timeout(2 * CONFIRM_TIMEOUT, saving).await.is_ok_and(|saved| saved.is_ok()) {
                    self.links.receipts().send();
                }
            }
        }
        let _ = timeout(CONFIRM_TIMEOUT, self.links.finish()).await;
        self.checkpoint()
    }
}
