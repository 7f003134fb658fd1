//! Congestion control for this node's channels: whether a channel's next batch is pushed, is swarmed, or waits.
//!
//! A tree has the lowest latency, but its inner nodes upload several copies. So a busy channel is pushed only while its
//! neighbors acknowledge it promptly, within a window that grows as in slow start (RFC 5681). Otherwise it is swarmed
//! (`broadcast::swarm`), which needs one copy from each member and leaves the interactive lanes to quiet channels.
//!
//! ```text
//!          a full batch within a second       window full, and acknowledgements late
//!  Quiet ────────────────────────────► Pushed ──────────────────────────────────────► Swarmed
//!    ▲◄───────────── less ───────────────┘ ▲◄────────── nothing late for 10 s ───────────┤
//!    └◄──────────────────────────────────── less ───────────────────────────────────────┘
//! ```
//! See docs/protocol.md section 4.17.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_wire::limits::BATCH_BYTES_MAX;
use peerchannel_wire::{ChannelName, Features, Sequence};

use super::acks::owed_ack;
use super::{Env, Publisher};
use crate::broadcast::{Broadcast, is_sent_in_chunks};
use crate::context::{Context, Leaving, MovingSum};
use crate::links::{Link, Links};
use crate::time::Time;

/// The smallest batch whose offers and pulls cost a few percent of its size. It is also the initial window, and the
/// bytes per second from which a channel is busy.
const BATCH_MIN: usize = 16 << 10;

/// Number of batches per second into which a swarmed channel is cut, so that their size follows the line's rate
/// (measured: `cargo xtask bench lines --simulated`).
const BATCHES_PER_SECOND: u32 = 32;

/// Queueing delay, beyond two round trips, from which an acknowledgement is late (a guess).
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(50);

/// Time after the last late acknowledgement for which a channel stays swarmed (a guess). Each return to the tree may
/// fill the queues for a moment.
const SWARM_TIME: Duration = Duration::from_secs(10);

/// Maximum number of unacknowledged batches that are tracked apart. Later ones are added to the last.
const TRACKED_MAX: usize = 1024;

const SECOND: Duration = Duration::from_secs(1);

/// How a channel's next batch is sent, with the maximum bytes of its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sending {
    Push(usize),
    Swarm(usize),
    /// It waits for an acknowledgement, but at most until this time.
    WaitUntil(Time),
    /// It waits until a link has taken the previous batch.
    WaitForSeed,
}

/// The bytes of a busy channel that may be pushed and unacknowledged. It describes this node's lines, so all channels
/// have the same.
#[derive(Debug)]
pub(super) struct PushWindow(usize);

/// The load of one channel.
#[derive(Debug, Default)]
pub(super) struct Congestion {
    /// The bytes that were sent in the last second.
    recent: MovingSum,
    last_batch: Time,
    /// The batches that some neighbor has not acknowledged, except for the small ones of a quiet channel.
    unacked: VecDeque<Unacked>,
    // Invariant: the sum of the bytes of `unacked`.
    in_flight: usize,
    swarmed_until: Time,
    /// The last message of the last swarmed batch.
    last_swarmed: Sequence,
}

#[derive(Debug)]
struct Unacked {
    last: Sequence,
    bytes: usize,
    late_at: Time,
    /// The bytes in flight after this batch was pushed, or 0 if it was swarmed.
    window_used: usize,
}

/// What [`Congestion::decide`] must know of the node.
#[derive(Debug, Clone, Copy)]
struct Backlog {
    /// The bytes that wait for a batch.
    bytes: usize,
    has_unseeded: bool,
    /// Whether the next message is so large that a tree would delay it, even if it is the only one.
    is_chunked: bool,
    /// Whether members beyond the neighbors are behind, or there is no neighbor yet.
    is_mesh_late: bool,
}

impl Default for PushWindow {
    fn default() -> Self {
        Self(BATCH_MIN)
    }
}

impl Congestion {
    fn is_busy(&self, now: Time) -> bool {
        self.recent.get(now, SECOND) >= BATCH_MIN as u64
    }

    fn decide(&mut self, now: Time, window: &mut PushWindow, backlog: Backlog) -> Sending {
        let room = window.0.saturating_sub(self.in_flight);
        let push = Sending::Push(room.clamp(BATCH_MIN, BATCH_BYTES_MAX));
        let is_window_full = room < BATCH_MIN.min(backlog.bytes);
        let late_at = self.unacked.front().map(|oldest| oldest.late_at).filter(|_| is_window_full);
        if backlog.has_unseeded {
            return Sending::WaitForSeed;
        }
        if backlog.is_chunked {
            return Sending::Swarm(BATCH_BYTES_MAX);
        }
        // A full window is a load too, even after its batches have left `recent`.
        let has_backlog = late_at.is_some() && backlog.bytes >= BATCH_MIN;
        if !self.is_busy(now) && !has_backlog {
            return push;
        }
        if backlog.is_mesh_late || late_at.is_some_and(|late_at| late_at <= now) {
            self.swarmed_until = now + SWARM_TIME;
            *window = PushWindow::default();
        }
        if now >= self.swarmed_until {
            return late_at.map_or(push, Sending::WaitUntil);
        }
        let by_rate = self.recent.get(now, SECOND) / u64::from(BATCHES_PER_SECOND);
        let size = usize::try_from(by_rate).unwrap_or(usize::MAX).clamp(BATCH_MIN, BATCH_BYTES_MAX);
        let due = self.last_batch + SECOND / BATCHES_PER_SECOND;
        if backlog.bytes < size && now < due { Sending::WaitUntil(due) } else { Sending::Swarm(size) }
    }

