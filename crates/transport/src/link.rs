//! The driver's non-blocking handle to a link, which is one mesh's use of a connection.
//!
//! ```text
//!  ControlStream --into_link--> control only --establish--> all lanes --finish--> draining
//!                                    |                          |                     |
//!                                    +----------- close, reset, violation, drop -----+--> over
//! ```
//!
//! The [`Link`] only pushes into byte-bounded queues. A flush or the lane's task writes them to QUIC:
//! immediately if the lane is idle, and in batches if it is busy. The [`LinkReader`] needs no task. Dropping the last handle
//! closes the link and ends its tasks, except that a graceful close in progress continues for at most two
//! seconds.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{DataLane, EncodedFrame, FrameDecoder, LaneHeader, LinkNumber};
use quinn::{RecvStream, SendDatagramError, SendStream};
use thiserror::Error;
use tokio::sync::{Notify, mpsc, watch};

use crate::connection::Connection;
use crate::ending::Ending;
use crate::lane::Lane;
use crate::mtu::ETHERNET_DATAGRAM;
use crate::queue::{LaneQueue, PushError, QueueLevel};
use crate::reader::{LinkReader, Unread, ends_at_once};
use crate::reason::{CloseReason, LinkLost};
use crate::registry::{Pending, Registration, Route};
use crate::stats::{Meter, Traffic};
use crate::writer::{self, SharedStream};

/// Maximum received datagrams queued for the driver; further ones are dropped (protocol.md section 4:
/// volatile messages are never queued for long).
const DATAGRAMS_MAX: usize = 256;

/// The sending side of a link. Handles are cheap to clone; when the last one is dropped, the
/// link is reset with [`CloseReason::Abandoned`] unless it is finishing.
#[derive(Debug, Clone)]
pub struct Link {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    connection: Connection,
    number: LinkNumber,
    shared: Arc<LinkShared>,
    // State that `establish` consumes.
    unestablished: Mutex<Option<Unestablished>>,
}

#[derive(Debug)]
struct Unestablished {
    pending: Option<Pending>,
    route: Route,
}

/// An error from establishing a link.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum EstablishError {
    /// The link is already established.
    #[error("link is already established")]
    Established,
    /// Another link on this connection already uses the link number, so the peer has assigned it twice.
    #[error("link number {} is in use on this connection", .0.0)]
    NumberInUse(LinkNumber),
    /// The link is closed or finishing.
    #[error("link is closed")]
    Closed,
}

/// An error from sending a datagram. The datagram was not sent.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DatagramError {
    /// The datagram exceeds the path's current size limit.
    #[error("datagram is longer than {limit} bytes")]
    TooLarge {
        /// The current maximum size in bytes, including the link number.
        limit: usize,
    },
    /// The peer does not accept datagrams.
    #[error("the peer does not accept datagrams")]
    Unsupported,
    /// The datagram send buffer is full.
    #[error("the datagram send queue is full")]
    Full,
    /// The link or its connection is closed.
    #[error("link is closed")]
    Closed,
}

impl Link {
    /// Returns the link number derived from the control stream. The accepting side should send this number in
    /// its `Welcome` frame.
    #[must_use]
    pub fn number(&self) -> LinkNumber {
        self.inner.number
    }

    /// Returns the underlying connection.
    #[must_use]
    pub fn connection(&self) -> &Connection {
        &self.inner.connection
    }

    /// Queues one complete frame on a lane. Never waits.
    ///
    /// # Errors
    /// [`PushError`]; the frame was not queued.
    ///
    /// A data lane's encoder assumes that every frame that it has encoded is sent. To avoid encoding a frame
    /// that is then rejected, check [`room`](Self::room) first.
    pub fn push(&self, lane: Lane, frame: EncodedFrame) -> Result<QueueLevel, PushError> {
        self.queue(lane, frame).inspect(|_| self.inner.shared.queue(lane).wake_writer())
    }

