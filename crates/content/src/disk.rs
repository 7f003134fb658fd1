//! Portable file operations, which behave the same on Unix and Windows.
//!
//! Windows can sync a file only through a handle with write access. Depending on the file system, Windows
//! also refuses to replace an open file, or keeps the name of an open file that was removed. macOS renames
//! a folder only if it is writable. In unit tests, this module enforces these rules on Linux too.

use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::info::{Info, Kind};
use crate::names::numbered;
use crate::permissions::{Class, MODE_BITS, SHARED_BITS, Umask, mode_of};

/// Maximum number of numbered names (`a (2).txt`, `a (3).txt`, …) to try for a received file (a guess). If
/// all of these names are taken, this node refuses the offer.
const NAMES_MAX: usize = 10_000;

/// The modes of files and folders that are still being written.
const PRIVATE_FILE: u32 = 0o600;
const PRIVATE_FOLDER: u32 = 0o700;

/// The metadata that is sent with a file or folder.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Attributes {
    /// Modification time in nanoseconds since the Unix epoch.
    pub(crate) modified: Option<i64>,
    pub(crate) executable: bool,
    /// The permission bits. Windows and versions up to 0.2.0 send none.
    pub(crate) mode: Option<u32>,
}

impl Attributes {
    pub(crate) fn of(metadata: &Metadata) -> Self {
        let mode = mode_of(metadata);
        let executable = metadata.is_file() && mode.is_some_and(|mode| mode & 0o100 != 0);
        Self { modified: metadata.modified().ok().and_then(nanos), executable, mode }
    }

    /// Applies the attributes to a file or folder and syncs it to disk. The caller must not write to it
    /// afterwards.
    pub(crate) fn seal(self, path: &Path, kind: Kind, umask: Umask) -> io::Result<()> {
        match kind {
            Kind::File => {
                let file = File::options().write(true).open(path)?;
                // Errors are ignored: some file systems support no modes or times, and the content matters
                // more.
                self.set_modified(&file);
                umask.apply(&file, Class::of(kind, self.executable), self.mode);
                sync(&file)
            }
            Kind::Folder => {
                let opened = open_folder(path).inspect(|folder| {
                    self.set_modified(folder);
                    umask.apply(folder, Class::of(kind, self.executable), self.mode);
                });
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
            let epoch = SystemTime::UNIX_EPOCH;
            let span = Duration::from_nanos(nanos.unsigned_abs());
            if nanos < 0 { epoch.checked_sub(span) } else { epoch.checked_add(span) }
        });
        let _ = time.map(|time| file.set_modified(time));
    }
}

/// Converts a time to nanoseconds since the Unix epoch, or returns `None` if it is out of range.
pub(crate) fn nanos(time: SystemTime) -> Option<i64> {
    match time.duration_since(SystemTime::UNIX_EPOCH) {
        Ok(after) => i64::try_from(after.as_nanos()).ok(),
        Err(before) => i64::try_from(before.duration().as_nanos()).ok().map(|nanos| -nanos),
    }
}

/// Returns the current time in nanoseconds since the Unix epoch.
pub(crate) fn now() -> i64 {
    nanos(SystemTime::now()).unwrap_or_default()
}

/// Returns the paths in `folder` at which a received file called `name` may be stored, in order of
/// preference: `a.txt`, `a (2).txt`, and so on.
pub(crate) fn paths(folder: &Path, name: &str) -> impl Iterator<Item = PathBuf> {
    (1..=NAMES_MAX).map(move |number| folder.join(numbered(name, number)))
}

/// Creates a new file that only its owner can access.
pub(crate) fn create_file(path: &Path) -> io::Result<File> {
    create_file_with(path, PRIVATE_FILE)
}

/// Creates a new file with `mode`, less the umask. Windows ignores the mode.
#[cfg_attr(not(unix), allow(unused_variables))]
pub(crate) fn create_file_with(path: &Path, mode: u32) -> io::Result<File> {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    options.read(true).write(true).create_new(true).open(path)
}

/// Creates a new folder that only its owner can access.
pub(crate) fn create_folder(path: &Path) -> io::Result<()> {
    let builder = &mut fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(builder, PRIVATE_FOLDER);
    builder.create(path)
}

/// Creates an empty file or folder that only its owner can access.
pub(crate) fn create(path: &Path, kind: Kind) -> io::Result<()> {
    match kind {
        Kind::File => create_file(path).map(drop),
        Kind::Folder => create_folder(path),
    }
}

/// Calls `create`, which must fail for a path in use, with the first unused path in `paths`. A symbolic link
/// counts as a used path.
pub(crate) fn create_first(
    paths: impl Iterator<Item = PathBuf>,
    create: impl Fn(&Path) -> io::Result<()>,
) -> io::Result<PathBuf> {
    for path in paths {
        match create(&path) {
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
    let path = create_first(paths(folder, &info.name), |path| create(path, info.kind))?;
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
    sync_entries(folder).inspect_err(|_| _ = rename(&path, from))?;
    Ok(path)
}

/// Exchanges the names of two closed files or folders atomically.
pub(crate) fn exchange(a: &Path, b: &Path) -> io::Result<()> {
    let modes = [a, b].map(make_renamable);
    #[cfg(all(test, target_os = "linux"))]
    [a, b].into_iter().for_each(tests::assert_renamable);
    let exchanged = exchange_names(a, b);
    let paths = if exchanged.is_ok() { [b, a] } else { [a, b] };
    for (path, mode) in paths.into_iter().zip(modes) {
        restore_mode(path, mode);
    }
    exchanged
}

#[cfg(any(target_os = "linux", target_vendor = "apple"))]
fn exchange_names(a: &Path, b: &Path) -> io::Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    Ok(renameat_with(CWD, a, CWD, b, RenameFlags::EXCHANGE)?)
}

#[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
fn exchange_names(_: &Path, _: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Syncs the names in a folder to disk.
pub(crate) fn sync_entries(folder: &Path) -> io::Result<()> {
    Attributes::default().seal(folder, Kind::Folder, Umask::default())
}

/// Opens or creates a file for reading and writing, but not through a symbolic link. Only its owner can
/// access it afterwards.
pub(crate) fn open_private(path: &Path) -> io::Result<File> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_file() => {
            // An earlier version may have left it readable by all, or a failed move read-only.
            try_set_mode(path, PRIVATE_FILE);
            File::options().read(true).write(true).open(path)
        }
        Ok(_) => Err(io::Error::other(format!("{} exists and is not a regular file", path.display()))),
        Err(_) => create_file(path),
    }
}

