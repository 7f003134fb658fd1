//! Verification of the messages that one demo member received against those that the others published.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use peerchannel::{Incoming, Message, NodeId, Subscription};
use tokio::sync::{Notify, watch};

use crate::payload::{self, Clock, Phase};

/// Maximum number of faults that one member reports in detail.
const FAULTS_MAX: usize = 5;

/// The number of messages that the demo's members are expected to publish.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) members: usize,
    /// Number of messages that each member publishes while the demo measures latency.
    pub(crate) latency: u32,
    /// Number of messages that each member publishes while the demo measures throughput under load.
    pub(crate) load: u32,
}

impl Workload {
    /// Returns the number of messages that each member publishes.
    pub(crate) fn per_member(&self) -> u64 {
        u64::from(self.latency) + u64::from(self.load)
    }

    /// Returns the number of deliveries expected in the given phase of the demo. Every message is delivered
    /// to every member except its publisher.
    pub(crate) fn deliveries(&self, phase: Phase) -> u64 {
        let members = self.members as u64;
        let messages = match phase {
            Phase::Latency => self.latency,
            Phase::Load => self.load,
        };
        members * (members - 1) * u64::from(messages)
    }
}

/// Shared counters of the deliveries that the demo's members have verified, one for each phase (latency and
/// load).
#[derive(Debug, Clone)]
pub(crate) struct DeliveryCounts {
    counts: Arc<[AtomicU64; 2]>,
    changed: Arc<Notify>,
    stop: watch::Sender<bool>,
}

impl Default for DeliveryCounts {
    fn default() -> Self {
        Self { counts: Arc::default(), changed: Arc::default(), stop: watch::Sender::new(false) }
    }
}

impl DeliveryCounts {
    pub(crate) fn received(&self, phase: Phase) -> u64 {
        self.count(phase).load(Ordering::Acquire)
    }

    /// Waits until `count` deliveries of `phase` are verified. Supports one waiter at a time.
    pub(crate) async fn reached(&self, phase: Phase, count: u64) {
        while self.received(phase) < count {
            self.changed.notified().await;
        }
        // Yield, because the publishers may still be running.
        tokio::task::yield_now().await;
    }

    /// Stops the demo's receiver tasks, each of which then returns its verification result.
    pub(crate) fn stop(&self) {
        self.stop.send_replace(true);
    }

    fn add(&self, phase: Phase) {
        self.count(phase).fetch_add(1, Ordering::AcqRel);
        self.changed.notify_one();
    }

    fn count(&self, phase: Phase) -> &AtomicU64 {
        let [latency, load] = &*self.counts;
        match phase {
            Phase::Latency => latency,
            Phase::Load => load,
        }
    }
}

/// One member's verification result.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    /// Messages received.
    pub(crate) received: u64,
    /// The time from publish to delivery of each message received in the demo's latency phase.
    pub(crate) latencies: Vec<Duration>,
    /// Descriptions of violated guarantees; empty on success.
    pub(crate) faults: Vec<String>,
}

/// Receives and verifies the messages of one member.
pub(crate) struct Receiver {
    index: usize,
    subscription: Subscription,
    workload: Workload,
    clock: Clock,
    progress: DeliveryCounts,
    // Each publisher's last sequence number and the member index in its payloads.
    publishers: BTreeMap<NodeId, (u64, u32)>,
    verdict: Verdict,
}

impl Receiver {
    pub(crate) fn new(
        index: usize,
        subscription: Subscription,
        workload: Workload,
        clock: Clock,
        progress: DeliveryCounts,
    ) -> Self {
        let publishers = BTreeMap::new();
        let verdict = Verdict::default();
        Self { index, subscription, workload, clock, progress, publishers, verdict }
    }

    /// Receives messages until the demo stops it, and returns the verdict.
    pub(crate) async fn run(mut self) -> Verdict {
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
            Phase::Latency => sequence - 1,
            Phase::Load => sequence - 1 - u64::from(self.workload.latency),
        };
        let (last, author) = self.publishers.entry(message.from).or_insert((0, stamp.author));
        let before = *last;
        let same_author = *author == stamp.author;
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
        if stamp.phase == Phase::Latency {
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
        let others = self.workload.members - 1;
        if self.publishers.len() != others {
            self.fault(&format!(
                "received messages from {} of {others} other members",
                self.publishers.len()
            ));
        }
        let per_member = self.workload.per_member();
        let short: Vec<String> = self
            .publishers
            .iter()
            .filter(|(_, (last, _))| *last != per_member)
            .map(|(node, (last, _))| {
                format!("received {last} of {per_member} messages from {}", node.short())
            })
            .collect();
        for what in short {
            self.fault(&what);
        }
        self.verdict
    }
}
