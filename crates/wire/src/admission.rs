//! The frames of the admission handshake, in which a node proves that it may join a mesh.
//!
//! This module defines only the frames. The security crate runs the handshake. In a mesh with a password, the
//! frames carry CPace shares and key confirmations, and the types ensure that each has exactly 32 bytes. In
//! other meshes, the frames carry neither. See docs/protocol.md section 2.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use crate::certificate::MemberCertificate;
use crate::error::DecodeError;
use crate::features::Features;
use crate::frame::encode_framed;
use crate::generated as proto;
use crate::generated::admission_frame::Kind;
use crate::grant::GrantTerms;
use crate::id::array;

/// The version of the Peer Channel protocol that this crate speaks (docs/protocol.md).
pub const PROTOCOL_VERSION: u32 = 1;

/// The credential that a mesh requires for admission.
///
/// It is part of the mesh id, so two meshes of one name with different kinds are distinct.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum CredentialKind {
    /// No credential: the mesh's name is sufficient.
    Open,
    /// The mesh's password.
    Password,
    /// A certificate from the mesh's authorities.
    Certificate,
    /// Both the mesh's password and a certificate from its authorities.
    PasswordAndCertificate,
}

/// A contiguous, non-empty range of supported protocol versions. Versions start at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionRange {
    // Invariant: 1 <= min <= max.
    min: u32,
    max: u32,
}

impl VersionRange {
    /// The versions that this crate supports.
    pub const SUPPORTED: Self = Self { min: PROTOCOL_VERSION, max: PROTOCOL_VERSION };

    /// Creates the range `min..=max`. Returns `None` if it is empty or `min` is 0.
    #[must_use]
    pub const fn new(min: u32, max: u32) -> Option<Self> {
        if min >= 1 && min <= max { Some(Self { min, max }) } else { None }
    }

    /// Returns the lowest version.
    #[must_use]
    pub const fn min(self) -> u32 {
        self.min
    }

    /// Returns the highest version.
    #[must_use]
    pub const fn max(self) -> u32 {
        self.max
    }

    /// Returns whether `version` is in the range.
    #[must_use]
    pub const fn contains(self, version: u32) -> bool {
        self.min <= version && version <= self.max
    }

    /// Returns the highest version that is in both ranges.
    #[must_use]
    pub fn highest_common(self, other: Self) -> Option<u32> {
        let version = self.max.min(other.max);
        (self.contains(version) && other.contains(version)).then_some(version)
    }
}

/// The credential fields of the opener's [`Hello`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HelloCredential {
    /// An open mesh, which needs no credential.
    Open,
    /// The mesh requires a password.
    Password {
        /// The opener's CPace share.
        share: [u8; 32],
    },
    /// The mesh requires certificates. The two sides exchange them after the [`HelloReply`].
    Certificate,
    /// The mesh requires a password, and the opener presents a ticket instead.
    Ticket {
        /// The opener's CPace share, derived from the grant's secret.
        share: [u8; 32],
        /// The terms from which the responder derives the grant's secret.
        grant: GrantTerms,
    },
    /// The mesh requires both a password and certificates. The password is proved before the certificates are
    /// exchanged.
    PasswordAndCertificate {
        /// The opener's CPace share.
        share: [u8; 32],
    },
}

impl HelloCredential {
    /// Returns the credential kind of the requested mesh.
    #[must_use]
    pub const fn kind(&self) -> CredentialKind {
        match self {
            Self::Open => CredentialKind::Open,
            Self::Password { .. } | Self::Ticket { .. } => CredentialKind::Password,
            Self::Certificate => CredentialKind::Certificate,
            Self::PasswordAndCertificate { .. } => CredentialKind::PasswordAndCertificate,
        }
    }

    const fn share(&self) -> Option<&[u8; 32]> {
        match self {
            Self::Open | Self::Certificate => None,
            Self::Password { share }
            | Self::Ticket { share, .. }
            | Self::PasswordAndCertificate { share } => Some(share),
        }
    }
}

