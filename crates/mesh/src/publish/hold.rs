//! Buffering of this node's signed batches until the driver allows them to be sent.
//!
//! A driver with an outbox writes each batch to disk before any other member can receive it. The core signs
//! later batches meanwhile, so one disk sync can cover several batches. A buffered batch still counts against
//! the send budget, so that only a limited burst is sent when the driver allows it.

use std::sync::Arc;

use peerchannel_wire::{Batch, LoggedBatch, Sequence, StreamId};

use super::budget::Cost;
use super::{Env, Publisher};
use crate::time::Time;

/// A signed local batch that waits for the driver's permission to be sent. It is not in retention yet.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) batch: Arc<Batch>,
    pub(super) cost: Option<Cost>,
    /// Whether the driver has allowed the batch to be sent. If so, the batch waits only for earlier batches
    /// of its channel.
    pub(super) is_cleared: bool,
}

impl Publisher {
    /// Implements `Node::hold_signed`.
    pub(crate) fn hold_signed(&mut self) {
        self.signed.get_or_insert_default();
    }

    /// Implements `Node::take_signed`.
    pub(crate) fn take_signed(&mut self) -> Vec<LoggedBatch> {
        self.signed.as_mut().map_or_default(std::mem::take)
    }

    pub(crate) fn has_signed(&self) -> bool {
        self.signed.as_ref().is_some_and(|signed| !signed.is_empty())
    }

    /// Implements `Node::send_signed`.
    pub(crate) fn send_signed(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId, first: Sequence) {
        let channel = &stream.channel;
        let outgoing = self.publishing.channels.get_mut(channel);
        let Some(outgoing) = outgoing.filter(|_| *stream == env.cx.own_stream(channel)) else { return };
        if let Ok(index) = outgoing.held.binary_search_by_key(&first, |held| held.batch.first()) {
            outgoing.held[index].is_cleared = true;
        }
        while let Some(outgoing) = self.publishing.channels.get_mut(channel)
            && let Some(Held { batch, cost, .. }) = outgoing.held.pop_front_if(|held| held.is_cleared)
        {
            self.send_batch(env, now, channel, batch, cost);
        }
    }
}
