//! The reorder buffer for the messages of other listeners. It has no I/O and no clock.
//!
//! # Invariants
//! * Each message is released once, and those of one stream in the order of their arrival.
//! * Only the first held message of a stream waits for its predecessor. The others wait for that message.

use std::collections::{BTreeMap, BTreeSet};

use peerchannel::NodeId;

use super::recent::Recent;
use crate::message::{Message, Position, Predecessor};

/// How long a publisher's messages are held after the last one has arrived. It may have failed, and its clients'
/// messages through another listener must not get far ahead.
const SILENCE_MAX_MS: u64 = 2000;

/// How long a message is held while its publisher's messages keep arriving, as they do after an outage.
const HOLD_MAX_MS: u64 = 30_000;

/// Maximum memory of the held messages in bytes.
const BYTES_MAX: usize = 32 << 20;

/// A message from the mesh.
#[derive(Debug)]
pub(crate) struct Arrival {
    pub(crate) from: NodeId,
    pub(crate) message: Message,
    pub(crate) after: Option<Predecessor>,
}

#[derive(Debug, Default)]
pub(crate) struct Sequencer {
    seen: Seen,
    /// The publishers that have held messages.
    backlogs: BTreeMap<NodeId, Backlog>,
    /// The number of messages that have ever been held.
    count: u64,
    timeouts: u64,
}

impl Sequencer {
    /// Expects the messages that are published from now on. Unless the subscription `reads_all` channels, a stream of
    /// which it has yielded nothing may be one that it cannot read.
    pub(crate) const fn begin(&mut self, now_ms: u64, reads_all: bool) {
        self.seen.began_ms = now_ms;
        self.seen.reads_all = reads_all;
    }

    /// Releases all messages and forgets all streams, because the subscription may no longer read some.
    pub(crate) fn reset(&mut self, released: &mut Vec<Message>) {
        self.expire(u64::MAX, released);
        self.seen = Seen::default();
    }

    /// Takes a message, and appends to `released` those that may be routed now.
    pub(crate) fn push(&mut self, arrival: Arrival, now_ms: u64, released: &mut Vec<Message>) {
        let Arrival { from, message, after } = arrival;
        let Some(id) = message.id else { return released.push(message) };
        let after = after.filter(|after| self.seen.expects(*after, now_ms)).map(|after| after.id);
        self.seen.note(id, now_ms);
        if !self.backlogs.contains_key(&from) && after.is_none_or(|after| self.seen.has(after)) {
            return released.push(message);
        }
        self.count += 1;
        let backlog = self.backlogs.entry(from).or_default();
        backlog.insert(id, Held { message, after, ticket: self.count }, now_ms);
        self.release(from, id.series, released);
        if self.backlogs.values().map(|backlog| backlog.bytes).sum::<usize>() > BYTES_MAX
            && let Some((largest, _)) = self.backlogs.iter().max_by_key(|(_, backlog)| backlog.bytes)
        {
            self.give_up(*largest, released);
        }
    }

    /// Notes that the messages of a stream up to `last` will not arrive.
    pub(crate) fn skip(&mut self, from: NodeId, last: Position, now_ms: u64, released: &mut Vec<Message>) {
        self.seen.note(last, now_ms);
        self.release(from, last.series, released);
    }

    fn release(&mut self, from: NodeId, series: u64, released: &mut Vec<Message>) {
        let Some(backlog) = self.backlogs.get_mut(&from) else { return };
        backlog.release(vec![series], |series| self.seen.last(series), released);
        if backlog.held.is_empty() {
            self.backlogs.remove(&from);
        }
    }

    /// Returns the time at which to call [`expire`](Self::expire), or `None` if no message is held.
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.backlogs.values().map(Backlog::deadline_ms).min()
    }

    /// Releases the messages of the publishers that have been waited for long enough.
    pub(crate) fn expire(&mut self, now_ms: u64, released: &mut Vec<Message>) {
        let overdue = self.backlogs.iter().filter(|(_, backlog)| backlog.deadline_ms() <= now_ms);
        for from in overdue.map(|(from, _)| *from).collect::<Vec<_>>() {
            self.give_up(from, released);
        }
    }

    fn give_up(&mut self, from: NodeId, released: &mut Vec<Message>) {
        let Some(mut backlog) = self.backlogs.remove(&from) else { return };
        self.timeouts += 1;
        let streams = backlog.waiters.iter().map(|(after, _)| after.series).collect();
        backlog.release(streams, |_| u64::MAX, released);
        // Only messages whose predecessors form a cycle are left.
        released.extend(backlog.held.into_values().map(|held| held.message));
    }

    /// Returns a ticket for the messages that are held now, or `None` if there are none.
    pub(crate) fn ticket(&self) -> Option<u64> {
        (!self.backlogs.is_empty()).then_some(self.count)
    }

    pub(crate) fn has_released(&self, ticket: u64) -> bool {
        self.backlogs.values().all(|backlog| backlog.arrivals.range(..=ticket).next().is_none())
    }

    /// Returns how often messages were released without their predecessors.
    pub(crate) const fn timeouts(&self) -> u64 {
        self.timeouts
    }
}

