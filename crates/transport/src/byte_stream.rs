//! A byte stream for applications. It runs on a QUIC stream that was opened as a control stream, and was then
//! converted to a byte stream instead of a link.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes};
use quinn::{RecvStream, SendStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::connection::Connection;
use crate::lane::Lane;
use crate::registry::ByteWindow;

/// An ordered, bidirectional byte stream between two nodes, with QUIC flow control. A slow reader applies
/// backpressure to this stream's writer only, not to the rest of the connection.
///
/// Created by [`ControlStream::into_bytes`](crate::ControlStream::into_bytes). The peer reads end of file
/// after [`finish`](Self::finish) or a drop. After a drop, data in flight may be lost if the connection
/// closes.
#[derive(Debug)]
pub struct ByteStream {
    connection: Connection,
    send: SendStream,
    recv: RecvStream,
    // Bytes that were already read past the admission frames.
    rest: Bytes,
    _window: ByteWindow,
}

impl ByteStream {
    pub(crate) fn new(connection: Connection, send: SendStream, recv: RecvStream, rest: Bytes) -> Self {
        // File transfers must not delay messages.
        let _ = send.set_priority(Lane::Bulk.priority());
        let window = connection.registry().byte_window();
        Self { connection, send, recv, rest, _window: window }
    }

    /// Returns the underlying connection.
    #[must_use]
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Closes the write side and waits until the peer has acknowledged all data. The read side stays open.
    /// Cancel safe.
    ///
    /// # Errors
    /// Fails if the peer has stopped reading, or if the connection has closed.
    pub async fn finish(&mut self) -> io::Result<()> {
        // An error means that the stream was already finished, so just wait.
        let _ = self.send.finish();
        match self.send.stopped().await {
            Ok(None) => Ok(()),
            Ok(Some(_)) => Err(io::ErrorKind::ConnectionReset.into()),
            Err(error) => Err(error.into()),
        }
    }
}

impl AsyncRead for ByteStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.rest.is_empty() {
            return AsyncRead::poll_read(Pin::new(&mut self.recv), context, buffer);
        }
        let count = self.rest.len().min(buffer.remaining());
        buffer.put_slice(&self.rest[..count]);
        self.rest.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ByteStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.send), context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.send).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.send).poll_shutdown(context)
    }
}