/// The opener's first frame, which names the mesh and offers versions and features.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hello {
    /// The protocol versions that the opener supports.
    pub versions: VersionRange,
    /// The optional features that the opener offers.
    pub features: Features,
    /// Identifies the requested mesh without revealing its id: a hash of the mesh id, keyed by a secret from
    /// the TLS exporter.
    pub mesh_tag: [u8; 32],
    /// A number that distinguishes this admission from the opener's other admissions on the same connection.
    pub attempt: u32,
    /// The opener's credential fields.
    pub credential: HelloCredential,
}

/// The credential fields of the responder's [`HelloReply`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyCredential {
    /// The mesh has no password.
    Nothing,
    /// The mesh has a password.
    Password {
        /// The responder's CPace share.
        share: [u8; 32],
        /// The responder's proof that its CPace exchange yielded the same key as the opener's.
        confirmation: [u8; 32],
        /// A second proof, for the previous password. Sent after a recent password change, because the opener
        /// may know either password.
        former: Option<FormerProof>,
    },
}

/// A responder's second password proof, for the password that the mesh used before its last password change.
/// It consists of a CPace share and a key confirmation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FormerProof {
    /// The responder's CPace share.
    pub share: [u8; 32],
    /// The responder's proof that it derived the CPace key from the previous password.
    pub confirmation: [u8; 32],
}

/// The responder's answer to a `Hello` frame: the negotiated protocol version and features, and the
/// responder's password proof if the mesh has a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HelloReply {
    /// The negotiated version: one that the opener offered, and at least 1.
    pub version: u32,
    /// The negotiated features: a subset of those offered.
    pub features: Features,
    /// The responder's credential fields.
    pub credential: ReplyCredential,
}

/// The reason that an admission failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum AdmissionRefusal {
    /// The responder is not a member of the requested mesh. A mesh of the same name with another kind of
    /// credential does not count.
    UnknownMesh,
    /// The password is wrong, or there is a man in the middle.
    BadCredential,
    /// Too many concurrent admissions, or too many failures from the opener's network.
    Busy,
    /// The two nodes have no protocol version in common.
    Version,
    /// A frame was invalid or unexpected.
    Malformed,
    /// Admission did not complete in time.
    TimedOut,
    /// The two nodes have the same id: a node dialed itself, or a key was copied.
    Duplicate,
    /// The refused node's certificate was not issued by an authority of the mesh.
    UnknownIssuer,
    /// The certificate has expired.
    Expired,
    /// The certificate is not valid yet.
    NotYetValid,
    /// The certificate was revoked.
    Revoked,
    /// The certificate is malformed, or is not valid for this purpose, name or node.
    BadCertificate,
    /// The credential is valid, but the refusing side's application declined the node.
    Declined,
    /// The refusing side has temporarily banned the node, regardless of its credential.
    Banned,
    /// The ticket has expired.
    TicketExpired,
    /// A member revoked the ticket.
    TicketRevoked,
    /// The ticket has no uses left, or its inviter no longer has a record of it.
    TicketUsedUp,
    /// The ticket is accepted only by the member that issued it.
    TicketElsewhere,
}

impl AdmissionRefusal {
    /// Returns whether the refusal concerns the refused node's certificate.
    #[must_use]
    pub const fn is_of_certificate(self) -> bool {
        matches!(
            self,
            Self::UnknownIssuer | Self::Expired | Self::NotYetValid | Self::Revoked | Self::BadCertificate
        )
    }
}

/// A mesh's password after key stretching. `Debug` does not show it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PasswordKey(pub [u8; 32]);

impl fmt::Debug for PasswordKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordKey(redacted)")
    }
}

