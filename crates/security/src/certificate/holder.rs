//! A member's own certificate and its private key.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::{Delegation, Epoch, MemberCertificate, MemberName, MeshId, NodeId, Rights};
use rustls::sign::SigningKey;

use super::authorities::SCHEMES;
use super::hierarchy::Certificate;
use super::subject::Subject;
use super::{CertificateError, DIRECTORY, X509File};

/// A certificate with its private key. The key signs delegations, each of which authorizes one node to use
/// the certificate.
///
/// The TLS provider holds the key, and `Debug` does not show it.
pub struct CertificateHolder {
    chain: Vec<Bytes>,
    pub(super) certificates: Vec<Certificate>,
    key: Arc<dyn SigningKey>,
    subject: Subject,
    rights: Rights,
}

impl CertificateHolder {
    /// Reads a certificate with any of its issuers, in any order, and its unencrypted private key (PKCS#8,
    /// PKCS#1 or SEC1), each in a form that [`X509File::parse`] accepts.
    ///
    /// # Errors
    /// [`CertificateError`]. The validity period and the issuer are not checked here, but by peers.
    pub fn from_pem(certificates: &[u8], key: &[u8]) -> Result<Self, CertificateError> {
        let certificates = X509File::parse(certificates)?;
        let key = X509File::parse(key).map_err(|error| match error {
            CertificateError::Damaged(why) => CertificateError::Key(why),
            other => other,
        })?;
        Self::new(certificates.with_key(key)?)
    }

    /// Creates a holder from a parsed file that has both the certificates and the private key.
    ///
    /// # Errors
    /// As [`from_pem`](Self::from_pem).
    pub fn new(file: X509File) -> Result<Self, CertificateError> {
        let file = file.into_chain()?;
        let certificates: Vec<_> = file.certificates().map(Certificate::parse).collect::<Result<_, _>>()?;
        let subject = Subject::read(file.certificates.first().ok_or(CertificateError::NoCertificate)?)?;
        // Omit roots: they prove nothing to a peer, and a member record's size is limited.
        let chain = (file.certificates().zip(&certificates).enumerate())
            .filter(|(at, (_, certificate))| *at == 0 || !certificate.issued(&certificate.signed))
            .map(|(_, (der, _))| Bytes::copy_from_slice(der))
            .collect();
        Ok(Self { chain, certificates, key: file.signing_key()?, subject, rights: file.rights()? })
    }

    /// Returns the member name in the certificate.
    #[must_use]
    pub const fn name(&self) -> &MemberName {
        &self.subject.name
    }

    /// Returns the rights in the certificate.
    #[must_use]
    pub const fn rights(&self) -> &Rights {
        &self.rights
    }

    pub(super) const fn expires(&self) -> std::time::Duration {
        self.subject.expires
    }

    /// Signs a delegation that lets `node` use this certificate in one epoch of `mesh`, until the certificate
    /// expires.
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
        let unusable = || CertificateError::Key("unsupported key type".to_owned());
        let signer = self.key.choose_scheme(SCHEMES).ok_or_else(unusable)?;
        let signature = signer
            .sign(delegation.transcript(mesh, node).as_bytes())
            .map_err(|error| CertificateError::Key(error.to_string()))?;
        MemberCertificate::new(self.chain.clone(), delegation, signer.scheme().into(), signature.into())
            .and_then(|certificate| certificate.with_rights(self.rights.clone()))
            .map_err(CertificateError::TooLong)
    }

    /// Signs a delegation that lets `node` act as a directory under this certificate's name, until the
    /// certificate expires. Clients verify the delegation with
    /// [`Authorities::check_directory`](super::Authorities::check_directory). That function rejects the
    /// delegations that members use in a mesh.
    ///
    /// # Errors
    /// [`CertificateError::TooLong`] or [`CertificateError::Key`].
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
