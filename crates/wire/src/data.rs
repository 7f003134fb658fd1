//! The frames that carry broadcast messages, and their encoding. Reliable and hop-limited messages use a
//! link's data lanes, which are unidirectional QUIC streams. Volatile messages use QUIC datagrams.
//!
//! To save space, a lane sends the full id of a message stream only once, and a small dictionary index
//! afterwards. Each lane has its own dictionary: [`LaneEncoder`] fills it, and [`LaneDecoder`] mirrors it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::{encode_varint, encoded_len_varint};

use crate::aside::{Aside, AsideKind};
use crate::batch::Batch;
use crate::error::DecodeError;
use crate::frame::{encode_framed, framed_len};
use crate::generated as proto;
use crate::id::LinkNumber;
use crate::large::{Chunk, Large};
use crate::limits::{DICTIONARY_MAX, HOP_COUNT_MAX, HOPS_MAX};
use crate::stream::StreamId;
use crate::tree::Route;

/// One of a link's two lanes for broadcast messages. Each is a unidirectional QUIC stream, separate from the
/// link's control stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DataLane {
    /// Messages of ordinary size.
    Interactive,
    /// The lane for large messages, which keeps them from delaying messages of ordinary size.
    Bulk,
}

/// The first frame of a unidirectional stream, which identifies its link and lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneHeader {
    /// The link number from the link's `Welcome`.
    pub link: LinkNumber,
    /// The lane.
    pub lane: DataLane,
}

impl LaneHeader {
    /// Maximum size of an encoded lane header in bytes, excluding the length prefix. The header holds only
    /// two small numbers and their protobuf tags.
    pub const LIMIT: usize = 16;

    /// Encodes the header with its length prefix.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let lane = match self.lane {
            DataLane::Interactive => proto::Lane::Interactive,
            DataLane::Bulk => proto::Lane::Bulk,
        };
        encode_framed(&proto::LaneHeader { link_number: self.link.0, lane: lane.into() })
    }

    /// Decodes the header from the body of a frame.
    ///
    /// # Errors
    /// [`DecodeError`] if it is not a valid header.
    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let header = proto::LaneHeader::decode(body)?;
        let lane = match proto::Lane::try_from(header.lane) {
            Ok(proto::Lane::Interactive) => DataLane::Interactive,
            Ok(proto::Lane::Bulk) => DataLane::Bulk,
            Ok(proto::Lane::Unspecified) | Err(_) => {
                return Err(DecodeError::Invalid { field: "lane", why: "unknown" });
            }
        };
        Ok(Self { link: LinkNumber(header.link_number), lane })
    }
}

/// A batch in transit on one link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flood {
    /// Origin, epoch and channel.
    pub stream: StreamId,
    /// Number of links traversed before this one. Capped at 65,535 when decoded.
    pub hops: u32,
    /// The route along which the batch is forwarded.
    pub route: Route,
    /// The batch, forwarded verbatim and shared by all outgoing links.
    pub batch: Arc<Batch>,
}

impl Flood {
    /// Returns whether the frame is bulk data or history. Such frames use the bulk lane, so that they do not
    /// delay live messages.
    #[must_use]
    pub fn is_bulk(&self) -> bool {
        self.batch.is_bulk() || self.route == Route::History
    }
}

/// A hop-limited message in transit on one link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Local {
    /// Number of further links that the message may traverse; at most 64.
    pub hops_left: u32,
    /// Number of links traversed before this one. Capped at 65,535 when decoded.
    pub hops: u32,
    /// The message, forwarded verbatim.
    pub message: Aside,
}

/// A volatile message in transit on one link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volatile {
    /// Remaining time to live, in ms.
    pub remaining_ms: u32,
    /// Number of links traversed before this one. Capped at 65,535 when decoded.
    pub hops: u32,
    /// The message, forwarded verbatim.
    pub message: Aside,
}

