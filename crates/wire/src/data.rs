//! Data lanes: floods and hop-limited messages on uni streams, volatile ones in datagrams.
//!
//! A stream is named in full once per lane and by a small index afterwards. The dictionary
//! belongs to one QUIC stream: [`LaneEncoder`] fills it, [`LaneDecoder`] mirrors it.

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

/// A data lane of a link. The control lane is the bidirectional stream itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DataLane {
    /// Messages of ordinary size.
    Interactive,
    /// Large messages, which must not delay the others.
    Bulk,
}

/// The first frame of a uni stream: whose lane it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneHeader {
    /// The link, as its Welcome numbered it.
    pub link: LinkNumber,
    /// The lane.
    pub lane: DataLane,
}

impl LaneHeader {
    /// Longest encoded header in bytes, its length prefix apart: two small numbers and their tags.
    pub const LIMIT: usize = 16;

    /// The header as a complete frame.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let lane = match self.lane {
            DataLane::Interactive => proto::Lane::Interactive,
            DataLane::Bulk => proto::Lane::Bulk,
        };
        encode_framed(&proto::LaneHeader { link_number: self.link.0, lane: lane.into() })
    }

    /// The header from the body of a frame.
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

/// A batch on its way over one link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flood {
    /// Origin, epoch and channel.
    pub stream: StreamId,
    /// Links travelled before this one; what arrives is at most 65,535.
    pub hops: u32,
    /// Along which links it goes on.
    pub route: Route,
    /// The batch, passed on verbatim and shared by every link it goes to.
    pub batch: Arc<Batch>,
}

impl Flood {
    /// Whether it belongs on the bulk lane, where nothing that is said now waits behind it: a
    /// large body, or history.
    #[must_use]
    pub fn is_bulk(&self) -> bool {
        self.batch.is_bulk() || self.route == Route::History
    }
}

/// A hop-limited message on its way over one link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Local {
    /// Links it may still travel after this one; at most 64.
    pub hops_left: u32,
    /// Links travelled before this one; what arrives is at most 65,535.
    pub hops: u32,
    /// The message, passed on verbatim.
    pub message: Aside,
}

/// A volatile message on its way over one link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volatile {
    /// How long it is still worth forwarding, in ms.
    pub remaining_ms: u32,
    /// Links travelled before this one; what arrives is at most 65,535.
    pub hops: u32,
    /// The message, passed on verbatim.
    pub message: Aside,
}

/// What travels on a data lane or in a datagram.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataFrame {
    /// On a data lane.
    Flood(Flood),
    /// On the interactive lane.
    Local(Local),
    /// In a datagram.
    Volatile(Volatile),
    /// On the bulk lane. This and the next one only on links with
    /// [`Features::LARGE_MESSAGES`](crate::Features::LARGE_MESSAGES).
    Large(Large),
    /// On the bulk lane.
    Chunk(Chunk),
}

impl DataFrame {
    /// The lane it belongs on; a volatile message travels in a datagram instead.
    #[must_use]
    pub fn lane(&self) -> DataLane {
        match self {
            Self::Flood(flood) if flood.is_bulk() => DataLane::Bulk,
            Self::Large(_) | Self::Chunk(_) => DataLane::Bulk,
            Self::Flood(_) | Self::Local(_) | Self::Volatile(_) => DataLane::Interactive,
        }
    }

    /// Bytes of the encoded frame, without encoding it: for whoever models a network. A flood
    /// is counted as on a lane that has carried its stream before, under a one-byte index; a
    /// datagram without its link number.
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

/// An encoded frame in two pieces, so that the large one is shared by all links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedFrame {
    /// Length, hop fields, stream index: this link's own.
    pub head: Bytes,
    /// The verbatim batch or content: shared, never copied.
    pub body: Bytes,
}

impl EncodedFrame {
    /// Bytes on the wire.
    #[must_use]
    pub fn len(&self) -> usize {
        self.head.len() + self.body.len()
    }

    /// Whether there is nothing in it.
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
/// Every encoded frame must be sent: the receiver's dictionary follows this one's.
#[derive(Debug, Default)]
pub struct LaneEncoder {
    indexes: BTreeMap<StreamId, u32>,
    // In order of definition; the oldest index is reused when the dictionary is full.
    defined: VecDeque<StreamId>,
}

impl LaneEncoder {
    /// An encoder for a lane on which nothing was sent yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Any frame of a data lane; `None` for a volatile message, which travels in a datagram.
    pub fn encode(&mut self, frame: &DataFrame) -> Option<EncodedFrame> {
        match frame {
            DataFrame::Flood(flood) => Some(self.flood(flood)),
            DataFrame::Local(local) => Some(self.local(local)),
            DataFrame::Large(large) => Some(self.large(large)),
            DataFrame::Chunk(chunk) => Some(self.chunk(chunk)),
            DataFrame::Volatile(_) => None,
        }
    }

    /// A flood frame. The batch is not copied.
    pub fn flood(&mut self, flood: &Flood) -> EncodedFrame {
        let (index, define) = self.index(&flood.stream);
        let route = flood.route.to_proto();
        let fields = proto::Flood { stream: index, define, hops: flood.hops, route, batch: Bytes::new() };
        around(DATA_FLOOD_TAG, &fields, flood.batch.encoded())
    }

    /// A frame with a large message, without its body.
    pub fn large(&mut self, large: &Large) -> EncodedFrame {
        let (index, define) = self.index(&large.stream);
        let large = proto::data_frame::Kind::Large(large.to_proto(index, define));
        encode_framed(&proto::DataFrame { kind: Some(large) }).into()
    }

    /// A frame with a chunk. Its bytes are not copied.
    pub fn chunk(&mut self, chunk: &Chunk) -> EncodedFrame {
        let (index, define) = self.index(&chunk.stream);
        around(DATA_CHUNK_TAG, &chunk.head(index, define), &chunk.data)
    }

    /// A frame with a hop-limited message.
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

/// Field 15, length-delimited: `Flood.batch` and `Chunk.data`.
const BODY_TAG: u32 = 15 << 3 | 2;
/// Field 1, length-delimited: `DataFrame.flood`.
const DATA_FLOOD_TAG: u32 = 1 << 3 | 2;
/// Field 21, length-delimited: `DataFrame.chunk`.
const DATA_CHUNK_TAG: u32 = 21 << 3 | 2;

/// A data frame of this kind, built by hand around shared bytes, which must be the last field.
fn around(kind: u32, fields: &impl prost::Message, body: &Bytes) -> EncodedFrame {
    let inner = fields.encoded_len() + encoded_len_varint(u64::from(BODY_TAG)) + framed_len(body.len());
    let frame = encoded_len_varint(u64::from(kind)) + framed_len(inner);
    // Of its exact size, so that it becomes `Bytes` without a second allocation.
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
/// The dictionary holds at most 4096 streams; a definition beyond is an error.
#[derive(Debug, Default)]
pub struct LaneDecoder {
    streams: Vec<StreamId>,
}

impl LaneDecoder {
    /// A decoder for a lane on which nothing arrived yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The frame from the body of a length-prefixed frame. Payloads share its memory.
    ///
    /// # Errors
    /// [`DecodeError`] if it is not valid on a data lane; the lane cannot go on then.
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

/// A datagram: the link's number, then one volatile message.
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

/// The volatile message from a datagram without its link number.
///
/// # Errors
/// [`DecodeError`] if it is anything else.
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
