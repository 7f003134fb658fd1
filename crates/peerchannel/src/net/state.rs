//! The state that a node's tasks and drivers share: endpoint, connections and joined meshes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use peerchannel_runtime::time::Instant;
use peerchannel_security::{Admission, Gate, Identity, Offer};
use peerchannel_transport::Endpoint;
use peerchannel_wire::{MemberCertificate, MeshId, MeshName, NodeId, WebSocketUrl};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::inbox::Arrival;
use super::listeners::Listeners;
use super::nat::Nat;
use super::origins::Protection;
use super::pool::Pool;
use super::relays::Relays;
use super::websocket_listener::OwnListener;
use crate::dispatch::Registry;
use crate::platform::{WallClock, network};
use crate::types::JoinError;

/// The parameters for starting a node.
pub(crate) struct NodeSetup {
    pub(crate) identity: Identity,
    pub(crate) endpoint: Endpoint,
    /// Whether the endpoint bound its own port, as opposed to using a socket from the application.
    pub(crate) owns_port: bool,
    pub(crate) offer: Offer,
    pub(crate) advertise: Vec<SocketAddr>,
    pub(crate) clock: WallClock,
    pub(crate) websocket: Option<OwnListener>,
    pub(crate) state_folder: Option<PathBuf>,
}

/// The state shared by a node's tasks and drivers.
pub(crate) struct NodeState {
    pub(super) id: NodeId,
    pub(super) offer: Offer,
    pub(super) identity: Identity,
    pub(super) endpoint: Endpoint,
    pub(super) local_address: SocketAddr,
    // Whether the endpoint bound its own port, as opposed to using a socket from the application.
    pub(super) owns_port: bool,
    pub(super) advertise: Vec<SocketAddr>,
    pub(super) clock: WallClock,
    state_folder: Option<PathBuf>,
    meshes: Mutex<BTreeMap<MeshId, Arc<MeshEntry>>>,
    // The meshes that are joined or being joined, to prevent a second join.
    reserved: Mutex<BTreeSet<MeshId>>,
    gate: Mutex<Gate>,
    started: Instant,
    pub(super) pool: Pool,
    pub(super) nat: Option<Nat>,
    // Taken when the node closes, which frees its port.
    websocket: Mutex<Option<OwnListener>>,
    // Distinguishes this process from a clone, which is another process with this node's identity.
    pub(super) process_token: [u8; 16],
    pub(super) clone_reported: Mutex<Option<Instant>>,
    // Counts the changes of the machine's network.
    pub(super) network: watch::Sender<u64>,
    // One task per connection, plus the accept loop and the network watcher.
    tasks: Mutex<JoinSet<()>>,
}

/// The state of a joined mesh that admission needs.
pub(crate) struct MeshEntry {
    pub(super) admission: Admission,
    pub(super) inbox: mpsc::Sender<Arrival>,
    pub(super) registry: Arc<Registry>,
    pub(super) listeners: Arc<Listeners>,
    pub(super) relays: Arc<Relays>,
    reinstatements: Option<Box<Reinstatements>>,
    is_public: bool,
}

/// Finds the entry of the keyring that reinstates the holder of an expelled certificate.
type Reinstatements = dyn Fn(&MemberCertificate) -> Option<Bytes> + Send + Sync;

impl MeshEntry {
    pub(crate) const fn new(
        admission: Admission,
        inbox: mpsc::Sender<Arrival>,
        registry: Arc<Registry>,
        listeners: Arc<Listeners>,
        relays: Arc<Relays>,
    ) -> Self {
        Self { admission, inbox, registry, listeners, relays, reinstatements: None, is_public: false }
    }

    pub(crate) fn with_reinstatements(
        self,
        find: impl Fn(&MemberCertificate) -> Option<Bytes> + Send + Sync + 'static,
    ) -> Self {
        Self { reinstatements: Some(Box::new(find)), ..self }
    }

    /// Marks a mesh that needs no secret, and must therefore be kept from the pages of other sites.
    pub(crate) fn public(self) -> Self {
        Self { is_public: true, ..self }
    }

    pub(super) fn reinstatement(&self, shown: &MemberCertificate) -> Option<Bytes> {
        self.reinstatements.as_ref()?(shown)
    }

    pub(crate) const fn admission(&self) -> &Admission {
        &self.admission
    }

    pub(crate) const fn relays(&self) -> &Arc<Relays> {
        &self.relays
    }
}

