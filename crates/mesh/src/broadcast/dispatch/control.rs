//! The methods of `Broadcast` that handle received control frames and extension frames.

use std::time::Duration;

use peerchannel_wire::{
    ChunkPull, ChunksLater, DigestRange, Extension, Position, Sequence, StreamId, StreamRange,
    StreamTimeline, Tree, TreeProbe,
};

use super::{Broadcast, recovery_parts};
use crate::broadcast::baseline::TimelineOutcome;
use crate::broadcast::env::{BroadcastEvent, Env};
use crate::broadcast::order::is_behind;
use crate::broadcast::repair::Advertised;
use crate::broadcast::tree::Grafted;
use crate::context::Context;
use crate::input::LinkId;
use crate::output::GapReason;
use crate::time::Time;

impl Broadcast {
    pub(crate) fn on_tree_probes(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        probes: Vec<TreeProbe>,
    ) {
        self.tree.on_tree_probes(env, &self.streams, now, from, probes);
    }

    /// Handles a graft: makes the neighbor `from` a child of this node in the broadcast trees `trees`. Also
    /// sends the neighbor recent messages of those trees, which it may have missed.
    pub(crate) fn on_graft(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, trees: &[Tree]) {
        let Some(Grafted { grafts, to_send, to_announce }) = self.tree.on_graft(env, now, from, trees) else {
            return;
        };
        self.recovery.send_grafts(env, &mut recovery_parts!(self), now, grafts);
        let suppressed = self.streams.unused_where(|stream, inbound| {
            inbound.route().tree(stream.origin).is_some_and(|tree| trees.contains(&tree))
        });
        self.recovery.resume_streams(env, &mut recovery_parts!(self), now, &suppressed);
        self.recovery.serve_graft(env, &mut recovery_parts!(self), now, from, to_send);
        self.tree.queue_ihave(env, now, from, &to_announce);
    }

    pub(crate) fn on_prune(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, trees: &[Tree]) {
        let grafts = self.tree.on_prune(env, now, from, trees);
        self.recovery.send_grafts(env, &mut recovery_parts!(self), now, grafts);
    }

    /// Handles a change in a neighbor's congestion. A congested neighbor announces messages instead of
    /// pushing them, so this node replaces it as a tree parent.
    pub(crate) fn on_congestion(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, congested: bool) {
        if congested {
            let grafts = self.tree.demote_parent(from);
            self.recovery.send_grafts(env, &mut recovery_parts!(self), now, grafts);
        }
    }

    pub(crate) fn on_unwanted(&mut self, env: &mut Env<'_>, from: LinkId, ids: Vec<StreamId>) {
        self.tree.on_unwanted(env, from, ids);
    }

    pub(crate) fn on_wanted(&mut self, env: &mut Env<'_>, from: LinkId, ids: &[StreamId]) {
        self.tree.on_wanted(env, &self.streams, from, ids);
    }

    pub(crate) fn on_ihave(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, ranges: &[StreamRange]) {
        self.tree.on_reminder(env, &self.streams, now, from, ranges);
        self.recovery.on_ihave(env, &mut recovery_parts!(self), now, from, ranges);
    }

    pub(crate) fn on_digest(&mut self, env: &mut Env<'_>, now: Time, link: LinkId, ranges: Vec<DigestRange>) {
        self.recovery.on_digest(env, &mut recovery_parts!(self), now, link, ranges);
    }

    pub(crate) fn on_pull(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, ranges: Vec<StreamRange>) {
        self.recovery.on_pull(env, &mut recovery_parts!(self), now, from, ranges);
    }

    pub(crate) fn on_refused_range(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        ranges: &[StreamRange],
        reason: GapReason,
    ) {
        self.recovery.on_refused_range(env, &mut recovery_parts!(self), now, from, ranges, reason);
        if reason == GapReason::Gone {
            for range in ranges {
                self.downloads.on_gone(env.links, from, range);
            }
            self.fill_pipelines(env, now);
        }
    }

    pub(crate) fn on_chunk_pull(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, pull: ChunkPull) {
        self.chunks.on_chunk_pull(env, now, from, pull);
    }

    pub(crate) fn on_chunks_later(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, later: ChunksLater) {
        self.chunks.on_chunks_later(env, now, from, later);
    }

    pub(crate) fn on_baseline(
        &mut self,
        cx: &mut Context,
        now: Time,
        id: LinkId,
        positions: &[Position],
        last: bool,
    ) {
        // Every neighbor of a joining node sends a baseline. The first complete one decides.
        if self.baseline.is_known() {
            return;
        }
        self.baseline.on_positions(cx, &mut self.streams, now, id, positions);
        if last {
            self.events.push_back(BroadcastEvent::BaselineComplete { from: Some(id) });
        }
    }

    /// Handles a frame of stream timelines, which state how old each stream's messages are. Skips the
    /// messages that predate this node's join, and delivers the held-back messages that follow them.
    pub(crate) fn on_timelines(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        timelines: &[StreamTimeline],
        ends_baseline: bool,
    ) {
        self.baseline.record_timeline_frame(now, timelines.len());
        for timeline in timelines {
            let Position { stream, contiguous } = &timeline.position;
            match self.baseline.apply_timeline(env, &mut self.streams, now, from, timeline) {
                TimelineOutcome::Ignored => continue,
                TimelineOutcome::Recorded => {}
                TimelineOutcome::Skipped => _ = self.deliver_next(env, now, stream),
            }
            self.recovery.note_source(
                env,
                &mut recovery_parts!(self),
                now,
                from,
                stream,
                Advertised::complete(Sequence::ZERO.next(), *contiguous),
            );
        }
        for StreamTimeline { position, .. } in timelines {
            self.order.note_timeline(&self.streams, from, &position.stream);
            self.advance_followers(env, now, &position.stream);
        }
        if ends_baseline {
            let event = self.baseline.on_baseline_end(env, &self.streams, now, from);
            self.events.extend(event);
        }
    }

    /// Handles a neighbor's request about a stream's predecessor.
    pub(crate) fn on_predecessor_request(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        stream: StreamId,
    ) {
        if self.order.defer_request(env.links, from, &stream) {
            self.advance_followers(env, now, &stream);
        } else {
            self.answer_about_predecessor(env, now, from, stream);
        }
    }

    /// Tells a neighbor what this node has of a stream. If it is still fetching that stream, the messages will be the
    /// answer.
    pub(super) fn answer_about_predecessor(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        to: LinkId,
        stream: StreamId,
    ) {
        if self.streams.timeline_of(env.cx, &stream).is_some() {
            self.send_timelines(env, now, to, [stream]);
        } else if !is_behind(&self.streams, &stream) {
            let position = Position { stream, contiguous: Sequence::ZERO };
            let streams = vec![StreamTimeline { position, checkpoints: Vec::new() }];
            env.links.send_extension(env.cx, to, &Extension::Timelines { streams, ends_baseline: false });
        }
    }

    pub(crate) fn send_timelines(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: LinkId,
        ids: impl IntoIterator<Item = StreamId>,
    ) {
        self.baseline.send_timelines(env, &self.streams, now, id, ids);
    }

    pub(crate) fn report_absence(&mut self, env: &mut Env<'_>, now: Time, age: Duration) {
        self.baseline.report_absence(env, &mut self.streams, now, age);
    }
}
