//! The send budget, a limit on how many bytes of this node's messages the core hands to the driver at once.
//!
//! The core learns how full the link queues are only after the driver has executed its outputs. Until then,
//! the core emits only as many bytes as are sure to fit into those queues. Channels with more to send wait
//! their turn. A burst of messages therefore does not overflow the queues: it reaches the neighbors at link
//! speed, and few messages have to be pulled.
//!
//! Each data lane has its own budget, so large and background messages never delay small ones. Messages sent
//! in chunks bypass the budget, because `broadcast::chunked` paces them.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use peerchannel_wire::limits::{BATCH_BYTES_MAX, INTERACTIVE_BODY_MAX};
use peerchannel_wire::{ChannelName, DataLane, Flood};

use super::outgoing::BATCH_COST_MIN;
use super::window::Priority;
use super::{Env, Publisher};
use crate::broadcast::is_sent_in_chunks;
use crate::context::{Context, Leaving, Timer};
use crate::links::Link;
use crate::time::Time;

/// Maximum bytes of this node's messages that the core emits before the driver takes its outputs.
///
/// The driver may still be sending the previous outputs while the core emits the next. Twice this value must
/// therefore fit into a 1 MiB link queue, even if the queue is already half full.
const BUDGET_MAX: usize = 3 * BATCH_BYTES_MAX;

/// Maximum time that sending pauses for a neighbor whose queue is more than half full.
///
/// Sending then resumes. If a message does not fit into the queue, the neighbor gets only an announcement.
/// The value is a guess: a 20 Mbit/s link drains its queue in this time.
const HIGH_QUEUE_WAIT_MAX: Duration = Duration::from_millis(250);

/// Interval at which channels blocked by the send budget are retried, unless the driver calls `send_waiting`
/// sooner.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Limits how many bytes of this node's messages go to the driver at once. Channels that exceed the limit
/// wait in a queue.
#[derive(Debug, Default)]
pub(crate) struct SendBudget {
    interactive: LaneBudget,
    bulk: LaneBudget,
}

#[derive(Debug, Default)]
struct LaneBudget {
    /// Bytes emitted since the driver last took the outputs.
    emitted: usize,
    /// Bytes that are being signed.
    signing: usize,
    /// Round-robin queue of channels with more to send. Bounded by this node's channel count.
    waiting: VecDeque<ChannelName>,
    // Invariant: the set of channels in `waiting`.
    queued: BTreeSet<ChannelName>,
}

/// The send budget that one batch consumes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cost {
    pub(super) lane: DataLane,
    pub(super) bytes: usize,
}

impl Cost {
    /// Returns how much of the send budget a batch of `bytes` bytes uses while it is being signed.
    ///
    /// Small batches are charged a minimum amount. Otherwise many of them could fill the queue of signature
    /// jobs, and leave no capacity for verifying received batches.
    pub(super) fn of_signing(lane: DataLane, bytes: usize) -> Self {
        Self { lane, bytes: bytes.max(BATCH_COST_MIN) }
    }
}

impl SendBudget {
    pub(super) fn note_signing(&mut self, cost: Option<Cost>) {
        if let Some(Cost { lane, bytes }) = cost {
            self.of_mut(lane).signing += bytes;
        }
    }

    pub(super) fn note_signed(&mut self, cost: Option<Cost>) {
        if let Some(Cost { lane, bytes }) = cost {
            let budget = self.of_mut(lane);
            budget.signing = budget.signing.saturating_sub(bytes);
        }
    }

    /// Charges a batch that is about to be sent to the send budget.
    pub(super) fn note_sent(&mut self, flood: &Flood) {
        if !is_sent_in_chunks(flood.batch.payload_bytes()) {
            let lane = if flood.is_bulk() { DataLane::Bulk } else { DataLane::Interactive };
            self.of_mut(lane).emitted += flood.batch.encoded().len();
        }
    }

    const fn of(&self, lane: DataLane) -> &LaneBudget {
        match lane {
            DataLane::Interactive => &self.interactive,
            DataLane::Bulk => &self.bulk,
        }
    }

    const fn of_mut(&mut self, lane: DataLane) -> &mut LaneBudget {
        match lane {
            DataLane::Interactive => &mut self.interactive,
            DataLane::Bulk => &mut self.bulk,
        }
    }

