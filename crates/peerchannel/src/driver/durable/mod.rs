//! Durability: this node's store, its outbox, and the receipts of archives (docs/protocol.md section 9).
//!
//! ```text
//!  core ── retained batches ──► writer ◄── sync ◄── other archives, neighbors' memory
//!   ▲                            │  ▲
//!   └── pump ◄── store ◄─────────┘  └── outbox ◄── publish
//!                  └── after each sync ──► archive ═ session ═ receipts ──► Published::stored
//! ```
//!
//! # Invariants
//! * Nothing is confirmed, here or to another member, before the store has synced it.
//! * The driver never waits for the disk. A store that fails stops no live message.
//! * Locks are taken in the order settlement, core, outbox, then receipts or writer, and none across an await.

mod archive;
mod committer;
mod monitor;
mod outbox;
mod pull;
mod pull_plan;
mod receipts;
mod sync;
mod sync_plan;
mod writer;

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_mesh::{Node, Time};
use peerchannel_runtime::HAS_FILES;
use peerchannel_runtime::time::{Instant, sleep};
use peerchannel_store::{Holds, Store, StoreError, Usage};
use peerchannel_wire::{ChannelName, Channels, MeshId, Revocation, Sequence, StreamId};
use tokio::sync::Semaphore;

use self::committer::Committer;
use self::monitor::Monitor;
pub(crate) use self::outbox::Outbox;
use self::outbox::{Settler, pump};
use self::pull::Demands;
use self::receipts::Receipts;
pub(crate) use self::writer::Receipt;
use self::writer::{Recency, Writer};
use super::host::Host;
use super::replay::{FrameReader, SessionError, record_of};
use super::sealing::{Keys, Sealing};
use super::writes::KeyedWrites;
use crate::net::MemberStream;
use crate::platform::blocking_if;
use crate::types::{JoinError, StartError, StoreId, StoreOptions, StoreStatus};

/// Maximum number of replays (reads of past messages) that this node runs against other members at once. Each
/// replay opens at most two sessions per member.
const REPLAYS_MAX: usize = 4;

/// Maximum age at which an archive records an arriving batch as live (just published). It records an older
/// batch as late.
///
/// A joining node learns stream positions that reach back two minutes. For a batch below this age, a
/// subscriber can therefore tell without the archive whether the batch was published before it joined.
const LIVE_AGE_MAX: Duration = Duration::from_secs(60);

/// Interval between attempts to lock a store that another process is using.
const LOCK_RETRY: Duration = Duration::from_millis(25);

/// A background task that runs until this node leaves the mesh.
pub(super) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// This node's open store and outbox. They are created before the mesh starts.
pub(super) struct Local {
    writer: Arc<Writer>,
    outbox: Arc<Outbox>,
    demands: Arc<Demands>,
    monitor: Arc<Monitor>,
    last_epoch: u64,
}

impl Local {
    /// Opens the store and loads the outbox. Also returns the certificate revocations saved in the store.
    pub(super) async fn open(
        options: StoreOptions,
        mesh: MeshId,
    ) -> Result<(Self, Vec<Revocation>), JoinError> {
        let began = Instant::now();
        let (usage, revocations, store) = loop {
            let attempt = options.clone();
            let open = move || {
                let store = attempt.open(mesh)?;
                Ok::<_, StoreError>((store.usage()?, store.revocations()?, Arc::new(store)))
            };
            match blocking_if(options.may_block(), open).await.map_err(StartError::from)? {
                Err(StoreError::InUse { .. }) if began.elapsed() < options.lock_timeout => {
                    sleep(LOCK_RETRY).await;
                }
                opened => break opened?,
            }
        };
        let StoreOptions { outbox_bytes: limit, forgotten, required, .. } = options;
        let demands = Arc::new(Demands::default());
        let writer = Arc::new(Writer::new(store, demands.clone()));
        let outbox = Arc::new(Outbox::load(writer.clone(), usage, limit, &forgotten, required).await?);
        Ok((
            Self { writer, outbox, demands, monitor: Arc::default(), last_epoch: usage.outbox_epoch },
            revocations,
        ))
    }

    /// Returns the lowest epoch with which this node may join the mesh. It exceeds the epoch under which the
    /// outbox published before the last restart. Messages from before and after a restart thus stay ordered,
    /// even if the node's identity or clock changes.
    pub(super) const fn epoch_min(&self) -> u64 {
        self.last_epoch.saturating_add(1)
    }

