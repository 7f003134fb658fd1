//! The resolver for a `ws://` or `wss://` URL, which finds the member that listens there.

use std::fmt;
use std::sync::Arc;

use peerchannel_resolver::{BoxFuture, Found, MeshKey, Resolver, ResolverError};
use peerchannel_wire::{RelayAddress, WebSocketUrl};

use crate::net::{NodeState, WebSockets, identify};

/// Asks on every lookup who answers at a URL, so that a listener that restarts with a new key is found again.
pub(super) struct WebSocketResolver {
    url: WebSocketUrl,
    node: Arc<NodeState>,
    websockets: Arc<WebSockets>,
}

impl WebSocketResolver {
    pub(super) fn new(url: WebSocketUrl, node: Arc<NodeState>, websockets: Arc<WebSockets>) -> Self {
        websockets.configure(url.clone());
        Self { url, node, websockets }
    }
}

impl fmt::Debug for WebSocketResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WebSocketResolver({})", self.url)
    }
}

impl Resolver for WebSocketResolver {
    fn resolve(&self, _mesh: MeshKey, _max: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        Box::pin(async {
            let node = identify(&self.websockets, &self.node, &self.url).await;
            let node = node.map_err(|reason| ResolverError::Unreachable { what: self.describe(), reason })?;
            Ok(vec![Found { node: Some(node), addresses: vec![RelayAddress::UNKNOWN.to_entry()] }])
        })
    }

    fn describe(&self) -> String {
        self.url.to_string()
    }
}
