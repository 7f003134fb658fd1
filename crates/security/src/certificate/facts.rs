//! What the certificates of an enrolled member and of its CA state, read without a node's delegation.

use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{MemberName, NodeId, Rights, SealedChannels, Signature};
use x509_parser::asn1_rs::Tag;

use super::CertificateFault;
use super::expiry::Expiry;
use super::subject::{self, Subject};
use super::terms::{Lineage, SEALED_OID, Terms, extension};
use crate::verify;

/// The facts in a member's certificate and those of its inviters. Reading them verifies nothing.
pub(crate) struct Chain {
    /// In NFC.
    pub(crate) name: MemberName,
    /// Its Ed25519 key.
    pub(crate) key: [u8; 32],
    pub(crate) rights: Rights,
    /// The start of its validity, in seconds since 1970.
    pub(crate) since: u64,
    /// The earliest expiry of the certificates.
    pub(crate) expires: Duration,
    /// That of its own certificate.
    pub(crate) expiry: Expiry,
    /// The validity of each renewal.
    pub(crate) lifetime: Option<Duration>,
    pub(crate) lineage: Lineage,
    /// The key in the last certificate, which the CA has signed.
    pub(crate) top_key: [u8; 32],
}

impl Chain {
    pub(crate) fn read(certificates: &[Bytes]) -> Result<Self, CertificateFault> {
        let (own, issuers) = certificates.split_first().ok_or(CertificateFault::Missing)?;
        let (Subject { name, mut expires, .. }, terms) = (Subject::read(own)?, Terms::read(own)?);
        for issuer in issuers {
            expires = expires.min(subject::expires(issuer)?);
        }
        Ok(Self {
            name: name.normalized(),
            key: public_key(own)?,
            rights: terms.rights,
            since: terms.since,
            expires,
            expiry: Expiry::of(own)?,
            lifetime: terms.renewal.map(|renewal| renewal.lifetime),
            lineage: Lineage::read(own, issuers.iter().map(AsRef::as_ref))?,
            top_key: public_key(issuers.last().unwrap_or(own))?,
        })
    }
}

pub(super) fn public_key(der: &[u8]) -> Result<[u8; 32], CertificateFault> {
    let key = subject::parse(der)?.public_key().subject_public_key.data.as_ref().try_into();
    key.map_err(|_| CertificateFault::Invalid("its key is not Ed25519".to_owned()))
}

/// Returns whether release 0.3.0, which had no roster, may have created a mesh's CA. Its serial numbers have 16 bytes,
/// and those of later releases at most 8 (docs/protocol.md section 12.4).
pub(crate) fn predates_roster(authority: &[u8]) -> bool {
    !subject::parse(authority).is_ok_and(|certificate| certificate.raw_serial().len() <= size_of::<u64>())
}

/// Returns the channels that a mesh's CA seals.
///
/// Path validation ignores a trust anchor's own signature. It is checked here, because an inviter could otherwise
/// remove the list, and its invitee would publish plain text.
pub(super) fn sealed_channels(authority: &[u8]) -> Result<SealedChannels, CertificateFault> {
    let (certificate, key) = (subject::parse(authority)?, NodeId::from_bytes(public_key(authority)?));
    let signature = certificate.signature_value.data.as_ref().try_into().map(Signature::from_bytes);
    if !signature.is_ok_and(|signature| verify(&key, certificate.tbs_certificate.as_ref(), &signature)) {
        return Err(CertificateFault::Invalid("the CA's certificate is not self-signed".to_owned()));
    }
    let sealed = extension(&certificate, &SEALED_OID, Tag::OctetString)?.map(SealedChannels::decode);
    sealed
        .transpose()
        .map(Option::unwrap_or_default)
        .map_err(|error| CertificateFault::Invalid(error.to_string()))
}
