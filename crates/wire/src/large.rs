//! Wire types for large messages. A large message is a batch of one message whose body is sent in chunks.
//!
//! The origin signs the body's BLAKE3 hash, as for any message. BLAKE3 is a tree hash, so the body's hash can
//! be computed from the chaining values of the chunks. A [`Manifest`] holds these values instead of the body.
//! A receiver first checks the manifest against the batch's signature. It then checks each chunk against the
//! manifest (docs/protocol.md section 4.14).

use std::ops::Range;
use std::sync::Arc;

use blake3::hazmat::{HasherExt as _, Mode, left_subtree_len, merge_subtrees_non_root, merge_subtrees_root};
use bytes::{Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::encode_varint;

use crate::batch::Batch;
use crate::batch_header::Header;
use crate::chunks::ChunkSet;
use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::{MeshId, Sequence, Signature};
use crate::limits::{CHUNK_BYTES, HOP_COUNT_MAX, INTERACTIVE_BODY_MAX, MESSAGE_MAX};
use crate::stream::StreamId;
use crate::transcript::Transcript;
use crate::tree::Route;

/// Size of a BLAKE3 hash or chaining value: 32 bytes.
const HASH_BYTES: usize = 32;

/// The protobuf tag of `Batch.bodies`: field 3, length-delimited.
const BODIES_TAG: u64 = 3 << 3 | 2;

/// The description of a large message without its body: the header, the origin's signature and a hash of each
/// chunk. A receiver uses it to verify each chunk on arrival.
#[derive(Clone, PartialEq, Eq)]
pub struct Manifest {
    pub(crate) header: Header,
    signature: Option<Signature>,
    size: usize,
    // Invariant: one for each chunk.
    hashes: Bytes,
    body_hash: [u8; HASH_BYTES],
}

impl Manifest {
    /// Computes the manifest of a body above 32 KiB.
    pub(crate) fn of(header: Header, signature: Option<Signature>, body: &[u8]) -> Self {
        let mut hashes = BytesMut::with_capacity(body.len().div_ceil(CHUNK_BYTES) * HASH_BYTES);
        for (index, chunk) in body.chunks(CHUNK_BYTES).enumerate() {
            hashes.extend_from_slice(&chaining_value(index, chunk));
        }
        let hashes = hashes.freeze();
        let body_hash = root(&hashes, body.len());
        Self { header, signature, size: body.len(), hashes, body_hash }
    }

    /// Returns the message's sequence.
    #[must_use]
    pub const fn sequence(&self) -> Sequence {
        self.header.first
    }

    /// Returns the publish time by the origin's wall clock, in ms since 1970. The time is only informative:
    /// messages within a stream are ordered by sequence number.
    #[must_use]
    pub const fn published_ms(&self) -> u64 {
        self.header.published_ms
    }

    /// Returns whether the message is [swarmed](Batch::is_swarmed).
    #[must_use]
    pub const fn is_swarmed(&self) -> bool {
        self.header.swarm
    }

    /// Returns whether the message is the value of a key.
    #[must_use]
    pub const fn is_keyed(&self) -> bool {
        !self.header.keys.is_empty()
    }

    /// Returns the size of the body in bytes.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.size
    }

    /// Returns the number of chunks.
    #[must_use]
    pub const fn chunks(&self) -> usize {
        self.size.div_ceil(CHUNK_BYTES)
    }

    /// Returns the byte range of chunk `index` within the body.
    #[must_use]
    pub fn place(&self, index: usize) -> Range<usize> {
        let start = (index * CHUNK_BYTES).min(self.size);
        start..(start + CHUNK_BYTES).min(self.size)
    }

    /// Returns the signature, or `None` if the mesh runs without origin authentication.
    #[must_use]
    pub const fn signature(&self) -> Option<&Signature> {
        self.signature.as_ref()
    }

    /// Returns the bytes that the origin's signature must cover. They are the same as for the complete batch
    /// that holds the message.
    #[must_use]
    pub fn transcript(&self, mesh: &MeshId, stream: &StreamId) -> Transcript {
        crate::batch::transcript(mesh, stream, &self.header.encoded, [self.body_hash])
    }

    /// Returns whether `data` is chunk `index` of the body.
    fn verifies(&self, index: usize, data: &[u8]) -> bool {
        index < self.chunks()
            && data.len() == self.place(index).len()
            && self.hashes[index * HASH_BYTES..][..HASH_BYTES] == chaining_value(index, data)
    }

    /// Returns the approximate size in bytes.
    #[must_use]
    pub const fn encoded_len(&self) -> usize {
        self.hashes.len() + self.header.encoded.len() + HASH_BYTES * 3
    }
}