    /// Records a batch with `bytes` of messages, whose acknowledgements are late at `late_at`.
    fn note_batch(&mut self, now: Time, sending: Sending, last: Sequence, bytes: usize, late_at: Time) {
        self.recent.add(now, SECOND, bytes as u64);
        self.last_batch = now;
        if matches!(sending, Sending::Swarm(_)) {
            self.last_swarmed = last;
        }
        if !self.is_busy(now) && bytes < BATCH_MIN / 2 {
            return;
        }
        self.in_flight += bytes;
        let is_full = self.unacked.len() >= TRACKED_MAX;
        match self.unacked.back_mut() {
            Some(newest) if is_full => {
                newest.last = last;
                newest.bytes += bytes;
            }
            _ => {
                let window_used = if matches!(sending, Sending::Push(_)) { self.in_flight } else { 0 };
                self.unacked.push_back(Unacked { last, bytes, late_at, window_used });
            }
        }
    }

    /// Records that all neighbors have the messages up to `through`. Returns whether that frees the window.
    fn note_acked(&mut self, now: Time, window: &mut PushWindow, through: Sequence) -> bool {
        let before = self.in_flight;
        while let Some(acked) = self.unacked.pop_front_if(|oldest| oldest.last <= through) {
            self.in_flight -= acked.bytes;
            if now < acked.late_at {
                window.0 = window.0.max(2 * acked.window_used);
            }
        }
        self.in_flight < before
    }
}

impl Publisher {
    /// Decides how a channel's next batch is sent.
    pub(super) fn next_sending(&mut self, env: &Env<'_>, now: Time, channel: &ChannelName) -> Sending {
        let publishing = &mut self.publishing;
        let outgoing = publishing.channels.get_mut(channel);
        let Some(outgoing) = outgoing.filter(|outgoing| outgoing.next_size().is_some() && is_controlled(env))
        else {
            return Sending::Push(BATCH_BYTES_MAX);
        };
        let stream = env.cx.own_stream(channel);
        // A roll call crosses the whole mesh twice, so it gets a second more.
        let mut calls =
            self.roll_calls.iter().filter(|call| !call.count && *call.messages.stream() == stream);
        // What a node publishes before it has a neighbor reaches the mesh as one burst. An outbox needs it in batches.
        let is_alone = is_alone(env);
        let backlog = Backlog {
            bytes: outgoing.gathered_bytes(),
            // The batches of a live feed wait for a link instead, which skips those that are too old.
            has_unseeded: outgoing.max_delay.is_none() && !is_alone && env.broadcast.has_unseeded(&stream),
            is_chunked: outgoing.next_size().is_some_and(is_sent_in_chunks),
            is_mesh_late: is_alone || calls.any(|call| now.since(call.since) >= SECOND + ack_timeout(env)),
        };
        match outgoing.congestion.decide(now, &mut publishing.push_window, backlog) {
            // No further message will fill the batch, and a node without neighbors leaves at once.
            Sending::WaitUntil(_)
                if env.cx.leaving != Leaving::No && now < outgoing.congestion.swarmed_until =>
            {
                Sending::Swarm(BATCH_BYTES_MAX)
            }
            sending => sending,
        }
    }

    /// Stops waiting for a link to take a seed once the last one is gone, so that an outbox gets the messages.
    pub(crate) fn sign_if_alone(&mut self, env: &mut Env<'_>, now: Time) {
        if is_alone(env) {
            self.sign_all(env, now);
        }
    }

    /// Records the batch that is being signed, which ends with the message `last` and has `bytes` of messages.
    pub(super) fn note_batch(
        &mut self,
        env: &Env<'_>,
        now: Time,
        channel: &ChannelName,
        sending: Sending,
        (last, bytes): (Sequence, usize),
    ) {
        if is_controlled(env)
            && let Some(outgoing) = self.publishing.channels.get_mut(channel)
        {
            outgoing.congestion.note_batch(now, sending, last, bytes, now + ack_timeout(env));
        }
    }

    /// Returns whether a swarmed message in the publish window is with only one of several custodians that keep up.
    ///
    /// A pushed message is on its way to all neighbors when it is committed, but a swarmed one is not. If this node left
    /// now, a single crash would lose it.
    pub(crate) fn awaits_second_copy(&self, cx: &Context, links: &Links, broadcast: &Broadcast) -> bool {
        let is_custodian =
            |link: &&Link| link.status.is_custodian() && self.peers.of(link).is_waited_for(link);
        self.publishing.busy().any(|(channel, outgoing)| {
            let stream = cx.own_stream(channel);
            let custodians = || links.flooding().filter(is_custodian).filter(|link| link.follows(&stream));
            let has_all =
                |link: &&Link| broadcast.acked_by(link.id, channel) >= outgoing.congestion.last_swarmed;
            custodians().filter(has_all).count() < custodians().count().min(2)
        })
    }

