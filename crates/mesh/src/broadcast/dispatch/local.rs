//! The methods of `Broadcast` that higher-level components call for publishing, custody, subscriptions and
//! history.

use std::collections::VecDeque;
use std::sync::Arc;

use peerchannel_wire::{
    Batch, ChannelName, ChannelPattern, Channels, Flood, NodeId, Route, Sequence, StreamId, StreamRange,
};

use super::{Broadcast, recovery_parts};
use crate::broadcast::env::{BroadcastEvent, Env};
use crate::broadcast::repair::{Advertised, request_positions};
use crate::broadcast::tree::Interest;
use crate::context::{Context, MessageId, Moment};
use crate::input::LinkId;
use crate::links::Links;
use crate::store::Retained;
use crate::time::Time;

impl Broadcast {
    pub(crate) fn note_published(&mut self, now: Time) {
        self.tree.note_published(now);
    }

    pub(crate) fn own_route(&mut self, env: &mut Env<'_>, now: Time) -> Route {
        self.tree.own_route(env, now)
    }

    /// Retains a batch that this node has published, and sends it on this node's current route or to the swarm.
    /// `required` is the position that a neighbor needs to be seeded the batch.
    pub(crate) fn send_own(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        channel: &ChannelName,
        batch: Arc<Batch>,
        required: Sequence,
    ) -> Flood {
        self.streams.record_sent(channel, batch.last());
        let (stream, route) = (env.cx.own_stream(channel), self.tree.own_route(env, now));
        env.store.keep(&stream, Retained { batch: batch.clone(), hops: 0, route });
        self.recovery.note_activity(env, now);
        let flood = Flood { stream, hops: 0, route, batch };
        if flood.batch.is_swarmed() {
            self.seed_own(env, now, &flood, required);
        } else {
            self.streams.advertise(channel, flood.batch.last());
            self.tree.forward(env, &self.streams, &mut self.chunks, now, &flood, &[]);
        }
        flood
    }

    pub(crate) fn note_committed(&mut self, now: Time, channel: &ChannelName, through: Sequence) {
        self.streams.local_mut().note_committed(now, channel, through);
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
        self.streams.local_mut().note_acked(links, id, channel, through)
    }

    pub(crate) fn remove_acks(&mut self, links: &Links, channel: &ChannelName) {
        self.streams.local_mut().remove_acks(links, channel);
    }

    pub(crate) fn acked_channels(&self, id: LinkId) -> impl Iterator<Item = &ChannelName> {
        self.streams.local().acked_channels(id)
    }

    pub(crate) fn acked_by(&self, id: LinkId, channel: &ChannelName) -> Sequence {
        self.streams.local().acked_by(id, channel)
    }

    pub(crate) fn restart_local(&mut self, env: &Env<'_>, positions: Vec<(ChannelName, Sequence)>) {
        self.streams.restart_local(env, positions);
        self.seeding.clear_batches();
    }

    pub(crate) fn offer(&mut self, env: &mut Env<'_>, now: Time, to: LinkId, ranges: VecDeque<StreamRange>) {
        self.recovery.offer(env, &mut recovery_parts!(self), now, to, ranges);
        self.seeding.seed(env, &mut self.streams, now, &mut self.events);
    }

    pub(crate) fn roll_call_peers(
        &self,
        cx: &Context,
        links: &Links,
        now: Time,
        asker: Option<LinkId>,
        origin: NodeId,
        route: Route,
    ) -> Vec<LinkId> {
        self.tree.roll_call_peers(cx, links, now, asker, origin, route)
    }

    pub(crate) fn last_chunk_to(&self, id: LinkId) -> Time {
        self.chunks.last_chunk_to(id)
    }

    pub(crate) fn uploads_to(&self, id: LinkId) -> bool {
        self.chunks.uploads_to(id)
    }

    pub(crate) fn is_unwanted_by(&self, links: &Links, id: LinkId, stream: &StreamId) -> bool {
        self.tree.is_unwanted_by(links, id, stream)
    }

    pub(crate) fn set_custodian(&mut self, now: Time, custodian: bool) {
        self.streams.set_custodian(now, custodian);
    }

    pub(crate) fn request_positions(&self, cx: &mut Context, id: LinkId) {
        request_positions(cx, id);
    }

    /// Records that a neighbor has all messages of a range, and starts to recover those that this node lacks.
    pub(crate) fn on_range_held(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, range: &StreamRange) {
        self.recovery.note_source(
            env,
            &mut recovery_parts!(self),
            now,
            from,
            range.stream(),
            Advertised::complete(range.first(), range.last()),
        );
    }

    /// Sets the channels and patterns that the application subscribes to, for `Node::set_interest_matching`.
    pub(crate) fn set_interest(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        interest: Interest,
        patterns: Vec<ChannelPattern>,
        since: Moment,
    ) {
        if env.cx.config.selective {
            self.selector.set_subscribed(&interest, &patterns);
            self.select(env, now, since);
        }
        self.tree.set_interest(interest, patterns);
        let wanted = self.streams.unused_where(|stream, _| self.tree.is_subscribed(&stream.channel));
        self.recovery.resume_streams(env, &mut recovery_parts!(self), now, &wanted);
    }

    pub(crate) fn is_subscribed(&self, channel: &ChannelName) -> bool {
        self.tree.is_subscribed(channel)
    }

    /// Records the last message of a stream that the application has consumed, for `Node::set_consumed`.
    pub(crate) fn set_consumed(&mut self, stream: &StreamId, through: Option<Sequence>) {
        if self.streams.record_consumed(stream, through) {
            self.events.push_back(BroadcastEvent::PositionMoved(stream.clone()));
        }
    }

    pub(crate) fn want_since(&mut self, channels: Channels, since: Moment) {
        self.baseline.want_since(channels, since);
    }

    /// Returns the last message of a stream that is known to have been published before `moment`. If `moment`
    /// is `None`, the time of this node's join is used.
    pub(crate) fn published_before(&self, stream: &StreamId, moment: Option<Moment>) -> Sequence {
        self.streams.last_before(stream, moment.unwrap_or_else(|| self.baseline.absence().joined()))
    }

    pub(crate) fn fetch_skipped(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId, first: Sequence) {
        self.recovery.fetch_skipped(env, &mut recovery_parts!(self), now, stream, first);
    }

    pub(crate) fn send_large_history(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        to: LinkId,
        key: &MessageId,
        hops: u32,
    ) -> bool {
        self.chunks.send_large_history(env, now, to, key, hops)
    }
}
