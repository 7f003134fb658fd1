//! Reading of certificate and key files. Encrypted files are decrypted with the passphrase from
//! `--key-password-file`.

use std::fs::File;
use std::path::Path;

use peerchannel::X509File;
use zeroize::Zeroizing;

use crate::failure::Failure;
use crate::private_file::warn_if_readable_by_others;

/// A reader of certificate and key files, which decrypts them if a passphrase was given.
pub(super) struct Reader {
    passphrase: Option<Zeroizing<Vec<u8>>>,
}

impl Reader {
    pub(super) fn new(key_password_file: Option<&Path>) -> Result<Self, Failure> {
        let Some(path) = key_password_file else { return Ok(Self { passphrase: None }) };
        let file = File::open(path).map_err(|error| unreadable(path, &error))?;
        warn_if_readable_by_others(path, &file);
        Ok(Self { passphrase: Some(bytes_of(&file, path)?) })
    }

    /// Reads and decrypts the already open `file`. It does not reopen `path`, because on Windows a lock on
    /// `file` blocks reads through any other handle.
    pub(super) fn read(&self, file: &File, path: &Path) -> Result<X509File, Failure> {
        X509File::decrypt(&bytes_of(file, path)?, self.passphrase.as_ref().map(|bytes| bytes.as_slice()))
            .map_err(|error| Failure::runtime(format!("{}: {error}", path.display())))
    }
}

pub(super) fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::runtime(format!("{}: cannot read it: {error}", path.display()))
}

fn bytes_of(file: &File, path: &Path) -> Result<Zeroizing<Vec<u8>>, Failure> {
    X509File::read_bytes(file).map_err(|error| unreadable(path, &error))
}
