//! The options of one outgoing connection.

use std::net::SocketAddr;

use peerchannel_wire::NodeId;

use crate::tunnel::Tunnel;

/// The target and options for [`Endpoint::dial`](crate::Endpoint::dial).
#[derive(Debug, Clone, Copy)]
#[must_use = "it does nothing until it is given to an endpoint"]
pub struct Dial<'a> {
    pub(crate) target: Target<'a>,
    pub(crate) expected: Option<NodeId>,
    pub(crate) protocols: &'a [&'a [u8]],
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Target<'a> {
    Address(SocketAddr),
    Tunnel(&'a Tunnel),
}

impl<'a> Dial<'a> {
    /// Dials a UDP address.
    pub const fn to(address: SocketAddr) -> Self {
        Self { target: Target::Address(address), expected: None, protocols: &[] }
    }

    /// Dials through a tunnel of the same endpoint.
    pub const fn through(tunnel: &'a Tunnel) -> Self {
        Self { target: Target::Tunnel(tunnel), expected: None, protocols: &[] }
    }

    /// Sets the node id that the dialed peer must have. If another node answers, the dial fails before that
    /// node learns this node's id. Default: any node may answer.
    pub const fn expecting(self, expected: Option<NodeId>) -> Self {
        Self { expected, ..self }
    }

    /// Sets the ALPN protocols to offer in the handshake. Default: the endpoint's
    /// [`alpn`](crate::EndpointConfig::alpn).
    pub const fn protocols(self, protocols: &'a [&'a [u8]]) -> Self {
        Self { protocols, ..self }
    }
}
