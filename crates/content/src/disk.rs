//! Portable file operations, which behave the same on Unix and Windows.
//!
//! Windows can sync a file only through a handle with write access. Depending on the file system, Windows
//! also refuses to replace an open file, or keeps the name of an open file that was removed. In unit tests,
//! this module enforces these Windows rules on Linux too.

use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::info::{Info, Kind};
use crate::names::numbered;

/// Maximum number of numbered names (`a (2).txt`, `a (3).txt`, …) to try for a received file (a guess). If
/// all of these names are taken, this node refuses the offer.
const NAMES_MAX: usize = 10_000;

/// The metadata that is sent with a file or folder.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Attributes {
    /// Modification time in nanoseconds since the Unix epoch.
    pub(crate) modified: Option<i64>,
    pub(crate) executable: bool,
}

impl Attributes {
    pub(crate) fn of(metadata: &Metadata) -> Self {
        let nanos = |time: SystemTime| match time.duration_since(SystemTime::UNIX_EPOCH) {
            Ok(after) => i64::try_from(after.as_nanos()).ok(),
            Err(before) => i64::try_from(before.duration().as_nanos()).ok().map(|nanos| -nanos),
        };
        #[cfg(unix)]
        let executable = metadata.is_file() && std::os::unix::fs::MetadataExt::mode(metadata) & 0o100 != 0;
        #[cfg(not(unix))]
        let executable = false;
        Self { modified: metadata.modified().ok().and_then(nanos), executable }
    }

    /// Applies the attributes to a file or folder and syncs it to disk. The caller must not write to it
    /// afterwards.
    pub(crate) fn seal(self, path: &Path, kind: Kind) -> io::Result<()> {
        match kind {
            Kind::File => {
                let file = File::options().write(true).open(path)?;
                // Errors are ignored: some file systems support no modes or times, and the content matters
                // more.
                #[cfg(unix)]
                if self.executable {
                    use std::os::unix::fs::PermissionsExt as _;
                    // Set the execute bit wherever the umask left the read bit.
                    let mode = file.metadata()?.permissions().mode() & 0o777;
                    let _ = file.set_permissions(fs::Permissions::from_mode(mode | (mode & 0o444) >> 2));
                }
                self.set_modified(&file);
                sync(&file)
            }
            Kind::Folder => {
                let opened = open_folder(path).inspect(|folder| self.set_modified(folder));
                match opened {
                    // The handle has no write access, which Windows needs to sync.
                    _ if cfg!(windows) => Ok(()),
                    // A drop folder may be writable but not readable.
                    Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
                    opened => match opened.and_then(|folder| sync_folder(&folder)) {
                        Err(error) if is_unsupported(&error) => Ok(()),
                        synced => synced,
                    },
                }
            }
        }
    }

    fn set_modified(self, file: &File) {
        let time = self.modified.and_then(|nanos| {
            let (epoch, span) = (SystemTime::UNIX_EPOCH, Duration::from_nanos(nanos.unsigned_abs()));
            if nanos < 0 { epoch.checked_sub(span) } else { epoch.checked_add(span) }
        });
        let _ = time.map(|time| file.set_modified(time));
    }
}

/// Returns the paths in `folder` at which a received file called `name` may be stored, in order of
/// preference: `a.txt`, `a (2).txt`, and so on.
pub(crate) fn paths(folder: &Path, name: &str) -> impl Iterator<Item = PathBuf> {
    (1..=NAMES_MAX).map(move |number| folder.join(numbered(name, number)))
}

/// Creates an empty file or folder at the first unused path in `paths`. A symbolic link counts as a used
/// path.
pub(crate) fn create_first(paths: impl Iterator<Item = PathBuf>, kind: Kind) -> io::Result<PathBuf> {
    for path in paths {
        let created = match kind {
            Kind::File => File::create_new(&path).map(drop),
            Kind::Folder => fs::create_dir(&path),
        };
        match created {
            Ok(()) => return Ok(path),
            // Windows returns "access denied" if a folder already has the new file's name.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists || path.symlink_metadata().is_ok() => {
            }
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::new(io::ErrorKind::AlreadyExists, "too many files with this name"))
}

