//! The table of a node's running calls and objects.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use peerchannel::resolver::BoxFuture;
use peerchannel::{Bytes, Mesh};
use tokio::sync::oneshot;

use crate::command::Command;
use crate::failure::Failure;
use crate::publish::{self, Turns};
use crate::reply::{Object, Reply};

/// The id of a call, and of the object that it created.
pub type Id = u64;

/// The size limit of a running call in WebAssembly. Tens of thousands of calls may wait at once, each with the size
/// of the largest command that is not boxed, and the module never returns memory.
const CALL_BYTES_MAX: usize = 1536;

/// Runs the calls of one node. The host limits their number.
#[derive(Debug, Default)]
pub struct Dispatcher {
    mesh: OnceLock<Mesh>,
    slots: Mutex<BTreeMap<Id, Slot>>,
    turns: Turns,
}

#[derive(Debug)]
enum Slot {
    /// Dropping the sender cancels the call.
    Running {
        _cancel: oneshot::Sender<()>,
    },
    Created(Object),
}

impl Dispatcher {
    /// Starts a call. Call this within a runtime.
    ///
    /// Publishes to a channel keep their order if each future is polled once before the next call starts.
    pub fn call(self: &Arc<Self>, id: Id, command: &str, payload: Bytes) -> Started {
        let command = match serde_json::from_str::<Command>(command) {
            Ok(command) => command,
            Err(error) => return Started::Finished(Err(Failure::invalid(error))),
        };
        if let Command::Publish(options) = &command
            && let Some(mesh) = self.mesh.get()
            && let Some(published) = options.publish_now(mesh, &self.turns, &payload)
        {
            if !options.wants_receipt() {
                return Started::Published;
            }
            let mut reply = publish::receipt(published);
            self.slots().extend(reply.object.take().map(|receipt| (id, Slot::Created(receipt))));
            return Started::Finished(Ok(reply));
        }
        let (cancel, cancelled) = oneshot::channel();
        self.slots().insert(id, Slot::Running { _cancel: cancel });
        let dispatcher = self.clone();
        Started::running(async move {
            let mut result = tokio::select! {
                biased;
                _ = cancelled => return None,
                result = command.run(&dispatcher, payload) => result,
            };
            let object = result.as_mut().ok().and_then(|reply| reply.object.take());
            let mut slots = dispatcher.slots();
            slots.remove(&id)?;
            if let Some(object) = object {
                slots.insert(id, Slot::Created(object));
            }
            Some(result)
        })
    }

    /// Cancels a call if it is still running, and drops the object that it created. Call it within the runtime.
    pub fn release(&self, id: Id) {
        // Dropped after the lock is released.
        let _slot = self.slots().remove(&id);
    }

    /// Releases every call, and leaves the mesh within 2 s. Returns the number of messages that no other member
    /// is known to have.
    ///
    /// Cancel safe: the node goes on leaving, and a later call reports the outcome.
    pub async fn close(&self) -> u64 {
        let slots = std::mem::take(&mut *self.slots());
        drop(slots);
        let Some(mesh) = self.mesh.get() else { return 0 };
        mesh.leave().await;
        // After leaving, this call only reports the outcome.
        mesh.leave_within(std::time::Duration::ZERO).await.map_or_else(|error| error.uncommitted, |()| 0)
    }

    pub(crate) fn set_mesh(&self, mesh: Mesh) -> Result<(), Failure> {
        self.mesh.set(mesh).map_err(|_| Failure::invalid("this node has already joined a mesh"))
    }

    pub(crate) fn mesh(&self) -> Result<&Mesh, Failure> {
        self.mesh.get().ok_or_else(|| Failure::new("ClosedError", "this node has not joined a mesh"))
    }

    /// Returns an object. It is missing if it was released, or if its call failed.
    pub(crate) fn find<T: Any + Send + Sync>(&self, id: Id) -> Result<Arc<T>, Failure> {
        let object = match self.slots().get(&id) {
            Some(Slot::Created(object)) => object.clone(),
            _ => return Err(Failure::new("ClosedError", "it is closed")),
        };
        object.downcast().map_err(|_| Failure::invalid(format!("call {id} created another kind of object")))
    }

    pub(crate) const fn turns(&self) -> &Turns {
        &self.turns
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<Id, Slot>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A call that has been started.
#[must_use]
#[allow(missing_debug_implementations, reason = "it holds a future")]
pub enum Started {
    /// It has published a message without a receipt, so there is nothing to read or to release.
    Published,
    /// It did not have to wait.
    Finished(Result<Reply, Failure>),
    /// The host runs this future, which returns `None` if the call is released first.
    Running(BoxFuture<'static, Option<Result<Reply, Failure>>>),
}

impl Started {
    fn running<F: Future<Output = Option<Result<Reply, Failure>>> + Send + 'static>(call: F) -> Self {
        const {
            let is_small = size_of::<F>() <= CALL_BYTES_MAX;
            assert!(is_small || !cfg!(target_family = "wasm"), "box the large futures in `Command::run`");
        };
        Self::Running(Box::pin(call))
    }

    /// Waits for the result, which is `None` if the call is released first. Dropping the future cancels the call.
    pub async fn result(self) -> Option<Result<Reply, Failure>> {
        match self {
            Self::Published => Some(Ok(serde_json::Value::Null.into())),
            Self::Finished(result) => Some(result),
            Self::Running(call) => call.await,
        }
    }
}
