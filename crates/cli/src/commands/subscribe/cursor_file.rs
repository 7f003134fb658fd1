//! Exclusive access to a cursor file, and its atomic replacement.

use std::fs::{File, TryLockError};
use std::io::{self};
use std::path::{Path, PathBuf};

use peerchannel::security::AtomicFile;

/// A cursor file that this process has locked. The lock is held on a separate file beside it, because each
/// save replaces the cursor file itself.
pub(super) struct CursorFile {
    path: PathBuf,
    _lock: File,
}

impl CursorFile {
    /// Locks the cursor file at `path`. The error message does not include the path, so the caller must name
    /// the file.
    pub(super) fn lock(path: &Path) -> Result<Self, String> {
        let lock = File::options().create(true).read(true).append(true).open(with_suffix(path, ".lock"));
        let lock = lock.map_err(|error| format!("cannot write it: {error}"))?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => {
                Err("another process is using it; stop that process, or give each reader its own file"
                    .to_owned())
            }
            Err(TryLockError::Error(error)) if error.kind() != io::ErrorKind::Unsupported => {
                Err(format!("cannot lock it: {error}"))
            }
            _ => Ok(Self { path: path.to_owned(), _lock: lock }),
        }
    }

    /// Replaces the file's content atomically: a crash leaves the old content.
    pub(super) fn replace(&mut self, text: &str) -> io::Result<()> {
        AtomicFile::locked(&self.path).readable_by_all().replace(text.as_bytes())
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    path.with_file_name(name)
}
