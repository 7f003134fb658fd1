//! Stores a higher epoch when the core asks for one, and continues in it.

use peerchannel_wire::Epoch;

use super::Driver;
use super::certificates::Certificates;
use super::wake::{Done, Purpose};
use crate::types::MeshEvent;

impl Driver {
    /// Starts to store an epoch above `known`, unless that is under way.
    pub(super) fn raise_epoch(&mut self, known: Epoch) {
        let storing = self.purposes.values().any(|purpose| matches!(purpose, Purpose::StoreEpoch));
        let Some(least) = Epoch::new(known.get() + 1).filter(|_| !storing) else { return };
        let (node, mesh) = (self.node.clone(), self.info.mesh);
        self.spawn(Purpose::StoreEpoch, async move {
            Done::EpochStored(node.next_epoch(mesh, least.get()).await.unwrap_or_else(|error| {
                // The mesh will tell the next run as it told this one.
                tracing::warn!(%error, "the new epoch is not stored");
                least
            }))
        });
    }

    pub(super) fn rejoin(&mut self, epoch: Epoch) {
        let delegate = |certificates: &mut Certificates| certificates.delegate_for(epoch);
        let certificate = match self.certificates.as_mut().map(delegate).transpose() {
            Ok(certificate) => certificate,
            Err(error) => {
                return self.registry.event(MeshEvent::CertificatesUnusable { error: error.to_string() });
            }
        };
        if self.core.rejoin(epoch, certificate) {
            let previous = self.info.epoch.send_replace(epoch);
            self.registry.event(MeshEvent::Rejoined { previous, epoch });
            self.drain();
        }
    }
}
