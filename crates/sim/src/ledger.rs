//! The record of publications and deliveries, which checks that every member gets each message once and in
//! order.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use peerchannel_mesh::Delivery;
use peerchannel_wire::{Sequence, StreamId};

use crate::place::index_of;

/// A published message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Message {
    /// The index of its stream.
    pub(crate) stream: u32,
    /// Its sequence number in the stream.
    pub(crate) sequence: u64,
    /// The publish time, in ns.
    pub(crate) at: u64,
    /// Number of other nodes that were running at the publish time.
    pub(crate) others: u32,
    /// Number of nodes that have received the message, among those that were running at the publish time.
    /// Nodes that have restarted since then are excluded.
    pub(crate) reached: u32,
    /// Direct one-way delay to the farthest of the other nodes, in ns.
    pub(crate) farthest: u64,
    /// Shortest-path delay over mesh links to the farthest node, in ns. `None` if any node was unreachable.
    pub(crate) by_links: Option<u64>,
    /// Highest hop count of any delivery.
    pub(crate) hops: u32,
}

/// The messages that one origin published during one process lifetime.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) origin: u32,
    pub(crate) life: u32,
    pub(crate) messages: Vec<u32>,
    /// The highest sequence number that a neighbor of the origin has acknowledged.
    pub(crate) committed: u64,
}

/// What one process has received.
#[derive(Debug, Default)]
pub(crate) struct Received {
    // One bit per message.
    got: Vec<u64>,
    // One bit per message that was reported as a gap.
    missed: Vec<u64>,
    // By stream: the last sequence delivered or reported.
    positions: Vec<u32>,
}

/// Name of the invariant that a member receives each message at most once.
pub(crate) const AT_MOST_ONCE: &str = "at most once";

/// A delivery or gap report that violates an invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InvalidDelivery {
    pub(crate) rule: &'static str,
    pub(crate) text: String,
}

/// All messages of a run.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) messages: Vec<Message>,
    pub(crate) streams: Vec<Stream>,
    by_name: BTreeMap<(u32, u64), u32>,
}

impl Ledger {
    /// Returns the payload for the next message: its index, followed by padding.
    pub(crate) fn payload(&self, bytes: usize) -> Bytes {
        let number = u32::try_from(self.messages.len()).unwrap_or(u32::MAX);
        let mut payload = BytesMut::zeroed(bytes.max(4));
        payload[..4].copy_from_slice(&number.to_le_bytes());
        payload.freeze()
    }

    /// Records that a node published the message that `payload` most recently generated. Returns the
    /// message's index.
    pub(crate) fn published(
        &mut self,
        stream: &StreamId,
        sequence: Sequence,
        (origin, life): (u32, u32),
        message: Message,
    ) -> u32 {
        let number = u32::try_from(self.messages.len()).unwrap_or(u32::MAX);
        let key = (origin, stream.epoch.get());
        let streams = &mut self.streams;
        let index = *self.by_name.entry(key).or_insert_with(|| {
            streams.push(Stream { origin, life, messages: Vec::new(), committed: 0 });
            u32::try_from(streams.len() - 1).unwrap_or(u32::MAX)
        });
        streams[index as usize].messages.push(number);
        self.messages.push(Message { stream: index, sequence: sequence.get(), ..message });
        number
    }

    /// Records that a neighbor of `origin` has its messages up to `through`.
    pub(crate) fn committed(&mut self, origin: u32, epoch: u64, through: Sequence) {
        if let Some(stream) = self.by_name.get(&(origin, epoch)) {
            let stream = &mut self.streams[*stream as usize];
            stream.committed = stream.committed.max(through.get());
        }
    }

    /// Returns the index of the message that `payload` belongs to.
    pub(crate) fn number(&self, payload: &Bytes) -> Option<u32> {
        let number = u32::from_le_bytes(*payload.first_chunk()?);
        ((number as usize) < self.messages.len()).then_some(number)
    }

    /// Checks and records a delivery, and returns the message's index.
    pub(crate) fn delivered(
        &self,
        received: &mut Received,
        delivery: &Delivery,
    ) -> Result<u32, InvalidDelivery> {
        let wrong = |rule, text| Err(InvalidDelivery { rule, text });
        let Some(number) = self.number(&delivery.payload) else {
            return wrong("only what was published", format!("{:?} was not", delivery.stream));
        };
        let message = &self.messages[number as usize];
        let stream = &self.streams[message.stream as usize];
        let sequence = delivery.sequence.get();
        if stream.origin != index_of(&delivery.stream.origin) || message.sequence != sequence {
            return wrong(
                "only what was published",
                format!("{:?} number {sequence} has another body than was published", delivery.stream),
            );
        }
        if !set(&mut received.got, number) {
            return wrong(AT_MOST_ONCE, format!("{:?} number {sequence} came twice", delivery.stream));
        }
        let last = position(received, message.stream);
        let before = u64::from(*last);
        *last = u32::try_from(sequence).unwrap_or(u32::MAX);
        if before != 0 && sequence != before + 1 {
            return wrong(
                "in order or after a gap",
                format!("{:?} number {sequence} came after {before}", delivery.stream),
            );
        }
        Ok(number)
    }

