//! The cache of the keys that were stretched from the password in a file.
//!
//! An entry is tied to the file's metadata, never to its content: a fast hash of the password would let a
//! reader of the cache test guesses without the cost of Argon2. An entry is the exported key, followed by a
//! checksum over the key and the metadata.

use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use peerchannel_security::{StretchedPassword, Text};
use peerchannel_wire::MeshId;
use zeroize::Zeroizing;

use super::{Cache, file_name};
use crate::types::log_target;

const CHECKSUM_CONTEXT: &str = "peerchannel 2026 cached key checksum v1";

/// Minimum time since the last change of a password file for its key to be cached. File times advance in
/// steps of up to 10 ms, so a second change within one step could leave the metadata as it is.
const SETTLE_TIME: Duration = Duration::from_millis(100);

/// Maximum size of a password file in bytes, as in the command.
const FILE_BYTES_MAX: usize = 64 * 1024;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The cached keys of one version of a password file, one per mesh. All methods block on file I/O.
#[derive(Clone)]
pub(crate) struct KeyCache {
    cache: Cache,
    path: PathBuf,
    stamp: Stamp,
    /// Whether the password begins with a byte order mark. Programs differ in that, and it changes the key.
    has_mark: bool,
    is_settled: bool,
}

/// The metadata that identifies one version of a file.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Stamp {
    device: u64,
    inode: u64,
    length: u64,
    /// The inode's change time since the Unix epoch. Unlike the modification time, programs cannot set it.
    changed: Duration,
}

impl KeyCache {
    /// Returns `None` unless `cache` names a regular file that holds `password`.
    pub(crate) fn open(cache: &Cache, password: &str, now: SystemTime) -> Option<Self> {
        let path = std::path::absolute(cache.password_file.as_ref()?).ok()?;
        let Some(stamp) = stamp_if_holding(&path, password) else {
            tracing::debug!(
                target: log_target::CACHE,
                "the key is not cached: the password is not in a regular file with precise times"
            );
            return None;
        };
        let age = now.duration_since(SystemTime::UNIX_EPOCH).ok()?.saturating_sub(stamp.changed);
        let (has_mark, is_settled) = (password.starts_with(BYTE_ORDER_MARK), age >= SETTLE_TIME);
        Some(Self { cache: cache.clone(), path, stamp, has_mark, is_settled })
    }

    /// Returns the key for a mesh. Removes an entry that is damaged or belongs to an earlier password.
    pub(crate) fn load(&self, mesh: &MeshId) -> Option<StretchedPassword> {
        let name = self.file_name(mesh);
        self.cache.with_folder(|folder| {
            let entry = folder.read(&name)?;
            let key = entry
                .split_last_chunk()
                .filter(|(exported, checksum)| self.checksum(exported) == **checksum)
                .and_then(|(exported, _)| StretchedPassword::import(exported))
                .filter(|key| key.mesh() == mesh);
            if key.is_none() {
                folder.remove(&name)?;
            }
            key.ok_or_else(|| io::Error::other("the cached key is damaged, or the password file has changed"))
        })
    }

    /// Saves a key, which must have been stretched from the password that was given to [`open`](Self::open).
    pub(crate) fn store(&self, key: &StretchedPassword) {
        if self.is_settled {
            let exported = key.export();
            let entry = Zeroizing::new([exported.as_slice(), self.checksum(&exported).as_bytes()].concat());
            self.cache.with_folder(|folder| folder.write(&self.file_name(key.mesh()), &entry));
        }
    }

    fn file_name(&self, mesh: &MeshId) -> String {
        file_name("key", &[mesh.as_bytes(), self.path.as_os_str().as_encoded_bytes()])
    }

    fn checksum(&self, exported: &[u8]) -> blake3::Hash {
        let Stamp { device, inode, length, changed } = self.stamp;
        let mut hasher = blake3::Hasher::new_derive_key(CHECKSUM_CONTEXT);
        for number in [device.into(), inode.into(), length.into(), changed.as_nanos(), self.has_mark.into()] {
            hasher.update(&u128::to_be_bytes(number));
        }
        hasher.update(exported).finalize()
    }
}

