//! The store and the outbox of a join.

use std::sync::Arc;

use peerchannel_mesh::{Role, Time};
use peerchannel_security::Admission;
use peerchannel_store::{Limits, Store};
use peerchannel_wire::{ArchiveScope, MeshId, Revocation};

use crate::archive::LocalStore;
use crate::driver::parts::Parts;
use crate::host::{Host, Journal, SharedCore};
use crate::outbox::Outbox;
use crate::platform::wall_ms;
use crate::sealing::Keys;
use crate::types::{JoinError, StoreOptions};

/// An opened store, or by default none.
#[derive(Default)]
pub(super) struct Storage {
    store: Option<LocalStore>,
    outbox: Option<Arc<Outbox>>,
    revocations: Vec<Revocation>,
}

impl Storage {
    pub(super) async fn open(
        options: Option<StoreOptions>,
        mesh: MeshId,
        role: Role,
    ) -> Result<Self, JoinError> {
        let Some(options) = options else { return Ok(Self::default()) };
        let options = if role == Role::Transient { options.outbox_only() } else { options };
        let (store, revocations) = LocalStore::open(&options, mesh).await?;
        let outbox = Outbox::load(store.writer().clone(), options).await?;
        Ok(Self { store: Some(store), outbox: Some(Arc::new(outbox)), revocations })
    }

    pub(super) fn archive(&self) -> Option<Arc<Store>> {
        self.store.as_ref().and_then(LocalStore::archive)
    }

    pub(super) fn epoch_min(&self) -> u64 {
        self.outbox.as_deref().map_or(0, Outbox::epoch_min)
    }

    pub(super) fn journal(&self) -> Option<Arc<dyn Journal>> {
        self.outbox.clone().map(|outbox| outbox as Arc<dyn Journal>)
    }

    /// Announces the archive, and applies the stored revocations, as is necessary before any peer is admitted.
    pub(super) fn configure(&mut self, core: &mut peerchannel_mesh::Node, now: Time, admission: &Admission) {
        if let Some(store) = self.archive() {
            let scope = ArchiveScope::new(store.id(), store.rules().channels().cloned().collect());
            let scope = scope.with_age_limits(store.rules().limits().map(Limits::age_max));
            core.confirm_when_synced(scope.channels.clone());
            core.set_archive_with(now, Some(scope));
        }
        for revocation in self.revocations.drain(..) {
            admission.revoke_grant(&revocation, wall_ms());
            core.revoke(now, revocation);
        }
    }

    /// Orders a standalone node's messages after those of its earlier runs. Other nodes learn them from the outbox.
    pub(super) async fn follow_earlier_runs(&self, core: &SharedCore, now_ms: u64) {
        let Some(store) = &self.store else { return };
        match store.tails_after(now_ms).await {
            Ok(tails) => core.follow(tails),
            // A store that fails stops no live message.
            Err(error) => tracing::warn!(%error, "earlier runs are ordered only by the clock"),
        }
    }

    pub(super) fn into_parts(self, host: Arc<Host>, keys: Option<Arc<Keys>>) -> Parts {
        Parts::new(host, self.store, self.outbox, keys)
    }
}
