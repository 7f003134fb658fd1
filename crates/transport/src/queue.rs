//! The outgoing queue of one lane: byte-bounded and non-blocking, with high and low watermarks.
//!
//! The node's driver pushes frames. They are written by whoever flushes the queue, or by the lane's writer task if
//! they have to wait for flow control. A push arms a drain notification if the
//! queue is more than half full or has no capacity for the frame. The notification fires exactly once, when
//! the queue falls below a quarter of its capacity. A blocked driver therefore knows when to resume, and is
//! not woken earlier.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use peerchannel_runtime::time::Instant;
use peerchannel_wire::EncodedFrame;
use thiserror::Error;
use tokio::sync::Notify;

use crate::lane::Lane;

/// Maximum bytes per write to QUIC (docs/protocol.md section 1: a guess).
const WRITE_BYTES_MAX: usize = 64 * 1024;

/// Maximum size in bytes of a chunk that is copied into a shared write buffer (a guess). For small chunks,
/// copying is cheaper than a separate reference-counted slice in QUIC's send buffer.
const COPY_BYTES_MAX: usize = 256;

/// Overhead in bytes that each queued frame adds to the queue's size. It accounts for the frame's two `Bytes`
/// values and their allocations. With this overhead, the queue's byte limit also bounds the number of tiny
/// frames.
const FRAME_COST: usize = 64;

/// Interval over which a lane's throughput is measured (a guess).
///
/// On a fast link, the queue may grow until it holds as many bytes as the lane writes in one interval. The
/// larger queue absorbs bursts without retransmissions, and delays frames by at most one interval.
const THROUGHPUT_WINDOW: Duration = Duration::from_millis(100);

/// How full a lane's queue is after a push.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QueueLevel {
    /// At most half full.
    Low,
    /// More than half full, so the caller should slow down. A
    /// [`LinkEvent::Drained`](crate::LinkEvent::Drained) follows.
    High,
}

/// An error from pushing a frame onto a lane. The frame was not queued.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PushError {
    /// The queue is full, and the frame is returned. A [`LinkEvent::Drained`](crate::LinkEvent::Drained)
    /// follows.
    #[error("queue is full")]
    Full(EncodedFrame),
    /// The frame exceeds the lane's size limit, which is a caller error.
    #[error("frame of {length} bytes, the limit of this lane is {limit}")]
    TooLong {
        /// The frame's length in bytes.
        length: usize,
        /// The lane's limit.
        limit: usize,
    },
    /// Data lanes are not open before [`Link::establish`](crate::Link::establish).
    #[error("link is not established")]
    NotEstablished,
    /// The link is closed or finishing.
    #[error("link is closed")]
    Closed,
}

#[derive(Debug)]
pub(crate) struct LaneQueue {
    lane: Lane,
    // Lower and upper bounds of the adaptive capacity, in bytes.
    capacity_min: usize,
    capacity_max: usize,
    state: Mutex<State>,
    // One consumer: a stored permit is enough.
    wake: Notify,
}

#[derive(Debug)]
struct State {
    frames: VecDeque<EncodedFrame>,
    // Invariant: the cost of `frames` plus what the writer took and has not yet written.
    bytes: usize,
    phase: Phase,
    // A batch that a flush could not write in full. It precedes `frames`.
    unfinished: Option<Batch>,
    // Whether a batch has been taken and not yet written. No other may be taken meanwhile.
    is_writing: bool,
    // Invariant: within the queue's capacity bounds.
    capacity: usize,
    // The capacity at the last `room` call. The next push may use it even if the capacity has shrunk since.
    promised: usize,
    throughput: Throughput,
    // Whether a drain notification is armed: set above half full, and fired below a quarter.
    armed: bool,
}

/// Recent write throughput of a lane.
#[derive(Debug, Clone, Copy)]
struct Throughput {
    since: Instant,
    bytes: usize,
    // Bytes written in each of the two preceding windows.
    before: [usize; 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Shut,
    Open,
    Finishing,
    Closed,
}

/// The frames of one write to QUIC.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) pieces: Vec<Bytes>,
    pub(crate) frames: usize,
    pub(crate) bytes: usize,
}