/// Moves the closed file or folder `from` into `folder`, under the name in `info`. If that name is taken,
/// uses the first free numbered variant, such as `a (2).txt`.
pub(crate) fn move_into(folder: &Path, from: &Path, info: &Info) -> io::Result<PathBuf> {
    // Reserve the name by creating it, since a mere check would race with other programs.
    let path = create_first(paths(folder, &info.name), info.kind)?;
    let release = || match info.kind {
        Kind::File => fs::remove_file(&path),
        Kind::Folder => fs::remove_dir(&path),
    };
    if cfg!(windows) && info.kind == Kind::Folder {
        // Windows may refuse to replace a folder, even an empty one.
        release()?;
    }
    rename(from, &path).inspect_err(|_| _ = release())?;
    // Move it back if the sync fails, or the next offer would find the file and confirm it.
    Attributes::default().seal(folder, Kind::Folder).inspect_err(|_| _ = rename(&path, from))?;
    Ok(path)
}

/// Opens or creates a file for reading and writing, but not through a symbolic link.
pub(crate) fn open_regular(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true);
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_file() => options.open(path),
        Ok(_) => Err(io::Error::other(format!("{} exists and is not a regular file", path.display()))),
        Err(_) => options.create_new(true).open(path),
    }
}

pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    #[cfg(all(test, target_os = "linux"))]
    [from, to].into_iter().for_each(tests::assert_closed);
    fs::rename(from, to)
}

/// Removes a closed temporary file, if it exists.
pub(crate) fn remove(path: &Path) {
    #[cfg(all(test, target_os = "linux"))]
    tests::assert_closed(path);
    let _ = fs::remove_file(path);
}

fn sync(file: &File) -> io::Result<()> {
    #[cfg(all(test, target_os = "linux"))]
    tests::assert_writable(file);
    file.sync_all()
}

fn sync_folder(folder: &File) -> io::Result<()> {
    #[cfg(all(test, target_os = "linux"))]
    tests::FOLDER_SYNC.get().map_or(Ok(()), |code| Err(io::Error::from_raw_os_error(code)))?;
    folder.sync_all()
}

/// Returns whether `error` means that the file system cannot sync folders.
fn is_unsupported(error: &io::Error) -> bool {
    // `ENOTSUP` differs from `EOPNOTSUPP` only on Apple's systems.
    const ENOTSUP: i32 = 45;
    matches!(error.kind(), io::ErrorKind::Unsupported | io::ErrorKind::InvalidInput)
        || (cfg!(target_vendor = "apple") && error.raw_os_error() == Some(ENOTSUP))
}

fn open_folder(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    #[cfg(windows)]
    {
        use std::os::windows::fs::OpenOptionsExt as _;
        const FILE_WRITE_ATTRIBUTES: u32 = 0x100;
        const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;
        options.access_mode(FILE_WRITE_ATTRIBUTES).custom_flags(FILE_FLAG_BACKUP_SEMANTICS);
    }
    options.read(true).open(path)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::cell::Cell;
    use std::io::Write as _;

    use super::*;

    thread_local! {
        /// The `errno` with which this thread's folder syncs fail.
        pub(super) static FOLDER_SYNC: Cell<Option<i32>> = const { Cell::new(None) };
    }

    pub(super) fn assert_closed(path: &Path) {
        let Ok(path) = path.canonicalize() else { return };
        let mut open =
            fs::read_dir("/proc/self/fd").unwrap().flatten().flat_map(|fd| fs::read_link(fd.path()));
        assert_eq!(open.find(|target| target.starts_with(&path)), None, "Windows needs it closed");
    }

    pub(super) fn assert_writable(mut file: &File) {
        assert!(file.write(&[]).is_ok(), "Windows syncs only handles with write access");
    }

    #[test]
    fn rename_is_undone_if_syncing_the_folder_fails_unless_syncing_is_unsupported() {
        let [eio, einval, enospc, eopnotsupp] = [5, 22, 28, 95];
        for (code, is_stored) in [(eio, false), (enospc, false), (einval, true), (eopnotsupp, true)] {
            let folder = tempfile::tempdir().unwrap();
            let from = folder.path().join("part");
            fs::write(&from, "x").unwrap();
            let info = Info::new(bao_tree::blake3::hash(b"x").into(), 1, "x", Kind::File).unwrap();
            FOLDER_SYNC.set(Some(code));
            let moved = move_into(folder.path(), &from, &info);
            FOLDER_SYNC.set(None);
            let found = [moved.is_ok(), folder.path().join("x").exists(), !from.exists()];
            assert_eq!(found, [is_stored; 3], "errno {code}");
        }
    }

    #[test]
    #[should_panic(expected = "write access")]
    fn syncing_a_read_only_handle_panics_in_test_builds() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let _ = sync(&File::open(file.path()).unwrap());
    }

    #[test]
    #[should_panic(expected = "closed")]
    fn replacing_an_open_file_panics_in_test_builds() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let _ = rename(&file.path().with_extension("other"), file.path());
    }
}
