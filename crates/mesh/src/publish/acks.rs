//! Handling of acknowledgements between neighbors.
//!
//! This module acknowledges the messages that neighbors publish, and commits this node's own messages when a
//! custodian acknowledges them. It also detects neighbors that are too slow to wait for.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{Batch, ChannelName, Features, Position, Sequence, StreamId, StreamRange};

use super::channels::SEPARATE_CALLS_MAX;
use super::receipts::lag::Lag;
use super::{Env, PublishEvent, Publisher};
use crate::broadcast::{broadcast_env, is_sent_in_chunks, swarmed_manifest};
use crate::context::{Context, Leaving, Paced, Timer, TokenBucket};
use crate::input::LinkId;
use crate::links::{Level, Link, Links};
use crate::output::Event;
use crate::time::Time;

/// Interval between checks for slow neighbors. The checks run while local messages await acknowledgements.
const SLOW_CHECK: Duration = Duration::from_secs(1);

/// Maximum number of custody requests that this node accepts from one neighbor per second. A custody request
/// asks a custodian to take responsibility for messages. The limit is high enough for a leaving neighbor to
/// hand off 32,768 streams.
const REQUESTS_PER_SECOND: usize = 512;

/// Minimum interval between requests for a neighbor's stream positions.
///
/// A neighbor without `Features::CUSTODY` gets these requests in place of custody requests. They are rate
/// limited because each reply lists every stream.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Flow control state and rate limits for one neighbor.
#[derive(Debug)]
pub(crate) struct Receiver {
    /// Whether the neighbor has stalled, and so no longer applies backpressure to `publish`.
    slow: bool,
    /// Whether the neighbor receives messages fast enough for publishers to wait for it. That is the case if
    /// it has all their messages, or receives them at `min_rate` or faster.
    pub(super) keeps_up: bool,
    /// The last time that the neighbor acknowledged a new message or had none outstanding.
    pub(super) progress: Time,
    pub(super) lag: Lag,
    /// Rate limit for the roll calls (requests for aggregated acknowledgements) that the neighbor sends.
    pub(super) calls: TokenBucket,
    /// The nonce of the neighbor's next roll call, and the further messages that it covers.
    pub(super) also_called: Option<(u64, Vec<StreamRange>)>,
    /// Rate limit for custody requests from the neighbor.
    ///
    /// A neighbor without `Features::CUSTODY` sends no such requests. In that case, the bucket limits how
    /// often this node asks for the neighbor's stream positions.
    requests: TokenBucket,
    /// Whether the neighbor has refused a message as too large, so that it may not commit the next ones either.
    pub(super) has_refused: bool,
    /// Whether the neighbor was told this node's own size limit, after this node had refused a message.
    knows_limit: bool,
}

impl Default for Receiver {
    fn default() -> Self {
        Self {
            slow: false,
            keeps_up: true,
            progress: Time::ZERO,
            lag: Lag::default(),
            calls: TokenBucket::default(),
            also_called: None,
            requests: TokenBucket::default(),
            has_refused: false,
            knows_limit: false,
        }
    }
}

impl Receiver {
    /// Returns whether local messages stay in the publish window until this neighbor acknowledges them.
    pub(super) fn is_waited_for(&self, link: &Link) -> bool {
        !self.slow && self.keeps_up && !link.intermittent && !self.lag.is_lagging()
    }

    pub(super) fn admit_request(&mut self, now: Time) -> bool {
        self.requests.take(now, REQUESTS_PER_SECOND, Duration::from_secs(1))
    }

    /// Returns whether the rate limit allows asking this neighbor for its stream positions. Used for
    /// neighbors without `Features::CUSTODY`.
    pub(super) fn admit_probe(&mut self, now: Time) -> bool {
        self.requests.take(now, 1, PROBE_INTERVAL)
    }
}

impl Publisher {
    /// Handles an advance of this node's position in a stream. Acknowledges the new position if the publisher
    /// is a neighbor, and updates the open roll calls (aggregated acknowledgements).
    pub(crate) fn on_advanced(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        let publisher =
            env.links.flooding().find(|link| link.peer == stream.origin && link.epoch == Some(stream.epoch));
        if let Some(link) = publisher
            && let Some(inbound) = env.broadcast.streams().get(stream)
        {
            let position = Position { stream: stream.clone(), contiguous: inbound.contiguous() };
            let id = link.id;
            self.state_limit(env, now, id);
            let frame = self.acknowledge(env, id, vec![position]);
            env.cx.send_control(id, frame);
        }
        self.answer_calls(env, now, stream);
    }