    /// Updates a channel's bytes in flight after an acknowledgement. Returns whether they have decreased.
    pub(super) fn update_in_flight(&mut self, env: &Env<'_>, now: Time, channel: &ChannelName) -> bool {
        let publishing = &mut self.publishing;
        let outgoing = publishing.channels.get_mut(channel);
        let Some(outgoing) = outgoing.filter(|outgoing| outgoing.congestion.in_flight > 0) else {
            return false;
        };
        let acked = env.links.flooding().filter_map(|link| owed_ack(env, link, channel)).min();
        outgoing.congestion.note_acked(now, &mut publishing.push_window, acked.unwrap_or(outgoing.flooded))
    }
}

/// Returns whether congestion control applies.
///
/// Members on one host share no line but a processor, for which pushing is cheaper.
fn is_controlled(env: &Env<'_>) -> bool {
    if is_alone(env) {
        let addresses = &env.cx.me.addresses;
        let is_loopback_only = !addresses.is_empty() && addresses.iter().all(is_loopback);
        return env.cx.config.trees && !env.cx.config.standalone && !is_loopback_only;
    }
    env.cx.config.trees
        && env.links.flooding().any(|link| !is_loopback(&link.address))
        && env.links.flooding().any(|link| link.features.contains(Features::SWARM))
}

fn is_loopback(address: &SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

fn is_alone(env: &Env<'_>) -> bool {
    env.links.flooding().next().is_none()
}

fn ack_timeout(env: &Env<'_>) -> Duration {
    QUEUE_DELAY_MAX + 2 * env.links.flooding().map(|link| link.rtt).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const BACKLOG: Backlog =
        Backlog { bytes: 1 << 20, has_unseeded: false, is_chunked: false, is_mesh_late: false };

    #[derive(Default)]
    struct Channel {
        congestion: Congestion,
        window: PushWindow,
        now: Time,
        last: Sequence,
    }

    impl Channel {
        /// Pushes batches of whole messages until the channel has to wait, and returns their bytes.
        fn push_window(&mut self, message: usize) -> usize {
            let mut pushed = 0;
            while let sending @ Sending::Push(limit) = self.decide(BACKLOG) {
                let bytes = (limit / message).max(1) * message;
                self.last = self.last.next();
                self.congestion.note_batch(self.now, sending, self.last, bytes, self.now + QUEUE_DELAY_MAX);
                pushed += bytes;
            }
            pushed
        }

        fn decide(&mut self, backlog: Backlog) -> Sending {
            self.congestion.decide(self.now, &mut self.window, backlog)
        }

        fn acknowledge_after(&mut self, delay: Duration) {
            self.now = self.now + delay;
            self.congestion.note_acked(self.now, &mut self.window, self.last);
        }
    }

    #[test]
    fn window_doubles_while_acknowledgements_are_prompt() {
        let mut channel = Channel::default();
        for kib in [16, 32, 64, 128] {
            assert_eq!(channel.push_window(1024), kib << 10);
            channel.acknowledge_after(10 * MS);
        }
    }

    #[test]
    fn window_grows_with_any_message_size() {
        for message in [1, 200, 8000, 8200, 20_000, 40_000, 65_000, 200_000] {
            let mut channel = Channel::default();
            for _ in 0..10 {
                channel.push_window(message);
                channel.acknowledge_after(10 * MS);
            }
            assert!(channel.push_window(message) > 4 << 20, "{message}");
        }
    }

    #[test]
    fn channel_is_swarmed_when_a_full_window_is_late_and_pushed_again_when_it_is_quiet() {
        let mut channel = Channel::default();
        channel.push_window(1024);
        assert_eq!(channel.decide(BACKLOG), Sending::WaitUntil(Time::ZERO + QUEUE_DELAY_MAX));
        channel.now = channel.now + QUEUE_DELAY_MAX;
        assert_eq!(channel.decide(BACKLOG), Sending::Swarm(BATCH_MIN));
        assert_eq!(channel.decide(Backlog { has_unseeded: true, ..BACKLOG }), Sending::WaitForSeed);
        channel.acknowledge_after(SECOND);
        assert_eq!(channel.decide(Backlog { bytes: 100, ..BACKLOG }), Sending::Push(BATCH_MIN));
    }

    #[test]
    fn quiet_channel_is_pushed_although_a_neighbor_never_acknowledges() {
        let mut channel = Channel::default();
        for _ in 0..1000 {
            let sending = channel.decide(Backlog { bytes: 200, is_mesh_late: true, ..BACKLOG });
            assert_eq!(sending, Sending::Push(BATCH_MIN));
            channel.last = channel.last.next();
            channel.congestion.note_batch(channel.now, sending, channel.last, 200, channel.now);
            channel.now = channel.now + 50 * MS;
        }
    }
}
