//! Batches: consecutive messages of one stream under one signature.
//!
//! A batch is encoded once, by its origin, and forwarded verbatim. The signature covers the encoded header
//! and the *hash* of each body, so a body can be replaced by its hash without invalidating the signature
//! (docs/protocol.md section 4).

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{
    DecodeContext, WireType, check_wire_type, decode_key, decode_varint, encode_key, encode_varint,
};

use crate::attributes::Attributes;
use crate::batch_header::Header;
use crate::error::{DecodeError, limit};
use crate::frame::{count_field, framed_len};
use crate::generated as proto;
use crate::id::{MeshId, Sequence, Signature};
use crate::large::Manifest;
use crate::limits::{
    BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, BATCH_OVERHEAD_MAX, FRAMED_BODY_MAX, INTERACTIVE_BODY_MAX,
    MESSAGE_MAX,
};
use crate::predecessor::Predecessor;
use crate::stream::{Position, StreamId};
use crate::transcript::Transcript;

const CONTEXT: &str = "peerchannel/1 batch";
/// Field number of `Batch.bodies`.
const BODIES_FIELD: u32 = 3;

/// A message body in a batch, or the body's hash if a forwarder has removed the body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// The message as published.
    Payload(Bytes),
    /// The BLAKE3 hash of a body that a forwarder has removed from the batch. The hash is enough to verify
    /// the batch's signature.
    Withheld([u8; 32]),
}

impl Body {
    fn as_slice(&self) -> &[u8] {
        match self {
            Self::Payload(payload) => payload,
            Self::Withheld(hash) => hash,
        }
    }

    fn hash(&self) -> [u8; 32] {
        match self {
            Self::Payload(payload) => *blake3::hash(payload).as_bytes(),
            Self::Withheld(hash) => *hash,
        }
    }
}

/// A batch whose content is fixed but which is not signed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsignedBatch {
    header: Header,
    bodies: Vec<Body>,
}

impl UnsignedBatch {
    /// Creates a batch of the messages `first`, `first + 1`, … in the order given.
    ///
    /// Returns `None` if `first` is zero, or if there are no payloads, more than [`BATCH_MESSAGES_MAX`], or
    /// more than [`MESSAGE_MAX`] bytes in total.
    #[must_use]
    pub fn new(first: Sequence, published_ms: u64, payloads: Vec<Bytes>) -> Option<Self> {
        let count = u32::try_from(payloads.len()).ok()?;
        let bytes: usize = payloads.iter().map(Bytes::len).sum();
        let too_much = payloads.len() > BATCH_MESSAGES_MAX || bytes > MESSAGE_MAX;
        if first == Sequence::ZERO || payloads.is_empty() || too_much {
            return None;
        }
        let header = Header { first, count, published_ms, ..Header::default() };
        let bodies = payloads.into_iter().map(Body::Payload).collect();
        Some(Self { header: header.encode(), bodies })
    }

    /// Sets the keys of some messages. Each pair is the zero-based index of a message and its key, in
    /// ascending order of index.
    ///
    /// Receivers accept keys of 1 to [`KEY_MAX`](crate::limits::KEY_MAX) bytes, in batches of at most
    /// [`KEYED_BATCH_MAX`](crate::limits::KEYED_BATCH_MAX) messages.
    #[must_use]
    pub fn with_keys(mut self, keys: Vec<(u32, Bytes)>) -> Self {
        if !keys.is_empty() {
            self.header = Header { keys, ..self.header }.encode();
        }
        self
    }

    /// Sets the attributes of the messages, in order. Messages beyond the end of the list have none.
    ///
    /// In a batch of several messages, attributes and payloads together should not exceed
    /// [`BATCH_BYTES_MAX`].
    #[must_use]
    pub fn with_attributes(mut self, attributes: &[Attributes]) -> Self {
        if !attributes.iter().all(Attributes::is_empty) {
            let encode = |index| attributes.get(index).map_or_else(Bytes::new, Attributes::to_bytes);
            let attributes = (0..self.bodies.len()).map(encode).collect();
            self.header = Header { attributes, ..self.header }.encode();
        }
        self
    }

