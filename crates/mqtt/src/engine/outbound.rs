//! Everything between a matching message and its acknowledgement by one client.

use mqtt_proto::{Pid, QoS};

use super::checkpoints::{Checkpoints, Slot};
use super::connection::Peer;
use super::context::{Context, Effect, Incident, Ticket};
use super::due_retained::DueRetained;
use super::flights::{self, Flights, job_of};
use super::progress::{ReplayId, SessionPosition};
use super::queue::{Entry, Queue, Source};
use super::queue_quota::QueueQuota;
use crate::limits::QueueLimits;
use crate::record::{Key, ProgressRecord};

/// Bytes after which `transmit` returns, so that the engine's lock is held briefly.
const TRANSMIT_MAX: usize = 64 << 10;

/// The result of offering a message to a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Offer {
    /// It is the only message in the queue, so the connection must be woken.
    First,
    Queued,
    /// The session has it already, or gets it from a replay.
    Skipped,
    /// The queue is full, and no replay can make up for the message.
    Overflow,
    /// The message is dropped, because the session has queued all that it may for an absent client.
    OverQuota,
}

#[derive(Debug, Default)]
pub(super) struct Outbound {
    queue: Queue,
    flights: Flights,
    /// `None` unless the session is persistent.
    progress: Option<Box<SessionPosition>>,
    /// `None` unless a subscription was made during a replay that has not yet ended or stalled.
    due_retained: Option<Box<DueRetained>>,
    /// `None` unless a `mosquitto.conf` has set limits.
    quota: Option<Box<QueueQuota>>,
}

impl Outbound {
    pub(super) fn persistent(progress: SessionPosition, flights: Flights) -> Self {
        Self { flights, progress: Some(Box::new(progress)), ..Self::default() }
    }

    pub(super) fn record(&self, checkpoints: &Checkpoints) -> ProgressRecord {
        let Some(progress) = &self.progress else { return ProgressRecord::default() };
        ProgressRecord { flights: self.flights.records(), ..progress.record(checkpoints) }
    }

    /// Offers a message that is new, as opposed to replayed. `limit` is that of the queue, in bytes.
    pub(super) fn offer_live(&mut self, entry: Entry, limit: usize, now_ms: u64) -> Offer {
        let entry = match (&mut self.progress, entry.tracking()) {
            (Some(progress), Some((_, slot))) => progress.screen_live(entry, slot, limit),
            _ => Some(entry),
        };
        entry.map_or(Offer::Skipped, |entry| self.offer(entry, limit, now_ms))
    }

    pub(super) fn offer(&mut self, entry: Entry, limit: usize, now_ms: u64) -> Offer {
        let is_over_quota = self.quota.as_ref().is_some_and(|quota| quota.excludes(&entry));
        // A dropped message is marked like a queued one, so that no replay yields it again.
        let has_room = is_over_quota || self.queue.has_room(&entry, limit);
        if let Some(progress) = &mut self.progress
            && entry.tracking().is_some()
        {
            if !progress.admit(&entry, has_room, now_ms) {
                return Offer::Skipped;
            }
        } else if !has_room {
            return Offer::Overflow;
        }
        if let Some(quota) = &mut self.quota {
            if is_over_quota {
                quota.note_dropped(&entry);
                self.retire();
                return Offer::OverQuota;
            }
            quota.note_queued(&entry);
        }
        let offer = if self.queue.len() == 0 { Offer::First } else { Offer::Queued };
        if let Some(due) = &mut self.due_retained {
            for retained in due.take_before(&entry.message) {
                self.queue.push(retained, now_ms);
            }
        }
        self.queue.push(entry, now_ms);
        offer
    }

    /// Takes a retained message with its date, and returns it if it may be offered now.
    pub(super) fn screen_retained(&mut self, entry: Entry, date_ms: u64) -> Option<Entry> {
        if !self.progress.as_ref().is_some_and(|progress| progress.awaits_replay()) {
            return Some(entry);
        }
        let due = self.due_retained.get_or_insert_default();
        if !due.has_room() {
            return Some(entry);
        }
        due.insert(entry, date_ms);
        None
    }

