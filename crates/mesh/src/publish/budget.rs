//! The send budget: how many bytes of own messages are handed to the driver at once.
//!
//! Link queue levels are known only after the driver has executed the outputs. Until then the core emits
//! only what is sure to fit, and the remaining channels wait their turn. So a burst reaches the neighbors at
//! link speed and needs little repair.
//!
//! Large and background messages use the bulk queue and bypass the budget.

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_wire::limits::{BATCH_BYTES_MAX, INTERACTIVE_BODY_MAX};
use peerchannel_wire::{ChannelName, Flood};

use super::window::Priority;
use super::{Env, Publisher};
use crate::context::{Context, Leaving, Timer};
use crate::links::{Level, Link};
use crate::time::Time;

/// Bytes of own messages that are ordered before the driver takes them. It may take these while
/// as many are ordered anew: both fit into a queue of 1 MiB that is half full.
const BUDGET_MAX: usize = 3 * BATCH_BYTES_MAX;

/// So long a burst waits for a neighbor whose queue is more than half full. Then it goes on to the
/// others, and this one is told of what does not fit (a guess: what a link of 20 Mbit/s needs).
const HIGH_MAX: Duration = Duration::from_millis(250);

/// When what waits is looked at again, should nobody ask for it before.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// The bytes of own messages on their way to the driver, and the channels that wait for budget.
#[derive(Debug, Default)]
pub(crate) struct SendBudget {
    /// Bytes ordered since the driver last took its orders.
    ordered: usize,
    /// Bytes that are being signed.
    signing: usize,
    /// Channels with more to send, in their turn. Bounded by the channels of this node.
    waiting: VecDeque<ChannelName>,
}

impl SendBudget {
    pub(super) const fn note_signing(&mut self, bytes: usize) {
        self.signing += bytes;
    }

    pub(super) const fn note_signed(&mut self, bytes: usize) {
        self.signing = self.signing.saturating_sub(bytes);
    }

    /// Notes a batch that is about to be sent.
    pub(super) fn note_sent(&mut self, flood: &Flood) {
        if !flood.is_bulk() {
            self.ordered += flood.batch.encoded().len();
        }
    }
}

impl Publisher {
    /// Implements `Node::send_waiting`.
    pub(crate) fn send_waiting(&mut self, env: &mut Env<'_>, now: Time) {
        for _ in 0..self.publishing.budget.waiting.len() {
            let Some(channel) = self.publishing.budget.waiting.front().cloned() else { break };
            if self.small_batch(&channel).is_some_and(|bytes| self.must_wait(env, now, bytes)) {
                env.cx.timers.set_by(Timer::Waiting, now + LOOK_AGAIN);
                break;
            }
            self.publishing.budget.waiting.pop_front();
            if !self.coalesces(env.cx, now, &channel) {
                self.sign_batch(env, now, &channel);
            }
            if self.publishing.budget.waiting.is_empty() {
                env.cx.timers.cancel(&Timer::Waiting);
            }
        }
    }

    /// Whether the next batch of a channel has to wait: for the driver, for the queues of links, or
    /// for other channels that do. It is sent in its turn then.
    pub(super) fn waits_in_line(&mut self, env: &mut Env<'_>, now: Time, channel: &ChannelName) -> bool {
        let Some(bytes) = self.small_batch(channel) else { return false };
        if self.publishing.budget.waiting.is_empty() && !self.must_wait(env, now, bytes) {
            return false;
        }
        self.get_in_line(env.cx, now, channel);
        true
    }

    /// Leaves the next batch of a channel to `send_waiting`.
    pub(super) fn get_in_line(&mut self, cx: &mut Context, now: Time, channel: &ChannelName) {
        if !self.publishing.budget.waiting.contains(channel) {
            self.publishing.budget.waiting.push_back(channel.clone());
        }
        cx.timers.set_by(Timer::Waiting, now + LOOK_AGAIN);
    }

    /// Bytes of the next batch of a channel, if it takes the queue for small messages.
    pub(super) fn small_batch(&self, channel: &ChannelName) -> Option<usize> {
        let outgoing = self.publishing.channels.get(channel)?;
        let small = outgoing.priority == Priority::Normal && outgoing.next_size()? <= INTERACTIVE_BODY_MAX;
        small.then(|| outgoing.gathered_bytes().min(BATCH_BYTES_MAX))
    }

    fn must_wait(&self, env: &Env<'_>, now: Time, bytes: usize) -> bool {
        let budget = &self.publishing.budget;
        let became_high = |link: &Link| {
            let waited_for = self.peers.of(link).is_waited_for() && env.cx.leaving == Leaving::No;
            waited_for && link.level != Level::Low && now.since(link.high_since) < HIGH_MAX
        };
        let on_way = budget.ordered + budget.signing;
        (on_way > 0 && on_way + bytes > BUDGET_MAX) || env.links.flooding().any(became_high)
    }

    /// The driver has taken all outputs, so the budget is free again.
    pub(crate) const fn on_outputs_taken(&mut self) {
        self.publishing.budget.ordered = 0;
    }
}
