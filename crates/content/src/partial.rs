//! The temporary files of one download, and the lock that keeps other receivers from using them.
//!
//! The file names depend only on the content, so a later run finds the files and resumes the download. The
//! lock is held on a separate file for two reasons. The downloaded file must be closed before it is renamed,
//! and on Windows a lock on that file would block a second handle to it. Only their owner can access the
//! files.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use crate::disk;
use crate::info::Info;
use crate::permissions::Umask;

#[derive(Debug)]
pub(crate) struct Partial {
    pub(crate) folder: PathBuf,
    pub(crate) file: PathBuf,
    /// The resume file, with the hash tree and the bitmap of received pieces.
    pub(crate) notes: PathBuf,
    pub(crate) umask: Umask,
    lock: Mutex<Option<Lock>>,
}

impl Partial {
    /// Locks the temporary files for downloading `info` into `folder`.
    ///
    /// # Errors
    /// `WouldBlock` while another receiver downloads the same content into this folder.
    pub(crate) fn claim(folder: &Path, info: &Info) -> io::Result<Self> {
        // The name includes the size as well as the hash, so an offer with a wrong size gets separate files.
        let path = |extension| folder.join(format!(".{}-{}.{extension}", info.id, info.size));
        let lock = Mutex::new(Some(Lock::acquire(path("lock"))?));
        let umask = disk::probe_umask(&path("probe"))?;
        Ok(Self { folder: folder.to_owned(), file: path("part"), notes: path("notes"), umask, lock })
    }

    /// Unlocks the files and leaves them for the next receiver.
    pub(crate) fn release(&self) {
        drop(self.take_lock());
    }

    /// Deletes the temporary files, which must be closed, and releases the lock. Does nothing if the lock was
    /// already released.
    pub(crate) fn remove(&self) {
        if let Some(_lock) = self.take_lock() {
            disk::remove(&self.file);
            disk::remove(&self.notes);
        }
    }

    fn take_lock(&self) -> Option<Lock> {
        self.lock.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// An empty, locked file that is removed on drop.
#[derive(Debug)]
struct Lock {
    path: PathBuf,
    file: File,
}

impl Lock {
    fn acquire(path: PathBuf) -> io::Result<Self> {
        let busy =
            || io::Error::new(ErrorKind::WouldBlock, "another receiver is downloading it into this folder");
        let file = disk::open_private(&path).map_err(|error| match error.kind() {
            // Another receiver created or removed it just now.
            ErrorKind::AlreadyExists => busy(),
            ErrorKind::NotFound if path.parent().is_some_and(Path::is_dir) => busy(),
            // A receiver that runs as another user holds it.
            ErrorKind::PermissionDenied if path.exists() => busy(),
            _ => error,
        })?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(busy()),
            // Some network file systems do not support locks, so continue without one.
            Err(TryLockError::Error(error)) => tracing::debug!(%error, "the download is not locked"),
        }
        if file.metadata()?.len() > 0 { Err(busy()) } else { Ok(Self { path, file }) }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if fs::remove_file(&self.path).is_ok() {
            // A nonzero length marks the unlinked file as stale for a receiver that has already opened it.
            let _ = self.file.set_len(1);
        }
    }
}
