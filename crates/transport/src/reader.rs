//! The receiving side of a link: frames, datagrams, drain notifications and closure.
//!
//! The reader has no task of its own, and reads only while [`LinkReader::recv`] is awaited. If the driver
//! stops polling, QUIC flow control applies backpressure to the peer. Lanes are polled in priority order,
//! except that each data lane regularly goes first, so that a busy lane cannot starve the others.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::{Instant, sleep_until, timeout_at};
use peerchannel_wire::{ControlFrame, FrameDecoder};
use quinn::RecvStream;
use tokio::sync::mpsc;

use crate::config::LaneLimits;
use crate::connection::Connection;
use crate::inlane::{InFlight, InLane, Step};
use crate::lane::Lane;
use crate::link::LinkShared;
use crate::reason::{CloseReason, LinkLost, Violation};
use crate::registry::IncomingLane;

/// Something that happened on a link.
#[derive(Debug)]
#[non_exhaustive]
pub enum LinkEvent {
    /// A batch of complete frames arrived, in order.
    Frames {
        /// The lane that carried the frames.
        lane: Lane,
        /// The frame bodies, without length prefixes. They share the buffer of one read.
        frames: Vec<Bytes>,
        /// The backpressure permit. Drop it when the frames have been processed.
        permit: InFlight,
    },
    /// A datagram arrived. Its link number has been removed.
    Datagram(Bytes),
    /// The peer ended this data lane; all its frames were delivered.
    LaneFinished(Lane),
    /// A lane's send queue has drained to below a quarter of its capacity, after it was more than half full
    /// or rejected a push.
    Drained(Lane),
    /// The link has closed. This is the final event; later calls return it again.
    Closed(LinkLost),
}

/// The receiving side of a link. Dropping it closes the link, unless a graceful close is in progress.
#[derive(Debug)]
pub struct LinkReader {
    shared: Arc<LinkShared>,
    limits: LaneLimits,
    finish_timeout: Duration,
    control: Option<InLane>,
    interactive: Option<InLane>,
    bulk: Option<InLane>,
    lanes: mpsc::Receiver<Box<IncomingLane>>,
    datagrams: mpsc::Receiver<Bytes>,
    // A Disconnect and the frames after it, held until the data lanes end.
    held: Option<(Vec<Bytes>, InFlight)>,
    // The peer sent a Welcome: its data lanes follow, though this side may not have opened its own yet.
    welcomed: bool,
    // Whether the peer finished its control lane cleanly. If so, its stopping to read is not treated as a
    // reset.
    finished_by_peer: bool,
    // Once the link is closing, the deadline for delivering data that has already arrived.
    deadline: Option<Instant>,
    // After connection loss, the deadline for lanes that are still being routed to this link.
    lanes_by: Option<Instant>,
    closed: Option<LinkLost>,
    // Number of events so far, modulo `ROUND`.
    events: u8,
}

/// Number of events among which each data lane has the highest priority once.
const ROUND: u8 = 16;

/// How long a reader waits for missing data lanes after the connection is lost (a guess). The accept task may
/// still be routing a lane that arrived just before the loss.
const LANE_GRACE: Duration = Duration::from_millis(20);

/// The event from one iteration of the loop in `recv`.
enum Turn {
    Lane(Lane, Step),
    NewLane(Box<IncomingLane>),
    Datagram(Bytes),
    Noticed,
    DeadlinePassed,
}

impl LinkReader {
    pub(crate) fn new(
        shared: Arc<LinkShared>,
        connection: &Connection,
        control: Option<(RecvStream, FrameDecoder)>,
        lanes: mpsc::Receiver<Box<IncomingLane>>,
        datagrams: mpsc::Receiver<Bytes>,
    ) -> Self {
        let config = connection.config();
        let limits = config.in_flight;
        Self {
            shared,
            limits,
            finish_timeout: config.finish_timeout,
            control: control.map(|(stream, decoder)| InLane::new(stream, decoder, limits.control)),
            interactive: None,
            bulk: None,
            lanes,
            datagrams,
            held: None,
            welcomed: false,
            finished_by_peer: false,
            deadline: None,
            lanes_by: None,
            closed: None,
            events: 0,
        }
    }

