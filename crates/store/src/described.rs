//! The publishers' records in one page of an answer. A reader judges a batch by the last record of its publisher.

use std::collections::HashMap;

use peerchannel_wire::{Epoch, MemberRecord, NodeId, PublisherRecord, ReplayReply, StreamId};

use crate::error::StoreError;

/// For each publisher in a page, the epoch of its last batch, and its last record.
#[derive(Default)]
pub(crate) struct Described(HashMap<NodeId, (Epoch, Option<MemberRecord>)>);

impl Described {
    /// Returns the record that must precede a batch: the publisher's first, or that of a run with other rights. `look_up`
    /// returns the record of the stream's run.
    pub(crate) fn frame_before(
        &mut self,
        stream: &StreamId,
        look_up: impl FnOnce() -> Result<Option<PublisherRecord>, StoreError>,
    ) -> Result<Option<ReplayReply>, StoreError> {
        if self.0.get(&stream.origin).is_some_and(|(epoch, _)| *epoch == stream.epoch) {
            return Ok(None);
        }
        let (epoch, sent) = self.0.entry(stream.origin).or_insert((stream.epoch, None));
        *epoch = stream.epoch;
        let Some(publisher) = look_up()? else { return Ok(None) };
        if sent.as_ref().is_some_and(|sent| sent.rights() == publisher.record.rights()) {
            return Ok(None);
        }
        *sent = Some(publisher.record.clone());
        Ok(Some(ReplayReply::Publisher(publisher)))
    }
}
