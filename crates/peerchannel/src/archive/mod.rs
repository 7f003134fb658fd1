//! This node's store, its work as an archive, and the receipts of archives (docs/protocol.md section 9).
//!
//! ```text
//!  core ── retained batches ──► writer ◄── sync, pull ◄── other archives, members' memory
//!                                │
//!                              store ─► serve ═ session ═ replays of other members
//!                                └─ after each sync ─► receipt_server ═ session ═ receipts ─► Published::stored
//! ```
//!
//! # Invariants
//! * Nothing is confirmed, here or to another member, before the store has synced it. Only the commit of a deferred
//!   batch by the core does not wait.
//! * The driver never waits for the disk. A store that fails stops no live message.

mod committer;
mod demands;
mod forward;
mod monitor;
mod permitted;
mod pull;
mod pull_plan;
mod receipt_server;
mod receipts;
mod serve;
mod sync;
mod sync_plan;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{Node, Time};
use peerchannel_runtime::time::{Instant, sleep};
use peerchannel_store::{Log as _, Store, StoreError};
use peerchannel_wire::{Channels, MeshId, Position, ReplayQuery, Revocation};

use self::committer::Committer;
use self::demands::Demands;
use self::monitor::Monitor;
pub(crate) use self::receipts::{Custody, REFRESH, Receipts};
pub(crate) use self::serve::serve;
use self::writer::Recency;
pub(crate) use self::writer::Writer;
use crate::dispatch::Registry;
use crate::host::{Archives, Host, Task, record_of};
use crate::platform::blocking_if;
use crate::types::{JoinError, StartError, StoreOptions, StoreStatus};

/// Maximum age at which an archive records an arriving batch as live (just published). It records an older
/// batch as late.
///
/// A joining node learns stream positions that reach back two minutes. For a batch below this age, a
/// subscriber can therefore tell without the archive whether the batch was published before it joined.
const LIVE_AGE_MAX: Duration = Duration::from_secs(60);

/// Interval between attempts to lock a store that another process is using.
const LOCK_RETRY: Duration = Duration::from_millis(25);

/// This node's open store. It is an archive if it has storage rules, and otherwise holds only the outbox.
pub(crate) struct LocalStore {
    writer: Arc<Writer>,
    demands: Arc<Demands>,
    monitor: Arc<Monitor>,
}

impl LocalStore {
    /// Opens the store. Also returns the ticket revocations saved in it.
    pub(crate) async fn open(
        options: &StoreOptions,
        mesh: MeshId,
    ) -> Result<(Self, Vec<Revocation>), JoinError> {
        let began = Instant::now();
        let (revocations, store) = loop {
            let attempt = options.clone();
            let open = move || {
                let store = attempt.open(mesh)?;
                Ok::<_, StoreError>((store.revocations()?, Arc::new(store)))
            };
            match blocking_if(options.may_block(), open).await.map_err(StartError::from)? {
                Err(StoreError::InUse { .. }) if began.elapsed() < options.lock_timeout => {
                    sleep(LOCK_RETRY).await;
                }
                opened => break opened?,
            }
        };
        let demands = Arc::new(Demands::default());
        let writer = Arc::new(Writer::new(store, demands.clone()));
        Ok((Self { writer, demands, monitor: Arc::default() }, revocations))
    }

    /// Returns the last message of each stored stream that is dated after `now_ms`, oldest first. Such streams exist if
    /// the clock was set back, and their dates would put them after the messages of this run.
    pub(crate) async fn tails_after(&self, now_ms: u64) -> Result<Vec<Position>, StoreError> {
        let list = move |store: &Store| {
            let query = ReplayQuery::new(Channels::All);
            let mut later = Vec::new();
            let mut after = None;
            loop {
                let page = store.streams(&query, after.as_ref())?;
                later.extend(page.items.into_iter().filter(|listed| listed.last_ms > now_ms));
                after = page.next;
                if after.is_none() {
                    return Ok(later);
                }
            }
        };
        let mut later = self.writer.read(list).await?;
        later.sort_by_key(|listed| listed.last_ms);
        Ok(later
            .into_iter()
            .map(|listed| Position { contiguous: listed.end(), stream: listed.stream })
            .collect())
    }

    /// Returns the background tasks, which the driver aborts when the node leaves the mesh.
    pub(crate) fn tasks(&self, host: &Arc<Host>) -> Vec<Task> {
        let Self { writer, demands, monitor } = self;
        let mut tasks: Vec<Task> = vec![Box::pin(committer::scrub(writer.clone()))];
        if host.archive().is_some() {
            tasks.push(Box::pin(sync::from_archives(
                host.clone(),
                writer.clone(),
                demands.clone(),
                monitor.clone(),
            )));
            tasks.push(Box::pin(pull::from_memory(host.clone(), writer.clone(), demands.clone())));
        }
        tasks
    }

    /// Returns the task that commits changes. Once the writer is closed, it unlocks the store's directory and ends.
    pub(crate) fn commit_task(&self, registry: Arc<Registry>) -> Task {
        Box::pin(
            Committer::new(self.writer.clone(), self.demands.clone(), self.monitor.clone(), registry).run(),
        )
    }

    /// Takes the batches that the core has retained since the last call, and queues those of archived
    /// channels for writing to the store.
    pub(crate) fn archive_retained(&self, core: &mut Node, now: Time, registry: &Registry) {
        for logged in core.take_retained() {
            if self.writer.store().rules().keeps(&logged.stream.channel) {
                let publisher = record_of(core, logged.stream.origin);
                let is_late = logged.batch.last() <= core.last_older_than(now, &logged.stream, LIVE_AGE_MAX);
                let recency = if is_late { Recency::Late } else { Recency::Live };
                self.writer.append_retained(logged, recency, publisher, registry);
            }
        }
        if core.take_sync_request() {
            self.writer.hurry(registry);
        }
    }

    /// Tells the core which of its batches are on disk, so that it can confirm them.
    pub(crate) fn report_synced(&self, core: &mut Node, now: Time) {
        if let Some(unsynced) = self.writer.unsynced() {
            core.note_synced_or_deferred(
                now,
                |stream| unsynced.get(stream).copied(),
                &self.writer.buffered(),
            );
        }
    }

    /// Records that the core has missed messages, so that the archive fetches them from other members.
    pub(crate) fn note_missed(&self) {
        self.demands.note_missed();
    }

    /// Returns the store, if it archives any channel.
    pub(crate) fn archive(&self) -> Option<Arc<Store>> {
        let store = self.writer.store();
        (!store.rules().is_empty()).then(|| store.clone())
    }

    pub(crate) fn status(&self) -> StoreStatus {
        self.monitor.status(self.writer.store())
    }

    /// Returns whether this is an archive of which the other live `archives` have no complete copy.
    pub(crate) fn has_only_copy(&self, archives: &Archives) -> bool {
        // Maintenance updates the health before it forgets the new channels, so they are read first.
        let new_channels = self.monitor.new_channels();
        let health = self.writer.store().health();
        let mut used = health
            .rules
            .iter()
            .filter(|rule| rule.bytes > 0 || new_channels.iter().any(|new| rule.channels.contains(new)));
        used.any(|rule| !self.monitor.is_copied(&rule.channels, archives))
    }

    pub(crate) const fn writer(&self) -> &Arc<Writer> {
        &self.writer
    }
}
