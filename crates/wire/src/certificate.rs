//! Wire types for member certificates. A member certificate consists of an X.509 chain and a *delegation*: a
//! signature by the certificate's key that authorizes one node to use the certificate.
//!
//! This module defines the format and its limits. The security crate verifies certificates. See
//! docs/protocol.md section 2.6.

use bytes::Bytes;
use prost::Message as _;

use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::{Epoch, MeshId, NodeId};
use crate::limits::{CERTIFICATE_CHAIN_MAX, MEMBER_CERTIFICATE_MAX};
use crate::rights::Rights;
use crate::transcript::Transcript;

const CONTEXT: &str = "peerchannel/1 delegation";

/// An X.509 certificate chain with a *delegation*: a signature by the certificate's key that authorizes one
/// node to use the certificate, in one mesh and for one epoch.
///
/// Construction checks that the chain has 1 to 4 certificates, and that the whole value fits in a member
/// record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberCertificate {
    // Invariant: 1 to CERTIFICATE_CHAIN_MAX.
    chain: Vec<Bytes>,
    delegation: Delegation,
    scheme: u16,
    signature: Bytes,
    rights: Rights,
}

/// The terms under which a certificate's key authorizes a node to use the certificate. The signature also
/// covers the node and the mesh, but they are not stored here: the verifier knows the node from TLS and the
/// mesh from admission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delegation {
    /// The epoch for which the delegation is valid.
    pub epoch: Epoch,
    /// Expiry time, in seconds since 1970.
    pub expires: u64,
}

impl Delegation {
    /// Returns the bytes that the certificate's key signs to authorize `node` in `mesh` under these terms.
    #[must_use]
    pub fn transcript(&self, mesh: &MeshId, node: &NodeId) -> Transcript {
        let mut transcript = Transcript::new(CONTEXT, Some(mesh));
        transcript.part(node.as_bytes());
        transcript.part(&self.epoch.get().to_be_bytes());
        transcript.part(&self.expires.to_be_bytes());
        transcript
    }
}

impl MemberCertificate {
    /// Combines a chain (DER, the member's own certificate first) with a signed delegation. `scheme` is the
    /// TLS signature scheme of the signature.
    ///
    /// # Errors
    /// [`DecodeError`] if the chain is empty or has more than 4 certificates, or if the encoding exceeds
    /// [`MEMBER_CERTIFICATE_MAX`].
    pub fn new(
        chain: Vec<Bytes>,
        delegation: Delegation,
        scheme: u16,
        signature: Bytes,
    ) -> Result<Self, DecodeError> {
        if chain.is_empty() {
            return Err(DecodeError::Missing("certificate"));
        }
        limit("certificate chain", chain.len(), CERTIFICATE_CHAIN_MAX)?;
        Self { chain, delegation, scheme, signature, rights: Rights::ALL }.with_rights(Rights::ALL)
    }

    /// States the rights in the member's certificate, so that they can be read without parsing X.509.
    ///
    /// # Errors
    /// [`DecodeError`] if the encoding exceeds [`MEMBER_CERTIFICATE_MAX`].
    pub fn with_rights(self, rights: Rights) -> Result<Self, DecodeError> {
        let certificate = Self { rights, ..self };
        limit("certificate", certificate.to_proto().encoded_len(), MEMBER_CERTIFICATE_MAX)?;
        Ok(certificate)
    }

    /// Returns the member's own certificate in DER.
    #[must_use]
    pub fn own(&self) -> &Bytes {
        &self.chain[0]
    }

    /// Returns the member's rights. Verification checks that they are those of its certificate.
    #[must_use]
    pub const fn rights(&self) -> &Rights {
        &self.rights
    }

    /// Returns the intermediate CA certificates in DER.
    #[must_use]
    pub fn intermediates(&self) -> &[Bytes] {
        &self.chain[1..]
    }

    /// Returns the epoch and the expiry time for which the certificate's key has authorized the node.
    #[must_use]
    pub const fn delegation(&self) -> &Delegation {
        &self.delegation
    }

    /// Returns the TLS signature scheme of the delegation's signature (RFC 8446 section 4.2.3).
    #[must_use]
    pub const fn scheme(&self) -> u16 {
        self.scheme
    }

    /// Returns the signature with which the certificate's key authorized the node to use the certificate.
    #[must_use]
    pub const fn signature(&self) -> &Bytes {
        &self.signature
    }

    pub(crate) fn to_proto(&self) -> proto::MemberCertificate {
        proto::MemberCertificate {
            chain: self.chain.clone(),
            epoch: self.delegation.epoch.get(),
            expires: self.delegation.expires,
            scheme: self.scheme.into(),
            signature: self.signature.clone(),
            rights: if self.rights.is_restricted() { self.rights.to_string() } else { String::new() },
        }
    }

    pub(crate) fn from_proto(message: proto::MemberCertificate) -> Result<Self, DecodeError> {
        let delegation = Delegation { epoch: Epoch::decode(message.epoch)?, expires: message.expires };
        let scheme = u16::try_from(message.scheme).map_err(|_| DecodeError::Invalid {
            field: "signature scheme",
            why: "not a TLS signature scheme",
        })?;
        let certificate = Self::new(message.chain, delegation, scheme, message.signature)?;
        if message.rights.is_empty() {
            return Ok(certificate);
        }
        // Rights of a later release are not the forwarder's fault. Verification rejects the certificate.
        let rights = message.rights.parse().or_else(|_| Rights::only([])).unwrap_or(Rights::ALL);
        certificate.with_rights(rights)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made(lengths: &[usize]) -> Result<MemberCertificate, DecodeError> {
        let chain = lengths.iter().map(|length| Bytes::from(vec![7; *length])).collect();
        let delegation = Delegation { epoch: Epoch::new(5).unwrap(), expires: 1_900_000_000 };
        MemberCertificate::new(chain, delegation, 0x0403, Bytes::from_static(&[1; 71]))
    }

    #[test]
    fn chain_length_and_size_are_limited() {
        assert!(made(&[]).is_err() && made(&[9; 5]).is_err());
        assert!(made(&[600, 600, 600, 600]).is_ok());
        assert!(matches!(made(&[2900]), Err(DecodeError::TooLong { field: "certificate", .. })));
    }

    #[test]
    fn delegation_transcript_depends_on_node_and_mesh() {
        let certificate = made(&[300, 20]).unwrap();
        assert_eq!(MemberCertificate::from_proto(certificate.to_proto()), Ok(certificate.clone()));
        let said = |mesh, node| {
            let (mesh, node) = (MeshId::from_bytes([mesh; 32]), NodeId::from_bytes([node; 32]));
            certificate.delegation().transcript(&mesh, &node)
        };
        assert_ne!(said(1, 1), said(2, 1));
        assert_ne!(said(1, 1), said(1, 2));
    }
}
