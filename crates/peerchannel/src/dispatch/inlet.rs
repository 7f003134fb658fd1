//! The input side of a subscription's queue, shared by live delivery and catch-up.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_catchup::{Checkpoint, Cut, Standing};
use peerchannel_mesh::IncompleteReason;
use peerchannel_runtime::time::Instant;
use peerchannel_wire::{Channels, Predecessor, Sequence, StreamId};
use tokio::sync::Notify;

use super::gate::Gate;
use super::items::{ITEM_OVERHEAD, Messages};
use super::queue::QueueSender;
use crate::platform::{SleepClock, WallClock};
use crate::types::{Incoming, Incomplete};

/// A queue behind a [`Gate`]. The gate stays locked while items enter the queue, which preserves their order.
#[derive(Debug)]
pub(crate) struct Inlet {
    gate: Mutex<Gate>,
    queue: QueueSender<Incoming>,
    channels: Channels,
    began: Instant,
    began_ms: u64,
    sleep: SleepClock,
    due: Notify,
    // Whether the subscription has asked for this node's own messages.
    echo: AtomicBool,
}

impl Inlet {
    pub(super) fn new(queue: QueueSender<Incoming>, channels: Channels, clock: WallClock) -> Self {
        // Catch-up fills up to half of the queue. The items that the gate buffers must fit in behind those.
        let limits = queue.limits();
        let room = limits.bytes.min(limits.entries.saturating_mul(ITEM_OVERHEAD)) / 4;
        Self {
            began_ms: clock.now_ms(),
            gate: Mutex::new(Gate::new(room, clock)),
            queue,
            channels,
            began: Instant::now(),
            sleep: SleepClock::new(),
            due: Notify::new(),
            echo: AtomicBool::new(false),
        }
    }

    /// Sets whether the subscription yields this node's own messages even if the node's echo is off.
    pub(crate) fn set_echo(&self, echo: bool) {
        self.echo.store(echo, Ordering::Relaxed);
    }

    pub(crate) fn echoes(&self) -> bool {
        self.echo.load(Ordering::Relaxed)
    }

    /// See [`Subscription::has_recovered`](crate::Subscription::has_recovered).
    pub(crate) fn set_recovered(&self, has_recovered: bool) {
        self.queue.set_recovered(has_recovered);
    }

    /// See [`QueueSender::offer_with`].
    pub(super) fn offer(&self, items: Vec<Incoming>) -> Option<std::vec::IntoIter<Incoming>> {
        self.with_gate(|gate| {
            let refused = self.queue.offer_with(items, |item| gate.admit(item))?;
            for item in refused.as_slice() {
                gate.defer(item);
            }
            Some(refused)
        })
    }

    /// See [`QueueSender::offer_run_if`].
    pub(super) fn offer_run(&self, messages: Messages) -> Result<(), Messages> {
        let (stream, first, last) = messages.span();
        self.with_gate(|gate| self.queue.offer_run_if(messages, || gate.admit_run(&stream, first, last)))
    }

    /// Appends live items, even if the queue is full. Returns whether the queue is still open.
    pub(super) fn push(&self, items: impl IntoIterator<Item = Incoming>) -> bool {
        self.with_gate(|gate| self.queue.push(items.into_iter().filter_map(|item| gate.admit(item))))
    }

    /// Records that all previously refused items have been pushed.
    pub(super) fn caught_up(&self) {
        self.lock().clear_deferred();
        self.queue.caught_up();
    }

    /// Appends an item that catch-up has fetched. Returns `false` if it is a duplicate or the queue is
    /// closed.
    pub(crate) fn recover(&self, item: Incoming) -> bool {
        self.with_gate(|gate| gate.pass(item).is_some_and(|item| self.queue.push_paced(item)))
    }

    /// Appends a latest value without advancing any stream position.
    pub(crate) fn refresh(&self, value: Incoming) {
        if matches!(&value, Incoming::Message(message) if message.payload.len() <= self.queue.limits().largest)
        {
            self.queue.push_paced(value);
        }
    }

    /// Sets whether a stream waits for catch-up at a gap, instead of reporting the gap. Enable this only if a
    /// catch-up task waits on [`due`](Self::due).
    pub(crate) fn set_parks(&self, parks: bool) {
        self.lock().set_parks(parks);
    }

