//! An implementation of [`Volume`] that stores the log's files in a file system folder.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use lru::LruCache;

use super::volume::{FileName, Volume, zeros};
use crate::engine::lock;

/// Maximum number of open files: a small share of the usual limit of 1,024 descriptors.
const OPEN_MAX: NonZeroUsize = NonZeroUsize::new(32).expect("not zero");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    ReadOnly,
    ReadWrite,
}

#[derive(Debug)]
pub(crate) struct Files {
    folder: PathBuf,
    access: Access,
    open: Mutex<LruCache<FileName, Arc<OpenFile>>>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    /// Guards the file position only, so that reads do not wait for a sync.
    position: Mutex<()>,
}

impl Files {
    pub(crate) fn new(folder: &Path, access: Access) -> Self {
        Self { folder: folder.to_owned(), access, open: Mutex::new(LruCache::new(OPEN_MAX)) }
    }

    fn open(&self, name: FileName) -> io::Result<Arc<OpenFile>> {
        let open = || {
            let file =
                File::options().read(true).write(self.access == Access::ReadWrite).open(self.path(name))?;
            Ok(Arc::new(OpenFile { file, position: Mutex::new(()) }))
        };
        lock(&self.open).try_get_or_insert(name, open).cloned()
    }

    fn at(&self, name: FileName, offset: u64, call: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
        let open = self.open(name)?;
        let _position = lock(&open.position);
        (&open.file).seek(SeekFrom::Start(offset))?;
        call(&open.file)
    }

    fn path(&self, name: FileName) -> PathBuf {
        self.folder.join(name.to_string())
    }
}

impl Volume for Files {
    fn segments(&self) -> io::Result<Vec<FileName>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            names.extend(entry?.file_name().to_str().and_then(FileName::parse));
        }
        Ok(names)
    }

    fn create(&self, name: FileName) -> io::Result<()> {
        File::options().append(true).create(true).open(self.path(name))?;
        sync_folder(&self.folder)
    }

    fn length(&self, name: FileName) -> io::Result<u64> {
        // Uses the path, because an open descriptor would not reveal that the file was deleted.
        Ok(self.path(name).metadata()?.len())
    }

    fn read(&self, name: FileName, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.at(name, offset, |mut file| file.read_exact(buffer))
    }

    fn write(&self, name: FileName, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.at(name, offset, |mut file| file.write_all(bytes))
    }

    fn erase(&self, name: FileName, offset: u64, length: u64) -> io::Result<()> {
        // A hole frees whole blocks and writes nothing, but costs a metadata update.
        #[cfg(target_os = "linux")]
        if length >= super::HOLE_BYTES_MIN {
            use rustix::fs::{FallocateFlags, fallocate};
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            if fallocate(&self.open(name)?.file, flags, offset, length).is_ok() {
                return Ok(());
            }
        }
        self.write(name, offset, &zeros(length)?)
    }

    fn truncate(&self, name: FileName, length: u64) -> io::Result<()> {
        self.open(name)?.file.set_len(length)
    }

    fn sync(&self, name: FileName) -> io::Result<()> {
        self.open(name)?.file.sync_data()
    }

    fn remove(&self, names: &[FileName]) -> io::Result<()> {
        for name in names {
            let mut open = lock(&self.open);
            open.pop(name);
            unless_missing(fs::remove_file(self.path(*name)))?;
        }
        sync_folder(&self.folder)
    }
}

/// Syncs a folder's entries. Does nothing on Windows, which cannot open a folder as a file and journals names
/// itself.
pub(crate) fn sync_folder(path: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(path)?.sync_all() } else { Ok(()) }
}

/// Turns `NotFound` into the default value.
pub(crate) fn unless_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}
