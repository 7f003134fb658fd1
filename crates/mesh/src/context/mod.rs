//! The `context` files.

mod dials;
mod health;
mod invariants;
mod jobs;
mod lifecycle;
mod ranges;
mod rng;
mod stream_list;
mod timeline;
mod timers;
mod token_bucket;

use std::time::Duration;

use peerchannel_wire::{ChannelName, ControlFrame, StreamId};

pub(crate) use self::dials::{CandidateKey, Dial, Errand};
pub use self::health::STOPPED;
pub(crate) use self::health::{Health, LATE};
pub(crate) use self::invariants::{Depth, check_bound};
pub(crate) use self::jobs::{Job, Jobs};
pub(crate) use self::lifecycle::{Handoff, Leaving, Suspension};
pub(crate) use self::ranges::{Span, united, without};
pub(crate) use self::rng::Chance;
pub(crate) use self::stream_list::{MessageId, StreamList, lower_bound};
pub(crate) use self::timeline::{Moment, Timeline};
pub(crate) use self::timers::{Timer, Timers};
pub(crate) use self::token_bucket::Allowance;
use crate::input::LinkId;
use crate::node::Node;
use crate::output::{Event, Output};
use crate::time::Time;

impl Node {
    pub(crate) fn order(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    pub(crate) fn tell(&mut self, event: Event) {
        self.order(Output::Event(event));
    }

    pub(crate) fn control(&mut self, link: LinkId, frame: ControlFrame) {
        self.order(Output::Control { link, frame });
    }

    pub(crate) fn overloaded(&mut self, what: &'static str) {
        self.stats.overloads += 1;
        // Once per kind of overload would need memory; once per power of two needs none.
        if self.stats.overloads.is_power_of_two() {
            self.tell(Event::Overloaded(what));
        }
    }

    /// The origin's wall clock for a message published now.
    pub(crate) fn wall_ms(&self, now: Time) -> u64 {
        self.me.wall_ms + u64::try_from(now.since(self.started).as_millis()).unwrap_or(u64::MAX)
    }

    /// When this node's wall clock showed a time.
    pub(crate) fn moment_of(&self, now: Time, wall_ms: u64) -> Moment {
        Moment::at(now).minus(Duration::from_millis(self.wall_ms(now).saturating_sub(wall_ms)))
    }

    pub(crate) fn own_stream(&self, channel: &ChannelName) -> StreamId {
        StreamId { origin: self.me.node, epoch: self.me.epoch, channel: channel.clone() }
    }

    /// Whether a stream belongs to this join of this node.
    pub(crate) fn is_own(&self, stream: &StreamId) -> bool {
        stream.origin == self.me.node && stream.epoch == self.me.epoch
    }

    /// Whether it is too late for new links. While own messages wait to be committed, even a
    /// first neighbor is welcome.
    pub(crate) fn is_closing(&self) -> bool {
        matches!(self.leaving, Leaving::Closing | Leaving::Done)
    }

    /// Implements `Node::is_suspended`.
    pub(crate) fn is_suspended_inner(&self) -> bool {
        self.suspension != Suspension::Active
    }

    /// Reports that a peer broke the protocol. `node` closes the link once the caller has returned.
    pub(crate) fn report_violation(&mut self, link: LinkId, what: &'static str) {
        self.violations.push_back(Violation { link, what });
    }

    pub(crate) fn poll_violation(&mut self) -> Option<Violation> {
        self.violations.pop_front()
    }
}

/// A breach of the protocol by the peer of a link.
#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) link: LinkId,
    pub(crate) what: &'static str,
}
