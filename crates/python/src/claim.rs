//! The Python class for a task of a work queue that this node has claimed.

use std::sync::Mutex;

use peerchannel_work::Outcome;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use tokio::sync::oneshot;

use crate::arguments::Payload;
use crate::lock;
use crate::runtime::{Local, Runtime};
use crate::values::{converted_by_pyo3, dict, value};

/// A task on its way to Python.
pub(crate) struct Task {
    task: peerchannel_work::Task,
    outcome: oneshot::Sender<Outcome>,
}

impl Task {
    /// Also returns the receiver of the outcome that Python gives it.
    pub(crate) fn new(task: peerchannel_work::Task) -> (Self, oneshot::Receiver<Outcome>) {
        let (outcome, ended) = oneshot::channel();
        (Self { task, outcome }, ended)
    }
}

/// This node's claim on a task.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Claim {
    task: peerchannel_work::Task,
    // `None` once the claim has ended.
    outcome: Local<Mutex<Option<oneshot::Sender<Outcome>>>>,
}

converted_by_pyo3!(Claim);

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
