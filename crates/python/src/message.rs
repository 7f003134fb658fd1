//! The Python class for a received message. Its attributes are converted on access, so a reader pays only for
//! those it uses.

use std::borrow::Cow;
use std::hash::{Hash, Hasher};
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerchannel::{Bytes, ChannelName, Lane, MemberName, NodeId, Printable};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyType};

use crate::arguments::Payload;
use crate::failure::Failure;
use crate::guard::Guard;
use crate::headers;

/// The largest timestamp that a `datetime` can hold, in seconds. A publisher can send any value.
const TIMESTAMP_MAX: f64 = 253_402_300_799.0;

/// Maximum number of payload bytes that `repr` shows.
const REPR_BYTES_MAX: usize = 60;

/// One message of a channel. `str()` gives `name: text`, with control characters escaped.
// This copies the library's type instead of wrapping it, since `pickle` could not construct that type.
#[pyclass(frozen, eq, hash, module = "peerchannel")]
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Message {
    channel: ChannelName,
    from: NodeId,
    name: MemberName,
    epoch: u64,
    sequence: u64,
    lane: Lane,
    published: SystemTime,
    key: Bytes,
    payload: Bytes,
    own: bool,
    history: bool,
    id: Option<String>,
    headers: Vec<(String, String)>,
    guard: GuardSlot,
}

/// Holds the guard of one Python object. It is not part of the message's value, so a clone has none.
#[derive(Default)]
struct GuardSlot(OnceLock<Guard>);

impl Clone for GuardSlot {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for GuardSlot {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for GuardSlot {}

impl Hash for GuardSlot {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// The pickled form of a [`Message`]: its fields up to `history` in declaration order, with the publish time
/// in milliseconds. The id and the headers are separate arguments, which older pickles lack.
type Pickled<B> = (String, String, String, u64, u64, String, u64, B, B, bool, bool);

/// The result of `__reduce__` for `pickle`: a function that restores a message, and the arguments to call it
/// with.
type Reduced<'py, 'a> = (Bound<'py, PyAny>, (Pickled<&'a [u8]>, Option<&'a str>, Vec<(String, String)>));

impl From<peerchannel::Message> for Message {
    fn from(message: peerchannel::Message) -> Self {
        Self {
            id: message.id().map(str::to_owned),
            headers: headers::to_pairs(&message.headers),
            channel: message.channel,
            from: message.from,
            name: message.name,
            epoch: message.epoch.get(),
            sequence: message.sequence.get(),
            lane: message.lane,
            published: message.published,
            key: message.key,
            payload: message.payload,
            own: message.own,
            history: message.history,
            guard: GuardSlot::default(),
        }
    }
}

/// A job does not record `own` and `history`, and Python's `Job` does not show them.
impl From<&peerchannel_work::Job> for Message {
    fn from(job: &peerchannel_work::Job) -> Self {
        Self {
            id: job.id.clone(),
            headers: headers::to_pairs(&job.headers),
            channel: job.channel.clone(),
            from: job.from,
            name: job.name.clone(),
            epoch: job.epoch.get(),
            sequence: job.sequence.get(),
            lane: Lane::Reliable,
            published: job.published,
            key: job.key.clone(),
            payload: job.payload.clone(),
            own: false,
            history: false,
            guard: GuardSlot::default(),
        }
    }
}

impl Message {
    pub(crate) fn set_guard(&self, guard: Guard) {
        self.guard.0.get_or_init(|| guard);
    }

    fn author(&self) -> String {
        if self.name.as_str().is_empty() { self.from.short() } else { self.name.as_str().to_owned() }
    }

    fn since_1970(&self) -> Duration {
        self.published.duration_since(UNIX_EPOCH).unwrap_or_default()
    }
}

#[pymethods]
impl Message {
    /// The payload as bytes.
    #[getter]
    fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// The payload as text. Invalid UTF-8 becomes U+FFFD.
    #[getter]
    fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.payload)
    }

    /// The message's key; empty if it has none.
    #[getter]
    fn key(&self) -> &[u8] {
        &self.key
    }

    /// The id that the publisher gave the message, if any.
    #[getter]
    fn id(&self) -> Option<&str> {
        self.id.as_deref()
    }

