//! Per-member limits on concurrent outgoing exchanges. Excess ones queue here instead of using up the
//! connection's QUIC streams, which links also need.
//!
//! No [`Lane`] can take all turns of another, except that offers and directed requests queue together for the
//! member's limit.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use peerchannel_wire::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::net::request_queue::REQUESTS_PER_MEMBER_MAX;

/// Maximum number of concurrent requests to one member, which is what a member accepts from one peer.
pub(crate) const IN_FLIGHT_MAX: usize = REQUESTS_PER_MEMBER_MAX;

/// Maximum number of those requests that name the member.
///
/// The member frees a request's permit slightly after this node has read the reply, and so may refuse a
/// request at its limit. An offer is then repeated, whereas a directed request may fail, and needs a margin.
const DIRECTED_MAX: usize = IN_FLIGHT_MAX / 2;

/// Maximum number of concurrent watches of one member (a guess).
const WATCHES_MAX: usize = 4;

/// Maximum number of concurrent probes of one member, which answers them at once (a guess).
const PROBES_MAX: usize = 2;

/// What a turn is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// A request that names the member.
    Directed,
    /// A request to any worker.
    Offer,
    Probe,
    Watch,
}

/// The per-member semaphores for this node's outgoing exchanges.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<HashMap<NodeId, Weak<Budgets>>>);

#[derive(Debug)]
struct Budgets {
    requests: Arc<Semaphore>,
    directed: Arc<Semaphore>,
    probes: Arc<Semaphore>,
    watches: Arc<Semaphore>,
}

/// The right to one exchange with a member, released on drop.
#[derive(Debug)]
pub(crate) struct Turn {
    pub(crate) member: NodeId,
    _permits: [Option<OwnedSemaphorePermit>; 2],
    // Keeps the member's entry alive.
    _budgets: Arc<Budgets>,
}

impl Turns {
    /// Waits for a turn, in FIFO order. Cancel safe.
    pub(crate) async fn take(&self, member: NodeId, lane: Lane) -> Turn {
        let budgets = self.of(member);
        let permits = match lane {
            Lane::Directed => [acquire(&budgets.directed).await, acquire(&budgets.requests).await],
            Lane::Offer => [None, acquire(&budgets.requests).await],
            Lane::Probe => [None, acquire(&budgets.probes).await],
            Lane::Watch => [None, acquire(&budgets.watches).await],
        };
        Turn { member, _permits: permits, _budgets: budgets }
    }

    /// Returns whether a directed request to a member would have to wait for its turn.
    pub(crate) fn is_exhausted(&self, member: NodeId) -> bool {
        let turns = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        turns.get(&member).and_then(Weak::upgrade).is_some_and(|budgets| {
            budgets.directed.available_permits() == 0 || budgets.requests.available_permits() == 0
        })
    }

    fn of(&self, member: NodeId) -> Arc<Budgets> {
        let mut turns = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(budgets) = turns.get(&member).and_then(Weak::upgrade) {
            return budgets;
        }
        // Prune, so that only members with exchanges in flight have an entry.
        turns.retain(|_, budgets| budgets.strong_count() > 0);
        let [requests, directed, probes, watches] = [IN_FLIGHT_MAX, DIRECTED_MAX, PROBES_MAX, WATCHES_MAX]
            .map(|turns| Arc::new(Semaphore::new(turns)));
        let budgets = Arc::new(Budgets { requests, directed, probes, watches });
        turns.insert(member, Arc::downgrade(&budgets));
        budgets
    }
}

async fn acquire(semaphore: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    // The semaphore is never closed, so this always returns a permit.
    semaphore.clone().acquire_owned().await.ok()
}
