//! Scoring of neighbors by whether they deliver messages or only announce them.
//!
//! `broadcast` reports the messages that each neighbor sent and the pulls that it left unanswered. If
//! neighbors withhold messages, this node responds in three ways. It falls back to eager push in addition to
//! the broadcast tree, selects neighbors by score, and evicts unresponsive neighbors (docs/protocol.md
//! section 3.5).

use std::time::Duration;

use super::Policy;
use crate::context::Context;
use crate::input::LinkId;
use crate::links::{Link, Links, PerLink};
use crate::membership::Membership;
use crate::time::Time;

/// Number of consecutive unanswered pulls after which a neighbor is evicted. Only pulls for messages that the
/// neighbor announced count. An honest neighbor sends such messages or reports them as gone.
const UNANSWERED_MAX: u32 = 4;

/// Minimum time that a neighbor's unanswered pulls must span before it is evicted. This tolerates a brief
/// outage (a guess).
const UNANSWERED_FOR: Duration = Duration::from_secs(2);

/// Minimum interval between evictions of unresponsive neighbors, while no neighbor at all delivers messages.
///
/// In that situation this node itself may be at fault, so it does not evict all neighbors at once. The
/// interval must still be short. A node surrounded by peers that withhold messages has to try about a dozen
/// neighbors before one delivers.
///
/// The value comes from simulated meshes of 300 nodes, half of which withhold messages. With an interval of 1
/// s, half of the runs lost messages at the start. With 250 ms, one run in eight did.
const EVICTION_INTERVAL: Duration = Duration::from_millis(250);

/// How long this node uses eager push in addition to the broadcast tree after a neighbor withheld a message
/// (a guess).
const FALLBACK_FOR: Duration = Duration::from_secs(60);

/// Time after a neighbor's last message for which the neighbor still counts as one that delivers messages.
///
/// The time is measured up to the latest message from any neighbor, not up to the present. Neighbors
/// therefore keep this status while the mesh is idle. During score-based neighbor selection, this node tests
/// a neighbor with a pull once half of this time has passed.
pub(crate) const DELIVERS_FOR: Duration = Duration::from_secs(120);

/// How long this node selects neighbors by their delivery scores after a neighbor withheld a message. The
/// value equals the time for which a misbehaving peer is avoided after its first offense.
pub(crate) const SELECTING_FOR: Duration = Duration::from_secs(600);

/// Minimum number of neighbors that should each have sent this node at least one message. If fewer have, this
/// node tests its other neighbors by pulling a message from them. This keeps it from depending on a single
/// neighbor.
const DELIVERERS_MIN: usize = 3;

/// The delivery statistics of one neighbor.
#[derive(Debug, Default)]
pub(crate) struct PeerScore {
    /// The pulls that the neighbor left unanswered.
    pub(crate) unanswered: UnansweredPulls,
    /// When the neighbor last sent a message, whether new or duplicate.
    pub(crate) sent: Option<Time>,
    /// Number of messages that this neighbor delivered first.
    pub(crate) useful: u64,
    /// Number of duplicates received from this neighbor.
    pub(crate) duplicates: u64,
    /// Whether the neighbor is being dropped as unresponsive, and so gets no more pulls.
    pub(crate) evicted: bool,
}

/// The pulls that a neighbor has left unanswered since it last sent a new message.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct UnansweredPulls {
    count: u32,
    since: Time,
}

impl UnansweredPulls {
    /// Counts a pull that the neighbor left unanswered. Returns whether the neighbor has now ignored enough
    /// pulls, for long enough, to be evicted.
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
    /// The last time at which any stream advanced. Scores are aged against this time, so they do not decay
    /// while the mesh is idle.
    last_activity: Time,
    /// The last time that a pull went unanswered, counting only neighbors that have never sent this node a
    /// message.
    last_unanswered: Option<Time>,
    /// When a neighbor was last proven to withhold a message.
    last_withheld: Option<Time>,
    /// When this node last began to select its neighbors by their delivery scores.
    selecting_since: Option<Time>,
}

/// The consequences of an unanswered pull.
#[derive(Default)]
pub(crate) struct Unanswered {
    /// Whether the unanswered pull started score-based neighbor selection. If so, the caller should send a
    /// test pull to every neighbor.
    pub(crate) began_selecting: bool,
    /// Whether the neighbor must be dropped. Its backoff has already started.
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
    /// Records that a stream advanced.
    pub(crate) fn note_traffic(&mut self, now: Time) {
        self.scores.last_activity = now;
    }