/// A frame on a data lane or in a datagram.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataFrame {
    /// A batch, on either data lane.
    Flood(Flood),
    /// A hop-limited message, on the interactive lane.
    Local(Local),
    /// A volatile message, in a datagram.
    Volatile(Volatile),
    /// The manifest of a large message, on the bulk lane. Requires
    /// [`Features::LARGE_MESSAGES`](crate::Features::LARGE_MESSAGES).
    Large(Large),
    /// A chunk of a large message, on the bulk lane. Requires `Features::LARGE_MESSAGES`.
    Chunk(Chunk),
}

impl DataFrame {
    /// Returns the data lane on which this frame is sent. The result does not apply to a volatile message,
    /// which is always sent in a datagram.
    #[must_use]
    pub fn lane(&self) -> DataLane {
        match self {
            Self::Flood(flood) if flood.is_bulk() => DataLane::Bulk,
            Self::Large(_) | Self::Chunk(_) => DataLane::Bulk,
            Self::Flood(_) | Self::Local(_) | Self::Volatile(_) => DataLane::Interactive,
        }
    }

    /// Returns the frame's encoded length in bytes without encoding it, for network simulation. Assumes that
    /// the frame refers to its message stream by a one-byte index that the lane has already defined. Excludes
    /// the link number of a datagram.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Flood(flood) => {
                let fields = proto::Flood {
                    stream: 1,
                    define: None,
                    hops: flood.hops,
                    route: flood.route.to_proto(),
                    batch: Bytes::new(),
                };
                let batch = flood.batch.encoded().len();
                let inner = fields.encoded_len() + 1 + prost::length_delimiter_len(batch) + batch;
                framed_len(1 + framed_len(inner))
            }
            Self::Local(local) => {
                let (content, signature) = local.message.encoded();
                let local = proto::Local { hops_left: local.hops_left, hops: local.hops, content, signature };
                framed_len(1 + framed_len(local.encoded_len()))
            }
            Self::Volatile(volatile) => {
                let (content, signature) = volatile.message.encoded();
                let (remaining_ms, hops) = (volatile.remaining_ms, volatile.hops);
                1 + framed_len(proto::Volatile { remaining_ms, hops, content, signature }.encoded_len())
            }
            Self::Large(large) => framed_len(2 + framed_len(large.to_proto(1, None).encoded_len())),
            Self::Chunk(chunk) => {
                let inner = chunk.head(1, None).encoded_len() + 1 + framed_len(chunk.data.len());
                framed_len(2 + framed_len(inner))
            }
        }
    }
}

/// An encoded data frame, split into a small per-link head and a body. The split lets all links share one
/// copy of the body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedFrame {
    /// The per-link part: length, hop fields and stream index.
    pub head: Bytes,
    /// The part of the frame that is the same on every link: the encoded batch or message. All links share it
    /// without copying.
    pub body: Bytes,
}

impl EncodedFrame {
    /// Returns the size on the wire, in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.head.len() + self.body.len()
    }

    /// Returns whether the frame has no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.head.is_empty() && self.body.is_empty()
    }
}

impl From<Bytes> for EncodedFrame {
    fn from(head: Bytes) -> Self {
        Self { head, body: Bytes::new() }
    }
}

/// Encodes the frames of one data lane, in the order they are sent.
///
/// The encoder replaces each stream id with an index into a dictionary, which the receiver rebuilds from the
/// frames. The caller must therefore send every encoded frame, or the two dictionaries diverge.
#[derive(Debug, Default)]
pub struct LaneEncoder {
    indexes: BTreeMap<StreamId, u32>,
    // In order of definition; the oldest index is reused when the dictionary is full.
    defined: VecDeque<StreamId>,
}

impl LaneEncoder {
    /// Creates an encoder for a new lane.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Encodes a frame. Returns `None` for a volatile message, which is sent in a datagram.
    pub fn encode(&mut self, frame: &DataFrame) -> Option<EncodedFrame> {
        match frame {
            DataFrame::Flood(flood) => Some(self.flood(flood)),
            DataFrame::Local(local) => Some(self.local(local)),
            DataFrame::Large(large) => Some(self.large(large)),
            DataFrame::Chunk(chunk) => Some(self.chunk(chunk)),
            DataFrame::Volatile(_) => None,
        }
    }

