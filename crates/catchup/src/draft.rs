//! A tentative plan of which messages a replay reads. The replay may discard it and query the sources again.

use std::collections::{BTreeMap, BTreeSet};

use peerchannel_mesh::Reader;
use peerchannel_wire::{ChannelName, NodeId, Sequence, StreamId};

use crate::checkpoint::Checkpoint;
use crate::env::{Cut, Standing};
use crate::ledger::{Advance, Ledger, Outlook};
use crate::part::Part;
use crate::placement;
use crate::positions::Positions;
use crate::survey::{Offer, Survey};

/// The state of a running subscription. Catch-up compares it with the sources' listings to find missed
/// messages.
pub(crate) struct Live<'a> {
    /// The core's position in each stream, recorded just before the `standing` field was captured.
    pub(crate) cut: &'a Cut,
    pub(crate) standing: &'a Standing,
    /// This node's id if `echo` is off, so that catch-up skips the node's own messages. Otherwise `None`.
    pub(crate) silent: Option<NodeId>,
    /// The age of the subscription.
    pub(crate) age_ms: u64,
}

/// The stream positions that a replay plan adds to the subscription's cursor. Each entry holds a stream, its
/// position, and a flag. The flag is set if the position is unverified because the core does not know the
/// stream.
#[derive(Debug, Default)]
pub(crate) struct CursorAdditions {
    pub(crate) streams: Vec<(StreamId, Sequence, bool)>,
}

impl CursorAdditions {
    pub(crate) fn reader(&self, positions: &Positions) -> Reader {
        let mut cursor = positions.cursor().clone();
        cursor.positions.extend(self.streams.iter().map(|(stream, read, _)| (positions.key(stream), *read)));
        let mut reader = Reader::wide(cursor, &BTreeMap::new());
        for (stream, ..) in self.streams.iter().filter(|(.., is_doubted)| *is_doubted) {
            let (author, epoch) = positions.key(stream);
            reader.doubt(author, epoch);
        }
        reader
    }

    pub(crate) fn checkpoint(&self, positions: &Positions) -> Checkpoint {
        let certain = self.streams.iter().filter(|(.., is_doubted)| !is_doubted);
        let named = certain.map(|(stream, read, _)| (positions.key(stream), *read)).collect();
        Checkpoint { named, ..Checkpoint::default() }
    }
}

/// A proposed plan of which messages a replay reads. It has no effect on the subscription's read positions
/// until `Planner` adopts it.
#[derive(Debug)]
pub(crate) struct Draft {
    parts: Vec<Part>,
    /// The publish time at which the requested history starts, in ms since 1970.
    since_ms: u64,
    /// The watermarks at which the archives' next scans start if this plan is adopted. `None` if the plan
    /// omits streams, because the next scans must then list those streams again.
    advance: Option<Advance>,
    /// The end of the period for which it is unknown which messages the subscription has already read, in ms
    /// since 1970. Only an archive that is currently absent has that information. Zero if there is no such
    /// period.
    doubt_ms: u64,
    outlook: Outlook,
    is_doubted: bool,
    /// The *blind time* of each source in ms since 1970, by source index. An archive cannot tell whether the
    /// subscription has read a message from before its blind time. An entry is zero if the subscription wants
    /// no messages that old.
    blind: Vec<u64>,
}

impl Draft {
    pub(crate) fn of(survey: &Survey, ledger: &Ledger, floor_ms: u64) -> Self {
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

    /// Returns whether the plan must omit a stream that has no position in the cursor. The stream is omitted
    /// if the available archives cannot tell whether the subscription has already read the message after
    /// `read`.
    pub(crate) fn doubts(&mut self, stream: &StreamId, read: Sequence, offers: &[Offer]) -> bool {
        let mut is_doubted = self.doubt_ms > 0 && placement::may_predate(stream, read, offers, self.doubt_ms);
        if !is_doubted && offers.iter().any(|offer| placement::is_forgotten(offer) && offer.expired > read) {
            // To decide, an archive must still hold the message, and the message must be newer than its
            // `blind` time.
            let holders = offers.iter().filter(|offer| offer.held.contains(read.next()));
            let blind_ms = holders.map(|offer| self.blind[offer.source]).min().unwrap_or_default();
            is_doubted = blind_ms > 0 && placement::may_predate(stream, read, offers, blind_ms);
            if is_doubted && !self.is_doubted {
                self.doubt_ms = blind_ms;
                self.outlook = Outlook::Lost;
            }
        }
        if is_doubted {
            self.is_doubted = true;
            self.advance = None;
        }
        is_doubted
    }

    pub(crate) fn push(&mut self, part: Part) {
        self.parts.push(part);
    }

    /// Skips the messages of the channels that `is_wanted` rejects. A message that only a neighbor's listing shows is
    /// still read, because a false listing must not move the cursor.
    pub(crate) fn skip_unwanted(&mut self, is_wanted: impl Fn(&ChannelName) -> bool) {
        for part in &mut self.parts {
            let through = part.proven.min(part.end);
            if part.read < through && !is_wanted(&part.stream.channel) {
                part.read = through;
                part.is_skipped = true;
            }
        }
    }

    /// Sorts the streams to read, oldest first, and records that the requested history starts at `since_ms`.
    pub(crate) fn finish(mut self, since_ms: u64) -> Self {
        self.since_ms = since_ms;
        let start_ms =
            |part: &Part| part.offers.iter().filter_map(|offer| offer.start).map(|start| start.1).min();
        self.parts.sort_by_cached_key(|part| (start_ms(part), part.stream.clone()));
        self
    }

    /// Returns the ranges to read, the start time of the requested history, and the archives' new watermarks.
    pub(crate) fn into_parts(self) -> (Vec<Part>, u64, Option<Advance>) {
        (self.parts, self.since_ms, self.advance)
    }

    pub(crate) const fn doubt_ms(&self) -> u64 {
        self.doubt_ms
    }

    /// Returns how likely an absent archive is to come back, if the plan omits streams because of its
    /// absence. Returns `None` if the plan omits no stream for that reason.
    pub(crate) fn doubt(&self) -> Option<Outlook> {
        self.is_doubted.then_some(self.outlook)
    }

    /// Keeps the archives' watermarks unchanged, so that the next scans list the same streams again.
    pub(crate) fn repeat_page(&mut self) {
        self.advance = None;
    }

    /// Returns whether adopting this plan advances the archives' watermarks.
    pub(crate) const fn advances(&self) -> bool {
        self.advance.is_some()
    }

    /// Returns the publishers of the messages that the plan needs but no source holds. Such messages may
    /// still be in flight. Messages that an archive has expired are not counted.
    pub(crate) fn holes(&self) -> BTreeSet<NodeId> {
        self.missing_after(|part| {
            part.offers.iter().map(|offer| offer.expired).fold(part.read, Sequence::max)
        })
    }

    /// Returns the publishers of the messages that the plan needs but no queried source holds. Unlike
    /// [`holes`](Self::holes), this counts messages that archives have expired, because members may still
    /// have them in memory.
    pub(crate) fn unavailable(&self) -> BTreeSet<NodeId> {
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
