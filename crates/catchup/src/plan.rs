//! Replay planning: which messages of each stream to read, and from which source.
//!
//! The first plan converts the requested history into a cursor: stream positions and a start time. Later
//! plans read a stream that has no position from that time on, except for messages that a watermark covers.

use std::collections::{BTreeMap, BTreeSet};

use peerchannel_mesh::{CLOCKS_DIFFER_MS, History, Reader};
use peerchannel_wire::limits::{CURSOR_STREAMS_MAX, WIDE_CURSOR_STREAMS_MAX};
use peerchannel_wire::{
    ChannelName, Channels, Cursor, Listed, LoggedBatch, NodeId, Position, ReplayQuery, Sequence, StreamId,
    Window,
};

use crate::awaited::Awaited;
use crate::checkpoint::{Checkpoint, Purge};
use crate::draft::{CursorAdditions, Draft, Live};
use crate::env::{Cut, Standing};
use crate::ledger::{Advance, Ledger, NAMED_MAX, RightsReview};
use crate::part::Part;
use crate::placement::{self, Resumption, begin, choose_leader, has_scans, live_after};
use crate::plain::Plain;
use crate::positions::Positions;
use crate::predecessors::{Now, Predecessors};
use crate::question::{GRACE, Question, Recall};
use crate::shortfall::{self, Selected};
use crate::survey::{Offer, Survey};
use crate::time::millis;

/// Number of stream positions above which a subscription without a cursor replaces them with watermarks.
const PLAIN_NAMED_MAX: usize = 4096;

/// Age at which a cursor may drop a stream that no source has (a guess: partitions heal sooner).
const PURGE_AFTER_MS: u64 = 24 * 3600 * 1000;

/// The read state of one subscription's replay.
#[derive(Debug)]
pub(crate) struct Planner {
    /// The history to fetch (last N messages, or since a time). `None` once planned, or if resuming a cursor.
    window: Option<Window>,
    positions: Positions,
    ledger: Ledger,
    /// This node's id, if the replay must skip the node's own messages because `echo` is off.
    silent: Option<NodeId>,
    /// The state that decides where catch-up starts. `None` if the subscription requested history.
    plain: Option<Plain>,
    predecessors: Predecessors,
    /// The number by which `window` exceeds a request for the last N messages.
    widened_by: u32,
    /// A request for the last N messages for which the sources had too few. Kept until an archive answers.
    unfilled: Option<Window>,
    /// When the subscription began, or the start time of the cursor that it resumes, in ms since 1970.
    began_ms: u64,
    /// Whether an archive is expected to supply history, but none has answered yet.
    is_unsurveyed: bool,
    /// Whether `began_ms` has been corrected for the skew between this node's clock and an archive's.
    is_calibrated: bool,
    /// Number of positions not covered by a watermark above which old, unavailable streams are dropped.
    purge_above: usize,
}

impl Planner {
    /// Creates the state for the channel or pattern `name`. If resuming a cursor, skips messages by `silent`.
    pub(crate) fn new(name: ChannelName, history: History, now_ms: u64, silent: Option<NodeId>) -> Self {
        let new = Cursor { channel: name, since_ms: now_ms, positions: BTreeMap::new() };
        let (window, cursor) = match history {
            History::From(cursor) => (None, cursor),
            History::Last(count) => (Some(Window::Last(count)), new),
            History::Latest => (Some(Window::Last(0)), new),
            History::Since(age) => (Some(Window::Since(now_ms.saturating_sub(millis(age)))), new),
        };
        Self {
            silent: if window.is_none() { silent } else { None },
            began_ms: cursor.since_ms,
            window,
            ledger: Ledger::new(&cursor.coverage()),
            positions: Positions::new(cursor),
            plain: None,
            predecessors: Predecessors::default(),
            widened_by: 0,
            is_unsurveyed: false,
            is_calibrated: false,
            unfilled: None,
            purge_above: CURSOR_STREAMS_MAX,
        }
    }

