//! Routes each expired timer to the component that set it.

use std::time::Duration;

use peerchannel_wire::DisconnectReason;

use super::Node;
use crate::broadcast::{Discovery, broadcast_env};
use crate::context::Timer;
use crate::direct::direct_env;
use crate::history::history_env;
use crate::membership::membership_env;
use crate::overlay::overlay_env;
use crate::publish::publish_env;
use crate::time::Time;

/// How often what ended long ago is looked for.
pub(crate) const FORGET_INTERVAL: Duration = Duration::from_secs(30);

impl Node {
    pub(crate) fn run_timers(&mut self, now: Time) {
        while let Some(timer) = self.cx.timers.pop_due(now) {
            match timer {
                Timer::Maintain => self.maintain(now),
                Timer::Prune => self.overlay.prune(overlay_env!(self), now),
                Timer::Shuffle => self.overlay.shuffle(overlay_env!(self), now),
                Timer::Swap => self.overlay.swap(overlay_env!(self), now),
                Timer::Rotate => self.overlay.rotate(overlay_env!(self), now),
                Timer::Resolve => self.overlay.resolve(&mut self.cx, now),
                Timer::Forget => self.forget_old(now),
                Timer::Slow => self.publish.check_slow(publish_env!(self), now),
                Timer::Sign(channel) => self.publish.sign_next(publish_env!(self), now, &channel),
                Timer::Baseline => {
                    let discovery = Discovery {
                        asking: self.overlay.awaits_resolvers(),
                        in_parts: self.overlay.resolves_in_parts(),
                    };
                    self.broadcast.on_baseline_deadline(broadcast_env!(self), now, discovery);
                }
                Timer::Leave => self.on_leave_deadline(now),
                Timer::Link(link) => self.on_link_deadline(now, link),
                Timer::Digest(link) => {
                    self.broadcast.send_digest(broadcast_env!(self), now, link);
                    self.membership.compare_members_if_due(membership_env!(self), now, link);
                }
                Timer::Announce(link) => self.broadcast.send_announce(broadcast_env!(self), link),
                Timer::Serve(link) => {
                    self.broadcast.serve(broadcast_env!(self), now, link);
                    self.broadcast.serve_chunks(broadcast_env!(self), now, link);
                }
                Timer::Repair(stream) => self.broadcast.repair(broadcast_env!(self), now, &stream),
                Timer::Suspect(node) => {
                    self.membership.on_suspicion_deadline(membership_env!(self), now, node)
                }
                Timer::Probe(nonce, node) => self.membership.forget_question(&mut self.cx, nonce, node),
                Timer::OwnRecord => self.membership.on_own_record_due(&mut self.cx, now),
                Timer::GossipFlush(link) => self.membership.flush_gossip(membership_env!(self), now, link),
                Timer::Rejoin => self.on_rejoin_deadline(now),
                Timer::Hint => self.membership.hint(membership_env!(self), now),
                Timer::Calls => self.publish.tend_calls(publish_env!(self), now),
                Timer::Chunks => self.broadcast.tend_chunks(broadcast_env!(self), now),
                Timer::Bans => self.end_bans(now),
                Timer::Waiting => _ = self.publish.send_waiting(publish_env!(self), now),
                Timer::Renew => self.broadcast.renew_trees(broadcast_env!(self), now),
                Timer::Withheld => self.membership.spread_withheld(membership_env!(self), now),
                Timer::Snapshot => self.membership.members_known(&mut self.cx),
                Timer::Sample => self.membership.refine_sample(membership_env!(self), now),
                Timer::Confirm => self.on_confirm_deadline(now),
                Timer::Reservoir => self.overlay.probe_past(overlay_env!(self), now),
                Timer::Liveness => self.overlay.probe_liveness(overlay_env!(self), now),
                Timer::History(token) => self.history.pursue_history(history_env!(self), now, token),
                Timer::Direct(token) => self.direct.on_direct_deadline(&mut self.cx, token),
                Timer::JustFailed(node) => self.membership.on_failed_for_a_while(&mut self.cx, node),
                Timer::Introduce(node) => self.direct.on_head_start_over(direct_env!(self), now, node),
                Timer::Custody => self.publish.after_acknowledgement(publish_env!(self), now),
                Timer::Timelines(link) => self.broadcast.flush_timelines(broadcast_env!(self), now, link),
            }
            self.dispatch(now);
        }
    }

    /// Drops neighbors above the limit, then dials for the missing ones.
    pub(crate) fn maintain(&mut self, now: Time) {
        if self.cx.is_closing() || self.cx.is_suspended() {
            return;
        }
        self.links.end_healing(now);
        let most = self.overlay.neighbors_at_most(&self.cx, &self.links, &self.membership);
        while let Some(id) = self.overlay.link_to_shed(overlay_env!(self), now, most) {
            self.drop_link(now, id, DisconnectReason::NotUsefulNeighbor);
        }
        self.overlay.fill_view(overlay_env!(self), now);
    }

    /// Lets every component drop what has expired.
    fn forget_old(&mut self, now: Time) {
        self.membership.give_up_suspended(membership_env!(self), now);
        for id in self.membership.unproven_links(&self.links, now) {
            self.drop_link(now, id, DisconnectReason::NotUsefulNeighbor);
        }
        self.membership.forget_tombstones(now);
        self.policy.expire_backoffs(now);
        self.broadcast.forget_streams(broadcast_env!(self), now);
        self.publish.forget_custody(publish_env!(self));
        self.cx.timers.set(Timer::Forget, now + FORGET_INTERVAL);
    }
}
