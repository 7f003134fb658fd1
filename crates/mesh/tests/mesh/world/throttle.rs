//! Nodes that take or send messages slowly: what is sent waits in queues.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use peerchannel_mesh::{Input, Lane, LinkId};
use peerchannel_wire::DataLane;

use super::{Happening, World};

/// Bytes that a lane's queue of messages holds.
const QUEUE: usize = 512 * 1024;

/// Which messages of a node are slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Way {
    In,
    Out,
}

/// A lane of a link.
type Line = (LinkId, Lane);

/// A line that carries so many bytes a second.
pub(super) struct Throttle {
    rate: u64,
    /// In the order they were sent: from whom, by which wire, and what.
    waiting: VecDeque<(usize, LinkId, usize, Happening)>,
    /// The one that is being taken.
    taking: Option<(usize, LinkId, usize, Happening)>,
    queued: BTreeMap<Line, usize>,
    high: BTreeSet<Line>,
    /// Whose turn it was last.
    last: LinkId,
}

impl World {
    /// A node takes so many bytes a second of messages from now on.
    pub fn throttle(&mut self, index: usize, rate: u64) {
        self.limit((index, Way::In), rate);
    }

    /// A node sends so many bytes a second of messages from now on.
    pub fn throttle_sending(&mut self, index: usize, rate: u64) {
        self.limit((index, Way::Out), rate);
    }

    fn limit(&mut self, end: (usize, Way), rate: u64) {
        let (waiting, queued, high) = (VecDeque::new(), BTreeMap::new(), BTreeSet::new());
        let slow = Throttle { rate, waiting, taking: None, queued, high, last: LinkId(0) };
        self.throttles.entry(end).or_insert(slow).rate = rate;
    }

    /// Whether the queue of a lane is full, which its sender is told.
    pub(super) fn is_full(&mut self, from: usize, link: LinkId, lane: DataLane, to: usize) -> bool {
        let lane = core_lane(lane);
        let slow = self.slow_end(from, to).and_then(|end| self.throttles.get(&end));
        let queued = slow.and_then(|throttle| throttle.queued.get(&(link, lane)));
        let full = queued.is_some_and(|bytes| *bytes > QUEUE);
        if full {
            let input = Input::QueueFull { link, lane };
            self.later(self.now, Happening::Input { node: from, input });
        }
        full
    }

    /// Where messages from one node to another wait.
    fn slow_end(&self, from: usize, to: usize) -> Option<(usize, Way)> {
        [(from, Way::Out), (to, Way::In)].into_iter().find(|end| self.throttles.contains_key(end))
    }

    pub(super) fn send_or_queue(&mut self, from: usize, link: LinkId, wire: usize, frame: Happening) {
        let to = self.whom(&frame);
        let Some(end) = self.slow_end(from, to) else {
            return self.later(self.arrival(wire), frame);
        };
        let throttle = self.throttles.get_mut(&end).unwrap();
        let lane = lane(&frame);
        let queued = throttle.queued.entry((link, lane)).or_default();
        *queued += size(&frame);
        let high = *queued > QUEUE / 2 && throttle.high.insert((link, lane));
        throttle.waiting.push_back((from, link, wire, frame));
        if throttle.taking.is_none() {
            self.take_next(end);
        }
        if high {
            let input = Input::QueueHigh { link, lane };
            self.later(self.now, Happening::Input { node: from, input });
        }
    }

    /// Large messages come last; of the others each link has its turn, as connections do that share a line.
    fn take_next(&mut self, end: (usize, Way)) {
        let throttle = self.throttles.get_mut(&end).unwrap();
        let small = throttle.waiting.iter().any(|(.., frame)| lane(frame) == Lane::Data);
        let may = |frame| !small || lane(frame) == Lane::Data;
        let waiting = throttle.waiting.iter().enumerate().filter(|(_, (.., frame))| may(frame));
        let turn = |(_, (_, link, ..)): &(usize, &(_, LinkId, _, _))| (*link <= throttle.last, *link);
        let Some((first, (_, link, ..))) = waiting.min_by_key(turn) else { return };
        throttle.last = *link;
        throttle.taking = throttle.waiting.remove(first);
        if let Some((.., frame)) = &throttle.taking {
            let time = Duration::from_micros(size(frame) as u64 * 1_000_000 / throttle.rate);
            self.later(self.now + time, Happening::Taken { end });
        }
    }

    pub(super) fn taken(&mut self, end: (usize, Way)) {
        let throttle = self.throttles.get_mut(&end).unwrap();
        let (from, link, wire, frame) = throttle.taking.take().unwrap();
        let lane = lane(&frame);
        let queued = throttle.queued.entry((link, lane)).or_default();
        *queued -= size(&frame);
        if *queued < QUEUE / 4 && throttle.high.remove(&(link, lane)) {
            let input = Input::QueueDrained { link, lane };
            self.later(self.now, Happening::Input { node: from, input });
        }
        self.later(self.arrival(wire), frame);
        self.take_next(end);
    }
}

fn core_lane(lane: DataLane) -> Lane {
    if lane == DataLane::Bulk { Lane::Bulk } else { Lane::Data }
}

fn lane(frame: &Happening) -> Lane {
    match frame {
        Happening::Data { lane, .. } => core_lane(*lane),
        _ => Lane::Data,
    }
}

fn size(frame: &Happening) -> usize {
    match frame {
        Happening::Data { bytes, .. } => bytes.len(),
        _ => 0,
    }
}
