//! Introduction frames, which connect two members that cannot dial each other.

use std::net::SocketAddr;

use bytes::Bytes;

use crate::address::{NodeAddress, is_dialable, socket_from_proto, socket_to_proto};
use crate::error::DecodeError;
use crate::generated as proto;
use crate::id::NodeId;

/// A request that a member open a network path to the requesting node. It is used if that member cannot be
/// dialed, for example because it is behind a NAT (docs/protocol.md section 5.11).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Introduce {
    /// A number that identifies the request. The `Introduced` reply echoes it.
    pub nonce: u64,
    /// The target of the introduction.
    pub node: NodeId,
    /// The node that requests the introduction.
    pub caller: NodeId,
    /// The caller's address. The caller's neighbor fills in the address that it observes.
    pub seen: Option<SocketAddr>,
    /// Whether the requesting node claims to have accepted inbound connections before. If so, the target of
    /// the request can dial it.
    pub dialable: bool,
}

impl Introduce {
    pub(crate) fn to_proto(&self) -> proto::Introduce {
        proto::Introduce {
            nonce: self.nonce,
            node: Bytes::copy_from_slice(self.node.as_bytes()),
            caller: Bytes::copy_from_slice(self.caller.as_bytes()),
            seen: self.seen.as_ref().map(socket_to_proto),
            dialable: self.dialable,
        }
    }

    pub(crate) fn from_proto(message: &proto::Introduce) -> Result<Self, DecodeError> {
        let seen = message.seen.as_ref().map(socket_from_proto).transpose()?.filter(is_dialable);
        Ok(Self {
            nonce: message.nonce,
            node: NodeId::decode("node", &message.node)?,
            caller: NodeId::decode("caller", &message.caller)?,
            seen,
            dialable: message.dialable,
        })
    }
}

/// Answers an [`Introduce`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Introduced {
    /// The nonce of the request.
    pub nonce: u64,
    /// The target, with its address as observed by one of its neighbors.
    pub node: NodeAddress,
}

impl Introduced {
    pub(crate) fn to_proto(&self) -> proto::Introduced {
        proto::Introduced { nonce: self.nonce, node: Some(self.node.to_proto()) }
    }

    pub(crate) fn from_proto(message: &proto::Introduced) -> Result<Self, DecodeError> {
        let node = message.node.as_ref().ok_or(DecodeError::Missing("node address"))?;
        Ok(Self { nonce: message.nonce, node: NodeAddress::from_proto(node)? })
    }
}
