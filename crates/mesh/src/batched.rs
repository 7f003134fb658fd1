//! A batched form of a node's outputs, for drivers that need high throughput. In this form, a whole batch of
//! messages is a single output item.

use std::sync::Arc;

use peerchannel_wire::{Batch, StreamId};

use crate::output::{Delivery, DeliveryLane, Output};

/// An item of [`Node::take_batched`](crate::Node::take_batched).
#[derive(Debug)]
pub enum Batched {
    /// Any output, including the delivery of a single message.
    Output(Output),
    /// Several consecutive messages, equivalent to one [`Output::Deliver`] for each.
    Deliver(Deliveries),
}

/// An iterator over consecutive reliable messages of one stream. It builds each [`Delivery`] only when it
/// yields it.
#[derive(Debug, Clone)]
pub struct Deliveries {
    stream: StreamId,
    hops: u32,
    // Invariant: no body is withheld.
    batch: Arc<Batch>,
    taken: usize,
}

impl Deliveries {
    pub(crate) const fn new(stream: StreamId, hops: u32, batch: Arc<Batch>) -> Self {
        Self { stream, hops, batch, taken: 0 }
    }

    /// Returns the stream of the messages: their publisher, epoch and channel.
    #[must_use]
    pub const fn stream(&self) -> &StreamId {
        &self.stream
    }

    /// Returns the underlying batch, including messages that were already taken.
    #[must_use]
    pub fn batch(&self) -> &Batch {
        &self.batch
    }
}

impl Iterator for Deliveries {
    type Item = Delivery;

    fn next(&mut self) -> Option<Delivery> {
        let sequence = self.batch.first().plus(self.taken as u64);
        let payload = self.batch.payload_of(sequence).filter(|_| self.len() > 0)?.clone();
        self.taken += 1;
        Some(Delivery {
            stream: self.stream.clone(),
            sequence,
            lane: DeliveryLane::Reliable,
            hops: self.hops,
            published_ms: self.batch.published_ms(),
            key: self.batch.key(sequence).cloned().unwrap_or_default(),
            payload,
            own: false,
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.batch.count() - self.taken;
        (left, Some(left))
    }
}

impl ExactSizeIterator for Deliveries {}
