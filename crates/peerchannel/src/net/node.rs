//! Ownership of a running node: its background tasks and its identity file.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerchannel_mesh::Candidate;
use peerchannel_security::EpochSource;
use peerchannel_transport::CloseReason;
use peerchannel_wire::{Epoch, MeshId};

use super::admit;
use super::state::{NodeSetup, NodeState};
use crate::platform::{anchors, blocking, blocking_if, network};
use crate::types::StartError;

/// Delay before relay sessions are closed, so that relayed connections can first send their close frames
/// through them.
const RELAY_FLUSH: Duration = Duration::from_millis(20);

/// A shared owner of a running node. The public `Node` and every driver hold one.
#[derive(Clone)]
pub(crate) struct LocalNode {
    owner: Arc<Owner>,
}

/// Aborts the node's tasks when the last handle is dropped. The tasks themselves hold only the state.
struct Owner {
    state: Arc<NodeState>,
    /// Whether the identity has a file.
    has_file: bool,
    /// The source of this node's epochs. The mutex is held while the identity file is written and synced, so
    /// only blocking tasks may lock it.
    epochs: Arc<Mutex<EpochSource>>,
}

impl LocalNode {
    /// Starts to accept connections and to watch the network.
    pub(crate) fn start(setup: NodeSetup, epochs: EpochSource) -> Self {
        let state = Arc::new(NodeState::new(setup));
        state.spawn(admit::accept_connections(state.clone()));
        // A socket supplied by the application need not use the host's network, so do not watch that.
        if state.owns_port && network::matters(state.local_address) {
            state.spawn(network::watch(state.network.clone(), state.endpoint.ticks()));
        }
        let has_file = epochs.file().is_some();
        Self { owner: Arc::new(Owner { state, has_file, epochs: Arc::new(Mutex::new(epochs)) }) }
    }

    /// Stops the node's tasks, then closes its connections and its port.
    pub(crate) async fn close(&self) {
        let state = &self.owner.state;
        let relayed = state.pool.relayed();
        if !relayed.is_empty() {
            for connection in &relayed {
                connection.close(CloseReason::Shutdown);
            }
            peerchannel_runtime::time::sleep(RELAY_FLUSH).await;
        }
        state.shut_down_tasks().await;
        tokio::join!(state.endpoint.close(), self.unmap_port());
        if let Some(nat) = &state.nat {
            nat.traversal.close();
        }
        state.close_websockets();
    }

    /// Asks the gateway to map the node's port for as long as the node lives.
    #[cfg(feature = "port-mapping")]
    pub(crate) fn map_port(&self) {
        let state = &self.owner.state;
        if let Some((nat, port)) =
            state.nat.as_ref().zip(std::num::NonZeroU16::new(state.local_address.port()))
        {
            state.spawn(nat.map_port(port, state.network.subscribe()));
        }
    }

    /// Starts releasing the port mapping at `time`, unless the node closes earlier.
    #[cfg(feature = "port-mapping")]
    pub(crate) fn unmap_port_at(&self, time: peerchannel_runtime::time::Instant) {
        let state = self.owner.state.clone();
        self.owner.state.spawn(async move {
            peerchannel_runtime::time::sleep_until(time).await;
            if let Some(nat) = &state.nat {
                nat.start_unmapping();
            }
        });
    }

    /// Releases the port mapping, if there is one.
    #[cfg_attr(not(feature = "port-mapping"), allow(clippy::unused_async, reason = "nothing is mapped"))]
    pub(crate) async fn unmap_port(&self) {
        #[cfg(feature = "port-mapping")]
        if let Some(nat) = &self.owner.state.nat {
            nat.unmap_port().await;
        }
    }

    pub(crate) fn state(&self) -> &Arc<NodeState> {
        &self.owner.state
    }

    /// Allocates the epoch of a new join. If the identity has a file, writes and syncs the epoch before
    /// returning it.
    pub(crate) async fn next_epoch(&self, mesh: MeshId, at_least: u64) -> Result<Epoch, StartError> {
        let epochs = self.owner.epochs.clone();
        let now = self.owner.state.clock.now_ms();
        let epoch = blocking_if(self.has_file(), move || {
            let mut epochs = epochs.lock().unwrap_or_else(PoisonError::into_inner);
            epochs.next_epoch(&mesh, now.max(at_least)).and_then(|epoch| {
                match epoch.get().saturating_sub(now) {
                    0 | 1 => Ok(epoch),
                    // If the epoch is ahead of the clock, add a random step. Otherwise two restores of one
                    // image would reuse an epoch, and the second one's messages would look like duplicates.
                    // The step shrinks as the clock catches up.
                    ahead => epochs
                        .next_epoch(&mesh, epoch.get() + rand::random_range(0..=(ahead / 1000).min(1 << 16))),
                }
            })
        });
        Ok(epoch.await??)
    }

    /// Returns whether the identity has a file, so that anchors can be persisted.
    pub(crate) fn has_file(&self) -> bool {
        self.owner.has_file
    }

    /// Loads the anchors that an earlier run saved for a mesh.
    pub(crate) async fn anchors(&self, mesh: MeshId) -> Vec<Candidate> {
        let node = self.clone();
        let load = move || node.lock_epochs().file().map(|file| anchors::load(file, &mesh));
        blocking(load).await.ok().flatten().unwrap_or_default()
    }

    /// Saves the anchors of a mesh for a later run. A started write completes even if the future is dropped.
    pub(crate) async fn save_anchors(&self, mesh: MeshId, anchors: Vec<Candidate>) {
        let node = self.clone();
        let store = move || {
            if let Some(file) = node.lock_epochs().file() {
                anchors::store(file, &mesh, &anchors);
            }
        };
        // If the runtime shuts down first, the previous anchors remain.
        let _ = blocking(store).await;
    }

    fn lock_epochs(&self) -> MutexGuard<'_, EpochSource> {
        self.owner.epochs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.state.abort_tasks();
        self.state.close_websockets();
    }
}
