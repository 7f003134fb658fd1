//! The directory protocol: a node's requests to a directory service, and the service's replies.
//!
//! Each client uses one bidirectional stream, on which every request and reply is a varint length followed by
//! one message (docs/protocol.md section 6). A reply echoes the number that the client gave its request. The
//! service identifies a mesh only by its [`MeshKey`]. It identifies a client by the node key that
//! authenticated the connection, so requests carry no sender id.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use crate::address::{NodeAddress, is_dialable, nodes_to_proto, socket_to_proto, sockets_from_proto};
use crate::certificate::MemberCertificate;
use crate::error::{DecodeError, limit};
use crate::frame::encode_framed;
use crate::generated as proto;
use crate::generated::resolver_reply::Kind as ReplyKind;
use crate::generated::resolver_request::Kind as RequestKind;
use crate::id::array;
use crate::limits::{
    LEASE_MAX, LEASE_MIN, NODE_ADDRESSES_MAX, REFUSAL_DETAIL_MAX, RESOLVED_NODES_MAX, RESOLVER_FRAME_MAX,
};

/// The ALPN of this version of the directory protocol (docs/protocol.md section 6).
pub const RESOLVER_ALPN: &[u8] = b"peerchannel-resolver/1";

/// The key by which a directory identifies a mesh: 32 bytes derived one-way from the mesh id, which do not
/// expose the id or the name (protocol.md section 6).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MeshKey([u8; 32]);

impl MeshKey {
    /// Wraps 32 derived bytes; the derivation is in the security crate.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the 32 bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        Ok(Self(array("mesh key", bytes)?))
    }

    fn encode(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

/// Formats the key as 64 hex digits, for resolvers that store it as text.
impl fmt::Display for MeshKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for MeshKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MeshKey({:02x}{:02x}{:02x}{:02x}…)", self.0[0], self.0[1], self.0[2], self.0[3])
    }
}

/// The id of a registration at a directory (16 random bytes). It is not a secret: the node key of the
/// connection authenticates the client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RegistrationId([u8; 16]);

impl RegistrationId {
    /// Wraps 16 bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the 16 bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        Ok(Self(array("registration", bytes)?))
    }

    fn encode(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

impl fmt::Debug for RegistrationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RegistrationId({:02x}{:02x}{:02x}{:02x}…)", self.0[0], self.0[1], self.0[2], self.0[3])
    }
}

/// A node's request to the directory.
///
/// Both sides drop addresses that are not dialable. A request with no usable address, or more than 16, is
/// malformed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResolverRequest {
    /// Registers the client's addresses. Answered by [`ResolverReply::Registered`].
    Register {
        /// The mesh.
        mesh: MeshKey,
        /// The client's addresses, best first.
        addresses: Vec<SocketAddr>,
    },
    /// Renews a registration's lease. Answered by [`ResolverReply::Refreshed`].
    Refresh {
        /// The mesh.
        mesh: MeshKey,
        /// The registration to renew.
        registration: RegistrationId,
    },
    /// Replaces the addresses, or registers anew if the registration is unknown. Answered by
    /// [`ResolverReply::Registered`].
    Update {
        /// The mesh.
        mesh: MeshKey,
        /// The registration to change.
        registration: RegistrationId,
        /// The client's new addresses, best first.
        addresses: Vec<SocketAddr>,
    },
    /// Removes a registration. Answered by [`ResolverReply::Unregistered`], even if it did not exist.
    Unregister {
        /// The mesh.
        mesh: MeshKey,
        /// The registration to remove.
        registration: RegistrationId,
    },
    /// Looks up other nodes of a mesh. Answered by [`ResolverReply::Resolved`].
    Resolve {
        /// The mesh.
        mesh: MeshKey,
        /// Maximum number of nodes requested. A service never returns more than 32.
        nodes_max: u32,
    },
    /// Requests the service's configuration. Answered by [`ResolverReply::Settings`].
    Settings,
}

