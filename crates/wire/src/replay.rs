//! The frames of a replay session, in which one member reads the messages that another member retains or
//! archives (docs/protocol.md section 9).

use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use crate::batch::Batch;
use crate::channel_summary::ChannelSummary;
use crate::damaged::{DamagedBatch, DamagedValue};
use crate::error::{DecodeError, limit};
use crate::frame::{count_field, encode_framed};
use crate::generated as proto;
use crate::generated::{replay_query, replay_reply, replay_request};
use crate::id::{NodeId, Sequence};
use crate::limits::{KEY_MAX, REPLAY_FAILURE_MAX, REPLAY_RANGES_MAX, REPLAY_SPANS_MAX};
use crate::lookup::Lookup;
use crate::member::MemberRecord;
use crate::name::ChannelName;
use crate::pattern::{ChannelPattern, Channels};
use crate::scan::{Scan, ScanEnd, Scanned, Watermark};
use crate::sequence_set::SequenceSet;
use crate::stream::{StreamId, StreamRange, channel, ranges_to_proto};

/// Field number of `ReplayRanges.ranges`.
const RANGES_FIELD: u32 = 1;

/// The storage from which a member answers a request for past messages: its memory or its archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tier {
    /// In-memory retention, which every member has.
    Memory,
    /// The on-disk message store.
    Archive,
}

/// A request in a replay session, sent by the member that reads past messages from another member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplayRequest {
    /// Lists the streams that the member holds.
    List(Tier, ReplayQuery),
    /// Requests the latest value of each message key, sorted by channel and key. Each value is returned as a
    /// batch with one body.
    Values(Tier, ReplayQuery),
    /// Requests the batches of at most [`REPLAY_RANGES_MAX`] ranges, in the order of publish time.
    Read(Tier, Vec<StreamRange>),
    /// Switches the replay session to storage receipts, by which an archive confirms that it has synced
    /// messages to disk. The session then accepts only `Watch` and `Pull`.
    Receipts,
    /// Requests a report whenever the archive has synced a change of this stream to disk.
    Watch(StreamId),
    /// Asks the archive to fetch the requesting member's own published messages from that member's in-memory
    /// retention.
    Pull,
    /// Lists the streams that have received new messages since a watermark. A member that does not support
    /// scans answers with a full listing, as if the request were [`List`](Self::List). If the request is for
    /// the member's memory, the answer may omit streams that have no message in the query's `window`.
    Scan(Tier, Box<Scan>),
    /// Requests an archive's [`Values`](Self::Values), followed by reports of the values lost to corruption.
    /// Earlier releases omit those reports.
    ValuesAndDamage(ReplayQuery),
    /// Requests the totals of each channel. Earlier releases answer as if the request were [`List`](Self::List).
    Summary(Tier, ReplayQuery),
    /// Asks the member to copy what the requester retains in memory. [`ReplayReply::End`] confirms the copy.
    TakeOver,
    /// Asks the member to pass the next request on to the memory of another one. [`ReplayReply::End`] accepts.
    Forward(NodeId),
    /// Requests the [`Values`](Self::Values) of some keys. After the answer, the session accepts another lookup. Earlier
    /// releases also send other values, and then end the session.
    Lookup(Tier, Lookup),
}

/// The streams or values that a request is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayQuery {
    /// The selected channels.
    pub channels: Channels,
    /// The selected publisher; `None` for any.
    pub publisher: Option<NodeId>,
    /// Selects only the streams or values that changed after this revision of the archive's store. An earlier
    /// answer reports the store's revision in `ReplayEnd::revision`.
    pub changed_after: u64,
    /// The range of recent messages that the reader wants. For each listed stream, [`Listed::start`] is the
    /// first message in this range. If the range is a [`Window::Since`], the reply may omit values that were
    /// published earlier.
    pub window: Window,
    /// For pagination of values: resume after this channel and key.
    pub after: Option<(ChannelName, Bytes)>,
}

impl ReplayQuery {
    /// Creates a query for everything in `channels`.
    #[must_use]
    pub const fn new(channels: Channels) -> Self {
        Self { channels, publisher: None, changed_after: 0, window: Window::Since(0), after: None }
    }

    /// Returns whether `stream` is selected.
    #[must_use]
    pub fn contains(&self, stream: &StreamId) -> bool {
        self.channels.contains(&stream.channel) && self.publisher.is_none_or(|node| node == stream.origin)
    }
}

