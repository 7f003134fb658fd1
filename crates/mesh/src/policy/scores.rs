//! Peer scores: which neighbors deliver messages, and which announce them but withhold them.
//!
//! `broadcast` reports what each neighbor sent or left unanswered. The scores then drive three responses:
//! eager push beside the tree, score-based neighbor selection, and the eviction of unresponsive neighbors
//! (docs/protocol.md section 3.5).

use std::time::Duration;

use super::Policy;
use crate::context::Context;
use crate::input::LinkId;
use crate::links::{Link, Links, PerLink};
use crate::membership::Membership;
use crate::time::Time;

/// Questions in a row that a neighbor may leave open, for messages that it said it has. An honest one
/// sends them, or says that they are gone.
const UNANSWERED_MAX: u32 = 4;

/// Least time between the first and the last of them: a moment's trouble passes (a guess).
const UNANSWERED_FOR: Duration = Duration::from_secs(2);

/// Where no neighbor helps, so long passes between two that are dropped: it may be this node that
/// cannot take what they send. Who is surrounded has to get through a dozen of them before somebody helps:
/// with a second half of the simulated meshes of 300, of which half kept messages back, lost some at
/// first; with a quarter of it one in eight.
const PAUSE: Duration = Duration::from_millis(250);

/// How long the eager-push fallback lasts after a neighbor withheld a message (a guess).
const FALLBACK_FOR: Duration = Duration::from_secs(60);

/// So long before the latest message a neighbor must have sent one to be relied on. After half of it, it is
/// tried out again, where that matters.
pub(crate) const DELIVERS_FOR: Duration = Duration::from_secs(120);

/// So long after a neighbor kept a message back a node chooses its neighbors by what they send: as long as
/// it avoids that one.
pub(crate) const SELECTING_FOR: Duration = Duration::from_secs(600);

/// Neighbors that are to have sent a message, so that no single one is relied on.
const DELIVERERS_MIN: usize = 3;

/// What one neighbor has sent.
#[derive(Debug, Default)]
pub(crate) struct PeerScore {
    /// The pulls that it left unanswered.
    pub(crate) unanswered: UnansweredPulls,
    /// When a message last came by it that was new here, or known.
    pub(crate) sent: Option<Time>,
    /// First copies of messages that came by this link.
    pub(crate) useful: u64,
    /// Further copies.
    pub(crate) duplicates: u64,
    /// It is being dropped as unresponsive, and is not asked for anything more.
    pub(crate) evicted: bool,
}

/// The pulls that a neighbor has left unanswered since it last sent a new message.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct UnansweredPulls {
    count: u32,
    since: Time,
}

impl UnansweredPulls {
    /// One more. Says whether it is one too many.
    fn add(&mut self, now: Time) -> bool {
        if self.count == 0 {
            self.since = now;
        }
        self.count = self.count.saturating_add(1);
        self.count >= UNANSWERED_MAX && now.since(self.since) >= UNANSWERED_FOR
    }

    pub(crate) const fn is_none(self) -> bool {
        self.count == 0
    }
}

/// The scores of all neighbors, and the recent signs that some withhold messages.
#[derive(Debug)]
pub(crate) struct PeerScores {
    peers: PerLink<PeerScore>,
    /// When any stream last advanced. Scores do not age while the mesh is silent.
    last_activity: Time,
    /// When a neighbor that never sent a message last left a pull unanswered.
    last_unanswered: Option<Time>,
    /// When a neighbor was last proven to withhold a message.
    last_withheld: Option<Time>,
    /// When score-based selection last began.
    selecting_since: Option<Time>,
}

/// What follows from an unanswered pull.
#[derive(Default)]
pub(crate) struct Unanswered {
    /// Score-based selection began: every neighbor should get the chance to send something.
    pub(crate) began_selecting: bool,
    /// The neighbor is to be dropped. It is in backoff already.
    pub(crate) evict: bool,
}

impl PeerScores {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            peers: PerLink::default(),
            last_activity: now,
            last_unanswered: None,
            last_withheld: None,
            selecting_since: None,
        }
    }

    pub(crate) fn of(&self, link: &Link) -> &PeerScore {
        self.peers.of(link)
    }

    pub(crate) const fn last_activity(&self) -> Time {
        self.last_activity
    }

    pub(crate) const fn selecting_since(&self) -> Option<Time> {
        self.selecting_since
    }
}

impl Policy {
    /// A stream advanced.
    pub(crate) fn note_traffic(&mut self, now: Time) {
        self.scores.last_activity = now;
    }

    /// A neighbor was the first to send `count` messages.
    pub(crate) fn note_first_copies(&mut self, links: &Links, now: Time, id: LinkId, count: u64) {
        let Some(link) = links.get(id) else { return };
        let score = self.scores.peers.of_mut(link);
        score.useful += count;
        (score.sent, score.unanswered) = (Some(now), UnansweredPulls::default());
    }

