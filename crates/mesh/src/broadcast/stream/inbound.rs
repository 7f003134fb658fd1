//! One remote stream: its contiguous position, hold-back buffer and repair state.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use peerchannel_wire::{Batch, Route, Sequence};

use super::flow::Flow;
use super::sources::Sources;
use crate::broadcast::tree::interest::Suppression;
use crate::context::{Moment, Timeline};
use crate::input::LinkId;
use crate::output::GapReason;
use crate::time::Time;

/// Most separate ranges a stream remembers as barred by the filter. Beyond, the oldest is
/// answered as gone instead.
const BARRED_MAX: usize = 64;

/// Most ranges asked for in one pull.
const PULL_RANGES_MAX: usize = 32;

/// A message that arrived, waiting for an earlier one.
#[derive(Debug)]
pub(crate) struct Held {
    /// Empty: it has none.
    pub(in crate::broadcast) key: Bytes,
    pub(in crate::broadcast) payload: Bytes,
    pub(in crate::broadcast) hops: u32,
    pub(in crate::broadcast) published_ms: u64,
    /// What the filter said about delivering it here.
    pub(in crate::broadcast) deliver: bool,
    /// Why this node did not take it: it stands for a gap of one message.
    pub(in crate::broadcast) lost: Option<GapReason>,
}

/// How many times as much as it leaves to others a stream may take of the hold-back.
const SHARE: usize = 4;

/// What a waiting message costs beyond its payload, so that empty ones are bounded too.
const HELD_OVERHEAD: usize = 128;

impl Held {
    /// Stands for a message that came and was not taken.
    pub(in crate::broadcast) const fn lost(reason: GapReason) -> Self {
        Self {
            key: Bytes::new(),
            payload: Bytes::new(),
            hops: 0,
            published_ms: 0,
            deliver: false,
            lost: Some(reason),
        }
    }

    /// Bytes it takes of the hold-back.
    pub(in crate::broadcast) fn cost(&self) -> usize {
        self.payload.len() + HELD_OVERHEAD
    }
}

/// The search for missing messages of one stream.
#[derive(Debug)]
pub(crate) struct Repair {
    /// The first missing message; refusals below are about it.
    pub(crate) missing: Sequence,
    /// When the search for it began, or last made progress.
    pub(crate) since: Time,
    /// The neighbor asked last.
    pub(crate) asked: Option<LinkId>,
    /// When it was, or when it last sent some of it.
    pub(in crate::broadcast) asked_at: Time,
    /// The last message it was asked for.
    pub(in crate::broadcast) asked_to: Sequence,
    /// Neighbors asked in this round.
    pub(in crate::broadcast) tried: BTreeSet<LinkId>,
    /// Neighbors whose position said since then that it is not missing there. Of others that
    /// sent what comes after it, nobody knows.
    pub(in crate::broadcast) shown: BTreeSet<LinkId>,
    /// Neighbors that cannot serve it, why, and up to which sequence.
    pub(crate) refused: BTreeMap<LinkId, (GapReason, Sequence)>,
    /// Since when every announcer has refused.
    pub(in crate::broadcast) refused_by_all: Option<Time>,
    /// All neighbors were asked how far they are, since nobody served it who was known to go on.
    pub(crate) compared: bool,
    /// The source whose timeline the first pull waits for, and when it was asked.
    pub(crate) timeline_requested: Option<(LinkId, Time)>,
}

impl Repair {
    pub(crate) fn new(missing: Sequence, now: Time) -> Self {
        Self {
            missing,
            since: now,
            asked: None,
            asked_at: now,
            asked_to: Sequence::ZERO,
            tried: BTreeSet::new(),
            shown: BTreeSet::new(),
            refused: BTreeMap::new(),
            timeline_requested: None,
            refused_by_all: None,
            compared: false,
        }
    }

    /// A neighbor was asked for everything up to a message that it is known to have.
    pub(crate) fn ask(&mut self, now: Time, link: LinkId, through: Sequence) {
        (self.asked, self.asked_at, self.asked_to) = (Some(link), now, through);
        self.tried.insert(link);
        self.shown.insert(link);
    }

    /// Whether nobody was asked yet.
    pub(in crate::broadcast) fn is_unasked(&self) -> bool {
        self.asked.is_none() && self.tried.is_empty() && self.refused.is_empty()
    }

    /// Whether a neighbor was asked in this round, or serves since an earlier one.
    pub(super) fn has_asked(&self, link: LinkId) -> bool {
        self.asked == Some(link) || self.tried.contains(&link)
    }
}

