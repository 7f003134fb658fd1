//! The state of this node's own streams: sequence numbers, batch coalescing and acknowledged positions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::limits::{
    BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, INTERACTIVE_BODY_MAX, KEYED_BATCH_MAX, MESSAGE_ID_MAX,
};
use peerchannel_wire::{Attributes, Batch, Body, Predecessor, Sequence, UnsignedBatch};

use super::budget::Cost;
use super::congestion::{ChannelRate, Sending};
use super::hold::Held;
use super::receipts::progress::MeshProgress;
use super::unacknowledged::Tail;
use super::window::Priority;
use crate::time::Time;

/// Number of batches per stream that may be signed back to back. After that, one batch is signed per
/// [`PACE`], unless all earlier ones are acknowledged.
///
/// Each batch costs every receiver a signature check of about 50 µs (measured). Without pacing, those checks
/// would limit the throughput of small messages.
const BURST: u32 = 4;

/// Minimum interval between two batches of a stream, once [`BURST`] batches have been signed back to back. A
/// message that is published on its own is never delayed.
const PACE: Duration = Duration::from_millis(1);

/// Minimum bytes that a message counts against the publish window. The minimum limits the number of empty
/// messages in flight.
const MESSAGE_COST_MIN: usize = 64;

/// Minimum number of bytes that a batch counts against the publish window.
///
/// A batch with one small message takes about 550 bytes of retention, far more than its payload. Without the
/// minimum, a publish window full of such batches would not fit in retention.
pub(super) const BATCH_COST_MIN: usize = 192;

/// Payload bytes at which a batch counts as full. A full batch is signed without a pacing delay.
const FULL_BATCH_BYTES: usize = BATCH_BYTES_MAX;

/// The number of messages for which a queue first makes room.
const SMALL_BUFFER: usize = 4;

/// Maximum difference between a keyed value's timestamp and the current time, in ms, if the value is to be
/// batched with unkeyed messages. The limit exists because all messages of a batch share one timestamp.
const STAMP_SHARED_MS: u64 = 1000;

/// Maximum bytes of attributes in a batch of several messages that has a keyed value. A retained value
/// includes the attributes of its whole batch, because the signature covers them.
const KEYED_ATTRIBUTES_MAX: usize = KEYED_BATCH_MAX * MESSAGE_ID_MAX;

/// A reliable message that has not been added to a batch yet.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Unsent {
    /// The key, or empty for an unkeyed message.
    pub key: Bytes,
    /// The body.
    pub payload: Bytes,
    /// The id and the headers.
    pub attributes: Attributes,
    /// The timestamp of a keyed value, in ms since 1970. Other messages are timestamped when their batch is
    /// signed.
    pub stamp_ms: Option<u64>,
}

impl Unsent {
    /// Creates a message without attributes or a timestamp.
    #[must_use]
    pub const fn new(key: Bytes, payload: Bytes) -> Self {
        Self { key, payload, attributes: Attributes::NONE, stamp_ms: None }
    }

    /// Sets the id and the headers.
    #[must_use]
    pub fn with_attributes(self, attributes: Attributes) -> Self {
        Self { attributes, ..self }
    }

    /// Returns the bytes of the payload and the attributes.
    fn size(&self) -> usize {
        self.payload.len() + self.attributes.size()
    }
}

