//! A member's own certificate and its private key.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::{Delegation, Epoch, MemberCertificate, MemberName, MeshId, NodeId};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{Error, InconsistentKeys};

use super::authorities::SCHEMES;
use super::hierarchy::Certificate;
use super::subject::Subject;
use super::{CertificateError, DIRECTORY, X509File};
use crate::tls::provider;

/// A certificate with its private key: what its holder keeps, to let a node speak for it.
///
/// The key is in the hands of the TLS provider, and `Debug` does not show it.
pub struct CertificateHolder {
    chain: Vec<Bytes>,
    pub(super) certificates: Vec<Certificate>,
    key: Arc<dyn SigningKey>,
    subject: Subject,
}

impl CertificateHolder {
    /// Reads a certificate, perhaps followed by those of its issuers, and its private key: both in
    /// PEM or DER ([`X509File::parse`]), the key without a password (PKCS#8, PKCS#1 or SEC1).
    ///
    /// # Errors
    /// [`CertificateError`]. Whether the certificate is valid now, and for whom, is for others to
    /// judge.
    pub fn from_pem(certificates: &[u8], key: &[u8]) -> Result<Self, CertificateError> {
        let X509File { certificates: chain, crls, .. } = X509File::parse(certificates)?;
        if !crls.is_empty() {
            return Err(CertificateError::CrlMisplaced);
        }
        let certificates = chain.iter().map(|der| Certificate::parse(der)).collect::<Result<_, _>>()?;
        let subject = Subject::read(chain.first().ok_or(CertificateError::NoCertificate)?)?;
        let unusable = |error: &dyn fmt::Display| CertificateError::Key(error.to_string());
        let file = X509File::parse(key).map_err(|error| match error {
            CertificateError::Damaged(why) => CertificateError::Key(why),
            other => other,
        })?;
        if !file.crls.is_empty() {
            return Err(unusable(&CertificateError::CrlMisplaced));
        }
        let key = file.key.ok_or_else(|| unusable(&"none was found"))?.clone_key();
        let key = provider().key_provider.load_private_key(key).map_err(|error| unusable(&error))?;
        match CertifiedKey::new(chain.clone(), key.clone()).keys_match() {
            // A provider that cannot compare them: members would refuse the first signature.
            Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => {}
            Err(_) => return Err(CertificateError::OtherKey),
        }
        let chain = chain.iter().map(|der| Bytes::copy_from_slice(der)).collect();
        Ok(Self { chain, certificates, key, subject })
    }

    /// The name that the certificate gives its holder.
    #[must_use]
    pub const fn name(&self) -> &MemberName {
        &self.subject.name
    }

    /// Lets a node speak for this certificate in one join of one mesh, for as long as it is valid.
    ///
    /// # Errors
    /// [`CertificateError::TooLong`] or [`CertificateError::Key`].
    pub fn delegate(
        &self,
        mesh: &MeshId,
        node: &NodeId,
        epoch: Epoch,
    ) -> Result<MemberCertificate, CertificateError> {
        let delegation = Delegation { epoch, expires: self.subject.expires.as_secs() };
        let unusable = || CertificateError::Key("no way to sign with it is known".to_owned());
        let signer = self.key.choose_scheme(SCHEMES).ok_or_else(unusable)?;
        let signature = signer
            .sign(delegation.transcript(mesh, node).as_bytes())
            .map_err(|error| CertificateError::Key(error.to_string()))?;
        MemberCertificate::new(self.chain.clone(), delegation, signer.scheme().into(), signature.into())
            .map_err(CertificateError::TooLong)
    }

    /// Lets a node be the directory of this certificate's name, for as long as it is valid: judged by
    /// [`Authorities::check_directory`](super::Authorities::check_directory). A member cannot pass for
    /// one by what it shows in meshes.
    ///
    /// # Errors
    /// As [`delegate`](Self::delegate).
    pub fn delegate_directory(
        &self,
        node: &NodeId,
        epoch: Epoch,
    ) -> Result<MemberCertificate, CertificateError> {
        self.delegate(&DIRECTORY, node, epoch)
    }
}

impl fmt::Debug for CertificateHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CertificateHolder({:?}, redacted)", self.subject.name.as_str())
    }
}
