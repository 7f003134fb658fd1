//! The requests that wait for a worker of one channel. They are assigned to workers oldest first.
//!
//! A request takes a worker only when its future is polled. One that was woken and is not polled is skipped
//! until its next poll, so that it does not block the younger ones.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use peerchannel_runtime::time::{Instant, sleep_until};
use peerchannel_wire::{ChannelName, Epoch, MemberStatus, NodeId};
use rand::seq::SliceRandom as _;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};

use super::lock;
use super::pool::{Demand, Probe, WorkerPool};
use super::sessions::Sessions;
use crate::net::exchange::{Availability, Lane, Unserved};
use crate::types::{MemberInfo, RequestError};

/// How long a woken request may remain unpolled before it is skipped. It covers scheduling delays (a guess).
const STALL_MAX: Duration = Duration::from_millis(10);

/// Interval between reads of the member table while a request waits. The table is local.
const WAITING_INTERVAL: Duration = Duration::from_millis(50);

/// Interval between searches for further workers while no request waits (a guess).
const RELAXED_INTERVAL: Duration = Duration::from_millis(500);

/// The workers of one channel, and the requests that wait for them.
pub(crate) struct Workers {
    channel: ChannelName,
    sessions: Arc<Sessions>,
    /// Notified when a request has to wait, so that the scout looks for a worker.
    demand: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    pool: WorkerPool,
    // Whether a request was assigned since the last call of `take_use`.
    was_used: bool,
    scout: Option<AbortHandle>,
    waiting: BTreeMap<Ticket, Waiter>,
    tickets: u64,
}

struct Waiter {
    waker: Waker,
    // When the request was first woken after its latest poll.
    woken: Option<Instant>,
}

/// A request's position in the order of assignment, which it retains if a worker declines it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

/// A worker's capacity for one request, released on drop.
pub(crate) struct Assignment<'a> {
    workers: &'a Workers,
    pub(crate) worker: NodeId,
    result: Option<Result<(), Unserved>>,
}

impl Workers {
    pub(super) fn new(channel: ChannelName, sessions: Arc<Sessions>) -> Self {
        Self { channel, sessions, demand: Notify::new(), state: Mutex::default() }
    }

    pub(crate) fn ticket(&self) -> Ticket {
        let mut state = lock(&self.state);
        state.tickets += 1;
        Ticket(state.tickets)
    }

    /// Waits until a worker is believed to be free and no older request waits. Cancel safe.
    pub(crate) async fn assign(self: &Arc<Self>, ticket: Ticket) -> Assignment<'_> {
        let _waiting = Waiting { workers: self, ticket };
        let worker = poll_fn(|context| self.poll_assign(ticket, context)).await;
        Assignment { workers: self, worker, result: None }
    }

    /// Returns why a request has found no worker.
    pub(crate) fn shortage(&self) -> RequestError {
        lock(&self.state).pool.shortage()
    }

    pub(super) fn abort_scout(&self) {
        if let Some(scout) = lock(&self.state).scout.take() {
            scout.abort();
        }
    }

    /// Accesses the state without waking a request.
    fn with<T>(&self, access: impl FnOnce(&mut State) -> T) -> T {
        access(&mut lock(&self.state))
    }

    /// Changes the state, and wakes the oldest waiting request.
    fn update(&self, change: impl FnOnce(&mut State)) {
        let oldest = self.with(|state| {
            change(state);
            state.waiting.values_mut().next().map(|oldest| oldest.mark_woken(Instant::now()))
        });
        if let Some(oldest) = oldest {
            oldest.wake();
        }
    }

    /// Skips the requests that were woken and have not been polled. If there are any, wakes all others, which
    /// reveals further stalled ones in a single step.
    fn skip_stalled(&self) {
        let mut state = lock(&self.state);
        let now = Instant::now();
        let before = state.waiting.len();
        state.waiting.retain(|_, waiter| waiter.stall_deadline().is_none_or(|deadline| now < deadline));
        if state.waiting.len() < before {
            let wakers: Vec<_> = state.waiting.values_mut().map(|waiter| waiter.mark_woken(now)).collect();
            drop(state);
            for waker in wakers {
                waker.wake();
            }
        }
    }

    fn poll_assign(self: &Arc<Self>, ticket: Ticket, context: &Context<'_>) -> Poll<NodeId> {
        let mut state = lock(&self.state);
        // A scout also ends if the runtime of the request that spawned it shuts down.
        if state.scout.as_ref().is_none_or(AbortHandle::is_finished) {
            state.pool.cancel_probes();
            state.scout = Some(tokio::spawn(scout(self.clone())).abort_handle());
        }
        let is_oldest = state.waiting.keys().next().is_none_or(|oldest| ticket <= *oldest);
        if is_oldest && let Some(worker) = state.pool.assign() {
            state.was_used = true;
            return Poll::Ready(worker);
        }
        state.waiting.insert(ticket, Waiter { waker: context.waker().clone(), woken: None });
        if is_oldest || state.stall_deadline().is_some() {
            self.demand.notify_one();
        }
        Poll::Pending
    }
}