/// A selection of the most recent messages, by publish time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Window {
    /// The messages published at or after this time, in ms since 1970.
    Since(u64),
    /// The given number of most recent messages, over all streams.
    Last(u32),
}

/// A reply in a replay session, sent by the member that serves past messages.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplayReply {
    /// One stream of a listing.
    Listed(Listed),
    /// The member record of the publisher of the batches that follow.
    Publisher(PublisherRecord),
    /// One batch, which has not been verified yet.
    Batch(LoggedBatch),
    /// The answer is complete.
    End(ReplayEnd),
    /// Declines a `Watch` request for this stream, because the archive does not store the stream's channel.
    Declined(StreamId),
    /// The serving member ends the replay session with an error. Holds its explanation, which is untrusted
    /// text.
    Failed(String),
    /// One stream of a scan's result.
    Scanned(Scanned),
    /// Ends one page of a scan's result. [`End`](Self::End) follows.
    ScanEnd(ScanEnd),
    /// Reports how far the answering archive has replicated another archive's store. The watermark is a
    /// position in that other store. The answering archive has copied all messages of the requested channels
    /// up to it. This frame precedes a page of a scan's result.
    Copied(Watermark),
    /// Sent instead of a batch if the archive has no intact copy of it.
    Damaged(DamagedBatch),
    /// A latest value of which the archive has no intact copy.
    DamagedValue(DamagedValue),
    /// A part of one channel's totals.
    Channel(ChannelSummary),
    /// The publish time of the newest message that was evicted from the requested channels, in ms since 1970. This
    /// frame precedes a listing from memory.
    Evicted(u64),
}

/// The messages of one stream that a member holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// The stream.
    pub stream: StreamId,
    /// All messages up to this sequence have expired.
    pub expired: Sequence,
    /// The held messages, in at most [`REPLAY_SPANS_MAX`] ranges.
    pub held: SequenceSet,
    /// The part of `held` in which messages may in fact be missing. It includes messages of which the member
    /// has only the hash. Also, if `held` had too many ranges, some were merged, and this set includes the
    /// holes between them.
    pub doubtful: SequenceSet,
    /// The publish time of the last batch, in ms since 1970.
    pub last_ms: u64,
    /// The sequence and publish time of the first message that the query's `window` selects.
    pub start: Option<(Sequence, u64)>,
}

impl Listed {
    /// Creates a listing of `stream` with no messages.
    #[must_use]
    pub fn new(stream: StreamId) -> Self {
        let (held, doubtful) = Default::default();
        Self { stream, expired: Sequence::ZERO, held, doubtful, last_ms: 0, start: None }
    }

    /// Adds a batch's messages to the listing.
    pub fn add(&mut self, batch: &Batch) {
        if batch.last() >= self.end() {
            self.last_ms = batch.published_ms();
        }
        self.held.insert(batch.first(), batch.last());
        self.doubtful.remove(batch.first(), batch.last());
        if !batch.is_complete() {
            let withheld = batch.messages().map(|(at, _)| at).filter(|at| batch.payload_of(*at).is_none());
            for at in withheld {
                self.doubtful.insert(at, at);
            }
        }
        self.held
            .coarsen(REPLAY_SPANS_MAX)
            .ranges()
            .for_each(|(first, last)| self.doubtful.insert(first, last));
        self.doubtful.coarsen(REPLAY_SPANS_MAX);
    }

    /// Returns the last message that is held or has expired.
    #[must_use]
    pub fn end(&self) -> Sequence {
        self.held.last().unwrap_or(self.expired)
    }

    /// Returns the messages that are certainly held.
    #[must_use]
    pub fn certain(&self) -> SequenceSet {
        self.held.without(&self.doubtful)
    }
}

/// The member record of a publisher, which may have left the mesh long ago.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublisherRecord {
    /// The record, with its name and certificate.
    pub record: MemberRecord,
    /// The time at which the record was known to be current, in ms since 1970.
    pub seen_ms: u64,
}

/// A batch with its stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedBatch {
    /// The stream.
    pub stream: StreamId,
    /// The batch as it was signed.
    pub batch: Arc<Batch>,
    /// The time at which an archive first stored the batch, in ms since 1970. Zero if no archive has stored
    /// it.
    pub stored_ms: u64,
}

