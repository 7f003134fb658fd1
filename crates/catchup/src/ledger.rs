//! Cursor compaction, which replaces stream positions with the archives' watermarks.
//!
//! A watermark in a cursor means that the subscription has read everything that the archive had stored up to
//! that point. Suppose that a stream was read as far as an archive had stored it at its watermark. The cursor
//! can then drop the stream's position. If the stream reappears, the archive can report that position again.
//!
//! # Invariants
//! * A watermark is saved only when everything before it was read, so no message is skipped.
//! * No dropped stream is newer than a time called the *horizon*.
//! * If an archive lacked a stream when the cursor dropped it, the archive is *blind* up to that stream's
//!   time: it cannot tell which messages up to then were read. It stays blind until it has copied another
//!   archive that had the stream.
//! * A single archive can therefore tell whether a message was read, provided that the message is newer than
//!   the archive's blind time.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;

use peerchannel_mesh::CLOCKS_DIFFER_MS;
use peerchannel_wire::{Channels, Coverage, NodeId, Sequence, StreamId, Watermark};

use crate::survey::{ARCHIVES_MAX, Survey};

/// Maximum number of streams for which a cursor keeps every position, even those that watermarks could
/// replace. Keeping them has the advantage that the cursor does not depend on any particular archive.
pub(crate) const NAMED_MAX: usize = 256;

/// Maximum number of stream positions that a cursor keeps only because some archive has not stored the stream
/// yet. Above this limit, the cursor drops a position as soon as any one archive has stored the stream.
const UNSETTLED_MAX: usize = 1024;

/// Minimum time in ms from a publisher's join to its newest message for its stream to count as long-lived. A
/// cursor keeps the position of a long-lived stream while the publisher is alive, unless there are more than
/// `LONG_LIVED_MAX` such streams. Their positions take 64 KiB.
const LONG_LIVED_MS: u64 = 60_000;
const LONG_LIVED_MAX: usize = 1024;

/// Upper bound for the timestamps that archives report. Later ones are bogus and could overflow a cursor.
const TIME_MAX_MS: u64 = 1 << 52;

/// A reserved store id under which a cursor records that it has discarded the watermarks of one or more
/// archives. No real archive has this id.
const LOST: NonZeroU64 = NonZeroU64::MAX;

type Marks = BTreeMap<NonZeroU64, (Watermark, u64)>;

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The watermarks saved in the cursor, keyed by store id. Each comes with the time up to which that store
    /// cannot tell whether the subscription has read a message (its *blind time*).
    saved: Marks,
    /// The watermark at which each store's next scan begins, keyed by store id. Every message before it has
    /// been read or is planned to be read.
    scanned: BTreeMap<NonZeroU64, Watermark>,
    /// The stores that answered the last query, keyed by store id, with the channels that each one archives.
    answering: BTreeMap<NonZeroU64, Vec<Channels>>,
    /// The channels stored by archives whose release does not support scans. The cursor never drops positions
    /// in these channels. Such an archive has no watermark, so a stream without a position would look unread.
    unscanned: Vec<Channels>,
    /// The ids of the stores that have answered since this subscription began.
    known: BTreeSet<NonZeroU64>,
    /// What each lagging store must copy to catch up, keyed by that store's id.
    ///
    /// A store is *lagging* if it lacked a stream when the cursor dropped that stream's position. It then
    /// cannot tell which messages up to that stream's time (its *blind time*) were read.
    ///
    /// Each value is a snapshot of `saved` from when the store last fell behind. Once the store has copied
    /// another store up to the watermark in the snapshot, it knows as much as that other store. Its blind
    /// time in `saved` is then lowered to the other store's.
    owed: BTreeMap<NonZeroU64, Arc<Marks>>,
    /// How far the archives had copied each other at their last scan. Each pair holds the id of the copying
    /// store, and the watermark that it has reached in the other store.
    copies: Vec<(NonZeroU64, Watermark)>,
    streams: BTreeMap<StreamId, Ends>,
    horizon_ms: u64,
    history_ms: u64,
    /// See [`Coverage::skipped_under`].
    skipped_under: Option<u64>,
    /// Whether an archive has too many streams to list them all.
    ///
    /// If so, the ledger drops positions from the cursor as early as possible. After a restart, the archive
    /// would not list those streams again, so their positions could never be dropped.
    is_crowded: bool,
    /// Whether an archive has rejected a watermark, as one does that was restored from a backup.
    has_rejected_mark: bool,
    /// The earliest clock reading among the archives that answered the last query, in ms since 1970.
    now_ms: u64,
}

/// How far each archive had stored one stream at the watermark of its latest scan, and the time of the
/// stream's newest message.
#[derive(Debug, Default)]
struct Ends {
    stores: Vec<(NonZeroU64, Sequence)>,
    time_ms: u64,
}