    /// Encodes a flood frame without copying the batch.
    pub fn flood(&mut self, flood: &Flood) -> EncodedFrame {
        let (index, define) = self.index(&flood.stream);
        let route = flood.route.to_proto();
        let fields = proto::Flood { stream: index, define, hops: flood.hops, route, batch: Bytes::new() };
        encode_with_shared_body(DATA_FLOOD_TAG, &fields, flood.batch.encoded())
    }

    /// Encodes the manifest frame of a large message.
    pub fn large(&mut self, large: &Large) -> EncodedFrame {
        let (index, define) = self.index(&large.stream);
        let large = proto::data_frame::Kind::Large(large.to_proto(index, define));
        encode_framed(&proto::DataFrame { kind: Some(large) }).into()
    }

    /// Encodes a chunk frame without copying its data.
    pub fn chunk(&mut self, chunk: &Chunk) -> EncodedFrame {
        let (index, define) = self.index(&chunk.stream);
        encode_with_shared_body(DATA_CHUNK_TAG, &chunk.head(index, define), &chunk.data)
    }

    /// Encodes a hop-limited message.
    #[must_use]
    pub fn local(&self, local: &Local) -> EncodedFrame {
        let (content, signature) = local.message.encoded();
        let local = proto::Local { hops_left: local.hops_left, hops: local.hops, content, signature };
        encode_framed(&proto::DataFrame { kind: Some(proto::data_frame::Kind::Local(local)) }).into()
    }

    fn index(&mut self, stream: &StreamId) -> (u32, Option<proto::Stream>) {
        if let Some(index) = self.indexes.get(stream) {
            return (*index, None);
        }
        let index = if self.indexes.len() < DICTIONARY_MAX as usize {
            u32::try_from(self.indexes.len()).unwrap_or(DICTIONARY_MAX)
        } else {
            let oldest = self.defined.pop_front();
            oldest.and_then(|oldest| self.indexes.remove(&oldest)).unwrap_or(0)
        };
        self.indexes.insert(stream.clone(), index);
        self.defined.push_back(stream.clone());
        (index, Some(stream.to_proto()))
    }
}

/// The protobuf tag of `Flood.batch` and of `Chunk.data`: field 15, length-delimited.
const BODY_TAG: u32 = 15 << 3 | 2;
/// The protobuf tag of `DataFrame.flood`: field 1, length-delimited.
const DATA_FLOOD_TAG: u32 = 1 << 3 | 2;
/// The protobuf tag of `DataFrame.chunk`: field 21, length-delimited.
const DATA_CHUNK_TAG: u32 = 21 << 3 | 2;

/// Encodes a data frame by hand so that `body`, which must be the last field, is shared instead of copied.
fn encode_with_shared_body(kind: u32, fields: &impl prost::Message, body: &Bytes) -> EncodedFrame {
    let inner = fields.encoded_len() + encoded_len_varint(u64::from(BODY_TAG)) + framed_len(body.len());
    let frame = encoded_len_varint(u64::from(kind)) + framed_len(inner);
    // An exact capacity lets it convert to `Bytes` without a second allocation.
    let mut head = Vec::with_capacity(framed_len(frame) - body.len());
    for number in [frame as u64, u64::from(kind), inner as u64] {
        encode_varint(number, &mut head);
    }
    fields.encode_raw(&mut head);
    encode_varint(u64::from(BODY_TAG), &mut head);
    encode_varint(body.len() as u64, &mut head);
    EncodedFrame { head: head.into(), body: body.clone() }
}

/// Decodes the frames of one data lane, in the order they arrive.
///
/// # Limits
/// The stream dictionary holds at most 4096 entries. Defining an index beyond that limit is an error.
#[derive(Debug, Default)]
pub struct LaneDecoder {
    streams: Vec<StreamId>,
}

