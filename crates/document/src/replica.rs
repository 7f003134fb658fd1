//! [`Replica`], the protocol of one open document: a state machine without clock or I/O.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use peerchannel::{Message, NodeId};
use prost::Message as _;

use crate::STATE_MAX;
use crate::editors::Editors;
use crate::event::{Change, Event, Problem, Status};
use crate::format::{Part, Session, Signal, Snapshot, Update, Versions};
use crate::inbox::Inbox;
use crate::progress::{Facts, Progress};
use crate::received::Received;
use crate::schedule::{Need, Schedule};
use crate::values::{Scope, Values};
use crate::writer::{Context, Write, Writer};

/// The number of heads at which a snapshot is due, because every update repeats them.
const HEADS_MAX: usize = 32;

/// Maximum number of heads or wants in a signal, which leaves most of its 32 KiB for the presence.
const SIGNALED_MAX: usize = 256;

/// The present, as the time since the document was opened and by the wall clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Now {
    pub(crate) elapsed: Duration,
    pub(crate) wall_time: SystemTime,
}

#[derive(Debug)]
pub(crate) struct Replica {
    session: Session,
    received: Received,
    values: Values,
    writer: Writer,
    editors: Editors,
    progress: Progress,
    inbox: Inbox,
    reading: Reading,
    schedule: Schedule,
    asked: Option<Asked>,
    /// What this session's last snapshot covers.
    covered: Versions,
    /// The heads that the mesh lacks, and that a snapshot must supply.
    owed: Option<Versions>,
    /// Whether an editor has asked for what this one can supply. It asks again if another's snapshot does not help.
    is_wanted: bool,
    /// Whether an archive has yet to store the last write.
    is_unstored: bool,
    /// Whether the local copy has edits from before it was loaded.
    has_early_edits: bool,
    /// Whether it has edits that only a snapshot can publish.
    has_unwritten_edits: bool,
    /// Whether the program has said that no change in its copy waits for another.
    is_self_contained: bool,
    may_publish: bool,
    is_closing: bool,
    /// The requests and the presence of the next signal.
    signal: Signal,
    is_signal_due: bool,
}

#[derive(Debug)]
enum Reading {
    Due,
    /// The values are being listed, which also shows whether the mesh still has what this node had.
    Listing {
        expected: Versions,
        found: Box<Received>,
        has_loss: bool,
    },
    Live,
}

/// What the replica had when it asked the program for its copy.
#[derive(Debug)]
struct Asked {
    covers: Versions,
    needs: Versions,
    is_complete: bool,
}

impl Replica {
    pub(crate) fn new(session: Session, max_message: usize, may_publish: bool) -> Self {
        Self {
            session,
            received: Received::new(session),
            values: Values::default(),
            writer: Writer::new(session, max_message),
            editors: Editors::default(),
            progress: Progress::default(),
            inbox: Inbox::new(),
            reading: Reading::Due,
            schedule: Schedule::new(),
            asked: None,
            covered: Versions::default(),
            owed: None,
            is_wanted: false,
            is_unstored: false,
            has_early_edits: false,
            has_unwritten_edits: false,
            is_self_contained: false,
            may_publish,
            is_closing: false,
            signal: Signal { session, ..Signal::default() },
            is_signal_due: false,
        }
    }

    // ---- the program ---------------------------------------------------------

    pub(crate) fn update(&mut self, now: Now, data: Bytes) {
        if self.inbox.is_loading() {
            self.has_early_edits = true;
            return;
        }
        if data.is_empty() {
            return;
        }
        self.schedule.note_edit(now.elapsed);
        if self.has_unwritten_edits {
            return;
        }
        if !self.may_publish {
            self.report(Problem::ReadOnly);
        }
        // A copy from an earlier run may have all that the missing snapshot had.
        let replaces_snapshot = !self.inbox.is_open() && self.received.lacks_snapshot();
        let Some(level) = self.writer.level_for(&data).filter(|_| self.may_publish && !replaces_snapshot)
        else {
            self.has_unwritten_edits = true;
            return;
        };
        let needs = self.received.needs();
        let clock = self.received.add_own(self.session);
        let number = self.received.have().of(self.session);
        let context = Context {
            wall_time: now.wall_time,
            number,
            needs,
            needs_snapshot: self.received.has_snapshot(),
            values: &mut self.values,
        };
        self.writer.write_update(level, Update { clock, data }, context);
    }

