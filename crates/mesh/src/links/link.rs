//! One link: the state of an admitted control stream, from its first frame to its last.
//!
//! ```text
//!                LinkOpened
//!                    v           their Connect: an older link is to be tested
//!     ┌────────── Awaiting ──────────────────────────────────────> Testing
//!     │ we opened:   │    │                                        │     │
//!     │ our record   │    └─ their Connect is refused ─┐           │     │ the older one
//!     │ is signed    │                                 │           │     │ answers: Refuse
//!     v              │ their Connect:                  │           │     │
//! Connecting         │ Welcome                         │           │     │
//!     │    │ Welcome v              Welcome            │           │     │
//!     │    ├───────> Up <──────────────────────────────┼───────────┘     │
//!     │    └ we are leaving: Disconnect ──────────────>│ it is silent    │
//!     │ Refuse       │  │                              │                 │
//!     v              │  └─ we send Disconnect ─────> Finishing <─────────┘
//!   closed           │                              ^  │ sent, or after 4 s
//!                    │ Disconnect came              │  v
//!                    v                 we leave too │ closed
//!                 Draining ─────────────────────────┘
//!                    └─ both lanes finished, or after 2 s ──> closed
//! ```
//! A node that leaves or suspends closes links that are not yet up without a farewell. A link that is
//! neither up nor refused after 10 s is closed, and a transport failure closes it in any state. So does a
//! frame that the state does not allow, except that Draining ignores control frames and Finishing ignores
//! all but those of direct messages (docs/protocol.md sections 3 and 5.6). A duplicate link that the peer
//! dropped stays in Draining while its replacement is set up.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel_wire::{
    Balance, Connect, Coordinate, DataLane, DisconnectReason, Epoch, Features, LinkKind, LinkNumber,
    LinkPurpose, NodeId,
};

use super::status::NeighborStatus;
use super::vivaldi::RoundTrips;
use crate::input::{DialId, LinkId};
use crate::output::NeighborLoss;
use crate::time::Time;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LinkState {
    /// They opened it; their Connect is due. Also: we opened it and our record is not signed yet.
    Awaiting,
    /// We sent Connect.
    Connecting,
    /// Their Connect waits for a test of the older link to the same node.
    Testing { old: LinkId, connect: Box<Connect> },
    /// Frames of every kind may travel.
    Up,
    /// Their Disconnect came; their data lanes may still bring messages.
    Draining(DisconnectReason),
    /// Our farewell is on its way, or waits for the acknowledgements of direct messages.
    Finishing,
}

/// How full a queue is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    Low,
    High,
    Full,
}

/// One link. Other components get only `&Link`, and keep their own state in a `PerLink`.
///
/// Fields that every frame reads come first, so that they share cache lines.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Link {
    pub(crate) id: LinkId,
    pub(crate) state: LinkState,
    pub(crate) peer: NodeId,
    pub(crate) purpose: LinkPurpose,
    /// Why its opener wanted it. A trial that was passed is near.
    pub(crate) kind: LinkKind,
    pub(crate) level: Level,
    /// Since when it is not low, if it is not.
    pub(super) high_since: Time,
    /// The same of the bulk lane.
    pub(crate) bulk: Level,
    pub(super) bulk_high_since: Time,
    /// We told the neighbor that we announce instead of pushing.
    pub(super) told_congested: bool,
    /// It is over, and only stands for its peer until the link that replaces it is up.
    pub(crate) replaced: bool,
    pub(super) lanes_finished: u8,
    /// The round-trip time: the connection's until the first ping was answered, then the
    /// least of the recent ones.
    pub(crate) rtt: Duration,
    /// When its last control frame came.
    pub(crate) heard: Time,
    pub(crate) epoch: Option<Epoch>,
    pub(crate) dial: Option<DialId>,
    pub(crate) since: Time,
    pub(crate) address: SocketAddr,
    pub(crate) number: LinkNumber,
    /// What both ends understand beyond the first release.
    pub(crate) features: Features,
    /// Why it will be reported down, if that was decided before it closed.
    pub(crate) verdict: Option<NeighborLoss>,
    pub(crate) status: NeighborStatus,
    /// The nonce and time of a test that was not answered yet.
    pub(super) ping: Option<(u64, Time)>,
    /// The same of a ping that measures the link.
    pub(super) measuring: Option<(u64, Time)>,
    /// When it was last measured.
    pub(crate) measured: Time,
    /// What pings took.
    pub(crate) round_trips: RoundTrips,
    /// Where the neighbor says it is.
    pub(crate) coordinate: Option<Coordinate>,
    /// What links the neighbor says it could lose.
    pub(crate) balance: Option<Balance>,
    /// The nonce of a ping that must be answered for the link to stay.
    pub(crate) confirming: Option<u64>,
    /// The link was made to heal a partition, and is not dropped before this time.
    pub(crate) heals_until: Option<Time>,
    /// The neighbor opened it to heal a partition, and was accepted for that alone.
    pub(crate) came_to_heal: bool,
}

impl Link {
    pub(crate) fn opened_by_us(&self) -> bool {
        self.dial.is_some()
    }

    pub(crate) fn is_up(&self) -> bool {
        matches!(self.state, LinkState::Up)
    }

    /// Whether messages may be sent on it: an up link between neighbors.
    pub(crate) fn carries_floods(&self) -> bool {
        self.is_up() && self.purpose == LinkPurpose::Neighbor
    }

    /// Whether the application counts its peer as a neighbor: up, or still draining.
    pub(crate) fn is_present(&self) -> bool {
        let present = matches!(self.state, LinkState::Up | LinkState::Draining(_));
        present && self.purpose == LinkPurpose::Neighbor
    }

    /// Whether it counts towards the neighbor limits, now or soon.
    pub(crate) fn counts(&self) -> bool {
        self.purpose == LinkPurpose::Neighbor
            && matches!(
                self.state,
                LinkState::Awaiting | LinkState::Connecting | LinkState::Testing { .. } | LinkState::Up
            )
    }

    /// Whether it was made to mend a split, and may not have yet.
    pub(crate) fn is_healing(&self, now: Time) -> bool {
        self.heals_until.is_some_and(|until| now < until)
    }

    /// Whether both ends compare tables.
    pub(crate) fn compares(&self) -> bool {
        self.carries_floods() && self.features.contains(Features::MEMBERSHIP)
    }

    /// Since when the queue of a lane is more than half full, if it is.
    pub(crate) fn high_since(&self, lane: DataLane) -> Option<Time> {
        match lane {
            DataLane::Interactive => (self.level != Level::Low).then_some(self.high_since),
            DataLane::Bulk => (self.bulk != Level::Low).then_some(self.bulk_high_since),
        }
    }
}
