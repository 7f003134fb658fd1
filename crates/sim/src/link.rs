//! The model of a connection between two nodes: lanes, send queues and idle timeouts.
//!
//! ```text
//!            both ends open                          one end gone
//!   opened ──────────────────> one end hears nothing ────────────> half open ──> freed
//!                │   ^              │ (peer dead, standing              │
//!                │   └── hears again┘  still, or behind a wall)         │ idle time-out, or a
//!                └── closed by either end, at once or with a goodbye ───┘ stateless reset
//! ```
//! QUIC's idle timeout is computed, not simulated: a healthy connection causes no events, however long it is
//! idle. Only when an end stops receiving is a check scheduled, for the earliest time at which it can time
//! out.

use std::collections::VecDeque;

use peerchannel_mesh::LinkId;
use peerchannel_wire::{ControlFrame, DataFrame, Flood, LaneDecoder, LaneEncoder};

use crate::slab::Slab;
use crate::transport::{
    ACK_DELAY, FRAME_COST, IDLE_TIMEOUT, KEEP_ALIVE, KEEP_ALIVE_OF_DIALER, QUEUE_BYTES, STREAM_WINDOW,
};

/// Index of the control lane.
pub(crate) const CONTROL: usize = 0;
/// Index of the interactive lane.
pub(crate) const INTERACTIVE: usize = 1;
/// Index of the bulk lane.
pub(crate) const BULK: usize = 2;

pub(crate) const KEEP_ALIVE_NS: u64 = KEEP_ALIVE.as_nanos() as u64;
const KEEP_ALIVE_OF_DIALER_NS: u64 = KEEP_ALIVE_OF_DIALER.as_nanos() as u64;
const ACK_DELAY_NS: u64 = ACK_DELAY.as_nanos() as u64;
pub(crate) const IDLE_NS: u64 = IDLE_TIMEOUT.as_nanos() as u64;

/// A reference to one end of a simulated connection. It includes the connection's serial number, so that a
/// queued event can detect that the connection no longer exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EndRef {
    pub(crate) slot: u32,
    pub(crate) serial: u32,
    /// 0 for the dialer, 1 for the acceptor.
    pub(crate) side: u8,
}

impl EndRef {
    /// Returns the link's id at this end. Ids increase with every new link.
    pub(crate) fn id(self) -> LinkId {
        LinkId(u64::from(self.serial) << 32 | u64::from(self.slot) << 1 | u64::from(self.side))
    }

    pub(crate) const fn from_id(id: LinkId) -> Self {
        Self { slot: (id.0 as u32) >> 1, serial: (id.0 >> 32) as u32, side: (id.0 & 1) as u8 }
    }

    pub(crate) const fn other(self) -> Self {
        Self { side: 1 - self.side, ..self }
    }
}

/// A simulated QUIC connection, which carries exactly one link.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) serial: u32,
    /// One-way delay of the connection in ns, including the receiver's processing time.
    pub(crate) delay: u64,
    pub(crate) ends: [End; 2],
    /// Whether one end changed its address without migrating, so that no packet arrives any more.
    pub(crate) severed: bool,
    /// The time up to which keep-alive traffic has been counted.
    pub(crate) accounted: u64,
}

/// One end of a connection.
#[derive(Debug)]
pub(crate) struct End {
    pub(crate) host: u32,
    /// The number of the process that owns this end, as counted by its host's `life` field.
    pub(crate) life: u32,
    pub(crate) open: bool,
    /// The time at which the process that owns this end crashed. Frames not yet sent by then are lost.
    pub(crate) died: Option<u64>,
    /// Whether the node has been notified of the link.
    pub(crate) known: bool,
    /// Whether the data lanes are open.
    pub(crate) established: bool,
    /// Whether this end has sent its closing frame, after which it sends nothing.
    pub(crate) finishing: bool,
    /// Whether packets from the peer currently fail to arrive.
    pub(crate) silent: bool,
    /// Time of the last received packet.
    pub(crate) last_received: u64,
    /// The time at which this end sent its first ack-eliciting packet after it last received a packet. Zero
    /// if it has sent none.
    pub(crate) asked: u64,
    /// Time of the last sent packet.
    pub(crate) last_sent: u64,
    /// Time of the last sent acknowledgement.
    pub(crate) acknowledged: u64,
    /// Delay from the last received packet until this end sends a keep-alive.
    keep_alive: u64,
    pub(crate) lanes: [Lane; 3],
    /// Inbound packets blocked by a partition, to be retransmitted when it heals.
    pub(crate) held: Vec<u32>,
    /// Messages that overtook the `Welcome` frame. Like the real transport, the end buffers them until the
    /// link is established.
    pub(crate) parked: Vec<u32>,
    pub(crate) codec: Option<Box<Codec>>,
}

