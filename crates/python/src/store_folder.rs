//! Python bindings for inspecting and maintaining the folder of a message store. The operations run on the
//! calling thread, without the GIL.

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use peerchannel::channel::PatternHint;
use peerchannel::store::{self, StoredMessage};
use peerchannel::{ChannelName, ChannelPattern, Channels, StoreError};
use pyo3::prelude::*;

use crate::arguments::Seconds;
use crate::failure::Failure;
use crate::values::ToPython;

/// Number of messages exported each time the GIL is acquired. Acquiring it can take 5 ms when another thread
/// is busy.
const CHUNK_MESSAGES: usize = 1024;

/// Total payload size, in bytes, at which a chunk of exported messages is handed to Python before it is full.
/// This bounds the chunk's memory.
const CHUNK_BYTES: usize = 1 << 20;

/// The folder of a store.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct StoreFolder(store::StoreFolder);

#[pymethods]
impl StoreFolder {
    #[new]
    fn new(py: Python<'_>, path: PathBuf) -> PyResult<Self> {
        detached(py, || store::StoreFolder::open(path)).map(Self)
    }

    fn contents<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        detached(py, || self.0.contents())?.to_python(py)
    }

    fn verify<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        detached(py, || self.0.verify(|_| ()))?.to_python(py)
    }

    fn export<'py>(
        &self,
        py: Python<'py>,
        callback: Py<PyAny>,
        channel: Option<&str>,
        pattern: Option<&str>,
        latest: bool,
    ) -> PyResult<Bound<'py, PyAny>> {
        let channels = selection(py, channel, pattern)?.unwrap_or(Channels::All);
        let (mut chunk, mut outcome) = (Chunk { callback, messages: Vec::new(), bytes: 0 }, Ok(()));
        let sink = |message, _| {
            outcome = chunk.push(message);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let tally = detached(py, || {
            if latest { self.0.export_values(&channels, sink) } else { self.0.export(&channels, sink) }
        });
        outcome?;
        chunk.deliver(py)?;
        tally?.to_python(py)
    }

    fn back_up<'py>(&self, py: Python<'py>, target: PathBuf) -> PyResult<Bound<'py, PyAny>> {
        detached(py, || self.0.back_up(target, |_| ()))?.to_python(py)
    }

    fn purge<'py>(
        &self,
        py: Python<'py>,
        channel: Option<&str>,
        pattern: Option<&str>,
        before: Option<Seconds>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let channels = selection(py, channel, pattern)?
            .ok_or_else(|| Failure::invalid("purge needs channel= or pattern="))?;
        let before = before.map(|Seconds(since_epoch)| UNIX_EPOCH + since_epoch);
        detached(py, || self.0.purge(&channels, before, |_| ()))?.to_python(py)
    }

    fn acknowledge_loss(&self, py: Python<'_>) -> PyResult<()> {
        detached(py, || self.0.acknowledge_loss())
    }
}

/// Exported messages that are buffered until the GIL is next acquired.
struct Chunk {
    callback: Py<PyAny>,
    messages: Vec<StoredMessage>,
    bytes: usize,
}

impl Chunk {
    fn push(&mut self, message: StoredMessage) -> PyResult<()> {
        self.bytes += message.payload.len();
        self.messages.push(message);
        if self.messages.len() < CHUNK_MESSAGES && self.bytes < CHUNK_BYTES {
            return Ok(());
        }
        Python::attach(|py| self.deliver(py))
    }

    fn deliver(&mut self, py: Python<'_>) -> PyResult<()> {
        self.bytes = 0;
        for message in self.messages.drain(..) {
            self.callback.call1(py, (message.to_python(py)?,))?;
        }
        py.check_signals()
    }
}

fn detached<T: Send>(py: Python<'_>, call: impl FnOnce() -> Result<T, StoreError> + Send) -> PyResult<T> {
    py.detach(call).map_err(|error| Failure::from(error).into())
}

fn selection(py: Python<'_>, channel: Option<&str>, pattern: Option<&str>) -> PyResult<Option<Channels>> {
    let written = match (channel, pattern) {
        (None, None) => return Ok(None),
        (Some(name), None) => Channels::One(ChannelName::new(name).map_err(Failure::invalid)?),
        (None, Some(pattern)) => Channels::Matching(ChannelPattern::new(pattern).map_err(Failure::invalid)?),
        (Some(_), Some(_)) => {
            return Err(Failure::invalid("channel= cannot be combined with pattern=").into());
        }
    };
    if let Some(hint) = PatternHint::of(&written) {
        // The library's log is forwarded only once a mesh was joined.
        let logger = py.import("logging")?.call_method1("getLogger", ("peerchannel",))?;
        logger.call_method1("warning", ("%s", hint.to_string()))?;
    }
    Ok(Some(if let Channels::One(name) = written { Channels::named(name) } else { written }))
}
