//! The verification of another broker's certificate.
//!
//! Private brokers often have certificates that OpenSSL accepts and `webpki` does not: of version 1, self-signed as an
//! authority, or with the host only in the common name. They are accepted if a `bridge_cafile` alone vouches for them.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use crate::driver::tls::common_name;
use crate::driver::version1::{self, Trust};

#[derive(Debug)]
pub(super) struct BrokerVerifier {
    pub(super) standard: Arc<WebPkiServerVerifier>,
    /// The certificates of the `bridge_cafile`, if no others are trusted.
    pub(super) private: Option<Trust>,
    pub(super) ignores_name: bool,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl BrokerVerifier {
    /// Verifies everything but the name of a certificate for which `webpki` has returned `error`.
    fn verify_chain(&self, own: &CertificateDer<'_>, error: Error, now: UnixTime) -> Result<(), Error> {
        match (&self.private, version1::parse(own), error) {
            // The name is the last thing that `webpki` verifies.
            (_, _, Error::InvalidCertificate(error)) if is_wrong_name(&error) => Ok(()),
            (Some(trust), Some(certificate), _) => trust.verify(&certificate, self.algorithms, now),
            (Some(trust), None, _) if trust.authorities.contains(own) => {
                let (_, certificate) =
                    parse_x509_certificate(own).map_err(|_| CertificateError::BadEncoding)?;
                version1::check_dates(&certificate, now)
            }
            (_, _, error) => Err(error),
        }
    }

    fn has_name(&self, own: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
        if ParsedCertificate::try_from(own).is_ok_and(|parsed| verify_server_name(&parsed, name).is_ok()) {
            return true;
        }
        let is_common_name =
            common_name(own).is_some_and(|common| common.eq_ignore_ascii_case(&name.to_str()));
        self.private.is_some() && is_common_name && lists_hosts(own) == Some(false)
    }
}

/// Returns whether a certificate has alternative names of hosts, which replace its common name.
fn lists_hosts(der: &CertificateDer<'_>) -> Option<bool> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    let is_host =
        |name: &GeneralName<'_>| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_));
    let names = certificate.subject_alternative_name().ok()?;
    Some(names.is_some_and(|names| names.value.general_names.iter().any(is_host)))
}

pub(super) const fn is_wrong_name(error: &CertificateError) -> bool {
    matches!(error, CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. })
}

impl ServerCertVerifier for BrokerVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Err(error) = self.standard.verify_server_cert(own, issuers, name, ocsp, now) {
            self.verify_chain(own, error, now)?;
            if !self.ignores_name && !self.has_name(own, name) {
                return Err(CertificateError::NotValidForName.into());
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        version1::verify_tls12_signature(message, own, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        version1::verify_tls13_signature(message, own, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};

    use super::*;

    /// Returns whether the bridge accepts a certificate for `name`, with another as its `bridge_cafile`.
    fn accepts(authority: &CertificateDer<'static>, own: &CertificateDer<'_>, name: Option<&str>) -> bool {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut roots = rustls::RootCertStore::empty();
        roots.add(authority.clone()).unwrap();
        let verifier = BrokerVerifier {
            algorithms: provider.signature_verification_algorithms,
            standard: WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build().unwrap(),
            private: Some(Trust { authorities: vec![authority.clone()], crls: Vec::new() }),
            ignores_name: name.is_none(),
        };
        let name = name.unwrap_or("any").try_into().unwrap();
        verifier.verify_server_cert(own, &[], &name, &[], UnixTime::now()).is_ok()
    }

    #[test]
    fn certificate_of_version_1_needs_its_authority_its_dates_and_its_name() {
        let read = |name: &str| {
            let path = format!("{}/tests/version1/{name}.crt", env!("CARGO_MANIFEST_DIR"));
            CertificateDer::from(
                crate::driver::tls::parse(path.as_ref()).unwrap().certificates().next().unwrap().to_vec(),
            )
        };
        let (authority, valid) = (read("ca"), read("valid"));
        assert!(
            accepts(&authority, &valid, common_name(&valid).as_deref()) && accepts(&authority, &valid, None)
        );
        assert!(!accepts(&authority, &valid, Some("other")));
        assert!(!accepts(&authority, &read("forged"), None) && !accepts(&authority, &read("expired"), None));
    }

    #[test]
    fn self_signed_certificate_is_accepted_only_as_the_ca_file_and_for_its_names() {
        let make = |names: &[&str]| {
            let mut params =
                CertificateParams::new(names.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.distinguished_name.push(DnType::CommonName, "common");
            params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
        };
        let (plain, listing) = (make(&[]), make(&["listed"]));
        assert!(accepts(&plain, &plain, Some("common")) && accepts(&listing, &listing, Some("listed")));
        assert!(!accepts(&listing, &listing, Some("common")) && !accepts(&plain, &listing, None));
    }
}
