//! Wire formats of grants. A grant admits a ticket's holder to a mesh whose password the holder does not
//! know.
//!
//! A grant's secret is derived from the mesh's password and the grant's [terms](GrantTerms), so only members
//! can compute it. The holder cannot change the terms, and any member can authenticate the holder. This
//! module defines only the formats, and the security crate derives the secrets (docs/protocol.md section
//! 2.9).

use std::fmt;
use std::num::NonZeroU32;

use bytes::Bytes;

use crate::error::DecodeError;
use crate::generated as proto;
use crate::id::{MeshId, NodeId, array};
use crate::transcript::Transcript;

const CONTEXT: &str = "peerchannel/1 grant";

/// The id of a ticket's grant: 16 random bytes. A member needs only this id to revoke the grant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GrantId([u8; 16]);

impl GrantId {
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
}

/// Shows the first digits, which suffice to distinguish grants in a log.
impl fmt::Debug for GrantId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GrantId({:02x}{:02x}{:02x}{:02x})", self.0[0], self.0[1], self.0[2], self.0[3])
    }
}

/// The public terms of a grant: its issuer, expiry and number of uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrantTerms {
    /// The grant's id.
    pub id: GrantId,
    /// The member that issued the grant.
    pub inviter: NodeId,
    /// Expiry time, in milliseconds since 1970 UTC.
    pub expires_ms: u64,
    /// Maximum number of nodes that the grant admits. Only the inviter accepts a limited grant. `None`: the
    /// grant is unlimited, and any member accepts it.
    pub uses: Option<NonZeroU32>,
}

impl GrantTerms {
    /// Returns the byte string that encodes these terms for `mesh`. The grant's secret is derived from that
    /// string and the mesh's password.
    #[must_use]
    pub fn transcript(&self, mesh: &MeshId) -> Transcript {
        let mut transcript = Transcript::new(CONTEXT, Some(mesh));
        transcript.part(&self.id.0);
        transcript.part(self.inviter.as_bytes());
        transcript.part(&self.expires_ms.to_be_bytes());
        transcript.part(&self.uses.map_or(0, NonZeroU32::get).to_be_bytes());
        transcript
    }

    pub(crate) fn to_proto(self) -> proto::GrantTerms {
        proto::GrantTerms {
            id: Bytes::copy_from_slice(&self.id.0),
            inviter: Bytes::copy_from_slice(self.inviter.as_bytes()),
            expires_ms: self.expires_ms,
            uses: self.uses.map_or(0, NonZeroU32::get),
        }
    }

    pub(crate) fn from_proto(message: &proto::GrantTerms) -> Result<Self, DecodeError> {
        Ok(Self {
            id: GrantId(array("grant id", &message.id)?),
            inviter: NodeId::decode("inviter", &message.inviter)?,
            expires_ms: message.expires_ms,
            uses: NonZeroU32::new(message.uses),
        })
    }
}

/// The part of a ticket that admits its holder without the mesh's password. The grant's inviter and expiry
/// time are not stored here: these [terms](GrantTerms) are those of the ticket itself.
///
/// Any holder of the ticket has the grant's secret, which `Debug` does not show.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    /// The grant's id.
    pub id: GrantId,
    /// Maximum number of nodes admitted. `None`: unlimited.
    pub uses: Option<NonZeroU32>,
    /// The secret that the holder proves at admission.
    pub secret: [u8; 32],
}

impl Grant {
    pub(crate) fn to_proto(self) -> proto::Grant {
        proto::Grant {
            id: Bytes::copy_from_slice(&self.id.0),
            uses: self.uses.map_or(0, NonZeroU32::get),
            secret: Bytes::copy_from_slice(&self.secret),
        }
    }

    pub(crate) fn from_proto(message: &proto::Grant) -> Result<Self, DecodeError> {
        Ok(Self {
            id: GrantId(array("grant id", &message.id)?),
            uses: NonZeroU32::new(message.uses),
            secret: array("grant secret", &message.secret)?,
        })
    }
}

impl fmt::Debug for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Grant").field("id", &self.id).field("uses", &self.uses).finish_non_exhaustive()
    }
}

/// The revocation of a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revocation {
    /// The grant.
    pub grant: GrantId,
    /// Expiry time of the grant, in milliseconds since 1970 UTC. The revocation is stored until then.
    pub expires_ms: u64,
}

impl Revocation {
    pub(crate) fn to_proto(self) -> proto::Revocation {
        proto::Revocation { grant: Bytes::copy_from_slice(&self.grant.0), expires_ms: self.expires_ms }
    }

    pub(crate) fn from_proto(message: &proto::Revocation) -> Result<Self, DecodeError> {
        Ok(Self { grant: GrantId(array("grant id", &message.grant)?), expires_ms: message.expires_ms })
    }
}
