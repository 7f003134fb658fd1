//! One search of the mesh's history, for all sessions whose [`Retries`] want it from the same checkpoint.

use std::sync::Arc;

use super::checkpoints::Checkpoint;
use super::hub::Hub;
use super::ids::SessionId;
use super::retries::Retries;

/// A search that the driver should run.
#[derive(Debug)]
pub(crate) struct Search {
    pub(crate) from: Arc<Checkpoint>,
    sessions: Vec<SessionId>,
}

impl Search {
    /// Starts one search for all sessions that want one from the same checkpoint.
    pub(super) fn begin(hub: &mut Hub) -> Option<Self> {
        let from = hub.sessions().find_map(|(_, session)| session.retries.wanted())?.clone();
        let sessions =
            hub.select(|session| session.retries.wanted().is_some_and(|other| Arc::ptr_eq(other, &from)));
        for id in &sessions {
            hub[*id].retries = Retries::Searching;
        }
        Some(Self { from, sessions })
    }

    pub(super) fn end(self, hub: &mut Hub) {
        for id in self.sessions {
            if hub.get(id).is_some_and(|session| matches!(session.retries, Retries::Searching)) {
                hub[id].retries = Retries::Searched;
            }
        }
    }
}