    fn any_waiting(&self) -> bool {
        !self.interactive.waiting.is_empty() || !self.bulk.waiting.is_empty()
    }
}

impl Publisher {
    /// Implements `Node::send_waiting`.
    pub(crate) fn send_waiting(&mut self, env: &mut Env<'_>, now: Time) {
        for lane in [DataLane::Interactive, DataLane::Bulk] {
            for _ in 0..self.publishing.budget.of(lane).waiting.len() {
                let Some(channel) = self.publishing.budget.of(lane).waiting.front().cloned() else { break };
                // A channel's priority may have changed since it was queued.
                let cost = self.next_cost(&channel).filter(|cost| cost.lane == lane);
                if cost.is_some_and(|cost| self.must_wait(env, now, cost)) {
                    env.cx.timers.set_by(Timer::SendQueued, now + RETRY_INTERVAL);
                    break;
                }
                let budget = self.publishing.budget.of_mut(lane);
                budget.waiting.pop_front();
                budget.queued.remove(&channel);
                if cost.is_none() {
                    self.sign_next(env, now, &channel);
                } else if let Some(sending) = self.sending_now(env, now, &channel) {
                    self.sign_batch(env, now, &channel, sending);
                }
                if !self.publishing.budget.any_waiting() {
                    env.cx.timers.cancel(&Timer::SendQueued);
                }
            }
        }
        self.wake_local(env, now);
    }

    /// Queues a channel and returns `true` if its next batch cannot be sent yet. A batch must wait if the
    /// send budget is used up, a link queue is too full, or other channels are already queued.
    pub(super) fn queue_if_blocked(&mut self, env: &mut Env<'_>, now: Time, channel: &ChannelName) -> bool {
        let Some(cost) = self.next_cost(channel) else { return false };
        if self.publishing.budget.of(cost.lane).waiting.is_empty() && !self.must_wait(env, now, cost) {
            return false;
        }
        self.queue_channel(env.cx, now, cost.lane, channel);
        true
    }

    /// Queues a channel so that `send_waiting` sends its next batch.
    pub(super) fn queue_channel(
        &mut self,
        cx: &mut Context,
        now: Time,
        lane: DataLane,
        channel: &ChannelName,
    ) {
        let budget = self.publishing.budget.of_mut(lane);
        if !budget.queued.contains(channel) {
            budget.queued.insert(channel.clone());
            budget.waiting.push_back(channel.clone());
        }
        cx.timers.set_by(Timer::SendQueued, now + RETRY_INTERVAL);
    }

    /// Returns an upper bound on the send budget needed for a channel's next batch. Returns `None` if there
    /// is no next batch, or if the batch will be sent in chunks.
    pub(super) fn next_cost(&self, channel: &ChannelName) -> Option<Cost> {
        let outgoing = self.publishing.channels.get(channel)?;
        let size = outgoing.next_size().filter(|size| !is_sent_in_chunks(*size))?;
        if size > INTERACTIVE_BODY_MAX {
            return Some(Cost { lane: DataLane::Bulk, bytes: size });
        }
        let lane = if outgoing.priority == Priority::Normal { DataLane::Interactive } else { DataLane::Bulk };
        Some(Cost { lane, bytes: outgoing.gathered_bytes().min(BATCH_BYTES_MAX) })
    }

    fn must_wait(&self, env: &Env<'_>, now: Time, Cost { lane, bytes }: Cost) -> bool {
        let budget = self.publishing.budget.of(lane);
        let became_high = |link: &Link| {
            let waited_for = self.peers.of(link).is_waited_for(link) && env.cx.leaving == Leaving::No;
            waited_for && link.high_since(lane).is_some_and(|since| now.since(since) < HIGH_QUEUE_WAIT_MAX)
        };
        let on_way = budget.emitted + budget.signing;
        (on_way > 0 && on_way + bytes > BUDGET_MAX) || env.links.flooding().any(became_high)
    }

    /// Resets the budget after the driver has taken all outputs.
    pub(crate) const fn on_outputs_taken(&mut self) {
        self.publishing.budget.interactive.emitted = 0;
        self.publishing.budget.bulk.emitted = 0;
        self.publishing.local_budget.on_outputs_taken();
    }
}