/// One lane in one direction.
#[derive(Debug, Default)]
pub(crate) struct Lane {
    /// Earliest arrival time of the next frame, which keeps the stream in order.
    pub(crate) arrives: u64,
    /// The frames queued for sending, or `None` if there are none.
    backlog: Option<Box<Backlog>>,
}

/// Frames that have not been sent yet.
#[derive(Debug, Default)]
struct Backlog {
    // (time at which the frame leaves QUIC's send window, its bytes), in order.
    frames: VecDeque<(u64, u64)>,
    bytes: u64,
    // Whether the node was notified that the queue is high or full.
    notified: bool,
}

/// The fill level of a lane's send queue after a frame was added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pushed {
    Low,
    /// The queue has just risen above half its capacity, so the node must be notified.
    High,
}

impl Lane {
    /// Returns whether a frame of `bytes` fits into the queue.
    pub(crate) fn has_room(&mut self, lane: usize, bytes: u64, now: u64) -> bool {
        self.leave(now);
        let waiting = self.backlog.as_ref().map_or(0, |backlog| backlog.bytes);
        waiting.saturating_sub(STREAM_WINDOW) + bytes + FRAME_COST <= QUEUE_BYTES[lane]
    }

    /// Queues a frame that will be sent at `leaves`.
    pub(crate) fn push(&mut self, lane: usize, bytes: u64, leaves: u64) -> Pushed {
        let backlog = self.backlog.get_or_insert_default();
        backlog.frames.push_back((leaves, bytes + FRAME_COST));
        backlog.bytes += bytes + FRAME_COST;
        if backlog.bytes.saturating_sub(STREAM_WINDOW) > QUEUE_BYTES[lane] / 2 && !backlog.notified {
            backlog.notified = true;
            return Pushed::High;
        }
        Pushed::Low
    }

    /// Records that the node was notified of a full queue.
    pub(crate) fn refuse(&mut self) {
        self.backlog.get_or_insert_default().notified = true;
    }

    /// Returns whether the node was notified that this lane's queue is high or full, and has not yet been
    /// notified that it drained.
    pub(crate) fn waits(&self) -> bool {
        self.backlog.as_ref().is_some_and(|backlog| backlog.notified)
    }

    /// Returns when the queue will fall below a quarter of its capacity, or `None` if that is unknown because
    /// a partition blocks all frames.
    pub(crate) fn drains(&self, lane: usize) -> Option<u64> {
        let backlog = self.backlog.as_ref()?;
        let mut bytes = backlog.bytes;
        let limit = STREAM_WINDOW + QUEUE_BYTES[lane] / 4;
        let leaving = backlog.frames.iter().find(|(_, frame)| {
            bytes = bytes.saturating_sub(*frame);
            bytes < limit
        });
        leaving.map(|(at, _)| *at).filter(|at| *at != u64::MAX)
    }

    /// Removes the frames sent by `now`. Returns `true` if the node must be notified that the queue drained.
    pub(crate) fn drained(&mut self, lane: usize, now: u64) -> bool {
        self.leave(now);
        let Some(backlog) = &mut self.backlog else { return false };
        let due = backlog.notified && backlog.bytes < STREAM_WINDOW + QUEUE_BYTES[lane] / 4;
        if due {
            backlog.notified = false;
            if backlog.frames.is_empty() {
                self.backlog = None;
            }
        }
        due
    }

    /// Marks the frames that a partition blocked as sent at `now`.
    pub(crate) fn freed(&mut self, now: u64) {
        if let Some(backlog) = &mut self.backlog {
            for (leaves, _) in &mut backlog.frames {
                *leaves = (*leaves).min(now);
            }
        }
    }

    fn leave(&mut self, now: u64) {
        let Some(backlog) = &mut self.backlog else { return };
        while let Some((leaves, bytes)) = backlog.frames.front() {
            if *leaves > now {
                return;
            }
            backlog.bytes = backlog.bytes.saturating_sub(*bytes);
            backlog.frames.pop_front();
        }
        if !backlog.notified {
            self.backlog = None;
        }
    }
}

/// The encoders and decoders of one end, in runs that use the real codec.
#[derive(Debug, Default)]
pub(crate) struct Codec {
    pub(crate) encoders: [LaneEncoder; 2],
    pub(crate) decoders: [LaneDecoder; 2],
}

/// A packet in flight.
#[derive(Debug)]
pub(crate) struct Packet {
    pub(crate) to: EndRef,
    pub(crate) sent: u64,
    pub(crate) content: Content,
}

