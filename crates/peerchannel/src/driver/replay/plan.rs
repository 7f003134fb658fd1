//! Decides what a replay reads of each stream, and from which source. No I/O.
//!
//! The first plan turns what was asked for into a position per stream and a time. From then on the rule is
//! that of a cursor: a stream without a position is unread from that time on.

use std::collections::{BTreeMap, HashMap};

use peerchannel_mesh::{CLOCKS_DIFFER_MS, History, Reader};
use peerchannel_wire::{
    ChannelName, Channels, Cursor, Listed, NodeId, Position, Sequence, StreamId, Tier, Window,
};

use super::part::Part;
use super::survey::{Offer, Survey};
use crate::dispatch::Standing;
use crate::platform::millis;

/// Where the core's streams stood when the live queue was opened. Later messages arrive there.
pub(super) type Cut = HashMap<StreamId, Sequence>;

/// How far a replay has come.
#[derive(Debug)]
pub(super) struct Progress {
    /// Until the first plan, unless it began with a cursor.
    window: Option<Window>,
    cursor: Cursor,
    read: HashMap<StreamId, Sequence>,
    /// The ends that earlier plans aimed for. Their sources may be gone since.
    ends: HashMap<StreamId, Sequence>,
    /// Of streams in which only a neighbor's listing supports the end: up to where messages exist for certain.
    certain: HashMap<StreamId, Sequence>,
    /// A publisher whose messages are not wanted.
    silent: Option<NodeId>,
    /// If set, streams without a position are read only from this time on, in ms since 1970.
    floor_ms: Option<u64>,
    is_widened: bool,
    /// A window of the last messages that the sources could not fill, until an archive has answered.
    unfilled: Option<Window>,
    /// When the subscription, or the first run with its cursor, began; in ms since 1970.
    began_ms: u64,
}

impl Progress {
    /// `name` is the channel or the pattern. A cursor skips the messages of `silent`.
    pub(super) fn new(name: ChannelName, history: History, now_ms: u64, silent: Option<NodeId>) -> Self {
        let new = Cursor { channel: name, since_ms: now_ms, positions: BTreeMap::new() };
        let (window, cursor) = match history {
            History::From(cursor) => (None, cursor),
            History::Last(count) => (Some(Window::Last(count)), new),
            History::Latest => (Some(Window::Last(0)), new),
            History::Since(age) => (Some(Window::Since(now_ms.saturating_sub(millis(age)))), new),
        };
        Self {
            silent: silent.filter(|_| window.is_none()),
            began_ms: cursor.since_ms,
            window,
            cursor,
            read: HashMap::new(),
            ends: HashMap::new(),
            certain: HashMap::new(),
            floor_ms: None,
            is_widened: false,
            unfilled: None,
        }
    }

    /// The progress of a subscription without history, which began at this time.
    pub(super) fn live(began_ms: u64) -> Self {
        let name = ChannelName::new("#").expect("a valid name");
        Self { window: None, floor_ms: Some(began_ms), ..Self::new(name, History::Last(0), began_ms, None) }
    }

    /// What to ask the sources for.
    pub(super) fn window(&self) -> Window {
        self.window.or(self.unfilled).unwrap_or(Window::Since(self.unread_since_ms()))
    }

    /// From when on streams without a position are unread.
    pub(super) const fn unread_since_ms(&self) -> u64 {
        self.cursor.since_ms.saturating_sub(CLOCKS_DIFFER_MS)
    }

    /// Whether the first plan is still to be made.
    pub(super) const fn is_open(&self) -> bool {
        self.window.is_some()
    }

    /// Whether the cursor was last used with an archive.
    pub(super) fn relies_on_archive(&self) -> bool {
        self.cursor.relies_on_archive()
    }

    pub(super) fn rely_on_archive(&mut self) {
        self.cursor.rely_on_archive();
    }

