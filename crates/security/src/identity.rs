//! A node's identity: its Ed25519 key pair, in memory and in a file.
//!
//! The key file is a small text file that is written once and never changed:
//!
//! ```text
//! peerchannel identity 1
//! secret 9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60
//! ```
//!
//! Ed25519 keys in PKCS#8 and OpenSSH format are read too, but never written. A node's mutable state (its
//! epochs) is in a separate file; see [`IdentityFile`](crate::IdentityFile).

mod import;

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use ed25519_dalek::pkcs8::EncodePrivateKey as _;
use ed25519_dalek::{Signer as _, SigningKey};
use peerchannel_wire::{NodeId, Signature};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::durable;
use crate::exposure::exposed_mode;
use crate::text::{Text, TextError};

const KIND: &str = "peerchannel identity";
const VERSION: &str = "1";

/// Maximum number of bytes to read from a key file. This is enough to recognize an RSA key or a certificate
/// chain given by mistake.
const KEY_FILE_MAX: usize = 32 << 10;

/// The reason that an identity file could not be used. The files are left unchanged.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// The file could not be read.
    #[error("cannot read {}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file could not be written, for example because of a missing directory, permissions or a full disk.
    #[error(
        "cannot write {} ({})",
        path.display(),
        if crate::durable::is_full(source) { "free some disk space" } else { "its directory must exist and be writable" }
    )]
    Unwritable {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file already exists, and is never overwritten.
    #[error("{} already exists: choose another name, or move it away", path.display())]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// Other users of the machine can read the secret key in the identity file.
    #[error(
        "other users of this machine can read the secret in {} (mode {mode:03o}): run `chmod 600 {}`",
        path.display(),
        shell_word(path)
    )]
    ReadableByOthers {
        /// The file.
        path: PathBuf,
        /// The file's Unix permission bits.
        mode: u32,
    },
    /// The file is empty.
    #[error("{} is empty: restore it from a backup, or delete it to get a new identity", path.display())]
    Empty {
        /// The file.
        path: PathBuf,
    },
    /// The file has an unknown format version, as written by a newer release.
    #[error("{} has version {found:?}, this release reads version {VERSION}: use a newer release", path.display())]
    UnknownVersion {
        /// The file.
        path: PathBuf,
        /// The version in the file.
        found: String,
    },
    /// The file is damaged or has the wrong format.
    #[error("{} is damaged or in the wrong format, line {line}: {why}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The number of the malformed line, counted from 1.
        line: usize,
        /// A description of the problem.
        why: &'static str,
    },
    /// Another process, or another node in this process, is using the identity. Two nodes with one id would
    /// disconnect each other.
    #[error("the identity {} is in use by another process: stop it, or use another identity", path.display())]
    InUse {
        /// The key file.
        path: PathBuf,
    },
    /// The stored epoch is the maximum, so no next epoch exists.
    #[error(
        "the epoch stored in {} for this mesh is the maximum, because the file was edited or the clock was \
         once far in the future: delete the file if no member remembers this node, otherwise use a new \
         identity",
        path.display()
    )]
    EpochsExhausted {
        /// The epoch file.
        path: PathBuf,
    },
    /// The wall clock is too far in the future to be used as an epoch (above 2^53 - 1 ms since 1970).
    #[error("the clock of this machine is {wall_clock_ms} ms after 1970, far in the future: correct it")]
    ClockBeyondEpochs {
        /// The wall clock, in ms since 1970.
        wall_clock_ms: u64,
    },
    /// A PKCS#8 or OpenSSH key that is encrypted, public, damaged or not Ed25519.
    #[error("{} cannot be used as an identity: {why}", path.display())]
    UnusableKey {
        /// The file.
        path: PathBuf,
        /// A message that explains why the key is unusable and how to fix that.
        why: String,
    },
}

/// A node's Ed25519 key pair. The public half is its [`NodeId`].
///
/// The secret half is wiped from memory on drop and never shown by `Debug`.
#[derive(Clone)]
pub struct Identity {
    key: SigningKey,
}

impl Identity {
    /// Generates a new identity from the operating system's RNG.
    #[must_use]
    pub fn generate() -> Self {
        Self::from_seed(&Zeroizing::new(rand::random()))
    }

