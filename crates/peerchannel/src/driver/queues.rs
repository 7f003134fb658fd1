//! Queues for the outputs and signature jobs that the driver has taken from the core but not yet executed.

use std::collections::VecDeque;

use peerchannel_mesh::{Attributed, Batched, Delivery, Input, Output};
use peerchannel_wire::{Attributes, StreamId};

use super::context::Context;
use super::crypto::{self, Job};

/// Maximum number of signature jobs executed per wakeup: about 5 ms of work (a guess).
pub(super) const JOBS_PER_WAKE: usize = 128;

/// The core's pending outputs and signature jobs, each in the order in which the core produced them.
#[derive(Default)]
pub(super) struct Queues {
    outputs: VecDeque<Attributed>,
    jobs: VecDeque<Job>,
}

impl Queues {
    /// Passes `input` to the core and collects its outputs, taking the core's lock once for both.
    pub(super) fn refill(&mut self, cx: &Context, input: Option<Input>) {
        cx.core.handle(input, |core, now| {
            core.take_attributed(&mut self.outputs);
            if let Some(store) = cx.parts.store() {
                store.archive_retained(core, now, &cx.registry);
            }
        });
    }

    pub(super) fn pop_output(&mut self) -> Option<Attributed> {
        self.outputs.pop_front()
    }

    /// Removes the next output if it delivers a single message of `stream`.
    pub(super) fn pop_delivery(&mut self, stream: &StreamId) -> Option<(Delivery, Attributes)> {
        let is_of_stream = |output: &mut Attributed| matches!(&output.item, Batched::Output(Output::Deliver(next)) if next.stream == *stream);
        let Attributed { item, mut attributes, .. } = self.outputs.pop_front_if(is_of_stream)?;
        match item {
            Batched::Output(Output::Deliver(delivery)) => {
                Some((delivery, attributes.pop().unwrap_or_default()))
            }
            _ => None,
        }
    }

    /// Frees the excess capacity that the queues allocated during a burst of outputs.
    pub(super) fn shrink(&mut self) {
        self.outputs.shrink_to_fit();
    }

    pub(super) fn push_job(&mut self, job: Job) {
        self.jobs.push_back(job);
    }

    pub(super) fn pop_job(&mut self) -> Option<Job> {
        self.jobs.pop_front()
    }

    /// Runs a backlog of up to [`JOBS_PER_WAKE`] verifications in parallel, and returns their results in order.
    pub(super) async fn verify_backlog(&mut self) -> Vec<Input> {
        crypto::verify_backlog(&mut self.jobs, JOBS_PER_WAKE).await
    }

    pub(super) fn has_jobs(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Returns whether at least as many signature jobs are queued as the driver executes in one wakeup.
    pub(super) fn is_saturated(&self) -> bool {
        self.jobs.len() >= JOBS_PER_WAKE
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use peerchannel_mesh::DeliveryLane;
    use peerchannel_wire::{ChannelName, Epoch, NodeId, Sequence};

    use super::*;

    fn stream(channel: &str) -> StreamId {
        let (origin, epoch) = (NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap());
        StreamId { origin, epoch, channel: ChannelName::new(channel).unwrap() }
    }

    fn deliver(channel: &str, sequence: u64) -> Output {
        Output::Deliver(Delivery {
            stream: stream(channel),
            sequence: Sequence::new(sequence).unwrap(),
            lane: DeliveryLane::Reliable,
            hops: 1,
            published_ms: 0,
            key: Bytes::new(),
            payload: Bytes::new(),
            own: false,
        })
    }

    #[test]
    fn pop_delivery_never_overtakes_other_outputs() {
        let outputs = [deliver("a", 1), deliver("a", 2), deliver("b", 1), Output::Resolve, deliver("b", 2)];
        let mut queues = Queues {
            outputs: outputs.map(|output| Batched::Output(output).into()).into(),
            ..Queues::default()
        };
        let run = |queues: &mut Queues, channel| -> Vec<u64> {
            std::iter::from_fn(|| queues.pop_delivery(&stream(channel)))
                .map(|(next, _)| next.sequence.get())
                .collect()
        };
        assert_eq!(run(&mut queues, "a"), [1, 2]);
        assert_eq!(run(&mut queues, "b"), [1]);
        assert!(matches!(
            queues.pop_output().map(|output| output.item),
            Some(Batched::Output(Output::Resolve))
        ));
        assert_eq!(run(&mut queues, "b"), [2]);
    }
}