/// One stream of another origin.
#[derive(Debug)]
pub(crate) struct Inbound {
    /// Every message up to here was delivered, is history, or was reported as a gap.
    pub(crate) contiguous: Sequence,
    /// Every message after this one and up to `contiguous` did come.
    pub(in crate::broadcast) whole_after: Sequence,
    // Invariant: every key is above `contiguous`, once the baseline is known.
    held: BTreeMap<Sequence, Held>,
    // What they take of the hold-back.
    held_bytes: usize,
    /// First and last sequence of batches whose signature is being verified, and their senders.
    pub(in crate::broadcast) verifying: BTreeMap<Sequence, (Sequence, Vec<LinkId>)>,
    /// How far each neighbor can probably serve.
    pub(crate) sources: Sources,
    // Ranges a filter barred from propagating, ascending.
    barred: Vec<(Sequence, Sequence)>,
    pub(crate) repair: Option<Box<Repair>>,
    pub(crate) progress: Time,
    /// When any message of it last came, new or not.
    pub(crate) heard: Time,
    /// A message of it was authentic: it is not just a neighbor's word.
    pub(crate) proven: bool,
    /// The first message of it that came was from before this node joined.
    pub(crate) is_past: bool,
    /// What is on its way.
    pub(in crate::broadcast) flow: Flow,
    /// The last message that ever came.
    pub(crate) seen: Sequence,
    /// Its origin ended that epoch itself, as far as is known. That is remembered here for longer than
    /// the origin is.
    pub(in crate::broadcast) over: bool,
    /// Which way its last message went.
    pub(crate) route: Route,
    /// Up to here neighbors said to have it before any of it came, though no baseline had told
    /// of it: it may be from before this node joined.
    pub(crate) hearsay: Sequence,
    /// Batches in a row for which there was no use.
    pub(in crate::broadcast) unsubscribed: u8,
    /// What this node does without, or did.
    pub(in crate::broadcast) suppression: Option<Box<Suppression>>,
    pub(crate) timeline: Timeline,
    /// The furthest position of which a neighbor has sent a timeline.
    pub(in crate::broadcast) dated_through: Sequence,
    /// It was skipped as history without a timeline, so its own timeline makes it look new.
    pub(in crate::broadcast) presumed_old: bool,
    /// The last message that the application has taken, while it is behind.
    pub(crate) consumed: Option<Sequence>,
}

impl Inbound {
    pub(crate) fn new(baseline: Sequence, now: Time) -> Self {
        Self {
            contiguous: baseline,
            whole_after: baseline,
            held: BTreeMap::new(),
            held_bytes: 0,
            verifying: BTreeMap::new(),
            sources: Sources::default(),
            barred: Vec::new(),
            repair: None,
            progress: now,
            heard: now,
            proven: false,
            is_past: false,
            flow: Flow::default(),
            seen: Sequence::ZERO,
            over: false,
            route: Route::AllLinks,
            hearsay: Sequence::ZERO,
            unsubscribed: 0,
            suppression: None,
            timeline: Timeline::default(),
            dated_through: Sequence::ZERO,
            presumed_old: false,
            consumed: None,
        }
    }

    /// Dates the messages received so far.
    pub(in crate::broadcast) fn checkpoint(&mut self, now: Time) {
        self.timeline.record(Moment::at(now), self.stood());
    }

    pub(in crate::broadcast) fn is_dated(&self) -> bool {
        self.dated_through > Sequence::ZERO
    }

    /// Whether some of its messages may have been published at or after `moment`.
    pub(super) fn advanced_since(&self, moment: Moment) -> bool {
        self.timeline.before(moment) < self.stood()
    }

    /// Records that a neighbor can serve the stream up to `through`. If nothing of it has arrived and all earlier
    /// sources were lost, the search restarts, because the new source has had no time to send a timeline.
    pub(in crate::broadcast) fn note_source(&mut self, from: LinkId, through: Sequence) {
        if !self.proven && through > self.contiguous && self.first_missing().is_none() {
            self.repair = None;
        }
        self.sources.note(from, through);
    }

    /// A neighbor says that it has the stream up to here.
    pub(in crate::broadcast) fn note_told(&mut self, from: LinkId, through: Sequence) {
        self.note_source(from, through);
        if self.contiguous == Sequence::ZERO && !self.proven && self.verifying.is_empty() {
            self.hearsay = self.hearsay.max(through);
        }
    }

    /// Whether the message is here, was here, or was given up.
    pub(crate) fn has(&self, sequence: Sequence) -> bool {
        sequence <= self.contiguous || self.held.contains_key(&sequence)
    }