    /// Whether a listed stream may have something to read.
    pub(super) fn matters(&self, listed: &Listed) -> bool {
        match self.position(&listed.stream) {
            Some(read) => read < listed.end(),
            None => {
                listed.start.is_some()
                    || listed.last_ms.max(listed.stream.epoch.get()) >= self.unread_since_ms()
            }
        }
    }

    pub(super) fn position(&self, stream: &StreamId) -> Option<Sequence> {
        let named =
            || self.cursor.positions.get(&(self.cursor.author(stream.origin, &stream.channel), stream.epoch));
        self.read.get(stream).or_else(named).copied()
    }

    /// Whether the subscription has yet to get a message.
    pub(super) fn lacks(&self, Position { stream, contiguous }: &Position) -> bool {
        self.position(stream).map_or(stream.epoch.get() >= self.began_ms, |read| read < *contiguous)
    }

    /// A message exists, by its signature or by the word of an archive.
    pub(super) fn prove(&mut self, stream: &StreamId, sequence: Sequence) {
        self.certain.get_mut(stream).into_iter().for_each(|certain| *certain = sequence.max(*certain));
    }

    pub(super) fn advance(&mut self, stream: &StreamId, through: Sequence) {
        self.read.insert(stream.clone(), through);
    }

    /// Extends a window of the last messages by those that were published since the subscription began, which
    /// would otherwise take their place. Returns whether to survey again, which is once at most.
    pub(super) fn widen(&mut self, survey: &Survey, cut: &Cut, arrivals: &Cut) -> bool {
        let Some(Window::Last(count @ 1..)) = self.window.filter(|_| !self.is_widened) else {
            return false;
        };
        let live = survey.streams.iter().filter_map(|(stream, offers)| {
            offers.iter().map(Offer::end).max()?.get().checked_sub(live_after(stream, cut, arrivals)?.get())
        });
        let live = u32::try_from(live.fold(0, u64::saturating_add)).unwrap_or(u32::MAX);
        (self.window, self.is_widened) = (Some(Window::Last(count.saturating_add(live))), live > 0);
        self.is_widened
    }

    /// What is to be read, the oldest first. Changes nothing, so that it can be tried on a later survey.
    /// `arrivals` tells where live delivery began since the subscription was made.
    pub(super) fn draft(&self, survey: &mut Survey, cut: &Cut, arrivals: &Cut) -> Draft {
        let mut streams = std::mem::take(&mut survey.streams);
        for stream in cut.keys().chain(arrivals.keys()).chain(self.ends.keys()) {
            streams.entry(stream.clone()).or_default();
        }
        let (leader, since_ms) = match self.window {
            Some(Window::Last(count)) => choose_leader(&streams, survey.sources.len(), count),
            Some(Window::Since(ms)) => (None, ms),
            None => (None, u64::MAX),
        };
        let part = |(stream, offers): (StreamId, Vec<Offer>)| {
            let (known, live_after) = (cut.get(&stream).copied(), live_after(&stream, cut, arrivals));
            let listed = offers.iter().map(Offer::end).max().unwrap_or_default();
            let end = known.into_iter().chain(self.ends.get(&stream).copied()).fold(listed, Sequence::max);
            let read = match self.position(&stream) {
                _ if self.silent == Some(stream.origin) => end,
                Some(read) => read,
                None if self.window.is_none() => self.resume(&stream, &offers).unwrap_or(listed),
                // What was delivered since, or follows the cut, was published after the subscription began.
                None => {
                    let windowed = begin(&offers, leader, since_ms).unwrap_or(end);
                    let is_awaited = survey.unanswered().iter().any(|kept| kept.contains(&stream.channel));
                    let earliest =
                        self.earliest(&stream, end, &offers).filter(|_| is_awaited && leader.is_none());
                    let windowed = earliest.map_or(windowed, |earliest| earliest.min(windowed));
                    live_after.map_or(windowed, |live| live.min(windowed))
                }
            };
            // An archive may be ahead of the core with old messages too.
            let live_after = live_after.filter(|_| !survey.may_be_archived());
            Part { live_after, ..Part::new(stream, read..end, known, offers, survey) }
        };
        Draft::new(streams.into_iter().map(part).collect(), since_ms)
    }

