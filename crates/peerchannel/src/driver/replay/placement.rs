//! Where a stream without a position stands, by what the sources say of it. No I/O.
//!
//! Watermarks tell what was read. Of the rest, a message is left out only if it predates the subscription by its
//! publisher's clock and by every archive's, and no archive got it live since.

use std::collections::HashMap;

use peerchannel_mesh::CLOCKS_DIFFER_MS;
use peerchannel_wire::{Growth, Sequence, StreamId, Window};

use super::plan::Cut;
use super::survey::{Offer, Survey};

/// The rule for a subscription with a cursor.
#[derive(Debug, Clone, Copy)]
pub(super) struct Resumption {
    /// Messages from this time on are wanted, in ms since 1970.
    pub(super) floor_ms: u64,
    /// See [`Coverage::history_ms`](peerchannel_wire::Coverage::history_ms).
    pub(super) history_ms: u64,
    /// Positions were dropped, so a watermark may be all that knows of one.
    pub(super) is_compacted: bool,
}

impl Resumption {
    /// How far a stream counts as read.
    pub(super) fn position(self, stream: &StreamId, offers: &[Offer]) -> Sequence {
        let listed = || offers.iter().map(Offer::end).max().unwrap_or_default();
        let unwanted = self.unwanted(stream, offers).unwrap_or_else(listed);
        unwanted.max(covered(offers, self.is_compacted)).max(self.before_history(stream, offers))
    }

    /// The last message from before the subscription; `None` is all that is listed.
    fn unwanted(self, stream: &StreamId, offers: &[Offer]) -> Option<Sequence> {
        if stream.epoch.get() >= self.floor_ms {
            return Some(Sequence::ZERO);
        }
        let arrived =
            growths(offers).flat_map(|growth| [growth.stored_since, growth.live_since]).flatten().min();
        if arrived.is_none() && offers.iter().all(|offer| offer.last_ms < self.floor_ms) {
            return None;
        }
        let start =
            offers.iter().filter_map(|offer| offer.start).map(|(first, _)| first).chain(arrived).min();
        // Without an older message as evidence, a gap too many is better than a silent loss.
        let has_older = |start: &Sequence| {
            offers.iter().filter_map(|offer| offer.held.first()).any(|first| first < *start)
        };
        Some(start.filter(has_older).map_or(Sequence::ZERO, Sequence::previous))
    }

    /// The messages that were already gone when the history began.
    fn before_history(self, stream: &StreamId, offers: &[Offer]) -> Sequence {
        let is_old = |growth: Growth| {
            (if growth.first_ms == 0 { growth.through_ms } else { growth.first_ms }) < self.history_ms
        };
        if growths(offers).any(|growth| growth.expired_ms >= self.history_ms) {
            return Sequence::ZERO;
        }
        let gone = || match offers.iter().filter_map(|offer| offer.held.first()).min() {
            Some(first) => first.previous(),
            None => offers.iter().map(Offer::end).max().unwrap_or_default(),
        };
        if stream.epoch.get() < self.history_ms && growths(offers).any(is_old) {
            gone()
        } else {
            Sequence::ZERO
        }
    }
}

/// Converts the start of a cursor that no archive has seen from this node's clock to an archive's. Both clocks
/// were read just now.
pub(super) const fn calibrated(began_ms: u64, now_ms: u64, archive_ms: u64) -> u64 {
    if began_ms > now_ms.saturating_add(CLOCKS_DIFFER_MS) {
        // The clock was set back since, so any message may be new.
        0
    } else if now_ms > archive_ms.saturating_add(CLOCKS_DIFFER_MS) {
        began_ms.saturating_sub(now_ms - archive_ms)
    } else {
        began_ms
    }
}

/// How far the watermarks say that a stream was read, or was not wanted.
pub(super) fn covered(offers: &[Offer], is_compacted: bool) -> Sequence {
    let covered = growths(offers).map(|growth| growth.before).max().unwrap_or_default();
    // A copy in another archive may have been taken for old, by clocks that were wrong.
    let live = growths(offers).filter_map(|growth| growth.live_since).min().filter(|_| !is_compacted);
    live.map_or(covered, |live| covered.min(live.previous()))
}

/// Whether an archive has let a stream expire past its watermark, and so cannot tell how far it was read.
pub(super) fn is_forgotten(offer: &Offer) -> bool {
    offer.expired > Sequence::ZERO && offer.growth.is_some_and(|growth| growth.before == Sequence::ZERO)
}