    /// Whether every message of the range is.
    pub(in crate::broadcast) fn has_all(&self, first: Sequence, last: Sequence) -> bool {
        if last <= self.contiguous {
            return true;
        }
        let from = first.max(self.contiguous.next());
        let wanted = last.get() - from.get() + 1;
        self.held.range(from..=last).count() as u64 == wanted
    }

    /// The signature of a batch was looked at. Gives who sent it.
    pub(in crate::broadcast) fn verified(&mut self, first: Sequence) -> Option<Vec<LinkId>> {
        let (_, sources) = self.verifying.remove(&first)?;
        if self.verifying.is_empty() {
            // As with `held`.
            self.verifying = BTreeMap::new();
        }
        Some(sources)
    }

    /// Moves past a batch if it is complete, is next in order, and nothing waits behind it.
    pub(in crate::broadcast) fn take_whole(&mut self, batch: &Batch) -> bool {
        let is_next = self.held.is_empty()
            && self.stood() == self.contiguous
            && batch.first() == self.contiguous.next();
        let taken = is_next && batch.is_complete();
        if taken {
            self.contiguous = batch.last();
            self.seen = self.seen.max(batch.last());
            self.proven = true;
        }
        taken
    }

    pub(in crate::broadcast) fn hold(&mut self, sequence: Sequence, held: Held) {
        self.held_bytes += held.cost();
        if let Some(former) = self.held.insert(sequence, held) {
            self.held_bytes -= former.cost();
        }
    }

    /// Whether one more message may wait, while all streams together have `room` left. A stream takes at
    /// most four times what it leaves to others: one that is stuck does not stop those that are not
    /// (dynamic thresholds: Choudhury and Hahne 1998).
    pub(in crate::broadcast) const fn may_hold(&self, payload: usize, room: usize) -> bool {
        let bytes = payload + HELD_OVERHEAD;
        bytes <= room && (self.held_bytes == 0 || self.held_bytes + bytes <= SHARE * (room - bytes))
    }

    /// The next message in order, if it is here.
    pub(in crate::broadcast) fn pop_next(&mut self) -> Option<(Sequence, Held)> {
        let next = self.contiguous.next();
        let held = self.held.remove(&next)?;
        self.held_bytes -= held.cost();
        self.contiguous = next;
        if self.held.is_empty() {
            // An emptied map keeps a leaf, which is more than the rest of the stream takes.
            self.held = BTreeMap::new();
        }
        Some((next, held))
    }

    /// Moves on past what is history or a gap. Returns the hold-back bytes it freed.
    pub(in crate::broadcast) fn skip_to(&mut self, position: Sequence) -> usize {
        if position <= self.contiguous {
            return 0;
        }
        let rest = self.held.split_off(&position.next());
        let dropped = std::mem::replace(&mut self.held, rest);
        self.contiguous = position;
        self.whole_after = position;
        let bytes = dropped.values().map(Held::cost).sum();
        self.held_bytes -= bytes;
        bytes
    }

    /// The furthest any neighbor can serve.
    pub(in crate::broadcast) fn known_through(&self) -> Sequence {
        let announced = self.sources.furthest();
        let held = self.held.last_key_value().map(|(s, _)| *s).unwrap_or_default();
        announced.max(held).max(self.contiguous)
    }

    /// Whether it has begun, and nothing of it is missing, held back or being verified.
    pub(super) fn is_idle(&self) -> bool {
        self.contiguous > Sequence::ZERO && self.first_missing().is_none() && self.verifying.is_empty()
    }

    /// The first missing message, if any neighbor has shown that it exists.
    pub(in crate::broadcast) fn first_missing(&self) -> Option<Sequence> {
        (self.known_through() > self.contiguous).then(|| self.contiguous.next())
    }

    /// The missing ranges up to `through`, at most [`PULL_RANGES_MAX`]; what is being verified
    /// is not missing.
    pub(crate) fn missing(&self, through: Sequence) -> Vec<(Sequence, Sequence)> {
        let mut ranges = Vec::new();
        let mut done = self.contiguous;
        // The last number there is has no next one: the search ends by what was looked at.
        while done < through && ranges.len() < PULL_RANGES_MAX {
            let next = done.next();
            done = if let Some((last, _)) = self.verifying.get(&next) {
                *last
            } else if self.held.contains_key(&next) {
                next
            } else {
                let held = self.held.range(next..).next().map(|(s, _)| s.previous());
                let verifying = self.verifying.range(next..).next().map(|(s, _)| s.previous());
                let end = held.into_iter().chain(verifying).fold(through, Sequence::min);
                ranges.push((next, end));
                end
            };
        }
        ranges
    }

