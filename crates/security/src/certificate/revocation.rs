//! The revocation status of certificate chains.
//!
//! A certificate is revoked if any CRL of its issuer lists it. If the issuer has CRLs but none covers the
//! certificate, its status is unknown and it is refused too. An issuer without a CRL has revoked nothing. The
//! exception is when an unverified CRL is loaded, because that CRL may have been meant for this issuer.

use super::crl::{Crl, Entry};
use super::hierarchy::{Certificate, Hierarchy};
use super::{CertificateError, CertificateFault};

/// CRLs, matched with the CAs that issued them.
#[derive(Debug)]
pub(super) struct RevocationChecker {
    pub(super) hierarchy: Hierarchy,
    pub(super) crls: Vec<Crl>,
    /// The revocation status of each certificate, indexed like the certificates in `hierarchy`. A
    /// certificate's status includes its issuers: it is the worst status on the path to a root. If there are
    /// several paths to a root, the best path counts.
    statuses: Vec<Status>,
}

/// The revocation status of a certificate, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Status {
    Good,
    /// No CRL covers the certificate. Holds the index of a CRL that is out of scope or unverified.
    Unknown(usize),
    Revoked,
}

impl RevocationChecker {
    pub(super) fn new(hierarchy: Hierarchy, mut crls: Vec<Crl>) -> Self {
        for crl in crls.iter_mut().filter(|crl| crl.signer.is_none()) {
            crl.signer = hierarchy.cas().find(|ca| ca.issued(&crl.signed)).map(|ca| ca.key.clone());
        }
        let statuses = vec![Status::Good; hierarchy.certificates.len()];
        let mut checker = Self { hierarchy, crls, statuses };
        // Each round propagates statuses down one level. Recursion would not end on cross-signed CAs.
        for _ in 0..checker.statuses.len() {
            let next: Vec<Status> = (0..checker.statuses.len()).map(|index| checker.inherit(index)).collect();
            if std::mem::replace(&mut checker.statuses, next) == checker.statuses {
                break;
            }
        }
        checker
    }

    /// Checks a validated chain for revoked certificates. The chain starts with the end entity, and leads to
    /// the trust anchor with index `anchor`.
    pub(super) fn check(&self, chain: &[Certificate], anchor: usize) -> Result<(), CertificateFault> {
        let intermediates = chain.get(1..).unwrap_or_default();
        let issuers = intermediates.iter().chain(self.hierarchy.certificates.get(anchor));
        let crls: Vec<Vec<usize>> = issuers.map(|issuer| self.crls_of(issuer)).collect();
        let mut status = self.statuses.get(anchor).copied().unwrap_or(Status::Revoked);
        for (position, (certificate, issued)) in chain.iter().zip(&crls).enumerate() {
            let may_sign = intermediates.get(position).is_none_or(|issuer| issuer.signs_crls);
            let unauthorized = issued.first().copied().filter(|_| !may_sign);
            let unverified = self.crls.iter().enumerate().position(|(index, crl)| {
                crl.signer.is_none()
                    && !crls.iter().any(|used| used.contains(&index))
                    && (issued.is_empty() || crl.signed.issuer == certificate.signed.issuer)
            });
            status = status
                .max(self.status(certificate, issued))
                .max(unauthorized.or(unverified).map_or(Status::Good, Status::Unknown));
        }
        match status {
            Status::Good => Ok(()),
            Status::Revoked => Err(CertificateFault::Revoked),
            Status::Unknown(index) => {
                let crl = &self.crls[index];
                let member = chain.first().map(|own| own.subject.0.as_str());
                crl.warned.call_once(|| {
                    tracing::warn!(file = %crl.path.display(), member, "refusing members that this CRL does not cover");
                });
                Err(CertificateFault::RevocationUnknown)
            }
        }
    }

    /// Checks that a known CA signed `crl`, or that the signer may still become known. The latter applies if
    /// the CRL's unknown issuer could be an intermediate CA, because a peer may later present that CA's
    /// certificate in its chain.
    pub(super) fn check_issuer(&self, crl: &Crl) -> Result<(), CertificateError> {
        let (cas, name) = (|| self.hierarchy.cas(), &crl.signed.issuer);
        if crl.signer.is_some() {
            Ok(())
        } else if cas().any(|ca| ca.subject == *name) {
            Err(CertificateError::CrlSignature(crl.issuer()))
        } else if cas().any(|ca| ca.signed.issuer == *name) || !cas().any(|ca| ca.issues_cas) {
            Err(CertificateError::CrlIssuerUnknown(crl.issuer()))
        } else {
            Ok(())
        }
    }

    pub(super) fn has_crl_of_every_ca(&self) -> bool {
        self.hierarchy.cas().all(|ca| !self.crls_of(ca).is_empty())
    }

    /// Returns each configured certificate whose issuer has CRLs that all exclude the certificate from their
    /// scope. Each certificate is paired with one of those CRLs.
    pub(super) fn out_of_scope(&self) -> impl Iterator<Item = (&Certificate, &Crl)> {
        let statuses = self.hierarchy.certificates.iter().zip(&self.statuses);
        statuses.filter_map(|(certificate, status)| match status {
            Status::Unknown(index) => Some((certificate, &self.crls[*index])),
            Status::Good | Status::Revoked => None,
        })
    }

    /// Returns the status of a configured certificate, given the current statuses of its issuers.
    fn inherit(&self, index: usize) -> Status {
        let certificate = &self.hierarchy.certificates[index];
        let through = |at: &usize| {
            let issuer = &self.hierarchy.certificates[*at];
            match self.status(certificate, &self.crls_of(issuer)) {
                // A root need not be in the scope of its own CRLs.
                Status::Unknown(_) if issuer.key == certificate.key => Status::Good,
                status => status.max(self.statuses[*at]),
            }
        };
        self.hierarchy.issuers[index].iter().map(through).min().unwrap_or(Status::Good)
    }

    fn crls_of(&self, issuer: &Certificate) -> Vec<usize> {
        (0..self.crls.len()).filter(|index| self.crls[*index].is_issued_by(issuer)).collect()
    }

    /// Returns the status of a certificate according to its issuer's CRLs. `issued` holds the indexes of
    /// those CRLs.
    fn status(&self, certificate: &Certificate, issued: &[usize]) -> Status {
        let crls = || issued.iter().map(|index| &self.crls[*index]);
        // Serial numbers are unique per issuer, so an entry counts whatever the scope.
        let revokes = |crl: &Crl| match crl.entry(certificate) {
            Some(Entry::Revoked) => true,
            Some(Entry::OnHold) => {
                !crls().any(|later| later.entry(certificate).is_none() && later.supersedes(crl))
            }
            None => false,
        };
        if crls().any(revokes) {
            Status::Revoked
        } else if crls().any(|crl| crl.covers(certificate)) {
            Status::Good
        } else {
            issued.first().copied().map_or(Status::Good, Status::Unknown)
        }
    }
}
