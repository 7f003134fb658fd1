//! The outbox: own reliable messages stay on disk until the mesh has them.
//!
//! ```text
//!  publish ─ offline, or behind others ─► queued ─ pump ─┐
//!     └───── online ──────────────────────────────────► sent ─ committed, and archived ─► released
//! ```
//!
//! A queued message is synced before `publish` returns. A sent one is written behind, with the number that
//! it was sent under, by which the next run asks the mesh whether to send it again.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{PublishError as Rejection, Published};
use peerchannel_store::{OutboxEntry, Usage};
use peerchannel_wire::limits::KEY_MAX;
use peerchannel_wire::{ChannelName, LoggedBatch, NodeId, Sequence, StreamId};
use tokio::sync::{Notify, RwLock, RwLockWriteGuard, watch};
use tokio::time::sleep;

use super::receipts::{REFRESH, Receipts, keeps};
use super::writer::{Receipt, Writer};
use crate::driver::command::{Accepted, WhenBusy};
use crate::driver::host::Host;
use crate::driver::replay::record_of;
use crate::driver::shared::SharedCore;
use crate::types::{Left, PublishError};

/// An online publisher waits for a queue of so many messages instead of joining it. Otherwise a steady one
/// would keep it from ever running empty.
const SHORT_QUEUE: u64 = 256;

/// Releases are gathered for so long, as each may cost a sync.
const RELEASE_PAUSE: Duration = Duration::from_millis(5);

pub(crate) struct Outbox {
    writer: Arc<Writer>,
    limit: u64,
    state: Mutex<State>,
    /// The pump holds it for writing while the numbers on disk must come true.
    numbering: RwLock<()>,
    pump: Notify,
    committed: Notify,
    /// The queue or the whole outbox ran empty.
    emptied: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    next_id: u64,
    /// The cost of the entries that this run has yet to release.
    bytes: u64,
    /// The ids that the pump has not passed.
    queue: Range<u64>,
    last_queued: Option<Receipt>,
    /// Those who hold a queued message, and when the ones that were dropped are forgotten.
    waiting: BTreeMap<u64, watch::Sender<Option<Accepted>>>,
    prune_at: usize,
    sent: HashMap<ChannelName, VecDeque<Sent>>,
    /// Channels in which something may be committed and not released.
    releasable: HashSet<ChannelName>,
    closed: bool,
}

struct Sent {
    id: u64,
    cost: u64,
    published: Published,
    position: Sequence,
}

impl Outbox {
    pub(super) fn new(writer: Arc<Writer>, usage: Usage, limit: u64) -> Self {
        let state = State {
            next_id: usage.outbox_next,
            bytes: usage.outbox_bytes,
            queue: 0..usage.outbox_next,
            ..State::default()
        };
        let (pump, committed, emptied) = Default::default();
        Self { writer, limit, state: Mutex::new(state), numbering: RwLock::new(()), pump, committed, emptied }
    }

    /// Queues a message, or has `live` publish it at once. Cancel safe.
    pub(crate) async fn publish(
        &self,
        host: &Host,
        entry: OutboxEntry,
        when_busy: WhenBusy,
        live: impl Future<Output = Result<Accepted, PublishError>>,
    ) -> Result<Accepted, PublishError> {
        let (mut emptied, mut readiness) = (self.emptied.subscribe(), host.readiness.clone());
        loop {
            let (queue, online) = (self.queue(), readiness.borrow_and_update().online);
            if online && queue.is_empty() {
                break;
            }
            if !online || queue.end - queue.start > SHORT_QUEUE || when_busy == WhenBusy::Fail {
                match self.enqueue(host, entry.clone()).await {
                    // Live messaging goes on without the store, ahead of the queue.
                    Err(PublishError::Store(_)) if online => break,
                    Err(PublishError::OutboxFull { .. }) if online && when_busy == WhenBusy::Wait => {}
                    result => return result,
                }
            }
            tokio::select! {
                _ = emptied.changed() => {}
                changed = readiness.changed() => changed.map_err(|_| Left)?,
            }
        }
        let numbering = match when_busy {
            WhenBusy::Wait => self.numbering.read().await,
            WhenBusy::Fail => self.numbering.try_read().map_err(|_| Rejection::Busy)?,
        };
        let result = live.await;
        drop(numbering);
        match result {
            // The last neighbor was lost meanwhile.
            Err(PublishError::Rejected(Rejection::HeldFull { .. })) => self.enqueue(host, entry).await,
            Ok(accepted) => {
                if let Some(receipt) = accepted.synced.as_ref().filter(|_| !host.is_online()) {
                    // The core holds it whatever the store says, so an error would invite a duplicate.
                    let _ = receipt.synced().await;
                }
                Ok(accepted)
            }
            error => error,
        }
    }

