//! The TLS configuration of a listener, and the certificates of its clients.

use std::path::Path;
use std::sync::Arc;

use peerchannel::error::CertificateError;
use peerchannel::security::X509File;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig};

use super::version1::{Trust, Verifier};
use crate::files::{invalid, read};
use crate::policy::{ClientCertificates, Policy};
use crate::start_error::StartError;

#[derive(Debug)]
pub(super) struct Tls {
    pub(super) config: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl Tls {
    /// Reads the files, which blocks. Returns `None` if there is no certificate.
    pub(super) fn load(policy: &Policy) -> Result<Option<Self>, StartError> {
        let Some((chain_path, key_path)) = &policy.files.identity else { return Ok(None) };
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = match &policy.files.client_ca {
            Some(path) => verifier(path, policy, provider.clone())?,
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let identity = SingleCertAndKey::from(identity(chain_path, key_path, &provider)?);
        let versions =
            if policy.requires_tls13 { &[&rustls::version::TLS13] } else { rustls::DEFAULT_VERSIONS };
        let config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .map_err(invalid(key_path))?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(Arc::new(identity));
        Ok(Some(Self { config: Arc::new(config), verifier }))
    }

    pub(super) fn accepts(&self, ClientChain { certificates, .. }: &ClientChain) -> bool {
        let verify = |(own, issuers)| self.verifier.verify_client_cert(own, issuers, UnixTime::now());
        certificates.split_first().map(verify).is_some_and(|result| result.is_ok())
    }
}

pub(super) fn identity(
    chain_path: &Path,
    key_path: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, StartError> {
    let read = || parse(chain_path)?.with_key(parse(key_path)?).map_err(invalid(key_path));
    let file = match read()?.into_chain() {
        // The key has a certificate, and it is for the clients to accept its version. The file's order stays.
        Err(CertificateError::Version1) => read()?,
        ordered => ordered.map_err(invalid(chain_path))?,
    };
    let key = file.require_private_key().map_err(invalid(key_path))?.clone_key();
    let key = provider.key_provider.load_private_key(key).map_err(invalid(key_path))?;
    Ok(CertifiedKey::new(file.certificates().map(|der| der.to_vec().into()).collect(), key))
}

fn verifier(
    path: &Path,
    policy: &Policy,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, StartError> {
    let authorities: Vec<CertificateDer<'static>> =
        parse(path)?.certificates().map(|der| der.to_vec().into()).collect();
    if authorities.is_empty() {
        return Err(invalid(path)("it has no certificate"));
    }
    let mut roots = RootCertStore::empty();
    for certificate in &authorities {
        roots.add(certificate.clone()).map_err(invalid(path))?;
    }
    let algorithms = provider.signature_verification_algorithms;
    let mut builder = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
    if policy.certificates == ClientCertificates::Optional {
        builder = builder.allow_unauthenticated();
    }
    let crl_path = policy.files.crl.as_deref();
    let mut crls = Vec::new();
    if let Some(path) = crl_path {
        crls.extend(parse(path)?.crls().map(|der| der.to_vec().into()));
        if crls.is_empty() {
            return Err(invalid(path)("it has no revocation list"));
        }
        builder = builder.with_crls(crls.clone()).only_check_end_entity_revocation();
    }
    let others = builder.build().map_err(invalid(crl_path.unwrap_or(path)))?;
    let trust = policy.allows_x509v1.then_some(Trust { authorities, crls });
    Ok(Arc::new(Verifier::new(others, trust, policy.certificate_dates, algorithms)))
}

pub(super) fn parse(path: &Path) -> Result<X509File, StartError> {
    X509File::parse(&read(path)?).map_err(invalid(path))
}

/// The verified certificates of a client.
#[derive(Debug)]
pub(super) struct ClientChain {
    certificates: Vec<CertificateDer<'static>>,
    user: Option<Arc<str>>,
}

impl ClientChain {
    pub(super) fn new(
        certificates: &[CertificateDer<'static>],
        part: ClientCertificates,
    ) -> Result<Self, &'static str> {
        let mut chain = Self { certificates: certificates.to_vec(), user: None };
        if part != ClientCertificates::RequiredBesideLogin {
            let name = certificates.first().and_then(common_name);
            chain.user = Some(name.ok_or("its certificate has no common name to use as the user name")?);
        }
        Ok(chain)
    }

    /// Returns the user name, if the certificate stands for a login.
    pub(super) fn user(&self) -> Option<Arc<str>> {
        self.user.clone()
    }
}

pub(super) fn common_name(der: &CertificateDer<'_>) -> Option<Arc<str>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    certificate.subject().iter_common_name().next()?.as_str().ok().map(Arc::from)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use rustls::{ClientConfig, SupportedProtocolVersion};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::policy::Files;

    /// Returns a file that OpenSSL 3.0 has made. All but `ca.crt` are of version 1, and are for `device.key`.
    fn fixture(name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/version1").join(name)
    }

    /// Connects with a certificate and a key, and returns the listener's error.
    async fn handshake(
        allows_x509v1: bool,
        client: Option<(&str, bool)>,
        version: &'static SupportedProtocolVersion,
    ) -> Result<(), String> {
        let server = rcgen::generate_simple_self_signed(["broker".to_owned()]).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, server.cert.pem() + &server.signing_key.serialize_pem()).unwrap();
        let files = Files {
            identity: Some((file.path().into(), file.path().into())),
            client_ca: Some(fixture("ca.crt")),
            crl: Some(fixture("crl.pem")),
            ..Files::default()
        };
        let policy =
            Policy { files, allows_x509v1, certificates: ClientCertificates::Required, ..Policy::default() };
        let acceptor = TlsAcceptor::from(Tls::load(&policy).unwrap().unwrap().config);

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut roots = RootCertStore::empty();
        roots.add(server.cert.der().clone()).unwrap();
        let builder =
            ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[version]);
        let builder = builder.unwrap().with_root_certificates(roots);
        let config = match client {
            Some((name, has_key)) => {
                let mut own = identity(&fixture(name), &fixture("device.key"), &provider).unwrap();
                if !has_key {
                    let other = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
                    let other = other.serialize_der().try_into().unwrap();
                    own.key = provider.key_provider.load_private_key(other).unwrap();
                }
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
            }
            None => builder.with_no_client_auth(),
        };
        let (near, far) = tokio::io::duplex(64 << 10);
        let connecting = TlsConnector::from(Arc::new(config)).connect("broker".try_into().unwrap(), near);
        let (accepted, _) = tokio::join!(acceptor.accept(far), connecting);
        accepted.map(drop).map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn client_certificate_of_version_1_is_accepted_on_request_if_it_is_valid() {
        for version in rustls::ALL_VERSIONS {
            assert_eq!(handshake(true, Some(("valid.crt", true)), version).await, Ok(()));
            for (is_allowed, client, expected) in [
                (false, Some(("valid.crt", true)), "--mqtt-allow-x509v1"),
                (true, Some(("valid.crt", false)), "BadSignature"),
                (true, Some(("forged.crt", true)), "UnknownIssuer"),
                (true, Some(("expired.crt", true)), "Expired"),
                (true, Some(("revoked.crt", true)), "Revoked"),
                (true, None, "no certificates"),
            ] {
                let error = handshake(is_allowed, client, version).await.unwrap_err();
                assert!(error.contains(expected), "{client:?}: {error}");
            }
        }
    }

    /// Returns whether a listener with these lines accepts a certificate.
    fn accepts(lines: &str, certificate: CertificateDer<'static>) -> bool {
        let (chain, key) = (fixture("valid.crt"), fixture("device.key"));
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!(
            "listener 1\nallow_anonymous true\ncertfile {}\nkeyfile {}\nrequire_certificate true\n{lines}",
            chain.display(),
            key.display()
        );
        std::fs::write(&file, text).unwrap();
        let conf = crate::MosquittoConf::read(&file).unwrap();
        let tls = Tls::load(&conf.endpoints[0].1).unwrap().unwrap();
        tls.accepts(&ClientChain { certificates: vec![certificate], user: None })
    }

    #[test]
    fn dates_of_a_client_certificate_are_ignored_on_request() {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, params.self_signed(&key).unwrap().pem()).unwrap();
        let issuer = rcgen::Issuer::new(params, key);
        let trusted = format!("cafile {}", file.path().display());
        let other =
            format!("cafile {}\ncrlfile {}", fixture("ca.crt").display(), fixture("crl.pem").display());
        let ignoring = |lines: &str| format!("{lines}\ndisable_client_cert_date_checks true");
        for year in [2001, 2201] {
            let mut params = rcgen::CertificateParams::new(["device".to_owned()]).unwrap();
            params.not_before = rcgen::date_time_ymd(year, 1, 1);
            params.not_after = rcgen::date_time_ymd(year, 2, 1);
            let certificate = params.signed_by(&rcgen::KeyPair::generate().unwrap(), &issuer).unwrap();
            assert!(!accepts(&trusted, certificate.der().clone()));
            assert!(accepts(&ignoring(&trusted), certificate.der().clone()));
            assert!(!accepts(&ignoring(&other), certificate.der().clone()));
        }
        for (name, expected) in [("expired.crt", true), ("revoked.crt", false), ("forged.crt", false)] {
            let certificate = parse(&fixture(name)).unwrap().certificates().next().unwrap().to_vec();
            assert_eq!(accepts(&ignoring(&other), certificate.into()), expected, "{name}");
        }
    }

    #[test]
    fn own_certificate_of_version_1_needs_its_key() {
        let other = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&other, rcgen::KeyPair::generate().unwrap().serialize_pem()).unwrap();
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        assert!(identity(&fixture("valid.crt"), &fixture("device.key"), &provider).is_ok());
        assert!(identity(&fixture("valid.crt"), other.path(), &provider).is_err());
    }
}
