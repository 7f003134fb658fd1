//! The benchmark's workloads, and their common setup, which joins the nodes and counts deliveries.

mod blast;
mod chat;
mod flood;
mod idle;
mod kill;
mod lone;
mod neighbors;
mod slow;
mod traffic;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use self::flood::Refill;
use crate::contender::{Contender, Interest, Node, Result};
use crate::figures::{Figures, Metric};
use crate::measure::resident_kib;
use crate::tally::{Note, Press, Tally};

/// The activity of the nodes during a benchmark run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Workload {
    /// One node publishes as fast as the slowest node can receive.
    Flood,
    /// One node publishes as fast as the slowest node can receive, and all other nodes are its direct
    /// neighbors.
    Fan,
    /// One node publishes a message whenever the slowest node has received one.
    Slide,
    /// One node publishes as fast as the system accepts.
    Blast,
    /// One node publishes at a low rate.
    Lone,
    /// All nodes publish at a low rate.
    Chat,
    /// All nodes join concurrently.
    Join,
    /// All nodes are idle.
    Idle,
    /// All nodes are idle and fully connected.
    Neighbors,
    /// Some nodes crash while one publishes.
    Kill,
    /// One node reads slowly while another publishes.
    Slow,
    /// One node publishes at a low rate, and the bytes of another are counted.
    Member,
    /// The same, beside a busy channel that the counted node does not subscribe to.
    Reader,
    /// One node publishes in a channel with one subscriber, and its upload is counted.
    Uplink,
}

impl Workload {
    /// Returns whether the workload counts the bytes of one node.
    pub(crate) const fn counts_a_port(self) -> bool {
        matches!(self, Self::Member | Self::Reader | Self::Uplink)
    }

    const fn interest(self, node: usize) -> Interest {
        match (self, node) {
            (Self::Reader, 0) | (Self::Uplink, 2..) => Interest::OnlyFirst,
            (Self::Reader | Self::Uplink, _) => Interest::Both,
            _ => Interest::First,
        }
    }
}

/// The parameters of one benchmark run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Job {
    pub(crate) workload: Workload,
    pub(crate) nodes: usize,
    /// Bytes of a message.
    pub(crate) size: usize,
    /// Duration of the measurement.
    pub(crate) span: Duration,
    /// If set, the `Flood` workload ends after this number of messages, and not after the duration `span`. A
    /// fixed message count suits profilers that count events.
    pub(crate) messages: Option<u64>,
    /// How long to wait without any delivery before the missing messages count as lost.
    pub(crate) patience: Duration,
}

/// Initial interval between probe messages. The first node sends probes until one has reached all nodes, and
/// the interval grows by a tenth after each probe.
const PROBE_PAUSE: Duration = Duration::from_millis(5);

/// Interval between warm-up messages.
const WARM_UP_PAUSE: Duration = Duration::from_millis(50);

/// Size of probe and warm-up messages, in bytes.
const PROBE_SIZE: usize = 64;

/// The nodes of a benchmark run, after they have joined and warmed up.
struct Stage<N> {
    job: Job,
    tally: Arc<Tally>,
    nodes: Vec<Arc<N>>,
    /// Resident memory before any node started, in KiB.
    empty_kib: Option<f64>,
}

