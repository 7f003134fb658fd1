//! Wire types for digests, with which two neighbors find the streams in which their positions differ.
//!
//! Streams are sorted by id and grouped into ranges. The nodes compare a fingerprint (a hash) of their
//! positions in each range. If the fingerprints agree, the range is in sync. Otherwise the range is split, or
//! its positions are listed (range-based set reconciliation, Meyer 2022).

use bytes::Bytes;

use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::array;
use crate::limits::POSITIONS_MAX;
use crate::stream::{Position, StreamId, positions_from_proto, positions_to_proto};

/// A 16-byte hash of a list of positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint([u8; 16]);

impl Fingerprint {
    /// Computes the fingerprint of `positions`, which must be in stream order.
    pub fn of<'a>(positions: impl IntoIterator<Item = (&'a StreamId, crate::id::Sequence)>) -> Self {
        let mut hasher = blake3::Hasher::new();
        for (stream, contiguous) in positions {
            hasher.update(stream.origin.as_bytes());
            hasher.update(&stream.epoch.get().to_be_bytes());
            hasher.update(&(stream.channel.as_str().len() as u64).to_be_bytes());
            hasher.update(stream.channel.as_str().as_bytes());
            hasher.update(&contiguous.get().to_be_bytes());
        }
        let mut bytes = [0; 16];
        bytes.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        Self(bytes)
    }
}

/// The sender's positions in one range of streams, either summarized or listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DigestContent {
    /// The fingerprint of the sender's positions.
    Fingerprint(Fingerprint),
    /// The sender's positions; at most 256.
    Positions {
        /// The positions.
        positions: Vec<Position>,
        /// Whether the sender requests the receiver's positions for this range.
        reply: bool,
    },
}

/// One entry of a digest: a range of stream ids, and the sender's positions in those streams.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DigestRange {
    /// First stream of the range, inclusive. `None`: no lower bound.
    pub from: Option<StreamId>,
    /// End of the range, exclusive. `None`: no upper bound.
    pub until: Option<StreamId>,
    /// The sender's positions in the range, or their fingerprint.
    pub content: DigestContent,
}

impl DigestRange {
    pub(crate) fn to_proto(&self) -> proto::DigestRange {
        let (fingerprint, positions, reply) = match &self.content {
            DigestContent::Fingerprint(f) => (Bytes::copy_from_slice(&f.0), Vec::new(), false),
            DigestContent::Positions { positions, reply } => {
                (Bytes::new(), positions_to_proto(positions), *reply)
            }
        };
        proto::DigestRange {
            from: self.from.as_ref().map(StreamId::to_proto),
            until: self.until.as_ref().map(StreamId::to_proto),
            fingerprint,
            positions,
            reply,
        }
    }

    pub(crate) fn from_proto(message: &proto::DigestRange) -> Result<Self, DecodeError> {
        limit("positions", message.positions.len(), POSITIONS_MAX)?;
        let content = if message.fingerprint.is_empty() {
            let positions = positions_from_proto(&message.positions)?;
            DigestContent::Positions { positions, reply: message.reply }
        } else {
            DigestContent::Fingerprint(Fingerprint(array("fingerprint", &message.fingerprint)?))
        };
        let from = message.from.as_ref().map(StreamId::from_proto).transpose()?;
        let until = message.until.as_ref().map(StreamId::from_proto).transpose()?;
        if let (Some(from), Some(until)) = (&from, &until)
            && from >= until
        {
            return Err(DecodeError::Invalid { field: "digest range", why: "empty" });
        }
        Ok(Self { from, until, content })
    }
}
