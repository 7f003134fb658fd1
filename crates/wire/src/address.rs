//! The network addresses of a node.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use bytes::{Bytes, BytesMut};

use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::NodeId;
use crate::limits::NODE_ADDRESSES_MAX;

/// A node and the socket addresses at which it can be dialed, best first. Peers also send this type as a
/// referral, to suggest a third node to dial.
///
/// Invariant: 1 to 16 addresses, none with port 0, none unspecified or multicast.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeAddress {
    node: NodeId,
    addresses: Vec<SocketAddr>,
}

impl NodeAddress {
    /// Creates a node address from the first 16 distinct, dialable addresses. Returns `None` if there is
    /// none.
    #[must_use]
    pub fn new(node: NodeId, addresses: impl IntoIterator<Item = SocketAddr>) -> Option<Self> {
        let mut kept: Vec<SocketAddr> = Vec::new();
        for address in addresses {
            if is_dialable(&address) && !kept.contains(&address) && kept.len() < NODE_ADDRESSES_MAX {
                kept.push(address);
            }
        }
        (!kept.is_empty()).then_some(Self { node, addresses: kept })
    }

    /// Returns the node id.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the addresses, best first. Never empty.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    pub(crate) fn to_proto(&self) -> proto::NodeAddress {
        proto::NodeAddress {
            node: Bytes::copy_from_slice(self.node.as_bytes()),
            addresses: self.addresses.iter().map(socket_to_proto).collect(),
        }
    }

    pub(crate) fn from_proto(message: &proto::NodeAddress) -> Result<Self, DecodeError> {
        let node = NodeId::decode("node address", &message.node)?;
        let addresses = sockets_from_proto(&message.addresses)?;
        Self::new(node, addresses)
            .ok_or(DecodeError::Invalid { field: "node address", why: "no usable socket address" })
    }
}

impl fmt::Debug for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{:?}", self.node.short(), self.addresses)
    }
}

/// Encodes the list of nodes in a directory's reply. A reply has dozens of node ids and addresses, so their
/// encodings share one allocation.
pub(crate) fn nodes_to_proto(nodes: &[NodeAddress]) -> Vec<proto::NodeAddress> {
    let mut bytes = BytesMut::new();
    for node in nodes {
        bytes.extend_from_slice(node.node.as_bytes());
        for address in &node.addresses {
            match address.ip() {
                IpAddr::V4(ip) => bytes.extend_from_slice(&ip.octets()),
                IpAddr::V6(ip) => bytes.extend_from_slice(&ip.octets()),
            }
        }
    }
    let mut bytes = bytes.freeze();
    let mut to_proto = |node: &NodeAddress| {
        let id = bytes.split_to(node.node.as_bytes().len());
        let address = |address: &SocketAddr| {
            let ip = bytes.split_to(if address.is_ipv4() { 4 } else { 16 });
            proto::SocketAddress { ip, port: u32::from(address.port()) }
        };
        proto::NodeAddress { node: id, addresses: node.addresses.iter().map(address).collect() }
    };
    nodes.iter().map(&mut to_proto).collect()
}

/// Returns whether `address` is a valid destination: a unicast host with a nonzero port.
#[must_use]
pub fn is_dialable(address: &SocketAddr) -> bool {
    address.port() != 0
        && match address.ip() {
            IpAddr::V4(ip) => !ip.is_unspecified() && !ip.is_multicast() && !ip.is_broadcast(),
            IpAddr::V6(ip) => !ip.is_unspecified() && !ip.is_multicast(),
        }
}

pub(crate) fn socket_to_proto(address: &SocketAddr) -> proto::SocketAddress {
    let ip = match address.ip() {
        IpAddr::V4(ip) => Bytes::copy_from_slice(&ip.octets()),
        IpAddr::V6(ip) => Bytes::copy_from_slice(&ip.octets()),
    };
    proto::SocketAddress { ip, port: u32::from(address.port()) }
}

pub(crate) fn sockets_from_proto(messages: &[proto::SocketAddress]) -> Result<Vec<SocketAddr>, DecodeError> {
    limit("addresses", messages.len(), NODE_ADDRESSES_MAX)?;
    messages.iter().map(socket_from_proto).collect()
}

pub(crate) fn socket_from_proto(message: &proto::SocketAddress) -> Result<SocketAddr, DecodeError> {
    let port = u16::try_from(message.port)
        .map_err(|_| DecodeError::Invalid { field: "port", why: "above 65535" })?;
    let ip = if let Ok(octets) = <[u8; 4]>::try_from(&message.ip[..]) {
        IpAddr::from(octets)
    } else if let Ok(octets) = <[u8; 16]>::try_from(&message.ip[..]) {
        IpAddr::from(octets)
    } else {
        return Err(DecodeError::Invalid { field: "ip", why: "neither 4 nor 16 bytes" });
    };
    Ok(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undialable_and_duplicate_addresses_are_dropped() {
        let node = NodeId::from_bytes([1; 32]);
        let parse = |text: &str| text.parse::<SocketAddr>().unwrap();
        let given = ["0.0.0.0:1", "127.0.0.1:0", "224.0.0.1:5", "127.0.0.1:7", "127.0.0.1:7", "[::1]:7"];
        let address = NodeAddress::new(node, given.map(parse)).unwrap();
        assert_eq!(address.addresses(), [parse("127.0.0.1:7"), parse("[::1]:7")]);
        assert_eq!(NodeAddress::new(node, [parse("0.0.0.0:1")]), None);
    }

    #[test]
    fn node_address_round_trips() {
        let address =
            NodeAddress::new(NodeId::from_bytes([2; 32]), ["[fe80::1]:4".parse().unwrap()]).unwrap();
        assert_eq!(NodeAddress::from_proto(&address.to_proto()), Ok(address));
    }

    #[test]
    fn encoding_a_list_of_node_addresses_equals_encoding_each_one_separately() {
        let parse = |text: &str| text.parse::<SocketAddr>().unwrap();
        let nodes: Vec<NodeAddress> = [["192.0.2.7:1", "[2001:db8::7]:2"], ["[::1]:3", "127.0.0.1:4"]]
            .iter()
            .zip(1..)
            .filter_map(|(at, id)| NodeAddress::new(NodeId::from_bytes([id; 32]), at.map(parse)))
            .collect();
        assert_eq!(nodes_to_proto(&nodes), nodes.iter().map(NodeAddress::to_proto).collect::<Vec<_>>());
    }
}