    fn release_retained(&mut self, now_ms: u64) {
        let Some(mut due) = self.due_retained.take() else { return };
        for entry in due.take(|_| true) {
            self.queue.push(entry, now_ms);
        }
    }

    /// Appends packets to `out`. Returns the ticket that the next one waits for, if any.
    ///
    /// A persistent session saves its record under `key` before each step of a QoS 2 exchange.
    pub(super) fn transmit(
        &mut self,
        cx: &mut Context,
        client: (&str, Peer),
        key: Key,
        out: &mut Vec<u8>,
    ) -> Option<Ticket> {
        while out.len() < TRANSMIT_MAX {
            if self.flights.send_next(cx, client, out) {
                self.retire();
                continue;
            }
            let may_take = |entry: &&Entry| match entry.qos {
                _ if entry.source == Source::Retained && client.1.awaits_suback => false,
                QoS::Level0 => !self.flights.has_unsent(),
                QoS::Level1 | QoS::Level2 => self.flights.has_room(client.1, entry.qos),
            };
            let Some(entry) =
                self.queue.front().filter(may_take).map(drop).and_then(|()| self.queue.pop(cx.now.ms))
            else {
                break;
            };
            if entry.message.is_expired(cx.now.wall_ms) {
                flights::finish_job(cx, &entry);
            } else if entry.qos == QoS::Level0 {
                flights::send(cx, client, (&entry, None, false), out);
                flights::finish_job(cx, &entry);
            } else {
                let is_saved = entry.qos == QoS::Level2 && self.progress.is_some();
                self.flights.begin(entry, if is_saved { cx.save(key) } else { 0 });
            }
        }
        if self.wants_replay() {
            cx.emit(Effect::Replay);
        } else if self.queue.len() == 0 && self.progress.as_ref().is_some_and(|progress| progress.is_live()) {
            self.flights.abandon_inherited();
            while out.len() < TRANSMIT_MAX && self.flights.send_next(cx, client, out) {}
        }
        self.flights.awaited(cx)
    }

    pub(super) fn on_acknowledged(&mut self, cx: &mut Context, pid: Pid) {
        self.flights.on_acknowledged(cx, pid);
        self.retire();
    }

    /// Handles a PUBREC. Returns the ticket for the PUBREL, or `None` if the packet identifier is unknown.
    pub(super) fn on_received(&mut self, cx: &mut Context, pid: Pid, key: Key) -> Option<Ticket> {
        let ticket = if self.progress.is_some() { cx.save(key) } else { 0 };
        self.flights.on_received(cx, pid, ticket).then_some(ticket)
    }

    pub(super) fn on_completed(&mut self, cx: &mut Context, pid: Pid) {
        self.flights.on_completed(cx, pid);
        self.retire();
    }

    fn retire(&mut self) {
        while let Some(id) = self.flights.pop_complete() {
            if let Some((progress, id)) = self.progress.as_mut().zip(id) {
                progress.note_acknowledged(id);
            }
        }
        // A mark also covers the earlier messages of its stream, so it passes a dropped one only after them.
        if let Some(quota) = &mut self.quota
            && let Some(progress) = &mut self.progress
            && quota.has_dropped()
            && self.queue.len() == 0
            && self.flights.oldest_slot().is_none()
        {
            for id in quota.take_dropped() {
                progress.note_acknowledged(id);
            }
        }
    }

    /// Removes and returns the messages that `is_removed` selects.
    pub(super) fn remove(&mut self, is_removed: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        let mut removed = self.flights.remove(&is_removed);
        removed.extend(self.queue.remove(&is_removed));
        if let Some(due) = &mut self.due_retained {
            removed.extend(due.take(is_removed));
        }
        self.retire();
        removed
    }

