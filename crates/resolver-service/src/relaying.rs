//! The NAT traversal services of a directory server: relaying for clients, and replies to their public
//! address (echo) requests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_nat::{EchoService, Relay, RelayLimits};
use peerchannel_transport::{CloseReason, Connection, Endpoint};
use peerchannel_wire::MeshKey;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Timeout for a relay client to open its first stream. Directory clients have the same timeout.
const FIRST_STREAM_TIMEOUT: Duration = Duration::from_secs(10);

/// The relay's sessions. Dropping it ends them.
#[derive(Debug)]
pub(crate) struct Relaying {
    relay: Relay,
    meshes: Option<Arc<BTreeSet<MeshKey>>>,
    /// Maximum number of relay connections. It is twice the relay's client limit, to allow for clients that
    /// have not opened their stream yet.
    connections_max: usize,
    sessions: JoinSet<()>,
    _echo: EchoService,
}

impl Relaying {
    pub(crate) fn new(endpoint: &Endpoint, limits: RelayLimits, meshes: Option<BTreeSet<MeshKey>>) -> Self {
        Self {
            relay: Relay::new(limits),
            meshes: meshes.map(Arc::new),
            connections_max: limits.clients_max.saturating_mul(2),
            sessions: JoinSet::new(),
            _echo: EchoService::new(endpoint),
        }
    }

    pub(crate) fn relay(&self) -> Relay {
        self.relay.clone()
    }

    pub(crate) fn serve(&mut self, connection: Connection) {
        while self.sessions.try_join_next().is_some() {}
        if self.sessions.len() >= self.connections_max {
            return connection.close(CloseReason::Busy);
        }
        let (relay, meshes) = (self.relay.clone(), self.meshes.clone());
        self.sessions.spawn(async move {
            if let Ok(Ok(stream)) = timeout(FIRST_STREAM_TIMEOUT, connection.accept_control()).await {
                relay.serve(stream, |mesh| meshes.is_none_or(|meshes| meshes.contains(mesh))).await;
            }
        });
    }
}
