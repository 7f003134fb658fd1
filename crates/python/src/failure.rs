//! An error type that any thread can construct, and its conversion to the exception classes of
//! `peerchannel._errors`.

use std::fmt::Display;
use std::sync::OnceLock;
use std::thread::{self, ThreadId};

use peerchannel::error::{DirectFailureReason, MissingRight, PublishRejectReason};
use peerchannel::{
    CommitError, DeliveryError, DirectError, HistoryError, InviteError, JoinError, Left, MetadataError,
    PasswordError, PublishError, RevokeError, StoreError, StoredError,
};
use pyo3::exceptions::{PySystemExit, PyValueError};
use pyo3::prelude::*;

/// The thread that runs the interpreter's exit handlers; unset until exit begins.
static EXITING: OnceLock<ThreadId> = OnceLock::new();

/// A Python exception in a form that can be constructed without the GIL.
#[derive(Debug)]
pub(crate) enum Failure {
    /// A class of `peerchannel._errors`, and a code if it is more specific than that of the class.
    Named { class: &'static str, message: String, code: Option<&'static str> },
    /// `ValueError`.
    Invalid(String),
    /// `RequestError`, or `RequestTimedOut`.
    Request { message: String, reason: &'static str, may_have_arrived: bool },
    /// `Closed`.
    Left,
}

impl Failure {
    pub(crate) fn new(class: &'static str, message: impl Display) -> Self {
        Self::Named { class, message: message.to_string(), code: None }
    }

    pub(crate) fn coded(class: &'static str, code: &'static str, message: impl Display) -> Self {
        Self::Named { class, message: message.to_string(), code: Some(code) }
    }

    pub(crate) fn invalid(message: impl Display) -> Self {
        Self::Invalid(message.to_string())
    }

    fn exception(self, py: Python<'_>) -> PyResult<PyErr> {
        let class = |name| py.import("peerchannel._errors")?.getattr(name);
        let exception = match self {
            Self::Left | Self::Request { .. } if is_exiting_elsewhere() => {
                return Ok(PySystemExit::new_err(()));
            }
            Self::Named { class: name, message, code } => {
                let exception = class(name)?.call1((message,))?;
                if let Some(code) = code {
                    exception.setattr("code", code)?;
                }
                exception
            }
            Self::Invalid(message) => return Ok(PyValueError::new_err(message)),
            Self::Request { message, reason, may_have_arrived } => {
                let name = if reason == "timed_out" { "RequestTimedOut" } else { "RequestError" };
                let exception = class(name)?.call1((message,))?;
                exception.setattr("reason", reason)?;
                exception.setattr("code", reason)?;
                exception.setattr("may_have_arrived", may_have_arrived)?;
                exception
            }
            Self::Left => class("Closed")?.call1((Left.to_string(),))?,
        };
        Ok(PyErr::from_value(exception))
    }
}

/// Records that the interpreter's exit handler has begun to leave all meshes. A daemon thread that still uses
/// a mesh then ends with `SystemExit`, which prints no traceback.
#[pyfunction]
pub(crate) fn begin_exit() {
    EXITING.get_or_init(|| thread::current().id());
}

/// Returns whether another thread is shutting the interpreter down.
pub(crate) fn is_exiting_elsewhere() -> bool {
    EXITING.get().is_some_and(|exiting| *exiting != thread::current().id())
}

/// Converts a failure to a Python exception. The conversion needs the GIL, but only Python threads run it,
/// and they already hold the GIL.
impl From<Failure> for PyErr {
    fn from(failure: Failure) -> Self {
        Python::attach(|py| failure.exception(py).unwrap_or_else(|error| error))
    }
}

impl From<Left> for Failure {
    fn from(Left: Left) -> Self {
        Self::Left
    }
}

impl From<tokio::task::JoinError> for Failure {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::new("Error", format!("internal error: {error}"))
    }
}

impl From<JoinError> for Failure {
    fn from(error: JoinError) -> Self {
        let code = error.code();
        // Replace the library's messages that name Rust methods or do not name the Python argument.
        let message = match error {
            JoinError::NoCredential { mesh } => format!(
                "joining {mesh:?} needs a credential: password=, password_file=, member_file=, certificate=, a \
                 ticket made by admit_by_ticket(), or open=True for a mesh that anyone may join"
            ),
            JoinError::TwoCredentials => "open=True cannot be combined with a password or certificate".into(),
            JoinError::Password(PasswordError::Empty) => {
                "the password is empty: use six random words, or open=True in its place for a mesh that \
                 anyone may join"
                    .into()
            }
            JoinError::Password(PasswordError::WeakPassword { bits, needed }) => format!(
                "the password is too weak (about {bits:.0} bits, at least {needed:.0} are needed): use six \
                 random words, or allow_weak_password=True"
            ),
            error => with_causes(&error),
        };
        Self::coded("JoinError", code, message)
    }
}

/// Returns an error's message, followed by those of its sources that it does not already contain.
fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source()).map(ToString::to_string);
    causes.fold(
        error.to_string(),
        |text, cause| if text.contains(&cause) { text } else { format!("{text}: {cause}") },
    )
}

impl From<PublishError> for Failure {
    fn from(error: PublishError) -> Self {
        match error {
            PublishError::Left(_) | PublishError::Rejected(PublishRejectReason::Leaving) => Self::Left,
            PublishError::Header(error) => Self::invalid(error),
            error => Self::coded("PublishError", error.code(), error),
        }
    }
}

impl From<DirectError> for Failure {
    fn from(error: DirectError) -> Self {
        match error {
            DirectError::Left(_) | DirectError::Failed(DirectFailureReason::Leaving) => Self::Left,
            error => Self::coded("DirectError", error.code(), error),
        }
    }
}

impl From<MissingRight> for Failure {
    fn from(missing: MissingRight) -> Self {
        Self::new("Forbidden", missing)
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::new("StoreError", error)
    }
}

impl From<StoredError> for Failure {
    fn from(error: StoredError) -> Self {
        match error {
            StoredError::Left(_) => Self::Left,
            StoredError::Forbidden => Self::coded("PublishError", error.code(), error),
            StoredError::TimedOut { .. } => Self::new("TimedOut", error),
            error => Self::coded("StoreError", error.code(), error),
        }
    }
}

impl From<CommitError> for Failure {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::Forbidden => Self::coded("PublishError", error.code(), error),
            _ if is_exiting_elsewhere() => Self::Left,
            _ => Self::new("Closed", error),
        }
    }
}

/// Implements `From<E> for Failure` for each listed error type. The error's `Left` variant becomes the Python
/// exception `Closed`. The given function converts the other variants.
macro_rules! raises {
    ($($error:ident => $convert:expr),* $(,)?) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Self {
                if matches!(error, $error::Left(_)) { Self::Left } else { $convert(error) }
            }
        }
    )*};
}

raises! {
    DeliveryError => |error: DeliveryError| {
        let class = if matches!(error, DeliveryError::Forbidden) { "PublishError" } else { "Error" };
        Failure::coded(class, error.code(), error)
    },
    InviteError => |error: InviteError| Failure::coded("TicketError", error.code(), error),
    RevokeError => |error: RevokeError| Failure::coded("TicketError", error.code(), error),
    HistoryError => Failure::invalid,
    MetadataError => Failure::invalid,
}
