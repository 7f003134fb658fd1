//! A per-member limit on concurrent outgoing requests. Excess requests queue here instead of using up the
//! connection's QUIC streams, which links also need.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use peerchannel_wire::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::permits::REQUESTS_PER_MEMBER_MAX;

/// Maximum number of concurrent requests to one member.
///
/// It is half of what a member accepts from one peer. The margin is needed because the member frees a
/// request's permit slightly after this node has read the reply.
pub(crate) const IN_FLIGHT_MAX: usize = REQUESTS_PER_MEMBER_MAX / 2;

/// The per-member semaphores for this node's outgoing requests.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<HashMap<NodeId, Weak<Semaphore>>>);

impl Turns {
    /// Acquires a permit for a request to a member, in FIFO order. Cancel safe.
    pub(crate) async fn take(&self, member: NodeId) -> Option<OwnedSemaphorePermit> {
        // The semaphore is never closed, so this always returns a permit.
        self.of(member).acquire_owned().await.ok()
    }

    /// Returns whether all permits for a member are taken.
    pub(crate) fn is_exhausted(&self, member: NodeId) -> bool {
        let turns = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        turns.get(&member).and_then(Weak::upgrade).is_some_and(|turns| turns.available_permits() == 0)
    }

    fn of(&self, member: NodeId) -> Arc<Semaphore> {
        let mut turns = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(turns) = turns.get(&member).and_then(Weak::upgrade) {
            return turns;
        }
        // Prune, so that only members with requests in flight have an entry.
        turns.retain(|_, turns| turns.strong_count() > 0);
        let new = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
        turns.insert(member, Arc::downgrade(&new));
        new
    }
}
