//! The formats of enrollment and renewal (docs/protocol.md section 12.2). The security crate verifies their content.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use crate::error::{DecodeError, limit};
use crate::expulsion::decode_name;
use crate::generated as proto;
use crate::id::array;
use crate::limits::{CERTIFICATE_CHAIN_MAX, MEMBER_CERTIFICATE_MAX, SPONSORS_MAX, TICKET_TEXT_MAX};
use crate::name::{MemberName, MeshName};

/// A newcomer's request for a certificate.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EnrollmentRequest {
    /// The secret of its ticket.
    pub secret: [u8; 32],
    /// Its Ed25519 key.
    pub public_key: [u8; 32],
    /// Whether it supports sealed channels.
    pub seals: bool,
}

impl EnrollmentRequest {
    /// Creates a request.
    #[must_use]
    pub const fn new(secret: [u8; 32], public_key: [u8; 32]) -> Self {
        Self { secret, public_key, seals: true }
    }

    /// Encodes the request.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let [secret, public_key] =
            [&self.secret, &self.public_key].map(|bytes| Bytes::copy_from_slice(bytes));
        proto::EnrollmentRequest { secret, public_key, seals: self.seals }.encode_to_vec()
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// [`DecodeError`] if it is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message = proto::EnrollmentRequest::decode(bytes)?;
        let (secret, public_key) =
            (array("secret", &message.secret)?, array("public key", &message.public_key)?);
        Ok(Self { secret, public_key, seals: message.seals })
    }
}

impl fmt::Debug for EnrollmentRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EnrollmentRequest(redacted)")
    }
}

/// The result of an enrollment or a renewal. Certificates are in DER.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IssuedCertificates {
    /// The mesh's CA.
    pub authority: Bytes,
    /// The member's certificate, followed by those of its inviters.
    pub chain: Vec<Bytes>,
    /// The CA certificate with which the member invites others. Empty if it may not.
    pub issuer: Bytes,
    /// A ticket that locates the mesh, or empty.
    pub contacts: String,
    /// At an enrollment in a mesh with sealed channels, encoded [entries](crate::SignedKeyEntry) of its keyring. The
    /// first is the owner's, which a member file keeps.
    pub keyring: Vec<Bytes>,
}

impl IssuedCertificates {
    /// Maximum size of [`keyring`](Self::keyring) in bytes, with which the encoding fits the reply to a request.
    pub const KEYRING_MAX: usize = 896 * 1024;

    /// Maximum size of the encoding in bytes, without the keyring. It fits the largest value of every field.
    pub const ENCODED_MAX: usize =
        (CERTIFICATE_CHAIN_MAX + 2) * (MEMBER_CERTIFICATE_MAX + 8) + TICKET_TEXT_MAX;

    /// Encodes the certificates.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.to_proto().encode_to_vec()
    }

    /// Decodes the certificates.
    ///
    /// # Errors
    /// [`DecodeError`] if they are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        limit("certificates", bytes.len(), Self::ENCODED_MAX + Self::KEYRING_MAX)?;
        Self::from_proto(proto::IssuedCertificates::decode(bytes)?)
    }

    fn to_proto(&self) -> proto::IssuedCertificates {
        let Self { authority, chain, issuer, contacts, keyring } = self.clone();
        proto::IssuedCertificates { authority, chain, issuer, contacts, keyring }
    }

    fn from_proto(message: proto::IssuedCertificates) -> Result<Self, DecodeError> {
        let proto::IssuedCertificates { authority, chain, issuer, contacts, keyring } = message;
        limit("certificate chain", chain.len(), CERTIFICATE_CHAIN_MAX)?;
        Ok(Self { authority, chain, issuer, contacts, keyring })
    }
}

/// How a certificate from an inviter is renewed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RenewalTerms {
    /// The validity of each renewal.
    pub lifetime: Duration,
    /// The inviters of the member's earlier certificates. Expelling one of them also expels the member.
    pub sponsors: Vec<Sponsor>,
}

/// The facts about a certificate's holder that decide whether an expulsion applies to it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Sponsor {
    /// Its name, in NFC.
    pub name: MemberName,
    /// The start of the certificate's validity, in seconds since 1970.
    pub since: u64,
    /// Whether its rights are limited.
    pub is_restricted: bool,
}

impl Sponsor {
    /// Describes a holder.
    #[must_use]
    pub fn new(name: &MemberName, since: u64, is_restricted: bool) -> Self {
        Self { name: name.normalized(), since, is_restricted }
    }
}

impl RenewalTerms {
    /// Creates the terms of a first certificate.
    #[must_use]
    pub const fn new(lifetime: Duration) -> Self {
        Self { lifetime, sponsors: Vec::new() }
    }

    /// Encodes the terms.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let sponsor = |Sponsor { name, since, is_restricted }: &Sponsor| proto::Sponsor {
            name: name.to_string(),
            since: *since,
            unrestricted: !is_restricted,
        };
        let sponsors = self.sponsors.iter().map(sponsor).collect();
        proto::RenewalTerms { lifetime: self.lifetime.as_secs(), sponsors }.encode_to_vec()
    }

    /// Decodes the terms.
    ///
    /// # Errors
    /// [`DecodeError`] if they are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message = proto::RenewalTerms::decode(bytes)?;
        limit("sponsors", message.sponsors.len(), SPONSORS_MAX)?;
        let sponsors = message.sponsors.iter().map(|sponsor| {
            Ok(Sponsor::new(&decode_name(&sponsor.name)?, sponsor.since, !sponsor.unrestricted))
        });
        let sponsors = sponsors.collect::<Result<_, DecodeError>>()?;
        Ok(Self { lifetime: Duration::from_secs(message.lifetime), sponsors })
    }
}

/// The content of a member file.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberFile {
    /// The mesh.
    pub mesh: MeshName,
    /// The seed of the member's Ed25519 key.
    pub seed: Bytes,
    /// The certificates.
    pub certificates: IssuedCertificates,
    /// The seed of the CA's key, or empty if the member is not the owner.
    pub authority_seed: Bytes,
    /// The signature of the ticket with which the member enrolled, or empty.
    pub ticket: Bytes,
}

impl MemberFile {
    /// Creates the file of a member that is not the owner.
    #[must_use]
    pub const fn new(mesh: MeshName, seed: Bytes, certificates: IssuedCertificates) -> Self {
        Self { mesh, seed, certificates, authority_seed: Bytes::new(), ticket: Bytes::new() }
    }

    /// Encodes the file. The result is a secret.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (seed, authority_seed) = (self.seed.clone(), self.authority_seed.clone());
        let (mesh_name, certificates) = (self.mesh.as_str().to_owned(), Some(self.certificates.to_proto()));
        proto::MemberFile { mesh_name, seed, certificates, authority_seed, ticket: self.ticket.clone() }
            .encode_to_vec()
    }

    /// Decodes a file. The secrets in the result are slices of `bytes`.
    ///
    /// # Errors
    /// [`DecodeError`] if it is malformed.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let proto::MemberFile { mesh_name, seed, certificates, authority_seed, ticket } =
            proto::MemberFile::decode(bytes)?;
        let mesh = MeshName::new(&mesh_name)
            .map_err(|_| DecodeError::Invalid { field: "mesh name", why: "not a valid mesh name" })?;
        let certificates = IssuedCertificates::from_proto(certificates.unwrap_or_default())?;
        Ok(Self { mesh, seed, certificates, authority_seed, ticket })
    }
}

impl fmt::Debug for MemberFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberFile").field("mesh", &self.mesh).finish_non_exhaustive()
    }
}
