//! Parsing and comparison of certificate revocation lists (CRLs, RFC 5280 section 5).

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};

use webpki::{BorrowedCertRevocationList, RevocationReason};
use x509_parser::extensions::ParsedExtension;
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::OID_X509_EXT_ISSUER_DISTRIBUTION_POINT;
use x509_parser::prelude::{ASN1Time, CertificateRevocationList, FromDer as _, X509Version};

use super::hierarchy::{Certificate, Signed, point_names, serial};
use super::{CertificateError, X509File};

/// The CRLs parsed from a file, with any issuer certificates from that file.
#[derive(Debug, Clone)]
pub struct Revocations {
    pub(super) crls: Vec<Crl>,
    pub(super) certificates: Vec<Certificate>,
}

impl Revocations {
    /// Reads one or more CRLs, in any form that [`X509File::parse`] accepts. Certificates in the same
    /// input are used to verify the CRLs; they do not become trust anchors.
    ///
    /// # Errors
    /// [`CertificateError::Damaged`] if there is no CRL, or one that is malformed or unsupported.
    pub fn read(lists: &[u8]) -> Result<Self, CertificateError> {
        let file = X509File::parse(lists)?;
        if file.crls.is_empty() {
            let why = "it contains no revocation list (`-----BEGIN X509 CRL-----`)";
            return Err(CertificateError::Damaged(why.to_owned()));
        }
        Self::from_file(&file)
    }

    pub(super) fn from_file(file: &X509File) -> Result<Self, CertificateError> {
        Ok(Self {
            crls: file.crls().map(Crl::parse).collect::<Result<_, _>>()?,
            certificates: file.certificates().map(Certificate::parse).collect::<Result<_, _>>()?,
        })
    }
}

/// A parsed CRL. Delta and indirect CRLs are not supported. Clones share the entries.
#[derive(Debug, Clone)]
pub(super) struct Crl {
    pub(super) signed: Arc<Signed>,
    /// The public key of the configured CA that signed this CRL. `None` until the signature is verified.
    pub(super) signer: Option<Vec<u8>>,
    /// The file that this CRL was read from, for error messages. Empty if the file is unknown.
    pub(super) path: PathBuf,
    /// Ensures that a warning is logged only once if a member's certificate is outside this CRL's scope.
    pub(super) warned: Arc<Once>,
    authority_key_id: Option<Vec<u8>>,
    number: Option<BigUint>,
    this_update: ASN1Time,
    scope: Option<Scope>,
    entries: Arc<BTreeMap<Vec<u8>, Entry>>,
}

/// How a CRL lists a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry {
    Revoked,
    /// The certificate is suspended (reason `certificateHold`). A later CRL may reinstate it.
    OnHold,
}

/// The set of certificates that a CRL covers, as stated in its issuing distribution point extension (RFC 5280
/// section 5.2.5).
#[derive(Debug, Clone, PartialEq, Eq)]
struct Scope {
    names: Vec<String>,
    only_users: bool,
    only_cas: bool,
}

