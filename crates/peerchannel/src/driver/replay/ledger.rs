//! Keeps a cursor small: decides which positions the watermarks of the archives can stand for. No I/O.
//!
//! A watermark says that everything its archive had stored by then was read. So the position of a stream can be
//! dropped once it is that stream's end at a watermark, and is looked up there if the stream turns up again.
//!
//! # Invariants
//! * A watermark is saved only when everything before it was read, so no message is skipped.
//! * A dropped stream is no newer than the *horizon*. An archive that lacked it is *blind* up to its time.
//!   That ends when it has copied another archive that had the stream.
//! * So an archive alone can tell whether a message was read if the message is newer than its blind time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::num::NonZeroU64;
use std::sync::Arc;

use peerchannel_mesh::CLOCKS_DIFFER_MS;
use peerchannel_wire::{Channels, Coverage, NodeId, Sequence, StreamId, Watermark};

use super::survey::Survey;

/// Most streams that keep their position although every archive covers them. A cursor that has dropped none
/// does not depend on particular archives.
pub(super) const NAMED_MAX: usize = 256;

/// Most streams that keep their position until the last archive has them too.
const UNSETTLED_MAX: usize = 1024;

/// Most watermarks, 7 kB of a cursor.
pub(super) const ARCHIVES_MAX: usize = 96;

/// A stream that has lasted this long keeps its position while its publisher is a member.
const LONG_LIVED_MS: u64 = 60_000;

/// Later times are lies, and must not overflow a cursor.
const TIME_MAX_MS: u64 = 1 << 52;

/// Stands for the stores whose watermarks were lost. It never answers.
const LOST: NonZeroU64 = NonZeroU64::MAX;

type Marks = BTreeMap<NonZeroU64, (Watermark, u64)>;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The watermarks of the cursor, with their blind times.
    saved: Marks,
    /// Where the next scans begin. Everything before was read, or is in a plan.
    scanned: BTreeMap<NonZeroU64, Watermark>,
    /// The channels of the stores that answered the last survey.
    answering: BTreeMap<NonZeroU64, Vec<Channels>>,
    /// The channels of the archives that cannot scan. They would offer a dropped stream for as long as they hold it.
    unscanned: Vec<Channels>,
    /// The stores that have answered in this run.
    known: BTreeSet<NonZeroU64>,
    /// Of each blind store: the saved watermarks of when it last fell behind. Copying one of them makes it as good.
    owed: BTreeMap<NonZeroU64, Arc<Marks>>,
    /// Each store with how far it had copied another one, before its scanned watermark.
    copies: Vec<(NonZeroU64, Watermark)>,
    streams: HashMap<StreamId, Ends>,
    horizon_ms: u64,
    history_ms: u64,
    /// An archive has too many streams to list them all. A later run would not learn that a position is covered.
    is_crowded: bool,
    /// The slowest clock of an archive, in ms since 1970.
    now_ms: u64,
}

/// The end of one stream at the scanned watermarks.
#[derive(Debug, Default)]
struct Ends {
    stores: Vec<(NonZeroU64, Sequence)>,
    time_ms: u64,
}

/// The ledger's share of a survey, until a plan is made of it.
#[derive(Debug, Default)]
pub(super) struct Advance {
    watermarks: Vec<Watermark>,
    copies: Vec<(NonZeroU64, Watermark)>,
    ends: Vec<(StreamId, NonZeroU64, Sequence, u64)>,
}

/// Which messages the archives that answered cannot classify as read or unread.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Doubt {
    /// Those up to this time, in ms since 1970; zero if there are none.
    pub(super) until_ms: u64,
    pub(super) outlook: Outlook,
}

/// Whether an archive that can tell may return.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outlook {
    /// Its store was restored from a backup, or its node runs a release that cannot scan.
    #[default]
    Lost,
    /// It is not in the member table.
    Unknown,
    Expected,
}

impl Ledger {
    pub(super) fn new(coverage: &Coverage) -> Self {
        Self {
            saved: coverage.archives.iter().map(|mark| (mark.0.store, *mark)).collect(),
            scanned: coverage.archives.iter().map(|(watermark, _)| (watermark.store, *watermark)).collect(),
            horizon_ms: coverage.horizon_ms,
            history_ms: coverage.history_ms,
            ..Self::default()
        }
    }

    /// Notes which archives have answered, and which no longer recognize their watermark.
    pub(super) fn review(&mut self, survey: &Survey) {
        self.answering.clear();
        for page in survey.pages() {
            let store = page.watermark.store;
            if !page.is_resumed && self.scanned.remove(&store).is_some() {
                self.lose(store);
            }
            self.answering.insert(store, survey.kept_by(store).unwrap_or_default().to_vec());
            self.is_crowded |= !page.is_exhaustive && !self.known.contains(&store);
        }
        self.now_ms = survey.pages().map(|page| page.now_ms).min().unwrap_or_default();
        self.unscanned = survey.unscanned().to_vec();
    }

