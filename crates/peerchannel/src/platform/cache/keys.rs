//! The cache of the keys that were stretched from the password in a file.
//!
//! An entry is an [exported](StretchedPassword::export) key, which only the same password can import. File
//! metadata plays no part in that, because content can change without it. Neither the name nor the size of an
//! entry depends on the password.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use peerchannel_security::{Password, StretchedPassword, Text};
use peerchannel_wire::MeshId;

use super::{Cache, file_name};
use crate::types::log_target;

/// Maximum size of a password file in bytes, as in the command.
const FILE_BYTES_MAX: usize = 64 * 1024;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The cached keys of a password file, one per mesh. All methods block on file I/O.
#[derive(Debug, Clone)]
pub(crate) struct KeyCache {
    cache: Cache,
    path: PathBuf,
}

impl KeyCache {
    /// Returns `None` unless `cache` names a regular file that holds `password`. The cache therefore tells
    /// its owner nothing that is not already stored.
    pub(crate) fn open(cache: &Cache, password: &str) -> Option<Self> {
        let path = std::path::absolute(cache.password_file.as_ref()?).ok()?;
        if !is_stored_in(&path, password).unwrap_or(false) {
            tracing::debug!(
                target: log_target::CACHE,
                "the key is not cached: the password is not in a regular file"
            );
            return None;
        }
        Some(Self { cache: cache.clone(), path })
    }

    /// Returns the key for a mesh. Removes an entry that is damaged or belongs to another password.
    pub(crate) fn load(&self, mesh: &MeshId, password: &Password) -> Option<StretchedPassword> {
        let name = self.file_name(mesh);
        self.cache.with_folder(|folder| {
            let entry = folder.read(&name)?;
            let key = StretchedPassword::import(&entry, password).filter(|key| key.mesh() == mesh);
            if key.is_none() {
                folder.remove(&name)?;
            }
            key.ok_or_else(|| io::Error::other("the cached key is damaged, or the password has changed"))
        })
    }

    /// Saves a key, which must have been stretched from `password`.
    pub(crate) fn store(&self, key: &StretchedPassword, password: &Password) {
        self.cache.with_folder(|folder| folder.write(&self.file_name(key.mesh()), &key.export(password)));
    }

    pub(crate) fn remove(&self, mesh: &MeshId) {
        self.cache.with_folder(|folder| folder.remove(&self.file_name(mesh)));
    }

    fn file_name(&self, mesh: &MeshId) -> String {
        file_name("key", &[mesh.as_bytes(), self.path.as_os_str().as_encoded_bytes()])
    }
}

/// Returns whether `path` is a regular file in which `password` is the only line that is not blank.
fn is_stored_in(path: &Path, password: &str) -> io::Result<bool> {
    // A descriptor of a deleted file, such as a here-document, has no canonical path.
    let path = fs::canonicalize(path)?;
    // Checked before opening, because a pipe can be read only once.
    if !fs::metadata(&path)?.is_file() {
        return Ok(false);
    }
    let text = Text::read(File::open(path)?, FILE_BYTES_MAX)?;
    let lines = text.as_str().lines().filter(|line| !line.trim().is_empty());
    Ok(lines.eq([password.strip_prefix(BYTE_ORDER_MARK).unwrap_or(password)]))
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use peerchannel_wire::MeshName;
    use tempfile::TempDir;

    use super::*;

    struct Setup {
        folder: TempDir,
        cache: Cache,
        key: StretchedPassword,
    }

    impl Setup {
        /// Writes the password "one" to a file, and caches its key.
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            let cache = Cache::new().folder(folder.path().join("cache"));
            let cache = cache.password_file(folder.path().join("password"));
            let (password, mesh) = (Password::new("one").unwrap(), MeshName::new("m").unwrap());
            let key = StretchedPassword::danger_low_cost(&password, &mesh).unwrap();
            let setup = Self { folder, cache, key };
            fs::write(setup.file(), "one\n").unwrap();
            setup.store();
            setup
        }

        fn file(&self) -> PathBuf {
            self.folder.path().join("password")
        }

        fn open(&self, password: &str) -> Option<KeyCache> {
            KeyCache::open(&self.cache, password)
        }

        fn opened(&self, password: &str) -> (KeyCache, Password) {
            (self.open(password).unwrap(), Password::new(password).unwrap())
        }

        fn store(&self) {
            let (cache, password) = self.opened("one");
            cache.store(&self.key, &password);
        }

        fn load(&self, password: &str) -> Option<StretchedPassword> {
            let (cache, password) = self.opened(password);
            cache.load(self.key.mesh(), &password)
        }

        fn entries(&self) -> Vec<PathBuf> {
            let entries = fs::read_dir(self.folder.path().join("cache")).unwrap();
            entries.map(|entry| entry.unwrap().path()).collect()
        }
    }

    #[test]
    fn key_is_returned_only_for_its_mesh_and_spelling() {
        let setup = Setup::new();
        let password = Password::new("one").unwrap();
        assert_eq!(setup.load("one").unwrap().export(&password), setup.key.export(&password));
        assert!(setup.open("one").unwrap().load(&MeshId::from_bytes([1; 32]), &password).is_none());
        assert!(setup.load("\u{feff}one").is_none());
    }

    #[test]
    fn password_that_is_not_in_the_file_has_no_cache() {
        let setup = Setup::new();
        for password in ["two", "on", "one\n", " one"] {
            assert!(setup.open(password).is_none(), "{password:?}");
        }
        fs::write(setup.file(), "one\ntwo\n").unwrap();
        assert!(setup.open("one").is_none());
        assert!(KeyCache::open(&Cache::new(), "one").is_none());
    }

    #[test]
    fn key_depends_on_the_password_and_not_on_the_metadata_of_its_file() {
        let setup = Setup::new();
        fs::remove_file(setup.file()).unwrap();
        fs::write(setup.file(), "one\r\n").unwrap();
        let cache = setup.open("one").unwrap();
        assert!(setup.load("one").is_some());
        // The file is untouched, so its metadata cannot show that the password differs.
        assert!(cache.load(setup.key.mesh(), &Password::new("two").unwrap()).is_none());
        assert!(setup.entries().is_empty());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn password_in_a_deleted_file_has_no_cache() {
        use std::os::fd::AsRawFd as _;

        let setup = Setup::new();
        let file = File::open(setup.file()).unwrap();
        let cache = setup.cache.clone().password_file(format!("/proc/self/fd/{}", file.as_raw_fd()));
        assert!(KeyCache::open(&cache, "one").is_some());
        fs::remove_file(setup.file()).unwrap();
        assert!(KeyCache::open(&cache, "one").is_none());
    }

    #[test]
    #[ignore = "slow"]
    fn any_damage_to_an_entry_is_detected() {
        let setup = Setup::new();
        let path = setup.entries().remove(0);
        let entry = fs::read(&path).unwrap();
        for index in 0..entry.len() {
            let mut flipped = entry.clone();
            flipped[index] ^= 1;
            for damaged in [&flipped, &entry[..index]] {
                setup.store();
                fs::write(&path, damaged).unwrap();
                assert!(setup.load("one").is_none(), "byte {index}");
            }
        }
    }
}
