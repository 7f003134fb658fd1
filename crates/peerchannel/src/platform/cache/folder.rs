//! A folder of small, expiring files that only this user can access.
//!
//! Every access goes through the descriptor whose owner and mode were checked, and follows no symbolic link.
//! A file is replaced by a rename, so concurrent processes need no lock. Nothing is synced: readers must
//! tolerate a damaged file.

use std::fs::{File, Metadata};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{AtFlags, Dir, Mode, OFlags};
use rustix::process::{Resource, geteuid, getrlimit};
use zeroize::Zeroizing;

use super::file_name;

/// Time for which a file is valid after it was written (a guess). It is short because an entry is as sensitive
/// as the password. A script that runs often then spends under 0.1% of its time on deriving the key.
const LIFETIME: Duration = Duration::from_secs(15 * 60);

/// Maximum number of files, each with the key of one mesh (a guess).
const FILES_MAX: usize = 64;

/// Maximum number of folder entries that are examined, in case the folder also holds other files.
const LISTED_MAX: usize = 16 * FILES_MAX;

/// Maximum file size in bytes. An entry takes about 150.
const FILE_BYTES_MAX: usize = 4096;

/// An open folder that belongs to this user alone.
pub(super) struct Folder(File);

impl Folder {
    /// Returns the default folder. It is in memory on Linux, so that a key reaches no disk or backup.
    pub(super) fn default_path() -> PathBuf {
        let runtime =
            std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from).filter(|path| path.is_absolute());
        let shared = || if cfg!(target_os = "linux") { "/dev/shm".into() } else { std::env::temp_dir() };
        // The user id is needed in a runtime folder too, because `su` keeps the variable.
        runtime.unwrap_or_else(shared).join(format!("peerchannel-{}", geteuid().as_raw()))
    }

    /// Opens the folder, and creates it if it is missing.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        // With a trailing slash, the system would follow a link.
        let path: PathBuf = path.components().collect();
        // If this fails, the folder exists or cannot be opened.
        let _ = rustix::fs::mkdir(&path, Mode::RWXU);
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let folder = File::from(rustix::fs::open(&path, flags, Mode::empty())?);
        check_private(&folder.metadata()?)?;
        Ok(Self(folder))
    }

    /// Reads a file. A file that has expired or is not private is an error, and is removed.
    pub(super) fn read(&self, name: &str) -> io::Result<Zeroizing<Vec<u8>>> {
        let (file, _) = self.open_or_discard(name)?;
        // A reallocation would leave a copy of a key in memory.
        let mut content = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX + 1));
        file.take(FILE_BYTES_MAX as u64).read_to_end(&mut content)?;
        Ok(content)
    }

    /// Replaces a file atomically, and then removes the files that have expired or exceed the limit.
    pub(super) fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        // Exceeding the process's limit would raise a fatal signal.
        let limit = getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX).min(FILE_BYTES_MAX as u64);
        if content.len() as u64 > limit {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let temporary = file_name("new", &[&rand::random::<[u8; 16]>()]);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::openat(&self.0, &temporary, flags, Mode::RUSR | Mode::WUSR)?);
        let rename = |()| Ok(rustix::fs::renameat(&self.0, &temporary, &self.0, name)?);
        if let Err(error) = file.write_all(content).and_then(rename) {
            return self.remove(&temporary).and(Err(error));
        }
        self.prune()
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(&self.0, name, AtFlags::empty())?)
    }

    fn prune(&self) -> io::Result<()> {
        let mut files = Vec::new();
        for entry in Dir::read_from(&self.0)?.take(LISTED_MAX) {
            if let Ok(name) = entry?.file_name().to_str()
                && is_cache_file(name)
                && let Ok((_, age)) = self.open_or_discard(name)
            {
                files.push((age, name.to_owned()));
            }
        }
        files.sort_unstable();
        for (_, name) in files.iter().skip(FILES_MAX) {
            // Another process may have removed it.
            let _ = self.remove(name);
        }
        Ok(())
    }

    /// Opens a valid file and returns its age, or removes an invalid one.
    fn open_or_discard(&self, name: &str) -> io::Result<(File, Duration)> {
        // Opening a named pipe would otherwise block.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::openat(&self.0, name, flags, Mode::empty())?);
        let age = age_if_valid(&file.metadata()?).inspect_err(|_| drop(self.remove(name)))?;
        Ok((file, age))
    }
}

fn age_if_valid(metadata: &Metadata) -> io::Result<Duration> {
    check_private(metadata)?;
    // A file from the future expires too, so that setting the clock back does not keep it indefinitely.
    let age = metadata.modified()?.elapsed().unwrap_or_else(|ahead| ahead.duration());
    if !metadata.is_file() || age >= LIFETIME {
        return Err(io::Error::other("the entry has expired or is not a regular file"));
    }
    Ok(age)
}