/// The payload of a packet.
#[derive(Debug)]
pub(crate) enum Content {
    Control(Box<ControlFrame>),
    Flood(Flood),
    Aside(Box<DataFrame>),
    /// An encoded frame, with the index of its lane.
    Encoded(usize, bytes::Bytes),
    /// An encoded datagram.
    Datagram(bytes::Bytes),
    /// The closing frame, which follows the end of the data lanes.
    Farewell(Box<ControlFrame>),
    /// A reset of all of the link's streams, with the reason.
    Closed(&'static str),
}

impl Content {
    /// Returns whether the content travels on a data lane.
    pub(crate) const fn is_message(&self) -> bool {
        matches!(self, Self::Flood(_) | Self::Aside(_) | Self::Encoded(INTERACTIVE | BULK, _))
    }
}

impl End {
    pub(crate) fn new(host: u32, life: u32, now: u64) -> Self {
        Self {
            host,
            life,
            open: true,
            died: None,
            known: false,
            established: false,
            finishing: false,
            silent: false,
            last_received: now,
            asked: 0,
            last_sent: now,
            acknowledged: 0,
            // The timer starts at the acknowledgement of the last packet. `Links::add` overrides this for the
            // dialer.
            keep_alive: KEEP_ALIVE_NS + ACK_DELAY_NS,
            lanes: Default::default(),
            held: Vec::new(),
            parked: Vec::new(),
            codec: None,
        }
    }

    /// Records a sent packet.
    pub(crate) fn record_sent(&mut self, now: u64) {
        if self.asked <= self.last_received {
            self.asked = now;
        }
        self.last_sent = now;
    }

    /// Records a received packet.
    pub(crate) fn record_received(&mut self, now: u64) {
        self.last_received = self.last_received.max(now);
    }

    /// Records that this end receives nothing from `now` on, and computes when its last packet arrived.
    ///
    /// Keep-alives are not simulated, so the arrival time is not known directly. It is the time of the
    /// connection's last use, or of the last keep-alive exchange after that use.
    pub(crate) fn fall_silent(&mut self, now: u64, delay: u64) {
        self.silent = true;
        let answered = self.last_sent + 2 * delay;
        let used = if answered <= now { self.last_received.max(answered) } else { self.last_received };
        let idle = now.saturating_sub(used);
        let period = keep_alive_period(delay);
        self.last_received = used + idle / period * period;
    }

    /// Returns when the connection times out if nothing arrives. QUIC restarts the idle timer when it
    /// receives a packet, and once more when it next sends an ack-eliciting packet. If nothing else is sent,
    /// that packet is a keep-alive.
    pub(crate) fn idle_deadline(&self) -> u64 {
        self.first_ack_eliciting() + IDLE_NS
    }

    /// Returns when this end sends its first ack-eliciting packet after it last received a packet. The time
    /// may be in the past or in the future.
    pub(crate) fn first_ack_eliciting(&self) -> u64 {
        let ping = self.last_received + self.keep_alive;
        if self.asked > self.last_received { self.asked.min(ping) } else { ping }
    }
}

/// Returns the interval between the dialer's keep-alives on a connection with this one-way `delay`. The
/// interval depends on the delay because the keep-alive timer restarts when a PING is acknowledged.
const fn keep_alive_period(delay: u64) -> u64 {
    KEEP_ALIVE_OF_DIALER_NS + 2 * delay + ACK_DELAY_NS
}

impl Link {
    /// Returns the end on `side`, followed by the opposite end.
    pub(crate) fn ends(&self, side: u8) -> (&End, &End) {
        let [dialer, dialed] = &self.ends;
        if side == 0 { (dialer, dialed) } else { (dialed, dialer) }
    }

    /// Returns the number of keep-alive exchanges since the last call. An exchange is the dialer's PING and
    /// its acknowledgement. An idle connection has one per keep-alive interval.
    pub(crate) fn keep_alives(&mut self, now: u64) -> u64 {
        let used = self.ends[0].last_sent.max(self.ends[1].last_sent);
        let period = keep_alive_period(self.delay);
        let count = now.saturating_sub(self.accounted.max(used)) / period;
        self.accounted = self.accounted.max(used) + count * period;
        count
    }
}

/// All connections.
#[derive(Debug, Default)]
pub(crate) struct Links {
    // Boxed, so that the vacant slots left after a flash crowd take little memory.
    slab: Slab<Box<Link>>,
    serial: u32,
}

impl Links {
    pub(crate) fn add(&mut self, delay: u64, mut ends: [End; 2], now: u64) -> EndRef {
        ends[0].keep_alive = KEEP_ALIVE_OF_DIALER_NS;
        self.serial += 1;
        let serial = self.serial;
        let link = Link { serial, delay, ends, severed: false, accounted: now };
        let slot = self.slab.insert(Box::new(link));
        EndRef { slot, serial, side: 0 }
    }

