//! The Python classes for a channel and for the receipt of a published message.

use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime};

use peerchannel::Bytes;
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use tokio::time::Instant;

use crate::arena::Arena;
use crate::arguments::{Buffer, Concurrency, Count, Options, Payload, Seconds};
use crate::failure::Failure;
use crate::headers::HeadersArgument;
use crate::joined::Joined;
use crate::lock;
use crate::members::Recipient;
use crate::pending::{Pending, within};
use crate::receiver::{Receiver, Source};
use crate::reply;
use crate::runtime::{Local, Runtime};
use crate::subscription::Since;
use crate::values::converted_by_pyo3;

/// How long `publish` waits for a first neighbor when the buffer for messages published offline is full. It
/// equals the library's default connect timeout.
const NEIGHBOR_WAIT: Duration = Duration::from_secs(10);

/// A channel of a mesh.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Channel(Local<Arc<Shared>>);

struct Shared {
    joined: Arc<Joined>,
    channel: peerchannel::Channel,
    arena: Mutex<Arena>,
}

impl Channel {
    pub(crate) fn new(
        runtime: &'static Runtime,
        joined: Arc<Joined>,
        channel: peerchannel::Channel,
    ) -> Result<Self, Failure> {
        channel.name().map_err(Failure::invalid)?;
        Ok(Self(Local::new(runtime, Arc::new(Shared { joined, channel, arena: Mutex::default() }))))
    }
}

#[pymethods]
impl Channel {
    /// Publishes a message. Returns a `Published` if the mesh accepts the message at once. Otherwise returns
    /// a `Pending` that resolves to the `Published`.
    #[expect(clippy::needless_pass_by_value, reason = "PyO3 extracts arguments by value")]
    #[expect(clippy::too_many_arguments, reason = "a dictionary of options would slow down every message")]
    fn publish<'py>(
        &self,
        py: Python<'py>,
        payload: Buffer<'py>,
        key: Option<Payload>,
        id: Option<&str>,
        headers: Option<HeadersArgument>,
        due: Option<Since>,
        timeout: Option<Seconds>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (shared, runtime) = (self.0.get()?, self.0.runtime());
        let (key, payload) = (key.unwrap_or_default().0, payload.as_bytes()?);
        let is_plain = key.is_empty() && id.is_none() && headers.is_none() && due.is_none();
        let payload = if is_plain {
            // Fast path, which needs neither a future nor the runtime. Keyed values skip it, since they may
            // have to wait for their timestamp, and `publish_now` takes no id or headers.
            let payload = lock(&shared.arena).copy(payload);
            // The general path reports any error.
            if let Ok(Some(published)) = shared.channel.publish_now(&key, &payload) {
                return Published::new(runtime, published).into_bound_py_any(py);
            }
            payload
        } else {
            Bytes::copy_from_slice(payload)
        };
        let mut message = shared.channel.message(payload).key(key).wait_online(NEIGHBOR_WAIT);
        if let Some(id) = id {
            message = message.id(id);
        }
        if let Some(HeadersArgument(headers)) = headers {
            message = message.headers(headers);
        }
        match due {
            Some(Since::Time(time)) => message = message.due(time),
            Some(Since::Age(delay)) => {
                let time = SystemTime::now().checked_add(delay);
                message = message.due(time.ok_or_else(|| Failure::invalid("due is too far in the future"))?);
            }
            None => {}
        }
        let mut publishing =
            Box::pin(async move { Ok::<_, Failure>(Published::new(runtime, message.await?)) });
        // Poll once now, so that this call joins the channel's queue in call order.
        let first = {
            let _context = runtime.enter();
            publishing.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        };
        match first {
            Poll::Ready(published) => published?.into_bound_py_any(py),
            Poll::Pending => {
                let limited = within(timeout, "the message was not accepted", publishing);
                Pending::spawn(runtime, limited).into_bound_py_any(py)
            }
        }
    }

    fn publish_volatile(&self, payload: Payload, key: Option<Payload>) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        Ok(Pending::inline(self.0.runtime(), async move {
            shared.channel.publish_volatile(key.unwrap_or_default().0, payload.0).await?;
            Ok(())
        }))
    }

    fn subscribe<'py>(&self, py: Python<'py>, options: Bound<'_, PyDict>) -> PyResult<Bound<'py, PyAny>> {
        let shared = self.0.get()?;
        shared.joined.check_not_left()?;
        let name = shared.channel.name().map_err(Failure::invalid)?.clone();
        shared.channel.rights().check_read(&peerchannel::Channels::One(name)).map_err(Failure::from)?;
        Receiver::subscribe(py, self.0.runtime(), shared.channel.subscribe(), &Options(options))
    }

    fn request(
        &self,
        payload: Payload,
        to: Option<Recipient>,
        no_failover: bool,
        timeout: Option<Seconds>,
    ) -> PyResult<Pending> {
        let (shared, limit) = (self.0.get()?.clone(), Seconds::or_max(timeout));
        Ok(Pending::spawn(self.0.runtime(), async move {
            let reply = if let Some(to) = to {
                let began = Instant::now();
                let from = to.resolve(&shared.joined.mesh, timeout).await?;
                let rest = limit.saturating_sub(began.elapsed());
                let request = shared.channel.request(from, payload.0).wait_members().within(rest);
                request.await.map(|body| reply::Reply { from, body })
            } else {
                let request = shared.channel.request_any(payload.0).wait_members().within(limit);
                let request = if no_failover { request.no_failover() } else { request };
                request.await.map(reply::Reply::from)
            };
            reply.map_err(|error| reply::failure(error, limit))
        }))
    }

    fn request_all(
        &self,
        payload: Payload,
        quorum: Option<Count<usize>>,
        timeout: Option<Seconds>,
    ) -> PyResult<Pending> {
        let (shared, limit) = (self.0.get()?.clone(), Seconds::or_max(timeout));
        Ok(Pending::spawn(self.0.runtime(), async move {
            let request = shared.channel.request_all(payload.0).wait_members().within(limit);
            Ok(match quorum {
                Some(Count(quorum)) => request.quorum(quorum).await?,
                None => request.await?,
            })
        }))
    }

    fn requests(&self, concurrency: Option<Concurrency>) -> PyResult<Receiver> {
        let Shared { joined, channel, .. } = &**self.0.get()?;
        joined.check_not_left()?;
        channel.rights().check_exchange(channel.name().map_err(Failure::invalid)?).map_err(Failure::from)?;
        let mut requests = channel.requests();
        if let Some(Concurrency(limit)) = concurrency {
            requests = requests.concurrency(limit.get());
        }
        Ok(Receiver::new(self.0.runtime(), Source::Requests(requests, joined.answers.clone())))
    }
}

