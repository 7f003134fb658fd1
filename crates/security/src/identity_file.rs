//! Exclusive use of an identity's key file, and storage of the identity's epochs.
//!
//! There are three files. `PATH` is the key, and is written once. `PATH.epochs` holds the last epoch of each
//! mesh, and is replaced at each join. `PATH.lock` is empty, and is locked while a node runs. It is never
//! removed, because a lock on a removed file protects nothing. See docs/protocol.md section 4.
//!
//! The process that holds the lock may store further small files next to these. If a state folder is
//! configured, all files except the key are in that folder instead, named after the node id.

use std::fmt::Write as _;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use peerchannel_wire::{Epoch, MeshId};

use crate::durable::{self, AtomicFile};
use crate::epoch::{Epochs, MESHES_MAX, NoEpoch};
use crate::identity::{Fault, Identity, IdentityError, lines, unhex};

const KIND: &str = "peerchannel epochs";

/// Maximum size of an epoch file in bytes. Each mesh takes one line of at most 82 bytes.
const EPOCH_FILE_MAX: usize = 128 + MESHES_MAX * 96;

/// An identity file that is locked for exclusive use until this value is dropped.
///
/// Works the same on Linux, macOS and Windows. On a network file system, the lock is only as reliable as that
/// file system's locks.
#[derive(Debug)]
pub struct IdentityFile {
    identity: Identity,
    key: PathBuf,
    // The path prefix of the state files. `None` if there is no writable location.
    state: Option<PathBuf>,
    epochs: Epochs,
    // The operating system releases these locks on close, even if the process crashes.
    _locks: Vec<File>,
}

