//! The Python class that manages a consumer group.

use std::time::{SystemTime, UNIX_EPOCH};

use peerchannel::Mesh;
use peerchannel_work::{DeadLetter, DeadLetters, Group, GroupError, Letters, Start};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

use crate::arguments::{Count, Seconds};
use crate::failure::Failure;
use crate::group::StartArgument;
use crate::headers;
use crate::pending::{Pending, within};
use crate::runtime::{Local, Runtime};
use crate::subscription::Since;
use crate::values::{ToPython, converted_by_pyo3, dict, value};

#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct GroupAdmin(Local<peerchannel_work::GroupAdmin>);

converted_by_pyo3!(GroupAdmin);

impl GroupAdmin {
    pub(crate) async fn find(
        runtime: &'static Runtime,
        mesh: &Mesh,
        name: String,
        channel: Option<String>,
        pattern: Option<String>,
    ) -> Result<Self, Failure> {
        let group = match (channel, pattern) {
            (None, None) => Group::new(mesh, name),
            (Some(channel), None) => Group::new(mesh, name).channel(channel),
            (None, Some(pattern)) => Group::new(mesh, name).matching(pattern),
            (Some(_), Some(_)) => return Err(Failure::invalid("give at most one of channel and pattern")),
        };
        Ok(Self(Local::new(runtime, group.admin().await?)))
    }

    fn spawn<T, F>(
        &self,
        timeout: Option<Seconds>,
        operation: impl FnOnce(peerchannel_work::GroupAdmin) -> F,
    ) -> PyResult<Pending>
    where
        T: ToPython + Send + 'static,
        F: Future<Output = Result<T, GroupError>> + Send + 'static,
    {
        let operation = operation(self.0.get()?.clone());
        Ok(Pending::spawn(
            self.0.runtime(),
            within(timeout, "the group's archives did not answer", operation),
        ))
    }
}

#[pymethods]
impl GroupAdmin {
    fn status(&self, max_backlog: Count<u64>, timeout: Option<Seconds>) -> PyResult<Pending> {
        self.spawn(timeout, async move |admin| admin.status(max_backlog.0).await)
    }

    fn pause(&self, timeout: Option<Seconds>) -> PyResult<Pending> {
        self.spawn(timeout, async |admin| admin.pause().await)
    }

    fn resume(&self, timeout: Option<Seconds>) -> PyResult<Pending> {
        self.spawn(timeout, async |admin| admin.resume().await)
    }

    fn reset(&self, start: &Bound<'_, PyAny>, timeout: Option<Seconds>) -> PyResult<Pending> {
        let start = match start.extract() {
            Ok(Since::Time(time)) => {
                Start::Since(time.elapsed().map_err(|_| Failure::invalid("start is in the future"))?)
            }
            _ => start.extract::<StartArgument>()?.0,
        };
        self.spawn(timeout, async move |admin| admin.reset(start).await)
    }

    fn delete(&self, timeout: Option<Seconds>) -> PyResult<Pending> {
        self.spawn(timeout, async |admin| admin.delete().await)
    }

    fn dead_letters(&self, limit: Count<usize>, timeout: Option<Seconds>) -> PyResult<Pending> {
        self.spawn(timeout, async move |admin| admin.dead_letters(limit.0).await)
    }

    fn retry_dead_letters(
        &self,
        letters: Option<Vec<String>>,
        timeout: Option<Seconds>,
    ) -> PyResult<Pending> {
        let letters = letters.map_or(Letters::All, Letters::Named);
        self.spawn(timeout, async |admin| Ok(admin.retry_dead_letters(letters).await?.count))
    }

    fn drop_dead_letters(&self, letters: Option<Vec<String>>, timeout: Option<Seconds>) -> PyResult<Pending> {
        let letters = letters.map_or(Letters::All, Letters::Named);
        self.spawn(timeout, async |admin| Ok(admin.drop_dead_letters(letters).await?.count))
    }
}

impl ToPython for DeadLetters {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(py, DeadLetters { letters: self.letters.to_python(py)?, total: self.total })
    }
}

impl ToPython for DeadLetter {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        value!(
            py,
            DeadLetter {
                letter: self.letter,
                reason: self.reason,
                attempts: self.attempts,
                failed: seconds(self.failed),
                can_retry: self.can_retry,
                channel: self.channel.as_str(),
                node_id: self.from.to_string(),
                epoch: self.epoch.get(),
                sequence: self.sequence.get(),
                published: seconds(self.published),
                key: PyBytes::new(py, &self.key),
                id: self.id,
                header_items: headers::to_pairs(&self.headers),
                payload: PyBytes::new(py, &self.payload),
            }
        )
    }
}
