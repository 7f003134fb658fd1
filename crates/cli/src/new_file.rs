//! Atomic file writes, with owner-only permissions for secrets.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use crate::failure::Failure;

/// The read permissions of a new file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readers {
    /// Readable by the owner only.
    Owner,
    /// Readable by all users with access to the folder.
    All,
}

/// Writes a new file. Fails if it exists, unless `force` is set.
pub(crate) fn write(path: &Path, content: &[u8], readers: Readers, force: bool) -> Result<(), Failure> {
    if !force && path.symlink_metadata().is_ok() {
        let path = path.display();
        return Err(Failure::runtime(format!(
            "{path} exists: choose another name or folder, or use --force"
        )));
    }
    replace(path, content, readers)
}

/// Replaces a file atomically: a concurrent reader sees either the old or the new content.
pub(crate) fn replace(path: &Path, content: &[u8], readers: Readers) -> Result<(), Failure> {
    let fault = |error: std::io::Error| Failure::runtime(format!("cannot write {}: {error}", path.display()));
    let beside = beside(path);
    let written = create(&beside, readers).and_then(|mut file| {
        file.write_all(content)?;
        file.sync_all()
    });
    written.and_then(|()| std::fs::rename(&beside, path)).map_err(|error| {
        // Remove the temporary file.
        let _ = std::fs::remove_file(&beside);
        fault(error)
    })
}

fn beside(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{}.new", std::process::id()));
    name.into()
}

fn create(path: &Path, readers: Readers) -> std::io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    {
        use std::os::unix::fs::OpenOptionsExt as _;
        options.mode(if readers == Readers::Owner { 0o600 } else { 0o644 });
    }
    #[cfg(not(unix))]
    let _ = readers;
    options.open(path)
}
