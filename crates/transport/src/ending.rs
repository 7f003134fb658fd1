//! The reasons for which a connection was closed, where quinn does not keep them.

use std::sync::OnceLock;

use quinn::ConnectionError;

use crate::reason::{CloseReason, ConnectionLost};

/// Converts quinn's errors to [`ConnectionLost`]. Holding it does not keep the connection open.
#[derive(Debug, Default)]
pub(crate) struct Ending {
    local: OnceLock<CloseReason>,
    /// A peer that has already forgotten the connection answers our close frame with a stateless reset, and
    /// quinn then reports only the reset.
    by_peer: OnceLock<ConnectionError>,
}

impl Ending {
    /// Records a local close. Returns the reason of the first one.
    pub(crate) fn close_locally(&self, reason: CloseReason) -> CloseReason {
        *self.local.get_or_init(|| reason)
    }

    pub(crate) fn is_timed_out(&self) -> bool {
        self.local.get() == Some(&CloseReason::IdleTimeout)
    }

    /// Records the peer's reason, if the peer has closed `quic`.
    pub(crate) fn observe(&self, quic: &quinn::Connection) {
        if let Some(error @ ConnectionError::ApplicationClosed(_)) = quic.close_reason() {
            self.by_peer.get_or_init(|| error);
        }
    }

    pub(crate) fn lost(&self, error: &ConnectionError) -> ConnectionLost {
        let cause = match error {
            ConnectionError::Reset => self.by_peer.get().unwrap_or(error),
            _ => error,
        };
        ConnectionLost::new(cause, self.local.get().copied())
    }
}
