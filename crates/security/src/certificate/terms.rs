//! The X.509 extensions that hold a member's rights and renewal terms (docs/protocol.md section 12.1).
//!
//! A certificate with rights has this project's extended key usage in place of `clientAuth`. Verifiers that do not
//! enforce rights, such as earlier releases and TLS servers, therefore refuse it.

use bytes::Bytes;
use peerchannel_wire::{MemberCertificate, RenewalTerms, Right, Rights, Sponsor};
use webpki::{ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter};
use x509_parser::asn1_rs::{Any, FromDer as _, Oid, Tag};
use x509_parser::prelude::X509Certificate;

use super::CertificateFault;
use super::subject::{self, Subject};

/// Returns an object identifier of this project. The arc is derived from a GUID, which needs no registration.
const fn oid(last: u64) -> [u64; 15] {
    [1, 2, 840, 113_556, 1, 8000, 2554, 9141, 15_270, 7322, 17_904, 41_577, 1_204_931, 6_582_004, last]
}

/// The object identifier of the extension with a member's rights. Its value is a `UTF8String` in the text form of
/// [`Rights`].
pub const RIGHTS_OID: [u64; 15] = oid(1);

/// The extended key usage of a certificate with rights.
pub const RESTRICTED_USAGE_OID: [u64; 15] = oid(2);

/// The extension with [`RenewalTerms`], in an `OCTET STRING`.
pub(super) const RENEWAL_OID: [u64; 15] = oid(3);

/// The extension that marks the owner of a mesh, with an empty `OCTET STRING`.
pub(super) const OWNER_OID: [u64; 15] = oid(4);

/// The extension in which a mesh's CA lists the sealed channels, in an `OCTET STRING`.
pub(super) const SEALED_OID: [u64; 15] = oid(5);

const CLIENT_AUTH_OID: [u64; 9] = [1, 3, 6, 1, 5, 5, 7, 3, 2];

/// Returns the DER value of the extension [`RIGHTS_OID`].
#[must_use]
pub fn rights_extension(rights: &Rights) -> Vec<u8> {
    der(Tag::Utf8String, rights.to_string().as_bytes())
}

/// Encodes a primitive value of less than 64 KiB.
pub(super) fn der(tag: Tag, content: &[u8]) -> Vec<u8> {
    let [high, low] = (content.len() as u16).to_be_bytes();
    let length: &[u8] = match (high, low) {
        (0, 0..0x80) => &[low],
        (0, _) => &[0x81, low],
        _ => &[0x82, high, low],
    };
    [&[tag.0 as u8], length, content].concat()
}

/// What one certificate states about its holder's permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Terms {
    pub(super) rights: Rights,
    /// Present if an inviter issued the certificate.
    pub(super) renewal: Option<RenewalTerms>,
    /// The start of its validity, in seconds since 1970.
    pub(super) since: u64,
    /// Never set together with `renewal`, so that the owner cannot be made to copy it.
    pub(super) is_owner: bool,
}

impl Terms {
    pub(super) fn read(der: &[u8]) -> Result<Self, CertificateFault> {
        let certificate = subject::parse(der)?;
        let rights = match extension(&certificate, &RIGHTS_OID, Tag::Utf8String)? {
            Some(text) => String::from_utf8_lossy(text).parse().map_err(|error| bad_rights(&error))?,
            None => Rights::ALL,
        };
        let usage = certificate.extended_key_usage().ok().flatten().map(|usage| usage.value);
        let has_usage = usage.is_some_and(|usage| {
            usage.other.iter().any(|oid| is(oid, &RESTRICTED_USAGE_OID)) && !usage.client_auth && !usage.any
        });
        // A CA's rights bind only verifiers that know them, so its usage must exclude the others too.
        if rights.is_restricted() && !has_usage {
            let usage = RESTRICTED_USAGE_OID.map(|arc| arc.to_string()).join(".");
            return Err(bad_rights(&format!(
                "they need the extended key usage {usage} in place of clientAuth"
            )));
        }
        if has_usage && !rights.is_restricted() {
            return Err(bad_rights(&"it has the key usage for rights, but none are listed"));
        }
        let renewal = extension(&certificate, &RENEWAL_OID, Tag::OctetString)?.map(RenewalTerms::decode);
        let renewal = renewal.transpose().map_err(|error| bad_rights(&error))?;
        let since = certificate.validity().not_before.timestamp().try_into().unwrap_or(0);
        let is_owner = renewal.is_none() && extension(&certificate, &OWNER_OID, Tag::OctetString)?.is_some();
        Ok(Self { rights, renewal, since, is_owner })
    }
}

