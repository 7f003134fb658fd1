//! A received message. Its attributes are converted on access, so a reader pays only for those it uses.

use std::borrow::Cow;
use std::time::UNIX_EPOCH;

use pyo3::prelude::*;
use pyo3::types::PyBytes;

/// The last second that a `datetime` can hold. The publisher chooses the timestamp.
const TIMESTAMP_MAX: f64 = 253_402_300_799.0;

/// Bytes of the payload that `repr` shows.
const REPR_BYTES_MAX: usize = 60;

/// One message of a channel. `str()` gives `name: text`, with control characters escaped.
#[pyclass(frozen, eq, module = "peerchannel")]
#[derive(PartialEq)]
pub(crate) struct Message(pub(crate) peerchannel::Message);

#[pymethods]
impl Message {
    /// The body.
    #[getter]
    fn payload(&self) -> &[u8] {
        &self.0.payload
    }

    /// The body as text. Invalid UTF-8 becomes U+FFFD.
    #[getter]
    fn text(&self) -> Cow<'_, str> {
        self.0.text()
    }

    /// The key it was published with; empty if none.
    #[getter]
    fn key(&self) -> &[u8] {
        &self.0.key
    }

    /// The channel it was published in.
    #[getter]
    fn channel(&self) -> &str {
        self.0.channel.as_str()
    }

    /// The publisher's node id.
    #[getter]
    fn sender(&self) -> String {
        self.0.from.to_string()
    }

    /// The publisher's display name: not unique, and empty if unknown.
    #[getter]
    fn sender_name(&self) -> &str {
        self.0.name.as_str()
    }

    /// Identifies the publisher's join. A later join has a higher epoch.
    #[getter]
    fn epoch(&self) -> u64 {
        self.0.epoch.get()
    }

    /// Its number within sender, epoch, channel and lane, from 1.
    #[getter]
    fn sequence(&self) -> u64 {
        self.0.sequence.get()
    }

    /// Only the reliable lane guarantees order and reports loss.
    #[getter]
    fn lane(&self) -> String {
        self.0.lane.to_string()
    }

    /// When it was published by the publisher's clock, like `time.time()`.
    #[getter]
    fn timestamp(&self) -> f64 {
        self.0.published.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64().min(TIMESTAMP_MAX)
    }

    /// Whether this node published it.
    #[getter]
    const fn own(&self) -> bool {
        self.0.own
    }

    /// Whether it was published before the subscription began.
    #[getter]
    const fn history(&self) -> bool {
        self.0.history
    }

    fn __str__(&self) -> String {
        self.0.to_string()
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let peerchannel::Message { channel, from, name, sequence, payload, .. } = &self.0;
        let sender = if name.as_str().is_empty() { from.short() } else { name.to_string() };
        let shown = PyBytes::new(py, &payload[..payload.len().min(REPR_BYTES_MAX)]).repr()?;
        let more = if payload.len() > REPR_BYTES_MAX { "..." } else { "" };
        Ok(format!("<Message {sequence} from {sender:?} in {:?}: {shown}{more}>", channel.as_str()))
    }
}
