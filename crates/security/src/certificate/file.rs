//! The reader for files with certificates, CRLs and private keys, in PEM (RFC 7468), DER or PKCS#12.
//!
//! PEM libraries silently skip whatever they do not recognize as a block. If a damaged CRL were skipped,
//! revoked members would be admitted. This module therefore checks that every line is either part of a block
//! or explanatory text. It uses `rustls-pki-types` only to decode single blocks.

use std::fmt;
use std::io::{self, Read};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use x509_parser::asn1_rs::Any;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};
use zeroize::Zeroizing;

use super::{CertificateError, encrypted};

/// Maximum size in bytes of a file that does not begin like PEM or a large DER object, such as a device that is given by
/// mistake. It fits a CRL with a million entries.
const FILE_BYTES_MAX: usize = 64 << 20;

/// The number of bytes in which the first PEM block is looked for. It fits the text that OpenSSL prints before one.
const START_BYTES: usize = 16 << 10;

/// The start of a DER `SEQUENCE` whose length takes four bytes, so that it has at least 16 MiB.
const LARGE_DER: [u8; 2] = [0x30, 0x84];

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

/// Characters in a full line of base64 (RFC 7468 section 2).
const BASE64_LINE: usize = 64;

/// The start of an X.500 object identifier, which every certificate and CRL in DER contains.
const DER_X500_OID: &str = "\x06\x03\x55";

/// A run of zero bytes that indicates a damaged, partly zero-filled file. No Unicode encoding of text
/// produces a run this long.
const HOLE: [u8; 8] = [0; 8];

/// The certificates, CRLs and private key in a file.
#[derive(Default)]
pub struct X509File {
    pub(super) certificates: Vec<CertificateDer<'static>>,
    pub(super) crls: Vec<CertificateRevocationListDer<'static>>,
    /// The private key, or the error from decrypting it. The error is reported only when the key is needed.
    pub(super) key: Option<Result<Zeroizing<PrivateKeyDer<'static>>, CertificateError>>,
}

impl X509File {
    /// Reads the bytes of such a file, or of its passphrase. Only PEM and DER can have any size. Blocks.
    #[doc(hidden)]
    pub fn read_bytes(mut source: impl Read) -> io::Result<Zeroizing<Vec<u8>>> {
        let start = crate::text::read_bytes(source.by_ref().take(START_BYTES as u64), START_BYTES)?;
        let is_pem = start.windows(BEGIN.len()).any(|window| window == BEGIN.as_bytes());
        let limit = if is_pem || start.starts_with(&LARGE_DER) { usize::MAX } else { FILE_BYTES_MAX };
        crate::text::read_bytes(start.as_slice().chain(source), limit)
    }

    /// Parses concatenated DER objects, or concatenated PEM files in any mix of UTF-8 and UTF-16. Byte order
    /// marks, indentation and explanatory text between blocks are allowed. With the `key-formats` feature, it
    /// also parses a PKCS#12 file that has no passphrase.
    ///
    /// # Errors
    /// As [`decrypt`](Self::decrypt).
    pub fn parse(bytes: &[u8]) -> Result<Self, CertificateError> {
        Self::decrypt(bytes, None)
    }

    /// Parses a file like [`parse`](Self::parse). With the `key-formats` feature, also decrypts PKCS#12 and
    /// PKCS#8. `passphrase` may be the content of a text file, whose first line is used.
    ///
    /// # Errors
    /// [`CertificateError::Damaged`] for a truncated, malformed or unknown block. A key that cannot be
    /// decrypted makes this call fail only if the file has no readable certificate either.
    pub fn decrypt(bytes: &[u8], passphrase: Option<&[u8]>) -> Result<Self, CertificateError> {
        let file = if is_pkcs12(bytes) {
            encrypted::pkcs12(bytes, passphrase)?
        } else if is_der(bytes) {
            Self::parse_der(bytes, passphrase)?
        } else {
            Self::parse_pem(&ascii_text(bytes)?, passphrase)?
        };
        match file.key {
            Some(Err(error)) if file.certificates.is_empty() => Err(error),
            _ => Ok(file),
        }
    }

    /// Returns the certificates in DER, in file order.
    pub fn certificates(&self) -> impl Iterator<Item = &[u8]> {
        self.certificates.iter().map(AsRef::as_ref)
    }

    /// Returns the CRLs in DER, in file order.
    pub fn crls(&self) -> impl Iterator<Item = &[u8]> {
        self.crls.iter().map(AsRef::as_ref)
    }

