//! The state of the streams that this node publishes: how far each was sent and committed, and how far each
//! neighbor has acknowledged it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use peerchannel_wire::{ChannelName, Features, Position, Sequence, StreamId};

use crate::context::{Context, Moment, Timeline};
use crate::input::LinkId;
use crate::links::{Links, PerLink};
use crate::time::Time;

/// The progress of one stream that this node publishes: how far it was sent and committed.
#[derive(Debug, Default)]
struct LocalStream {
    /// The last message that was retained, and sent or queued as a seed.
    sent: Sequence,
    /// The position in digests, which leaves out the queued seeds. Every neighbor would pull those from this node, and
    /// on a slow line the copies would delay all further seeds.
    advertised: Sequence,
    /// The last message that a custodian has.
    committed: Sequence,
    /// The commit times of the messages.
    timeline: Timeline,
}

/// The streams that this node publishes in its current epoch.
#[derive(Debug, Default)]
pub(crate) struct LocalStreams {
    streams: BTreeMap<ChannelName, LocalStream>,
    /// The last message that each neighbor has acknowledged, by channel.
    acked: PerLink<BTreeMap<ChannelName, Sequence>>,
    /// The last message that the application has consumed, in the streams in which it lags.
    consumed: BTreeMap<StreamId, Sequence>,
}

impl LocalStreams {
    pub(super) fn set_sent(&mut self, channel: &ChannelName, last: Sequence) {
        self.streams.entry(channel.clone()).or_default().sent = last;
    }

    pub(super) fn advertise(&mut self, channel: &ChannelName, through: Sequence) {
        if let Some(stream) = self.streams.get_mut(channel) {
            stream.advertised = stream.advertised.max(through);
        }
    }

    /// Starts a new epoch. Returns the committed position and the timeline of each stream that has ended.
    pub(super) fn restart(
        &mut self,
        positions: Vec<(ChannelName, Sequence)>,
    ) -> impl Iterator<Item = (ChannelName, Sequence, Timeline)> + use<> {
        let restarted =
            |(channel, sent)| (channel, LocalStream { sent, advertised: sent, ..LocalStream::default() });
        let ended = std::mem::replace(&mut self.streams, positions.into_iter().map(restarted).collect());
        ended.into_iter().map(|(channel, stream)| (channel, stream.committed, stream.timeline))
    }

    pub(crate) fn note_committed(&mut self, now: Time, channel: &ChannelName, through: Sequence) {
        if let Some(stream) = self.streams.get_mut(channel) {
            stream.committed = through;
            stream.timeline.record(Moment::at(now), through);
        }
    }

    pub(super) fn set_consumed(&mut self, stream: &StreamId, through: Option<Sequence>) {
        match through {
            Some(through)
                if self.streams.contains_key(&stream.channel) || self.consumed.contains_key(stream) =>
            {
                self.consumed.insert(stream.clone(), through);
            }
            _ => _ = self.consumed.remove(stream),
        }
    }

    pub(super) fn consumed(&self, stream: &StreamId) -> Option<Sequence> {
        self.consumed.get(stream).copied()
    }

    /// Records that a neighbor has acknowledged this node's own messages in `channel` up to `through`.
    /// Returns whether that is further than the neighbor had acknowledged before.
    pub(crate) fn note_acked(
        &mut self,
        links: &Links,
        id: LinkId,
        channel: &ChannelName,
        through: Sequence,
    ) -> bool {
        let Some(link) = links.get(id) else { return false };
        let acked = self.acked.of_mut(link).entry(channel.clone()).or_default();
        let advanced = through > *acked;
        *acked = through.max(*acked);
        advanced
    }

    /// Drops the neighbors' acknowledgements for a channel that has become idle, and that this node therefore
    /// no longer tracks.
    ///
    /// Acknowledgements from neighbors that run release 0.1.0 are retained, because they show which streams
    /// those neighbors follow.
    pub(crate) fn remove_acks(&mut self, links: &Links, channel: &ChannelName) {
        for link in links.iter().filter(|link| link.features.contains(Features::CUSTODY)) {
            self.acked.of_mut(link).remove(channel);
        }
    }

