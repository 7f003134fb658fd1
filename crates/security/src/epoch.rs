//! Allocation of epochs. An epoch is a number that increases each time a node joins a mesh.
//!
//! For each mesh, the next epoch is max(wall-clock ms, last epoch + 1) (protocol.md section 4). The wall
//! clock keeps epochs increasing if no last epoch was stored. The stored epoch keeps them increasing if the
//! clock went backwards.

use std::collections::BTreeMap;

use peerchannel_wire::limits::SEQUENCE_MAX;
use peerchannel_wire::{Epoch, MeshId};

/// Maximum number of meshes for which a node stores its last epoch. Beyond this limit, the entry of the least
/// recently joined mesh is evicted.
///
/// If the node joins that mesh again, it takes the new epoch from the wall clock alone. This is safe unless
/// the clock was set back to before the previous join.
pub(crate) const MESHES_MAX: usize = 4096;

/// The reason that no epoch can be allocated for a node's next join of a mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoEpoch {
    /// The last epoch is the maximum.
    Exhausted,
    /// The wall clock is past the maximum epoch.
    ClockBeyond,
}

/// The last epoch of each mesh.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Epochs {
    // Invariant: at most MESHES_MAX.
    last: BTreeMap<MeshId, Epoch>,
}

impl Epochs {
    /// Returns the next epoch of `mesh`, without recording it. Use [`set`](Self::set) to record it.
    pub(crate) fn after(&self, mesh: &MeshId, wall_clock_ms: u64) -> Result<Epoch, NoEpoch> {
        let clock = Epoch::new(wall_clock_ms).ok_or(NoEpoch::ClockBeyond)?;
        let Some(last) = self.last.get(mesh) else { return Ok(clock) };
        // Cannot overflow: the maximum epoch is below `u64::MAX`.
        let next = Epoch::new(last.get() + 1).ok_or(NoEpoch::Exhausted)?;
        Ok(clock.max(next))
    }

    /// Records the last epoch of a mesh.
    pub(crate) fn set(&mut self, mesh: MeshId, epoch: Epoch) {
        self.last.insert(mesh, epoch);
        while self.last.len() > MESHES_MAX {
            let oldest =
                self.last.iter().filter(|(other, _)| **other != mesh).min_by_key(|(_, epoch)| **epoch);
            let Some(oldest) = oldest.map(|(mesh, _)| *mesh) else { return };
            self.last.remove(&oldest);
        }
    }

    /// Records an epoch unless a later one is known.
    pub(crate) fn raise(&mut self, mesh: MeshId, epoch: Epoch) {
        self.set(mesh, self.last.get(&mesh).map_or(epoch, |last| epoch.max(*last)));
    }

    /// Iterates over the last epochs in the order of mesh ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&MeshId, Epoch)> {
        self.last.iter().map(|(mesh, epoch)| (mesh, *epoch))
    }
}

const _: () = assert!(SEQUENCE_MAX < u64::MAX);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn mesh(number: u32) -> MeshId {
        let mut bytes = [0; 32];
        bytes[..4].copy_from_slice(&number.to_be_bytes());
        MeshId::from_bytes(bytes)
    }

    proptest! {
        #[test]
        fn epochs_always_increase_regardless_of_the_clock(clocks in proptest::collection::vec(0..SEQUENCE_MAX - 1000, 1..50)) {
            let mut epochs = Epochs::default();
            let mut last = None;
            for clock in clocks {
                let next = epochs.after(&mesh(1), clock).unwrap();
                prop_assert!(Some(next) > last && next.get() >= clock);
                epochs.set(mesh(1), next);
                last = Some(next);
            }
        }
    }

    #[test]
    fn epoch_overflow_is_an_error() {
        let mut epochs = Epochs::default();
        epochs.set(mesh(1), Epoch::new(SEQUENCE_MAX - 1).unwrap());
        assert_eq!(epochs.after(&mesh(1), 5).unwrap().get(), SEQUENCE_MAX);
        epochs.set(mesh(1), Epoch::new(SEQUENCE_MAX).unwrap());
        assert_eq!(epochs.after(&mesh(1), 5), Err(NoEpoch::Exhausted));
        assert_eq!(epochs.after(&mesh(2), u64::MAX), Err(NoEpoch::ClockBeyond));
    }

    #[test]
    fn meshes_do_not_share_epochs() {
        let mut epochs = Epochs::default();
        epochs.set(mesh(1), Epoch::new(100).unwrap());
        assert_eq!(epochs.after(&mesh(2), 5).unwrap().get(), 5);
    }

    #[test]
    fn least_recently_joined_mesh_is_evicted() {
        let mut epochs = Epochs::default();
        for number in 0..=u32::try_from(MESHES_MAX).unwrap() {
            epochs.set(mesh(number), Epoch::new(1000 + u64::from(number)).unwrap());
        }
        assert_eq!(epochs.iter().count(), MESHES_MAX);
        assert_eq!(epochs.after(&mesh(0), 7).unwrap().get(), 7);
        assert_eq!(epochs.after(&mesh(1), 7).unwrap().get(), 1002);
    }
}
