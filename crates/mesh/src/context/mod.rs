//! The `Context` type, which holds the state and services that all components of a node share. Component
//! methods receive it as the argument `cx`.
//!
//! The context owns the configuration, the local identity, the lifecycle phase, local health, the random
//! number generator, timers, pending signature jobs and dials, counters and the paced output queue. It makes
//! no protocol decision. The submodules also define containers that several components use.
//!
//! # Invariants
//! - All randomness derives from one seed, and all time from the `now` argument.
//! - Timers that expire together fire in the declaration order of `Timer`.
//! - Outputs reach the driver in the order in which they were pushed.

mod channel_map;
mod dials;
mod health;
mod invariants;
mod jobs;
mod lifecycle;
mod moving_sum;
mod outputs;
mod pacing;
mod ranges;
mod rng;
mod sorted_map;
mod stream_list;
mod ticks;
mod timeline;
mod timers;
mod token_bucket;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{ChannelName, Client, ControlFrame, StreamId, limits};

pub(crate) use self::channel_map::ChannelMap;
pub(crate) use self::dials::{CandidateKey, Dial, DialPurpose};
use self::health::Health;
pub(crate) use self::health::LATE;
pub use self::health::STOPPED;
pub(crate) use self::invariants::{Depth, check_bound};
pub(crate) use self::jobs::Job;
use self::jobs::Jobs;
pub(crate) use self::lifecycle::{Handoff, Leaving, Suspension};
pub(crate) use self::moving_sum::MovingSum;
use self::outputs::Outputs;
pub(crate) use self::pacing::Paced;
use self::pacing::Pacing;
pub(crate) use self::ranges::{Span, united, without};
pub(crate) use self::rng::Rng;
pub(crate) use self::sorted_map::SortedMap;
pub(crate) use self::stream_list::{MessageId, StreamList, lower_bound};
pub(crate) use self::ticks::Ticks;
pub(crate) use self::timeline::{Moment, Timeline};
pub(crate) use self::timers::{Timer, Timers};
pub(crate) use self::token_bucket::TokenBucket;
use crate::config::Config;
use crate::input::{DialId, LinkId};
use crate::me::Me;
use crate::output::{Event, Output};
use crate::stats::Stats;
use crate::time::Time;

/// The shared state and services that the node passes to every component.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) me: Me,
    /// When the node joined.
    pub(crate) started: Time,
    /// Total time for which the monotonic clock ([`Time`]) has stood still since this node joined, for
    /// example during system sleep.
    pub(crate) slept: Duration,
    pub(crate) leaving: Leaving,
    pub(crate) suspension: Suspension,
    /// Which kind of client this node is, or `None` for an ordinary member.
    pub(crate) client: Option<Client>,
    pub(crate) health: Health,
    /// The time until which this node suspects no member of having failed. It is set after this node was
    /// paused or its network changed.
    pub(crate) suspicion_paused_until: Time,
    /// Whether this node attributes lost links to its own recent pause or network change, rather than to a
    /// failure of the peer. Applies only until `suspicion_paused_until`.
    pub(crate) blames_self: bool,
    /// When the node last resumed after a pause.
    pub(crate) woke: Time,
    pub(crate) rng: Rng,
    pub(crate) timers: Timers,
    pub(crate) ticks: Ticks,
    /// Whether the links are confirmed even after a pause that seems short.
    pub(crate) confirms_every_pause: bool,
    pub(crate) jobs: Jobs,
    pub(crate) dials: BTreeMap<DialId, Dial>,
    next_dial: u64,
    pub(crate) stats: Stats,
    pub(crate) outputs: Outputs,
    pub(crate) pacing: Pacing,
    violations: VecDeque<Violation>,
}