    /// The headers, as a new dictionary. It has the first value of a repeated name.
    #[getter]
    fn headers<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        headers::to_dict(py, &self.headers)
    }

    /// All headers as pairs of a name and a value, in their order.
    #[getter]
    fn header_items(&self) -> Vec<(String, String)> {
        self.headers.clone()
    }

    /// The channel in which the message was published.
    #[getter]
    fn channel(&self) -> &str {
        self.channel.as_str()
    }

    /// The publisher's node id.
    #[getter]
    fn sender(&self) -> String {
        self.from.to_string()
    }

    /// The publisher's display name: not unique, and empty if unknown.
    #[getter]
    fn sender_name(&self) -> &str {
        self.name.as_str()
    }

    /// Identifies the publisher's join. A later join has a higher epoch.
    #[getter]
    const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The sequence number within sender, epoch, channel and lane, from 1.
    #[getter]
    const fn sequence(&self) -> u64 {
        self.sequence
    }

    /// The kind of message: reliable, local or volatile. Only the reliable lane guarantees order and reports
    /// loss.
    #[getter]
    fn lane(&self) -> String {
        self.lane.to_string()
    }

    /// The publish time on the publisher's clock, like `time.time()`.
    #[getter]
    fn timestamp(&self) -> f64 {
        self.since_1970().as_secs_f64().min(TIMESTAMP_MAX)
    }

    /// The publish time on the publisher's clock, as a `datetime` in UTC.
    #[getter]
    fn published<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let module = py.import("datetime")?;
        module.getattr("datetime")?.call_method1("fromtimestamp", (self.timestamp(), module.getattr("UTC")?))
    }

    /// Whether this node published the message.
    #[getter]
    const fn own(&self) -> bool {
        self.own
    }

    /// Whether the message was published before the subscription began.
    #[getter]
    const fn history(&self) -> bool {
        self.history
    }

    fn __str__(&self) -> String {
        format!("{}: {}", Printable(&self.author()), Printable(&self.text()))
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let Self { channel, sequence, payload, .. } = self;
        let sender = self.author();
        let shown = PyBytes::new(py, &payload[..payload.len().min(REPR_BYTES_MAX)]).repr()?;
        let more = if payload.len() > REPR_BYTES_MAX { "..." } else { "" };
        Ok(format!("<Message {sequence} from {sender:?} in {:?}: {shown}{more}>", channel.as_str()))
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Reduced<'py, '_>> {
        let fields = (
            self.channel().to_owned(),
            self.sender(),
            self.sender_name().to_owned(),
            self.epoch,
            self.sequence,
            self.lane(),
            u64::try_from(self.since_1970().as_millis()).unwrap_or(u64::MAX),
            self.key(),
            self.payload(),
            self.own,
            self.history,
        );
        Ok((py.get_type::<Self>().getattr("_unpickle")?, (fields, self.id(), self.header_items())))
    }

    #[classmethod]
    #[pyo3(signature = (fields, id = None, headers = Vec::new()))]
    fn _unpickle(
        _class: &Bound<'_, PyType>,
        fields: Pickled<Payload>,
        id: Option<String>,
        headers: Vec<(String, String)>,
    ) -> Result<Self, Failure> {
        let (channel, from, name, epoch, sequence, lane, published_ms, key, payload, own, history) = fields;
        let known =
            [Lane::Reliable, Lane::Local, Lane::Volatile].into_iter().find(|known| known.to_string() == lane);
        let published = UNIX_EPOCH.checked_add(Duration::from_millis(published_ms));
        Ok(Self {
            channel: ChannelName::new(&channel).map_err(Failure::invalid)?,
            from: from.parse().map_err(Failure::invalid)?,
            name: MemberName::new(&name).map_err(Failure::invalid)?,
            epoch,
            sequence,
            lane: known.ok_or_else(|| Failure::invalid(format!("{lane:?} is not a lane")))?,
            published: published.ok_or_else(|| Failure::invalid("the timestamp is out of range"))?,
            key: key.0,
            payload: payload.0,
            own,
            history,
            id,
            headers,
            guard: GuardSlot::default(),
        })
    }
}
