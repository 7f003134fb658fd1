//! Wire types that report the batches and latest values that an archive has lost to storage corruption
//! (docs/protocol.md section 9.7).

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use bytes::Bytes;

use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::Sequence;
use crate::limits::{BATCH_MESSAGES_MAX, DAMAGED_STORES_MAX, KEY_MAX};
use crate::stream::{StreamId, StreamRange};

/// An unsigned report of a batch that an archive lost to storage corruption.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DamagedBatch {
    /// The batch's messages: at most [`BATCH_MESSAGES_MAX`].
    pub range: StreamRange,
    /// The ids of the archive stores that are known to lack the batch. At most [`DAMAGED_STORES_MAX`] ids are
    /// encoded.
    pub stores: BTreeSet<NonZeroU64>,
    /// The lost batch's publish time, in ms since 1970; zero if unknown.
    pub published_ms: u64,
    /// The time at which an archive first stored the lost batch, in ms since 1970; zero if unknown.
    pub stored_ms: u64,
}

impl DamagedBatch {
    /// Creates a report with no stores and unknown timestamps.
    #[must_use]
    pub const fn new(range: StreamRange) -> Self {
        Self { range, stores: BTreeSet::new(), published_ms: 0, stored_ms: 0 }
    }

    pub(crate) fn to_proto(&self) -> proto::ReplayDamaged {
        let proto::StreamRange { stream, first, last } = self.range.to_proto();
        let stores = self.stores.iter().take(DAMAGED_STORES_MAX).flat_map(|store| store.get().to_be_bytes());
        proto::ReplayDamaged {
            stream,
            first,
            last,
            stores: stores.collect(),
            published_ms: self.published_ms,
            stored_ms: self.stored_ms,
        }
    }

    pub(crate) fn from_proto(message: proto::ReplayDamaged) -> Result<Self, DecodeError> {
        let proto::ReplayDamaged { stream, first, last, stores, published_ms, stored_ms } = message;
        let range = StreamRange::from_proto(&proto::StreamRange { stream, first, last })?;
        limit("damaged", usize::try_from(last - first + 1).unwrap_or(usize::MAX), BATCH_MESSAGES_MAX)?;
        let (ids, rest) = stores.as_chunks();
        limit("stores", ids.len(), DAMAGED_STORES_MAX)?;
        let stores: Option<_> = ids.iter().map(|id| NonZeroU64::new(u64::from_be_bytes(*id))).collect();
        let stores = stores
            .filter(|_| rest.is_empty())
            .ok_or(DecodeError::Invalid { field: "stores", why: "not a list of store ids" })?;
        Ok(Self { range, stores, published_ms, stored_ms })
    }
}

/// An unsigned report of a latest value that an archive lost to storage corruption.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DamagedValue {
    /// The stream of the value's message.
    pub stream: StreamId,
    /// The sequence of the value's message.
    pub sequence: Sequence,
    /// The message key of the lost value: 1 to [`KEY_MAX`] bytes.
    pub key: Bytes,
    /// The lost value's publish time, in ms since 1970.
    pub published_ms: u64,
    /// The time at which an archive first stored the lost value, in ms since 1970; zero if unknown.
    pub stored_ms: u64,
}

impl DamagedValue {
    /// Creates a report without a storage time. `published_ms` is in ms since 1970.
    #[must_use]
    pub const fn new(stream: StreamId, sequence: Sequence, key: Bytes, published_ms: u64) -> Self {
        Self { stream, sequence, key, published_ms, stored_ms: 0 }
    }

    pub(crate) fn to_proto(&self) -> proto::ReplayDamagedValue {
        proto::ReplayDamagedValue {
            stream: Some(self.stream.to_proto()),
            sequence: self.sequence.get(),
            key: self.key.clone(),
            published_ms: self.published_ms,
            stored_ms: self.stored_ms,
        }
    }

    pub(crate) fn from_proto(message: proto::ReplayDamagedValue) -> Result<Self, DecodeError> {
        let proto::ReplayDamagedValue { stream, sequence, key, published_ms, stored_ms } = message;
        limit("key", key.len(), KEY_MAX)?;
        if key.is_empty() {
            return Err(DecodeError::Missing("key"));
        }
        let (stream, sequence) =
            (StreamId::from_field(stream.as_ref())?, Sequence::decode("sequence", sequence)?);
        // A copy, so that a stored report does not keep the whole frame alive.
        Ok(Self { stream, sequence, key: Bytes::copy_from_slice(&key), published_ms, stored_ms })
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::{ChannelName, Epoch, NodeId};

    fn range(messages: usize) -> StreamRange {
        let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap());
        let stream = StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() };
        StreamRange::new(stream, Sequence::ZERO.next(), Sequence::ZERO.plus(messages as u64)).unwrap()
    }

    #[test]
    fn encoded_stream_range_can_be_decoded_as_a_report_of_a_damaged_batch() {
        let message = proto::ReplayDamaged::decode(&range(3).to_proto().encode_to_vec()[..]).unwrap();
        assert_eq!(DamagedBatch::from_proto(message), Ok(DamagedBatch::new(range(3))));
    }

    #[test]
    fn oversized_ranges_and_malformed_store_lists_are_rejected() {
        let is_valid = |messages, stores: Vec<u8>| {
            let message = DamagedBatch::new(range(messages)).to_proto();
            DamagedBatch::from_proto(proto::ReplayDamaged { stores: stores.into(), ..message }).is_ok()
        };
        assert!(is_valid(BATCH_MESSAGES_MAX, vec![1; 8 * DAMAGED_STORES_MAX]));
        assert!(!is_valid(BATCH_MESSAGES_MAX + 1, Vec::new()));
        for stores in [vec![1; 8 * DAMAGED_STORES_MAX + 8], vec![1; 9], vec![0; 8]] {
            assert!(!is_valid(1, stores));
        }
    }
}
