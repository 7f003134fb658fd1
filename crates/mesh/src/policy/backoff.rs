//! Exponential backoff for peers that violated the protocol or were unresponsive.
//!
//! A peer in backoff cannot become a neighbor. Each further offense doubles the length of its backoff. For
//! each hour without an offense, one earlier offense is forgiven. Valid messages do not reduce the offense
//! count. If they did, a peer could send valid messages to make up for forged ones.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::NodeId;

use super::Policy;
use crate::context::{Context, Dial, DialPurpose};
use crate::input::DialId;
use crate::links::Links;
use crate::time::Time;

/// How long a peer is avoided after its first offense (a protocol violation or unresponsiveness).
const BACKOFF_FIRST: Duration = Duration::from_secs(600);

/// Maximum number of times that a peer's backoff doubles for repeated offenses. The longest backoff is about
/// eleven hours.
const DOUBLINGS_MAX: u32 = 6;

/// Time without a new offense after which a peer's offense count drops by one (a guess).
const FORGIVEN_AFTER: Duration = Duration::from_secs(3600);

/// Maximum number of entries in each of the two backoff tables. One table holds the peers in backoff. The
/// other holds the peers whose backoff has ended but whose offenses are still counted. A full table evicts
/// the entry that expires first.
const BACKOFFS_MAX: usize = 1024;

/// Maps each misbehaving node to a deadline and its number of offenses. While the node is in backoff, the
/// deadline is the end of the backoff. After the backoff, the deadline is the time at which the offense count
/// next drops by one.
type Offenses = BTreeMap<NodeId, (Time, u32)>;

/// The peers in backoff, and the offense counts of peers whose backoff has ended.
#[derive(Debug, Default)]
pub(crate) struct PeerBackoff {
    // Invariant: each map has at most `BACKOFFS_MAX` entries, and no node is in both.
    now: Offenses,
    before: Offenses,
    // Time of the latest offense by any peer.
    pub(crate) last: Option<Time>,
}

impl PeerBackoff {
    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.now.contains_key(&node)
    }

    /// Records an offense and starts the node's backoff.
    pub(crate) fn add(&mut self, node: NodeId, now: Time) {
        self.last = Some(now);
        let earlier = self.now.remove(&node).or_else(|| self.before.remove(&node));
        let offenses = earlier.map_or(0, |(_, offenses)| offenses);
        let lasts = BACKOFF_FIRST * 2u32.pow(offenses.min(DOUBLINGS_MAX));
        keep(&mut self.now, node, (now + lasts, offenses.saturating_add(1)));
    }

    /// Ends all backoffs, but retains the offense counts. Used when this node is isolated.
    fn forgive_all(&mut self, now: Time) {
        for (node, (_, offenses)) in std::mem::take(&mut self.now) {
            keep(&mut self.before, node, (now + FORGIVEN_AFTER, offenses));
        }
    }

    /// Ends expired backoffs, and forgives old offenses.
    pub(crate) fn forget_old(&mut self, now: Time) {
        let over = self.now.extract_if(.., |_, (until, _)| *until <= now);
        for (node, (until, offenses)) in over {
            keep(&mut self.before, node, (until + FORGIVEN_AFTER, offenses));
        }
        self.before.retain(|_, (until, offenses)| {
            while *until <= now && *offenses > 0 {
                *offenses -= 1;
                *until = *until + FORGIVEN_AFTER;
            }
            *offenses > 0
        });
    }
}

fn keep(offenses: &mut Offenses, node: NodeId, cause: (Time, u32)) {
    if offenses.len() >= BACKOFFS_MAX
        && let Some(soonest) = offenses.iter().min_by_key(|(_, (until, _))| *until).map(|(node, _)| *node)
    {
        offenses.remove(&soonest);
    }
    offenses.insert(node, cause);
}

impl Policy {
    /// Returns whether a node is banned or in backoff. This node neither dials such a node nor refers peers
    /// to it.
    pub(crate) fn avoids(&self, node: NodeId) -> bool {
        self.bans.has(node) || self.backoff.has(node)
    }

    /// Starts a backoff for a neighbor that violated the protocol.
    pub(crate) fn back_off(&mut self, now: Time, node: NodeId) {
        self.backoff.add(node, now);
    }

    /// Ends all backoffs, because an isolated node cannot afford to avoid any peer.
    pub(crate) fn lift_backoffs(&mut self, now: Time) {
        self.backoff.forgive_all(now);
    }

    pub(crate) fn expire_backoffs(&mut self, now: Time) {
        self.backoff.forget_old(now);
    }

    /// Registers a dial. In debug builds, asserts that the dial follows the rules of docs/protocol.md section
    /// 3.8.
    pub(crate) fn register_dial(&self, cx: &mut Context, links: &Links, dial: Dial) -> DialId {
        if dial.purpose != DialPurpose::Direct {
            let reached = dial.node.is_some_and(|node| links.reaches(node));
            debug_assert!(!reached, "a neighbor is dialed: {:?}", dial.purpose);
        }
        debug_assert!(dial.node != Some(cx.me.node), "a node dials itself");
        debug_assert!(!dial.node.is_some_and(|node| self.bans.has(node)), "a banned node is dialed");
        debug_assert!(!cx.is_closing() && !cx.is_suspended(), "a node that is going dials");
        cx.add_dial(dial)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(index: usize) -> NodeId {
        let mut id = [0; 32];
        id[..8].copy_from_slice(&index.to_be_bytes());
        NodeId::from_bytes(id)
    }

    fn at(minutes: u64) -> Time {
        Time::ZERO + Duration::from_secs(60 * minutes)
    }

    #[test]
    fn backoff_doubles_with_each_offense_that_is_not_yet_forgiven() {
        let mut avoided = PeerBackoff::default();
        // The time of each offense and the end of its backoff, in minutes.
        for (cause, until) in [(0, 10), (10, 30), (40, 80), (500, 510), (500, 520)] {
            avoided.forget_old(at(cause));
            avoided.add(node(1), at(cause));
            avoided.forget_old(at(until - 1));
            assert!(avoided.has(node(1)), "until minute {until}");
        }
        avoided.forget_old(at(520));
        assert!(!avoided.has(node(1)));
        avoided.forget_old(at(520 + 121));
        assert!(avoided.before.is_empty());
    }

    #[test]
    fn offense_counts_are_retained_when_all_backoffs_are_lifted() {
        let mut avoided = PeerBackoff::default();
        avoided.add(node(1), at(0));
        avoided.forgive_all(at(1));
        assert!(!avoided.has(node(1)));
        avoided.add(node(1), at(2));
        avoided.forget_old(at(2 + 19));
        assert!(avoided.has(node(1)), "twice as long as the first time");
    }

    #[test]
    fn full_backoff_table_evicts_the_entry_that_expires_soonest() {
        let mut avoided = PeerBackoff::default();
        for index in 0..=BACKOFFS_MAX {
            avoided.add(node(index), Time::ZERO + Duration::from_secs(index as u64));
        }
        assert_eq!(avoided.now.len(), BACKOFFS_MAX);
        assert!(!avoided.has(node(0)) && avoided.has(node(1)));
        avoided.forget_old(at(1_000_000));
        assert!(avoided.now.is_empty() && avoided.before.is_empty());
    }
}