    pub(crate) fn snapshot(&mut self, now: Now, state: Bytes) {
        let Some(Asked { mut covers, mut needs, is_complete }) = self.asked.take() else { return };
        let complete_at = is_complete.then_some(now.wall_time);
        self.schedule.note_measured();
        if self.need(now, Some(state.len())) == Need::None {
            return;
        }
        if state.len() > STATE_MAX {
            self.schedule.note_too_large();
            self.has_unwritten_edits &= !self.is_closing;
            let size = state.len();
            let reason =
                format!("it has {size} bytes, and the limit is {STATE_MAX}: delete some of its content");
            return self.report(Problem::Unpublished(reason));
        }
        metrics::counter!("peerchannel_document_snapshots_total").increment(1);
        let own = self.received.have().of(self.session);
        covers.set(self.session, own);
        needs.set(self.session, own);
        let clock = self.received.add_own(self.session);
        let number = self.received.have().of(self.session);
        self.received.adopt((self.session, number), &covers);
        self.covered = covers.clone();
        let snapshot = Snapshot {
            covers: covers.clone(),
            state: Update { clock, data: state },
            lost: self.received.lost().clone(),
        }
        .encode_to_vec()
        .into();
        let context = Context {
            wall_time: now.wall_time,
            number,
            needs,
            needs_snapshot: self.received.has_snapshot(),
            values: &mut self.values,
        };
        let scope = Scope { covered: &covers, complete_at };
        self.writer.write_snapshot(&snapshot, std::mem::take(&mut self.has_unwritten_edits), &scope, context);
        self.owed = None;
        self.is_wanted = false;
    }

    pub(crate) fn set_presence(&mut self, client: u64, presence: Bytes) {
        self.signal.client = client;
        self.signal.presence = presence;
        self.is_signal_due = true;
    }

    pub(crate) const fn confirm_self_contained(&mut self) {
        self.is_self_contained = true;
    }

    pub(crate) const fn close(&mut self) {
        self.is_closing = true;
        self.is_signal_due = true;
    }

    /// Closes the document of a program that handles no further event.
    pub(crate) fn abandon(&mut self) {
        if self.awaits_edits() {
            self.report(Problem::Unpublished(
                "it was dropped before it had taken the local edits".to_owned(),
            ));
        }
        self.has_early_edits = false;
        self.has_unwritten_edits = false;
        self.close();
    }

    pub(crate) fn next_event(&mut self, now: Now) -> Option<Event> {
        let status = self.progress.status();
        let is_last_chance = self.is_closing && self.may_publish && self.has_unwritten_edits;
        let is_reading =
            status != Status::Offline && !matches!(self.reading, Reading::Live) && !is_last_chance;
        let event = self.inbox.next(is_reading);
        if matches!(event, Some(Event::Loaded(_) | Event::Changes(_))) {
            self.is_self_contained = false;
        }
        if event.is_some() || self.inbox.is_loading() {
            return event;
        }
        if self.asked.is_none() && (is_last_chance || (!is_reading && self.schedule.is_due(now.elapsed))) {
            let covers = if self.can_cover_all() { self.received.have() } else { &self.covered }.clone();
            let mut needs = self.received.heads().clone();
            needs.merge(self.received.missing());
            self.asked = Some(Asked { covers, needs, is_complete: status == Status::Synced });
            return Some(Event::SnapshotWanted);
        }
        self.inbox.announce(status)
    }

    /// Returns whether local edits have yet to come from the program.
    pub(crate) fn awaits_edits(&self) -> bool {
        self.may_publish && (self.has_unwritten_edits || (self.has_early_edits && !self.inbox.is_open()))
    }

    pub(crate) fn has_unpublished(&self) -> bool {
        self.awaits_edits() || (self.may_publish && (self.is_unstored || !self.writer.is_idle()))
    }

    pub(crate) const fn is_closing(&self) -> bool {
        self.is_closing
    }

    // ---- the mesh ------------------------------------------------------------

    /// Handles a value. `is_sibling` selects the sessions that this node has open. Their values are never deleted
    /// here, because within one stream a deletion also supersedes the values with later dates.
    pub(crate) fn on_value(&mut self, now: Now, message: Message, is_sibling: impl Fn(Session) -> bool) {
        let Message { from, key, published: date, payload, own, .. } = message;
        if payload.is_empty() {
            return self.values.delete(&key, date);
        }
        let bytes = payload.len();
        let part = match Part::parse(payload) {
            Ok(part) => part,
            Err(reason) => return self.report(Problem::Malformed { from, reason }),
        };
        if let Reading::Listing { found, .. } = &mut self.reading {
            // An error is reported below.
            let _ = found.add(part.clone());
        }
        if part.session == self.session {
            return;
        }
        if !(own && is_sibling(part.session)) {
            self.values.insert(&key, date, &part, bytes);
        }
        if let Some(piece) = &part.piece {
            self.progress.note_piece(now.elapsed);
            let is_last = piece.index + 1 == piece.count;
            if matches!(self.reading, Reading::Live) && !self.has_unwritten_edits {
                self.schedule.note_piece(now.elapsed, is_last);
                self.is_wanted &= !is_last;
            }
            self.owed.take_if(|owed| is_last && part.needs.covers(owed));
        }
        match self.received.add(part) {
            Ok(updates) => self.inbox.add_changes(from, updates),
            Err(reason) => self.report(Problem::Malformed { from, reason }),
        }
    }

