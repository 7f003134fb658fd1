//! Neighbors that are of no use: they tell of messages, and send none, asked or not.
//!
//! One of them costs each message a moment, until another neighbor is asked. Where an attacker has
//! four members for every honest one, most neighbors are such, and to ask them in turn takes longer
//! than anybody waits. So whoever leaves questions open is dropped, and for a while neither dialed nor
//! let in: a node that is surrounded works its way out.

use std::time::Duration;

use peerchannel_wire::{DisconnectReason, NodeId};

use super::search::ANSWER_MIN;
use crate::input::LinkId;
use crate::node::Node;
use crate::time::Time;

/// Questions in a row that a neighbor may leave open, for messages that it said it has. An honest one
/// sends them, or says that they are gone.
const IGNORED_MAX: u32 = 4;

/// Least time between the first and the last of them: a moment's trouble passes (a guess).
const IGNORED_FOR: Duration = Duration::from_secs(2);

/// Where no neighbor helps, so long passes between two that are dropped: it may be this node that
/// cannot take what they send. Who is surrounded has to get through a dozen of them before somebody helps:
/// with a second half of the simulated meshes of 300, of which half kept messages back, lost some at
/// first; with a quarter of it one in eight.
const PAUSE: Duration = Duration::from_millis(250);

/// Questions for messages that a neighbor left open, since it last sent a new one.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Ignored {
    count: u32,
    since: Time,
}

impl Ignored {
    /// One more. Says whether it is one too many.
    fn add(&mut self, now: Time) -> bool {
        if self.count == 0 {
            self.since = now;
        }
        self.count = self.count.saturating_add(1);
        self.count >= IGNORED_MAX && now.since(self.since) >= IGNORED_FOR
    }

    pub(crate) const fn is_none(self) -> bool {
        self.count == 0
    }
}

impl Node {
    /// A neighbor was asked for messages that it said it has, and did not answer in time.
    pub(crate) fn was_ignored(&mut self, now: Time, by: LinkId, asked: Time) {
        // In a small mesh origins are neighbors, and there is nobody to take instead.
        if !self.is_large() {
            return;
        }
        let others = || self.links.flooding().filter(|link| link.id != by);
        let alone = others().next().is_none();
        let others_help = others().any(|link| link.useful > 0 && link.ignored.is_none());
        let soon = self.avoided.last.is_some_and(|last| now.since(last) < PAUSE);
        let Some(link) = self.links.get_mut(by).filter(|link| link.carries_floods()) else { return };
        // One that says nothing at all has failed, or sleeps: that is found out elsewhere.
        if now < asked + ANSWER_MIN.max(link.rtt * 4) || link.heard <= asked {
            return;
        }
        let (is_one_too_many, peer, silent) = (link.ignored.add(now), link.peer, link.sent.is_none());
        if silent {
            self.avoided.ignored = Some(now);
            self.begin_choosing(now);
        }
        if !is_one_too_many || alone || (soon && !others_help) {
            if self.is_wary(now) {
                self.leave_parent(now, by);
            }
            return;
        }
        self.stats.unhelpful_dropped += 1;
        tracing::debug!(peer = %peer.short(), "a neighbor sends no messages, asked or not");
        self.avoided.add(peer, now);
        self.drop_link(now, by, DisconnectReason::NotUsefulNeighbor);
        self.forget_candidate(peer);
    }

    /// A neighbor broke the protocol: it is no neighbor for a while, unless there is nobody else.
    pub(crate) fn avoid(&mut self, now: Time, node: NodeId) {
        self.avoided.add(node, now);
        self.forget_candidate(node);
    }

    /// Whether a node is neither dialed nor told of: it is banned, or was of no use.
    pub(crate) fn avoids(&self, node: NodeId) -> bool {
        self.bans.has(node) || self.avoided.has(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_open_questions_within_two_seconds_and_more_are_too_many() {
        let at = |ms| Time::ZERO + Duration::from_millis(ms);
        let mut ignored = Ignored::default();
        let verdicts = [0, 300, 600, 900, 1900, 2000].map(|ms| ignored.add(at(ms)));
        assert_eq!(verdicts, [false, false, false, false, false, true]);
        let mut rare = Ignored::default();
        assert_eq!([0, 60_000, 120_000, 180_000].map(|ms| rare.add(at(ms))), [false, false, false, true]);
    }
}