/// The last message of each recent stream that has arrived, or has been reported lost.
#[derive(Debug, Default)]
struct Seen {
    numbers: Recent<u64, u64>,
    began_ms: u64,
    reads_all: bool,
}

impl Seen {
    fn note(&mut self, id: Position, now_ms: u64) {
        self.numbers.set(id.series, self.last(id.series).max(id.number), now_ms);
    }

    /// Returns 0 for an unknown stream.
    fn last(&self, series: u64) -> u64 {
        self.numbers.get(&series).unwrap_or(0)
    }

    fn has(&self, id: Position) -> bool {
        id.number <= self.last(id.series)
    }

    /// Returns whether a predecessor has arrived or will. One from before the beginning may never, and an old one
    /// may have been forgotten.
    fn expects(&self, after: Predecessor, now_ms: u64) -> bool {
        let is_recent = after.age_ms < now_ms.saturating_sub(self.began_ms.max(self.numbers.since_ms()));
        self.last(after.id.series) > 0 || (self.reads_all && is_recent)
    }
}

#[derive(Debug)]
struct Held {
    message: Message,
    after: Option<Position>,
    ticket: u64,
}

/// The held messages of one publisher.
#[derive(Debug, Default)]
struct Backlog {
    held: BTreeMap<Position, Held>,
    /// The predecessor of each stream's first message, and the stream.
    waiters: BTreeSet<(Position, u64)>,
    /// The time of each message's arrival by its ticket.
    arrivals: BTreeMap<u64, u64>,
    last_arrival_ms: u64,
    bytes: usize,
}

impl Backlog {
    fn insert(&mut self, id: Position, held: Held, now_ms: u64) {
        // A subscription that has been replaced can repeat a message.
        self.remove(id);
        self.last_arrival_ms = now_ms;
        self.bytes += held.message.size();
        self.arrivals.insert(held.ticket, now_ms);
        self.held.insert(id, held);
    }

    fn first(&self, series: u64) -> Option<(Position, &Held)> {
        let (id, held) = self.held.range(Position { series, number: 0 }..).next()?;
        (id.series == series).then_some((*id, held))
    }

    /// Returns the number up to which a stream's messages are released or lost.
    fn frontier(&self, series: u64, last_seen: impl Fn(u64) -> u64) -> u64 {
        self.first(series).map_or_else(|| last_seen(series), |(id, _)| id.number.saturating_sub(1))
    }

    /// Releases what has become possible by changes in `streams`.
    fn release(
        &mut self,
        mut streams: Vec<u64>,
        last_seen: impl Fn(u64) -> u64,
        released: &mut Vec<Message>,
    ) {
        while let Some(series) = streams.pop() {
            while let Some((id, &Held { after, .. })) = self.first(series) {
                if let Some(after) =
                    after.filter(|after| after.number > self.frontier(after.series, &last_seen))
                {
                    self.waiters.insert((after, series));
                    break;
                }
                released.extend(self.remove(id));
            }
            let frontier = Position { series, number: self.frontier(series, &last_seen) };
            let satisfied = (Position { series, number: 0 }, 0)..=(frontier, u64::MAX);
            streams.extend(self.waiters.extract_if(satisfied, |_| true).map(|(_, waiter)| waiter));
        }
    }

    fn remove(&mut self, id: Position) -> Option<Message> {
        let Held { message, ticket, .. } = self.held.remove(&id)?;
        self.arrivals.remove(&ticket);
        self.bytes -= message.size();
        Some(message)
    }

