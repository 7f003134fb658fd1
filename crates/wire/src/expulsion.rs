//! Expulsions: signed statements that revoke the certificates of one name (docs/protocol.md section 12.3).

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use crate::certificate::MemberCertificate;
use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::{MeshId, NodeId, Signature, array};
use crate::limits::EXPULSIONS_PER_FRAME_MAX;
use crate::name::MemberName;
use crate::transcript::Transcript;

const CONTEXT: &str = "peerchannel/1 expulsion";

/// A statement that revokes the certificates of one name. It is untrusted until the security crate has verified it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expulsion {
    /// The member's name, in NFC.
    pub name: MemberName,
    /// It applies to certificates whose validity begins at or before this time, in seconds since 1970.
    pub through: u64,
    /// When it was signed, in seconds since 1970.
    pub signed: u64,
    /// The node that signed it.
    pub signer: NodeId,
    /// The signer's certificate.
    pub certificate: Arc<MemberCertificate>,
    /// Whether it repeats one from a signer with limits, and so applies only to certificates with limits.
    pub is_limited: bool,
    /// The signer's signature over the [`transcript`](Self::transcript).
    pub signature: Signature,
}

/// A frame of the exchange by which neighbors share their expulsions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExpulsionFrame {
    /// Requests a page.
    Pull {
        /// The digest of the requester's table. If the receiver's is equal, the page is empty.
        digest: [u8; 32],
        /// The page begins after this name.
        after: MemberName,
    },
    /// Answers a pull, in the order of names.
    Page {
        /// All expulsions of some consecutive names.
        expulsions: Vec<Expulsion>,
        /// Whether no further name follows.
        is_last: bool,
    },
    /// Expulsions that the sender has just learned. If there are none, the receiver must pull them.
    Push(Vec<Expulsion>),
}

impl Expulsion {
    /// Creates an expulsion. `sign` returns the signature of `signer` over a transcript.
    pub fn new(
        mesh: &MeshId,
        (name, through): (&MemberName, u64),
        (signer, certificate, signed): (NodeId, Arc<MemberCertificate>, u64),
        sign: impl FnOnce(&[u8]) -> Signature,
    ) -> Self {
        let (name, signature) = (name.normalized(), Signature::from_bytes([0; 64]));
        let unsigned = Self { name, through, signed, signer, certificate, is_limited: false, signature };
        unsigned.signed_by(mesh, sign)
    }

    /// Returns the same expulsion from another signer, which supersedes this one.
    #[must_use]
    pub fn repeated(
        &self,
        mesh: &MeshId,
        (signer, certificate, signed): (NodeId, Arc<MemberCertificate>, u64),
        sign: impl FnOnce(&[u8]) -> Signature,
    ) -> Self {
        let (signed, is_limited) = (signed.max(self.signed.saturating_add(1)), !self.is_unrestricted());
        Self { signed, signer, certificate, is_limited, ..self.clone() }.signed_by(mesh, sign)
    }

    fn signed_by(self, mesh: &MeshId, sign: impl FnOnce(&[u8]) -> Signature) -> Self {
        Self { signature: sign(self.transcript(mesh).as_bytes()), ..self }
    }

    /// Returns the bytes that the signer signs.
    #[must_use]
    pub fn transcript(&self, mesh: &MeshId) -> Transcript {
        let mut transcript = Transcript::new(CONTEXT, Some(mesh));
        transcript.part(self.name.as_str().as_bytes());
        transcript.part(&self.through.to_be_bytes());
        transcript.part(&self.signed.to_be_bytes());
        transcript.part(self.certificate.rights().to_string().as_bytes());
        transcript.part(&[self.is_limited.into()]);
        transcript
    }

    /// Returns whether it also applies to certificates without limits.
    #[must_use]
    pub fn is_unrestricted(&self) -> bool {
        !self.is_limited && !self.certificate.rights().is_restricted()
    }

    /// Encodes the expulsion for storage.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.to_proto().encode_to_vec()
    }

    /// Decodes the result of [`to_bytes`](Self::to_bytes).
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are no expulsion.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        Self::from_proto(proto::Expulsion::decode(bytes)?)
    }

    fn to_proto(&self) -> proto::Expulsion {
        proto::Expulsion {
            name: self.name.as_str().to_owned(),
            through: self.through,
            signed: self.signed,
            signer: Bytes::copy_from_slice(self.signer.as_bytes()),
            limited: self.is_limited,
            certificate: Some(self.certificate.to_proto()),
            signature: Bytes::copy_from_slice(self.signature.as_bytes()),
        }
    }

    fn from_proto(message: proto::Expulsion) -> Result<Self, DecodeError> {
        let name = decode_name(&message.name)?;
        if name.as_str().is_empty() || name != name.normalized() {
            return Err(DecodeError::Invalid { field: "name", why: "empty or not in NFC" });
        }
        let certificate = message.certificate.ok_or(DecodeError::Missing("certificate"))?;
        Ok(Self {
            name,
            through: message.through,
            signed: message.signed,
            signer: NodeId::decode("signer", &message.signer)?,
            certificate: Arc::new(MemberCertificate::from_proto(certificate)?),
            is_limited: message.limited,
            signature: Signature::decode(&message.signature)?,
        })
    }
}

