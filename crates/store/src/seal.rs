//! Seals, which let the store rebuild a signed batch from the outbox entries that it contained.
//!
//! A seal holds the batch's header and signature. It omits the payloads, because the outbox entries already
//! hold them. Sending a batch thus writes no payload a second time.

use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::{Batch, Epoch, LoggedBatch, MemberRecord, NodeId, PublisherRecord, StreamId};
use prost::Message;

use crate::changes::OutboxEntry;

/// A signed batch of outbox entries.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SealedBatch {
    /// The outbox id of each message. The batch is stored under the lowest one.
    pub ids: Vec<u64>,
    /// The batch, verbatim.
    pub logged: LoggedBatch,
    /// The record of the identity that signed the batch.
    pub publisher: Option<PublisherRecord>,
}

#[derive(Clone, Message)]
pub(crate) struct SealRow {
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) ids: Vec<u64>,
    #[prost(bytes = "vec", tag = "2")]
    origin: Vec<u8>,
    #[prost(uint64, tag = "3")]
    epoch: u64,
    /// The encoded batch without its bodies.
    #[prost(bytes = "vec", tag = "4")]
    envelope: Vec<u8>,
    /// BLAKE3 of the encoded batch.
    #[prost(bytes = "vec", tag = "5")]
    hash: Vec<u8>,
    #[prost(bytes = "vec", optional, tag = "6")]
    record: Option<Vec<u8>>,
    #[prost(uint64, tag = "7")]
    seen_ms: u64,
}

/// The `Batch` message of `flood.proto`, for a batch that has all of its bodies.
#[derive(Clone, Message)]
struct WireBatch {
    #[prost(bytes = "bytes", tag = "1")]
    header: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    signature: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    bodies: Vec<Bytes>,
}

impl SealRow {
    pub(crate) fn new(ids: Vec<u64>, logged: &LoggedBatch, publisher: Option<&PublisherRecord>) -> Self {
        let encoded = logged.batch.encoded();
        let batch = WireBatch::decode(encoded.clone()).unwrap_or_default();
        Self {
            ids,
            origin: logged.stream.origin.as_bytes().into(),
            epoch: logged.stream.epoch.get(),
            envelope: WireBatch { bodies: Vec::new(), ..batch }.encode_to_vec(),
            hash: blake3::hash(encoded).as_bytes().into(),
            record: publisher.map(|publisher| publisher.record.to_bytes()),
            seen_ms: publisher.map_or(0, |publisher| publisher.seen_ms),
        }
    }

    /// Reconstructs the signed batch from `entries`, or returns `None` if they are not the entries that were
    /// signed.
    ///
    /// A mismatch is possible if an older release without seals has opened the store. That release may have
    /// removed the entries, sent them under other sequence numbers, or reused their ids.
    pub(crate) fn open(self, entries: &[OutboxEntry]) -> Option<SealedBatch> {
        let bodies = entries.iter().map(|entry| entry.payload.clone()).collect();
        let encoded = WireBatch { bodies, ..WireBatch::decode(&self.envelope[..]).ok()? }.encode_to_vec();
        if blake3::hash(&encoded).as_bytes()[..] != self.hash {
            return None;
        }
        let batch = Arc::new(Batch::from_bytes(encoded.into()).ok()?);
        let (origin, epoch) = (NodeId::from_bytes(self.origin.try_into().ok()?), Epoch::new(self.epoch)?);
        let is_unchanged = entries.iter().zip(batch.messages()).all(|(entry, (sequence, _))| {
            entry.sent_as.is_none_or(|sent_as| sent_as == (origin, epoch, sequence))
        });
        let stream = StreamId { origin, epoch, channel: entries.first()?.channel.clone() };
        let record = self.record.and_then(|record| MemberRecord::from_bytes(&record).ok());
        is_unchanged.then(|| SealedBatch {
            ids: self.ids,
            logged: LoggedBatch { stream, batch, stored_ms: 0 },
            publisher: record.map(|record| PublisherRecord { record, seen_ms: self.seen_ms }),
        })
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::{ChannelName, Sequence, Signature, UnsignedBatch};

    use super::*;

    #[test]
    fn batch_is_rebuilt_only_from_the_entries_that_were_signed() {
        let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap());
        let (channel, first) = (ChannelName::new("c").unwrap(), Sequence::ZERO.next());
        let batch = UnsignedBatch::new(first, 7, vec!["a".into(), "".into()]).unwrap();
        let batch =
            Arc::new(batch.with_keys(vec![(1, "key".into())]).sign(Some(Signature::from_bytes([2; 64]))));
        let logged =
            LoggedBatch { stream: StreamId { origin, epoch, channel: channel.clone() }, batch, stored_ms: 0 };
        let entry = |payload: &'static str, sent_as| OutboxEntry {
            channel: channel.clone(),
            key: Bytes::new(),
            payload: payload.into(),
            sent_as,
        };
        let open = |entries: &[OutboxEntry]| SealRow::new(vec![3, 5], &logged, None).open(entries);

        let opened = open(&[entry("a", Some((origin, epoch, first))), entry("", None)]).unwrap();
        assert_eq!((&opened.logged.stream, &opened.logged.batch), (&logged.stream, &logged.batch));
        assert!(open(&[entry("a", None)]).is_none(), "one was removed");
        assert!(open(&[entry("b", None), entry("", None)]).is_none(), "an id was reused");
        assert!(
            open(&[entry("a", None), entry("", Some((origin, epoch, first)))]).is_none(),
            "one was resent"
        );
    }
}
