//! The dispatcher's subscription, and the cursors from which a successor could resume it.
//!
//! Each message gets a *read index*, which counts the messages before it. The reader periodically saves its
//! cursor as a *mark*. The group's cursor is the last mark before its oldest unfinished message.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use peerchannel::channel::{IncompleteReason, Lane};
use peerchannel::{Cursor, Gap, History, Incoming, Message, Subscription};
use tokio::time::Instant;

use super::checkpoint::Place;
use super::control::Reset;
use super::dead_letter;
use super::frames::JobFrame;
use super::id_window::IdWindow;
use super::position::{Position, Positions, unix_ms};
use super::schedule::Loaded;
use super::{GroupError, Settings, Start};

/// Number of messages after which the reader makes a mark, even if no checkpoint is due.
const MARK_INTERVAL: u64 = 1024;

/// Maximum number of marks. At the limit, a new mark replaces the newest.
const MARKS_MAX: usize = 16;

/// The bytes of cursor that each message pays for. A large cursor is saved less often.
const CURSOR_BYTES_PER_MESSAGE: u64 = 50;

/// Age at which a checkpoint gets a new cursor anyway, which has the archives' current watermarks.
const CURSOR_AGE_MAX: Duration = Duration::from_mins(10);

/// How much earlier than the time of a reset the history starts, since the request takes a moment.
const RESET_MARGIN: Duration = Duration::from_secs(1);

/// What the reader yields.
pub(super) enum Read {
    Message(Loaded),
    /// A gap, or a report that messages may be missing.
    Loss(Incoming),
    /// The history has been read. Live messages follow.
    CaughtUp,
    /// The subscription has dropped messages, so a new reader must start at the group's cursor.
    Overflow,
    /// This node has left the mesh.
    End,
}

pub(super) struct Reader {
    subscription: Subscription,
    positions: Positions,
    ids: IdWindow,
    /// The read index of the next message.
    index: u64,
    /// Read indexes with their cursors, oldest first. Empty until the history of a new group has begun.
    marks: VecDeque<(u64, Cursor)>,
    /// [`Place::start_ms`], or `None` until the first mark of a group that does not start with the oldest message.
    start_ms: Option<u64>,
    in_history: bool,
    /// Whether messages may be missing that can still arrive.
    is_incomplete: bool,
    /// Likewise, because an archive did not answer. The subscription tells when that has ended.
    is_unanswered: bool,
    /// Whether the history has given up on a replaced archive, before it yielded any message.
    has_lost_archive: bool,
    /// The publish time before which history is skipped, in ms since 1970.
    skip_before_ms: u64,
    /// The read index and the time of the last [`advance`](Self::advance). `None` if the next one is due.
    advanced: Option<(u64, Instant)>,
}

impl Reader {
    /// Starts reading at `place`, or else at the time that the group was reset to, or at the start of a new group.
    ///
    /// With an archive, messages that overflow the subscription can be read again. Without one, publishers
    /// must wait for the group instead.
    pub(super) async fn open(
        settings: &Settings,
        place: Option<&Place>,
        reset: &Reset,
    ) -> Result<Self, GroupError> {
        let mark = place.and_then(|place| Some((place.index, place.parse_cursor()?)));
        let history = match (&mark, reset.since_ms, settings.start) {
            (Some((_, cursor)), ..) => History::From(cursor.clone()),
            (None, Some(0), _) | (None, None, Start::Oldest) => History::Last(u32::MAX),
            (None, Some(since_ms), _) => {
                let age_ms = unix_ms(settings.mesh.wall_time()).saturating_sub(since_ms);
                History::Since(Duration::from_millis(age_ms) + RESET_MARGIN)
            }
            (None, None, Start::New) => History::Since(settings.joined.elapsed()),
            (None, None, Start::Since(age)) => History::Since(age.saturating_add(settings.joined.elapsed())),
        };
        let starts_at_oldest = history == History::Last(u32::MAX);
        let subscription = settings.names.subscribe(&settings.mesh).wait_for_keys();
        let subscription = if settings.mesh.has_archive_for(settings.names.channels()) {
            subscription
        } else {
            subscription.lossless()
        };
        Ok(Self {
            subscription: subscription.history_with_echo(history).await.map_err(|_| GroupError::Left)?,
            positions: Positions::default(),
            ids: mark.as_ref().map_or_default(|(index, cursor)| IdWindow::at(*index, cursor)),
            index: mark.as_ref().map_or(reset.first_index, |(index, _)| *index),
            marks: mark.into_iter().collect(),
            start_ms: place.map(|place| place.start_ms).or(starts_at_oldest.then_some(0)),
            in_history: true,
            is_incomplete: false,
            is_unanswered: false,
            has_lost_archive: false,
            skip_before_ms: if place.is_none() { reset.since_ms.unwrap_or(0) } else { 0 },
            advanced: None,
        })
    }