impl LoggedBatch {
    /// Returns the channel, key and sequence number of the value that this batch represents. Such a batch has exactly
    /// one message with a payload.
    #[must_use]
    pub fn value_key(&self) -> Option<((ChannelName, Bytes), Sequence)> {
        let (sequence, key) =
            self.batch.keys().find(|(sequence, _)| self.batch.payload_of(*sequence).is_some())?;
        Some(((self.stream.channel.clone(), key.clone()), sequence))
    }
}

/// The last frame of a member's answer to a replay request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplayEnd {
    /// Identifies the store across restarts; `None` if the answer came from memory.
    pub store: Option<NonZeroU64>,
    /// The revision of the archive's store when the answer began. A later query can pass it as
    /// `changed_after` to get only what has changed since.
    pub revision: u64,
    /// Whether the store archives all of the requested channels.
    pub archived: bool,
    /// Whether the answer may be incomplete because the serving member has evicted the latest values of some
    /// keys.
    pub truncated: bool,
}

impl ReplayRequest {
    /// Encodes the frame with its length prefix.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        use replay_request::Kind;
        let (tier, kind) = match self {
            Self::List(tier, query) | Self::Summary(tier, query) => (*tier, Kind::List(query.to_proto())),
            Self::Values(tier, query) => (*tier, Kind::Values(query.to_proto())),
            Self::ValuesAndDamage(query) => (Tier::Archive, Kind::Values(query.to_proto())),
            Self::Read(tier, ranges) => (
                *tier,
                Kind::Read(proto::ReplayRanges { ranges: ranges_to_proto(ranges) }.encode_to_vec().into()),
            ),
            Self::Receipts => (Tier::Archive, Kind::Receipts(true)),
            Self::Watch(stream) => (Tier::Archive, Kind::Watch(stream.to_proto())),
            Self::Pull => (Tier::Archive, Kind::Pull(true)),
            Self::TakeOver => (Tier::Memory, Kind::TakeOver(true)),
            Self::Forward(member) => (Tier::Memory, Kind::Forward(Bytes::copy_from_slice(member.as_bytes()))),
            Self::Scan(tier, scan) => (*tier, Kind::List(scan.query.to_proto())),
            Self::Lookup(tier, lookup) => (*tier, Kind::Values(lookup.covering_query().to_proto())),
        };
        let lookup = if let Self::Lookup(_, lookup) = self { Some(lookup.encode()) } else { None };
        let scan = if let Self::Scan(_, scan) = self { Some(scan.encode()) } else { None };
        encode_framed(&proto::ReplayRequest {
            archive: tier == Tier::Archive,
            kind: Some(kind),
            scan,
            damaged_values: matches!(self, Self::ValuesAndDamage(_)),
            summary: matches!(self, Self::Summary(..)),
            lookup,
        })
    }

    /// Parses a frame without its length prefix.
    ///
    /// # Errors
    /// [`DecodeError`] if the frame is invalid, or of a kind that this release does not know.
    pub fn decode(frame: Bytes) -> Result<Self, DecodeError> {
        use replay_request::Kind;
        let message = proto::ReplayRequest::decode(frame)?;
        let tier = if message.archive { Tier::Archive } else { Tier::Memory };
        Ok(match message.kind.ok_or(DecodeError::Missing("kind"))? {
            Kind::List(query) => match (ReplayQuery::from_proto(query)?, message.scan) {
                (query, Some(scan)) => Self::Scan(tier, Box::new(Scan::decode(query, scan)?)),
                (query, None) if message.summary => Self::Summary(tier, query),
                (query, None) => Self::List(tier, query),
            },
            Kind::Values(_) if let Some(lookup) = message.lookup => {
                Self::Lookup(tier, Lookup::decode(lookup)?)
            }
            Kind::Values(query) if message.archive && message.damaged_values => {
                Self::ValuesAndDamage(ReplayQuery::from_proto(query)?)
            }
            Kind::Values(query) => Self::Values(tier, ReplayQuery::from_proto(query)?),
            Kind::Read(read) => {
                // Count before allocating: an empty range takes 2 bytes on the wire and about 100 in memory.
                limit("ranges", count_field(&read, RANGES_FIELD)?, REPLAY_RANGES_MAX)?;
                let read = proto::ReplayRanges::decode(read)?;
                Self::Read(tier, read.ranges.iter().map(StreamRange::from_proto).collect::<Result<_, _>>()?)
            }
            Kind::Receipts(_) => Self::Receipts,
            Kind::Watch(stream) => Self::Watch(StreamId::from_proto(&stream)?),
            Kind::Pull(_) => Self::Pull,
            Kind::TakeOver(_) => Self::TakeOver,
            Kind::Forward(member) => Self::Forward(NodeId::decode("forward", &member)?),
        })
    }
}

