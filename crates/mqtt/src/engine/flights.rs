//! The QoS 1 and 2 messages to one client that have a packet identifier (MQTT 5 section 4.3).
//!
//! Flights leave in the order in which they began, whatever the order of their acknowledgements. One position per
//! stream can therefore describe all messages that have left.

use std::collections::VecDeque;

use mqtt_proto::v5::Pubrel;
use mqtt_proto::{Pid, QoS};

use super::checkpoints::Slot;
use super::connection::Peer;
use super::context::{Context, Incident, JobId, Ticket};
use super::queue::{Entry, Source};
use crate::codec::{self, Delivery};
use crate::message::Position;
use crate::record::FlightRecord;

/// Maximum number of flights, including complete ones behind an older one. It is far below the number of packet
/// identifiers, so that these can be assigned in turn.
const FLIGHTS_MAX: usize = 1024;

/// Maximum number of flights in a session's record. An inherited exchange takes two, for its message and its PUBREL,
/// and the inherited ones can be joined by as many new ones.
const RECORDS_MAX: usize = 4 * FLIGHTS_MAX;

/// ```text
/// Publish ─ PUBACK ──────────────────────► Complete
///    └───── PUBREC ─► Release ─ PUBCOMP ──────┘
/// ```
#[derive(Debug)]
enum Stage {
    Publish(Entry),
    Release,
    Complete,
}

#[derive(Debug)]
struct Flight {
    pid: Pid,
    stage: Stage,
    tracking: Option<(Position, Slot)>,
    is_qos2: bool,
    dup: bool,
    /// The flight's next packet may be sent once this is confirmed.
    ticket: Ticket,
}

#[derive(Debug, Default)]
pub(super) struct Flights {
    flights: VecDeque<Flight>,
    /// The number of leading flights that were sent on the current connection.
    sent: usize,
    /// The number of those that are not complete.
    outstanding: usize,
    /// Bytes of the messages in stage `Publish`.
    bytes: usize,
    next_pid: Pid,
    /// The flights of an earlier owner, until a replay yields their messages.
    inherited: Vec<FlightRecord>,
    /// Whether any flight may have a packet identifier of an earlier owner.
    has_foreign_pids: bool,
}

impl Flights {
    pub(super) fn restore(mut records: Vec<FlightRecord>) -> Self {
        records.truncate(RECORDS_MAX);
        let mut flights = Self { has_foreign_pids: true, ..Self::default() };
        for record in records.iter_mut().filter(|record| record.is_received) {
            flights.release(std::mem::take(&mut record.pid));
        }
        // A record with neither a packet identifier nor a message was an earlier owner's PUBREL.
        records.retain(|record| record.pid != 0 || record.stream != 0);
        flights.inherited = records;
        flights
    }

    /// Ends the exchanges of an earlier owner whose messages no replay has found.
    pub(super) fn abandon_inherited(&mut self) {
        std::mem::take(&mut self.inherited).into_iter().for_each(|record| self.release(record.pid));
    }

    fn release(&mut self, pid: u32) {
        if let Some(pid) = pid_of(pid) {
            let flight =
                Flight { pid, stage: Stage::Release, tracking: None, is_qos2: true, dup: true, ticket: 0 };
            self.flights.push_back(flight);
        }
    }

    pub(super) fn records(&self) -> Vec<FlightRecord> {
        let record = |flight: &Flight| {
            let id = flight.tracking.map_or_default(|(id, _)| id);
            let pid = if matches!(flight.stage, Stage::Complete) { 0 } else { flight.pid.value().into() };
            let is_received = !matches!(flight.stage, Stage::Publish(_));
            FlightRecord { pid, stream: id.series, sequence: id.number, is_received }
        };
        let own = self.flights.iter().filter(|flight| flight.is_qos2).map(record);
        own.chain(self.inherited.iter().copied()).collect()
    }

    /// Returns whether another flight may begin.
    pub(super) fn has_room(&self, peer: Peer, qos: QoS) -> bool {
        self.outstanding + self.flights.len() - self.sent < peer.window(qos)
            && self.flights.len() < FLIGHTS_MAX
            && self.bytes < peer.window_bytes
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.sent < self.flights.len()
    }

