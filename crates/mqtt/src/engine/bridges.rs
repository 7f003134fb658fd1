//! The engine's part in the bridges to other brokers: which listener runs one, and the upkeep of its session.

use mqtt_proto::TopicFilter;

use super::ConnectionId;
use super::connection::Phase;
use super::connections::Connections;
use super::context::Context;
use super::sessions::Sessions;
use super::status::Status;
use crate::record::{ClientKey, Run};

/// A bridge's view of the engine.
pub(crate) struct Bridges<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) connections: &'a mut Connections,
    pub(super) sessions: &'a mut Sessions,
    pub(super) status: &'a mut Status,
    pub(super) run: Run,
}

impl Bridges<'_> {
    /// If it is this listener's turn to run a bridge, returns the host name for its client id.
    pub(crate) fn turn(&mut self, name: &str) -> Option<String> {
        if self.status.record().is_stopped {
            return None;
        }
        let own = self.status.bridge(name)?;
        let (mut has_turn, mut has_changed) = (true, false);
        for (run, listener, is_live) in self.sessions.directory().listeners() {
            let Some(other) = listener.bridges.iter().find(|bridge| bridge.name == name) else { continue };
            if (other.host_chosen_ms, &other.host) < (own.host_chosen_ms, &own.host) {
                own.host.clone_from(&other.host);
                own.host_chosen_ms = other.host_chosen_ms;
                has_changed = true;
            }
            if is_live && !listener.is_stopped && (other.started_ms, run) < (own.started_ms, self.run) {
                has_turn = false;
            }
        }
        let host = has_turn.then(|| own.host.clone());
        if has_changed {
            self.status.announce(self.cx);
        }
        host
    }

    /// Marks a connection as a bridge's, and ends the subscriptions of its session that are not among `filters`.
    pub(crate) fn attach(&mut self, id: ConnectionId, filters: &[TopicFilter]) {
        let connection = self.connections.get(id);
        connection.is_bridge = true;
        let Phase::Connected(session) = connection.phase else { return };
        let subscribed = self.sessions.hub()[session].subscriptions.iter().map(|(filter, _)| filter);
        for filter in subscribed.filter(|filter| !filters.contains(filter)).cloned().collect::<Vec<_>>() {
            self.sessions.unsubscribe(self.cx, session, &filter);
        }
        self.sessions.save(self.cx, session);
    }

    /// Returns whether a lazy bridge should connect: `count` messages wait in its session, or it has none here.
    pub(crate) fn has_backlog(&self, client_id: &str, count: usize) -> bool {
        let hub = self.sessions.hub();
        hub.find(ClientKey::of(client_id)).is_none_or(|id| hub[id].outbound.has_backlog(count))
    }

    /// Forgets the QoS 2 exchanges that the other broker began, because it has lost its session and reuses their ids.
    pub(crate) fn forget_inbound(&mut self, id: ConnectionId) {
        if let Phase::Connected(session) = self.connections.get(id).phase {
            self.sessions.hub_mut()[session].inbound.clear();
            self.sessions.save(self.cx, session);
        }
    }
}