    /// The last message of a stream that cannot be in the window, whatever a missing archive holds.
    fn earliest(&self, stream: &StreamId, end: Sequence, offers: &[Offer]) -> Option<Sequence> {
        let earliest = match self.window? {
            Window::Last(count) => Sequence::new(end.get().saturating_sub(count.into()))?,
            Window::Since(ms) => (stream.epoch.get() >= ms).then_some(Sequence::ZERO)?,
        };
        Some(offers.iter().map(|offer| offer.expired).fold(earliest, Sequence::max))
    }

    /// Limits the old streams of an archive that has turned up late to the number of messages that was asked for.
    pub(super) fn fill_window(&mut self, survey: &Survey) {
        for (stream, offers) in survey.streams.iter().filter(|_| self.unfilled.is_some()) {
            let newest_ms = offers.iter().map(|offer| offer.last_ms).fold(stream.epoch.get(), u64::max);
            if self.position(stream).is_none() && newest_ms.saturating_add(CLOCKS_DIFFER_MS) < self.began_ms {
                let end = offers.iter().map(Offer::end).max().unwrap_or_default();
                self.read.insert(stream.clone(), begin(offers, None, 0).unwrap_or(end));
            }
        }
        self.unfilled.take_if(|_| survey.is_archived());
    }

    /// What a running subscription has missed. `cut` is where the core stood before `standing` was taken, and
    /// the messages of `silent` are not wanted.
    pub(super) fn missed(
        &self,
        survey: &mut Survey,
        cut: &Cut,
        standing: &Standing,
        silent: Option<NodeId>,
    ) -> Draft {
        let mut streams = std::mem::take(&mut survey.streams);
        streams.retain(|stream, _| silent != Some(stream.origin) || standing.holes.contains_key(stream));
        for stream in standing.holes.keys().chain(self.ends.keys()) {
            streams.entry(stream.clone()).or_default();
        }
        let part = |(stream, mut offers): (StreamId, Vec<Offer>)| {
            let is_stored = |offer: &Offer| survey.sources[offer.source].0.tier == Tier::Archive;
            let hole = standing
                .holes
                .get(&stream)
                .max(self.ends.get(&stream))
                .copied()
                .filter(|end| self.position(&stream) < Some(*end));
            // What only memory has arrives live, or becomes a hole.
            let end = offers.iter().filter(|offer| is_stored(offer)).map(Offer::end).chain(hole).max()?;
            let floor_ms = self.floor_ms.filter(|_| hole.is_none() && !standing.read.contains_key(&stream));
            let proven = self
                .certain
                .get(&stream)
                .map_or(hole, |certain| hole.min(Some(*certain).max(cut.get(&stream).copied())));
            let read = match floor_ms {
                None => self.position(&stream).or_else(|| self.resume(&stream, &offers))?,
                Some(floor_ms) => {
                    // Only archives tell when they got a batch.
                    offers.retain(is_stored);
                    let known = self.position(&stream).max(cut.get(&stream).copied());
                    let is_new = stream.epoch.get() >= floor_ms;
                    known.or(is_new.then_some(Sequence::ZERO)).or_else(|| begin(&offers, None, 0))?
                }
            };
            (read < end).then(|| Part {
                floor_ms,
                is_blocked: hole > Some(read),
                ..Part::new(stream, read..end, proven, offers, survey)
            })
        };
        Draft::new(streams.into_iter().filter_map(part).collect(), u64::MAX)
    }