pub(super) fn extension<'a>(
    certificate: &X509Certificate<'a>,
    oid: &[u64],
    tag: Tag,
) -> Result<Option<&'a [u8]>, CertificateFault> {
    let mut found = certificate.extensions().iter().filter(|extension| is(&extension.oid, oid));
    let Some(first) = found.next() else { return Ok(None) };
    match Any::from_der(first.value) {
        Ok(([], value)) if value.tag() == tag && found.next().is_none() => Ok(Some(value.data)),
        _ => Err(bad_rights(&"the extension is repeated, or has the wrong ASN.1 type")),
    }
}

fn is(oid: &Oid<'_>, arcs: &[u64]) -> bool {
    oid.iter().is_some_and(|own| own.eq(arcs.iter().copied()))
}

fn bad_rights(why: &dyn std::fmt::Display) -> CertificateFault {
    CertificateFault::BadRights(why.to_string())
}

/// Accepts the extended key usages of a member and of its CAs: none, `clientAuth`, or that for rights.
#[derive(Clone, Copy)]
pub(super) struct MemberUsage {
    pub(super) is_restricted: bool,
}

impl ExtendedKeyUsageValidator for MemberUsage {
    fn validate(&self, usages: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let mut is_accepted = None;
        for usage in usages {
            // Compare encodings, because `to_decoded_oid` decodes arcs above 127 wrongly.
            let usage = usage?;
            let is =
                |arcs: &[u64]| Oid::from(arcs).is_ok_and(|oid| KeyPurposeId::new(oid.as_bytes()) == usage);
            *is_accepted.get_or_insert(false) |=
                is(&CLIENT_AUTH_OID) || (self.is_restricted && is(&RESTRICTED_USAGE_OID));
        }
        // This error is reported as a wrong usage.
        if is_accepted == Some(false) { Err(webpki::Error::EndEntityUsedAsCa) } else { Ok(()) }
    }
}

/// Returns whether the issuer of a verified chain could have expelled a member with `rights`, and so changed them.
pub(crate) fn is_from_expeller(chain: &[Bytes], rights: &Rights) -> bool {
    let Some(issuer) = chain.get(1) else { return true };
    Terms::read(issuer).is_ok_and(|Terms { rights: own, .. }| {
        own.holds(&Right::Expel) && (rights.is_restricted() || !own.is_restricted())
    })
}

/// Returns whether a verified certificate is that of a mesh's owner. Only the root can confer that.
pub(super) fn is_owner(shown: &MemberCertificate) -> bool {
    shown.intermediates().is_empty() && Terms::read(shown.own()).is_ok_and(|terms| terms.is_owner)
}

/// The names by which a verified certificate can be expelled: its own, and those of the members that invited it.
/// That of a mesh's owner is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Lineage(Vec<Sponsor>);

impl Lineage {
    /// Reads the lineage of a chain that was verified earlier.
    pub(crate) fn of(shown: &MemberCertificate) -> Result<Self, CertificateFault> {
        Self::read(shown.own(), shown.intermediates().iter().map(AsRef::as_ref))
    }

    /// Reads the lineage of a member's certificate and its intermediate `issuers`.
    pub(super) fn read<'a>(
        own: &[u8],
        issuers: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Self, CertificateFault> {
        let (mut lineage, mut issuers, terms) = (Self::default(), issuers.peekable(), Terms::read(own)?);
        if !terms.is_owner || issuers.peek().is_some() {
            lineage.push(own, terms)?;
        }
        for issuer in issuers {
            let terms = Terms::read(issuer)?;
            if terms.renewal.is_some() {
                lineage.push(issuer, terms)?;
            }
        }
        Ok(lineage)
    }

    fn push(&mut self, certificate: &[u8], terms: Terms) -> Result<(), CertificateFault> {
        self.0.push(Sponsor::new(
            &Subject::read(certificate)?.name,
            terms.since,
            terms.rights.is_restricted(),
        ));
        self.0.extend(terms.renewal.into_iter().flat_map(|renewal| renewal.sponsors));
        Ok(())
    }

    pub(crate) const fn is_owner(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Sponsor> {
        self.0.iter()
    }
}
