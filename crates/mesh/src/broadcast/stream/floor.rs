//! Tracking of each origin's *retired* epochs. An epoch is retired when this node expires one of its streams.
//! Messages in further streams of that epoch are then rejected, since they could be duplicates.
//!
//! The highest retired epoch is called the *floor*. All lower epochs are rejected too, with one exception. An
//! origin that was restored from a backup may publish in a lower epoch before it detects the restore. So one
//! lower epoch can be allowed, provided that this node never retired it.

use std::collections::{BTreeMap, BTreeSet};

use peerchannel_wire::{Epoch, NodeId};

/// Maximum number of an origin's retired epochs that this node remembers individually (a guess). An epoch is
/// retired once this node has expired its streams.
///
/// An origin that was restored from a backup may publish in an old epoch. This node accepts that epoch only
/// if it can verify that it never retired it. If the epoch is older than all remembered ones, this node
/// cannot verify that, and rejects the origin's first messages.
const EXACT_MAX: usize = 16;

/// The floors of a bounded number of origins. The lowest floor is evicted first, as that of the oldest join.
#[derive(Debug)]
pub(super) struct Floors {
    origins: BTreeMap<NodeId, Floor>,
    // Invariant: one entry per origin, with its floor.
    by_epoch: BTreeSet<(Epoch, NodeId)>,
    /// The highest floor that was evicted.
    lost: Option<Epoch>,
    limit: usize,
}

impl Floors {
    pub(super) const fn new(limit: usize) -> Self {
        Self { origins: BTreeMap::new(), by_epoch: BTreeSet::new(), lost: None, limit }
    }

    pub(super) fn retire(&mut self, origin: NodeId, epoch: Epoch) {
        let floor = self.origins.entry(origin).or_default();
        let before = floor.highest().unwrap_or(epoch);
        floor.retire(epoch);
        self.by_epoch.remove(&(before, origin));
        self.by_epoch.insert((before.max(epoch), origin));
        if self.origins.len() > self.limit
            && let Some((lowest, evicted)) = self.by_epoch.pop_first()
        {
            self.origins.remove(&evicted);
            self.lost = self.lost.max(Some(lowest));
        }
    }

    /// See [`Floor::exempt`].
    pub(super) fn exempt(&mut self, origin: NodeId, epoch: Epoch) {
        if let Some(floor) = self.origins.get_mut(&origin) {
            floor.exempt(epoch);
        }
    }

    pub(super) fn bars(&self, origin: NodeId, epoch: Epoch) -> bool {
        self.origins.get(&origin).is_some_and(|floor| floor.bars(epoch))
    }

    pub(super) fn highest(&self, origin: NodeId) -> Option<Epoch> {
        self.origins.get(&origin).and_then(Floor::highest)
    }

    /// Returns whether an evicted floor may have barred `epoch`.
    pub(super) fn may_have_barred(&self, epoch: Epoch) -> bool {
        Some(epoch) <= self.lost
    }

    /// Panics in a debug build if an invariant does not hold.
    pub(super) fn check(&self) {
        debug_assert!(self.origins.len() <= self.limit, "{} floors", self.origins.len());
        debug_assert!(self.origins.len() == self.by_epoch.len(), "{} indexed floors", self.by_epoch.len());
    }
}

#[derive(Debug, Default)]
struct Floor {
    // Invariant: ascending, the highest `EXACT_MAX`.
    retired: Vec<Epoch>,
    exempt: Option<Epoch>,
}

impl Floor {
    fn retire(&mut self, epoch: Epoch) {
        self.exempt.take_if(|exempt| *exempt == epoch);
        if let Err(place) = self.retired.binary_search(&epoch) {
            self.retired.insert(place, epoch);
        }
        if self.retired.len() > EXACT_MAX {
            self.retired.remove(0);
        }
    }

    /// Allows messages of `epoch` although a higher epoch is retired. Has no effect if `epoch` itself was
    /// retired, or if it is so old that this node no longer knows whether it was.
    fn exempt(&mut self, epoch: Epoch) {
        if self.retired.binary_search(&epoch).is_err_and(|place| place > 0 || self.retired.len() < EXACT_MAX)
            && self.bars(epoch)
        {
            self.exempt = Some(epoch);
        }
    }

    fn bars(&self, epoch: Epoch) -> bool {
        Some(epoch) <= self.highest() && Some(epoch) != self.exempt
    }

    fn highest(&self) -> Option<Epoch> {
        self.retired.last().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epoch_below_a_retired_one_can_be_allowed_only_if_it_was_not_retired_itself() {
        let epoch = |n| Epoch::new(n).unwrap();
        let mut floor = Floor::default();
        (1..=20).for_each(|n| floor.retire(epoch(10 * n)));
        for (n, barred) in [(10, true), (15, true), (200, true), (195, false)] {
            floor.exempt(epoch(n));
            assert_eq!(floor.bars(epoch(n)), barred, "{n}");
        }
        floor.retire(epoch(195));
        assert!(floor.bars(epoch(195)));
    }

    #[test]
    fn lowest_floor_is_evicted_and_remembered_as_lost() {
        let (epoch, node) = (|n| Epoch::new(n).unwrap(), |n| NodeId::from_bytes([n; 32]));
        let mut floors = Floors::new(2);
        for (origin, retired) in [(1, 10), (2, 20), (1, 30), (1, 5), (3, 25)] {
            floors.retire(node(origin), epoch(retired));
            floors.check();
        }
        assert_eq!([1, 2, 3].map(|n| floors.highest(node(n))), [Some(epoch(30)), None, Some(epoch(25))]);
        assert!(floors.may_have_barred(epoch(20)) && !floors.may_have_barred(epoch(21)));
    }
}