/// One channel this node publishes in.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    /// The last accepted message.
    pub(super) accepted: Sequence,
    /// The last message whose batch is signed, retained and sent.
    pub(super) flooded: Sequence,
    /// The last message that a custodian has.
    pub(super) committed: Sequence,
    /// The first uncommitted message that a neighbor has refused as too large, and when that became known.
    pub(super) refused: Option<(Sequence, Time)>,
    /// The messages of a standalone node that no neighbor has acknowledged.
    pub(super) tail: Option<Tail>,
    /// Whether a blocked publish is retried as soon as this channel has nothing left in the publish window.
    pub(super) is_awaited: bool,

    /// The last message that has left the publish window.
    confirmed: Sequence,
    /// The last message that all readers have, according to a roll call.
    read: Sequence,
    // Accepted, not yet in a batch.
    gathering: VecDeque<Unsent>,
    gathered_bytes: usize,
    // The last value of each key that is not retained yet, with its stamp.
    pending_values: BTreeMap<Bytes, (Sequence, u64)>,
    // The pacer's virtual time: when the next batch would be due without the burst allowance.
    turn: Time,
    /// The last message published in this channel by an earlier run of the program. The first batch of this
    /// stream refers to that message, so that subscribers deliver the two runs in order.
    pub(super) follows: Option<Box<Predecessor>>,
    signing: Option<UnsignedBatch>,
    /// The send budget held by the batch that is being signed.
    pub(super) signing_cost: Option<Cost>,
    /// The batches that are signed but not sent yet, in sequence order. They wait until the driver allows
    /// them to be sent.
    pub(super) held: VecDeque<Held>,
    // The sequence and window cost of each message above `confirmed`.
    unconfirmed: VecDeque<(Sequence, usize)>,
    /// Payload bytes that neighbors have yet to acknowledge. Each message counts as at least
    /// [`MESSAGE_COST_MIN`].
    pub(super) unconfirmed_bytes: usize,
    /// How many of this channel's bytes have been sent, and how many of them all members have acknowledged.
    pub(super) spread: MeshProgress,
    pub(super) rate: ChannelRate,
    /// The priority relative to this node's other channels.
    pub(super) priority: Priority,
    /// The delay beyond which messages are skipped, if the channel is a live feed.
    pub(super) max_delay: Option<Duration>,
    /// The sequences of the last hop-limited (`local`) and the last `volatile` message.
    pub(super) local: Sequence,
    pub(super) volatile: Sequence,
    /// Number of periodic cleanup passes since the channel was last used.
    pub(super) idle_sweeps: u8,
}

/// Returns the bytes that a sent batch counts against the publish windows. Never zero.
pub(super) fn window_cost(batch: &Batch) -> u64 {
    let cost = |body: &Body| match body {
        Body::Payload(payload) => payload.len().max(MESSAGE_COST_MIN) as u64,
        Body::Withheld(_) => 0,
    };
    let bodies: u64 = batch.messages().map(|(_, body)| cost(body)).sum();
    (bodies + batch.attribute_bytes() as u64).max(BATCH_COST_MIN as u64)
}

impl Outgoing {
    /// Creates the state of a channel whose messages up to `last` are all committed and acknowledged.
    pub(super) fn after(last: Sequence) -> Self {
        let spread = MeshProgress::after(last);
        Self { accepted: last, flooded: last, committed: last, confirmed: last, spread, ..Self::default() }
    }

    /// Queues a message and returns its sequence.
    pub(super) fn accept(&mut self, message: Unsent) -> Sequence {
        self.accepted = self.accepted.next();
        let cost = message.size().max(MESSAGE_COST_MIN);
        self.unconfirmed_bytes += cost;
        self.unconfirmed.push_back((self.accepted, cost));
        self.gathered_bytes += message.size();
        if let Some(stamp_ms) = message.stamp_ms {
            self.pending_values.insert(message.key.clone(), (self.accepted, stamp_ms));
        }
        self.gathering.push_back(message);
        self.accepted
    }

    /// Returns the timestamp of the newest value published for a key, if that value is not in retention yet.
    pub(super) fn pending_stamp(&self, key: &[u8]) -> Option<u64> {
        self.pending_values.get(key).map(|(_, stamp_ms)| *stamp_ms)
    }

    pub(super) fn note_retained(&mut self, batch: &Batch) {
        for (sequence, key) in batch.keys() {
            if self.pending_values.get(key).is_some_and(|(last, _)| *last == sequence) {
                self.pending_values.remove(key);
            }
        }
        self.free_buffers();
    }

    /// Frees the buffers if they are empty and have never grown. They take 1.4 kB, and many channels are rarely used.
    fn free_buffers(&mut self) {
        let is_empty = self.gathering.is_empty() && self.held.is_empty() && self.pending_values.is_empty();
        if is_empty && self.gathering.capacity() <= SMALL_BUFFER {
            self.gathering = VecDeque::new();
            self.held = VecDeque::new();
            self.pending_values = BTreeMap::new();
        }
    }

