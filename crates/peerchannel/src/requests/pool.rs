//! What a requester knows about the members as workers of one channel, and whom it asks next. No I/O.
//!
//! Each worker has a *window*: the number of this node's requests that it is believed to accept at a time. A
//! decline shrinks the window to the requests in flight, and a probe that finds the worker free opens it by
//! one. A finished request frees its part of the window, so the next one follows without a probe.

use std::collections::HashMap;
use std::time::Duration;

use peerchannel_runtime::time::Instant;
use peerchannel_wire::{Epoch, NodeId};

use crate::net::exchange::{Availability, IN_FLIGHT_MAX, Unserved};
use crate::types::RequestError;

/// Delay before a member that refused a request is probed again. It doubles with each further refusal, and
/// starts low because a worker begins to listen shortly after it joins (a guess).
const BACKOFF_MIN: Duration = Duration::from_millis(50);

/// Maximum backoff in a small mesh while a request waits (a guess).
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Maximum backoff per member in a large mesh, which limits repeated probes to 50 per second.
const BACKOFF_PER_MEMBER: Duration = Duration::from_millis(20);

/// Factor by which the maximum backoff is longer while no request waits (a guess).
const RELAXED_FACTOR: u32 = 10;

/// Maximum number of concurrent probes of members that are not known to be workers. Each may need a
/// connection.
const PROBES_MAX: usize = 16;

/// Maximum number of busy workers that are watched concurrently. Further ones take turns.
const WATCHES_MAX: usize = 32;

/// Maximum number of probes that one call of [`WorkerPool::start_probes`] starts while no request waits.
const RELAXED_PROBES_MAX: usize = 4;

/// The other members, as workers of one channel. It is bounded by the member table.
#[derive(Debug, Default)]
pub(super) struct WorkerPool {
    // In the order of `set_members`, which breaks ties.
    members: Vec<Member>,
    // The number of requests assigned so far.
    assigned: u64,
}

#[derive(Debug)]
struct Member {
    node: NodeId,
    epoch: Epoch,
    standing: Standing,
    in_flight: usize,
    window: usize,
    // The value of `WorkerPool::assigned` at the member's latest request.
    last_assigned: u64,
    probe: Option<Probe>,
    // The number of consecutive refusals, and when the latest probe or refusal was.
    refusals: u32,
    checked: Option<Instant>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Standing {
    /// The member has not been probed yet.
    Unknown,
    /// The member is reachable, and only a request can show whether it listens.
    Untested,
    /// The member listens on the channel.
    Worker,
    /// The member cannot take requests, for this reason.
    Unavailable(RequestError),
}

/// How a member is probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Probe {
    /// The member answers at once.
    Discover,
    /// The member answers when it becomes free.
    Watch,
}

/// Whether requests are waiting for a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Demand {
    Waiting,
    Met,
}

impl WorkerPool {
    /// Replaces the list of members. A member that has restarted is probed anew.
    pub(super) fn set_members(&mut self, members: &[(NodeId, Epoch)]) {
        let mut added: HashMap<_, _> = members.iter().copied().collect();
        self.members.retain_mut(|member| match added.remove(&member.node) {
            Some(epoch) => {
                if std::mem::replace(&mut member.epoch, epoch) != epoch {
                    member.refusals = 0;
                    member.checked = None;
                }
                true
            }
            None => member.in_flight > 0 || member.probe.is_some(),
        });
        let added = members.iter().filter(|(node, _)| added.contains_key(node));
        self.members.extend(added.map(|&(node, epoch)| Member::new(node, epoch)));
    }

    /// Assigns a request to a worker that is believed to be free: the one with the fewest requests of this
    /// node, and among those the least recently used.
    pub(super) fn assign(&mut self) -> Option<NodeId> {
        let free = self.members.iter_mut().filter(|member| member.in_flight < member.window);
        let member = free.min_by_key(|member| {
            (member.in_flight, member.standing != Standing::Worker, member.last_assigned)
        })?;
        self.assigned += 1;
        member.last_assigned = self.assigned;
        member.in_flight += 1;
        Some(member.node)
    }

