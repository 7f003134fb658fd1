//! Relayed dialing: opening sessions with relays, and connecting to a peer through them.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use peerchannel_nat::{PeerPath, RelaySession, WebSocketError, WebSocketLink, prefer_udp};
use peerchannel_transport::{ConnectError, Connection, Dial};
use peerchannel_wire::{MEMBER_RELAY_ALPN, NodeId, RELAY_ALPN, RelayAddress, WebSocketUrl};
use tokio::task::JoinSet;

use super::opener::{Purpose, run_admission};
use super::state::{MeshEntry, NodeState};
use super::websocket;
use super::websocket_table::WebSocketMember;

/// Maximum number of a peer's relays that one dial tries, equal to the number that a node advertises.
const RELAYS_MAX: usize = 3;

/// The address and expected identity of a relay.
#[derive(Debug, Clone)]
pub(crate) struct RelayTarget {
    /// The relay's UDP address. It is the unspecified address if only a proxy can resolve `host`.
    pub(crate) address: SocketAddr,
    /// The name or IP address for the WebSocket fallback.
    pub(crate) host: String,
    pub(crate) expected: Option<NodeId>,
    /// Whether to try a WebSocket if UDP gets no answer.
    pub(crate) may_use_tcp: bool,
    /// The URL of a member's listener. If it is set, only that is dialed.
    pub(crate) url: Option<WebSocketUrl>,
}

impl RelayTarget {
    /// Creates a target for a relay that another node advertised. The relay may be a member that has no
    /// WebSocket listener.
    pub(crate) fn named(address: SocketAddr, mesh: &MeshEntry) -> Self {
        if let Some(member) = mesh.relays.websockets.of_relay(address)
            && !mesh.relays.has_udp()
        {
            return Self::of_member(member);
        }
        let host = address.ip().to_string();
        let may_use_tcp = !mesh.relays.has_udp();
        Self { address, host, expected: None, may_use_tcp, url: None }
    }

    /// Creates a target for the relay of a member with a WebSocket listener.
    pub(crate) fn of_member(WebSocketMember { node, url, relay, .. }: WebSocketMember) -> Self {
        let address = relay.map_or_else(|| (Ipv4Addr::UNSPECIFIED, url.port()).into(), RelayAddress::get);
        Self { address, host: url.host().to_owned(), expected: Some(node), may_use_tcp: true, url: Some(url) }
    }
}

/// Returns the mesh's session with a relay, opening one if needed.
pub(crate) async fn relay_session(
    node: &NodeState,
    mesh: &MeshEntry,
    target: &RelayTarget,
) -> Result<RelaySession, String> {
    let slot = mesh.relays.slot(target.address);
    let mut slot = slot.lock().await;
    let is_expected =
        |session: &RelaySession| target.expected.is_none_or(|expected| expected == session.relay());
    if let Some(session) = slot.upgrade().filter(is_expected) {
        return Ok(session);
    }
    let nat = node.nat.as_ref().ok_or("this node uses no relays")?;
    let (connection, websocket) = match &target.url {
        Some(url) => (websocket::connect(node, url, target.expected, &[MEMBER_RELAY_ALPN]).await?, None),
        None => connect(node, mesh, target).await.map_err(|error| error.to_string())?,
    };
    mesh.relays.set_proxy_failure(None);
    if connection.peer() == node.id {
        return Err("that is this node".to_owned());
    }
    let stream = if connection.protocol().as_deref() == Some(MEMBER_RELAY_ALPN) {
        run_admission(node, mesh, &connection, Purpose::Bytes).await.map_err(|ended| ended.to_string())?.0
    } else {
        connection.open_control().await.map_err(|lost| lost.to_string())?
    };
    let session = nat.traversal.open_session(stream, mesh.relays.mesh, websocket).await;
    let session = session.map_err(|error| error.to_string())?;
    *slot = session.downgrade();
    Ok(session)
}

async fn connect(
    node: &NodeState,
    mesh: &MeshEntry,
    target: &RelayTarget,
) -> Result<(Connection, Option<WebSocketLink>), ConnectError> {
    let dial = async |dial: Dial<'_>| {
        node.endpoint.dial(dial.expecting(target.expected).protocols(&[RELAY_ALPN, MEMBER_RELAY_ALPN])).await
    };
    let udp = async { Ok((dial(Dial::to(target.address)).await?, None)) };
    let websocket = async {
        target.may_use_tcp.then_some(())?;
        let link = WebSocketLink::connect(&node.endpoint, &target.host, target.address.port()).await;
        mesh.relays.set_proxy_failure(link.as_ref().err().and_then(WebSocketError::proxy_failure));
        let link = link.inspect_err(|error| tracing::debug!(%error, "no fallback for UDP")).ok()?;
        Some((dial(Dial::through(link.tunnel())).await.ok()?, Some(link)))
    };
    let is_silence =
        |error: &_| matches!(error, ConnectError::NoAnswer { .. } | ConnectError::InvalidAddress { .. });
    prefer_udp(udp, websocket, is_silence).await
}

/// Connects to a peer through its relays or this node's own. Uses the first relay through which the peer
/// answers.
pub(super) async fn connect_through_relays(
    node: Arc<NodeState>,
    mesh: Arc<MeshEntry>,
    peer: NodeId,
    relays: Vec<SocketAddr>,
) -> Option<Connection> {
    node.nat.as_ref()?;
    let mut attempts = JoinSet::new();
    for address in relays.iter().copied().take(RELAYS_MAX) {
        let node = node.clone();
        let mesh = mesh.clone();
        attempts.spawn(async move {
            let session = relay_session(&node, &mesh, &RelayTarget::named(address, &mesh)).await;
            let session =
                session.inspect_err(|error| tracing::debug!(%address, error, "no relay session")).ok()?;
            reach(node, peer, session).await
        });
    }
    // Also try this node's home relays: the peer may have connected to one since it advertised its list.
    attempts.spawn(async move {
        let mut attempts = JoinSet::new();
        for home in mesh.relays.await_homes().await {
            if !home.address.map(RelayAddress::get).is_some_and(|address| relays.contains(&address)) {
                attempts.spawn(reach(node.clone(), peer, home.session));
            }
        }
        first(attempts).await
    });
    first(attempts).await?.connect().await.ok()
}

async fn reach(node: Arc<NodeState>, peer: NodeId, session: RelaySession) -> Option<PeerPath> {
    node.nat.as_ref()?.traversal.reach(peer, &session).await.ok()
}

/// Returns the result of the first successful attempt, and aborts the others.
pub(crate) async fn first<T: 'static>(mut attempts: JoinSet<Option<T>>) -> Option<T> {
    while let Some(ended) = attempts.join_next().await {
        if let Ok(Some(result)) = ended {
            return Some(result);
        }
    }
    None
}
