//! Whose turn it is to ask a member: a hundred requests to one wait here, not as streams on the
//! connection, which links need too.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use peerchannel_wire::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::permits::FROM_ONE_MAX;

/// Requests to one member at a time: half of what it takes of one, as its permit for a request is free
/// only a moment after the reply was read here.
const ASKED_MAX: usize = FROM_ONE_MAX / 2;

/// The requests of this node to each member.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<HashMap<NodeId, Weak<Semaphore>>>);

impl Turns {
    /// Waits until there are few enough requests to this member, in the order of the calls. Cancel safe.
    pub(crate) async fn take(&self, member: NodeId) -> Option<OwnedSemaphorePermit> {
        // Never closed: there is always a permit.
        self.of(member).acquire_owned().await.ok()
    }

    fn of(&self, member: NodeId) -> Arc<Semaphore> {
        let mut turns = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(turns) = turns.get(&member).and_then(Weak::upgrade) {
            return turns;
        }
        // As many entries as members that are being asked.
        turns.retain(|_, turns| turns.strong_count() > 0);
        let new = Arc::new(Semaphore::new(ASKED_MAX));
        turns.insert(member, Arc::downgrade(&new));
        new
    }
}
