//! The TLS policy of a connection string, as a `rustls` configuration.
//!
//! The policy follows libpq, but is stricter in two cases:
//!
//! - If a CA is configured outside the connection string, every `sslmode` except `verify-ca` is treated as
//!   `verify-full`.
//! - `sslmode=require` never accepts an unauthenticated server.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use peerchannel_security::X509File;
use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use tokio_postgres::config::{ChannelBinding, SslNegotiation};

use super::handshake::Handshake;
use super::options::{Mode, Options, RootSource, TlsOptions};
use super::verifier::{self, Check, Roots, Rules, Verifier};

/// The TLS configuration, with all certificate and key files loaded.
pub(super) struct Tls {
    config: Arc<ClientConfig>,
    mode: Mode,
    channel_binding: ChannelBinding,
    #[cfg(unix)]
    is_mandatory: bool,
}

impl Tls {
    /// Reads the files that the options name. Blocks.
    pub(super) fn load(options: &Options, authority: Option<&Roots>) -> Result<Self, String> {
        let tls = &options.tls;
        let mode = effective_mode(tls, authority);
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let allowed = tls.minor_min.unwrap_or(2)..=tls.minor_max.unwrap_or(3);
        let versions = [(3, &TLS13), (2, &TLS12)].into_iter().filter(|(minor, _)| allowed.contains(minor));
        let verifier = Verifier {
            check: check(tls, mode, authority)?,
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions.map(|(_, version)| version).collect::<Vec<_>>())
            .map_err(|_| "ssl_min_protocol_version is above ssl_max_protocol_version")?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match (&tls.certificate, &tls.key) {
            (Some(certificate), key) if mode != Mode::Disable => {
                let key = client_key(certificate, key.as_ref().unwrap_or(certificate), &provider)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
            }
            (None, Some(_)) => return Err("sslkey needs sslcert".to_owned()),
            _ => builder.with_no_client_auth(),
        };
        config.enable_sni = tls.sends_name.unwrap_or(true);
        if options.config.get_ssl_negotiation() == SslNegotiation::Direct {
            config.alpn_protocols = vec![b"postgresql".to_vec()];
        }
        // With a separately configured CA, release 0.1.0 works through proxies that terminate TLS. Channel
        // binding would break such setups.
        let binding = if authority.is_some() { ChannelBinding::Disable } else { ChannelBinding::Prefer };
        Ok(Self {
            config: Arc::new(config),
            mode,
            channel_binding: tls.channel_binding.unwrap_or(binding),
            #[cfg(unix)]
            is_mandatory: authority.is_some(),
        })
    }

    /// Creates a handshake for `host`.
    pub(super) fn handshake(&self, host: &str) -> Handshake {
        Handshake::new(self.config.clone(), host)
    }

    pub(super) const fn mode(&self) -> Mode {
        self.mode
    }

    pub(super) const fn channel_binding(&self) -> ChannelBinding {
        self.channel_binding
    }

    /// Returns whether TLS is required on every connection, even over a Unix socket.
    #[cfg(unix)]
    pub(super) const fn is_mandatory(&self) -> bool {
        self.is_mandatory
    }
}

/// Returns whether every connection is encrypted and authenticates the server.
pub(super) fn authenticates(tls: &TlsOptions, authority: Option<&Roots>) -> bool {
    effective_mode(tls, authority) >= Mode::Require || tls.channel_binding == Some(ChannelBinding::Require)
}

/// Parses the CA certificates in a file's contents.
pub(super) fn parse_roots(bytes: &[u8], rules: Rules) -> Result<Roots, String> {
    let file = X509File::parse(bytes).map_err(|error| error.to_string())?;
    if file.crls().next().is_some() {
        return Err("it contains a CRL, and CRLs are not supported for the database".to_owned());
    }
    Roots::new(certificates(&file), rules)
}

fn effective_mode(tls: &TlsOptions, authority: Option<&Roots>) -> Mode {
    match tls.mode {
        Some(Mode::VerifyCa) => Mode::VerifyCa,
        _ if authority.is_some() => Mode::VerifyFull,
        mode => mode.unwrap_or(Mode::Prefer),
    }
}

fn check(tls: &TlsOptions, mode: Mode, authority: Option<&Roots>) -> Result<Check, String> {
    let from_file = |path: &Path| read("sslrootcert", path, |bytes| parse_roots(bytes, Rules::Libpq));
    let roots = match (authority, &tls.roots) {
        (Some(authority), _) => authority.clone(),
        _ if mode == Mode::Disable => return Ok(Check::Nothing),
        (None, Some(RootSource::System)) => Roots::system(),
        (None, Some(RootSource::File(path))) => from_file(path)?,
        (None, None) if mode < Mode::Require => return Ok(Check::Nothing),
        (None, None) => match default_roots() {
            Some(path) if path.with_extension("crl").exists() => {
                let crl = path.with_extension("crl");
                return Err(format!("{}: CRLs are not supported for the database", crl.display()));
            }
            Some(path) => from_file(&path)?,
            None if mode == Mode::VerifyCa => {
                return Err("sslmode=verify-ca needs sslrootcert=FILE".to_owned());
            }
            // Channel binding proves that the server knows the password, for this particular TLS session.
            None if mode == Mode::Require && tls.channel_binding == Some(ChannelBinding::Require) => {
                return Ok(Check::Nothing);
            }
            None => return Ok(Check::IssuerAndName(Roots::system())),
        },
    };
    Ok(if mode == Mode::VerifyFull { Check::IssuerAndName(roots) } else { Check::Issuer(roots) })
}

/// Returns libpq's default path for `sslrootcert`, if that file exists.
fn default_roots() -> Option<PathBuf> {
    let folder = match cfg!(windows) {
        true => Path::new(&std::env::var_os("APPDATA")?).join("postgresql"),
        false => std::env::home_dir()?.join(".postgresql"),
    };
    Some(folder.join("root.crt")).filter(|path| path.exists())
}

fn client_key(certificate: &Path, key: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, String> {
    let parse = |bytes: &[u8]| X509File::parse(bytes).map_err(|error| error.to_string());
    let chain = read("sslcert", certificate, |bytes| Ok(certificates(&parse(bytes)?)))?;
    let key = read("sslkey", key, |bytes| {
        let file = parse(bytes)?;
        let der = PrivateKeyDer::try_from(file.private_key().ok_or("it has no private key")?)?;
        provider.key_provider.load_private_key(der.clone_key()).map_err(|error| error.to_string())
    })?;
    // The key match check in `rustls` rejects X.509 version 1 certificates.
    let leaf = chain.first().and_then(|der| verifier::parse(der).ok());
    if leaf.zip(key.public_key()).is_none_or(|(leaf, public)| leaf.public_key().raw != &*public) {
        return Err(format!(
            "sslcert {} does not begin with the certificate of sslkey",
            certificate.display()
        ));
    }
    Ok(CertifiedKey::new(chain, key))
}

fn certificates(file: &X509File) -> Vec<CertificateDer<'static>> {
    file.certificates().map(|der| der.to_vec().into()).collect()
}

fn read<T>(
    parameter: &str,
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, String>,
) -> Result<T, String> {
    let bytes = std::fs::File::open(path).and_then(X509File::read_bytes).map_err(|error| error.to_string());
    bytes.and_then(|bytes| parse(&bytes)).map_err(|why| format!("{parameter} {}: {why}", path.display()))
}