    pub(super) fn begin(&mut self, entry: Entry, ticket: Ticket) {
        let tracking = entry.tracking();
        let is_same = |record: &FlightRecord| {
            tracking.is_some_and(|(id, _)| (record.stream, record.sequence) == (id.series, id.number))
        };
        let earlier = self.inherited.iter().position(is_same).map(|index| self.inherited.swap_remove(index));
        let pid = earlier.and_then(|record| pid_of(record.pid)).unwrap_or_else(|| self.free_pid());
        let is_qos2 = entry.qos == QoS::Level2;
        let stage = if earlier.is_some_and(|record| record.is_received) {
            Stage::Complete
        } else {
            self.bytes += entry.message.size();
            Stage::Publish(entry)
        };
        self.flights.push_back(Flight { pid, stage, tracking, is_qos2, dup: earlier.is_some(), ticket });
    }

    fn free_pid(&mut self) -> Pid {
        self.has_foreign_pids &= !(self.flights.is_empty() && self.inherited.is_empty());
        loop {
            let pid = self.next_pid;
            self.next_pid += 1;
            let is_used = || {
                self.flights.iter().any(|flight| flight.pid == pid)
                    || self.inherited.iter().any(|record| record.pid == u32::from(pid.value()))
            };
            if !self.has_foreign_pids || !is_used() {
                return pid;
            }
        }
    }

    /// Sends the next flight. Returns `false` if there is none, or it must wait.
    pub(super) fn send_next(
        &mut self,
        cx: &mut Context,
        (client, peer): (&str, Peer),
        out: &mut Vec<u8>,
    ) -> bool {
        let Some(flight) = self.flights.get_mut(self.sent) else { return false };
        let qos = if flight.is_qos2 { QoS::Level2 } else { QoS::Level1 };
        if !cx.is_confirmed(flight.ticket) || self.outstanding >= peer.window(qos) {
            return false;
        }
        self.sent += 1;
        self.outstanding += 1;
        let dup = std::mem::replace(&mut flight.dup, true);
        match &flight.stage {
            Stage::Publish(entry) if send(cx, (client, peer), (entry, Some(flight.pid), dup), out) => {}
            Stage::Release => codec::encode(Pubrel::new_success(flight.pid).into(), peer.version, out),
            Stage::Publish(_) | Stage::Complete => self.advance(cx, self.sent - 1, Stage::Complete),
        }
        true
    }

    /// Returns the ticket that the next flight waits for.
    pub(super) fn awaited(&self, cx: &Context) -> Option<Ticket> {
        self.flights.get(self.sent).map(|flight| flight.ticket).filter(|ticket| !cx.is_confirmed(*ticket))
    }

    /// Handles a PUBACK, or a PUBREC that refuses the message.
    pub(super) fn on_acknowledged(&mut self, cx: &mut Context, pid: Pid) {
        if let Some(index) = self.find(pid, |flight| matches!(flight.stage, Stage::Publish(_))) {
            self.advance(cx, index, Stage::Complete);
        }
    }

    /// Handles a PUBREC. Returns whether the packet identifier is known.
    pub(super) fn on_received(&mut self, cx: &mut Context, pid: Pid, ticket: Ticket) -> bool {
        let Some(index) = self.find(pid, |flight| flight.is_qos2 && !matches!(flight.stage, Stage::Complete))
        else {
            return false;
        };
        self.advance(cx, index, Stage::Release);
        self.flights[index].ticket = ticket;
        true
    }

    pub(super) fn on_completed(&mut self, cx: &mut Context, pid: Pid) {
        if let Some(index) = self.find(pid, |flight| matches!(flight.stage, Stage::Release)) {
            self.advance(cx, index, Stage::Complete);
        }
    }

    fn find(&self, pid: Pid, is_expected: impl Fn(&Flight) -> bool) -> Option<usize> {
        self.flights.iter().position(|flight| flight.pid == pid && is_expected(flight))
    }

