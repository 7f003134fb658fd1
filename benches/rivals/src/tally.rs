//! Counting and timing of deliveries, which works in the same way for every benchmarked system.
//!
//! Every message begins with a stamp: the phase of the run, the publisher, a sequence number and the send
//! time. Each node has an [`Ear`], which the system's delivery path calls. Messages from an earlier phase and
//! a node's own messages are not counted.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::contender::Interest;

/// Size in bytes of the header (*stamp*) that begins every benchmark message. This is also the minimum
/// message size.
pub(crate) const STAMP: usize = 24;

/// Polling interval while waiting for deliveries.
const LOOK: Duration = Duration::from_millis(20);

/// The record of the messages delivered to each node. It covers only the current phase of a benchmark run,
/// such as the warm-up or the measurement.
#[derive(Debug)]
pub(crate) struct Tally {
    origin: Instant,
    phase: AtomicU32,
    timed: AtomicBool,
    goal: AtomicU64,
    reached: Notify,
    slots: Vec<Slot>,
}

/// The counters of one node. Aligned to avoid false sharing, since nodes count on different cores.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Slot {
    listens: AtomicBool,
    heard: AtomicU64,
    numbers: AtomicU64,
    told: AtomicU64,
    slow: AtomicBool,
    arrivals: Mutex<Vec<Arrival>>,
}

/// One timestamped delivery.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrival {
    /// Index of the node that published the message.
    pub(crate) publisher: u32,
    /// The message's sequence number, from 1.
    pub(crate) number: u64,
    /// The publish time, relative to the creation of the tally.
    pub(crate) sent: Duration,
    /// The delivery time, relative to the creation of the tally.
    pub(crate) at: Duration,
}

/// The way in which deliveries are recorded: each with a timestamp, or only as a count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Note {
    Count,
    Times,
}

/// The result of waiting for deliveries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Heard {
    /// Whether every listener received the expected number of messages.
    pub(crate) complete: bool,
    /// The time at which the last listener had received all its messages. If the wait timed out, this is the
    /// time of the last delivery.
    pub(crate) at: Instant,
}

impl Tally {
    pub(crate) fn new(nodes: usize) -> Arc<Self> {
        Arc::new(Self {
            origin: Instant::now(),
            phase: AtomicU32::new(0),
            timed: AtomicBool::new(false),
            goal: AtomicU64::new(u64::MAX),
            reached: Notify::new(),
            slots: std::iter::repeat_with(Slot::default).take(nodes).collect(),
        })
    }

    /// Returns one `Ear` per node, through which that node records its deliveries.
    pub(crate) fn ears(self: &Arc<Self>, interest: impl Fn(usize) -> Interest) -> Vec<Ear> {
        (0..self.slots.len())
            .map(|node| Ear { tally: self.clone(), node, interest: interest(node) })
            .collect()
    }

    /// Begins a new phase of the benchmark run, after which earlier messages no longer count. The nodes for
    /// which `listens` is true are the phase's expected recipients (*listeners*).
    pub(crate) fn begin(&self, note: Note, listens: impl Fn(usize) -> bool) {
        self.phase.fetch_add(1, SeqCst);
        self.timed.store(note == Note::Times, SeqCst);
        self.goal.store(u64::MAX, SeqCst);
        for (node, slot) in self.slots.iter().enumerate() {
            slot.listens.store(listens(node), SeqCst);
            slot.heard.store(0, SeqCst);
            slot.numbers.store(0, SeqCst);
            slot.told.store(0, SeqCst);
            *slot.arrivals.lock().unwrap_or_else(PoisonError::into_inner) = Vec::new();
        }
    }

    /// Returns a message generator for one publisher in the current phase.
    pub(crate) fn press(self: &Arc<Self>, publisher: usize, size: usize) -> Press {
        let phase = self.phase.load(SeqCst);
        let publisher = u32::try_from(publisher).unwrap_or(u32::MAX);
        Press {
            tally: self.clone(),
            phase,
            publisher,
            size: size.max(STAMP),
            number: 0,
            sheet: BytesMut::new(),
        }
    }

