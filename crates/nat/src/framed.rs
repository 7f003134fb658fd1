//! Reading and writing of relay protocol frames on a byte stream. Both the relay and its clients use this
//! module.

use std::io;

use bytes::Bytes;
use peerchannel_transport::{ByteStream, Connection};
use peerchannel_wire::limits::RELAY_FRAME_MAX;
use peerchannel_wire::{FrameDecoder, RelayFrame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::mpsc;

/// Maximum number of relay frames queued for writing to one stream. Further frames are dropped.
///
/// A full queue holds about 300 KB. That is enough for a few of the packet bursts that quinn sends, or for
/// 120 ms of traffic at 20 Mbit/s.
pub(crate) const QUEUED_MAX: usize = 256;

/// Batch sizes for stream I/O. `BATCH_MAX` is the maximum number of frames per write, and `READ_BYTES` is the
/// size of the read buffer in bytes. A batch of either size is enough to fill one UDP send with segmentation
/// offload.
const BATCH_MAX: usize = 16;
const READ_BYTES: usize = 16 * 1024;

pub(crate) fn split(stream: ByteStream) -> (Reader, Writer) {
    let connection = stream.connection().clone();
    let (reading, writing) = tokio::io::split(stream);
    let reader = Reader { stream: reading, decoder: FrameDecoder::new(RELAY_FRAME_MAX), buffer: Vec::new() };
    (reader, Writer { stream: writing, connection })
}

pub(crate) struct Reader {
    stream: ReadHalf<ByteStream>,
    decoder: FrameDecoder,
    buffer: Vec<u8>,
}

impl Reader {
    /// Reads the next frame. End of stream is an error. Cancel safe.
    pub(crate) async fn next(&mut self) -> io::Result<RelayFrame> {
        let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        loop {
            if let Some(body) = self.decoder.next_frame().map_err(invalid)? {
                return RelayFrame::decode(body).map_err(invalid);
            }
            // Idle sessions keep a small buffer.
            let was_full = self.buffer.len() == self.buffer.capacity();
            self.buffer.clear();
            if was_full {
                self.buffer.reserve((self.buffer.capacity() * 2).clamp(256, READ_BYTES));
            }
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.decoder.push(&self.buffer);
        }
    }
}

pub(crate) struct Writer {
    stream: WriteHalf<ByteStream>,
    connection: Connection,
}

impl Writer {
    /// Writes encoded frames until the queue is closed or the stream fails.
    pub(crate) async fn drain(mut self, mut queue: mpsc::Receiver<Bytes>) -> io::Result<()> {
        let mut batch = Vec::new();
        while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
            self.connection.limit_backlog();
            self.stream.write_all(&batch.concat()).await?;
            batch.clear();
        }
        Ok(())
    }
}
