//! Identifiers of nodes, meshes, epochs and messages.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use thiserror::Error;

use crate::error::DecodeError;
use crate::limits::SEQUENCE_MAX;

/// A node's permanent id: its Ed25519 public key (32 bytes, RFC 8032).
///
/// Displayed as 64 lower-case hex digits. [`NodeId::short`] abbreviates it for users.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct NodeId([u8; 32]);

impl NodeId {
    /// Wraps the bytes of a public key without validating them. TLS and signature verification both fail for
    /// a key that is not a curve point.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the 32 bytes of the public key.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the first ten hex digits, which suffice for a user to distinguish members.
    #[must_use]
    pub fn short(&self) -> String {
        let mut text = self.to_string();
        text.truncate(10);
        text
    }

    pub(crate) fn decode(field: &'static str, bytes: &Bytes) -> Result<Self, DecodeError> {
        Ok(Self(array(field, bytes)?))
    }
}

/// Orders ids by their bytes.
impl Ord for NodeId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // Ids key most tables. Their first word almost always decides, which saves a call to `memcmp`.
        let head = |id: &Self| id.0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        head(self).cmp(&head(other)).then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for NodeId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeId({})", self.short())
    }
}

/// The error for text that is not a valid node id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a node id is 64 hex digits")]
pub struct ParseNodeIdError;

impl FromStr for NodeId {
    type Err = ParseNodeIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut bytes = [0u8; 32];
        if text.len() != 64 {
            return Err(ParseNodeIdError);
        }
        for (byte, pair) in bytes.iter_mut().zip(text.as_bytes().as_chunks::<2>().0) {
            let high = char::from(pair[0]).to_digit(16).ok_or(ParseNodeIdError)?;
            let low = char::from(pair[1]).to_digit(16).ok_or(ParseNodeIdError)?;
            *byte = u8::try_from(high << 4 | low).map_err(|_| ParseNodeIdError)?;
        }
        Ok(Self(bytes))
    }
}

/// The id of a mesh. It is derived from the name and the kind of credential, so meshes of one name with
/// different kinds are distinct (protocol.md section 2).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MeshId([u8; 32]);

impl MeshId {
    /// Wraps 32 derived bytes; the derivation is in the security crate.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the 32 bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for MeshId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MeshId({:02x}{:02x}{:02x}{:02x}…)", self.0[0], self.0[1], self.0[2], self.0[3])
    }
}

/// The number that identifies one join of a mesh by a node. Each later join by the same node has a higher
/// epoch (protocol.md section 4).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(u64);

impl Epoch {
    /// Creates an epoch. Returns `None` above 2^53 - 1, the largest integer that JSON numbers represent
    /// exactly. No wall clock in milliseconds reaches that value.
    #[must_use]
    pub const fn new(number: u64) -> Option<Self> {
        if number <= SEQUENCE_MAX { Some(Self(number)) } else { None }
    }

    /// Returns the number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    pub(crate) fn decode(number: u64) -> Result<Self, DecodeError> {
        Self::new(number).ok_or(DecodeError::Invalid { field: "epoch", why: "above 2^53 - 1" })
    }
}

/// The number of a message in its stream, counted from 1 without holes. As a position, zero means that there
/// is no message yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Sequence(u64);

impl Sequence {
    /// The position before the first message.
    pub const ZERO: Self = Self(0);

    /// Creates a sequence. Returns `None` above 2^53 - 1.
    #[must_use]
    pub const fn new(number: u64) -> Option<Self> {
        if number <= SEQUENCE_MAX { Some(Self(number)) } else { None }
    }

    /// Returns the number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the next sequence, saturating at the maximum, which no stream reaches.
    #[must_use]
    pub const fn next(self) -> Self {
        self.plus(1)
    }

    /// Returns the number that is `count` steps after this one, saturating at the maximum.
    #[must_use]
    pub const fn plus(self, count: u64) -> Self {
        let sum = self.0.saturating_add(count);
        if sum > SEQUENCE_MAX { Self(SEQUENCE_MAX) } else { Self(sum) }
    }

    /// Returns the previous sequence, saturating at zero.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    pub(crate) fn decode(field: &'static str, number: u64) -> Result<Self, DecodeError> {
        Self::new(number).ok_or(DecodeError::Invalid { field, why: "above 2^53 - 1" })
    }
}

impl fmt::Display for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An Ed25519 signature (64 bytes, RFC 8032). The security crate verifies it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Signature([u8; 64]);

impl Signature {
    /// Wraps the 64 bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 64]) -> Self {
        Self(bytes)
    }

    /// Returns the 64 bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 64] {
        &self.0
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        Ok(Self(array("signature", bytes)?))
    }

    /// Decodes a signature. Empty bytes mean unsigned, as in a mesh without origin authentication.
    pub(crate) fn decode_optional(bytes: &Bytes) -> Result<Option<Self>, DecodeError> {
        if bytes.is_empty() { Ok(None) } else { Self::decode(bytes).map(Some) }
    }

    pub(crate) fn encode_optional(signature: Option<&Self>) -> Bytes {
        signature.map_or_default(|s| Bytes::copy_from_slice(&s.0))
    }
}

impl fmt::Debug for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Signature({:02x}{:02x}…)", self.0[0], self.0[1])
    }
}

/// The number that identifies a link among those on one QUIC connection. Every unidirectional stream and
/// datagram of the link begins with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkNumber(pub u32);

/// Converts exactly `N` bytes to an array, or returns an error that names the field.
pub(crate) fn array<const N: usize>(field: &'static str, bytes: &[u8]) -> Result<[u8; N], DecodeError> {
    bytes.try_into().map_err(|_| DecodeError::Invalid { field, why: "wrong number of bytes" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_id_round_trips_as_text() {
        let id = NodeId::from_bytes(std::array::from_fn(|i| u8::try_from(i * 7).unwrap()));
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(id.short().len(), 10);
    }

    #[test]
    fn invalid_node_id_text_is_rejected() {
        for text in ["", "ab", &"g".repeat(64), &"é".repeat(32), &"a".repeat(65)] {
            assert_eq!(text.parse::<NodeId>(), Err(ParseNodeIdError), "{text}");
        }
    }

    #[test]
    fn sequences_saturate_instead_of_wrapping() {
        let last = Sequence::new(SEQUENCE_MAX).unwrap();
        assert_eq!(last.next(), last);
        assert_eq!(Sequence::ZERO.previous(), Sequence::ZERO);
        assert_eq!(Sequence::new(SEQUENCE_MAX + 1), None);
    }
}