impl IdentityFile {
    /// Opens the identity at `path`, creating it if there is none, and locks it.
    ///
    /// If its folder is read-only, nothing is stored: see [`is_persistent`](Self::is_persistent). Blocks for
    /// a few milliseconds to read and write small files.
    ///
    /// # Errors
    /// [`IdentityError::InUse`] if another process or another `IdentityFile` holds the lock, otherwise as
    /// [`Identity::load`] and [`Identity::save_new`]. Nothing is created on an error except, possibly, the
    /// lock file.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, IdentityError> {
        Self::open_in(&resolve(path.as_ref())?, None)
    }

    /// Opens the identity like [`open`](Self::open), but stores the lock, the epochs and other state in
    /// `folder`. Creates the folder if it is missing. Several identities can share one folder. Existing state
    /// next to the key file is carried over.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_with_state(path: impl AsRef<Path>, folder: impl AsRef<Path>) -> Result<Self, IdentityError> {
        Self::open_in(&resolve(path.as_ref())?, Some(folder.as_ref()))
    }

    fn open_in(key: &Path, folder: Option<&Path>) -> Result<Self, IdentityError> {
        let exists = || key.try_exists().map_err(|source| unreadable(key, source));
        let (mut locks, mut state) = match lock(key, key) {
            Ok(lock) => (vec![lock], Some(key.to_owned())),
            Err(IdentityError::Unwritable { source, .. }) if is_read_only(&source) && exists()? => {
                (lock_read_only(key)?, None)
            }
            Err(error) => return Err(error),
        };
        let mut epochs = load_epochs(&durable::beside(key, "epochs"))?;
        let identity = if exists()? {
            Identity::load(key)?
        } else {
            let identity = Identity::generate();
            identity.save_new(key)?;
            identity
        };
        if let Some(folder) = folder {
            std::fs::create_dir_all(folder)
                .map_err(|source| IdentityError::Unwritable { path: folder.to_owned(), source })?;
            let state = state.insert(folder.join(identity.node_id().to_string()));
            locks.push(lock(state, key)?);
            for (mesh, epoch) in load_epochs(&durable::beside(state, "epochs"))?.iter() {
                epochs.raise(*mesh, epoch);
            }
        }
        Ok(Self { identity, key: key.to_owned(), state, epochs, _locks: locks })
    }

    /// Returns whether this identity's epochs and other state survive a restart. They do not if the key file
    /// is in a read-only folder and no separate state folder was given. In that case, epochs are taken from
    /// the wall clock, and [`write_beside`](Self::write_beside) does nothing.
    #[must_use]
    pub const fn is_persistent(&self) -> bool {
        self.state.is_some()
    }

    /// Returns the identity.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Allocates the epoch for a new join of `mesh`: max(`wall_clock_ms`, last stored + 1). The epoch is
    /// persisted before this returns, so it is never reused, even after a crash or a clock change.
    /// `wall_clock_ms` counts from 1970.
    ///
    /// On a full disk, an epoch that is the clock's time is returned without being persisted.
    ///
    /// Blocks for two fsyncs. Call it once per join.
    ///
    /// # Errors
    /// [`IdentityError::Unwritable`], [`IdentityError::EpochsExhausted`] or
    /// [`IdentityError::ClockBeyondEpochs`]. No epoch is consumed on an error.
    pub fn next_epoch(&mut self, mesh: &MeshId, wall_clock_ms: u64) -> Result<Epoch, IdentityError> {
        let path = durable::beside(self.state.as_ref().unwrap_or(&self.key), "epochs");
        let epoch = self.epochs.after(mesh, wall_clock_ms).map_err(|reason| match reason {
            NoEpoch::Exhausted => IdentityError::EpochsExhausted { path: path.clone() },
            NoEpoch::ClockBeyond => IdentityError::ClockBeyondEpochs { wall_clock_ms },
        })?;
        let mut epochs = self.epochs.clone();
        epochs.set(*mesh, epoch);
        match self.write_beside("epochs", &write_epochs(&epochs)) {
            Ok(()) => {}
            // An archive must be able to start, in order to evict. Unlike the successor of the stored epoch, the
            // clock's time is not chosen again at the next start.
            Err(source) if durable::is_full(&source) && epoch.get() == wall_clock_ms => {}
            Err(source) => return Err(IdentityError::Unwritable { path, source }),
        }
        self.epochs = epochs;
        Ok(epoch)
    }

    /// Reads the state file that [`write_beside`](Self::write_beside) wrote under `name`, or returns `None`
    /// if the file does not exist. Blocks briefly.
    ///
    /// # Errors
    /// Any I/O error, and [`io::ErrorKind::InvalidData`] for a file of more than `limit` bytes or one that is
    /// not UTF-8.
    pub fn read_beside(&self, name: &str, limit: usize) -> io::Result<Option<String>> {
        for place in self.state.iter().chain([&self.key]) {
            match durable::read(&durable::beside(place, name), limit) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                read => return read.map(Some),
            }
        }
        Ok(None)
    }

    /// Atomically writes `text` to a state file with the extension `name`, next to this identity's epoch
    /// file. The file persists across restarts and is readable only by its owner. Blocks for two fsyncs.
    ///
    /// # Errors
    /// Any I/O error. The file then keeps its old content.
    pub fn write_beside(&self, name: &str, text: &str) -> io::Result<()> {
        self.state
            .iter()
            .try_for_each(|state| AtomicFile::locked(&durable::beside(state, name)).replace(text.as_bytes()))
    }
}

/// The source of a node's epochs: its identity's epoch file, or only the clock.
#[derive(Debug)]
pub enum EpochSource {
    /// The identity and its epochs exist only in memory. The first epoch of a mesh comes from the clock, and
    /// later joins in this process get higher ones.
    Ephemeral(EphemeralEpochs),
    /// The identity has a file.
    Stored(Box<IdentityFile>),
}

impl From<IdentityFile> for EpochSource {
    fn from(file: IdentityFile) -> Self {
        Self::Stored(Box::new(file))
    }
}

impl EpochSource {
    /// Creates a source for an identity that is not stored.
    #[must_use]
    pub fn ephemeral() -> Self {
        Self::Ephemeral(EphemeralEpochs::default())
    }

