//! An estimate of which messages of a stream are still in flight. Pulling such messages would duplicate them
//! (docs/protocol.md section 4.5).

use std::time::Duration;

use peerchannel_wire::{Batch, Sequence};

use super::backlog::{Backlog, TRIAL_DELAY};
use crate::time::Time;

/// Threshold for the total size in bytes of the messages that are missing at the end of an active stream.
/// Above the threshold, this node assumes that the messages are in flight, and waits for them.
///
/// Below it, the messages are pulled at once. Duplicates then cost little, and infrequent messages should not
/// be delayed.
const QUEUED_MIN: u64 = 16 << 10;

/// Threshold for the number of messages that are missing at the end of a stream. At or above the threshold,
/// this node may assume that the messages are in flight, and wait for them.
///
/// Below it, the messages are pulled at once, since they may be the lost end of a burst. QUIC is slow to
/// detect such a loss, and the publisher may be waiting for this node's acknowledgement (measured:
/// `cargo xtask bench flood-64k`).
const QUEUED_MESSAGES: u64 = 3;

/// Time after which an advertised message is no longer assumed to be in flight, even if earlier ones keep
/// arriving.
const OVERDUE: Duration = Duration::from_secs(2);

/// The arrival pattern of one stream's messages.
#[derive(Debug, Default)]
pub(crate) struct Flow {
    /// When the last new message arrived.
    last_arrival: Time,
    /// Average payload bytes per message in the last batch.
    message_bytes: u64,
    /// The latest contiguous range that the parent announced instead of pushing.
    announced: Option<(Sequence, Sequence)>,
    /// The throughput of the parent, while it is congested.
    backlog: Option<Box<Backlog>>,
    /// The sequence of a missing message that this node is waiting for, and when the wait began. The message
    /// is the newest one that was known to exist when the wait began.
    awaited: Option<(Sequence, Time)>,
    /// The last message of the stream that the publisher striped. A striped batch is sent to only one
    /// neighbor, which forwards it to the others.
    striped: Sequence,
    /// The highest sequence that has arrived. Once the stream has used the bulk lane, only messages on that
    /// lane count, because small messages on another lane can overtake them.
    arrived_through: Sequence,
    has_bulk: bool,
}

impl Flow {
    /// Records that a batch with new messages arrived.
    pub(crate) fn note_new_messages(&mut self, now: Time, batch: &Batch) {
        self.last_arrival = now;
        self.message_bytes = (batch.payload_bytes() / batch.count().max(1)) as u64;
    }

    /// Records a striped batch, and returns the last sequence of the previous striped batch. Returns `None`
    /// and records nothing if the batch is not newer.
    pub(crate) fn note_striped(&mut self, first: Sequence, last: Sequence) -> Option<Sequence> {
        (first > self.striped).then(|| std::mem::replace(&mut self.striped, last))
    }

    /// Records that a batch arrived, whether or not there is capacity for it.
    pub(crate) fn note_arrived(&mut self, last: Sequence, is_bulk: bool) {
        self.has_bulk |= is_bulk;
        // Small messages overtake those on the bulk lane.
        if is_bulk || !self.has_bulk {
            self.arrived_through = self.arrived_through.max(last);
        }
    }

    /// Returns whether a later message has arrived, which shows that `missing` is not just waiting in the
    /// parent's queue.
    pub(crate) fn is_hole(&self, missing: Sequence) -> bool {
        missing < self.arrived_through && !self.is_striped(missing)
    }

    /// Returns whether a message may be part of a stripe: a batch that the publisher sends through one
    /// forwarding neighbor. Such messages can arrive out of order.
    pub(crate) fn is_striped(&self, sequence: Sequence) -> bool {
        sequence <= self.striped
    }

    /// Records a range that the parent announced instead of pushing. Returns the first newly announced
    /// message, or `None` if the range adds nothing.
    pub(crate) fn on_parent_ihave(&mut self, now: Time, first: Sequence, last: Sequence) -> Option<Sequence> {
        self.backlog.get_or_insert_with(|| Box::new(Backlog::new(now, now + TRIAL_DELAY)));
        let before = self.announced.filter(|before| before.0 <= first && first <= before.1.next());
        let news = self.announced.is_none_or(|before| last > before.1);
        let from = before.map_or(first, |before| before.1.next());
        if news {
            // An earlier, non-adjacent range becomes a hole as soon as the next message arrives.
            self.announced = Some((before.map_or(first, |before| before.0), last));
        }
        news.then_some(from)
    }