    /// Waits until every listener has received `least` messages, or no delivery has occurred for `patience`.
    pub(crate) async fn wait(&self, least: u64, patience: Duration) -> Heard {
        self.goal.store(least, SeqCst);
        let (mut heard, mut at) = (self.heard(), Instant::now());
        loop {
            let mut reached = pin!(self.reached.notified());
            reached.as_mut().enable();
            if self.least() >= least {
                return Heard { complete: true, at: Instant::now() };
            }
            let now = self.heard();
            if now != heard {
                (heard, at) = (now, Instant::now());
            } else if at.elapsed() > patience {
                return Heard { complete: false, at };
            }
            let _ = timeout(LOOK, reached).await;
        }
    }

    /// Returns the total number of deliveries to listeners.
    pub(crate) fn heard(&self) -> u64 {
        self.listeners().map(|slot| slot.heard.load(Relaxed)).sum()
    }

    /// Returns the number of deliveries to the listener that has the fewest.
    pub(crate) fn least(&self) -> u64 {
        self.listeners().map(|slot| slot.heard.load(SeqCst)).min().unwrap_or(u64::MAX)
    }

    /// Returns the sum of all delivered sequence numbers. Unlike a count, the sum reveals a duplicate that
    /// masks a lost message.
    pub(crate) fn numbers(&self) -> u64 {
        self.listeners().map(|slot| slot.numbers.load(Relaxed)).sum()
    }

    /// Returns every delivery of the current phase, if the phase records timestamps.
    pub(crate) fn arrivals(&self) -> Vec<Arrival> {
        let lists = self.listeners().map(|slot| slot.arrivals.lock().unwrap_or_else(PoisonError::into_inner));
        lists.flat_map(|list| list.clone()).collect()
    }

    /// Returns the last delivery of each message that reached all its expected recipients. The tally must be
    /// recording timestamps, and not only counts.
    pub(crate) fn last_of_each(&self) -> Vec<Arrival> {
        let listeners = self.listeners().count();
        let mut messages: BTreeMap<(u32, u64), (usize, Arrival)> = BTreeMap::new();
        for arrival in self.arrivals() {
            let (count, last) = messages.entry((arrival.publisher, arrival.number)).or_insert((0, arrival));
            *count += 1;
            last.at = last.at.max(arrival.at);
        }
        messages.into_values().filter(|(count, _)| *count >= listeners).map(|(_, last)| last).collect()
    }

    /// Throttles a node's application to one kilobyte per second, or lifts the throttle.
    pub(crate) fn slow_down(&self, node: usize, slow: bool) {
        self.slots[node].slow.store(slow, SeqCst);
    }

    /// Returns the number of messages delivered to a node's application.
    pub(crate) fn heard_by(&self, node: usize) -> u64 {
        self.slots[node].heard.load(SeqCst)
    }

    /// Returns the number of messages that a node received, plus the number that were reported to it as lost.
    pub(crate) fn accounted(&self, node: usize) -> u64 {
        self.heard_by(node) + self.slots[node].told.load(SeqCst)
    }

    /// Returns the time since the tally was created. Arrival times use the same clock.
    pub(crate) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    fn listeners(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().filter(|slot| slot.listens.load(Relaxed))
    }
}

impl Arrival {
    /// Returns the latency from the publish call to the delivery.
    pub(crate) fn delay(&self) -> Duration {
        self.at.saturating_sub(self.sent)
    }
}

/// A handle through which one node records its deliveries in the tally.
#[derive(Debug, Clone)]
pub(crate) struct Ear {
    tally: Arc<Tally>,
    node: usize,
    interest: Interest,
}

impl Ear {
    pub(crate) const fn interest(&self) -> Interest {
        self.interest
    }