    /// Takes over the positions that live delivery has reached.
    pub(super) fn follow(&mut self, standing: &Standing) {
        // An archive stores a message a little after its delivery.
        let floor_ms = standing.forgotten_ms.saturating_add(CLOCKS_DIFFER_MS);
        if standing.forgotten_ms > 0 && Some(floor_ms) > self.floor_ms {
            let relied = self.relies_on_archive();
            let read = self.unfinished().map(|(stream, read, _)| (stream.clone(), read)).collect();
            *self = Self { read, ends: std::mem::take(&mut self.ends), ..Self::live(floor_ms) };
            if relied {
                self.rely_on_archive();
            }
        }
        self.ends = self.unfinished().map(|(stream, _, end)| (stream.clone(), end)).collect();
        for (stream, read) in &standing.read {
            // A false listing must not hide later holes.
            let position = self.position(stream).unwrap_or_default();
            let position = self.certain.get(stream).map_or(position, |certain| position.min(*certain));
            self.advance(stream, position.max(*read));
        }
    }

    /// Starts on what [`missed`](Self::missed) has found.
    pub(super) fn pursue(&mut self, draft: Draft) -> Vec<Part> {
        self.read.extend(draft.parts.iter().map(|part| (part.stream.clone(), part.read)));
        self.ends = draft.parts.iter().map(|part| (part.stream.clone(), part.end)).collect();
        draft.parts
    }

    /// The streams of the last plan that are not read to their end, with their position and that end.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = (&StreamId, Sequence, Sequence)> {
        let streams =
            self.ends.iter().filter_map(|(stream, end)| Some((stream, self.position(stream)?, *end)));
        streams.filter(|(_, read, end)| read < end)
    }

    /// The channels in which a message that no source has is not a gap yet.
    pub(super) fn awaited(&self, survey: &Survey) -> Vec<Channels> {
        if self.misses_archive(survey) { vec![Channels::All] } else { survey.unanswered().to_vec() }
    }

    /// Whether the cursor was used with an archive, and none has answered.
    pub(super) fn misses_archive(&self, survey: &Survey) -> bool {
        self.relies_on_archive() && !survey.is_archived()
    }

    /// Fixes the positions of a draft. Returns what is unread, and a reader that stands before it.
    pub(super) fn adopt(&mut self, draft: Draft, cut: &Cut) -> (Vec<Part>, Reader) {
        let Draft { mut parts, since_ms } = draft;
        if let Some(window @ Window::Last(_)) = self.window.take() {
            self.unfilled = (since_ms == 0 && !self.relies_on_archive()).then_some(window);
        }
        self.cursor.since_ms = self.cursor.since_ms.min(since_ms.saturating_add(CLOCKS_DIFFER_MS));
        let (mut last_ms, mut doubted) = (BTreeMap::new(), Vec::new());
        for part in &parts {
            if part.end > part.proven {
                let before = self.position(&part.stream).unwrap_or_default();
                self.certain.entry(part.stream.clone()).or_insert(before);
            }
            self.prove(&part.stream, part.proven);
            let key = (self.cursor.author(part.stream.origin, &part.stream.channel), part.stream.epoch);
            let listed_ms = part.offers.iter().map(|offer| offer.last_ms).max();
            let is_recent = listed_ms.unwrap_or(0).max(key.1.get()) >= self.unread_since_ms();
            let is_named = self.cursor.positions.contains_key(&key);
            // A stream that is left out must count as read, or as unread, by the rule for such streams.
            let is_implied = if is_recent {
                part.read == Sequence::ZERO
            } else {
                part.read == part.end && !cut.contains_key(&part.stream)
            };
            if is_named || !is_implied {
                self.cursor.positions.insert(key, part.read);
                last_ms.extend(listed_ms.map(|ms| (key, ms)));
                // It may be about to arrive here, all of it newer than the subscription.
                doubted.extend((!is_named && !cut.contains_key(&part.stream)).then_some(key));
            }
        }
        // Old streams that are left out of the cursor keep their position for this run.
        self.read.extend(parts.iter().map(|part| (part.stream.clone(), part.read)));
        parts.retain(|part| part.read < part.end);
        self.ends = parts.iter().map(|part| (part.stream.clone(), part.end)).collect();
        let mut reader = Reader::wide(self.cursor.clone(), &last_ms);
        doubted.into_iter().for_each(|(author, epoch)| reader.doubt(author, epoch));
        (parts, reader)
    }

    /// How far a stream without a position counts as read; `None` is all that is listed.
    fn resume(&self, stream: &StreamId, offers: &[Offer]) -> Option<Sequence> {
        let since_ms = self.unread_since_ms();
        if stream.epoch.get() >= since_ms {
            return Some(Sequence::ZERO);
        }
        offers.iter().find(|offer| offer.last_ms >= since_ms)?;
        let start = offers.iter().filter_map(|offer| offer.start).map(|(first, _)| first).min();
        // Without an older message as evidence, a gap too many is better than a silent loss.
        let has_older = |start: &Sequence| {
            offers.iter().filter_map(|offer| offer.held.first()).any(|first| first < *start)
        };
        Some(start.filter(has_older).map_or(Sequence::ZERO, Sequence::previous))
    }
}

