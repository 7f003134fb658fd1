//! Verification of peers' certificates against a mesh's CAs and CRLs.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{MemberCertificate, MemberRecord, MeshId, NodeId, Rights};
use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, VerifiedPath};

use super::crl::Crl;
use super::facts::Chain;
use super::hierarchy::{Certificate, Hierarchy};
use super::revocation::RevocationChecker;
use super::subject::{self, Subject};
use super::terms::{Lineage, MemberUsage, Terms};
use super::{CLOCK_SKEW, CertificateError, CertificateFault, Certified, DIRECTORY, Revocations, X509File};
use crate::tls::provider;

/// The signature schemes with which a certificate's key may authorize a node to use the certificate (a
/// delegation). They are the schemes of a TLS 1.3 handshake (RFC 8446 section 4.2.3).
pub(super) const SCHEMES: &[SignatureScheme] = &[
    SignatureScheme::ED25519,
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ECDSA_NISTP521_SHA512,
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::RSA_PSS_SHA384,
    SignatureScheme::RSA_PSS_SHA512,
];

/// The CAs whose certificates make a node a member, with their CRLs.
///
/// Only the configured CAs are trusted. The public web PKI is not.
pub struct Authorities {
    roots: Vec<TrustAnchor<'static>>,
    /// The most that each of `roots` can grant.
    root_rights: Vec<Rights>,
    revocations: Revocations,
    // Invariant: its hierarchy starts with the certificates of `roots`, in the same order.
    checker: RevocationChecker,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Authorities {
    /// Reads one or more CA certificates, in any form that [`X509File::parse`] accepts. Each is a trust
    /// anchor unless a CRL of its issuer revokes it. CRLs in the same input are applied.
    ///
    /// # Errors
    /// [`CertificateError`] if the input has no certificate, or one that cannot be an authority.
    pub fn from_pem(certificates: &[u8]) -> Result<Self, CertificateError> {
        Self::new(&X509File::parse(certificates)?)
    }

    /// Creates the authorities from a parsed file.
    ///
    /// # Errors
    /// [`CertificateError`] if the file has no certificate, or one that cannot be an authority.
    pub fn new(file: &X509File) -> Result<Self, CertificateError> {
        let revocations = Revocations::from_file(file)?;
        let (mut roots, mut root_rights) = (Vec::new(), Vec::new());
        for (der, certificate) in file.certificates.iter().zip(&revocations.certificates) {
            if !certificate.is_ca {
                return Err(CertificateError::NoAuthority(certificate.subject.0.clone()));
            }
            let anchor = webpki::anchor_from_trusted_cert(der);
            roots.push(anchor.map_err(|error| CertificateError::Damaged(error.to_string()))?.to_owned());
            root_rights.push(Terms::read(der)?.rights);
        }
        if roots.is_empty() {
            return Err(CertificateError::NoCertificate);
        }
        let hierarchy = Hierarchy::new(&revocations.certificates, &[], &[]);
        let checker = RevocationChecker::new(hierarchy, revocations.crls.clone());
        Ok(Self {
            roots,
            root_rights,
            revocations,
            checker,
            algorithms: provider().signature_verification_algorithms,
        })
    }

    /// Adds the CRLs in `lists`, in any form that [`Revocations::read`] accepts. A CRL applies even after its
    /// `nextUpdate` time, so that an unavailable CA does not stop the mesh. To reload CRLs, use a
    /// [`TrustStore`](super::TrustStore).
    ///
    /// # Errors
    /// [`CertificateError`] if a CRL is malformed, has a bad signature, or can never be verified.
    pub fn with_revocations(self, lists: &[u8]) -> Result<Self, CertificateError> {
        let authorities = self.revoke(&Revocations::read(lists)?);
        authorities.checker.crls.iter().try_for_each(|crl| authorities.checker.check_issuer(crl))?;
        Ok(authorities)
    }

    /// Adds CRLs that were already [parsed](Revocations::read). Default: none.
    ///
    /// A CRL whose signature cannot be verified might belong to any issuer. While such a CRL is loaded, a
    /// certificate chain is accepted only if each of its issuers has a verified CRL.
    #[must_use]
    pub fn revoke(mut self, lists: &Revocations) -> Self {
        self.revocations.crls.extend_from_slice(&lists.crls);
        self.revocations.certificates.extend_from_slice(&lists.certificates);
        let hierarchy = Hierarchy::new(self.anchors(), &self.revocations.certificates, &[]);
        self.checker = RevocationChecker::new(hierarchy, self.revocations.crls.clone());
        self
    }

    /// Adds the CRLs in `lists`, but skips each CRL that was signed by a CA in `others` and by no CA in
    /// `self`.
    pub(super) fn revoke_unless_of(self, lists: &Revocations, others: &Self) -> Self {
        let is_signed_by = |authorities: &Self, crl: &Crl| {
            let hierarchy = Hierarchy::new(authorities.anchors(), &lists.certificates, &[]);
            RevocationChecker::new(hierarchy, vec![crl.clone()]).crls.iter().all(|crl| crl.signer.is_some())
        };
        let crls = lists
            .crls
            .iter()
            .filter(|crl| is_signed_by(&self, crl) || !is_signed_by(others, crl))
            .cloned()
            .collect();
        self.revoke(&Revocations { crls, certificates: lists.certificates.clone() })
    }

    /// Returns a copy with the same trust anchors and no CRLs.
    pub(super) fn without_crls(&self) -> Self {
        let revocations = Revocations { crls: Vec::new(), certificates: self.anchors().to_vec() };
        let checker = RevocationChecker::new(Hierarchy::new(self.anchors(), &[], &[]), Vec::new());
        Self {
            roots: self.roots.clone(),
            root_rights: self.root_rights.clone(),
            revocations,
            checker,
            algorithms: self.algorithms,
        }
    }

    /// Returns whether a trust anchor directly issued any of the CRLs in `lists`.
    #[must_use]
    pub fn issued_any(&self, lists: &[u8]) -> bool {
        let crls = Revocations::read(lists).map_or_default(|lists| lists.crls);
        crls.iter().any(|crl| self.anchors().iter().any(|anchor| crl.is_issued_by(anchor)))
    }

    /// Returns a copy that uses `checker` for revocation checks. The checker's CA hierarchy must have been
    /// built from [`anchors`](Self::anchors).
    pub(super) fn with_checker(&self, checker: RevocationChecker) -> Self {
        let (crls, certificates) = (checker.crls.clone(), checker.hierarchy.certificates.clone());
        let revocations = Revocations { crls, certificates };
        Self {
            roots: self.roots.clone(),
            root_rights: self.root_rights.clone(),
            revocations,
            checker,
            algorithms: self.algorithms,
        }
    }

    pub(super) fn anchors(&self) -> &[Certificate] {
        &self.checker.hierarchy.certificates[..self.roots.len()]
    }

    pub(super) const fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    /// Verifies the certificate that `node` presented. `now` is the time since 1970. Costs 0.1 to 0.5 ms,
    /// mostly for the chain's signatures, and more with long CRLs.
    ///
    /// # Errors
    /// [`CertificateFault`] if the certificate does not make the node a member.
    pub fn check(
        &self,
        mesh: &MeshId,
        node: &NodeId,
        shown: &MemberCertificate,
        now: Duration,
    ) -> Result<Certified, CertificateFault> {
        self.check_with_lineage(mesh, node, shown, now).map(|(certified, _)| certified)
    }

    pub(super) fn check_with_lineage(
        &self,
        mesh: &MeshId,
        node: &NodeId,
        shown: &MemberCertificate,
        now: Duration,
    ) -> Result<(Certified, Lineage), CertificateFault> {
        let der = CertificateDer::from(shown.own().as_ref());
        let own = EndEntityCert::try_from(&der)?;
        let issuers: Vec<CertificateDer<'_>> =
            shown.intermediates().iter().map(|issuer| CertificateDer::from(issuer.as_ref())).collect();
        let usage = MemberUsage { is_restricted: shown.rights().is_restricted() };
        let verify = |at| self.verify(&own, &issuers, usage, at);
        let path = match verify(now) {
            Err(webpki::Error::CertExpired { .. }) => verify(now.saturating_sub(CLOCK_SKEW)),
            Err(webpki::Error::CertNotValidYet { .. }) => verify(now + CLOCK_SKEW),
            other => other,
        }?;
        self.check_delegation(&own, mesh, node, shown, now)?;

        let subject = Subject::read(shown.own())?;
        if !subject.signs {
            return Err(CertificateFault::WrongUsage);
        }
        let mut constrained = path.anchor().name_constraints.is_some();
        let mut expires = subject.expires.min(Duration::from_secs(shown.delegation().expires));
        // Consider only the verified path. Other presented certificates prove nothing, and may have expired.
        for issuer in path.intermediate_certificates() {
            constrained |= subject::is_constrained(&issuer.der())?;
            expires = expires.min(subject::expires(&issuer.der())?);
        }
        // Name constraints apply only to DNS names, so a common name would bypass them.
        if constrained && !subject.name_is_dns {
            return Err(CertificateFault::NameNotPermitted);
        }
        let lineage = self.check_rights(shown.own(), shown.rights(), &path)?;
        Ok((Certified { name: subject.name, expires }, lineage))
    }

    /// Verifies that a member's certificate and its issuers, exactly these and in this order, were valid at some time.
    pub(crate) fn check_chain(&self, chain: &[Bytes]) -> Result<(), CertificateFault> {
        let Chain { rights, expires, .. } = Chain::read(chain)?;
        let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(der.as_ref())).collect();
        let (der, issuers) = chain.split_first().ok_or(CertificateFault::Missing)?;
        let (own, usage) =
            (EndEntityCert::try_from(der)?, MemberUsage { is_restricted: rights.is_restricted() });
        let path = self.verify(&own, issuers, usage, expires)?;
        if !path.intermediate_certificates().map(webpki::Cert::der).eq(issuers.iter().cloned()) {
            return Err(CertificateFault::UnknownIssuer);
        }
        self.check_rights(der, &rights, &path).map(drop)
    }