    /// Receives the next event. Cancel safe.
    ///
    /// Control frames are `peerchannel_wire::ControlFrame`s. After a Welcome, further control frames are held
    /// until [`Link::establish`](crate::Link::establish) is called, so that they do not overtake the peer's
    /// data lanes.
    ///
    /// If the peer or a lost connection closes the link, data that has already arrived is still delivered. A
    /// Disconnect is delivered after all frames of the data lanes (docs/protocol.md section 1), unless those
    /// do not end within [`finish_timeout`](crate::EndpointConfig::finish_timeout).
    pub async fn recv(&mut self) -> LinkEvent {
        loop {
            if let Some(lost) = &self.closed {
                return LinkEvent::Closed(lost.clone());
            }
            if let Some(lost) = self.shared.lost().filter(ends_at_once) {
                return self.close(lost);
            }
            if self.shared.is_over() {
                self.begin_ending();
            }
            if let Some(lane) = self.shared.take_drained() {
                return LinkEvent::Drained(lane);
            }
            if self.data_is_over()
                && let Some(event) = self.release_held()
            {
                return event;
            }
            if self.lanes_may_come() {
                let by = *self.lanes_by.get_or_insert_with(|| Instant::now() + LANE_GRACE);
                match timeout_at(by, self.lanes.recv()).await {
                    Ok(Some(lane)) => {
                        self.take(Turn::NewLane(lane));
                        continue;
                    }
                    Ok(None) | Err(_) => self.lanes_by = Some(Instant::now()),
                }
            }
            if let Some(lost) = self.end_if_complete() {
                return self.close(lost);
            }
            // Check here too, so that a peer that never stops sending cannot postpone the deadline.
            let turn = match self.deadline {
                Some(deadline) if Instant::now() >= deadline => Turn::DeadlinePassed,
                _ => self.turn().await,
            };
            if let Some(event) = self.take(turn) {
                self.events = (self.events + 1) % ROUND;
                return event;
            }
        }
    }

    async fn turn(&mut self) -> Turn {
        if let Some(turn) = self.favored_turn().await {
            return turn;
        }
        let deadline = self.deadline;
        // Control frames must not overtake a held Disconnect, or the lanes that a Welcome announced.
        let waits = self.held.is_some() || self.awaits_lanes();
        let control = self.control.as_mut().filter(|_| !waits);
        tokio::select! {
            biased;
            () = self.shared.notice.notified() => Turn::Noticed,
            step = step(control) => Turn::Lane(Lane::Control, step),
            Some(lane) = self.lanes.recv() => Turn::NewLane(lane),
            Some(datagram) = self.datagrams.recv() => Turn::Datagram(datagram),
            step = step(self.interactive.as_mut()) => Turn::Lane(Lane::Interactive, step),
            step = step(self.bulk.as_mut()) => Turn::Lane(Lane::Bulk, step),
            () = sleep_or_never(deadline) => Turn::DeadlinePassed,
        }
    }

    /// Reads the data lane that has the highest priority for this event, if there is one and it is ready.
    async fn favored_turn(&mut self) -> Option<Turn> {
        let (lane, incoming) = match ROUND - self.events {
            2 => (Lane::Interactive, self.interactive.as_mut()),
            1 => (Lane::Bulk, self.bulk.as_mut()),
            _ => return None,
        };
        let mut step = pin!(step(incoming));
        match poll_fn(|context| Poll::Ready(step.as_mut().poll(context))).await {
            Poll::Ready(step) => Some(Turn::Lane(lane, step)),
            Poll::Pending => None,
        }
    }

