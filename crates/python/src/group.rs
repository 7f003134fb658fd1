//! The Python class for a worker in a consumer group.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use peerchannel::Mesh;
use peerchannel_work::{Group, GroupError, GroupStatus, Start, WorkerStatus};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use tokio::task::JoinSet;

use crate::arguments::{Count, Options, Seconds};
use crate::failure::Failure;
use crate::job::SharedConsumer;
use crate::lock;
use crate::pending::{Pending, within};
use crate::receiver::{Receiver, Source};
use crate::runtime::{Local, Runtime};
use crate::values::{ToPython, dict, value};

/// The workers of one node that are not closed yet.
#[derive(Default)]
pub(crate) struct Consumers(Mutex<Vec<Arc<Worker>>>);

impl Consumers {
    /// Starts a worker with the keyword arguments of Python's `consume`.
    pub(crate) fn join(
        &self,
        runtime: &'static Runtime,
        mesh: &Mesh,
        name: String,
        options: &Options<'_>,
    ) -> PyResult<Consumer> {
        let group = configure(mesh, &name, options)?;
        let _context = runtime.enter();
        let shared = SharedConsumer::new(group.join().map_err(Failure::invalid)?);
        let jobs = Receiver::new(runtime, Source::Jobs(shared.jobs()));
        let worker = Arc::new(Worker { group: name, jobs, shared, is_closed: AtomicBool::new(false) });
        let mut workers = lock(&self.0);
        workers.retain(|worker| !worker.is_closed.load(Ordering::Relaxed));
        workers.push(worker.clone());
        Ok(Consumer(Local::new(runtime, worker)))
    }

    /// Closes all workers, and logs their errors. Cancel safe.
    pub(crate) async fn close(&self) {
        let workers = lock(&self.0).clone();
        let closing: JoinSet<()> = workers.into_iter().map(Worker::close_and_log).collect();
        closing.join_all().await;
    }
}

/// A worker in a consumer group. Dropping it closes the worker in the background.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Consumer(Local<Arc<Worker>>);

struct Worker {
    group: String,
    jobs: Receiver,
    shared: Arc<SharedConsumer>,
    /// Whether the outcome of closing has been returned or logged.
    is_closed: AtomicBool,
}

#[pymethods]
impl Consumer {
    fn jobs(&self) -> PyResult<Receiver> {
        Ok(self.0.get()?.jobs.share()?)
    }

    fn stop(&self) {
        // A forked child must not stop an inherited worker.
        if let Ok(worker) = self.0.get() {
            worker.stop();
        }
    }

    fn close(&self, timeout: Option<Seconds>) -> PyResult<Pending> {
        let worker = self.0.get()?.clone();
        Ok(Pending::spawn(self.0.runtime(), async move {
            within(timeout, "the results of the jobs were not saved", worker.close()).await
        }))
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        if let Ok(worker) = self.0.get() {
            let _context = self.0.runtime().enter();
            tokio::spawn(worker.clone().close_and_log());
        }
    }
}

impl Worker {
    fn stop(&self) {
        self.jobs.close();
        self.shared.stop();
    }

    /// Closes the worker. Only the first call to finish returns its error. Cancel safe.
    async fn close(&self) -> Result<(), GroupError> {
        self.stop();
        let outcome = self.shared.close(&self.group).await;
        if self.is_closed.swap(true, Ordering::Relaxed) { Ok(()) } else { outcome }
    }

    async fn close_and_log(self: Arc<Self>) {
        if let Err(error) = self.close().await {
            tracing::warn!("the consumer of the group {:?} did not close cleanly: {error}", self.group);
        }
    }
}

fn configure(mesh: &Mesh, name: &str, options: &Options<'_>) -> PyResult<Group> {
    let group = match (options.get::<String>("channel")?, options.get::<String>("pattern")?) {
        (Some(channel), None) => Group::new(mesh, name).channel(channel),
        (None, Some(pattern)) => Group::new(mesh, name).matching(pattern),
        _ => return Err(PyValueError::new_err("give exactly one of channel and pattern")),
    };
    let mut group = group
        .concurrency(options.required::<Count<_>>("concurrency")?.0)
        .attempts(options.required::<Count<_>>("attempts")?.0)
        .backoff(options.required::<Seconds>("backoff")?.0)
        .start(options.required::<StartArgument>("start")?.0);
    if let Some(channel) = options.get::<String>("dead_letters")? {
        group = group.dead_letters(channel);
    }
    if options.flag("require_archive")? {
        group = group.require_archive();
    }
    Ok(if options.flag("until_caught_up")? { group.until_caught_up() } else { group })
}

/// `"oldest"`, `"new"` or an age.
pub(crate) struct StartArgument(pub(crate) Start);

impl FromPyObject<'_, '_> for StartArgument {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        match object.extract::<String>().as_deref() {
            Ok("oldest") => Ok(Self(Start::Oldest)),
            Ok("new") => Ok(Self(Start::New)),
            Ok(other) => {
                Err(PyValueError::new_err(format!("expected \"oldest\", \"new\" or an age, not {other:?}")))
            }
            Err(_) => object.extract().map(|Seconds(age)| Self(Start::Since(age))),
        }
    }
}

impl ToPython for GroupStatus {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(
            py,
            GroupStatus {
                name: self.name,
                channel: self.channel,
                is_pattern: self.is_pattern,
                backlog: self.backlog.messages,
                backlog_exact: self.backlog.is_exact,
                workers: self.workers.to_python(py)?,
                acknowledged: self.acknowledged,
                retries: self.retries,
                dead_letters: self.dead_letters,
                dead_letter_channel: self.dead_letter_channel,
                lost: self.lost,
                is_paused: self.is_paused,
                scheduled: self.backlog.scheduled,
                oldest_age: self.backlog.oldest_age.as_secs_f64(),
            }
        )
    }
}

impl ToPython for WorkerStatus {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(
            py,
            WorkerStatus {
                node_id: self.node.to_string(),
                name: self.name.as_str(),
                concurrency: self.concurrency,
                running: self.running,
            }
        )
    }
}

impl From<GroupError> for Failure {
    fn from(error: GroupError) -> Self {
        if error == GroupError::Left { Self::Left } else { Self::coded("GroupError", error.code(), error) }
    }
}
