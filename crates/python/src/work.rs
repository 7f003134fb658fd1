//! The Python class for a work queue.
//!
//! The library calls a function for each task. That function cannot run Python code, so it forwards the task
//! to a [`Receiver`] and waits for the outcome.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerchannel::{ChannelName, Mesh};
use peerchannel_work::{Outcome, WorkError};
use pyo3::prelude::*;
use tokio::sync::{mpsc, watch};

use crate::arguments::{Concurrency, Payload, Seconds};
use crate::claim::Task;
use crate::failure::Failure;
use crate::lock;
use crate::pending::{Pending, within};
use crate::receiver::{Receiver, Source};
use crate::runtime::{Local, Runtime};

/// Delay before a task whose handler was interrupted counts as failed. An interrupted program normally
/// leaves the mesh within 3 s, and another worker then takes the task over.
const INTERRUPTED_DELAY: Duration = Duration::from_secs(5);

/// The work queues of one node. Each is opened once, because two would not receive each other's messages.
#[derive(Default)]
pub(crate) struct Queues(Mutex<BTreeMap<ChannelName, Arc<Queue>>>);

struct Queue {
    queue: peerchannel_work::WorkQueue,
    /// Where claimed tasks go; `None` while this node does not serve. Its capacity is the concurrency.
    server: watch::Sender<Option<mpsc::Sender<Task>>>,
    is_left: AtomicBool,
}

impl Queues {
    pub(crate) fn open(
        &self,
        runtime: &'static Runtime,
        mesh: &Mesh,
        channel: &str,
    ) -> Result<WorkQueue, Failure> {
        let channel = ChannelName::new(channel).map_err(Failure::invalid)?;
        let _context = runtime.enter();
        let mut queues = lock(&self.0);
        let queue = queues.entry(channel).or_insert_with_key(|channel| {
            let (queue, server) =
                (peerchannel_work::WorkQueue::new(mesh, channel.as_str()), watch::Sender::new(None));
            tokio::spawn(follow_server(queue.clone(), server.subscribe()));
            Arc::new(Queue { queue, server, is_left: AtomicBool::new(false) })
        });
        Ok(WorkQueue(Local::new(runtime, queue.clone())))
    }

    /// Lets the receivers of tasks end, after the node has left the mesh.
    pub(crate) fn clear(&self) {
        for queue in std::mem::take(&mut *lock(&self.0)).into_values() {
            queue.is_left.store(true, Ordering::Relaxed);
            queue.server.send_replace(None);
        }
    }
}

/// A work queue.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct WorkQueue(Local<Arc<Queue>>);

#[pymethods]
impl WorkQueue {
    fn submit(&self, payload: Payload, timeout: Option<Seconds>) -> PyResult<Pending> {
        let queue = self.0.get()?.queue.clone();
        Ok(Pending::spawn(self.0.runtime(), async move {
            within(timeout, "the task was not done", queue.submit(payload.0)).await
        }))
    }

    /// Starts claiming tasks. After `stop`, the receiver yields the tasks that are already claimed, and ends.
    fn serve(&self, concurrency: Concurrency) -> PyResult<Receiver> {
        let queue = self.0.get()?;
        if queue.is_left.load(Ordering::Relaxed) {
            return Err(Failure::Left.into());
        }
        let (claimed, tasks) = mpsc::channel(concurrency.0.get());
        let is_first = queue.server.send_if_modified(|server| {
            let is_free = server.is_none();
            server.get_or_insert(claimed);
            is_free
        });
        if !is_first {
            return Err(
                Failure::invalid("this node already serves the queue: stop that listener first").into()
            );
        }
        Ok(Receiver::new(self.0.runtime(), Source::Tasks(tasks)))
    }

    fn stop(&self) {
        // A forked child must not stop an inherited queue.
        if let Ok(queue) = self.0.get() {
            queue.server.send_replace(None);
        }
    }
}

/// Applies each change of `server` to the library's queue, until the node leaves the mesh.
async fn follow_server(
    queue: peerchannel_work::WorkQueue,
    mut server: watch::Receiver<Option<mpsc::Sender<Task>>>,
) {
    while server.changed().await.is_ok() {
        let claimed = server.borrow_and_update().clone();
        let served = match claimed {
            Some(claimed) => {
                queue.serve(claimed.max_capacity(), move |task| run(task, claimed.clone())).await
            }
            None => queue.serve(0, |_| pending()).await,
        };
        if served.is_err() {
            return;
        }
    }
}

/// Forwards a task to Python, and returns its outcome.
async fn run(task: peerchannel_work::Task, claimed: mpsc::Sender<Task>) -> Outcome {
    let (task, ended) = Task::new(task);
    // If the receiver is closed, the task is dropped and `ended` fails.
    let _ = claimed.send(task).await;
    drop(claimed);
    if let Ok(outcome) = ended.await {
        return outcome;
    }
    tokio::time::sleep(INTERRUPTED_DELAY).await;
    Err("the worker was interrupted".into())
}

impl From<WorkError> for Failure {
    fn from(error: WorkError) -> Self {
        match error {
            WorkError::Left => Self::Left,
            WorkError::Publish(error) => error.into(),
            WorkError::Failed(_) => Self::new("TaskFailed", error),
            error => Self::new("WorkError", error),
        }
    }
}