/// A frame of the admission handshake on a control stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdmissionFrame {
    /// The opener's first frame, which requests admission to a mesh.
    Hello(Hello),
    /// The responder's answer to `Hello`.
    HelloReply(HelloReply),
    /// The opener's proof of the password. Sent only in meshes with a password.
    Confirm {
        /// The opener's proof that its CPace exchange yielded the same key as the responder's.
        confirmation: [u8; 32],
    },
    /// The sender's member certificate. In a mesh that requires certificates, the responder sends this frame
    /// first, and then the opener.
    Certificate(Arc<MemberCertificate>),
    /// The mesh's stretched password. The responder sends it before [`Admitted`](Self::Admitted) if the
    /// opener used a ticket instead of the password. With it, the opener becomes an ordinary member.
    PasswordKey(PasswordKey),
    /// The responder's notice that it has admitted the opener. From now on, the stream carries the frames of
    /// the established link.
    Admitted,
    /// Sent by either side: admission failed.
    Refused {
        /// The reason for the refusal.
        reason: AdmissionRefusal,
        /// Suggested delay before a retry, if known. Encoded in whole milliseconds, rounded up and capped at
        /// `u32::MAX` (49 days). Zero means unknown.
        retry_after: Option<Duration>,
    },
}

impl AdmissionFrame {
    /// Encodes the frame with its length prefix.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode_framed(&proto::AdmissionFrame { kind: Some(self.to_kind()) })
    }

    /// Decodes a frame from its body, without the length prefix.
    ///
    /// # Errors
    /// [`DecodeError`] if it is not a valid admission frame, or its kind is unknown.
    #[allow(clippy::needless_pass_by_value)] // As the other decoders: the body is consumed.
    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let kind =
            proto::AdmissionFrame::decode(body)?.kind.ok_or(DecodeError::Missing("admission frame"))?;
        match kind {
            Kind::Hello(hello) => decode_hello(&hello).map(Self::Hello),
            Kind::HelloReply(reply) => decode_reply(&reply).map(Self::HelloReply),
            Kind::Confirm(confirm) => {
                Ok(Self::Confirm { confirmation: array("confirmation", &confirm.confirmation)? })
            }
            Kind::Certificate(certificate) => {
                MemberCertificate::from_proto(certificate).map(|c| Self::Certificate(Arc::new(c)))
            }
            Kind::PasswordKey(key) => Ok(Self::PasswordKey(PasswordKey(array("password key", &key.key)?))),
            Kind::Admitted(proto::Admitted {}) => Ok(Self::Admitted),
            Kind::Refused(refused) => Ok(Self::Refused {
                reason: refusal_from_proto(refused.reason)?,
                retry_after: (refused.retry_after_ms > 0)
                    .then(|| Duration::from_millis(refused.retry_after_ms.into())),
            }),
        }
    }

    fn to_kind(&self) -> Kind {
        match self {
            Self::Hello(hello) => Kind::Hello(encode_hello(hello)),
            Self::HelloReply(reply) => Kind::HelloReply(encode_reply(reply)),
            Self::Confirm { confirmation } => {
                Kind::Confirm(proto::Confirm { confirmation: bytes_of(confirmation) })
            }
            Self::Certificate(certificate) => Kind::Certificate(certificate.to_proto()),
            Self::PasswordKey(PasswordKey(key)) => {
                Kind::PasswordKey(proto::PasswordKey { key: bytes_of(key) })
            }
            Self::Admitted => Kind::Admitted(proto::Admitted {}),
            Self::Refused { reason, retry_after } => Kind::Refused(proto::AdmissionRefused {
                reason: refusal_to_proto(*reason).into(),
                retry_after_ms: retry_after.map_or(0, millis_rounded_up),
            }),
        }
    }
}

fn encode_hello(hello: &Hello) -> proto::Hello {
    let credential = match hello.credential.kind() {
        CredentialKind::Open => proto::CredentialKind::Open,
        CredentialKind::Password => proto::CredentialKind::Password,
        CredentialKind::Certificate => proto::CredentialKind::Certificate,
        CredentialKind::PasswordAndCertificate => proto::CredentialKind::PasswordAndCertificate,
    };
    let share = hello.credential.share().map_or_default(bytes_of);
    proto::Hello {
        version_min: hello.versions.min,
        version_max: hello.versions.max,
        features: hello.features.bits(),
        mesh_tag: bytes_of(&hello.mesh_tag),
        credential: credential.into(),
        attempt: hello.attempt,
        share,
        grant: match hello.credential {
            HelloCredential::Ticket { grant, .. } => Some(grant.to_proto()),
            _ => None,
        },
    }
}

