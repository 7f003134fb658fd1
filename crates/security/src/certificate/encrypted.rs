//! Decryption of encrypted private keys (PKCS#8, RFC 5958) and of PKCS#12 bundles (RFC 7292).

use p12_keystore::Pkcs12Archive;
use p12_keystore::error::Error as Pkcs12Error;
use pkcs8::{EncryptedPrivateKeyInfoRef, PrivateKeyInfoRef, pkcs5};
use rustls::pki_types::PrivateKeyDer;
use zeroize::Zeroizing;

use super::{CertificateError, X509File};
use crate::text::Text;

/// Reads the certificates and the first key of a PKCS#12 file.
pub(super) fn pkcs12(der: &[u8], passphrase: Option<&[u8]>) -> Result<X509File, CertificateError> {
    for candidate in candidates(passphrase) {
        let Ok(candidate) = std::str::from_utf8(&candidate) else { continue };
        match Pkcs12Archive::from_pkcs12(der, candidate) {
            Ok(Pkcs12Archive { certs, keys, .. }) => {
                return Ok(X509File {
                    certificates: certs.iter().map(|bag| bag.cert.as_der().to_vec().into()).collect(),
                    key: keys.first().map(|bag| Ok(private_key(bag.key.as_der()))),
                    crls: Vec::new(),
                });
            }
            // Without a MAC, only decryption notices a wrong passphrase.
            Err(Pkcs12Error::MacError(_) | Pkcs12Error::UnpadError | Pkcs12Error::Pkcs5Error(_)) => {}
            Err(error) => return Err(CertificateError::Pkcs12(error.to_string())),
        }
    }
    Err(rejected(passphrase))
}

/// Decrypts an `EncryptedPrivateKeyInfo`.
pub(super) fn pkcs8(
    der: &[u8],
    passphrase: Option<&[u8]>,
) -> Result<Zeroizing<PrivateKeyDer<'static>>, CertificateError> {
    let encrypted = EncryptedPrivateKeyInfoRef::try_from(der).map_err(|_| CertificateError::KeyEncryption)?;
    if encrypted.encryption_algorithm.pbes2().is_some_and(|scheme| is_too_costly(&scheme.kdf)) {
        return Err(CertificateError::KeyEncryption);
    }
    for candidate in candidates(passphrase) {
        match encrypted.decrypt(&*candidate) {
            Ok(key) if PrivateKeyInfoRef::try_from(key.as_bytes()).is_ok() => {
                return Ok(private_key(key.as_bytes()));
            }
            Err(pkcs8::Error::EncryptedPrivateKey(
                pkcs5::Error::NoPbes1CryptSupport | pkcs5::Error::UnsupportedAlgorithm { .. },
            )) => return Err(CertificateError::KeyEncryption),
            _ => {}
        }
    }
    Err(rejected(passphrase))
}

/// Returns whether a key derivation would take more than a few seconds or, for scrypt, more than 1 GiB of
/// memory.
///
/// The `pkcs5` crate does not limit this cost. An attacker could exploit that by appending an encrypted key
/// to any file that the node reads, such as a downloaded CRL.
fn is_too_costly(kdf: &pkcs5::pbes2::Kdf) -> bool {
    kdf.pbkdf2().is_some_and(|kdf| kdf.iteration_count > 10_000_000)
        || kdf.scrypt().is_some_and(|kdf| {
            let blocks = kdf.cost_parameter.saturating_mul(kdf.block_size.into());
            !(2..=1 << 23).contains(&blocks) || kdf.parallelization > 16
        })
}

/// Returns the passphrases to try, given the content of the passphrase file:
///
/// - the first line, decoded as text;
/// - the first line as `openssl -passout file:` reads it, including any byte order mark and CR;
/// - the empty passphrase, because one passphrase file serves several inputs.
fn candidates(file: Option<&[u8]>) -> Vec<Zeroizing<Vec<u8>>> {
    let text = file.and_then(|file| Text::decode(file).ok());
    let line = text.as_ref().and_then(|text| text.as_str().lines().find(|line| !line.is_empty()));
    let raw = file.and_then(|file| file.split(|byte| *byte == b'\n').next());
    let all = [line.map(str::as_bytes), raw, Some(&[])].into_iter().flatten();
    let mut all: Vec<_> = all.map(|bytes| Zeroizing::new(bytes.to_vec())).collect();
    all.dedup();
    all
}

const fn rejected(passphrase: Option<&[u8]>) -> CertificateError {
    if passphrase.is_some() { CertificateError::PassphraseWrong } else { CertificateError::PassphraseMissing }
}

fn private_key(pkcs8: &[u8]) -> Zeroizing<PrivateKeyDer<'static>> {
    Zeroizing::new(PrivateKeyDer::Pkcs8(pkcs8.to_vec().into()))
}

#[cfg(test)]
mod tests {
    use pkcs8::der::Encode as _;
    use pkcs8::der::asn1::OctetStringRef;

    use super::*;

    #[test]
    fn key_with_excessive_kdf_cost_is_rejected() {
        for cost_parameter in [0, 1 << 40] {
            let salt = pkcs5::pbes2::Salt::new([1; 16]).unwrap();
            let kdf = pkcs5::pbes2::ScryptParams {
                salt,
                cost_parameter,
                block_size: 8,
                parallelization: 1,
                key_length: None,
            };
            let encryption = pkcs5::pbes2::EncryptionScheme::Aes256Cbc { iv: [2; 16] };
            let key = EncryptedPrivateKeyInfoRef {
                encryption_algorithm: pkcs5::pbes2::Parameters { kdf: kdf.into(), encryption }.into(),
                encrypted_data: OctetStringRef::new(&[3; 32]).unwrap(),
            };
            assert!(matches!(pkcs8(&key.to_der().unwrap(), None), Err(CertificateError::KeyEncryption)));
        }
    }
}