    /// Returns the time until which the next batch should collect more messages before being signed. Returns
    /// `None` if the batch need not wait.
    pub(super) fn gather_until(&self, now: Time) -> Option<Time> {
        if (self.committed == self.flooded && self.held.is_empty()) || self.gathering.is_empty() {
            return None;
        }
        let stamps = self.gathering.front()?.stamp_ms.zip(self.gathering.back()?.stamp_ms);
        if stamps.is_some_and(|(first, last)| first != last) {
            // The next batch cannot grow any more.
            return None;
        }
        let early = self.turn.since(now).saturating_sub((BURST - 1) * PACE);
        (!early.is_zero() && self.gathered_bytes < FULL_BATCH_BYTES).then(|| now + early)
    }

    /// Returns the payload size of the next batch's first message. Returns `None` if no message is waiting or
    /// a batch is being signed.
    pub(super) fn next_size(&self) -> Option<usize> {
        let first = self.gathering.front().filter(|_| self.signing.is_none());
        first.map(|message| message.payload.len())
    }

    /// Returns the bytes of payloads and attributes of all messages not yet in a batch.
    pub(super) const fn gathered_bytes(&self) -> usize {
        self.gathered_bytes
    }

    /// Returns the accepted bytes that some member has yet to acknowledge.
    pub(super) const fn unreached_bytes(&self) -> u64 {
        self.spread.unreached_bytes() + self.gathered_bytes as u64
    }

    /// Returns the last message that is in a batch.
    pub(super) fn last_batched(&self) -> Sequence {
        Sequence::new(self.accepted.get() - self.gathering.len() as u64).unwrap_or_default()
    }

    /// Builds the next batch to sign. Returns `None` if no message is waiting or another batch is being
    /// signed.
    pub(super) fn next_batch(
        &mut self,
        now: Time,
        published_ms: u64,
        sending: Sending,
    ) -> Option<&UnsignedBatch> {
        if self.signing.is_some() || self.gathering.is_empty() {
            return None;
        }
        let (Sending::Push(bytes_max) | Sending::Swarm(bytes_max)) = sending else { return None };
        let first = self.last_batched().next();
        let (mut bytes, mut attribute_bytes, mut counted, mut after_large) = (0, 0, 0, false);
        let (mut payloads, mut keys, mut all_attributes) = (Vec::new(), Vec::new(), Vec::new());
        let mut stamp: Option<u64> = None;
        while let Some(next @ Unsent { key, payload, attributes, stamp_ms }) = self.gathering.front() {
            let shares_time = match (stamp, *stamp_ms) {
                (Some(ours), Some(theirs)) => ours == theirs,
                (ours, theirs) => {
                    ours.or(theirs).is_none_or(|ms| ms.abs_diff(published_ms) <= STAMP_SHARED_MS)
                }
            };
            let keyed = !key.is_empty() || !keys.is_empty();
            let most = if keyed { KEYED_BATCH_MAX } else { BATCH_MESSAGES_MAX };
            let full = bytes + next.size() > bytes_max
                || payloads.len() >= most
                || (keyed && attribute_bytes + attributes.size() > KEYED_ATTRIBUTES_MAX);
            // A large message gets its own batch, because it is sent in chunks.
            let large = payload.len() > INTERACTIVE_BODY_MAX;
            if (full || large || after_large || !shares_time) && !payloads.is_empty() {
                break;
            }
            (after_large, stamp) = (large, stamp.or(*stamp_ms));
            bytes += next.size();
            attribute_bytes += attributes.size();
            counted += next.size().max(MESSAGE_COST_MIN);
            let Some(Unsent { key, payload, attributes, .. }) = self.gathering.pop_front() else { break };
            if !attributes.is_empty() {
                all_attributes.resize(payloads.len(), Attributes::NONE);
                all_attributes.push(attributes);
            }
            if !key.is_empty() {
                keys.push((u32::try_from(payloads.len()).unwrap_or(u32::MAX), key));
            }
            payloads.push(payload);
        }
        self.gathered_bytes -= bytes;
        if let Some((_, cost)) = self.unconfirmed.iter_mut().nth_back(self.gathering.len()) {
            let extra = BATCH_COST_MIN.saturating_sub(counted);
            *cost += extra;
            self.unconfirmed_bytes += extra;
        }
        // Full batches bypass pacing, and must not delay later ones.
        self.turn = (self.turn.max(now) + PACE).min(now + BURST * PACE);
        let batch = UnsignedBatch::new(first, stamp.unwrap_or(published_ms), payloads)?
            .with_keys(keys)
            .with_attributes(&all_attributes)
            .with_predecessor(self.follows.as_deref().filter(|_| first.get() == 1))
            .in_background(self.priority == Priority::Background)
            .with_max_delay(self.max_delay)
            .in_swarm(matches!(sending, Sending::Swarm(_)));
        Some(self.signing.insert(batch))
    }