fn decode_hello(hello: &proto::Hello) -> Result<Hello, DecodeError> {
    let versions = VersionRange::new(hello.version_min, hello.version_max)
        .ok_or(DecodeError::Invalid { field: "versions", why: "an empty range" })?;
    let credential = match proto::CredentialKind::try_from(hello.credential) {
        Ok(proto::CredentialKind::Open) => {
            absent("share", &hello.share)?;
            HelloCredential::Open
        }
        Ok(proto::CredentialKind::Password) => {
            let share = array("share", &hello.share)?;
            match &hello.grant {
                None => HelloCredential::Password { share },
                Some(grant) => HelloCredential::Ticket { share, grant: GrantTerms::from_proto(grant)? },
            }
        }
        Ok(proto::CredentialKind::Certificate) => {
            absent("share", &hello.share)?;
            HelloCredential::Certificate
        }
        Ok(proto::CredentialKind::PasswordAndCertificate) => {
            HelloCredential::PasswordAndCertificate { share: array("share", &hello.share)? }
        }
        Ok(proto::CredentialKind::Unspecified) | Err(_) => {
            return Err(DecodeError::Invalid { field: "credential kind", why: "unknown" });
        }
    };
    Ok(Hello {
        versions,
        features: Features::from_bits(hello.features),
        mesh_tag: array("mesh tag", &hello.mesh_tag)?,
        attempt: hello.attempt,
        credential,
    })
}

fn encode_reply(reply: &HelloReply) -> proto::HelloReply {
    let mut frame = proto::HelloReply {
        version: reply.version,
        features: reply.features.bits(),
        ..proto::HelloReply::default()
    };
    if let ReplyCredential::Password { share, confirmation, former } = &reply.credential {
        (frame.share, frame.confirmation) = (bytes_of(share), bytes_of(confirmation));
        if let Some(former) = former {
            frame.former_share = bytes_of(&former.share);
            frame.former_confirmation = bytes_of(&former.confirmation);
        }
    }
    frame
}

fn decode_reply(reply: &proto::HelloReply) -> Result<HelloReply, DecodeError> {
    if reply.version == 0 {
        return Err(DecodeError::Invalid { field: "version", why: "zero" });
    }
    let credential = if reply.share.is_empty() {
        absent("confirmation", &reply.confirmation)?;
        absent("former share", &reply.former_share)?;
        absent("former confirmation", &reply.former_confirmation)?;
        ReplyCredential::Nothing
    } else {
        ReplyCredential::Password {
            share: array("share", &reply.share)?,
            confirmation: array("confirmation", &reply.confirmation)?,
            former: decode_former(reply)?,
        }
    };
    Ok(HelloReply { version: reply.version, features: Features::from_bits(reply.features), credential })
}

fn decode_former(reply: &proto::HelloReply) -> Result<Option<FormerProof>, DecodeError> {
    if reply.former_share.is_empty() {
        return absent("former confirmation", &reply.former_confirmation).map(|()| None);
    }
    let share = array("former share", &reply.former_share)?;
    Ok(Some(FormerProof { share, confirmation: array("former confirmation", &reply.former_confirmation)? }))
}

fn absent(field: &'static str, bytes: &Bytes) -> Result<(), DecodeError> {
    if bytes.is_empty() {
        Ok(())
    } else {
        Err(DecodeError::Invalid { field, why: "not allowed without its password" })
    }
}

fn bytes_of(array: &[u8; 32]) -> Bytes {
    Bytes::copy_from_slice(array)
}

/// Converts to milliseconds, rounding up so that a peer never retries too early.
fn millis_rounded_up(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros().div_ceil(1000)).unwrap_or(u32::MAX)
}

