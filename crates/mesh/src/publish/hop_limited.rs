//! Backpressure for this node's hop-limited messages.
//!
//! A neighbor cannot pull such a message, so one that overflows a send queue is lost. Their budget is separate from that
//! of the reliable batches (`budget`), so neither kind can starve the other.

use peerchannel_wire::limits::BATCH_BYTES_MAX;
use peerchannel_wire::{ChannelName, DataLane};

use super::budget::RETRY_INTERVAL;
use super::outgoing::BATCH_COST_MIN;
use super::{Env, Publisher};
use crate::context::{Leaving, Timer};
use crate::links::Link;
use crate::output::Event;
use crate::time::Time;

/// Bytes from which a publisher waits for the driver: what the reliable batches leave of a half-full link queue.
const BUDGET_MAX: usize = BATCH_BYTES_MAX / 2;

/// The bytes of hop-limited messages that the link queues' levels do not include yet.
#[derive(Debug, Default)]
pub(super) struct LocalBudget {
    signing: usize,
    /// Bytes emitted since the driver last took the outputs.
    emitted: usize,
    /// The channel that was last told to wait, until `Event::PublishReady` is emitted for it.
    waiting: Option<ChannelName>,
}

impl LocalBudget {
    pub(super) fn note_accepted(&mut self, size: usize) {
        self.signing += size.max(BATCH_COST_MIN);
    }

    pub(super) fn note_sent(&mut self, size: usize) {
        let cost = size.max(BATCH_COST_MIN);
        self.signing = self.signing.saturating_sub(cost);
        self.emitted += cost;
    }

    pub(super) const fn on_outputs_taken(&mut self) {
        self.emitted = 0;
    }
}

impl Publisher {
    /// Implements `Node::poll_local_capacity`.
    pub(crate) fn poll_local_capacity(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
    ) -> bool {
        let stream = env.cx.own_stream(channel);
        let is_awaited = |link: &Link| {
            let high_since = link.high_since(DataLane::Interactive);
            high_since.is_some_and(|since| now.since(since) < env.cx.config.slow_after)
                && link.follows(&stream)
                && self.peers.of(link).is_waited_for(link)
        };
        let budget = &self.publishing.local_budget;
        let is_full = budget.signing + budget.emitted >= BUDGET_MAX || env.links.flooding().any(is_awaited);
        if !is_full || env.cx.leaving != Leaving::No {
            return true;
        }
        self.publishing.local_budget.waiting = Some(channel.clone());
        env.cx.timers.set_by(Timer::SendQueued, now + RETRY_INTERVAL);
        false
    }

    /// Emits `Event::PublishReady` if a hop-limited message has waited, and may now be published.
    pub(super) fn wake_local(&mut self, env: &mut Env<'_>, now: Time) {
        if let Some(channel) = self.publishing.local_budget.waiting.take()
            && self.poll_local_capacity(env, now, &channel)
        {
            env.cx.emit(Event::PublishReady);
        }
    }
}