impl ResolverRequest {
    /// Returns the mesh that the request concerns, or `None` for a request about the directory itself.
    #[must_use]
    pub const fn mesh(&self) -> Option<&MeshKey> {
        match self {
            Self::Register { mesh, .. }
            | Self::Refresh { mesh, .. }
            | Self::Update { mesh, .. }
            | Self::Unregister { mesh, .. }
            | Self::Resolve { mesh, .. } => Some(mesh),
            Self::Settings => None,
        }
    }

    /// Encodes the request with its `number` and length prefix. Addresses beyond the first 16 usable ones are
    /// dropped.
    #[must_use]
    pub fn encode(&self, number: u64) -> Bytes {
        let kind = match self {
            Self::Register { mesh, addresses } => RequestKind::Register(proto::Register {
                mesh_key: mesh.encode(),
                addresses: addresses_to_proto(addresses),
            }),
            Self::Refresh { mesh, registration } => RequestKind::Refresh(proto::Refresh {
                mesh_key: mesh.encode(),
                registration: registration.encode(),
            }),
            Self::Update { mesh, registration, addresses } => RequestKind::Update(proto::Update {
                mesh_key: mesh.encode(),
                registration: registration.encode(),
                addresses: addresses_to_proto(addresses),
            }),
            Self::Unregister { mesh, registration } => RequestKind::Unregister(proto::Unregister {
                mesh_key: mesh.encode(),
                registration: registration.encode(),
            }),
            Self::Resolve { mesh, nodes_max } => {
                RequestKind::Resolve(proto::Resolve { mesh_key: mesh.encode(), addresses_max: *nodes_max })
            }
            Self::Settings => RequestKind::GetServiceSettings(proto::GetServiceSettings {}),
        };
        encode_framed(&proto::ResolverRequest { request: number, kind: Some(kind) })
    }

    /// Decodes the request number and the request from the body of a frame.
    ///
    /// # Errors
    /// [`DecodeError`] if it is not a valid request, or its kind is unknown.
    pub fn decode(body: Bytes) -> Result<(u64, Self), DecodeError> {
        limit("request", body.len(), RESOLVER_FRAME_MAX)?;
        let message = proto::ResolverRequest::decode(body)?;
        let request = match message.kind.ok_or(DecodeError::Missing("request kind"))? {
            RequestKind::Register(r) => Self::Register {
                mesh: MeshKey::decode(&r.mesh_key)?,
                addresses: addresses_from_proto(&r.addresses)?,
            },
            RequestKind::Refresh(r) => Self::Refresh {
                mesh: MeshKey::decode(&r.mesh_key)?,
                registration: RegistrationId::decode(&r.registration)?,
            },
            RequestKind::Update(r) => Self::Update {
                mesh: MeshKey::decode(&r.mesh_key)?,
                registration: RegistrationId::decode(&r.registration)?,
                addresses: addresses_from_proto(&r.addresses)?,
            },
            RequestKind::Unregister(r) => Self::Unregister {
                mesh: MeshKey::decode(&r.mesh_key)?,
                registration: RegistrationId::decode(&r.registration)?,
            },
            RequestKind::Resolve(r) => {
                Self::Resolve { mesh: MeshKey::decode(&r.mesh_key)?, nodes_max: r.addresses_max }
            }
            RequestKind::GetServiceSettings(_) => Self::Settings,
        };
        Ok((message.request, request))
    }
}

