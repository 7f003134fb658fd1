//! A dial that tries UDP first, and falls back to a WebSocket if UDP gets no answer.

use std::pin::pin;
use std::time::Duration;

use peerchannel_runtime::time::timeout;

/// Delay between the start of a UDP dial and the start of the fallback WebSocket dial. The delay is longer
/// than a round trip around the world.
const UDP_HEAD_START: Duration = Duration::from_millis(500);

/// Dials over UDP, with a WebSocket as the fallback. The WebSocket dial starts after 500 ms, or as soon as
/// the UDP dial fails with an error for which `is_silence` returns `true`. The first success wins. Dropping
/// the future cancels both dials.
///
/// # Errors
/// The error of the UDP dial.
pub async fn prefer_udp<T, E>(
    udp: impl Future<Output = Result<T, E>>,
    websocket: impl Future<Output = Option<T>>,
    is_silence: impl FnOnce(&E) -> bool,
) -> Result<T, E> {
    let (mut udp, mut websocket) = (pin!(udp), pin!(websocket));
    let outcome = match timeout(UDP_HEAD_START, &mut udp).await {
        Ok(outcome) => outcome,
        Err(_) => tokio::select! {
            outcome = &mut udp => outcome,
            fallback = &mut websocket => match fallback {
                Some(connected) => return Ok(connected),
                None => return udp.await,
            },
        },
    };
    match outcome {
        Err(error) if is_silence(&error) => websocket.await.ok_or(error),
        outcome => outcome,
    }
}

/// An error from opening a WebSocket.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no WebSocket to {host}: {reason}")]
pub struct WebSocketError {
    host: String,
    reason: String,
    is_proxied: bool,
}

impl WebSocketError {
    pub(crate) fn new(host: &str, reason: String) -> Self {
        Self { host: host.to_owned(), reason, is_proxied: false }
    }

    pub(crate) fn of_proxy(host: &str, reason: String) -> Self {
        Self { is_proxied: true, ..Self::new(host, reason) }
    }

    /// Returns a clause that names the [proxy](crate::Proxy) and its failure, or `None` if no proxy applies
    /// to the host. The text has no credentials and no control characters.
    #[must_use]
    pub fn proxy_failure(&self) -> Option<&str> {
        self.is_proxied.then_some(&self.reason)
    }
}
