//! The outbox: own reliable messages stay on disk until the mesh has them.
//!
//! ```text
//!  publish ─ offline, or behind others ─► queued ─ pump ─┐
//!     └───── online ──────────────────────────────────► sent ─ committed, and archived ─► released
//! ```
//!
//! A queued message is synced before `publish` returns. A sent one is written behind, with the number that
//! it was sent under, by which the next run asks the mesh whether to send it again.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_mesh::{PublishError as Rejection, Published};
use peerchannel_store::{OutboxEntry, Usage};
use peerchannel_wire::limits::KEY_MAX;
use peerchannel_wire::{ChannelName, Sequence, StreamId};
use tokio::sync::{Notify, RwLock, RwLockWriteGuard, watch};
use tokio::time::sleep;

use super::lineage::Lineage;
use super::receipts::{Custody, REFRESH, Receipts};
use super::release::{Fate, Unreleased};
use super::writer::{Receipt, Writer};
use crate::driver::command::{Accepted, WhenBusy};
use crate::driver::host::Host;
use crate::driver::shared::SharedCore;
use crate::types::{Left, MeshEvent, PublishError};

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
    unreleased: Unreleased,
    lineage: Lineage,
    /// The queue got shorter, or nothing is pending.
    emptied: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    next_id: u64,
    /// The cost of all entries.
    bytes: u64,
    /// How many of them this run is not done with.
    pending: u64,
    /// The ids that the pump has not passed.
    queue: Range<u64>,
    /// Queued messages with their cost, until their write has ended; and the ids of those that failed.
    writes: VecDeque<(u64, u64, Receipt)>,
    failed: Vec<Range<u64>>,
    /// Those who hold a queued message, and when the ones that were dropped are forgotten.
    waiting: BTreeMap<u64, watch::Sender<Option<Accepted>>>,
    prune_at: usize,
    /// The application was told that messages are sent without being kept.
    told_full: bool,
    /// The pump waits for an archive, so publishers do not wait for the pump.
    stalled: bool,
    closed: bool,
}

