//! The rules for where catch-up starts in each stream, for a subscription that requested no history.

use std::collections::BTreeSet;

use peerchannel_mesh::CLOCKS_DIFFER_MS;
use peerchannel_wire::limits::WIDE_CURSOR_STREAMS_MAX;
use peerchannel_wire::{Sequence, StreamId};

use crate::draft::Live;
use crate::env::Cut;
use crate::part::Part;
use crate::placement::{before_start, begin};
use crate::survey::{Offer, Survey};

#[derive(Debug)]
pub(crate) struct Plain {
    began_ms: u64,
    /// The start time as the clock showed it then, which no later jump changes.
    original_began_ms: u64,
    /// The time from which catch-up reads a stream whose position is unknown, in ms since 1970.
    floor_ms: u64,
    /// The streams in which catch-up may still be skipping batches older than `floor_ms`.
    approaching: BTreeSet<StreamId>,
    /// The streams with a hole that is known to be newer than the subscription, and that catch-up must
    /// therefore not skip as history.
    ///
    /// A hole is known to be newer if an archive received its first message live after the subscription
    /// began. The archive reports this in only one scan, so the result is remembered here.
    dated: BTreeSet<StreamId>,
    /// The core's position in each stream when the subscription began, if known. Catch-up may skip messages
    /// up to these positions. It cannot use the core's later positions in this way, because the core may have
    /// reached them by skipping new messages.
    start: Cut,
}

impl Plain {
    pub(crate) fn new(began_ms: u64, start: Cut) -> Self {
        Self {
            began_ms,
            original_began_ms: began_ms,
            floor_ms: began_ms,
            approaching: BTreeSet::new(),
            dated: BTreeSet::new(),
            start,
        }
    }

    /// Returns the position after which catch-up reads a stream that live delivery has not supplied yet.
    /// Returns `None` if the subscription wants no message of the stream.
    ///
    /// If an archive does not support scans, the position comes with a time in ms since 1970. The caller must
    /// then skip batches older than that time.
    pub(crate) fn start(
        &self,
        (stream, offers): (&StreamId, &[Offer]),
        position: Option<Sequence>,
        survey: &Survey,
        live: &Live<'_>,
    ) -> Option<(Sequence, Option<u64>)> {
        let known = position.max(live.cut.get(stream).copied());
        let is_new = stream.epoch.get() >= self.floor_ms;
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

    /// Returns the position after which catch-up reads a stream that has a hole but has delivered no message
    /// yet. Skips the missing messages that are older than the subscription.
    ///
    /// A hole can contain such old messages because the core treats a message as new if its neighbors learned
    /// of it late.
    pub(crate) fn skip_history(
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

    /// Records that the core considers a stream's messages up to `through` older than this node's join.
    ///
    /// Catch-up then skips these messages, even if an archive received them after the join. That can happen
    /// if the archive was paused.
    pub(crate) fn note_history(&mut self, stream: &StreamId, through: Sequence) {
        if through > self.position_at_start(stream) && self.start.len() < WIDE_CURSOR_STREAMS_MAX {
            self.start.insert(stream.clone(), through);
        }
    }

    /// Sets the subscription's start time to `began_ms` after this node's clock has jumped. Shifts
    /// `floor_ms`, the time from which catch-up reads, by the same amount, and returns its new value.
    pub(crate) const fn redate(&mut self, began_ms: u64) -> u64 {
        self.floor_ms = began_ms.saturating_add(self.floor_ms.saturating_sub(self.began_ms));
        self.began_ms = began_ms;
        self.floor_ms
    }

    /// Returns whether `time_ms` falls within the subscription's life, by this node's clock before any jump.
    pub(crate) fn was_running_at(&self, time_ms: u64, age_ms: u64) -> bool {
        time_ms.checked_sub(self.original_began_ms).is_some_and(|since_ms| since_ms <= age_ms)
    }

    pub(crate) const fn floor_ms(&self) -> u64 {
        self.floor_ms
    }

    /// Returns the ms elapsed since `floor_ms`, the time from which catch-up reads. `age_ms` is the age of
    /// the subscription.
    pub(crate) const fn age_ms(&self, age_ms: u64) -> u64 {
        age_ms.saturating_sub(self.floor_ms.saturating_sub(self.began_ms))
    }

    /// Moves `floor_ms`, the time from which catch-up reads, past `forgotten_ms`. Returns the new time if it
    /// changed.
    ///
    /// The subscription's duplicate filter (the gate) has evicted the positions of streams that were last
    /// active at or before `forgotten_ms`. Catch-up must start later than that, or it would deliver those
    /// streams again.
    pub(crate) fn skip_forgotten(&mut self, forgotten_ms: u64) -> Option<u64> {
        // An archive stores a message a little after its delivery.
        let floor_ms = forgotten_ms.saturating_add(CLOCKS_DIFFER_MS);
        (forgotten_ms > 0 && floor_ms > self.floor_ms).then(|| {
            self.approaching.clear();
            self.floor_ms = floor_ms;
            floor_ms
        })
    }

    pub(crate) fn note_plan(&mut self, parts: &[Part], has_position: impl Fn(&StreamId) -> bool) {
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
    pub(crate) fn position_at_start(&self, stream: &StreamId) -> Sequence {
        self.start.get(stream).copied().unwrap_or_default()
    }

    pub(crate) fn note_delivery(&mut self, stream: &StreamId) {
        self.approaching.remove(stream);
    }

    pub(crate) fn is_approaching(&self, stream: &StreamId) -> bool {
        self.approaching.contains(stream)
    }
}