    /// The last of the messages missing in a row from the next one on; none if the next one
    /// is being verified.
    pub(in crate::broadcast) fn first_gap_end(&self) -> Option<Sequence> {
        let missing = self.missing(self.known_through());
        missing.first().filter(|(first, _)| *first == self.contiguous.next()).map(|(_, last)| *last)
    }

    pub(in crate::broadcast) fn bar(&mut self, sequence: Sequence) {
        match self.barred.last_mut() {
            Some((_, last)) if last.next() == sequence => *last = sequence,
            _ => {
                if self.barred.len() == BARRED_MAX {
                    self.barred.remove(0);
                }
                self.barred.push((sequence, sequence));
            }
        }
    }

    /// The end of the barred range that holds this message.
    pub(crate) fn barred_through(&self, sequence: Sequence) -> Option<Sequence> {
        self.barred
            .iter()
            .find(|(first, last)| *first <= sequence && sequence <= *last)
            .map(|(_, last)| *last)
    }

    /// Bytes of the hold-back that its waiting messages take.
    pub(crate) const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub(crate) fn forget_link(&mut self, link: LinkId) {
        self.sources.forget(link);
        self.forget_sparing_link(link);
        for (_, sources) in self.verifying.values_mut() {
            sources.retain(|source| *source != link);
        }
        if let Some(repair) = &mut self.repair {
            repair.refused.remove(&link);
            repair.tried.remove(&link);
            repair.shown.remove(&link);
            if repair.asked == Some(link) {
                repair.asked = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seq(n: u64) -> Sequence {
        Sequence::new(n).unwrap()
    }

    fn held() -> Held {
        Held {
            key: Bytes::new(),
            payload: Bytes::from_static(b"x"),
            hops: 1,
            published_ms: 0,
            deliver: true,
            lost: None,
        }
    }

    fn inbound(contiguous: u64, held_back: &[u64]) -> Inbound {
        let mut inbound = Inbound::new(seq(contiguous), Time::ZERO);
        for n in held_back {
            inbound.hold(seq(*n), held());
        }
        inbound
    }

    fn missing(inbound: &Inbound, through: u64) -> Vec<(u64, u64)> {
        inbound.missing(seq(through)).into_iter().map(|(a, b)| (a.get(), b.get())).collect()
    }

    #[test]
    fn missing_ranges_lie_between_what_is_held() {
        assert_eq!(missing(&inbound(2, &[4, 5, 8]), 10), [(3, 3), (6, 7), (9, 10)]);
        assert_eq!(missing(&inbound(2, &[]), 2), []);
        assert_eq!(missing(&inbound(2, &[3]), 3), []);
        let mut verifying = inbound(0, &[6]);
        verifying.verifying.insert(seq(2), (seq(4), vec![]));
        assert_eq!(missing(&verifying, 7), [(1, 1), (5, 5), (7, 7)]);
        assert_eq!(verifying.first_gap_end(), Some(seq(1)));
        verifying.skip_to(seq(1));
        assert_eq!(verifying.first_gap_end(), None, "what is being verified is no gap");
    }

    #[test]
    fn the_last_number_there_is_ends_the_search() {
        let last = peerchannel_wire::limits::SEQUENCE_MAX;
        assert_eq!(missing(&inbound(0, &[last]), last), [(1, last - 1)]);
        assert_eq!(missing(&inbound(last - 1, &[last]), last), []);
        assert_eq!(missing(&inbound(last - 1, &[]), last), [(last, last)]);
        assert_eq!(missing(&inbound(last, &[]), last), []);
    }

    #[test]
    fn messages_leave_in_order_and_once() {
        let mut inbound = inbound(0, &[1, 2, 4]);
        let mut out = Vec::new();
        while let Some((sequence, _)) = inbound.pop_next() {
            out.push(sequence.get());
        }
        assert_eq!(out, [1, 2]);
        assert!(inbound.has(seq(2)) && !inbound.has(seq(3)) && inbound.has(seq(4)));
        assert!(!inbound.has_all(seq(1), seq(4)));
        inbound.skip_to(seq(3));
        assert_eq!(inbound.pop_next().map(|(s, _)| s.get()), Some(4));
        assert!(inbound.has_all(seq(1), seq(4)));
    }

    #[test]
    fn barred_ranges_merge_and_are_bounded() {
        let mut inbound = inbound(0, &[]);
        for n in 1..=3 {
            inbound.bar(seq(n));
        }
        assert_eq!(inbound.barred_through(seq(1)), Some(seq(3)));
        for n in 0..100 {
            inbound.bar(seq(10 + 2 * n));
        }
        assert_eq!(inbound.barred.len(), BARRED_MAX);
        assert_eq!(inbound.barred_through(seq(1)), None);
    }
}
