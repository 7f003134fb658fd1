//! The position of a persistent session in the mesh's messages.
//!
//! The position is a checkpoint from before every message that the client has yet to acknowledge, and *marks* for
//! the streams in which it has acknowledged later ones. A replay from the checkpoint that skips the marks
//! therefore rebuilds the session's queue, on any listener.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::checkpoints::{Checkpoint, Checkpoints, Slot};
use super::context::Context;
use super::copies::Copies;
use super::queue::{Entry, Queue};
use crate::message::Position;
use crate::record::ProgressRecord;

/// How long after a mark's last change a checkpoint is assumed to cover its message. A checkpoint can lag behind
/// this listener's own publishes, and further behind what a replay or another listener has seen. A mark that is
/// dropped too early can only cause a duplicate.
const LIVE_MARGIN_MS: u64 = 10_000;
const REPLAY_MARGIN_MS: u64 = 60_000;

/// Maximum number of marks in memory and in a record (guesses).
const MARKS_MAX: usize = 65_536;
const SAVED_MARKS_MAX: usize = 16_384;

/// Number of message ids in the record of a session without a pin. The floor's cursor soon has them too.
const FLOOR_IDS_MAX: usize = 16;

/// The number of a replay.
pub(crate) type ReplayId = u64;

#[derive(Debug, Default)]
struct Mark {
    queued: u64,
    acknowledged: u64,
    needed_until_ms: u64,
}

/// ```text
///  adopted ─► Behind ─ connected, and the queue is short ─► Replaying ─► Live
///               ▲ ▲                                            │          │
///               │ └──── disconnected, or the queue is full ────┘          │
///               └─────────────────── the queue is full ───────────────────┘
/// ```
#[derive(Debug)]
enum Backlog {
    /// The queue has every message that the client has yet to get.
    Live,
    /// Messages since this slot are only in the mesh.
    Behind(Slot),
    Replaying {
        id: ReplayId,
        since: Slot,
        /// The live messages that follow the replay.
        held: Queue,
        /// The slot of the first live message that `held` had no room for.
        missed: Option<Slot>,
        is_stalled: bool,
    },
}

#[derive(Debug)]
pub(super) struct SessionPosition {
    /// The session's checkpoint, if the listener's floor is too new for it.
    pin: Option<Arc<Checkpoint>>,
    marks: BTreeMap<u64, Mark>,
    copies: Copies,
    backlog: Backlog,
    /// Whether a mark has advanced since the last checkpoint.
    has_advanced: bool,
    /// Whether the session was adopted, and no replay has begun since.
    is_new: bool,
}

impl SessionPosition {
    pub(super) fn new() -> Self {
        Self {
            pin: None,
            marks: BTreeMap::new(),
            copies: Copies::default(),
            backlog: Backlog::Live,
            has_advanced: false,
            is_new: false,
        }
    }

    pub(super) fn restore(record: &ProgressRecord, pin: Arc<Checkpoint>, now_ms: u64) -> Self {
        let mark = |last: &u64| Mark {
            queued: *last,
            acknowledged: *last,
            needed_until_ms: now_ms + REPLAY_MARGIN_MS,
        };
        let marks = record.streams.iter().copied().zip(record.acknowledged.iter().map(mark)).collect();
        let copies = Copies::restore(&record.message_ids);
        Self {
            backlog: Backlog::Behind(pin.slot()),
            pin: Some(pin),
            marks,
            copies,
            has_advanced: false,
            is_new: true,
        }
    }

    pub(super) fn record(&self, checkpoints: &Checkpoints) -> ProgressRecord {
        let marks = self.marks.iter().filter(|(_, mark)| mark.acknowledged > 0).take(SAVED_MARKS_MAX);
        let (streams, acknowledged) = marks.map(|(stream, mark)| (*stream, mark.acknowledged)).unzip();
        let is_acknowledged =
            |id: Position| self.marks.get(&id.series).is_none_or(|mark| id.number <= mark.acknowledged);
        let ids_max = if self.pin.is_some() { usize::MAX } else { FLOOR_IDS_MAX };
        ProgressRecord {
            message_ids: self.copies.acknowledged(is_acknowledged).take(ids_max).collect(),
            pin: self.pin.as_ref().and_then(|pin| checkpoints.index_of(pin)),
            checkpoint_ms: self.checkpoint(checkpoints).record().wall_ms,
            streams,
            acknowledged,
            flights: Vec::new(),
        }
    }

    pub(super) fn checkpoint<'a>(&'a self, checkpoints: &'a Checkpoints) -> &'a Arc<Checkpoint> {
        self.pin.as_ref().unwrap_or(checkpoints.floor())
    }

    /// Takes a tracked live message, and returns it if it may be queued now.
    pub(super) fn screen_live(&mut self, entry: Entry, slot: Slot, limit: usize) -> Option<Entry> {
        let Backlog::Replaying { held, missed, .. } = &mut self.backlog else { return Some(entry) };
        if missed.is_none() && held.has_room(&entry, limit) {
            held.push(entry, 0);
        } else {
            missed.get_or_insert(slot);
        }
        None
    }

