//! Verification of the database's certificate.
//!
//! `webpki` verifies chains and names. However, the commands in PostgreSQL's manual create certificates that
//! libpq accepts and `webpki` rejects. This module therefore adds three exceptions:
//!
//! - A self-signed certificate that is itself trusted may be marked as a CA, and may name its host in the
//!   common name. This is safe, because its key could have issued any certificate anyway.
//! - Under [`Rules::Libpq`], an X.509 version 1 certificate is accepted if a trusted certificate issued it.
//! - Under [`Rules::Libpq`], the common name may match the host if the certificate has no subject alternative
//!   name of the host's type (DNS name or IP address).

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate, X509Version};

/// Trusted certificates.
#[derive(Debug, Clone)]
pub(super) struct Roots {
    anchors: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
    rules: Rules,
}

/// The rules that a server certificate issued by a CA must satisfy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rules {
    /// The certificate must be X.509 version 3 and list the host among its subject alternative names.
    WebPki,
    /// Like `WebPki`, but also accepts what libpq accepts: X.509 version 1 certificates, and a host that
    /// appears only in the common name.
    Libpq,
}

impl Roots {
    pub(super) fn new(certificates: Vec<CertificateDer<'static>>, rules: Rules) -> Result<Self, String> {
        let mut anchors = RootCertStore::empty();
        for certificate in &certificates {
            anchors.add(certificate.clone()).map_err(|error| error.to_string())?;
        }
        if anchors.is_empty() {
            return Err("it has no certificate".to_owned());
        }
        Ok(Self { anchors, certificates, rules })
    }

    /// Loads the operating system's CAs, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`. Blocks.
    pub(super) fn system() -> Self {
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            tracing::debug!(%error, "some of the system's authorities are unreadable");
        }
        let mut anchors = RootCertStore::empty();
        anchors.add_parsable_certificates(found.certs.iter().cloned());
        Self { anchors, certificates: found.certs, rules: Rules::WebPki }
    }
}

/// How much of the server's certificate to verify. The server must always prove that it has the certificate's
/// key.
#[derive(Debug)]
pub(super) enum Check {
    Nothing,
    Issuer(Roots),
    IssuerAndName(Roots),
}

#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) check: Check,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (Check::Issuer(roots) | Check::IssuerAndName(roots)) = &self.check else {
            return Ok(ServerCertVerified::assertion());
        };
        let leaf = parse(der)?;
        let is_self_issued = leaf.subject().as_raw() == leaf.issuer().as_raw();
        let is_trusted_itself = is_self_issued && roots.certificates.iter().any(|root| **root == **der);
        if is_trusted_itself {
            check_period(&leaf, now)?;
            let usage = leaf.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
            if usage.is_some_and(|usage| !usage.value.server_auth) {
                return Err(CertificateError::InvalidPurpose.into());
            }
        } else if is_self_issued && leaf.is_ca() {
            // `webpki` would report the CA flag instead of the unknown issuer.
            return Err(unknown_issuer());
        } else if leaf.version() == X509Version::V1 {
            self.check_version_1(&leaf, roots, now)?;
        } else {
            let (leaf, all) = (ParsedCertificate::try_from(der)?, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&leaf, &roots.anchors, intermediates, now, all)
                .map_err(|error| {
                    if error == CertificateError::UnknownIssuer.into() { unknown_issuer() } else { error }
                })?;
        }
        if matches!(self.check, Check::Issuer(_))
            || ParsedCertificate::try_from(der).is_ok_and(|leaf| verify_server_name(&leaf, name).is_ok())
        {
            return Ok(ServerCertVerified::assertion());
        }
        let host = name.to_str();
        if !has_legacy_name(&leaf, name) {
            return Err(refusal(&format!("is not valid for the name {host}")));
        }
        // `webpki` does not apply name constraints to a common name.
        let mut issuers = intermediates.iter().chain(&roots.certificates);
        let is_unconstrained = issuers.all(|der| parse(der).is_ok_and(|issuer| !is_constrained(&issuer)));
        if is_unconstrained && (is_trusted_itself || roots.rules == Rules::Libpq) {
            return Ok(ServerCertVerified::assertion());
        }
        Err(refusal(&format!("needs {host} as a subjectAltName, or an unconstrained CA in sslrootcert=FILE")))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // The equivalent function in `rustls` rejects X.509 version 1 certificates.
        let mapping = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = mapping.map_or_default(|(_, algorithms)| *algorithms);
        if has_signed(&parse(der)?, algorithms, message, signed.signature()) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(
            message,
            &parse(der)?.public_key().raw.into(),
            signed,
            &self.algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl Verifier {
    /// Verifies an X.509 version 1 certificate. It has no extensions, so only its dates and signature are
    /// checked.
    fn check_version_1(&self, leaf: &X509Certificate<'_>, roots: &Roots, now: UnixTime) -> Result<(), Error> {
        let is_issuer = |issuer: X509Certificate<'_>| {
            let (signed, signature) = (leaf.tbs_certificate.as_ref(), &leaf.signature_value.data);
            issuer.subject().as_raw() == leaf.issuer().as_raw()
                && (issuer.is_ca() || issuer.version() == X509Version::V1)
                && !is_constrained(&issuer)
                && check_period(&issuer, now).is_ok()
                && has_signed(&issuer, self.algorithms.all, signed, signature)
        };
        if roots.rules == Rules::Libpq
            && leaf.extensions().is_empty()
            && roots.certificates.iter().any(|der| parse(der).is_ok_and(is_issuer))
        {
            return check_period(leaf, now);
        }
        Err(refusal("is of X.509 version 1, which needs its direct issuer in sslrootcert=FILE"))
    }
}

pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    let (_, certificate) = X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
    Ok(certificate)
}

fn check_period(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let (now, period) = (i64::try_from(now.as_secs()).unwrap_or(i64::MAX), certificate.validity());
    if now < period.not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > period.not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    Ok(())
}

fn is_constrained(issuer: &X509Certificate<'_>) -> bool {
    !matches!(issuer.name_constraints(), Ok(None))
}

fn has_signed(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    webpki::RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
        algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
    })
}

/// Returns whether the certificate's common name matches the host. The common name counts only if there is no
/// subject alternative name of the host's type (DNS name or IP address).
fn has_legacy_name(leaf: &X509Certificate<'_>, name: &ServerName<'_>) -> bool {
    let Ok(alternatives) = leaf.subject_alternative_name() else { return false };
    let is_address = matches!(name, ServerName::IpAddress(_));
    let is_of_kind = |alternative: &GeneralName<'_>| match alternative {
        GeneralName::IPAddress(_) => is_address,
        GeneralName::DNSName(_) => !is_address,
        _ => false,
    };
    if alternatives.is_some_and(|names| names.value.general_names.iter().any(is_of_kind)) {
        return false;
    }
    let Some(Ok(common)) = leaf.subject().iter_common_name().next().map(|name| name.as_str()) else {
        return false;
    };
    let host = name.to_str();
    match common.strip_prefix("*.").zip(host.split_once('.')) {
        Some((domain, (_, parent))) => !is_address && domain.eq_ignore_ascii_case(parent),
        None => common.eq_ignore_ascii_case(&host),
    }
}

fn unknown_issuer() -> Error {
    refusal("is not from a trusted authority: name the authority with sslrootcert=FILE")
}

fn refusal(why: &str) -> Error {
    Error::General(format!("the server's certificate {why}"))
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, GeneralSubtree, IsCa, Issuer, KeyPair};

    use super::*;

    fn params(common: &str, alternatives: &[&str]) -> CertificateParams {
        let names: Vec<String> = alternatives.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::CommonName, common);
        params.is_ca = IsCa::ExplicitNoCa;
        params
    }

    fn authority(common: &str) -> CertificateParams {
        let mut params = params(common, &[]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    }

    fn accepts(root: &rcgen::Certificate, rules: Rules, leaf: &rcgen::Certificate, host: &str) -> bool {
        let check = Check::IssuerAndName(Roots::new(vec![root.der().clone()], rules).unwrap());
        let algorithms = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms;
        let (verifier, host) = (Verifier { check, algorithms }, host.try_into().unwrap());
        verifier.verify_server_cert(leaf.der(), &[], &host, &[], UnixTime::now()).is_ok()
    }

    #[test]
    fn host_is_matched_against_the_common_name_only_under_libpq_rules() {
        let check = |root: &CertificateParams, rules, leaf: CertificateParams, host: &str| {
            let (root_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
            let leaf = leaf.signed_by(&key, &Issuer::from_params(root, &root_key)).unwrap();
            accepts(&root.self_signed(&root_key).unwrap(), rules, &leaf, host)
        };
        let mut root = authority("root");
        assert!(check(&root, Rules::Libpq, params("DB.example", &[]), "db.example"));
        assert!(check(&root, Rules::Libpq, params("*.example", &[]), "db.example"));
        assert!(!check(&root, Rules::Libpq, params("*.example", &[]), "a.db.example"));
        assert!(!check(&root, Rules::Libpq, params("*.0.2.7", &[]), "192.0.2.7"));
        assert!(!check(&root, Rules::Libpq, params("db.example", &["other.example"]), "db.example"));
        assert!(!check(&root, Rules::WebPki, params("db.example", &[]), "db.example"));
        let permitted_subtrees = vec![GeneralSubtree::DnsName("other.example".to_owned())];
        root.name_constraints =
            Some(rcgen::NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
        assert!(!check(&root, Rules::Libpq, params("db.example", &[]), "db.example"));
    }

    #[test]
    fn self_signed_certificate_is_checked_for_host_expiry_and_key_usage() {
        let check = |change: fn(&mut CertificateParams), host: &str| {
            let mut params = authority("db.example");
            change(&mut params);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            accepts(&certificate, Rules::WebPki, &certificate, host)
        };
        assert!(check(|_| {}, "db.example"));
        assert!(!check(|_| {}, "other.example"));
        assert!(!check(|params| params.not_after = rcgen::date_time_ymd(2001, 1, 1), "db.example"));
        assert!(!check(|params| params.not_before = rcgen::date_time_ymd(4000, 1, 1), "db.example"));
        let for_clients = |params: &mut CertificateParams| {
            params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
        };
        assert!(!check(for_clients, "db.example"));
    }
}
