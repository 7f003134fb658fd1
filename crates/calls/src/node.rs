//! A node's mesh, and the table of its running calls and objects.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use peerchannel::Mesh;
use peerchannel::error::FlushError;
#[cfg(not(target_family = "wasm"))]
use peerchannel_content::Transfers;
use peerchannel_runtime::time::timeout;
use tokio::sync::oneshot;

use crate::failure::Failure;
use crate::reply::Object;

/// The id of a call, and of the object that it created.
pub type Id = u64;

#[derive(Debug, Default)]
pub(crate) struct Node {
    mesh: OnceLock<Mesh>,
    #[cfg(not(target_family = "wasm"))]
    transfers: OnceLock<Transfers>,
    slots: Mutex<BTreeMap<Id, Slot>>,
    has_failed_at_exit: AtomicBool,
}

#[derive(Debug)]
enum Slot {
    /// Dropping the sender cancels the call.
    Running {
        _cancel: oneshot::Sender<()>,
    },
    Created(Object),
}

impl Node {
    pub(crate) fn set_mesh(&self, mesh: Mesh) -> Result<(), Failure> {
        self.mesh.set(mesh).map_err(|_| Failure::invalid("this node has already joined a mesh"))
    }

    pub(crate) fn mesh(&self) -> Result<&Mesh, Failure> {
        self.mesh.get().ok_or_else(|| Failure::new("ClosedError", "this node has not joined a mesh"))
    }

    #[cfg(not(target_family = "wasm"))]
    pub(crate) fn transfers(&self) -> Result<&Transfers, Failure> {
        let mesh = self.mesh()?;
        Ok(self.transfers.get_or_init(|| Transfers::new(mesh)))
    }

    /// See [`Dispatcher::flush_at_exit`](crate::Dispatcher::flush_at_exit).
    pub(crate) async fn flush_at_exit(&self, limit: Duration) -> bool {
        let Ok(mesh) = self.mesh() else { return false };
        if self.has_failed_at_exit.load(Ordering::Relaxed) {
            return false;
        }
        let limit = if mesh.is_online() { limit } else { Duration::ZERO };
        match timeout(limit, mesh.flush()).await {
            Ok(Ok(()) | Err(FlushError::Left(_))) => false,
            _ => !self.has_failed_at_exit.swap(true, Ordering::Relaxed),
        }
    }

    /// Adds a running call. The result completes when the call is released.
    pub(crate) fn begin(&self, id: Id) -> oneshot::Receiver<()> {
        let (cancel, cancelled) = oneshot::channel();
        self.slots().insert(id, Slot::Running { _cancel: cancel });
        cancelled
    }

    /// Replaces a running call with the object that it has created, if any. Returns `false` if it was released.
    pub(crate) fn finish(&self, id: Id, object: Option<Object>) -> bool {
        let mut slots = self.slots();
        if slots.remove(&id).is_none() {
            return false;
        }
        if let Some(object) = object {
            slots.insert(id, Slot::Created(object));
        }
        true
    }

    /// Adds the object of a call that did not have to wait.
    pub(crate) fn insert(&self, id: Id, object: Object) {
        self.slots().insert(id, Slot::Created(object));
    }

    /// Returns an object. It is missing if it was released, or if its call failed.
    pub(crate) fn find<T: Any + Send + Sync>(&self, id: Id) -> Result<Arc<T>, Failure> {
        let object = match self.slots().get(&id) {
            Some(Slot::Created(object)) => object.clone(),
            _ => return Err(Failure::new("ClosedError", "it is closed")),
        };
        object.downcast().map_err(|_| Failure::invalid(format!("call {id} created another kind of object")))
    }

    pub(crate) fn release(&self, id: Id) {
        // Dropped after the lock is released.
        let _slot = self.slots().remove(&id);
    }

    pub(crate) fn release_all(&self) {
        // Dropped after the lock is released.
        let _slots = std::mem::take(&mut *self.slots());
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<Id, Slot>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