    pub(crate) fn on_signal(&mut self, from: NodeId, payload: Bytes) {
        let signal = match Signal::decode(payload) {
            Ok(signal) if signal.session == self.session => return,
            Ok(signal) => signal,
            Err(error) => return self.report(Problem::Malformed { from, reason: error.to_string() }),
        };
        self.editors.note(from, &signal);
        self.is_signal_due |= signal.is_greeting;
        let can_supply = |(session, number)| {
            number <= self.received.have().of(session) && (session == self.session || self.can_cover_all())
        };
        if !self.is_wanted && signal.wants.iter().any(can_supply) {
            self.is_wanted = true;
            self.schedule.note_request();
        }
        if signal.presence.is_empty() {
            return;
        }
        self.inbox.add_notice(if signal.is_closing {
            Event::Absent { client: signal.client }
        } else {
            Event::Presence(Change { from, data: signal.presence })
        });
    }

    /// Handles a report that messages are missing. With an archive, the subscription then fetches the changed values.
    pub(crate) fn on_loss(&mut self, is_archived: bool) {
        match &mut self.reading {
            Reading::Listing { has_loss, .. } => *has_loss = true,
            _ if is_archived => {}
            _ => self.read_again(),
        }
    }

    pub(crate) fn on_gone(&mut self, is_gone: impl Fn(NodeId) -> bool) {
        for client in self.editors.remove(is_gone) {
            self.inbox.add_notice(Event::Absent { client });
        }
    }

    pub(crate) fn on_offline(&mut self) {
        self.progress.note_offline();
        self.reading = Reading::Live;
    }

    pub(crate) const fn set_may_publish(&mut self, may_publish: bool) {
        self.may_publish = may_publish;
    }

    /// Makes the other members, of which some may be new, hear from this editor.
    pub(crate) const fn greet(&mut self) {
        self.is_signal_due = true;
    }

    pub(crate) fn read_again(&mut self) {
        self.progress.begin_reading();
        self.reading = Reading::Due;
    }

    /// Returns `Some` if the driver must list the values anew, with whether it must ask every source.
    pub(crate) fn begin_listing(&mut self) -> Option<bool> {
        if !matches!(self.reading, Reading::Due) {
            return None;
        }
        metrics::counter!("peerchannel_document_loads_total").increment(1);
        let mut expected = self.received.have().clone();
        expected.set(self.session, self.writer.written());
        self.reading = Reading::Listing { expected, found: Box::default(), has_loss: false };
        Some(self.progress.is_repairing())
    }

    /// Handles the end of the listing. Until `listens_until`, only another editor can confirm that it was complete.
    pub(crate) fn end_listing(&mut self, listens_until: Duration) {
        let Reading::Listing { expected, found, has_loss } = &self.reading else { return };
        if !found.have().covers(expected) {
            self.owed = Some(self.received.heads().clone());
        }
        self.progress.end_reading(!has_loss, listens_until);
        self.reading = Reading::Live;
        self.signal.is_greeting = true;
        self.is_signal_due = true;
    }

    pub(crate) fn report(&mut self, problem: Problem) {
        tracing::warn!("{problem}");
        metrics::counter!("peerchannel_document_problems_total", "code" => problem.code()).increment(1);
        self.inbox.add_notice(Event::Problem(problem));
    }

    pub(crate) const fn has_room(&self) -> bool {
        !self.inbox.is_full()
    }

    pub(crate) fn next_write(&mut self) -> Option<Write> {
        self.writer.next().filter(|_| self.may_publish)
    }

    pub(crate) fn note_published(&mut self, write: &Write) {
        self.writer.note_published(write);
        self.is_unstored = true;
    }

    pub(crate) const fn note_stored(&mut self) {
        self.is_unstored = false;
    }

    pub(crate) fn next_signal(&mut self) -> Option<Signal> {
        if !self.may_publish || !std::mem::take(&mut self.is_signal_due) {
            return None;
        }
        let heads = self.received.heads();
        Some(Signal {
            heads: heads.iter().take(SIGNALED_MAX).collect(),
            is_synced: self.progress.status() == Status::Synced && heads.len() <= SIGNALED_MAX,
            is_greeting: std::mem::take(&mut self.signal.is_greeting),
            wants: std::mem::take(&mut self.signal.wants),
            is_closing: self.is_closing,
            ..self.signal.clone()
        })
    }

    // ---- time ----------------------------------------------------------------

