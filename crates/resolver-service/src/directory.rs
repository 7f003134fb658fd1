//! The backend that handles requests and stores registrations. It is either a registry in this process or a
//! database that several server instances share.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use peerchannel_wire::{NodeId, ResolverRefusal, ResolverRefusalKind, ResolverReply, ResolverRequest};
use tokio::sync::{mpsc, oneshot};
use tokio::task;

use crate::committer::Commit;
use crate::metrics::Counters;
#[cfg(feature = "postgres")]
use crate::postgres::Database;
use crate::registry::{Answer, Registry};

/// Interval at which the server removes expired registrations. Replies omit an expired registration even
/// before it is removed.
pub(crate) const EXPIRE_EVERY: Duration = Duration::from_secs(1);

/// Maximum registrations removed per pass, so that requests are not blocked for long.
pub(crate) const EXPIRE_MAX: u16 = 4096;

/// The registrations that a server answers from.
#[derive(Debug)]
pub(crate) enum Directory {
    /// An in-process registry, backed by a store.
    Own(Own),
    /// A database shared with other instances.
    #[cfg(feature = "postgres")]
    Shared(Database),
}

/// A directory's background workers. When the directory is dropped, they store the queued changes and exit.
#[derive(Debug)]
pub(crate) enum Workers {
    /// The thread that owns the store.
    Thread(std::thread::JoinHandle<()>),
    /// The tasks that drive the database connections.
    #[cfg(feature = "postgres")]
    Tasks(task::JoinSet<()>),
}

impl Directory {
    /// Handles a request from `client`, and waits until its changes are stored.
    pub(crate) async fn answer(&self, client: NodeId, request: &ResolverRequest) -> ResolverReply {
        match self {
            Self::Own(own) => own.answer(client, request).await,
            #[cfg(feature = "postgres")]
            Self::Shared(database) => database.answer(client, request).await,
        }
    }

    /// Removes expired registrations from an in-process registry. Returns `true` if more may remain.
    pub(crate) fn expire(&self, counters: &Counters) -> bool {
        match self {
            Self::Own(own) => own.expire(counters),
            #[cfg(feature = "postgres")]
            Self::Shared(_) => false,
        }
    }

    /// Returns the current numbers of registrations and meshes.
    pub(crate) fn counts(&self) -> (usize, usize) {
        match self {
            Self::Own(own) => {
                let registry = own.registry();
                (registry.len(), registry.meshes())
            }
            #[cfg(feature = "postgres")]
            Self::Shared(database) => database.counts(),
        }
    }
}

impl Workers {
    /// Waits for the workers to store all queued changes and exit. Returns `false` if one panicked.
    pub(crate) async fn ended(self) -> bool {
        match self {
            Self::Thread(storing) => {
                task::spawn_blocking(move || storing.join()).await.is_ok_and(|ended| ended.is_ok())
            }
            #[cfg(feature = "postgres")]
            Self::Tasks(mut tasks) => {
                let mut all = true;
                while let Some(ended) = tasks.join_next().await {
                    all &= ended.is_ok();
                }
                all
            }
        }
    }
}

/// The in-process registry and the queue to its store.
#[derive(Debug)]
pub(crate) struct Own {
    // Shared by all client tasks. The lock is held for microseconds, and never across an await.
    registry: Mutex<Registry>,
    commits: mpsc::Sender<Commit>,
}

impl Own {
    pub(crate) const fn new(registry: Registry, commits: mpsc::Sender<Commit>) -> Self {
        Self { registry: Mutex::new(registry), commits }
    }

    fn registry(&self) -> MutexGuard<'_, Registry> {
        // The registry does not panic mid-update, and is only soft state, so poisoning is ignored.
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn answer(&self, client: NodeId, request: &ResolverRequest) -> ResolverReply {
        let changes = match request {
            ResolverRequest::Register { .. }
            | ResolverRequest::Update { .. }
            | ResolverRequest::Unregister { .. } => true,
            ResolverRequest::Refresh { .. } | ResolverRequest::Resolve { .. } | ResolverRequest::Settings => {
                false
            }
        };
        // Reserve a queue slot first, so that nothing waits under the lock and changes are queued in the
        // order in which the registry made them.
        let slot = if changes { self.commits.reserve().await.ok() } else { None };
        if changes && slot.is_none() {
            return unavailable("the store is closed");
        }
        let (reply, stored) = {
            let mut registry = self.registry();
            match registry.handle(Instant::now(), client, request, &mut rand::rng()) {
                Answer::Reply(reply) => (reply, None),
                Answer::AfterCommit { change, reply } => {
                    let (done, stored) = oneshot::channel();
                    if let Some(slot) = slot {
                        slot.send(Commit { changes: vec![change], done });
                    }
                    (reply, Some(stored))
                }
            }
        };
        let Some(stored) = stored else { return reply };
        // If the commit failed, the record is still in memory, so it resolves until the client retries.
        if stored.await.unwrap_or(false) { reply } else { unavailable("the store failed, try again later") }
    }

    /// Removes expired registrations from the registry and the store, unless the commit queue is full.
    fn expire(&self, counters: &Counters) -> bool {
        let Ok(slot) = self.commits.try_reserve() else { return false };
        let mut registry = self.registry();
        let changes = registry.expire(Instant::now(), usize::from(EXPIRE_MAX));
        if changes.is_empty() {
            return false;
        }
        let more = changes.len() >= usize::from(EXPIRE_MAX);
        counters.expired.add(changes.len());
        // If the commit fails, the registrations reappear for one lifetime after a restart, which is
        // harmless.
        let (done, _) = oneshot::channel();
        slot.send(Commit { changes, done });
        more
    }
}

/// Builds the refusal that asks a client to retry, on this or another instance.
pub(crate) fn unavailable(detail: &str) -> ResolverReply {
    let kind = ResolverRefusalKind::Unavailable;
    ResolverReply::Refused(ResolverRefusal { kind, detail: detail.to_owned() })
}
