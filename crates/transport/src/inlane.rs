//! The receiving side of one lane: decodes QUIC data into frames, with semaphore-based backpressure.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use peerchannel_wire::{DecodeError, FrameDecoder};
use quinn::{ConnectionError, ReadError, RecvStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::readiness::Readiness;
use crate::reason::CloseReason;

/// Maximum number of chunks that one read takes from a QUIC stream. A chunk holds about one packet, so a read
/// returns up to about 90 KB.
const READ_CHUNKS: usize = 64;

/// Maximum number of chunks per read on a lane with little traffic. It is small, because initializing a large
/// chunk array costs time.
const READ_CHUNKS_QUIET: usize = 4;

/// Overhead in bytes that each received frame adds to its lane's count of unprocessed bytes. With this
/// overhead, the lane's byte limit also bounds the number of tiny frames.
const FRAME_COST: usize = 64;

/// A backpressure permit for received frames that the caller is still processing.
///
/// While the permit exists, the size of its frames counts toward their lane's byte limit. At that limit, the
/// link stops reading the lane. Dropping the permit lets reading resume.
#[derive(Debug)]
pub struct InFlight {
    _permit: Option<OwnedSemaphorePermit>,
}

impl InFlight {
    /// Creates an empty permit.
    pub(crate) fn free() -> Self {
        Self { _permit: None }
    }
}

/// The result of reading from a lane.
#[derive(Debug)]
pub(crate) enum Step {
    Frames(Vec<Bytes>, InFlight),
    /// The peer finished the stream at a frame boundary.
    Finished,
    /// The peer finished the stream inside a frame.
    Truncated,
    Reset(CloseReason),
    Invalid(DecodeError),
    Lost(ConnectionError),
}

#[derive(Debug)]
pub(crate) struct InLane {
    stream: RecvStream,
    readiness: Readiness,
    // The last read took many chunks, so the next one probably will.
    busy: bool,
    decoder: FrameDecoder,
    // Complete frames that wait for a permit. Invariant: nothing is read while there are any.
    ready: VecDeque<Bytes>,
    // The end of the stream or an error, reported after the ready frames.
    end: Option<End>,
    budget: Arc<Semaphore>,
    budget_max: usize,
    over: bool,
}

#[derive(Debug)]
enum End {
    Finished,
    Invalid(DecodeError),
}

impl InLane {
    pub(crate) fn new(stream: RecvStream, decoder: FrameDecoder, budget_max: usize) -> Self {
        let mut lane = Self {
            stream,
            readiness: Readiness::new(),
            busy: false,
            decoder,
            ready: VecDeque::new(),
            end: None,
            budget: Arc::new(Semaphore::new(budget_max)),
            budget_max,
            over: false,
        };
        lane.decode_frames();
        lane
    }

    /// Returns whether the lane has ended and yields no more frames.
    pub(crate) fn is_over(&self) -> bool {
        self.over
    }

    /// Asks the peer to stop sending on this lane.
    pub(crate) fn stop(&mut self, reason: CloseReason) {
        let _ = self.stream.stop(reason.varint());
    }

    /// Reads the next frames, or the end of the lane. Cancel safe.
    pub(crate) async fn step(&mut self) -> Step {
        loop {
            if !self.ready.is_empty() {
                return self.take_ready_frames().await;
            }
            if let Some(end) = self.end.take() {
                self.over = true;
                return match end {
                    End::Finished if self.decoder.pending() > 0 => Step::Truncated,
                    End::Finished => Step::Finished,
                    End::Invalid(error) => Step::Invalid(error),
                };
            }
            let read = poll_fn(|context| {
                if self.busy {
                    self.poll_read::<READ_CHUNKS>(context)
                } else {
                    self.poll_read::<READ_CHUNKS_QUIET>(context)
                }
            });
            match read.await {
                Ok(true) => {}
                Ok(false) => self.end = Some(End::Finished),
                Err(error) => {
                    self.over = true;
                    return match error {
                        ReadError::Reset(code) => Step::Reset(CloseReason::from_code(code.into_inner())),
                        ReadError::ConnectionLost(error) => Step::Lost(error),
                        // This side closed the stream, so no more data arrives.
                        ReadError::ClosedStream
                        | ReadError::IllegalOrderedRead
                        | ReadError::ZeroRttRejected => Step::Finished,
                    };
                }
            }
        }
    }

    /// Reads the available data into the frame decoder. Returns `false` at the end of the stream.
    ///
    /// This is a poll function so that its array of `N` chunks lives on the stack. In an async function, the
    /// array would be part of the future. A link awaits three lanes at once, so three such arrays would
    /// enlarge its task permanently.
    fn poll_read<const N: usize>(&mut self, context: &Context<'_>) -> Poll<Result<bool, ReadError>> {
        let mut chunks = None;
        let polled = self.readiness.poll(context, |context| {
            pin!(self.stream.read_chunks(chunks.insert([const { Bytes::new() }; N]))).poll(context)
        });
        let count = ready!(polled)?;
        self.busy = count.is_some_and(|count| count >= READ_CHUNKS_QUIET);
        for chunk in chunks.iter().flatten().take(count.unwrap_or(0)) {
            self.decoder.push(chunk);
            self.decode_frames();
        }
        Poll::Ready(Ok(count.is_some()))
    }

    fn decode_frames(&mut self) {
        loop {
            match self.decoder.next_frame() {
                Ok(Some(frame)) => self.ready.push_back(frame),
                Ok(None) => return,
                Err(error) => {
                    self.end = Some(End::Invalid(error));
                    return;
                }
            }
        }
    }

    /// Returns as many decoded frames as fit within the lane's limit on unprocessed bytes. Waits until at
    /// least one fits.
    async fn take_ready_frames(&mut self) -> Step {
        let first = self.ready.front().map_or(0, |frame| self.cost(frame));
        // The semaphore is never closed.
        let mut permit = self.budget.clone().acquire_many_owned(first).await.ok();
        let mut frames = Vec::with_capacity(self.ready.len());
        frames.extend(self.ready.pop_front());
        while let Some(next) = self.ready.front() {
            let Ok(more) = self.budget.clone().try_acquire_many_owned(self.cost(next)) else { break };
            if let Some(permit) = &mut permit {
                permit.merge(more);
            }
            frames.extend(self.ready.pop_front());
        }
        Step::Frames(frames, InFlight { _permit: permit })
    }

    fn cost(&self, frame: &Bytes) -> u32 {
        // A frame larger than the budget takes all of it.
        let cost = (frame.len() + FRAME_COST).min(self.budget_max);
        u32::try_from(cost).unwrap_or(u32::MAX)
    }
}
