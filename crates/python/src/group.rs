//! The Python classes for a worker in a consumer group and for its jobs.
//!
//! The library's `close` waits for the jobs that the application holds. A Python variable or traceback can
//! hold a job indefinitely, so closing a worker first fails its unfinished jobs.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};

use peerchannel::Mesh;
use peerchannel_work::{Group, GroupError, GroupStatus, Start, WorkerStatus};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use tokio::task::JoinSet;

use crate::arguments::{Count, Options, Seconds};
use crate::failure::Failure;
use crate::lock;
use crate::mesh::Joined;
use crate::message::Message;
use crate::pending::{Pending, within};
use crate::receiver::{Receiver, Source};
use crate::runtime::{Local, Runtime};
use crate::values::{ToPython, dict, value};

/// A job, or `None` once it has a result.
type Slot = Mutex<Option<peerchannel_work::Job>>;

/// The workers of one node that are not closed yet.
#[derive(Default)]
pub(crate) struct Consumers(Mutex<Vec<Arc<Worker>>>);

impl Consumers {
    fn insert(&self, worker: Arc<Worker>) {
        let mut workers = lock(&self.0);
        workers.retain(|worker| !worker.is_closed.load(Ordering::Relaxed));
        workers.push(worker);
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
    shared: Arc<Shared>,
    /// Whether the outcome of closing has been returned or logged.
    is_closed: AtomicBool,
}

/// What a worker shares with its stream of jobs.
struct Shared {
    // Locked by the stream until that is closed, and then by `Worker::close`.
    consumer: tokio::sync::Mutex<peerchannel_work::Consumer>,
    /// The jobs that Python has taken and may not have finished.
    taken: Mutex<Vec<Weak<Slot>>>,
}

impl Consumer {
    /// Starts a worker with the keyword arguments of Python's `consume`.
    pub(crate) fn join(
        runtime: &'static Runtime,
        joined: &Joined,
        name: String,
        options: &Options<'_>,
    ) -> PyResult<Self> {
        let group = configure(&joined.mesh, &name, options)?;
        let _context = runtime.enter();
        let consumer = group.join().map_err(Failure::invalid)?.into();
        let shared = Arc::new(Shared { consumer, taken: Mutex::default() });
        let jobs = Receiver::new(runtime, Source::Jobs(Jobs { shared: shared.clone(), next: None }));
        let worker = Arc::new(Worker { group: name, jobs, shared, is_closed: AtomicBool::new(false) });
        joined.consumers.insert(worker.clone());
        Ok(Self(Local::new(runtime, worker)))
    }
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
        // The lock is held only if the worker is closing, which stops it too.
        if let Ok(consumer) = self.shared.consumer.try_lock() {
            consumer.stop();
        }
    }

    /// Closes the worker. Only the first call to finish returns its error. Cancel safe.
    async fn close(&self) -> Result<(), GroupError> {
        self.stop();
        let taken = std::mem::take(&mut *lock(&self.shared.taken));
        for job in taken.iter().filter_map(Weak::upgrade).filter_map(|slot| lock(&slot).take()) {
            tracing::warn!(
                "a job of the group {:?} has failed, because its consumer was closed first",
                self.group
            );
            job.fail("the consumer was closed before the job was finished");
        }
        let outcome = self.shared.consumer.lock().await.close().await;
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

/// A worker's stream of jobs.
pub(crate) struct Jobs {
    shared: Arc<Shared>,
    // Retained between polls, because dropping the future would unregister its waker.
    next: Option<Pin<Box<dyn Future<Output = Option<peerchannel_work::Job>> + Send>>>,
}

impl Jobs {
    pub(crate) fn poll(&mut self, runtime: &'static Runtime, context: &mut Context<'_>) -> Poll<Option<Job>> {
        let next = self.next.get_or_insert_with(|| {
            let shared = self.shared.clone();
            Box::pin(async move { shared.consumer.lock().await.next_job().await })
        });
        let job = ready!(next.as_mut().poll(context));
        self.next = None;
        Poll::Ready(job.map(|job| {
            let (message, attempt) = (Message::from(&job), job.attempt);
            let slot = Arc::new(Mutex::new(Some(job)));
            let mut taken = lock(&self.shared.taken);
            taken.retain(|slot| slot.upgrade().is_some_and(|slot| lock(&slot).is_some()));
            taken.push(Arc::downgrade(&slot));
            Job { slot: Local::new(runtime, slot), message, attempt }
        }))
    }
}

/// A job of a consumer group. Dropping it without a result fails it.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Job {
    slot: Local<Arc<Slot>>,
    message: Message,
    #[pyo3(get)]
    attempt: u32,
}

#[pymethods]
impl Job {
    fn message(&self) -> Message {
        self.message.clone()
    }

    /// Returns `false` if the job already has a result.
    fn ack(&self) -> PyResult<bool> {
        let job = lock(self.slot.get()?).take();
        Ok(job.map(peerchannel_work::Job::ack).is_some())
    }

    /// Returns `false` if the job already has a result.
    fn fail(&self, reason: &str) -> PyResult<bool> {
        let job = lock(self.slot.get()?).take();
        Ok(job.map(|job| job.fail(reason)).is_some())
    }

    /// Returns `false` if the job already has a result.
    fn retry_after(&self, delay: Seconds, reason: &str) -> PyResult<bool> {
        let job = lock(self.slot.get()?).take();
        Ok(job.map(|job| job.retry_after(delay.0, reason)).is_some())
    }

    /// Returns `false` if the job already has a result.
    fn reject(&self, reason: &str) -> PyResult<bool> {
        let job = lock(self.slot.get()?).take();
        Ok(job.map(|job| job.reject(reason)).is_some())
    }

    /// Returns `false` if the job already has a result.
    fn release(&self) -> PyResult<bool> {
        let job = lock(self.slot.get()?).take();
        Ok(job.map(peerchannel_work::Job::release).is_some())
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