    /// Creates the state of a subscription without history that began at the core's positions `start`.
    pub(crate) fn live(name: ChannelName, began_ms: u64, start: Cut) -> Self {
        let plain = Some(Plain::new(began_ms, start));
        Self { window: None, plain, ..Self::new(name, History::Last(0), began_ms, None) }
    }

    /// Recomputes the start time of a subscription without history, in case the wall clock has jumped.
    pub(crate) fn redate(&mut self, now_ms: u64, age_ms: u64) {
        if let Some(plain) = &mut self.plain {
            self.began_ms = now_ms.saturating_sub(age_ms);
            self.positions.cursor_mut().since_ms = plain.redate(self.began_ms);
        }
    }

    /// Makes a subscription without history skip the messages from before this node joined the mesh.
    pub(crate) fn note_history(&mut self, cut: &Cut, at_join: impl Fn(&StreamId) -> Sequence) {
        if let Some(plain) = &mut self.plain {
            for stream in cut.keys() {
                plain.note_history(stream, at_join(stream));
            }
        }
    }

    /// Builds the next query for the sources' stream listings. `age_ms` is the subscription's age.
    pub(crate) fn question(&self, channels: &Channels, recall: Recall, age_ms: u64) -> Question {
        let plain_age_ms = self.plain.as_ref().map(|plain| plain.age_ms(age_ms));
        Question {
            query: ReplayQuery { window: self.window(), ..ReplayQuery::new(channels.clone()) },
            scan_window: self.plain.as_ref().map_or(self.window(), |plain| Window::Since(plain.floor_ms())),
            recall,
            grace: GRACE,
            watermarks: Some(self.ledger.scanned().clone()),
            known: self.plain.is_none().then(|| self.ledger.known().clone()),
            age_ms: plain_age_ms.or_else(|| self.is_open().then_some(CLOCKS_DIFFER_MS)),
        }
    }

    pub(crate) fn window(&self) -> Window {
        self.window.or(self.unfilled).unwrap_or(Window::Since(self.unread_since_ms()))
    }

    /// Selects the messages that members list from memory: only recent ones, which archives may still lack.
    pub(crate) fn recent(&self) -> Recall {
        Recall::Recent(self.window.unwrap_or(Window::Since(self.live_since_ms())))
    }

    /// Returns the time from which messages count as unread in a stream that has no position.
    const fn unread_since_ms(&self) -> u64 {
        self.positions.cursor().since_ms.saturating_sub(CLOCKS_DIFFER_MS)
    }

    /// Returns the time after which a stream with no position counts as unread, regardless of watermarks.
    pub(crate) fn live_since_ms(&self) -> u64 {
        self.unread_since_ms().max(self.ledger.horizon_ms())
    }

    pub(crate) const fn horizon_ms(&self) -> u64 {
        self.ledger.horizon_ms()
    }

    /// Returns whether the requested history has yet to be converted into stream positions by a first plan.
    pub(crate) const fn is_open(&self) -> bool {
        self.window.is_some()
    }

    pub(crate) const fn has_cursor(&self) -> bool {
        self.plain.is_none()
    }

    /// Whether the cursor was last used with an archive.
    pub(crate) fn relies_on_archive(&self) -> bool {
        self.positions.cursor().relies_on_archive()
    }

    pub(crate) fn rely_on_archive(&mut self) {
        self.positions.cursor_mut().rely_on_archive();
    }

    /// Returns whether a listed stream may have unread messages.
    pub(crate) fn is_relevant(&self, listed: &Listed) -> bool {
        match self.position(&listed.stream) {
            Some(read) => read < listed.end(),
            None => {
                listed.start.is_some()
                    || listed.last_ms.max(listed.stream.epoch.get()) >= self.unread_since_ms()
            }
        }
    }