    /// Sets whether the batch has background priority. See [`Batch::is_bulk`].
    #[must_use]
    pub fn in_background(mut self, background: bool) -> Self {
        if background != self.header.background {
            self.header = Header { background, ..self.header }.encode();
        }
        self
    }

    /// Sets whether the batch is swarmed. See [`Batch::is_swarmed`].
    #[must_use]
    pub fn in_swarm(mut self, swarm: bool) -> Self {
        if swarm != self.header.swarm {
            self.header = Header { swarm, ..self.header }.encode();
        }
        self
    }

    /// Sets the [maximum delay](Batch::max_delay) of a live feed, which is encoded as at least a millisecond.
    #[must_use]
    pub fn with_max_delay(mut self, delay: Option<Duration>) -> Self {
        let max_delay_ms =
            delay.map_or(0, |delay| u32::try_from(delay.as_millis()).unwrap_or(u32::MAX).max(1));
        if max_delay_ms != self.header.max_delay_ms {
            self.header = Header { max_delay_ms, ..self.header }.encode();
        }
        self
    }

    /// Sets the batch's predecessor: the last message that the publisher sent in this channel before it
    /// restarted. See [`Batch::follows`].
    #[must_use]
    pub fn following(self, predecessor: Option<&Position>) -> Self {
        self.with_predecessor(predecessor.cloned().map(Predecessor::new).as_ref())
    }

    /// Like [`following`](Self::following), and also states whether an archive may have the message.
    #[must_use]
    pub fn with_predecessor(mut self, predecessor: Option<&Predecessor>) -> Self {
        if let Some(predecessor) = predecessor {
            let follows = predecessor.encode();
            let encoded = proto::BatchHeader { follows, ..Default::default() }.encode_to_vec().into();
            self.header = Header { encoded, ..self.header }.encode();
        }
        self
    }

    /// Returns the bytes that the batch's origin must sign.
    #[must_use]
    pub fn transcript(&self, mesh: &MeshId, stream: &StreamId) -> Transcript {
        transcript(mesh, stream, &self.header.encoded, self.bodies.iter().map(Body::hash))
    }

    /// Attaches the signature, which is `None` if the mesh runs without origin authentication.
    #[must_use]
    pub fn sign(self, signature: Option<Signature>) -> Batch {
        let Self { header, mut bodies } = self;
        let front = proto::Batch {
            header: header.encoded.clone(),
            signature: Signature::encode_optional(signature.as_ref()),
            ..Default::default()
        };
        // The bodies are the last field: each is a tag of one byte, a length, and the body.
        let field = |body: &Body| 1 + framed_len(body.as_slice().len());
        let mut encoded = Vec::with_capacity(front.encoded_len() + bodies.iter().map(field).sum::<usize>());
        front.encode_raw(&mut encoded);
        let mut end = encoded.len();
        for body in &bodies {
            encode_key(BODIES_FIELD, WireType::LengthDelimited, &mut encoded);
            encode_varint(body.as_slice().len() as u64, &mut encoded);
            encoded.extend_from_slice(body.as_slice());
        }
        let encoded = Bytes::from(encoded);
        // Point the bodies into the encoding, so that retaining the batch does not pin the caller's buffers.
        for body in &mut bodies {
            end += field(body);
            if let Body::Payload(payload) = body {
                *payload = encoded.slice(end - payload.len()..end);
            }
        }
        Batch::new(header, bodies, signature, encoded)
    }
}

/// A signed batch, as it is sent and retained.
///
/// Invariant: there is at least one message, the last sequence does not exceed the maximum, and the encoding
/// is exactly what the origin (or the forwarder that withheld bodies) produced.
#[derive(Clone)]
pub struct Batch {
    header: Header,
    bodies: Vec<Body>,
    totals: Totals,
    signature: Option<Signature>,
    encoded: Bytes,
    // Computed on first use.
    manifest: OnceLock<Arc<Manifest>>,
}

