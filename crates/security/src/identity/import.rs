//! Import of Ed25519 keys that other tools wrote: PKCS#8 (RFC 8410) in PEM or DER, and OpenSSH.

use std::path::Path;

use ed25519_dalek::SigningKey;
use ed25519_dalek::pkcs8::{ALGORITHM_OID, PrivateKeyInfoRef};
use rustls::pki_types::PrivateKeyDer;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};

use super::{IdentityError, shell_word};
use crate::certificate::is_der;
use crate::{CertificateError, Text, X509File};

const OPENSSH: &str = "-----BEGIN OPENSSH PRIVATE KEY-----";

/// Prefixes of an OpenSSH public key line and of an RFC 4716 file.
const PUBLIC_SSH: [&str; 5] = ["ssh-", "ecdsa-sha2-", "sk-ssh-", "sk-ecdsa-", "---- BEGIN SSH2 PUBLIC KEY"];

/// The reason that an imported key cannot be used as an identity.
#[derive(Debug)]
pub(super) enum Unusable {
    Public,
    NotEd25519,
    EncryptedPkcs8,
    #[cfg_attr(not(feature = "key-formats"), expect(dead_code, reason = "OpenSSH keys are not parsed"))]
    EncryptedOpenSsh,
    Unreadable(String),
}

/// Parses the key in a file. Returns `None` if the file is neither PKCS#8 nor OpenSSH.
pub(super) fn key(bytes: &[u8]) -> Option<Result<SigningKey, Unusable>> {
    if is_der(bytes) {
        return Some(pkcs8(bytes, SubjectPublicKeyInfo::from_der(bytes).is_ok()));
    }
    let text = Text::decode(bytes).ok()?;
    let text = text.as_str().trim();
    if text.contains(OPENSSH) {
        Some(openssh(text))
    } else if PUBLIC_SSH.iter().any(|start| text.starts_with(start)) {
        Some(Err(Unusable::Public))
    } else {
        text.contains("-----BEGIN ").then(|| pkcs8(bytes, text.contains("PUBLIC KEY-----")))
    }
}

fn pkcs8(bytes: &[u8], has_public_key: bool) -> Result<SigningKey, Unusable> {
    let unusable = |error| match error {
        CertificateError::PassphraseMissing | CertificateError::KeyEncryption => Unusable::EncryptedPkcs8,
        CertificateError::Key(_) => Unusable::Public,
        _ if has_public_key => Unusable::Public,
        other => Unusable::Unreadable(other.to_string()),
    };
    let file = X509File::parse(bytes).map_err(unusable)?;
    let PrivateKeyDer::Pkcs8(der) = file.require_private_key().map_err(unusable)? else {
        return Err(Unusable::NotEd25519);
    };
    let key = PrivateKeyInfoRef::try_from(der.secret_pkcs8_der()).map_err(damaged)?;
    if key.algorithm.oid != ALGORITHM_OID {
        return Err(Unusable::NotEd25519);
    }
    key.try_into().map_err(damaged)
}

#[cfg(not(feature = "key-formats"))]
fn openssh(_: &str) -> Result<SigningKey, Unusable> {
    Err(Unusable::Unreadable(CertificateError::FeatureDisabled("an OpenSSH key").to_string()))
}

#[cfg(feature = "key-formats")]
fn openssh(text: &str) -> Result<SigningKey, Unusable> {
    use ssh_key::{Algorithm, Error, PrivateKey};

    // The parser allows no indentation, blank lines or trailing spaces.
    let mut pem = zeroize::Zeroizing::new(String::with_capacity(text.len() + 1));
    let lines = text.lines().map(str::trim).skip_while(|line| *line != OPENSSH);
    pem.extend(lines.filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]));
    let key = PrivateKey::from_openssh(pem.as_bytes()).map_err(|error| match error {
        Error::AlgorithmUnknown | Error::AlgorithmUnsupported { .. } => Unusable::NotEd25519,
        other => damaged(other),
    })?;
    if key.algorithm() != Algorithm::Ed25519 {
        return Err(Unusable::NotEd25519);
    }
    let pair = key.key_data().ed25519().ok_or(Unusable::EncryptedOpenSsh)?;
    // This checks the secret against the public key beside it.
    SigningKey::from_keypair_bytes(&zeroize::Zeroizing::new(pair.to_bytes())).map_err(damaged)
}

fn damaged(error: impl std::fmt::Display) -> Unusable {
    Unusable::Unreadable(format!("it is damaged ({error}): restore it from a backup"))
}

impl Unusable {
    pub(super) fn of(self, path: &Path) -> IdentityError {
        let (key, copy) = (shell_word(path), shell_word(&crate::durable::beside(path, "plain")));
        let encrypted = "the key is encrypted: use a copy without a passphrase, made by";
        let why = match self {
            Self::Public => {
                "it holds only a public key or certificate: give the file with the private key".to_owned()
            }
            Self::NotEd25519 => {
                "the key is not Ed25519, which node ids require: `peerchannel key new FILE` creates one"
                    .to_owned()
            }
            Self::EncryptedPkcs8 => format!("{encrypted} `openssl pkey -in {key} -out {copy}`"),
            Self::EncryptedOpenSsh => {
                format!("{encrypted} `cp {key} {copy} && ssh-keygen -p -N '' -f {copy}`")
            }
            Self::Unreadable(why) => why,
        };
        IdentityError::UnusableKey { path: path.to_owned(), why }
    }
}
