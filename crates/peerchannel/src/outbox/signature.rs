//! Storage of each outgoing batch's signature in the outbox.
//!
//! # Invariant
//! An entry that is on disk without a signature has not been sent, unless the store has failed.
//!
//! To uphold this, a batch with an entry that is already on disk is not sent until its signature is synced. A
//! message that bypasses the outbox's queue avoids this wait. It is kept in memory (*staged*) until it is
//! signed. It is then sent immediately, and is written in the same commit as its signature.

use std::time::Duration;

use peerchannel_mesh::Node;
use peerchannel_runtime::time::sleep;
use peerchannel_store::{OutboxEntry, OutboxMessage};
use peerchannel_wire::{ChannelName, LoggedBatch, Predecessor, Sequence, StreamId, StreamRange};

use super::settlement::{Disposition, EntryRef};
use super::{Outbox, State};
use crate::host::{Accepted, Archives, Host, Journal, Promise, Receipt, record_of};
use crate::types::Left;

/// Interval at which the outbox checks for messages that are still waiting in memory to be signed.
///
/// A message that has waited one to two intervals is written to disk without its signature. Signing takes
/// about a millisecond unless the links are congested or the node is rejoining.
const STAGED_MAX: Duration = Duration::from_millis(20);

/// An entry that is kept in memory until its batch is signed, so that the entry and the signature are written
/// in one commit.
pub(super) struct Staged {
    message: OutboxMessage,
    promise: Promise,
}

/// A batch that must not be sent until its signature is on disk.
pub(super) struct Syncing {
    stream: StreamId,
    first: Sequence,
    receipt: Receipt,
}

impl Journal for Outbox {
    fn stage(&self, accepted: &Accepted, message: OutboxMessage) -> Option<Receipt> {
        if accepted.position == Sequence::ZERO {
            return None;
        }
        let channel = &accepted.published.stream.channel;
        let mut state = self.lock();
        let kept = state.admit(message.cost(), self.limit)?;
        state.in_flight.note_accepted(channel, accepted.position, kept);
        self.staged.notify_one();
        Some(state.stage(kept.id, message))
    }

    fn note_accepted(&self, id: u64, message: &OutboxMessage, accepted: &Accepted) {
        let mut state = self.lock();
        let kept = EntryRef { id, cost: message.cost() };
        if let Some(waiting) = state.waiting.remove(&id) {
            waiting.send_replace(Some(accepted.clone()));
        }
        if accepted.position == Sequence::ZERO {
            self.finish_locked(&mut state, &[kept], Disposition::Removed);
        } else {
            state.in_flight.note_accepted(&message.entry.channel, accepted.position, kept);
        }
    }

    fn store_signature(&self, core: &Node, logged: &LoggedBatch, position: Sequence) -> bool {
        let LoggedBatch { stream, batch, .. } = logged;
        let Some(range) = StreamRange::new(stream.clone(), batch.first(), batch.last()) else { return true };
        if batch.first().get() == 1 {
            // Record the archives that receive this stream, so that a later run waits for them.
            self.lineage
                .expects_archive(&self.lineage.without_forgotten(Archives::of(core)), &stream.channel);
        }
        let state = &mut *self.lock();
        self.postpone_lost(state, &stream.channel, position.previous());
        let mut kept =
            state.in_flight.take_unsigned(&stream.channel, position.plus(batch.count() as u64).previous());
        if kept.is_empty() {
            return true;
        }
        let mut entries = Vec::new();
        let mut staged = Vec::new();
        for (index, (sequence, _)) in (0..).zip(batch.messages()) {
            let entry = kept.remove(&position.plus(index)).unwrap_or_else(|| {
                // The outbox was full, but a batch must be stored whole. The excess is bounded, because the
                // core limits the number of unacknowledged messages.
                let message = message_of(logged, sequence);
                let kept = state.admit_anyway(message.cost());
                state.stage(kept.id, message);
                kept
            });
            entries.push(entry);
            if let Some(mut new) = state.staged.remove(&entry.id) {
                // For compatibility with releases that do not store signatures.
                new.message.entry.sent_as = Some((stream.origin, stream.epoch, sequence));
                staged.push((entry.id, new));
            }
        }
        let is_written_behind = staged.len() == entries.len();
        let ids = entries.iter().map(|kept| kept.id).collect();
        let publisher = record_of(core, stream.origin);
        let receipt = self.write(staged, |changes| changes.seal_outbox(ids, logged, publisher.as_ref()));
        state.in_flight.note_signed(position, range, entries);
        if !is_written_behind {
            state.syncing.push_back(Syncing { stream: stream.clone(), first: batch.first(), receipt });
            self.syncing.notify_one();
        }
        is_written_behind
    }

