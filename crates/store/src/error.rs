//! Errors from opening, reading or writing the store.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// An error from the store. Previously committed data is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The store's folder is already open, either in another process or for another mesh join in this
    /// process.
    #[error(
        "the message store {path} is in use by another process or join: stop that, or use another folder"
    )]
    InUse {
        /// The store's folder.
        path: PathBuf,
    },
    /// The store was written by a newer release.
    #[error("the message store {path} has format {found}, and this release reads formats 1 and 2: upgrade")]
    NewerFormat {
        /// The store's folder.
        path: PathBuf,
        /// The format version of the store.
        found: u32,
    },
    /// The store was created for a mesh with another name or kind of credential.
    #[error("the message store {path} belongs to another mesh: use one folder per mesh")]
    OtherMesh {
        /// The store's folder.
        path: PathBuf,
    },
    /// The store's files are corrupt: a checksum does not match, or a data structure is invalid.
    #[error(
        "the message store {path} is corrupt ({detail}): restore it from a backup, or move it away and let \
         other archives refill a new one"
    )]
    Corrupt {
        /// The store's folder.
        path: PathBuf,
        /// A description of the corruption.
        detail: String,
    },
    /// The disk or the quota is full.
    #[error("the disk of the message store {path} is full: free some space, or lower the store's limits")]
    Full {
        /// The store's folder.
        path: PathBuf,
    },
    /// There is not enough free space to migrate a store of an earlier format. Nothing was changed.
    #[error(
        "migrating the message store {path} to a new format needs {} MB of free space, and there are {} MB: free some \
         space, or move the folder to a larger disk; it is unchanged",
        needed.div_ceil(1_000_000), free / 1_000_000
    )]
    #[non_exhaustive]
    NoRoomToMigrate {
        /// The store's folder.
        path: PathBuf,
        /// The bytes that the migration may need.
        needed: u64,
        /// The bytes that are free.
        free: u64,
    },
    /// An I/O operation failed.
    #[error("cannot use the message store {path}: {detail}")]
    Io {
        /// The store's folder.
        path: PathBuf,
        /// The system's error.
        detail: String,
    },
}

/// A [`StoreError`] without the store's path.
#[derive(Debug)]
pub(crate) enum Fault {
    InUse,
    NewerFormat(u32),
    OtherMesh,
    Corrupt(String),
    /// The index is damaged, which a rebuild repairs.
    Index(String),
    NoRoomToMigrate {
        needed: u64,
        free: u64,
    },
    Io(io::Error),
}

impl Fault {
    pub(crate) fn invalid(what: &str) -> Self {
        Self::Corrupt(format!("invalid {what}"))
    }

    pub(crate) fn other(detail: &str) -> Self {
        Self::Io(io::Error::other(detail))
    }

    pub(crate) fn is_full(&self) -> bool {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
        matches!(self, Self::Io(error) if matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge))
    }

    /// Ignores a full-disk error, for work that can wait until there is free space.
    pub(crate) fn unless_full(result: Result<(), Self>) -> Result<(), Self> {
        result.or_else(|fault| if fault.is_full() { Ok(()) } else { Err(fault) })
    }

    pub(crate) fn at(self, path: &Path) -> StoreError {
        use io::ErrorKind::{InvalidData, PermissionDenied, UnexpectedEof};
        let path = path.to_owned();
        match self {
            Self::InUse => StoreError::InUse { path },
            Self::NewerFormat(found) => StoreError::NewerFormat { path, found },
            Self::OtherMesh => StoreError::OtherMesh { path },
            Self::NoRoomToMigrate { needed, free } => StoreError::NoRoomToMigrate { path, needed, free },
            _ if self.is_full() => StoreError::Full { path },
            Self::Corrupt(detail) | Self::Index(detail) => StoreError::Corrupt { path, detail },
            Self::Io(error) => match error.kind() {
                InvalidData | UnexpectedEof => StoreError::Corrupt { path, detail: error.to_string() },
                PermissionDenied => {
                    let detail =
                        format!("{error}: this user must be able to write the folder and all files in it");
                    StoreError::Io { path, detail }
                }
                _ => StoreError::Io { path, detail: error.to_string() },
            },
        }
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}
