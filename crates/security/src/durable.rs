//! Atomic, durable writes of small files: a crash leaves either the old content or the new.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use crate::text::Text;

const OWNER_ONLY: u32 = 0o600;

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
        if let Err(error) = fs::rename(&temporary, self.path) {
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

#[cfg_attr(not(unix), expect(unused_variables, reason = "only Unix has modes"))]
fn write_new(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    let mut file = options.open(path)?;
    let written = file.write_all(content).and_then(|()| file.sync_all());
    if written.is_err() {
        #[cfg_attr(target_family = "wasm", expect(clippy::drop_non_drop, reason = "a page has no files"))]
        drop(file);
        let _ = fs::remove_file(path);
    }
    written
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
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
