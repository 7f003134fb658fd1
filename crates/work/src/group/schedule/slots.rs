//! The concurrency and the current load of each worker.

use std::collections::BTreeMap;

use bytes::Bytes;
use peerchannel::NodeId;

use crate::group::checkpoint::Worker;
use crate::group::position::Position;

#[derive(Debug, Default)]
pub(super) struct Slots {
    workers: BTreeMap<NodeId, Load>,
    /// Number of jobs assigned so far.
    assigned: u64,
}

#[derive(Debug, Default)]
struct Load {
    slots: usize,
    running: usize,
    /// The job that has had this worker to itself since it began.
    sole: Option<Position>,
    /// The suspect that keeps other jobs off this worker.
    isolated: Option<Position>,
    /// Whether the job that this worker got last becomes a dead letter if the worker dies.
    is_at_stake: bool,
    /// The value of `Slots::assigned` when the worker last got a job.
    last_job: u64,
}

impl Slots {
    pub(super) fn set(&mut self, worker: NodeId, slots: usize) {
        self.workers.entry(worker).or_default().slots = slots;
    }

    pub(super) fn remove(&mut self, worker: NodeId) {
        self.workers.remove(&worker);
    }

    /// Returns the worker with a free slot that runs the fewest jobs. Equally busy workers take turns.
    pub(super) fn least_busy(&self, except: Option<NodeId>) -> Option<NodeId> {
        let free = self.workers.iter().filter(|(worker, load)| {
            load.running < load.slots && load.isolated.is_none() && Some(**worker) != except
        });
        free.min_by_key(|(_, load)| (load.running, load.last_job)).map(|(worker, _)| *worker)
    }

    /// Returns the worker that should get the next job that runs alone, once it is idle.
    pub(super) fn next_to_isolate(&self) -> Option<NodeId> {
        let active = self.workers.iter().filter(|(_, load)| load.slots > 0);
        active.min_by_key(|(_, load)| (load.running, load.isolated.is_none())).map(|(worker, _)| *worker)
    }

    /// Gives a worker no further job until it has released this one.
    pub(super) fn isolate(&mut self, worker: NodeId, position: Position) {
        self.workers.entry(worker).or_default().isolated = Some(position);
    }

    pub(super) fn is_isolated(&self, worker: NodeId) -> bool {
        self.workers.get(&worker).is_some_and(|load| load.isolated.is_some())
    }

    /// Gives a worker a job. Returns the one that has had the worker to itself until now.
    pub(super) fn occupy(&mut self, worker: NodeId, position: Position) -> Option<Position> {
        self.assigned += 1;
        let load = self.workers.entry(worker).or_default();
        load.running += 1;
        load.last_job = self.assigned;
        std::mem::replace(&mut load.sole, (load.running == 1).then_some(position))
    }

    pub(super) fn set_at_stake(&mut self, worker: NodeId, is_at_stake: bool) {
        self.workers.entry(worker).or_default().is_at_stake = is_at_stake;
    }

    pub(super) fn is_at_stake(&self, worker: NodeId) -> bool {
        self.workers.get(&worker).is_some_and(|load| load.is_at_stake)
    }

    pub(super) fn release(&mut self, worker: NodeId, position: Position) {
        if let Some(load) = self.workers.get_mut(&worker) {
            load.running -= 1;
            load.sole.take_if(|sole| *sole == position);
            load.isolated.take_if(|isolated| *isolated == position);
        }
    }

    pub(super) fn running(&self, worker: NodeId) -> usize {
        self.workers.get(&worker).map_or(0, |load| load.running)
    }

    pub(super) fn are_idle(&self) -> bool {
        self.workers.values().all(|load| load.running == 0)
    }

    pub(super) fn snapshot(&self) -> Vec<Worker> {
        let narrow = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let worker = |(node, load): (&NodeId, &Load)| Worker {
            node: Bytes::copy_from_slice(node.as_bytes()),
            slots: narrow(load.slots),
            running: narrow(load.running),
        };
        self.workers.iter().map(worker).collect()
    }
}
