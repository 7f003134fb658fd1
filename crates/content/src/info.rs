//! The identity and description of an object, and its division into pieces.

use std::fmt;

use bao_tree::blake3::Hash;
use bytes::Bytes;

use crate::names::offer_name;

/// Size in bytes of a piece, the unit in which objects are verified and relayed. Sending one piece takes 21
/// ms at 100 Mbit/s. The hashes that are sent to verify each piece add 0.3 % to the transfer of a
/// one-gigabyte file.
pub(crate) const PIECE: u64 = 256 * 1024;

/// Maximum number of pieces in an object.
pub(crate) const PIECES_MAX: u64 = 1 << 21;

/// Maximum size of an object in bytes: 512 GiB.
pub const SIZE_MAX: u64 = PIECE * PIECES_MAX;

/// The BLAKE3 hash of an object's bytes, as `b3sum` prints it for a file.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ObjectId([u8; 32]);

impl ObjectId {
    /// Returns the 32 bytes of the hash.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    pub(crate) fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    pub(crate) fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }

    pub(crate) fn hash(self) -> Hash {
        Hash::from_bytes(self.0)
    }
}

impl From<Hash> for ObjectId {
    fn from(hash: Hash) -> Self {
        Self(*hash.as_bytes())
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.hash().to_hex())
    }
}

impl fmt::Debug for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ObjectId({})", &self.hash().to_hex()[..8])
    }
}

/// The key of an object's content: its id followed by its size.
pub(crate) type Key = [u8; 40];

/// Whether an object is stored as a file or a folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Kind {
    /// A regular file.
    File = 0,
    /// A folder with everything in it.
    Folder = 1,
}

/// The description of a shared file or folder.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Info {
    /// The hash of the content.
    pub id: ObjectId,
    /// The size in bytes. For a folder, the total size of its files and their index.
    pub size: u64,
    /// The file name, without parent folders and sanitized so that it is safe to create.
    pub name: String,
    /// Whether the object is a file or a folder.
    pub kind: Kind,
}

impl Info {
    /// Creates the description of an object, and sanitizes `name`, which may come from a peer. Returns `None`
    /// if no object with this id can have this size.
    pub(crate) fn new(id: ObjectId, size: u64, name: &str, kind: Kind) -> Option<Self> {
        let is_one = size <= SIZE_MAX && (size > 0 || id == bao_tree::blake3::hash(b"").into());
        is_one.then(|| Self { id, size, name: offer_name(name), kind })
    }

    /// Returns the key that identifies the content. It includes the size, so an offer with a wrong size names
    /// a different object and cannot block the real one.
    pub(crate) fn key(&self) -> Key {
        let mut key = [0; 40];
        key[..32].copy_from_slice(self.id.as_bytes());
        key[32..].copy_from_slice(&self.size.to_be_bytes());
        key
    }

    pub(crate) const fn pieces(&self) -> u64 {
        self.size.div_ceil(PIECE)
    }
}