    /// Returns the first private key, in DER.
    #[must_use]
    pub fn private_key(&self) -> Option<&[u8]> {
        self.require_private_key().ok().map(PrivateKeyDer::secret_der)
    }

    /// Returns the first private key.
    ///
    /// # Errors
    /// [`CertificateError::Key`] if there is none, or the error from decrypting it.
    pub fn require_private_key(&self) -> Result<&PrivateKeyDer<'static>, CertificateError> {
        let key = self.key.as_ref().ok_or_else(|| CertificateError::Key("none was found".to_owned()))?;
        key.as_deref().map_err(Clone::clone)
    }

    /// Stores `key`, unless a usable key is already stored.
    fn add_key(&mut self, key: Result<Zeroizing<PrivateKeyDer<'static>>, CertificateError>) {
        if !matches!(self.key, Some(Ok(_))) {
            self.key = Some(key);
        }
    }

    fn parse_der(bytes: &[u8], passphrase: Option<&[u8]>) -> Result<Self, CertificateError> {
        let (mut file, mut rest) = (Self::default(), bytes);
        while !rest.trim_ascii().is_empty() {
            let offset = bytes.len() - rest.len();
            let damaged = || {
                CertificateError::Damaged(format!(
                    "byte {offset}: expected a complete certificate, CRL or private key in DER"
                ))
            };
            let (after, _) = Any::from_der(rest).map_err(|_| damaged())?;
            let der = &rest[..rest.len() - after.len()];
            if X509Certificate::from_der(der).is_ok() {
                file.certificates.push(der.to_vec().into());
            } else if CertificateRevocationList::from_der(der).is_ok() {
                file.crls.push(der.to_vec().into());
            } else if is_encrypted_key(der) {
                file.add_key(encrypted::pkcs8(der, passphrase));
            } else {
                let key = PrivateKeyDer::try_from(der).map_err(|_| damaged())?;
                file.add_key(Ok(Zeroizing::new(key.clone_key())));
            }
            rest = after;
        }
        Ok(file)
    }

    fn parse_pem(text: &str, passphrase: Option<&[u8]>) -> Result<Self, CertificateError> {
        let (mut file, mut rest) = (Self::default(), text.trim_start());
        while !rest.is_empty() {
            let before = &text[..text.len() - rest.len()];
            let damaged = |why: &str| {
                let line = before.matches('\n').count().max(before.matches('\r').count()) + 1;
                CertificateError::Damaged(format!("line {line}: {why}"))
            };
            let (line, after) = rest.split_once(['\n', '\r']).unwrap_or((rest, ""));
            let Some((label, _)) = line.strip_prefix(BEGIN).and_then(|line| line.split_once(DASHES)) else {
                if BEGIN.starts_with(rest) || !is_explanatory(line.trim_end()) {
                    return Err(damaged("encoded data or a broken boundary outside of a PEM block"));
                }
                rest = after.trim_start();
                continue;
            };
            let inside = &rest[BEGIN.len() + label.len() + DASHES.len()..];
            let (body, after) = inside.split_at(inside.find(DASHES).unwrap_or(0));
            let end = format!("-----END {}-----", label.escape_debug());
            let after = after.strip_prefix(&end);
            let after =
                after.ok_or_else(|| damaged(&format!("the line {end} is missing: was it cut off?")))?;
            file.add_block(label, body, passphrase).map_err(|why| damaged(&why))?;
            rest = after.trim_start();
        }
        Ok(file)
    }

    fn add_block(&mut self, label: &str, body: &str, passphrase: Option<&[u8]>) -> Result<(), String> {
        // The decoder does not know the label of encrypted keys.
        let known = label.strip_prefix("ENCRYPTED ").unwrap_or(label);
        let block = Zeroizing::new([BEGIN, known, "-----\n", body, "\n-----END ", known, DASHES].concat());
        let block = block.as_bytes();
        let invalid = |_| format!("the {label} block is not valid base64");
        match label {
            "CERTIFICATE" => self.certificates.push(CertificateDer::from_pem_slice(block).map_err(invalid)?),
            "X509 CRL" => {
                self.crls.push(CertificateRevocationListDer::from_pem_slice(block).map_err(invalid)?);
            }
            // The header of OpenSSL's traditional encryption, which derives its key with one round of MD5.
            _ if label.ends_with("KEY") && body.contains(",ENCRYPTED") => {
                self.add_key(Err(CertificateError::KeyEncryption));
            }
            "ENCRYPTED PRIVATE KEY" => {
                let der = PrivateKeyDer::from_pem_slice(block).map_err(invalid)?;
                self.add_key(encrypted::pkcs8(der.secret_der(), passphrase));
            }
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => {
                self.add_key(Ok(Zeroizing::new(PrivateKeyDer::from_pem_slice(block).map_err(invalid)?)));
            }
            // Tools write these next to keys. They neither grant nor revoke trust.
            "EC PARAMETERS"
            | "DH PARAMETERS"
            | "PUBLIC KEY"
            | "RSA PUBLIC KEY"
            | "CERTIFICATE REQUEST"
            | "NEW CERTIFICATE REQUEST" => {}
            _ => {
                return Err(format!(
                    "unsupported PEM block {label:?}: expected CERTIFICATE, X509 CRL or PRIVATE KEY"
                ));
            }
        }
        Ok(())
    }
}

