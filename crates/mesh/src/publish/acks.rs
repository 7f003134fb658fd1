//! Acknowledgements: sending them, committing own messages on those received, and detecting slow neighbors.

use std::time::Duration;

use peerchannel_wire::{ChannelName, Features, Position, Sequence, StreamId, StreamRange};

use super::channels::CALLED_APART;
use super::receipts::lag::Lag;
use super::{Env, PublishEvent, Publisher};
use crate::broadcast::broadcast_env;
use crate::context::{Context, Leaving, Paced, Timer, TokenBucket};
use crate::input::LinkId;
use crate::links::{Level, Link, Links};
use crate::output::Event;
use crate::time::Time;

/// How often neighbors that fall behind are looked for while something is unconfirmed.
const SLOW_CHECK: Duration = Duration::from_secs(1);

/// Custody requests accepted from one neighbor per second: a handoff of 32,768 streams.
const REQUESTS_PER_SECOND: usize = 512;

/// Least pause between two probes of a neighbor without the feature: it lists every stream.
const PROBE_PAUSE: Duration = Duration::from_millis(250);

/// How one neighbor keeps up with own messages, and its rate limits.
#[derive(Debug)]
pub(crate) struct Receiver {
    /// A neighbor that does not keep up no longer slows `publish` down.
    slow: bool,
    /// Of messages of any origin it took what came, or the least rate of it: origins wait for it.
    pub(super) keeps_up: bool,
    /// When the neighbor last acknowledged something new, or had nothing to acknowledge.
    pub(super) progress: Time,
    pub(super) lag: Lag,
    /// Roll calls the neighbor may still pass on.
    pub(super) calls: TokenBucket,
    /// Limits its custody requests, or our probes if it lacks the feature.
    requests: TokenBucket,
}

impl Default for Receiver {
    fn default() -> Self {
        Self {
            slow: false,
            keeps_up: true,
            progress: Time::ZERO,
            lag: Lag::default(),
            calls: TokenBucket::default(),
            requests: TokenBucket::default(),
        }
    }
}

impl Receiver {
    /// Whether the publish window waits for this neighbor.
    pub(super) fn is_waited_for(&self) -> bool {
        !self.slow && self.keeps_up && !self.lag.is_lagging()
    }

    pub(super) fn admit_request(&mut self, now: Time) -> bool {
        self.requests.take(now, REQUESTS_PER_SECOND, Duration::from_secs(1))
    }

    /// Whether a neighbor without the feature, which sends no requests, may be asked for its positions.
    pub(super) fn admit_probe(&mut self, now: Time) -> bool {
        self.requests.take(now, 1, PROBE_PAUSE)
    }
}

impl Publisher {
    /// A stream advanced here: its publisher is told if it is a neighbor, and so are open roll calls.
    pub(crate) fn on_advanced(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        let publisher =
            env.links.flooding().find(|link| link.peer == stream.origin && link.epoch == Some(stream.epoch));
        if let Some(link) = publisher
            && let Some(inbound) = env.broadcast.streams().get(stream)
        {
            let position = Position { stream: stream.clone(), contiguous: inbound.contiguous() };
            let frame = self.acknowledge(env, link.id, vec![position]);
            env.cx.send_control(link.id, frame);
        }
        self.answer_calls(env, now, stream);
    }

    /// A new neighbor has its full time to acknowledge from here on.
    pub(crate) fn start_pacing(&mut self, links: &Links, now: Time, id: LinkId) {
        if let Some(link) = links.get(id) {
            self.peers.of_mut(link).progress = now;
        }
    }

    pub(crate) fn forget_link(&mut self, id: LinkId) {
        self.peers.remove(id);
    }

    /// Tells a neighbor that is up again how far its own streams have come here.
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

    /// Acknowledges the baseline to neighbors with many channels. With few, the next message does that;
    /// with many it may never come, and the skipped messages would stay in the publish window.
    pub(crate) fn ack_baseline(&mut self, env: &mut Env<'_>) {
        for link in env.links.flooding() {
            if link.epoch.is_some_and(|epoch| env.broadcast.streams().count(link.peer, epoch) > CALLED_APART)
            {
                self.send_acks(env, link.id);
            }
        }
    }

