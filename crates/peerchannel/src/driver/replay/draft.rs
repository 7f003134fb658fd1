//! A plan that can still be dropped for one from a later survey. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use peerchannel_mesh::Reader;
use peerchannel_wire::{NodeId, Sequence, StreamId};

use super::ledger::{Advance, Ledger, Outlook};
use super::part::Part;
use super::placement;
use super::plan::Cut;
use super::positions::Positions;
use super::survey::{Offer, Survey};
use crate::dispatch::{Checkpoint, Standing};

/// What a running subscription compares a survey with.
pub(super) struct Live<'a> {
    /// Where the core stood before `standing` was taken.
    pub(super) cut: &'a Cut,
    pub(super) standing: &'a Standing,
    /// A publisher whose messages are not wanted.
    pub(super) silent: Option<NodeId>,
    /// Of the subscription.
    pub(super) age_ms: u64,
}

/// The streams that a plan adds to the cursor, with their position and whether that is only hearsay.
#[derive(Debug, Default)]
pub(super) struct Naming {
    pub(super) streams: Vec<(StreamId, Sequence, bool)>,
}

impl Naming {
    pub(super) fn reader(&self, positions: &Positions) -> Reader {
        let mut cursor = positions.cursor().clone();
        cursor.positions.extend(self.streams.iter().map(|(stream, read, _)| (positions.key(stream), *read)));
        let mut reader = Reader::wide(cursor, &BTreeMap::new());
        for (stream, ..) in self.streams.iter().filter(|(.., is_doubted)| *is_doubted) {
            let (author, epoch) = positions.key(stream);
            reader.doubt(author, epoch);
        }
        reader
    }

    pub(super) fn checkpoint(&self, positions: &Positions) -> Checkpoint {
        let certain = self.streams.iter().filter(|(.., is_doubted)| !is_doubted);
        let named = certain.map(|(stream, read, _)| (positions.key(stream), *read)).collect();
        Checkpoint { named, ..Checkpoint::default() }
    }
}

/// A plan that is not adopted yet.
#[derive(Debug)]
pub(super) struct Draft {
    parts: Vec<Part>,
    /// The publish time that the window begins at.
    since_ms: u64,
    /// `None` if streams were left out, so that the next scan must list them again.
    advance: Option<Advance>,
    /// Messages up to this time may have been read, and only a missing archive knows.
    doubt_ms: u64,
    outlook: Outlook,
    is_doubted: bool,
    /// By source, the time up to which its archive cannot tell what was read; if that is after the floor.
    blind: Vec<u64>,
}

impl Draft {
    pub(super) fn of(survey: &Survey, ledger: &Ledger, floor_ms: u64) -> Self {
        let doubt = ledger.doubt(survey);
        let blind_ms = |source| {
            let blind_ms =
                survey.page(source).map_or(ledger.horizon_ms(), |page| ledger.blind_ms(page.watermark.store));
            if blind_ms >= floor_ms { blind_ms } else { 0 }
        };
        Self {
            parts: Vec::new(),
            since_ms: u64::MAX,
            advance: (!survey.truncated).then(|| Ledger::advance_of(survey)),
            doubt_ms: if doubt.until_ms >= floor_ms { doubt.until_ms } else { 0 },
            outlook: doubt.outlook,
            is_doubted: false,
            blind: (0..survey.sources.len()).map(blind_ms).collect(),
        }
    }

    /// Whether a stream without a position has to be left out.
    pub(super) fn doubts(&mut self, stream: &StreamId, read: Sequence, offers: &[Offer]) -> bool {
        let mut is_doubted = self.doubt_ms > 0 && placement::may_predate(stream, read, offers, self.doubt_ms);
        if !is_doubted && offers.iter().any(|offer| placement::is_forgotten(offer) && offer.expired > read) {
            // No archive can tell, unless one that still holds the message is not blind.
            let holders = offers.iter().filter(|offer| offer.held.contains(read.next()));
            let blind_ms = holders.map(|offer| self.blind[offer.source]).min().unwrap_or_default();
            is_doubted = blind_ms > 0 && placement::may_predate(stream, read, offers, blind_ms);
            if is_doubted && !self.is_doubted {
                (self.doubt_ms, self.outlook) = (blind_ms, Outlook::Lost);
            }
        }
        if is_doubted {
            (self.is_doubted, self.advance) = (true, None);
        }
        is_doubted
    }

    pub(super) fn push(&mut self, part: Part) {
        self.parts.push(part);
    }

    /// Orders the parts, the oldest first. The window begins at `since_ms`.
    pub(super) fn finish(mut self, since_ms: u64) -> Self {
        self.since_ms = since_ms;
        let start_ms =
            |part: &Part| part.offers.iter().filter_map(|offer| offer.start).map(|start| start.1).min();
        self.parts.sort_by_cached_key(|part| (start_ms(part), part.stream.clone()));
        self
    }

    /// The parts, the time at which the window begins, and how far the scans move on.
    pub(super) fn into_parts(self) -> (Vec<Part>, u64, Option<Advance>) {
        (self.parts, self.since_ms, self.advance)
    }

    pub(super) const fn doubt_ms(&self) -> u64 {
        self.doubt_ms
    }

    /// If streams were left out for a missing archive: whether that may return.
    pub(super) fn doubt(&self) -> Option<Outlook> {
        self.is_doubted.then_some(self.outlook)
    }

    /// Keeps the scans where they are, because the plan leaves out their page.
    pub(super) fn repeat_page(&mut self) {
        self.advance = None;
    }

    /// Whether the scans move on with this plan.
    pub(super) const fn advances(&self) -> bool {
        self.advance.is_some()
    }

    /// The publishers of wanted messages that no source holds or has let expire. They may be in flight.
    pub(super) fn holes(&self) -> BTreeSet<NodeId> {
        self.missing_after(|part| {
            part.offers.iter().map(|offer| offer.expired).fold(part.read, Sequence::max)
        })
    }

    /// Like [`holes`](Self::holes), including what archives have evicted: members may still have it in memory.
    pub(super) fn unavailable(&self) -> BTreeSet<NodeId> {
        self.missing_after(|part| part.read)
    }

    fn missing_after(&self, start: impl Fn(&Part) -> Sequence) -> BTreeSet<NodeId> {
        let has_hole = |part: &&Part| {
            let mut through = start(part);
            while let Some(last) = (0..part.offers.len()).filter_map(|index| part.run(index, through)).max() {
                through = last;
            }
            through < part.end
        };
        self.parts.iter().filter(has_hole).map(|part| part.stream.origin).collect()
    }
}
