//! Sending and handling of *doubts*, which are flooded requests that a member prove that it is alive.
//!
//! A doubt is raised when one node lists a member as failed and another lists it as alive (docs/protocol.md
//! section 5.3).

use std::time::Duration;

use peerchannel_wire::{ControlFrame, MemberMark, MemberStatus, NodeId};

use super::members::rank_of;
use super::{Env, Membership};
use crate::context::{Context, Leaving};
use crate::input::LinkId;
use crate::time::Time;

/// Minimum interval between forwarding two doubts (requests to prove liveness) about the same member. The
/// interval gives the member time to answer the first doubt.
const DOUBT_INTERVAL: Duration = Duration::from_secs(10);

/// Time that this node waits for a member to answer a doubt (a request to prove that it is alive). Without an
/// answer, the member is suspected of having failed.
///
/// Members delay their answers by a random time. The actual timeout is this value plus the longest such
/// delay.
const DOUBT_TIMEOUT: Duration = Duration::from_secs(3);

/// Base capacity of the token bucket that limits the doubts (requests to prove liveness) from one neighbor.
/// The actual capacity is this value plus the number of members.
///
/// The capacity grows with the mesh because of partitions. When a partition heals, a single link may have to
/// carry a doubt about every member.
const DOUBTS_BURST: usize = 64;

/// Time in which a neighbor's token bucket for doubts refills completely.
const DOUBTS_WINDOW: Duration = Duration::from_secs(300);

/// Cap on the random delay with which a member answers a doubt (a request to prove liveness). The longest
/// possible delay grows in proportion to the mesh size until it reaches this cap. With a thousand members, it
/// is two seconds.
const REPLY_JITTER_MAX: Duration = Duration::from_secs(5);
const REPLY_JITTER_PER_MEMBER: Duration = Duration::from_millis(2);

impl Membership {
    /// Handles a neighbor's mark for a member that this node knows but leaves out of member table
    /// comparisons. An example is a member that failed long ago.
    ///
    /// If the neighbor's version of the member is newer, this node pulls the record. If this node's version
    /// is newer and lists the member as failed, it sends the neighbor a doubt, which asks the member to prove
    /// that it is alive.
    pub(super) fn reconcile_tombstone(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        theirs: &MemberMark,
    ) {
        let Some(known) = self.members.get(theirs.node).map(MemberMark::of) else { return };
        if known.status == MemberStatus::Failed && rank_of(&known) > rank_of(theirs) {
            self.queue_doubt(env, now, from, known);
        } else if rank_of(theirs) > rank_of(&known) {
            env.cx.send_control(from, ControlFrame::MemberPull(vec![theirs.node]));
        }
    }

    /// Handles a report that a member has failed although this node lists it as alive. Asks the member to
    /// prove that it is alive.
    pub(super) fn doubt(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, mark: MemberMark) {
        if mark.node == env.cx.me.node {
            return self.answer_doubt(env.cx, now, &mark);
        }
        if self.may_doubt(env, now, from, mark.node) {
            env.cx.stats.members_doubted += 1;
            self.forward_doubt(env, now, from, mark);
            let within = DOUBT_TIMEOUT + self.reply_jitter();
            self.suspect_unless_answered(env, now, mark.node, within);
        }
    }

    /// Floods a doubt, which asks a member to prove that it is alive. Returns whether any neighbor can
    /// forward it.
    pub(super) fn flood_doubt(&mut self, env: &mut Env<'_>, now: Time, mark: MemberMark) -> bool {
        let others: Vec<LinkId> = env.links.flooding().filter(|l| l.compares()).map(|l| l.id).collect();
        for id in &others {
            self.queue_doubt(env, now, *id, mark);
        }
        // The member's reply also answers doubts that other nodes raise meanwhile.
        self.members.may_doubt(mark.node, DOUBT_INTERVAL, now);
        !others.is_empty()
    }

    /// Returns whether the rate limits allow forwarding a doubt about `node`. Doubts are costly: both the
    /// doubt and the member's reply are flooded.
    fn may_doubt(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, node: NodeId) -> bool {
        if !self.members.may_doubt(node, DOUBT_INTERVAL, now) {
            return false;
        }
        let burst = DOUBTS_BURST + self.members.len();
        let link = env.links.get(from);
        let able =
            link.is_some_and(|link| self.peers.of_mut(link).doubt_limit.take(now, burst, DOUBTS_WINDOW));
        if !able {
            env.cx.overloaded("doubts about members");
        }
        able
    }

    fn forward_doubt(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, mark: MemberMark) {
        let others: Vec<LinkId> =
            env.links.iter().filter(|l| l.compares() && l.id != from).map(|l| l.id).collect();
        for id in others {
            self.queue_doubt(env, now, id, mark);
        }
    }

    pub(crate) fn on_member_doubt(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        marks: Vec<MemberMark>,
    ) {
        for mark in marks {
            if mark.node == env.cx.me.node {
                self.answer_doubt(env.cx, now, &mark);
                continue;
            }
            let Some(known) = self.members.get(mark.node).map(MemberMark::of) else { continue };
            if mark.status != MemberStatus::Failed || known.status != MemberStatus::Alive {
                continue;
            }
            if rank_of(&known) > rank_of(&mark) {
                self.queue_records(env, now, from, [mark.node]);
            } else if known.epoch == mark.epoch
                && known.incarnation == mark.incarnation
                && self.may_doubt(env, now, from, mark.node)
            {
                self.forward_doubt(env, now, from, mark);
            }
        }
    }

    /// Answers a doubt about this node by announcing that it is alive. The reply is jittered, because many
    /// members may be doubted at once.
    fn answer_doubt(&mut self, cx: &mut Context, now: Time, mark: &MemberMark) {
        let current = (cx.me.epoch, self.incarnation);
        if (mark.epoch, mark.incarnation) != current || cx.leaving != Leaving::No {
            return;
        }
        let spread = self.reply_jitter();
        let within = cx.rng.within(spread);
        self.refute_within(cx, now, within);
    }

    pub(super) fn reply_jitter(&self) -> Duration {
        let members = u32::try_from(self.members.alive()).unwrap_or(u32::MAX);
        (REPLY_JITTER_PER_MEMBER * members.min(10_000)).min(REPLY_JITTER_MAX)
    }
}