    /// A neighbor sent `count` messages that were here already, or a chunk if `count` is zero.
    pub(crate) fn note_copies(&mut self, links: &Links, now: Time, id: LinkId, count: u64) {
        let Some(link) = links.get(id) else { return };
        let score = self.scores.peers.of_mut(link);
        score.duplicates += count;
        score.sent = Some(now);
    }

    /// A neighbor answered a pull that only tested it.
    pub(crate) fn note_test_passed(&mut self, links: &Links, id: LinkId) {
        let Some(link) = links.get(id) else { return };
        self.scores.peers.of_mut(link).unanswered = UnansweredPulls::default();
    }

    /// A neighbor is proven to withhold messages. Returns whether score-based selection began.
    pub(crate) fn note_withheld(
        &mut self,
        cx: &Context,
        links: &Links,
        membership: &Membership,
        now: Time,
    ) -> bool {
        self.scores.last_withheld = Some(now);
        self.begin_selecting(cx, links, membership, now)
    }

    /// A neighbor did not answer a pull for messages that it had announced.
    pub(crate) fn note_unanswered(
        &mut self,
        cx: &Context,
        links: &Links,
        membership: &Membership,
        now: Time,
        id: LinkId,
    ) -> Unanswered {
        let Some(by) = links.get(id) else { return Unanswered::default() };
        let others = || links.flooding().filter(|link| link.id != by.id).map(|link| self.scores.of(link));
        let alone = others().next().is_none();
        let others_deliver = others().any(|score| score.useful > 0 && score.unanswered.is_none());
        let soon = self.backoff.last.is_some_and(|last| now.since(last) < PAUSE);
        let score = self.scores.peers.of_mut(by);
        let evict = score.unanswered.add(now) && !alone && (!soon || others_deliver);
        score.evicted = evict;
        let silent = score.sent.is_none();
        if silent {
            self.scores.last_unanswered = Some(now);
        }
        if evict {
            self.backoff.add(by.peer, now);
        }
        Unanswered { began_selecting: silent && self.begin_selecting(cx, links, membership, now), evict }
    }

    fn begin_selecting(&mut self, cx: &Context, links: &Links, membership: &Membership, now: Time) -> bool {
        let before = self.scores.selecting_since.is_some_and(|at| now.since(at) < SELECTING_FOR);
        let begins = !before && self.selects_by_score(cx, links, membership, now);
        if begins {
            self.scores.selecting_since = Some(now);
        }
        begins
    }

    pub(super) fn forget_score(&mut self, id: LinkId) {
        self.scores.peers.remove(id);
    }

    pub(super) fn check_scores(&self, links: &Links) {
        self.scores.peers.check(links);
    }

    /// Whether this node chooses its neighbors by what they send.
    pub(crate) fn selects_by_score(
        &self,
        cx: &Context,
        links: &Links,
        membership: &Membership,
        now: Time,
    ) -> bool {
        let met_one = self.scores.last_withheld.is_some_and(|at| now.since(at) < SELECTING_FOR);
        membership.is_large(cx) && (met_one || self.is_surrounded(links, now))
    }

    /// Whether so few neighbors ever sent a message that they may be the only ones: the others are tried out.
    pub(crate) fn relies_on_few(&self, cx: &Context, links: &Links, membership: &Membership) -> bool {
        membership.is_large(cx)
            && links.flooding().filter(|link| self.scores.of(link).sent.is_some()).count() < DELIVERERS_MIN
    }

    /// Whether there are neighbors that keep messages back. A node that is itself short of processor
    /// time would see them everywhere.
    pub(crate) fn needs_fallback(&self, cx: &Context, links: &Links, now: Time) -> bool {
        let lately = |at: Option<Time>| at.is_some_and(|at| now.since(at) < FALLBACK_FOR);
        // Where nobody helps, no message comes that could prove it.
        cx.health.factor(now) == 1 && (lately(self.scores.last_withheld) || self.is_surrounded(links, now))
    }

    /// Whether neighbors tell of messages, and none of them sends any.
    pub(crate) fn is_surrounded(&self, links: &Links, now: Time) -> bool {
        self.scores.last_unanswered.is_some_and(|at| now.since(at) < FALLBACK_FOR)
            && !links.flooding().any(|link| self.delivers(links, link.id))
    }

    /// Whether a neighbor has sent messages while there were any, and left no question open since.
    pub(crate) fn delivers(&self, links: &Links, id: LinkId) -> bool {
        let lately = |at| self.scores.last_activity.since(at) < DELIVERS_FOR;
        links.get(id).is_some_and(|link| {
            self.scores.of(link).sent.is_some_and(lately) && self.scores.of(link).unanswered.is_none()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_open_questions_within_two_seconds_and_more_are_too_many() {
        let at = |ms| Time::ZERO + Duration::from_millis(ms);
        let mut unanswered = UnansweredPulls::default();
        let verdicts = [0, 300, 600, 900, 1900, 2000].map(|ms| unanswered.add(at(ms)));
        assert_eq!(verdicts, [false, false, false, false, false, true]);
        let mut rare = UnansweredPulls::default();
        assert_eq!([0, 60_000, 120_000, 180_000].map(|ms| rare.add(at(ms))), [false, false, false, true]);
    }
}
