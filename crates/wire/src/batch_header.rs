//! The signed header of a batch: its sequence numbers, its publish time, and the keys and attributes of its
//! messages.
//!
//! Invalid keys and attributes are ignored instead of causing an error, because an error would blame the
//! neighbor that forwarded the batch. Only the batch's origin is at fault, and the neighbor may not have
//! parsed them.

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};

use crate::error::DecodeError;
use crate::frame::count_field;
use crate::generated as proto;
use crate::id::Sequence;
use crate::limits::{BATCH_MESSAGES_MAX, KEY_MAX, KEYED_BATCH_MAX};

/// Field number of `BatchKeys.keys` and of `BatchAttributes.messages`.
const ENTRIES_FIELD: u32 = 1;
/// Numbers and types of the fields of `BatchHeader` from `follows` on, which some releases do not parse.
const LATER_FIELDS: [(u32, WireType); 4] = [
    (6, WireType::LengthDelimited),
    (7, WireType::LengthDelimited),
    (8, WireType::Varint),
    (9, WireType::Varint),
];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) encoded: Bytes,
    pub(crate) first: Sequence,
    pub(crate) count: u32,
    pub(crate) published_ms: u64,
    // By index, ascending.
    pub(crate) keys: Vec<(u32, Bytes)>,
    // The encoded attributes of each message, which only a delivery parses. Empty if no message has any.
    pub(crate) attributes: Box<[Bytes]>,
    pub(crate) background: bool,
    pub(crate) swarm: bool,
    pub(crate) max_delay_ms: u32,
}

impl Header {
    pub(crate) fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let proto::BatchHeader {
            first,
            count,
            published_ms,
            keys,
            background,
            attributes,
            swarm,
            max_delay_ms,
            ..
        } = decode_fields(encoded.clone())?;
        let first = Sequence::decode("first", first)?;
        if first == Sequence::ZERO {
            return Err(DecodeError::Invalid { field: "first", why: "sequences begin at 1" });
        }
        if count == 0 {
            return Err(DecodeError::Invalid { field: "count", why: "zero" });
        }
        Sequence::decode("last", first.get() + u64::from(count) - 1)?;
        let keys = decode_keys(&keys, count as usize);
        let attributes = split_attributes(attributes, count as usize);
        Ok(Self { encoded, first, count, published_ms, keys, attributes, background, swarm, max_delay_ms })
    }

    /// Returns the encoded `follows` field of the batch header. The field names the last message that the
    /// publisher sent in this channel before it restarted. It is decoded on demand, because few batches have
    /// it.
    pub(crate) fn follows(&self) -> Bytes {
        decode_fields(self.encoded.clone()).map_or_default(|header| header.follows)
    }

    /// Re-encodes the header from its current fields.
    pub(crate) fn encode(mut self) -> Self {
        let listed = |(index, key): &(u32, Bytes)| proto::BatchKey { index: *index, key: key.clone() };
        let listed = proto::BatchKeys { keys: self.keys.iter().map(listed).collect() };
        let header = proto::BatchHeader {
            first: self.first.get(),
            count: self.count,
            published_ms: self.published_ms,
            keys: listed.encode_to_vec().into(),
            background: self.background,
            swarm: self.swarm,
            max_delay_ms: self.max_delay_ms,
            follows: self.follows(),
            attributes: proto::BatchAttributes { messages: self.attributes.to_vec() }.encode_to_vec().into(),
        };
        self.encoded = header.encode_to_vec().into();
        self
    }
}

/// Decodes the fields of a header. Skips one of the [`LATER_FIELDS`] if it has the wrong wire type, as the
/// releases do that forward it unread.
fn decode_fields(mut rest: Bytes) -> Result<proto::BatchHeader, DecodeError> {
    let mut header = proto::BatchHeader::default();
    while !rest.is_empty() {
        let (field, wire_type) = decode_key(&mut rest)?;
        if LATER_FIELDS.iter().any(|(later, expected)| field == *later && wire_type != *expected) {
            skip_field(wire_type, field, &mut rest, DecodeContext::default())?;
        } else {
            header.merge_field(field, wire_type, &mut rest, DecodeContext::default())?;
        }
    }
    Ok(header)
}

fn decode_keys(encoded: &Bytes, count: usize) -> Vec<(u32, Bytes)> {
    let few = |listed: usize| listed <= count && count <= KEYED_BATCH_MAX;
    if encoded.is_empty() || !count_field(encoded, ENTRIES_FIELD).is_ok_and(few) {
        return Vec::new();
    }
    let Ok(message) = proto::BatchKeys::decode(encoded.clone()) else { return Vec::new() };
    let keys = message.keys.into_iter().map(|key| (key.index, key.key));
    let valid = |(index, key): &(u32, Bytes)| (*index as usize) < count && (1..=KEY_MAX).contains(&key.len());
    let keys: Vec<(u32, Bytes)> = keys.filter(valid).collect();
    if keys.is_sorted_by(|(a, _), (b, _)| a < b) { keys } else { Vec::new() }
}