enum Taken {
    Batch(Batch),
    Ended,
    Nothing,
}

impl LaneQueue {
    pub(crate) fn new(lane: Lane, capacity_min: usize) -> Self {
        let state = State {
            frames: VecDeque::new(),
            bytes: 0,
            phase: Phase::Shut,
            unfinished: None,
            is_writing: false,
            capacity: capacity_min,
            promised: 0,
            throughput: Throughput { since: Instant::now(), bytes: 0, before: [0; 2] },
            armed: false,
        };
        let capacity_max = capacity_min.saturating_mul(lane.queue_growth());
        Self { lane, capacity_min, capacity_max, state: Mutex::new(state), wake: Notify::new() }
    }

    pub(crate) fn open(&self) {
        let mut state = self.lock();
        if state.phase == Phase::Shut {
            state.phase = Phase::Open;
        }
    }

    /// Appends a frame without waking the writer task.
    pub(crate) fn push(&self, frame: EncodedFrame) -> Result<QueueLevel, PushError> {
        // Four bytes of length prefix come on top of the lane's limit.
        let limit = self.lane.frame_max() + 4;
        let length = frame.len();
        if length > limit {
            return Err(PushError::TooLong { length, limit: self.lane.frame_max() });
        }
        let mut state = self.lock();
        match state.phase {
            Phase::Open => {}
            Phase::Shut => return Err(PushError::NotEstablished),
            Phase::Finishing | Phase::Closed => return Err(PushError::Closed),
        }
        let cost = length + FRAME_COST;
        let promised = std::mem::take(&mut state.promised);
        if state.bytes + cost > state.capacity.max(promised) {
            state.armed = true;
            return Err(PushError::Full(frame));
        }
        state.bytes += cost;
        state.frames.push_back(frame);
        let level = if state.bytes > state.capacity / 2 { QueueLevel::High } else { QueueLevel::Low };
        state.armed |= level == QueueLevel::High;
        Ok(level)
    }

    pub(crate) fn wake_writer(&self) {
        self.wake.notify_one();
    }

    /// Rejects further pushes. Queued frames are still sent.
    pub(crate) fn finish(&self) {
        let mut state = self.lock();
        if state.phase != Phase::Closed {
            state.phase = Phase::Finishing;
        }
        drop(state);
        self.wake.notify_one();
    }

