//! The methods of `Broadcast` that run when a timer expires or a link's send queue has drained.

use peerchannel_wire::{Sequence, StreamId};

use super::{Broadcast, recovery_parts};
use crate::broadcast::baseline::Discovery;
use crate::broadcast::env::Env;
use crate::input::LinkId;
use crate::links::Level;
use crate::time::Time;

impl Broadcast {
    /// Handles a stream's repair timer by continuing to recover the stream's missing messages. Reports a gap
    /// if they cannot be recovered.
    pub(crate) fn on_repair_timeout(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        if self.order.is_waiting(stream) {
            return self.advance(env, now, stream);
        }
        self.skip_late(env, now, stream);
        if let Some(loss) = self.recovery.poll_repair(env, &mut recovery_parts!(self), now, stream) {
            self.give_up(env, now, stream, loss);
        }
        if self.streams.is_swarmed(stream, Sequence::ZERO.next()) {
            self.fill_pipelines(env, now);
        }
    }

    pub(crate) fn on_baseline_deadline(&mut self, env: &mut Env<'_>, now: Time, discovery: Discovery) {
        let event = self.baseline.on_deadline(env, now, discovery);
        self.events.extend(event);
    }

    pub(crate) fn send_digest(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        self.recovery.send_digest(env, &mut recovery_parts!(self), now, id);
    }

    pub(crate) fn flush_ihave(&mut self, env: &mut Env<'_>, id: LinkId) {
        self.tree.flush_ihave(env, &self.streams, id);
    }

    pub(crate) fn check_acks(&mut self, env: &mut Env<'_>, now: Time) {
        self.tree.check_acks(env, &self.streams, now);
    }

    pub(crate) fn flush_reminders(&mut self, env: &mut Env<'_>) {
        self.tree.flush_reminders(env, &self.streams);
    }

    pub(crate) fn serve(&mut self, env: &mut Env<'_>, now: Time, to: LinkId) {
        self.recovery.serve(env, &mut recovery_parts!(self), now, to);
        self.seeding.seed(env, &mut self.streams, now, &mut self.events);
    }

    pub(crate) fn serve_chunks(&mut self, env: &mut Env<'_>, now: Time, to: LinkId) {
        self.chunks.serve_chunks(env, now, to);
    }

    pub(crate) fn renew_trees(&mut self, env: &mut Env<'_>, now: Time) {
        self.tree.renew_trees(env, now);
    }

    pub(crate) fn flush_timelines(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        self.baseline.flush_timelines(env, &self.streams, now, id);
    }

    pub(crate) fn on_control_level(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, level: Level) {
        self.baseline.on_control_level(env, now, id, level);
    }

    /// Expires buffered batches, unused trees and ended streams.
    pub(crate) fn expire(&mut self, env: &mut Env<'_>, now: Time) {
        self.uncertified.expire(now);
        self.tree.expire_unwanted(&self.streams);
        self.tree.expire_trees(now);
        self.downloads.expire(&self.streams, now);
        self.streams.expire(env, now);
        self.order.expire(&self.streams);
        // Messages of expired streams are retained as history while there is capacity.
        env.store.trim(env.cx.config.streams_max);
        env.store.drop_expendable(now, |stream| self.streams.needed_from(env.cx, stream));
    }
}
