//! The dispatcher's links to its workers, and the workers that it is waiting for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerchannel::NodeId;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use crate::group::frames::{Frame, Outcome, Report};
use crate::group::link::{self, Duplex, Outbox, REPORT_FRAME_MAX};
use crate::group::position::Position;
use crate::group::schedule::JOBS_MAX;

/// Maximum number of linked workers. Further ones are refused, and keep retrying.
const LINKS_MAX: usize = 1024;

/// Maximum number of received batches of frames that wait for the dispatcher. Links then stop reading.
const BATCHES_MAX: usize = 64;

/// A worker, the number of its link, and the frames received on it. `None` means that the link has ended.
type Batch = (NodeId, u64, Option<Vec<Frame>>);

pub(super) struct Links {
    links: BTreeMap<NodeId, Link>,
    opened: u64,
    tasks: JoinSet<()>,
    sender: mpsc::Sender<Batch>,
    received: mpsc::Receiver<Batch>,
    /// The workers without a link that may hold jobs, each with the time at which it counts as gone.
    missing: BTreeMap<NodeId, Instant>,
}

struct Link {
    number: u64,
    outbox: Arc<Outbox>,
    task: AbortHandle,
    /// The jobs that the worker has reported as running. `None` once its initial reports have ended.
    initial: Option<BTreeSet<Position>>,
    /// Number of results received on this link.
    results: u64,
    knows_caught_up: bool,
}

/// The number of results that each link had delivered when a checkpoint was made.
pub(super) struct Receipts(Vec<(Arc<Outbox>, u64)>);

impl Links {
    pub(super) fn new() -> Self {
        let (sender, received) = mpsc::channel(BATCHES_MAX);
        Self {
            links: BTreeMap::new(),
            opened: 0,
            tasks: JoinSet::new(),
            sender,
            received,
            missing: BTreeMap::new(),
        }
    }

    /// Starts a link, which replaces the worker's previous one.
    pub(super) fn open(&mut self, worker: NodeId, stream: Box<dyn Duplex>) {
        while self.tasks.try_join_next().is_some() {}
        self.close(worker);
        if self.links.len() >= LINKS_MAX {
            return;
        }
        self.opened += 1;
        let (number, outbox, sender) = (self.opened, Arc::new(Outbox::default()), self.sender.clone());
        let frames = outbox.clone();
        let task = self.tasks.spawn(async move {
            let sender = &sender;
            let forward = |batch| async move { drop(sender.send((worker, number, batch)).await) };
            link::run(stream, &frames, REPORT_FRAME_MAX, |frames| forward(Some(frames))).await;
            forward(None).await;
        });
        let link =
            Link { number, outbox, task, initial: Some(BTreeSet::new()), results: 0, knows_caught_up: false };
        self.links.insert(worker, link);
    }

    pub(super) fn close(&mut self, worker: NodeId) {
        self.links.remove(&worker).inspect(|link| link.task.abort());
    }

    /// Waits for frames from a worker, or with `None` for the end of its link. Cancel safe.
    pub(super) async fn next(&mut self) -> (NodeId, Option<Vec<Frame>>) {
        loop {
            let (worker, number, frames) = self.received.recv().await.expect("this type holds a sender");
            if self.links.get(&worker).is_some_and(|link| link.number == number) {
                return (worker, frames);
            }
        }
    }

    pub(super) fn note_report(&mut self, worker: NodeId, report: &Report) {
        let Some(link) = self.links.get_mut(&worker) else { return };
        match &mut link.initial {
            _ if report.outcome() != Outcome::Running => link.results += 1,
            Some(running) if running.len() < JOBS_MAX => _ = running.insert(report.position.into()),
            _ => {}
        }
    }

    /// Ends a worker's initial reports, and returns the jobs that it is running. Returns `None` if they had
    /// already ended.
    pub(super) fn attach(&mut self, worker: NodeId) -> Option<BTreeSet<Position>> {
        self.missing.remove(&worker);
        self.links.get_mut(&worker)?.initial.take()
    }

    pub(super) fn is_attached(&self, worker: NodeId) -> bool {
        self.links.get(&worker).is_some_and(|link| link.initial.is_none())
    }

    pub(super) fn workers(&self) -> Vec<NodeId> {
        self.links.keys().copied().collect()
    }

    pub(super) fn outbox(&self, worker: NodeId) -> Option<&Arc<Outbox>> {
        self.links.get(&worker).map(|link| &link.outbox)
    }

    /// Notifies each worker once that the group has caught up. Returns whether any did not know yet.
    pub(super) fn announce_caught_up(&mut self, is_complete: bool) -> bool {
        let mut is_news = false;
        for link in self.links.values_mut().filter(|link| !link.knows_caught_up) {
            link.knows_caught_up = true;
            link.outbox.push(Frame::CaughtUp(is_complete));
            is_news = true;
        }
        is_news
    }

    pub(super) fn announce_pause(&self) {
        self.links.values().for_each(|link| link.outbox.push(Frame::Paused(true)));
    }

    pub(super) fn receipts(&self) -> Receipts {
        Receipts(self.links.values().map(|link| (link.outbox.clone(), link.results)).collect())
    }

    /// Waits for a worker until `deadline`, unless it is attached or already awaited.
    pub(super) fn expect(&mut self, worker: NodeId, deadline: Instant) {
        if !self.is_attached(worker) && self.missing.len() < LINKS_MAX {
            self.missing.entry(worker).or_insert(deadline);
        }
    }

    pub(super) fn stop_expecting(&mut self, worker: NodeId) {
        self.missing.remove(&worker);
    }

    /// Returns the missing worker whose deadline is next.
    pub(super) fn next_missing(&self) -> Option<(NodeId, Instant)> {
        self.missing
            .iter()
            .min_by_key(|(_, deadline)| **deadline)
            .map(|(worker, deadline)| (*worker, *deadline))
    }

    /// Sends the queued frames, and waits until the workers have ended their links.
    pub(super) async fn finish(&mut self) {
        self.received.close();
        self.links.values().for_each(|link| link.outbox.close());
        while self.tasks.join_next().await.is_some() {}
    }
}

impl Receipts {
    /// Notifies the workers that their results are saved.
    pub(super) fn send(self) {
        self.0.into_iter().for_each(|(outbox, results)| outbox.push(Frame::Saved(results)));
    }
}