fn split_attributes(encoded: Bytes, count: usize) -> Box<[Bytes]> {
    // Count before allocating: an empty entry takes 2 bytes on the wire but 32 in memory.
    if count > BATCH_MESSAGES_MAX || count_field(&encoded, ENTRIES_FIELD) != Ok(count) {
        return Box::default();
    }
    proto::BatchAttributes::decode(encoded).unwrap_or_default().messages.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{FRAMED_BODY_MAX, HEADER_OVERHEAD, HEADERS_MAX, MESSAGE_ID_MAX, SEQUENCE_MAX};
    use crate::{
        Attributes, Batch, ChannelName, Epoch, MeshId, MessageId, NodeId, Position, Signature, StreamId,
        UnsignedBatch,
    };

    fn stream() -> StreamId {
        let channel = ChannelName::new(&"c".repeat(127)).unwrap();
        StreamId { origin: NodeId::from_bytes([3; 32]), epoch: Epoch::new(SEQUENCE_MAX).unwrap(), channel }
    }

    fn with_id(id: &str) -> Attributes {
        Attributes { id: MessageId::new(id).ok(), ..Attributes::NONE }
    }

    #[test]
    fn attributes_are_signed_and_survive_withholding() {
        let plain = || UnsignedBatch::new(Sequence::ZERO.next(), 7, vec!["a".into(), "b".into()]).unwrap();
        let batch = |id| plain().with_attributes(&[Attributes::NONE, with_id(id)]).in_background(true);
        let transcript = |id| batch(id).transcript(&MeshId::from_bytes([1; 32]), &stream());
        assert_ne!(transcript("x"), transcript("y"));

        let received = Batch::decode(batch("x").sign(None).encoded().clone()).unwrap();
        let alone = received.alone(received.last()).unwrap();
        assert_eq!(alone.attributes(alone.first()), Attributes::NONE);
        assert_eq!(alone.attributes(alone.last()), with_id("x"));
        assert_eq!(plain().with_attributes(&[Attributes::NONE, Attributes::NONE]), plain());
    }

    #[test]
    fn invalid_attributes_are_ignored() {
        let check = |field: &[u8]| {
            let header = proto::BatchHeader { first: 1, count: 1, ..Default::default() }.encode_to_vec();
            let header = [&header, field].concat().into();
            let batch = proto::Batch { header, bodies: vec!["a".into()], ..Default::default() };
            let batch = Batch::decode(batch.encode_to_vec().into()).unwrap();
            assert_eq!(batch.attributes(batch.first()), Attributes::NONE, "{field:?}");
        };
        let list = |messages: Vec<Bytes>| {
            let attributes = proto::BatchAttributes { messages }.encode_to_vec().into();
            proto::BatchHeader { attributes, ..Default::default() }.encode_to_vec()
        };
        check(&[7 << 3, 1]);
        check(&[6 << 3, 1]);
        check(&[7 << 3 | 2, 1, 0xff]);
        check(&list(vec![with_id("x").to_bytes(); 2]));
        check(&list(vec![vec![1 << 3 | 2, 1, 0xff].into()]));
        let long = proto::MessageAttributes { id: "i".repeat(MESSAGE_ID_MAX + 1), ..Default::default() };
        check(&list(vec![long.encode_to_vec().into()]));
    }

    /// Every release sends a batch in one frame only up to the size that `fits_frame` accepts.
    #[test]
    fn largest_framed_message_with_every_field_fits_a_frame() {
        let mut attributes = Attributes { is_republished: true, ..with_id(&"i".repeat(MESSAGE_ID_MAX)) };
        // Names and values of 128 bytes have the longest encoding for their size.
        for _ in 0..14 {
            attributes.headers.append("n".repeat(128), "v".repeat(128)).unwrap();
        }
        let rest = HEADERS_MAX - attributes.headers.size() - 128 - HEADER_OVERHEAD;
        attributes.headers.append("n".repeat(128), "v".repeat(rest)).unwrap();
        let predecessor = Position { stream: stream(), contiguous: Sequence::new(SEQUENCE_MAX).unwrap() };
        let mut predecessor = crate::Predecessor::new(predecessor);
        predecessor.is_archived = true;
        let batch =
            UnsignedBatch::new(Sequence::ZERO.next(), u64::MAX, vec![vec![0; FRAMED_BODY_MAX].into()])
                .unwrap()
                .with_keys(vec![(0, vec![1; KEY_MAX].into())])
                .with_attributes(std::slice::from_ref(&attributes))
                .with_predecessor(Some(&predecessor))
                .in_background(true)
                .sign(Some(Signature::from_bytes([7; 64])));
        assert!(batch.fits_frame(), "{batch:?}");
        assert_eq!(Batch::decode(batch.encoded().clone()).unwrap().attributes(batch.first()), attributes);
    }
}