    /// Starts the wait for the missing messages that follow the position `contiguous`, up to `through`. Has
    /// no effect while this node is still waiting for an earlier message.
    pub(crate) fn wait(&mut self, now: Time, contiguous: Sequence, through: Sequence) {
        // Stop waiting for a message that no neighbor advertises any more.
        if self.awaited.is_none_or(|(last, _)| last <= contiguous || last > through) {
            self.awaited = (through > contiguous).then_some((through, now));
        }
    }

    /// Stops waiting for the stream's messages. Called when none is missing any more.
    pub(crate) fn end_wait(&mut self) {
        (self.awaited, self.announced, self.backlog) = (None, None, None);
    }

    /// Records that no message is in flight any more.
    pub(crate) fn reset(&mut self) {
        (self.last_arrival, self.announced, self.backlog) = (Time::ZERO, None, None);
    }

    /// Returns the expected time for the next batch, while the parent is congested.
    pub(crate) fn batch_time(&self, now: Time, most: Duration) -> Option<Duration> {
        self.backlog.as_ref().and_then(|backlog| backlog.batch_time(now, most))
    }

    /// Returns when to poll the stream's repair next. This is `time`, unless the next test for a neighbor
    /// that is faster than the congested parent is due earlier.
    pub(crate) fn next_poll(&self, time: Time) -> Time {
        self.backlog.as_ref().map_or(time, |backlog| backlog.try_at().min(time))
    }

    /// Starts treating the tree parent as congested if several messages are missing. A long queue at the
    /// parent is then more likely than a loss. Returns `true` if the parent newly counts as congested.
    pub(crate) fn expect_backlog(&mut self, now: Time, missing: &[(Sequence, Sequence)]) -> bool {
        let count = missing.iter().map(|(first, last)| last.get() - first.get() + 1).sum::<u64>();
        let new = self.backlog.is_none() && count >= QUEUED_MESSAGES;
        let since = self.awaited.filter(|_| new).map(|(_, since)| since);
        if let Some(since) = since {
            self.backlog = Some(Box::new(Backlog::new(since, now)));
        }
        since.is_some()
    }

    /// Returns the time at which this node stops waiting for a missing message and pulls it, even if earlier
    /// messages keep arriving. `health` is the local health factor, which scales timeouts.
    pub(crate) fn due(&self, health: u32) -> Option<Time> {
        self.awaited.map(|(_, since)| since + OVERDUE * health)
    }

    /// Returns the time since which this node has waited without receiving a new message. Duplicates do not
    /// count, since any peer can send those.
    pub(crate) fn stalled_since(&self) -> Time {
        self.awaited.map_or(self.last_arrival, |(_, since)| since.max(self.last_arrival))
    }

    /// Returns the time until which this node assumes that more messages are in flight. A new arrival can
    /// extend that time. `late` is the expected delay of a message.
    pub(crate) fn in_flight_until(&self, late: Duration, health: u32) -> Time {
        let until = self.last_arrival + late;
        self.due(health).map_or(until, |due| due.min(until))
    }

    /// Removes the last range from `missing` if it ends at `through` and its messages are probably in flight.
    /// `is_congested` is set if the parent is known to have a queue.
    pub(crate) fn exclude_in_flight(
        &self,
        missing: &mut Vec<(Sequence, Sequence)>,
        through: Sequence,
        is_congested: bool,
    ) {
        let is_queue = |(first, last): &mut (Sequence, Sequence)| {
            let messages = last.get() - first.get() + 1;
            let bytes = messages.saturating_mul(self.message_bytes);
            *last == through && (is_congested || messages >= QUEUED_MESSAGES && bytes > QUEUED_MIN)
        };
        let Some((first, last)) = missing.pop_if(is_queue) else { return };
        // Announced messages are still pulled. Only those that the parent pushed may be in its queue.
        let announced = self.announced.map(|announced| (announced.0.max(first), announced.1.min(last)));
        missing.extend(announced.filter(|announced| announced.0 <= announced.1));
    }

    pub(crate) const fn has_backlog(&self) -> bool {
        self.backlog.is_some()
    }

    pub(crate) fn backlog_mut(&mut self) -> Option<&mut Backlog> {
        self.backlog.as_deref_mut()
    }

    pub(crate) fn clear_backlog(&mut self) {
        self.backlog = None;
    }
}
