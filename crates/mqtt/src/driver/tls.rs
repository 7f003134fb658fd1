//! The TLS configuration of a listener, and the certificates of its clients.

use std::path::Path;
use std::sync::Arc;

use peerchannel::security::X509File;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{RootCertStore, ServerConfig};

use super::gate::{invalid, read};
use crate::options::{Files, StartError};

#[derive(Debug)]
pub(super) struct Tls {
    pub(super) config: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl Tls {
    /// Reads the files, which blocks. Returns `None` if there is no certificate.
    pub(super) fn load(files: &Files) -> Result<Option<Self>, StartError> {
        let Some((chain_path, key_path)) = &files.identity else { return Ok(None) };
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = match &files.client_ca {
            Some(path) => verifier(path, files.crl.as_deref(), provider.clone())?,
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let identity = parse(chain_path)?.with_key(parse(key_path)?).map_err(invalid(key_path))?;
        let identity = identity.into_chain().map_err(invalid(chain_path))?;
        let chain = identity.certificates().map(|der| der.to_vec().into()).collect();
        let key = identity.require_private_key().map_err(invalid(key_path))?.clone_key();
        let config =
            ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().and_then(
                |builder| builder.with_client_cert_verifier(verifier.clone()).with_single_cert(chain, key),
            );
        Ok(Some(Self { config: Arc::new(config.map_err(invalid(key_path))?), verifier }))
    }

    pub(super) fn accepts(&self, ClientChain { certificates, .. }: &ClientChain) -> bool {
        let verify = |(own, issuers)| self.verifier.verify_client_cert(own, issuers, UnixTime::now());
        certificates.split_first().map(verify).is_some_and(|result| result.is_ok())
    }
}

/// Returns a verifier that also lets clients without a certificate pass, because they may have a password.
fn verifier(
    path: &Path,
    crl_path: Option<&Path>,
    provider: Arc<rustls::crypto::CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, StartError> {
    let mut roots = RootCertStore::empty();
    for certificate in parse(path)?.certificates() {
        roots.add(certificate.into()).map_err(invalid(path))?;
    }
    if roots.is_empty() {
        return Err(invalid(path)("it has no certificate"));
    }
    let mut builder =
        WebPkiClientVerifier::builder_with_provider(roots.into(), provider).allow_unauthenticated();
    if let Some(path) = crl_path {
        let lists: Vec<_> = parse(path)?.crls().map(|der| der.to_vec().into()).collect();
        if lists.is_empty() {
            return Err(invalid(path)("it has no revocation list"));
        }
        builder = builder.with_crls(lists).only_check_end_entity_revocation();
    }
    builder.build().map_err(invalid(crl_path.unwrap_or(path)))
}

fn parse(path: &Path) -> Result<X509File, StartError> {
    X509File::parse(&read(path)?).map_err(invalid(path))
}

/// The verified certificates of a client.
#[derive(Debug)]
pub(super) struct ClientChain {
    certificates: Vec<CertificateDer<'static>>,
    name: Arc<str>,
}

impl ClientChain {
    pub(super) fn new(certificates: &[CertificateDer<'static>]) -> Result<Self, &'static str> {
        let name = certificates.first().and_then(|der| {
            let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
            certificate.subject().iter_common_name().next()?.as_str().ok().map(Arc::from)
        });
        let name = name.ok_or("its certificate has no common name to use as the user name")?;
        Ok(Self { certificates: certificates.to_vec(), name })
    }

    pub(super) fn name(&self) -> Arc<str> {
        self.name.clone()
    }
}
