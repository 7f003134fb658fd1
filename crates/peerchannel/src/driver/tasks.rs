//! The helper tasks of a driver, which are aborted when it ends.
//!
//! Each task is spawned with a [`Purpose`]. If it panics, the purpose supplies a substitute result, so the core
//! gets an answer to every dial and lookup.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::FutureExt as _;
use peerchannel_mesh::{Candidate, DialFailure, DialId};
use peerchannel_runtime::time::{Instant, timeout_at};
use peerchannel_wire::{Epoch, NodeId};
use tokio::task::{Id, JoinError, JoinSet};
use tracing::Instrument as _;

use super::LOG_TARGET;
use super::signals::{Signal, Signals};
use crate::net::Opened;

/// Maximum time that shutdown waits for file writes in progress. A slow disk can take this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The job of a helper task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Dial(DialId),
    Resolve,
    StoreAnchors,
    StoreEpoch,
    CheckPassword(NodeId),
    Signals,
    /// A task that replays history, works on the store or looks for first peers.
    Background,
}

/// The result of a helper task.
pub(super) enum Done {
    Dialed(Box<Opened>),
    DialFailed {
        dial: DialId,
        address: Option<SocketAddr>,
        failure: DialFailure,
    },
    Resolved(Vec<Candidate>),
    /// The first peers that answered on the LAN, and how many the lookup waited for.
    Answered {
        found: Vec<Candidate>,
        wanted: usize,
    },
    Signaled(Signal, Box<Signals>),
    EpochStored(Epoch),
    /// A neighbor did not prove the new password.
    PasswordOutdated(NodeId),
    /// The task needs no reaction from the driver.
    Nothing,
}

/// A task that has ended, to be passed to [`Tasks::finish`].
pub(super) struct Joined(Result<(Id, Done), JoinError>);

/// The running helper tasks and their purposes.
///
/// Their number is bounded: one task per dial (the core limits them), two lookups, one
/// signal watcher, an occasional write of the anchors or the epoch, one password check per link, the store's
/// few tasks, and one per subscription that is being replayed.
#[derive(Default)]
pub(super) struct Tasks {
    running: JoinSet<Done>,
    purposes: HashMap<Id, Purpose>,
}

impl Tasks {
    /// Spawns a task in the current span.
    pub(super) fn spawn(&mut self, purpose: Purpose, task: impl Future<Output = Done> + Send + 'static) {
        // With one type for all tasks, tokio's task code is compiled once.
        let id = self.running.spawn(task.boxed().in_current_span()).id();
        self.purposes.insert(id, purpose);
    }

    /// Spawns a task that has no result.
    pub(super) fn spawn_background(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(Purpose::Background, task.map(|()| Done::Nothing));
    }

    /// Spawns a task that waits for the next signal, and returns it together with `signals`.
    pub(super) fn spawn_signals(&mut self, mut signals: Box<Signals>) {
        self.spawn(Purpose::Signals, async move { Done::Signaled(signals.next().await, signals) });
    }

    /// Waits until a task ends. Returns `None` at once if there is none. Cancel safe.
    pub(super) async fn join_next(&mut self) -> Option<Joined> {
        self.running.join_next_with_id().await.map(Joined)
    }

    /// Returns a task that has already ended, if any.
    pub(super) fn try_join_next(&mut self) -> Option<Joined> {
        self.running.try_join_next_with_id().map(Joined)
    }

    /// Unregisters a task and returns its result, or a substitute if it panicked or was cancelled.
    pub(super) fn finish(&mut self, joined: Joined) -> Done {
        let purpose = self.purposes.remove(&joined.id());
        match (joined.0, purpose) {
            (Ok((_, done)), _) => done,
            (Err(_), None) => Done::Nothing,
            (Err(error), Some(purpose)) => {
                if error.is_panic() {
                    tracing::error!(target: LOG_TARGET, %error, ?purpose, "a task panicked");
                } else {
                    // The driver never cancels a single task, so the runtime is shutting down, as it does
                    // when a program exits without leaving. The driver will be cancelled next.
                    tracing::debug!(target: LOG_TARGET, ?purpose, "a task was cancelled: the runtime is shut down");
                }
                purpose.failure()
            }
        }
    }

    /// Waits up to [`WRITE_TIMEOUT`] for the tasks that write the anchors and the epoch, and discards all
    /// task results. The wait is needed because a file write cannot be aborted, and the identity file stays
    /// in use until the write ends.
    pub(super) async fn await_writes(&mut self) {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        while self.contains(Purpose::StoreAnchors) || self.contains(Purpose::StoreEpoch) {
            let Ok(Some(joined)) = timeout_at(deadline, self.join_next()).await else { return };
            self.purposes.remove(&joined.id());
        }
    }

    /// Aborts all tasks and waits until they have ended.
    pub(super) async fn shut_down(mut self) {
        self.running.shutdown().await;
    }

    /// Returns whether a task with this purpose was spawned and not yet [finished](Self::finish).
    pub(super) fn contains(&self, purpose: Purpose) -> bool {
        self.purposes.values().any(|other| *other == purpose)
    }
}

impl Joined {
    fn id(&self) -> Id {
        self.0.as_ref().map_or_else(JoinError::id, |(id, _)| *id)
    }
}

impl Purpose {
    /// Returns the substitute result for a task that ended without one.
    fn failure(self) -> Done {
        match self {
            Self::Dial(dial) => {
                let failure = DialFailure::Unreachable("an internal error, see the log".to_owned());
                Done::DialFailed { dial, address: None, failure }
            }
            Self::Resolve => Done::Resolved(Vec::new()),
            Self::CheckPassword(node) => Done::PasswordOutdated(node),
            Self::StoreAnchors | Self::StoreEpoch | Self::Signals | Self::Background => Done::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::sleep;

    use super::*;

    async fn result_of_panic(purpose: Purpose) -> Done {
        let mut tasks = Tasks::default();
        tasks.spawn(purpose, async { panic!("a bug in the task") });
        let joined = tasks.join_next().await.unwrap();
        assert!(tasks.contains(purpose));
        let done = tasks.finish(joined);
        assert!(!tasks.contains(purpose));
        done
    }

    #[tokio::test]
    async fn a_task_that_panics_is_reported_as_a_failed_operation() {
        assert!(matches!(result_of_panic(Purpose::Resolve).await, Done::Resolved(found) if found.is_empty()));
        let peer = NodeId::from_bytes([1; 32]);
        let done = result_of_panic(Purpose::CheckPassword(peer)).await;
        assert!(matches!(done, Done::PasswordOutdated(node) if node == peer));
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_waits_a_bounded_time_for_file_writes_only() {
        let (mut tasks, start) = (Tasks::default(), Instant::now());
        let write_time = WRITE_TIMEOUT / 4;
        tasks.spawn_background(pending());
        tasks.spawn(Purpose::StoreAnchors, async move {
            sleep(write_time).await;
            Done::Nothing
        });
        tasks.await_writes().await;
        assert_eq!(start.elapsed(), write_time);
        tasks.spawn(Purpose::StoreEpoch, pending());
        tasks.await_writes().await;
        assert_eq!(start.elapsed(), write_time + WRITE_TIMEOUT);
    }
}
