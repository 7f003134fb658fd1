//! The encoding and signing of the certificates that members issue. All their keys are Ed25519.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use rand::distr::{Alphanumeric, SampleString as _};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyUsagePurpose, PublicKeyData, SerialNumber, SignatureAlgorithm, SigningKey,
};
use x509_parser::asn1_rs::Tag;

use super::inviter::{IssueError, Template};
use super::terms::{
    OWNER_OID, RENEWAL_OID, RESTRICTED_USAGE_OID, RIGHTS_OID, SEALED_OID, der, rights_extension,
};
use crate::Identity;

/// Signs a certificate with `key`, for which `issuer` is the CA certificate. Without one, it is self-signed.
pub(super) fn sign(
    template: &Template<'_>,
    issuer: Option<&[u8]>,
    key: &Identity,
) -> Result<Bytes, IssueError> {
    let (params, signer) = (params(template), Signer(key, PublicKey(*key.node_id().as_bytes())));
    let signed = match issuer {
        Some(issuer) => Issuer::from_ca_cert_der(&issuer.into(), signer)
            .and_then(|issuer| params.signed_by(&PublicKey(template.public_key), &issuer)),
        None => params.self_signed(&signer),
    };
    Ok(Bytes::copy_from_slice(signed.map_err(|error| IssueError::Encoding(error.to_string()))?.der()))
}

fn params(Template { name, terms, expires, is_ca, sealed, .. }: &Template<'_>) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, *name);
    let time = |seconds| (UNIX_EPOCH + Duration::from_secs(seconds)).into();
    (params.not_before, params.not_after) = (time(terms.since), time(*expires));
    // Positive, and one of 2^62. `predates_roster` relies on the length.
    params.serial_number = Some(SerialNumber::from_slice(&(rand::random::<u64>() >> 1 | 1).to_be_bytes()));
    if *is_ca {
        // An inviter's two certificates have one key, and need different subjects.
        let unit = if terms.is_owner { "CA".to_owned() } else { unique_unit() };
        params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    } else {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    }
    if terms.rights.is_restricted() {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Other(RESTRICTED_USAGE_OID.to_vec())];
        params
            .custom_extensions
            .push(CustomExtension::from_oid_content(&RIGHTS_OID, rights_extension(&terms.rights)));
    }
    if terms.is_owner && !is_ca {
        params
            .custom_extensions
            .push(CustomExtension::from_oid_content(&OWNER_OID, der(Tag::OctetString, &[])));
    }
    if let Some(renewal) = &terms.renewal {
        let content = der(Tag::OctetString, &renewal.encode());
        params.custom_extensions.push(CustomExtension::from_oid_content(&RENEWAL_OID, content));
    }
    if let Some(sealed) = sealed {
        let content = der(Tag::OctetString, &sealed.encode());
        params.custom_extensions.push(CustomExtension::from_oid_content(&SEALED_OID, content));
    }
    params
}

/// Each CA certificate of an inviter has its own subject, so that an invitee cannot exchange the one in its chain. That
/// of a reinstated inviter would hide the expelled member that it descends from.
fn unique_unit() -> String {
    Alphanumeric.sample_string(&mut rand::rng(), 6)
}

struct PublicKey([u8; 32]);

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

struct Signer<'a>(&'a Identity, PublicKey);

impl PublicKeyData for Signer<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.1.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.1.algorithm()
    }
}

impl SigningKey for Signer<'_> {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(self.0.sign(message).as_bytes().to_vec())
    }
}