    /// Returns the size in bytes of the largest message that neighbors have yet to acknowledge.
    pub(super) fn largest_unconfirmed(&self) -> usize {
        self.unconfirmed.iter().map(|(_, bytes)| *bytes).max().unwrap_or_default()
    }

    /// Restarts the stream for a new epoch, and renumbers its uncommitted messages from 1.
    ///
    /// `signed` holds the retained batches of the uncommitted messages. A message that was evicted from
    /// retention still gets a sequence number, so that receivers report it as a gap.
    pub(super) fn restart(&mut self, signed: Vec<Arc<Batch>>) {
        let old = std::mem::take(self);
        let mut messages = Vec::new();
        let signed = signed.into_iter().chain(old.held.into_iter().map(|held| held.batch));
        for batch in signed.chain(old.signing.map(|batch| Arc::new(batch.sign(None)))) {
            for (sequence, body) in batch.messages().filter(|(sequence, _)| *sequence > old.committed) {
                if let Body::Payload(payload) = body {
                    let key = batch.key(sequence).cloned().unwrap_or_default();
                    let stamp_ms = (!key.is_empty()).then(|| batch.published_ms());
                    let attributes = batch.attributes(sequence);
                    messages.push(Unsent { key, payload: payload.clone(), attributes, stamp_ms });
                }
            }
        }
        messages.extend(old.gathering);
        let evicted = (old.accepted.get() - old.committed.get()).saturating_sub(messages.len() as u64);
        self.accepted = Sequence::new(evicted).unwrap_or_default();
        self.flooded = self.accepted;
        (self.priority, self.follows) = (old.priority, old.follows);
        self.max_delay = old.max_delay;
        for message in messages {
            self.accept(message);
        }
    }

    /// Makes the [`restart`](Self::restart) that follows drop the uncommitted messages. Returns their first and last
    /// sequence, if there are any.
    pub(super) fn abandon(&mut self) -> Option<(Sequence, Sequence)> {
        self.gathering.clear();
        let committed = std::mem::replace(&mut self.committed, self.accepted);
        (committed < self.accepted).then(|| (committed.next(), self.accepted))
    }

    /// Takes the batch that was being signed.
    pub(super) fn take_signing(&mut self) -> Option<UnsignedBatch> {
        self.signing.take()
    }

    /// Returns the position that a neighbor needs to be seeded the next batch.
    ///
    /// One that is behind the publish window may be unable to buffer the batch. One that is behind others in a live feed may
    /// pass it on too late for them.
    pub(super) const fn seed_position(&self) -> Sequence {
        if self.max_delay.is_some() { self.committed } else { self.confirmed }
    }

    /// Records that all readers have the messages up to `through`, so that the window need not wait for other neighbors.
    pub(super) fn note_read(&mut self, through: Sequence) {
        self.read = self.read.max(through);
        self.confirm(self.confirmed);
    }

