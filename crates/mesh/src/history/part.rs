//! The state that a history request keeps for one stream: the wanted, received and refused sequence ranges.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::limits::POSITIONS_MAX;
use peerchannel_wire::{Attributes, Batch, Body, Sequence};

use crate::context::{Span, united, without};
use crate::input::LinkId;
use crate::output::GapReason;

/// Memory charged per batch in addition to its encoded size, in bytes.
const BATCH_OVERHEAD: usize = 128;

/// Extra bytes charged per message, for its history item and its slot in the subscription's queue.
const MESSAGE_OVERHEAD: usize = 256;

/// A received batch.
#[derive(Debug)]
pub(crate) struct ReceivedBatch {
    pub(super) batch: Arc<Batch>,
    pub(super) hops: u32,
    /// The ranges of messages whose payloads are present.
    pub(super) bodies: Vec<Span>,
    /// Bytes charged against the history's memory limit.
    pub(super) cost: usize,
}

/// The wanted, received and refused ranges of one stream.
#[derive(Debug, Default)]
pub(crate) struct Part {
    pub(super) first: Sequence,
    pub(super) last: Sequence,
    /// For a request for the latest value of each key: the sequence numbers of the wanted values in this
    /// stream. No other messages of the stream are wanted. `None` for all other requests.
    pub(super) values: Option<Vec<Span>>,
    /// Sequences of the keyed values that were evicted because the fetch reached its memory limit.
    pub(super) values_evicted: Vec<Span>,
    /// The keyed values that each neighbor offers, as sequence ranges. A value is added when the neighbor
    /// lists it, and removed if the neighbor refuses to send it.
    pub(super) offered: BTreeMap<LinkId, Vec<Span>>,
    /// The sequence ranges of the keyed values that were offered by neighbors that have since disconnected.
    /// Only wanted values are included, so the list stays bounded however many links close.
    pub(super) orphaned: Vec<Span>,
    /// The first sequence number that the request wanted from this stream. Unlike `first`, it does not
    /// advance when batches are evicted to meet the memory limit.
    pub(super) began: Sequence,
    // By first sequence.
    pub(super) received: BTreeMap<Sequence, ReceivedBatch>,
    pub(super) refused: Vec<(LinkId, Span, GapReason)>,
}

impl Part {
    pub(super) fn missing(&self) -> Vec<Span> {
        let here: Vec<Span> =
            self.received.values().flat_map(|received| received.bodies.iter().copied()).collect();
        match &self.values {
            // Request each value separately: only single-message ranges are looked up in the value store,
            // which outlives the batches.
            Some(values) => split_into_singles(&without(values, &united(here))),
            None if self.first > self.last => Vec::new(),
            None => without(&[(self.first, self.last)], &united(here)),
        }
    }

    /// Returns the bytes that a batch counts against the memory limit: its encoded size, plus an overhead for
    /// each wanted message in `bodies`.
    pub(super) fn cost_of(&self, batch: &Batch, bodies: &[Span]) -> usize {
        let wanted = |(first, last): &Span| {
            (self.last.min(*last).get() + 1).saturating_sub(self.first.max(*first).get()) as usize
        };
        batch.encoded().len() + BATCH_OVERHEAD + bodies.iter().map(wanted).sum::<usize>() * MESSAGE_OVERHEAD
    }

    /// Returns the missing ranges that a neighbor may still have.
    pub(super) fn missing_for(&self, link: LinkId) -> Vec<Span> {
        if self.values.is_some() {
            return self.missing_of(self.offered.get(&link).map_or(&[], Vec::as_slice));
        }
        let of_link = self.refused.iter().filter(|(other, ..)| *other == link).map(|(_, span, _)| *span);
        without(&self.missing(), &united(of_link.collect()))
    }

    /// Returns the keyed values in `values` that have not arrived yet, as one range per value.
    fn missing_of(&self, values: &[Span]) -> Vec<Span> {
        let missing = self.missing();
        without(&missing, &united(without(&missing, values)))
    }

    /// Handles a closed link. The keyed values that its neighbor had offered are moved to `orphaned`, and are
    /// reported as gaps unless another neighbor sends them.
    pub(super) fn forget_link(&mut self, link: LinkId) {
        if let Some(mut offered) = self.offered.remove(&link) {
            offered.append(&mut self.orphaned);
            self.orphaned = united(offered);
        }
    }

    /// Records that a neighbor refused to send a range of messages.
    pub(super) fn refuse(&mut self, link: LinkId, span: Span, reason: GapReason) {
        if let Some(offered) = self.offered.get_mut(&link) {
            *offered = without(offered, &[span]);
            return;
        }
        // After too many separate refusals, treat the whole range as refused.
        let all = self.refused.len() >= POSITIONS_MAX;
        self.refused.push((link, if all { (self.first, self.last) } else { span }, reason));
        self.refused.truncate(2 * POSITIONS_MAX);
    }

    /// Skips the received messages published before `since_ms`, in ms since 1970.
    pub(super) fn begin_at(&mut self, since_ms: u64) {
        if let Some(old) =
            self.received.values().take_while(|received| received.batch.published_ms() < since_ms).last()
        {
            self.first = self.first.max(old.batch.last().next());
            self.began = self.first;
        }
    }

    /// Returns whether any wanted message has been neither received nor refused.
    pub(super) fn has_timed_out(&self) -> bool {
        self.missing().iter().any(|(first, _)| self.reason(*first) == GapReason::TimedOut)
    }