    /// Returns the streams to ask every archive about: those that any archive's scan listed, and those with
    /// unread messages. `known` names further streams, each with its last sequence number.
    pub(crate) fn wanted(&self, survey: &Survey, known: &Cut) -> Vec<StreamId> {
        let is_unread = |stream: &StreamId, end: Sequence| self.position(stream) < Some(end);
        let listed = survey.streams.iter().filter(|(stream, offers)| {
            offers.iter().any(|offer| offer.growth.is_some() || is_unread(stream, offer.end()))
        });
        let others = known.iter().filter(|(stream, end)| is_unread(stream, **end));
        let streams = listed.map(|(stream, _)| stream).chain(others.map(|(stream, _)| stream));
        let streams = streams.chain(self.predecessors.streams());
        let streams: BTreeSet<_> = streams.chain(self.unfinished().map(|(stream, ..)| stream)).collect();
        streams.into_iter().cloned().collect()
    }

    pub(crate) fn position(&self, stream: &StreamId) -> Option<Sequence> {
        self.positions.get(stream)
    }

    /// Returns whether a stream's read position is known without asking an archive for a dropped position.
    pub(crate) fn can_place(&self, stream: &StreamId) -> bool {
        stream.epoch.get() > self.horizon_ms() || self.position(stream).is_some()
    }

    /// Returns whether the archives have yet to be asked for a position that the cursor may have dropped.
    pub(crate) fn needs_lookup(&self, stream: &StreamId) -> bool {
        !self.can_place(stream) && !self.predecessors.contains(stream)
    }

    /// Returns whether a stream has planned messages left to read, or holds an awaited predecessor.
    pub(crate) fn is_pending(&self, stream: &StreamId) -> bool {
        self.is_unfinished(stream) || self.predecessors.contains(stream)
    }

    /// Records how far awaited predecessors were read, then removes the fully read streams from `survey`.
    pub(crate) fn limit_to_unfinished(&mut self, survey: &mut Survey) {
        self.predecessors.note_lookups(survey, &self.positions);
        survey.streams.retain(|stream, _| self.is_unfinished(stream));
    }

    /// Returns the predecessor of a batch (its publisher's last message before a restart) if the subscription
    /// must read that message first. Later queries then ask the archives about the predecessor's stream.
    pub(crate) fn await_predecessor(&mut self, logged: &LoggedBatch, now: Now) -> Option<Position> {
        let named = logged.batch.predecessor()?;
        let awaited: Vec<_> = named.positions().filter(|at| self.awaits(logged, at, now)).collect();
        // One that is planned comes first, since the others may not exist.
        let planned = awaited.iter().find(|at| self.is_unfinished(&at.stream));
        planned.or(awaited.first()).copied().cloned()
    }

    /// Returns whether `predecessor` must be read before `logged`, and notes it if so.
    fn awaits(&mut self, logged: &LoggedBatch, predecessor: &Position, now: Now) -> bool {
        let stream = &predecessor.stream;
        let start_ms = self.predecessors.start_ms(logged, now.since(self.began_ms, self.has_cursor()));
        // Until an archive has answered, or sent its last page, any stream in the window may still turn up.
        let is_partial = self.is_unsurveyed || self.ledger.history_ms() > 0;
        let wanted_ms = if is_partial { self.unread_since_ms() } else { self.began_ms };
        // If both clocks have jumped forward since the predecessor's run, both estimates are too late.
        let is_new = stream.epoch.get() >= start_ms.min(wanted_ms)
            || self.plain.as_ref().is_some_and(|plain| plain.was_running_at(stream.epoch.get(), now.age_ms));
        if self.has_read(predecessor) || (self.position(stream).is_none() && !is_new) {
            return false;
        }
        self.predecessors.insert(stream.clone(), start_ms, &self.positions);
        true
    }

    pub(crate) fn has_read(&self, Position { stream, contiguous }: &Position) -> bool {
        self.position(stream).or_else(|| self.predecessors.dropped(stream)) >= Some(*contiguous)
    }

    /// Returns whether the current plan still has messages to read in a stream.
    pub(crate) fn is_unfinished(&self, stream: &StreamId) -> bool {
        self.positions.end(stream).is_some()
    }

    /// Records that a message exists, as proven by its signature or an archive's listing.
    pub(crate) fn prove(&mut self, stream: &StreamId, sequence: Sequence) {
        self.positions.prove(stream, sequence);
    }

