//! The shortcuts to a joining node's first link, which run beside its first lookup.
//!
//! * The LAN resolver collects answers for 250 ms. The first few are passed to the core as they arrive.
//! * Cached peers are passed to the core only after they have proved the mesh's credential. A stale entry
//!   therefore takes no dial slot, causes no backoff and is reported in no event.

use std::time::Duration;

use peerchannel_mesh::{Candidate, DialFailure};
use peerchannel_transport::CloseReason;

use super::Driver;
use super::anchors::Anchors;
use super::tasks::{Done, Purpose};
use crate::net::PeerRoute;
use crate::platform::{PeerCache, blocking};
use crate::types::log_target;

/// Number of nodes that are passed on before the LAN lookup ends. It is more than one, because the first to
/// answer may be unreachable or no custodian (a guess).
const EARLY_ANSWERS_MAX: usize = 4;

/// Head start of the resolvers over cached peers. A wired LAN answers within it, which saves a second
/// handshake with the same peer.
const RESOLVER_HEAD_START: Duration = Duration::from_millis(5);

/// The result of a task that looks for first peers.
pub(super) enum Lead {
    /// The nodes that had answered on the LAN when there were `wanted` of them, or when the lookup ended.
    Answered {
        found: Vec<Candidate>,
        wanted: usize,
    },
    Cached(PeerCache, Vec<Candidate>),
    /// A cached peer that has proved the credential. The connection to it is in the pool.
    Proven(Candidate),
}

impl Driver {
    /// Starts to pass on the LAN's answers until there are `wanted` of them, and then further ones.
    pub(super) fn await_early_answers(&mut self, wanted: usize) {
        if let Some(lookup) = self.discovery.resolve_on_lan(wanted) {
            self.spawn_lead(async move { Some(Lead::Answered { found: lookup.await, wanted }) });
        }
    }

    /// Starts to contact the cached peers, if the node has a cache.
    pub(super) fn recall_peers(&mut self) {
        let Some(cache) = self.anchors.as_ref().and_then(Anchors::cache).cloned() else { return };
        self.spawn_lead(async move {
            tokio::time::sleep(RESOLVER_HEAD_START).await;
            let load = move || {
                let peers = cache.load();
                Lead::Cached(cache, peers)
            };
            blocking(load).await.ok()
        });
    }

    pub(super) fn handle_lead(&mut self, lead: Lead) {
        match lead {
            Lead::Answered { found, wanted } => {
                if found.len() >= wanted && wanted < EARLY_ANSWERS_MAX {
                    self.await_early_answers(wanted + 1);
                }
                self.note_named(&found);
                self.cx.core.with(|core, now| core.add_resolved(now, found));
            }
            Lead::Cached(cache, mut peers) => {
                peers.retain(|peer| !self.anchors.as_ref().is_some_and(|anchors| anchors.is_named(peer)));
                for candidate in peers {
                    let (node, mesh) = (self.cx.node.state().clone(), self.cx.entry.clone());
                    self.spawn_lead(prove(PeerRoute { node, mesh, candidate }, cache.clone()));
                }
            }
            Lead::Proven(peer) => self.cx.core.with(|core, now| core.add_resolved(now, vec![peer])),
        }
        self.drain();
    }

    /// Records the peers that a resolver has named, which are the only ones that may be cached.
    pub(super) fn note_named(&mut self, found: &[Candidate]) {
        if let Some(anchors) = &mut self.anchors {
            anchors.note_named(found);
        }
    }

    fn spawn_lead(&mut self, task: impl Future<Output = Option<Lead>> + Send + 'static) {
        self.tasks.spawn(Purpose::Background, async { task.await.map_or(Done::Nothing, Done::Lead) });
    }
}

/// Connects to a cached peer and runs admission, without creating a link.
async fn prove(route: PeerRoute, cache: PeerCache) -> Option<Lead> {
    match route.connect().await {
        Ok((control, ..)) => {
            control.reject(CloseReason::Unused);
            tracing::debug!(target: log_target::CACHE, event = "peer_recalled", "a cached peer has answered");
            Some(Lead::Proven(route.candidate))
        }
        Err(error) => {
            tracing::debug!(target: log_target::CACHE, %error, "a cached peer is stale");
            // The peer would count each further attempt as a guess of its password.
            if matches!(error.failure, DialFailure::Refused { .. }) {
                blocking(move || cache.clear()).await.ok()?;
            }
            None
        }
    }
}
