//! Writing a lane's queued frames to QUIC, by a flush in the caller's task or by the lane's writer task.
//!
//! The task opens and ends the stream, and takes over whenever a write has to wait.
//! A frame on an idle lane is written immediately. While a write waits for flow control, further frames
//! accumulate in the queue, and the next write sends them together. Frames are thus batched without timers or
//! added delay (docs/protocol.md section 1).

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::LaneHeader;
use quinn::{SendStream, StoppedError, VarInt, WriteError};

use crate::lane::Lane;
use crate::link::LinkShared;
use crate::queue::Batch;
use crate::reason::{CloseReason, LinkLost};

/// Number of data lanes per link.
const DATA_LANES: usize = 2;

/// Writes the control lane, including the final frame of a graceful close, until the link closes.
pub(crate) async fn write_control(link: Arc<LinkShared>, stream: SendStream, finish_timeout: Duration) {
    let stopped = stream.stopped();
    let lost = tokio::select! {
        biased;
        _ = link.over() => return,
        lost = unexpected_close(&link, stopped) => lost,
        () = finish_deadline(&link, finish_timeout) => LinkLost::FinishTimedOut,
        done = control(OutStream::new(link.clone(), stream)) => match done {
            Ok(()) => LinkLost::Finished,
            Err(lost) => lost,
        },
    };
    link.end(lost);
}

async fn control(mut out: OutStream) -> Result<(), LinkLost> {
    out.pump(Lane::Control).await?;
    let link = out.link.clone();
    let Some(final_frame) = link.take_final_frame() else { return Err(LinkLost::Finished) };
    let lanes = if link.established.load(Ordering::Acquire) { DATA_LANES } else { 0 };
    let mut finish_progress = link.finish_progress.subscribe();
    // "Disconnect takes effect after the data streams' FIN" (docs/protocol.md section 1).
    let _ = finish_progress.wait_for(|finish_progress| finish_progress.ended >= lanes).await;
    let bytes = final_frame.last.len() as u64;
    out.write(&mut vec![final_frame.last.head.clone(), final_frame.last.body.clone()]).await?;
    link.meter.count(|c| {
        c.frames_sent.add(1);
        c.bytes_sent.add(bytes);
    });
    out.finish().await?;
    let _ = finish_progress.wait_for(|finish_progress| finish_progress.acknowledged >= lanes).await;
    Ok(())
}

/// Completes when the connection is lost or the peer stops reading the stream. A lane's writer task waits on
/// this future, because it would not notice either event while it has nothing to write.
///
/// During a graceful close, the peer is expected to stop reading. That case is left to the function
/// `control`.
async fn unexpected_close(
    link: &LinkShared,
    stopped: impl Future<Output = Result<Option<VarInt>, StoppedError>>,
) -> LinkLost {
    match stopped.await {
        Ok(Some(code)) if !link.is_finishing() => {
            LinkLost::ClosedByPeer(CloseReason::from_code(code.into_inner()))
        }
        Err(StoppedError::ConnectionLost(error)) => LinkLost::Connection(link.ending.lost(&error)),
        Ok(_) | Err(StoppedError::ZeroRttRejected) => pending().await,
    }
}

async fn finish_deadline(link: &LinkShared, finish_timeout: Duration) {
    let _ = link.finish_progress.subscribe().wait_for(|finish_progress| finish_progress.begun).await;
    peerchannel_runtime::time::sleep(finish_timeout).await;
}

/// Opens and writes one data lane until the link is over.
pub(crate) async fn write_data(link: Arc<LinkShared>, quic: quinn::Connection, header: LaneHeader) {
    tokio::select! {
        biased;
        _ = link.over() => {}
        lost = data(&link, &quic, header) => link.end(lost),
    }
}

/// Opens and writes one data lane. Returns only if the lane fails.
async fn data(link: &Arc<LinkShared>, quic: &quinn::Connection, header: LaneHeader) -> LinkLost {
    let lane = Lane::from(header.lane);
    let stream = match quic.open_uni().await {
        Ok(stream) => stream,
        Err(error) => return LinkLost::Connection(link.ending.lost(&error)),
    };
    let _ = stream.set_priority(lane.priority());
    let mut out = OutStream::new(link.clone(), stream);
    let written = async {
        out.write(&mut vec![header.encode()]).await?;
        out.pump(lane).await?;
        // The end of the link also ends the queue. A FIN would then claim that the lane is complete.
        if let Some(lost) = link.lost() {
            return Err(lost);
        }
        out.end();
        link.finish_progress.send_modify(|finish_progress| finish_progress.ended += 1);
        out.finish().await
    };
    match written.await {
        Ok(()) => link.finish_progress.send_modify(|finish_progress| finish_progress.acknowledged += 1),
        Err(lost) => return lost,
    }
    pending().await
}