    /// Begins to look for neighbors that fall behind: each has its full time from here on.
    pub(super) fn watch_slow(&mut self, env: &mut Env<'_>, now: Time) {
        if env.cx.timers.is_set(&Timer::SlowNeighbors) {
            return;
        }
        for link in env.links.iter() {
            self.peers.of_mut(link).progress = now;
        }
        env.cx.timers.set(Timer::SlowNeighbors, now + SLOW_CHECK);
    }

    /// Sends uncommitted own messages, as if the new neighbor had pulled them.
    pub(crate) fn send_unconfirmed(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let ranges = self.uncommitted(env.cx).collect();
        env.broadcast.offer(&mut broadcast_env!(env), now, id, ranges);
    }

    /// Own messages that were sent and that no custodian is known to have.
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
            // Nobody can have what was not sent.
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
                // One that does not read still stands in the way.
                self.peers.of_mut(link).slow &= link.level != Level::Low;
            }
            self.publishing.acknowledged.push(channel.clone());
            acked.push((channel, through));
        }
        for (channel, through) in acked {
            let committed = from_custodian && self.commit(env, now, channel, through);
            if !committed && self.measure_delivery(env, now, channel) {
                self.sign_next(env, now, channel);
            }
        }
        self.after_acknowledgement(env, now);
    }

    /// A custodian has own messages up to this one. Returns whether that is news.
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
        self.measure_delivery(env, now, channel);
        env.broadcast.note_committed(now, channel, through);
        // What gathered meanwhile may go.
        self.sign_next(env, now, channel);
        env.cx.emit(Event::Committed { channel: channel.clone(), through });
        self.tend_counts(env, now);
        true
    }

    /// Goes on with everything that waits for a custodian.
    pub(crate) fn after_acknowledgement(&mut self, env: &mut Env<'_>, now: Time) {
        self.recompute_confirmed(env);
        self.update_custody(env, now);
        if env.cx.leaving != Leaving::No {
            self.events.push_back(PublishEvent::HandoffProgress);
        }
    }

    /// What every neighbor that keeps up has acknowledged leaves the window.
    pub(crate) fn recompute_confirmed(&mut self, env: &mut Env<'_>) {
        let waited_for = || env.links.flooding().filter(|link| self.peers.of(link).is_waited_for());
        let mut channels = std::mem::take(&mut self.publishing.acknowledged);
        // Other channels can only advance if the window waits for other neighbors than before.
        if !waited_for().map(|link| link.id).eq(self.publishing.waited_for.iter().copied()) {
            self.publishing.waited_for = waited_for().map(|link| link.id).collect();
            channels = self.publishing.busy().map(|(channel, _)| channel.clone()).collect();
        }
        for channel in channels {
            let acked = waited_for().filter_map(|link| owed_ack(env, link, &channel)).min();
            // Uncommitted messages stay in the window, so that retention keeps them.
            self.publishing.update(&channel, |outgoing| {
                outgoing.confirm(acked.map_or(outgoing.committed, |acked| acked.min(outgoing.committed)));
            });
        }
        self.tell_ready(env);
    }

    /// Neighbors without progress no longer hold up `publish`.
    pub(crate) fn check_slow(&mut self, env: &mut Env<'_>, now: Time) {
        let behind = || self.publishing.busy().filter(|(_, outgoing)| outgoing.unconfirmed_bytes > 0);
        let unconfirmed: Vec<(ChannelName, Sequence)> =
            behind().map(|(channel, outgoing)| (channel.clone(), outgoing.flooded)).collect();
        let largest = behind().map(|(_, outgoing)| outgoing.largest_unconfirmed()).max();
        let patience = env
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
                >= patience
            {
                self.peers.of_mut(link).slow = true;
            }
        }
        self.publishing.acknowledged.extend(unconfirmed.iter().map(|(channel, _)| channel.clone()));
        self.recompute_confirmed(env);
        if !unconfirmed.is_empty() || self.publishing.turned_away.any() {
            env.cx.timers.set_by(Timer::SlowNeighbors, now + SLOW_CHECK);
        }
    }
}

/// What a neighbor has acknowledged in an own channel. `None` if it may never do so.
fn owed_ack(env: &Env<'_>, link: &Link, channel: &ChannelName) -> Option<Sequence> {
    let acked = env.broadcast.acked_by(link.id, channel);
    let refused = acked == Sequence::ZERO
        && env.broadcast.streams().exceeds_legacy_limit(env.cx, link, env.cx.me.node, env.cx.me.epoch);
    (!refused).then_some(acked)
}
