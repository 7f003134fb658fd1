//! Reloading of a listener's certificate after its files have changed.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use peerchannel_security::X509File;
use rustls::ServerConfig;

use super::server_config;

/// Minimum interval between checks of the files. They are checked only when a client connects.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Read = Box<dyn Fn() -> io::Result<X509File> + Send + Sync>;

/// The files of a certificate, and what they held when they were last read.
pub(super) struct Reloader {
    files: Vec<PathBuf>,
    read: Read,
    fingerprint: blake3::Hash,
    checked: Instant,
}

impl Reloader {
    /// Reads the files for the first time.
    pub(super) fn load(files: Vec<PathBuf>, read: Read) -> io::Result<(Self, Arc<ServerConfig>)> {
        let fingerprint = fingerprint(&files);
        let config = server_config(read()?)?;
        Ok((Self { files, read, fingerprint, checked: Instant::now() }, config))
    }

    pub(super) fn is_due(&self) -> bool {
        self.checked.elapsed() >= CHECK_INTERVAL
    }

    /// Returns the new certificate if the files have changed and are valid. Blocks on file I/O.
    pub(super) fn check(&mut self) -> Option<Arc<ServerConfig>> {
        self.checked = Instant::now();
        // Taken before the files are parsed, so that a write in between causes another reload.
        let fingerprint = fingerprint(&self.files);
        if std::mem::replace(&mut self.fingerprint, fingerprint) == fingerprint {
            return None;
        }
        let reloaded = (self.read)().and_then(server_config);
        match &reloaded {
            Ok(_) => tracing::info!("reloaded the WebSocket listener's certificate"),
            Err(error) => tracing::warn!(%error, "the WebSocket listener keeps its previous certificate"),
        }
        reloaded.ok()
    }
}

/// Hashes the contents of the files. A missing file counts as empty, and so does a pipe, whose read could block.
fn fingerprint(files: &[PathBuf]) -> blake3::Hash {
    let mut all = blake3::Hasher::new();
    for path in files {
        let mut one = blake3::Hasher::new();
        if path.is_file() {
            let _ = fs::File::open(path).and_then(|file| one.update_reader(file).map(drop));
        }
        all.update(one.finalize().as_bytes());
    }
    all.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_file_is_reloaded_once_it_is_valid() {
        let folder = tempfile::tempdir().unwrap();
        let (path, read_path) = (folder.path().join("listener.pem"), folder.path().join("listener.pem"));
        let pem = || {
            let made = rcgen::generate_simple_self_signed(["a.invalid".to_owned()]).unwrap();
            made.cert.pem() + &made.signing_key.serialize_pem()
        };
        fs::write(&path, pem()).unwrap();
        let read = move || X509File::parse(&fs::read(&read_path)?).map_err(io::Error::other);
        let (mut reloader, _) = Reloader::load(vec![path.clone()], Box::new(read)).unwrap();
        let renewed = pem();
        for (contents, is_reloaded) in [(&renewed[..200], false), (&renewed, true), (&renewed, false)] {
            fs::write(&path, contents).unwrap();
            assert_eq!(reloader.check().is_some(), is_reloaded, "{contents}");
        }
        fs::remove_file(&path).unwrap();
        assert!(reloader.check().is_none());
    }
}
