//! The point in this node's own streams at which a subscription began.
//!
//! With echo off, the node's earlier messages are history, and its later ones are not delivered. The sources list both.

use peerchannel_catchup::Cut;
use peerchannel_mesh::Node;
use peerchannel_wire::{Channels, Epoch, NodeId, Sequence, StreamId};

use crate::types::Incoming;

#[derive(Debug)]
pub(crate) struct OwnStart {
    node: NodeId,
    epoch: Epoch,
    /// The last message that the node had accepted in each of its streams.
    accepted: Cut,
}

impl OwnStart {
    pub(crate) fn new(core: &Node, node: NodeId, epoch: Epoch, channels: &Channels) -> Self {
        let own = core.positions(channels).filter(|position| position.stream.origin == node);
        Self { node, epoch, accepted: own.map(|position| (position.stream, position.contiguous)).collect() }
    }

    /// Returns the position after which a stream holds this node's later messages, or `None` if it holds none of them.
    pub(super) fn position(&self, stream: &StreamId) -> Option<Sequence> {
        if stream.origin != self.node || stream.epoch < self.epoch {
            return None;
        }
        Some(self.accepted.get(stream).copied().unwrap_or_default())
    }

    /// Returns whether an item is a message that this node has published since, or a gap that has only such messages.
    pub(super) fn precedes(&self, item: &Incoming) -> bool {
        let (origin, epoch, channel, first) = match item {
            Incoming::Message(message) => (message.from, message.epoch, &message.channel, message.sequence),
            Incoming::Gap(gap) => (gap.from, gap.epoch, &gap.channel, gap.first),
            _ => return false,
        };
        let stream = StreamId { origin, epoch, channel: channel.clone() };
        self.position(&stream).is_some_and(|position| position < first)
    }
}