    /// Returns whether to queue a tracked message, and marks it if so. Without room, the session falls behind.
    pub(super) fn admit(&mut self, entry: &Entry, has_room: bool, now_ms: u64) -> bool {
        let (Some((id, slot)), message_id) = (entry.tracking(), entry.message.message_id) else {
            return false;
        };
        let is_known = self.marks.get(&id.series).is_some_and(|mark| id.number <= mark.queued)
            || message_id.is_some_and(|id| self.copies.contains(id));
        if is_known || self.is_behind() {
            return false;
        }
        if !has_room {
            self.backlog = Backlog::Behind(self.missing_since().unwrap_or(slot));
            return false;
        }
        if self.marks.len() < MARKS_MAX || self.marks.contains_key(&id.series) {
            let margin = if self.is_live() { LIVE_MARGIN_MS } else { REPLAY_MARGIN_MS };
            let mark = self.marks.entry(id.series).or_default();
            mark.queued = id.number;
            mark.needed_until_ms = mark.needed_until_ms.max(now_ms + margin);
        }
        if let Some(message_id) = message_id {
            self.copies.insert(message_id, id);
        }
        true
    }

    pub(super) fn note_acknowledged(&mut self, id: Position) {
        if let Some(mark) = self.marks.get_mut(&id.series) {
            mark.acknowledged = mark.acknowledged.max(id.number);
            self.has_advanced = true;
        }
    }

    pub(super) fn begin_replay(&mut self, id: ReplayId) {
        self.is_new = false;
        if let Backlog::Behind(since) = self.backlog {
            self.backlog =
                Backlog::Replaying { id, since, held: Queue::default(), missed: None, is_stalled: false };
        }
    }

    /// Returns the slot for the messages of a replay, or `None` if the session is not part of it.
    pub(super) const fn slot_in(&self, replay: ReplayId) -> Option<Slot> {
        match self.backlog {
            Backlog::Replaying { id, since, .. } if id == replay => Some(since),
            _ => None,
        }
    }

    /// Leaves a replay before its end.
    pub(super) fn leave_replay(&mut self) {
        if let Some(since) = self.missing_since() {
            self.backlog = Backlog::Behind(since);
        }
    }

    /// Completes a replay, and moves the live messages that arrived meanwhile to `queue`.
    pub(super) fn finish_replay(&mut self, queue: &mut Queue, limit: usize, now_ms: u64) {
        let Backlog::Replaying { mut held, missed, .. } = std::mem::replace(&mut self.backlog, Backlog::Live)
        else {
            return;
        };
        while let Some(entry) = held.pop(now_ms) {
            if self.admit(&entry, queue.has_room(&entry, limit), now_ms) {
                queue.push(entry, now_ms);
            }
        }
        if let Some(slot) = missed
            && self.is_live()
        {
            self.backlog = Backlog::Behind(slot);
        }
    }

    /// Moves the position after a new checkpoint. `queued` is the slot of the oldest unacknowledged message.
    /// Returns whether the session's record is outdated.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context,
        checkpoints: &mut Checkpoints,
        queued: Option<Slot>,
    ) -> bool {
        let oldest = queued.into_iter().chain(self.missing_since()).min();
        let pin = oldest.filter(|slot| *slot < checkpoints.floor().slot());
        let pin = pin.map(|slot| checkpoints.pin(cx, slot, self.pin.as_ref()));
        let has_moved = pin.as_ref().map(Arc::as_ptr) != self.pin.as_ref().map(Arc::as_ptr);
        self.pin = pin;
        if self.is_live() {
            let covered_ms = self.checkpoint(checkpoints).taken_ms();
            self.marks.retain(|_, mark| mark.needed_until_ms >= covered_ms);
            if self.marks.is_empty() && self.pin.is_none() {
                self.copies.clear();
            }
        }
        std::mem::take(&mut self.has_advanced) || has_moved
    }

    const fn missing_since(&self) -> Option<Slot> {
        match self.backlog {
            Backlog::Live => None,
            Backlog::Behind(since) | Backlog::Replaying { since, .. } => Some(since),
        }
    }

    /// Notes that the replay has yielded all that it can for now. It may wait for an archive for minutes.
    pub(super) const fn stall_replay(&mut self) {
        if let Backlog::Replaying { is_stalled, .. } = &mut self.backlog {
            *is_stalled = true;
        }
    }

    /// Returns whether a replay is about to yield earlier messages.
    pub(super) const fn awaits_replay(&self) -> bool {
        matches!(self.backlog, Backlog::Behind(_) | Backlog::Replaying { is_stalled: false, .. })
    }

    pub(super) const fn is_new(&self) -> bool {
        self.is_new
    }

    pub(super) const fn is_live(&self) -> bool {
        matches!(self.backlog, Backlog::Live)
    }

    /// Returns whether the session's checkpoint is older than the listener's floor, or may be.
    pub(super) const fn is_lagging(&self) -> bool {
        self.pin.is_some() || !self.is_live()
    }

    pub(super) const fn is_behind(&self) -> bool {
        matches!(self.backlog, Backlog::Behind(_))
    }

    pub(super) const fn held_cost(&self) -> usize {
        if let Backlog::Replaying { held, .. } = &self.backlog { held.cost() } else { 0 }
    }
}
