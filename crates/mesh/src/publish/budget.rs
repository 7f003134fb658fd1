//! What the core orders of its driver, and how many own messages go out at once.
//!
//! How full the queues of the links are shows only when the driver has carried out what was
//! ordered. Until then no more than surely fits is ordered; the rest waits, channel by channel. So a
//! burst reaches the neighbors at the speed of their links, and little of it has to be repaired.
//!
//! Large messages and those of the background have a queue of their own, and do not wait here.

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_wire::limits::{BATCH_BYTES_MAX, INTERACTIVE_BODY_MAX};
use peerchannel_wire::{ChannelName, Flood};

use super::window::Priority;
use crate::context::{Leaving, Timer};
use crate::links::{Level, Link};
use crate::node::Node;
use crate::time::Time;

/// Bytes of own messages that are ordered before the driver takes them. It may take these while
/// as many are ordered anew: both fit into a queue of 1 MiB that is half full.
const AHEAD_MAX: usize = 3 * BATCH_BYTES_MAX;

/// So long a burst waits for a neighbor whose queue is more than half full. Then it goes on to the
/// others, and this one is told of what does not fit (a guess: what a link of 20 Mbit/s needs).
const HIGH_MAX: Duration = Duration::from_millis(250);

/// When what waits is looked at again, should nobody ask for it before.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// Own messages on their way to the driver, and those that wait.
#[derive(Debug, Default)]
pub(crate) struct Ahead {
    /// Bytes ordered since the driver last took its orders.
    ordered: usize,
    /// Bytes that are being signed.
    signing: usize,
    /// Channels with more to send, in their turn. Bounded by the channels of this node.
    waiting: VecDeque<ChannelName>,
}

impl Ahead {
    pub(crate) const fn note_signing(&mut self, bytes: usize) {
        self.signing += bytes;
    }

    pub(crate) const fn note_signed(&mut self, bytes: usize) {
        self.signing = self.signing.saturating_sub(bytes);
    }

    /// Notes a batch that is about to be sent.
    pub(crate) fn note_sent(&mut self, flood: &Flood) {
        if !flood.is_bulk() {
            self.ordered += flood.batch.encoded().len();
        }
    }
}

impl Node {
    /// Implements `Node::send_waiting`.
    pub(crate) fn send_waiting_inner(&mut self, now: Time) -> bool {
        let before = self.outputs.len();
        for _ in 0..self.publishing.ahead.waiting.len() {
            let Some(channel) = self.publishing.ahead.waiting.front().cloned() else { break };
            if self.small_batch(&channel).is_some_and(|bytes| self.must_wait(now, bytes)) {
                self.timers.set_by(Timer::Waiting, now + LOOK_AGAIN);
                break;
            }
            self.publishing.ahead.waiting.pop_front();
            if !self.gathers(now, &channel) {
                self.sign_batch(now, &channel);
            }
        }
        self.outputs.len() > before
    }

    /// Whether the next batch of a channel has to wait: for the driver, for the queues of links, or
    /// for other channels that do. It is sent in its turn then.
    pub(crate) fn waits_in_line(&mut self, now: Time, channel: &ChannelName) -> bool {
        let Some(bytes) = self.small_batch(channel) else { return false };
        if self.publishing.ahead.waiting.is_empty() && !self.must_wait(now, bytes) {
            return false;
        }
        if !self.publishing.ahead.waiting.contains(channel) {
            self.publishing.ahead.waiting.push_back(channel.clone());
        }
        self.timers.set_by(Timer::Waiting, now + LOOK_AGAIN);
        true
    }

    /// Bytes of the next batch of a channel, if it takes the queue for small messages.
    pub(crate) fn small_batch(&self, channel: &ChannelName) -> Option<usize> {
        let outgoing = self.publishing.channels.get(channel)?;
        let small = outgoing.priority == Priority::Normal && outgoing.next_size()? <= INTERACTIVE_BODY_MAX;
        small.then(|| outgoing.gathered_bytes().min(BATCH_BYTES_MAX))
    }

    fn must_wait(&self, now: Time, bytes: usize) -> bool {
        let ahead = &self.publishing.ahead;
        let became_high = |link: &Link| {
            let waited_for = self.publish_peers.of(link).is_waited_for() && self.leaving == Leaving::No;
            waited_for && link.level != Level::Low && now.since(link.high_since) < HIGH_MAX
        };
        let on_way = ahead.ordered + ahead.signing;
        (on_way > 0 && on_way + bytes > AHEAD_MAX) || self.links.flooding().any(became_high)
    }

    /// The driver has taken all outputs, so the budget is free again.
    pub(crate) const fn on_outputs_taken(&mut self) {
        self.publishing.ahead.ordered = 0;
    }
}
