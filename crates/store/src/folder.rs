//! The store's folder: its lock, its format version, and the creation of the database file.
//!
//! `format` holds one line and is locked while the store is open. It is written last, so a folder in
//! which it is empty has never acknowledged anything.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use crate::error::Fault;
use crate::reserve::Reserve;

const FORMAT_FILE: &str = "format";
const DATABASE_FILE: &str = "messages.redb";
const NEW_DATABASE_FILE: &str = "messages.redb.new";
const FORMAT_PREFIX: &str = "peerchannel message store ";
pub(crate) const FORMAT: u32 = 1;

/// Bytes of the format file that are read.
const FORMAT_FILE_MAX: u64 = 4096;

/// A locked folder with a database file.
#[derive(Debug)]
pub(crate) struct Folder {
    database: PathBuf,
    pub(crate) reserve: Reserve,
    _lock: File,
}

impl Folder {
    /// Opens a folder. `create` makes a complete database at the path that it is given.
    pub(crate) fn open(path: &Path, create: impl FnOnce(&Path) -> Result<(), Fault>) -> Result<Self, Fault> {
        if path.as_os_str().is_empty() || path.is_file() {
            return Err(Fault::Io(io::Error::other("it must be a folder")));
        }
        let mut builder = DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        builder.recursive(true).create(path)?;
        let mut lock = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path.join(FORMAT_FILE))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Fault::InUse,
            TryLockError::Error(error) => Fault::Io(error),
        })?;
        let (database, mut format) = (path.join(DATABASE_FILE), Vec::new());
        (&lock).take(FORMAT_FILE_MAX).read_to_end(&mut format)?;
        if format.is_empty() {
            if !database.try_exists()? {
                let new = path.join(NEW_DATABASE_FILE);
                File::create(&new)?;
                create(&new)?;
                fs::rename(new, &database)?;
                sync_folders(path)?;
            }
            lock.write_all(format!("{FORMAT_PREFIX}{FORMAT}\n").as_bytes())?;
            lock.sync_all()?;
        } else {
            check_format(&format)?;
        }
        if !database.try_exists()? || database.metadata()?.len() == 0 {
            return Err(Fault::Corrupt(format!("{DATABASE_FILE} is missing or empty")));
        }
        Ok(Self { database, reserve: Reserve::new(path), _lock: lock })
    }

    pub(crate) fn database(&self) -> &Path {
        &self.database
    }
}

fn check_format(line: &[u8]) -> Result<(), Fault> {
    let version = str::from_utf8(line).ok().and_then(|line| line.strip_prefix(FORMAT_PREFIX));
    match version.and_then(|version| version.trim().parse().ok()) {
        Some(FORMAT) => Ok(()),
        Some(found) if found > FORMAT => Err(Fault::NewerFormat(found)),
        _ => Err(Fault::Corrupt(format!("the file `{FORMAT_FILE}` should read \"{FORMAT_PREFIX}{FORMAT}\""))),
    }
}

/// Makes the names in a new folder, and its own name, survive a power failure. Windows cannot open a
/// folder as a file, and journals names by itself.
fn sync_folders(path: &Path) -> io::Result<()> {
    if cfg!(unix) {
        File::open(path)?.sync_all()?;
        // A parent that this user may not read was not changed by this user either.
        if let Ok(parent) = File::open(path.join("..")) {
            parent.sync_all()?;
        }
    }
    Ok(())
}