/// A plan that is not adopted yet.
#[derive(Debug)]
pub(super) struct Draft {
    parts: Vec<Part>,
    /// The publish time that the window begins at.
    since_ms: u64,
}

impl Draft {
    fn new(mut parts: Vec<Part>, since_ms: u64) -> Self {
        let start_ms =
            |part: &Part| part.offers.iter().filter_map(|offer| offer.start).map(|start| start.1).min();
        parts.sort_by_cached_key(|part| (start_ms(part), part.stream.clone()));
        Self { parts, since_ms }
    }

    /// Whether messages are wanted that no source holds or has let expire. They may be in flight.
    pub(super) fn has_holes(&self) -> bool {
        self.parts.iter().any(|part| {
            let mut through = part.offers.iter().map(|offer| offer.expired).fold(part.read, Sequence::max);
            while let Some(last) = (0..part.offers.len()).filter_map(|index| part.run(index, through)).max() {
                through = last;
            }
            through < part.end
        })
    }
}

/// The last message of a stream before those that the core delivers to the subscription.
fn live_after(stream: &StreamId, cut: &Cut, arrivals: &Cut) -> Option<Sequence> {
    cut.get(stream).into_iter().chain(arrivals.get(stream)).min().copied()
}

/// The source whose choice of the last messages counts, and the time of the oldest of them. No source
/// leads if none has enough.
fn choose_leader(
    streams: &HashMap<StreamId, Vec<Offer>>,
    sources: usize,
    count: u32,
) -> (Option<usize>, u64) {
    if count == 0 {
        return (None, u64::MAX);
    }
    // Messages, the newest time and the oldest time of each source's choice.
    let mut choices = vec![(0_u64, 0, u64::MAX); sources];
    for offer in streams.values().flatten() {
        let Some((start, start_ms)) = offer.start else { continue };
        let chosen =
            offer.held.ranges().map(|(first, last)| (last.get() + 1).saturating_sub(first.max(start).get()));
        let (messages, newest, oldest) = &mut choices[offer.source];
        *messages = chosen.fold(*messages, u64::saturating_add);
        (*newest, *oldest) = (offer.last_ms.max(*newest), start_ms.min(*oldest));
    }
    // Of two full choices, the one with the later beginning has seen more of the newest messages.
    let full = choices.into_iter().enumerate().filter(|(_, (messages, ..))| *messages >= u64::from(count));
    let best = full.max_by_key(|(_, (_, newest, oldest))| (*oldest, *newest));
    best.map_or((None, 0), |(source, (.., oldest))| (Some(source), oldest))
}

/// The last message before a window; `None` if the stream has nothing in it.
fn begin(offers: &[Offer], leader: Option<usize>, since_ms: u64) -> Option<Sequence> {
    if let Some(offer) = offers.iter().find(|offer| Some(offer.source) == leader) {
        return Some(offer.start.map_or(offer.end(), |(first, _)| first.previous()));
    }
    let starts = offers.iter().filter(|offer| offer.last_ms >= since_ms).filter_map(|offer| offer.start);
    starts.map(|(first, _)| first.previous()).min()
}

#[cfg(test)]
mod tests;
