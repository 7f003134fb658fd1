//! Atomic, durable writes of small files: a crash leaves either the old content or the new.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::text::Text;

const OWNER_ONLY: u32 = 0o600;

/// The delays between attempts to rename or delete a file that another program has open: 2 s in total (a guess).
const RETRY_DELAYS_MS: [u64; 8] = [5, 15, 30, 50, 100, 300, 500, 1000];

/// `ERROR_ACCESS_DENIED`, `ERROR_SHARING_VIOLATION` and `ERROR_LOCK_VIOLATION` of Windows.
const IN_USE_ON_WINDOWS: [i32; 3] = [5, 32, 33];
const IN_USE: &[i32] = if cfg!(windows) { &IN_USE_ON_WINDOWS } else { &[] };

/// A small file that is replaced atomically and durably. By default only its owner can read it.
#[derive(Debug, Clone, Copy)]
pub struct AtomicFile<'a> {
    path: &'a Path,
    mode: u32,
    is_locked: bool,
}

impl<'a> AtomicFile<'a> {
    /// Refers to a file that several processes may write at once.
    #[must_use]
    pub const fn new(path: &'a Path) -> Self {
        Self { path, mode: OWNER_ONLY, is_locked: false }
    }

    /// Refers to a file whose other writers the caller has locked out. Crashes then leave at most one temporary file.
    #[must_use]
    pub const fn locked(path: &'a Path) -> Self {
        Self { is_locked: true, ..Self::new(path) }
    }

    /// Lets all users read the file.
    #[must_use]
    pub const fn readable_by_all(self) -> Self {
        Self { mode: 0o644, ..self }
    }

    /// Writes a temporary file, syncs it, renames it, and syncs the folder.
    ///
    /// # Errors
    /// Those of the file system. The file then has either its old content or the new.
    pub fn replace(self, content: &[u8]) -> io::Result<()> {
        let temporary = if self.is_locked { beside(self.path, "tmp") } else { unique_beside(self.path) };
        // Discard a temporary file left by a crash.
        remove_if_exists(&temporary)?;
        write_new(&temporary, content, self.mode)?;
        if let Err(error) = rename(&temporary, self.path) {
            let _ = fs::remove_file(&temporary);
            return Err(error);
        }
        match sync_parent(self.path) {
            // The folder is not readable, or its file system cannot sync folders. The file is replaced all the same.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::PermissionDenied | ErrorKind::InvalidInput | ErrorKind::Unsupported
                ) =>
            {
                Ok(())
            }
            synced => synced,
        }
    }
}

/// Like [`fs::rename`], but on Windows it retries for 2 s while the file is in use. Virus scanners and the search
/// index open every new file briefly.
///
/// # Errors
/// That of the last attempt.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    retry(IN_USE, std::thread::sleep, || fs::rename(from, to))
}

pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Repeats `operation` while it fails with one of the `transient` error codes.
fn retry(
    transient: &[i32],
    mut sleep: impl FnMut(Duration),
    mut operation: impl FnMut() -> io::Result<()>,
) -> io::Result<()> {
    for delay_ms in RETRY_DELAYS_MS {
        match operation() {
            Err(error) if error.raw_os_error().is_some_and(|code| transient.contains(&code)) => {
                sleep(Duration::from_millis(delay_ms));
            }
            result => return result,
        }
    }
    operation()
}

/// Durably creates a folder, unless it exists.
pub(crate) fn create_folder(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(path)?;
    sync_parent(path)
}

/// Atomically and durably creates `path` with `content`. Never replaces a file. The file is readable only by
/// its owner.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`] if the file exists, in which case it is untouched.
pub(crate) fn create(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = unique_beside(path);
    write_new(&temporary, content, OWNER_ONLY)?;
    // A hard link, unlike a rename, fails where there is a file already.
    let linked = match fs::hard_link(&temporary, path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(error),
        // A file system without hard links: create the file itself. A crash in between
        // leaves an incomplete one, which the reader reports as such.
        Err(_) => write_new(path, content, OWNER_ONLY),
    };
    remove_if_exists(&temporary)?;
    linked?;
    sync_parent(path)
}