    /// Draws the conclusions from all that has happened. Call it after every other method, and at the timeout.
    pub(crate) fn settle(&mut self, now: Now) {
        let have = self.received.have();
        let mut missing = self.editors.beyond(have);
        let is_offered = !missing.is_empty();
        missing.merge(self.received.missing());
        let before = self.progress.status();
        let facts = Facts { have, missing, has_witness: self.editors.any_is_synced() };
        if let Some(wants) = self.progress.update(now.elapsed, facts) {
            tracing::debug!(?wants, "a document is incomplete, or a source has failed");
            let is_usable = self.is_self_contained && !self.received.lacks_snapshot();
            if self.progress.is_exhausted() && is_usable && !is_offered && !wants.is_empty() {
                self.received.give_up();
                self.owed = Some(self.received.heads().clone());
                self.report(Problem::Lost);
                return self.settle(now);
            }
            self.signal.wants = wants.iter().take(SIGNALED_MAX).collect();
            self.is_signal_due = true;
            if !is_offered || !self.may_publish {
                self.read_again();
            }
        }
        let status = self.progress.status();
        self.is_signal_due |= (before == Status::Synced) != (status == Status::Synced);
        if status == Status::Incomplete && before != status {
            self.report(Problem::Incomplete);
        }
        let is_free = self.asked.is_none() && !self.writer.is_writing_snapshot();
        let need = if is_free { self.need(now, None) } else { Need::None };
        self.schedule.update(now.elapsed, need, self.editors.rank(self.session));
    }

    pub(crate) fn next_timeout(&self, now: Now) -> Option<Duration> {
        self.schedule.next_timeout(now.elapsed).into_iter().chain(self.progress.next_timeout()).min()
    }

    /// Returns whether a snapshot would contain all that was received. A CRDT may omit the changes that wait for others.
    fn can_cover_all(&self) -> bool {
        self.received.missing().is_empty() || self.is_self_contained
    }

    /// Returns how much a snapshot is needed. `size` is that of the document, if it has just been measured.
    fn need(&self, now: Now, size: Option<usize>) -> Need {
        if !self.may_publish {
            return Need::None;
        }
        if self.has_unwritten_edits || self.writer.is_filling() {
            return Need::Own;
        }
        // A document that is due to be measured may be empty by now.
        let size = size.or(self.schedule.wants_measure(now.elapsed).then_some(0));
        let scope = Scope { covered: self.received.have(), complete_at: Some(now.wall_time) };
        let is_smaller = self.progress.status() == Status::Synced
            && (self.received.heads().len() > HEADS_MAX || self.values.are_bloated(&scope, size));
        let is_owed = self.owed.is_some() && self.received.missing().is_empty();
        if is_smaller || is_owed || self.is_wanted { Need::Shared } else { Need::None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Session = 2;

    /// Returns a synced replica with an edit of 20 kB, whose turn for a snapshot comes after that of one other editor.
    fn second_editor() -> Replica {
        let mut replica = Replica::new(OWN, 1 << 20, true);
        replica.begin_listing();
        replica.end_listing(Duration::ZERO);
        hear(&mut replica, 0, Signal::default());
        assert!(!wants_snapshot(&mut replica, 0));
        replica.update(at(0), vec![0; 20_000].into());
        replica.settle(at(0));
        replica
    }

    fn at(ms: u64) -> Now {
        let elapsed = Duration::from_millis(ms);
        Now { elapsed, wall_time: SystemTime::UNIX_EPOCH + elapsed }
    }

    fn hear(replica: &mut Replica, ms: u64, signal: Signal) {
        let signal = Signal { session: 1, is_synced: true, ..signal };
        replica.on_signal(NodeId::from_bytes([1; 32]), signal.encode_to_vec().into());
        replica.settle(at(ms));
    }

    fn wants_snapshot(replica: &mut Replica, ms: u64) -> bool {
        std::iter::from_fn(|| replica.next_event(at(ms))).any(|event| matches!(event, Event::SnapshotWanted))
    }

    #[test]
    fn turn_to_answer_a_request_counts_from_the_first_request() {
        assert!(wants_snapshot(&mut second_editor(), 2000), "it measures the document");

        let mut replica = second_editor();
        for ms in [1500, 3000] {
            hear(&mut replica, ms, Signal { wants: [(OWN, 1)].into_iter().collect(), ..Signal::default() });
        }
        assert!(!wants_snapshot(&mut replica, 3400));
        assert!(wants_snapshot(&mut replica, 3500));
    }

    #[test]
    fn synced_editor_asks_for_no_snapshot_while_the_mesh_may_still_repair_an_update() {
        let mut replica = second_editor();
        hear(&mut replica, 0, Signal { heads: [(1, 1)].into_iter().collect(), ..Signal::default() });
        for (ms, asks) in [(14_000, false), (15_000, true)] {
            replica.settle(at(ms));
            assert_eq!(replica.next_signal().is_some_and(|signal| !signal.wants.is_empty()), asks, "{ms} ms");
        }
    }
}