    /// Returns the node's index, from 0.
    pub(crate) const fn node(&self) -> usize {
        self.node
    }

    /// Records messages that the system reported as lost at this node. Must be called for every loss report.
    pub(crate) fn miss(&self, messages: u64) {
        self.tally.slots[self.node].told.fetch_add(messages, SeqCst);
    }

    /// Sleeps for the time that a throttled application needs to read `bytes`.
    pub(crate) async fn rest(&self, bytes: usize) {
        let slow = &self.tally.slots[self.node].slow;
        if !slow.load(Relaxed) {
            return;
        }
        let until = Instant::now() + Duration::from_millis(bytes as u64);
        while slow.load(Relaxed) && Instant::now() < until {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Records a delivery. Must be called with the body of every message delivered at this node.
    pub(crate) fn hear(&self, mut body: &[u8]) {
        use bytes::Buf as _;
        if body.len() < STAMP {
            return;
        }
        let (phase, publisher, number) = (body.get_u32(), body.get_u32(), body.get_u64());
        let tally = &*self.tally;
        if phase != tally.phase.load(Relaxed) || publisher as usize == self.node {
            return;
        }
        let slot = &tally.slots[self.node];
        if tally.timed.load(Relaxed) {
            let sent = Duration::from_nanos(body.get_u64());
            let arrival = Arrival { publisher, number, sent, at: tally.now() };
            slot.arrivals.lock().unwrap_or_else(PoisonError::into_inner).push(arrival);
        }
        slot.numbers.fetch_add(number, Relaxed);
        let heard = slot.heard.fetch_add(1, SeqCst) + 1;
        // The last node to reach the goal sees that the others have.
        if heard == tally.goal.load(SeqCst) && tally.least() >= heard {
            tally.reached.notify_waiters();
        }
    }
}

/// A generator of benchmark messages of one size. Each begins with a header that holds its publisher,
/// sequence number and send time.
#[derive(Debug)]
pub(crate) struct Press {
    tally: Arc<Tally>,
    phase: u32,
    publisher: u32,
    size: usize,
    number: u64,
    sheet: BytesMut,
}

impl Press {
    /// Size of the shared allocation from which small messages are split, to make generating them cheap.
    const SHEET: usize = 64 * 1024;

    /// Returns the next message, with the next sequence number and the current time in its header.
    pub(crate) fn next(&mut self) -> Bytes {
        self.number += 1;
        if self.sheet.capacity() < self.size {
            self.sheet = BytesMut::with_capacity(Self::SHEET.max(self.size));
        }
        let timed = self.tally.timed.load(Relaxed);
        let sent = if timed { u64::try_from(self.tally.now().as_nanos()).unwrap_or(u64::MAX) } else { 0 };
        self.sheet.put_u32(self.phase);
        self.sheet.put_u32(self.publisher);
        self.sheet.put_u64(self.number);
        self.sheet.put_u64(sent);
        self.sheet.put_bytes(7, self.size - STAMP);
        self.sheet.split().freeze()
    }

    /// Returns the number of messages generated.
    pub(crate) const fn made(&self) -> u64 {
        self.number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tally_ignores_own_messages_and_those_of_earlier_phases() {
        let tally = Tally::new(3);
        let ears = tally.ears(|_| Interest::First);
        tally.begin(Note::Count, |_| true);
        let old = tally.press(0, 100).next();
        tally.begin(Note::Times, |node| node != 0);
        let mut press = tally.press(0, 100);
        let (first, second) = (press.next(), press.next());
        assert_eq!((first.len(), press.made()), (100, 2));
        for ear in &ears {
            ear.hear(&old);
            ear.hear(&first);
        }
        assert!(tally.wait(1, LOOK).await.complete);
        ears[2].hear(&second);
        assert!(!tally.wait(2, LOOK).await.complete, "node 1 lacks the second");
        assert_eq!((tally.heard(), tally.numbers(), tally.last_of_each().len()), (3, 4, 1));
    }
}