/// Runs one benchmark job with one system, in the current process.
pub(crate) async fn run<C: Contender>(contender: C, job: Job) -> Result<Figures> {
    let tally = Tally::new(job.nodes);
    let (empty_kib, begun) = (resident_kib(), tally.now());
    let nodes = contender
        .start(tally.ears(|node| job.workload.interest(node)))
        .await?
        .into_iter()
        .map(Arc::new)
        .collect();
    let stage = Stage { job, tally, nodes, empty_kib };
    if job.workload == Workload::Neighbors {
        return neighbors::run(&stage).await;
    }
    let joined = stage.reach_all().await?.saturating_sub(begun);
    if job.workload == Workload::Join {
        // Links are still being made when the first message has reached everyone.
        sleep(job.span).await;
        let figures =
            [(Metric::JoinMs, Some(joined.as_secs_f64() * 1e3)), (Metric::MemoryKib, stage.memory_kib())];
        return Ok(figures.into_iter().filter_map(|(metric, value)| Some((metric, value?))).collect());
    }
    stage.warm_up(C::WARM_UP).await;
    match job.workload {
        Workload::Flood | Workload::Fan => flood::run(&stage, Refill::Halves).await,
        Workload::Slide => flood::run(&stage, Refill::Each).await,
        Workload::Blast => blast::run(&stage).await,
        Workload::Lone => lone::run(&stage).await,
        Workload::Chat => chat::run(&stage).await,
        Workload::Idle | Workload::Join | Workload::Neighbors => idle::run(&stage).await,
        Workload::Kill => kill::run(stage).await,
        Workload::Slow => slow::run(&stage).await,
        Workload::Member => traffic::member(&stage).await,
        Workload::Reader => traffic::reader(&stage).await,
        Workload::Uplink => traffic::uplink(&stage).await,
    }
}

impl<N: Node> Stage<N> {
    /// Publishes probes from the first node until one has reached all other nodes. Returns the time of that
    /// probe's last delivery, measured from the creation of the tally.
    async fn reach_all(&self) -> Result<Duration> {
        self.tally.begin(Note::Times, |node| node != 0);
        let mut press = self.tally.press(0, PROBE_SIZE);
        let mut pause = PROBE_PAUSE;
        // The parent process enforces the timeout.
        loop {
            // Publishing may fail while there are no peers.
            let _ = timeout(pause, self.nodes[0].publish(press.next())).await;
            sleep(pause).await;
            if let Some(first) = self.tally.last_of_each().iter().map(|message| message.at).min() {
                return Ok(first);
            }
            pause = pause.mul_f64(1.1);
        }
    }

    /// Returns the resident memory per node, in KiB.
    fn memory_kib(&self) -> Option<f64> {
        Some((resident_kib()? - self.empty_kib?) * ratio(1, self.job.nodes as u64))
    }

    async fn warm_up(&self, span: Duration) {
        self.tally.begin(Note::Count, |node| node != 0);
        let (mut press, begun) = (self.tally.press(0, PROBE_SIZE), Instant::now());
        while begun.elapsed() < span {
            let _ = timeout(self.job.patience, self.nodes[0].publish(press.next())).await;
            sleep(WARM_UP_PAUSE).await;
        }
    }

    /// Publishes one message, retrying while the system rejects it. Fails after the job's timeout.
    async fn publish(&self, publisher: usize, press: &mut Press) -> Result<()> {
        publish(&*self.nodes[publisher], press.next(), self.job.patience).await
    }

    /// Returns the delivered fraction of the expected deliveries. Each of the `published` messages is
    /// expected at `listeners` nodes. Fails if a message was delivered twice.
    fn share(&self, published: u64, listeners: usize) -> Result<f64> {
        let (delivered, expected) = (self.tally.heard(), published * listeners as u64);
        let numbers = published * (published + 1) / 2 * listeners as u64;
        if delivered > expected || (delivered == expected && self.tally.numbers() != numbers) {
            return Err("some messages were delivered twice".into());
        }
        Ok(ratio(delivered, expected))
    }
}

async fn publish<N: Node>(node: &N, body: Bytes, patience: Duration) -> Result<()> {
    let begun = Instant::now();
    loop {
        match node.publish(body.clone()).await {
            Ok(()) => return Ok(()),
            Err(refused) if begun.elapsed() > patience => return Err(refused),
            Err(_) => sleep(Duration::from_millis(1)).await,
        }
    }
}

/// Returns `part / whole`, treating a `whole` of zero as one.
#[expect(clippy::cast_precision_loss, reason = "counts below 2^52")]
fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

/// Returns the CPU seconds per million deliveries.
fn cpu_per_million(cpu: Duration, deliveries: u64) -> f64 {
    cpu.as_secs_f64() * 1e6 * ratio(1, deliveries)
}
