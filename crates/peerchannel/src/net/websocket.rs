//! Connections to members through their WebSocket listeners.

use std::sync::Arc;

use peerchannel_nat::WebSocketLink;
use peerchannel_transport::{Connection, Dial};
use peerchannel_wire::{NodeId, WebSocketUrl};

use super::admit;
use super::state::NodeState;
use super::websocket_table::WebSockets;

/// Finds out which node answers at a configured URL. The connection is pooled for the dial that follows.
pub(crate) async fn identify(
    websockets: &WebSockets,
    node: &Arc<NodeState>,
    url: &WebSocketUrl,
) -> Result<NodeId, String> {
    let known = websockets.node_at(url);
    if let Some(known) = known.filter(|known| !node.pool.all(*known).is_empty()) {
        return Ok(known);
    }
    let connection = connect(node, url, None, &[]).await?;
    let peer = connection.peer();
    websockets.note_node_at(url.clone(), peer);
    match node.pool.add(connection.clone()) {
        Some(usage) => node.spawn(admit::serve(node.clone(), connection, usage.uses().clone())),
        None => connection.close(peerchannel_transport::CloseReason::Duplicate),
    }
    Ok(peer)
}

/// Opens a WebSocket and a connection through it, with the given ALPN protocols or else the default one. The
/// socket closes with the connection.
pub(super) async fn connect(
    node: &NodeState,
    url: &WebSocketUrl,
    expected: Option<NodeId>,
    protocols: &[&[u8]],
) -> Result<Connection, String> {
    let link = WebSocketLink::connect_to(&node.endpoint, url).await.map_err(|error| error.to_string())?;
    let dial = Dial::through(link.tunnel()).expecting(expected).protocols(protocols);
    let connection = node.endpoint.dial(dial).await.map_err(|error| match error {
        peerchannel_transport::ConnectError::ProtocolMismatch { .. } => {
            "it is no member of this version; give a directory as service:KEY@HOST:PORT".to_owned()
        }
        error => error.to_string(),
    })?;
    node.spawn(link.carry(connection.clone()));
    Ok(connection)
}
