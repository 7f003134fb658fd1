//! The node's connection pool, keyed by peer. One connection serves all meshes that two nodes share.
//!
//! Each connection has one task, which accepts its control streams. A connection stays open while a link or
//! an admission uses it, and lingers briefly afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dashmap::DashMap;
use peerchannel_transport::{Connection, Path};
use peerchannel_wire::NodeId;
use tokio::sync::Notify;

/// How long an unused connection stays open (a guess). The delay lets a new dial reuse the connection, for
/// example to retry after a refusal or to replace a closed link.
pub(crate) const LINGER: Duration = Duration::from_secs(2);

/// Maximum number of connections per peer. Simultaneous dials create one in each direction, and those of the
/// peer's previous process may still be open after a restart.
const CONNECTIONS_PER_NODE_MAX: usize = 4;

/// The connections of a node.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    connections: DashMap<NodeId, Vec<Pooled>>,
}

#[derive(Debug)]
struct Pooled {
    connection: Connection,
    uses: Arc<Uses>,
}

/// How many links and admissions use a connection.
#[derive(Debug, Default)]
pub(crate) struct Uses {
    count: AtomicUsize,
    changed: Notify,
}

/// A guard that keeps a pooled connection from being closed as unused.
#[derive(Debug)]
pub(crate) struct Use {
    uses: Arc<Uses>,
}

impl Pool {
    /// Returns the newest open connection to a node. Older ones may belong to a dead process, which only the
    /// idle timeout detects.
    pub(crate) fn get(&self, node: NodeId) -> Option<(Connection, Use)> {
        let pooled = self.connections.get(&node)?;
        let alive = pooled.iter().rev().find(|pooled| !pooled.connection.is_closed())?;
        Some((alive.connection.clone(), Use::new(&alive.uses)))
    }

    /// Returns all connections to a node. There are several after simultaneous dials.
    pub(crate) fn all(&self, node: NodeId) -> Vec<Connection> {
        let pooled = self.connections.get(&node);
        pooled.map_or_else(Vec::new, |pooled| pooled.iter().map(|one| one.connection.clone()).collect())
    }

    /// Returns the connections whose packets go through a relay.
    pub(crate) fn relayed(&self) -> Vec<Connection> {
        let all = self
            .connections
            .iter()
            .flat_map(|entry| entry.iter().map(|one| one.connection.clone()).collect::<Vec<_>>());
        all.filter(|connection| matches!(connection.path(), Path::Relayed { .. })).collect()
    }

    /// Adds a connection, or returns `None` if the peer has too many.
    pub(crate) fn add(&self, connection: Connection) -> Option<Use> {
        let mut pooled = self.connections.entry(connection.peer()).or_default();
        pooled.retain(|pooled| !pooled.connection.is_closed());
        if pooled.len() >= CONNECTIONS_PER_NODE_MAX {
            return None;
        }
        let uses = Arc::default();
        let usage = Use::new(&uses);
        pooled.push(Pooled { connection, uses });
        Some(usage)
    }

    /// Removes a connection if it is unused or `even_if_used` is set. Returns whether it was removed.
    pub(crate) fn remove(&self, connection: &Connection, even_if_used: bool) -> bool {
        let mut removed = true;
        self.connections.remove_if_mut(&connection.peer(), |_, pooled| {
            pooled.retain(|pooled| {
                let keep = pooled.connection.id() != connection.id()
                    || (!even_if_used && pooled.uses.count.load(Ordering::Acquire) > 0);
                removed &= !keep || pooled.connection.id() != connection.id();
                keep
            });
            pooled.is_empty()
        });
        removed
    }
}

impl Use {
    /// Increments the use count. The pool calls this with its entry locked, so that an expiring connection is
    /// not handed out.
    pub(crate) fn new(uses: &Arc<Uses>) -> Self {
        uses.count.fetch_add(1, Ordering::AcqRel);
        uses.changed.notify_one();
        Self { uses: uses.clone() }
    }

    /// Returns the use counter that this guard belongs to.
    pub(crate) fn uses(&self) -> &Arc<Uses> {
        &self.uses
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        self.uses.count.fetch_sub(1, Ordering::AcqRel);
        self.uses.changed.notify_one();
    }
}

impl Uses {
    /// Waits until the connection has been unused for `LINGER`. Supports only one waiter at a time.
    pub(crate) async fn lingered(&self) {
        loop {
            if self.count.load(Ordering::Acquire) > 0 {
                self.changed.notified().await;
            } else if peerchannel_runtime::time::timeout(LINGER, self.changed.notified()).await.is_err()
                && self.count.load(Ordering::Acquire) == 0
            {
                return;
            }
        }
    }
}
