//! Finds where a subscription without history starts in the streams that it catches up on. No I/O.

use std::collections::HashSet;

use peerchannel_mesh::CLOCKS_DIFFER_MS;
use peerchannel_wire::limits::WIDE_CURSOR_STREAMS_MAX;
use peerchannel_wire::{Sequence, StreamId};

use super::draft::Live;
use super::part::Part;
use super::placement::{before_start, begin};
use super::plan::Cut;
use super::survey::{Offer, Survey};

#[derive(Debug)]
pub(super) struct Plain {
    began_ms: u64,
    /// Streams without a position are read only from this time on, in ms since 1970.
    floor_ms: u64,
    /// The streams in which catch-up may not have reached `floor_ms` yet.
    approaching: HashSet<StreamId>,
    /// The streams with a hole whose next message an archive received live after the start. Remembered
    /// because only one scan reports it.
    dated: HashSet<StreamId>,
    /// The core's stream positions at the start, if known. Later positions may skip messages that the core
    /// cannot date.
    start: Cut,
}

impl Plain {
    pub(super) fn new(began_ms: u64, start: Cut) -> Self {
        Self { began_ms, floor_ms: began_ms, approaching: HashSet::new(), dated: HashSet::new(), start }
    }

    /// Returns the sequence before the first wanted message of a stream that has not been delivered live,
    /// based on the archives' offers. If an archive cannot scan, also returns the time before which batches
    /// must be skipped.
    pub(super) fn start(
        &self,
        (stream, offers): (&StreamId, &[Offer]),
        position: Option<Sequence>,
        survey: &Survey,
        live: &Live<'_>,
    ) -> Option<(Sequence, Option<u64>)> {
        let (known, is_new) =
            (position.max(live.cut.get(stream).copied()), stream.epoch.get() >= self.floor_ms);
        if offers.iter().any(|offer| offer.growth.is_none()) {
            let start = known.or(is_new.then_some(Sequence::ZERO)).or_else(|| begin(offers, None, 0))?;
            return Some((start, Some(self.floor_ms)));
        }
        let known = position.max(self.start.get(stream).copied());
        let start = before_start(offers, survey, (self.floor_ms, self.age_ms(live.age_ms)))?;
        // The beginning of a new stream may still be on its way to the archives, or may have expired.
        let is_whole =
            is_new && offers.iter().all(|offer| offer.held.first().is_none_or(|first| first > start));
        Some((if is_whole { Sequence::ZERO } else { start }.max(known.unwrap_or_default()), None))
    }

    /// Returns how far a stream with a hole and no delivered message counts as read. The hole may be history:
    /// the core mistakes old messages for new ones if its neighbors learned of them late.
    pub(super) fn skip_history(
        &self,
        (stream, offers): (&StreamId, &[Offer]),
        read: Sequence,
        survey: &Survey,
        age_ms: u64,
    ) -> Sequence {
        let stored = || offers.iter().filter(|offer| survey.is_archive(offer.source));
        // A scan dates only the messages after its watermark. Earlier ones are known only to be no newer than
        // its last message.
        let is_dated = |offer: &Offer| {
            let floor_ms =
                survey.page(offer.source).map_or(0, |page| page.now_ms.saturating_sub(self.age_ms(age_ms)));
            offer.growth.is_some_and(|growth| growth.before <= read || growth.through_ms < floor_ms)
        };
        if self.dated.contains(stream) || !stored().all(is_dated) {
            return read;
        }
        let stored_before = |offer: &Offer| {
            let Some(first_new) = offer.growth?.stored_since else { return offer.held.last() };
            // Only a held message has a storage time. One that the archive lacks may be new.
            let earlier = offer.held.ranges().take_while(|(first, _)| *first < first_new).last();
            earlier.map(|(_, last)| last.min(first_new.previous()))
        };
        let old = stored().filter_map(stored_before).max().unwrap_or_default();
        let start = before_start(offers, survey, (self.floor_ms, self.age_ms(age_ms)));
        start.map_or(old, |start| start.min(old)).max(read)
    }

    /// Records that the core dates a stream up to `through` before the node's join. This overrides an archive
    /// that received those messages late, for example after a pause.
    pub(super) fn note_history(&mut self, stream: &StreamId, through: Sequence) {
        if through > self.position_at_start(stream) && self.start.len() < WIDE_CURSOR_STREAMS_MAX {
            self.start.insert(stream.clone(), through);
        }
    }

    /// Moves the start to `began_ms` after a step of this node's clock. Returns the new floor.
    pub(super) const fn redate(&mut self, began_ms: u64) -> u64 {
        self.floor_ms = began_ms.saturating_add(self.floor_ms.saturating_sub(self.began_ms));
        self.began_ms = began_ms;
        self.floor_ms
    }

    pub(super) const fn floor_ms(&self) -> u64 {
        self.floor_ms
    }

    /// Converts the subscription's age into the time elapsed since the floor.
    pub(super) const fn age_ms(&self, age_ms: u64) -> u64 {
        age_ms.saturating_sub(self.floor_ms.saturating_sub(self.began_ms))
    }

    /// Raises the floor after the gate evicted the positions of streams idle since `forgotten_ms`. Returns
    /// the new floor if it moved.
    pub(super) fn skip_forgotten(&mut self, forgotten_ms: u64) -> Option<u64> {
        // An archive stores a message a little after its delivery.
        let floor_ms = forgotten_ms.saturating_add(CLOCKS_DIFFER_MS);
        (forgotten_ms > 0 && floor_ms > self.floor_ms).then(|| {
            self.approaching.clear();
            self.floor_ms = floor_ms;
            floor_ms
        })
    }

    pub(super) fn note_plan(&mut self, parts: &[Part], has_position: impl Fn(&StreamId) -> bool) {
        self.dated.retain(&has_position);
        let is_dated = |part: &&Part| {
            let mut arrivals = part.offers.iter().filter_map(|offer| offer.growth?.live_since);
            part.is_blocked && arrivals.any(|first| first <= part.read.next())
        };
        self.dated.extend(parts.iter().filter(is_dated).map(|part| part.stream.clone()));
        self.approaching.retain(has_position);
        self.approaching
            .extend(parts.iter().filter(|part| part.floor_ms.is_some()).map(|part| part.stream.clone()));
    }

    /// Returns the core's position in a stream when the subscription began.
    pub(super) fn position_at_start(&self, stream: &StreamId) -> Sequence {
        self.start.get(stream).copied().unwrap_or_default()
    }

    pub(super) fn note_delivery(&mut self, stream: &StreamId) {
        self.approaching.remove(stream);
    }

    pub(super) fn is_approaching(&self, stream: &StreamId) -> bool {
        self.approaching.contains(stream)
    }
}
