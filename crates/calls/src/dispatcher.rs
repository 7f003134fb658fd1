//! The start and the end of a node's calls.

use std::sync::Arc;
use std::time::Duration;

use peerchannel::Bytes;
use peerchannel::resolver::BoxFuture;

use crate::command::Command;
use crate::failure::Failure;
use crate::node::{Id, Node};
use crate::publish;
use crate::reply::Reply;

/// The size limit of a running call in WebAssembly. Tens of thousands of calls may wait at once, each with the size
/// of the largest command that is not boxed, and the module never returns memory.
const CALL_BYTES_MAX: usize = 1536;

/// Runs the calls of one node. The host limits their number.
#[derive(Debug, Default)]
pub struct Dispatcher {
    node: Node,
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
            && let Ok(mesh) = self.node.mesh()
            && let Some(published) = options.publish_now(mesh, &payload)
        {
            if !options.wants_receipt() {
                return Started::Published;
            }
            let mut reply = publish::receipt(published);
            if let Some(receipt) = reply.object.take() {
                self.node.insert(id, receipt);
            }
            return Started::Finished(Ok(reply));
        }
        let cancelled = self.node.begin(id);
        let dispatcher = self.clone();
        Started::running(async move {
            let mut result = tokio::select! {
                biased;
                _ = cancelled => return None,
                result = command.run(&dispatcher.node, payload) => result,
            };
            let object = result.as_mut().ok().and_then(|reply| reply.object.take());
            dispatcher.node.finish(id, object).then_some(result)
        })
    }

    /// Cancels a call if it is still running, and drops the object that it created. Call it within the runtime.
    pub fn release(&self, id: Id) {
        self.node.release(id);
    }

    /// Releases every call, and leaves the mesh within 2 s. Returns the number of messages that neither another
    /// member nor the node's store is known to have. Dropping the future does not stop the leave.
    pub async fn close(&self) -> u64 {
        self.node.release_all();
        let Ok(mesh) = self.node.mesh() else { return 0 };
        match mesh.flush_and_leave(Duration::ZERO).await {
            Err(error) if !error.is_stored => error.uncommitted,
            _ => 0,
        }
    }

    /// Waits up to `limit` until other members have the node's messages, for a process that exits without closing it.
    /// A node without a neighbor does not wait. Returns whether the caller should warn that others may lack some;
    /// after that, further calls neither wait nor ask for a warning. Cancel safe.
    pub async fn flush_at_exit(&self, limit: Duration) -> bool {
        self.node.flush_at_exit(limit).await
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