    /// Returns the store, if it archives any channel.
    pub(super) fn archive(&self) -> Option<Arc<Store>> {
        Some(self.writer.store().clone()).filter(|store| !store.rules().is_empty())
    }

    pub(super) const fn outbox(&self) -> &Arc<Outbox> {
        &self.outbox
    }
}

/// The store, outbox and storage receipts of one mesh. A node without a store has this state too, because it
/// can still wait for receipts from archives and replay past messages.
pub(crate) struct Durable {
    host: Arc<Host>,
    local: Option<Local>,
    receipts: Arc<Receipts>,
    /// Decides when sent messages leave the outbox. `None` without a store.
    settler: Option<Arc<Settler>>,
    replay_turns: Arc<Semaphore>,
    writes: Arc<KeyedWrites>,
    /// `None` unless the mesh has sealed channels.
    sealing: Option<Arc<Sealing>>,
}

impl Durable {
    pub(super) fn new(host: Host, local: Option<Local>, keys: Option<Arc<Keys>>) -> Self {
        let replay_turns = Arc::new(Semaphore::new(REPLAYS_MAX));
        let (host, receipts) = (Arc::new(host), Arc::<Receipts>::default());
        let settler =
            |local: &Local| Arc::new(Settler::new(host.clone(), local.outbox.clone(), receipts.clone()));
        Self {
            settler: local.as_ref().map(settler),
            writes: Arc::new(KeyedWrites::new(host.clone())),
            sealing: keys.map(|keys| Arc::new(Sealing::new(host.clone(), keys))),
            host,
            local,
            receipts,
            replay_turns,
        }
    }

    /// Returns the background tasks, which the driver spawns and aborts when the node leaves the mesh.
    pub(super) fn tasks(&self) -> Vec<Task> {
        let (host, receipts) = (|| self.host.clone(), || self.receipts.clone());
        let own =
            self.local.as_ref().filter(|_| self.host.archive.is_some()).map(|local| local.writer.clone());
        let mut tasks: Vec<Task> = vec![Box::pin(receipts().collect(host(), own))];
        tasks.push(Box::pin(self.writes.clone().run()));
        if HAS_FILES
            && let Some((Local { writer, outbox, demands, monitor, .. }, settler)) =
                self.local.as_ref().zip(self.settler.clone())
        {
            let (mesh, outbox) = (host(), outbox.clone());
            tasks.push(Box::pin(async move {
                // These futures end only when the node leaves the mesh.
                let _ = tokio::join!(
                    pump::run(&mesh, &outbox),
                    outbox.send_sealed(&mesh),
                    outbox.write_overdue(),
                    settler.run(),
                );
            }));
            tasks.push(Box::pin(committer::scrub(writer.clone())));
            if self.host.archive.is_some() {
                tasks.push(Box::pin(sync::from_archives(
                    host(),
                    writer.clone(),
                    demands.clone(),
                    monitor.clone(),
                )));
                tasks.push(Box::pin(pull::from_memory(host(), writer.clone(), demands.clone())));
            }
        }
        tasks
    }

    /// Returns the task that commits changes to the store. After [`close`](Self::close), the task unlocks the
    /// store's directory and ends.
    pub(super) fn writer_task(&self) -> Option<Task> {
        if !HAS_FILES {
            return None;
        }
        let Local { writer, demands, monitor, .. } = self.local.as_ref()?;
        Some(Box::pin(
            Committer::new(writer.clone(), demands.clone(), monitor.clone(), self.host.registry.clone())
                .run(),
        ))
    }

    /// Closes the outbox and requests a final commit of all pending changes. Callers that still wait for a
    /// queued message to be sent get an error.
    pub(super) fn close(&self) {
        if let Some(Local { writer, outbox, .. }) = &self.local {
            if self.host.knows_members() {
                self.settler.as_ref().inspect(|settler| settler.finish());
            }
            outbox.close();
            writer.close();
        }
    }