    pub(crate) fn advance(&mut self, stream: &StreamId, through: Sequence) {
        self.positions.advance(stream, through);
    }

    /// Returns each stream of the last plan that is not fully read, with its position and planned end.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = (&StreamId, Sequence, Sequence)> {
        self.positions.unfinished()
    }

    /// Records the sources' answers before a plan is drafted. `now_ms` is this node's clock. If this changes
    /// the [range of history](Self::window) to request, the caller must query the sources again.
    pub(crate) fn review(&mut self, survey: &Survey, now_ms: u64) {
        let is_first = self.has_cursor() && self.ledger.scanned().is_empty() && !self.relies_on_archive();
        let is_expected = !survey.has_archive() && (survey.may_be_archived() || self.relies_on_archive());
        self.is_unsurveyed = is_expected && self.has_cursor() && self.ledger.scanned().is_empty();
        self.ledger.review(survey);
        // An archive whose clock is behind the cursor's start time would store new messages with older dates.
        let Some(archive_ms) = survey.pages().map(|page| page.now_ms).min() else { return };
        if self.is_open() {
            self.began_ms = self.began_ms.min(archive_ms);
            self.positions.cursor_mut().since_ms = self.began_ms;
        } else if is_first && !self.is_calibrated {
            self.began_ms = placement::calibrated(self.began_ms, now_ms, archive_ms);
            let cursor = self.positions.cursor_mut();
            cursor.since_ms = cursor.since_ms.min(self.began_ms);
        }
        self.is_calibrated = true;
    }

    /// Replaces the requested history with the start time `since_ms`, so that it can be read page by page.
    pub(crate) fn begin_backlog(&mut self, since_ms: u64) {
        if self.window.take().is_some() {
            self.positions.cursor_mut().since_ms =
                since_ms.min(self.began_ms).saturating_add(CLOCKS_DIFFER_MS);
            self.ledger.set_history_ms(self.began_ms);
            let coverage = self.ledger.coverage();
            self.positions.cursor_mut().set_coverage(&coverage);
        }
    }

    /// Extends a request for the last N messages, so that messages published since the subscription began do
    /// not count towards N. Returns `true`, at most once, if the caller must query the sources again.
    pub(crate) fn widen(&mut self, survey: &Survey, cut: &Cut, arrivals: &Cut) -> bool {
        let (Some(Window::Last(count @ 1..)), 0) = (self.window, self.widened_by) else { return false };
        let live = survey.streams.iter().filter_map(|(stream, offers)| {
            offers.iter().map(Offer::end).max()?.get().checked_sub(live_after(stream, cut, arrivals)?.get())
        });
        let live = u32::try_from(live.fold(0, u64::saturating_add)).unwrap_or(u32::MAX);
        let widened = count.saturating_add(live);
        self.window = Some(Window::Last(widened));
        self.widened_by = widened - count;
        self.widened_by > 0
    }

    /// Drafts the ranges to read, oldest first. Changes no state, so it can be repeated with newer listings.
    /// `arrivals` holds the positions at which live delivery to the subscription began.
    pub(crate) fn draft(&self, survey: &mut Survey, cut: &Cut, arrivals: &Cut) -> Draft {
        let mut draft = Draft::of(survey, &self.ledger, self.unread_since_ms());
        let mut streams = std::mem::take(&mut survey.streams);
        for stream in cut.keys().chain(arrivals.keys()).chain(self.unfinished().map(|(stream, ..)| stream)) {
            streams.entry(stream.clone()).or_default();
        }
        let (leader, since_ms) = match self.window {
            Some(Window::Last(count)) => choose_leader(&streams, survey.sources.len(), count),
            Some(Window::Since(ms)) => (None, ms),
            None => (None, u64::MAX),
        };
        // With archives, all selected messages count as history.
        let filled = match (self.window, leader) {
            (Some(Window::Last(count)), Some(leader)) if !survey.may_be_archived() => {
                let selected = streams.iter().filter_map(|(stream, offers)| {
                    let offer = offers.iter().find(|offer| offer.source == leader)?;
                    Some(Selected::new(stream, offer, live_after(stream, cut, arrivals)))
                });
                shortfall::fill(selected.collect(), count - self.widened_by)
            }
            _ => Cut::new(),
        };
        for (stream, offers) in streams {
            let known = cut.get(&stream).copied();
            let live_after = live_after(&stream, cut, arrivals);
            let listed = offers.iter().map(Offer::end).max().unwrap_or_default();
            let end = known.into_iter().chain(self.positions.end(&stream)).fold(listed, Sequence::max);
            let read = match self.position(&stream) {
                _ if self.silent == Some(stream.origin) => end,
                Some(read) => read,
                None if self.window.is_none() => match self.resumption().position(&stream, &offers) {
                    read if read < end && draft.doubts(&stream, read, &offers) => continue,
                    read => read,
                },
                // Messages delivered live, or after the cut, were published after the subscription began.
                None => {
                    let windowed = begin(&offers, leader, since_ms).unwrap_or(end);
                    let windowed = windowed.max(placement::expired(&offers, survey));
                    let is_awaited = survey.unanswered().contains(&stream.channel);
                    let is_arriving = known.is_some()
                        && survey.keeps(&stream.channel)
                        && !placement::has_settled(&offers, survey);
                    let earliest = match self.window {
                        Some(window) if leader.is_none() && (is_awaited || is_arriving) => {
                            placement::earliest(window, &stream, end, &offers)
                        }
                        _ => None,
                    };
                    let filled = filled.get(&stream).copied();
                    [earliest, live_after, filled].into_iter().flatten().fold(windowed, Sequence::min)
                }
            };
            tracing::trace!(?stream, ?known, %read, %end, ?offers, "history placed a stream");
            // An archive may also be ahead of the core with old messages.
            let live_after = if survey.may_be_archived() { None } else { live_after };
            draft.push(Part { live_after, ..Part::new(stream, read..end, known, offers, survey) });
        }
        draft.finish(since_ms)
    }

    /// Commits to a draft. Returns the ranges that remain to be read, and the streams to add to the cursor.
    pub(crate) fn adopt(&mut self, draft: Draft, cut: &Cut) -> (Vec<Part>, CursorAdditions) {
        let (mut parts, since_ms, advance) = draft.into_parts();
        let is_first = self.is_open();
        if let Some(window @ Window::Last(_)) = self.window.take() {
            self.unfilled = (since_ms == 0 && !self.relies_on_archive()).then_some(window);
        }
        let cursor = self.positions.cursor_mut();
        cursor.since_ms = cursor.since_ms.min(since_ms.saturating_add(CLOCKS_DIFFER_MS));
        let mut additions = CursorAdditions::default();
        let names_all = is_first && parts.len() <= NAMED_MAX;
        for part in &parts {
            if part.end > part.proven {
                self.positions.distrust(&part.stream);
            }
            self.prove(&part.stream, part.proven);
            let stream = &part.stream;
            let is_known = self.position(&part.stream).is_some();
            // If an archive is ahead of the core, live delivery is about to repeat those messages.
            let is_ahead = cut.get(stream).is_some_and(|known| part.read > *known);
            let is_named =
                part.is_skipped || (!is_known && (names_all || is_ahead || !self.implies(part, cut)));
            if is_named {
                // Unverified if the core lacks the stream: all of it may be new and about to arrive.
                let is_unverified = !cut.contains_key(stream) && !part.is_skipped;
                additions.streams.push((stream.clone(), part.read, is_unverified));
            }
            let is_needed = cut.contains_key(stream) || self.predecessors.contains(stream);
            if is_known || is_named || is_needed || part.read < part.end {
                self.advance(stream, part.read);
            }
        }
        parts.retain(|part| part.read < part.end);
        self.start_on(&parts, advance);
        (parts, additions)
    }

    /// Returns whether the cursor can omit a stream's position, because a resumed replay would derive it.
    fn implies(&self, Part { stream, read, end, offers, .. }: &Part, cut: &Cut) -> bool {
        let is_new = stream.epoch.get() >= self.unread_since_ms();
        let is_covered = *read > Sequence::ZERO && placement::covered(offers, self.horizon_ms() > 0) == *read;
        let is_plausible = (is_new && *read == Sequence::ZERO) || (read == end && !cut.contains_key(stream));
        is_covered || (is_plausible && self.resumption().position(stream, offers) == *read)
    }

    /// Returns the subscription's initial cursor state, from before any planned message is read.
    pub(crate) fn reader(&self, additions: &CursorAdditions) -> Reader {
        additions.reader(&self.positions)
    }

    /// Returns the cursor update that adds the streams in `additions` to a cursor that is already in use.
    pub(crate) fn named(&self, additions: &CursorAdditions) -> Checkpoint {
        additions.checkpoint(&self.positions)
    }

    /// Limits the history to the last N messages when an archive first answers after the replay has begun.
    pub(crate) fn fill_window(&mut self, survey: &Survey) {
        if self.unfilled.is_none() {
            return;
        }
        if survey.more_since_ms().is_some() {
            self.unfilled = None;
            return self.ledger.set_history_ms(self.began_ms);
        }
        for (stream, offers) in &survey.streams {
            let newest_ms = offers.iter().map(|offer| offer.last_ms).fold(stream.epoch.get(), u64::max);
            if self.position(stream).is_none() && newest_ms.saturating_add(CLOCKS_DIFFER_MS) < self.began_ms {
                let end = offers.iter().map(Offer::end).max().unwrap_or_default();
                let covered = placement::covered(offers, self.horizon_ms() > 0);
                self.positions.advance(stream, begin(offers, None, 0).unwrap_or(end).max(covered));
            }
        }
        if survey.is_archived() {
            self.unfilled = None;
        }
    }

    /// Drafts a plan for the messages that a running subscription has missed.
    pub(crate) fn missed(&self, survey: &mut Survey, live: &Live<'_>) -> Draft {
        let mut draft = Draft::of(survey, &self.ledger, self.unread_since_ms());
        let mut streams = std::mem::take(&mut survey.streams);
        let holes = &live.standing.holes;
        streams.retain(|stream, _| live.silent != Some(stream.origin) || holes.contains_key(stream));
        for stream in holes.keys().chain(self.unfinished().map(|(stream, ..)| stream)) {
            streams.entry(stream.clone()).or_default();
        }
        for (stream, mut offers) in streams {
            let position = self.position(&stream);
            let hole = holes
                .get(&stream)
                .copied()
                .max(self.positions.end(&stream))
                .filter(|end| position < Some(*end));
            // Messages that exist only in memory arrive live or become a hole.
            let stored = offers.iter().filter(|offer| survey.is_archive(offer.source)).map(Offer::end);
            let Some(end) = stored.chain(hole).max() else { continue };
            let is_awaited = self.predecessors.contains(&stream);
            let (read, floor_ms) = match (&self.plain, position) {
                // The stream's successor shows that it is recent, regardless of its timestamps.
                (Some(plain), None) if is_awaited && hole.is_none() && has_scans(&offers, survey) => {
                    let dropped = (!self.can_place(&stream)).then(|| placement::covered(&offers, true));
                    (plain.position_at_start(&stream).max(dropped.unwrap_or_default()), None)
                }
                (Some(plain), _)
                    if hole.is_none() && (position.is_none() || plain.is_approaching(&stream)) =>
                {
                    // Only archives report when they received a batch.
                    let memory: Vec<_> =
                        offers.extract_if(.., |offer| !survey.is_archive(offer.source)).collect();
                    let Some((start, floor_ms)) = plain.start((&stream, &offers), position, survey, live)
                    else {
                        continue;
                    };
                    if floor_ms.is_none() {
                        offers.extend(memory);
                    }
                    (start.max(placement::covered(&offers, self.horizon_ms() > 0)), floor_ms)
                }
                (Some(plain), Some(read)) if live.standing.undelivered.contains(&stream) && !is_awaited => {
                    (plain.skip_history((&stream, &offers), read, survey, live.age_ms), None)
                }
                (_, Some(read)) => (read, None),
                (Some(_), None) => {
                    let before = live.standing.unplaced.get(&stream).copied().unwrap_or_default();
                    (placement::covered(&offers, true).max(before), None)
                }
                (None, None) => match self.resumption().position(&stream, &offers) {
                    read if (read < end || hole.is_some()) && draft.doubts(&stream, read, &offers) => {
                        continue;
                    }
                    read => (read, None),
                },
            };
            tracing::trace!(?stream, ?position, ?hole, %read, %end, ?offers, "catch-up placed a stream");
            // A stream that is parked or awaited needs a position, even if it has nothing to read.
            if read < end || hole.is_some() || is_awaited {
                let known = live.cut.get(&stream).copied();
                let proven = self
                    .positions
                    .certain(&stream)
                    .map_or(hole, |certain| hole.min(Some(certain).max(known)));
                draft.push(Part {
                    floor_ms,
                    is_blocked: hole > Some(read),
                    ..Part::new(stream, read..end, proven, offers, survey)
                });
            }
        }
        draft.finish(u64::MAX)
    }

    /// Advances the replay's stream positions to those that live delivery has reached.
    pub(crate) fn follow(&mut self, standing: &Standing) {
        if let Some(floor_ms) =
            self.plain.as_mut().and_then(|plain| plain.skip_forgotten(standing.forgotten_ms))
        {
            self.ledger = Ledger::default();
            self.positions.drop_finished();
            self.positions.cursor_mut().since_ms = floor_ms;
        }
        if self.positions.len() > 2 * WIDE_CURSOR_STREAMS_MAX {
            // The gate and the cursor still deduplicate recent messages.
            self.positions.drop_finished();
        }
        for (stream, read) in &standing.read {
            tracing::trace!(?stream, %read, "live delivery reached a position");
            self.positions.follow(stream, *read);
            if let Some(plain) = &mut self.plain {
                plain.note_delivery(stream);
            }
        }
    }

    /// Commits to a draft from [`missed`](Self::missed), and returns the ranges that remain to be read.
    pub(crate) fn adopt_missed(&mut self, draft: Draft) -> Vec<Part> {
        let (mut parts, _, advance) = draft.into_parts();
        for part in &parts {
            self.positions.advance(&part.stream, part.read);
        }
        if let Some(plain) = &mut self.plain {
            plain.note_plan(&parts, |stream| self.positions.get(stream).is_some());
        }
        parts.retain(|part| part.read < part.end);
        self.start_on(&parts, advance);
        parts
    }

    fn start_on(&mut self, parts: &[Part], advance: Option<Advance>) {
        self.positions.set_ends(parts);
        self.predecessors
            .retain(|stream| self.positions.get(stream).is_none() || self.positions.end(stream).is_some());
        if let Some(advance) = advance {
            self.ledger.adopt(advance, |stream| self.positions.get(stream).is_some());
        }
    }

    /// Stops waiting for an absent archive. Skips the old messages that only it could show to be unread.
    pub(crate) fn give_up(&mut self, draft: &Draft) {
        let cursor = self.positions.cursor_mut();
        cursor.since_ms = cursor.since_ms.max(draft.doubt_ms().saturating_add(CLOCKS_DIFFER_MS + 1));
    }

    /// Returns a cursor update with the archives' new watermarks, and the stream positions that they replace.
    /// Returns `None` until all planned messages are read and an archive has been scanned.
    pub(crate) fn checkpoint(
        &mut self,
        now_ms: u64,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Option<(Checkpoint, Vec<(StreamId, Sequence)>)> {
        if self.unfinished().next().is_some() || self.ledger.scanned().is_empty() {
            return None;
        }
        let named_max = self.plain.is_some().then_some(PLAIN_NAMED_MAX);
        let dropped = self.ledger.commit(|stream| self.positions.get(stream), is_alive, named_max, now_ms);
        let checkpoint = Checkpoint {
            coverage: Some((self.ledger.coverage(), self.positions.cursor().since_ms)),
            covered: dropped.iter().map(|(stream, read)| (self.positions.key(stream), *read)).collect(),
            ..Checkpoint::default()
        };
        self.positions.apply(&checkpoint);
        self.predecessors.note_dropped(&dropped);
        Some((checkpoint, dropped))
    }

    /// Returns whether the cursor holds too many positions that no archive's watermark can replace.
    pub(crate) fn wants_purge(&self) -> bool {
        self.positions.len().saturating_sub(self.ledger.streams().len()) > self.purge_above
    }

    /// Drops the positions of old streams that neither the core nor any source in `survey` has. The survey
    /// must be complete. The cursor's start time is unchanged, so no message is skipped.
    pub(crate) fn purge(&mut self, survey: &Survey, cut: &Cut, now_ms: u64) -> Checkpoint {
        let before_ms = now_ms.saturating_sub(PURGE_AFTER_MS);
        let unfinished = self.positions.unfinished().map(|(stream, ..)| stream);
        let streams = survey.streams.keys().chain(cut.keys()).chain(self.ledger.streams()).chain(unfinished);
        let purge =
            Purge { available: streams.map(|stream| self.positions.key(stream)).collect(), before_ms };
        let mut checkpoint = Checkpoint { purge: Some(purge), ..Checkpoint::default() };
        let before = self.positions.len();
        self.positions.apply(&checkpoint);
        self.purge_above = CURSOR_STREAMS_MAX.max(2 * self.positions.len());
        if self.positions.len() < before && !self.ledger.scanned().is_empty() {
            self.ledger.raise_horizon(before_ms);
            checkpoint.coverage = Some((self.ledger.coverage(), self.positions.cursor().since_ms));
        }
        checkpoint
    }

    /// Records that a survey has listed messages that a member with `rights` may not read.
    pub(crate) fn note_unreadable(&mut self, rights: u64) {
        if self.has_cursor() {
            self.ledger.note_unreadable(rights);
        }
    }

    pub(crate) fn review_rights(&mut self, rights: u64) -> RightsReview {
        self.ledger.review_rights(rights)
    }

    /// Returns whether unread messages may be lost with the archives that the cursor has read from. That is so if they
    /// were restored from a backup, or if those in their place have nothing that it has read, and so have not copied them.
    pub(crate) fn has_lost_archives(&self, survey: &Survey) -> bool {
        let is_read_and_archived = |(stream, offers): (&StreamId, &Vec<Offer>)| {
            self.position(stream) > Some(Sequence::ZERO)
                && offers.iter().any(|offer| survey.is_archive(offer.source))
        };
        let is_copied = survey.copies().any(|(_, copied)| self.ledger.scanned().contains_key(&copied.store))
            || survey.streams.iter().any(is_read_and_archived);
        let is_wiped = self.ledger.has_only_new_archives() && !survey.lacks_archive() && !is_copied;
        // A cursor that has dropped positions has doubts instead.
        self.horizon_ms() == 0 && !survey.has_silent_archive() && (is_wiped || self.ledger.is_rolled_back())
    }

    /// Returns the archives that must answer before a missing message is reported as a gap.
    pub(crate) fn awaited(&self, survey: &Survey) -> Awaited {
        if self.misses_archive(survey) { Awaited::everything() } else { survey.unanswered().clone() }
    }

    /// Returns whether the cursor relies on an archive, but no archive of its channels has answered.
    pub(crate) fn misses_archive(&self, survey: &Survey) -> bool {
        self.relies_on_archive() && !survey.is_archived()
    }

    const fn resumption(&self) -> Resumption {
        Resumption {
            floor_ms: self.unread_since_ms(),
            history_ms: self.ledger.history_ms(),
            is_compacted: self.horizon_ms() > 0,
        }
    }
}

#[cfg(test)]
mod tests;
