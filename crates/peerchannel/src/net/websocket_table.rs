//! Connections to members over WebSockets, and the table of the members that accept them (docs/protocol.md
//! section 8.8).
//!
//! Every connection has a WebSocket of its own. Only a node that has no UDP, or was given a `ws://` URL as a
//! resolver, opens any.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use peerchannel_wire::{MemberRecord, NodeId, RelayAddress, WebSocketUrl};
use tokio::sync::watch;

/// Maximum number of members whose URLs are remembered. A node needs only a few of them at a time.
const MEMBERS_MAX: usize = 32;

/// A member that advertises a WebSocket listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WebSocketMember {
    pub(crate) node: NodeId,
    pub(crate) url: WebSocketUrl,
    /// The UDP address at which other members reach its relay. `None` if it listens on loopback.
    pub(crate) relay: Option<RelayAddress>,
    /// Whether it counts as alive. A failed one is remembered, because this node may have been offline.
    pub(crate) is_alive: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Table {
    /// The configured URLs, and the node that last answered at each.
    configured: BTreeMap<WebSocketUrl, Option<NodeId>>,
    /// Oldest first.
    members: Vec<WebSocketMember>,
}

impl Table {
    /// Returns the URL of a node. A configured URL is preferred, since it is known to work from here.
    fn url_of(&self, node: NodeId) -> Option<&WebSocketUrl> {
        let configured = self.configured.iter().find(|(_, answered)| **answered == Some(node));
        configured.map(|(url, _)| url).or_else(|| Some(&self.members.iter().find(|it| it.node == node)?.url))
    }

    /// Iterates over the advertised listeners, each with the URL at which this node reaches it.
    pub(crate) fn members(&self) -> impl Iterator<Item = WebSocketMember> {
        let reached = |member: &WebSocketMember| {
            Some(WebSocketMember { url: self.url_of(member.node)?.clone(), ..*member })
        };
        self.members.iter().filter_map(reached)
    }
}

/// The WebSocket listeners that this node knows in one mesh.
#[derive(Debug, Default)]
pub(crate) struct WebSockets {
    table: watch::Sender<Table>,
}

impl WebSockets {
    /// Adds a URL that the application gave.
    pub(crate) fn configure(&self, url: WebSocketUrl) {
        self.table.send_modify(|table| _ = table.configured.entry(url).or_default());
    }

    /// Returns whether this node dials members over WebSockets.
    pub(crate) fn are_used(&self) -> bool {
        !peerchannel_runtime::HAS_UDP || !self.table.borrow().configured.is_empty()
    }

    /// Records a member's latest record and status.
    pub(crate) fn note_member(&self, record: &MemberRecord, is_alive: bool) {
        let Some(url) = record.websocket_url().cloned() else { return };
        let facts = record.facts();
        let direct = RelayAddress::split(&facts.addresses).0;
        // Members that share a LAN with the listener may be unable to reach its public address.
        let named = direct.iter().find(|address| url.host().parse() == Ok(address.ip()));
        let relay = named.into_iter().chain(&direct).copied().find_map(RelayAddress::new);
        let member = WebSocketMember { node: facts.node, url, relay, is_alive };
        self.table.send_if_modified(|Table { members, .. }| {
            if members.contains(&member) {
                return false;
            }
            members.retain(|other| other.node != member.node);
            members.push(member);
            if members.len() > MEMBERS_MAX {
                members.remove(members.iter().position(|other| !other.is_alive).unwrap_or(MEMBERS_MAX));
            }
            true
        });
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Table> {
        self.table.subscribe()
    }

    /// Returns the configured URLs at which a node has answered.
    pub(crate) fn working_urls(&self) -> Vec<WebSocketUrl> {
        let table = self.table.borrow();
        table.configured.iter().filter(|(_, node)| node.is_some()).map(|(url, _)| url.clone()).collect()
    }

    /// Returns the node that last answered at a configured URL.
    pub(super) fn node_at(&self, url: &WebSocketUrl) -> Option<NodeId> {
        self.table.borrow().configured.get(url).copied().flatten()
    }

    pub(super) fn note_node_at(&self, url: WebSocketUrl, node: NodeId) {
        self.table.send_modify(|table| _ = table.configured.insert(url, Some(node)));
    }

    pub(super) fn url_of(&self, node: NodeId) -> Option<WebSocketUrl> {
        self.table.borrow().url_of(node).cloned()
    }

    /// Returns the listener of the member whose relay has the UDP address `address`.
    pub(super) fn of_relay(&self, address: SocketAddr) -> Option<WebSocketMember> {
        let table = self.table.borrow();
        let members = table.members().filter(|member| member.relay.map(RelayAddress::get) == Some(address));
        members.max_by_key(|member| member.is_alive)
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{Epoch, MemberFacts, MemberName, Signature};

    use super::*;

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 32])
    }

    fn record(n: u8, url: &str, addresses: &[&str]) -> MemberRecord {
        let mut facts = MemberFacts::new(id(n), Epoch::new(1).unwrap(), 0, MemberName::default());
        facts.addresses = addresses.iter().map(|address| address.parse().unwrap()).collect();
        facts.unsigned().with_websocket_url(&url.parse().unwrap()).sign(Signature::from_bytes([0; 64]))
    }

    #[test]
    fn relay_address_is_the_one_in_the_url_or_else_the_first() {
        let addresses = ["127.0.0.1:1", "192.0.2.1:2", "10.0.0.1:3"];
        for (url, expected) in [("ws://10.0.0.1", "10.0.0.1:3"), ("wss://a.example", "192.0.2.1:2")] {
            let websockets = WebSockets::default();
            websockets.note_member(&record(1, url, &addresses), true);
            assert_eq!(websockets.of_relay(expected.parse().unwrap()).unwrap().node, id(1));
        }
    }

    #[test]
    fn full_table_replaces_only_failed_members() {
        let websockets = WebSockets::default();
        for n in 0..40 {
            websockets.note_member(&record(n, "ws://a", &[]), n != 5);
        }
        let known: Vec<u8> = (0..40).filter(|n| websockets.url_of(id(*n)).is_some()).collect();
        assert_eq!(known, (0..=32).filter(|n| *n != 5).collect::<Vec<_>>());
    }
}
