//! The metrics of a directory server, and the counters from which they are read.

use std::sync::atomic::{AtomicU64, Ordering};

use peerchannel_nat::{RelayMetrics, WebSocketMetrics};
use peerchannel_wire::ResolverRequest;

/// A snapshot of a [`Server`](crate::Server)'s counters since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metrics {
    /// Currently connected clients.
    pub clients: u64,
    /// Current number of registrations.
    pub registrations: u64,
    /// Current number of meshes with registrations.
    pub meshes: u64,
    /// Connections that were served.
    pub connections: u64,
    /// Number of connections refused because the server had too many clients, or one client had too many
    /// connections.
    pub connections_refused: u64,
    /// Requests to register.
    pub registers: u64,
    /// Requests to refresh.
    pub refreshes: u64,
    /// Requests to update.
    pub updates: u64,
    /// Requests to unregister.
    pub unregisters: u64,
    /// Requests to resolve.
    pub resolves: u64,
    /// Number of client requests for the directory's settings.
    pub settings: u64,
    /// Requests refused because a registration quota was reached or the directory does not serve the mesh.
    pub quota_refusals: u64,
    /// Requests refused by the per-client rate limit.
    pub throttled: u64,
    /// Clients disconnected for protocol violations.
    pub violations: u64,
    /// Registrations whose lease ended.
    pub expired: u64,
    /// Commits of the store.
    pub commits: u64,
    /// Commits that failed.
    pub commits_failed: u64,
    /// Changes stored. Divide by `commits` for the mean batch size.
    pub changes_committed: u64,
    /// Relay metrics. Relay clients are not counted as directory clients.
    pub relay: RelayMetrics,
    /// The counters of all WebSocket listeners, summed.
    pub websockets: WebSocketMetrics,
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(crate) fn decrement(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The counters behind [`Metrics`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) clients: Counter,
    pub(crate) connections: Counter,
    pub(crate) connections_refused: Counter,
    registers: Counter,
    refreshes: Counter,
    updates: Counter,
    unregisters: Counter,
    resolves: Counter,
    settings: Counter,
    pub(crate) quota_refusals: Counter,
    pub(crate) throttled: Counter,
    pub(crate) violations: Counter,
    pub(crate) expired: Counter,
    pub(crate) commits: Counter,
    pub(crate) commits_failed: Counter,
    pub(crate) changes_committed: Counter,
}

impl Counters {
    pub(crate) fn count_request(&self, request: &ResolverRequest) {
        let counter = match request {
            ResolverRequest::Register { .. } => &self.registers,
            ResolverRequest::Refresh { .. } => &self.refreshes,
            ResolverRequest::Update { .. } => &self.updates,
            ResolverRequest::Unregister { .. } => &self.unregisters,
            ResolverRequest::Resolve { .. } => &self.resolves,
            ResolverRequest::Settings => &self.settings,
        };
        counter.add(1);
    }

    pub(crate) fn read(
        &self,
        registrations: usize,
        meshes: usize,
        relay: RelayMetrics,
        websockets: WebSocketMetrics,
    ) -> Metrics {
        Metrics {
            relay,
            websockets,
            clients: self.clients.read(),
            registrations: registrations as u64,
            meshes: meshes as u64,
            connections: self.connections.read(),
            connections_refused: self.connections_refused.read(),
            registers: self.registers.read(),
            refreshes: self.refreshes.read(),
            updates: self.updates.read(),
            unregisters: self.unregisters.read(),
            resolves: self.resolves.read(),
            settings: self.settings.read(),
            quota_refusals: self.quota_refusals.read(),
            throttled: self.throttled.read(),
            violations: self.violations.read(),
            expired: self.expired.read(),
            commits: self.commits.read(),
            commits_failed: self.commits_failed.read(),
            changes_committed: self.changes_committed.read(),
        }
    }
}