/// Reads a text file of at most `limit` bytes.
pub(crate) fn read(path: &Path, limit: usize) -> io::Result<String> {
    Ok(Text::read(File::open(path)?, limit)?.as_str().to_owned())
}

/// Returns `path` with `.suffix` appended to its name.
pub(crate) fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(suffix);
    name.into()
}

/// Returns a random name, which keeps concurrent processes from overwriting each other's temporary file.
fn unique_beside(path: &Path) -> PathBuf {
    beside(path, &format!("tmp-{:016x}", rand::random::<u64>()))
}

#[cfg_attr(not(any(unix, windows)), expect(unused_variables, reason = "a page has no files"))]
fn write_new(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    // A handle that somebody opened before the ACL is set would keep its access.
    #[cfg(windows)]
    std::os::windows::fs::OpenOptionsExt::share_mode(&mut options, 0);
    let mut file = options.open(path)?;
    #[cfg(windows)]
    if mode == OWNER_ONLY
        && let Err(error) = restrict_to_owner(path)
    {
        // FAT and some network shares have no ACLs, as they have no modes on Unix.
        tracing::warn!(%error, path = %path.display(), "cannot restrict a file to its owner");
    }
    let written = file.write_all(content).and_then(|()| file.sync_all());
    if written.is_err() {
        #[cfg_attr(target_family = "wasm", expect(clippy::drop_non_drop, reason = "a page has no files"))]
        drop(file);
        let _ = fs::remove_file(path);
    }
    written
}

/// Replaces a file's inherited ACL with one for this user, the system and the administrators.
#[cfg(windows)]
fn restrict_to_owner(path: &Path) -> io::Result<()> {
    use windows_permissions::constants::{SeObjectType, SecurityInformation};
    use windows_permissions::{LocalBox, SecurityDescriptor, utilities, wrappers};

    let user = utilities::current_process_sid()?;
    let descriptor: LocalBox<SecurityDescriptor> =
        format!("D:P(A;;FA;;;{user})(A;;FA;;;SY)(A;;FA;;;BA)").parse()?;
    let parts = SecurityInformation::Dacl | SecurityInformation::ProtectedDacl;
    wrappers::SetNamedSecurityInfo(
        path,
        SeObjectType::SE_FILE_OBJECT,
        parts,
        None,
        None,
        descriptor.dacl(),
        None,
    )
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match retry(IN_USE, std::thread::sleep, || fs::remove_file(path)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Fsyncs the parent directory to persist a rename or a new name. Windows has no such call, and relies on the
/// metadata journal of NTFS.
fn sync_parent(path: &Path) -> io::Result<()> {
    #[cfg(unix)]
    {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(parent.unwrap_or(Path::new(".")))?.sync_all()?;
    }
    #[cfg(not(unix))]
    let _ = path;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn create_fails_cleanly_if_the_file_exists() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        create(&path, b"one").unwrap();
        assert_eq!(create(&path, b"two").unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"one");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn replace_discards_stale_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(beside(&path, "tmp"), "half").unwrap();
        AtomicFile::locked(&path).replace(b"one").unwrap();
        AtomicFile::locked(&path).replace(b"two").unwrap();
        assert_eq!(read(&path, 100).unwrap(), "two");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn only_transient_errors_are_retried_and_only_for_two_seconds() {
        let check = |code, failures: usize| {
            let mut errors = std::iter::repeat_n(code, failures).map(io::Error::from_raw_os_error);
            let mut waited = Duration::ZERO;
            let result =
                retry(&IN_USE_ON_WINDOWS, |delay| waited += delay, || errors.next().map_or(Ok(()), Err));
            (result.map_err(|error| error.raw_os_error()), waited.as_millis())
        };
        assert_eq!(check(32, 2), (Ok(()), 20));
        assert_eq!(check(32, 100), (Err(Some(32)), 2000));
        assert_eq!(check(2, 1), (Err(Some(2)), 0));
    }

    #[test]
    fn oversized_file_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "12345").unwrap();
        assert_eq!(read(&path, 5).unwrap(), "12345");
        assert!(read(&path, 4).is_err());
    }

    #[cfg(unix)]
    #[test]
    fn written_files_are_owner_only() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        create(&path, b"x").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        AtomicFile::locked(&path).replace(b"y").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