    /// Records the end of an assigned request. `result` is `None` if the request was cancelled.
    pub(super) fn request_ended(
        &mut self,
        node: NodeId,
        result: Option<Result<(), &Unserved>>,
        now: Instant,
    ) {
        let Some(member) = self.find(node) else { return };
        member.in_flight -= 1;
        match result {
            Some(Ok(()) | Err(Unserved::Error(RequestError::Failed(_) | RequestError::Unanswered))) => {
                member.standing = Standing::Worker;
                member.refusals = 0;
            }
            Some(Err(unserved)) => member.refused(unserved, now),
            None => {}
        }
    }

    /// Returns the members to probe now, and marks them as being probed.
    pub(super) fn start_probes(&mut self, demand: Demand, now: Instant) -> Vec<(NodeId, Probe)> {
        let running = |probe| self.members.iter().filter(|member| member.probe == Some(probe)).count();
        let mut probes = PROBES_MAX - running(Probe::Discover);
        let mut watches = WATCHES_MAX - running(Probe::Watch);
        let members = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        let mut backoff_max = BACKOFF_MAX.max(BACKOFF_PER_MEMBER * members);
        if demand == Demand::Met {
            probes = probes.min(RELAXED_PROBES_MAX);
            watches = watches.min(RELAXED_PROBES_MAX);
            backoff_max *= RELAXED_FACTOR;
        }
        let is_due = |member: &&mut Member| member.needs_probe(demand) && member.is_due(backoff_max, now);
        let mut due: Vec<_> = self.members.iter_mut().filter(is_due).collect();
        due.sort_by_key(|member| member.checked);
        let start = |member: &mut Member| {
            let (probe, budget) = match member.standing {
                Standing::Worker => (Probe::Watch, &mut watches),
                _ => (Probe::Discover, &mut probes),
            };
            *budget = budget.checked_sub(1)?;
            member.probe = Some(probe);
            Some((member.node, probe))
        };
        due.into_iter().filter_map(start).collect()
    }

    /// Records the result of a probe.
    pub(super) fn probe_ended(
        &mut self,
        node: NodeId,
        result: &Result<Availability, Unserved>,
        now: Instant,
    ) {
        let Some(member) = self.find(node) else { return };
        member.probe = None;
        member.checked = Some(now);
        let availability = match result {
            Ok(availability) => *availability,
            Err(unserved) => return member.refused(unserved, now),
        };
        match (&member.standing, availability) {
            // A worker's refusals still count, because a probe does not reveal that it is overloaded.
            (Standing::Worker, _) => {}
            (_, Availability::Unknown) => member.standing = Standing::Untested,
            _ => (member.standing, member.refusals) = (Standing::Worker, 0),
        }
        if availability != Availability::Busy {
            member.window = member.window.max(member.in_flight + 1).min(IN_FLIGHT_MAX);
        }
    }

    /// Marks all probes as ended without a result.
    pub(super) fn cancel_probes(&mut self) {
        for member in &mut self.members {
            member.probe = None;
        }
    }

    /// Returns why a request has found no worker. No such error means that a request may have arrived.
    pub(super) fn shortage(&self) -> RequestError {
        let causes = self.members.iter().map(|member| match &member.standing {
            Standing::Worker => (4, RequestError::Busy),
            // Unlike in the cases below, this member may well be a worker.
            Standing::Unavailable(error @ RequestError::Unreachable(_)) => (3, error.clone()),
            Standing::Unavailable(RequestError::NotTaken) | Standing::Untested => (2, RequestError::NotTaken),
            Standing::Unavailable(error) => (1, error.clone()),
            Standing::Unknown => (0, RequestError::no_connection()),
        });
        causes.max_by_key(|(rank, _)| *rank).map_or(RequestError::Nobody, |(_, error)| error)
    }

    fn find(&mut self, node: NodeId) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.node == node)
    }
}

impl Member {
    const fn new(node: NodeId, epoch: Epoch) -> Self {
        Self {
            node,
            epoch,
            standing: Standing::Unknown,
            in_flight: 0,
            window: 0,
            last_assigned: 0,
            probe: None,
            refusals: 0,
            checked: None,
        }
    }

    fn refused(&mut self, unserved: &Unserved, now: Instant) {
        let Unserved::Error(error) = unserved else {
            if *unserved == Unserved::Declined {
                self.standing = Standing::Worker;
                self.window = self.in_flight;
                self.refusals = 0;
            }
            return;
        };
        (self.standing, self.window) = match error {
            RequestError::Busy => (Standing::Worker, self.in_flight),
            RequestError::Gone(why) => (Standing::Unavailable(RequestError::Unreachable(why.clone())), 0),
            error => (Standing::Unavailable(error.clone()), 0),
        };
        self.refusals = self.refusals.saturating_add(1);
        self.checked = Some(now);
    }

