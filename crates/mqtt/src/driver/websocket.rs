//! MQTT over WebSocket: a byte stream in binary messages (MQTT 5 chapter 6).

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use futures_util::{SinkExt as _, StreamExt as _};
use peerchannel::options::UpgradeRequest;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio_websockets::{Limits, Message, ServerBuilder, WebSocketStream};

use super::stream::Stream;

/// Size of the buffer for the upgrade request, which the connection keeps. Larger reads bypass it.
const HEAD_BUFFER: usize = 256;

/// The web pages that may connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origins {
    Any,
    /// Only those of this machine. Otherwise any page in the user's browser could reach a listener on loopback.
    Local,
}

pub(super) struct WebSocket {
    inner: WebSocketStream<BufReader<Box<dyn Stream>>>,
    unread: Bytes,
    owes_pong: bool,
}

/// Answers the upgrade request of a client, on any path.
pub(super) async fn accept(
    stream: Box<dyn Stream>,
    origins: Origins,
    packet_max: usize,
) -> Result<WebSocket, String> {
    let mut stream = BufReader::with_capacity(HEAD_BUFFER, stream);
    let request = match UpgradeRequest::read(&mut stream).await {
        Ok(request) => request,
        Err(error) => {
            let why = format!(
                "it sent no WebSocket upgrade request ({error}): does the client use plain MQTT or TLS?"
            );
            return Err(UpgradeRequest::refuse(&mut stream, &why).await.to_string());
        }
    };
    if origins == Origins::Local
        && let Some(origin) = request.remote_origin()
    {
        let why = format!("a page from {origin:?} needs a password file, or anonymous clients to be allowed");
        return Err(UpgradeRequest::refuse(&mut stream, &why).await.to_string());
    }
    let offered = request.tokens("sec-websocket-protocol");
    let protocol = ["mqtt", "mqttv3.1"].into_iter().find(|name| offered.contains(&name.as_bytes()));
    let accepted = request.accept(&mut stream, protocol).await;
    accepted.map_err(|error| format!("its WebSocket upgrade failed: {error}"))?;
    // A message may hold several packets.
    let inner =
        ServerBuilder::new().limits(Limits::default().max_payload_len(Some(2 * packet_max))).serve(stream);
    Ok(WebSocket { inner, unread: Bytes::new(), owes_pong: false })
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
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const HEAD_MAX: usize = 16 << 10;

    #[tokio::test]
    async fn upgrade_is_answered_unless_it_is_malformed_or_too_long() {
        let fields = "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
        for (request, expected) in [
            (format!("GET http://[ HTTP/1.1\r\n{fields}\r\n"), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"),
            (
                format!("GET / HTTP/1.1\r\n{fields}Sec-WebSocket-Protocol: x, mqtt\r\n\r\n"),
                "Protocol: mqtt\r\n",
            ),
            (
                format!(
                    "GET / HTTP/1.1\r\nSec-WebSocket-Protocol: mqtt\r\n{fields}Sec-WebSocket-Protocol: x\r\n\r\n"
                ),
                "Protocol: mqtt\r\n",
            ),
            (format!("GET / HTTP/1.1\r\n{fields}Origin: http://192.0.2.1\r\n\r\n"), "400"),
            (format!("GET / HTTP/1.1\r\n{fields}A: {}", "a".repeat(HEAD_MAX)), "400"),
            ("GET / HTTP/1.1\r\n\r\n".to_owned(), "400"),
            ("\x10\x0c\0\x04MQTT".to_owned(), "400"),
        ] {
            let (mut near, far) = tokio::io::duplex(2 * HEAD_MAX);
            near.write_all(request.as_bytes()).await.unwrap();
            assert_eq!(accept(Box::new(far), Origins::Local, 100).await.is_ok(), expected != "400");
            let mut response = String::new();
            near.read_to_string(&mut response).await.unwrap();
            assert!(response.contains(expected), "{response} for {request:.100}");
        }
    }
}