    fn advance(&mut self, cx: &mut Context, index: usize, stage: Stage) {
        self.outstanding -= usize::from(index < self.sent && matches!(stage, Stage::Complete));
        if let Stage::Publish(entry) = std::mem::replace(&mut self.flights[index].stage, stage) {
            self.bytes -= entry.message.size();
            finish_job(cx, &entry);
        }
    }

    /// Removes the oldest flight if it is complete, and returns its message's id, if it is tracked.
    pub(super) fn pop_complete(&mut self) -> Option<Option<Position>> {
        let flight = self.flights.pop_front_if(|flight| matches!(flight.stage, Stage::Complete))?;
        self.sent = self.sent.saturating_sub(1);
        Some(flight.tracking.map(|(id, _)| id))
    }

    /// Completes the flights of the messages that `is_removed` selects, without sending them again, and returns
    /// their entries.
    pub(super) fn remove(&mut self, is_removed: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        let mut removed = Vec::new();
        for (index, flight) in self.flights.iter_mut().enumerate() {
            if matches!(&flight.stage, Stage::Publish(entry) if is_removed(entry))
                && let Stage::Publish(entry) = std::mem::replace(&mut flight.stage, Stage::Complete)
            {
                self.outstanding -= usize::from(index < self.sent);
                self.bytes -= entry.message.size();
                removed.push(entry);
            }
        }
        removed
    }

    /// Prepares to send all flights again on a new connection.
    pub(super) const fn rewind(&mut self) {
        (self.sent, self.outstanding) = (0, 0);
    }

    pub(super) fn shrink(&mut self) {
        if self.flights.is_empty() {
            self.flights.shrink_to_fit();
        }
    }

    pub(super) fn oldest_slot(&self) -> Option<Slot> {
        self.flights.iter().find_map(|flight| flight.tracking).map(|(_, slot)| slot)
    }
}

fn pid_of(value: u32) -> Option<Pid> {
    Pid::try_from(u16::try_from(value).ok()?).ok()
}

pub(super) const fn job_of(entry: &Entry) -> Option<JobId> {
    if let Source::Job(job) = entry.source { Some(job) } else { None }
}

pub(super) fn finish_job(cx: &mut Context, entry: &Entry) {
    if let Some(job) = job_of(entry) {
        cx.emit(super::context::Effect::AcknowledgeJob(job));
    }
}

/// Appends a PUBLISH packet to `out`. Returns `false` if it is too large for the client (MQTT-3.1.2-25).
pub(super) fn send(
    cx: &mut Context,
    (client, peer): (&str, Peer),
    (entry, pid, dup): (&Entry, Option<Pid>, bool),
    out: &mut Vec<u8>,
) -> bool {
    let message = &entry.message;
    let seconds_left = |expires_ms: u64| expires_ms.saturating_sub(cx.now.wall_ms).div_ceil(1000);
    let delivery = Delivery {
        topic: &message.topic,
        payload: &message.payload,
        qos: entry.qos,
        pid,
        retain: entry.retain,
        dup,
        properties: &message.properties,
        expiry_s: message.expires_ms.map(|ms| seconds_left(ms).try_into().unwrap_or(u32::MAX)),
        subscription_ids: &entry.subscription_ids,
    };
    let fits = delivery.encode(peer.version, peer.packet_max as usize, out);
    if fits {
        cx.stats.sent += 1;
        cx.traffic.sent.count_payload(&message.payload);
    } else {
        let topic = &*message.topic;
        cx.report(
            Incident::Lost(1),
            client,
            format_args!("one on {topic:?} exceeds the client's Maximum Packet Size"),
        );
    }
    fits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exchanges_survive_any_number_of_owners() {
        for count in [200, FLIGHTS_MAX as u32] {
            let record = |pid| FlightRecord { pid, stream: 7, sequence: pid.into(), is_received: pid > 1 };
            let mut records: Vec<_> = (1..=count).map(record).collect();
            for _ in 0..20 {
                records = Flights::restore(records).records();
            }
            let messages = records.iter().filter(|record| record.stream == 7).count();
            let pids = records.iter().filter(|record| record.pid > 0).count();
            assert_eq!((messages, pids), (count as usize, count as usize));
        }
    }
}
