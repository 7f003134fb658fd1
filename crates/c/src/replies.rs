//! The replies of a node's calls, and the threads that wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel::Bytes;
use peerchannel_calls::{Failure, Id, Reply};

use crate::lock;
use crate::status::Status;

/// The reply or the error of a call.
pub(crate) struct Outcome {
    pub(crate) json: String,
    pub(crate) payload: Bytes,
    pub(crate) is_failure: bool,
}

impl From<Result<Reply, Failure>> for Outcome {
    fn from(result: Result<Reply, Failure>) -> Self {
        match result {
            Ok(reply) => Self { json: reply.json, payload: reply.payload, is_failure: false },
            Err(failure) => Self { json: failure.to_json(), payload: Bytes::new(), is_failure: true },
        }
    }
}

enum Call {
    Running,
    /// A wait for it has timed out, so [`Replies::next`] will return it.
    Watched,
    Finished(Outcome),
}

#[derive(Default)]
struct State {
    /// Every call that is not released.
    calls: BTreeMap<Id, Call>,
    /// The watched calls that have finished. Invariant: all are in `calls`.
    announced: BTreeSet<Id>,
    is_closed: bool,
}

#[derive(Default)]
pub(crate) struct Replies {
    state: Mutex<State>,
    changed: Condvar,
}

impl Replies {
    /// Adds a call, with its outcome if it did not have to wait.
    pub(crate) fn insert(&self, id: Id, outcome: Option<Outcome>) {
        lock(&self.state).calls.insert(id, outcome.map_or(Call::Running, Call::Finished));
    }

    pub(crate) fn finish(&self, id: Id, outcome: Outcome) {
        let mut state = lock(&self.state);
        let Some(call) = state.calls.get_mut(&id) else { return };
        if matches!(std::mem::replace(call, Call::Finished(outcome)), Call::Watched) {
            state.announced.insert(id);
        }
        drop(state);
        self.changed.notify_all();
    }

    pub(crate) fn remove(&self, id: Id) -> Result<(), Status> {
        let mut state = lock(&self.state);
        state.announced.remove(&id);
        if !matches!(state.calls.remove(&id).ok_or(Status::StaleHandle)?, Call::Finished(_)) {
            self.changed.notify_all();
        }
        Ok(())
    }

    /// Ends all waits.
    pub(crate) fn close(&self) {
        *lock(&self.state) = State { is_closed: true, ..State::default() };
        self.changed.notify_all();
    }

    /// Waits for a call, and passes its outcome to `read`.
    pub(crate) fn read<T>(
        &self,
        id: Id,
        timeout: Duration,
        read: impl FnOnce(&Outcome) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let is_running =
            |state: &mut State| matches!(state.calls.get(&id), Some(Call::Running | Call::Watched));
        match self.wait_while(timeout, is_running).calls.get_mut(&id).ok_or(Status::StaleHandle)? {
            Call::Finished(outcome) => read(outcome),
            call => {
                *call = Call::Watched;
                Err(Status::Timeout)
            }
        }
    }

    /// Waits until a watched call finishes.
    pub(crate) fn next(&self, timeout: Duration) -> Result<Id, Status> {
        let mut state = self.wait_while(timeout, |state| state.announced.is_empty() && !state.is_closed);
        if state.is_closed {
            return Err(Status::StaleHandle);
        }
        state.announced.pop_first().ok_or(Status::Timeout)
    }

    fn wait_while(
        &self,
        timeout: Duration,
        condition: impl FnMut(&mut State) -> bool,
    ) -> MutexGuard<'_, State> {
        let state = lock(&self.state);
        if timeout.is_zero() {
            return state;
        }
        self.changed.wait_timeout_while(state, timeout, condition).unwrap_or_else(PoisonError::into_inner).0
    }
}