    fn take(&mut self, turn: Turn) -> Option<LinkEvent> {
        match turn {
            Turn::Lane(lane, step) => return self.take_step(lane, step),
            Turn::NewLane(lane) => {
                let IncomingLane { header, stream, decoder } = *lane;
                let lane = Lane::from(header.lane);
                let incoming = InLane::new(stream, decoder, self.limits.of(lane));
                match lane {
                    Lane::Bulk => self.bulk = Some(incoming),
                    Lane::Interactive | Lane::Control => self.interactive = Some(incoming),
                }
            }
            Turn::Datagram(datagram) => {
                self.shared.meter.count(|c| c.datagrams_received.add(1));
                return Some(LinkEvent::Datagram(datagram));
            }
            Turn::Noticed => {}
            Turn::DeadlinePassed => {
                // A Disconnect whose sender never ended its data lanes, or a link whose
                // streams did not all end.
                self.deadline = None;
                if let Some(event) = self.release_held() {
                    return Some(event);
                }
                // A local graceful close has its own deadline.
                if !self.shared.is_finishing() {
                    self.shared.end(LinkLost::FinishedByPeer);
                    let lost = self.shared.lost().unwrap_or(LinkLost::FinishedByPeer);
                    return Some(self.close(lost));
                }
            }
        }
        None
    }

    fn take_step(&mut self, lane: Lane, step: Step) -> Option<LinkEvent> {
        match step {
            Step::Frames(frames, permit) => {
                let bytes = frames.iter().map(Bytes::len).sum::<usize>();
                self.shared.meter.count(|c| {
                    c.frames_received.add(frames.len() as u64);
                    c.bytes_received.add(bytes as u64);
                });
                return self.hold_or_deliver(lane, frames, permit);
            }
            Step::Finished if lane == Lane::Control => {
                self.finished_by_peer = true;
                self.begin_ending();
            }
            Step::Finished => return Some(LinkEvent::LaneFinished(lane)),
            Step::Truncated => self.shared.end(LinkLost::Violation(Violation::Truncated(lane))),
            Step::Invalid(error) => self.shared.end(LinkLost::Violation(Violation::Frame { lane, error })),
            // The peer answered this side's graceful close with a reset. The writers determine whether it
            // received everything.
            Step::Reset(_) if self.shared.is_finishing() => {}
            Step::Reset(reason) => {
                self.shared.end(LinkLost::ClosedByPeer(reason));
                let lost = self.shared.lost().unwrap_or(LinkLost::ClosedByPeer(reason));
                return Some(self.close(lost));
            }
            Step::Lost(error) => self.shared.end(LinkLost::Connection(self.shared.ending.lost(&error))),
        }
        None
    }

    /// Returns the event that delivers `frames`. A `Disconnect` frame is delayed until the peer has finished
    /// its data streams (docs/protocol.md section 1).
    fn hold_or_deliver(&mut self, lane: Lane, mut frames: Vec<Bytes>, permit: InFlight) -> Option<LinkEvent> {
        self.welcomed |= lane == Lane::Control && frames.iter().any(|frame| ControlFrame::is_welcome(frame));
        let goodbye = frames.iter().position(|frame| ControlFrame::is_disconnect(frame));
        let Some(position) = goodbye.filter(|_| lane == Lane::Control && !self.data_is_over()) else {
            return Some(LinkEvent::Frames { lane, frames, permit });
        };
        let rest = frames.split_off(position);
        self.held = Some((rest, permit));
        self.begin_ending();
        let permit = InFlight::free();
        (!frames.is_empty()).then_some(LinkEvent::Frames { lane, frames, permit })
    }

    fn release_held(&mut self) -> Option<LinkEvent> {
        let (frames, permit) = self.held.take()?;
        Some(LinkEvent::Frames { lane: Lane::Control, frames, permit })
    }

    /// Starts the deadline for delivering the remaining data, unless it is already running.
    fn begin_ending(&mut self) {
        if self.deadline.is_none() {
            self.deadline = Some(Instant::now() + self.finish_timeout);
        }
    }

    /// Returns whether no more data frames can arrive on this link. That is the case once both data lanes
    /// have ended. It is also the case while the link is not established and the peer has sent no `Welcome`
    /// frame.
    fn data_is_over(&self) -> bool {
        let over = |lane: &Option<InLane>| lane.as_ref().is_some_and(InLane::is_over);
        if self.shared.established.load(Ordering::Acquire) {
            over(&self.interactive) && over(&self.bulk)
        } else {
            !self.awaits_lanes()
        }
    }

