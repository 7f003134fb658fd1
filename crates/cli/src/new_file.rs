//! Atomic file writes, with owner-only permissions for secrets.

use std::path::Path;

use peerchannel::security::AtomicFile;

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
    let file = match readers {
        Readers::Owner => AtomicFile::new(path),
        Readers::All => AtomicFile::new(path).readable_by_all(),
    };
    file.replace(content)
        .map_err(|error| Failure::runtime(format!("cannot write {}: {error}", path.display())))
}
