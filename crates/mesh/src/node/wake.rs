//! Recovery after a process pause, system sleep or network change.
//!
//! Links may be dead at either end, neighbors may have reported this node as failed, and its view of others
//! is stale. So it pings every neighbor at once, drops those that do not answer, and dials replacements. It
//! suspects no member until it knows which of its links still work.

use std::time::Duration;

use super::Node;
use crate::context::{LATE, STOPPED, Timer};
use crate::input::{LinkId, LinkLoss};
use crate::membership::membership_env;
use crate::output::{CloseCause, NeighborLoss, Output};
use crate::time::Time;

/// Shortest time neighbors have to answer.
const CONFIRM_MIN: Duration = Duration::from_secs(1);

/// Longest: a stopped node must be back within 5 s.
const CONFIRM_MAX: Duration = Duration::from_secs(2);

/// After a shorter pause the connections still hold at both ends (idle time-out 6.3 s), and
/// their own timers judge them better than a ping that meets another pausing node.
const CONFIRM_AFTER: Duration = Duration::from_secs(6);

/// How long after the links are confirmed nobody is suspected yet: time for the first news.
const WITHHELD_AFTER: Duration = Duration::from_secs(2);

impl Node {
    /// Watches itself: called with every input.
    pub(super) fn mind_lateness(&mut self, now: Time) {
        let Some(due) = self.cx.timers.next() else { return };
        let late = now.since(due);
        if late <= LATE {
            return;
        }
        if self.cx.health.late(now, late) {
            self.cx.stats.health_raised += 1;
        }
        if late >= STOPPED {
            // Whether or not the driver noticed and says so.
            self.wake(now, late);
        }
    }

    /// The clock behind [`Time`] stood still for this long, as it does on most systems while the machine
    /// sleeps. Call before `Input::Resumed`, and not for a step of the wall clock.
    pub fn clock_stood_still(&mut self, lasted: Duration) {
        self.cx.slept = self.cx.slept.saturating_add(lasted);
        self.broadcast.age_timelines(lasted);
    }

    /// The driver says that the node did not run for a while.
    pub(super) fn on_resumed(&mut self, now: Time, paused: Duration) {
        self.broadcast.note_resumed(now, paused);
        if self.cx.health.late(now, paused) {
            self.cx.stats.health_raised += 1;
        }
        self.wake(now, paused);
        self.refresh(now);
    }

    /// The driver says that addresses or routes changed.
    pub(super) fn on_network_changed(&mut self, now: Time) {
        self.confirm_links(now);
        self.refresh(now);
    }

    fn wake(&mut self, now: Time, paused: Duration) {
        self.cx.woke = now;
        // A clock that stood still meanwhile makes a long pause look like a short one until the
        // driver tells: then the links are still to be confirmed.
        let confirm = paused >= CONFIRM_AFTER && !self.cx.timers.is_set(&Timer::ConfirmLinks);
        if now < self.cx.suspicion_paused_until && !confirm {
            return; // awake already
        }
        self.cx.stats.resumes += 1;
        if confirm {
            self.confirm_links(now);
        } else {
            self.cx.blames_self &= now < self.cx.suspicion_paused_until;
            self.cx.suspicion_paused_until = self.cx.suspicion_paused_until.max(now + WITHHELD_AFTER);
        }
        self.overlay.shorten_backoff(now);
        self.overlay.maintain_soon(&mut self.cx, now);
    }

    /// Every neighbor must answer soon, or its link is given up.
    fn confirm_links(&mut self, now: Time) {
        let slowest = self.links.flooding().map(|link| link.rtt).max().unwrap_or_default();
        // Not stretched: this node runs again, and the answers are only as old as its question.
        let wait = (slowest * 4).clamp(CONFIRM_MIN, CONFIRM_MAX);
        self.cx.suspicion_paused_until = now + wait + WITHHELD_AFTER;
        self.cx.blames_self = true;
        for id in self.links.flooding_ids() {
            self.links.confirm_link(&mut self.cx, id);
            // What was said of this node meanwhile shows here.
            self.membership.compare_members(&mut membership_env!(self), now, id);
        }
        self.cx.timers.set(Timer::ConfirmLinks, now + wait);
    }

    pub(super) fn on_confirm_deadline(&mut self, now: Time) {
        let silent: Vec<LinkId> =
            self.links.flooding().filter(|link| link.confirming.is_some()).map(|link| link.id).collect();
        for id in silent {
            self.cx.stats.links_unconfirmed += 1;
            if self.cx.health.unanswered(now) {
                self.cx.stats.health_raised += 1;
            }
            self.cx.push_output(Output::Close { link: id, cause: CloseCause::TooLate });
            self.on_link_closed(now, id, NeighborLoss::Lost(LinkLoss::TimedOut));
        }
    }

    /// Asks the resolvers and looks for one more neighbor, now.
    pub fn refresh(&mut self, now: Time) {
        self.overlay.retry_soon(&mut self.cx, now);
        self.maintain(now);
        self.dispatch(now);
    }
}
