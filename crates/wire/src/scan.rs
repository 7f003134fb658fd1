//! Wire types for archive scans. A scan lists the streams for which an archive has stored new messages since
//! a watermark. A watermark is a position in the archive's log of message arrivals. The result is returned in
//! pages (docs/protocol.md section 9.6).

use std::num::NonZeroU64;

use bytes::Bytes;
use prost::Message as _;

use crate::error::{DecodeError, limit};
use crate::frame::count_field;
use crate::generated as proto;
use crate::id::Sequence;
use crate::limits::{SCAN_STREAMS_MAX, SEQUENCE_MAX};
use crate::replay::{Listed, ReplayQuery};
use crate::stream::{StreamId, streams_to_proto};

/// Field number of `ReplayScan.streams`.
const STREAMS_FIELD: u32 = 2;

/// A position in the log in which one archive's store records the arrival of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Watermark {
    /// The store.
    pub store: NonZeroU64,
    /// A random id of the archive's run (one execution of the program) that issued this watermark. A store
    /// accepts only watermarks from runs that it knows. If the store is restored from a backup, it therefore
    /// rejects the watermarks that were issued after the backup was made.
    pub era: u64,
    /// The number of entries in the store's arrival log before this watermark.
    pub offset: u64,
    /// Whether the reader that holds this watermark is still reading the archive's log for the first time,
    /// and has not yet reached its end.
    pub is_backfill: bool,
}

/// A request that an archive list the streams for which it has stored new messages since a watermark. Each
/// request yields one page of the list.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Scan {
    /// Selects the streams. If `after` is absent or invalid, the query's `window` determines how far back the
    /// scan begins.
    pub query: ReplayQuery,
    /// The watermark at which the previous page ended.
    pub after: Option<Watermark>,
    /// If not empty, exactly these streams are looked up. At most [`SCAN_STREAMS_MAX`].
    pub streams: Vec<StreamId>,
    /// Maximum age in ms of a message that counts as recent, measured from when the archive stored it. Unlike
    /// a timestamp, an age needs no synchronized clocks.
    pub age_ms: Option<u64>,
    /// Whether to list unchanged streams too. Applies only if the query selects at most [`SCAN_STREAMS_MAX`]
    /// streams.
    pub is_exhaustive: bool,
}

/// One stream of a scan's result.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Scanned {
    /// The messages of the stream that are currently held.
    pub listed: Listed,
    /// The stream's growth since the request's watermark.
    pub growth: Growth,
}

/// The messages that an archive added to a stream between two watermarks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Growth {
    /// The stream's last sequence number at the watermark where the scanned page begins.
    pub before: Sequence,
    /// The stream's last sequence number at the watermark where the scanned page ends.
    pub through: Sequence,
    /// The publish time of the message after `before`, in ms since 1970.
    pub first_ms: u64,
    /// The publish time or the storage time of the message `through`, whichever is later, in ms since 1970.
    pub through_ms: u64,
    /// The first message after `before` that the archive stored within the time window of the scan's query.
    /// `None` if there is no such message.
    pub stored_since: Option<Sequence>,
    /// The first message that the archive received by live broadcast, rather than by catching up, after the
    /// scan request's watermark. If the request has no watermark, only messages stored within the last
    /// [`Scan::age_ms`] count.
    pub live_since: Option<Sequence>,
    /// The time at which messages of the stream last expired, in ms since 1970. Zero if none has expired, or
    /// the time is unknown.
    pub expired_ms: u64,
}

/// The end of one page of a scan's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScanEnd {
    /// The watermark at which the next page begins.
    pub watermark: Watermark,
    /// The archive's clock, in ms since 1970.
    pub now_ms: u64,
    /// Whether the watermark in the scan request is a valid position in the archive's log, so that the scan
    /// resumed from it.
    pub is_resumed: bool,
    /// Whether every selected stream was listed.
    pub is_exhaustive: bool,
    /// Whether the result may be incomplete, for one of two reasons. The archive may have removed streams
    /// that got new messages after the request's watermark. Or corruption may have destroyed unidentified
    /// records in the scanned part of the log.
    pub is_truncated: bool,
    /// Set if more pages follow. Holds the start of the time span that those pages cover, in ms since 1970.
    pub more_since_ms: Option<u64>,
    /// The latest time up to which any of the selected channels was purged, in ms since 1970. Zero if none was.
    pub purged_ms: u64,
}

impl Watermark {
    /// Creates a watermark that lies after the first `offset` entries of a store's arrival log.
    #[must_use]
    pub const fn new(store: NonZeroU64, era: u64, offset: u64) -> Self {
        Self { store, era, offset, is_backfill: false }
    }