impl LaneDecoder {
    /// Creates a decoder for a new lane.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Decodes a frame from its body, without the length prefix. Payloads share the memory of `body`.
    ///
    /// # Errors
    /// [`DecodeError`] if it is not valid on a data lane. The lane is then unusable.
    pub fn decode(&mut self, body: Bytes) -> Result<DataFrame, DecodeError> {
        match proto::DataFrame::decode(body)?.kind.ok_or(DecodeError::Missing("data frame"))? {
            proto::data_frame::Kind::Flood(flood) => {
                let stream = self.stream(flood.stream, flood.define.as_ref())?;
                let batch = Arc::new(Batch::decode(flood.batch)?);
                let (hops, route) = (flood.hops.min(HOP_COUNT_MAX), Route::from_proto(flood.route));
                Ok(DataFrame::Flood(Flood { stream, hops, route, batch }))
            }
            proto::data_frame::Kind::Local(local) => {
                let message = Aside::decode(AsideKind::Local, local.content, &local.signature)?;
                if local.hops_left > HOPS_MAX {
                    return Err(DecodeError::Invalid { field: "hops_left", why: "above 64" });
                }
                let hops = local.hops.min(HOP_COUNT_MAX);
                Ok(DataFrame::Local(Local { hops_left: local.hops_left, hops, message }))
            }
            proto::data_frame::Kind::Large(large) => {
                let stream = self.stream(large.stream, large.define.as_ref())?;
                Large::from_proto(stream, large).map(DataFrame::Large)
            }
            proto::data_frame::Kind::Chunk(chunk) => {
                let stream = self.stream(chunk.stream, chunk.define.as_ref())?;
                Chunk::from_proto(stream, chunk).map(DataFrame::Chunk)
            }
            proto::data_frame::Kind::Volatile(_) => {
                Err(DecodeError::Invalid { field: "data frame", why: "volatile outside a datagram" })
            }
        }
    }

    fn stream(&mut self, index: u32, define: Option<&proto::Stream>) -> Result<StreamId, DecodeError> {
        let slot = index as usize;
        if let Some(define) = define {
            let stream = StreamId::from_proto(define)?;
            if slot < self.streams.len() {
                self.streams[slot] = stream.clone();
            } else if slot == self.streams.len() && index < DICTIONARY_MAX {
                self.streams.push(stream.clone());
            } else {
                return Err(DecodeError::UndefinedStream(index));
            }
            return Ok(stream);
        }
        self.streams.get(slot).cloned().ok_or(DecodeError::UndefinedStream(index))
    }
}

/// Encodes a datagram: the link number, then one volatile message.
#[must_use]
pub fn encode_datagram(link: LinkNumber, volatile: &Volatile) -> Bytes {
    let (content, signature) = volatile.message.encoded();
    let message =
        proto::Volatile { remaining_ms: volatile.remaining_ms, hops: volatile.hops, content, signature };
    let frame = proto::DataFrame { kind: Some(proto::data_frame::Kind::Volatile(message)) };
    let mut buffer = BytesMut::with_capacity(frame.encoded_len() + 5);
    encode_varint(u64::from(link.0), &mut buffer);
    frame.encode_raw(&mut buffer);
    buffer.freeze()
}

/// Splits a datagram into its link number and the rest, which [`decode_volatile`] takes.
///
/// # Errors
/// [`DecodeError`] if it does not begin with a link number.
pub fn split_datagram(mut datagram: Bytes) -> Result<(LinkNumber, Bytes), DecodeError> {
    let number = prost::encoding::decode_varint(&mut datagram)?;
    let number =
        u32::try_from(number).map_err(|_| DecodeError::Invalid { field: "link number", why: "too large" })?;
    let rest = datagram.copy_to_bytes(datagram.remaining());
    Ok((LinkNumber(number), rest))
}

/// Decodes the volatile message in a datagram, after its link number was removed.
///
/// # Errors
/// [`DecodeError`] if it is not a valid volatile message.
pub fn decode_volatile(body: Bytes) -> Result<Volatile, DecodeError> {
    match proto::DataFrame::decode(body)?.kind {
        Some(proto::data_frame::Kind::Volatile(v)) => Ok(Volatile {
            remaining_ms: v.remaining_ms,
            hops: v.hops.min(HOP_COUNT_MAX),
            message: Aside::decode(AsideKind::Volatile, v.content, &v.signature)?,
        }),
        _ => Err(DecodeError::Invalid { field: "datagram", why: "not a volatile message" }),
    }
}
