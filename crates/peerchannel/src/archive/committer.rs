//! Background tasks of the message store. One commits changes and runs maintenance, and the other checks the
//! stored data for damage.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_runtime::time::StdInstant;
use peerchannel_runtime::time::{Instant, sleep, timeout_at};
use peerchannel_store::{ClockReading, Committed, Store, StoreError};

use super::demands::Demands;
use super::monitor::Monitor;
use super::writer::{Commit, Group, Writer};
use crate::dispatch::Registry;
use crate::platform::{OwnThread, SleepClock, millis};
use crate::types::MeshEvent;

/// Maximum time that a batch is buffered before it is committed to the store, unless it is deferred. Store
/// maintenance runs at the same interval, and a failed commit is retried after this delay.
const TICK: Duration = Duration::from_secs(1);

/// Rate at which the background verification (scrub) reads the store. It is a fifth of an SD card's
/// throughput.
const SCRUB_BYTES_PER_SECOND: u64 = 4 << 20;

/// Interval between scrubs. ZFS and Btrfs are commonly scrubbed once a week or month.
const SCRUB_INTERVAL: Duration = Duration::from_hours(7 * 24);

pub(super) struct Committer {
    writer: Arc<Writer>,
    demands: Arc<Demands>,
    monitor: Arc<Monitor>,
    registry: Arc<Registry>,
    /// The thread that writes the store. `None` if the store cannot block, or no thread could be started.
    thread: Option<OwnThread>,
    /// The readings of the monotonic clock and the sleep clock when this task was created. The task passes
    /// the time elapsed since then to the store, including any time for which the machine was suspended.
    began: (StdInstant, SleepClock),
    /// The error of the last commit attempt, if it failed. Until the next retry, which is due every `TICK`,
    /// new commits fail with this error without touching the store.
    failure: Option<StoreError>,
    /// The failure that was last reported, unless a recovery was reported since. A small commit may still fit on
    /// a full disk, so success alone is no recovery.
    reported: Option<StoreError>,
    /// Whether the last maintenance run failed, so that repeated failures are logged once.
    is_unmaintained: bool,
    has_more_to_evict: bool,
}

impl Committer {
    pub(super) fn new(
        writer: Arc<Writer>,
        demands: Arc<Demands>,
        monitor: Arc<Monitor>,
        registry: Arc<Registry>,
    ) -> Self {
        let began = (registry.clock().monotonic(), SleepClock::new());
        let thread = if writer.store().may_block() { OwnThread::spawn("store").ok() } else { None };
        Self {
            thread,
            writer,
            demands,
            monitor,
            registry,
            began,
            failure: None,
            reported: None,
            is_unmaintained: false,
            has_more_to_evict: false,
        }
    }

    /// Runs until the writer is closed, then closes the store and unlocks its directory.
    pub(super) async fn run(mut self) {
        let mut tick = Instant::now();
        loop {
            let must_evict = std::mem::take(&mut self.has_more_to_evict);
            if !must_evict {
                let _ = timeout_at(tick, self.writer.requested()).await;
            }
            let now = Instant::now();
            let mut is_last = false;
            if must_evict || self.failure.is_some() || !self.writer.is_deferred() {
                let group = self.writer.begin_commit();
                is_last = group.is_last;
                let commit = match &self.failure {
                    Some(error) if now < tick && !is_last => Err(error.clone()),
                    _ => self.commit(&group).await,
                };
                self.writer.end_commit(group, commit, &self.registry);
            }
            if now >= tick || is_last {
                tick = now + TICK;
                self.maintain().await;
            }
            if is_last {
                self.report_unwritten();
                let close = |store: &Store| {
                    store.close();
                    Ok(())
                };
                // A runtime that shuts down drops the store instead.
                let _ = self.writer.read(close).await;
                return;
            }
        }
    }

    async fn commit(&mut self, group: &Group) -> Commit {
        let changes = group.changes.clone();
        let has_failed = self.failure.is_some();
        let now = self.now();
        let began = Instant::now();
        let commit = move |store: &Store| {
            if has_failed {
                store.reopen()?;
            }
            store.commit_at(&changes, now)
        };
        let committed = self.write(commit).await;
        let committed = committed.inspect_err(|error| self.note_failure(error))?;
        self.note_success(&committed);
        if committed.is_synced {
            self.monitor.note_sync(began.elapsed());
        }
        self.monitor.note_messages(&committed.streams);
        self.has_more_to_evict = committed.has_more_to_evict;
        Ok(committed.streams.into())
    }

    async fn maintain(&mut self) {
        let now = self.now();
        let result = self.write(move |store| store.maintain(now)).await;
        if result.is_ok() {
            self.monitor.note_maintained();
        }
        let was_unmaintained = std::mem::replace(&mut self.is_unmaintained, result.is_err());
        if let Err(error) = &result
            && !was_unmaintained
            && self.failure.is_none()
        {
            tracing::error!(%error, "the message store cannot erase, compact or repair its files");
            self.monitor.note_maintenance_failure();
        }
        for damage in result.unwrap_or_default() {
            tracing::warn!(%damage, "the message store is damaged");
            self.registry.event(MeshEvent::StoreDamaged { damage });
            self.demands.note_missed();
        }
    }

    async fn write<T: Send + 'static>(
        &self,
        write: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let Some(thread) = &self.thread else { return self.writer.read(write).await };
        let store = self.writer.store().clone();
        thread.run(move || write(&store)).await.unwrap_or_else(|error| {
            Err(StoreError::Io { path: self.writer.store().path().to_owned(), detail: error.to_string() })
        })
    }

    fn note_failure(&mut self, error: &StoreError) {
        let was_working = self.failure.replace(error.clone()).is_none();
        self.monitor.set_failure(Some(error.clone()));
        if was_working && self.reported.replace(error.clone()).as_ref() != Some(error) {
            tracing::error!(%error, "the message store failed");
            self.registry.event(MeshEvent::StoreFailed { error: error.to_string() });
        }
    }

    fn note_success(&mut self, committed: &Committed) {
        if self.failure.take().is_some() {
            self.monitor.set_failure(None);
            self.demands.note_missed();
        }
        if !committed.is_nearly_full && self.reported.take().is_some() {
            self.registry.event(MeshEvent::StoreRecovered);
        }
    }

    /// Reports messages that were only in memory when the store closed. The mesh's events have ended by then,
    /// so the report goes to the log and the store's status.
    fn report_unwritten(&self) {
        if !self.writer.has_unwritten() {
            return;
        }
        let error = StoreError::Io {
            path: self.writer.store().path().to_owned(),
            detail: "it closed with unwritten messages, which are lost unless another member has them"
                .to_owned(),
        };
        tracing::error!(%error, "the message store failed");
        self.monitor.set_failure(Some(error));
    }

    fn now(&self) -> ClockReading {
        let clock = self.registry.clock();
        ClockReading::new(clock.now_ms(), millis(clock.monotonic() - self.began.0 + self.began.1.peek()))
    }
}

/// Verifies the whole store in the background, once after startup and then every `SCRUB_INTERVAL`.
pub(super) async fn scrub(writer: Arc<Writer>) {
    let mut delay = TICK;
    loop {
        sleep(delay).await;
        delay = match writer.read(Store::scrub).await {
            Ok(Some(bytes)) => Duration::from_millis(1000 * bytes / SCRUB_BYTES_PER_SECOND),
            Ok(None) => SCRUB_INTERVAL,
            Err(error) => {
                tracing::warn!(%error, "a part of the message store cannot be verified");
                60 * TICK
            }
        };
    }
}