    pub(crate) const fn to_proto(self) -> proto::Watermark {
        let Self { store, era, offset, is_backfill } = self;
        proto::Watermark { store: store.get(), era, offset, backfill: is_backfill }
    }

    pub(crate) fn from_proto(message: proto::Watermark) -> Result<Self, DecodeError> {
        let proto::Watermark { store, era, offset, backfill } = message;
        let store = NonZeroU64::new(store).filter(|_| offset <= SEQUENCE_MAX);
        let store = store.ok_or(DecodeError::Invalid { field: "watermark", why: "out of range" })?;
        Ok(Self { store, era, offset, is_backfill: backfill })
    }
}

impl Scan {
    /// Creates a request for the page after a watermark, or for the first page.
    #[must_use]
    pub const fn new(query: ReplayQuery, after: Option<Watermark>) -> Self {
        Self { query, after, streams: Vec::new(), age_ms: None, is_exhaustive: false }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let message = proto::ReplayScan {
            after: self.after.map(Watermark::to_proto),
            streams: streams_to_proto(&self.streams),
            age_ms: self.age_ms,
            exhaustive: self.is_exhaustive,
        };
        message.encode_to_vec().into()
    }

    pub(crate) fn decode(query: ReplayQuery, encoded: Bytes) -> Result<Self, DecodeError> {
        // Count before allocating: an empty stream takes 2 bytes on the wire and about 70 in memory.
        limit("streams", count_field(&encoded, STREAMS_FIELD)?, SCAN_STREAMS_MAX)?;
        let message = proto::ReplayScan::decode(encoded)?;
        Ok(Self {
            query,
            after: message.after.map(Watermark::from_proto).transpose()?,
            streams: message.streams.iter().map(StreamId::from_proto).collect::<Result<_, _>>()?,
            age_ms: message.age_ms,
            is_exhaustive: message.exhaustive,
        })
    }
}

impl Scanned {
    /// Combines a stream's listing with its growth.
    #[must_use]
    pub const fn new(listed: Listed, growth: Growth) -> Self {
        Self { listed, growth }
    }

    pub(crate) fn to_proto(&self) -> proto::ReplayScanned {
        let Growth { before, through, first_ms, through_ms, stored_since, live_since, expired_ms } =
            self.growth;
        proto::ReplayScanned {
            listed: self.listed.to_proto().encode_to_vec().into(),
            before: before.get(),
            through: through.get(),
            first_ms,
            through_ms,
            expired_ms,
            stored_since: stored_since.map_or(0, Sequence::get),
            live_since: live_since.map_or(0, Sequence::get),
        }
    }

    pub(crate) fn from_proto(message: proto::ReplayScanned) -> Result<Self, DecodeError> {
        let optional = |field, number| (number > 0).then(|| Sequence::decode(field, number)).transpose();
        let growth = Growth {
            before: Sequence::decode("before", message.before)?,
            through: Sequence::decode("through", message.through)?,
            first_ms: message.first_ms,
            through_ms: message.through_ms,
            expired_ms: message.expired_ms,
            stored_since: optional("stored_since", message.stored_since)?,
            live_since: optional("live_since", message.live_since)?,
        };
        Ok(Self { listed: Listed::decode(message.listed)?, growth })
    }
}

impl ScanEnd {
    /// Creates the end of a scan that has only one page, with all flags unset.
    #[must_use]
    pub const fn new(watermark: Watermark, now_ms: u64) -> Self {
        Self {
            watermark,
            now_ms,
            is_resumed: false,
            is_exhaustive: false,
            is_truncated: false,
            more_since_ms: None,
            purged_ms: 0,
        }
    }

    pub(crate) const fn to_proto(self) -> proto::ReplayScanEnd {
        proto::ReplayScanEnd {
            watermark: Some(self.watermark.to_proto()),
            now_ms: self.now_ms,
            resumed: self.is_resumed,
            exhaustive: self.is_exhaustive,
            truncated: self.is_truncated,
            more_since_ms: self.more_since_ms,
            purged_ms: self.purged_ms,
        }
    }

    pub(crate) fn from_proto(message: proto::ReplayScanEnd) -> Result<Self, DecodeError> {
        Ok(Self {
            watermark: Watermark::from_proto(message.watermark.ok_or(DecodeError::Missing("watermark"))?)?,
            now_ms: message.now_ms,
            is_resumed: message.resumed,
            is_exhaustive: message.exhaustive,
            is_truncated: message.truncated,
            more_since_ms: message.more_since_ms,
            purged_ms: message.purged_ms,
        })
    }
}