impl fmt::Debug for X509File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("X509File")
            .field("certificates", &self.certificates.len())
            .field("crls", &self.crls.len())
            .finish_non_exhaustive()
    }
}

/// Returns whether a file looks like DER rather than text: it starts with a SEQUENCE that has a long-form
/// length, or whose first element is an INTEGER or an algorithm identifier.
pub(crate) const fn is_der(bytes: &[u8]) -> bool {
    matches!(bytes, [0x30, 0x80..=0x84, ..] | [0x30, _, 0x02, ..] | [0x30, _, 0x30, _, 0x06, ..])
}

/// Returns whether a file starts like PKCS#12: an outer SEQUENCE that begins with version 3 and an inner
/// SEQUENCE (RFC 7292 section 4).
fn is_pkcs12(bytes: &[u8]) -> bool {
    let [0x30, length @ 0x80..=0x84, rest @ ..] = bytes else { return false };
    rest.get(usize::from(length - 0x80)..).is_some_and(|content| content.starts_with(&[0x02, 1, 3, 0x30]))
}

/// Returns whether a DER object holds an algorithm identifier and an OCTET STRING (RFC 5958 section 3).
fn is_encrypted_key(der: &[u8]) -> bool {
    Any::from_der(der).is_ok_and(|(_, outer)| {
        outer.data.starts_with(&[0x30]) && matches!(Any::from_der(outer.data), Ok(([0x04, ..], _)))
    })
}

/// Reduces the text of a PEM file to its ASCII characters, since PEM uses no others. Unlike a Unicode
/// decoder, this function also handles concatenated files whose parts have different encodings.
fn ascii_text(mut bytes: &[u8]) -> Result<Zeroizing<String>, CertificateError> {
    if bytes.windows(HOLE.len()).any(|window| window == HOLE) {
        return Err(CertificateError::Damaged("it contains a run of zero bytes".to_owned()));
    }
    let mut text = Zeroizing::new(String::with_capacity(bytes.len()));
    loop {
        bytes = match bytes {
            [] => return Ok(text),
            // Byte order marks, and the high byte of a UTF-16 code unit.
            [0xef, 0xbb, 0xbf, rest @ ..]
            | [0xff, 0xfe, rest @ ..]
            | [0xfe, 0xff, rest @ ..]
            | [0, rest @ ..] => rest,
            [byte, rest @ ..] => {
                text.push(if byte.is_ascii() { char::from(*byte) } else { '?' });
                rest
            }
        };
    }
}

/// Returns whether a line outside of all blocks is explanatory text, rather than a fragment of a block.
fn is_explanatory(line: &str) -> bool {
    let is_boundary = ["--BEGIN", "--END"].iter().any(|marker| line.contains(marker));
    let is_base64 = line.len() >= BASE64_LINE
        && line
            .trim_end_matches('=')
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(&byte))
        && !line.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'=');
    !line.contains(DER_X500_OID) && (line.starts_with('#') || !(is_boundary || is_base64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pem_and_der_may_exceed_the_size_limit() {
        let read = |start: &[u8]| {
            let rest = io::repeat(b'A').take(FILE_BYTES_MAX as u64);
            X509File::read_bytes(start.chain(rest)).ok().map(|bytes| bytes.len() - start.len())
        };
        assert_eq!(read(b"# revoked\n-----BEGIN X509 CRL-----\n"), Some(FILE_BYTES_MAX));
        assert_eq!(read(&LARGE_DER), Some(FILE_BYTES_MAX));
        assert_eq!(read(b"a log"), None);
    }
}
