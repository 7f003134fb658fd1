//! Verifies the messages that one demo member received against those that the others published.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use peerchannel::{Incoming, Message, NodeId, Subscription};
use tokio::sync::{Notify, watch};

use super::payload::{self, Clock, Phase};

/// Maximum number of faults that one member reports in detail.
const FAULTS_MAX: usize = 5;

/// The expected workload.
#[derive(Debug, Clone, Copy)]
pub(super) struct Want {
    pub(super) members: usize,
    /// Messages per member in the latency phase.
    pub(super) calm: u32,
    /// Messages per member in the load phase.
    pub(super) busy: u32,
}

impl Want {
    /// Returns the number of messages that each member publishes.
    pub(super) fn of_each(&self) -> u64 {
        u64::from(self.calm) + u64::from(self.busy)
    }

    /// Returns the expected number of deliveries in a phase: every message to every other member.
    pub(super) fn deliveries(&self, phase: Phase) -> u64 {
        let members = self.members as u64;
        let messages = match phase {
            Phase::Calm => self.calm,
            Phase::Busy => self.busy,
        };
        members * (members - 1) * u64::from(messages)
    }
}

/// Shared counters of the deliveries verified by all members, per phase.
#[derive(Debug, Clone)]
pub(super) struct Progress {
    counts: Arc<[AtomicU64; 2]>,
    changed: Arc<Notify>,
    stop: watch::Sender<bool>,
}

impl Default for Progress {
    fn default() -> Self {
        Self { counts: Arc::default(), changed: Arc::default(), stop: watch::Sender::new(false) }
    }
}

impl Progress {
    pub(super) fn received(&self, phase: Phase) -> u64 {
        self.count(phase).load(Ordering::Acquire)
    }

    /// Waits until `count` deliveries of `phase` are verified. Supports one waiter at a time.
    pub(super) async fn reached(&self, phase: Phase, count: u64) {
        while self.received(phase) < count {
            self.changed.notified().await;
        }
        // Yield, because the publishers may still be running.
        tokio::task::yield_now().await;
    }

    /// Stops the receivers, which then return their verdicts.
    pub(super) fn stop(&self) {
        self.stop.send_replace(true);
    }

    fn add(&self, phase: Phase) {
        self.count(phase).fetch_add(1, Ordering::AcqRel);
        self.changed.notify_one();
    }

    fn count(&self, phase: Phase) -> &AtomicU64 {
        let [calm, busy] = &*self.counts;
        match phase {
            Phase::Calm => calm,
            Phase::Busy => busy,
        }
    }
}

/// One member's verification result.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    /// Messages received.
    pub(super) received: u64,
    /// Publish-to-delivery latencies in the latency phase.
    pub(super) latencies: Vec<Duration>,
    /// Descriptions of violated guarantees; empty on success.
    pub(super) faults: Vec<String>,
}

/// Receives and verifies the messages of one member.
pub(super) struct Receiver {
    index: usize,
    subscription: Subscription,
    want: Want,
    clock: Clock,
    progress: Progress,
    // Each publisher's last sequence number and the member index in its payloads.
    authors: BTreeMap<NodeId, (u64, u32)>,
    verdict: Verdict,
}

impl Receiver {
    pub(super) fn new(
        index: usize,
        subscription: Subscription,
        want: Want,
        clock: Clock,
        progress: Progress,
    ) -> Self {
        let (authors, verdict) = (BTreeMap::new(), Verdict::default());
        Self { index, subscription, want, clock, progress, authors, verdict }
    }

    /// Receives messages until the demo stops it, and returns the verdict.
    pub(super) async fn run(mut self) -> Verdict {
        let mut stop = self.progress.stop.subscribe();
        loop {
            tokio::select! {
                biased;
                incoming = self.subscription.next() => match incoming {
                    Some(incoming) => self.take(&incoming),
                    None => break,
                },
                _ = stop.wait_for(|stop| *stop) => break,
            }
        }
        self.conclude()
    }

    fn take(&mut self, incoming: &Incoming) {
        match incoming {
            Incoming::Message(message) => self.check(message),
            news => self.fault(&format!("received {news}")),
        }
    }

    fn check(&mut self, message: &Message) {
        let Some(stamp) = payload::decode(&message.payload) else {
            return self.fault(&format!("a message from {} was corrupted", message.from.short()));
        };
        let expected_number = |sequence: u64| match stamp.phase {
            Phase::Calm => sequence - 1,
            Phase::Busy => sequence - 1 - u64::from(self.want.calm),
        };
        let (last, author) = self.authors.entry(message.from).or_insert((0, stamp.author));
        let (before, same_author) = (*last, *author == stamp.author);
        let sequence = message.sequence.get();
        *last = sequence;
        if sequence != before + 1 {
            self.fault(&format!("message {sequence} from {} arrived after {before}", message.from.short()));
        } else if !same_author || expected_number(sequence) != u64::from(stamp.number) {
            self.fault(&format!(
                "message {sequence} from {} is not what was published",
                message.from.short()
            ));
        }
        if stamp.phase == Phase::Calm {
            self.verdict.latencies.push(self.clock.since(stamp.nanos));
        }
        self.verdict.received += 1;
        self.progress.add(stamp.phase);
    }

    fn fault(&mut self, what: &str) {
        if self.verdict.faults.len() < FAULTS_MAX {
            self.verdict.faults.push(format!("member {}: {what}", self.index + 1));
        }
    }

    fn conclude(mut self) -> Verdict {
        let others = self.want.members - 1;
        if self.authors.len() != others {
            self.fault(&format!("received messages from {} of {others} other members", self.authors.len()));
        }
        let of_each = self.want.of_each();
        let short: Vec<String> = self
            .authors
            .iter()
            .filter(|(_, (last, _))| *last != of_each)
            .map(|(node, (last, _))| format!("received {last} of {of_each} messages from {}", node.short()))
            .collect();
        for what in short {
            self.fault(&what);
        }
        self.verdict
    }
}