impl ReplayQuery {
    fn to_proto(&self) -> proto::ReplayQuery {
        let after = self.after.as_ref();
        proto::ReplayQuery {
            after_channel: after.map_or_default(|(channel, _)| channel.to_string()),
            after_key: after.map_or_default(|(_, key)| key.clone()),
            channels: match &self.channels {
                Channels::All => None,
                Channels::Matching(pattern) => Some(replay_query::Channels::Pattern(pattern.to_string())),
                Channels::One(name) => Some(replay_query::Channels::Channel(name.to_string())),
            },
            publisher: self.publisher.map_or_default(|node| Bytes::copy_from_slice(node.as_bytes())),
            changed_after: self.changed_after,
            window: Some(match self.window {
                Window::Since(ms) => replay_query::Window::SinceMs(ms),
                Window::Last(count) => replay_query::Window::Last(count),
            }),
        }
    }

    fn from_proto(message: proto::ReplayQuery) -> Result<Self, DecodeError> {
        let invalid = |_| DecodeError::Invalid { field: "pattern", why: "not a valid channel pattern" };
        let publisher =
            (!message.publisher.is_empty()).then(|| NodeId::decode("publisher", &message.publisher));
        limit("key", message.after_key.len(), KEY_MAX)?;
        let after = (!message.after_channel.is_empty()).then(|| channel(&message.after_channel));
        Ok(Self {
            after: after.transpose()?.map(|channel| (channel, message.after_key)),
            channels: match message.channels {
                None => Channels::All,
                Some(replay_query::Channels::Channel(name)) => Channels::One(channel(&name)?),
                Some(replay_query::Channels::Pattern(text)) => {
                    Channels::Matching(ChannelPattern::decode(&text).map_err(invalid)?)
                }
            },
            publisher: publisher.transpose()?,
            changed_after: message.changed_after,
            window: match message.window {
                None => Window::Since(0),
                Some(replay_query::Window::SinceMs(ms)) => Window::Since(ms),
                Some(replay_query::Window::Last(count)) => Window::Last(count),
            },
        })
    }
}

impl ReplayReply {
    /// Appends the frame with its length prefix.
    pub fn encode_into(&self, buffer: &mut Vec<u8>) {
        use replay_reply::Kind;
        let kind = match self {
            Self::Listed(listed) => Kind::Listed(listed.to_proto().encode_to_vec().into()),
            Self::Publisher(PublisherRecord { record, seen_ms }) => {
                Kind::Publisher(proto::ReplayPublisher { record: Some(record.to_proto()), seen_ms: *seen_ms })
            }
            Self::Batch(LoggedBatch { stream, batch, stored_ms }) => Kind::Batch(proto::ReplayBatch {
                stream: Some(stream.to_proto()),
                batch: batch.encoded().clone(),
                stored_ms: *stored_ms,
            }),
            Self::End(ReplayEnd { store, revision, archived, truncated }) => Kind::End(proto::ReplayEnd {
                store: store.map_or(0, NonZeroU64::get),
                revision: *revision,
                archived: *archived,
                truncated: *truncated,
            }),
            Self::Declined(stream) => Kind::Declined(stream.to_proto()),
            Self::Failed(why) => Kind::Failed(why[..why.floor_char_boundary(REPLAY_FAILURE_MAX)].to_owned()),
            Self::Scanned(scanned) => Kind::Scanned(scanned.to_proto()),
            Self::ScanEnd(end) => Kind::ScanEnd(end.to_proto()),
            Self::Copied(watermark) => Kind::Copied(watermark.to_proto()),
            Self::Damaged(damaged) => Kind::Damaged(damaged.to_proto()),
            Self::DamagedValue(damaged) => Kind::DamagedValue(damaged.to_proto()),
            Self::Channel(summary) => Kind::Channel(summary.to_proto()),
            Self::Evicted(published_ms) => Kind::EvictedMs(*published_ms),
        };
        let message = proto::ReplayReply { kind: Some(kind) };
        prost::encoding::encode_varint(message.encoded_len() as u64, buffer);
        message.encode_raw(buffer);
    }