    async fn enqueue(&self, host: &Host, entry: OutboxEntry) -> Result<Accepted, PublishError> {
        let (size, limit, cost) = (entry.payload.len(), host.config.max_message, entry.cost());
        if size > limit {
            return Err(Rejection::TooLarge { size, limit }.into());
        }
        if entry.key.len() > KEY_MAX {
            return Err(Rejection::KeyTooLong { size: entry.key.len(), limit: KEY_MAX }.into());
        }
        let stream = StreamId {
            origin: host.info.node,
            epoch: *host.info.epoch.borrow(),
            channel: entry.channel.clone(),
        };
        let (sender, queued) = watch::channel(None);
        let (id, receipt) = {
            let mut state = self.lock();
            if state.closed {
                return Err(Left.into());
            }
            let id = state.admit(cost, self.limit).ok_or(PublishError::OutboxFull { limit: self.limit })?;
            state.queue = (if state.queue.is_empty() { id } else { state.queue.start })..id + 1;
            if state.waiting.len() >= state.prune_at {
                state.waiting.retain(|_, waiting| !waiting.is_closed());
                state.prune_at = 2 * state.waiting.len() + 64;
            }
            state.waiting.insert(id, sender);
            let receipt = self.writer.submit(|changes| changes.put_outbox(id, entry));
            (id, state.last_queued.insert(receipt).clone())
        };
        self.wake_pump();
        receipt.synced().await.inspect_err(|_| self.discard(id, cost))?;
        let published = Published { stream, sequence: Sequence::ZERO };
        Ok(Accepted { synced: Some(receipt), queued: Some(queued), ..Accepted::untracked(published) })
    }

    /// Keeps a message that the core has accepted from a publisher. `None` if it is not kept.
    pub(crate) fn record(&self, accepted: &Accepted, key: Bytes, payload: Bytes) -> Option<Receipt> {
        let Published { stream, sequence } = &accepted.published;
        let sent_as =
            Some((stream.origin, stream.epoch, *sequence)).filter(|_| *sequence > Sequence::ZERO)?;
        let entry = OutboxEntry { channel: stream.channel.clone(), key, payload, sent_as: Some(sent_as) };
        let mut state = self.lock();
        let Some(id) = state.admit(entry.cost(), self.limit) else {
            // This node's archive gets it from memory instead.
            self.writer.demands().note_missed();
            return None;
        };
        state.add_sent(id, entry.cost(), accepted);
        Some(self.writer.submit(|changes| changes.put_outbox(id, entry)))
    }

    /// Waits until every message is released, and that is on disk. Cancel safe.
    pub(crate) async fn flushed(&self, host: &Host) -> Result<(), Left> {
        let (mut emptied, mut readiness) = (self.emptied.subscribe(), host.readiness.clone());
        tokio::select! {
            biased;
            _ = emptied.wait_for(|()| self.lock().bytes == 0) => {}
            _ = readiness.wait_for(|_| false) => return Err(Left),
        }
        // A failure is an event, and the removals are tried again.
        let _ = self.writer.submit(|_| {}).synced().await;
        Ok(())
    }

    // ---- for the pump ------------------------------------------------------

    pub(super) fn queue(&self) -> Range<u64> {
        self.lock().queue.clone()
    }

    /// The queue, and the write that has to be awaited before all of it can be read.
    pub(super) fn queue_and_write(&self) -> (Range<u64>, Option<Receipt>) {
        let state = self.lock();
        (state.queue.clone(), state.last_queued.clone())
    }

