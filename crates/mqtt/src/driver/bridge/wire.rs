//! A stream with its buffers, whose two directions make progress independently.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};

use crate::driver::stream::Stream;

/// Bytes per read.
const READ_BYTES: usize = 16 << 10;

pub(super) struct Wire {
    stream: Box<dyn Stream>,
    pub(super) input: BytesMut,
    pub(super) output: BytesMut,
}

impl Wire {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        Self { stream, input: BytesMut::new(), output: BytesMut::new() }
    }

    /// Writes the output, and reads input if `reads`. It is ready once it has done any of that. The end of the stream
    /// is an error.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, reads: bool) -> Poll<io::Result<()>> {
        // Reading comes first, because the last input may explain why a write fails.
        if reads {
            let mut buffer = [std::mem::MaybeUninit::uninit(); READ_BYTES];
            let mut buffer = ReadBuf::uninit(&mut buffer);
            if Pin::new(&mut self.stream).poll_read(cx, &mut buffer)?.is_ready() {
                if buffer.filled().is_empty() {
                    return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
                }
                self.input.extend_from_slice(buffer.filled());
                // An error returns with the next call.
                let _ = self.poll_write(cx);
                return Poll::Ready(Ok(()));
            }
        }
        self.poll_write(cx)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.output.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            return Poll::Pending;
        }
        match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            count => self.output.advance(count),
        }
        Poll::Ready(Ok(()))
    }

    pub(super) async fn progress(&mut self) -> io::Result<()> {
        std::future::poll_fn(|cx| self.poll(cx, true)).await
    }
}
