//! A node: one UDP port and one identity, in any number of meshes.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use peerchannel_runtime::HAS_FILES;
use peerchannel_security::{CertificateError, EpochSource, Identity, IdentityFile, Offer};
use peerchannel_transport::{CongestionControl, DatagramSocket, Endpoint, EndpointConfig};
use peerchannel_wire::{Features, MEMBER_RELAY_ALPN, NodeId, is_dialable};

use crate::credentials::CertificateFiles;
use crate::net::{LocalNode, NodeSetup, OwnListener, TlsFiles, WebSocketOptions};
use crate::platform::runs::default_state_folder;
use crate::platform::{WallClock, blocking};
use crate::types::{CertificateFileError, StartError};

/// Timeout for notifying peers when the node closes. It allows for a few round trips. It is short because a
/// process must exit within 2 s of a shutdown request, and so cannot wait for unanswered dials.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// A builder for a [`Node`]: set options, then call [`start`](Self::start).
#[derive(Debug, Default)]
#[must_use = "options do nothing until `start`"]
pub struct NodeOptions {
    listen: Option<SocketAddr>,
    socket: Option<Arc<dyn DatagramSocket>>,
    advertise: Vec<SocketAddr>,
    identity: IdentityChoice,
    state_folder: Option<PathBuf>,
    withheld: Features,
    congestion_control: CongestionControl,
    relays: Option<bool>,
    websocket: Option<WebSocketOptions>,
    low_power: bool,
    clock: WallClock,
    #[cfg(feature = "port-mapping")]
    maps_port: bool,
}

#[derive(Debug, Default)]
enum IdentityChoice {
    #[default]
    Ephemeral,
    Key(Box<Identity>),
    File(PathBuf),
}

impl NodeOptions {
    /// Returns the default options: a free port on all interfaces, and a new identity.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the UDP address to listen on; port 0 picks a free port. Default: a free port on all interfaces.
    pub fn listen(mut self, address: SocketAddr) -> Self {
        self.listen = Some(address);
        self
    }

    /// Replaces the operating system's socket with a custom one, such as a proxy, a tunnel or a simulated
    /// network. `listen` is then ignored. The socket's own address is advertised unless
    /// [`advertise`](Self::advertise) gives one. Default: a UDP socket.
    ///
    /// A node with a custom socket uses no relays.
    ///
    /// The whole node follows tokio's clock, so under `tokio::time::pause` a mesh runs in virtual time. Only
    /// epochs, publish times and storage times use the [wall clock](Self::wall_clock).
    pub fn socket(mut self, socket: impl DatagramSocket) -> Self {
        self.socket = Some(Arc::new(socket));
        self
    }

    /// Sets a custom wall clock, for testing clock skew and clock jumps. The clock provides the timestamps of
    /// epochs, messages, stored data and cursors, but certificates and tickets are not checked against it.
    /// Default: the system clock.
    pub fn wall_clock(mut self, now: impl Fn() -> SystemTime + Send + Sync + 'static) -> Self {
        self.clock = WallClock::custom(now);
        self
    }

    /// Adds an address to advertise to other nodes, such as a forwarded port. May be called repeatedly.
    /// Default: the interface addresses.
    pub fn advertise(mut self, address: SocketAddr) -> Self {
        self.advertise.push(address);
        self
    }

    /// Loads the node's identity from a file, which is created if it is missing and locked while in use.
    /// Default: none, and a new identity for each process.
    pub fn identity(mut self, path: impl Into<PathBuf>) -> Self {
        self.identity = IdentityChoice::File(path.into());
        self
    }

    /// Sets the folder in which a node with an [identity file](Self::identity) persists its state: its
    /// epochs, the addresses of members, and a lock. The folder is created if it is missing. Default: beside
    /// the identity file, or no persistent state if that folder is read-only.
    ///
    /// A join with [`Role::Transient`](crate::membership::Role::Transient) also records its last messages there, with or
    /// without an identity file, so that readers get those of the next run after them. For that, the default is
    /// `peerchannel` in the user's state folder, such as `~/.local/state`, unless the node has a custom
    /// [socket](Self::socket).
    pub fn state_folder(mut self, folder: impl Into<PathBuf>) -> Self {
        self.state_folder = Some(folder.into());
        self
    }