    pub(super) async fn lock_numbering(&self) -> RwLockWriteGuard<'_, ()> {
        self.numbering.write().await
    }

    /// The core has accepted a queued message.
    pub(super) fn note_sent(&self, id: u64, cost: u64, accepted: &Accepted) {
        let mut state = self.lock();
        if let Some(waiting) = state.waiting.remove(&id) {
            waiting.send_replace(Some(accepted.clone()));
        }
        if accepted.position == Sequence::ZERO {
            drop(state);
            return self.discard(id, cost);
        }
        state.add_sent(id, cost, accepted);
        // Its commit may have been noted already.
        state.releasable.insert(accepted.published.stream.channel.clone());
        self.committed.notify_one();
    }

    /// The pump is done with all ids below this one.
    pub(super) fn advance(&self, to: u64) {
        let mut state = self.lock();
        state.queue.start = state.queue.start.max(to);
        if state.queue.is_empty() {
            self.emptied.send_replace(());
        }
    }

    /// Removes an entry that is not to be sent.
    pub(super) fn discard(&self, id: u64, cost: u64) {
        self.writer.submit(|changes| changes.remove_outbox(id));
        self.postpone(id, cost);
    }

    /// Leaves an entry to a later run.
    pub(super) fn postpone(&self, id: u64, cost: u64) {
        let mut state = self.lock();
        state.waiting.remove(&id);
        self.free(&mut state, cost);
    }

    pub(super) fn wake_pump(&self) {
        self.pump.notify_one();
    }

    /// Cancel safe.
    pub(super) async fn pump_woken(&self) {
        self.pump.notified().await;
    }

    pub(super) fn writer(&self) -> &Writer {
        &self.writer
    }

    // ---- releasing ---------------------------------------------------------

    pub(super) fn note_committed(&self, channel: ChannelName) {
        self.lock().releasable.insert(channel);
        self.committed.notify_one();
    }

    pub(super) async fn release_continually(self: Arc<Self>, host: Arc<Host>, receipts: Arc<Receipts>) {
        let (mut reports, mut peers) = (receipts.reports(), host.peers.clone());
        loop {
            let awaits_archives = !self.lock().releasable.is_empty();
            tokio::select! {
                () = self.committed.notified() => {}
                _ = reports.changed(), if awaits_archives => {}
                _ = peers.changed(), if awaits_archives => {}
                () = sleep(REFRESH), if awaits_archives => {}
            }
            sleep(RELEASE_PAUSE).await;
            self.release(&host, &receipts);
        }
    }

    /// Removes what is committed and, if the mesh has an archive for it, on an archive's disk. Where that
    /// archive is this node, the batch enters it in the same commit.
    pub(super) fn release(&self, host: &Host, receipts: &Receipts) {
        let Ok(core) = host.core() else { return };
        let archives: Vec<NodeId> = host.archives().into_iter().map(|(node, _)| node).collect();
        let channels = std::mem::take(&mut self.lock().releasable);
        for channel in channels {
            let through = core.committed_through(&channel);
            let (mut ids, mut batches, mut cost) = (Vec::new(), Vec::new(), 0);
            while let Some(sent) = self.pop_committed(&channel, through) {
                let Published { stream, sequence } = core.locate(&sent.published, sent.position);
                if keeps(host, &stream) {
                    add_batch(&core, &mut batches, stream, sequence);
                } else if !receipts.is_settled(&archives, &stream, sequence) {
                    let mut state = self.lock();
                    state.sent.entry(channel.clone()).or_default().push_front(sent);
                    state.releasable.insert(channel.clone());
                    break;
                }
                ids.push(sent.id);
                cost += sent.cost;
            }
            if !ids.is_empty() {
                let publisher = core.with(|core, _| record_of(core, host.info.node));
                self.writer.submit(|changes| {
                    ids.into_iter().for_each(|id| changes.remove_outbox(id));
                    batches.into_iter().for_each(|batch| changes.append(batch));
                    publisher.into_iter().for_each(|publisher| changes.describe(publisher));
                });
                self.free(&mut self.lock(), cost);
            }
        }
    }

    fn pop_committed(&self, channel: &ChannelName, through: Sequence) -> Option<Sent> {
        let mut state = self.lock();
        let sent = state.sent.get_mut(channel)?;
        let first = sent.pop_front_if(|sent| sent.position <= through);
        if sent.is_empty() {
            state.sent.remove(channel);
        }
        first
    }

    fn free(&self, state: &mut State, cost: u64) {
        state.bytes = state.bytes.saturating_sub(cost);
        if state.bytes == 0 {
            self.emptied.send_replace(());
        }
    }

    /// Takes no more, and tells those who hold a queued message that this run will not send it.
    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        state.waiting.clear();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// The id of a new entry, if there is room.
    fn admit(&mut self, cost: u64, limit: u64) -> Option<u64> {
        self.bytes = Some(self.bytes + cost).filter(|bytes| *bytes <= limit)?;
        self.next_id += 1;
        Some(self.next_id - 1)
    }

    fn add_sent(&mut self, id: u64, cost: u64, accepted: &Accepted) {
        let sent = Sent { id, cost, published: accepted.published.clone(), position: accepted.position };
        self.sent.entry(sent.published.stream.channel.clone()).or_default().push_back(sent);
    }
}

/// Adds the retained batch of an own message, unless it is the last one there.
fn add_batch(core: &SharedCore, batches: &mut Vec<LoggedBatch>, stream: StreamId, sequence: Sequence) {
    if batches.last().is_none_or(|last| last.stream != stream || last.batch.last() < sequence) {
        let batch = core.with(|core, _| core.retention().at_or_before(&stream, sequence).cloned());
        batches.extend(batch.map(|batch| LoggedBatch { stream, batch, stored_ms: 0 }));
    }
}