    /// Starts the timeout within which a new neighbor must acknowledge this node's messages before it counts
    /// as slow.
    pub(crate) fn start_pacing(&mut self, links: &Links, now: Time, id: LinkId) {
        if let Some(link) = links.get(id) {
            self.peers.of_mut(link).progress = now;
        }
    }

    pub(crate) fn forget_link(&mut self, id: LinkId) {
        self.peers.remove(id);
    }

    /// Acknowledges to a neighbor this node's position in each of the neighbor's own streams.
    pub(crate) fn send_acks(&mut self, env: &mut Env<'_>, id: LinkId) {
        let Some(link) = env.links.get(id) else { return };
        let positions: Vec<Position> = env
            .broadcast
            .streams()
            .of_origin(link.peer)
            .filter(|(stream, _)| Some(stream.epoch) == link.epoch)
            .map(|(stream, inbound)| Position { stream: stream.clone(), contiguous: inbound.contiguous() })
            .collect();
        env.cx.pacing.cancel_ack_listing(id);
        for chunk in positions.chunks(peerchannel_wire::limits::POSITIONS_MAX) {
            let frame = self.acknowledge(env, id, chunk.to_vec());
            let bytes = Paced::bytes(chunk.iter().map(|position| &position.stream));
            env.cx.send_paced(id, frame, Some(Paced::Listing(bytes)));
        }
    }

    /// Sends acknowledgements for the messages that this node skipped as history, to each neighbor that
    /// publishes in many channels.
    ///
    /// Normally, this node's acknowledgement of a channel's next message also covers the skipped messages.
    /// But a publisher with many channels may never use a channel again. The skipped messages would then stay
    /// unacknowledged, and occupy its publish window.
    pub(crate) fn ack_baseline(&mut self, env: &mut Env<'_>, now: Time) {
        for link in env.links.flooding() {
            if link
                .epoch
                .is_some_and(|epoch| env.broadcast.streams().count(link.peer, epoch) > SEPARATE_CALLS_MAX)
            {
                self.state_limit(env, now, link.id);
                self.send_acks(env, link.id);
            }
        }
    }

    /// Starts the periodic check for slow neighbors, and resets each neighbor's timeout.
    pub(super) fn start_slow_check(&mut self, env: &mut Env<'_>, now: Time) {
        if env.cx.timers.is_set(&Timer::SlowNeighbors) {
            return;
        }
        for link in env.links.iter() {
            self.peers.of_mut(link).progress = now;
        }
        env.cx.timers.set(Timer::SlowNeighbors, now + SLOW_CHECK);
    }

    /// Sends a new neighbor this node's uncommitted messages, as if the neighbor had pulled them.
    pub(crate) fn send_unconfirmed(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let ranges = self.uncommitted(env.cx).collect();
        env.broadcast.offer(&mut broadcast_env!(env), now, id, ranges);
    }

    /// Returns the ranges of this node's messages that are sent but not yet acknowledged by a custodian.
    pub(super) fn uncommitted(&self, cx: &Context) -> impl Iterator<Item = StreamRange> {
        self.publishing.uncommitted().filter_map(|(channel, outgoing)| {
            StreamRange::new(cx.own_stream(channel), outgoing.committed.next(), outgoing.flooded)
        })
    }

