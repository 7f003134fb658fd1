//! Decides what a replay reads of each stream, and from which source. No I/O.
//!
//! The first plan turns what was asked for into a position per stream and a time. From then on the rule is
//! that of a cursor: a stream without a position is unread from that time on.

use std::collections::{BTreeMap, HashMap};

use peerchannel_mesh::{CLOCKS_DIFFER_MS, History, Reader};
use peerchannel_wire::{ChannelName, Cursor, Listed, NodeId, Sequence, SequenceSet, StreamId, Tier, Window};

use super::survey::{Offer, Survey};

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
    /// A publisher whose messages are not wanted.
    silent: Option<NodeId>,
}

/// What is left to read of one stream.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) stream: StreamId,
    pub(super) read: Sequence,
    pub(super) end: Sequence,
    /// Up to here messages exist for certain, or by the word of an archive.
    pub(super) proven: Sequence,
    pub(super) offers: Vec<Offer>,
}

impl Progress {
    /// `name` is the channel or the pattern. A cursor skips the messages of `silent`.
    pub(super) fn new(name: ChannelName, history: History, now_ms: u64, silent: Option<NodeId>) -> Self {
        let window = match history {
            History::From(cursor) => {
                return Self { window: None, cursor, read: HashMap::new(), ends: HashMap::new(), silent };
            }
            History::Last(count) => Window::Last(count),
            History::Latest => Window::Last(0),
            History::Since(age) => {
                Window::Since(now_ms.saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)))
            }
        };
        let cursor = Cursor { channel: name, since_ms: now_ms, positions: BTreeMap::new() };
        Self { window: Some(window), cursor, read: HashMap::new(), ends: HashMap::new(), silent: None }
    }

    /// What to ask the sources for.
    pub(super) fn window(&self) -> Window {
        self.window.unwrap_or(Window::Since(self.unread_since_ms()))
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

    pub(super) fn advance(&mut self, stream: &StreamId, through: Sequence) {
        self.read.insert(stream.clone(), through);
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
        let part = |(stream, mut offers): (StreamId, Vec<Offer>)| {
            let known = cut.get(&stream).copied();
            let listed = offers.iter().map(Offer::end).max().unwrap_or_default();
            let end = known.into_iter().chain(self.ends.get(&stream).copied()).fold(listed, Sequence::max);
            let read = match self.position(&stream) {
                _ if self.silent == Some(stream.origin) => end,
                Some(read) => read,
                None if self.window.is_none() => self.resume(&stream, &offers).unwrap_or(listed),
                // What was delivered since, or follows the cut, was published after the subscription began.
                None => {
                    let windowed = begin(&offers, leader, since_ms).unwrap_or(end);
                    known.into_iter().chain(arrivals.get(&stream).copied()).fold(windowed, Sequence::min)
                }
            };
            let archived = offers.iter().filter(|offer| survey.sources[offer.source].0.tier == Tier::Archive);
            let proven = archived.map(Offer::end).chain(known).max().unwrap_or_default();
            prefer_certain(&mut offers);
            Part { stream, read, end, proven, offers }
        };
        let mut parts: Vec<Part> = streams.into_iter().map(part).collect();
        let start_ms =
            |part: &Part| part.offers.iter().filter_map(|offer| offer.start).map(|start| start.1).min();
        parts.sort_by_cached_key(|part| (start_ms(part), part.stream.clone()));
        Draft { parts, since_ms }
    }

    /// Fixes the positions of a draft. Returns what is unread, and a reader that stands before it.
    pub(super) fn adopt(&mut self, draft: Draft, cut: &Cut) -> (Vec<Part>, Reader) {
        let Draft { mut parts, since_ms } = draft;
        self.window = None;
        self.cursor.since_ms = self.cursor.since_ms.min(since_ms.saturating_add(CLOCKS_DIFFER_MS));
        let (mut last_ms, mut doubted) = (BTreeMap::new(), Vec::new());
        for part in &parts {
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

impl Part {
    /// The last message that a source can give from here on without a hole.
    pub(super) fn run_of(&self, source: usize) -> Option<Sequence> {
        self.run(self.offers.iter().position(|offer| offer.source == source)?, self.read)
    }

    fn run(&self, offer: usize, after: Sequence) -> Option<Sequence> {
        let (first, last) = self.offers[offer].held.run_from(after.next())?;
        (first == after.next() && after < self.end).then(|| last.min(self.end))
    }

    /// The last of the next messages if no source has them.
    pub(super) fn hole(&self) -> Option<Sequence> {
        let next = self.offers.iter().filter_map(|offer| offer.held.run_from(self.read.next())).min();
        let last = next.map_or(self.end, |(first, _)| first.previous().min(self.end));
        (last > self.read).then_some(last)
    }

    /// A source turned out not to have the next messages.
    pub(super) fn withdraw(&mut self, source: usize, through: Sequence) {
        for offer in self.offers.iter_mut().filter(|offer| offer.source == source) {
            offer.held.remove(Sequence::ZERO, through);
        }
    }
}

/// Takes out of each offer what it may lack and another one has for certain.
fn prefer_certain(offers: &mut [Offer]) {
    if offers.iter().any(|offer| offer.doubtful.first().is_some()) {
        let certain: SequenceSet = offers
            .iter()
            .flat_map(|offer| offer.held.without(&offer.doubtful).ranges().collect::<Vec<_>>())
            .collect();
        for offer in offers {
            let elsewhere = offer.doubtful.without(&offer.doubtful.without(&certain));
            offer.held = offer.held.without(&elsewhere);
        }
    }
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
mod tests {
    use std::time::Duration;

    use peerchannel_wire::Epoch;

    use super::super::source::Source;
    use super::*;

    const NOW_MS: u64 = 1_000_000;

    fn seq(number: u64) -> Sequence {
        Sequence::new(number).unwrap()
    }

    fn stream(origin: u8) -> StreamId {
        let (origin, epoch) = (NodeId::from_bytes([origin; 32]), Epoch::new(1).unwrap());
        StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() }
    }

    /// Source, publisher, held ranges, and the first message in the window. Message n has the time 1000 n.
    type Row<'a> = (usize, u8, &'a [u64], Option<u64>);

    fn draft(progress: &Progress, rows: &[Row<'_>], cut: &Cut) -> Draft {
        let mut survey = Survey::default();
        survey.sources = vec![(Source { member: None, tier: Tier::Archive }, None); 2];
        for (source, origin, held, start) in rows {
            let listed = Listed {
                held: SequenceSet::from_bounds(held).unwrap(),
                last_ms: 1000 * held.last().unwrap(),
                start: start.map(|start| (seq(start), 1000 * start)),
                ..Listed::new(stream(*origin))
            };
            survey.add(*source, listed, |_| true);
        }
        progress.draft(&mut survey, cut, &Cut::new())
    }

    /// Publisher, first and last message of what is read, and the cursor before it.
    fn plan(history: History, rows: &[Row<'_>], cut: &[(u8, u64)]) -> (Vec<(u8, u64, u64)>, Cursor) {
        let mut progress = Progress::new(stream(0).channel, history, NOW_MS, None);
        let cut = cut.iter().map(|(origin, at)| (stream(*origin), seq(*at))).collect();
        let (parts, reader) = progress.adopt(draft(&progress, rows, &cut), &cut);
        let range = |part: &Part| (part.stream.origin.as_bytes()[0], part.read.get() + 1, part.end.get());
        (parts.iter().map(range).collect(), reader.cursor().clone())
    }

    #[test]
    fn the_last_messages_are_those_of_the_source_that_has_seen_the_newest() {
        let rows: [Row<'_>; 3] =
            [(0, 1, &[1, 8], Some(6)), (1, 1, &[1, 8], Some(8)), (1, 2, &[9, 10], Some(9))];
        assert_eq!(plan(History::Last(3), &rows, &[]).0, [(1, 8, 8), (2, 9, 10)]);
    }

    #[test]
    fn what_follows_the_cut_is_read_whatever_the_window() {
        assert_eq!(plan(History::Last(0), &[(0, 1, &[1, 8], None)], &[(1, 6)]).0, [(1, 7, 8)]);
    }

    #[test]
    fn a_cursor_from_before_the_first_message_resumes_with_the_same_plan() {
        let rows: [Row<'_>; 3] =
            [(0, 1, &[1, 200], Some(100)), (0, 2, &[1, 50], None), (0, 3, &[300, 400], Some(300))];
        let (first, cursor) = plan(History::Since(Duration::from_secs(900)), &rows, &[]);
        assert_eq!(first, [(1, 100, 200), (3, 300, 400)]);
        assert_eq!(plan(History::From(cursor), &rows, &[]).0, first);
    }

    #[test]
    fn a_cursor_wants_everything_of_a_new_stream_and_up_to_the_cut() {
        let positions = [((stream(1).origin, stream(1).epoch), seq(3))].into();
        let cursor = Cursor { channel: stream(0).channel, since_ms: 160_000, positions };
        let rows: [Row<'_>; 2] = [(0, 1, &[5, 8], None), (0, 2, &[150, 200], Some(150))];
        assert_eq!(plan(History::From(cursor), &rows, &[(1, 9)]).0, [(1, 4, 9), (2, 1, 200)]);
    }

    #[test]
    fn what_was_delivered_since_the_subscription_began_is_read_whatever_the_window() {
        let progress = Progress::new(stream(0).channel, History::Last(0), NOW_MS, None);
        let (cut, arrivals) = ([(stream(1), seq(8))].into(), [(stream(1), seq(5))].into());
        let part = &progress.draft(&mut Survey::default(), &cut, &arrivals).parts[0];
        assert_eq!((part.read, part.end), (seq(5), seq(8)));
    }

    #[test]
    fn a_stream_that_a_later_survey_lacks_keeps_its_position_and_its_end() {
        let (mut progress, cut) =
            (Progress::new(stream(0).channel, History::Since(Duration::MAX), NOW_MS, None), Cut::new());
        let rows: [Row<'_>; 2] = [(0, 1, &[1, 9], Some(1)), (0, 2, &[1, 9], Some(1))];
        progress.adopt(draft(&progress, &rows, &cut), &cut);
        progress.advance(&stream(1), seq(3));
        progress.advance(&stream(2), seq(9));
        for rows in [&[][..], &[], &rows] {
            let (parts, _) = progress.adopt(draft(&progress, rows, &cut), &cut);
            assert_eq!(
                parts.iter().map(|part| (part.read, part.end)).collect::<Vec<_>>(),
                [(seq(3), seq(9))]
            );
        }
    }

    #[test]
    fn a_cursor_misses_a_stream_that_only_the_cut_knows() {
        let cursor = Cursor { channel: stream(0).channel, since_ms: 160_000, positions: BTreeMap::new() };
        assert_eq!(plan(History::From(cursor), &[], &[(1, 500)]).0, [(1, 1, 500)]);
    }

    #[test]
    fn a_withheld_body_is_read_from_a_source_that_has_it() {
        let set = |bounds| SequenceSet::from_bounds(bounds).unwrap();
        let offer = |held, doubtful| Offer {
            source: 0,
            expired: seq(0),
            held: set(held),
            doubtful: set(doubtful),
            last_ms: 0,
            start: None,
        };
        let mut offers = [offer(&[1, 9], &[2, 3, 8, 8]), offer(&[1, 5], &[])];
        prefer_certain(&mut offers);
        assert_eq!(offers[0].held.to_bounds(), [1, 1, 4, 9]);
    }

    #[test]
    fn sources_fill_each_other_and_only_the_rest_is_a_hole() {
        let progress = Progress::new(stream(0).channel, History::Since(Duration::MAX), NOW_MS, None);
        let rows: [Row<'_>; 2] = [(0, 1, &[1, 3, 7, 9], Some(1)), (1, 1, &[3, 6], Some(3))];
        let mut draft = draft(&progress, &rows, &Cut::new());
        assert!(!draft.has_holes());
        let part = &mut draft.parts[0];
        assert_eq!((part.run_of(0), part.run_of(1), part.hole()), (Some(seq(3)), None, None));
        part.read = seq(3);
        part.withdraw(1, seq(5));
        assert_eq!(part.hole(), Some(seq(5)));
        assert!(draft.has_holes());
    }
}
