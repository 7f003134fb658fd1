//! The methods of `Broadcast` that apply this node's selection of channels, and those of its neighbors.

use peerchannel_wire::{BackboneLabel, ChannelName, StreamId};

use super::{Broadcast, recovery_parts};
use crate::broadcast::env::{BroadcastEvent, Env};
use crate::broadcast::selection::Need;
use crate::context::{Context, Moment, Timer};
use crate::input::LinkId;
use crate::links::Link;
use crate::time::Time;

impl Broadcast {
    /// Brings the selections up to date. Call it when a link or a neighbor's status has changed.
    pub(crate) fn update_selection(&mut self, env: &mut Env<'_>, now: Time) {
        self.backbone.announce(env.cx, env.links, now);
        if env.cx.config.selective {
            self.decide_on_standing_in(env, now);
            if self.selector.take_change() {
                self.apply_own_selection(env, now, Moment::at(now));
            }
            self.exchange_own_selection(env, now);
        }
        for link in env.links.flooding() {
            self.answer_selection(env, now, link);
        }
    }

    /// Makes this node follow the channels that it wants now. It needs the added ones from `since` on.
    pub(super) fn select(&mut self, env: &mut Env<'_>, now: Time, since: Moment) {
        self.apply_own_selection(env, now, since);
        self.exchange_own_selection(env, now);
    }

    /// Makes this node follow a channel for the rest of its run, with or without a subscription.
    pub(crate) fn pin_channel(&mut self, cx: &mut Context, channel: &ChannelName) {
        if cx.config.selective && self.selector.pin(channel) {
            cx.timers.set_by(Timer::Selection, cx.started);
        }
    }

    /// Sets whether this node's role lets it become a custodian.
    pub(crate) fn set_may_keep(&mut self, cx: &mut Context, now: Time, may_keep: bool) {
        if cx.config.selective && self.selector.may_keep != may_keep {
            self.selector.may_keep = may_keep;
            cx.timers.set_by(Timer::Selection, now);
        }
    }

    /// Handles a neighbor's selection, which its link already holds.
    pub(crate) fn on_select(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, serial: u64) {
        let Some(link) = env.links.get(from) else { return };
        self.exchange.on_select(link, serial);
        self.update_selection(env, now);
    }

    pub(crate) fn on_selected(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        serial: u64,
        complete: bool,
    ) {
        let Some(link) = env.links.get(from) else { return };
        self.exchange.on_answer(now, link, serial, complete);
        self.update_selection(env, now);
    }

    pub(crate) fn on_backbone(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, label: BackboneLabel) {
        let Some(link) = env.links.get(from) else { return };
        self.backbone.on_label(link, label);
        self.update_selection(env, now);
    }

    /// Tells a new neighbor of the messages that this node has in channels which it no longer follows.
    pub(crate) fn offer_unselected(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        if let Some(link) = env.links.get(id) {
            self.baseline.offer_unselected(env, &self.streams, now, link);
        }
    }

    fn decide_on_standing_in(&mut self, env: &mut Env<'_>, now: Time) {
        let stood_in = self.selector.stands_in();
        let me = (env.cx.me.epoch, env.cx.me.node);
        let need = Need::of(env.links, &self.backbone, now, me, self.selector.may_keep);
        if let Some(due) = self.selector.decide(now, need) {
            env.cx.timers.set_by(Timer::Selection, due);
        }
        let stands_in = self.selector.stands_in();
        if stands_in != stood_in {
            tracing::debug!(target: "peerchannel_mesh::flood", event = "stand_in", stands_in, "the need for a full member changed");
            env.cx.stats.stand_ins += u64::from(stands_in);
        }
        self.streams.selection_mut().set_needed(matches!(need, Need::After(_)));
    }

    fn apply_own_selection(&mut self, env: &mut Env<'_>, now: Time, since: Moment) {
        self.streams.select(env.cx, &self.selector.channels(), since);
        let forwards = self.streams.selection().has_all();
        if forwards == self.tree.forwards() {
            return;
        }
        self.tree.set_forwards(forwards);
        self.events.push_back(BroadcastEvent::ForwardingChanged);
        for link in env.links.flooding() {
            if forwards {
                self.tree.advertise_trees(env, now, link.id);
                if let Some(missed) = link.status.missed() {
                    self.baseline.send_missed_timelines(env, &self.streams, now, link.id, missed);
                }
            } else {
                self.baseline.offer_unselected(env, &self.streams, now, link);
            }
        }
    }

    /// Sends this node's selection, and applies the answers.
    fn exchange_own_selection(&mut self, env: &mut Env<'_>, now: Time) {
        let own = self.streams.selection_mut();
        self.exchange.announce(env.cx, env.links, now, own);
        let answered = self.exchange.answered(env.cx, env.links, now, own.serial());
        own.note_completed(now, self.exchange.completed(env.links, own.serial()));
        if answered > own.answered() {
            own.note_answered(answered);
            self.events.push_back(BroadcastEvent::SelectionAnswered);
        }
    }

    /// Answers a neighbor's selection, if one is due.
    fn answer_selection(&mut self, env: &mut Env<'_>, now: Time, link: &Link) {
        let streams = self.streams.len() + self.streams.local().len();
        let Some(due) = self.exchange.take_due(env.cx, now, link, streams) else { return };
        let is_dated = |stream: &StreamId| {
            due.dated
                .as_ref()
                .is_some_and(|dated| stream.origin == link.peer || dated.includes(&stream.channel))
        };
        let adds = |stream: &StreamId| link.follows(stream) && !is_dated(stream);
        self.baseline.answer_selection(env, &self.streams, now, link, due.serial, adds);
        self.baseline.send_deferred(env, &self.streams, now);
        let resumed = self.streams.unused_where(|stream, _| adds(stream));
        self.recovery.resume_streams(env, &mut recovery_parts!(self), now, &resumed);
        if !link.has_all_channels() {
            let grafts = self.tree.make_leaf(env.links, link);
            self.recovery.send_grafts(env, &mut recovery_parts!(self), now, grafts);
        }
        self.events.push_back(BroadcastEvent::NeighborSelected { link: link.id, widens: due.widens(link) });
    }
}