/// Cached totals over a batch's message bodies, such as their size. A forwarder reads these values several
/// times per batch.
#[derive(Clone, Copy, Default)]
struct Totals {
    bytes: u32,
    largest: u32,
    withheld: bool,
}

impl Totals {
    fn of(bodies: &[Body]) -> Self {
        bodies.iter().fold(Self::default(), |totals, body| match body {
            Body::Payload(payload) => {
                let bytes = u32::try_from(payload.len()).unwrap_or(u32::MAX);
                Self {
                    bytes: totals.bytes.saturating_add(bytes),
                    largest: totals.largest.max(bytes),
                    ..totals
                }
            }
            Body::Withheld(_) => Self { withheld: true, ..totals },
        })
    }
}

impl PartialEq for Batch {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl Eq for Batch {}

impl Batch {
    fn new(header: Header, bodies: Vec<Body>, signature: Option<Signature>, encoded: Bytes) -> Self {
        Self { header, totals: Totals::of(&bodies), bodies, signature, encoded, manifest: OnceLock::new() }
    }

    /// Returns the sequence of the first message.
    #[must_use]
    pub const fn first(&self) -> Sequence {
        self.header.first
    }

    /// Returns the sequence of the last message.
    #[must_use]
    pub fn last(&self) -> Sequence {
        self.header.first.plus(self.bodies.len() as u64 - 1)
    }

    /// Returns the number of messages, at least one.
    #[must_use]
    pub fn count(&self) -> usize {
        self.bodies.len()
    }

    /// Returns the publish time by the origin's wall clock, in ms since 1970. The time is only informative:
    /// messages within a stream are ordered by sequence number.
    #[must_use]
    pub const fn published_ms(&self) -> u64 {
        self.header.published_ms
    }

    /// Iterates over the bodies with their sequences, in order.
    pub fn messages(&self) -> impl Iterator<Item = (Sequence, &Body)> {
        let first = self.header.first;
        self.bodies.iter().enumerate().map(move |(index, body)| (first.plus(index as u64), body))
    }

    /// Returns the key of a message, if it has one.
    #[must_use]
    pub fn key(&self, sequence: Sequence) -> Option<&Bytes> {
        let index = u32::try_from(sequence.get().checked_sub(self.header.first.get())?).ok()?;
        let place = self.header.keys.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        Some(&self.header.keys[place].1)
    }

    /// Returns the id and the headers of a message. Attributes that the publisher encoded wrongly count as
    /// none.
    #[must_use]
    pub fn attributes(&self, sequence: Sequence) -> Attributes {
        let index =
            sequence.get().checked_sub(self.first().get()).and_then(|index| usize::try_from(index).ok());
        let encoded = index.and_then(|index| self.header.attributes.get(index));
        encoded.and_then(|encoded| Attributes::from_bytes(encoded)).unwrap_or_default()
    }

    /// Returns the encoded size of all messages' attributes in bytes.
    #[must_use]
    pub fn attribute_bytes(&self) -> usize {
        self.header.attributes.iter().map(Bytes::len).sum()
    }

    /// Returns the payload of a message, if it is in the batch and was not withheld.
    #[must_use]
    pub fn payload_of(&self, sequence: Sequence) -> Option<&Bytes> {
        let index = usize::try_from(sequence.get().checked_sub(self.header.first.get())?).ok()?;
        match self.bodies.get(index)? {
            Body::Payload(payload) => Some(payload),
            Body::Withheld(_) => None,
        }
    }

    /// Iterates over the sequences and keys of the keyed messages, in order.
    pub fn keys(&self) -> impl Iterator<Item = (Sequence, &Bytes)> {
        let first = self.header.first;
        self.header.keys.iter().map(move |(index, key)| (first.plus(u64::from(*index)), key))
    }