    /// Parses a frame without its length prefix. Returns `None` for a kind of frame that this release does
    /// not know.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(frame: Bytes) -> Result<Option<Self>, DecodeError> {
        use replay_reply::Kind;
        let Some(kind) = proto::ReplayReply::decode(frame)?.kind else { return Ok(None) };
        Ok(Some(match kind {
            Kind::Listed(listed) => Self::Listed(Listed::decode(listed)?),
            Kind::Publisher(publisher) => Self::Publisher(PublisherRecord {
                record: MemberRecord::from_field(publisher.record.as_ref())?,
                seen_ms: publisher.seen_ms,
            }),
            Kind::Batch(logged) => Self::Batch(LoggedBatch {
                stream: StreamId::from_field(logged.stream.as_ref())?,
                batch: Arc::new(Batch::from_bytes(logged.batch)?),
                stored_ms: logged.stored_ms,
            }),
            Kind::End(proto::ReplayEnd { store, revision, archived, truncated }) => {
                Self::End(ReplayEnd { store: NonZeroU64::new(store), revision, archived, truncated })
            }
            Kind::Declined(stream) => Self::Declined(StreamId::from_proto(&stream)?),
            Kind::Failed(why) => {
                limit("failed", why.len(), REPLAY_FAILURE_MAX)?;
                Self::Failed(why)
            }
            Kind::Scanned(scanned) => Self::Scanned(Scanned::from_proto(scanned)?),
            Kind::ScanEnd(end) => Self::ScanEnd(ScanEnd::from_proto(end)?),
            Kind::Copied(watermark) => Self::Copied(Watermark::from_proto(watermark)?),
            Kind::Damaged(damaged) => Self::Damaged(DamagedBatch::from_proto(damaged)?),
            Kind::DamagedValue(damaged) => Self::DamagedValue(DamagedValue::from_proto(damaged)?),
            Kind::Channel(summary) => Self::Channel(ChannelSummary::from_proto(&summary)?),
            Kind::EvictedMs(published_ms) => Self::Evicted(published_ms),
        }))
    }
}

impl Listed {
    pub(crate) fn to_proto(&self) -> proto::ReplayListed {
        let (start, start_ms) = self.start.unwrap_or_default();
        proto::ReplayListed {
            stream: Some(self.stream.to_proto()),
            expired: self.expired.get(),
            held: self.held.to_bounds(),
            doubtful: self.doubtful.to_bounds(),
            last_ms: self.last_ms,
            start: start.get(),
            start_ms,
        }
    }

