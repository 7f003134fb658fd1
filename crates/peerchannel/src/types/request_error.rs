//! The errors of requests and replies.

use std::time::Duration;

use peerchannel_wire::MissingRight;
use peerchannel_wire::NameError;
use thiserror::Error;

use super::error::{Left, StreamError};
use super::message::Printable;

/// Why a request has no reply.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The channel name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The request exceeds the size limit.
    #[error("the request has {size} bytes, the limit is {limit}: use a byte stream (`Channel::open_stream`)")]
    TooLarge {
        /// The request's size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// There is no such member, or it is known to be gone.
    #[error(transparent)]
    Absent(#[from] peerchannel_mesh::DirectError),
    /// This node found no other member before the timeout.
    #[error("no other member was found")]
    Nobody,
    /// The member could not be reached; the text gives the cause.
    #[error("the member cannot be reached: {0}")]
    Unreachable(String),
    /// The member's release, or the settings of one of the two nodes, do not support requests.
    #[error(
        "the member's release does not support requests, or one of the two nodes has disabled byte streams"
    )]
    Unsupported,
    /// No member that was asked accepts requests in this channel.
    #[error("no member that was asked answers requests in this channel: one must call `Channel::requests`")]
    NotTaken,
    /// The member has too many pending requests, or no worker became free before the timeout.
    #[error("every worker that was asked is busy: try again later")]
    Busy,
    /// The connection to the member was lost before its reply arrived.
    #[error("lost the member or the connection to it: {0}; it may have handled the request")]
    Gone(String),
    /// The timeout expired while a member had the request.
    #[error("no reply within {} s; the request may have been handled", .0.as_secs_f32())]
    TimedOut(Duration),
    /// The member's application dropped the request without replying.
    #[error("the member's application dropped the request without an answer")]
    Unanswered,
    /// The member's application failed the request with this reason.
    #[error("the member's application reports: {}", Printable(.0))]
    Failed(String),
    /// The reply is not of the expected type.
    #[error("the reply cannot be decoded: {0}")]
    Invalid(prost::DecodeError),
    /// The quorum was not reached in time.
    #[error("{replied} members replied, but the quorum is {quorum}")]
    NoQuorum {
        /// How many members had replied when the request failed.
        replied: usize,
        /// How many replies were required.
        quorum: usize,
    },
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
    /// This member may not publish in the channel, or the other may not both read and publish in it.
    #[error(transparent)]
    Forbidden(#[from] MissingRight),
}

impl RequestError {
    /// Returns whether the member's application may have received the request anyway. If not, it is safe to
    /// retry.
    #[must_use]
    pub const fn may_have_arrived(&self) -> bool {
        matches!(
            self,
            Self::Gone(_)
                | Self::TimedOut(_)
                | Self::Unanswered
                | Self::Failed(_)
                | Self::Invalid(_)
                | Self::NoQuorum { .. }
        )
    }

    /// Returns the error of a request whose time ran out while this node was connecting.
    pub(crate) fn no_connection() -> Self {
        Self::Unreachable("it did not answer in time".to_owned())
    }
}

impl From<StreamError> for RequestError {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::Name(error) => Self::Name(error),
            StreamError::Absent(error) => Self::Absent(error),
            StreamError::Unreachable(why) => Self::Unreachable(why),
            StreamError::NotTaken => Self::NotTaken,
            StreamError::Busy => Self::Busy,
            StreamError::Forbidden(missing) => Self::Forbidden(missing),
            StreamError::Unsupported => Self::Unsupported,
            StreamError::Left(left) => Self::Left(left),
        }
    }
}

/// Why a reply did not arrive.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReplyError {
    /// The reply exceeds the size limit.
    #[error("the reply has {size} bytes, the limit is {limit}: offer a byte stream (`Channel::streams`)")]
    TooLarge {
        /// The reply's size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The requester has cancelled the request or disconnected.
    #[error("the requester is no longer waiting for the reply: {0}")]
    Gone(#[from] std::io::Error),
}
