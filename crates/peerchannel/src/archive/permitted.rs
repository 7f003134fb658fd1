//! Removing the batches that a reader has no right to from an answer.

use std::collections::HashMap;

use peerchannel_wire::{NodeId, PublisherRecord, ReplayReply, Right, Rights};

/// Maximum number of records that await a permitted batch. Each page of an answer repeats its records, and has fewer.
const RECORDS_MAX: usize = 4096;

/// A filter for the frames of one answer. Archives copy every channel, and a publisher checks its own values. Listings
/// remain, since digests show the same.
pub(super) struct Permitted {
    rights: Rights,
    reader: NodeId,
    /// A page has a publisher's record once, before its first batch, which need not be the first permitted one.
    records: HashMap<NodeId, PublisherRecord>,
}

impl Permitted {
    pub(super) fn new(rights: Rights, reader: NodeId) -> Self {
        Self { rights, reader, records: HashMap::new() }
    }

    /// Returns the frames to send in place of `frame`.
    pub(super) fn filter(&mut self, frame: ReplayReply) -> impl Iterator<Item = ReplayReply> + use<> {
        let frames = match frame {
            frame if self.rights.holds(&Right::Archive) => [None, Some(frame)],
            ReplayReply::Publisher(publisher) => {
                if self.records.len() == RECORDS_MAX {
                    self.records.clear();
                }
                self.records.insert(publisher.record.facts().node, publisher);
                [None, None]
            }
            ReplayReply::Batch(logged) => {
                if logged.stream.origin == self.reader || self.rights.may_read(&logged.stream.channel) {
                    let record = self.records.remove(&logged.stream.origin);
                    [record.map(ReplayReply::Publisher), Some(ReplayReply::Batch(logged))]
                } else {
                    [None, None]
                }
            }
            frame => [None, Some(frame)],
        };
        frames.into_iter().flatten()
    }
}
