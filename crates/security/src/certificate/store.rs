//! Reloading of CA certificates and CRLs from files, which the caller reads.
//!
//! An error in one file never delays the revocations in the other files. A CRL stays in force until a newer
//! CRL of the same issuer supersedes it.

use std::path::{Path, PathBuf};

use super::crl::Crl;
use super::hierarchy::{Certificate, Hierarchy};
use super::revocation::RevocationChecker;
use super::{Authorities, CertificateError, CertificateHolder, Revocations};

/// The trust anchors and the CRLs in force. Retains CRLs across reloads to prevent rollback.
#[derive(Debug)]
pub struct TrustStore {
    path: PathBuf,
    // The last usable content of the CA file.
    configured: Authorities,
    own_chain: Vec<Certificate>,
    // Removing a root from the files must not reinstate an anchor that it revoked.
    former: Vec<Certificate>,
    in_force: Vec<Crl>,
}

/// The result of [`TrustStore::update`].
#[derive(Debug)]
#[non_exhaustive]
pub struct TrustUpdate {
    /// The usable CAs and CRLs, including earlier CRLs that were not superseded.
    pub authorities: Authorities,
    /// The problems found, each with the path of its file: a CRL that cannot be verified, does not cover a
    /// configured certificate, was replaced by an older CRL, or was removed.
    pub errors: Vec<(PathBuf, CertificateError)>,
    /// The files with CRLs that cannot be verified until a peer presents the issuer's certificate.
    pub deferred: Vec<PathBuf>,
}

impl TrustStore {
    /// Creates a store from `configured`, the content of the CA file at `path`.
    #[must_use]
    pub const fn new(path: PathBuf, configured: Authorities) -> Self {
        Self { path, configured, own_chain: Vec::new(), former: Vec::new(), in_force: Vec::new() }
    }

    /// Replaces the configured CAs with `configured`, the new content of the CA file. The change takes effect
    /// at the next call of `update`.
    pub fn set_authorities(&mut self, configured: Authorities) {
        self.configured = configured;
    }

    /// Sets this node's own certificate chain. The store uses the CAs in the chain to verify CRLs. It also
    /// reports an error if the CRLs of those CAs do not cover the chain.
    pub fn set_holder(&mut self, holder: &CertificateHolder) {
        self.own_chain.clone_from(&holder.certificates);
    }

    /// Reloads the CRLs from `files`, and returns the resulting CAs and CRLs with any errors. `files` holds
    /// the path and content of every CRL file that the caller could read.
    #[must_use]
    pub fn update(&mut self, files: &[(&Path, Revocations)]) -> TrustUpdate {
        let (mut others, mut crls) = (self.own_chain.clone(), Vec::new());
        let files = files.iter().map(|(path, content)| (*path, content));
        for (path, content) in files.chain([(self.path.as_path(), self.configured.revocations())]) {
            others.extend_from_slice(&content.certificates);
            crls.extend(content.crls.iter().map(|crl| crl.clone().with_path(path)));
        }
        let hierarchy = Hierarchy::new(self.configured.anchors(), &others, &self.former);
        let fresh = RevocationChecker::new(hierarchy, crls);

        let (mut errors, mut deferred, mut accepted) = (Vec::new(), Vec::new(), Vec::new());
        for crl in &fresh.crls {
            match fresh.check_issuer(crl) {
                Err(error) => errors.push((crl.path.clone(), error)),
                Ok(()) if crl.signer.is_some() => accepted.push(crl.clone()),
                Ok(()) if fresh.has_crl_of_every_ca() => {
                    deferred.push(crl.path.clone());
                    accepted.push(crl.clone());
                }
                Ok(()) => errors.push((crl.path.clone(), CertificateError::CrlIssuerUnknown(crl.issuer()))),
            }
        }
        deferred.dedup();
        errors.extend(fresh.out_of_scope().map(|(certificate, crl)| {
            let (issuer, subject) = (crl.issuer(), certificate.subject.0.clone());
            (crl.path.clone(), CertificateError::CrlOutOfScope { issuer, subject })
        }));

        // The issuer of a deferred CRL may be known by now.
        let RevocationChecker { hierarchy, crls: mut retained, .. } =
            RevocationChecker::new(fresh.hierarchy, std::mem::take(&mut self.in_force));
        retained.retain(|old| !accepted.iter().any(|new| new.supersedes(old)));
        for old in &retained {
            if let Some(new) = accepted.iter().find(|new| new.is_version_of(old)) {
                errors.push((new.path.clone(), CertificateError::CrlRollback(old.issuer())));
            } else if old.signer.is_none() || hierarchy.cas().any(|ca| old.is_issued_by(ca)) {
                errors.push((old.path.clone(), CertificateError::CrlRemoved(old.issuer())));
            }
        }

        self.former.clone_from(&hierarchy.certificates);
        self.in_force = [accepted, retained].concat();
        let authorities =
            self.configured.with_checker(RevocationChecker::new(hierarchy, self.in_force.clone()));
        TrustUpdate { authorities, errors, deferred }
    }
}