    /// Returns the identity's file, if it has one.
    #[must_use]
    pub fn file(&self) -> Option<&IdentityFile> {
        match self {
            Self::Ephemeral(_) => None,
            Self::Stored(file) => Some(file),
        }
    }

    /// Allocates the epoch for a new join of `mesh`. See [`IdentityFile::next_epoch`].
    ///
    /// # Errors
    /// As [`IdentityFile::next_epoch`]. An ephemeral source returns only the clock error.
    pub fn next_epoch(&mut self, mesh: &MeshId, wall_clock_ms: u64) -> Result<Epoch, IdentityError> {
        match self {
            Self::Ephemeral(EphemeralEpochs(epochs)) => {
                // Without stored epochs, either error can only come from a clock near the maximum epoch.
                let epoch = epochs
                    .after(mesh, wall_clock_ms)
                    .map_err(|_| IdentityError::ClockBeyondEpochs { wall_clock_ms })?;
                epochs.set(*mesh, epoch);
                Ok(epoch)
            }
            Self::Stored(file) => file.next_epoch(mesh, wall_clock_ms),
        }
    }
}

/// The epochs of an identity that is not stored.
#[derive(Debug, Default)]
pub struct EphemeralEpochs(Epochs);

/// Resolves a symbolic link, so that all paths to one key share one lock and one epoch file.
fn resolve(path: &Path) -> Result<PathBuf, IdentityError> {
    if path.is_symlink() {
        path.canonicalize().map_err(|source| unreadable(path, source))
    } else {
        Ok(path.to_owned())
    }
}

fn unreadable(path: &Path, source: io::Error) -> IdentityError {
    IdentityError::Unreadable { path: path.to_owned(), source }
}

fn is_read_only(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied)
}

/// Locks an identity whose key file is in a read-only folder, without writing anything.
///
/// Another process may have write access to that folder, and may have created a lock file there. This
/// function locks that file if it exists. On Unix, it also locks the key file itself.
fn lock_read_only(key: &Path) -> Result<Vec<File>, IdentityError> {
    // On Windows a locked key could not be read.
    let files = [Some(durable::beside(key, "lock")), cfg!(unix).then(|| key.to_owned())];
    let lock = |file: File| match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(IdentityError::InUse { path: key.to_owned() }),
        _ => Ok(file),
    };
    files.into_iter().flatten().flat_map(File::open).map(lock).collect()
}

fn lock(state: &Path, key: &Path) -> Result<File, IdentityError> {
    let lock_path = durable::beside(state, "lock");
    let unwritable = |source| IdentityError::Unwritable { path: lock_path.clone(), source };
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let lock = options.open(&lock_path).map_err(unwritable)?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(IdentityError::InUse { path: key.to_owned() }),
        Err(TryLockError::Error(source)) => Err(unwritable(source)),
    }
}

fn load_epochs(path: &Path) -> Result<Epochs, IdentityError> {
    match durable::read(path, EPOCH_FILE_MAX) {
        Ok(text) => parse_epochs(&text).map_err(|fault| fault.of(path)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Epochs::default()),
        Err(source) => Err(unreadable(path, source)),
    }
}

fn parse_epochs(text: &str) -> Result<Epochs, Fault> {
    let mut epochs = Epochs::default();
    for (line, entry) in lines(text, KIND)? {
        let (mesh, epoch) = entry
            .split_once(' ')
            .and_then(|(mesh, epoch)| Some((unhex(mesh)?, epoch.parse().ok()?)))
            .ok_or(Fault::Malformed { line, why: "expected a mesh id of 64 hex digits and a number" })?;
        let epoch = Epoch::new(epoch).ok_or(Fault::Malformed { line, why: "the epoch is above 2^53 - 1" })?;
        epochs.set(MeshId::from_bytes(*mesh), epoch);
    }
    Ok(epochs)
}