    /// Removes the messages up to `through` from the publish window, because the neighbors have acknowledged
    /// them. Committed messages that all readers have are removed too.
    pub(super) fn confirm(&mut self, through: Sequence) {
        let through = through.max(self.read.min(self.committed));
        self.confirmed = self.confirmed.max(through.min(self.accepted));
        while let Some((last, bytes)) = self.unconfirmed.front() {
            if *last > self.confirmed {
                break;
            }
            self.unconfirmed_bytes -= bytes;
            self.unconfirmed.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUSH: Sending = Sending::Push(BATCH_BYTES_MAX);

    #[test]
    fn messages_published_while_a_batch_is_being_signed_share_the_next_batch() {
        let mut outgoing = Outgoing::default();
        outgoing.accept(Unsent::new(Bytes::new(), Bytes::from_static(b"1")));
        assert!(outgoing.next_batch(Time::ZERO, 0, PUSH).is_some());
        for _ in 0..3 {
            outgoing.accept(Unsent::new(Bytes::new(), Bytes::from_static(b"x")));
        }
        assert!(outgoing.next_batch(Time::ZERO, 0, PUSH).is_none(), "one at a time, so that order is kept");
        assert_eq!(outgoing.take_signing().unwrap().sign(None).last().get(), 1);
        outgoing.next_batch(Time::ZERO, 0, PUSH);
        let batch = outgoing.take_signing().unwrap().sign(None);
        assert_eq!((batch.first().get(), batch.last().get()), (2, 4));
    }

    #[test]
    fn batches_after_a_burst_are_paced() {
        let mut outgoing = Outgoing::default();
        for _ in 0..BURST {
            outgoing.accept(Unsent::new(Bytes::new(), Bytes::from_static(b"x")));
            assert_eq!(outgoing.gather_until(Time::ZERO), None, "the first ones go at once");
            outgoing.next_batch(Time::ZERO, 0, PUSH);
            outgoing.flooded = outgoing.take_signing().unwrap().sign(None).last();
        }
        outgoing.accept(Unsent::new(Bytes::new(), Bytes::from_static(b"x")));
        let until = Time::ZERO + PACE;
        assert_eq!(outgoing.gather_until(Time::ZERO), Some(until));
        assert_eq!(outgoing.gather_until(until), None);
        let flooded = std::mem::replace(&mut outgoing.committed, outgoing.flooded);
        assert_eq!(outgoing.gather_until(Time::ZERO), None, "a neighbor has all that was sent");
        outgoing.committed = flooded;
        outgoing.accept(Unsent::new(Bytes::new(), Bytes::from(vec![0; FULL_BATCH_BYTES])));
        assert_eq!(outgoing.gather_until(Time::ZERO), None, "enough gathered already");
    }

    #[test]
    fn full_batches_do_not_accumulate_pacing_delay() {
        let mut outgoing = Outgoing::default();
        for _ in 0..100 {
            outgoing.accept(Unsent::new(Bytes::new(), Bytes::from(vec![0; FULL_BATCH_BYTES])));
            outgoing.next_batch(Time::ZERO, 0, PUSH);
            outgoing.flooded = outgoing.take_signing().unwrap().sign(None).last();
        }
        outgoing.accept(Unsent::new(Bytes::new(), Bytes::from_static(b"x")));
        assert_eq!(outgoing.gather_until(Time::ZERO), Some(Time::ZERO + PACE));
    }

    #[test]
    fn batch_is_split_at_the_byte_limit_but_never_empty() {
        let mut outgoing = Outgoing::default();
        for _ in 0..3 {
            outgoing.accept(Unsent::new(Bytes::new(), Bytes::from(vec![0; BATCH_BYTES_MAX / 2 + 1])));
        }
        outgoing.accept(Unsent::new(Bytes::new(), Bytes::from(vec![0; BATCH_BYTES_MAX * 2])));
        let mut counts = Vec::new();
        while outgoing.next_batch(Time::ZERO, 0, PUSH).is_some() {
            counts.push(outgoing.take_signing().unwrap().sign(None).count());
        }
        assert_eq!(counts, [1, 1, 1, 1]);
    }

    #[test]
    fn batch_with_keyed_values_holds_fewer_messages() {
        let mut outgoing = Outgoing::default();
        for n in 0..60 {
            outgoing.accept(Unsent::new(if n < 30 { Bytes::new() } else { "key".into() }, "x".into()));
        }
        let mut counts = Vec::new();
        while outgoing.next_batch(Time::ZERO, 0, PUSH).is_some() {
            let batch = outgoing.take_signing().unwrap().sign(None);
            counts.push((batch.count(), batch.keys().count()));
        }
        assert_eq!(counts, [(30, 0), (16, 16), (14, 14)]);
    }

    fn with_header(key: &'static str, value_bytes: usize) -> Unsent {
        let mut message = Unsent::new(key.into(), "x".into());
        message.attributes.headers.append("n", "v".repeat(value_bytes)).unwrap();
        message
    }

    #[test]
    fn attributes_count_against_batch_and_window() {
        let check = |message: Unsent, first_batch| {
            let mut outgoing = Outgoing::default();
            (0..2000).for_each(|_| _ = outgoing.accept(message.clone()));
            assert_eq!(outgoing.unconfirmed_bytes, 2000 * message.size().max(MESSAGE_COST_MIN));
            let batch = outgoing.next_batch(Time::ZERO, 0, PUSH).unwrap().clone().sign(None);
            assert_eq!((batch.count(), batch.attributes(batch.last())), (first_batch, message.attributes));
            assert!(!batch.is_bulk());
        };
        check(with_header("", 36), BATCH_MESSAGES_MAX);
        check(with_header("", 4000), 16);
        check(with_header("key", 36), KEYED_BATCH_MAX);
        check(with_header("key", 4000), 1);
    }

    #[test]
    fn restarting_a_stream_keeps_attributes() {
        let mut outgoing = Outgoing::default();
        outgoing.accept(Unsent::new(Bytes::new(), "plain".into()));
        outgoing.accept(with_header("", 1));
        outgoing.next_batch(Time::ZERO, 0, PUSH);
        outgoing.restart(Vec::new());
        let batch = outgoing.next_batch(Time::ZERO, 0, PUSH).unwrap().clone().sign(None);
        let attributes = [batch.first(), batch.last()].map(|sequence| batch.attributes(sequence));
        assert_eq!(attributes, [Attributes::NONE, with_header("", 1).attributes]);
    }

    #[test]
    fn acknowledged_bytes_are_released_from_the_publish_window() {
        let mut outgoing = Outgoing::default();
        for _ in 0..4 {
            outgoing.accept(Unsent::new(Bytes::new(), Bytes::from_static(b"12345")));
        }
        outgoing.confirm(Sequence::new(3).unwrap());
        outgoing.confirm(Sequence::new(1).unwrap());
        assert_eq!(outgoing.unconfirmed_bytes, MESSAGE_COST_MIN, "small ones count too");
        outgoing.confirm(Sequence::new(99).unwrap());
        assert_eq!(outgoing.unconfirmed_bytes, 0);
    }

    #[test]
    fn restarting_a_stream_renumbers_all_uncommitted_messages() {
        let mut outgoing = Outgoing::default();
        let mut signed = Vec::new();
        for payload in ["committed", "evicted", "signed", "signing"] {
            signed.extend(outgoing.take_signing().map(|batch| Arc::new(batch.sign(None))));
            outgoing.accept(Unsent::new("key".into(), payload.into()));
            outgoing.next_batch(Time::ZERO, 0, PUSH);
        }
        assert_eq!(outgoing.unconfirmed_bytes, 4 * BATCH_COST_MIN);
        outgoing.accept(Unsent::new("key".into(), "gathered".into()));
        outgoing.committed = Sequence::ZERO.next();
        outgoing.restart(signed.split_off(2));
        let batch = outgoing.next_batch(Time::ZERO, 0, PUSH).unwrap().clone().sign(None);
        let payloads: Vec<_> = batch.keys().filter_map(|(sequence, _)| batch.payload_of(sequence)).collect();
        assert_eq!(payloads, ["signed", "signing", "gathered"]);
        assert_eq!(batch.first().get(), 2);
    }

    #[test]
    fn value_whose_timestamp_is_far_from_the_current_time_gets_its_own_batch() {
        let mut outgoing = Outgoing::default();
        for stamp_ms in [None, Some(4999), Some(4999), None, Some(7), None, Some(9000)] {
            outgoing.accept(Unsent { stamp_ms, ..Unsent::new(Bytes::new(), "x".into()) });
        }
        let mut batches = Vec::new();
        while outgoing.next_batch(Time::ZERO, 5000, PUSH).is_some() {
            let batch = outgoing.take_signing().unwrap().sign(None);
            batches.push((batch.count(), batch.published_ms()));
        }
        assert_eq!(batches, [(4, 4999), (1, 7), (1, 5000), (1, 9000)]);
    }
}
