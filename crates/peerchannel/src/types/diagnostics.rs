//! The error of a diagnostics request.

use peerchannel_wire::MissingRight;
use thiserror::Error;

use super::error::{Left, StreamError};

/// Why there is no report from a member.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DiagnosticsError {
    /// The member runs a release without diagnostics, or one of the two nodes does not offer byte streams.
    #[error("the member does not support diagnostics")]
    Unsupported,
    /// The member has turned [`Config::diagnostics`](crate::Config::diagnostics) off.
    #[error("the member has diagnostics turned off")]
    Disabled,
    /// The member has too many open sessions. A later request may succeed.
    #[error("the member serves too many diagnostics sessions")]
    Busy,
    /// The node is not a reachable member, did not answer in time, or sent an invalid reply. The text gives
    /// the cause.
    #[error("no diagnostics from the member: {0}")]
    Unreachable(String),
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
    /// This member may not query diagnostics.
    #[error(transparent)]
    Forbidden(#[from] MissingRight),
}

impl From<StreamError> for DiagnosticsError {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::NotTaken | StreamError::Unsupported => Self::Unsupported,
            StreamError::Busy => Self::Busy,
            StreamError::Forbidden(missing) => Self::Forbidden(missing),
            StreamError::Left(left) => Self::Left(left),
            StreamError::Unreachable(why) => Self::Unreachable(why),
            other => Self::Unreachable(other.to_string()),
        }
    }
}