    /// What the archives of the [reviewed](Self::review) survey cannot tell.
    pub(super) fn doubt(&self, survey: &Survey) -> Doubt {
        let outlook = |store: &NonZeroU64| match *store {
            LOST => Outlook::Lost,
            store if survey.has_listed(store) => Outlook::Lost,
            store if !survey.has_archive() || survey.kept_by(store).is_some() => Outlook::Expected,
            _ => Outlook::Unknown,
        };
        let missing = self.saved.keys().filter(|store| !self.answering.contains_key(store));
        let Some(outlook) = missing.map(outlook).max() else { return Doubt::default() };
        let blind = self.saved.iter().filter(|(store, _)| self.answering.contains_key(store));
        Doubt { until_ms: blind.map(|(_, (_, blind_ms))| *blind_ms).fold(self.horizon_ms, u64::min), outlook }
    }

    /// The time up to which a store cannot tell what was read.
    pub(super) fn blind_ms(&self, store: NonZeroU64) -> u64 {
        self.saved.get(&store).map_or(self.horizon_ms, |(_, blind_ms)| *blind_ms)
    }

    pub(super) fn advance_of(survey: &Survey) -> Advance {
        let mut advance = Advance {
            watermarks: survey.pages().map(|page| page.watermark).collect(),
            copies: survey.copies().collect(),
            ends: Vec::new(),
        };
        for (stream, offers) in &survey.streams {
            for (page, growth) in
                offers.iter().filter_map(|offer| survey.page(offer.source).zip(offer.growth))
            {
                advance.ends.push((stream.clone(), page.watermark.store, growth.through, growth.through_ms));
            }
        }
        advance
    }

    /// Everything in a survey is read, or in a plan. Only the streams that `has_position` selects are remembered.
    pub(super) fn adopt(&mut self, advance: Advance, has_position: impl Fn(&StreamId) -> bool) {
        self.copies = advance.copies;
        for watermark in advance.watermarks {
            self.scanned.insert(watermark.store, watermark);
            self.known.insert(watermark.store);
        }
        for (stream, store, end, time_ms) in
            advance.ends.into_iter().filter(|(stream, ..)| has_position(stream))
        {
            let time_ms = time_ms.max(stream.epoch.get()).clamp(1, TIME_MAX_MS);
            let ends = self.streams.entry(stream).or_default();
            ends.stores.retain(|(other, _)| *other != store);
            ends.stores.push((store, end));
            ends.time_ms = ends.time_ms.max(time_ms);
        }
    }

    /// Saves the scanned watermarks: call it when all plans are read. Returns the positions that they stand for,
    /// once more than `named_max` are covered. `now_ms` is this node's clock.
    pub(super) fn commit(
        &mut self,
        position: impl Fn(&StreamId) -> Option<Sequence>,
        is_alive: impl Fn(NodeId) -> bool,
        named_max: Option<usize>,
        now_ms: u64,
    ) -> Vec<(StreamId, Sequence)> {
        self.save_watermarks();
        if self.saved.values().all(|(watermark, _)| !watermark.is_backfill) {
            self.history_ms = 0;
        }
        self.evict_absent();
        self.streams.retain(|stream, _| position(stream).is_some());
        let named_max = named_max.unwrap_or(if self.is_crowded { 0 } else { NAMED_MAX });
        if self.streams.len() <= named_max {
            return Vec::new();
        }
        let is_droppable = |stream: &StreamId, ends: &Ends| {
            let is_long_lived = ends.time_ms.saturating_sub(stream.epoch.get()) >= LONG_LIVED_MS;
            !(self.unscanned.iter().any(|kept| kept.contains(&stream.channel))
                || (is_long_lived && is_alive(stream.origin)))
        };
        let candidates = self.streams.iter().filter(|(stream, ends)| is_droppable(stream, ends));
        let candidates: Vec<_> =
            candidates.filter_map(|(stream, _)| Some((stream.clone(), position(stream)?))).collect();
        // A publisher with a fast clock must not make everything look as if it may have been read.
        let latest_ms = now_ms.max(self.now_ms).saturating_add(CLOCKS_DIFFER_MS);
        let (mut dropped, unsettled): (Vec<_>, Vec<_>) =
            candidates.into_iter().partition(|(stream, read)| self.is_settled(stream, *read, latest_ms));
        if unsettled.len() > UNSETTLED_MAX.max(named_max) {
            dropped.extend(unsettled);
        }
        dropped.retain(|(stream, read)| self.drop_if_covered(stream, *read));
        dropped
    }

