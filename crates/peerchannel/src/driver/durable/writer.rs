//! Group commit: everything that was submitted during one sync of the store shares the next.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_store::{Changes, Store, StoreError};
use peerchannel_wire::{Listed, LoggedBatch, PublisherRecord, Sequence, StreamId};
use tokio::sync::{Notify, broadcast, watch};
use tokio::time::{Instant, timeout};

use super::pull::Demands;
use crate::dispatch::Registry;
use crate::platform::blocking_if;
use crate::types::{Left, MeshEvent, PublishError};

/// With more bytes unwritten, publishers are paced as for a slow subscriber (a guess: some syncs' worth).
const BEHIND_BYTES: usize = 8 << 20;

/// With more, batches are dropped and fetched again later. Retention holds the same bytes by default.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// The pause after a failure, which doubles: each attempt verifies the whole file.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Commits that a session for receipts may be behind before it reads the store instead.
const COMMITS_MAX: usize = 64;

/// The clock may be set while an expiry is awaited.
const EXPIRY_WAIT_MAX: Duration = Duration::from_secs(60);

/// Expiry alone commits at most so often.
const EXPIRY_PAUSE: Duration = Duration::from_secs(1);

/// The outcome of one commit, once it is known.
#[derive(Debug, Clone)]
pub(crate) struct Receipt(watch::Receiver<Option<Result<(), StoreError>>>);

/// Gives its [`Receipt`] the outcome of the commit that it is submitted with.
pub(super) struct Promise(watch::Sender<Option<Result<(), StoreError>>>);

impl Receipt {
    /// A receipt for changes that are submitted later.
    pub(super) fn promised() -> (Promise, Self) {
        let (sender, receiver) = watch::channel(None);
        (Promise(sender), Self(receiver))
    }

    /// `None` while the commit is still to end.
    pub(super) fn is_synced(&self) -> Option<bool> {
        self.0.borrow().as_ref().map(Result::is_ok)
    }

    /// Waits until the changes are on disk. Cancel safe.
    pub(crate) async fn synced(&self) -> Result<(), PublishError> {
        let outcome = self.0.clone().wait_for(Option::is_some).await.map_err(|_| Left)?.clone();
        Ok(outcome.ok_or(Left)??)
    }
}

/// Whether the arrival of a batch shows that it is new.
#[derive(Debug, Clone, Copy)]
pub(super) enum Recency {
    Live,
    /// Repair has brought it long after it was published.
    Late,
}

/// The only writer of a store.
pub(super) struct Writer {
    store: Arc<Store>,
    state: Mutex<State>,
    wake: Notify,
    commits: broadcast::Sender<Commit>,
    failing: watch::Sender<bool>,
    demands: Arc<Demands>,
}

/// The streams that a commit changed, or why it failed.
pub(super) type Commit = Result<Arc<[Listed]>, StoreError>;

#[derive(Default)]
struct State {
    changes: Changes,
    outcome: watch::Sender<Option<Result<(), StoreError>>>,
    promises: Vec<Promise>,
    /// Live batches in `changes`, and in the commit that is under way.
    waiting: Load,
    writing: Load,
    closed: bool,
}

#[derive(Default)]
struct Load {
    bytes: usize,
    /// The message before the first one of each stream.
    positions: HashMap<StreamId, Sequence>,
}

impl State {
    const fn is_behind(&self) -> bool {
        self.waiting.bytes + self.writing.bytes > BEHIND_BYTES
    }
}

/// A store that has failed, and when it is tried again.
struct Outage {
    error: StoreError,
    until: Instant,
    is_open: bool,
}

/// The last pause and its end. It outlasts a recovery: on a full disk a small commit can succeed.
#[derive(Default)]
struct Backoff(Option<(Duration, Instant)>);

impl Backoff {
    /// When to try again after a failure.
    fn next(&mut self) -> Instant {
        let recent = self.0.filter(|(_, ended)| ended.elapsed() < 2 * RETRY_MAX);
        let pause = recent.map_or(RETRY_MIN, |(pause, _)| RETRY_MAX.min(2 * pause));
        self.0.insert((pause, Instant::now() + pause)).1
    }
}

impl Writer {
    pub(super) fn new(store: Arc<Store>, demands: Arc<Demands>) -> Self {
        let commits = broadcast::Sender::new(COMMITS_MAX);
        Self {
            store,
            state: Mutex::default(),
            wake: Notify::new(),
            commits,
            failing: watch::Sender::new(false),
            demands,
        }
    }

    /// Adds to the next commit. The caller bounds how much it submits before it awaits a receipt.
    pub(super) fn submit(&self, change: impl FnOnce(&mut Changes)) -> Receipt {
        self.submit_promised(|changes, _| change(changes))
    }

    /// The same for changes whose receipts were given out in advance.
    pub(super) fn submit_promised(&self, change: impl FnOnce(&mut Changes, &mut Vec<Promise>)) -> Receipt {
        let state = &mut *self.lock();
        if state.closed {
            return Receipt(watch::channel(None).1);
        }
        change(&mut state.changes, &mut state.promises);
        self.wake.notify_one();
        Receipt(state.outcome.subscribe())
    }

