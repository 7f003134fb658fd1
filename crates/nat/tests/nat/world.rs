//! The test fixture: a simulated network with one relay, and with clients behind NATs.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_nat::{Relay, RelayLimits, RelaySession, SessionError, Traversal};
use peerchannel_security::Identity;
use peerchannel_simnet::{Conditions, Network, Socket};
use peerchannel_transport::{Connection, DatagramSocket, Endpoint, EndpointConfig, Path};
use peerchannel_wire::{MeshKey, NodeId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

pub(crate) const MESH: MeshKey = MeshKey::from_bytes([1; 32]);

/// The one mesh that the relay does not serve.
pub(crate) const UNSERVED: MeshKey = MeshKey::from_bytes([9; 32]);

pub(crate) fn relay_address() -> SocketAddr {
    ([192, 0, 2, 1], 4400).into()
}

pub(crate) struct World {
    pub(crate) network: Network,
    pub(crate) relay: Relay,
    /// Whether datagrams between clients are dropped.
    blocked: Arc<AtomicBool>,
}

pub(crate) struct Client {
    pub(crate) id: NodeId,
    pub(crate) endpoint: Endpoint,
    pub(crate) traversal: Traversal,
    pub(crate) session: RelaySession,
}

impl World {
    /// Creates a network with a relay. Direct paths are initially blocked.
    pub(crate) fn new(limits: RelayLimits) -> Self {
        let network = Network::new(1, Conditions::default(), |_, _| Duration::from_millis(10));
        let socket = Arc::new(network.socket(relay_address()));
        let endpoint =
            Endpoint::with_socket(&Identity::generate(), EndpointConfig::default(), socket).unwrap();
        let relay = Relay::new(limits);
        tokio::spawn(serve(endpoint, relay.clone()));
        Self { network, relay, blocked: Arc::new(AtomicBool::new(true)) }
    }

    pub(crate) fn block_direct_paths(&self, blocked: bool) {
        self.blocked.store(blocked, Ordering::Relaxed);
    }

    pub(crate) async fn client(&self, host: u8) -> Client {
        let client = self.guest(host, MESH).await.unwrap();
        client.session.accept_offers();
        client
    }

    /// Creates a relay client that does not accept path offers, so other clients cannot reach it.
    pub(crate) async fn guest(&self, host: u8, mesh: MeshKey) -> Result<Client, SessionError> {
        let (inside, identity) = (SocketAddr::from(([10, 0, host, 2], 4000)), Identity::generate());
        self.network.put_behind_router(inside, ([198, 51, host, 1], 4000).into());
        let socket =
            Arc::new(Filtered { socket: self.network.socket(inside), blocked: self.blocked.clone() });
        let endpoint = Endpoint::with_socket(&identity, EndpointConfig::default(), socket).unwrap();
        let stream = endpoint.connect(relay_address(), None).await.unwrap().open_control().await.unwrap();
        let traversal = Traversal::new(&endpoint);
        let session = traversal.open_session(stream, mesh, None).await?;
        Ok(Client { id: identity.node_id(), endpoint, traversal, session })
    }
}

pub(crate) async fn serve(endpoint: Endpoint, relay: Relay) {
    while let Some(connection) = endpoint.accept().await {
        let relay = relay.clone();
        tokio::spawn(async move {
            if let Ok(stream) = connection.accept_control().await {
                relay.serve(stream, |mesh| *mesh != UNSERVED).await;
            }
        });
    }
}

impl Client {
    /// Connects to `other` and returns both ends of the connection.
    pub(crate) async fn connect(&self, other: &Self) -> [Connection; 2] {
        let path = self.traversal.reach(other.id, &self.session).await.unwrap();
        let (dialed, accepted) = tokio::join!(path.connect(), other.endpoint.accept());
        [dialed.unwrap(), accepted.unwrap()]
    }
}

/// Sends `chunks` numbered chunks of 1,000 bytes with a pause after each, and checks what arrives.
pub(crate) async fn transfer([from, to]: &[Connection; 2], chunks: u32, pause: Duration) {
    let chunk = |number: u32| number.to_le_bytes().repeat(250);
    let send = async {
        let mut control = from.open_control().await.unwrap();
        control.send(Bytes::from_static(&[0])).await.unwrap();
        let mut stream = control.into_bytes().unwrap();
        for number in 0..chunks {
            stream.write_all(&chunk(number)).await.unwrap();
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
        stream.finish().await.unwrap();
    };
    let receive = async {
        let mut control = to.accept_control().await.unwrap();
        control.recv().await.unwrap();
        let mut received = Vec::new();
        control.into_bytes().unwrap().read_to_end(&mut received).await.unwrap();
        assert!(received == (0..chunks).flat_map(chunk).collect::<Vec<_>>());
    };
    tokio::join!(send, receive);
}

/// Waits until both ends of a connection report `path`. Panics if that takes longer than `within`.
pub(crate) async fn until_path(connections: &[Connection; 2], path: Path, within: Duration) {
    let changed = async {
        while connections.iter().any(|connection| connection.path() != path) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(timeout(within, changed).await.is_ok(), "not {path} within {within:?}");
}

fn is_client(address: SocketAddr) -> bool {
    address.to_string().starts_with("198.51.")
}

#[derive(Debug)]
struct Filtered {
    socket: Socket,
    blocked: Arc<AtomicBool>,
}

impl DatagramSocket for Filtered {
    fn local_address(&self) -> io::Result<SocketAddr> {
        self.socket.local_address()
    }

    fn send(&self, to: SocketAddr, datagram: &[u8]) {
        if !is_client(to) || !self.blocked.load(Ordering::Relaxed) {
            self.socket.send(to, datagram);
        }
    }

    fn poll_recv(&self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        self.socket.poll_recv(cx, buffer)
    }
}
