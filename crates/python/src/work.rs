//! The Python classes for a work queue and for a task that this node has claimed.
//!
//! The library calls a function for each task. That function cannot run Python code, so it forwards the task
//! to a [`Receiver`] and waits for the outcome.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerchannel::{ChannelName, Mesh};
use peerchannel_work::{Outcome, WorkError};
use pyo3::prelude::*;
use pyo3::types::PyDict;
use tokio::sync::{mpsc, oneshot, watch};

use crate::arguments::{Concurrency, Payload, Seconds};
use crate::failure::Failure;
use crate::lock;
use crate::mesh::Joined;
use crate::pending::{Pending, within};
use crate::receiver::{Receiver, Source};
use crate::runtime::{Local, Runtime};
use crate::values::{dict, value};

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
}

impl Queues {
    /// Must be called within the runtime.
    fn open(&self, mesh: &Mesh, channel: ChannelName) -> Arc<Queue> {
        let mut queues = lock(&self.0);
        let queue = queues.entry(channel).or_insert_with_key(|channel| {
            let (queue, server) =
                (peerchannel_work::WorkQueue::new(mesh, channel.as_str()), watch::Sender::new(None));
            tokio::spawn(follow_server(queue.clone(), server.subscribe()));
            Arc::new(Queue { queue, server })
        });
        queue.clone()
    }

    /// Lets the receivers of tasks end, after the node has left the mesh.
    pub(crate) fn clear(&self) {
        for queue in std::mem::take(&mut *lock(&self.0)).into_values() {
            queue.server.send_replace(None);
        }
    }
}

/// A work queue.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct WorkQueue(Local<(Arc<Joined>, Arc<Queue>)>);

impl WorkQueue {
    pub(crate) fn open(
        runtime: &'static Runtime,
        joined: Arc<Joined>,
        channel: &str,
    ) -> Result<Self, Failure> {
        let channel = joined.mesh.channel(channel).name().map_err(Failure::invalid)?.clone();
        let _context = runtime.enter();
        let queue = joined.queues.open(&joined.mesh, channel);
        Ok(Self(Local::new(runtime, (joined, queue))))
    }
}

#[pymethods]
impl WorkQueue {
    fn submit(&self, payload: Payload, timeout: Option<Seconds>) -> PyResult<Pending> {
        let queue = self.0.get()?.1.queue.clone();
        Ok(Pending::spawn(self.0.runtime(), async move {
            within(timeout, "the task was not done", queue.submit(payload.0)).await
        }))
    }

    /// Starts claiming tasks. After `stop`, the receiver yields the tasks that are already claimed, and ends.
    fn serve(&self, concurrency: Concurrency) -> PyResult<Receiver> {
        let (joined, queue) = self.0.get()?;
        joined.check_not_left()?;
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
        if let Ok((_, queue)) = self.0.get() {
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
    let (outcome, ended) = oneshot::channel();
    // If the receiver is closed, the task is dropped and `ended` fails.
    let _ = claimed.send(Task { task, outcome }).await;
    drop(claimed);
    if let Ok(outcome) = ended.await {
        return outcome;
    }
    tokio::time::sleep(INTERRUPTED_DELAY).await;
    Err("the worker was interrupted".into())
}

/// A task on its way to Python.
pub(crate) struct Task {
    task: peerchannel_work::Task,
    outcome: oneshot::Sender<Outcome>,
}

/// This node's claim on a task.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Claim {
    task: peerchannel_work::Task,
    // `None` once the claim has ended.
    outcome: Local<Mutex<Option<oneshot::Sender<Outcome>>>>,
}

impl Claim {
    pub(crate) fn new(runtime: &'static Runtime, Task { task, outcome }: Task) -> Self {
        Self { task, outcome: Local::new(runtime, Mutex::new(Some(outcome))) }
    }

    fn end(&self, outcome: Outcome) -> PyResult<()> {
        if let Some(sender) = lock(self.outcome.get()?).take() {
            // This fails if another worker has taken the task over, and its outcome then counts.
            let _ = sender.send(outcome);
        }
        Ok(())
    }
}

#[pymethods]
impl Claim {
    /// Returns the task, or `None` if another worker has taken it over.
    fn task<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        if lock(self.outcome.get()?).as_ref().is_none_or(oneshot::Sender::is_closed) {
            return Ok(None);
        }
        let peerchannel_work::Task { id, attempt, from, payload, .. } = &self.task;
        value!(
            py,
            Task { id: id.to_string(), attempt: attempt, sender: from.to_string(), payload: &**payload }
        )
        .map(Some)
    }

    fn complete(&self, result: Payload) -> PyResult<()> {
        self.end(Ok(result.0))
    }

    fn fail(&self, reason: String) -> PyResult<()> {
        self.end(Err(reason.into()))
    }

    /// Ends the claim without an outcome, unless it has ended.
    fn abandon(&self) -> PyResult<()> {
        lock(self.outcome.get()?).take();
        Ok(())
    }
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
