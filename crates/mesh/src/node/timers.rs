//! Routing of each expired timer to the component that set it.

use std::time::Duration;

use peerchannel_wire::DisconnectReason;

use super::Node;
use crate::broadcast::{Discovery, broadcast_env};
use crate::context::{Ticks, Timer};
use crate::direct::direct_env;
use crate::history::history_env;
use crate::membership::membership_env;
use crate::overlay::overlay_env;
use crate::publish::publish_env;
use crate::time::Time;

/// Interval between sweeps for expired state.
pub(super) const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

impl Node {
    /// Tells the node that the driver wakes at `first` and then every `period`, for example to send
    /// keep-alives. The node's periodic work then shares these wakeups, which delays it by less than a period.
    /// Timeouts are not affected.
    pub fn align_timers(&mut self, first: Time, period: Duration) {
        self.cx.ticks = Ticks::new(first, period);
    }

    pub(super) fn run_timers(&mut self, now: Time) {
        while let Some(timer) = self.cx.timers.pop_due(now) {
            match timer {
                Timer::Maintain => self.maintain(now),
                Timer::Prune => self.overlay.prune(&mut overlay_env!(self), now),
                Timer::Shuffle => self.overlay.shuffle(&mut overlay_env!(self), now),
                Timer::Swap => self.overlay.swap(&mut overlay_env!(self), now),
                Timer::Rotate => self.overlay.rotate(&mut overlay_env!(self), now),
                Timer::Resolve => self.overlay.resolve(&mut self.cx, now),
                Timer::Expiry => self.expire_state(now),
                Timer::SlowNeighbors => self.publish.check_slow(&mut publish_env!(self), now),
                Timer::Sign(channel) => self.publish.sign_next(&mut publish_env!(self), now, &channel),
                Timer::Baseline => {
                    let discovery = Discovery {
                        asking: self.overlay.awaits_resolvers(),
                        in_parts: self.overlay.resolves_in_parts(),
                    };
                    self.broadcast.on_baseline_deadline(&mut broadcast_env!(self), now, discovery);
                }
                Timer::Leave => self.on_leave_deadline(now),
                Timer::Link(link) => self.on_link_deadline(now, link),
                Timer::Digest(link) => {
                    self.broadcast.send_digest(&mut broadcast_env!(self), now, link);
                    self.membership.compare_members_if_due(&mut membership_env!(self), now, link);
                }
                Timer::Announce(link) => self.broadcast.flush_ihave(&mut broadcast_env!(self), link),
                Timer::Serve(link) => {
                    self.broadcast.serve(&mut broadcast_env!(self), now, link);
                    self.broadcast.serve_chunks(&mut broadcast_env!(self), now, link);
                }
                Timer::Repair(stream) => {
                    self.broadcast.on_repair_timeout(&mut broadcast_env!(self), now, &stream);
                }
                Timer::Suspect(node) => {
                    self.membership.on_suspicion_deadline(&mut membership_env!(self), now, node);
                }
                Timer::Probe(nonce, node) => self.membership.expire_probe(&mut self.cx, nonce, node),
                Timer::Client => self.become_member(now),
                Timer::OwnRecord if self.cx.is_unlisted() => self.become_listed(now),
                Timer::OwnRecord => self.membership.on_own_record_due(&mut self.cx, now),
                Timer::GossipFlush(link) => {
                    self.membership.flush_gossip(&mut membership_env!(self), now, link);
                }
                Timer::Rejoin => self.on_rejoin_deadline(now),
                Timer::Hint => self.membership.hint(&mut membership_env!(self), now),
                Timer::RollCalls => self.publish.poll_roll_calls(&mut publish_env!(self), now),
                Timer::Lag => self.publish.check_lag(&mut publish_env!(self), now),
                Timer::Pacing => self.cx.pacing.flush(&mut self.cx.outputs),
                Timer::Chunks => self.broadcast.on_chunk_timeout(&mut broadcast_env!(self), now),
                Timer::Bans => self.end_bans(now),
                Timer::SendQueued => self.publish.send_waiting(&mut publish_env!(self), now),
                Timer::RenewTrees => self.broadcast.renew_trees(&mut broadcast_env!(self), now),
                Timer::DelayedGossip => {
                    self.membership.spread_delayed_changes(&mut membership_env!(self), now);
                }
                Timer::Snapshot => self.membership.on_snapshot_timer(&mut membership_env!(self), now),
                Timer::RefineSample => self.membership.refine_sample(&mut membership_env!(self), now),
                Timer::ConfirmLinks => self.on_confirm_deadline(now),
                Timer::Reservoir => self.overlay.probe_reservoir(&mut overlay_env!(self), now),
                Timer::Liveness => self.overlay.probe_liveness(&mut overlay_env!(self), now),
                Timer::History(token) => self.history.advance_fetch(&mut history_env!(self), now, token),
                Timer::Direct(token) => self.direct.on_direct_deadline(&mut self.cx, token),
                Timer::FlapDamping(node) => self.membership.on_damping_expired(&mut self.cx, node),
                Timer::Introduce(node) => self.direct.on_head_start_over(&mut direct_env!(self), now, node),
                Timer::Custody => self.publish.after_acknowledgement(&mut publish_env!(self), now),
                Timer::Selection => self.broadcast.update_selection(&mut broadcast_env!(self), now),
                Timer::Reminders => self.broadcast.check_acks(&mut broadcast_env!(self), now),
                Timer::Swarm => self.broadcast.check_swarm(&mut broadcast_env!(self), now),
                Timer::Timelines(link) => {
                    self.broadcast.flush_timelines(&mut broadcast_env!(self), now, link);
                    self.complete_answers(now);
                }
            }
            self.dispatch(now);
        }
    }

    /// Drops neighbors if this node has more than its limit, then dials new ones if it has too few.
    pub(super) fn maintain(&mut self, now: Time) {
        if self.cx.is_closing() || self.cx.is_suspended() {
            return;
        }
        self.links.end_healing(now);
        let most = self.overlay.neighbors_at_most(&self.cx, &self.links, &self.membership);
        while let Some(id) = self.overlay.link_to_shed(&overlay_env!(self), now, most) {
            self.drop_link(now, id, DisconnectReason::NotUsefulNeighbor);
        }
        self.overlay.fill_view(&mut overlay_env!(self), now);
    }

    /// Lets every component drop what has expired.
    fn expire_state(&mut self, now: Time) {
        self.membership.expire_suspended(&mut membership_env!(self), now);
        for id in self.membership.unproven_links(&self.links, now) {
            self.drop_link(now, id, DisconnectReason::NotUsefulNeighbor);
        }
        for id in self.links.overstayed_clients(now) {
            self.drop_link(now, id, DisconnectReason::NotUsefulNeighbor);
        }
        self.membership.forget_tombstones(now, |node| self.broadcast.streams().has_origin(node));
        self.policy.expire_backoffs(now);
        self.best_effort.expire(now);
        if self.links.has_neighbors() {
            self.store.note_neighbor(now);
        }
        self.broadcast.expire(&mut broadcast_env!(self), now);
        self.broadcast.send_revoked_timelines(&mut broadcast_env!(self), now);
        self.publish.repeat_status(&mut publish_env!(self), now);
        self.complete_answers(now);
        self.publish.release_idle(&mut publish_env!(self), now);
        self.publish.forget_custody(&publish_env!(self), now);
        self.cx.timers.set(Timer::Expiry, self.cx.ticks.after(now, EXPIRY_INTERVAL));
    }
}