    /// Returns whether a probe could open the member's window.
    fn needs_probe(&self, demand: Demand) -> bool {
        let may_grow = demand == Demand::Waiting
            && self.standing == Standing::Worker
            && self.in_flight >= self.window
            && self.in_flight < IN_FLIGHT_MAX;
        self.probe.is_none() && (self.window == 0 || may_grow)
    }

    fn is_due(&self, backoff_max: Duration, now: Instant) -> bool {
        let Some((checked, doublings)) = self.checked.zip(self.refusals.checked_sub(1)) else { return true };
        now >= checked + BACKOFF_MIN.saturating_mul(2u32.saturating_pow(doublings)).min(backoff_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOT_TAKEN: Unserved = Unserved::Error(RequestError::NotTaken);

    fn node(number: u16) -> NodeId {
        let mut bytes = [0; 32];
        bytes[..2].copy_from_slice(&number.to_be_bytes());
        NodeId::from_bytes(bytes)
    }

    /// Returns a pool whose members have answered their first probe with these results.
    fn probed(results: &[Result<Availability, Unserved>], now: Instant) -> WorkerPool {
        let mut pool = WorkerPool::default();
        let members: Vec<_> = (0..).zip(results).map(|(n, _)| (node(n), Epoch::new(1).unwrap())).collect();
        pool.set_members(&members);
        for ((node, _), result) in members.iter().zip(results) {
            pool.probe_ended(*node, result, now);
        }
        pool
    }

    #[test]
    fn requests_rotate_over_free_workers_only() {
        let (free, now) = (Ok(Availability::Free), Instant::now());
        let mut pool = probed(&[Err(NOT_TAKEN), free.clone(), Ok(Availability::Busy), free], now);
        for expected in [1, 3, 1, 3] {
            assert_eq!(pool.assign(), Some(node(expected)));
            pool.request_ended(node(expected), Some(Ok(())), now);
        }
        assert_eq!([(); 3].map(|()| pool.assign()), [Some(node(1)), Some(node(3)), None]);
    }

    #[test]
    fn declining_worker_is_watched_until_it_is_free() {
        let now = Instant::now();
        let mut pool = probed(&[Ok(Availability::Free)], now);
        assert_eq!(pool.assign(), Some(node(0)));
        pool.request_ended(node(0), Some(Err(&Unserved::Declined)), now);
        assert_eq!(pool.assign(), None);
        assert_eq!(pool.start_probes(Demand::Waiting, now), [(node(0), Probe::Watch)]);
        assert_eq!(pool.start_probes(Demand::Waiting, now), []);
        pool.probe_ended(node(0), &Ok(Availability::Free), now);
        assert_eq!(pool.assign(), Some(node(0)));
    }

    #[test]
    fn large_mesh_without_workers_is_probed_at_a_bounded_rate() {
        let start = Instant::now();
        let mut pool = probed(&vec![Err(NOT_TAKEN); 1000], start);
        let mut probes_per_minute = [0; 3];
        for step in 0..1800 {
            let now = start + Duration::from_millis(100) * step;
            let probes = pool.start_probes(Demand::Waiting, now);
            assert!(probes.len() <= PROBES_MAX);
            probes_per_minute[step as usize / 600] += probes.len();
            probes.iter().for_each(|(node, _)| pool.probe_ended(*node, &Err(NOT_TAKEN), now));
        }
        assert!((2000..=3000).contains(&probes_per_minute[2]), "{probes_per_minute:?}");
    }

    #[test]
    fn shortage_names_the_cause_and_never_implies_arrival() {
        let check = |results: &[_], expected| {
            let cause = probed(results, Instant::now()).shortage();
            assert!(cause == expected && !cause.may_have_arrived(), "{cause}");
        };
        check(&[], RequestError::Nobody);
        check(&[Err(NOT_TAKEN)], RequestError::NotTaken);
        check(&[Err(NOT_TAKEN), Ok(Availability::Busy)], RequestError::Busy);
        let gone = Err(RequestError::Gone("reset".into()).into());
        check(&[Err(NOT_TAKEN), gone], RequestError::Unreachable("reset".into()));
    }
}
