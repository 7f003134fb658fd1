//! The queue of outputs that wait for the driver.

use std::collections::VecDeque;

use peerchannel_wire::Attributes;

use crate::attributed::Attributed;
use crate::batched::{Batched, Deliveries};
use crate::output::{Delivery, Output};

/// The FIFO queue of a node's outputs. A batch of messages is stored as one item, but iterating over the
/// queue yields one delivery per message.
#[derive(Debug, Default)]
pub(crate) struct Outputs {
    // Invariant: no item is an exhausted batch.
    items: VecDeque<Attributed>,
}

impl Outputs {
    pub(crate) fn push(&mut self, output: Output) {
        self.items.push_back(Batched::Output(output).into());
    }

    /// Queues an output with the attributes of its messages.
    pub(crate) fn push_attributed(&mut self, output: Output, attributes: Vec<Attributes>) {
        self.items.push_back(Attributed { item: Batched::Output(output), attributes });
    }

    /// Queues the delivery of one message.
    pub(crate) fn deliver_one(&mut self, delivery: Delivery, attributes: Attributes) {
        let attributes = if attributes.is_empty() { Vec::new() } else { vec![attributes] };
        self.push_attributed(Output::Deliver(delivery), attributes);
    }

    pub(crate) fn deliver(&mut self, deliveries: Deliveries) {
        self.items.push_back(Batched::Deliver(deliveries).into());
    }

    /// Moves all queued outputs to the end of `to`. If `to` is empty, the move needs no copying.
    pub(crate) fn move_to(&mut self, to: &mut VecDeque<Attributed>) {
        if to.is_empty() {
            std::mem::swap(to, &mut self.items);
        } else {
            to.append(&mut self.items);
        }
    }

    /// Removes all queued outputs, and drops their attributes.
    pub(crate) fn drain_batched(&mut self) -> impl Iterator<Item = Batched> {
        self.items.drain(..).map(|attributed| attributed.item)
    }

    /// Returns the number of items, counting a batch as one.
    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Frees the spare capacity that a burst of outputs left in the queue.
    pub(crate) fn shrink(&mut self) {
        self.items.shrink_to_fit();
    }
}

impl Iterator for Outputs {
    type Item = Output;

    fn next(&mut self) -> Option<Output> {
        if let Batched::Deliver(deliveries) = &mut self.items.front_mut()?.item
            && deliveries.len() > 1
        {
            return deliveries.next().map(Output::Deliver);
        }
        match self.items.pop_front()?.item {
            Batched::Output(output) => Some(output),
            Batched::Deliver(mut last) => last.next().map(Output::Deliver),
        }
    }
}