    /// Creates the identity for a 32-byte secret (an RFC 8032 private key).
    #[must_use]
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        Self { key: SigningKey::from_bytes(seed) }
    }

    /// Loads the identity from a key file, or from an unencrypted Ed25519 key: PKCS#8 (PEM or DER) or, with
    /// the `key-formats` feature, OpenSSH. Does not lock the file: a running node uses
    /// [`IdentityFile::open`](crate::IdentityFile::open).
    ///
    /// # Errors
    /// [`IdentityError::Unreadable`], [`Empty`](IdentityError::Empty),
    /// [`UnknownVersion`](IdentityError::UnknownVersion), [`Malformed`](IdentityError::Malformed),
    /// [`UnusableKey`](IdentityError::UnusableKey), and on Unix
    /// [`ReadableByOthers`](IdentityError::ReadableByOthers) if the group or others have any permission.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, IdentityError> {
        let path = path.as_ref();
        let unreadable = |source| IdentityError::Unreadable { path: path.to_owned(), source };
        let file = File::open(path).map_err(unreadable)?;
        // Preallocate, because a reallocation would leave copies of the secret in memory.
        let mut bytes = Zeroizing::new(Vec::with_capacity(KEY_FILE_MAX + 64));
        (&file).take(KEY_FILE_MAX as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
        if bytes.len() > KEY_FILE_MAX {
            return Err(unreadable(TextError::TooLong { limit: KEY_FILE_MAX }.into()));
        }
        let text = Text::decode(&bytes);
        let is_native = text.as_ref().is_ok_and(|text| lines(text.as_str(), KIND).is_ok());
        let key = if !is_native && let Some(key) = import::key(&bytes) {
            key.map_err(|unusable| unusable.of(path))?
        } else {
            let text = text.map_err(|error| unreadable(error.into()))?;
            SigningKey::from_bytes(&*parse(text.as_str()).map_err(|fault| fault.of(path))?)
        };
        // Check permissions last: suggesting `chmod` for a file without a secret would mislead.
        match exposed_mode(&file) {
            Some(mode) => Err(IdentityError::ReadableByOthers { path: path.to_owned(), mode }),
            None => Ok(Self { key }),
        }
    }

    /// Atomically and durably writes the identity to a new key file that only its owner can read.
    ///
    /// # Errors
    /// [`IdentityError::Exists`] (nothing is overwritten) or [`IdentityError::Unwritable`].
    pub fn save_new(&self, path: impl AsRef<Path>) -> Result<(), IdentityError> {
        let path = path.as_ref();
        let seed = self.seed();
        // Preallocate, because a reallocation would leave copies of the secret in memory.
        let mut text = Zeroizing::new(String::with_capacity(128));
        text.push_str(KIND);
        text.push(' ');
        text.push_str(VERSION);
        text.push_str("\nsecret ");
        for digit in seed.iter().flat_map(|byte| [byte >> 4, byte & 0xf]) {
            text.extend(char::from_digit(digit.into(), 16));
        }
        text.push('\n');
        durable::create(path, text.as_bytes()).map_err(|source| match source.kind() {
            io::ErrorKind::AlreadyExists => IdentityError::Exists { path: path.to_owned() },
            _ => IdentityError::Unwritable { path: path.to_owned(), source },
        })
    }

    /// Returns the node id, which is the public key.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        NodeId::from_bytes(self.key.verifying_key().to_bytes())
    }

    /// Signs `transcript`, the byte encoding of the data to authenticate (RFC 8032, pure Ed25519).
    #[must_use]
    pub fn sign(&self, transcript: &[u8]) -> Signature {
        Signature::from_bytes(self.key.sign(transcript).to_bytes())
    }

    /// Derives a purpose-specific secret from the identity, deterministically (BLAKE3 `derive_key`).
    /// `context` is a constant that names the program and the purpose.
    #[must_use]
    pub fn derive_key(&self, context: &'static str) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(blake3::derive_key(context, self.key.as_bytes()))
    }

    pub(crate) fn seed(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(self.key.to_bytes())
    }

    /// Returns the private key as PKCS#8 DER, for the TLS library.
    pub(crate) fn to_pkcs8(&self) -> Option<Zeroizing<Vec<u8>>> {
        self.key.to_pkcs8_der().ok().map(|document| Zeroizing::new(document.as_bytes().to_vec()))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({}, secret redacted)", self.node_id().short())
    }
}

/// An error from parsing a key file or an epoch file, before the file's path is added to it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Empty,
    UnknownVersion(String),
    Malformed { line: usize, why: &'static str },
}

impl Fault {
    pub(crate) fn of(self, path: &Path) -> IdentityError {
        let path = path.to_owned();
        match self {
            Self::Empty => IdentityError::Empty { path },
            Self::UnknownVersion(found) => IdentityError::UnknownVersion { path, found },
            Self::Malformed { line, why } => IdentityError::Malformed { path, line, why },
        }
    }
}

/// Checks that the first line is `<kind> <version>`, and returns the other lines with their line numbers.
/// Skips lines that are empty or begin with `#`.
pub(crate) fn lines<'a>(text: &'a str, kind: &str) -> Result<impl Iterator<Item = (usize, &'a str)>, Fault> {
    let mut lines =
        (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let (line, first) = lines.next().ok_or(Fault::Empty)?;
    match first.strip_prefix(kind).and_then(|rest| rest.strip_prefix(' ')) {
        Some(VERSION) => Ok(lines),
        // Truncate, because a binary file may be one very long line.
        Some(found) => Err(Fault::UnknownVersion(found.chars().take(20).collect())),
        None => Err(Fault::Malformed { line, why: "the first line is not the expected header" }),
    }
}

/// Decodes exactly 64 hex digits.
pub(crate) fn unhex(text: &str) -> Option<Zeroizing<[u8; 32]>> {
    let digits = text.as_bytes();
    if digits.len() != 64 {
        return None;
    }
    let mut bytes = Zeroizing::new([0u8; 32]);
    for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
        let high = char::from(pair[0]).to_digit(16)?;
        let low = char::from(pair[1]).to_digit(16)?;
        *byte = u8::try_from(high << 4 | low).ok()?;
    }
    Some(bytes)
}