impl Outbox {
    pub(super) fn new(writer: Arc<Writer>, usage: Usage, limit: u64, lineage: Lineage) -> Self {
        let state = State {
            next_id: usage.outbox_next,
            bytes: usage.outbox_bytes,
            pending: usage.outbox_messages,
            queue: 0..usage.outbox_next,
            ..State::default()
        };
        let (pump, unreleased, emptied) = Default::default();
        Self {
            writer,
            limit,
            state: Mutex::new(state),
            numbering: RwLock::new(()),
            pump,
            unreleased,
            lineage,
            emptied,
        }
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
        let mut failing = self.writer.failing();
        loop {
            let (queue, online) = (self.queue(), readiness.borrow_and_update().online);
            // Live messaging goes on without the store, ahead of the queue.
            if online && (queue.is_empty() || *failing.borrow_and_update()) {
                break;
            }
            let is_stalled = self.lock().stalled;
            if !online || is_stalled || queue.end - queue.start > SHORT_QUEUE || when_busy == WhenBusy::Fail {
                match self.enqueue(host, entry.clone()).await {
                    Err(PublishError::Store(_)) if online => break,
                    Err(PublishError::OutboxFull { .. }) if online && when_busy == WhenBusy::Wait => {}
                    result => return result,
                }
            }
            tokio::select! {
                _ = emptied.changed() => {}
                _ = failing.changed() => {}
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
            Err(PublishError::Rejected(Rejection::HeldFull { .. } | Rejection::TooManyChannels(_)))
                if !host.is_online() =>
            {
                self.enqueue(host, entry).await
            }
            Ok(accepted) => {
                let is_full = accepted.synced.is_none() && accepted.position > Sequence::ZERO;
                if is_full && !std::mem::replace(&mut self.lock().told_full, true) {
                    host.registry.event(MeshEvent::Overloaded("outbox"));
                }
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
        let stamp_ms =
            Some(host.core()?.value_stamp(&entry.channel, &entry.key)).filter(|_| !entry.key.is_empty());
        let (sender, queued) = watch::channel(None);
        let receipt = {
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
            let receipt = self.writer.submit(|changes| changes.put_outbox_stamped(id, entry, stamp_ms));
            state.writes.push_back((id, cost, receipt.clone()));
            receipt
        };
        self.wake_pump();
        let synced = receipt.synced().await;
        self.settle_writes();
        synced?;
        let published = Published { stream, sequence: Sequence::ZERO };
        Ok(Accepted { synced: Some(receipt), queued: Some(queued), ..Accepted::untracked(published) })
    }

    /// Keeps a message that the core has accepted from a publisher. `None` if it is not kept.
    pub(crate) fn record(
        &self,
        accepted: &Accepted,
        key: Bytes,
        payload: Bytes,
        stamp_ms: Option<u64>,
    ) -> Option<Receipt> {
        let Published { stream, sequence } = &accepted.published;
        let sent_as =
            Some((stream.origin, stream.epoch, *sequence)).filter(|_| *sequence > Sequence::ZERO)?;
        let entry = OutboxEntry { channel: stream.channel.clone(), key, payload, sent_as: Some(sent_as) };
        let id = self.lock().admit(entry.cost(), self.limit)?;
        self.unreleased.add(id, entry.cost(), accepted);
        Some(self.writer.submit(|changes| changes.put_outbox_stamped(id, entry, stamp_ms)))
    }

    /// Waits until this run is done with every message, and that is on disk. Cancel safe.
    pub(crate) async fn flushed(&self, host: &Host) -> Result<(), Left> {
        let (mut emptied, mut readiness) = (self.emptied.subscribe(), host.readiness.clone());
        while self.lock().pending > 0 {
            tokio::select! {
                _ = emptied.changed() => {}
                changed = readiness.changed() => changed.map_err(|_| Left)?,
            }
        }
        // A failure is an event, and the removals are tried again.
        let _ = self.writer.submit(|_| {}).synced().await;
        Ok(())
    }

    /// Takes back the queued messages whose write has failed, whether or not their publishers still wait.
    fn settle_writes(&self) {
        let mut state = self.lock();
        while let Some((id, cost, receipt)) =
            state.writes.pop_front_if(|(.., receipt)| receipt.is_synced().is_some())
        {
            if receipt.is_synced() == Some(false) {
                match state.failed.last_mut().filter(|failed| failed.end == id) {
                    Some(failed) => failed.end += 1,
                    None => state.failed.push(id..id + 1),
                }
                self.finish_locked(&mut state, id, cost, Fate::Removed);
            }
        }
    }

    // ---- for the pump ------------------------------------------------------

    pub(super) fn queue(&self) -> Range<u64> {
        self.lock().queue.clone()
    }

    /// The queue once all of it can be read, and its ids that are void although they may be on disk.
    pub(super) async fn written_queue(&self) -> (Range<u64>, Vec<Range<u64>>) {
        let (queue, write) = {
            let state = self.lock();
            (state.queue.clone(), state.writes.back().map(|(.., receipt)| receipt.clone()))
        };
        if let Some(write) = write {
            // Its publisher is told of a failure.
            let _ = write.synced().await;
        }
        self.settle_writes();
        (queue, self.lock().failed.clone())
    }

    pub(super) async fn lock_numbering(&self) -> RwLockWriteGuard<'_, ()> {
        self.numbering.write().await
    }

    /// The core has accepted a queued message.
    pub(super) fn note_sent(&self, id: u64, cost: u64, accepted: &Accepted) {
        let waiting = self.lock().waiting.remove(&id);
        waiting.inspect(|waiting| _ = waiting.send_replace(Some(accepted.clone())));
        if accepted.position == Sequence::ZERO {
            return self.finish(id, cost, Fate::Removed);
        }
        self.unreleased.add(id, cost, accepted);
        // Its commit may have been noted already.
        self.note_committed(accepted.published.stream.channel.clone());
    }

    /// The pump is done with all ids below this one.
    pub(super) fn advance(&self, to: u64) {
        let mut state = self.lock();
        state.queue.start = state.queue.start.max(to);
        state.failed.retain(|failed| failed.end > to);
        self.emptied.send_replace(());
    }

    /// This run is done with an entry.
    pub(super) fn finish(&self, id: u64, cost: u64, fate: Fate) {
        self.finish_locked(&mut self.lock(), id, cost, fate);
    }

    fn finish_locked(&self, state: &mut State, id: u64, cost: u64, fate: Fate) {
        if fate == Fate::Removed {
            self.writer.submit(|changes| changes.remove_outbox(id));
            state.bytes = state.bytes.saturating_sub(cost);
        }
        state.waiting.remove(&id);
        state.pending = state.pending.saturating_sub(1);
        if state.pending == 0 {
            self.emptied.send_replace(());
        }
    }

    pub(super) fn set_stalled(&self, stalled: bool) {
        if std::mem::replace(&mut self.lock().stalled, stalled) != stalled {
            self.emptied.send_replace(());
        }
    }

    pub(crate) const fn lineage(&self) -> &Lineage {
        &self.lineage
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
        self.unreleased.note_committed(channel);
    }

    /// The core has renumbered the uncommitted messages.
    pub(super) fn note_rejoined(&self, core: &SharedCore) {
        let located = self.unreleased.locate_all(core);
        self.writer.submit(|changes| {
            for (id, Published { stream, sequence }) in located {
                changes.mark_outbox(id, Some((stream.origin, stream.epoch, sequence)));
            }
        });
    }

    pub(super) async fn release_continually(self: Arc<Self>, host: Arc<Host>, receipts: Arc<Receipts>) {
        let (mut reports, mut peers) = (receipts.reports(), host.peers.clone());
        // Before that, the mesh seems to have no archive.
        while host.settled().await.is_ok() {
            self.release(&host, &receipts);
            let awaits_archive = self.unreleased.awaits_archive();
            tokio::select! {
                () = self.unreleased.committed() => {}
                _ = reports.changed(), if awaits_archive => {}
                _ = peers.changed(), if awaits_archive => {}
                () = sleep(REFRESH), if awaits_archive => {}
            }
            sleep(RELEASE_PAUSE).await;
        }
    }

    pub(super) fn release(&self, host: &Host, receipts: &Receipts) {
        let archives = host.archives();
        let is_settled = |stream: &StreamId, sequence| {
            let is_expected = self.lineage.expects_archive(&archives, &stream.channel);
            match receipts.custody(host, &archives, stream, sequence) {
                Custody::Pending => return false,
                Custody::NoArchive if is_expected => return false,
                Custody::Stored(store) => self.lineage.note_receipt(store, &stream.channel),
                Custody::Own | Custody::NoArchive => {}
            }
            self.lineage.note_released(stream, sequence);
            true
        };
        let taken = host.core().map(|core| self.unreleased.take(&core, is_settled));
        for (sent, fate) in taken.unwrap_or_default() {
            self.finish(sent.id, sent.cost, fate);
        }
    }

    /// Takes no more, and tells those who hold a queued message that this run will not send it.
    pub(super) fn close(&self) {
        self.settle_writes();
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
        self.pending += 1;
        self.next_id += 1;
        Some(self.next_id - 1)
    }
}
