//! The reasons for closing a connection or a link, and their wire codes.

use std::fmt;

use peerchannel_wire::DecodeError;
use quinn::{ConnectionError, VarInt};
use thiserror::Error;

use crate::lane::Lane;

/// Why a side closed a connection or a link. Travels as the QUIC application error code
/// (docs/protocol.md section 1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum CloseReason {
    /// 0: dropped without a reason, for example when a process exits.
    Abandoned,
    /// 1: the endpoint closes.
    Shutdown,
    /// 2: no link needs the connection any longer.
    Unused,
    /// 3: the other side violated the protocol.
    ProtocolViolation,
    /// 4: the other side sent a frame longer than its lane allows.
    FrameTooLong,
    /// 5: a data lane or datagram referred to an unknown link.
    UnknownLink,
    /// 6: not admitted, or refused as a neighbor. A preceding frame gives the reason.
    Refused,
    /// 7: the two nodes already have another link or connection, which they use instead of this one.
    Duplicate,
    /// 8: the other side reads too slowly.
    TooSlow,
    /// 9: admission, a lane header or a link's close timed out.
    DeadlinePassed,
    /// 10: temporarily overloaded; try again later.
    Busy,
    /// 11: the other side did not answer within the idle timeout. Both ends report it as
    /// [`ConnectionLost::IdleTimeout`].
    IdleTimeout,
    /// A code this version does not know.
    Unknown(u64),
}

impl CloseReason {
    /// Returns the wire code. An unknown code beyond QUIC's range (2^62) is sent as the maximum.
    #[must_use]
    pub const fn code(self) -> u64 {
        match self {
            Self::Abandoned => 0,
            Self::Shutdown => 1,
            Self::Unused => 2,
            Self::ProtocolViolation => 3,
            Self::FrameTooLong => 4,
            Self::UnknownLink => 5,
            Self::Refused => 6,
            Self::Duplicate => 7,
            Self::TooSlow => 8,
            Self::DeadlinePassed => 9,
            Self::Busy => 10,
            Self::IdleTimeout => 11,
            Self::Unknown(code) => code,
        }
    }

    /// Returns the reason for a wire code.
    #[must_use]
    pub const fn from_code(code: u64) -> Self {
        match code {
            0 => Self::Abandoned,
            1 => Self::Shutdown,
            2 => Self::Unused,
            3 => Self::ProtocolViolation,
            4 => Self::FrameTooLong,
            5 => Self::UnknownLink,
            6 => Self::Refused,
            7 => Self::Duplicate,
            8 => Self::TooSlow,
            9 => Self::DeadlinePassed,
            10 => Self::Busy,
            11 => Self::IdleTimeout,
            code => Self::Unknown(code),
        }
    }

    pub(crate) fn varint(self) -> VarInt {
        VarInt::from_u64(self.code()).unwrap_or(VarInt::MAX)
    }
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Abandoned => "abandoned without a reason",
            Self::Shutdown => "shutting down",
            Self::Unused => "no longer needed",
            Self::ProtocolViolation => "protocol violation",
            Self::FrameTooLong => "frame too long",
            Self::UnknownLink => "unknown link",
            Self::Refused => "refused",
            Self::Duplicate => "duplicate",
            Self::TooSlow => "too slow",
            Self::DeadlinePassed => "deadline exceeded",
            Self::Busy => "busy",
            Self::IdleTimeout => "idle timeout",
            Self::Unknown(code) => return write!(f, "unknown reason {code}"),
        };
        f.write_str(text)
    }
}

/// Why a connection closed, along with all of its links and streams.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ConnectionLost {
    /// The idle timeout expired: the peer died or is unreachable.
    #[error("the peer timed out")]
    IdleTimeout,
    /// The peer does not know the connection: it was restarted.
    #[error("the peer was restarted")]
    Reset,
    /// The peer closed the connection.
    #[error("closed by the peer: {0}")]
    ClosedByPeer(CloseReason),
    /// This node closed the connection.
    #[error("closed by this node: {0}")]
    ClosedLocally(CloseReason),
    /// A QUIC or TLS error occurred at either end.
    #[error("broken: {0}")]
    Transport(String),
}

impl ConnectionLost {
    pub(crate) fn new(error: &ConnectionError, local: Option<CloseReason>) -> Self {
        match error {
            ConnectionError::TimedOut => Self::IdleTimeout,
            ConnectionError::LocallyClosed if local == Some(CloseReason::IdleTimeout) => Self::IdleTimeout,
            ConnectionError::ApplicationClosed(close)
                if close.error_code == CloseReason::IdleTimeout.varint() =>
            {
                Self::IdleTimeout
            }
            ConnectionError::Reset => Self::Reset,
            ConnectionError::ApplicationClosed(close) => {
                Self::ClosedByPeer(CloseReason::from_code(close.error_code.into_inner()))
            }
            ConnectionError::LocallyClosed => Self::ClosedLocally(local.unwrap_or(CloseReason::Shutdown)),
            other => Self::Transport(other.to_string()),
        }
    }
}

/// A protocol violation by the peer on a link. The link is reset; the connection and its other links are
/// unaffected.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Violation {
    /// A frame is too long or has an invalid length prefix.
    #[error("{lane:?} lane: {error}")]
    Frame {
        /// The lane that carried the frame.
        lane: Lane,
        /// The decoding error.
        error: DecodeError,
    },
    /// A stream ended inside a frame.
    #[error("{0:?} lane ended inside a frame")]
    Truncated(Lane),
    /// The peer opened a second stream for the same lane.
    #[error("second stream for the {0:?} lane")]
    SecondLane(Lane),
}

impl Violation {
    pub(crate) fn reason(&self) -> CloseReason {
        match self {
            Self::Frame { error: DecodeError::FrameTooLong { .. }, .. } => CloseReason::FrameTooLong,
            _ => CloseReason::ProtocolViolation,
        }
    }
}

/// Why a link closed. Its connection may remain open.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LinkLost {
    /// [`Link::finish`](crate::Link::finish) completed: the peer acknowledged all data, or closed the link
    /// after reading the final frame.
    #[error("finished by this node")]
    Finished,
    /// The peer closed the link gracefully. Everything that it sent has been delivered.
    #[error("finished by the peer")]
    FinishedByPeer,
    /// The graceful close timed out, and unsent data was discarded.
    #[error("finishing took too long")]
    FinishTimedOut,
    /// We closed the link, or dropped its last handle.
    #[error("closed by this node: {0}")]
    ClosedLocally(CloseReason),
    /// The peer reset the link.
    #[error("closed by the peer: {0}")]
    ClosedByPeer(CloseReason),
    /// The peer broke the protocol, and we reset the link.
    #[error("protocol violation by the peer: {0}")]
    Violation(Violation),
    /// The underlying connection was lost.
    #[error("connection lost: {0}")]
    Connection(ConnectionLost),
}

impl LinkLost {
    /// Returns the reason with which this side's streams are reset.
    pub(crate) fn reason(&self) -> CloseReason {
        match self {
            Self::Finished | Self::FinishedByPeer => CloseReason::Unused,
            Self::FinishTimedOut => CloseReason::DeadlinePassed,
            Self::ClosedLocally(reason) => *reason,
            Self::ClosedByPeer(_) | Self::Connection(_) => CloseReason::Abandoned,
            Self::Violation(violation) => violation.reason(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn close_codes_round_trip() {
        for code in 0..20 {
            assert_eq!(CloseReason::from_code(code).code(), code);
        }
        assert_eq!(CloseReason::Unknown(u64::MAX).varint(), VarInt::MAX);
    }
}