    pub(crate) fn on_ack(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, positions: &[Position]) {
        let Some(link) = env.links.get(id).filter(|link| link.carries_floods()) else { return };
        let from_custodian = link.status.is_custodian();
        let mut acked = Vec::new();
        for position in positions {
            if position.stream.origin != env.cx.me.node || position.stream.epoch != env.cx.me.epoch {
                continue;
            }
            let channel = &position.stream.channel;
            let Some(flooded) = self.publishing.position(channel, |own| own.flooded) else { continue };
            // Clamp the acknowledgement to the messages that were sent.
            let through = position.contiguous.min(flooded);
            if !self.publishing.channels.contains_key(channel) {
                if !link.features.contains(Features::CUSTODY) {
                    // It shows that the neighbor follows this stream.
                    env.broadcast.note_acked(env.links, id, channel, through);
                }
                continue;
            }
            if env.broadcast.note_acked(env.links, id, channel, through)
                && let Some(link) = env.links.get(id)
            {
                self.peers.of_mut(link).progress = now;
                // A neighbor whose queue is still high stays marked as slow.
                self.peers.of_mut(link).slow &= link.level != Level::Low;
            }
            self.shorten_tail(now, channel, through);
            self.publishing.acknowledged.push(channel.clone());
            acked.push((channel, through));
        }
        env.broadcast.on_own_acked(&mut broadcast_env!(env), now, id);
        self.update_in_flight(env, now, acked.iter().map(|(channel, _)| *channel));
        if from_custodian {
            for (channel, through) in acked {
                let through = self.before_refused(env, now, id, channel, through);
                self.commit(env, now, channel, through);
            }
        }
        self.after_acknowledgement(env, now);
    }

    /// Limits a neighbor's acknowledgement to the messages before the first uncommitted one that it may have
    /// acknowledged without having it: one that is too large for it, or that was refused before its link came up.
    /// It may have skipped the latter as history.
    fn before_refused(
        &mut self,
        env: &Env<'_>,
        now: Time,
        id: LinkId,
        channel: &ChannelName,
        through: Sequence,
    ) -> Sequence {
        let Some(link) = env.links.get(id) else { return through };
        let Some(outgoing) = self.publishing.channels.get_mut(channel) else { return through };
        let committed = outgoing.committed;
        outgoing.refused.take_if(|(refused, _)| *refused <= committed);
        if let Some((refused, since)) = outgoing.refused
            && refused <= through
            && since < link.since
        {
            self.peers.of_mut(link).has_refused = true;
            return refused.previous();
        }
        if committed >= through || !link.status.refuses(env.cx.config.max_message) {
            return through;
        }
        let is_refused = |batch: &&Arc<Batch>| {
            let size = batch.largest_payload();
            link.status.refuses(size) && (is_sent_in_chunks(size) || swarmed_manifest(batch).is_some())
        };
        let stream = env.cx.own_stream(channel);
        let mut batches =
            env.store.between(&stream, committed.next(), through).map(|retained| &retained.batch);
        let Some(refused) = batches.find(is_refused) else { return through };
        outgoing.refused.get_or_insert((refused.first(), now));
        if !std::mem::replace(&mut self.peers.of_mut(link).has_refused, true) {
            tracing::warn!(
                neighbor = %link.peer.short(),
                channel = channel.as_str(),
                size = refused.largest_payload(),
                "a neighbor has refused a message as too large, so only another custodian can commit it and the \
                 later ones: raise max_message and hold_back_bytes on that member"
            );
        }
        refused.first().previous()
    }

    /// Tells a publisher this node's size limit, once this node has refused a message. The next acknowledgement may
    /// pass that message.
    fn state_limit(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        if env.broadcast.streams().has_refused()
            && let Some(link) = env.links.get(id)
            && !std::mem::replace(&mut self.peers.of_mut(link).knows_limit, true)
        {
            self.send_status(env, now, id);
        }
    }

    /// Marks a channel's local messages up to `through` as committed, because a custodian has them. Returns
    /// whether the committed position advanced.
    pub(super) fn commit(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        through: Sequence,
    ) -> bool {
        let Some(outgoing) = self.publishing.channels.get(channel) else { return false };
        let through = through.min(outgoing.flooded);
        if through <= outgoing.committed {
            return false;
        }
        self.publishing.update(channel, |outgoing| outgoing.committed = through);
        self.publishing.acknowledged.push(channel.clone());
        env.broadcast.note_committed(now, channel, through);
        // Messages that were coalesced meanwhile can now be signed.
        self.sign_next(env, now, channel);
        env.cx.emit(Event::Committed { channel: channel.clone(), through });
        self.poll_queries(env, now);
        true
    }

    /// Updates the publish window and the custody state after a neighbor has acknowledged messages. If this
    /// node is leaving, also reports that its handoff of messages to a custodian has progressed.
    pub(crate) fn after_acknowledgement(&mut self, env: &mut Env<'_>, now: Time) {
        if commits_alone(env) {
            for range in self.uncommitted(env.cx).collect::<Vec<_>>() {
                self.commit(env, now, &range.stream().channel, range.last());
            }
        }
        self.recompute_confirmed(env);
        self.update_custody(env, now);
        if env.cx.leaving != Leaving::No {
            self.events.push_back(PublishEvent::HandoffProgress);
        }
    }

