//! This node's own streams, as far as `publish` has sent and committed them.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{Batch, ChannelName, Epoch, Features, Flood, NodeId, Sequence, StreamId};

use super::{Broadcast, Env};
use crate::config::LEGACY_CHANNELS_MAX;
use crate::context::{Context, Moment, Timeline};
use crate::input::LinkId;
use crate::links::{Link, Links};
use crate::store::Retained;
use crate::time::Time;

/// The positions of one own stream.
#[derive(Debug, Default)]
pub(crate) struct LocalStream {
    /// The last message that was retained and sent.
    pub(super) sent: Sequence,
    /// The last message that a custodian has.
    pub(super) committed: Sequence,
    /// When messages were committed.
    pub(super) timeline: Timeline,
}

/// An origin that published so many messages within [`ACTIVE_WINDOW`] gets a tree of its own
/// (a guess)...
const ACTIVE_MESSAGES: u32 = 8;

/// See [`ACTIVE_MESSAGES`].
const ACTIVE_WINDOW: Duration = Duration::from_secs(60);

/// ... and uses it until it was silent for so long.
const SILENT: Duration = Duration::from_secs(120);

/// How busy this node is as an origin.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    since: Time,
    messages: u32,
    last: Time,
}

impl Activity {
    pub(super) fn note(&mut self, now: Time) {
        if !self.is_high(now) && now.since(self.since) > ACTIVE_WINDOW {
            self.since = now;
            self.messages = 0;
        }
        self.messages = self.messages.saturating_add(1);
        self.last = now;
    }

    /// Whether a tree of its own is worth growing.
    pub(super) fn is_high(&self, now: Time) -> bool {
        self.messages >= ACTIVE_MESSAGES && now.since(self.last) < SILENT
    }
}

impl Broadcast {
    /// Counts a published message. A frequent publisher gets a tree of its own.
    pub(crate) fn note_published(&mut self, now: Time) {
        self.activity.note(now);
    }

    /// Retains an own batch and sends it along the current route, or through a forwarder.
    pub(crate) fn send_own(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        batch: Arc<Batch>,
        forwarder: Option<LinkId>,
    ) -> Flood {
        self.local.entry(channel.clone()).or_default().sent = batch.last();
        let (stream, route) = (env.cx.own_stream(channel), self.own_route(env, now));
        env.store.keep(&stream, Retained { batch: batch.clone(), hops: 0, route });
        self.note_activity(env, now);
        let flood = Flood { stream, hops: 0, route, batch };
        if let Some(forwarder) = forwarder {
            self.send_striped(env, now, &flood, forwarder);
        } else {
            self.forward(env, now, &flood, &[]);
        }
        flood
    }

    pub(crate) fn note_committed(&mut self, now: Time, channel: &ChannelName, through: Sequence) {
        if let Some(stream) = self.local.get_mut(channel) {
            stream.committed = through;
            stream.timeline.record(Moment::at(now), through);
        }
    }

    /// Records a neighbor's position in an own stream. Returns whether it advanced.
    pub(crate) fn note_acked(
        &mut self,
        links: &Links,
        id: LinkId,
        channel: &ChannelName,
        through: Sequence,
    ) -> bool {
        let Some(link) = links.get(id) else { return false };
        let acked = self.peers.of_mut(link).acked.entry(channel.clone()).or_default();
        let advanced = through > *acked;
        *acked = through.max(*acked);
        advanced
    }

    /// Drops the acknowledgements of a channel that was released. Those of neighbors of an earlier release
    /// stay, because they show which streams such a neighbor follows.
    pub(crate) fn forget_acked(&mut self, links: &Links, channel: &ChannelName) {
        for link in links.iter().filter(|link| link.features.contains(Features::CUSTODY)) {
            self.peers.of_mut(link).acked.remove(channel);
        }
    }

    /// The own channels in which a neighbor has acknowledged a message.
    pub(crate) fn acked_channels(&self, id: LinkId) -> impl Iterator<Item = &ChannelName> {
        let acked = self.peers.by_id(id).acked.iter();
        acked.filter(|(_, through)| **through > Sequence::ZERO).map(|(channel, _)| channel)
    }

    /// Whether a join has more streams than a neighbor of an earlier release follows.
    pub(crate) fn may_refuse(&self, cx: &Context, link: &Link, origin: NodeId, epoch: Epoch) -> bool {
        let is_own = (origin, epoch) == (cx.me.node, cx.me.epoch);
        let count = || if is_own { self.local.len() } else { self.streams.count(origin, epoch) };
        !link.features.contains(Features::CUSTODY) && count() > LEGACY_CHANNELS_MAX
    }

    /// The last own message that a neighbor has acknowledged.
    pub(crate) fn acked_by(&self, id: LinkId, channel: &ChannelName) -> Sequence {
        self.peers.by_id(id).acked.get(channel).copied().unwrap_or_default()
    }

    /// Begins the own streams of a new epoch after these positions.
    pub(crate) fn restart_local(&mut self, positions: Vec<(ChannelName, Sequence)>) {
        let restarted = |(channel, sent)| (channel, LocalStream { sent, ..LocalStream::default() });
        self.local = positions.into_iter().map(restarted).collect();
        self.fingerprint = None;
    }

    /// Up to where this node has a stream, and after which message nothing of it is missing.
    pub(crate) fn stands_at(&self, cx: &Context, stream: &StreamId) -> (Sequence, Sequence) {
        if stream.origin == cx.me.node && stream.epoch == cx.me.epoch {
            let flooded = self.local.get(&stream.channel).map(|local| local.sent);
            return (flooded.unwrap_or_default(), Sequence::ZERO);
        }
        let inbound = self.streams.get(stream);
        inbound.map_or_else(Default::default, |inbound| (inbound.contiguous, inbound.whole_after))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_active_from_its_eighth_message_until_it_falls_silent() {
        let at = |secs| Time::ZERO + Duration::from_secs(secs);
        let mut activity = Activity::default();
        for second in 0..7 {
            activity.note(at(100 + 20 * second));
            assert!(!activity.is_high(at(100 + 20 * second)), "slower than eight in a minute");
        }
        for _ in 0..8 {
            activity.note(at(300));
        }
        assert!(activity.is_high(at(419)) && !activity.is_high(at(420)));
        activity.note(at(500));
        assert!(!activity.is_high(at(500)), "it begins anew");
    }
}
