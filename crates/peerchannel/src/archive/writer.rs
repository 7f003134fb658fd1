//! The store's write queue, which implements group commit. All changes submitted during one disk sync are
//! written together by the next.
//!
//! Batches that no caller is waiting for are buffered until the next periodic commit by the
//! [`Committer`](super::committer::Committer). This avoids most writes to flash storage. Those that
//! [may be deferred](Holds::may_defer) wait longer, unless another change causes a commit.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_runtime::time::Instant;
use peerchannel_store::{Changes, Holds, Store, StoreError};
use peerchannel_wire::{Listed, LoggedBatch, PublisherRecord, Sequence, StreamId};
use tokio::sync::{Notify, broadcast, watch};

use super::demands::Demands;
use crate::dispatch::Registry;
use crate::host::{Promise, Receipt};
use crate::platform::blocking_if;

/// Number of buffered bytes above which a commit starts immediately. At this size a sync costs little
/// compared with writing the data, so waiting would gain nothing.
const GROUP_BYTES_MAX: usize = 256 << 10;

/// The longest time for which a commit is deferred. Linux writes dirty pages back after as long.
const DEFERRAL: Duration = Duration::from_secs(30);

/// Number of buffered bytes above which no commit is deferred. A commit writes two further pages, an eighth of this.
const DEFERRED_BYTES_MAX: usize = 64 << 10;

/// Number of unwritten bytes above which the store applies backpressure to publishers, as a slow subscriber
/// does. It is about the data of a few syncs (a guess).
const BEHIND_BYTES: usize = 8 << 20;

/// Number of unwritten bytes above which new batches are dropped, to be fetched again later. It equals the
/// default retention size.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// Capacity of the channel that announces commits to the tasks that issue receipts. A task that falls further
/// behind reads the current state from the store instead.
const COMMITS_MAX: usize = 64;

/// Distinguishes batches that arrived soon after they were published from those that arrived much later.
#[derive(Debug, Clone, Copy)]
pub(super) enum Recency {
    Live,
    /// The batch arrived through repair, long after it was published.
    Late,
}

/// The write queue of a store.
pub(crate) struct Writer {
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
    outcome: Promise,
    promises: Vec<Promise>,
    /// `waiting` holds the total size and the stream positions of the core's batches that are queued for the
    /// next commit. `writing` holds the same for the commit in progress.
    waiting: Load,
    writing: Load,
    /// For each stream, the number of [`Watchlist`]s that contain it. Batches of these streams are committed
    /// without delay.
    watchers: HashMap<StreamId, usize>,
    holds: Option<Arc<dyn Holds>>,
    /// How often the core's batches were dropped, by a failed commit or because the queue was full.
    drops: u64,
    /// How many of those `drops` have been made up for from this node's memory.
    drops_repaired: u64,
    closed: bool,
}

#[derive(Default)]
struct Load {
    bytes: usize,
    /// For each stream, the sequence number just before its first unwritten message.
    positions: HashMap<StreamId, Sequence>,
    urgency: Urgency,
}

/// When a commit must be written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Urgency {
    /// It has no changes yet.
    #[default]
    Empty,
    /// It has only batches that may wait until this time.
    Deferred(Instant),
    /// With the next periodic commit at the latest.
    Due,
}

/// Returns the lowest position of each stream in `loads`.
fn positions<'a>(loads: impl IntoIterator<Item = &'a Load>) -> HashMap<StreamId, Sequence> {
    let mut positions = HashMap::<StreamId, Sequence>::new();
    for (stream, at) in loads.into_iter().flat_map(|load| &load.positions) {
        positions.entry(stream.clone()).and_modify(|other| *other = *at.min(other)).or_insert(*at);
    }
    positions
}

impl State {
    fn may_defer(&self, LoggedBatch { stream, batch, .. }: &LoggedBatch) -> bool {
        let Some(holds) = &self.holds else { return false };
        self.waiting.bytes <= DEFERRED_BYTES_MAX
            && batch
                .messages()
                .all(|(sequence, _)| holds.may_defer(&stream.channel, &batch.attributes(sequence).headers))
    }

