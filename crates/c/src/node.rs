//! The open nodes of this process, each with its own threads.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use peerchannel::Bytes;
use peerchannel_calls::{Dispatcher, Failure, Id, Started};
use tokio::runtime::{Builder, Handle, Runtime};

use crate::lock;
use crate::replies::Replies;
use crate::status::Status;

/// Maximum number of a node's worker threads (a guess).
const WORKERS_MAX: usize = 4;

/// How long closing waits for the node's threads to end. They may get little of a busy machine, or be in a write
/// or in the lookup of a host name, which takes glibc up to 30 s.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// How long an exiting process waits for the messages of the nodes that it has not closed, as Python does.
#[cfg(unix)]
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

static NODES: Mutex<BTreeMap<Id, (Arc<Node>, Runtime)>> = Mutex::new(BTreeMap::new());

/// The process that has last opened a node.
static OPENED_BY: AtomicU32 = AtomicU32::new(0);

/// Nodes and calls share one counter, so no handle is ever valid for two things.
fn new_id() -> Id {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

pub(crate) struct Node {
    process: u32,
    runtime: Handle,
    dispatcher: Arc<Dispatcher>,
    replies: Arc<Replies>,
}

impl Node {
    pub(crate) fn open() -> Result<Id, Status> {
        crate::log::start();
        // One core is left to the program.
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads((cores - 1).clamp(1, WORKERS_MAX)).thread_name("peerchannel");
        let runtime = builder.enable_all().build().map_err(|error| {
            tracing::error!("cannot start the network threads: {error}");
            Status::Internal
        })?;
        let node = Self {
            process: std::process::id(),
            runtime: runtime.handle().clone(),
            dispatcher: Arc::default(),
            replies: Arc::default(),
        };
        let id = new_id();
        OPENED_BY.store(node.process, Ordering::Relaxed);
        lock(&NODES).insert(id, (Arc::new(node), runtime));
        Ok(id)
    }

    pub(crate) fn find(id: Id) -> Result<Arc<Self>, Status> {
        lock(&NODES).get(&id).map(|(node, _)| node.clone()).ok_or(Status::StaleHandle)
    }

    pub(crate) fn close(id: Id) -> Result<(), Status> {
        // A child of `fork` has none of the node's threads, but may inherit an exit handler that closes it.
        if Self::find(id)?.process != std::process::id() {
            return Err(Status::StaleHandle);
        }
        let (node, runtime) = lock(&NODES).remove(&id).ok_or(Status::StaleHandle)?;
        node.replies.close();
        // The caller may be an exit handler, whose thread cannot run a runtime any more.
        let closing = std::thread::spawn(move || {
            let lost = runtime.block_on(async move { node.dispatcher.close().await });
            if lost > 0 {
                tracing::warn!("left the mesh with {lost} messages that no other member has confirmed");
            }
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        });
        closing.join().map_err(|_| Status::Internal)
    }

    /// Waits until other members have the messages of all open nodes, and warns if they may not. The nodes stay open,
    /// because a later exit handler may use them.
    #[cfg(unix)]
    pub(crate) fn flush_at_exit() {
        // A child of `fork` has none of the nodes' threads.
        if OPENED_BY.load(Ordering::Relaxed) != std::process::id() {
            return;
        }
        if NODES.try_lock().is_ok_and(|nodes| nodes.is_empty()) {
            return;
        }
        // This thread cannot run a runtime any more. If it exits from a signal handler, it may also hold any lock.
        let flushing = std::thread::spawn(Self::flush_all);
        let began = std::time::Instant::now();
        while !flushing.is_finished() && began.elapsed() < EXIT_TIMEOUT + Duration::from_secs(1) {
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    #[cfg(unix)]
    fn flush_all() {
        let mut nodes: Vec<Arc<Self>> = lock(&NODES).values().map(|(node, _)| node.clone()).collect();
        nodes.retain(|node| node.process == std::process::id());
        let mut tasks = Vec::new();
        for node in &nodes {
            let dispatcher = node.dispatcher.clone();
            tasks.push(node.runtime.spawn(async move {
                if dispatcher.flush_at_exit(EXIT_TIMEOUT).await {
                    tracing::warn!("the process exits with messages that no other member has confirmed");
                }
            }));
        }
        for (node, task) in nodes.iter().zip(tasks) {
            // It is cancelled if another thread closes the node.
            let _ = node.runtime.block_on(task);
        }
    }

    /// Starts a call on this thread, so that calls begin in order, and most publishes need no other thread.
    /// Returns its id, or 0 if it has left nothing to read.
    pub(crate) fn call(&self, command: &str, payload: Bytes) -> Result<Id, Status> {
        let id = new_id();
        self.within_runtime(|| match self.dispatcher.call(id, command, payload) {
            Started::Published => 0,
            started => self.run(id, started),
        })
    }

    pub(crate) fn release(&self, call: Id) -> Result<(), Status> {
        self.replies.remove(call)?;
        self.within_runtime(|| self.dispatcher.release(call))
    }

    pub(crate) fn replies(&self) -> &Replies {
        &self.replies
    }

    fn run(&self, id: Id, call: Started) -> Id {
        let panicked =
            |_| Some(Err(Failure::new("Error", "the library panicked, and has written why to stderr")));
        let call = AssertUnwindSafe(call.result()).catch_unwind();
        let mut call = Box::pin(call.map(move |result| result.unwrap_or_else(panicked)));
        if let Some(result) = call.as_mut().now_or_never() {
            self.replies.insert(id, result.map(Into::into));
            return id;
        }
        self.replies.insert(id, None);
        let replies = self.replies.clone();
        // The task ends when the call is released.
        self.runtime.spawn(async move {
            if let Some(result) = call.await {
                replies.finish(id, result.into());
            }
        });
        id
    }

    fn within_runtime<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, Status> {
        let work = || {
            let _context = self.runtime.enter();
            work()
        };
        // Exit handlers and the destructors of C++ statics run after the thread's own variables are gone.
        if Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed()) {
            return std::thread::scope(|scope| scope.spawn(work).join()).map_err(|_| Status::Internal);
        }
        Ok(work())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn closing_waits_for_a_slow_thread() {
        let id = Node::open().unwrap();
        let (steps, done) = mpsc::channel();
        Node::find(id).unwrap().runtime.spawn_blocking(move || {
            steps.send("started").unwrap();
            std::thread::sleep(Duration::from_secs(3));
            steps.send("finished").unwrap();
        });
        assert_eq!(done.recv(), Ok("started"));
        Node::close(id).unwrap();
        assert_eq!(done.try_recv(), Ok("finished"));
    }
}
