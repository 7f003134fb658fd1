//! The Python class for an operation in progress, which wraps a future that Python threads poll.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

use crate::arguments::Seconds;
use crate::failure::Failure;
use crate::lock;
use crate::runtime::{Local, Runtime};
use crate::values::ToPython;
use crate::wakeups::Wakeups;

/// Interval at which a blocked thread runs Python's signal handlers: short enough for Ctrl-C to feel
/// immediate.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

/// A deferred conversion of a result to a Python object, run once no lock is held.
type Outcome = Box<dyn FnOnce(Python<'_>) -> PyResult<Bound<'_, PyAny>>>;

type Operation = Pin<Box<dyn Future<Output = Outcome> + Send>>;

/// An operation in progress. Dropping it cancels the operation.
#[pyclass(frozen, generic, module = "peerchannel._native")]
pub(crate) struct Pending {
    // `None` once the operation has ended.
    operation: Local<Mutex<Option<Operation>>>,
}

impl Pending {
    /// Creates an operation that runs on the runtime's threads, whether or not it is polled.
    pub(crate) fn spawn<T: ToPython + Send + 'static>(
        runtime: &'static Runtime,
        future: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Self {
        Self::inline(runtime, runtime.spawn(future))
    }

    /// Creates an operation that advances only while it is polled.
    pub(crate) fn inline<T: ToPython + 'static>(
        runtime: &'static Runtime,
        future: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Self {
        let operation = async move {
            let result = future.await;
            let outcome: Outcome = Box::new(move |py| result?.to_python(py));
            outcome
        };
        Self { operation: Local::new(runtime, Mutex::new(Some(Box::pin(operation)))) }
    }

    fn advance(&self, waker: &Waker) -> PyResult<Poll<Outcome>> {
        let mut slot = lock(self.operation.get()?);
        let operation = slot.as_mut().ok_or_else(|| PyRuntimeError::new_err("the operation has ended"))?;
        let _context = self.operation.runtime().enter();
        let poll = operation.as_mut().poll(&mut Context::from_waker(waker));
        if poll.is_ready() {
            *slot = None;
        }
        Ok(poll)
    }
}

#[pymethods]
impl Pending {
    /// Polls the operation once. Returns the result if it is ready. Otherwise returns this `Pending` object,
    /// and later adds the object's `id()` to `wakeups` when the operation should be polled again.
    fn poll<'py>(slf: Bound<'py, Self>, wakeups: &Wakeups) -> PyResult<Bound<'py, PyAny>> {
        match slf.get().advance(&wakeups.waker(slf.as_ptr().addr()))? {
            Poll::Ready(outcome) => outcome(slf.py()),
            Poll::Pending => Ok(slf.into_any()),
        }
    }

    /// Blocks without the GIL until there is a result, or a signal handler raises.
    pub(crate) fn wait<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        loop {
            if let Poll::Ready(outcome) = self.advance(&waker)? {
                return outcome(py);
            }
            py.detach(|| thread::park_timeout(SIGNAL_INTERVAL));
            py.check_signals().inspect_err(|_| self.cancel())?;
        }
    }

    /// Cancels the operation immediately, since a traceback may keep this object alive for a long time.
    fn cancel(&self) {
        if let Ok(operation) = self.operation.get() {
            let _context = self.operation.runtime().enter();
            *lock(operation) = None;
        }
    }
}

/// Awaits `future` for at most `limit`, if there is a limit. On timeout, fails with `TimedOut` and the
/// message "`what` within N s".
pub(crate) async fn within<T, E: Into<Failure>>(
    limit: Option<Seconds>,
    what: &str,
    future: impl Future<Output = Result<T, E>>,
) -> Result<T, Failure> {
    let Some(limit) = limit else { return future.await.map_err(Into::into) };
    match tokio::time::timeout(limit.0, future).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(timed_out(what, limit)),
    }
}

/// Returns a `TimedOut` with the message "`what` within N s".
pub(crate) fn timed_out(what: &str, Seconds(limit): Seconds) -> Failure {
    Failure::new("TimedOut", format!("{what} within {} s", limit.as_secs_f64()))
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