/// The watermarks that the archives reported in one survey, and how far each archive had stored each stream
/// at its watermark. The ledger applies this data only if the replay adopts the plan made from that survey.
#[derive(Debug, Default)]
pub(crate) struct Advance {
    watermarks: Vec<Watermark>,
    copies: Vec<(NonZeroU64, Watermark)>,
    ends: Vec<(StreamId, NonZeroU64, Sequence, u64)>,
}

/// A period for which it is unknown which messages the subscription has read. Only an archive that is
/// currently absent could tell.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Doubt {
    /// The end of the period in ms since 1970, or zero if there is no such period.
    pub(crate) until_ms: u64,
    pub(crate) outlook: Outlook,
}

/// How likely an absent archive is to come back. This matters if only that archive knows which messages the
/// subscription has read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outlook {
    /// The cursor's watermark for the archive can no longer be used. Either its store was restored from a
    /// backup, or its node runs a release that does not support scans.
    #[default]
    Lost,
    /// Like `Unknown`, and only archives that are new to the cursor have answered, as after a restore.
    Replaced,
    /// The absent archive is not in the member table, so it is unknown whether it will come back.
    Unknown,
    Expected,
}

/// What a change of this member's rights means for the messages that its watermarks have passed unread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RightsReview {
    /// There are none, or the next scan lists them again.
    Complete,
    /// They cannot be told from the messages whose positions the cursor has dropped.
    MayHaveSkipped,
}

impl Ledger {
    pub(crate) fn new(coverage: &Coverage) -> Self {
        Self {
            saved: coverage.archives.iter().map(|mark| (mark.0.store, *mark)).collect(),
            scanned: coverage.archives.iter().map(|(watermark, _)| (watermark.store, *watermark)).collect(),
            horizon_ms: coverage.horizon_ms,
            history_ms: coverage.history_ms,
            skipped_under: coverage.skipped_under,
            ..Self::default()
        }
    }

    /// Records which archives answered in `survey`. If an archive could not resume its scan from the cursor's
    /// watermark, discards that watermark.
    pub(crate) fn review(&mut self, survey: &Survey) {
        self.answering.clear();
        for page in survey.pages() {
            let store = page.watermark.store;
            if !page.is_resumed && self.scanned.remove(&store).is_some() {
                self.lose(store);
                self.has_rejected_mark = true;
            }
            self.answering.insert(store, survey.kept_by(store).unwrap_or_default().to_vec());
            self.is_crowded |= !page.is_exhaustive && !self.known.contains(&store);
        }
        self.now_ms = survey.pages().map(|page| page.now_ms).min().unwrap_or_default();
        self.unscanned = survey.unscanned().to_vec();
    }

    /// Returns the time range in which none of the answering archives can tell which messages the
    /// subscription has read. Call [`review`](Self::review) with the survey first.
    pub(crate) fn doubt(&self, survey: &Survey) -> Doubt {
        let knows_any = self.saved.keys().any(|store| self.answering.contains_key(store));
        let outlook = |store: &NonZeroU64| match *store {
            LOST => Outlook::Lost,
            store if survey.has_listed(store) => Outlook::Lost,
            store if !survey.has_archive() || survey.kept_by(store).is_some() => Outlook::Expected,
            _ if knows_any => Outlook::Unknown,
            _ => Outlook::Replaced,
        };
        let missing = self.saved.keys().filter(|store| !self.answering.contains_key(store));
        let Some(outlook) = missing.map(outlook).max() else { return Doubt::default() };
        let blind = self.saved.iter().filter(|(store, _)| self.answering.contains_key(store));
        Doubt { until_ms: blind.map(|(_, (_, blind_ms))| *blind_ms).fold(self.horizon_ms, u64::min), outlook }
    }

    /// Records that the next watermarks pass messages that a member with `rights` may not read.
    pub(crate) fn note_unreadable(&mut self, rights: u64) {
        self.skipped_under.get_or_insert(rights);
    }

    /// Discards the watermarks if they have passed messages that the current `rights` may allow.
    pub(crate) fn review_rights(&mut self, rights: u64) -> RightsReview {
        if self.skipped_under.take_if(|earlier| *earlier != rights).is_none() {
            return RightsReview::Complete;
        }
        if self.horizon_ms > 0 {
            return RightsReview::MayHaveSkipped;
        }
        *self = Self { history_ms: self.history_ms, ..Self::default() };
        RightsReview::Complete
    }

    /// Returns whether archives have answered, and the cursor has a watermark of none of them, but of others.
    pub(crate) fn has_only_new_archives(&self) -> bool {
        let knows_any = self.scanned.keys().any(|store| self.answering.contains_key(store));
        !self.scanned.is_empty() && !self.answering.is_empty() && !knows_any
    }

