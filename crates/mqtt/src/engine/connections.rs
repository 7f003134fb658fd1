//! The table of connections, and the order in which they time out or wait for confirmations.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use mqtt_proto::v5::{Connack, ConnectReasonCode, Disconnect};
use slab::Slab;

use super::connection::{Connection, Phase};
use super::context::{Context, Effect, Incident, Ticket};
use super::ids::{ConnectionId, SessionId};
use crate::auth::PolicyId;
use crate::codec::Fault;
use crate::limits::Limits;

/// Time from the accept to the CONNACK, including TLS and the WebSocket upgrade.
const CONNECT_TIMEOUT_MS: u64 = 10_000;

/// Maximum number of connections without a CONNACK. A further one replaces the oldest, so that idle sockets cannot
/// keep clients out.
const PENDING_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Connections {
    table: Slab<Connection>,
    /// The connections without a CONNACK, by the time of their accept.
    pending: BTreeSet<(u64, ConnectionId)>,
    // Invariant: sorted by ticket.
    waiting: VecDeque<(Ticket, ConnectionId)>,
    /// The number of connected clients of each `listener` that has a quota.
    clients: BTreeMap<usize, usize>,
}

impl Connections {
    pub(super) fn open(
        &mut self,
        cx: &mut Context,
        address: &str,
        policy: PolicyId,
        limits: Arc<Limits>,
    ) -> ConnectionId {
        cx.traffic.sockets += 1;
        if self.pending.len() >= PENDING_MAX {
            self.evict(cx);
        }
        let id = self.table.insert(Connection::new(address, policy, limits, cx.now.ms));
        self.pending.insert((cx.now.ms, id));
        id
    }

    /// Closes the oldest connection without a CONNACK.
    pub(super) fn evict(&mut self, cx: &mut Context) {
        if let Some((_, id)) = self.pending.first() {
            self.refuse(cx, *id, None, "it sent no CONNECT, and its socket was needed");
        }
    }

    /// Closes the connections that have not completed their CONNECT in time.
    pub(super) fn time_out(&mut self, cx: &mut Context) {
        while let Some((_, id)) = self.pending.first().filter(|(ms, _)| cx.now.ms >= ms + CONNECT_TIMEOUT_MS)
        {
            self.refuse(cx, *id, None, "it sent no complete CONNECT within 10 s");
        }
    }

    /// Returns the number of clients that keeps a connection from being accepted, if its limits have been reached.
    pub(super) fn reached_maximum(&self, cx: &Context, id: ConnectionId) -> Option<usize> {
        let limits = &self.table[id].limits;
        if let Some(quota) = limits.quota
            && self.clients.get(&quota.listener).copied().unwrap_or(0) >= quota.clients_max
        {
            return Some(quota.clients_max);
        }
        limits.clients_max.filter(|max| cx.stats.clients >= *max as u64)
    }

    pub(super) fn accept(&mut self, cx: &mut Context, id: ConnectionId, session: SessionId) {
        let connection = &mut self.table[id];
        self.pending.remove(&(connection.since_ms, id));
        (connection.phase, connection.since_ms) = (Phase::Connected(session), cx.now.ms);
        connection.note_heard(cx.now.ms);
        if let Some(quota) = connection.limits.quota {
            *self.clients.entry(quota.listener).or_default() += 1;
        }
        cx.stats.connects += 1;
        cx.stats.clients += 1;
        cx.traffic.clients_max = cx.traffic.clients_max.max(cx.stats.clients);
    }

    /// Closes a connection that has no session, with a CONNACK if there is a `code`.
    pub(super) fn refuse(
        &mut self,
        cx: &mut Context,
        id: ConnectionId,
        code: Option<ConnectReasonCode>,
        text: &str,
    ) {
        self.close(cx, id);
        let connection = &mut self.table[id];
        cx.report(Incident::Refused, &connection.address, format_args!("{text}"));
        if let Some(code) = code {
            let mut connack = Connack::new(false, code);
            connack.properties.reason_string = connection.peer.wants_reasons.then(|| text.into());
            connection.send(connack);
        }
    }

    /// Closes a connection with a DISCONNECT, and returns its session.
    pub(super) fn dismiss(&mut self, cx: &mut Context, id: ConnectionId, fault: Fault) -> Option<SessionId> {
        let session = self.close(cx, id)?;
        let (connection, mut disconnect) = (&mut self.table[id], Disconnect::new(fault.code));
        disconnect.properties.reason_string = connection.peer.wants_reasons.then(|| fault.text.into());
        connection.send(disconnect);
        Some(session)
    }

    /// Closes a connection, and returns its session.
    pub(super) fn close(&mut self, cx: &mut Context, id: ConnectionId) -> Option<SessionId> {
        let connection = &mut self.table[id];
        self.pending.remove(&(connection.since_ms, id));
        cx.emit(Effect::Wake(id));
        let session = connection.close(cx)?;
        cx.stats.clients -= 1;
        if let Some(quota) = connection.limits.quota {
            self.clients.entry(quota.listener).and_modify(|clients| *clients -= 1);
        }
        Some(session)
    }

    /// Frees the id of a closed connection.
    pub(super) fn remove(&mut self, id: ConnectionId) {
        self.table.remove(id);
    }

    /// Has a connection woken once a ticket is confirmed.
    pub(super) fn await_ticket(&mut self, cx: &Context, id: ConnectionId, ticket: Ticket) {
        if !cx.is_confirmed(ticket) && self.table[id].await_ticket(ticket) {
            let index = self.waiting.partition_point(|(other, _)| *other <= ticket);
            self.waiting.insert(index, (ticket, id));
        }
    }

    /// Returns the next connection that waits for `ticket` or an earlier one.
    pub(super) fn next_waiting(&mut self, ticket: Ticket) -> Option<ConnectionId> {
        while let Some((awaited, id)) = self.waiting.pop_front_if(|(awaited, _)| *awaited <= ticket) {
            if self.table.get_mut(id).is_some_and(|connection| connection.end_wait(awaited)) {
                return Some(id);
            }
        }
        None
    }

    pub(super) fn select(
        &mut self,
        mut is_selected: impl FnMut(&mut Connection) -> bool,
    ) -> Vec<ConnectionId> {
        self.table.iter_mut().filter_map(|(id, connection)| is_selected(connection).then_some(id)).collect()
    }

    pub(super) fn get(&mut self, id: ConnectionId) -> &mut Connection {
        &mut self.table[id]
    }
}