    /// Queues a frame like [`push`](Self::push), but may hold it until the next [`flush`](Self::flush).
    ///
    /// # Errors
    /// [`PushError`].
    pub fn queue(&self, lane: Lane, frame: EncodedFrame) -> Result<QueueLevel, PushError> {
        let shared = &self.inner.shared;
        let pushed = shared.queue(lane).push(frame);
        if let Err(PushError::Full(_)) = pushed {
            shared.meter.count(|c| c.pushes_refused.add(1));
        }
        pushed
    }

    /// Writes the queued frames of all lanes to QUIC in the caller's task, which saves a task switch. It never
    /// waits: a lane's task writes whatever flow control holds back.
    pub fn flush(&self) {
        for lane in Lane::ALL {
            writer::flush(&self.inner.shared, lane);
        }
    }

    /// Opens this side's data lanes, and routes the peer's lanes and datagrams for `number` to this link.
    /// Never blocks.
    ///
    /// The accepting side calls this before sending its `Welcome` frame, and the dialing side after receiving
    /// it. On the dialing side, the [reader](LinkReader::recv) waits for this call.
    ///
    /// If the peer has already disconnected, the data that it sent is still delivered, for up to
    /// [`finish_timeout`](crate::EndpointConfig::finish_timeout).
    ///
    /// Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`EstablishError`]; an already established link is unaffected.
    pub fn establish(&self, number: LinkNumber) -> Result<(), EstablishError> {
        let shared = &self.inner.shared;
        if shared.lost().as_ref().is_some_and(ends_at_once) || shared.is_finishing() {
            return Err(EstablishError::Closed);
        }
        let mut slot = self.inner.unestablished.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(Unestablished { pending, route }) = slot.take() else {
            return Err(EstablishError::Established);
        };
        let lanes = route.lanes.clone();
        let registry = self.inner.connection.registry();
        let registration = match registry.register(number, route) {
            Ok(registration) => registration,
            Err(route) => {
                *slot = Some(Unestablished { pending, route });
                return Err(EstablishError::NumberInUse(number));
            }
        };
        drop(slot);
        // Drop this only after registering, so that a lane parked for this link finds it.
        drop(pending);
        shared.established.store(true, Ordering::Release);
        *shared.registration.lock().unwrap_or_else(PoisonError::into_inner) = Some(registration);
        if lanes.is_closed() {
            // The reader closed in the meantime and accepts no more lanes.
            shared.release();
            return Err(EstablishError::Closed);
        }
        shared.notice.notify_one();
        for lane in [DataLane::Interactive, DataLane::Bulk] {
            shared.queue(lane.into()).open();
            let quic = self.inner.connection.quic().clone();
            let header = LaneHeader { link: number, lane };
            tokio::spawn(writer::write_data(shared.clone(), quic, header));
        }
        Ok(())
    }

    /// Returns the size in bytes of the largest frame that the lane's queue accepts now, or zero if it
    /// accepts none.
    #[must_use]
    pub fn room(&self, lane: Lane) -> usize {
        self.inner.shared.queue(lane).room()
    }

    /// Bytes queued on a lane and not yet handed to QUIC, with 64 bytes of overhead per frame.
    #[must_use]
    pub fn queued_bytes(&self, lane: Lane) -> usize {
        self.inner.shared.queue(lane).queued_bytes()
    }

    /// Returns the connection's smoothed round-trip time.
    #[must_use]
    pub fn rtt(&self) -> Duration {
        self.inner.connection.rtt()
    }

    /// Returns the link's traffic counters.
    #[must_use]
    pub fn stats(&self) -> Traffic {
        self.inner.shared.meter.read()
    }

