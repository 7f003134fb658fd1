//! NAT traversal through the DHT alone, without a relay to introduce the nodes.
//!
//! Each node publishes its address as DHT nodes observe it, looks up the other members, and keeps holes in
//! its NAT open for them. A dial from either side then gets through.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_resolver::{DhtResolver, Found, MeshKey, Resolver as _};
use peerchannel_transport::is_public;
use peerchannel_wire::RelayAddress;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::net::{Exposure, Home, MeshEntry, NodeState};

/// Interval between refreshes of NAT mappings and holes: half of the shortest common UDP timeout.
const REFRESH: Duration = Duration::from_secs(10);

/// Minimum and maximum interval between DHT lookups of other members. Within these bounds, the interval is a
/// quarter of the time since joining. Lookups are therefore frequent at first, which helps because peers
/// often start at about the same time.
const LOOKUP_INTERVAL: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));

/// Maximum number of nodes requested in one DHT lookup. The value is based on how many registrations a mesh's
/// DHT items can hold.
const FOUND_MAX: usize = 32;

pub(super) struct Meeting {
    node: Arc<NodeState>,
    resolver: Arc<DhtResolver>,
    homes: watch::Receiver<Vec<Home>>,
    exposure: watch::Receiver<Exposure>,
}

impl Meeting {
    pub(super) fn new(
        node: Arc<NodeState>,
        resolver: Arc<DhtResolver>,
        mesh: &MeshEntry,
        exposure: watch::Receiver<Exposure>,
    ) -> Self {
        Self { node, resolver, homes: mesh.relays().homes(), exposure }
    }

    pub(super) async fn run(self, mesh: MeshKey, observed: watch::Sender<Vec<SocketAddr>>) {
        tokio::join!(self.observe(&observed), self.keep_holes_open(mesh, observed.subscribe()));
    }

    /// Returns whether this node needs the DHT for NAT traversal: it is not directly reachable and has no
    /// relay.
    fn is_needed(&self) -> bool {
        !self.exposure.borrow().is_reachable() && self.homes.borrow().is_empty()
    }

    async fn observe(&self, observed: &watch::Sender<Vec<SocketAddr>>) {
        let mut network = self.node.network().subscribe();
        loop {
            let mut seen = self.resolver.observe(self.node.endpoint()).await;
            seen.sort_unstable();
            let is_answered = !seen.is_empty();
            observed.send_if_modified(|before| is_answered && std::mem::replace(before, seen) != *before);
            let interval = if self.is_needed() { REFRESH } else { LOOKUP_INTERVAL.1 * 10 };
            let _ = timeout(interval, network.changed()).await;
        }
    }

    async fn keep_holes_open(&self, mesh: MeshKey, mut observed: watch::Receiver<Vec<SocketAddr>>) {
        // A DHT on loopback observes no address, and involves no NAT.
        let _ = observed.wait_for(|observed| !observed.is_empty()).await;
        let joined = Instant::now();
        let mut found = Vec::new();
        let mut lookup_due = joined;
        loop {
            if self.is_needed() {
                if Instant::now() >= lookup_due {
                    found = self.resolver.resolve(mesh, FOUND_MAX).await.unwrap_or(found);
                    lookup_due =
                        Instant::now() + (joined.elapsed() / 4).clamp(LOOKUP_INTERVAL.0, LOOKUP_INTERVAL.1);
                }
                for found in &found {
                    self.knock(found);
                }
            }
            sleep(lookup_due.saturating_duration_since(Instant::now()).clamp(LOOKUP_INTERVAL.0, REFRESH))
                .await;
        }
    }

    fn knock(&self, found: &Found) {
        if found.node.is_some_and(|peer| self.node.pool().all(peer).is_empty()) {
            let (addresses, _relays) = RelayAddress::split(&found.addresses);
            for address in addresses.into_iter().filter(|address| is_public(address.ip())) {
                self.node.endpoint().knock(address);
            }
        }
    }
}
