//! The publish window and channel priorities: how much may be in flight before a publisher must wait.
//!
//! A busy channel cannot block a quiet one, because both windows have a reserve that only channels with little in
//! flight may use. Background channels yield to all others. They get only half of the window, and use the bulk lane of every
//! link (docs/protocol.md section 4.6).

use std::time::Duration;

use peerchannel_wire::limits::INTERACTIVE_BODY_MAX;
use peerchannel_wire::{ChannelName, Features};

use super::outgoing::Outgoing;
use super::receipts::flow::call_interval;
use super::{Env, Publisher};
use crate::broadcast::is_sent_in_chunks;
use crate::context::Context;
use crate::links::{Level, Link};
use crate::output::Event;
use crate::publish_error::PublishError;
use crate::time::Time;

/// A window divided by this number is the size of its reserve.
const RESERVE_DIVISOR: u64 = 8;

/// The priority of a channel relative to the other channels that this node publishes in.
///
/// Messages within a channel stay in order, whatever its priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[non_exhaustive]
pub enum Priority {
    /// Sent without yielding to other channels. The default.
    #[default]
    Normal,
    /// Sent only with the capacity left over by other channels. Suits traffic such as logs and backups. A
    /// background channel can starve while other channels saturate the links.
    Background,
}

impl Priority {
    const ALL: [Self; 2] = [Self::Normal, Self::Background];
}

/// For each priority, the size of the largest message that was rejected by backpressure. `Event::PublishReady` waits
/// until it fits, since smaller messages could otherwise take the space forever.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RejectedSizes([Option<usize>; 2]);

impl RejectedSizes {
    fn note(&mut self, priority: Priority, size: usize) {
        let largest = &mut self.0[priority as usize];
        *largest = (*largest).max(Some(size));
    }

    pub(super) fn any(self) -> bool {
        self.0.iter().any(Option::is_some)
    }
}

impl Publisher {
    /// Implements `Node::set_priority`.
    pub(crate) fn set_priority(&mut self, cx: &Context, channel: &ChannelName, priority: Priority) {
        self.publishing.set_priority(&cx.config, channel, priority);
    }

    /// Implements `Node::set_max_delay`.
    pub(crate) fn set_max_delay(&mut self, cx: &Context, channel: &ChannelName, delay: Option<Duration>) {
        self.publishing.set_max_delay(&cx.config, channel, delay);
    }

    /// Implements `Node::priority`.
    pub(crate) fn priority(&self, channel: &ChannelName) -> Priority {
        self.publishing.priority(channel)
    }

    /// Implements `Node::is_quiet`. All channels with messages in flight get an equal share of each window's reserve.
    pub(crate) fn is_quiet(&self, cx: &Context, channel: &ChannelName, size: usize) -> bool {
        let shares = RESERVE_DIVISOR * self.publishing.busy_count().max(1) as u64;
        let own = self.publishing.channels.get(channel);
        let unconfirmed = own.map_or(0, |own| own.unconfirmed_bytes) + size;
        let unreached = own.map_or(0, Outgoing::unreached_bytes) + size as u64;
        unconfirmed as u64 <= cx.config.publish_window_bytes as u64 / shares
            // A quiet channel gets a roll call only once it has sent half of that.
            && unreached <= (self.mesh_window(cx) / shares).max(call_interval(cx) / 4)
    }

    /// Implements `Node::notify_when_drained`.
    pub(crate) fn notify_when_drained(&mut self, channel: &ChannelName) {
        if let Some(outgoing) = self.publishing.channels.get_mut(channel) {
            outgoing.is_awaited = outgoing.unconfirmed_bytes > 0;
        }
    }

    /// Checks that a channel can be used now. If too many channels have messages in flight, a reliable
    /// message is rejected with the same backpressure error as for a full window.
    pub(super) fn check_channel(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
    ) -> Result<(), PublishError> {
        let room = self.publishing.check_room(&env.cx.config, channel);
        let can_drain = env.links.has_neighbors() || env.cx.config.standalone;
        if matches!(room, Err(PublishError::TooManyChannels(_))) && can_drain {
            self.start_slow_check(env, now);
            return Err(PublishError::Busy);
        }
        room
    }

    /// Checks that a message of `size` bytes fits the publish windows. If not, [`Event::PublishReady`]
    /// follows later.
    pub(super) fn check_window(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        size: usize,
    ) -> Result<(), PublishError> {
        let priority = self.priority(channel);
        if !env.links.has_neighbors() {
            let (held, limit) = (self.publishing.unconfirmed_bytes(), env.cx.config.held_alone_bytes);
            // Background channels get half of the limit, or one message that exceeds that half.
            let (share, most) = (self.publishing.in_background().0, limit / 2);
            let (held, limit) = match priority {
                Priority::Background if held + size <= limit && share > 0 => (share, most),
                _ => (held, limit),
            };
            if held + size > limit {
                self.publishing.rejected.note(priority, size);
                // A standalone node holds only the messages that it has yet to sign.
                let is_busy = env.cx.config.standalone;
                return Err(if is_busy {
                    PublishError::Busy
                } else {
                    PublishError::HeldFull { held, limit }
                });
            }
            return Ok(());
        }
        self.count_active_publishers(env, now);
        if !self.has_capacity(env, channel, priority, size) {
            self.publishing.rejected.note(priority, size);
            self.start_slow_check(env, now);
            self.call_if_blocked(env, now);
            return Err(PublishError::Busy);
        }
        Ok(())
    }