/// Waits until QUIC has accepted the link's first control frame for sending, if one is queued.
///
/// That frame is the accepting side's `Welcome`, and the dialer reads no data lane before the `Welcome`
/// arrives. If data frames used up the connection's flow control credit first, the link would deadlock.
/// Stream priorities do not prevent this, because QUIC spends credit when it accepts a write, not when it
/// sends the data.
async fn first_control_write(link: &LinkShared) {
    if link.queue(Lane::Control).queued_bytes() > 0 {
        let _ = link.control_started.subscribe().wait_for(|started| *started).await;
    }
}

/// Writes the queued frames of a lane as far as QUIC takes them at once, and leaves the rest to the writer task.
pub(crate) fn flush(link: &LinkShared, lane: Lane) {
    let queue = link.queue(lane);
    let Some(stream) = link.stream(lane) else {
        if queue.queued_bytes() > 0 {
            queue.wake_writer();
        }
        return;
    };
    while let Some(mut batch) = queue.try_next() {
        // The task polls again with its own waker, and reports any error.
        match stream.poll_write(&mut Context::from_waker(Waker::noop()), &mut batch.pieces) {
            Poll::Ready(Ok(())) => note_written(link, lane, &batch),
            Poll::Ready(Err(_)) | Poll::Pending => return queue.hand_over(batch),
        }
    }
}

fn note_written(link: &LinkShared, lane: Lane, batch: &Batch) {
    link.meter.count(|c| {
        c.frames_sent.add(batch.frames as u64);
        c.bytes_sent.add(batch.bytes as u64);
        c.writes.add(1);
    });
    if link.queue(lane).written(batch) {
        link.announce_drained(lane);
    }
}

/// A lane's QUIC stream, which its writer task owns and a flush borrows.
#[derive(Debug)]
pub(crate) struct SharedStream(Mutex<SendStream>);

impl SharedStream {
    /// Writes `pieces`, and removes from them what was written.
    fn poll_write(&self, context: &mut Context<'_>, pieces: &mut Vec<Bytes>) -> Poll<Result<(), WriteError>> {
        let mut stream = self.lock();
        while !pieces.is_empty() {
            let written = ready!(pin!(stream.write_chunks(pieces)).poll(context))?;
            pieces.drain(..written.chunks);
        }
        Poll::Ready(Ok(()))
    }

    fn lock(&self) -> MutexGuard<'_, SendStream> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An outgoing stream. Unless it finished cleanly, dropping it resets it with the link's close reason.
struct OutStream {
    link: Arc<LinkShared>,
    stream: Arc<SharedStream>,
    acknowledged: bool,
}

impl OutStream {
    fn new(link: Arc<LinkShared>, stream: SendStream) -> Self {
        Self { link, stream: Arc::new(SharedStream(Mutex::new(stream))), acknowledged: false }
    }

    /// Writes the queue of a lane until it finishes.
    async fn pump(&mut self, lane: Lane) -> Result<(), LinkLost> {
        let link = self.link.clone();
        let queue = link.queue(lane);
        let mut is_first = true;
        while let Some(mut batch) = queue.next().await {
            if is_first && lane != Lane::Control {
                first_control_write(&link).await;
            }
            self.write(&mut batch.pieces).await?;
            if std::mem::take(&mut is_first) {
                if lane == Lane::Control {
                    link.control_started.send_replace(true);
                }
                // Later writes need not wait for another lane.
                link.share_stream(lane, &self.stream);
            }
            note_written(&link, lane, &batch);
        }
        Ok(())
    }

    async fn write(&mut self, pieces: &mut Vec<Bytes>) -> Result<(), LinkLost> {
        poll_fn(|context| self.stream.poll_write(context, pieces)).await.map_err(|error| match error {
            WriteError::Stopped(code) => LinkLost::ClosedByPeer(CloseReason::from_code(code.into_inner())),
            WriteError::ConnectionLost(error) => LinkLost::Connection(self.link.ending.lost(&error)),
            WriteError::ClosedStream | WriteError::ZeroRttRejected => {
                LinkLost::ClosedLocally(CloseReason::Abandoned)
            }
        })
    }

    /// Writes the FIN.
    fn end(&mut self) {
        let _ = self.stream.lock().finish();
    }

    /// Writes the FIN and waits until the peer has acknowledged all data or stopped the stream.
    async fn finish(&mut self) -> Result<(), LinkLost> {
        self.end();
        let stopped = self.stream.lock().stopped();
        match stopped.await {
            Ok(_) => {
                self.acknowledged = true;
                Ok(())
            }
            Err(StoppedError::ConnectionLost(error)) => {
                Err(LinkLost::Connection(self.link.ending.lost(&error)))
            }
            Err(StoppedError::ZeroRttRejected) => Err(LinkLost::ClosedLocally(CloseReason::Abandoned)),
        }
    }
}

impl Drop for OutStream {
    fn drop(&mut self) {
        if !self.acknowledged {
            let reason = self.link.lost().map_or(CloseReason::Abandoned, |lost| lost.reason());
            let _ = self.stream.lock().reset(reason.varint());
        }
    }
}
