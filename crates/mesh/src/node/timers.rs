//! Routes each expired timer to the component that set it.

use std::time::Duration;

use peerchannel_wire::DisconnectReason;

use super::Node;
use crate::broadcast::Discovery;
use crate::context::Timer;
use crate::time::Time;

/// How often what ended long ago is looked for.
pub(crate) const FORGET_INTERVAL: Duration = Duration::from_secs(30);

impl Node {
    pub(crate) fn run_timers(&mut self, now: Time) {
        while let Some(timer) = self.timers.pop_due(now) {
            match timer {
                Timer::Maintain => self.maintain(now),
                Timer::Prune => self.prune(now),
                Timer::Shuffle => self.shuffle(now),
                Timer::Swap => self.swap(now),
                Timer::Rotate => self.rotate(now),
                Timer::Resolve => self.resolve(now),
                Timer::Forget => self.forget_old(now),
                Timer::Slow => self.check_slow(now),
                Timer::Sign(channel) => self.sign_next(now, &channel),
                Timer::Baseline => {
                    let discovery =
                        Discovery { asking: self.awaits_resolvers(), in_parts: self.resolves_in_parts };
                    self.on_baseline_deadline(now, discovery);
                }
                Timer::Leave => self.on_leave_deadline(now),
                Timer::Link(link) => self.on_link_deadline(now, link),
                Timer::Digest(link) => {
                    self.send_digest(now, link);
                    self.compare_members_if_due(now, link);
                }
                Timer::Announce(link) => self.send_announce(link),
                Timer::Serve(link) => {
                    self.serve(now, link);
                    self.serve_chunks(now, link);
                }
                Timer::Repair(stream) => self.repair(now, &stream),
                Timer::Suspect(node) => self.on_suspicion_deadline(now, node),
                Timer::Probe(nonce, node) => self.forget_question(nonce, node),
                Timer::OwnRecord => self.on_own_record_due(now),
                Timer::Owed(link) => self.pay(now, link),
                Timer::Rejoin => self.on_rejoin_deadline(now),
                Timer::Hint => self.hint(now),
                Timer::Calls => self.tend_calls(now),
                Timer::Chunks => self.tend_chunks(now),
                Timer::Bans => self.end_bans(now),
                Timer::Waiting => _ = self.send_waiting_inner(now),
                Timer::Renew => self.renew_trees(now),
                Timer::Withheld => self.spread_withheld(now),
                Timer::Snapshot => self.members_known(),
                Timer::Sample => self.refine_sample(now),
                Timer::Confirm => self.on_confirm_deadline(now),
                Timer::Reservoir => self.probe_past(now),
                Timer::Audit => self.audit(now),
                Timer::History(token) => self.pursue_history(now, token),
                Timer::Direct(token) => self.on_direct_deadline(token),
                Timer::JustFailed(node) => self.on_failed_for_a_while(node),
                Timer::Introduce(node) => self.on_head_start_over(now, node),
                Timer::Custody => self.after_acknowledgement(now),
                Timer::Timelines(link) => self.flush_timelines(now, link),
            }
            self.dispatch(now);
        }
    }

    /// Drops neighbors above the limit, then dials for the missing ones.
    pub(crate) fn maintain(&mut self, now: Time) {
        if self.is_closing() || self.is_suspended_inner() {
            return;
        }
        self.end_healing(now);
        let most = self.neighbors_at_most_inner();
        while let Some(id) = self.link_to_shed(now, most) {
            self.drop_link(now, id, DisconnectReason::NotUsefulNeighbor);
        }
        self.fill_view(now);
    }

    /// Lets every component drop what has expired.
    fn forget_old(&mut self, now: Time) {
        self.give_up_suspended(now);
        for id in self.unproven_links(now) {
            self.drop_link(now, id, DisconnectReason::NotUsefulNeighbor);
        }
        self.forget_tombstones(now);
        self.expire_backoffs(now);
        self.forget_streams(now);
        self.forget_custody();
        self.timers.set(Timer::Forget, now + FORGET_INTERVAL);
    }
}
