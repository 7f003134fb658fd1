//! The control lanes of the simulated test network. As in the real driver, each lane has a bounded queue, and
//! an overflow ends the link.

use std::time::Duration;

use peerchannel_mesh::{Input, Lane, LinkId, Time};

use super::{Scheduled, World};

/// Capacity of a control lane's queue, in bytes.
const QUEUE: u64 = 256 * 1024;

/// One direction of a link.
#[derive(Default)]
pub(super) struct ControlLane {
    empty_at: Time,
    /// Time at which the sender is notified that the queue has drained.
    drained_at: Time,
}

impl World {
    /// Queues a control frame, and returns how long it waits.
    pub(super) fn queue_control(&mut self, index: usize, link: LinkId, bytes: usize) -> Duration {
        let (Some(rate), now) = (self.control_rate, self.now) else { return Duration::ZERO };
        let time = |bytes: u64| Duration::from_nanos(bytes * 1_000_000_000 / rate);
        let lane = self.control_lanes.entry((index, link)).or_default();
        lane.empty_at = lane.empty_at.max(now) + time(bytes as u64);
        let wait = lane.empty_at.since(now);
        assert!(wait <= time(QUEUE), "node {index} overflows a control lane at {now:?}");
        if wait > time(QUEUE / 2) && lane.drained_at <= now {
            let at = now + wait.saturating_sub(time(QUEUE / 4));
            lane.drained_at = at;
            self.node(index).handle(now, Input::QueueHigh { link, lane: Lane::Control });
            let input = Input::QueueDrained { link, lane: Lane::Control };
            self.schedule(at, Scheduled::Input { node: index, input });
        }
        wait
    }
}