    fn note_committed(&self, channel: &ChannelName, through: Sequence) {
        let state = &mut *self.lock();
        self.postpone_lost(state, channel, through);
        state.arrivals.extend(state.in_flight.take_committed(channel, through));
        self.arrived.notify_one();
    }

    fn note_rejoined(&self) {
        let signed = self.lock().in_flight.restart();
        self.remove_signatures(&signed);
    }

    fn take_tail(&self, channel: &ChannelName) -> Option<Predecessor> {
        self.lineage.take_tail(channel)
    }
}

impl Outbox {
    /// Removes the stored signatures of entries that are about to get new sequence numbers.
    pub(super) fn remove_signatures(&self, entries: &[EntryRef]) {
        self.writer.submit(|changes| {
            for kept in entries {
                changes.unseal_outbox(kept.id);
            }
        });
    }

    /// Runs the task that lets the core send each waiting batch once its signature is on disk.
    pub(super) async fn send_stored(&self, host: &Host) -> Result<(), Left> {
        loop {
            let Some(Syncing { stream, first, receipt }) = self.lock().syncing.pop_front() else {
                self.syncing.notified().await;
                continue;
            };
            // Send even on failure: a full disk must not keep the outbox from draining. The writer retries
            // storing the signature.
            let _ = receipt.synced().await;
            host.sender().send_signed(&stream, first)?;
        }
    }

    /// Runs the task that writes entries to disk when they have waited too long in memory to be signed.
    pub(super) async fn write_overdue(&self) {
        loop {
            self.staged.notified().await;
            let overdue = self.lock().next_id;
            sleep(STAGED_MAX).await;
            self.write_staged(overdue);
        }
    }

    /// Writes the staged entries with ids less than `below` to disk. A staged entry is one that waits in
    /// memory for its batch to be signed.
    pub(super) fn write_staged(&self, below: u64) {
        let mut state = self.lock();
        let later = state.staged.split_off(&below);
        let staged = std::mem::replace(&mut state.staged, later);
        if !staged.is_empty() {
            self.write(staged.into_iter().collect(), |_| {});
        }
    }

    fn write(
        &self,
        staged: Vec<(u64, Staged)>,
        also: impl FnOnce(&mut peerchannel_store::Changes),
    ) -> Receipt {
        self.writer.submit_promised(|changes, promises| {
            for (id, Staged { message, promise }) in staged {
                changes.put_outbox_message(id, message);
                promises.push(promise);
            }
            also(changes);
        })
    }

    /// Leaves a channel's unsigned entries up to position `through` on disk, to be sent after the next
    /// restart. They cannot be sent sooner: the core evicted them before it rejoined the mesh, and will never
    /// sign them.
    fn postpone_lost(&self, state: &mut State, channel: &ChannelName, through: Sequence) {
        for kept in state.in_flight.take_unsigned(channel, through).into_values() {
            self.finish_locked(state, &[kept], Disposition::Postponed);
        }
    }
}

impl State {
    fn stage(&mut self, id: u64, message: OutboxMessage) -> Receipt {
        let promise = Promise::default();
        let receipt = promise.receipt();
        self.backlog.skip(id);
        self.staged.insert(id, Staged { message, promise });
        receipt
    }
}

/// Builds the outbox entry for one message of a batch that this node published.
pub(super) fn message_of(logged: &LoggedBatch, sequence: Sequence) -> OutboxMessage {
    let entry = OutboxEntry {
        channel: logged.stream.channel.clone(),
        key: logged.batch.key(sequence).cloned().unwrap_or_default(),
        payload: logged.batch.payload_of(sequence).cloned().unwrap_or_default(),
        sent_as: None,
    };
    let stamp_ms = (!entry.key.is_empty()).then(|| logged.batch.published_ms());
    OutboxMessage::new(entry, logged.batch.attributes(sequence), stamp_ms)
}