/// Removes a file, a link, or a folder with its contents, even read-only ones. Follows no link.
pub(crate) fn remove_tree(root: &Path) {
    if !root.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
        return remove(root);
    }
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        try_set_mode(&folder, PRIVATE_FOLDER);
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        let subfolders = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        folders.extend(subfolders.map(|entry| entry.path()));
    }
    if let Err(error) = fs::remove_dir_all(root) {
        tracing::warn!(%error, path = %root.display(), "a temporary folder cannot be removed");
    }
}

#[cfg(unix)]
fn try_set_mode(path: &Path, mode: u32) {
    let _ = fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(mode));
}

#[cfg(not(unix))]
const fn try_set_mode(_: &Path, _: u32) {}

/// Adds a path to the message of an error.
pub(crate) fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Measures the umask with an empty file in a private folder, which it creates at `scratch` and removes.
///
/// `umask(2)` would change the value for all threads while reading it, and ignore a default ACL.
pub(crate) fn probe_umask(scratch: &Path) -> io::Result<Umask> {
    if cfg!(not(unix)) {
        return Ok(Umask::default());
    }
    remove_tree(scratch);
    create_folder(scratch)?;
    let measure = || {
        let is_private = mode_of(&fs::metadata(scratch)?).is_some_and(|mode| mode & SHARED_BITS == 0);
        let granted = mode_of(&create_file_with(&scratch.join("file"), MODE_BITS)?.metadata()?);
        Ok(if is_private { Umask::granting(granted) } else { Umask::default() })
    };
    let umask = measure();
    remove_tree(scratch);
    umask
}

/// Renames a closed file or folder, even a read-only one.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    #[cfg(all(test, target_os = "linux"))]
    [from, to].into_iter().for_each(tests::assert_closed);
    let mode = make_renamable(from);
    #[cfg(all(test, target_os = "linux"))]
    tests::assert_renamable(from);
    let renamed = peerchannel::security::rename(from, to);
    restore_mode(if renamed.is_ok() { to } else { from }, mode);
    renamed
}

/// Makes a read-only folder writable for its owner, and returns the mode that it had.
#[cfg(unix)]
fn make_renamable(path: &Path) -> Option<u32> {
    const OWNER_WRITE: u32 = 0o200;
    let folder = path.symlink_metadata().ok().filter(Metadata::is_dir)?;
    let mode = std::os::unix::fs::MetadataExt::mode(&folder) & 0o7777;
    (mode & OWNER_WRITE == 0).then(|| {
        try_set_mode(path, mode | OWNER_WRITE);
        mode
    })
}

#[cfg(not(unix))]
const fn make_renamable(_: &Path) -> Option<u32> {
    None
}

fn restore_mode(path: &Path, mode: Option<u32>) {
    if let Some(mode) = mode {
        try_set_mode(path, mode);
    }
}

/// Fails with `StorageFull` if the file system of `folder` has no space for `bytes`.
pub(crate) fn check_space(folder: &Path, bytes: u64) -> io::Result<()> {
    // Some network and FUSE file systems report no sizes.
    let Some(stats) = fs4::statvfs(folder).ok().filter(|stats| stats.total_space() > 0) else {
        return Ok(());
    };
    let free = stats.available_space();
    if free < bytes {
        let text = format!("it needs {bytes} bytes, but the disk of {} has {free} free", folder.display());
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    Ok(())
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

/// Returns whether `error` means that the file system lacks an operation, such as syncing a folder.
pub(crate) fn is_unsupported(error: &io::Error) -> bool {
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

    pub(super) fn assert_renamable(path: &Path) {
        let folder = path.symlink_metadata().ok().filter(Metadata::is_dir);
        let mode = folder.as_ref().and_then(mode_of);
        assert!(mode.is_none_or(|mode| mode & 0o200 != 0), "macOS renames only writable folders");
    }

    #[test]
    fn read_only_folders_are_renamed_and_keep_their_modes() {
        let folder = tempfile::tempdir().unwrap();
        let [a, b, c] = ["a", "b", "c"].map(|name| folder.path().join(name));
        for (path, mode) in [(&a, 0o555), (&b, 0o500)] {
            create_folder(path).unwrap();
            try_set_mode(path, mode);
        }
        rename(&a, &c.join("missing")).unwrap_err();
        rename(&a, &c).unwrap();
        exchange(&b, &c).unwrap();
        assert_eq!([b, c].map(|path| mode_of(&path.metadata().unwrap())), [Some(0o555), Some(0o500)]);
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