    /// Returns a copy of the batch that retains only the payload of message `sequence`. All other bodies are
    /// replaced by their hashes. The copy has its own allocation. Returns `None` if this batch lacks that
    /// payload.
    #[must_use]
    pub fn alone(&self, sequence: Sequence) -> Option<Self> {
        Self::decode(self.withhold(|other| other != sequence)?.encoded).ok()
    }

    /// Returns the batch's predecessor: the last message that the publisher sent in this channel before it
    /// restarted, according to the publisher. Only the first batch of a stream has this field.
    #[must_use]
    pub fn follows(&self) -> Option<Position> {
        self.predecessor().map(|predecessor| predecessor.position)
    }

    /// Like [`follows`](Self::follows), and also tells whether an archive may have the message.
    #[must_use]
    pub fn predecessor(&self) -> Option<Predecessor> {
        let encoded = (self.first().get() == 1).then(|| self.header.follows())?;
        Predecessor::decode(encoded)
    }

    /// Returns the signature, or `None` if the mesh runs without origin authentication.
    #[must_use]
    pub const fn signature(&self) -> Option<&Signature> {
        self.signature.as_ref()
    }

    /// Returns the bytes that the origin's signature must cover.
    #[must_use]
    pub fn transcript(&self, mesh: &MeshId, stream: &StreamId) -> Transcript {
        match self.manifest.get() {
            Some(manifest) => manifest.transcript(mesh, stream),
            None => transcript(mesh, stream, &self.header.encoded, self.bodies.iter().map(Body::hash)),
        }
    }

    /// Returns the manifest that verifies the chunks of a large message. Returns `None` unless the batch
    /// holds exactly one message above 32 KiB.
    #[must_use]
    pub fn manifest(&self) -> Option<&Arc<Manifest>> {
        match &self.bodies[..] {
            [Body::Payload(body)] if body.len() > INTERACTIVE_BODY_MAX => {
                let make = || Arc::new(Manifest::of(self.header.clone(), self.signature, body));
                Some(self.manifest.get_or_init(make))
            }
            _ => None,
        }
    }

    /// Creates the batch of a reassembled large message. The body starts at offset `body_at` of `encoded`,
    /// and extends to its end.
    pub(crate) fn assembled(manifest: Arc<Manifest>, encoded: Bytes, body_at: usize) -> Self {
        let (header, signature) = (manifest.header.clone(), manifest.signature().copied());
        let bodies = vec![Body::Payload(encoded.slice(body_at..))];
        Self { manifest: manifest.into(), ..Self::new(header, bodies, signature, encoded) }
    }

    /// Returns the memory used by the encoded bytes and by the decoded index of bodies, keys and attributes.
    /// For small messages, the index is the larger part. Allocator overhead is not included.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.encoded.len()
            + size_of_val(&self.bodies[..])
            + size_of_val(&self.header.keys[..])
            + size_of_val(&self.header.attributes[..])
    }

    /// Returns the encoded bytes, which are forwarded verbatim.
    #[must_use]
    pub const fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// Returns whether members offer and pull the batch instead of pushing it (docs/protocol.md section 4.17).
    #[must_use]
    pub const fn is_swarmed(&self) -> bool {
        self.header.swarm
    }

    /// Returns the delay beyond which members skip messages, if the stream is a live feed (docs/protocol.md section 4.20).
    #[must_use]
    pub fn max_delay(&self) -> Option<Duration> {
        (self.header.max_delay_ms > 0).then(|| Duration::from_millis(self.header.max_delay_ms.into()))
    }

    /// Returns whether the batch belongs on the bulk lane, because it is too large for the interactive lane,
    /// it is swarmed, or its channel has background priority.
    #[must_use]
    pub fn is_bulk(&self) -> bool {
        self.header.background
            || self.header.swarm
            || self.encoded.len() > INTERACTIVE_BODY_MAX + BATCH_BYTES_MAX
            || self.largest_payload() > INTERACTIVE_BODY_MAX
    }

