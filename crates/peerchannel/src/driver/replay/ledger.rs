//! Keeps a cursor small: decides which positions the watermarks of the archives can stand for. No I/O.
//!
//! A watermark says that everything its archive had stored by then was read. So the position of a stream can be
//! dropped once it is that stream's end at a watermark, and is looked up there if the stream turns up again.
//!
//! # Invariants
//! * A watermark is saved only when everything before it was read, so no message is skipped.
//! * A dropped stream is no newer than the *horizon*. An archive that lacked it is *blind* up to its time.
//! * So an archive alone can tell whether a message was read if the message is newer than its blind time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::num::NonZeroU64;

use peerchannel_mesh::CLOCKS_DIFFER_MS;
use peerchannel_wire::{Channels, Coverage, Sequence, StreamId, Watermark};

use super::survey::Survey;

/// Most streams that keep their position although every archive covers them. A cursor that has dropped none
/// does not depend on particular archives.
pub(super) const NAMED_MAX: usize = 256;

/// Most streams that keep their position until the last archive has them too.
const UNSETTLED_MAX: usize = 1024;

/// Most watermarks, 7 kB of a cursor.
const ARCHIVES_MAX: usize = 96;

/// Stands for the stores whose watermarks were lost. It never answers.
const LOST: NonZeroU64 = NonZeroU64::MAX;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The watermarks of the cursor, with their blind times.
    saved: BTreeMap<NonZeroU64, (Watermark, u64)>,
    /// Where the next scans begin. Everything before was read, or is in a plan.
    scanned: BTreeMap<NonZeroU64, Watermark>,
    /// The channels of the stores that answered the last survey.
    answering: BTreeMap<NonZeroU64, Vec<Channels>>,
    /// The stores that have answered in this run.
    known: BTreeSet<NonZeroU64>,
    streams: HashMap<StreamId, Ends>,
    horizon_ms: u64,
    history_ms: u64,
    /// An archive has too many streams to list them all. A later run would not learn that a position is covered.
    is_crowded: bool,
    /// The fastest clock of an archive, in ms since 1970.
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
    /// Its store was restored from a backup.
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
            self.now_ms = self.now_ms.max(page.now_ms);
        }
    }

    /// What the archives of the [reviewed](Self::review) survey cannot tell.
    pub(super) fn doubt(&self, survey: &Survey) -> Doubt {
        let outlook = |store: &NonZeroU64| match *store {
            LOST => Outlook::Lost,
            store if self.answering.is_empty() || survey.kept_by(store).is_some() => Outlook::Expected,
            _ => Outlook::Unknown,
        };
        let missing = self.saved.keys().filter(|store| !self.answering.contains_key(store));
        let Some(outlook) = missing.map(outlook).max() else { return Doubt::default() };
        let blind = self.saved.iter().filter(|(store, _)| self.answering.contains_key(store));
        Doubt { until_ms: blind.map(|(_, (_, blind_ms))| *blind_ms).fold(self.horizon_ms, u64::min), outlook }
    }

    pub(super) fn advance_of(survey: &Survey) -> Advance {
        let mut advance =
            Advance { watermarks: survey.pages().map(|page| page.watermark).collect(), ends: Vec::new() };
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
        for watermark in advance.watermarks {
            self.scanned.insert(watermark.store, watermark);
            self.known.insert(watermark.store);
        }
        for (stream, store, end, time_ms) in
            advance.ends.into_iter().filter(|(stream, ..)| has_position(stream))
        {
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
        named_max: Option<usize>,
        now_ms: u64,
    ) -> Vec<(StreamId, Sequence)> {
        for (store, watermark) in &self.scanned {
            self.saved.entry(*store).or_insert((*watermark, self.horizon_ms)).0 = *watermark;
        }
        self.evict_absent();
        self.streams.retain(|stream, _| position(stream).is_some());
        let named_max = named_max.unwrap_or(if self.is_crowded { 0 } else { NAMED_MAX });
        if self.streams.len() <= named_max {
            return Vec::new();
        }
        let mut dropped = self.drop_covered(&position, Quorum::All, now_ms);
        if self.streams.len() > UNSETTLED_MAX.max(named_max) {
            dropped.extend(self.drop_covered(&position, Quorum::Any, now_ms));
        }
        dropped
    }

    fn drop_covered(
        &mut self,
        position: impl Fn(&StreamId) -> Option<Sequence>,
        quorum: Quorum,
        now_ms: u64,
    ) -> Vec<(StreamId, Sequence)> {
        // A publisher with a fast clock must not make everything look as if it may have been read.
        let (latest_ms, mut dropped) = (now_ms.max(self.now_ms).saturating_add(CLOCKS_DIFFER_MS), Vec::new());
        self.streams.retain(|stream, ends| {
            let Some(read) = position(stream) else { return false };
            let covers =
                |store: &NonZeroU64| ends.stores.iter().any(|(other, end)| other == store && *end >= read);
            let keeps = |kept: &[Channels]| kept.iter().any(|kept| kept.contains(&stream.channel));
            let is_awaited = || self.answering.iter().any(|(store, kept)| keeps(kept) && !covers(store));
            if !self.saved.keys().any(covers) || (quorum == Quorum::All && is_awaited()) {
                return true;
            }
            let time_ms = ends.time_ms.max(stream.epoch.get()).min(latest_ms).max(1);
            self.horizon_ms = self.horizon_ms.max(time_ms);
            for (_, (_, blind_ms)) in self.saved.iter_mut().filter(|(store, _)| !covers(store)) {
                *blind_ms = time_ms.max(*blind_ms);
            }
            dropped.push((stream.clone(), read));
            false
        });
        dropped
    }

    fn evict_absent(&mut self) {
        let absent = self.scanned.keys().copied().filter(|store| !self.answering.contains_key(store));
        for store in absent.take(self.scanned.len().saturating_sub(ARCHIVES_MAX)).collect::<Vec<_>>() {
            self.scanned.remove(&store);
            self.lose(store);
        }
    }

    fn lose(&mut self, store: NonZeroU64) {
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

/// Which of the archives that answer must cover a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Quorum {
    All,
    Any,
}