    /// See [`Gate::follow_history`].
    pub(crate) fn follow_history(&self, replayed: BTreeSet<StreamId>, horizon_ms: u64) {
        self.lock().follow_history(replayed, horizon_ms);
    }

    /// See [`Gate::end_history_at`].
    pub(crate) fn end_history_at(&self, cut: &Cut) {
        self.lock().end_history_at(cut);
    }

    /// See [`Gate::take_over`].
    pub(crate) fn take_over(&self, positions: Vec<(StreamId, Sequence)>, horizon_ms: u64) {
        self.lock().take_over(positions, horizon_ms);
    }

    /// See [`QueueSender::push_checkpoint`].
    pub(crate) fn checkpoint(&self, checkpoint: Checkpoint) {
        self.queue.push_checkpoint(checkpoint);
    }

    /// See [`Gate::park`].
    pub(crate) fn park(&self, stream: &StreamId, read: Sequence, through: Sequence) -> bool {
        self.with_gate(|gate| gate.park(stream, read, through))
    }

    /// See [`Gate::order_after`]. `published_ms` is the publish time of the stream's first message.
    ///
    /// When a partition heals, the message can arrive before the record of its archive. The stream therefore also
    /// waits if only its publisher knows an archive, and the earlier run is newer than this subscription or partly read.
    pub(super) fn order_after(&self, stream: &StreamId, predecessor: &Predecessor, published_ms: u64) {
        if self.queue.is_draining() {
            return;
        }
        for position in predecessor.positions() {
            // Both times are by the publisher's clock.
            let run_age = published_ms.checked_sub(position.stream.epoch.get()).map(Duration::from_millis);
            let is_newer = run_age.is_some_and(|age| age <= self.age());
            self.with_gate(|gate| {
                let is_missed =
                    (is_newer || gate.has_position(&position.stream)) && !gate.is_deferred(position);
                if gate.parks() || (predecessor.is_archived && is_missed) {
                    gate.order_after(stream, position);
                }
            });
        }
    }

    /// See [`Gate::release`].
    pub(crate) fn release(&self, read: impl Fn(&StreamId) -> Option<Sequence>) {
        self.with_gate(|gate| self.queue.push(gate.release(read)));
    }

    /// See [`Gate::standing`].
    pub(crate) fn standing(&self, delivered: &Cut) -> Standing {
        self.lock().standing(delivered)
    }

    /// Waits until catch-up has work: a stream is blocked at a hole, or the cursor should shrink.
    /// Cancel safe.
    pub(crate) async fn due(&self) {
        self.due.notified().await;
    }

    /// Waits until the queue has capacity for catch-up items. Cancel safe.
    pub(crate) async fn room(&self) {
        poll_fn(|context| self.queue.poll_room(context)).await;
    }

    /// Waits until the queue is closed or draining. Cancel safe.
    pub(crate) async fn closed(&self) {
        poll_fn(|context| self.queue.poll_closed(context)).await;
    }

    pub(crate) fn has_holes(&self) -> bool {
        self.lock().parked() > 0
    }

    pub(crate) const fn channels(&self) -> &Channels {
        &self.channels
    }

    /// Returns the time since the inlet was created, including any time for which the system was suspended.
    /// The suspended time is rounded down to whole seconds, because smaller amounts are clock noise.
    pub(crate) fn age(&self) -> Duration {
        self.began.elapsed() + Duration::from_secs(self.sleep.peek().as_secs())
    }

    /// Returns the creation time in ms since 1970.
    pub(crate) const fn began_ms(&self) -> u64 {
        self.began_ms
    }

    pub(super) const fn queue(&self) -> &QueueSender<Incoming> {
        &self.queue
    }

    fn with_gate<T>(&self, change: impl FnOnce(&mut Gate) -> T) -> T {
        let mut gate = self.lock();
        let before = gate.parked();
        let had_many_changes = gate.has_many_changes();
        let result = change(&mut gate);
        if gate.parked() != before {
            let report = Incomplete::new(self.channels.name().cloned(), IncompleteReason::HistoryInterrupted);
            self.queue.set_last((gate.parked() > 0).then_some(Incoming::Incomplete(report)));
        }
        if gate.parked() > before || (!had_many_changes && gate.has_many_changes()) {
            self.due.notify_one();
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, Gate> {
        self.gate.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
