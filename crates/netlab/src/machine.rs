//! A tokio runtime inside a namespace.

use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::{Host, Result};

/// A tokio runtime whose threads are in a host's network namespace. All code that opens that host's sockets
/// must run on this runtime. Dropping it stops all tasks at once, as a crash would.
#[derive(Debug)]
pub(crate) struct Machine {
    handle: Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<()>>>,
}

/// A handle to a task that runs on a `Machine`.
pub(crate) struct Pending<T> {
    handle: Handle,
    task: tokio::task::JoinHandle<Result<T>>,
}

impl Machine {
    pub(crate) fn boot(host: &Host) -> Result<Self> {
        let ((handle_tx, handle_rx), (stop, stopped)) = (mpsc::sync_channel(1), oneshot::channel());
        let thread = host.thread(move || {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            handle_tx.send(runtime.handle().clone())?;
            let _ = runtime.block_on(stopped);
            runtime.shutdown_background();
            Ok(())
        });
        Ok(Self { handle: handle_rx.recv()?, stop: Some(stop), thread: Some(thread) })
    }

    /// Spawns a future on this runtime, and fails it if it takes longer than `limit`. Its errors are prefixed
    /// with `what`.
    pub(crate) fn start<T: Send + 'static>(
        &self,
        what: &'static str,
        limit: Duration,
        step: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Pending<T> {
        let task = self.handle.spawn(async move {
            match timeout(limit, step).await {
                Ok(result) => result.map_err(|error| format!("{what}: {error}").into()),
                Err(_) => Err(format!("{what}: not within {limit:?}").into()),
            }
        });
        Pending { handle: self.handle.clone(), task }
    }
}

impl<T> Pending<T> {
    pub(crate) fn wait(self) -> Result<T> {
        self.handle.block_on(self.task)?
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        drop(self.stop.take());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