impl Context {
    pub(crate) fn new(config: Arc<Config>, me: Me, rng: Rng, now: Time) -> Self {
        Self {
            me,
            started: now,
            slept: Duration::ZERO,
            leaving: Leaving::No,
            suspension: Suspension::Active,
            client: None,
            health: Health::default(),
            suspicion_paused_until: Time::ZERO,
            blames_self: false,
            woke: Time::ZERO,
            rng,
            timers: Timers::default(),
            ticks: Ticks::default(),
            confirms_every_pause: false,
            jobs: Jobs::new((config.retention_bytes / 2).max(limits::BULK_FRAME_MAX)),
            dials: BTreeMap::default(),
            next_dial: 0,
            stats: Stats::default(),
            outputs: Outputs::default(),
            pacing: Pacing::default(),
            violations: VecDeque::default(),
            config,
        }
    }

    pub(crate) fn push_output(&mut self, output: Output) {
        self.outputs.push(output);
    }

    pub(crate) fn emit(&mut self, event: Event) {
        self.push_output(Output::Event(event));
    }

    pub(crate) fn send_control(&mut self, link: LinkId, frame: ControlFrame) {
        let paced = Paced::of(&frame);
        self.send_paced(link, frame, paced);
    }

    /// Sends a control frame. If `paced` is set, the frame may be queued while the link's control lane is
    /// busy.
    pub(crate) fn send_paced(&mut self, link: LinkId, frame: ControlFrame, paced: Option<Paced>) {
        match paced {
            Some(paced) => self.pacing.send(&mut self.outputs, link, frame, paced),
            None => self.push_output(Output::Control { link, frame }),
        }
    }

    pub(crate) fn overloaded(&mut self, what: &'static str) {
        self.stats.overloads += 1;
        // Emitting once per kind of overload would need state. Emitting at powers of two needs none.
        if self.stats.overloads.is_power_of_two() {
            self.emit(Event::Overloaded(what));
        }
    }

    /// Returns the wall-clock time at `now` in milliseconds, as stamped on published messages.
    pub(crate) fn wall_ms(&self, now: Time) -> u64 {
        let elapsed = now.since(self.started).saturating_add(self.slept);
        self.me.wall_ms.saturating_add(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
    }

    /// Converts a wall-clock timestamp of this node, in milliseconds, to a `Moment` on its monotonic clock.
    pub(crate) fn moment_of(&self, now: Time, wall_ms: u64) -> Moment {
        Moment::at(now).minus(Duration::from_millis(self.wall_ms(now).saturating_sub(wall_ms)))
    }

    pub(crate) fn own_stream(&self, channel: &ChannelName) -> StreamId {
        StreamId { origin: self.me.node, epoch: self.me.epoch, channel: channel.clone() }
    }

    /// Returns whether this node publishes `stream` in its current epoch.
    pub(crate) fn is_own(&self, stream: &StreamId) -> bool {
        stream.origin == self.me.node && stream.epoch == self.me.epoch
    }

    /// Returns whether the node refuses new links because it is leaving. A leaving node still accepts links
    /// while it waits for its messages to be committed.
    pub(crate) fn is_closing(&self) -> bool {
        matches!(self.leaving, Leaving::Closing | Leaving::Done)
    }

    /// Returns whether the node is suspended. Implements `Node::is_suspended`.
    pub(crate) fn is_suspended(&self) -> bool {
        self.suspension != Suspension::Active
    }

    /// Returns whether this node is a client that other members do not list.
    pub(crate) fn is_unlisted(&self) -> bool {
        self.client == Some(Client::Unlisted)
    }

    /// Records that the peer on `link` violated the protocol. The `node` module closes the link after the
    /// calling component has returned.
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

#[cfg(test)]
impl Context {
    /// Creates the context of node 0 at time zero, with the default configuration.
    pub(crate) fn for_tests() -> Self {
        let me = Me {
            mesh: peerchannel_wire::MeshId::from_bytes([9; 32]),
            node: peerchannel_wire::NodeId::from_bytes([0; 32]),
            epoch: peerchannel_wire::Epoch::new(1).unwrap(),
            name: peerchannel_wire::MemberName::default(),
            addresses: Vec::new(),
            wall_ms: 0,
        };
        Self::new(Arc::default(), me, Rng::fork([1; 32], 0), Time::ZERO)
    }
}