    /// Checks that the member states the rights in its certificate, and that each issuer has the rights that it grants.
    fn check_rights(
        &self,
        own: &[u8],
        stated: &Rights,
        path: &VerifiedPath<'_>,
    ) -> Result<Lineage, CertificateFault> {
        let fault = |why: &str| Err(CertificateFault::BadRights(why.to_owned()));
        let mut granted = Terms::read(own)?;
        if granted.rights != *stated {
            return fault("the member states others");
        }
        let issuers: Vec<_> = path.intermediate_certificates().map(webpki::Cert::der).collect();
        for issuer in &issuers {
            let terms = Terms::read(issuer)?;
            if !terms.rights.covers(&granted.rights) {
                return fault("they exceed those of its issuer");
            }
            granted = terms;
        }
        let mut roots = self.roots.iter().zip(&self.root_rights);
        if !roots.any(|(root, rights)| std::ptr::eq(root, path.anchor()) && rights.covers(&granted.rights)) {
            return fault("they exceed those of its CA");
        }
        Lineage::read(own, issuers.iter().map(AsRef::as_ref))
    }

    /// Verifies the certificate that a directory presented. TLS must already have authenticated the
    /// directory's node id. The caller must check that the returned name is that of the expected directory.
    ///
    /// # Errors
    /// [`CertificateFault`] if these CAs have not certified the node as a directory.
    pub fn check_directory(
        &self,
        node: &NodeId,
        shown: &MemberCertificate,
        now: Duration,
    ) -> Result<Certified, CertificateFault> {
        // Any inviter can choose the name of a certificate with limits.
        if shown.rights().is_restricted() {
            return Err(CertificateFault::WrongUsage);
        }
        self.check(&DIRECTORY, node, shown, now)
    }

