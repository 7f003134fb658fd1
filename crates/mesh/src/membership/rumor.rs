//! Rumor mongering, which limits gossip traffic when many members change at once.
//!
//! While member records change at a high rate, a node pushes each changed record to only three neighbors. The
//! other neighbors later get just the record's version (its *mark*), and pull the record if they lack it.
//!
//! ```text
//!   change ── low rate ───────────────> its record, to every neighbor, at once
//!     │
//!     └────── high rate ──> its record, to three neighbors
//!                   │ 0.5 s later, on links this node opened    ┐ its mark, unless the
//!                   └ 1 s later, on the other links             ┘ neighbor announced it first
//! ```
//! If every record were flooded, a node would receive it from nearly every neighbor. Pushing to three
//! neighbors avoids most of these duplicates, and still reaches 95 % of the nodes. The two ends of a link
//! delay the mark by different times, so that only one of them has to send it. Anti-entropy repairs any loss.
//!
//! This is eager push followed by lazy push (Demers et al. 1987, Plumtree; docs/protocol.md section 5.2).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use peerchannel_wire::NodeId;

use crate::context::TokenBucket;
use crate::input::LinkId;
use crate::time::Time;

/// Number of neighbors to which a changed member record is pushed when many members change at once. With
/// three, the push reaches 94 % of a large mesh.
pub(super) const EAGER_FANOUT: usize = 3;

/// Number of member record changes in quick succession that this node pushes to all its neighbors. Further
/// changes are pushed to only a few neighbors, until the token bucket refills. The value is enough for the
/// changes caused by one join, or by the formation of a small mesh.
const FULL_PUSH_BURST: usize = 16;

/// Time in which the token bucket of `FULL_PUSH_BURST` refills completely. The sustained rate is one change
/// per 200 ms, which costs a node with eight neighbors about 8 KB/s.
const FULL_PUSH_WINDOW: Duration = Duration::from_millis(3200);

/// Delay between pushing a changed member record to a few neighbors and announcing its new version to the
/// others. During the delay, the pushed copies travel a few hops, and may reach the other neighbors without
/// an announcement.
const HINT_DELAY: Duration = Duration::from_millis(500);

/// Minimum interval between frames that announce changed member records. The interval lets several changes
/// share one frame.
pub(super) const HINT_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum number of member record changes that wait to be announced to neighbors. Each change waits for one
/// second, so the limit allows 4096 changes per second. At the limit, the oldest change is not announced, and
/// neighbors learn of it when they next compare member tables.
const RUMORS_MAX: usize = 4096;

/// Minimum interval between two requests to neighbors for the same member's record.
const PULL_RETRY: Duration = Duration::from_secs(2);

/// Maximum number of pending record pulls that are tracked to avoid duplicates. Beyond the limit, a record is
/// pulled from every neighbor that announces it.
const PULLS_MAX: usize = 1024;

#[derive(Debug)]
struct Rumor {
    node: NodeId,
    at: Time,
    // Links whose peer already has the record. A node has few links, so a vector suffices.
    knowing: Vec<LinkId>,
}

/// The member record changes of the last second that wait to be announced. Each change lists the neighbors
/// that already have the new record.
#[derive(Debug, Default)]
pub(crate) struct Rumors {
    // Oldest first. Rumors are numbered consecutively from `first`.
    queue: VecDeque<Rumor>,
    first: u64,
    // Rumors below this number were announced on the links that this node opened.
    announced_outbound: u64,
    // The number of each member's latest rumor, which supersedes earlier ones.
    latest: BTreeMap<NodeId, u64>,
    asked: BTreeMap<NodeId, Time>,
    calm: TokenBucket,
}

impl Rumors {
    /// Takes a token for pushing a member record change to all neighbors. Returns `false` if changes are too
    /// frequent for that.
    pub(super) fn take_full_push_token(&mut self, now: Time) -> bool {
        self.calm.take(now, FULL_PUSH_BURST, FULL_PUSH_WINDOW)
    }

    /// Adds a rumor about a changed member. The neighbors on the links in `knowing` already have the record.
    pub(super) fn add(&mut self, node: NodeId, now: Time, knowing: Vec<LinkId>) {
        if self.queue.len() >= RUMORS_MAX {
            self.pop();
        }
        self.latest.insert(node, self.first + self.queue.len() as u64);
        self.queue.push_back(Rumor { node, at: now, knowing });
    }

