//! Counters behind [`StoreStatus`]: the store's failures, sync times and replication lag.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_runtime::time::Instant;
use peerchannel_store::{Store, StoreError};

use crate::types::{StoreId, StoreStatus};

#[derive(Default)]
pub(super) struct Monitor(Mutex<State>);

#[derive(Default)]
struct State {
    failure: Option<StoreError>,
    failures: u64,
    syncs: u64,
    sync_time: Duration,
    /// When the archive began copying from other archives. `None` once it has caught up.
    behind_since: Option<Instant>,
}

impl Monitor {
    pub(super) fn set_failure(&self, failure: Option<StoreError>) {
        let mut state = self.lock();
        state.failures += u64::from(failure.is_some() && state.failure.is_none());
        state.failure = failure;
    }

    pub(super) fn note_maintenance_failure(&self) {
        self.lock().failures += 1;
    }

    pub(super) fn note_sync(&self, time: Duration) {
        let mut state = self.lock();
        state.syncs += 1;
        state.sync_time += time;
    }

    pub(super) fn note_copying(&self) {
        self.lock().behind_since.get_or_insert_with(Instant::now);
    }

    pub(super) fn note_caught_up(&self) {
        self.lock().behind_since = None;
    }

    pub(super) fn status(&self, store: &Store) -> StoreStatus {
        let state = self.lock();
        StoreStatus {
            id: StoreId(store.id()),
            health: store.health(),
            failure: state.failure.clone(),
            failures: state.failures,
            syncs: state.syncs,
            sync_time: state.sync_time,
            lag: state.behind_since.map_or(Duration::ZERO, |since| since.elapsed()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