    pub(crate) fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        // Two sets of two numbers per range, of at most 8 bytes each, and the other fields.
        limit("listed", encoded.len(), 32 * REPLAY_SPANS_MAX + 512)?;
        let message = proto::ReplayListed::decode(encoded)?;
        let set = |field, bounds: &[u64]| {
            limit(field, bounds.len(), 2 * REPLAY_SPANS_MAX)?;
            SequenceSet::from_bounds(bounds)
                .ok_or(DecodeError::Invalid { field, why: "not ascending ranges" })
        };
        let start = Sequence::decode("start", message.start)?;
        Ok(Self {
            stream: StreamId::from_field(message.stream.as_ref())?,
            expired: Sequence::decode("expired", message.expired)?,
            held: set("held", &message.held)?,
            doubtful: set("doubtful", &message.doubtful)?,
            last_ms: message.last_ms,
            start: (start > Sequence::ZERO).then_some((start, message.start_ms)),
        })
    }
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;
    use crate::batch::UnsignedBatch;
    use crate::frame::FrameDecoder;
    use crate::id::Epoch;
    use crate::limits::{
        FRAMED_BODY_MAX, LOOKUP_KEYS_MAX, REPLAY_REPLY_MAX, REPLAY_REQUEST_MAX, SEQUENCE_MAX,
    };

    fn seq(number: u64) -> Sequence {
        Sequence::new(number).unwrap()
    }

    fn stream(channel: &str) -> StreamId {
        let (origin, epoch) = (NodeId::from_bytes([7; 32]), Epoch::new(9).unwrap());
        StreamId { origin, epoch, channel: ChannelName::new(channel).unwrap() }
    }

    fn batch(first: u64, bodies: Vec<Bytes>) -> Batch {
        UnsignedBatch::new(seq(first), 5, bodies).unwrap().sign(None)
    }

    fn body(frame: &[u8], limit: usize) -> Bytes {
        let mut decoder = FrameDecoder::new(limit);
        decoder.push(frame);
        decoder.next_frame().unwrap().unwrap()
    }

    fn requests() -> Vec<ReplayRequest> {
        let query = ReplayQuery::new(Channels::Matching("a/#".parse().unwrap()));
        let one = ReplayQuery::new(Channels::One(stream("a/#").channel));
        vec![
            ReplayRequest::List(
                Tier::Archive,
                ReplayQuery { window: Window::Last(3), changed_after: 4, ..query },
            ),
            ReplayRequest::Values(Tier::Memory, ReplayQuery { publisher: Some(stream("a").origin), ..one }),
            ReplayRequest::Read(Tier::Archive, vec![StreamRange::new(stream("a"), seq(1), seq(2)).unwrap()]),
            ReplayRequest::Receipts,
            ReplayRequest::Watch(stream("a")),
            ReplayRequest::Pull,
        ]
    }

    fn replies() -> Vec<ReplayReply> {
        let mut listed = Listed { expired: seq(1), start: Some((seq(3), 5)), ..Listed::new(stream("a")) };
        let batch = batch(3, vec!["x".into(), "y".into()]).withhold(|at| at == seq(4)).unwrap();
        listed.add(&batch);
        let end = ReplayEnd { store: NonZeroU64::new(2), revision: 3, archived: true, truncated: true };
        vec![
            ReplayReply::Listed(listed),
            ReplayReply::Batch(LoggedBatch { stream: stream("a"), batch: Arc::new(batch), stored_ms: 6 }),
            ReplayReply::End(end),
            ReplayReply::Declined(stream("a")),
            ReplayReply::Failed("full".into()),
        ]
    }

    fn encoded(reply: &ReplayReply) -> Vec<u8> {
        let mut buffer = Vec::new();
        reply.encode_into(&mut buffer);
        buffer
    }

    #[test]
    fn replay_frames_round_trip_with_golden_bytes() {
        let mut all = blake3::Hasher::new();
        for request in requests() {
            all.update(&request.encode());
            assert_eq!(ReplayRequest::decode(body(&request.encode(), REPLAY_REQUEST_MAX)), Ok(request));
        }
        for reply in replies() {
            all.update(&encoded(&reply));
            assert_eq!(ReplayReply::decode(body(&encoded(&reply), REPLAY_REPLY_MAX)), Ok(Some(reply)));
        }
        assert_eq!(HEXLOWER.encode(&all.finalize().as_bytes()[..8]), "350f33a2c53dba8e");
    }

    #[test]
    fn older_release_decodes_scan_request_as_list_request() {
        let (query, watermark) = (ReplayQuery::new(Channels::All), Watermark::new(NonZeroU64::MAX, 2, 3));
        let scan =
            Scan { streams: vec![stream("a")], age_ms: Some(0), ..Scan::new(query.clone(), Some(watermark)) };
        let request = ReplayRequest::Scan(Tier::Archive, Box::new(scan));
        let frame = body(&request.encode(), REPLAY_REQUEST_MAX);
        assert_eq!(ReplayRequest::decode(frame.clone()), Ok(request));
        let known = proto::ReplayRequest { scan: None, ..proto::ReplayRequest::decode(frame).unwrap() };
        assert_eq!(encode_framed(&known), ReplayRequest::List(Tier::Archive, query).encode());

        let growth = crate::Growth { through: seq(2), live_since: Some(seq(1)), ..Default::default() };
        let end = ScanEnd { more_since_ms: Some(0), ..ScanEnd::new(watermark, 5) };
        for reply in [
            ReplayReply::Scanned(Scanned::new(Listed::new(stream("a")), growth)),
            ReplayReply::ScanEnd(end),
            ReplayReply::Copied(watermark),
            ReplayReply::Damaged(DamagedBatch {
                range: StreamRange::new(stream("a"), seq(1), seq(3)).unwrap(),
                stores: [NonZeroU64::MIN, NonZeroU64::MAX].into(),
                published_ms: 4,
                stored_ms: 5,
            }),
            ReplayReply::DamagedValue(DamagedValue {
                stored_ms: 3,
                ..DamagedValue::new(stream("a"), seq(1), "k".into(), 2)
            }),
        ] {
            assert_eq!(ReplayReply::decode(body(&encoded(&reply), REPLAY_REPLY_MAX)), Ok(Some(reply)));
        }
    }

    #[test]
    fn older_release_decodes_damage_request_as_values_request() {
        let query = ReplayQuery::new(Channels::All);
        let request = ReplayRequest::ValuesAndDamage(query.clone());
        let frame = body(&request.encode(), REPLAY_REQUEST_MAX);
        assert_eq!(ReplayRequest::decode(frame.clone()), Ok(request));
        let known =
            proto::ReplayRequest { damaged_values: false, ..proto::ReplayRequest::decode(frame).unwrap() };
        assert_eq!(encode_framed(&known), ReplayRequest::Values(Tier::Archive, query).encode());
    }

    #[test]
    fn older_release_decodes_lookup_as_request_for_values_that_include_its_keys() {
        let key = |channel, key: &'static str| (stream(channel).channel, Bytes::from(key));
        for (other, channels) in [("a", Channels::One(stream("a").channel)), ("b", Channels::All)] {
            let lookup = Lookup { keys: [(key("a", "k2"), 7), (key(other, "k3"), 5)].into() };
            let request = ReplayRequest::Lookup(Tier::Memory, lookup);
            let frame = body(&request.encode(), REPLAY_REQUEST_MAX);
            assert_eq!(ReplayRequest::decode(frame.clone()), Ok(request));
            let known = proto::ReplayRequest { lookup: None, ..proto::ReplayRequest::decode(frame).unwrap() };
            let query = ReplayQuery {
                window: Window::Since(5),
                after: Some(key("a", "k1")),
                ..ReplayQuery::new(channels)
            };
            assert_eq!(encode_framed(&known), ReplayRequest::Values(Tier::Memory, query).encode());
        }
    }

    #[test]
    fn lookup_is_limited_and_the_largest_fits_a_request() {
        let channel = stream(&"c".repeat(127)).channel;
        for (count, is_valid) in [(LOOKUP_KEYS_MAX, true), (LOOKUP_KEYS_MAX + 1, false)] {
            let keys = (0..count).map(|key| ((channel.clone(), format!("{key:064}").into()), u64::MAX));
            let request = ReplayRequest::Lookup(Tier::Archive, Lookup { keys: keys.collect() });
            assert_eq!(ReplayRequest::decode(body(&request.encode(), REPLAY_REQUEST_MAX)).is_ok(), is_valid);
        }
    }

    #[test]
    fn request_for_the_values_after_a_given_key_round_trips() {
        let after = Some((stream("a").channel, "k".into()));
        let request =
            ReplayRequest::Values(Tier::Archive, ReplayQuery { after, ..ReplayQuery::new(Channels::All) });
        assert_eq!(ReplayRequest::decode(body(&request.encode(), REPLAY_REQUEST_MAX)), Ok(request));
    }

    #[test]
    fn the_largest_frames_fit_their_limits() {
        let range = StreamRange::new(stream(&"c".repeat(127)), seq(SEQUENCE_MAX), seq(SEQUENCE_MAX)).unwrap();
        let read = |count| ReplayRequest::Read(Tier::Archive, vec![range.clone(); count]).encode();
        assert!(ReplayRequest::decode(body(&read(REPLAY_RANGES_MAX), REPLAY_REQUEST_MAX)).is_ok());
        assert!(ReplayRequest::decode(body(&read(REPLAY_RANGES_MAX + 1), REPLAY_REQUEST_MAX)).is_err());

        let mut listed = Listed::new(range.stream().clone());
        for first in (0..3000).map(|n| SEQUENCE_MAX - 20_000 + 4 * n) {
            listed.add(&batch(first, vec![Bytes::new(); 2]).withhold(|at| at == seq(first)).unwrap());
        }
        assert!(listed.certain().ranges().all(|(first, last)| first == last), "only bodies are certain");
        let large = Arc::new(batch(1, vec![vec![0; FRAMED_BODY_MAX + 1].into()]));
        let large = LoggedBatch { stream: stream("a"), batch: large, stored_ms: 0 };
        for reply in [ReplayReply::Listed(listed), ReplayReply::Batch(large)] {
            assert_eq!(ReplayReply::decode(body(&encoded(&reply), REPLAY_REPLY_MAX)), Ok(Some(reply)));
        }
    }

    #[test]
    fn truncated_reply_never_decodes_as_original() {
        for reply in replies() {
            let frame = body(&encoded(&reply), REPLAY_REPLY_MAX);
            for length in 0..frame.len() {
                assert_ne!(ReplayReply::decode(frame.slice(..length)), Ok(Some(reply.clone())));
            }
        }
    }
}