impl NodeState {
    pub(super) fn new(setup: NodeSetup) -> Self {
        let NodeSetup { identity, endpoint, owns_port, offer, advertise, clock, websocket, state_folder } =
            setup;
        let has_network = owns_port && network::matters(endpoint.local_address());
        Self {
            nat: has_network.then(|| Nat::new(&endpoint, &advertise)),
            websocket: Mutex::new(websocket),
            id: identity.node_id(),
            offer,
            identity,
            local_address: endpoint.local_address(),
            endpoint,
            owns_port,
            advertise,
            clock,
            state_folder,
            meshes: Mutex::default(),
            reserved: Mutex::default(),
            gate: Mutex::new(Gate::new()),
            started: Instant::now(),
            pool: Pool::default(),
            process_token: rand::random(),
            clone_reported: Mutex::default(),
            network: watch::Sender::new(0),
            tasks: Mutex::default(),
        }
    }

    /// Runs a task for as long as the node lives.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.lock(&self.tasks);
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task.boxed());
    }

    pub(super) fn abort_tasks(&self) {
        self.lock(&self.tasks).abort_all();
    }

    /// Aborts the tasks and waits until they have ended.
    pub(super) async fn shut_down_tasks(&self) {
        let mut tasks = std::mem::take(&mut *self.lock(&self.tasks));
        tasks.shutdown().await;
    }

    /// Returns the current URL of this node's WebSocket listener, if it has one.
    pub(crate) fn websocket_url(&self) -> Option<WebSocketUrl> {
        self.lock(&self.websocket).as_ref().map(|listener| listener.url(&self.advertise))
    }

    /// Returns the number of sockets of this node's WebSocket listener, if it has one.
    pub(crate) fn open_websockets(&self) -> Option<u64> {
        self.lock(&self.websocket).as_ref().map(OwnListener::open_sockets)
    }

    pub(super) fn close_websockets(&self) {
        self.lock(&self.websocket).take();
    }

    /// Returns the time since the node started, which admission uses as its clock.
    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn gate(&self) -> MutexGuard<'_, Gate> {
        self.lock(&self.gate)
    }

    pub(crate) fn mesh(&self, mesh: &MeshId) -> Option<Arc<MeshEntry>> {
        self.lock(&self.meshes).get(mesh).cloned()
    }

    fn change_meshes<T>(&self, change: impl FnOnce(&mut BTreeMap<MeshId, Arc<MeshEntry>>) -> T) -> T {
        let mut meshes = self.lock(&self.meshes);
        if let Some(listener) = &*self.lock(&self.websocket) {
            // No page may get in between the change and its consequence.
            listener.set_protection(Protection::Unknown);
            let result = change(&mut meshes);
            listener.set_protection(Protection::of(meshes.values().map(|mesh| mesh.is_public)));
            return result;
        }
        change(&mut meshes)
    }

    pub(crate) fn meshes(&self) -> Vec<Arc<MeshEntry>> {
        self.lock(&self.meshes).values().cloned().collect()
    }

    pub(crate) const fn id(&self) -> NodeId {
        self.id
    }

    pub(crate) const fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) const fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    pub(crate) const fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// Returns the folder in which short-lived joins record their runs.
    pub(crate) fn state_folder(&self) -> Option<&Path> {
        self.state_folder.as_deref()
    }

    pub(crate) const fn owns_port(&self) -> bool {
        self.owns_port
    }

    pub(crate) fn advertise(&self) -> &[SocketAddr] {
        &self.advertise
    }

    pub(crate) const fn clock(&self) -> &WallClock {
        &self.clock
    }

    pub(crate) const fn pool(&self) -> &Pool {
        &self.pool
    }

    pub(crate) const fn nat(&self) -> Option<&Nat> {
        self.nat.as_ref()
    }

    pub(crate) const fn network(&self) -> &watch::Sender<u64> {
        &self.network
    }

    fn lock<'a, T>(&self, mutex: &'a Mutex<T>) -> MutexGuard<'a, T> {
        mutex.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The exclusive right to join a mesh on a node, released on drop.
pub(crate) struct Reservation {
    state: Arc<NodeState>,
    mesh: MeshId,
}

impl Reservation {
    pub(crate) fn new(state: Arc<NodeState>, mesh: MeshId, name: &MeshName) -> Result<Self, JoinError> {
        if !state.lock(&state.reserved).insert(mesh) {
            return Err(JoinError::AlreadyJoined { mesh: name.as_str().to_owned() });
        }
        Ok(Self { state, mesh })
    }

    /// Starts admitting peers to the mesh.
    pub(crate) fn open(&self, entry: Arc<MeshEntry>) {
        self.state.change_meshes(|meshes| meshes.insert(self.mesh, entry));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.state.change_meshes(|meshes| meshes.remove(&self.mesh));
        self.state.lock(&self.state.reserved).remove(&self.mesh);
    }
}
