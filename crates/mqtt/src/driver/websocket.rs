//! MQTT over WebSocket: a byte stream in binary messages (MQTT 5 chapter 6).

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use futures_util::{SinkExt as _, StreamExt as _};
use http::header::{ORIGIN, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderValue, Uri};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_websockets::{Limits, Message, ServerBuilder, WebSocketStream};

use super::connection::Stream;

/// The web pages that may connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origins {
    Any,
    /// Only those of this machine. Otherwise any page in the user's browser could reach a listener on loopback.
    Local,
}

pub(super) struct WebSocket {
    inner: WebSocketStream<Box<dyn Stream>>,
    unread: Bytes,
    owes_pong: bool,
}

/// Answers the upgrade request of a client, on any path.
pub(super) async fn accept(
    stream: Box<dyn Stream>,
    origins: Origins,
    packet_max: usize,
) -> Result<WebSocket, String> {
    let failed = |error| format!("its WebSocket upgrade failed: {error}");
    // A message may hold several packets.
    let server = ServerBuilder::new().limits(Limits::default().max_payload_len(Some(2 * packet_max)));
    let server =
        server.add_header(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("mqtt")).map_err(failed)?;
    let (request, inner) = server.accept(stream).await.map_err(failed)?;
    match request.headers().get(ORIGIN) {
        Some(origin) if origins == Origins::Local && !is_local(origin) => {
            Err(format!("a page from {origin:?} needs a password file, or anonymous clients to be allowed"))
        }
        _ => Ok(WebSocket { inner, unread: Bytes::new(), owes_pong: false }),
    }
}

fn is_local(origin: &HeaderValue) -> bool {
    let uri = Uri::try_from(origin.as_bytes()).ok().filter(|uri| uri.scheme().is_some());
    uri.as_ref().and_then(Uri::host).is_some_and(|host| {
        host == "localhost"
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    })
}

impl AsyncRead for WebSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            // Otherwise a client that does not read could pile up pongs.
            if self.owes_pong {
                ready!(self.inner.poll_flush_unpin(cx)).map_err(io::Error::other)?;
                self.owes_pong = false;
            }
            match ready!(self.inner.poll_next_unpin(cx)).transpose().map_err(io::Error::other)? {
                Some(message) if message.is_binary() => self.unread = message.into_payload().into(),
                Some(message) if message.is_text() => {
                    return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
                }
                Some(message) => self.owes_pong = message.is_ping(),
                None => return Poll::Ready(Ok(())),
            }
        }
        let count = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread[..count]);
        self.unread.advance(count);
        if self.unread.is_empty() {
            self.unread = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for WebSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.inner.poll_ready_unpin(cx)).map_err(io::Error::other)?;
        self.inner
            .start_send_unpin(Message::binary(Bytes::copy_from_slice(bytes)))
            .map_err(io::Error::other)?;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner.poll_flush_unpin(cx).map_err(io::Error::other)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner.poll_close_unpin(cx).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_origins_are_local() {
        let is_local = |origin| is_local(&HeaderValue::from_static(origin));
        assert!(["http://localhost:3000", "https://127.0.0.1", "http://[::1]:80"].into_iter().all(is_local));
        assert!(
            !["null", "localhost", "https://localhost.example.org", "http://192.0.2.1"]
                .into_iter()
                .any(is_local)
        );
    }
}
