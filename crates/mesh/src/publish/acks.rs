//! Acknowledgements: sending them for the streams of neighbors, and committing own messages on theirs.

use std::time::Duration;

use peerchannel_wire::{ChannelName, Position, Sequence, StreamId, StreamRange};

use super::PublishEvent;
use crate::context::{Allowance, Leaving, Timer};
use crate::input::LinkId;
use crate::links::Level;
use crate::node::Node;
use crate::output::Event;
use crate::time::Time;

/// How often neighbors that fall behind are looked for while something is unconfirmed.
const SLOW_CHECK: Duration = Duration::from_secs(1);

/// Custody requests accepted from one neighbor per second: a full stream table's handoff, twice.
const REQUESTS_PER_SECOND: usize = 512;

/// Least pause between two probes of a neighbor without the feature: it lists every stream.
const PROBE_PAUSE: Duration = Duration::from_millis(250);

/// How one neighbor keeps up with own messages, and its rate limits.
#[derive(Debug)]
pub(crate) struct Receiver {
    /// A neighbor that does not keep up no longer slows `publish` down.
    pub(crate) slow: bool,
    /// Of messages of any origin it took what came, or the least rate of it: origins wait for it.
    pub(crate) keeps_up: bool,
    /// When the neighbor last acknowledged something new, or had nothing to acknowledge.
    pub(crate) progress: Time,
    /// Roll calls the neighbor may still pass on.
    pub(crate) calls: Allowance,
    /// Limits its custody requests, or our probes if it lacks the feature.
    requests: Allowance,
}

impl Default for Receiver {
    fn default() -> Self {
        Self {
            slow: false,
            keeps_up: true,
            progress: Time::ZERO,
            calls: Allowance::default(),
            requests: Allowance::default(),
        }
    }
}

impl Receiver {
    /// Whether the publish window waits for this neighbor.
    pub(crate) const fn is_waited_for(&self) -> bool {
        !self.slow && self.keeps_up
    }

    pub(crate) fn admit_request(&mut self, now: Time) -> bool {
        self.requests.take(now, REQUESTS_PER_SECOND, Duration::from_secs(1))
    }

    /// Whether a neighbor without the feature, which sends no requests, may be asked for its positions.
    pub(crate) fn admit_probe(&mut self, now: Time) -> bool {
        self.requests.take(now, 1, PROBE_PAUSE)
    }
}

impl Node {
    /// A stream advanced here: its publisher is told if it is a neighbor, and so are open roll calls.
    pub(crate) fn on_advanced(&mut self, now: Time, stream: &StreamId) {
        let publisher =
            self.links.flooding().find(|link| link.peer == stream.origin && link.epoch == Some(stream.epoch));
        if let Some(link) = publisher
            && let Some(inbound) = self.streams.get(stream)
        {
            self.send_ack(link.id, vec![Position { stream: stream.clone(), contiguous: inbound.contiguous }]);
        }
        self.answer_calls(now, stream);
    }

    /// A new neighbor has its full time to acknowledge from here on.
    pub(crate) fn start_pacing(&mut self, now: Time, id: LinkId) {
        if let Some(link) = self.links.get(id) {
            self.publish_peers.of_mut(link).progress = now;
        }
    }

    pub(crate) fn drop_publish_link(&mut self, id: LinkId) {
        self.publish_peers.remove(id);
    }

    /// Tells a neighbor that is up again how far its own streams have come here.
    pub(crate) fn send_acks(&mut self, id: LinkId) {
        let Some(link) = self.links.get(id) else { return };
        let positions: Vec<Position> = self
            .streams
            .iter()
            .filter(|(stream, _)| stream.origin == link.peer && Some(stream.epoch) == link.epoch)
            .map(|(stream, inbound)| Position { stream: stream.clone(), contiguous: inbound.contiguous })
            .collect();
        for chunk in positions.chunks(peerchannel_wire::limits::POSITIONS_MAX) {
            self.send_ack(id, chunk.to_vec());
        }
    }

    /// Begins to look for neighbors that fall behind: each has its full time from here on.
    pub(crate) fn watch_slow(&mut self, now: Time) {
        if self.timers.is_set(&Timer::Slow) {
            return;
        }
        for link in self.links.iter() {
            self.publish_peers.of_mut(link).progress = now;
        }
        self.timers.set(Timer::Slow, now + SLOW_CHECK);
    }

    /// Sends uncommitted own messages, as if the new neighbor had pulled them.
    pub(crate) fn send_unconfirmed(&mut self, now: Time, id: LinkId) {
        self.on_pull(now, id, self.uncommitted().collect());
    }