    /// Sets an identity that the program stores itself. Default: a new identity for each process.
    ///
    /// Without an identity file, the node derives its epoch (the number of each join) from the wall clock. If
    /// the clock is set back before a restart, the new epoch may be too low. The node then rejoins with an
    /// epoch above the last one that the mesh knows.
    pub fn identity_key(mut self, identity: Identity) -> Self {
        self.identity = IdentityChoice::Key(Box::new(identity));
        self
    }

    /// Sets the optional protocol features that this node offers; default: all that this release supports.
    ///
    /// A node that offers fewer features behaves like an earlier release, and with [`Features::NONE`] like
    /// the first release. Use this to perform or test a rolling upgrade or rollback in two steps, changing
    /// the software and the features separately. Unknown feature bits are not offered.
    pub fn offer(mut self, features: Features) -> Self {
        self.withheld = !features;
        self
    }

    /// Sets the congestion control algorithm. Default: [`CongestionControl::LossTolerant`].
    pub fn congestion_control(mut self, algorithm: CongestionControl) -> Self {
        self.congestion_control = algorithm;
        self
    }

    /// Sets whether this node acts as a relay when other nodes can dial it. A relay helps members behind NATs
    /// with hole punching, and forwards their encrypted packets if that fails. This node relays for up to 256
    /// members, at 20 Mbit/s each. Default: yes, unless the node uses
    /// [low-power connections](Self::low_power_connections).
    pub fn relay_for_others(mut self, relays: bool) -> Self {
        self.relays = Some(relays);
        self
    }

    /// Accepts WebSockets, through which browsers join the node's meshes. The node advertises the listener's
    /// URL to members and in tickets, and [relays](Self::relay_for_others) for its clients. Default: none.
    pub fn websocket(mut self, options: WebSocketOptions) -> Self {
        self.websocket = Some(options);
        self
    }

    /// Sets whether the node's connections send a keep-alive every 27 s instead of every 3 s, in all its
    /// meshes. Both ends then detect a dead idle link within 33.5 s instead of 9.5 s. Connections to nodes of
    /// release 0.2.0 and earlier keep the normal rate. Default: no.
    ///
    /// [`Config::low_power`](crate::Config::low_power) sets this option for a node that its join creates. By
    /// default, such a node does not [relay for others](Self::relay_for_others).
    pub fn low_power_connections(mut self, low_power: bool) -> Self {
        self.low_power = low_power;
        self
    }

    /// Sets whether to ask the NAT gateway to forward this node's port, by PCP, NAT-PMP or UPnP. That opens
    /// the port to the Internet. Default: no.
    #[cfg(feature = "port-mapping")]
    pub fn port_mapping(mut self, maps: bool) -> Self {
        self.maps_port = maps;
        self
    }

