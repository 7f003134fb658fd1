//! The results of outgoing requests.

use std::time::Duration;

use peerchannel::error::DirectFailureReason;
use peerchannel::{Bytes, NodeId, RequestError};
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::failure::Failure;
use crate::values::{ToPython, dict, value};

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

impl ToPython for Reply {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        value!(py, Reply { sender: self.from.to_string(), payload: &*self.body })
    }
}

impl ToPython for peerchannel::Replies {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let failures = PyDict::new(py);
        for (node, error) in self.failures {
            failures.set_item(node.to_string(), PyErr::from(Failure::from(error)))?;
        }
        let replies = self.replies.into_iter().map(Reply::from);
        value!(py, Replies { replies: Vec::from_iter(replies).to_python(py)?, failures: failures })
    }
}

/// Converts the error of a request to one member or worker. A timeout reports `limit`, the caller's whole
/// timeout, and not only the time that remained after the lookup of the member.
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