    pub(crate) fn get(&self, end: EndRef) -> Option<&Link> {
        self.slab.get(end.slot).map(|link| &**link).filter(|link| link.serial == end.serial)
    }

    pub(crate) fn get_mut(&mut self, end: EndRef) -> Option<&mut Link> {
        self.slab.get_mut(end.slot).map(|link| &mut **link).filter(|link| link.serial == end.serial)
    }

    pub(crate) fn end_mut(&mut self, end: EndRef) -> Option<&mut End> {
        self.get_mut(end).map(|link| &mut link.ends[usize::from(end.side)])
    }

    pub(crate) fn remove(&mut self, end: EndRef) -> Option<Box<Link>> {
        self.get(end)?;
        self.slab.take(end.slot)
    }

    /// Returns the dialer's end of every link.
    pub(crate) fn all(&self) -> Vec<EndRef> {
        self.slab.iter().map(|(slot, link)| EndRef { slot, serial: link.serial, side: 0 }).collect()
    }

    pub(crate) fn in_slot(&mut self, slot: u32) -> Option<&mut Link> {
        self.slab.get_mut(slot).map(|link| &mut **link)
    }

    pub(crate) fn slots(&self) -> std::ops::Range<u32> {
        self.slab.places()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn silent_at(last_received: u64, last_sent: u64, now: u64) -> End {
        let mut end = End::new(0, 1, 0);
        end.record_received(last_received);
        end.record_sent(last_sent);
        end.fall_silent(now, 0);
        end
    }

    #[test]
    fn dead_peer_is_detected_within_idle_timeout_plus_keep_alive() {
        for now in 0..50 {
            let died = now * SECOND / 7;
            let end = silent_at(0, 0, died);
            let after = end.idle_deadline() - died;
            assert!(
                after > IDLE_NS && after <= IDLE_NS + KEEP_ALIVE_NS + ACK_DELAY_NS,
                "{after} after {died}"
            );
        }
    }

    #[test]
    fn idle_timer_restarts_only_on_the_first_send_to_a_silent_peer() {
        let mut end = silent_at(0, 0, SECOND);
        assert_eq!(end.idle_deadline(), KEEP_ALIVE_NS + ACK_DELAY_NS + IDLE_NS);
        end.record_sent(2 * SECOND);
        assert_eq!(end.idle_deadline(), 2 * SECOND + IDLE_NS);
        end.record_sent(5 * SECOND / 2);
        assert_eq!(end.idle_deadline(), 2 * SECOND + IDLE_NS, "only the first");
    }

    #[test]
    fn reference_to_a_connection_end_round_trips_through_its_link_id() {
        for end in [EndRef { slot: 7, serial: 9, side: 1 }, EndRef { slot: 1 << 30, serial: 1, side: 0 }] {
            assert_eq!(EndRef::from_id(end.id()), end);
        }
    }

    #[test]
    fn queue_signals_once_when_it_fills_and_once_when_it_drains() {
        let mut lane = Lane::default();
        let frame = 100_000;
        let (mut highs, mut pushed) = (0, 0);
        while lane.has_room(INTERACTIVE, frame, 0) {
            pushed += 1;
            highs += u64::from(lane.push(INTERACTIVE, frame, pushed) == Pushed::High);
        }
        assert_eq!((pushed, highs), (20, 1), "two MiB in frames of 100 kB");
        lane.refuse();
        let at = lane.drains(INTERACTIVE).unwrap();
        assert!(!lane.drained(INTERACTIVE, at - 1));
        assert!(lane.drained(INTERACTIVE, at));
        assert!(!lane.drained(INTERACTIVE, at));
        assert!(!lane.drained(INTERACTIVE, 100) && lane.backlog.is_none());
    }

    #[test]
    fn keep_alives_are_counted_once_per_idle_interval() {
        let mut links = Links::default();
        let end = links.add(0, [End::new(0, 1, 0), End::new(1, 1, 0)], 0);
        let link = links.get_mut(end).unwrap();
        assert_eq!(link.keep_alives(10 * SECOND), 3);
        assert_eq!(link.keep_alives(21 * SECOND / 2), 0);
        link.ends[0].record_sent(11 * SECOND);
        assert_eq!((link.keep_alives(13 * SECOND), link.keep_alives(14 * SECOND)), (0, 1));
    }
}
