//! The transfer of frames between a worker and its dispatcher, with heartbeats in both directions.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::{Buf as _, BytesMut};
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::frames::{Envelope, Frame};
use super::schedule::HELD_BYTES_MAX;
use crate::ledger::{LEASE, RENEWED_EVERY};

/// Maximum size of a frame to a worker in bytes: the largest message, plus its metadata.
pub(super) const JOB_FRAME_MAX: usize = 65 << 20;

/// Maximum size of a frame to the dispatcher in bytes. It covers a checkpoint with the largest cursor.
pub(super) const REPORT_FRAME_MAX: usize = 8 << 20;

/// Maximum bytes queued for a link. Only a peer that keeps sending without reading reaches it, because a group
/// holds fewer bytes of jobs.
const OUTBOX_BYTES_MAX: usize = HELD_BYTES_MAX + 2 * JOB_FRAME_MAX;

/// Number of bytes that one read or write aims for.
const CHUNK: usize = 64 << 10;

/// A byte stream to another member, or an in-memory pipe to the dispatcher on this node.
pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// The frames that wait to be written to one link.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    queue: Mutex<Queue>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    frames: Vec<Frame>,
    /// The approximate memory of `frames`.
    bytes: usize,
    /// Whether the link ends after these frames.
    is_closed: bool,
}

impl Outbox {
    /// Queues a frame. If the outbox is full, drops the frame and ends the link.
    pub(super) fn push(&self, frame: Frame) {
        let mut queue = self.lock();
        queue.is_closed |= queue.bytes > OUTBOX_BYTES_MAX;
        if !queue.is_closed {
            queue.bytes += size_of::<Frame>() + frame.encoded_len();
            queue.frames.push(frame);
        }
        self.changed.notify_one();
    }

    /// Ends the link once the queued frames are written.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_one();
    }

    fn take(&self) -> (Vec<Frame>, bool) {
        let mut queue = self.lock();
        queue.bytes = 0;
        (std::mem::take(&mut queue.frames), queue.is_closed)
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes the frames of `outbox`, and passes received ones to `on_frames`. Returns when the peer ends the
/// stream, sends an invalid frame, or is silent for a lease.
pub(super) async fn run<F: Future<Output = ()>>(
    stream: impl Duplex,
    outbox: &Outbox,
    frame_max: usize,
    on_frames: impl FnMut(Vec<Frame>) -> F,
) {
    let (reader, writer) = tokio::io::split(stream);
    let outcome = tokio::select! {
        biased;
        read = read(reader, frame_max, on_frames) => read,
        // After the last frame, the link lasts until the peer has read everything and ends it too.
        Err(error) = write(writer, outbox) => Err(error),
    };
    if let Err(error) = outcome {
        tracing::debug!(%error, "a link of a consumer group failed");
    }
}

async fn read<F: Future<Output = ()>>(
    mut reader: impl AsyncRead + Unpin,
    frame_max: usize,
    mut on_frames: impl FnMut(Vec<Frame>) -> F,
) -> io::Result<()> {
    let mut buffer = BytesMut::new();
    loop {
        if buffer.capacity() - buffer.len() < CHUNK / 16 {
            buffer.reserve(CHUNK);
        }
        if timeout(LEASE, reader.read_buf(&mut buffer)).await?? == 0 {
            return Ok(());
        }
        let frames = decode(&mut buffer, frame_max)?;
        if !frames.is_empty() {
            on_frames(frames).await;
        }
    }
}

/// Removes the complete frames from `buffer`. Skips heartbeats, and frames that this release does not know.
fn decode(buffer: &mut BytesMut, frame_max: usize) -> io::Result<Vec<Frame>> {
    let mut frames = Vec::new();
    while let Some(length) = buffer.first_chunk().map(|prefix| u32::from_be_bytes(*prefix) as usize) {
        if length > frame_max {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "an oversized frame"));
        }
        if buffer.len() < size_of::<u32>() + length {
            break;
        }
        buffer.advance(size_of::<u32>());
        let envelope = Envelope::decode(buffer.split_to(length).freeze());
        frames.extend(envelope.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?.frame);
    }
    Ok(frames)
}

async fn write(mut writer: impl AsyncWrite + Unpin, outbox: &Outbox) -> io::Result<()> {
    let mut buffer = Vec::new();
    loop {
        if timeout(RENEWED_EVERY, outbox.changed.notified()).await.is_err() {
            encode(None, &mut buffer)?;
        }
        let (frames, is_last) = outbox.take();
        for frame in frames {
            encode(Some(frame), &mut buffer)?;
            if buffer.len() >= CHUNK {
                flush(&mut writer, &mut buffer).await?;
            }
        }
        flush(&mut writer, &mut buffer).await?;
        if is_last {
            return writer.shutdown().await;
        }
    }
}

fn encode(frame: Option<Frame>, buffer: &mut Vec<u8>) -> io::Result<()> {
    let envelope = Envelope { frame };
    buffer.extend(u32::try_from(envelope.encoded_len()).map_err(io::Error::other)?.to_be_bytes());
    envelope.encode(buffer).map_err(io::Error::other)
}

/// Writes and empties `buffer`. Fails if the peer takes longer than a lease to accept one chunk.
async fn flush(writer: &mut (impl AsyncWrite + Unpin), buffer: &mut Vec<u8>) -> io::Result<()> {
    for chunk in buffer.chunks(CHUNK) {
        timeout(LEASE, writer.write_all(chunk)).await??;
    }
    buffer.clear();
    buffer.shrink_to(2 * CHUNK);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_decoded_from_arbitrary_pieces() {
        let mut bytes = Vec::new();
        for frame in [Some(Frame::Slots(0)), None, Some(Frame::Saved(300))] {
            encode(frame, &mut bytes).unwrap();
        }
        for size in 1..=bytes.len() {
            let (mut buffer, mut frames) = (BytesMut::new(), Vec::new());
            for piece in bytes.chunks(size) {
                buffer.extend_from_slice(piece);
                frames.extend(decode(&mut buffer, 100).unwrap());
            }
            assert_eq!(frames, [Frame::Slots(0), Frame::Saved(300)], "pieces of {size} bytes");
        }
    }

    #[test]
    fn oversized_or_malformed_frame_is_an_error() {
        for bytes in [&[0, 0, 0, 101][..], &[0, 0, 0, 1, 0xff]] {
            assert!(decode(&mut BytesMut::from(bytes), 100).is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn full_outbox_ends_the_link() {
        let (outbox, mebibyte) = (Outbox::default(), bytes::Bytes::from(vec![0; 1 << 20]));
        (0..1000).for_each(|_| outbox.push(Frame::Handover(mebibyte.clone())));
        let (frames, is_closed) = outbox.take();
        assert_eq!((frames.len(), is_closed), (OUTBOX_BYTES_MAX >> 20, true));
    }

    #[tokio::test(start_paused = true)]
    async fn idle_link_survives_but_a_silent_peer_ends_it() {
        let (outboxes, ignore) = ([Outbox::default(), Outbox::default()], |_| async {});
        let (left, right) = tokio::io::duplex(CHUNK);
        let both =
            async { tokio::join!(run(left, &outboxes[0], 9, ignore), run(right, &outboxes[1], 9, ignore)) };
        assert!(timeout(10 * LEASE, both).await.is_err());

        let (left, _silent) = tokio::io::duplex(CHUNK);
        assert!(timeout(2 * LEASE, run(left, &outboxes[0], 9, ignore)).await.is_ok());
    }
}