pub(crate) fn decode_name(name: &str) -> Result<MemberName, DecodeError> {
    MemberName::new(name).map_err(|_| DecodeError::Invalid { field: "name", why: "not a valid member name" })
}

impl ExpulsionFrame {
    pub(crate) fn to_proto(&self) -> proto::extension::Kind {
        let (expulsions, kind) = match self {
            Self::Pull { digest, after } => {
                let (digest, after) = (Bytes::copy_from_slice(digest), after.as_str().to_owned());
                return proto::extension::Kind::ExpulsionPull(proto::ExpulsionPull { digest, after });
            }
            Self::Page { expulsions, is_last: false } => (expulsions, proto::ExpulsionsKind::Page),
            Self::Page { expulsions, is_last: true } => (expulsions, proto::ExpulsionsKind::LastPage),
            Self::Push(expulsions) => (expulsions, proto::ExpulsionsKind::Pushed),
        };
        let expulsions = expulsions.iter().map(Expulsion::to_proto).collect();
        proto::extension::Kind::Expulsions(proto::Expulsions { expulsions, kind: kind.into() })
    }

    pub(crate) fn from_pull(pull: &proto::ExpulsionPull) -> Result<Self, DecodeError> {
        Ok(Self::Pull { digest: array("digest", &pull.digest)?, after: decode_name(&pull.after)? })
    }

    pub(crate) fn from_list(list: proto::Expulsions) -> Result<Self, DecodeError> {
        limit("expulsions", list.expulsions.len(), EXPULSIONS_PER_FRAME_MAX)?;
        let kind = list.kind();
        // A later release may have rights that this one cannot decode, which is not the forwarder's fault.
        let expulsions =
            list.expulsions.into_iter().filter_map(|one| Expulsion::from_proto(one).ok()).collect();
        Ok(match kind {
            proto::ExpulsionsKind::Pushed => Self::Push(expulsions),
            proto::ExpulsionsKind::Page => Self::Page { expulsions, is_last: false },
            proto::ExpulsionsKind::LastPage => Self::Page { expulsions, is_last: true },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ControlFrame, Delegation, Epoch, Extension};

    #[test]
    fn frames_round_trip_and_the_transcript_covers_every_term() {
        let delegation = Delegation { epoch: Epoch::new(5).unwrap(), expires: 9 };
        let certificate = MemberCertificate::new(vec![Bytes::from_static(b"x")], delegation, 1, Bytes::new());
        let (certificate, mesh) = (certificate.unwrap(), MeshId::from_bytes([1; 32]));
        let signer = (NodeId::from_bytes([2; 32]), Arc::new(certificate.clone()), 8);
        let name = MemberName::new("guest").unwrap();
        let one = Expulsion::new(&mesh, (&name, 7), signer, |_| Signature::from_bytes([3; 64]));
        assert_eq!(Expulsion::from_bytes(&one.to_bytes()), Ok(one.clone()));
        for frame in [
            ExpulsionFrame::Pull { digest: [4; 32], after: name },
            ExpulsionFrame::Page { expulsions: vec![one.clone()], is_last: false },
            ExpulsionFrame::Page { expulsions: Vec::new(), is_last: true },
            ExpulsionFrame::Push(Vec::new()),
        ] {
            let extension = Extension::Expulsions(frame);
            let ControlFrame::Direct { payload, .. } = extension.to_frame() else { unreachable!() };
            assert_eq!(Extension::decode(payload), Ok(Some(extension)));
        }
        let certificate = Arc::new(certificate.with_rights("expel".parse().unwrap()).unwrap());
        for other in [
            Expulsion { name: MemberName::new("owner").unwrap(), ..one.clone() },
            Expulsion { through: 8, ..one.clone() },
            Expulsion { signed: 7, ..one.clone() },
            Expulsion { is_limited: true, ..one.clone() },
            Expulsion { certificate, ..one.clone() },
        ] {
            assert_ne!(other.transcript(&mesh), one.transcript(&mesh));
        }
    }
}