/// The directory's reply to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResolverReply {
    /// The registration is stored (durably, if the service is durable).
    Registered {
        /// The registration's id, for use in later requests.
        registration: RegistrationId,
        /// The lifetime without a refresh: 1 s to 24 h, in whole milliseconds.
        lifetime: Duration,
    },
    /// The answer to a `Refresh` request. Holds the registration's new lifetime (1 s to 24 h, in whole
    /// milliseconds). Holds `None` if the directory does not know the registration, in which case the client
    /// must register again.
    Refreshed(Option<Duration>),
    /// The registration no longer exists.
    Unregistered,
    /// A random sample of other nodes of the mesh: at most 32, and empty if there are none.
    Resolved(Vec<NodeAddress>),
    /// The service's configuration.
    Settings {
        /// Whether the service alone controls the topology, so that nodes must not exchange referrals.
        control_mesh_shape: bool,
        /// The lifetime of a registration without a refresh: 1 s to 24 h.
        lifetime: Duration,
        /// The certificate that proves the service's name to clients that trust its CA.
        certificate: Option<MemberCertificate>,
    },
    /// The service refused the request.
    Refused(ResolverRefusal),
}

impl ResolverReply {
    /// Encodes the reply to request `number` with its length prefix. Nodes beyond the first 32 are dropped,
    /// the detail of a refusal is truncated to 256 bytes, and lifetimes are clamped to their range.
    #[must_use]
    pub fn encode(&self, number: u64) -> Bytes {
        let kind = match self {
            Self::Registered { registration, lifetime } => ReplyKind::Registered(proto::Registered {
                registration: registration.encode(),
                lifetime_ms: lifetime_to_proto(*lifetime),
            }),
            Self::Refreshed(lifetime) => {
                let result = match lifetime {
                    Some(_) => proto::RefreshResult::Success,
                    None => proto::RefreshResult::RegistrationNotFound,
                };
                ReplyKind::Refreshed(proto::Refreshed {
                    result: result.into(),
                    lifetime_ms: lifetime.map_or(0, lifetime_to_proto),
                })
            }
            Self::Unregistered => ReplyKind::Unregistered(proto::Unregistered {}),
            Self::Resolved(nodes) => ReplyKind::Resolved(proto::Resolved {
                nodes: nodes_to_proto(&nodes[..nodes.len().min(RESOLVED_NODES_MAX)]),
            }),
            Self::Settings { control_mesh_shape, lifetime, certificate } => {
                ReplyKind::ServiceSettings(proto::ServiceSettings {
                    control_mesh_shape: *control_mesh_shape,
                    lifetime_ms: lifetime_to_proto(*lifetime),
                    certificate: certificate.as_ref().map(MemberCertificate::to_proto),
                })
            }
            Self::Refused(refusal) => ReplyKind::Error(refusal.to_proto()),
        };
        encode_framed(&proto::ResolverReply { request: number, kind: Some(kind) })
    }

    /// Decodes the request number and the reply from the body of a frame.
    ///
    /// # Errors
    /// [`DecodeError`] if it is not a valid reply, or its kind is unknown.
    pub fn decode(body: Bytes) -> Result<(u64, Self), DecodeError> {
        limit("reply", body.len(), RESOLVER_FRAME_MAX)?;
        let message = proto::ResolverReply::decode(body)?;
        let reply = match message.kind.ok_or(DecodeError::Missing("reply kind"))? {
            ReplyKind::Registered(r) => Self::Registered {
                registration: RegistrationId::decode(&r.registration)?,
                lifetime: lifetime_from_proto(r.lifetime_ms)?,
            },
            ReplyKind::Refreshed(r) => match proto::RefreshResult::try_from(r.result) {
                Ok(proto::RefreshResult::Success) => {
                    Self::Refreshed(Some(lifetime_from_proto(r.lifetime_ms)?))
                }
                Ok(proto::RefreshResult::RegistrationNotFound) => Self::Refreshed(None),
                Ok(proto::RefreshResult::Unspecified) | Err(_) => {
                    return Err(DecodeError::Invalid { field: "refresh result", why: "unknown" });
                }
            },
            ReplyKind::Unregistered(_) => Self::Unregistered,
            ReplyKind::Resolved(r) => {
                limit("nodes", r.nodes.len(), RESOLVED_NODES_MAX)?;
                let nodes: Result<Vec<_>, _> = r.nodes.iter().map(NodeAddress::from_proto).collect();
                Self::Resolved(nodes?)
            }
            ReplyKind::ServiceSettings(s) => Self::Settings {
                control_mesh_shape: s.control_mesh_shape,
                lifetime: lifetime_from_proto(s.lifetime_ms)?,
                certificate: s.certificate.map(MemberCertificate::from_proto).transpose()?,
            },
            ReplyKind::Error(error) => Self::Refused(ResolverRefusal::from_proto(error)?),
        };
        Ok((message.request, reply))
    }
}

