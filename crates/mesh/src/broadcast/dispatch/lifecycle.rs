//! The methods of `Broadcast` that handle changes of links and members, and this node's own join, absences
//! and pauses.

use std::time::Duration;

use peerchannel_wire::{Epoch, Features, NodeId, Sequence, StreamId};

use super::{Broadcast, recovery_parts};
use crate::broadcast::baseline::{JoinBaseline, is_returning, unfetched_since};
use crate::broadcast::env::Env;
use crate::broadcast::repair::send_ended_positions;
use crate::context::{Context, Moment};
use crate::input::LinkId;
use crate::links::{Link, Missed, NeighborStatus};
use crate::membership::Membership;
use crate::time::Time;

impl Broadcast {
    pub(crate) fn is_returning(
        &self,
        env: &Env<'_>,
        now: Time,
        id: LinkId,
        peer: NodeId,
        joining: bool,
    ) -> bool {
        is_returning(env, now, id, peer, joining)
    }

    pub(crate) fn status_on_arrival(
        &mut self,
        cx: &Context,
        membership: &Membership,
        now: Time,
        peer: NodeId,
        joining: bool,
        apart: bool,
    ) -> NeighborStatus {
        let mut status = self.baseline.status_on_arrival(membership, now, peer, joining, apart);
        if let Some(since) = unfetched_since(cx, membership, &self.streams, now) {
            status.claim(since);
        }
        status
    }

    pub(crate) fn send_ended_positions(&self, env: &mut Env<'_>, now: Time, id: LinkId) {
        send_ended_positions(env, &self.streams, now, id);
    }

    /// Sends a joining neighbor its baseline. If this node does not know its own baseline yet, defers the
    /// send until it does.
    pub(crate) fn send_or_defer_baseline(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let event = self.baseline.send_or_defer(env, &self.streams, now, id);
        self.events.extend(event);
    }

    pub(crate) fn send_missed_timelines(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, missed: Missed) {
        self.baseline.send_missed_timelines(env, &self.streams, now, id, missed);
    }

    pub(crate) fn send_revoked_timelines(&mut self, env: &mut Env<'_>, now: Time) {
        self.baseline.send_revoked_timelines(env, &self.streams, now);
    }

    pub(crate) fn complete_answers(&mut self, env: &mut Env<'_>, now: Time) -> Vec<LinkId> {
        self.baseline.complete_answers(env, &self.streams, now)
    }

    pub(crate) const fn baseline(&self) -> &JoinBaseline {
        &self.baseline
    }

    pub(crate) fn note_unverifiable(&mut self, origin: NodeId) {
        self.streams.note_unverifiable(origin);
    }

    pub(crate) fn note_restored(&mut self, stream: &StreamId, last: Sequence, published: Moment) {
        self.streams.note_restored(stream, last, published);
    }

    pub(crate) fn advertise_trees(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        self.tree.advertise_trees(env, now, id);
    }

    /// Cancels this node's opt-outs from the streams that a new neighbor relies on it to receive. These are
    /// the streams that the neighbor publishes. If the neighbor does not support broadcast trees, all
    /// opt-outs are canceled.
    pub(crate) fn resume_for_neighbor(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let Some(peer) = env.links.get(id).map(|link| link.peer) else { return };
        let all = !env.links.supports(id, Features::TREES);
        let suppressed = self.streams.unused_where(|stream, _| all || stream.origin == peer);
        self.recovery.resume_streams(env, &mut recovery_parts!(self), now, &suppressed);
    }

    /// Handles a link that no longer carries messages. Selects a new parent in every tree in which that
    /// neighbor was the parent.
    pub(crate) fn on_neighbor_down(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        let grafts = self.tree.on_neighbor_down(env.links, id);
        self.recovery.send_grafts(env, &mut recovery_parts!(self), now, grafts);
        self.update_selection(env, now);
        self.downloads.remove_link(id);
        self.fill_pipelines(env, now);
    }

    pub(crate) fn reassign_chunks(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        self.chunks.reassign_chunks(env, now, id);
    }

    pub(crate) fn cancel_uploads(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        self.chunks.cancel_uploads(env, now, id);
    }

    /// Drops the state of a closed link.
    pub(crate) fn remove_link(&mut self, id: LinkId) {
        self.streams.remove_link(id);
        self.baseline.remove_link(id);
        self.chunks.remove_link(id);
        self.tree.remove_link(id);
        self.seeding.remove_link(id);
        self.downloads.remove_link(id);
        self.exchange.remove_link(id);
        self.backbone.remove_link(id);
        self.recovery.remove_link(id);
    }

    pub(crate) fn readmit(&mut self, origin: NodeId, epoch: Epoch) {
        self.streams.readmit(origin, epoch);
    }

    pub(crate) fn note_publisher_failed(&mut self, now: Time, node: NodeId) {
        self.baseline.absence_mut().member_failed(now, node);
    }

    pub(crate) fn note_answer(&mut self, link: &Link) {
        self.baseline.absence_mut().note_answer(link);
    }

    pub(crate) fn knows_baseline(&self) -> bool {
        self.baseline.is_known()
    }

    pub(crate) fn awaits_baseline(&self) -> bool {
        self.baseline.awaits_baseline()
    }

    pub(crate) fn fix_baseline(&mut self, cx: &mut Context) -> bool {
        self.baseline.fix_baseline(cx)
    }

    /// Delivers the messages that were held back while the baseline was unknown, and starts sending digests.
    pub(crate) fn release_held(&mut self, env: &mut Env<'_>, now: Time) {
        // This precedes delivery: messages that arrived after a neighbor connected are not history to it.
        self.baseline.send_deferred(env, &self.streams, now);
        let streams: Vec<_> = self.streams.iter().map(|(stream, _)| stream.clone()).collect();
        for stream in streams {
            self.advance(env, now, &stream);
        }
        self.recovery.send_digests(env, &mut recovery_parts!(self), now);
        self.fill_pipelines(env, now);
    }

    pub(crate) fn note_online(&mut self, now: Time) {
        self.baseline.absence_mut().came_online(now);
    }

    pub(crate) fn note_link_failed(&mut self, now: Time) {
        self.baseline.absence_mut().link_failed(now);
    }

    pub(crate) fn note_offline(&mut self, now: Time) {
        self.baseline.absence_mut().went_offline(now);
    }

    pub(crate) fn note_resumed(&mut self, now: Time, paused: Duration) {
        self.baseline.absence_mut().resumed(now, paused);
    }

    /// Adds `lasted` to the recorded age of all messages, to account for a period in which this node's clock
    /// was stopped.
    pub(crate) fn age_timelines(&mut self, lasted: Duration) {
        if lasted.is_zero() {
            return;
        }
        self.baseline.absence_mut().age_by(lasted);
        self.streams.age_by(lasted);
    }
}