    const fn is_behind(&self) -> bool {
        self.waiting.bytes + self.writing.bytes > BEHIND_BYTES
    }
}

/// The changes to write in one commit, and the senders to notify of its outcome.
pub(super) struct Group {
    pub(super) changes: Arc<Changes>,
    pub(super) is_last: bool,
    promises: Vec<Promise>,
}

/// A set of streams for which a publisher awaits receipts. Until the set is dropped, the writer commits
/// batches of these streams without delay.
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
                self.writer.request_commit(&mut state);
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

    /// Adds changes to the next commit. The caller must bound how much it submits before awaiting a receipt.
    pub(crate) fn submit(&self, change: impl FnOnce(&mut Changes)) -> Receipt {
        self.submit_promised(|changes, _| change(changes))
    }

    /// Adds changes to the next commit, and returns a receipt for it. The closure `change` may also add
    /// promises created earlier. The same commit then resolves those promises.
    pub(crate) fn submit_promised(&self, change: impl FnOnce(&mut Changes, &mut Vec<Promise>)) -> Receipt {
        let state = &mut *self.lock();
        if state.closed {
            return Promise::default().receipt();
        }
        change(&mut state.changes, &mut state.promises);
        self.request_commit(state);
        state.outcome.receipt()
    }

    /// Sets the store's holds with the next commit. They also decide which batches may be deferred.
    pub(crate) fn hold(&self, holds: Arc<dyn Holds>, known_until_ms: u64) {
        let mut state = self.lock();
        state.changes.hold(holds.clone(), known_until_ms);
        state.holds = Some(holds);
    }

    /// Queues a batch that the core has received or published for writing to the archive. If the queue is
    /// full, the batch is dropped and fetched again later.
    pub(super) fn append_retained(
        &self,
        logged: LoggedBatch,
        recency: Recency,
        publisher: Option<PublisherRecord>,
        registry: &Registry,
    ) {
        let mut state = self.lock();
        if state.waiting.bytes + state.writing.bytes > QUEUE_BYTES_MAX {
            state.drops += 1;
            return self.demands.note_missed();
        }
        let was_behind = state.is_behind();
        let streams = state.waiting.positions.len();
        let before = logged.batch.first().previous();
        let position = state.waiting.positions.entry(logged.stream.clone()).or_insert(before);
        *position = before.min(*position);
        state.waiting.bytes += logged.batch.memory_bytes();
        if state.is_behind() && (!was_behind || state.waiting.positions.len() > streams) {
            registry.request_catch_up();
        }
        if state.waiting.bytes > GROUP_BYTES_MAX || state.watchers.contains_key(&logged.stream) {
            self.request_commit(&mut state);
        }
        state.waiting.urgency = match state.waiting.urgency {
            Urgency::Empty if state.may_defer(&logged) => Urgency::Deferred(Instant::now() + DEFERRAL),
            Urgency::Deferred(until) if state.may_defer(&logged) => Urgency::Deferred(until),
            _ => Urgency::Due,
        };
        match recency {
            Recency::Live => {
                state.changes.append_live(LoggedBatch { stored_ms: registry.clock().now_ms(), ..logged });
            }
            Recency::Late => state.changes.append(logged),
        }
        if let Some(publisher) = publisher {
            state.changes.describe(publisher);
        }
    }

    /// Returns the streams that have batches waiting to be written to the store. Each value is the sequence
    /// number just before the stream's first unwritten message.
    ///
    /// The map is empty unless the write queue is so long that publishers must be slowed down.
    pub(crate) fn behind(&self) -> HashMap<StreamId, Sequence> {
        let state = self.lock();
        if !state.is_behind() {
            return HashMap::new();
        }
        positions([&state.waiting, &state.writing])
    }

    /// Like [`behind`](Self::behind), however short the queue is, but without the deferred batches, whose confirmation
    /// need not wait for the disk. Returns `None` while dropped batches are missing.
    pub(super) fn unsynced(&self) -> Option<HashMap<StreamId, Sequence>> {
        let state = self.lock();
        let due = [&state.waiting, &state.writing].into_iter().filter(|load| load.urgency == Urgency::Due);
        (state.drops == state.drops_repaired).then(|| positions(due))
    }

    /// Returns the position before the first unwritten message of each stream, including deferred messages.
    pub(super) fn buffered(&self) -> Vec<(StreamId, Sequence)> {
        let state = self.lock();
        let positions = state.waiting.positions.iter().chain(&state.writing.positions);
        positions.map(|(stream, position)| (stream.clone(), *position)).collect()
    }

    /// Starts a commit now, because a neighbor waits for the buffered batches. Deferred ones are confirmed instead.
    pub(super) fn hurry(&self, registry: &Registry) {
        if self.is_deferred() {
            registry.request_catch_up();
        } else {
            self.wake.notify_one();
        }
    }

    /// Returns whether there are changes, and all of them may wait for a later commit.
    pub(super) fn is_deferred(&self) -> bool {
        matches!(self.lock().waiting.urgency, Urgency::Deferred(until) if Instant::now() < until)
    }

    /// Returns how often batches have been dropped so far.
    pub(super) fn drops(&self) -> u64 {
        self.lock().drops
    }

    /// Records that the store has everything that this node held in memory after `drops` drops.
    pub(super) fn note_repaired(&self, drops: u64) {
        self.lock().drops_repaired = drops;
    }

    /// Returns whether batches were dropped, and have not been written since.
    pub(super) fn has_unwritten(&self) -> bool {
        let state = self.lock();
        state.drops > state.drops_repaired
    }

    /// Runs a store operation without blocking the async executor.
    pub(crate) async fn read<T: Send + 'static>(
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

    /// Returns a watch channel that is `true` while the most recent commit has failed.
    pub(crate) fn failing(&self) -> watch::Receiver<bool> {
        self.failing.subscribe()
    }

    pub(super) const fn store(&self) -> &Arc<Store> {
        &self.store
    }

    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        self.request_commit(&mut state);
    }

    pub(super) fn watchlist(&self) -> Watchlist<'_> {
        Watchlist { writer: self, streams: HashSet::new() }
    }

    /// Commits the buffered batches now, instead of at the next periodic commit. Cancel safe.
    pub(super) async fn flush(&self) {
        if self.lock().waiting.bytes > 0 {
            // A failure is reported as an event, and the batches are fetched again.
            let _ = self.submit(|_| {}).synced().await;
        }
    }

    /// Waits until a commit is requested. Cancel safe.
    pub(super) async fn requested(&self) {
        self.wake.notified().await;
    }

    pub(super) fn begin_commit(&self) -> Group {
        let mut state = self.lock();
        state.writing = std::mem::take(&mut state.waiting);
        let mut promises = std::mem::take(&mut state.promises);
        promises.push(std::mem::take(&mut state.outcome));
        Group { changes: Arc::new(std::mem::take(&mut state.changes)), is_last: state.closed, promises }
    }

    pub(super) fn end_commit(&self, group: Group, commit: Commit, registry: &Registry) {
        let mut state = self.lock();
        let written = std::mem::take(&mut state.writing);
        if commit.is_err() {
            state.drops += u64::from(written.bytes > 0);
            state.changes.carry_over(&group.changes);
        }
        drop(state);
        if written.bytes > 0 {
            registry.request_catch_up();
        }
        let outcome = commit.clone().map(drop);
        self.failing.send_if_modified(|failing| std::mem::replace(failing, outcome.is_err()) != *failing);
        if !commit.as_ref().is_ok_and(|streams| streams.is_empty()) {
            let _ = self.commits.send(commit);
        }
        for promise in group.promises {
            promise.resolve(outcome.clone());
        }
    }

    fn request_commit(&self, state: &mut State) {
        state.waiting.urgency = Urgency::Due;
        self.wake.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
