//! Tracking of one origin's *retired* epochs. An epoch is retired when this node expires one of its streams.
//! Messages in further streams of that epoch are then rejected, since they could be duplicates.
//!
//! The highest retired epoch is called the *floor*. All lower epochs are rejected too, with one exception. An
//! origin that was restored from a backup may publish in a lower epoch before it detects the restore. So one
//! lower epoch can be allowed, provided that this node never retired it.

use peerchannel_wire::Epoch;

/// Maximum number of an origin's retired epochs that this node remembers individually (a guess). An epoch is
/// retired once this node has expired its streams.
///
/// An origin that was restored from a backup may publish in an old epoch. This node accepts that epoch only
/// if it can verify that it never retired it. If the epoch is older than all remembered ones, this node
/// cannot verify that, and rejects the origin's first messages.
const EXACT_MAX: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Floor {
    // Invariant: ascending, the highest `EXACT_MAX`.
    retired: Vec<Epoch>,
    exempt: Option<Epoch>,
}

impl Floor {
    pub(super) fn retire(&mut self, epoch: Epoch) {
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
    pub(super) fn exempt(&mut self, epoch: Epoch) {
        if self.retired.binary_search(&epoch).is_err_and(|place| place > 0 || self.retired.len() < EXACT_MAX)
            && self.bars(epoch)
        {
            self.exempt = Some(epoch);
        }
    }

    pub(super) fn bars(&self, epoch: Epoch) -> bool {
        Some(epoch) <= self.highest() && Some(epoch) != self.exempt
    }

    pub(super) fn highest(&self) -> Option<Epoch> {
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
}