    /// Returns whether the batch fits in one frame. Otherwise it is sent in chunks.
    #[must_use]
    pub const fn fits_frame(&self) -> bool {
        self.encoded.len() <= FRAMED_BODY_MAX + BATCH_OVERHEAD_MAX / 2
    }

    /// Returns the total size of the payloads in bytes.
    #[must_use]
    pub const fn payload_bytes(&self) -> usize {
        self.totals.bytes as usize
    }

    /// Returns the total size of the payloads and the attributes in bytes.
    #[must_use]
    pub fn content_bytes(&self) -> usize {
        self.payload_bytes() + self.attribute_bytes()
    }

    /// Returns the size of the largest payload in bytes.
    #[must_use]
    pub const fn largest_payload(&self) -> usize {
        self.totals.largest as usize
    }

    /// Returns whether every payload is present, with none withheld.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        !self.totals.withheld
    }

    /// Returns a copy in which the selected bodies are replaced by their hashes. The signature still
    /// verifies. Returns `None` if no payload would remain.
    #[must_use]
    pub fn withhold(&self, withheld: impl Fn(Sequence) -> bool) -> Option<Self> {
        let bodies: Vec<Body> = self
            .messages()
            .map(
                |(sequence, body)| {
                    if withheld(sequence) { Body::Withheld(body.hash()) } else { body.clone() }
                },
            )
            .collect();
        if !bodies.iter().any(|body| matches!(body, Body::Payload(_))) {
            return None;
        }
        let mut message = proto::Batch {
            header: self.header.encoded.clone(),
            signature: Signature::encode_optional(self.signature.as_ref()),
            ..Default::default()
        };
        for (index, body) in (0u32..).zip(&bodies) {
            message.bodies.push(match body {
                Body::Payload(payload) => payload.clone(),
                Body::Withheld(hash) => {
                    message.withheld.push(index);
                    Bytes::copy_from_slice(hash)
                }
            });
        }
        let encoded: Bytes = message.encode_to_vec().into();
        // Decoding makes it independent of this batch's buffer. It fails only for a large message.
        if let Ok(batch) = Self::decode(encoded.clone()) {
            return Some(batch);
        }
        let (header, signature) = (self.header.clone(), self.signature);
        Some(Self::new(header, bodies, signature, encoded))
    }

    /// Parses what [`encoded`](Self::encoded) returned. The signature is not checked.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn from_bytes(encoded: Bytes) -> Result<Self, DecodeError> {
        Self::decode_within(encoded, MESSAGE_MAX)
    }

    pub(crate) fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        Self::decode_within(encoded, FRAMED_BODY_MAX)
    }

    fn decode_within(encoded: Bytes, body_max: usize) -> Result<Self, DecodeError> {
        let (message, mut bodies) = split_bodies(&encoded, body_max)?;
        let header = Header::decode(message.header)?;
        limit("withheld", message.withheld.len(), bodies.len())?;
        if header.count as usize != bodies.len() {
            return Err(DecodeError::Invalid { field: "count", why: "not the number of bodies" });
        }
        let signature = Signature::decode_optional(&message.signature)?;
        for index in message.withheld {
            let slot = bodies
                .get_mut(index as usize)
                .ok_or(DecodeError::Invalid { field: "withheld", why: "no such body" })?;
            if let Body::Payload(hash) = slot {
                *slot = Body::Withheld(crate::id::array("withheld hash", hash)?);
            }
        }
        Ok(Self::new(header, bodies, signature, encoded))
    }
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Batch[{}..={}, {} bytes]", self.first(), self.last(), self.encoded.len())
    }
}