    /// Sends one datagram, link number included, as the wire crate encodes it. It may be lost
    /// or overtake others. Never waits.
    ///
    /// # Errors
    /// [`DatagramError`]; it was not sent.
    pub fn send_datagram(&self, datagram: Bytes) -> Result<(), DatagramError> {
        let shared = &self.inner.shared;
        if shared.is_over() {
            return Err(DatagramError::Closed);
        }
        let quic = self.inner.connection.quic();
        let limit = self.datagram_limit().ok_or(DatagramError::Unsupported)?;
        if datagram.len() > limit {
            return Err(DatagramError::TooLarge { limit });
        }
        // quinn would drop the oldest instead.
        if quic.datagram_send_buffer_space() < datagram.len() {
            return Err(DatagramError::Full);
        }
        quic.send_datagram(datagram).map_err(|error| match error {
            SendDatagramError::TooLarge => DatagramError::TooLarge { limit },
            SendDatagramError::UnsupportedByPeer | SendDatagramError::Disabled => DatagramError::Unsupported,
            SendDatagramError::ConnectionLost(_) => DatagramError::Closed,
        })?;
        shared.meter.count(|c| c.datagrams_sent.add(1));
        Ok(())
    }

    /// Returns the current maximum datagram size including the link number, or `None` if the peer accepts no
    /// datagrams. Grows with path MTU discovery, but not with jumbo frames, so that a datagram that is sent on
    /// loopback is not too large for Ethernet.
    #[must_use]
    pub fn datagram_limit(&self) -> Option<usize> {
        self.inner.connection.quic().max_datagram_size().map(|bytes| bytes.min(ETHERNET_DATAGRAM))
    }

    /// Closes the link gracefully. Further pushes fail.
    ///
    /// The link first sends the queued data frames and finishes both data lanes. It then sends the queued
    /// control frames followed by `last`, which is a `Disconnect` or `Refuse` frame, and finishes the control
    /// lane.
    ///
    /// This method never blocks. The link's reader and [`over`](Self::over) report completion
    /// ([`LinkLost::Finished`]) within [`finish_timeout`](crate::EndpointConfig::finish_timeout). The close
    /// continues even if every handle and the reader are dropped.
    ///
    /// # Errors
    /// [`PushError::Closed`] if the link is already closed or finishing; [`PushError::TooLong`] if `last`
    /// exceeds the control lane's limit.
    pub fn finish(&self, last: EncodedFrame) -> Result<(), PushError> {
        let limit = Lane::Control.frame_max();
        if last.len() > limit {
            return Err(PushError::TooLong { length: last.len(), limit });
        }
        self.inner.shared.finish(FinalFrame { last, connection: self.inner.connection.clone() })
    }

    /// Resets all of the link's streams immediately. Only the first reason is used.
    pub fn close(&self, reason: CloseReason) {
        self.inner.shared.end(LinkLost::ClosedLocally(reason));
        // Wake the reader, which may be waiting for `establish` even though the peer is gone.
        let unestablished = self.inner.unestablished.lock().unwrap_or_else(PoisonError::into_inner).take();
        drop(unestablished);
        self.inner.shared.notice.notify_one();
    }

    /// Waits until the link has closed. Cancel safe.
    ///
    /// The reader may still hold frames that arrived earlier.
    pub async fn over(&self) -> LinkLost {
        self.inner.shared.over().await
    }

    /// Returns whether the link has closed.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.inner.shared.is_over()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if !self.shared.is_finishing() {
            self.shared.end(LinkLost::ClosedLocally(CloseReason::Abandoned));
        }
    }
}