fn write_epochs(epochs: &Epochs) -> String {
    let mut text = format!("{KIND} 1\n");
    for (mesh, epoch) in epochs.iter() {
        for byte in mesh.as_bytes() {
            // Writing to a string does not fail.
            let _ = write!(text, "{byte:02x}");
        }
        let _ = writeln!(text, " {}", epoch.get());
    }
    text
}

#[cfg(test)]
mod tests {
    use std::fs;

    use peerchannel_wire::limits::SEQUENCE_MAX;
    use proptest::prelude::*;

    use super::*;

    const MESH: MeshId = MeshId::from_bytes([7; 32]);

    fn store(directory: &tempfile::TempDir) -> PathBuf {
        directory.path().join("node.key")
    }

    #[test]
    fn open_creates_identity_then_reloads_it() {
        let directory = tempfile::tempdir().unwrap();
        let id = IdentityFile::open(store(&directory)).unwrap().identity().node_id();
        assert_eq!(IdentityFile::open(store(&directory)).unwrap().identity().node_id(), id);
        assert_eq!(Identity::load(store(&directory)).unwrap().node_id(), id);
    }

    #[test]
    fn new_state_folder_inherits_the_epochs_and_files_stored_beside_the_key() {
        let directory = tempfile::tempdir().unwrap();
        let (key, folder) = (store(&directory), directory.path().join("state/deep"));
        let mut beside = IdentityFile::open(&key).unwrap();
        beside.next_epoch(&MESH, 1000).unwrap();
        beside.write_beside("anchors", "old").unwrap();
        assert!(matches!(IdentityFile::open_with_state(&key, &folder), Err(IdentityError::InUse { .. })));
        drop(beside);
        for (epoch, anchors) in [(1001, "old"), (1002, "new")] {
            let mut file = IdentityFile::open_with_state(&key, &folder).unwrap();
            assert_eq!(file.next_epoch(&MESH, 5).unwrap().get(), epoch);
            assert_eq!(file.read_beside("anchors", 9).unwrap().unwrap(), anchors);
            file.write_beside("anchors", "new").unwrap();
        }
        assert_eq!(fs::read_to_string(durable::beside(&key, "anchors")).unwrap(), "old");
    }