/// Decodes a batch, and returns its message bodies separately from the other fields. This is faster than the
/// generated protobuf decoder: it allocates the list of bodies once, and updates a reference count only once
/// per body.
fn split_bodies(encoded: &Bytes, body_max: usize) -> Result<(proto::Batch, Vec<Body>), DecodeError> {
    // Count before allocating: an empty body takes 2 bytes on the wire but 40 in memory.
    let count = count_field(encoded, BODIES_FIELD)?;
    limit("batch", count, BATCH_MESSAGES_MAX)?;
    let (mut message, mut bodies) = (proto::Batch::default(), Vec::with_capacity(count));
    let mut rest = &encoded[..];
    while !rest.is_empty() {
        let (field, wire_type) = decode_key(&mut rest)?;
        if field != BODIES_FIELD {
            let mut shared = encoded.slice(encoded.len() - rest.len()..);
            message.merge_field(field, wire_type, &mut shared, DecodeContext::default())?;
            rest = &encoded[encoded.len() - shared.len()..];
            continue;
        }
        check_wire_type(WireType::LengthDelimited, wire_type)?;
        let length = usize::try_from(decode_varint(&mut rest)?).unwrap_or(usize::MAX);
        limit("body", length, body_max)?;
        let (body, after) =
            rest.split_at_checked(length).ok_or(DecodeError::Invalid { field: "body", why: "truncated" })?;
        bodies.push(Body::Payload(encoded.slice_ref(body)));
        rest = after;
    }
    Ok((message, bodies))
}

