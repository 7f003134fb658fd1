//! The Python class for an incoming request.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};

use peerchannel::{Bytes, IncomingRequest, REQUEST_MAX};
use pyo3::prelude::*;

use crate::answers::Answers;
use crate::arguments::Payload;
use crate::failure::Failure;
use crate::lock;
use crate::runtime::{Local, Runtime};
use crate::values::converted_by_pyo3;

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

converted_by_pyo3!(Request);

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