    /// Frees space in the publish window. A message leaves the window once it is committed and all neighbors
    /// have acknowledged it, not counting slow ones.
    pub(crate) fn recompute_confirmed(&mut self, env: &mut Env<'_>) {
        let waited_for = || env.links.flooding().filter(|link| self.peers.of(link).is_waited_for(link));
        let mut channels = std::mem::take(&mut self.publishing.acknowledged);
        // Other channels can advance only if the set of awaited neighbors has changed.
        if !waited_for().map(|link| link.id).eq(self.publishing.waited_for.iter().copied()) {
            self.publishing.waited_for = waited_for().map(|link| link.id).collect();
            channels = self.publishing.busy().map(|(channel, _)| channel.clone()).collect();
        }
        let mut is_drained = false;
        for channel in channels {
            let acked = waited_for().filter_map(|link| owed_ack(env, link, &channel)).min();
            // Uncommitted messages stay in the window, so that retention keeps them.
            self.publishing.update(&channel, |outgoing| {
                outgoing.confirm(acked.map_or(outgoing.committed, |acked| acked.min(outgoing.committed)));
                if outgoing.unconfirmed_bytes == 0 {
                    is_drained |= std::mem::take(&mut outgoing.is_awaited);
                }
            });
        }
        if is_drained {
            env.cx.emit(Event::PublishReady);
        }
        self.notify_if_ready(env);
    }

    /// Marks neighbors as slow if they have stopped acknowledging messages. Slow neighbors no longer block
    /// `publish`.
    pub(crate) fn check_slow(&mut self, env: &mut Env<'_>, now: Time) {
        let behind = || self.publishing.busy().filter(|(_, outgoing)| outgoing.unconfirmed_bytes > 0);
        let unconfirmed: Vec<(ChannelName, Sequence)> =
            behind().map(|(channel, outgoing)| (channel.clone(), outgoing.flooded)).collect();
        let largest = behind().map(|(_, outgoing)| outgoing.largest_unconfirmed()).max();
        let timeout = env
            .cx
            .config
            .transfer_time_at_min_rate(largest.unwrap_or_default())
            .max(env.cx.config.slow_after);
        for link in env.links.iter().filter(|link| link.carries_floods()) {
            let unacked = |(channel, flooded): &(ChannelName, Sequence)| {
                owed_ack(env, link, channel).is_some_and(|acked| acked < *flooded)
            };
            let behind = link.level != Level::Low || unconfirmed.iter().any(unacked);
            if !behind {
                self.peers.of_mut(link).progress = now;
                self.peers.of_mut(link).slow = false;
            } else if now.since(self.peers.of(link).progress.max(env.broadcast.last_chunk_to(link.id)))
                >= timeout
            {
                self.peers.of_mut(link).slow = true;
            }
        }
        self.publishing.acknowledged.extend(unconfirmed.iter().map(|(channel, _)| channel.clone()));
        self.recompute_confirmed(env);
        if !unconfirmed.is_empty() || self.publishing.rejected.any() {
            env.cx.timers.set_by(Timer::SlowNeighbors, now + SLOW_CHECK);
        }
    }
}

/// Returns whether this node commits its own messages: it is standalone, and no neighbor is a custodian.
pub(super) fn commits_alone(env: &Env<'_>) -> bool {
    env.cx.config.standalone && !env.links.flooding().any(|link| link.status.is_custodian())
}

/// Returns the last sequence that a neighbor has acknowledged in one of this node's channels. Returns `None`
/// if the neighbor has not selected the channel, or runs an old release with a stream limit and may be ignoring it.
pub(super) fn owed_ack(env: &Env<'_>, link: &Link, channel: &ChannelName) -> Option<Sequence> {
    if link.selection.as_ref().is_some_and(|selection| !selection.includes(channel)) {
        return None;
    }
    let acked = env.broadcast.acked_by(link.id, channel);
    let refused = acked == Sequence::ZERO
        && env.broadcast.streams().exceeds_legacy_limit(env.cx, link, env.cx.me.node, env.cx.me.epoch);
    (!refused).then_some(acked)
}
