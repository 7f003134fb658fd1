//! Group commit: everything that was submitted during one sync of the store shares the next.
//!
//! Batches that nobody waits for are collected until the [`Committer`](super::committer::Committer)'s next tick, which
//! spares flash storage most of its writes.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use peerchannel_store::{Changes, Store, StoreError};
use peerchannel_wire::{Listed, LoggedBatch, PublisherRecord, Sequence, StreamId};
use tokio::sync::{Notify, broadcast, watch};

use super::pull::Demands;
use crate::dispatch::Registry;
use crate::platform::blocking_if;
use crate::types::{Left, PublishError};

/// With more bytes waiting, a sync costs little beside the write, so they are committed at once.
const GROUP_BYTES_MAX: usize = 256 << 10;

/// With more bytes unwritten, publishers are paced as for a slow subscriber (a guess: some syncs' worth).
const BEHIND_BYTES: usize = 8 << 20;

/// With more, batches are dropped and fetched again later. Retention holds the same bytes by default.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// Commits that a session for receipts may be behind before it reads the store instead.
const COMMITS_MAX: usize = 64;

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

/// The queue of everything that is written to a store.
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
    /// How many [`Watchlist`]s have each stream.
    watchers: HashMap<StreamId, usize>,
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

/// The changes of one commit, and those who wait for it.
pub(super) struct Group {
    pub(super) changes: Arc<Changes>,
    pub(super) is_last: bool,
    promises: Vec<Promise>,
}

/// Streams whose receipts somebody waits for. Their batches are committed at once, until this is dropped.
pub(super) struct Watchlist<'a> {
    writer: &'a Writer,
    streams: HashSet<StreamId>,
}

impl Watchlist<'_> {
    pub(super) fn insert(&mut self, stream: &StreamId) {
        if self.streams.insert(stream.clone()) {
            let mut state = self.writer.lock();
            *state.watchers.entry(stream.clone()).or_default() += 1;
            if state.waiting.positions.contains_key(stream) {
                self.writer.wake.notify_one();
            }
        }
    }

    pub(super) const fn streams(&self) -> &HashSet<StreamId> {
        &self.streams
    }
}

impl Drop for Watchlist<'_> {
    fn drop(&mut self) {
        let watchers = &mut self.writer.lock().watchers;
        for stream in self.streams.drain() {
            if let Some(count @ 2..) = watchers.remove(&stream) {
                watchers.insert(stream, count - 1);
            }
        }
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

    /// Adds a batch that the core has received or published.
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
        if state.waiting.bytes > GROUP_BYTES_MAX || state.watchers.contains_key(&logged.stream) {
            self.wake.notify_one();
        }
        match recency {
            Recency::Live => {
                state.changes.append_live(LoggedBatch { stored_ms: registry.clock().now_ms(), ..logged });
            }
            Recency::Late => state.changes.append(logged),
        }
        publisher.into_iter().for_each(|publisher| state.changes.describe(publisher));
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

    pub(super) fn watchlist(&self) -> Watchlist<'_> {
        Watchlist { writer: self, streams: HashSet::new() }
    }

    /// Commits the batches that wait for the next tick. Cancel safe.
    pub(super) async fn flush(&self) {
        if self.lock().waiting.bytes > 0 {
            // A failure is an event, and the batches are fetched again.
            let _ = self.submit(|_| {}).synced().await;
        }
    }

    /// Waits until somebody wants a commit. Cancel safe.
    pub(super) async fn requested(&self) {
        self.wake.notified().await;
    }

    pub(super) fn begin_commit(&self) -> Group {
        let mut state = self.lock();
        state.writing = std::mem::take(&mut state.waiting);
        let mut promises = std::mem::take(&mut state.promises);
        promises.push(Promise(std::mem::take(&mut state.outcome)));
        Group { changes: Arc::new(std::mem::take(&mut state.changes)), is_last: state.closed, promises }
    }

    pub(super) fn end_commit(&self, group: Group, commit: Commit, registry: &Registry) {
        let mut state = self.lock();
        let was_behind = state.is_behind();
        state.writing = Load::default();
        if commit.is_err() {
            state.changes.carry_over(&group.changes);
        }
        drop(state);
        if was_behind {
            registry.request_catch_up();
        }
        let outcome = commit.clone().map(drop);
        self.failing.send_if_modified(|failing| std::mem::replace(failing, outcome.is_err()) != *failing);
        if !commit.as_ref().is_ok_and(|streams| streams.is_empty()) {
            let _ = self.commits.send(commit);
        }
        group.promises.into_iter().for_each(|promise| _ = promise.0.send_replace(Some(outcome.clone())));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
