//! The layers that one mesh is assembled from, as the driver and the handles share them.

use std::sync::Arc;

use peerchannel_runtime::HAS_FILES;

use crate::archive::{LocalStore, Receipts, serve};
use crate::host::{Host, Task};
use crate::net::{Builtin, Listeners};
use crate::outbox::{Outbox, PublishPath, Settler};
use crate::replay::Keeper;
use crate::sealing::{Keys, Roster, Sealing};
use crate::types::StoreId;
use crate::values::KeyedWrites;

/// The store, outbox, storage receipts, keyed writes, roster and sealing of one mesh.
///
/// Locks are taken in the order settlement, core, outbox, then receipts or writer, and none across an await.
pub(crate) struct Parts {
    host: Arc<Host>,
    store: Option<Arc<LocalStore>>,
    /// The outbox, and what decides when sent messages leave it. `None` without a store.
    outbox: Option<(Arc<Outbox>, Arc<Settler>)>,
    path: PublishPath,
    receipts: Arc<Receipts>,
    writes: Arc<KeyedWrites>,
    /// `None` unless the node has joined as an enrolled member.
    roster: Option<Arc<Roster>>,
    /// `None` unless the mesh has sealed channels.
    sealing: Option<Arc<Sealing>>,
}

impl Parts {
    pub(super) fn new(
        host: Arc<Host>,
        store: Option<LocalStore>,
        outbox: Option<Arc<Outbox>>,
        keys: Option<Arc<Keys>>,
    ) -> Self {
        let receipts = Arc::new(Receipts::default());
        let path = PublishPath::new(host.clone(), outbox.clone());
        let roster = keys.map(|keys| Arc::new(Roster::new(host.clone(), keys)));
        let sealing = match &roster {
            Some(roster) if !host.info().sealed().is_empty() => {
                Some(Arc::new(Sealing::new(host.clone(), roster)))
            }
            _ => None,
        };
        Self {
            store: store.map(Arc::new),
            outbox: outbox.map(|outbox| {
                (outbox.clone(), Arc::new(Settler::new(host.clone(), outbox, receipts.clone())))
            }),
            writes: Arc::new(KeyedWrites::new(host.clone(), path.clone())),
            roster,
            sealing,
            host,
            path,
            receipts,
        }
    }

    /// Returns the background tasks, which the driver spawns, and aborts when the node leaves the mesh.
    pub(super) fn tasks(&self, listeners: &Listeners) -> Vec<Task> {
        let host = &self.host;
        let own_archive = host.archive().and(self.store()).map(|store| store.writer().clone());
        let keeper = Arc::new(Keeper::new(host.clone()));
        let sessions = listeners.accept_builtin(Builtin::Replay);
        let mut tasks: Vec<Task> = vec![
            Box::pin(serve(host.clone(), self.store.clone(), keeper.clone(), sessions)),
            Box::pin(self.receipts.clone().collect(host.clone(), own_archive)),
            Box::pin(self.writes.clone().run()),
            Box::pin(keeper.run()),
        ];
        if let Some(roster) = &self.roster {
            tasks.extend(roster.tasks(listeners.accept_builtin(Builtin::Keys)));
        }
        if let Some(sealing) = &self.sealing {
            tasks.extend(sealing.tasks());
        }
        if HAS_FILES && let (Some(store), Some((outbox, settler))) = (&self.store, &self.outbox) {
            tasks.push(Box::pin(outbox.clone().run(host.clone(), settler.clone())));
            tasks.extend(store.tasks(host));
        }
        tasks
    }

    /// Closes the outbox and requests a final commit of all pending changes. Callers that still wait for a
    /// queued message to be sent get an error.
    pub(super) fn close(&self) {
        if let (Some(store), Some((outbox, settler))) = (&self.store, &self.outbox) {
            if self.host.knows_members() {
                settler.finish();
            }
            outbox.close();
            store.writer().close();
        }
    }

    pub(crate) fn awaited_archives(&self) -> Vec<StoreId> {
        self.outbox.as_ref().map_or_default(|(_, settler)| settler.awaited())
    }

    pub(crate) const fn host(&self) -> &Arc<Host> {
        &self.host
    }

    pub(crate) fn store(&self) -> Option<&LocalStore> {
        self.store.as_deref()
    }

    pub(crate) fn outbox(&self) -> Option<&Arc<Outbox>> {
        self.outbox.as_ref().map(|(outbox, _)| outbox)
    }

    pub(crate) const fn path(&self) -> &PublishPath {
        &self.path
    }

    pub(crate) const fn receipts(&self) -> &Arc<Receipts> {
        &self.receipts
    }

    pub(crate) fn writes(&self) -> &KeyedWrites {
        &self.writes
    }

    pub(crate) const fn roster(&self) -> Option<&Arc<Roster>> {
        self.roster.as_ref()
    }

    pub(crate) const fn sealing(&self) -> Option<&Arc<Sealing>> {
        self.sealing.as_ref()
    }
}
