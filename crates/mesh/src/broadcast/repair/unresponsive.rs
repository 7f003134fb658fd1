//! Reports unresponsive neighbors, which announce messages but never send them, to the peer scores.
//!
//! Each one delays a message until another neighbor is asked. With four Sybils per honest member, asking
//! them in turn takes too long. So `policy::scores` evicts a neighbor that leaves several pulls unanswered
//! and puts it in backoff, which lets an eclipsed node recover. This file acts on the result: it requests
//! the disconnect, changes the parent, or starts the digests that test all neighbors.

use super::search::ANSWER_MIN;
use crate::broadcast::{Broadcast, BroadcastEvent, Env};
use crate::input::LinkId;
use crate::policy::Unanswered;
use crate::time::Time;

impl Broadcast {
    /// A neighbor was asked for messages that it had announced, and did not answer in time.
    pub(in crate::broadcast) fn on_unanswered_pull(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        by: LinkId,
        asked: Time,
    ) {
        // In a small mesh publishers are neighbors, and there is nobody to take instead.
        if !env.membership.is_large(env.cx) {
            return;
        }
        let Some(link) =
            env.links.get(by).filter(|link| link.carries_floods() && !env.policy.scores().of(link).evicted)
        else {
            return;
        };
        // A neighbor that is entirely silent has failed or sleeps, which the failure detector finds.
        if now < asked + ANSWER_MIN.max(link.rtt * 4) || link.heard <= asked {
            return;
        }
        let peer = link.peer;
        let Unanswered { began_selecting, evict } =
            env.policy.note_unanswered(env.cx, env.links, env.membership, now, by);
        if began_selecting {
            self.compare_with_all(env, now);
        }
        if evict {
            env.cx.stats.unhelpful_dropped += 1;
            tracing::debug!(target: "peerchannel_mesh::unhelpful", peer = %peer.short(), "a neighbor sends no messages, asked or not");
            self.events.push_back(BroadcastEvent::Unresponsive { link: by, peer });
        } else if env.policy.needs_fallback(env.cx, env.links, now) {
            self.leave_parent(env, now, by);
        }
    }

    /// A neighbor is proven to withhold messages.
    pub(in crate::broadcast) fn report_withholding(&mut self, env: &mut Env<'_>, now: Time) {
        if env.policy.note_withheld(env.cx, env.links, env.membership, now) {
            self.compare_with_all(env, now);
        }
    }
}
