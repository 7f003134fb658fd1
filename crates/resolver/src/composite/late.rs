//! A cache for results that arrive after the composite resolver's `resolve` call has returned.
//!
//! A fast inner resolver may return stale results, such as a static address whose node is gone. These must
//! not permanently hide the results of a slower resolver. The slower resolver's results are therefore cached
//! for the next call.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_runtime::time::Instant;
use peerchannel_wire::MeshKey;
use tokio::task::JoinSet;

use crate::composite::Answer;
use crate::resolver::{Found, sample};

/// How long an inner resolver's result is cached if it arrived after the composite's `resolve` call had
/// returned. A node without neighbors calls `resolve` again within this time, and so receives the result.
const CACHE_TTL: Duration = Duration::from_secs(60);

/// Maximum number of nodes in the cache of late resolver results. The oldest are evicted first.
const NODES_MAX: usize = 64;

/// Maximum number of nodes that are cached from one late answer of an inner resolver. The limit keeps one
/// resolver from evicting the results of all others.
const NODES_PER_ANSWER_MAX: usize = NODES_MAX / 4;

/// A cache of the results that inner resolvers return after the composite's `resolve` call has ended, with
/// the tasks that wait for such results. Dropping the cache aborts the tasks.
#[derive(Debug, Default)]
pub(super) struct Late {
    found: Mutex<Vec<(Instant, MeshKey, Found)>>,
    waiting: Mutex<JoinSet<()>>,
}

impl Late {
    /// Awaits the remaining calls in the background and caches their results. Each call has its own timeout.
    pub(super) fn await_remaining(self: &Arc<Self>, mesh: MeshKey, mut calls: JoinSet<Answer<Vec<Found>>>) {
        let late = Arc::downgrade(self);
        let mut waiting = lock(&self.waiting);
        while waiting.try_join_next().is_some() {}
        waiting.spawn(async move {
            while let Some(call) = calls.join_next().await {
                let (Some(late), Ok((_, Ok(found)))) = (late.upgrade(), call) else { continue };
                late.keep(mesh, found);
            }
        });
    }

    fn keep(&self, mesh: MeshKey, more: Vec<Found>) {
        let mut found = lock(&self.found);
        let now = Instant::now();
        found.extend(sample(more, NODES_PER_ANSWER_MAX).into_iter().map(|more| (now, mesh, more)));
        let surplus = found.len().saturating_sub(NODES_MAX);
        found.drain(..surplus);
    }

    /// Removes and returns the unexpired late results for a mesh.
    pub(super) fn take(&self, mesh: MeshKey) -> Vec<Found> {
        let mut found = lock(&self.found);
        found.retain(|(at, ..)| at.elapsed() < CACHE_TTL);
        found.extract_if(.., |(_, of, _)| *of == mesh).map(|(.., found)| found).collect()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