    /// Own messages that were sent and that no custodian is known to have.
    pub(crate) fn uncommitted(&self) -> impl Iterator<Item = StreamRange> {
        self.publishing.channels.iter().filter_map(|(channel, outgoing)| {
            StreamRange::new(self.own_stream(channel), outgoing.committed.next(), outgoing.flooded)
        })
    }

    pub(crate) fn on_ack(&mut self, now: Time, id: LinkId, positions: &[Position]) {
        let Some(link) = self.links.get(id).filter(|link| link.carries_floods()) else { return };
        let from_custodian = link.status.is_custodian();
        let mut committed = Vec::new();
        for position in positions {
            if position.stream.origin != self.me.node || position.stream.epoch != self.me.epoch {
                continue;
            }
            let channel = &position.stream.channel;
            let Some(outgoing) = self.publishing.channels.get(channel) else { continue };
            // Nobody can have what was not sent.
            let through = position.contiguous.min(outgoing.flooded);
            if self.note_acked(id, channel, through)
                && let Some(link) = self.links.get(id)
            {
                self.publish_peers.of_mut(link).progress = now;
                // One that does not read still stands in the way.
                self.publish_peers.of_mut(link).slow &= link.level != Level::Low;
            }
            if from_custodian {
                committed.push((channel, through));
            }
        }
        for (channel, through) in committed {
            self.commit(now, channel, through);
        }
        self.after_acknowledgement(now);
    }

    /// A custodian has own messages up to this one. Returns whether that is news.
    pub(crate) fn commit(&mut self, now: Time, channel: &ChannelName, through: Sequence) -> bool {
        let Some(outgoing) = self.publishing.channels.get_mut(channel) else { return false };
        let through = through.min(outgoing.flooded);
        if through <= outgoing.committed {
            return false;
        }
        outgoing.committed = through;
        self.note_committed(now, channel, through);
        // What gathered meanwhile may go.
        self.sign_next(now, channel);
        self.tell(Event::Committed { channel: channel.clone(), through });
        self.tend_counts(now);
        true
    }

    /// Goes on with everything that waits for a custodian.
    pub(crate) fn after_acknowledgement(&mut self, now: Time) {
        self.recompute_confirmed();
        self.update_custody(now);
        if self.leaving != Leaving::No {
            self.publish_events.push_back(PublishEvent::HandoffProgress);
        }
    }

    /// What every neighbor that keeps up has acknowledged leaves the window.
    pub(crate) fn recompute_confirmed(&mut self) {
        for (channel, outgoing) in &mut self.publishing.channels {
            if outgoing.unconfirmed_bytes == 0 {
                continue;
            }
            let acked = self
                .links
                .flooding()
                .filter(|link| self.publish_peers.of(link).is_waited_for())
                .map(|link| self.broadcast_peers.of(link).acked.get(channel).copied().unwrap_or_default())
                .min();
            // Uncommitted messages stay in the window, so that retention keeps them.
            let confirmed = acked.map_or(outgoing.committed, |acked| acked.min(outgoing.committed));
            outgoing.confirm(confirmed);
        }
        self.tell_ready();
    }

    /// Neighbors without progress no longer hold up `publish`.
    pub(crate) fn check_slow(&mut self, now: Time) {
        let behind =
            || self.publishing.channels.iter().filter(|(_, outgoing)| outgoing.unconfirmed_bytes > 0);
        let unconfirmed: Vec<(ChannelName, Sequence)> =
            behind().map(|(channel, outgoing)| (channel.clone(), outgoing.flooded)).collect();
        let largest = behind().map(|(_, outgoing)| outgoing.largest_unconfirmed()).max();
        let patience =
            self.config.time_at_least_rate(largest.unwrap_or_default()).max(self.config.slow_after);
        for link in self.links.iter().filter(|link| link.carries_floods()) {
            let unacked = |(channel, flooded): &(ChannelName, Sequence)| {
                self.broadcast_peers.of(link).acked.get(channel).copied().unwrap_or_default() < *flooded
            };
            let behind = link.level != Level::Low || unconfirmed.iter().any(unacked);
            if !behind {
                self.publish_peers.of_mut(link).progress = now;
                self.publish_peers.of_mut(link).slow = false;
            } else if now.since(self.publish_peers.of(link).progress.max(self.last_chunk_to(link.id)))
                >= patience
            {
                self.publish_peers.of_mut(link).slow = true;
            }
        }
        self.recompute_confirmed();
        if !unconfirmed.is_empty() || self.publishing.turned_away.any() {
            self.timers.set_by(Timer::Slow, now + SLOW_CHECK);
        }
    }
}