pub(crate) fn transcript(
    mesh: &MeshId,
    stream: &StreamId,
    header: &[u8],
    bodies: impl IntoIterator<Item = [u8; 32], IntoIter: ExactSizeIterator>,
) -> Transcript {
    let mut transcript = Transcript::new(CONTEXT, Some(mesh));
    transcript.stream(stream);
    transcript.part(header);
    let bodies = bodies.into_iter();
    transcript.reserve_parts(bodies.len(), blake3::OUT_LEN);
    for hash in bodies {
        transcript.part(&hash);
    }
    transcript
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Epoch, NodeId};
    use crate::limits::KEY_MAX;
    use crate::name::ChannelName;

    fn stream() -> StreamId {
        StreamId {
            origin: NodeId::from_bytes([3; 32]),
            epoch: Epoch::new(9).unwrap(),
            channel: ChannelName::new("chat").unwrap(),
        }
    }

    fn batch(payloads: &[&str]) -> UnsignedBatch {
        let payloads = payloads.iter().map(|p| Bytes::copy_from_slice(p.as_bytes())).collect();
        UnsignedBatch::new(Sequence::new(5).unwrap(), 77, payloads).unwrap()
    }

    #[test]
    fn batch_round_trips_with_unchanged_transcript() {
        let mesh = MeshId::from_bytes([1; 32]);
        let unsigned = batch(&["a", "", "ccc"]);
        let before = unsigned.transcript(&mesh, &stream());
        let sent = unsigned.sign(Some(Signature::from_bytes([7; 64])));
        let received = Batch::decode(sent.encoded().clone()).unwrap();
        assert_eq!(received, sent);
        assert_eq!(received.transcript(&mesh, &stream()), before);
        assert_eq!((received.first().get(), received.last().get()), (5, 7));
    }

    #[test]
    fn a_withheld_body_leaves_the_transcript_unchanged() {
        let mesh = MeshId::from_bytes([1; 32]);
        let sent = batch(&["secret", "plain"]).sign(None);
        let relayed = sent.withhold(|sequence| sequence.get() == 5).unwrap();
        let received = Batch::decode(relayed.encoded().clone()).unwrap();
        assert_eq!(received, relayed);
        assert!(matches!(received.messages().next(), Some((_, Body::Withheld(_)))));
        assert_eq!(received.transcript(&mesh, &stream()), sent.transcript(&mesh, &stream()));
        assert_eq!(sent.withhold(|_| true), None, "nothing is left to send");
    }

    #[test]
    fn any_change_of_mesh_stream_or_body_changes_the_transcript() {
        let mesh = MeshId::from_bytes([1; 32]);
        let base = batch(&["a", "b"]).transcript(&mesh, &stream());
        let other_channel = StreamId { channel: ChannelName::new("chat2").unwrap(), ..stream() };
        let others = [
            batch(&["a", "b"]).transcript(&MeshId::from_bytes([2; 32]), &stream()),
            batch(&["a", "b"]).transcript(&mesh, &other_channel),
            batch(&["ab", ""]).transcript(&mesh, &stream()),
            batch(&["b", "a"]).transcript(&mesh, &stream()),
        ];
        assert!(others.iter().all(|other| *other != base));
    }

    #[test]
    fn message_keys_are_signed_and_remain_when_other_bodies_are_replaced_by_hashes() {
        let mesh = MeshId::from_bytes([1; 32]);
        let keyed = |key: &'static str| {
            batch(&["a", "b", "c"]).with_keys(vec![(0, "x".into()), (2, Bytes::from_static(key.as_bytes()))])
        };
        assert_ne!(keyed("y").transcript(&mesh, &stream()), keyed("z").transcript(&mesh, &stream()));
        let sent = keyed("y").sign(Some(Signature::from_bytes([7; 64])));
        let received = Batch::decode(sent.encoded().clone()).unwrap();
        assert_eq!(received, sent);
        let alone = received.alone(Sequence::new(7).unwrap()).unwrap();
        assert_eq!(alone.transcript(&mesh, &stream()), sent.transcript(&mesh, &stream()));
        assert_eq!((alone.payload_bytes(), alone.key(Sequence::new(7).unwrap())), (1, Some(&"y".into())));
        assert_eq!(received.key(Sequence::new(6).unwrap()), None);
        assert!(received.alone(Sequence::new(9).unwrap()).is_none());
    }

    #[test]
    fn batch_decoder_ignores_invalid_message_keys() {
        let check = |keys: Vec<(u32, Bytes)>| {
            let sent = batch(&["a", "b"]).with_keys(keys).sign(None);
            assert_eq!(Batch::decode(sent.encoded().clone()).unwrap().keys().count(), 0);
        };
        check(vec![(2, "beyond".into())]);
        check(vec![(1, "x".into()), (0, "y".into())]);
        check(vec![(0, Bytes::new())]);
        check(vec![(0, vec![1; KEY_MAX + 1].into())]);
        check(vec![(0, "x".into()); 3]);
    }

    #[test]
    fn background_batch_stays_on_the_bulk_lane_when_it_is_forwarded() {
        let batch = || UnsignedBatch::new(Sequence::ZERO.next(), 7, vec![Bytes::from_static(b"x")]).unwrap();
        let keys = vec![(0, Bytes::from_static(b"key"))];
        for batch in
            [batch().in_background(true).with_keys(keys.clone()), batch().with_keys(keys).in_background(true)]
        {
            let passed_on = Batch::decode(batch.sign(None).encoded().clone()).unwrap();
            assert!(passed_on.is_bulk());
            assert_eq!(passed_on.keys().count(), 1);
        }
        assert!(!batch().sign(None).is_bulk());
        assert_eq!(batch().in_background(false), batch());
    }

    #[test]
    fn inconsistent_batches_are_rejected() {
        let decode = |message: &proto::Batch| Batch::decode(message.encode_to_vec().into());
        let header = |first, count| -> Bytes {
            proto::BatchHeader { first, count, ..Default::default() }.encode_to_vec().into()
        };
        let bodies = vec![Bytes::from_static(b"x")];
        for (first, count) in [(0, 1), (1, 0), (1, 2), (u64::MAX, 1), (crate::limits::SEQUENCE_MAX + 1, 1)] {
            let message =
                proto::Batch { header: header(first, count), bodies: bodies.clone(), ..Default::default() };
            assert!(decode(&message).is_err(), "first {first} count {count}");
        }
        let message = proto::Batch { header: header(1, 1), bodies, withheld: vec![4], ..Default::default() };
        assert!(decode(&message).is_err());
    }
}
