//! Lets runs that overlap on one outbox take turns without each waiting out its timeout.
//!
//! A run that waits for the outbox holds a shared lock on its folder. The run that has the outbox can then stop
//! waiting for the mesh, because the next one sends its messages. Where a folder cannot be locked, as on Windows,
//! every run waits for the mesh.

use std::fs::{DirBuilder, File, TryLockError};
use std::path::PathBuf;

pub(super) struct Turns(Option<PathBuf>);

impl Turns {
    pub(super) const fn new(outbox: Option<PathBuf>) -> Self {
        Self(outbox)
    }

    /// Announces that this run waits, until the result is dropped. The join reports a folder that cannot be used.
    pub(super) fn wait(&self) -> Option<File> {
        let path = self.0.as_ref()?;
        let mut builder = DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        let _ = builder.recursive(true).create(path);
        let folder = File::open(path).ok()?;
        folder.lock_shared().ok()?;
        Some(folder)
    }

    pub(super) fn is_another_waiting(&self) -> bool {
        let folder = self.0.as_ref().and_then(|path| File::open(path).ok());
        folder.is_some_and(|folder| matches!(folder.try_lock(), Err(TryLockError::WouldBlock)))
    }
}