    /// Returns whether the peer's Welcome has been delivered but the caller has not yet established the link.
    fn awaits_lanes(&self) -> bool {
        // This runs on every iteration, so the cheap checks that fail on an established link come first.
        self.welcomed
            && !self.shared.established.load(Ordering::Acquire)
            && !self.lanes.is_closed()
            && !self.shared.is_finishing()
    }

    /// Returns whether the connection was lost before both data lanes reached this reader. The accept task
    /// may still be routing a lane that arrived just before the loss.
    fn lanes_may_come(&self) -> bool {
        self.lanes_by.is_none_or(|by| Instant::now() < by)
            && (self.interactive.is_none() || self.bulk.is_none())
            && self.shared.established.load(Ordering::Acquire)
            && matches!(self.shared.lost(), Some(LinkLost::Connection(_)))
    }

    /// Returns the close reason once all received data has been delivered.
    fn end_if_complete(&mut self) -> Option<LinkLost> {
        let control_is_over = self.control.as_ref().is_none_or(InLane::is_over);
        if !control_is_over || self.held.is_some() || !self.lanes.is_empty() {
            return None;
        }
        match self.shared.lost() {
            Some(_) if self.finished_by_peer && self.data_is_over() => Some(LinkLost::FinishedByPeer),
            Some(lost @ LinkLost::Connection(_)) => {
                // On a lost connection a lane that never came will not come.
                let drained = |lane: &Option<InLane>| lane.as_ref().is_none_or(InLane::is_over);
                (drained(&self.interactive) && drained(&self.bulk)).then_some(lost)
            }
            Some(lost) => self.data_is_over().then_some(lost),
            // A local graceful close is in progress, and ends the link when it completes.
            None if self.shared.is_finishing() => None,
            None => self.data_is_over().then(|| {
                self.shared.end(LinkLost::FinishedByPeer);
                self.shared.lost().unwrap_or(LinkLost::FinishedByPeer)
            }),
        }
    }

    fn close(&mut self, lost: LinkLost) -> LinkEvent {
        self.stop(lost.reason());
        self.shared.release();
        self.held = None;
        self.closed = Some(lost.clone());
        LinkEvent::Closed(lost)
    }

    fn stop(&mut self, reason: CloseReason) {
        for mut lane in [self.control.take(), self.interactive.take(), self.bulk.take()].into_iter().flatten()
        {
            lane.stop(reason);
        }
        self.lanes.close();
        while let Ok(mut lane) = self.lanes.try_recv() {
            let _ = lane.stream.stop(reason.varint());
        }
    }
}

impl Drop for LinkReader {
    fn drop(&mut self) {
        if self.shared.is_finishing() {
            let lanes = [self.control.take(), self.interactive.take(), self.bulk.take()];
            let incoming = std::mem::replace(&mut self.lanes, mpsc::channel(1).1);
            return self.shared.keep(Unread { _lanes: lanes, _incoming: incoming });
        }
        self.shared.end(LinkLost::ClosedLocally(CloseReason::Abandoned));
        self.stop(self.shared.lost().map_or(CloseReason::Abandoned, |lost| lost.reason()));
        self.shared.release();
    }
}

/// The incoming streams of a dropped `LinkReader`. Dropping this value asks the peer to stop sending on them.
#[derive(Debug)]
pub(crate) struct Unread {
    _lanes: [Option<InLane>; Lane::ALL.len()],
    _incoming: mpsc::Receiver<Box<IncomingLane>>,
}

/// Returns whether a link that closed for the reason `lost` should discard the received data that it has not
/// delivered yet.
///
/// Returns `false` only if the peer reset the link or the connection was lost. In those two cases, the data
/// that arrived earlier is still useful, and the reader delivers it first.
pub(crate) fn ends_at_once(lost: &LinkLost) -> bool {
    !matches!(lost, LinkLost::ClosedByPeer(_) | LinkLost::Connection(_))
}

async fn step(lane: Option<&mut InLane>) -> Step {
    match lane {
        Some(lane) if !lane.is_over() => lane.step().await,
        _ => pending().await,
    }
}

async fn sleep_or_never(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}
