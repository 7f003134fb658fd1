//! Publishers with outboxes. Each restart begins a stream whose first batch names the last message before it.

use std::sync::Arc;

use bytes::Bytes;
use peerchannel_wire::{
    ChannelName, Epoch, LoggedBatch, NodeId, Position, Sequence, StreamId, UnsignedBatch,
};

pub(crate) fn channel() -> ChannelName {
    ChannelName::new("c").expect("a valid name")
}

pub(crate) struct Publisher {
    /// How far its clock is behind, in ms.
    behind_ms: u64,
    /// Whether its messages reach only the archives, as those from a site that is offline do.
    is_remote: bool,
    stream: Option<StreamId>,
    last: Option<Position>,
    id: u8,
    runs: u8,
}

impl Publisher {
    pub(crate) const fn new(id: u8, behind_ms: u64, is_remote: bool) -> Self {
        Self { behind_ms, is_remote, stream: None, last: None, id, runs: 0 }
    }

    pub(crate) fn restart(&mut self) {
        self.stream = None;
    }

    /// Returns a batch of `count` messages. With a key, its last message is a value.
    pub(crate) fn publish(&mut self, wall_ms: u64, count: u32, key: Option<Bytes>) -> LoggedBatch {
        let published_ms = wall_ms - self.behind_ms;
        let stream = self.stream.get_or_insert_with(|| {
            // Each run has an identity of its own, so that the order of ids differs from the order of runs.
            self.runs += 1;
            let mut id = [self.id; 32];
            id[0] = self.runs.wrapping_mul(97);
            let epoch = Epoch::new(published_ms).expect("a time after 1970");
            StreamId { origin: NodeId::from_bytes(id), epoch, channel: channel() }
        });
        let (before, predecessor) = match self.last.take() {
            Some(last) if last.stream == *stream => (last.contiguous, None),
            other => (Sequence::ZERO, other),
        };
        let payloads = vec![Bytes::from_static(b"x"); count as usize];
        let batch = UnsignedBatch::new(before.next(), published_ms, payloads).expect("a batch with messages");
        let batch = batch.with_keys(Vec::from_iter(key.map(|key| (count - 1, key))));
        let batch = batch.following(predecessor.as_ref()).sign(None);
        self.last = Some(Position { stream: stream.clone(), contiguous: batch.last() });
        LoggedBatch { stream: stream.clone(), batch: Arc::new(batch), stored_ms: 0 }
    }

    pub(crate) const fn is_remote(&self) -> bool {
        self.is_remote
    }
}