    /// Takes the batches that the core has retained since the last call, and queues those of archived
    /// channels for writing to the store.
    pub(super) fn archive_retained(&self, core: &mut Node, now: Time) {
        let Some((local, store)) = self.local.as_ref().zip(self.host.archive.as_ref()) else { return };
        for logged in core.take_retained() {
            if store.rules().keeps(&logged.stream.channel) {
                let publisher = record_of(core, logged.stream.origin);
                let is_late = logged.batch.last() <= core.last_older_than(now, &logged.stream, LIVE_AGE_MAX);
                let recency = if is_late { Recency::Late } else { Recency::Live };
                local.writer.append_retained(logged, recency, publisher, &self.host.registry);
            }
        }
    }

    /// Returns the streams that have batches waiting to be written to the store. Each value is the sequence
    /// number just before the stream's first unwritten message.
    ///
    /// The map is empty unless the store's write queue is so long that publishers must be slowed down.
    pub(super) fn behind(&self) -> HashMap<StreamId, Sequence> {
        self.local.as_ref().map(|local| local.writer.behind()).unwrap_or_default()
    }

    /// Returns the channels that this node archives.
    pub(super) fn archived(&self) -> impl Iterator<Item = &Channels> {
        self.host.archive.iter().flat_map(|store| store.rules().channels())
    }

    pub(super) fn note_publish_ready(&self) {
        self.outbox().inspect(|outbox| outbox.note_publish_ready());
    }

    /// Records that the core has missed messages, so that the archive fetches them from other members.
    pub(super) fn note_missed(&self) {
        self.local.as_ref().inspect(|local| local.demands.note_missed());
    }

    pub(super) fn store_revocation(&self, revocation: Revocation) {
        self.local.as_ref().inspect(|local| _ = local.writer.submit(|changes| changes.revoke(revocation)));
    }

    pub(crate) fn hold(&self, holds: Arc<dyn Holds>, known_until_ms: u64) {
        if let Some(local) = &self.local {
            _ = local.writer.submit(|changes| changes.hold(holds, known_until_ms));
        }
    }

    /// Serves a session in which a publisher asks this archive to confirm that its messages are on disk.
    pub(super) async fn serve_receipts(
        &self,
        frames: &mut FrameReader<MemberStream>,
    ) -> Result<(), SessionError> {
        let Some(local) = self.local.as_ref().filter(|_| self.host.archive.is_some()) else {
            return Err(SessionError::Failed("this member is no archive".to_owned()));
        };
        archive::serve_receipts(&local.writer, &local.demands, frames).await
    }

    pub(crate) fn writes(&self) -> &KeyedWrites {
        &self.writes
    }

    pub(crate) const fn sealing(&self) -> Option<&Arc<Sealing>> {
        self.sealing.as_ref()
    }

    /// Returns the state of sealing if `channel` is sealed.
    pub(crate) fn sealing_of(&self, channel: &ChannelName) -> Option<&Arc<Sealing>> {
        self.sealing().filter(|_| self.host.info.sealed.contains(channel))
    }

    /// Returns the store's usage, or `None` without a store.
    pub(crate) async fn usage(&self) -> Result<Option<Usage>, StoreError> {
        let Some(local) = &self.local else { return Ok(None) };
        local.writer.read(Store::usage).await.map(Some)
    }

    pub(crate) fn status(&self) -> Option<StoreStatus> {
        self.local.as_ref().map(|local| local.monitor.status(local.writer.store()))
    }

    /// Writes the archive's buffered batches to disk now, so that the next query of the archive finds them.
    /// Cancel safe.
    pub(super) async fn flush(&self) {
        if let Some(local) = &self.local {
            local.writer.flush().await;
        }
    }

    pub(crate) fn awaited_archives(&self) -> Vec<StoreId> {
        self.settler.as_ref().map(|settler| settler.awaited()).unwrap_or_default()
    }

    pub(crate) fn outbox(&self) -> Option<&Arc<Outbox>> {
        self.local.as_ref().map(Local::outbox)
    }

    /// Returns the outbox that new messages pass through. A standalone node archives them directly.
    pub(crate) fn publish_outbox(&self) -> Option<&Arc<Outbox>> {
        self.outbox().filter(|_| !self.host().is_standalone())
    }

    pub(crate) const fn host(&self) -> &Arc<Host> {
        &self.host
    }

    pub(crate) const fn receipts(&self) -> &Arc<Receipts> {
        &self.receipts
    }

    pub(super) const fn replay_turns(&self) -> &Arc<Semaphore> {
        &self.replay_turns
    }
}