    /// Cancels the pending announcement of a member's changed record. Called when the record itself was sent
    /// to all neighbors.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.latest.remove(&node);
    }

    /// Records that the neighbor on `link` already has the member's record.
    pub(super) fn note_known(&mut self, node: NodeId, link: LinkId) {
        let Some(rumor) = self.latest.get(&node).and_then(|number| self.index(*number)) else { return };
        if let Some(rumor) = self.queue.get_mut(rumor)
            && !rumor.knowing.contains(&link)
        {
            rumor.knowing.push(link);
        }
    }

    /// Returns, for each link, the members whose record changes are due to be announced on that link. `links`
    /// pairs each link with whether this node opened it.
    pub(super) fn due(&mut self, now: Time, links: &[(LinkId, bool)]) -> BTreeMap<LinkId, Vec<NodeId>> {
        let mut hints: BTreeMap<LinkId, Vec<NodeId>> = BTreeMap::new();
        let mut tell = |latest: &BTreeMap<NodeId, u64>, number: u64, rumor: &Rumor, ours: bool| {
            if latest.get(&rumor.node) == Some(&number) {
                let others =
                    links.iter().filter(|(id, opened)| *opened == ours && !rumor.knowing.contains(id));
                others.for_each(|(id, _)| hints.entry(*id).or_default().push(rumor.node));
            }
        };
        self.announced_outbound = self.announced_outbound.max(self.first);
        while let Some(rumor) = self.index(self.announced_outbound).and_then(|index| self.queue.get(index))
            && now >= rumor.at + HINT_DELAY
        {
            tell(&self.latest, self.announced_outbound, rumor, true);
            self.announced_outbound += 1;
        }
        while let Some(rumor) = self.queue.front()
            && now >= rumor.at + HINT_DELAY * 2
        {
            tell(&self.latest, self.first, rumor, false);
            self.pop();
        }
        hints
    }

    /// Returns when the next announcement of changed member records is due.
    pub(super) fn next(&self) -> Option<Time> {
        let half =
            self.index(self.announced_outbound.max(self.first)).and_then(|index| self.queue.get(index));
        let half = half.map(|rumor| rumor.at + HINT_DELAY);
        let whole = self.queue.front().map(|rumor| rumor.at + HINT_DELAY * 2);
        half.into_iter().chain(whole).min()
    }

    /// Returns whether to pull a record that a neighbor announced, and if so records the pull.
    pub(super) fn may_pull(&mut self, node: NodeId, now: Time) -> bool {
        if self.asked.get(&node).is_some_and(|at| now.since(*at) < PULL_RETRY) {
            return false;
        }
        if self.asked.len() >= PULLS_MAX {
            self.asked.retain(|_, at| now.since(*at) < PULL_RETRY);
        }
        if self.asked.len() < PULLS_MAX {
            self.asked.insert(node, now);
        }
        true
    }

    pub(super) fn is_pulled(&self, node: NodeId) -> bool {
        self.asked.contains_key(&node)
    }

    /// Clears the pending pull of a record that has arrived.
    pub(super) fn note_heard(&mut self, node: NodeId) {
        self.asked.remove(&node);
    }

    fn pop(&mut self) {
        if let Some(rumor) = self.queue.pop_front() {
            if self.latest.get(&rumor.node) == Some(&self.first) {
                self.latest.remove(&rumor.node);
            }
            self.first += 1;
        }
    }

    fn index(&self, number: u64) -> Option<usize> {
        number.checked_sub(self.first).and_then(|index| usize::try_from(index).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: LinkId = LinkId(1);
    const THEIRS: LinkId = LinkId(2);
    const LINKS: [(LinkId, bool); 2] = [(OURS, true), (THEIRS, false)];

    fn node(n: u8) -> NodeId {
        NodeId::from_bytes([n; 32])
    }

    fn at(ms: u64) -> Time {
        Time::ZERO + Duration::from_millis(ms)
    }

    fn announced(rumors: &mut Rumors, ms: u64) -> Vec<(LinkId, Vec<NodeId>)> {
        rumors.due(at(ms), &LINKS).into_iter().collect()
    }

    #[test]
    fn change_is_announced_on_outbound_links_before_inbound_links() {
        let mut rumors = Rumors::default();
        rumors.add(node(1), at(0), vec![]);
        rumors.add(node(2), at(100), vec![OURS]);
        rumors.add(node(3), at(200), vec![]);
        rumors.note_known(node(3), THEIRS);
        assert_eq!((rumors.next(), announced(&mut rumors, 499)), (Some(at(500)), vec![]));
        assert_eq!(announced(&mut rumors, 800), [(OURS, vec![node(1), node(3)])]);
        assert_eq!(announced(&mut rumors, 900), []);
        assert_eq!(
            (rumors.next(), announced(&mut rumors, 2000)),
            (Some(at(1000)), vec![(THEIRS, vec![node(1), node(2)])])
        );
        assert_eq!((rumors.next(), rumors.latest.len()), (None, 0));
    }

    #[test]
    fn only_latest_change_of_a_member_is_announced() {
        let mut rumors = Rumors::default();
        rumors.add(node(1), at(0), vec![OURS]);
        rumors.add(node(1), at(300), vec![THEIRS]);
        rumors.add(node(2), at(300), vec![]);
        rumors.forget(node(2));
        assert_eq!(announced(&mut rumors, 600), []);
        assert_eq!(announced(&mut rumors, 800), [(OURS, vec![node(1)])]);
        assert_eq!(announced(&mut rumors, 5000), []);
    }

    #[test]
    fn pending_rumors_and_pulls_stay_within_their_limits() {
        let mut rumors = Rumors::default();
        for n in 0..10_000_u64 {
            let mut id = [0; 32];
            id[..8].copy_from_slice(&n.to_be_bytes());
            rumors.add(NodeId::from_bytes(id), at(n), vec![]);
            assert!(rumors.may_pull(NodeId::from_bytes(id), at(0)));
        }
        assert_eq!((rumors.queue.len(), rumors.latest.len()), (RUMORS_MAX, RUMORS_MAX));
        assert_eq!(rumors.asked.len(), PULLS_MAX);
        let first = NodeId::from_bytes([0; 32]);
        assert!(!rumors.may_pull(first, at(1999)) && rumors.may_pull(first, at(2000)));
        rumors.note_heard(first);
        assert!(rumors.may_pull(first, at(2001)));
        let announced: usize = rumors.due(at(60_000), &LINKS).values().map(Vec::len).sum();
        assert_eq!(announced, 2 * RUMORS_MAX);
    }

    #[test]
    fn pushes_to_all_neighbors_are_rate_limited() {
        let mut rumors = Rumors::default();
        assert_eq!((0..100).filter(|_| rumors.take_full_push_token(at(0))).count(), FULL_PUSH_BURST);
        assert_eq!((0..100).filter(|_| rumors.take_full_push_token(at(600))).count(), 3);
        assert_eq!((0..100).filter(|_| rumors.take_full_push_token(at(60_000))).count(), FULL_PUSH_BURST);
    }
}