    fn save_watermarks(&mut self) {
        let mut before = self.saved.clone();
        // Copies are reported in an archive's current era, and offsets of different eras do not compare.
        for (store, (saved, _)) in &mut before {
            if let Some(scanned) = self.scanned.get(store).filter(|scanned| scanned.era != saved.era) {
                *saved = *scanned;
                self.owed.clear();
            }
        }
        let before = Arc::new(before);
        for (store, watermark) in &self.scanned {
            let (saved, blind_ms) = self.saved.entry(*store).or_insert((*watermark, self.horizon_ms));
            *saved = *watermark;
            if *blind_ms == 0 {
                continue;
            }
            let owed = self.owed.entry(*store).or_insert_with(|| before.clone());
            for (_, copied) in self.copies.iter().filter(|(copier, _)| copier == store) {
                let is_copied = |other: &Watermark| other.era == copied.era && other.offset <= copied.offset;
                if let Some((_, other_ms)) = owed.get(&copied.store).filter(|(other, _)| is_copied(other)) {
                    *blind_ms = (*blind_ms).min(*other_ms);
                }
            }
        }
    }

    /// Whether dropping a position would make no answering archive blind, and the horizon no later than a time.
    fn is_settled(&self, stream: &StreamId, read: Sequence, latest_ms: u64) -> bool {
        let keeps = |kept: &[Channels]| kept.iter().any(|kept| kept.contains(&stream.channel));
        self.streams.get(stream).is_some_and(|ends| {
            ends.time_ms <= latest_ms
                && self.answering.iter().all(|(store, kept)| !keeps(kept) || ends.covers(*store, read))
        })
    }

    fn drop_if_covered(&mut self, stream: &StreamId, read: Sequence) -> bool {
        let Some(ends) =
            self.streams.get(stream).filter(|ends| self.saved.keys().any(|store| ends.covers(*store, read)))
        else {
            return false;
        };
        self.horizon_ms = self.horizon_ms.max(ends.time_ms);
        for (store, (_, blind_ms)) in self.saved.iter_mut().filter(|(store, _)| !ends.covers(**store, read)) {
            *blind_ms = ends.time_ms.max(*blind_ms);
            self.owed.remove(store);
        }
        self.streams.remove(stream);
        true
    }

    fn evict_absent(&mut self) {
        let absent = self.scanned.keys().copied().filter(|store| !self.answering.contains_key(store));
        for store in absent.take(self.scanned.len().saturating_sub(ARCHIVES_MAX)).collect::<Vec<_>>() {
            self.scanned.remove(&store);
            self.lose(store);
        }
    }

    fn lose(&mut self, store: NonZeroU64) {
        self.owed.clear();
        self.streams.values_mut().for_each(|ends| ends.stores.retain(|(other, _)| *other != store));
        if self.saved.remove(&store).is_some() && self.horizon_ms > 0 {
            self.saved.insert(LOST, (Watermark::new(LOST, 0, 0), self.horizon_ms));
        }
    }

    /// Streams up to this time were dropped without a watermark that is known to cover them.
    pub(super) fn raise_horizon(&mut self, time_ms: u64) {
        self.horizon_ms = self.horizon_ms.max(time_ms);
    }

    /// See [`Coverage::history_ms`].
    pub(super) const fn set_history_ms(&mut self, time_ms: u64) {
        self.history_ms = time_ms;
    }

    pub(super) fn coverage(&self) -> Coverage {
        let mut coverage = Coverage::default();
        coverage.archives = self.saved.values().copied().collect();
        (coverage.horizon_ms, coverage.history_ms) = (self.horizon_ms, self.history_ms);
        coverage
    }

    pub(super) const fn scanned(&self) -> &BTreeMap<NonZeroU64, Watermark> {
        &self.scanned
    }

    pub(super) const fn known(&self) -> &BTreeSet<NonZeroU64> {
        &self.known
    }

    /// The streams whose position may yet be dropped.
    pub(super) fn streams(&self) -> impl ExactSizeIterator<Item = &StreamId> {
        self.streams.keys()
    }

    pub(super) const fn horizon_ms(&self) -> u64 {
        self.horizon_ms
    }

    pub(super) const fn history_ms(&self) -> u64 {
        self.history_ms
    }
}

impl Ends {
    fn covers(&self, store: NonZeroU64, read: Sequence) -> bool {
        self.stores.iter().any(|(other, end)| *other == store && *end >= read)
    }
}
