//! Certificates of X.509 version 1, which `webpki` rejects.
//!
//! Before OpenSSL 3.2, the commands in Mosquitto's manual made such certificates, and devices keep them for years.
//! They have no extensions, so one is valid if it is current, is not revoked, and is signed by a configured authority
//! itself. `x509-parser` reads them, and `webpki` checks the signatures.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use webpki::RawPublicKeyEntity;
use x509_parser::prelude::{X509Certificate, X509Version};
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use crate::policy::CertificateDates;

/// What a certificate of version 1 is checked against.
#[derive(Debug)]
pub(super) struct Trust {
    pub(super) authorities: Vec<CertificateDer<'static>>,
    pub(super) crls: Vec<CertificateRevocationListDer<'static>>,
}

/// A verifier that passes every other version to `webpki`'s.
#[derive(Debug)]
pub(super) struct Verifier {
    others: Arc<dyn ClientCertVerifier>,
    /// `None` if version 1 is refused.
    trust: Option<Trust>,
    dates: CertificateDates,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(
        others: Arc<dyn ClientCertVerifier>,
        trust: Option<Trust>,
        dates: CertificateDates,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        Self { others, trust, dates, algorithms }
    }

    fn verify(&self, certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
        let Some(trust) = &self.trust else {
            let text = "the client's certificate is of X.509 version 1: issue it again with an extension such as \
                        extendedKeyUsage=clientAuth, or accept such certificates with --mqtt-allow-x509v1";
            return Err(Error::General(text.to_owned()));
        };
        trust.verify(certificate, self.algorithms, now)
    }
}

impl Trust {
    pub(super) fn verify(
        &self,
        certificate: &X509Certificate<'_>,
        algorithms: WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Result<(), Error> {
        let has_signed = |der: &CertificateDer<'_>| {
            let Ok((_, authority)) = parse_x509_certificate(der) else { return false };
            // Nothing here checks name constraints.
            matches!(authority.name_constraints(), Ok(None))
                && authority.subject().as_raw() == certificate.issuer().as_raw()
                && is_signed(
                    &authority,
                    algorithms.all,
                    certificate.tbs_certificate.as_ref(),
                    &certificate.signature_value.data,
                )
        };
        if !self.authorities.iter().any(has_signed) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        check_dates(certificate, now)?;
        self.check_revocation(certificate).map_err(Error::from)
    }

    /// Like `webpki`, requires a list of the certificate's issuer if there are any lists.
    fn check_revocation(&self, certificate: &X509Certificate<'_>) -> Result<(), CertificateError> {
        let mut is_covered = self.crls.is_empty();
        for der in &self.crls {
            let (_, list) = parse_x509_crl(der).map_err(|_| CertificateError::UnknownRevocationStatus)?;
            if list.issuer().as_raw() != certificate.issuer().as_raw() {
                continue;
            }
            if list.iter_revoked_certificates().any(|revoked| *revoked.serial() == certificate.serial) {
                return Err(CertificateError::Revoked);
            }
            is_covered = true;
        }
        if is_covered { Ok(()) } else { Err(CertificateError::UnknownRevocationStatus) }
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.others.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.others.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let now = match self.dates {
            CertificateDates::Checked => now,
            CertificateDates::Ignored => nearest_valid_time(own, now).unwrap_or(now),
        };
        let Some(certificate) = parse(own) else { return self.others.verify_client_cert(own, issuers, now) };
        self.verify(&certificate, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, own, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, own, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.others.supported_verify_schemes()
    }
}

/// Like the function of `rustls`, also for version 1.
pub(super) fn verify_tls12_signature(
    message: &[u8],
    own: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(certificate) = parse(own) else {
        return rustls::crypto::verify_tls12_signature(message, own, signed, algorithms);
    };
    let of_scheme = algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    if of_scheme
        .is_some_and(|(_, algorithms)| is_signed(&certificate, algorithms, message, signed.signature()))
    {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// Like the function of `rustls`, also for version 1.
pub(super) fn verify_tls13_signature(
    message: &[u8],
    own: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(certificate) = parse(own) else {
        return rustls::crypto::verify_tls13_signature(message, own, signed, algorithms);
    };
    verify_tls13_signature_with_raw_key(message, &certificate.public_key().raw.into(), signed, algorithms)
}

pub(super) fn check_dates(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    Ok(())
}

/// Returns the time within a certificate's validity that is nearest to `now`.
fn nearest_valid_time(der: &CertificateDer<'_>, now: UnixTime) -> Option<UnixTime> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    let validity = certificate.validity();
    let now = i64::try_from(now.as_secs()).ok()?;
    let seconds = now.max(validity.not_before.timestamp()).min(validity.not_after.timestamp());
    Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().ok()?)))
}

/// Returns a certificate if it is of version 1.
pub(super) fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (rest, certificate) = parse_x509_certificate(der).ok()?;
    let is_version_1 = certificate.version() == X509Version::V1 && certificate.extensions().is_empty();
    (is_version_1 && rest.is_empty()).then_some(certificate)
}

/// Returns whether the key of `signer` has signed a message with one of the algorithms.
fn is_signed(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let der = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    let Ok(key) = RawPublicKeyEntity::try_from(&der) else { return false };
    algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
}
