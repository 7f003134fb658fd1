//! The items that are waiting for space in a lossless subscription's queue.
//!
//! Reliable messages are stored as sequence ranges and read back from retention when the queue has space, so
//! their payloads are not stored twice. Items leave in delivery order.

use std::collections::{HashMap, VecDeque};

use peerchannel_mesh::{GapReason, PastItem};
use peerchannel_wire::{Attributes, MemberName, Sequence, StreamId, StreamRange};

use super::queue::Queued as _;
use crate::types::{Gap, Incoming, Lane, Message};

/// Maximum number of entries in a backlog. At this limit they take about 18 MiB.
///
/// Each entry for a sequence range covers at least one batch. The limit is therefore enough for all the
/// batches that retention holds by default.
const ENTRIES_MAX: usize = 1 << 18;

/// Maximum bytes of items that are not in retention: gaps and best-effort messages (a guess).
const INLINE_BYTES_MAX: usize = 4 << 20;

/// An item that was read back from retention, with its attributes if it is a message.
pub(crate) type Replayed = (PastItem, Attributes);

#[derive(Debug)]
enum Entry {
    Retained(StreamRange),
    Inline(Box<Incoming>),
}

/// A stream with ranges in the backlog.
#[derive(Debug)]
struct Pending {
    /// The last message that has left the backlog.
    consumed: Sequence,
    ranges: usize,
    name: MemberName,
}

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    entries: VecDeque<Entry>,
    streams: HashMap<StreamId, Pending>,
    inline_bytes: usize,
    /// Number of messages that the backlog dropped because it was full. Reset when the reader is notified.
    missed: u64,
}

impl Backlog {
    pub(crate) fn push(&mut self, item: Incoming) {
        match item {
            Incoming::Message(message)
                if message.lane == Lane::Reliable && message.sequence > Sequence::ZERO =>
            {
                let stream =
                    StreamId { origin: message.from, epoch: message.epoch, channel: message.channel };
                self.push_retained(stream, message.sequence, message.name);
            }
            item if self.inline_bytes + item.size() > INLINE_BYTES_MAX => self.miss(&item),
            item => {
                self.inline_bytes += item.size();
                self.entries.push_back(Entry::Inline(Box::new(item)));
            }
        }
        if self.entries.len() > ENTRIES_MAX {
            for item in &self.pop_entry(all_gone) {
                self.miss(item);
            }
        }
    }

    fn push_retained(&mut self, stream: StreamId, sequence: Sequence, name: MemberName) {
        let extends = |entry: &mut Entry| matches!(entry, Entry::Retained(last) if *last.stream() == stream && last.last().next() == sequence);
        let first = if let Some(Entry::Retained(last)) = self.entries.pop_back_if(extends) {
            last.first()
        } else {
            let pending = Pending { consumed: sequence.previous(), ranges: 0, name };
            self.streams.entry(stream.clone()).or_insert(pending).ranges += 1;
            sequence
        };
        self.entries.extend(StreamRange::new(stream, first, sequence).map(Entry::Retained));
    }

    fn miss(&mut self, item: &Incoming) {
        self.missed = self.missed.saturating_add(item.lag_count());
    }

    /// Removes and returns the next items.
    ///
    /// If the next entry is a sequence range, `replay` is called to read the first items of that range from
    /// retention. It returns an empty vector if they are not available yet.
    pub(crate) fn pop(&mut self, replay: impl FnOnce(&StreamRange) -> Vec<Replayed>) -> Vec<Incoming> {
        match std::mem::take(&mut self.missed) {
            0 => self.pop_entry(replay),
            missed => vec![Incoming::Lagged(missed)],
        }
    }

    fn pop_entry(&mut self, replay: impl FnOnce(&StreamRange) -> Vec<Replayed>) -> Vec<Incoming> {
        let range = match self.entries.pop_front() {
            None => return Vec::new(),
            Some(Entry::Inline(item)) => {
                self.inline_bytes -= item.size();
                return vec![*item];
            }
            Some(Entry::Retained(range)) => range,
        };
        let items = replay(&range);
        let pending = self.streams.get_mut(range.stream()).expect("every range is counted in `streams`");
        pending.consumed = match items.last().map(|(item, _)| item) {
            Some(PastItem::Message(delivery)) => delivery.sequence,
            Some(PastItem::Gap { last, .. }) => *last,
            None => range.first().previous(),
        };
        let incoming = |(item, attributes)| match item {
            PastItem::Message(delivery) => {
                Incoming::Message(Message::new(delivery, attributes, pending.name.clone()))
            }
            PastItem::Gap { stream, first, last, reason, .. } => {
                Incoming::Gap(Gap::new(stream, pending.name.clone(), first, last, reason))
            }
        };
        let items = items.into_iter().map(incoming).collect();
        let rest = StreamRange::new(range.stream().clone(), pending.consumed.next(), range.last());
        if let Some(rest) = rest
            && pending.consumed < range.last()
        {
            self.entries.push_front(Entry::Retained(rest));
        } else if pending.ranges > 1 {
            pending.ranges -= 1;
        } else {
            self.streams.remove(range.stream());
        }
        items
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.missed == 0
    }

    /// Returns the streams with a backlog, each with the last sequence passed to the reader.
    pub(crate) fn positions(&self) -> impl ExactSizeIterator<Item = (&StreamId, Sequence)> {
        self.streams.iter().map(|(stream, pending)| (stream, pending.consumed))
    }
}

/// Returns a `Gone` gap that covers a range which can no longer be read back.
pub(crate) fn all_gone(range: &StreamRange) -> Vec<Replayed> {
    let stream = range.stream().clone();
    let first = range.first();
    let last = range.last();
    vec![(PastItem::Gap { stream, first, last, reason: GapReason::Gone, hearsay: false }, Attributes::NONE)]
}