/// Starts a link on the send and receive `halves` of a control stream. Callers always pass `Some`; with
/// `None`, the link would close immediately.
pub(crate) fn start(
    connection: Connection,
    number: LinkNumber,
    halves: Option<(SendStream, RecvStream)>,
    mut decoder: FrameDecoder,
    pending: Option<Pending>,
) -> (Link, LinkReader) {
    let config = connection.config().clone();
    let shared = Arc::new(LinkShared {
        queues: Lane::ALL.map(|lane| LaneQueue::new(lane, config.queues.of(lane))),
        streams: Default::default(),
        lost: watch::Sender::new(None),
        established: AtomicBool::new(false),
        drained: AtomicU8::new(0),
        notice: Notify::new(),
        final_frame: Mutex::new(FinalFrameState::None),
        registration: Mutex::new(None),
        unread: Mutex::new(None),
        finish_progress: watch::Sender::new(FinishProgress::default()),
        control_started: watch::Sender::new(false),
        meter: Meter::below(&connection.registry().meter),
        ending: connection.ending(),
    });
    shared.queue(Lane::Control).open();
    decoder.set_limit(Lane::Control.frame_max());
    // Capacity for both data lanes, so that the handover never blocks.
    let (lanes, lanes_in) = mpsc::channel(2);
    let (datagrams, datagrams_in) = mpsc::channel(DATAGRAMS_MAX);
    let control = match halves {
        Some((send, recv)) => {
            tokio::spawn(writer::write_control(shared.clone(), send, config.finish_timeout));
            Some((recv, decoder))
        }
        None => {
            shared.end(LinkLost::ClosedLocally(CloseReason::Abandoned));
            None
        }
    };
    let reader = LinkReader::new(shared.clone(), &connection, control, lanes_in, datagrams_in);
    let route = Route { link: shared.clone(), lanes, datagrams };
    let unestablished = Mutex::new(Some(Unestablished { pending, route }));
    (Link { inner: Arc::new(Inner { connection, number, shared, unestablished }) }, reader)
}

/// State shared by a link's handles, reader and writers. Holds no connection handle, so that the link's tasks
/// do not keep the connection open.
#[derive(Debug)]
pub(crate) struct LinkShared {
    queues: [LaneQueue; Lane::ALL.len()],
    // Each lane's stream, once its first frame is written. Weak, because a stream keeps the connection open.
    streams: [OnceLock<Weak<SharedStream>>; Lane::ALL.len()],
    // The close reason. Set once, which ends all of the link's tasks.
    lost: watch::Sender<Option<LinkLost>>,
    pub(crate) established: AtomicBool,
    // One bit per lane with a pending `Drained` event.
    drained: AtomicU8,
    // Wakes the reader: a lane drained, or the link was established or is over.
    pub(crate) notice: Notify,
    final_frame: Mutex<FinalFrameState>,
    // Held until the reader is done, since a lane may be routed after the peer has closed its end.
    registration: Mutex<Option<Registration>>,
    // The streams of a reader that was dropped during a graceful close. Stopping them now would make the peer
    // see a reset before the final frame.
    unread: Mutex<Option<Unread>>,
    pub(crate) finish_progress: watch::Sender<FinishProgress>,
    // Whether QUIC has taken the first frames of the control lane.
    pub(crate) control_started: watch::Sender<bool>,
    pub(crate) meter: Meter,
    pub(crate) ending: Arc<Ending>,
}

/// The last frame of a link. Keeps the connection open until it is sent.
#[derive(Debug)]
pub(crate) struct FinalFrame {
    pub(crate) last: EncodedFrame,
    #[expect(dead_code, reason = "held, not used")]
    connection: Connection,
}

#[derive(Debug)]
enum FinalFrameState {
    None,
    Ready(Box<FinalFrame>),
    Taken,
}

/// Progress of a graceful close.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FinishProgress {
    pub(crate) begun: bool,
    /// Number of data lanes on which this side has written the FIN.
    pub(crate) ended: usize,
    /// Number of data lanes that the peer has fully acknowledged.
    pub(crate) acknowledged: usize,
}

impl LinkShared {
    pub(crate) fn queue(&self, lane: Lane) -> &LaneQueue {
        &self.queues[lane.index()]
    }

    /// Returns a lane's stream, if a flush may write to it.
    pub(crate) fn stream(&self, lane: Lane) -> Option<Arc<SharedStream>> {
        self.streams[lane.index()].get()?.upgrade()
    }

