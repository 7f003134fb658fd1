//! What an object is called, and how it is cut.

use std::fmt;

use bao_tree::blake3::Hash;
use bytes::Bytes;

use crate::names::offer_name;

/// Bytes of a piece: what is verified and passed on at once. At 100 Mbit/s it takes 21 ms; proofs
/// add 0.3 % to a gigabyte.
pub(crate) const PIECE: u64 = 256 * 1024;

/// Most pieces of an object.
pub(crate) const PIECES_MAX: u64 = 1 << 21;

/// Largest object, in bytes: 512 GiB.
pub const SIZE_MAX: u64 = PIECE * PIECES_MAX;

/// The BLAKE3 hash of an object's bytes, as `b3sum` prints it for a file.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ObjectId([u8; 32]);

impl ObjectId {
    /// Its 32 bytes.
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

/// An id and a size.
pub(crate) type Key = [u8; 40];

/// What an object is stored as.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Kind {
    /// A regular file.
    File = 0,
    /// A folder with everything in it.
    Folder = 1,
}

/// An object: bytes with a name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Info {
    /// Its hash.
    pub id: ObjectId,
    /// Its size in bytes. For a folder, that of all its files and of their index.
    pub size: u64,
    /// Its name, without parent folders; safe to create.
    pub name: String,
    /// Whether it is a file or a folder.
    pub kind: Kind,
}

impl Info {
    /// `None` if there can be no such object. The name is made safe: others choose it.
    pub(crate) fn new(id: ObjectId, size: u64, name: &str, kind: Kind) -> Option<Self> {
        let is_one = size <= SIZE_MAX && (size > 0 || id == bao_tree::blake3::hash(b"").into());
        is_one.then(|| Self { id, size, name: offer_name(name), kind })
    }

    /// What tells it from all others. A wrong size makes another object, which nobody has: whoever
    /// names one keeps nobody from the true one.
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
