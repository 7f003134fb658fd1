//! Simulated bandwidth limits on a test node's uplink or downlink, and the queues that form behind them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use peerchannel_mesh::{Input, Lane, LinkId};
use peerchannel_wire::DataLane;

use super::{Scheduled, World};

/// Capacity of a data lane's queue, in bytes.
const QUEUE: usize = 512 * 1024;

/// The direction of a node's traffic that is throttled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Direction {
    In,
    Out,
}

/// A lane of a link.
type LinkLane = (LinkId, Lane);

/// A bandwidth limit of `rate` bytes per second, and its queue.
pub(super) struct Throttle {
    rate: u64,
    /// Queued frames in sending order, each with its sender's index, its link id and the index of the
    /// simulated connection.
    waiting: VecDeque<(usize, LinkId, usize, Scheduled)>,
    /// The frame being transferred.
    in_flight: Option<(usize, LinkId, usize, Scheduled)>,
    queued: BTreeMap<LinkLane, usize>,
    high: BTreeSet<LinkLane>,
    /// The link that was served last in the round-robin.
    last: LinkId,
}

impl World {
    /// Limits a node's inbound data to `rate` bytes per second.
    pub fn throttle(&mut self, index: usize, rate: u64) {
        self.limit((index, Direction::In), rate);
    }

    /// Limits a node's outbound data to `rate` bytes per second.
    pub fn throttle_sending(&mut self, index: usize, rate: u64) {
        self.limit((index, Direction::Out), rate);
    }

    fn limit(&mut self, end: (usize, Direction), rate: u64) {
        let (waiting, queued, high) = (VecDeque::new(), BTreeMap::new(), BTreeSet::new());
        let slow = Throttle { rate, waiting, in_flight: None, queued, high, last: LinkId(0) };
        self.throttles.entry(end).or_insert(slow).rate = rate;
    }

    /// Returns whether a lane's queue is full, and notifies the sender if so.
    pub(super) fn is_full(&mut self, from: usize, link: LinkId, lane: DataLane, to: usize) -> bool {
        let lane = core_lane(lane);
        let slow = self.throttle_key(from, to).and_then(|end| self.throttles.get(&end));
        let queued = slow.and_then(|throttle| throttle.queued.get(&(link, lane)));
        let full = queued.is_some_and(|bytes| *bytes > QUEUE);
        if full {
            let input = Input::QueueFull { link, lane };
            self.schedule(self.now, Scheduled::Input { node: from, input });
        }
        full
    }

    /// Returns the key of the throttle that applies to messages from `from` to `to`.
    fn throttle_key(&self, from: usize, to: usize) -> Option<(usize, Direction)> {
        [(from, Direction::Out), (to, Direction::In)].into_iter().find(|end| self.throttles.contains_key(end))
    }

    pub(super) fn send_or_queue(&mut self, from: usize, link: LinkId, wire: usize, frame: Scheduled) {
        let to = self.target(&frame);
        let Some(end) = self.throttle_key(from, to) else {
            return self.schedule(self.arrival(wire), frame);
        };
        let throttle = self.throttles.get_mut(&end).unwrap();
        let lane = lane(&frame);
        let queued = throttle.queued.entry((link, lane)).or_default();
        *queued += size(&frame);
        let high = *queued > QUEUE / 2 && throttle.high.insert((link, lane));
        throttle.waiting.push_back((from, link, wire, frame));
        if throttle.in_flight.is_none() {
            self.start_transfer(end);
        }
        if high {
            let input = Input::QueueHigh { link, lane };
            self.schedule(self.now, Scheduled::Input { node: from, input });
        }
    }

    /// Starts the next transfer. Bulk frames go last, and links are served round-robin, like connections that
    /// share a bottleneck.
    fn start_transfer(&mut self, end: (usize, Direction)) {
        let throttle = self.throttles.get_mut(&end).unwrap();
        let small = throttle.waiting.iter().any(|(.., frame)| lane(frame) == Lane::Data);
        let may = |frame| !small || lane(frame) == Lane::Data;
        let waiting = throttle.waiting.iter().enumerate().filter(|(_, (.., frame))| may(frame));
        let turn = |(_, (_, link, ..)): &(usize, &(_, LinkId, _, _))| (*link <= throttle.last, *link);
        let Some((first, (_, link, ..))) = waiting.min_by_key(turn) else { return };
        throttle.last = *link;
        throttle.in_flight = throttle.waiting.remove(first);
        if let Some((.., frame)) = &throttle.in_flight {
            let time = Duration::from_micros(size(frame) as u64 * 1_000_000 / throttle.rate);
            self.schedule(self.now + time, Scheduled::Transferred { end });
        }
    }

    pub(super) fn finish_transfer(&mut self, end: (usize, Direction)) {
        let throttle = self.throttles.get_mut(&end).unwrap();
        let (from, link, wire, frame) = throttle.in_flight.take().unwrap();
        let lane = lane(&frame);
        let queued = throttle.queued.entry((link, lane)).or_default();
        *queued -= size(&frame);
        if *queued < QUEUE / 4 && throttle.high.remove(&(link, lane)) {
            let input = Input::QueueDrained { link, lane };
            self.schedule(self.now, Scheduled::Input { node: from, input });
        }
        self.schedule(self.arrival(wire), frame);
        self.start_transfer(end);
    }
}

fn core_lane(lane: DataLane) -> Lane {
    if lane == DataLane::Bulk { Lane::Bulk } else { Lane::Data }
}

fn lane(frame: &Scheduled) -> Lane {
    match frame {
        Scheduled::Data { lane, .. } => core_lane(*lane),
        _ => Lane::Data,
    }
}

fn size(frame: &Scheduled) -> usize {
    match frame {
        Scheduled::Data { bytes, .. } => bytes.len(),
        _ => 0,
    }
}