    fn has_capacity(&self, env: &Env<'_>, channel: &ChannelName, priority: Priority, size: usize) -> bool {
        let (window, far) = (env.cx.config.publish_window_bytes, self.mesh_window(env.cx));
        let (unconfirmed, unreached) = (self.window_bytes(env), self.publishing.unreached_bytes());
        let own = self.publishing.channels.get(channel);
        let own_unconfirmed = own.map_or(0, |own| own.unconfirmed_bytes);
        let own_unreached = own.map_or(0, Outgoing::unreached_bytes);
        let fits = fits(size, window as u64, unconfirmed as u64, own_unconfirmed as u64)
            && fits(size, far, unreached, own_unreached);
        // Background channels get half of each window. A larger message may be in flight alone.
        let (near, spread) = self.publishing.in_background();
        let near = near.min(unconfirmed);
        let in_share = priority == Priority::Normal
            || unconfirmed + size <= window
                && (near == 0 || near + size <= window / 2)
                && (spread == 0 || spread + size as u64 <= far / 2);
        fits && in_share && !self.queues_are_high(env, priority, size)
    }

    /// Returns whether a publish must block to keep a neighbor's send queue from overflowing. That is the
    /// case if the queue for the message's lane is above its high watermark. Slow neighbors are ignored.
    fn queues_are_high(&self, env: &Env<'_>, priority: Priority, size: usize) -> bool {
        let takes_bulk = size > INTERACTIVE_BODY_MAX || priority == Priority::Background;
        let is_high = |link: &Link| {
            let in_chunks = link.features.contains(Features::LARGE_MESSAGES) && is_sent_in_chunks(size);
            // Chunks use all spare capacity, so during an upload only a full queue blocks a message.
            let limit = if env.broadcast.uploads_to(link.id) { Level::Full } else { Level::High };
            let bulk = takes_bulk && !in_chunks && link.bulk >= limit;
            bulk || link.level != Level::Low
        };
        env.links.flooding().any(|link| self.peers.of(link).is_waited_for(link) && is_high(link))
    }

    /// Returns whether a publish is blocked by sent messages that members lack, and not by this node's own uplink.
    pub(super) fn is_blocked_by_members(&self, cx: &Context) -> bool {
        let unsent: usize = self.publishing.busy().map(|(_, outgoing)| outgoing.gathered_bytes()).sum();
        let window = self.mesh_window(cx).min(cx.config.publish_window_bytes as u64);
        self.publishing.rejected.any() && self.publishing.unreached_bytes() >= unsent as u64 + window / 4
    }

    /// Emits `Event::PublishReady` once a rejected publish can succeed.
    pub(crate) fn notify_if_ready(&mut self, env: &mut Env<'_>) {
        let mut ready = self.publishing.wants_channel && self.publishing.has_free_channel(&env.cx.config);
        self.publishing.wants_channel &= !ready;
        for priority in Priority::ALL {
            let Some(size) = self.publishing.rejected.0[priority as usize] else { continue };
            if self.has_wakeup_capacity(env, priority, size) {
                self.publishing.rejected.0[priority as usize] = None;
                ready = true;
            }
        }
        if ready {
            env.cx.emit(Event::PublishReady);
        }
    }

    /// Returns whether enough capacity is free to wake a blocked publisher. Half of the window must be free,
    /// so that the publisher is not woken for one message at a time.
    fn has_wakeup_capacity(&self, env: &Env<'_>, priority: Priority, size: usize) -> bool {
        let unconfirmed = self.window_bytes(env);
        if !env.links.has_neighbors() {
            return unconfirmed <= env.cx.config.held_alone_bytes / 2;
        }
        let window = env.cx.config.publish_window_bytes;
        let (near, far) = self.publishing.in_background();
        let near = near.min(unconfirmed);
        let in_share =
            priority == Priority::Normal || (near <= window / 4 && far <= self.mesh_window(env.cx) / 4);
        let fits = self.publishing.unreached_bytes() + size as u64 <= self.mesh_window(env.cx);
        unconfirmed <= window / 2
            && in_share
            && fits
            && self.has_mesh_window_capacity(env.cx)
            && !self.queues_are_high(env, priority, size)
    }
}

/// Returns whether a message of `size` bytes fits into a window of which `used` bytes are in flight, `own` of them in the
/// message's channel.
///
/// A channel may use as much of the reserve as it leaves free, so some always remains for a quieter one (dynamic
/// thresholds: Choudhury and Hahne 1998).
const fn fits(size: usize, window: u64, used: u64, own: u64) -> bool {
    let size = size as u64;
    used + size <= window || (used + size) + (own + size) <= window + window / RESERVE_DIVISOR
}