    /// Ends the client's absence since `left_ms`, and sets the limits for that and the next one.
    pub(super) fn on_connected(&mut self, limits: QueueLimits, left_ms: u64, wall_ms: u64) {
        if limits != QueueLimits::default() {
            self.quota.get_or_insert_default().on_connected(limits, left_ms, wall_ms);
        }
    }

    /// Prepares for a new connection. Removes and returns the messages that do not wait for it.
    pub(super) fn on_disconnected(&mut self) -> Vec<Entry> {
        self.flights.rewind();
        self.leave_replay();
        let keeps_qos0 = self.keeps_qos0();
        let removed =
            self.remove(|entry| (entry.qos == QoS::Level0 && !keeps_qos0) || job_of(entry).is_some());
        if let Some(quota) = &mut self.quota {
            quota.on_disconnected(&self.queue);
        }
        removed
    }

    pub(super) fn wants_replay(&self) -> bool {
        self.queue.is_short() && self.progress.as_ref().is_some_and(|progress| progress.is_behind())
    }

    pub(super) fn begin_replay(&mut self, id: ReplayId) {
        if let Some(progress) = &mut self.progress {
            progress.begin_replay(id);
        }
    }

    pub(super) fn slot_in(&self, replay: ReplayId) -> Option<Slot> {
        self.progress.as_ref()?.slot_in(replay)
    }

    pub(super) fn leave_replay(&mut self) {
        if let Some(progress) = &mut self.progress {
            progress.leave_replay();
        }
    }

    pub(super) fn stall_replay(&mut self, now_ms: u64) {
        self.release_retained(now_ms);
        if let Some(progress) = &mut self.progress {
            progress.stall_replay();
        }
    }

    pub(super) fn finish_replay(&mut self, limit: usize, now_ms: u64) {
        self.release_retained(now_ms);
        if let Some(progress) = &mut self.progress {
            progress.finish_replay(&mut self.queue, limit, now_ms);
        }
    }

    /// Moves the position after a new checkpoint. Returns whether the session's record is outdated.
    pub(super) fn advance(&mut self, cx: &mut Context, checkpoints: &mut Checkpoints) -> bool {
        let Some(progress) = &mut self.progress else { return false };
        progress.advance(cx, checkpoints, self.flights.oldest_slot().or_else(|| self.queue.oldest_slot()))
    }

    /// Frees unused capacity, and returns the memory of the waiting messages in bytes.
    pub(super) fn compact(&mut self) -> usize {
        self.queue.shrink();
        self.flights.shrink();
        let held = self.progress.as_ref().map_or(0, |progress| progress.held_cost());
        self.queue.cost() + held + self.due_retained.as_ref().map_or(0, |due| due.cost())
    }

    /// Reports the queued messages of a session that ends because it is too slow.
    pub(super) fn report_overflow(&self, cx: &mut Context, client: &str) {
        let count = self.queue.len() as u64 + 1;
        cx.report(
            Incident::Lost(count),
            client,
            format_args!("{count} waited for a client that reads too slowly"),
        );
    }

    /// Returns whether `count` messages wait or may wait in the mesh, one is unacknowledged, or the queue takes no
    /// further one.
    pub(super) fn has_backlog(&self, count: usize) -> bool {
        self.queue.len() >= count
            || self.flights.oldest_slot().is_some()
            || !self.queue.is_short()
            || self.progress.as_ref().is_some_and(|progress| progress.is_behind())
            || self.quota.as_ref().is_some_and(|quota| quota.is_used_up())
    }

    /// Returns whether QoS 0 messages wait for an absent client.
    pub(super) fn keeps_qos0(&self) -> bool {
        self.progress.is_some() && self.quota.as_ref().is_some_and(|quota| quota.keeps_qos0())
    }

    pub(super) fn progress(&self) -> Option<&SessionPosition> {
        self.progress.as_deref()
    }

    pub(super) const fn queue(&self) -> &Queue {
        &self.queue
    }
}