impl Crl {
    fn parse(der: &[u8]) -> Result<Self, CertificateError> {
        let parsed = CertificateRevocationList::from_der(der);
        if parsed
            .as_ref()
            .is_ok_and(|(_, crl)| crl.version().is_none_or(|version| version == X509Version::V1))
        {
            return Err(CertificateError::CrlVersion1);
        }
        // webpki rejects what cannot be processed, but does not expose number, date and scope.
        let mut entries = BTreeMap::new();
        for entry in &BorrowedCertRevocationList::from_der(der).map_err(|error| rejected(&error))? {
            let entry = entry.map_err(|error| rejected(&error))?;
            let on_hold = entry.reason_code == Some(RevocationReason::CertificateHold);
            entries.insert(serial(entry.serial_number), if on_hold { Entry::OnHold } else { Entry::Revoked });
        }
        let (_, crl) =
            parsed.map_err(|error| CertificateError::Damaged(format!("malformed CRL ({error})")))?;
        let (mut scope, mut authority_key_id) = (None, None);
        for extension in crl.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(id) => {
                    authority_key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec());
                }
                ParsedExtension::IssuingDistributionPoint(point) => {
                    scope = Some(Scope {
                        names: point_names(point.distribution_point.as_ref()),
                        only_users: point.only_contains_user_certs,
                        only_cas: point.only_contains_ca_certs,
                    });
                }
                _ if extension.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT => {
                    return Err(rejected(&webpki::Error::MalformedExtensions));
                }
                _ => {}
            }
        }
        Ok(Self {
            signed: Arc::new(Signed {
                issuer: crl.issuer().into(),
                message: crl.tbs_cert_list.as_ref().to_vec(),
                signature: crl.signature_value.data.to_vec(),
            }),
            signer: None,
            path: PathBuf::new(),
            warned: Arc::new(Once::new()),
            authority_key_id,
            number: crl.crl_number().cloned(),
            this_update: crl.last_update(),
            scope,
            entries: Arc::new(entries),
        })
    }

    pub(super) fn with_path(self, path: &Path) -> Self {
        Self { path: path.to_owned(), ..self }
    }

    /// Returns the issuer's name, for error messages.
    pub(super) fn issuer(&self) -> String {
        self.signed.issuer.0.clone()
    }

    pub(super) fn is_issued_by(&self, ca: &Certificate) -> bool {
        match &self.signer {
            Some(key) => *key == ca.key && self.signed.issuer == ca.subject,
            None => ca.issued(&self.signed),
        }
    }

    pub(super) fn entry(&self, certificate: &Certificate) -> Option<Entry> {
        self.entries.get(&certificate.serial).copied()
    }

    /// Returns whether `certificate`, from the same issuer, is in this CRL's scope (RFC 5280 section 6.3.3).
    pub(super) fn covers(&self, certificate: &Certificate) -> bool {
        self.scope.as_ref().is_none_or(|scope| {
            let excluded = if certificate.is_ca { scope.only_users } else { scope.only_cas };
            !excluded && scope.names.iter().any(|name| certificate.distribution_points.contains(name))
        })
    }

    /// Returns whether this CRL is an older or newer edition of `other`. That requires the same issuer, and a
    /// scope that includes the scope of `other`.
    pub(super) fn is_version_of(&self, other: &Self) -> bool {
        self.signed.issuer == other.signed.issuer
            && self.signer == other.signer
            && (self.signer.is_some() || self.authority_key_id == other.authority_key_id)
            && (self.scope.is_none() || self.scope == other.scope)
    }

    /// Returns whether this CRL makes `other` redundant. Every CRL supersedes itself.
    pub(super) fn supersedes(&self, other: &Self) -> bool {
        let age = match (&self.number, &other.number) {
            (Some(own), Some(other)) => own.cmp(other),
            _ => self.this_update.cmp(&other.this_update),
        };
        self.is_version_of(other)
            && match age {
                Ordering::Greater => true,
                // Dates, and numbers derived from them, have a resolution of one second.
                Ordering::Equal => other.entries.keys().all(|serial| self.entries.contains_key(serial)),
                Ordering::Less => false,
            }
    }
}

fn rejected(error: &webpki::Error) -> CertificateError {
    use webpki::Error as E;
    let what = match error {
        E::UnsupportedDeltaCrl => "a delta CRL",
        E::UnsupportedIndirectCrl => "an indirect CRL",
        E::UnsupportedRevocationReasonsPartitioning => "a CRL partitioned by reason",
        E::UnsupportedCrlIssuingDistributionPoint => "a CRL whose distribution point has no full name",
        E::UnsupportedCriticalExtension => "a CRL with an unknown critical extension",
        _ => {
            return CertificateError::Damaged(format!(
                "expected a version 2 CRL with a CRL number and nextUpdate ({error})"
            ));
        }
    };
    CertificateError::Damaged(format!("{what} is not supported: use the issuer's complete CRL"))
}