    /// Adds a batch for which nobody waits.
    pub(super) fn append_retained(
        &self,
        logged: LoggedBatch,
        recency: Recency,
        publisher: Option<PublisherRecord>,
        registry: &Registry,
    ) {
        let mut state = self.lock();
        if state.waiting.bytes + state.writing.bytes > QUEUE_BYTES_MAX {
            return self.demands.note_missed();
        }
        let (was_behind, streams) = (state.is_behind(), state.waiting.positions.len());
        let before = logged.batch.first().previous();
        let position = state.waiting.positions.entry(logged.stream.clone()).or_insert(before);
        *position = before.min(*position);
        state.waiting.bytes += logged.batch.memory_bytes();
        if state.is_behind() && (!was_behind || state.waiting.positions.len() > streams) {
            registry.request_catch_up();
        }
        match recency {
            Recency::Live => state.changes.append_live(logged),
            Recency::Late => state.changes.append(logged),
        }
        publisher.into_iter().for_each(|publisher| state.changes.describe(publisher));
        self.wake.notify_one();
    }

    pub(super) fn behind(&self) -> HashMap<StreamId, Sequence> {
        let state = self.lock();
        // Those being written are the earlier ones, and replace the others.
        let positions = state.waiting.positions.iter().chain(&state.writing.positions);
        positions.take_while(|_| state.is_behind()).map(|(stream, at)| (stream.clone(), *at)).collect()
    }

    /// Reads the store off the executor.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let store = self.store.clone();
        let result = blocking_if(store.may_block(), move || read(&store)).await;
        result.unwrap_or_else(|error| {
            Err(StoreError::Io { path: self.store.path().to_owned(), detail: error.to_string() })
        })
    }

    pub(super) fn commits(&self) -> broadcast::Receiver<Commit> {
        self.commits.subscribe()
    }

    /// Whether the last commit failed.
    pub(super) fn failing(&self) -> watch::Receiver<bool> {
        self.failing.subscribe()
    }

    pub(super) const fn store(&self) -> &Arc<Store> {
        &self.store
    }

    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.wake.notify_one();
    }

    pub(super) async fn run(self: Arc<Self>, registry: Arc<Registry>) {
        // The limits may be lower than in the last run.
        let mut expiry_ms: Option<u64> = (!self.store.rules().is_empty()).then_some(0);
        let (mut outage, mut backoff) = (None::<Outage>, Backoff::default());
        loop {
            let wait = match (&outage, expiry_ms) {
                (Some(outage), _) => outage.until.saturating_duration_since(Instant::now()).max(RETRY_MIN),
                (None, Some(due)) => {
                    Duration::from_millis(due.saturating_sub(registry.clock().now_ms())).min(EXPIRY_WAIT_MAX)
                }
                (None, None) => Duration::MAX,
            };
            let wait = if wait.is_zero() { wait } else { wait.max(EXPIRY_PAUSE) };
            let _ = timeout(wait, self.wake.notified()).await;
            let (changes, outcome, promises, closed) = {
                let mut state = self.lock();
                state.writing = std::mem::take(&mut state.waiting);
                (
                    Arc::new(std::mem::take(&mut state.changes)),
                    std::mem::take(&mut state.outcome),
                    std::mem::take(&mut state.promises),
                    state.closed,
                )
            };
            let is_due = expiry_ms.is_some_and(|due| due <= registry.clock().now_ms());
            let result = match &outage {
                Some(outage) if Instant::now() < outage.until && !closed => Err(outage.error.clone()),
                None if changes.is_empty() && !is_due => Ok(()),
                _ => self
                    .commit(&changes, &mut outage, &mut backoff, &registry)
                    .await
                    .map(|due| expiry_ms = due),
            };
            if self.finish(result.is_err().then_some(&*changes)) {
                registry.request_catch_up();
            }
            if let Err(error) = &result {
                let _ = self.commits.send(Err(error.clone()));
            }
            promises.into_iter().for_each(|promise| _ = promise.0.send_replace(Some(result.clone())));
            outcome.send_replace(Some(result));
            if closed {
                let store = self.store.clone();
                // A runtime that shuts down drops the store instead.
                let _ = blocking_if(store.may_block(), move || store.close()).await;
                return;
            }
        }
    }

    /// Returns when the next expiry is due.
    async fn commit(
        &self,
        changes: &Arc<Changes>,
        outage: &mut Option<Outage>,
        backoff: &mut Backoff,
        registry: &Registry,
    ) -> Result<Option<u64>, StoreError> {
        let (changes, is_open) = (changes.clone(), outage.as_ref().is_none_or(|outage| outage.is_open));
        let clock = registry.clock().clone();
        let committed = self.read(move |store| {
            if !is_open {
                store.reopen()?;
            }
            store.commit(&changes, clock.now_ms())
        });
        match committed.await {
            Ok(committed) => {
                if outage.take().is_some() {
                    self.failing.send_replace(false);
                    registry.event(MeshEvent::StoreRecovered);
                    self.demands.note_missed();
                }
                let _ = self.commits.send(Ok(committed.streams.into()));
                Ok(committed.expiry_ms)
            }
            Err(error) => {
                if outage.is_none() {
                    self.failing.send_replace(true);
                    tracing::error!(%error, "the message store failed");
                    registry.event(MeshEvent::StoreFailed { error: error.to_string() });
                }
                // What is stored can be served meanwhile.
                let is_open = self.read(Store::reopen).await.is_ok();
                *outage = Some(Outage { error: error.clone(), until: backoff.next(), is_open });
                Err(error)
            }
        }
    }

    /// Ends a commit. Returns whether publishers were paced for it.
    fn finish(&self, failed: Option<&Changes>) -> bool {
        let mut state = self.lock();
        let was_behind = state.is_behind();
        state.writing = Load::default();
        failed.into_iter().for_each(|failed| state.changes.carry_over(failed));
        was_behind
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