/// Whether the message after `read` may be no newer than a time.
pub(super) fn may_predate(stream: &StreamId, read: Sequence, offers: &[Offer], time_ms: u64) -> bool {
    let is_newer = |offer: &Offer| {
        offer.growth.is_some_and(|growth| growth.before == read && growth.first_ms > time_ms)
            || offer.start.is_some_and(|(first, start_ms)| first <= read.next() && start_ms > time_ms)
    };
    stream.epoch.get() <= time_ms && !offers.iter().any(is_newer)
}

/// The last message before a subscription without history began, at this time and age, by the archives that have scanned
/// the stream. `None` if all of them did.
///
/// A message is new if an archive got it live since, or if its date says so and is supported: by an archive that
/// stored it since, or by a last date that is not in the future. So one wrong clock loses nothing.
pub(super) fn before_start(
    offers: &[Offer],
    survey: &Survey,
    (began_ms, age_ms): (u64, u64),
) -> Option<Sequence> {
    let first = |offer: &Offer| {
        let growth = offer.growth?;
        if offer.held.first().is_none() && growth.through > growth.before && growth.through_ms >= began_ms {
            // It has expired whole, which is a gap.
            return Some(growth.before.next());
        }
        // What an archive has fetched may be old. Its date must fit this node's clock, or else the archive's.
        let floor_ms = survey.page(offer.source).map(|page| page.now_ms.saturating_sub(age_ms));
        let fits_archive = floor_ms.is_some_and(|floor_ms| offer.last_ms >= floor_ms);
        let dated = offer.start.filter(|(_, start_ms)| *start_ms >= began_ms).map(|(first, _)| first);
        let fetched = growth.stored_since.zip(dated.or(fits_archive.then_some(Sequence::ZERO)));
        let plausible = dated.filter(|_| offer.last_ms <= began_ms.saturating_add(age_ms));
        [fetched.map(|(stored, dated)| stored.max(dated)), growth.live_since, plausible]
            .into_iter()
            .flatten()
            .min()
    };
    offers.iter().filter_map(first).min().map(Sequence::previous)
}

/// Whether an archive has held the beginning of what it has of a stream for longer than the age of the scan, so
/// that it is no longer fetching what came before.
pub(super) fn has_settled(offers: &[Offer], survey: &Survey) -> bool {
    let is_settled =
        |offer: &Offer| offer.growth.is_none_or(|growth| growth.stored_since != offer.held.first());
    offers.iter().any(|offer| survey.is_archive(offer.source) && is_settled(offer))
}

/// The source whose choice of the last messages counts, and the time of the oldest of them. No source
/// leads if none has enough.
pub(super) fn choose_leader(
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
pub(super) fn begin(offers: &[Offer], leader: Option<usize>, since_ms: u64) -> Option<Sequence> {
    if let Some(offer) = offers.iter().find(|offer| Some(offer.source) == leader) {
        return Some(offer.start.map_or(offer.end(), |(first, _)| first.previous()));
    }
    let starts = offers.iter().filter(|offer| offer.last_ms >= since_ms).filter_map(|offer| offer.start);
    starts.map(|(first, _)| first.previous()).min()
}

/// The last message of a stream that cannot be in a window, whatever an archive may yet offer.
pub(super) fn earliest(
    window: Window,
    stream: &StreamId,
    end: Sequence,
    offers: &[Offer],
) -> Option<Sequence> {
    let earliest = match window {
        Window::Last(count) => Sequence::new(end.get().saturating_sub(count.into()))?,
        Window::Since(ms) => (stream.epoch.get() >= ms).then_some(Sequence::ZERO)?,
    };
    Some(offers.iter().map(|offer| offer.expired).fold(earliest, Sequence::max))
}

/// The last message that every archive has let expire. A new history begins after it, whatever members still retain.
pub(super) fn expired(offers: &[Offer], survey: &Survey) -> Sequence {
    let stored = offers.iter().filter(|offer| survey.is_archive(offer.source));
    stored.map(|offer| offer.expired).min().filter(|_| !survey.has_silent_archive()).unwrap_or_default()
}

/// Whether every archive that offers a stream has scanned it.
pub(super) fn has_scans(offers: &[Offer], survey: &Survey) -> bool {
    offers.iter().all(|offer| offer.growth.is_some() || !survey.is_archive(offer.source))
}

/// The last message of a stream before those that the core delivers to the subscription.
pub(super) fn live_after(stream: &StreamId, cut: &Cut, arrivals: &Cut) -> Option<Sequence> {
    cut.get(stream).into_iter().chain(arrivals.get(stream)).min().copied()
}

fn growths(offers: &[Offer]) -> impl Iterator<Item = Growth> {
    offers.iter().filter_map(|offer| offer.growth)
}