    /// Checks a member record whose signature was [verified](crate::verify). The record must have a valid
    /// certificate for its epoch, and the same name as that certificate.
    ///
    /// # Errors
    /// [`CertificateFault`] if the certificate does not make the node a member.
    pub fn check_record(
        &self,
        mesh: &MeshId,
        record: &MemberRecord,
        now: Duration,
    ) -> Result<Certified, CertificateFault> {
        self.check_record_with_lineage(mesh, record, now).map(|(certified, _)| certified)
    }

    pub(super) fn check_record_with_lineage(
        &self,
        mesh: &MeshId,
        record: &MemberRecord,
        now: Duration,
    ) -> Result<(Certified, Lineage), CertificateFault> {
        let facts = record.facts();
        let shown = facts.certificate.as_ref().filter(|shown| shown.delegation().epoch == facts.epoch);
        let shown = shown.ok_or(CertificateFault::Missing)?;
        let (certified, lineage) = self.check_with_lineage(mesh, &facts.node, shown, now)?;
        if certified.name != facts.name {
            return Err(CertificateFault::OtherName);
        }
        Ok((certified, lineage))
    }

    /// Builds a certification path that is valid at time `at`.
    fn verify<'a>(
        &'a self,
        own: &'a EndEntityCert<'a>,
        issuers: &'a [CertificateDer<'a>],
        usage: MemberUsage,
        at: Duration,
    ) -> Result<VerifiedPath<'a>, webpki::Error> {
        own.verify_for_usage(
            self.algorithms.all,
            &self.roots,
            issuers,
            UnixTime::since_unix_epoch(at),
            usage,
            None,
            Some(&|path| self.check_revocation(path)),
        )
    }

    /// Checks a verified path against the CRLs. This replaces the revocation check of `webpki`, which
    /// consults only the first matching CRL and exempts trust anchors.
    fn check_revocation(&self, path: &VerifiedPath<'_>) -> Result<(), webpki::Error> {
        if self.checker.crls.is_empty() {
            return Ok(());
        }
        // Compare by address, because a revoked CA certificate and its reissue are equal as anchors.
        let anchor = self.roots.iter().position(|root| std::ptr::eq(root, path.anchor()));
        let anchor = anchor.ok_or(webpki::Error::UnknownIssuer)?;
        let issuers = path.intermediate_certificates().map(|issuer| issuer.der());
        let chain: Result<Vec<_>, _> = std::iter::once(path.end_entity().der())
            .chain(issuers)
            .map(|der| Certificate::parse(&der))
            .collect();
        chain.and_then(|chain| self.checker.check(&chain, anchor)).map_err(|fault| match fault {
            CertificateFault::Revoked => webpki::Error::CertRevoked,
            _ => webpki::Error::UnknownRevocationStatus,
        })
    }

    fn check_delegation(
        &self,
        own: &EndEntityCert<'_>,
        mesh: &MeshId,
        node: &NodeId,
        shown: &MemberCertificate,
        now: Duration,
    ) -> Result<(), CertificateFault> {
        let scheme = SignatureScheme::from(shown.scheme());
        if !SCHEMES.contains(&scheme) {
            return Err(CertificateFault::BadDelegation);
        }
        // Our provider may lack a scheme that the forwarding peer's provider supports.
        let known = self.algorithms.mapping.iter().find(|(known, _)| *known == scheme);
        let algorithm = known
            .and_then(|(_, algorithms)| algorithms.first())
            .ok_or_else(|| CertificateFault::Invalid(format!("unsupported signature scheme {scheme:?}")))?;
        let delegation = shown.delegation();
        own.verify_signature(*algorithm, delegation.transcript(mesh, node).as_bytes(), shown.signature())
            .map_err(|_| CertificateFault::BadDelegation)?;
        if now > Duration::from_secs(delegation.expires).saturating_add(CLOCK_SKEW) {
            return Err(CertificateFault::Expired);
        }
        Ok(())
    }
}

impl fmt::Debug for Authorities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authorities")
            .field("roots", &self.roots.len())
            .field("revocation_lists", &self.checker.crls.len())
            .finish_non_exhaustive()
    }
}