    pub(crate) fn share_stream(&self, lane: Lane, stream: &Arc<SharedStream>) {
        self.streams[lane.index()].get_or_init(|| Arc::downgrade(stream));
    }

    /// Closes the link. Only the first reason is recorded.
    pub(crate) fn end(&self, lost: LinkLost) {
        let first = self.lost.send_if_modified(|current| {
            let first = current.is_none();
            if first {
                *current = Some(lost);
            }
            first
        });
        if first {
            for queue in &self.queues {
                queue.close();
            }
            self.notice.notify_one();
            // Dropped outside of the lock: it may hold the last handle of the connection.
            let final_frame = std::mem::replace(&mut *self.final_frame(), FinalFrameState::Taken);
            drop(final_frame);
            let unread = self.unread.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some(unread) = unread {
                drop(unread);
                self.release();
            }
        }
    }

    /// Unregisters the link, so that lanes and datagrams are no longer routed to it.
    pub(crate) fn release(&self) {
        let registration = self.registration.lock().unwrap_or_else(PoisonError::into_inner).take();
        drop(registration);
    }

    /// Keeps the incoming streams of a dropped `LinkReader` open until the graceful close completes.
    pub(crate) fn keep(&self, unread: Unread) {
        *self.unread.lock().unwrap_or_else(PoisonError::into_inner) = Some(unread);
        if self.is_over() {
            // The close completed in the meantime.
            let unread = self.unread.lock().unwrap_or_else(PoisonError::into_inner).take();
            drop(unread);
            self.release();
        }
    }

    pub(crate) async fn over(&self) -> LinkLost {
        let mut lost = self.lost.subscribe();
        let over = lost.wait_for(Option::is_some).await.ok().and_then(|lost| lost.clone());
        // The sender lives in `self`: the fallback is never taken.
        over.unwrap_or(LinkLost::ClosedLocally(CloseReason::Abandoned))
    }

    pub(crate) fn lost(&self) -> Option<LinkLost> {
        self.lost.borrow().clone()
    }

    pub(crate) fn is_over(&self) -> bool {
        self.lost.borrow().is_some()
    }

    pub(crate) fn is_finishing(&self) -> bool {
        self.finish_progress.borrow().begun
    }

    fn finish(&self, final_frame: FinalFrame) -> Result<(), PushError> {
        let mut slot = self.final_frame();
        if self.is_over() || !matches!(*slot, FinalFrameState::None) {
            return Err(PushError::Closed);
        }
        *slot = FinalFrameState::Ready(Box::new(final_frame));
        drop(slot);
        self.finish_progress.send_modify(|finish_progress| finish_progress.begun = true);
        for queue in &self.queues {
            queue.finish();
        }
        Ok(())
    }

    pub(crate) fn take_final_frame(&self) -> Option<Box<FinalFrame>> {
        match std::mem::replace(&mut *self.final_frame(), FinalFrameState::Taken) {
            FinalFrameState::Ready(final_frame) => Some(final_frame),
            FinalFrameState::None | FinalFrameState::Taken => None,
        }
    }

    fn final_frame(&self) -> std::sync::MutexGuard<'_, FinalFrameState> {
        self.final_frame.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Schedules a `Drained` event for `lane` and wakes the reader.
    pub(crate) fn announce_drained(&self, lane: Lane) {
        self.drained.fetch_or(1 << lane.index(), Ordering::AcqRel);
        self.notice.notify_one();
    }

    /// Takes the highest-priority lane with a pending `Drained` event.
    pub(crate) fn take_drained(&self) -> Option<Lane> {
        if self.drained.load(Ordering::Acquire) == 0 {
            return None;
        }
        Lane::ALL.into_iter().find(|lane| {
            let bit = 1 << lane.index();
            self.drained.fetch_and(!bit, Ordering::AcqRel) & bit != 0
        })
    }
}