fn refusal_to_proto(reason: AdmissionRefusal) -> proto::AdmissionRefusal {
    match reason {
        AdmissionRefusal::UnknownMesh => proto::AdmissionRefusal::UnknownMesh,
        AdmissionRefusal::BadCredential => proto::AdmissionRefusal::BadCredential,
        AdmissionRefusal::Busy => proto::AdmissionRefusal::Busy,
        AdmissionRefusal::Version => proto::AdmissionRefusal::Version,
        AdmissionRefusal::Malformed => proto::AdmissionRefusal::Malformed,
        AdmissionRefusal::TimedOut => proto::AdmissionRefusal::TimedOut,
        AdmissionRefusal::Duplicate => proto::AdmissionRefusal::Duplicate,
        AdmissionRefusal::UnknownIssuer => proto::AdmissionRefusal::UnknownIssuer,
        AdmissionRefusal::Expired => proto::AdmissionRefusal::Expired,
        AdmissionRefusal::NotYetValid => proto::AdmissionRefusal::NotYetValid,
        AdmissionRefusal::Revoked => proto::AdmissionRefusal::Revoked,
        AdmissionRefusal::BadCertificate => proto::AdmissionRefusal::BadCertificate,
        AdmissionRefusal::Declined => proto::AdmissionRefusal::Declined,
        AdmissionRefusal::Banned => proto::AdmissionRefusal::Banned,
        AdmissionRefusal::TicketExpired => proto::AdmissionRefusal::TicketExpired,
        AdmissionRefusal::TicketRevoked => proto::AdmissionRefusal::TicketRevoked,
        AdmissionRefusal::TicketUsedUp => proto::AdmissionRefusal::TicketUsedUp,
        AdmissionRefusal::TicketElsewhere => proto::AdmissionRefusal::TicketElsewhere,
    }
}

fn refusal_from_proto(reason: i32) -> Result<AdmissionRefusal, DecodeError> {
    match proto::AdmissionRefusal::try_from(reason) {
        Ok(proto::AdmissionRefusal::UnknownMesh) => Ok(AdmissionRefusal::UnknownMesh),
        Ok(proto::AdmissionRefusal::BadCredential) => Ok(AdmissionRefusal::BadCredential),
        Ok(proto::AdmissionRefusal::Busy) => Ok(AdmissionRefusal::Busy),
        Ok(proto::AdmissionRefusal::Version) => Ok(AdmissionRefusal::Version),
        Ok(proto::AdmissionRefusal::Malformed) => Ok(AdmissionRefusal::Malformed),
        Ok(proto::AdmissionRefusal::TimedOut) => Ok(AdmissionRefusal::TimedOut),
        Ok(proto::AdmissionRefusal::Duplicate) => Ok(AdmissionRefusal::Duplicate),
        Ok(proto::AdmissionRefusal::UnknownIssuer) => Ok(AdmissionRefusal::UnknownIssuer),
        Ok(proto::AdmissionRefusal::Expired) => Ok(AdmissionRefusal::Expired),
        Ok(proto::AdmissionRefusal::NotYetValid) => Ok(AdmissionRefusal::NotYetValid),
        Ok(proto::AdmissionRefusal::Revoked) => Ok(AdmissionRefusal::Revoked),
        Ok(proto::AdmissionRefusal::BadCertificate) => Ok(AdmissionRefusal::BadCertificate),
        Ok(proto::AdmissionRefusal::Declined) => Ok(AdmissionRefusal::Declined),
        Ok(proto::AdmissionRefusal::Banned) => Ok(AdmissionRefusal::Banned),
        Ok(proto::AdmissionRefusal::TicketExpired) => Ok(AdmissionRefusal::TicketExpired),
        Ok(proto::AdmissionRefusal::TicketRevoked) => Ok(AdmissionRefusal::TicketRevoked),
        Ok(proto::AdmissionRefusal::TicketUsedUp) => Ok(AdmissionRefusal::TicketUsedUp),
        Ok(proto::AdmissionRefusal::TicketElsewhere) => Ok(AdmissionRefusal::TicketElsewhere),
        Ok(proto::AdmissionRefusal::Unspecified) | Err(_) => {
            Err(DecodeError::Invalid { field: "admission refusal", why: "unknown" })
        }
    }
}

#[cfg(test)]
mod tests;
