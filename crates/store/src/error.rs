//! Why the store cannot be opened, read or written.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// Why the store cannot be used. What was committed before is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Another process, or another join in this one, has the folder open.
    #[error(
        "the message store {path} is in use by another process or join: stop that, or use another folder"
    )]
    InUse {
        /// The folder.
        path: PathBuf,
    },
    /// A later release wrote it.
    #[error("the message store {path} has format {found}, and this release reads format 1: upgrade")]
    NewerFormat {
        /// The folder.
        path: PathBuf,
        /// The version number of its format.
        found: u32,
    },
    /// It was created for a mesh with another name or kind of credential.
    #[error("the message store {path} belongs to another mesh: use one folder per mesh")]
    OtherMesh {
        /// The folder.
        path: PathBuf,
    },
    /// A checksum or a structure is wrong.
    #[error(
        "the message store {path} is corrupt ({detail}): restore it from a backup, or move it away and let \
         other archives refill a new one"
    )]
    Corrupt {
        /// The folder.
        path: PathBuf,
        /// What was found.
        detail: String,
    },
    /// The disk or the quota is full.
    #[error("the disk of the message store {path} is full: free some space, or lower the store's limits")]
    Full {
        /// The folder.
        path: PathBuf,
    },
    /// The operating system refused or failed.
    #[error("cannot use the message store {path}: {detail}")]
    Io {
        /// The folder.
        path: PathBuf,
        /// The system's error.
        detail: String,
    },
}

/// A [`StoreError`] before it has its path.
#[derive(Debug)]
pub(crate) enum Fault {
    InUse,
    NewerFormat(u32),
    OtherMesh,
    Corrupt(String),
    Io(io::Error),
}

impl Fault {
    pub(crate) fn invalid(what: &str) -> Self {
        Self::Corrupt(format!("invalid {what}"))
    }

    pub(crate) fn at(self, path: &Path) -> StoreError {
        use io::ErrorKind::{FileTooLarge, InvalidData, QuotaExceeded, StorageFull, UnexpectedEof};
        let path = path.to_owned();
        match self {
            Self::InUse => StoreError::InUse { path },
            Self::NewerFormat(found) => StoreError::NewerFormat { path, found },
            Self::OtherMesh => StoreError::OtherMesh { path },
            Self::Corrupt(detail) => StoreError::Corrupt { path, detail },
            Self::Io(error) => match error.kind() {
                StorageFull | QuotaExceeded | FileTooLarge => StoreError::Full { path },
                InvalidData | UnexpectedEof => StoreError::Corrupt { path, detail: error.to_string() },
                _ => StoreError::Io { path, detail: error.to_string() },
            },
        }
    }
}

#[cfg(not(peerchannel_omit = "store"))]
impl<E: Into<redb::Error>> From<E> for Fault {
    fn from(error: E) -> Self {
        match error.into() {
            redb::Error::DatabaseAlreadyOpen => Self::InUse,
            redb::Error::Io(error) => Self::Io(error),
            error @ (redb::Error::PreviousIo | redb::Error::DatabaseClosed) => {
                Self::Io(io::Error::other(error.to_string()))
            }
            redb::Error::Corrupted(detail) => Self::Corrupt(detail),
            other => Self::Corrupt(other.to_string()),
        }
    }
}