    /// Records that a neighbor was the first to send `count` messages.
    pub(crate) fn note_first_copies(&mut self, links: &Links, now: Time, id: LinkId, count: u64) {
        let Some(link) = links.get(id) else { return };
        let score = self.scores.peers.of_mut(link);
        score.useful += count;
        (score.sent, score.unanswered) = (Some(now), UnansweredPulls::default());
    }

    /// Records that a neighbor sent `count` duplicate messages. For a chunk of a large message, `count` is
    /// zero and only the time is recorded.
    pub(crate) fn note_copies(&mut self, links: &Links, now: Time, id: LinkId, count: u64) {
        let Some(link) = links.get(id) else { return };
        let score = self.scores.peers.of_mut(link);
        score.duplicates += count;
        score.sent = Some(now);
    }

    /// Records that a neighbor answered a pull that was sent to test it.
    pub(crate) fn note_test_passed(&mut self, links: &Links, id: LinkId) {
        let Some(link) = links.get(id) else { return };
        self.scores.peers.of_mut(link).unanswered = UnansweredPulls::default();
    }

    /// Records proof that a neighbor withholds messages. Returns whether this made the node start selecting
    /// its neighbors by their delivery scores.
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

    /// Records that a neighbor did not answer a pull for messages that it had announced.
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
        let soon = self.backoff.last.is_some_and(|last| now.since(last) < EVICTION_INTERVAL);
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

    /// Returns whether this node currently selects its neighbors by their delivery scores.
    pub(crate) fn selects_by_score(
        &self,
        cx: &Context,
        links: &Links,
        membership: &Membership,
        now: Time,
    ) -> bool {
        let met_one = self.scores.last_withheld.is_some_and(|at| now.since(at) < SELECTING_FOR);
        membership.is_large(cx) && (met_one || self.is_eclipsed(links, now))
    }

    /// Returns whether fewer than `DELIVERERS_MIN` neighbors have ever sent a message. If so, the caller
    /// should send test pulls to the other neighbors.
    pub(crate) fn relies_on_few(&self, cx: &Context, links: &Links, membership: &Membership) -> bool {
        membership.is_large(cx)
            && links.flooding().filter(|link| self.scores.of(link).sent.is_some()).count() < DELIVERERS_MIN
    }

    /// Returns whether this node should use eager push in addition to the broadcast tree, because neighbors
    /// withhold messages.
    ///
    /// Returns `false` while this node's local health is degraded. An overloaded node processes replies late,
    /// and would wrongly conclude that all its neighbors withhold messages.
    pub(crate) fn needs_fallback(&self, cx: &Context, links: &Links, now: Time) -> bool {
        let lately = |at: Option<Time>| at.is_some_and(|at| now.since(at) < FALLBACK_FOR);
        // If no neighbor delivers, no message arrives that could prove withholding.
        cx.health.factor(now) == 1 && (lately(self.scores.last_withheld) || self.is_eclipsed(links, now))
    }

    /// Returns whether neighbors announce messages but none of them delivers any.
    pub(crate) fn is_eclipsed(&self, links: &Links, now: Time) -> bool {
        self.scores.last_unanswered.is_some_and(|at| now.since(at) < FALLBACK_FOR)
            && !links.flooding().any(|link| self.delivers(links, link.id))
    }

    /// Returns whether the neighbor on link `id` delivers messages. It does if it sent a message within
    /// `DELIVERS_FOR` of the mesh's latest traffic, and has left no pull unanswered since.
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
    fn neighbor_is_evicted_only_after_four_unanswered_pulls_that_span_two_seconds() {
        let at = |ms| Time::ZERO + Duration::from_millis(ms);
        let mut unanswered = UnansweredPulls::default();
        let verdicts = [0, 300, 600, 900, 1900, 2000].map(|ms| unanswered.add(at(ms)));
        assert_eq!(verdicts, [false, false, false, false, false, true]);
        let mut rare = UnansweredPulls::default();
        assert_eq!([0, 60_000, 120_000, 180_000].map(|ms| rare.add(at(ms))), [false, false, false, true]);
    }
}