impl State {
    fn demand(&self) -> Demand {
        if self.waiting.is_empty() { Demand::Met } else { Demand::Waiting }
    }

    /// Returns when the oldest request counts as stalled unless it is polled.
    fn stall_deadline(&self) -> Option<Instant> {
        self.waiting.values().next()?.stall_deadline()
    }

    /// Returns whether a request is waiting, or was assigned since the last call.
    fn take_use(&mut self) -> bool {
        std::mem::take(&mut self.was_used) || !self.waiting.is_empty()
    }

    /// Unregisters the scout unless a request needs it, and returns whether it did.
    fn retire_scout(&mut self) -> bool {
        let is_unused = !self.was_used && self.waiting.is_empty();
        if is_unused {
            self.scout = None;
        }
        is_unused
    }
}

impl Waiter {
    fn mark_woken(&mut self, now: Instant) -> Waker {
        self.woken.get_or_insert(now);
        self.waker.clone()
    }

    fn stall_deadline(&self) -> Option<Instant> {
        self.woken.map(|woken| woken + STALL_MAX)
    }
}

impl Assignment<'_> {
    /// Records the worker's response, and releases its capacity.
    pub(crate) fn end<T>(mut self, result: &Result<T, Unserved>) {
        self.result = Some(result.as_ref().map(drop).map_err(Clone::clone));
    }
}

impl Drop for Assignment<'_> {
    fn drop(&mut self) {
        let result = self.result.as_ref().map(|result| result.as_ref().copied());
        self.workers.update(|state| state.pool.request_ended(self.worker, result, Instant::now()));
    }
}

/// Removes a request from the waiting ones on drop.
struct Waiting<'a> {
    workers: &'a Workers,
    ticket: Ticket,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.workers.update(|state| drop(state.waiting.remove(&self.ticket)));
    }
}

/// Finds free workers, by probing members until the channel has had no request for an interval, or the mesh is left.
///
/// Probes carry no payload and run concurrently, so a member that is slow or unreachable delays no request.
/// The task also has the timer that skips waiting requests whose futures are not polled.
async fn scout(workers: Arc<Workers>) {
    let mut probes = JoinSet::new();
    loop {
        let Ok(members) = workers.sessions.members().await else { return };
        let candidates = candidates(&members);
        let refreshed = Instant::now();
        workers.with(|state| state.pool.set_members(&candidates));
        let mut demand = workers.with(|state| state.demand());
        start_probes(&workers, demand, &mut probes);
        loop {
            let interval = if demand == Demand::Waiting { WAITING_INTERVAL } else { RELAXED_INTERVAL };
            let stall = workers.with(|state| state.stall_deadline());
            tokio::select! {
                biased;
                () = sleep_until(stall.unwrap_or(refreshed)), if stall.is_some() => workers.skip_stalled(),
                () = sleep_until(refreshed + interval) => break,
                Some(_) = probes.join_next() => {}
                () = workers.demand.notified() => {}
            }
            demand = workers.with(|state| state.demand());
            if demand == Demand::Waiting {
                start_probes(&workers, demand, &mut probes);
            }
        }
        // Probes in progress may be slow to connect. Their results are useful to the next request.
        while !workers.with(State::take_use) {
            tokio::select! {
                ended = probes.join_next() => if ended.is_none() && workers.with(State::retire_scout) {
                    return;
                },
                () = workers.demand.notified() => {}
            }
        }
    }
}

fn start_probes(workers: &Arc<Workers>, demand: Demand, probes: &mut JoinSet<()>) {
    for (member, kind) in workers.with(|state| state.pool.start_probes(demand, Instant::now())) {
        let workers = workers.clone();
        probes.spawn(async move {
            let result = probe(&workers, member, kind).await;
            workers.update(|state| state.pool.probe_ended(member, &result, Instant::now()));
        });
    }
}

/// Returns the other members that are alive and not suspended. The order is random, so that requesters
/// prefer different workers.
fn candidates(members: &[MemberInfo]) -> Vec<(NodeId, Epoch)> {
    let is_active =
        |member: &&MemberInfo| member.status == MemberStatus::Alive && !member.suspended && !member.own;
    let mut active: Vec<_> =
        members.iter().filter(is_active).map(|member| (member.node, member.epoch)).collect();
    active.shuffle(&mut rand::rng());
    active
}

async fn probe(workers: &Workers, member: NodeId, kind: Probe) -> Result<Availability, Unserved> {
    let sessions = &workers.sessions;
    // If other channels use all watches of the member, a probe still finds it when it is free.
    if kind == Probe::Watch
        && let Some(turn) = sessions.prompt_turn(member, Lane::Watch).await
    {
        return sessions.lease(turn).await?.session().watch(&workers.channel).await;
    }
    let turn = sessions.turn(member, Lane::Probe).await;
    sessions.lease(turn).await?.session().probe(&workers.channel).await
}
