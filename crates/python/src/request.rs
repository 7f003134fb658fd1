//! Incoming requests, and the results of outgoing ones.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;

use peerchannel::error::DirectFailureReason;
use peerchannel::{Bytes, IncomingRequest, NodeId, REQUEST_MAX, RequestError};
use pyo3::prelude::*;
use tokio::time::{Instant, timeout};

use crate::answers::Answers;
use crate::arguments::Payload;
use crate::failure::Failure;
use crate::lock;
use crate::mesh::Joined;
use crate::runtime::{Local, Runtime};

/// A request from another member.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Request {
    // `None` once the request is answered.
    unanswered: Local<Mutex<Option<IncomingRequest>>>,
    answers: Arc<Answers>,
    body: Bytes,
    #[pyo3(get)]
    sender: String,
    #[pyo3(get)]
    sender_name: String,
}

impl Request {
    pub(crate) fn new(runtime: &'static Runtime, request: IncomingRequest, answers: Arc<Answers>) -> Self {
        Self {
            answers,
            body: request.payload.clone(),
            sender: request.from.to_string(),
            sender_name: request.name.to_string(),
            unanswered: Local::new(runtime, Mutex::new(Some(request))),
        }
    }

    /// Starts sending an answer. Returns `false` if the requester is known to have given up. That is not an
    /// error, because an exception would end the application's loop over requests.
    fn answer<F: Future + Send + 'static>(&self, send: impl FnOnce(IncomingRequest) -> F) -> PyResult<bool> {
        let request = lock(self.unanswered.get()?).take();
        let mut request = request.ok_or_else(|| Failure::new("Closed", "the request is already answered"))?;
        let _context = self.unanswered.runtime().enter();
        let is_awaited = pin!(request.cancelled()).poll(&mut Context::from_waker(Waker::noop())).is_pending();
        if is_awaited {
            self.answers.send(send(request));
        }
        Ok(is_awaited)
    }
}

#[pymethods]
impl Request {
    #[getter]
    fn payload(&self) -> &[u8] {
        &self.body
    }

    fn reply(&self, payload: Payload) -> PyResult<bool> {
        // Check the size here: the library would consume the request, and the caller may still want to call
        // `fail`.
        let size = payload.0.len();
        if size > REQUEST_MAX {
            return Err(
                Failure::invalid(format!("the reply has {size} bytes, the limit is {REQUEST_MAX}")).into()
            );
        }
        self.answer(|request| request.reply(payload.0))
    }

    fn fail(&self, reason: String) -> PyResult<bool> {
        self.answer(|request| request.fail(reason))
    }
}

/// A copy of the type [`peerchannel::Reply`], needed because only the library can construct that type.
pub(crate) struct Reply {
    pub(crate) from: NodeId,
    pub(crate) body: Bytes,
}

impl From<peerchannel::Reply> for Reply {
    fn from(reply: peerchannel::Reply) -> Self {
        Self { from: reply.from, body: reply.body }
    }
}

/// Waits for the first member list, so that a request right after joining works. Returns how much of `limit`
/// remains.
pub(crate) async fn find_members(joined: &Joined, limit: Duration) -> Result<Duration, RequestError> {
    let began = Instant::now();
    timeout(limit, joined.members_known()).await.map_err(|_| RequestError::Nobody)??;
    Ok(limit.saturating_sub(began.elapsed()))
}

/// Converts the error of a request to one member or worker. A timeout reports `limit`, the caller's whole
/// timeout, and not only the time that remained after [`find_members`].
pub(crate) fn failure(error: RequestError, limit: Duration) -> Failure {
    match error {
        RequestError::TimedOut(_) => RequestError::TimedOut(limit).into(),
        // Such a request waits for a busy member, so this error means that its timeout has expired.
        RequestError::Busy => Failure::Request {
            message: format!("no member was free to take the request within {} s", limit.as_secs_f64()),
            reason: "timed_out",
            may_have_arrived: false,
        },
        error => error.into(),
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        // Where the library's text names Rust methods, it is replaced.
        let message = match &error {
            RequestError::Left(_) | RequestError::Absent(DirectFailureReason::Leaving) => return Self::Left,
            RequestError::TooLarge { size, limit } => {
                return Self::invalid(format!("the request has {size} bytes, the limit is {limit}"));
            }
            RequestError::Nobody => "no other member was found".to_owned(),
            RequestError::NotTaken => "no member that was asked serves requests in this channel".to_owned(),
            error => error.to_string(),
        };
        Self::Request { message, reason: error.code(), may_have_arrived: error.may_have_arrived() }
    }
}