    fn deadline_ms(&self) -> u64 {
        let first_arrival_ms = self.arrivals.first_key_value().map_or(0, |(_, arrived_ms)| *arrived_ms);
        (first_arrival_ms + HOLD_MAX_MS).min(self.last_arrival_ms + SILENCE_MAX_MS)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use mqtt_proto::QosPid;
    use mqtt_proto::v5::Publish;
    use proptest::prelude::*;
    use proptest::sample::Index;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::order::recent::GENERATION_MAX;

    const FROM: NodeId = NodeId::from_bytes([1; 32]);
    const NOW_MS: u64 = 100_000;

    /// A stream and a number in it.
    type Id = (u64, u64);

    fn position((series, number): Id) -> Position {
        Position { series, number }
    }

    fn arrival(id: Id, after: Option<Id>) -> Arrival {
        let packet = Publish::new(QosPid::Level0, "t".try_into().unwrap(), "".into());
        let message = Message { id: Some(position(id)), ..Message::new(packet, 0) };
        Arrival {
            from: FROM,
            message,
            after: after.map(|id| Predecessor { id: position(id), epoch: 1, age_ms: 10 }),
        }
    }

    fn sequencer() -> Sequencer {
        let mut sequencer = Sequencer::default();
        sequencer.begin(0, true);
        sequencer
    }

    /// Returns the ids of the messages that `call` releases.
    fn released(call: impl FnOnce(&mut Vec<Message>)) -> Vec<Id> {
        let mut messages = Vec::new();
        call(&mut messages);
        messages.iter().filter_map(|message| message.id).map(|id| (id.series, id.number)).collect()
    }

    fn push(sequencer: &mut Sequencer, arrival: Arrival, now_ms: u64) -> Vec<Id> {
        released(|out| sequencer.push(arrival, now_ms, out))
    }

    #[test]
    fn lost_predecessor_releases_its_successor_after_the_earlier_messages() {
        let mut sequencer = sequencer();
        assert_eq!(push(&mut sequencer, arrival((2, 1), Some((1, 2))), NOW_MS), []);
        assert_eq!(push(&mut sequencer, arrival((1, 1), Some((3, 1))), NOW_MS), []);
        assert_eq!(released(|out| sequencer.skip(FROM, position((1, 2)), NOW_MS, out)), []);
        assert_eq!(push(&mut sequencer, arrival((3, 1), None), NOW_MS), [(3, 1), (1, 1), (2, 1)]);
        assert_eq!((sequencer.deadline_ms(), sequencer.timeouts()), (None, 0));
    }

    #[test]
    fn other_clients_do_not_wait() {
        let mut sequencer = sequencer();
        assert_eq!(push(&mut sequencer, arrival((2, 1), Some((1, 1))), NOW_MS), []);
        assert_eq!(push(&mut sequencer, arrival((3, 1), None), NOW_MS), [(3, 1)]);
        assert_eq!(push(&mut sequencer, arrival((4, 1), Some((3, 1))), NOW_MS), [(4, 1)]);
    }

    #[test]
    fn predecessor_that_the_subscription_may_never_yield_is_not_awaited() {
        for (started_ms, reads_all) in [(NOW_MS - 10, true), (0, false)] {
            let mut sequencer = Sequencer::default();
            sequencer.begin(started_ms, reads_all);
            assert_eq!(push(&mut sequencer, arrival((2, 1), Some((1, 1))), NOW_MS), [(2, 1)]);
            assert_eq!(push(&mut sequencer, arrival((3, 1), Some((2, 2))), NOW_MS), []);
        }
    }

    #[test]
    fn silent_publisher_is_given_up_in_order() {
        let mut sequencer = sequencer();
        push(&mut sequencer, arrival((2, 1), Some((3, 1))), NOW_MS);
        let ticket = sequencer.ticket().unwrap();
        push(&mut sequencer, arrival((3, 1), Some((1, 1))), NOW_MS + 1);
        let deadline_ms = NOW_MS + 1 + SILENCE_MAX_MS;
        assert_eq!(sequencer.deadline_ms(), Some(deadline_ms));
        assert_eq!(released(|out| sequencer.expire(deadline_ms - 1, out)), []);
        assert!(!sequencer.has_released(ticket));
        assert_eq!(released(|out| sequencer.expire(deadline_ms, out)), [(3, 1), (2, 1)]);
        assert!(sequencer.has_released(ticket));
        assert_eq!(sequencer.timeouts(), 1);
    }

    #[test]
    fn holding_is_limited_in_time_and_memory_while_messages_arrive() {
        let mut sequencer = sequencer();
        push(&mut sequencer, arrival((2, 1), Some((1, 1))), NOW_MS);
        push(&mut sequencer, arrival((2, 2), None), NOW_MS + HOLD_MAX_MS - 1);
        assert_eq!(sequencer.deadline_ms(), Some(NOW_MS + HOLD_MAX_MS));
        let mut large = arrival((2, 3), None);
        large.message.payload = vec![0; BYTES_MAX].into();
        assert_eq!(push(&mut sequencer, large, NOW_MS + HOLD_MAX_MS - 1), [(2, 1), (2, 2), (2, 3)]);
    }

    #[test]
    fn memory_limit_releases_the_publisher_that_holds_most() {
        let mut sequencer = sequencer();
        let mut large = arrival((2, 1), Some((1, 1)));
        large.message.payload = vec![0; BYTES_MAX - large.message.size()].into();
        assert_eq!(push(&mut sequencer, large, NOW_MS), []);
        let other = Arrival { from: NodeId::from_bytes([2; 32]), ..arrival((4, 1), Some((3, 1))) };
        assert_eq!(push(&mut sequencer, other, NOW_MS), [(2, 1)]);
    }

    #[test]
    fn forgotten_stream_is_not_awaited() {
        let mut sequencer = sequencer();
        for series in 1..=2 * GENERATION_MAX as u64 + 1 {
            push(&mut sequencer, arrival((series, 1), None), NOW_MS);
        }
        assert_eq!(sequencer.seen.last(1), 0);
        assert_eq!(push(&mut sequencer, arrival((0, 1), Some((1, 1))), NOW_MS + 10), [(0, 1)]);
    }

    /// Pushes the messages of `streams` in the order that `picks` gives, and returns the released ones.
    fn interleave(
        sequencer: &mut Sequencer,
        mut streams: Vec<VecDeque<Arrival>>,
        picks: &[Index],
    ) -> Vec<Id> {
        let mut ids = Vec::new();
        for pick in picks {
            streams.retain(|stream| !stream.is_empty());
            let index = pick.index(streams.len());
            ids.extend(push(sequencer, streams[index].pop_front().unwrap(), NOW_MS));
        }
        ids
    }

    fn streams() -> Vec<VecDeque<Arrival>> {
        (0..5).map(|_| VecDeque::new()).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(256) })]

        #[test]
        fn each_client_keeps_its_order_in_any_interleaving(
            publishes in prop::collection::vec((0..3_usize, 0..5_usize, any::<Index>()), 1..60),
        ) {
            let (mut streams, mut clients) = (streams(), vec![Vec::<Id>::new(); 3]);
            for &(client, stream, _) in &publishes {
                let id = (stream as u64, streams[stream].len() as u64 + 1);
                let after = clients[client].last().copied().filter(|after| after.0 != id.0);
                streams[stream].push_back(arrival(id, after));
                clients[client].push(id);
            }
            let picks: Vec<_> = publishes.iter().map(|(.., pick)| *pick).collect();
            let mut sequencer = sequencer();
            let ids = interleave(&mut sequencer, streams, &picks);
            for client in clients {
                let own: Vec<_> = ids.iter().copied().filter(|id| client.contains(id)).collect();
                prop_assert_eq!(own, client);
            }
            prop_assert_eq!(sequencer.ticket(), None);
        }

        #[test]
        fn arbitrary_predecessors_neither_lose_a_message_nor_reorder_a_stream(
            publishes in prop::collection::vec((0..5_usize, (0..6_u64, 0..12_u64), any::<Index>()), 1..60),
        ) {
            let (mut streams, mut expected) = (streams(), Vec::new());
            for &(stream, after, _) in &publishes {
                let id = (stream as u64, streams[stream].len() as u64 + 1);
                streams[stream].push_back(arrival(id, Some(after)));
                expected.push(id);
            }
            let picks: Vec<_> = publishes.iter().map(|(.., pick)| *pick).collect();
            let mut sequencer = sequencer();
            let mut ids = interleave(&mut sequencer, streams, &picks);
            ids.extend(released(|out| sequencer.expire(u64::MAX, out)));
            ids.sort_by_key(|(stream, _)| *stream);
            expected.sort_unstable();
            prop_assert_eq!(ids, expected);
        }
    }
}