    pub(super) fn remove_link(&mut self, id: LinkId) {
        self.acked.remove(id);
    }

    pub(super) fn age_by(&mut self, lasted: Duration) {
        self.streams.values_mut().for_each(|local| local.timeline.age_by(lasted));
    }

    /// Returns the channels in which a neighbor has acknowledged a message.
    pub(crate) fn acked_channels(&self, id: LinkId) -> impl Iterator<Item = &ChannelName> {
        let acked = self.acked.by_id(id).iter();
        acked.filter(|(_, through)| **through > Sequence::ZERO).map(|(channel, _)| channel)
    }

    /// Returns the last message of a channel that a neighbor has acknowledged.
    pub(crate) fn acked_by(&self, id: LinkId, channel: &ChannelName) -> Sequence {
        self.acked.by_id(id).get(channel).copied().unwrap_or_default()
    }

    pub(crate) fn len(&self) -> usize {
        self.streams.len()
    }

    pub(crate) fn channels(&self) -> impl Iterator<Item = &ChannelName> {
        self.streams.keys()
    }

    pub(super) fn sent(&self, channel: &ChannelName) -> Sequence {
        self.streams.get(channel).map_or(Sequence::ZERO, |local| local.sent)
    }

    pub(super) fn committed(&self, channel: &ChannelName) -> Option<(Sequence, &Timeline)> {
        self.streams.get(channel).map(|local| (local.committed, &local.timeline))
    }

    /// Returns the committed positions of this node's own streams, for use in a baseline. Uncommitted
    /// messages are left out, because a joining node must not skip them as history.
    pub(crate) fn committed_positions(&self, cx: &Context) -> Vec<Position> {
        let position = |(channel, local): (&ChannelName, &LocalStream)| Position {
            stream: cx.own_stream(channel),
            contiguous: local.committed,
        };
        self.streams.iter().map(position).collect()
    }

    /// Returns the advertised position of each stream that this node publishes, in stream order. Only streams
    /// with ids in `from..until` are included.
    pub(crate) fn advertised_between(
        &self,
        cx: &Context,
        from: Option<&StreamId>,
        until: Option<&StreamId>,
    ) -> impl Iterator<Item = (StreamId, Sequence)> {
        self.between(cx, from, until).map(|(channel, local)| (cx.own_stream(channel), local.advertised))
    }

    /// Returns the number of streams in `from..until`.
    pub(crate) fn count_between(
        &self,
        cx: &Context,
        from: Option<&StreamId>,
        until: Option<&StreamId>,
    ) -> usize {
        self.between(cx, from, until).count()
    }

    fn between(
        &self,
        cx: &Context,
        from: Option<&StreamId>,
        until: Option<&StreamId>,
    ) -> impl Iterator<Item = (&ChannelName, &LocalStream)> {
        let join = (cx.me.node, cx.me.epoch);
        // A neighbor chooses the bounds, and `range` panics on reversed ones.
        let overlaps = from.is_none_or(|id| (id.origin, id.epoch) <= join)
            && until.is_none_or(|id| (id.origin, id.epoch) >= join && from < until);
        let from =
            from.filter(|id| cx.is_own(id)).map_or(Bound::Unbounded, |id| Bound::Included(&id.channel));
        let until =
            until.filter(|id| cx.is_own(id)).map_or(Bound::Unbounded, |id| Bound::Excluded(&id.channel));
        overlaps.then(|| self.streams.range::<ChannelName, _>((from, until))).into_iter().flatten()
    }

    /// Panics in a debug build if an acknowledgement has outlived its link.
    pub(super) fn check(&self, links: &Links) {
        self.acked.check(links);
    }
}