    /// Waits for the next item. Cancel safe.
    pub(super) async fn next(&mut self) -> Read {
        loop {
            let item = if self.in_history {
                self.subscription.next_in_history().await
            } else {
                self.subscription.next().await
            };
            match item.map(|item| self.convert(item)) {
                Some(Some(read)) => return read,
                Some(None) => {}
                None if self.in_history => {
                    self.in_history = false;
                    self.advanced = None;
                    self.mark();
                    self.forget_replaced_archive();
                    return Read::CaughtUp;
                }
                None => return Read::End,
            }
        }
    }

    /// Returns the next item if one is ready.
    pub(super) fn try_next(&mut self) -> Option<Read> {
        loop {
            let has_recovered = self.is_unanswered && self.subscription.has_recovered();
            let Some(item) = self.subscription.try_next() else {
                // Only now has the reader taken what the archive has supplied.
                self.is_unanswered &= !has_recovered;
                return None;
            };
            if let Some(read) = self.convert(item) {
                return Some(read);
            }
        }
    }

    /// Returns whether the history has been read.
    pub(super) const fn is_live(&self) -> bool {
        !self.in_history
    }

    /// Returns whether the subscription has reported that messages may be missing.
    pub(super) const fn is_incomplete(&self) -> bool {
        self.is_incomplete || self.is_unanswered
    }

    /// Returns the read index, if the reader has read every message that is known to exist.
    pub(super) fn caught_up_at(&self) -> Option<u64> {
        (!self.in_history && !self.is_incomplete()).then_some(self.index)
    }

    /// Returns whether [`advance`](Self::advance) is due.
    pub(super) fn needs_mark(&self) -> bool {
        self.marks.back().is_some_and(|(index, _)| self.index.saturating_sub(*index) >= MARK_INTERVAL)
    }

    /// Returns whether a checkpoint should get a new cursor instead of the last one, which has `bytes` bytes.
    pub(super) fn is_cursor_outdated(&self, bytes: usize) -> bool {
        self.advanced.is_none_or(|(index, time)| {
            let messages = self.index.saturating_sub(index);
            messages.saturating_mul(CURSOR_BYTES_PER_MESSAGE) >= bytes as u64
                || time.elapsed() >= CURSOR_AGE_MAX
        })
    }

    /// Returns a new read index, for a message that comes from another channel.
    pub(super) const fn take_index(&mut self) -> u64 {
        let index = self.index;
        self.index = index.saturating_add(1);
        index
    }

    /// Makes a mark, and moves the group's cursor to the last mark at or before the read index `limit`. Returns
    /// the cursor's read index.
    pub(super) fn advance(&mut self, limit: u64) -> u64 {
        self.advanced = Some((self.index, Instant::now()));
        self.mark();
        while self.marks.get(1).is_some_and(|(index, _)| *index <= limit) {
            self.marks.pop_front();
        }
        self.marks.front().map_or(0, |(index, _)| *index)
    }