fn parse(text: &str) -> Result<Zeroizing<[u8; 32]>, Fault> {
    let mut lines = lines(text, KIND)?;
    let (line, second) =
        lines.next().ok_or(Fault::Malformed { line: 2, why: "the line with the secret is missing" })?;
    let seed = second
        .strip_prefix("secret ")
        .and_then(unhex)
        .ok_or(Fault::Malformed { line, why: "expected `secret` and 64 hex digits" })?;
    match lines.next() {
        None => Ok(seed),
        Some((line, _)) => Err(Fault::Malformed { line, why: "unexpected text after the secret" }),
    }
}

/// Quotes a path as one operand of a shell command.
fn shell_word(path: &Path) -> String {
    let path = path.to_string_lossy();
    let path = if path.starts_with('-') { format!("./{path}") } else { path.into_owned() };
    shlex::try_quote(&path).map_or_else(|_| path.clone(), Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path, text: &str) {
        let _ = std::fs::remove_file(path);
        durable::create(path, text.as_bytes()).unwrap();
    }

    #[test]
    fn identity_round_trips_through_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.key");
        let identity = Identity::generate();
        identity.save_new(&path).unwrap();
        assert_eq!(Identity::load(&path).unwrap().node_id(), identity.node_id());
    }

    #[test]
    fn key_file_format_is_stable() {
        // RFC 8032 section 7.1, test 1.
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.key");
        let secret = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60";
        let text = format!("peerchannel identity 1\nsecret {secret}\n");
        write(&path, &text);
        let identity = Identity::load(&path).unwrap();
        let id = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
        assert_eq!(identity.node_id().to_string(), id);
        std::fs::remove_file(&path).unwrap();
        identity.save_new(&path).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
    }

    #[test]
    fn an_existing_file_is_not_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.key");
        let first = Identity::generate();
        first.save_new(&path).unwrap();
        let error = Identity::generate().save_new(&path).unwrap_err();
        assert!(matches!(error, IdentityError::Exists { .. }), "{error}");
        assert_eq!(Identity::load(&path).unwrap().node_id(), first.node_id());
    }

    #[test]
    fn error_for_missing_directory_includes_the_path() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("nowhere").join("node.key");
        let error = Identity::generate().save_new(&path).unwrap_err();
        assert!(matches!(error, IdentityError::Unwritable { .. }));
        assert!(error.to_string().contains("nowhere"), "{error}");
        assert!(matches!(Identity::load(&path), Err(IdentityError::Unreadable { .. })));
    }

    #[test]
    fn error_for_malformed_key_file_states_the_cause() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.key");
        let check = |text: &str, part: &str| {
            write(&path, text);
            let error = Identity::load(&path).unwrap_err().to_string();
            assert!(error.contains(part), "{text:?}: {error}");
            assert!(!error.contains("dead"), "no secret in {error}");
        };
        let secret = "dead".repeat(16);
        check("", "is empty");
        check("\n  \n", "is empty");
        check(&format!("peerchannel identity 2\nsecret {secret}"), "version \"2\"");
        check("-----BEGIN PRIVATE KEY-----", "line 1");
        check("peerchannel identity 1\n", "secret is missing");
        check("peerchannel identity 1\nsecret abc\n", "line 2");
        check(&format!("peerchannel identity 1\nsecret {secret}ff\n"), "line 2");
        check(&format!("peerchannel identity 1\nsecret {}\n", "é".repeat(32)), "line 2");
        check(&format!("peerchannel identity 1\nsecret {secret}\nmore\n"), "line 3");
        check(&"x".repeat(KEY_FILE_MAX + 1), "cannot read");
    }

    #[cfg(unix)]
    #[test]
    fn key_readable_by_others_is_refused_with_chmod_hint() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.key");
        Identity::generate().save_new(&path).unwrap();
        for mode in [0o644, 0o640, 0o604] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            let error = Identity::load(&path).unwrap_err();
            assert!(error.to_string().contains("chmod 600"), "{error}");
        }
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o400)).unwrap();
        assert!(Identity::load(&path).is_ok());
    }

    #[test]
    fn debug_shows_no_secret() {
        let text = format!("{:?}", Identity::from_seed(&[0xab; 32]));
        assert!(text.contains("redacted") && !text.contains("abab") && !text.contains("171"), "{text}");
    }
}
