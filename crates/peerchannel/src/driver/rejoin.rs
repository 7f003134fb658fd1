//! Recovery from a stale epoch: this node persists a higher epoch and rejoins the mesh with it.

use peerchannel_wire::Epoch;

use super::context::Context;
use super::credentials::Credentials;
use super::tasks::{Done, Purpose, Tasks};
use crate::types::MeshEvent;

/// Spawns a task that persists an epoch above `known`. Does nothing if such a task is already running.
pub(super) fn raise_epoch(cx: &Context, tasks: &mut Tasks, known: Epoch) {
    let is_storing = tasks.contains(Purpose::StoreEpoch);
    if is_storing {
        return;
    }
    let Some(epoch_min) = Epoch::new(known.get() + 1) else { return };
    let node = cx.node.clone();
    let mesh = cx.info.mesh();
    tasks.spawn(Purpose::StoreEpoch, async move {
        Done::EpochStored(node.next_epoch(mesh, epoch_min.get()).await.unwrap_or_else(|error| {
            // The next run will learn from the mesh that its epoch is stale, as this run did.
            tracing::warn!(%error, "the new epoch is not stored");
            epoch_min
        }))
    });
}

/// Moves this node to `epoch`. Returns whether the core rejoined the mesh. If so, the caller must execute the
/// core's outputs.
pub(super) fn rejoin(cx: &Context, credentials: &mut Credentials, epoch: Epoch) -> bool {
    let certificate = match credentials.delegate_for(epoch) {
        Ok(certificate) => certificate,
        Err(error) => {
            cx.registry.event(MeshEvent::CertificatesUnusable { error: error.to_string() });
            return false;
        }
    };
    let rejoined = cx.core.rejoin(epoch, certificate);
    if rejoined {
        let previous = cx.info.set_epoch(epoch);
        cx.registry.event(MeshEvent::Rejoined { previous, epoch });
    }
    rejoined
}
