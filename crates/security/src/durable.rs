//! Atomic, durable writes of small files: a crash leaves either the old content or the new.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use crate::text::Text;

/// Atomically and durably replaces `path` with `content`: writes a temporary file, fsyncs, renames, and
/// fsyncs the directory. The caller must hold the lock that excludes other writers. The file is readable only
/// by its owner.
pub(crate) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = beside(path, "tmp");
    // Discard a temporary file left by a crash.
    remove_if_exists(&temporary)?;
    write_new(&temporary, content)?;
    fs::rename(&temporary, path)?;
    sync_parent(path)
}

/// Like [`replace`], for a file that several processes may write at once.
pub(crate) fn replace_unlocked(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = beside(path, &format!("tmp-{:016x}", rand::random::<u64>()));
    write_new(&temporary, content)?;
    fs::rename(&temporary, path).inspect_err(|_| _ = fs::remove_file(&temporary))?;
    sync_parent(path)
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
    // A random name keeps concurrent processes from overwriting each other's temporary file.
    let temporary = beside(path, &format!("tmp-{:016x}", rand::random::<u64>()));
    write_new(&temporary, content)?;
    // A hard link, unlike a rename, fails where there is a file already.
    let linked = match fs::hard_link(&temporary, path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(error),
        // A file system without hard links: create the file itself. A crash in between
        // leaves an incomplete one, which the reader reports as such.
        Err(_) => write_new(path, content),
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

fn write_new(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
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
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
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
        assert_eq!(create(&path, b"two").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"one");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn replace_discards_stale_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(beside(&path, "tmp"), "half").unwrap();
        replace(&path, b"one").unwrap();
        replace(&path, b"two").unwrap();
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
        replace(&path, b"y").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