    /// Returns the read index that the group's cursor should not pass, so that it loses no recent message id.
    pub(super) fn id_limit(&mut self) -> Option<u64> {
        // In a backlog, a retry may still be unread, however old it is.
        if self.caught_up_at().is_some() {
            self.ids.expire(unix_ms(SystemTime::now()));
        }
        self.ids.cursor_limit()
    }

    /// Returns the position of a gap's first message.
    pub(super) fn start_of(&mut self, gap: &Gap) -> Position {
        self.positions.at((gap.from, gap.epoch, &gap.channel), gap.first)
    }

    /// Returns the group's cursor, once it has one.
    pub(super) fn place(&self) -> Option<Place> {
        let (index, cursor) = self.marks.front()?;
        Some(Place { cursor: cursor.to_bytes().into(), index: *index, start_ms: self.start_ms? })
    }

    /// Returns whether the group has ever read from an archive.
    pub(super) fn relies_on_archive(&self) -> bool {
        self.marks.back().is_some_and(|(_, cursor)| cursor.relies_on_archive())
    }

    fn convert(&mut self, item: Incoming) -> Option<Read> {
        match item {
            Incoming::Message(message)
                if message.history && unix_ms(message.published) < self.skip_before_ms =>
            {
                None
            }
            Incoming::Message(message) if message.lane == Lane::Reliable && message.sequence.get() > 0 => {
                if self.marks.is_empty() {
                    self.mark_before(&message);
                }
                let mut job = Box::new(JobFrame::new(self.positions.of(&message), &message));
                dead_letter::restore_key(&mut job);
                let index = self.take_index();
                self.ids.note_read(index, job.id_record.map(|id| id.published_ms));
                Some(Read::Message(Loaded { index, job }))
            }
            Incoming::Message(_) => None,
            Incoming::Lagged(_) if !self.marks.is_empty() => Some(Read::Overflow),
            loss => {
                self.advanced = None;
                match &loss {
                    Incoming::Gap(_) => {}
                    Incoming::Incomplete(report) => self.note_incomplete(report.reason),
                    _ => self.is_incomplete = true,
                }
                Some(Read::Loss(loss))
            }
        }
    }

    fn note_incomplete(&mut self, reason: IncompleteReason) {
        match reason {
            // A subscription that waits for a key skips nothing.
            IncompleteReason::KeyMissing => {}
            IncompleteReason::ArchiveReplaced => {
                self.has_lost_archive = self.marks.front().is_some_and(|(index, _)| *index == self.index);
            }
            IncompleteReason::HistoryUnanswered => self.is_unanswered = true,
            _ => self.is_incomplete = true,
        }
    }

    /// Gives older marks the start time with which the subscription has skipped what only a replaced archive knew.
    /// A job that holds the cursor back would otherwise cause that report in every run.
    fn forget_replaced_archive(&mut self) {
        if self.has_lost_archive
            && let Some(since_ms) = self.marks.back().map(|(_, cursor)| cursor.since_ms)
        {
            self.marks.iter_mut().for_each(|(_, cursor)| cursor.since_ms = since_ms);
        }
    }

    fn mark(&mut self) {
        if let Some(cursor) = self.subscription.cursor() {
            self.push_mark(cursor);
        }
    }

    /// Makes the first mark of a new group. The subscription's cursor is already past its first message.
    fn mark_before(&mut self, first: &Message) {
        if let Some(mut cursor) = self.subscription.cursor() {
            let stream = (cursor.author(first.from, &first.channel), first.epoch);
            cursor.positions.insert(stream, first.sequence.previous());
            cursor.take_message_ids();
            self.push_mark(cursor);
        }
    }

    fn push_mark(&mut self, cursor: Cursor) {
        self.start_ms.get_or_insert(cursor.since_ms);
        if self.marks.len() == MARKS_MAX || self.marks.back().is_some_and(|(index, _)| *index == self.index) {
            self.marks.pop_back();
        }
        self.marks.push_back((self.index, cursor));
    }
}
