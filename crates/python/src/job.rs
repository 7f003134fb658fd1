//! The Python class for a job of a consumer group, and a worker's stream of them.
//!
//! The library's `close` waits for the jobs that the application holds. A Python variable or traceback can
//! hold a job indefinitely, so closing a worker first fails its unfinished jobs.

use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};

use peerchannel_work::{Consumer, GroupError};
use pyo3::prelude::*;

use crate::arguments::Seconds;
use crate::lock;
use crate::message::Message;
use crate::runtime::{Local, Runtime};
use crate::values::converted_by_pyo3;

/// A job, or `None` once it has a result.
type Slot = Mutex<Option<peerchannel_work::Job>>;

/// The library's consumer, which a worker shares with its stream of jobs.
pub(crate) struct SharedConsumer {
    // Locked by the stream until that is closed, and then by `close`.
    consumer: tokio::sync::Mutex<Consumer>,
    /// The jobs that Python has taken and may not have finished.
    taken: Mutex<Vec<Weak<Slot>>>,
}

impl SharedConsumer {
    pub(crate) fn new(consumer: Consumer) -> Arc<Self> {
        Arc::new(Self { consumer: consumer.into(), taken: Mutex::default() })
    }

    pub(crate) fn jobs(self: &Arc<Self>) -> Jobs {
        Jobs { shared: self.clone(), next: None }
    }

    /// Takes no more jobs. Close the stream first.
    pub(crate) fn stop(&self) {
        // The lock is held only if the worker is closing, which stops it too.
        if let Ok(consumer) = self.consumer.try_lock() {
            consumer.stop();
        }
    }

    /// Fails the unfinished jobs of `group`, and closes the consumer. Cancel safe.
    pub(crate) async fn close(&self, group: &str) -> Result<(), GroupError> {
        let taken = std::mem::take(&mut *lock(&self.taken));
        for job in taken.iter().filter_map(Weak::upgrade).filter_map(|slot| lock(&slot).take()) {
            tracing::warn!("a job of the group {group:?} has failed, because its consumer was closed first");
            job.fail("the consumer was closed before the job was finished");
        }
        self.consumer.lock().await.close().await
    }
}

/// A worker's stream of jobs.
pub(crate) struct Jobs {
    shared: Arc<SharedConsumer>,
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

converted_by_pyo3!(Job);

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