/// Returns the stamp of the file at `path`, if `password` is its only line that is not blank.
fn stamp_if_holding(path: &Path, password: &str) -> Option<Stamp> {
    // Checked before opening, because a pipe can be read only once.
    let before = Stamp::of(&fs::metadata(path).ok()?)?;
    let file = File::open(path).ok()?;
    let text = Text::read(&file, FILE_BYTES_MAX).ok()?;
    let lines = text.as_str().lines().filter(|line| !line.trim().is_empty());
    let holds = lines.eq([password.strip_prefix(BYTE_ORDER_MARK).unwrap_or(password)]);
    Stamp::of(&file.metadata().ok()?).filter(|after| holds && *after == before)
}

impl Stamp {
    /// Returns `None` if the file is deleted or not regular, or if a change might not show in its metadata.
    #[cfg(unix)]
    fn of(metadata: &Metadata) -> Option<Self> {
        use std::os::unix::fs::MetadataExt as _;

        // Whole seconds indicate a file system with coarse times, or an image that was built with fixed ones.
        let nanoseconds = u32::try_from(metadata.ctime_nsec()).ok().filter(|part| *part > 0)?;
        let changed = Duration::new(metadata.ctime().try_into().ok()?, nanoseconds);
        let stamp = Self { device: metadata.dev(), inode: metadata.ino(), length: metadata.len(), changed };
        (metadata.is_file() && metadata.nlink() > 0).then_some(stamp)
    }

    #[cfg(not(unix))]
    const fn of(_: &Metadata) -> Option<Self> {
        None
    }
}

#[cfg(all(test, unix))]
mod tests {
    use peerchannel_security::Password;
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
            setup.open("one").unwrap().store(&setup.key);
            setup
        }

        fn file(&self) -> PathBuf {
            self.folder.path().join("password")
        }

        fn open(&self, password: &str) -> Option<KeyCache> {
            KeyCache::open(&self.cache, password, SystemTime::now() + SETTLE_TIME)
        }

        fn load(&self, password: &str) -> Option<StretchedPassword> {
            self.open(password).unwrap().load(self.key.mesh())
        }

        fn entries(&self) -> Vec<PathBuf> {
            let entries = fs::read_dir(self.folder.path().join("cache")).unwrap();
            entries.map(|entry| entry.unwrap().path()).collect()
        }
    }

    #[test]
    fn key_is_returned_only_for_its_mesh_and_spelling() {
        let setup = Setup::new();
        assert_eq!(setup.load("one").unwrap().export(), setup.key.export());
        assert!(setup.open("one").unwrap().load(&MeshId::from_bytes([1; 32])).is_none());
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
        assert!(KeyCache::open(&Cache::new(), "one", SystemTime::now()).is_none());
    }

    #[test]
    fn change_that_keeps_the_length_and_modification_time_removes_the_key() {
        let setup = Setup::new();
        let modified = fs::metadata(setup.file()).unwrap().modified().unwrap();
        std::thread::sleep(SETTLE_TIME);
        fs::write(setup.file(), "two\n").unwrap();
        File::open(setup.file()).unwrap().set_modified(modified).unwrap();
        assert!(setup.load("two").is_none());
        assert!(setup.entries().is_empty());
    }

    #[test]
    fn key_of_a_file_that_has_just_changed_is_not_stored() {
        let setup = Setup::new();
        fs::remove_file(&setup.entries()[0]).unwrap();
        let written = fs::metadata(setup.file()).unwrap().modified().unwrap();
        KeyCache::open(&setup.cache, "one", written + SETTLE_TIME / 2).unwrap().store(&setup.key);
        assert!(setup.entries().is_empty());
    }

    #[test]
    fn any_damage_to_an_entry_is_detected() {
        let setup = Setup::new();
        let path = setup.entries().remove(0);
        let entry = fs::read(&path).unwrap();
        for index in 0..entry.len() {
            let mut flipped = entry.clone();
            flipped[index] ^= 1;
            for damaged in [&flipped, &entry[..index]] {
                setup.open("one").unwrap().store(&setup.key);
                fs::write(&path, damaged).unwrap();
                assert!(setup.load("one").is_none(), "byte {index}");
            }
        }
    }
}