/// The reason that the directory refused a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolverRefusal {
    /// The machine-readable reason.
    pub kind: ResolverRefusalKind,
    /// A human-readable explanation of at most 256 bytes.
    pub detail: String,
}

/// The reasons of a [`ResolverRefusal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ResolverRefusalKind {
    /// The request is invalid.
    Malformed,
    /// The client, mesh or service has reached its limit of registrations, or the client exceeded its rate
    /// limit.
    Quota,
    /// The requested item does not exist.
    NotFound,
    /// The service is temporarily unavailable: its store is failing, or it is shutting down.
    Unavailable,
}

impl ResolverRefusal {
    fn to_proto(&self) -> proto::ResolverError {
        let kind = match self.kind {
            ResolverRefusalKind::Malformed => proto::ResolverErrorKind::Malformed,
            ResolverRefusalKind::Quota => proto::ResolverErrorKind::Quota,
            ResolverRefusalKind::NotFound => proto::ResolverErrorKind::NotFound,
            ResolverRefusalKind::Unavailable => proto::ResolverErrorKind::Unavailable,
        };
        let cut = self.detail.floor_char_boundary(REFUSAL_DETAIL_MAX);
        proto::ResolverError { kind: kind.into(), detail: self.detail[..cut].to_owned() }
    }

    fn from_proto(message: proto::ResolverError) -> Result<Self, DecodeError> {
        limit("detail", message.detail.len(), REFUSAL_DETAIL_MAX)?;
        let kind = match proto::ResolverErrorKind::try_from(message.kind) {
            Ok(proto::ResolverErrorKind::Malformed) => ResolverRefusalKind::Malformed,
            Ok(proto::ResolverErrorKind::Quota) => ResolverRefusalKind::Quota,
            Ok(proto::ResolverErrorKind::NotFound) => ResolverRefusalKind::NotFound,
            Ok(proto::ResolverErrorKind::Unavailable) => ResolverRefusalKind::Unavailable,
            Ok(proto::ResolverErrorKind::Unspecified) | Err(_) => {
                return Err(DecodeError::Invalid { field: "error kind", why: "unknown" });
            }
        };
        Ok(Self { kind, detail: message.detail })
    }
}

fn addresses_to_proto(addresses: &[SocketAddr]) -> Vec<proto::SocketAddress> {
    addresses.iter().filter(|a| is_dialable(a)).take(NODE_ADDRESSES_MAX).map(socket_to_proto).collect()
}

fn addresses_from_proto(messages: &[proto::SocketAddress]) -> Result<Vec<SocketAddr>, DecodeError> {
    let mut addresses = sockets_from_proto(messages)?;
    addresses.retain(is_dialable);
    if addresses.is_empty() {
        return Err(DecodeError::Invalid { field: "addresses", why: "none is usable" });
    }
    Ok(addresses)
}

fn lifetime_to_proto(lifetime: Duration) -> u64 {
    u64::try_from(lifetime.clamp(LEASE_MIN, LEASE_MAX).as_millis()).unwrap_or(u64::MAX)
}

fn lifetime_from_proto(lifetime_ms: u64) -> Result<Duration, DecodeError> {
    let lifetime = Duration::from_millis(lifetime_ms);
    if (LEASE_MIN..=LEASE_MAX).contains(&lifetime) {
        Ok(lifetime)
    } else {
        Err(DecodeError::Invalid { field: "lifetime", why: "not between 1 s and 24 h" })
    }
}

#[cfg(test)]
mod tests;