    /// Returns whether an archive has rejected its watermark, and none that answers has accepted one.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.has_rejected_mark && !self.scanned.keys().any(|store| self.answering.contains_key(store))
    }

    /// Returns the time up to which a store cannot determine which messages the subscription has read.
    pub(crate) fn blind_ms(&self, store: NonZeroU64) -> u64 {
        self.saved.get(&store).map_or(self.horizon_ms, |(_, blind_ms)| *blind_ms)
    }

    pub(crate) fn advance_of(survey: &Survey) -> Advance {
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

    /// Makes the archives' next scans start at the watermarks in `advance`. Also records how far each archive
    /// has stored each stream for which `has_position` returns `true`.
    ///
    /// Call this only when every message that the archives listed has been read or is planned to be read.
    pub(crate) fn adopt(&mut self, advance: Advance, has_position: impl Fn(&StreamId) -> bool) {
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

    /// Saves the watermarks of the archives' latest scans in the cursor. Returns the stream positions that
    /// those watermarks replace, which the cursor can drop.
    ///
    /// Call this only when all planned messages have been read. No position is dropped unless more than
    /// `named_max` streams are tracked. `now_ms` is this node's clock.
    pub(crate) fn commit(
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
        let is_long_lived = |stream: &StreamId, ends: &Ends| {
            ends.time_ms.saturating_sub(stream.epoch.get()) >= LONG_LIVED_MS && is_alive(stream.origin)
        };
        let long_lived = self.streams.iter().filter(|(stream, ends)| is_long_lived(stream, ends));
        let keeps_long_lived = long_lived.take(LONG_LIVED_MAX + 1).count() <= LONG_LIVED_MAX;
        let is_droppable = |stream: &StreamId, ends: &Ends| {
            !(self.unscanned.iter().any(|kept| kept.contains(&stream.channel))
                || (keeps_long_lived && is_long_lived(stream, ends)))
        };
        let candidates = self.streams.iter().filter(|(stream, ends)| is_droppable(stream, ends));
        let candidates: Vec<_> =
            candidates.filter_map(|(stream, _)| Some((stream.clone(), position(stream)?))).collect();
        // Cap the horizon, so that a publisher with a fast clock cannot make every message look possibly
        // read.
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
        // Copy progress is reported in an archive's current era, and offsets of different eras are not
        // comparable.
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

    /// Returns whether the cursor can safely drop a stream's position, `read`. Every archive that stores the
    /// stream's channel and answered the last query must have stored the stream up to `read`. The stream's
    /// newest message must also be no later than `latest_ms`.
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
        for ends in self.streams.values_mut() {
            ends.stores.retain(|(other, _)| *other != store);
        }
        if self.saved.remove(&store).is_some() && self.horizon_ms > 0 {
            self.saved.insert(LOST, (Watermark::new(LOST, 0, 0), self.horizon_ms));
        }
    }

    /// Records that the cursor may have dropped the positions of streams as recent as `time_ms`. Call this
    /// after dropping positions that a watermark may not cover.
    pub(crate) fn raise_horizon(&mut self, time_ms: u64) {
        self.horizon_ms = self.horizon_ms.max(time_ms);
    }

    /// Sets the subscription's start time while its history is read in several pages. Messages that had
    /// expired by then are not reported as gaps. See [`Coverage::history_ms`].
    pub(crate) const fn set_history_ms(&mut self, time_ms: u64) {
        self.history_ms = time_ms;
    }

    pub(crate) fn coverage(&self) -> Coverage {
        let mut coverage = Coverage::default();
        coverage.archives = self.saved.values().copied().collect();
        coverage.horizon_ms = self.horizon_ms;
        coverage.history_ms = self.history_ms;
        coverage.skipped_under = self.skipped_under;
        coverage
    }

    pub(crate) const fn scanned(&self) -> &BTreeMap<NonZeroU64, Watermark> {
        &self.scanned
    }

    pub(crate) const fn known(&self) -> &BTreeSet<NonZeroU64> {
        &self.known
    }

    /// Returns the streams that appeared in an archive's scan and whose positions the cursor still keeps.
    pub(crate) fn streams(&self) -> impl ExactSizeIterator<Item = &StreamId> {
        self.streams.keys()
    }

    pub(crate) const fn horizon_ms(&self) -> u64 {
        self.horizon_ms
    }

    pub(crate) const fn history_ms(&self) -> u64 {
        self.history_ms
    }
}

impl Ends {
    fn covers(&self, store: NonZeroU64, read: Sequence) -> bool {
        self.stores.iter().any(|(other, end)| *other == store && *end >= read)
    }
}