impl std::fmt::Debug for Manifest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Manifest[{}, {} bytes]", self.sequence(), self.size)
    }
}

fn chaining_value(index: usize, chunk: &[u8]) -> [u8; HASH_BYTES] {
    blake3::Hasher::new().set_input_offset((index * CHUNK_BYTES) as u64).update(chunk).finalize_non_root()
}

/// Computes the hash of a multi-chunk input from the chaining values of its chunks.
fn root(hashes: &[u8], size: usize) -> [u8; HASH_BYTES] {
    let (left, right) = halves(hashes, size);
    *merge_subtrees_root(&left, &right, Mode::Hash).as_bytes()
}

fn halves(hashes: &[u8], size: usize) -> ([u8; HASH_BYTES], [u8; HASH_BYTES]) {
    let left = usize::try_from(left_subtree_len(size as u64)).unwrap_or(size);
    let (first, second) = hashes.split_at(left / CHUNK_BYTES * HASH_BYTES);
    (subtree(first, left), subtree(second, size - left))
}

/// Computes the BLAKE3 chaining value of a subtree from the chaining values of its chunks. The recursion is
/// at most 12 levels deep, because a message has at most 4096 chunks.
fn subtree(hashes: &[u8], size: usize) -> [u8; HASH_BYTES] {
    if let Ok(one) = hashes.try_into() {
        return one;
    }
    let (left, right) = halves(hashes, size);
    merge_subtrees_non_root(&left, &right, Mode::Hash)
}

/// How the sender delivers the chunks of a large message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Supply {
    /// Chunks are sent only on request.
    Asked,
    /// All chunks follow immediately.
    Follows,
    /// The sender will send all chunks, but only after it has served other neighbors. The receiver may get
    /// them sooner from another peer.
    Later,
}

/// The manifest of a large message in transit on one link. Its chunks are sent separately.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Large {
    /// Origin, epoch and channel.
    pub stream: StreamId,
    /// Number of links traversed before this one. Capped at 65,535 when decoded.
    pub hops: u32,
    /// The route along which the message is forwarded.
    pub route: Route,
    /// How the sender delivers the chunks.
    pub supply: Supply,
    /// The message without its body, shared by all outgoing links.
    pub manifest: Arc<Manifest>,
}

impl Large {
    /// Converts the manifest frame to protobuf. `stream` is the short index by which the data lane refers to
    /// the message's stream. `define` is the full stream id, if the lane uses that index for the first time.
    pub(crate) fn to_proto(&self, stream: u32, define: Option<proto::Stream>) -> proto::Large {
        let supply = match self.supply {
            Supply::Asked => proto::Supply::Asked,
            Supply::Follows => proto::Supply::Follows,
            Supply::Later => proto::Supply::Later,
        };
        let manifest = &self.manifest;
        proto::Large {
            stream,
            define,
            hops: self.hops,
            route: self.route.to_proto(),
            supply: supply.into(),
            header: manifest.header.encoded.clone(),
            signature: Signature::encode_optional(manifest.signature.as_ref()),
            size: u32::try_from(manifest.size).unwrap_or(u32::MAX),
            hashes: manifest.hashes.clone(),
        }
    }