    #[test]
    fn two_nodes_cannot_use_one_identity_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let first = IdentityFile::open(store(&directory)).unwrap();
        let error = IdentityFile::open(store(&directory)).unwrap_err();
        assert!(matches!(error, IdentityError::InUse { .. }));
        assert!(error.to_string().contains("in use by another process"), "{error}");
        drop(first);
        assert!(IdentityFile::open(store(&directory)).is_ok());
    }

    #[cfg(unix)]
    #[test]
    fn symlink_does_not_bypass_lock() {
        let directory = tempfile::tempdir().unwrap();
        let _first = IdentityFile::open(store(&directory)).unwrap();
        let link = directory.path().join("link");
        std::os::unix::fs::symlink(store(&directory), &link).unwrap();
        assert!(matches!(IdentityFile::open(&link), Err(IdentityError::InUse { .. })));
    }

    #[test]
    fn state_file_round_trips_within_its_size_limit() {
        let directory = tempfile::tempdir().unwrap();
        let file = IdentityFile::open(store(&directory)).unwrap();
        assert_eq!(file.read_beside("note", 10).unwrap(), None);
        file.write_beside("note", "first").unwrap();
        file.write_beside("note", "second").unwrap();
        assert_eq!(file.read_beside("note", 6).unwrap().as_deref(), Some("second"));
        assert_eq!(file.read_beside("note", 5).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn epochs_grow_across_restarts_even_if_the_clock_goes_back() {
        let directory = tempfile::tempdir().unwrap();
        let join = |clock| {
            let mut file = IdentityFile::open(store(&directory)).unwrap();
            file.next_epoch(&MESH, clock).unwrap().get()
        };
        assert_eq!(join(1_700_000_000_000), 1_700_000_000_000);
        assert_eq!(join(1_000), 1_700_000_000_001);
        assert_eq!(join(0), 1_700_000_000_002);
        assert_eq!(join(1_800_000_000_000), 1_800_000_000_000);
    }

    #[test]
    fn epoch_is_persisted_before_use() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = IdentityFile::open(store(&directory)).unwrap();
        let epoch = file.next_epoch(&MESH, 5).unwrap();
        let stored =
            parse_epochs(&fs::read_to_string(durable::beside(&file.key, "epochs")).unwrap()).unwrap();
        assert_eq!(stored.iter().collect::<Vec<_>>(), [(&MESH, epoch)]);
    }

    #[cfg(unix)]
    #[test]
    fn failed_write_consumes_no_epoch() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = IdentityFile::open(store(&directory)).unwrap();
        file.next_epoch(&MESH, 5).unwrap();
        directory.close().unwrap();
        assert!(matches!(file.next_epoch(&MESH, 5), Err(IdentityError::Unwritable { .. })));
        assert_eq!(file.epochs.after(&MESH, 5).unwrap().get(), 6);
    }

    #[test]
    fn next_epoch_fails_after_the_maximum_epoch() {
        let directory = tempfile::tempdir().unwrap();
        let mut epochs = Epochs::default();
        epochs.set(MESH, Epoch::new(SEQUENCE_MAX).unwrap());
        fs::write(durable::beside(&store(&directory), "epochs"), write_epochs(&epochs)).unwrap();
        let mut file = IdentityFile::open(store(&directory)).unwrap();
        let error = file.next_epoch(&MESH, 5).unwrap_err();
        assert!(matches!(error, IdentityError::EpochsExhausted { .. }), "{error}");
        let error = file.next_epoch(&MeshId::from_bytes([8; 32]), u64::MAX).unwrap_err();
        assert!(matches!(error, IdentityError::ClockBeyondEpochs { .. }), "{error}");
    }

    #[test]
    fn damaged_epoch_file_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = durable::beside(&store(&directory), "epochs");
        for text in ["", "peerchannel epochs 2\n", "garbage", "peerchannel epochs 1\nabc 5\n"] {
            fs::write(&path, text).unwrap();
            let error = IdentityFile::open(store(&directory)).unwrap_err();
            assert!(error.to_string().contains("epochs"), "{text:?}: {error}");
            assert!(!store(&directory).exists(), "no key was made");
        }
        let huge = format!("peerchannel epochs 1\n{} {}\n", "ab".repeat(32), 1u64 << 53);
        fs::write(&path, huge).unwrap();
        assert!(IdentityFile::open(store(&directory)).is_err());
    }

    #[test]
    fn error_for_missing_directory_includes_the_path() {
        let directory = tempfile::tempdir().unwrap();
        let error = IdentityFile::open(directory.path().join("nowhere").join("k")).unwrap_err();
        assert!(matches!(error, IdentityError::Unwritable { .. }));
        assert!(error.to_string().contains("nowhere"), "{error}");
    }

    #[test]
    fn ephemeral_epochs_follow_the_clock_and_never_repeat() {
        let mut source = EpochSource::ephemeral();
        assert_eq!(source.next_epoch(&MESH, 5).unwrap().get(), 5);
        assert_eq!(source.next_epoch(&MESH, 5).unwrap().get(), 6);
        assert_eq!(source.next_epoch(&MESH, 50).unwrap().get(), 50);
    }

    proptest! {
        #[test]
        fn epoch_file_round_trips(entries in proptest::collection::btree_map(any::<[u8; 32]>(), 0..=SEQUENCE_MAX, 0..20)) {
            let mut epochs = Epochs::default();
            for (mesh, epoch) in entries {
                epochs.set(MeshId::from_bytes(mesh), Epoch::new(epoch).unwrap());
            }
            prop_assert_eq!(parse_epochs(&write_epochs(&epochs)), Ok(epochs));
        }

        #[test]
        fn arbitrary_files_never_panic(text in any::<String>()) {
            let _ = parse_epochs(&text);
            let _ = parse_epochs(&format!("peerchannel epochs 1\n{text}"));
        }
    }
}
