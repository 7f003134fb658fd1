//! Construction of a certificate chain from a file: the certificate that matches the private key, followed by
//! its issuers.

use std::sync::Arc;

use peerchannel_wire::Rights;
use rustls::sign::SigningKey;
use x509_parser::prelude::X509Version;

use super::hierarchy::Certificate;
use super::terms::Terms;
use super::{CertificateError, X509File, subject};
use crate::tls::provider;

impl X509File {
    /// Replaces the private key with the one in `file`.
    ///
    /// # Errors
    /// [`CertificateError::Key`] if `file` has a CRL, which would have no effect.
    pub fn with_key(self, file: Self) -> Result<Self, CertificateError> {
        if !file.crls.is_empty() {
            return Err(CertificateError::Key(CertificateError::CrlMisplaced.to_string()));
        }
        Ok(Self { key: file.key, ..self })
    }

    /// Orders the certificates as TLS does: the one that matches the private key, then its issuers up to the
    /// root, then any others. Duplicates are dropped.
    ///
    /// # Errors
    /// [`CertificateError`] if the file has no usable key, has no version 3 certificate for the key, or
    /// contains a CRL.
    pub fn into_chain(mut self) -> Result<Self, CertificateError> {
        if !self.crls.is_empty() {
            return Err(CertificateError::CrlMisplaced);
        }
        if self.certificates.is_empty() {
            return Err(CertificateError::NoCertificate);
        }
        let key = self.signing_key()?;
        let (mut rest, mut own) = (Vec::new(), Err(CertificateError::OtherKey));
        for der in std::mem::take(&mut self.certificates) {
            if rest.iter().any(|(other, _)| *other == der) {
                continue;
            }
            let (parsed, certificate) = (subject::parse(&der)?, Certificate::parse(&der)?);
            // If the provider cannot export the public key, a mismatch is detected at the first signature.
            if own.is_err() && key.public_key().is_none_or(|key| key.as_ref() == parsed.public_key().raw) {
                own = (parsed.version() == X509Version::V3)
                    .then_some(rest.len())
                    .ok_or(CertificateError::Version1);
            }
            rest.push((der, certificate));
        }
        let mut next = Some(own?);
        while let Some(at) = next {
            let (der, child) = rest.remove(at);
            self.certificates.push(der);
            next = rest.iter().position(|(_, issuer)| issuer.issued(&child.signed));
        }
        self.certificates.extend(rest.into_iter().map(|(der, _)| der));
        Ok(self)
    }

    /// Checks that the first certificate has the key usages that members require of each other and of a
    /// directory. A peer would refuse the certificate without reporting which usage is missing.
    ///
    /// # Errors
    /// [`CertificateError::MissingUsage`], or [`CertificateError::AuthorityAsMember`].
    pub fn check_usage(&self) -> Result<(), CertificateError> {
        let own = subject::parse(self.certificates.first().ok_or(CertificateError::NoCertificate)?)?;
        let missing = |extension, usage| Err(CertificateError::MissingUsage { extension, usage });
        if own.is_ca() {
            Err(CertificateError::AuthorityAsMember)
        } else if !self.rights()?.is_restricted()
            && matches!(own.extended_key_usage(), Ok(Some(usage)) if !usage.value.client_auth)
        {
            missing("extendedKeyUsage", "clientAuth")
        } else if matches!(own.key_usage(), Ok(Some(usage)) if !usage.value.digital_signature()) {
            missing("keyUsage", "digitalSignature")
        } else {
            Ok(())
        }
    }

    /// Returns the rights in the first certificate, without verifying it.
    ///
    /// # Errors
    /// [`CertificateError`] if there is no certificate, or its rights are invalid.
    pub fn rights(&self) -> Result<Rights, CertificateError> {
        Ok(Terms::read(self.certificates.first().ok_or(CertificateError::NoCertificate)?)?.rights)
    }

    pub(super) fn signing_key(&self) -> Result<Arc<dyn SigningKey>, CertificateError> {
        let key = provider().key_provider.load_private_key(self.require_private_key()?.clone_key());
        key.map_err(|error| CertificateError::Key(error.to_string()))
    }
}