    pub(crate) fn from_proto(stream: StreamId, message: proto::Large) -> Result<Self, DecodeError> {
        let header = Header::decode(message.header)?;
        let size = message.size as usize;
        limit("size", size, MESSAGE_MAX)?;
        if header.count != 1 || size <= INTERACTIVE_BODY_MAX {
            return Err(DecodeError::Invalid { field: "manifest", why: "not of one large message" });
        }
        if message.hashes.len() != size.div_ceil(CHUNK_BYTES) * HASH_BYTES {
            return Err(DecodeError::Invalid { field: "hashes", why: "not one for each chunk" });
        }
        let supply = match proto::Supply::try_from(message.supply) {
            Ok(proto::Supply::Follows) => Supply::Follows,
            Ok(proto::Supply::Later) => Supply::Later,
            // Requesting the chunks is a safe default for unknown values.
            Ok(proto::Supply::Asked) | Err(_) => Supply::Asked,
        };
        let signature = Signature::decode_optional(&message.signature)?;
        let (body_hash, hashes) = (root(&message.hashes, size), message.hashes);
        Ok(Self {
            stream,
            hops: message.hops.min(HOP_COUNT_MAX),
            route: Route::from_proto(message.route),
            supply,
            manifest: Arc::new(Manifest { header, signature, size, hashes, body_hash }),
        })
    }
}

/// A part of the body of a large message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// The message's stream.
    pub stream: StreamId,
    /// The message's sequence.
    pub sequence: Sequence,
    /// Index of the chunk, from 0.
    pub index: u32,
    /// The chunk's bytes: 16 KiB, or less for the last chunk.
    pub data: Bytes,
}

impl Chunk {
    /// Returns the protobuf fields that precede `data`, which is the last field.
    pub(crate) fn head(&self, stream: u32, define: Option<proto::Stream>) -> proto::Chunk {
        let (sequence, index) = (self.sequence.get(), self.index);
        proto::Chunk { stream, define, sequence, index, data: Bytes::new() }
    }

    pub(crate) fn from_proto(stream: StreamId, message: proto::Chunk) -> Result<Self, DecodeError> {
        limit("chunk", message.data.len(), CHUNK_BYTES)?;
        let sequence = Sequence::decode("sequence", message.sequence)?;
        Ok(Self { stream, sequence, index: message.index, data: message.data })
    }
}

/// The result of adding a chunk to the reassembly buffer of a large message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Put {
    /// The chunk was missing, and is now stored.
    New,
    /// The chunk was already present.
    Had,
    /// The chunk does not match the manifest.
    Wrong,
}

/// The reassembly buffer of a large message.
///
/// The buffer is allocated at the first chunk, and the operating system commits its pages as chunks arrive.
#[derive(Debug)]
pub struct Assembly {
    manifest: Arc<Manifest>,
    // The batch as its origin encoded it; empty before the first chunk.
    encoded: BytesMut,
    body_at: usize,
    missing: ChunkSet,
}

impl Assembly {
    /// Creates an assembly with all chunks missing.
    #[must_use]
    pub fn new(manifest: Arc<Manifest>) -> Self {
        let missing = ChunkSet::first_of(manifest.chunks());
        Self { manifest, encoded: BytesMut::new(), body_at: 0, missing }
    }

    /// Returns the manifest that verifies the chunks.
    #[must_use]
    pub const fn manifest(&self) -> &Arc<Manifest> {
        &self.manifest
    }

    /// Returns the missing chunks.
    #[must_use]
    pub const fn missing(&self) -> &ChunkSet {
        &self.missing
    }

    /// Verifies `data` as chunk `index` and stores it.
    pub fn put(&mut self, index: usize, data: &[u8]) -> Put {
        if index < self.manifest.chunks() && !self.missing.contains(index) {
            return Put::Had;
        }
        if !self.manifest.verifies(index, data) {
            return Put::Wrong;
        }
        if self.encoded.is_empty() {
            self.begin();
        }
        // The buffer is already zeroed. Skipping zero chunks keeps sparse bodies from committing memory, even
        // with ten thousand of them in a simulation.
        if data.iter().any(|byte| *byte != 0) {
            let place = self.manifest.place(index);
            self.encoded[self.body_at..][place].copy_from_slice(data);
        }
        self.missing.remove(index);
        Put::New
    }

    fn begin(&mut self) {
        let manifest = &self.manifest;
        let mut head = BytesMut::new();
        let (header, signature) =
            (manifest.header.encoded.clone(), Signature::encode_optional(manifest.signature.as_ref()));
        proto::Batch { header, signature, ..Default::default() }.encode_raw(&mut head);
        encode_varint(BODIES_TAG, &mut head);
        encode_varint(manifest.size as u64, &mut head);
        self.body_at = head.len();
        // Zeroed memory costs nothing before it is written to.
        self.encoded = BytesMut::zeroed(head.len() + manifest.size);
        self.encoded[..head.len()].copy_from_slice(&head);
    }