    /// Checks and records a reported gap, and returns the number of messages that it covers.
    pub(crate) fn gap(
        &self,
        received: &mut Received,
        stream: &StreamId,
        first: Sequence,
        last: Sequence,
    ) -> Result<u64, InvalidDelivery> {
        let key = (index_of(&stream.origin), stream.epoch.get());
        let Some(index) = self.by_name.get(&key) else {
            let text = format!("a gap in {stream:?}, of which nothing was published");
            return Err(InvalidDelivery { rule: "only real gaps", text });
        };
        let messages = &self.streams[*index as usize].messages;
        for sequence in first.get()..=last.get() {
            let number = usize::try_from(sequence - 1).ok().and_then(|place| messages.get(place));
            let Some(number) = number else {
                let text = format!("a gap at {stream:?} number {sequence}, which was not published");
                return Err(InvalidDelivery { rule: "only real gaps", text });
            };
            set(&mut received.missed, *number);
        }
        let position = position(received, *index);
        let before = u64::from(*position);
        *position = u32::try_from(last.get()).unwrap_or(u32::MAX);
        if before != 0 && first.get() != before + 1 {
            let text = format!("a gap from {} in {stream:?} after {before}", first.get());
            return Err(InvalidDelivery { rule: "in order or after a gap", text });
        }
        Ok(last.get() + 1 - first.get())
    }
}

impl Received {
    /// Records a message at a process that does not subscribe, and so may skip others.
    pub(crate) fn note_forwarded(&mut self, number: u32) {
        set(&mut self.got, number);
    }

    /// Returns whether the message was delivered.
    pub(crate) fn has(&self, number: u32) -> bool {
        is_set(&self.got, number)
    }

    /// Returns whether the message was reported as a gap.
    pub(crate) fn misses(&self, number: u32) -> bool {
        is_set(&self.missed, number)
    }
}

fn position(received: &mut Received, stream: u32) -> &mut u32 {
    let index = stream as usize;
    if index >= received.positions.len() {
        received.positions.resize(index + 1, 0);
    }
    &mut received.positions[index]
}

/// Sets a bit, and returns whether it was clear before.
fn set(bits: &mut Vec<u64>, number: u32) -> bool {
    let (word, bit) = ((number / 64) as usize, 1 << (number % 64));
    if word >= bits.len() {
        bits.resize(word + 1, 0);
    }
    let new = bits[word] & bit == 0;
    bits[word] |= bit;
    new
}

fn is_set(bits: &[u64], number: u32) -> bool {
    bits.get((number / 64) as usize).is_some_and(|word| word & (1 << (number % 64)) != 0)
}

#[cfg(test)]
mod tests {
    use peerchannel_mesh::DeliveryLane;
    use peerchannel_wire::{ChannelName, Epoch};

    use super::*;
    use crate::place::node_id;

    fn stream() -> StreamId {
        StreamId {
            origin: node_id(1, 3, 0),
            epoch: Epoch::new(5).unwrap(),
            channel: ChannelName::new("sim").unwrap(),
        }
    }

    fn ledger(count: u64) -> (Ledger, Vec<Bytes>) {
        let mut ledger = Ledger::default();
        let mut bodies = Vec::new();
        for sequence in 1..=count {
            bodies.push(ledger.payload(16));
            let message = Message {
                stream: 0,
                sequence: 0,
                at: 0,
                others: 9,
                reached: 0,
                farthest: 0,
                by_links: None,
                hops: 0,
            };
            ledger.published(&stream(), Sequence::new(sequence).unwrap(), (3, 1), message);
        }
        (ledger, bodies)
    }

    fn delivery(sequence: u64, payload: &Bytes) -> Delivery {
        Delivery {
            stream: stream(),
            sequence: Sequence::new(sequence).unwrap(),
            lane: DeliveryLane::Reliable,
            hops: 1,
            published_ms: 0,
            key: Bytes::new(),
            payload: payload.clone(),
            own: false,
        }
    }

    fn rule(result: Result<u32, InvalidDelivery>) -> &'static str {
        result.err().map_or("", |wrong| wrong.rule)
    }

    #[test]
    fn duplicate_or_reordered_delivery_is_detected() {
        let (ledger, bodies) = ledger(5);
        let mut received = Received::default();
        assert_eq!(ledger.delivered(&mut received, &delivery(2, &bodies[1])), Ok(1));
        assert_eq!(rule(ledger.delivered(&mut received, &delivery(2, &bodies[1]))), "at most once");
        assert_eq!(
            rule(ledger.delivered(&mut received, &delivery(4, &bodies[3]))),
            "in order or after a gap"
        );
        assert_eq!(
            rule(ledger.delivered(&mut received, &delivery(5, &bodies[0]))),
            "only what was published"
        );
        assert!(received.has(1) && !received.has(0) && !received.misses(2));
    }

    #[test]
    fn gap_marks_its_messages_as_missed_and_advances_the_position() {
        let (ledger, bodies) = ledger(5);
        let (mut received, at) = (Received::default(), |n| Sequence::new(n).unwrap());
        assert_eq!(ledger.delivered(&mut received, &delivery(1, &bodies[0])), Ok(0));
        assert_eq!(ledger.gap(&mut received, &stream(), at(2), at(3)), Ok(2));
        assert!(received.misses(1) && received.misses(2) && !received.misses(3));
        assert_eq!(ledger.delivered(&mut received, &delivery(4, &bodies[3])), Ok(3));
        assert!(ledger.gap(&mut received, &stream(), at(5), at(6)).is_err(), "6 was never published");
    }
}