    /// Returns the gap reason for a missing range that starts at `first`.
    pub(super) fn reason(&self, first: Sequence) -> GapReason {
        let said = |wanted: GapReason| {
            let about = |(_, (from, to), why): &(LinkId, Span, GapReason)| {
                *why == wanted && *from <= first && first <= *to
            };
            self.refused.iter().any(about)
        };
        match () {
            () if said(GapReason::Filtered) => GapReason::Filtered,
            () if said(GapReason::Gone) => GapReason::Gone,
            () => GapReason::TimedOut,
        }
    }
}

/// A message or gap of an assembled history.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HistoryItem {
    Message {
        sequence: Sequence,
        published_ms: u64,
        hops: u32,
        key: Bytes,
        payload: Bytes,
        attributes: Attributes,
    },
    Gap {
        first: Sequence,
        last: Sequence,
        reason: GapReason,
        hearsay: bool,
    },
}

impl HistoryItem {
    pub(super) const fn is_hearsay(&self) -> bool {
        matches!(self, Self::Gap { hearsay: true, .. })
    }

    pub(super) fn attributes(&self) -> Attributes {
        match self {
            Self::Message { attributes, .. } => attributes.clone(),
            Self::Gap { .. } => Attributes::NONE,
        }
    }

    pub(super) const fn first(&self) -> Sequence {
        match self {
            Self::Message { sequence, .. } => *sequence,
            Self::Gap { first, .. } => *first,
        }
    }
}

pub(super) fn count(spans: &[Span]) -> u64 {
    spans.iter().map(|(first, last)| last.get() - first.get() + 1).sum()
}

fn split_into_singles(spans: &[Span]) -> Vec<Span> {
    let numbers = spans.iter().flat_map(|(first, last)| first.get()..=last.get());
    numbers.filter_map(Sequence::new).map(|sequence| (sequence, sequence)).collect()
}

/// Returns one stream's history items for a request for the latest value of each key. Each item comes with
/// its publish time. Gaps for missing values come first, followed by the received values in order.
///
/// A value is not reported as a gap if every neighbor that listed it later refused to send it. Such refusals
/// mean that a newer value has replaced it.
pub(super) fn values(part: &Part) -> Vec<(u64, HistoryItem)> {
    let wanted = part.values.iter().flatten().flat_map(|(first, last)| first.get()..=last.get());
    let value = |number| {
        let sequence = Sequence::new(number)?;
        let holds = |received: &&ReceivedBatch| received.batch.payload_of(sequence).is_some();
        // A value usually arrives alone, stored under its own sequence.
        let received =
            part.received.get(&sequence).filter(holds).or_else(|| part.received.values().find(holds))?;
        let (published_ms, key) = (received.batch.published_ms(), received.batch.key(sequence)?.clone());
        let payload = received.batch.payload_of(sequence)?.clone();
        let (hops, attributes) = (received.hops, received.batch.attributes(sequence));
        Some((published_ms, HistoryItem::Message { sequence, published_ms, hops, key, payload, attributes }))
    };
    let evicted = part.values_evicted.iter().map(|span| (*span, GapReason::TooMuch));
    let offered = united(part.offered.values().flatten().chain(&part.orphaned).copied().collect());
    let late = united(part.missing_of(&offered)).into_iter().map(|span| (span, GapReason::TimedOut));
    let gap = |((first, last), reason)| {
        (0, HistoryItem::Gap { first, last, reason, hearsay: reason == GapReason::TimedOut })
    };
    evicted.chain(late).map(gap).chain(wanted.filter_map(value)).collect()
}

/// Returns a stream's messages and gaps in order, each with its publish time. `end_known` is `false` if this
/// node knows the stream's last sequence number only from a neighbor's list.
pub(super) fn units(part: &Part, end_known: bool) -> Vec<(u64, HistoryItem)> {
    let mut units = Vec::new();
    let mut next = part.first;
    let first_published =
        part.received.values().next().map_or(u64::MAX, |received| received.batch.published_ms());
    if part.began < part.first {
        let (first, last) = (part.began, part.first.previous());
        units.push((
            first_published,
            HistoryItem::Gap { first, last, reason: GapReason::TooMuch, hearsay: false },
        ));
    }
    for received in part.received.values() {
        let published_ms = received.batch.published_ms();
        for (sequence, body) in received.batch.messages().filter(|(sequence, _)| *sequence <= part.last) {
            let Body::Payload(payload) = body else { continue };
            if sequence < next {
                continue;
            }
            if sequence > next {
                let (first, last) = (next, sequence.previous());
                units.push((
                    published_ms,
                    HistoryItem::Gap { first, last, reason: part.reason(first), hearsay: false },
                ));
            }
            let (hops, payload) = (received.hops, payload.clone());
            let key = received.batch.key(sequence).cloned().unwrap_or_default();
            let attributes = received.batch.attributes(sequence);
            let message = HistoryItem::Message { sequence, published_ms, hops, key, payload, attributes };
            units.push((published_ms, message));
            next = sequence.next();
        }
    }
    if next <= part.last {
        let (first, last) = (next, part.last);
        units.push((
            u64::MAX,
            HistoryItem::Gap { first, last, reason: part.reason(first), hearsay: !end_known },
        ));
    }
    units
}