    /// Binds the port and starts the node, without joining a mesh.
    ///
    /// Must be called within a tokio runtime. Dropping the future starts nothing.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(self) -> Result<Node, StartError> {
        let relays = self.is_relay();
        if let Some(address) = self.advertise.iter().find(|address| !is_dialable(address)) {
            return Err(StartError::Advertise(*address));
        }
        // A custom socket may be on a network of its own, to which this machine's other runs mean nothing.
        let default_folder = if HAS_FILES && self.socket.is_none() { default_state_folder() } else { None };
        let state_folder = self.state_folder.clone().or(default_folder);
        let (identity, epochs) = match self.identity {
            IdentityChoice::Ephemeral => (Identity::generate(), EpochSource::ephemeral()),
            IdentityChoice::Key(identity) => (*identity, EpochSource::ephemeral()),
            IdentityChoice::File(path) => {
                // Blocking I/O: reads, and may write and sync, a few small files.
                let open = move || match self.state_folder {
                    Some(folder) => IdentityFile::open_with_state(path, folder),
                    None => IdentityFile::open(path),
                };
                let file = blocking(open).await??;
                if !file.is_persistent() {
                    tracing::warn!(
                        "the identity's folder is read-only, so this node forgets its peers when it stops: set a \
                         state folder (state-dir)"
                    );
                }
                (file.identity().clone(), EpochSource::Stored(Box::new(file)))
            }
        };
        let mut config = EndpointConfig::default();
        if let Some(listen) = self.listen {
            config.listen = listen;
        }
        config.close_timeout = CLOSE_TIMEOUT;
        config.low_power = self.low_power;
        let owns_port = self.socket.is_none();
        config.congestion_control = self.congestion_control;
        if owns_port && relays {
            config.other_protocols = vec![MEMBER_RELAY_ALPN.to_vec()];
        }
        let endpoint = match self.socket {
            Some(socket) => Endpoint::with_socket(&identity, config, socket)?,
            None => Endpoint::bind(&identity, config)?,
        };
        let mut offer = Offer::default();
        offer.features = offer.features & !self.withheld;
        let websocket = match self.websocket {
            Some(options) => Some(listen_for_websockets(options, &endpoint).await?),
            None => None,
        };
        let advertise = self.advertise;
        let clock = self.clock;
        let setup =
            NodeSetup { identity, endpoint, owns_port, offer, advertise, clock, websocket, state_folder };
        let local = LocalNode::start(setup, epochs);
        #[cfg(feature = "port-mapping")]
        if self.maps_port {
            local.map_port();
        }
        Ok(Node { local })
    }

    fn is_relay(&self) -> bool {
        self.relays.unwrap_or(!self.low_power || self.websocket.is_some())
    }
}

async fn listen_for_websockets(
    options: WebSocketOptions,
    endpoint: &Endpoint,
) -> Result<OwnListener, StartError> {
    let address = options.listen;
    let read = |files: &TlsFiles| {
        CertificateFiles::read_chain(&files.certificate, &files.key, None).map_err(|error| match error {
            // Its advice names an option that applies only to a mesh's certificate.
            CertificateFileError::Unusable { path, error: CertificateError::PassphraseMissing } => {
                let advice = "give a copy that `openssl pkey -in KEY -out COPY` has decrypted";
                std::io::Error::other(format!("{}: it is encrypted: {advice}", path.display()))
            }
            error => std::io::Error::other(error),
        })
    };
    OwnListener::bind(options, endpoint, read)
        .await
        .map_err(|source| StartError::WebSocket { address, source })
}

/// A node: one UDP port and one identity. It can join any number of meshes, and two nodes share one
/// connection for all meshes they have in common.
///
/// [`Mesh::join`](crate::Mesh::join) creates one for a single mesh. Cheap to clone; the port closes with the
/// last handle and the last mesh.
#[derive(Clone)]
pub struct Node {
    pub(super) local: LocalNode,
}

impl Node {
    /// Starts a node with default options. Dropping the future starts nothing.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start() -> Result<Self, StartError> {
        NodeOptions::new().start().await
    }

    /// Returns a builder for a node with custom options.
    pub fn options() -> NodeOptions {
        NodeOptions::new()
    }

    /// Returns the node's id: its public key.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.local.state().id()
    }

    /// Returns the UDP address that the node listens on.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.local.state().local_address()
    }

    /// Closes every connection and the port, which takes a fraction of a second. Meanwhile a port mapping is
    /// released, for at most 750 ms. Leave the meshes first, or the other members see this node as crashed.
    ///
    /// Dropping the future defers the remaining shutdown until the last handle is dropped.
    pub async fn close(&self) {
        self.local.close().await;
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({} at {})", self.node_id().short(), self.local_address())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_power_node_relays_only_if_told_to() {
        assert!(NodeOptions::new().is_relay());
        assert!(!NodeOptions::new().low_power_connections(true).is_relay());
        assert!(NodeOptions::new().relay_for_others(true).low_power_connections(true).is_relay());
    }
}
