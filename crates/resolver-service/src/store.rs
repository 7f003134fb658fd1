//! Persistence of registrations: the [`Store`] trait and its no-op implementation.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use peerchannel_wire::{MeshKey, NodeId, RegistrationId};
use thiserror::Error;

/// The persisted form of a registration. The expiry is not stored: see [`Registry`](crate::Registry).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRegistration {
    /// The mesh.
    pub mesh: MeshKey,
    /// The node that registered.
    pub node: NodeId,
    /// The registration id.
    pub registration: RegistrationId,
    /// The node's 1 to 16 dialable addresses.
    pub addresses: Box<[SocketAddr]>,
}

/// A change to the stored registrations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Adds a registration or replaces the one of the same mesh and node.
    Put(StoredRegistration),
    /// Removes a node's registration in a mesh, if it exists.
    Remove {
        /// The mesh.
        mesh: MeshKey,
        /// The node.
        node: NodeId,
    },
}

/// Persists registrations across restarts.
///
/// All calls come from one thread and may block it. A directory acknowledges a registration only after
/// [`commit`](Self::commit) returns, so the store defines the durability guarantee and should document what
/// can be lost.
pub trait Store: fmt::Debug + Send + 'static {
    /// Calls `each` for every stored registration. Called once, before any commit.
    ///
    /// # Errors
    /// [`StoreError`]; the directory then does not start.
    fn load(&mut self, each: &mut dyn FnMut(StoredRegistration)) -> Result<(), StoreError>;

    /// Stores the changes atomically and in order. They are durable when this returns.
    ///
    /// # Errors
    /// [`StoreError`]. Either all or none of the changes were stored, but it is unknown which. A later commit
    /// may succeed.
    fn commit(&mut self, changes: &[Change]) -> Result<(), StoreError>;

    /// Returns a human-readable description for logs.
    fn describe(&self) -> String;
}

/// Why a store cannot be opened, read or written. Every message names the file or the database.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Another process has the file open.
    #[error("the store {} is in use: stop the other directory service or choose another file", .path.display())]
    Locked {
        /// The file.
        path: PathBuf,
    },
    /// The file is not a store or was damaged.
    #[error(
        "{} is not an intact store ({detail}): move it away and restart; clients register again within \
         minutes",
        .path.display()
    )]
    Corrupted {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        detail: String,
    },
    /// The file has an unsupported format version.
    #[error(
        "the store {} has format {found}, this program knows format 1: use the program that wrote it",
        .path.display()
    )]
    Version {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u64,
    },
    /// An I/O error, such as a missing directory, denied permission or a full disk.
    #[error("cannot use the store {}: {detail}", .path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The operating system's error message.
        detail: String,
    },
    /// The database connection string is invalid. The message never contains part of a password.
    #[cfg(feature = "postgres")]
    #[error("the store's URL is invalid ({detail}): expected postgres://USER@HOST:PORT/DATABASE")]
    Url {
        /// What is wrong.
        detail: String,
    },
    /// The CA file for the database contains no usable certificates.
    #[cfg(feature = "postgres")]
    #[error("{} holds no usable certificates ({detail}): expected PEM", .path.display())]
    Authority {
        /// The file.
        path: PathBuf,
        /// The parse error.
        detail: String,
    },
    /// The database is unreachable or rejected a required operation.
    #[cfg(feature = "postgres")]
    #[error("cannot use the database {place}: {detail}")]
    Database {
        /// The database name and hosts.
        place: String,
        /// The error message from the database or the operating system.
        detail: String,
    },
    /// The database tables have an unsupported format version.
    #[cfg(feature = "postgres")]
    #[error(
        "the directory in the database {place} has format {found}, this program knows format 1: \
         use the program that made it"
    )]
    Schema {
        /// The database name and hosts.
        place: String,
        /// The tables' format version.
        found: i32,
    },
}

/// A store that persists nothing. After a restart the directory is empty, and clients register again when
/// their next refresh returns "not found".
#[derive(Debug, Default, Clone, Copy)]
pub struct MemoryStore;

impl Store for MemoryStore {
    fn load(&mut self, _each: &mut dyn FnMut(StoredRegistration)) -> Result<(), StoreError> {
        Ok(())
    }

    fn commit(&mut self, _changes: &[Change]) -> Result<(), StoreError> {
        Ok(())
    }

    fn describe(&self) -> String {
        "memory".to_owned()
    }
}
