//! The cache folder on a platform where its owner and permissions cannot be checked. It never opens.

use std::io;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

pub(super) enum Folder {}

impl Folder {
    pub(super) const fn default_path() -> PathBuf {
        PathBuf::new()
    }

    pub(super) fn open(_: &Path) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn read(&self, _: &str) -> io::Result<Zeroizing<Vec<u8>>> {
        match *self {}
    }

    pub(super) fn write(&self, _: &str, _: &[u8]) -> io::Result<()> {
        match *self {}
    }

    pub(super) fn remove(&self, _: &str) -> io::Result<()> {
        match *self {}
    }
}
