//! The failure detector's probes in flight, and the links that wait for their replies.
//!
//! The table is bounded, and shared fairly among the neighbors. `suspicion` decides what to send.

use std::collections::BTreeMap;

use peerchannel_wire::NodeId;

use crate::config::NEIGHBORS_MAX;
use crate::input::LinkId;
use crate::time::Time;

/// Maximum number of failure detection probes from other nodes that this node tracks at once.
///
/// The limit suffices even if a third of a thousand members crash together. At the limit, this node does not
/// forward new probes. At worst, a live member is then declared failed and has to refute the report.
///
/// There is one exception, for fairness. If a new probe comes from a neighbor with few tracked probes, it
/// replaces a probe from the neighbor with the most.
pub(super) const PROBES_MAX: usize = 1024;

/// Maximum number of neighbors that can wait for this node's reply to one probe. Probes are flooded, so the
/// same probe may arrive from every neighbor.
const ASKERS_MAX: usize = NEIGHBORS_MAX;

/// Identifies a probe by its nonce and target. Including the target stops a peer from suppressing a probe by
/// reusing its nonce for another target.
type ProbeKey = (u64, NodeId);

#[derive(Debug, Default)]
pub(super) struct Probes {
    probes: BTreeMap<ProbeKey, PendingProbe>,
    // Invariant: the number of probes that first arrived on each link; no entry is zero.
    shares: BTreeMap<LinkId, usize>,
}

#[derive(Debug)]
struct PendingProbe {
    // The links that wait for a reply.
    askers: Vec<LinkId>,
    /// The link on which the probe first arrived, or `None` for this node's own probe.
    first: Option<LinkId>,
    since: Time,
    /// Whether a member has replied that it has a link to the probed member.
    answered: bool,
}

impl Probes {
    /// Tracks a probe that arrived on the link `first`, or this node's own.
    pub(super) fn remember(&mut self, key: ProbeKey, first: Option<LinkId>, now: Time) {
        if let Some(link) = first {
            *self.shares.entry(link).or_default() += 1;
        }
        let askers = Vec::from_iter(first);
        self.probes.insert(key, PendingProbe { askers, first, since: now, answered: false });
    }

    pub(super) fn forget(&mut self, key: ProbeKey) {
        let Some(PendingProbe { first: Some(link), .. }) = self.probes.remove(&key) else { return };
        if let Some(share) = self.shares.get_mut(&link) {
            *share -= 1;
            if *share == 0 {
                self.shares.remove(&link);
            }
        }
    }

    /// Returns whether another probe from `link` can be tracked. If another probe must be evicted to make
    /// space, also returns the key of that probe.
    pub(super) fn room_for(&self, link: LinkId) -> (bool, Option<ProbeKey>) {
        if self.shares.values().sum::<usize>() < PROBES_MAX {
            return (true, None);
        }
        let own = self.shares.get(&link).copied().unwrap_or(0);
        let loudest = self.shares.iter().max_by_key(|(_, share)| **share);
        let Some((loudest, _)) = loudest.filter(|(_, share)| **share > own + 1) else {
            return (false, None);
        };
        let of_loudest = self.probes.iter().filter(|(_, probe)| probe.first == Some(*loudest));
        let oldest = of_loudest.min_by_key(|(key, probe)| (probe.since, **key));
        (oldest.is_some(), oldest.map(|(key, _)| *key))
    }

    /// Makes another link wait for the reply to a probe.
    pub(super) fn add_asker(&mut self, key: ProbeKey, link: LinkId) {
        let Some(probe) = self.probes.get_mut(&key) else { return };
        if probe.askers.len() < ASKERS_MAX && !probe.askers.contains(&link) {
            probe.askers.push(link);
        }
    }

    /// Marks a probe as answered, and returns the links that waited for that.
    pub(super) fn answer(&mut self, key: ProbeKey) -> Vec<LinkId> {
        let Some(probe) = self.probes.get_mut(&key) else { return Vec::new() };
        probe.answered = true;
        std::mem::take(&mut probe.askers)
    }

    /// Removes and returns the links that wait for each probe of `node`, with its nonce.
    pub(super) fn take_askers(&mut self, node: NodeId) -> Vec<(u64, Vec<LinkId>)> {
        let of_node = self.probes.iter_mut().filter(|(key, _)| key.1 == node);
        of_node.map(|(key, probe)| (key.0, std::mem::take(&mut probe.askers))).collect()
    }

    pub(super) fn contains(&self, key: ProbeKey) -> bool {
        self.probes.contains_key(&key)
    }

    pub(super) fn is_answered(&self, key: ProbeKey) -> bool {
        self.probes.get(&key).is_some_and(|probe| probe.answered)
    }

    pub(super) fn is_own(&self, key: ProbeKey) -> bool {
        self.probes.get(&key).is_some_and(|probe| probe.first.is_none())
    }

    /// Returns this node's own probes.
    pub(super) fn own(&self) -> Vec<ProbeKey> {
        self.probes.iter().filter(|(_, probe)| probe.first.is_none()).map(|(key, _)| *key).collect()
    }

    /// Returns the nonce of this node's own probe of `node`.
    pub(super) fn own_nonce(&self, node: NodeId) -> Option<u64> {
        self.probes.iter().find(|(key, probe)| key.1 == node && probe.first.is_none()).map(|(key, _)| key.0)
    }

    /// Returns the probes with this nonce: one, unless a peer reused the nonce.
    pub(super) fn with_nonce(&self, nonce: u64) -> Vec<ProbeKey> {
        let ids = [NodeId::from_bytes([0; 32]), NodeId::from_bytes([0xff; 32])];
        self.probes.range((nonce, ids[0])..=(nonce, ids[1])).map(|(key, _)| *key).collect()
    }

    /// Asserts the invariants in debug builds.
    pub(super) fn check(&self) {
        let others = self.probes.values().filter(|probe| probe.first.is_some()).count();
        debug_assert!(others <= PROBES_MAX, "{others} questions of others");
        debug_assert!(others == self.shares.values().sum(), "the shares are not as counted");
        let askers = self.probes.values().map(|probe| probe.askers.len()).max();
        debug_assert!(askers.unwrap_or(0) <= ASKERS_MAX, "{askers:?} ask one question");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn key(nonce: u64) -> ProbeKey {
        (nonce, NodeId::from_bytes([1; 32]))
    }

    #[test]
    fn probe_flood_by_one_neighbor_does_not_starve_others() {
        let mut probes = Probes::default();
        for nonce in 0..PROBES_MAX as u64 {
            assert_eq!(probes.room_for(LinkId(1)), (true, None));
            probes.remember(key(nonce), Some(LinkId(1)), Time::ZERO + Duration::from_millis(5000 - nonce));
        }
        assert_eq!(probes.room_for(LinkId(1)), (false, None), "as many as there may be");
        // Other neighbors evict the first one's probes, oldest first, until the shares are equal.
        for nonce in 5000..9000 {
            let (room, instead) = probes.room_for(LinkId(2));
            if !room {
                break;
            }
            assert_eq!(instead, Some(key(PROBES_MAX as u64 - 1 - (nonce - 5000))));
            probes.forget(instead.unwrap());
            probes.remember(key(nonce), Some(LinkId(2)), Time::ZERO);
            probes.check();
        }
        let half = PROBES_MAX / 2;
        assert_eq!(probes.shares.values().copied().collect::<Vec<_>>(), [half, half]);
        let (room, instead) = probes.room_for(LinkId(3));
        assert!(room && instead.is_some());
    }
}