/// The receipt for an accepted message.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Published {
    message: Local<peerchannel::Published>,
    #[pyo3(get)]
    epoch: u64,
    #[pyo3(get)]
    sequence: u64,
}

converted_by_pyo3!(Published);

impl Published {
    fn new(runtime: &'static Runtime, message: peerchannel::Published) -> Self {
        let (epoch, sequence) = (message.epoch.get(), message.sequence.get());
        Self { message: Local::new(runtime, message), epoch, sequence }
    }
}

#[pymethods]
impl Published {
    fn committed(&self, timeout: Option<Seconds>) -> PyResult<Pending> {
        let message = self.message.get()?.clone();
        Ok(Pending::inline(self.message.runtime(), async move {
            within(timeout, "no member acknowledged the message", message.committed()).await
        }))
    }

    fn delivered(&self, timeout: Option<Seconds>) -> PyResult<Pending> {
        let (message, limit) = (self.message.get()?.clone(), Seconds::or_max(timeout));
        Ok(Pending::spawn(self.message.runtime(), async move { Ok(message.delivered_within(limit).await?) }))
    }

    fn stored(&self, copies: Count<usize>, timeout: Option<Seconds>) -> PyResult<Pending> {
        let (message, limit) = (self.message.get()?.clone(), timeout.map_or(Duration::MAX, |limit| limit.0));
        Ok(Pending::spawn(self.message.runtime(), async move {
            Ok(message.stored_within(copies.0, limit).await?)
        }))
    }
}