    /// Returns a copy of chunk `index`, if it is present.
    #[must_use]
    pub fn chunk(&self, index: usize) -> Option<Bytes> {
        let here = index < self.manifest.chunks() && !self.missing.contains(index);
        here.then(|| Bytes::copy_from_slice(&self.encoded[self.body_at..][self.manifest.place(index)]))
    }

    /// Returns the batch exactly as its origin encoded it, or `None` if chunks are missing.
    #[must_use]
    pub fn finish(self) -> Option<Batch> {
        let Self { manifest, encoded, body_at, missing } = self;
        missing.is_empty().then(|| Batch::assembled(manifest, encoded.freeze(), body_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::UnsignedBatch;
    use crate::id::{Epoch, NodeId};
    use crate::name::ChannelName;

    fn body(size: usize) -> Bytes {
        (0..size).map(|at| ((at / 7) ^ (at >> 9)) as u8).collect::<Vec<u8>>().into()
    }

    fn batch(size: usize, signature: Option<Signature>) -> Batch {
        UnsignedBatch::new(Sequence::new(5).unwrap(), 77, vec![body(size)]).unwrap().sign(signature)
    }

    fn stream() -> StreamId {
        let (origin, epoch) = (NodeId::from_bytes([3; 32]), Epoch::new(9).unwrap());
        StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() }
    }

    #[test]
    fn a_manifest_verifies_with_the_signature_of_the_batch() {
        let mesh = MeshId::from_bytes([1; 32]);
        for chunks in 3..20 {
            for size in [chunks * CHUNK_BYTES, chunks * CHUNK_BYTES - 1, (chunks - 1) * CHUNK_BYTES + 1] {
                let unsigned = UnsignedBatch::new(Sequence::new(5).unwrap(), 77, vec![body(size)]).unwrap();
                let transcript = unsigned.transcript(&mesh, &stream());
                let batch = unsigned.sign(None);
                let manifest = batch.manifest().unwrap();
                assert_eq!(manifest.transcript(&mesh, &stream()), transcript, "{size}");
                assert_eq!(manifest.body_hash, *blake3::hash(&body(size)).as_bytes(), "{size}");
            }
        }
        assert!(batch(INTERACTIVE_BODY_MAX, None).manifest().is_none(), "it goes in one frame");
    }

    #[test]
    fn out_of_order_chunks_reassemble_original_batch() {
        for signature in [None, Some(Signature::from_bytes([7; 64]))] {
            let sent = batch(100_000, signature);
            let manifest = sent.manifest().unwrap();
            let mut assembly = Assembly::new(manifest.clone());
            for index in [3, 0, 6, 5, 1, 2, 4] {
                let data = body(100_000).slice(manifest.place(index));
                assert_eq!(assembly.chunk(index), None);
                assert_eq!(assembly.put(index, &data), Put::New);
                assert_eq!(assembly.put(index, &data), Put::Had);
                assert_eq!(assembly.chunk(index), Some(data));
            }
            let received = assembly.finish().unwrap();
            assert_eq!(received, sent);
            assert_eq!(received.messages().next(), sent.messages().next());
            assert_eq!(Batch::decode(received.encoded().clone()).unwrap(), sent);
        }
    }

    #[test]
    fn corrupt_or_misplaced_chunk_is_rejected() {
        let manifest = batch(100_000, None).manifest().unwrap().clone();
        let mut assembly = Assembly::new(manifest.clone());
        let part = |index| body(100_000).slice(manifest.place(index)).to_vec();
        let mut changed = part(2);
        changed[9] ^= 1;
        let short = &part(6)[1..];
        for (index, data) in [(2, changed.as_slice()), (1, &part(2)), (6, short), (7, &part(6)), (7, &[])] {
            assert_eq!(assembly.put(index, data), Put::Wrong, "{index}");
        }
        assert_eq!(assembly.missing().len(), 7);
        assert!(assembly.finish().is_none());
    }
}
