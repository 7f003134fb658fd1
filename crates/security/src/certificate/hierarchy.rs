//! The issuer relationships between locally configured certificates.
//!
//! Path validation ends at the first trust anchor, but revocation checking must continue above it. An anchor
//! may be an intermediate CA that its own issuer has revoked.

use x509_parser::extensions::{DistributionPointName, ParsedExtension};
use x509_parser::prelude::{X509Name, X509Version};

use super::{CertificateFault, subject};
use crate::tls::provider;

/// A graph of CA certificates and their issuers. It lists the trust anchors first, then the known
/// certificates below and above them.
#[derive(Debug)]
pub(super) struct Hierarchy {
    pub(super) certificates: Vec<Certificate>,
    /// For each certificate, the indexes of those that issued it. A root is its own issuer.
    pub(super) issuers: Vec<Vec<usize>>,
}

impl Hierarchy {
    /// Builds the CA hierarchy from the trust anchors and the certificates related to them. From `others`, it
    /// takes the certificates below and above the anchors. From `former`, it takes only those above the
    /// anchors. `former` holds the certificates that were known before the CA and CRL files were last
    /// reloaded.
    pub(super) fn new(anchors: &[Certificate], others: &[Certificate], former: &[Certificate]) -> Self {
        let mut certificates = anchors.to_vec();
        let mut extend = |candidates: &[Certificate], related: fn(&Certificate, &Certificate) -> bool| {
            let mut next = 0;
            while next < certificates.len() {
                for other in candidates {
                    if !certificates.contains(other) && related(&certificates[next], other) {
                        certificates.push(other.clone());
                    }
                }
                next += 1;
            }
        };
        extend(others, |known, other| known.issued(&other.signed));
        extend(&[others, former].concat(), |known, other| other.issued(&known.signed));

        let issuers_of = |child: &Certificate| {
            let named = (0..certificates.len()).filter(|at| certificates[*at].subject == child.signed.issuer);
            let verified: Vec<usize> =
                named.clone().filter(|at| certificates[*at].issued(&child.signed)).collect();
            // An anchor may be signed with an algorithm that the provider lacks, such as SHA-1.
            if verified.is_empty() { named.collect() } else { verified }
        };
        Self { issuers: certificates.iter().map(issuers_of).collect(), certificates }
    }

    pub(super) fn cas(&self) -> impl Iterator<Item = &Certificate> {
        self.certificates.iter().filter(|certificate| certificate.is_ca)
    }
}

/// The fields of a certificate that revocation checking uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Certificate {
    pub(super) serial: Vec<u8>,
    pub(super) subject: Name,
    pub(super) key: Vec<u8>,
    pub(super) is_ca: bool,
    pub(super) issues_cas: bool,
    pub(super) signs_crls: bool,
    /// The names of the certificate's CRL distribution points, limited to those that serve complete, direct
    /// CRLs.
    pub(super) distribution_points: Vec<String>,
    pub(super) signed: Signed,
}

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> Result<Self, CertificateFault> {
        let certificate = subject::parse(der)?;
        // Version 1 has no basic constraints.
        let is_ca = certificate.is_ca() || certificate.version() != X509Version::V3;
        let (mut issues_cas, mut signs_crls, mut distribution_points) = (is_ca, true, Vec::new());
        for extension in certificate.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::BasicConstraints(limits) => {
                    issues_cas &= limits.path_len_constraint != Some(0);
                }
                ParsedExtension::KeyUsage(usage) => signs_crls = usage.crl_sign(),
                ParsedExtension::CRLDistributionPoints(points) => {
                    let complete =
                        points.iter().filter(|point| point.reasons.is_none() && point.crl_issuer.is_none());
                    distribution_points
                        .extend(complete.flat_map(|point| point_names(point.distribution_point.as_ref())));
                }
                _ => {}
            }
        }
        Ok(Self {
            serial: serial(certificate.raw_serial()),
            subject: certificate.subject().into(),
            key: certificate.public_key().subject_public_key.data.to_vec(),
            is_ca,
            issues_cas,
            signs_crls,
            distribution_points,
            signed: Signed {
                issuer: certificate.issuer().into(),
                message: certificate.tbs_certificate.as_ref().to_vec(),
                signature: certificate.signature_value.data.to_vec(),
            },
        })
    }

    /// Returns whether this CA issued a certificate or CRL, checking both name and signature.
    pub(super) fn issued(&self, signed: &Signed) -> bool {
        self.is_ca
            && self.subject == signed.issuer
            && provider().signature_verification_algorithms.all.iter().any(|algorithm| {
                algorithm.verify_signature(&self.key, &signed.message, &signed.signature).is_ok()
            })
    }
}

/// The signed part of a certificate or CRL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Signed {
    pub(super) issuer: Name,
    pub(super) message: Vec<u8>,
    pub(super) signature: Vec<u8>,
}

/// A distinguished name, compared without regard to case and ASN.1 string type (RFC 5280 section 7.1).
#[derive(Debug, Clone, Eq)]
pub(super) struct Name(pub(super) String);

impl From<&X509Name<'_>> for Name {
    fn from(name: &X509Name<'_>) -> Self {
        Self(name.to_string().escape_debug().to_string())
    }
}

impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        self.0.eq_ignore_ascii_case(&other.0)
    }
}

/// Returns a serial number without leading zeros, because some CAs pad serial numbers inconsistently.
pub(super) fn serial(raw: &[u8]) -> Vec<u8> {
    raw.iter().copied().skip_while(|byte| *byte == 0).collect()
}

/// Returns the full names of a distribution point, in a comparable form.
pub(super) fn point_names(point: Option<&DistributionPointName<'_>>) -> Vec<String> {
    match point {
        Some(DistributionPointName::FullName(names)) => names.iter().map(ToString::to_string).collect(),
        _ => Vec::new(),
    }
}