    /// Rejects further pushes and discards the queued frames.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.phase = Phase::Closed;
        state.frames = VecDeque::new();
        state.unfinished = None;
        state.bytes = 0;
        state.armed = false;
        drop(state);
        self.wake.notify_one();
    }

    /// Waits for queued frames and returns up to 64 KiB of them. Returns `None` once the queue is empty and
    /// finishing or closed. Cancel safe.
    pub(crate) async fn next(&self) -> Option<Batch> {
        loop {
            match self.take() {
                Taken::Batch(batch) => return Some(batch),
                Taken::Ended => return None,
                Taken::Nothing => self.wake.notified().await,
            }
        }
    }

    fn take(&self) -> Taken {
        let mut state = self.lock();
        if state.is_writing && state.phase != Phase::Closed {
            return Taken::Nothing;
        }
        let batch =
            state.unfinished.take().or_else(|| (!state.frames.is_empty()).then(|| gather(&mut state.frames)));
        state.is_writing = batch.is_some();
        match batch {
            Some(batch) => Taken::Batch(batch),
            None if matches!(state.phase, Phase::Finishing | Phase::Closed) => Taken::Ended,
            None => Taken::Nothing,
        }
    }

    /// Returns the next batch, unless there is none or the writer task is writing one. The caller must pass the
    /// batch to [`written`](Self::written) or [`hand_over`](Self::hand_over).
    pub(crate) fn try_next(&self) -> Option<Batch> {
        if let Taken::Batch(batch) = self.take() { Some(batch) } else { None }
    }

    /// Leaves the rest of a batch, and the frames behind it, to the writer task.
    pub(crate) fn hand_over(&self, batch: Batch) {
        let mut state = self.lock();
        state.is_writing = false;
        state.unfinished = (state.phase != Phase::Closed).then_some(batch);
        drop(state);
        self.wake_writer();
    }

    /// Records that a batch was written. Returns whether to notify the sender that the queue has drained.
    pub(crate) fn written(&self, batch: &Batch) -> bool {
        let mut state = self.lock();
        state.is_writing = false;
        if state.phase != Phase::Open {
            // The writer task may be waiting for this flush before it ends the lane.
            self.wake_writer();
        }
        let cost = batch.bytes + batch.frames * FRAME_COST;
        state.bytes = state.bytes.saturating_sub(cost);
        state.capacity =
            state.throughput.note(cost, Instant::now()).clamp(self.capacity_min, self.capacity_max);
        // If the capacity has shrunk, the queue may now be above the high watermark.
        state.armed |= state.bytes > state.capacity / 2;
        let due = state.armed && state.bytes < state.capacity / 4 && state.phase == Phase::Open;
        state.armed &= !due;
        due
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.lock().bytes
    }

    pub(crate) fn room(&self) -> usize {
        let mut state = self.lock();
        if state.phase != Phase::Open {
            return 0;
        }
        state.promised = state.capacity;
        state.capacity.saturating_sub(state.bytes + FRAME_COST)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Throughput {
    /// Records that `bytes` were written, and returns the lane's sustained throughput in bytes per
    /// [`THROUGHPUT_WINDOW`].
    ///
    /// The result is the lower throughput of the last two measurement intervals. A single interval could
    /// overestimate it, because QUIC's send buffer absorbs a burst even on a slow link.
    fn note(&mut self, bytes: usize, now: Instant) -> usize {
        let counted = now.saturating_duration_since(self.since);
        if counted >= THROUGHPUT_WINDOW {
            let before = if counted < 2 * THROUGHPUT_WINDOW { [self.bytes, self.before[0]] } else { [0; 2] };
            *self = Self { since: now, bytes: 0, before };
        }
        self.bytes += bytes;
        self.before[0].min(self.before[1])
    }
}

fn gather(queue: &mut VecDeque<EncodedFrame>) -> Batch {
    let mut batch = Batch { pieces: Vec::new(), frames: 0, bytes: 0 };
    let mut small = BytesMut::new();
    while let Some(frame) = queue.front() {
        if batch.frames > 0 && batch.bytes + frame.len() > WRITE_BYTES_MAX {
            break;
        }
        let Some(frame) = queue.pop_front() else { break };
        batch.frames += 1;
        batch.bytes += frame.len();
        for piece in [frame.head, frame.body] {
            if piece.len() <= COPY_BYTES_MAX {
                small.extend_from_slice(&piece);
            } else {
                if !small.is_empty() {
                    batch.pieces.push(small.split().freeze());
                }
                batch.pieces.push(piece);
            }
        }
    }
    if !small.is_empty() {
        batch.pieces.push(small.freeze());
    }
    batch
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(length: usize) -> EncodedFrame {
        EncodedFrame { head: Bytes::from_static(b"h"), body: Bytes::from(vec![7; length - 1]) }
    }

    fn queue(capacity: usize) -> LaneQueue {
        let queue = LaneQueue::new(Lane::Interactive, capacity);
        queue.open();
        queue
    }

    #[tokio::test]
    async fn full_queue_reports_once_that_it_has_drained_below_a_quarter() {
        let queue = queue(100_000);
        assert_eq!(queue.push(frame(49_000)), Ok(QueueLevel::Low));
        assert_eq!(queue.push(frame(30_000)), Ok(QueueLevel::High));
        let room = queue.room();
        assert_eq!(queue.push(frame(room + 1)), Err(PushError::Full(frame(room + 1))));
        let first = queue.next().await.unwrap();
        assert_eq!((first.frames, first.bytes), (1, 49_000));
        assert!(!queue.written(&first), "30 of 100 are left");
        assert!(queue.written(&queue.next().await.unwrap()));
        assert_eq!(queue.push(frame(10)), Ok(QueueLevel::Low));
        assert!(!queue.written(&queue.next().await.unwrap()), "nothing was refused since");
        assert_eq!(queue.queued_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn queue_capacity_tracks_lane_throughput() {
        let queue = queue(100_000);
        let write = async |millis| {
            queue.push(frame(60_000)).unwrap();
            tokio::time::advance(Duration::from_millis(millis)).await;
            queue.written(&queue.next().await.unwrap());
            queue.room() + FRAME_COST
        };
        for _ in 0..10 {
            assert_eq!(write(110).await, 100_000, "its usual limit");
        }
        for _ in 0..20 {
            write(20).await;
        }
        assert_eq!(write(20).await, 5 * (60_000 + FRAME_COST));
        for _ in 0..300 {
            write(1).await;
        }
        assert_eq!(write(1).await, 400_000, "no more than four times as much");
        // The lane slows down after `room` was called.
        (0..3).for_each(|_| assert_eq!(queue.push(frame(60_000)), Ok(QueueLevel::Low)));
        assert!(queue.room() > 200_000);
        tokio::time::advance(Duration::from_secs(1)).await;
        queue.written(&queue.next().await.unwrap());
        assert_eq!(queue.push(frame(90_000)), Ok(QueueLevel::High), "what was promised is kept");
        assert_eq!(queue.push(frame(10)), Err(PushError::Full(frame(10))), "once");
        while queue.queued_bytes() > 0 {
            queue.written(&queue.next().await.unwrap());
        }
        for _ in 0..300 {
            write(1).await;
        }
        // The capacity shrinks below the queued bytes, so draining triggers a notification.
        (0..3).for_each(|_| assert_eq!(queue.push(frame(60_000)), Ok(QueueLevel::Low)));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(!queue.written(&queue.next().await.unwrap()));
        assert_eq!(queue.room(), 0);
        assert!(!queue.written(&queue.next().await.unwrap()));
        assert!(queue.written(&queue.next().await.unwrap()));
        assert_eq!(queue.room() + FRAME_COST, 100_000);
    }

    #[tokio::test]
    async fn queue_yields_its_frames_in_order_in_batches_of_bounded_size() {
        let queue = queue(1 << 20);
        for length in [40_000, 20_000, 20_000, 2] {
            queue.push(frame(length)).unwrap();
        }
        let batch = queue.next().await.unwrap();
        assert_eq!(batch.bytes, 60_000);
        assert!(queue.try_next().is_none(), "a flush must not overtake the writer task");
        queue.written(&batch);
        let batch = queue.next().await.unwrap();
        assert_eq!((batch.frames, batch.bytes), (2, 20_002));
        assert_eq!(batch.pieces.iter().map(Bytes::len).sum::<usize>(), 20_002);
    }

    #[tokio::test]
    async fn finished_queue_yields_its_remaining_frames_but_rejects_new_ones() {
        let queue = queue(1000);
        queue.push(frame(10)).unwrap();
        queue.finish();
        assert_eq!(queue.push(frame(10)), Err(PushError::Closed));
        queue.written(&queue.next().await.unwrap());
        assert!(queue.next().await.is_none());
    }

    #[test]
    fn oversized_frame_is_rejected_as_too_long() {
        let queue = queue(1 << 20);
        assert!(matches!(queue.push(frame(200_000)), Err(PushError::TooLong { length: 200_000, .. })));
    }

    #[test]
    fn data_lane_rejects_frames_until_the_link_is_established() {
        let queue = LaneQueue::new(Lane::Bulk, 1 << 20);
        assert_eq!(queue.push(frame(10)), Err(PushError::NotEstablished));
        assert_eq!(queue.room(), 0);
    }
}