fn check_private(metadata: &Metadata) -> io::Result<()> {
    let owner = metadata.uid();
    let mode = metadata.mode() & 0o777;
    if owner != geteuid().as_raw() || mode & 0o077 != 0 {
        return Err(io::Error::other(format!("not private to this user: owner {owner}, mode {mode:o}")));
    }
    Ok(())
}

/// Returns whether [`file_name`] may have produced a name. Other files are never removed.
fn is_cache_file(name: &str) -> bool {
    name.strip_suffix(".cache").and_then(|stem| stem.split_once('-')).is_some_and(|(kind, hash)| {
        ["key", "new"].contains(&kind)
            && hash.len() == 32
            && hash.bytes().all(|digit| digit.is_ascii_hexdigit())
    })
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
    use std::time::SystemTime;

    use tempfile::TempDir;

    use super::*;

    fn folder() -> (TempDir, PathBuf, Folder) {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("cache");
        let folder = Folder::open(&path).unwrap();
        (parent, path, folder)
    }

    fn name(number: usize) -> String {
        file_name("key", &[&number.to_be_bytes()])
    }

    fn set_modified(path: &Path, time: SystemTime) {
        File::open(path).unwrap().set_modified(time).unwrap();
    }

    #[test]
    fn folder_and_files_are_created_for_the_owner_only() {
        let (_parent, path, folder) = folder();
        folder.write(&name(0), b"content").unwrap();
        assert_eq!(*folder.read(&name(0)).unwrap(), b"content");
        let modes = [path.join(name(0)), path].map(|path| fs::metadata(path).unwrap().mode() & 0o777);
        assert_eq!(modes, [0o600, 0o700]);
    }

    #[test]
    fn folder_that_is_shared_or_linked_is_refused() {
        let (parent, path, _) = folder();
        symlink(&path, parent.path().join("link")).unwrap();
        for other in ["link", "link/", "link/.", "missing/cache"] {
            assert!(Folder::open(&parent.path().join(other)).is_err(), "{other}");
        }
        for (mode, is_private) in [(0o750, false), (0o702, false), (0o700, true)] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            assert_eq!(Folder::open(&path).is_ok(), is_private, "{mode:o}");
        }
        // Only root can give a folder away.
        if chown(&path, Some(geteuid().as_raw() + 1), None).is_ok() {
            assert!(Folder::open(&path).is_err());
        }
    }

    #[test]
    fn file_that_is_readable_by_others_or_expired_is_removed() {
        let (_parent, path, folder) = folder();
        let (file, now) = (path.join(name(0)), SystemTime::now());
        let faults: [&dyn Fn(); 3] = [
            &|| fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap(),
            &|| set_modified(&file, now - LIFETIME),
            &|| set_modified(&file, now + 2 * LIFETIME),
        ];
        for fault in faults {
            folder.write(&name(0), b"content").unwrap();
            fault();
            assert!(folder.read(&name(0)).is_err());
            assert!(!file.exists());
        }
    }

    #[test]
    fn link_is_neither_read_nor_written_through() {
        let (_parent, path, folder) = folder();
        folder.write(&name(0), b"target").unwrap();
        symlink(name(0), path.join(name(1))).unwrap();
        assert!(folder.read(&name(1)).is_err());
        folder.write(&name(1), b"new").unwrap();
        assert_eq!(*folder.read(&name(0)).unwrap(), b"target");
    }

    #[test]
    fn write_removes_expired_and_surplus_files_but_no_others() {
        let (_parent, path, folder) = folder();
        let (now, foreign) = (SystemTime::now(), path.join("key-ring.cache"));
        fs::write(&foreign, "").unwrap();
        for (number, age) in [(0, LIFETIME / 2), (1, LIFETIME)] {
            folder.write(&name(number), b"").unwrap();
            set_modified(&path.join(name(number)), now - age);
        }
        folder.write(&name(2), b"").unwrap();
        assert!(path.join(name(0)).exists() && !path.join(name(1)).exists());
        (3..FILES_MAX + 2).for_each(|number| folder.write(&name(number), b"").unwrap());
        assert_eq!(fs::read_dir(&path).unwrap().count(), FILES_MAX + 1);
        assert!(foreign.exists() && !path.join(name(0)).exists());
    }

    #[test]
    fn concurrent_writers_never_expose_a_partial_file() {
        let (_parent, path, _) = folder();
        std::thread::scope(|scope| {
            for byte in 0..4 {
                let folder = Folder::open(&path).unwrap();
                scope.spawn(move || {
                    for _ in 0..50 {
                        folder.write(&name(0), &[byte; FILE_BYTES_MAX]).unwrap();
                        let content = folder.read(&name(0)).unwrap();
                        assert_eq!(*content, [content[0]; FILE_BYTES_MAX]);
                    }
                });
            }
        });
        assert_eq!(fs::read_dir(&path).unwrap().count(), 1);
    }
}
