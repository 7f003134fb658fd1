//! The state of one link, from the first frame on its control stream to the last.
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
    LinkPurpose, NodeId, StreamId,
};

use super::status::{NeighborStatus, SEPARATIONS_KEPT};
use super::vivaldi::RoundTrips;
use crate::context::ChannelMap;
use crate::input::{DialId, LinkId};
use crate::output::NeighborLoss;
use crate::time::Time;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LinkState {
    /// Waiting for the peer's Connect. If this node opened the link, it waits instead for its own member
    /// record to be signed.
    Awaiting,
    /// This node has sent Connect.
    Connecting,
    /// The peer's Connect is on hold while this node pings an older link to the same peer.
    Testing { old: LinkId, connect: Box<Connect> },
    /// The link is established and carries all frame types.
    Up,
    /// The peer sent Disconnect. Its data lanes may still deliver messages.
    Draining(DisconnectReason),
    /// This node is sending its last frame (Disconnect or Refuse), or will send it once its direct messages
    /// are acknowledged.
    Finishing,
}

/// The fill level of a send queue.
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
    /// The kind of link that the dialing node requested. A trial link is opened to measure the RTT, and
    /// becomes a near (low-latency) link if the RTT proves low enough.
    pub(crate) kind: LinkKind,
    pub(crate) level: Level,
    /// When the interactive lane's send queue last became more than half full.
    pub(super) high_since: Time,
    /// The fill level of the bulk queue.
    pub(crate) bulk: Level,
    pub(super) bulk_high_since: Time,
    /// Whether this node has told the neighbor that the link is congested. During congestion, this node only
    /// announces messages to the neighbor instead of pushing them.
    pub(super) congestion_reported: bool,
    pub(super) lanes_finished: u8,
    /// The round-trip time: the connection's estimate until the first pong, then the minimum of the recent
    /// samples.
    pub(crate) rtt: Duration,
    /// When the last control frame arrived.
    pub(crate) heard: Time,
    pub(crate) epoch: Option<Epoch>,
    pub(crate) dial: Option<DialId>,
    /// When the link came up or, during the handshake, when it opened.
    pub(crate) since: Time,
    pub(crate) address: SocketAddr,
    pub(crate) number: LinkNumber,
    /// The optional protocol features that both ends support. Empty if the peer runs the first release of
    /// this library.
    pub(crate) features: Features,
    /// Whether the connection uses the low-power keep-alive interval (docs/protocol.md section 1.4).
    pub(crate) low_power: bool,
    /// Whether the peer asked for that interval.
    pub(crate) peer_low_power: bool,
    /// Whether the peer may stop at any time, so that nothing should wait for it.
    pub(crate) intermittent: bool,
    /// Whether the peer is a client of this node, so that the link takes no neighbor slot.
    pub(crate) is_client: bool,
    /// The channels that a selective peer receives, which are none until it says so. `None` for a full member.
    pub(crate) selection: Option<ChannelMap<()>>,
    /// The reason that `Event::NeighborDown` will report, if it was determined before the link closed.
    pub(crate) verdict: Option<NeighborLoss>,
    pub(crate) status: NeighborStatus,
    /// The nonce and send time of a pending ping that tests whether this link is still alive. This node sends
    /// such a ping when a second link to the same peer appears.
    pub(super) ping: Option<(u64, Time)>,
    /// The nonce and send time of an unanswered RTT ping.
    pub(super) measuring: Option<(u64, Time)>,
    /// When the last RTT ping was sent.
    pub(crate) measured: Time,
    /// The recent RTT samples.
    pub(crate) round_trips: RoundTrips,
    /// The network coordinate that the neighbor advertised.
    pub(crate) coordinate: Option<Coordinate>,
    /// The neighbor's report of how many links it can spare.
    pub(crate) balance: Option<Balance>,
    /// The nonce of a pending liveness ping. The link is closed if the peer does not answer it.
    pub(crate) confirming: Option<u64>,
    /// The time until which the link is protected from pruning, if it was opened to heal a partition.
    pub(crate) heals_until: Option<Time>,
    /// Whether the neighbor claimed, when it opened the link, that the link heals a partition. This node
    /// accepts the claim only if its member table does not list that neighbor as alive.
    pub(crate) opened_to_heal: bool,
    /// The deadline for the replacement link, if the peer closed this link as a duplicate. The link stays in
    /// the link table meanwhile, so that the peer remains a neighbor.
    pub(super) replace_by: Option<Time>,
}

impl Link {
    pub(crate) fn opened_by_us(&self) -> bool {
        self.dial.is_some()
    }

    pub(crate) fn is_up(&self) -> bool {
        matches!(self.state, LinkState::Up)
    }

    /// Returns whether the link carries broadcasts: it is up and connects neighbors.
    pub(crate) fn carries_floods(&self) -> bool {
        self.is_up() && self.purpose == LinkPurpose::Neighbor
    }

    /// Returns whether the application sees the peer as a neighbor: the link is up or still draining.
    pub(crate) fn is_present(&self) -> bool {
        let present = matches!(self.state, LinkState::Up | LinkState::Draining(_));
        present && self.purpose == LinkPurpose::Neighbor
    }

    /// Returns whether this is a neighbor link that is up or in its handshake.
    pub(crate) fn counts(&self) -> bool {
        self.purpose == LinkPurpose::Neighbor
            && matches!(
                self.state,
                LinkState::Awaiting | LinkState::Connecting | LinkState::Testing { .. } | LinkState::Up
            )
    }

    /// Returns whether the link [counts](Self::counts), and is not that of a client.
    pub(crate) fn takes_slot(&self) -> bool {
        self.counts() && !self.is_client
    }

    /// Returns whether the peer receives and forwards every channel.
    pub(crate) fn has_all_channels(&self) -> bool {
        self.selection.as_ref().is_none_or(ChannelMap::has_all)
    }

    /// Returns whether the peer follows a stream.
    pub(crate) fn follows(&self, stream: &StreamId) -> bool {
        self.selection
            .as_ref()
            .is_none_or(|selection| stream.origin == self.peer || selection.includes(&stream.channel))
    }

    /// Returns whether the peer sends all messages of `origin` on, so that it can be a parent in their tree.
    pub(crate) fn forwards(&self, origin: NodeId) -> bool {
        self.has_all_channels() || self.peer == origin
    }

    /// Returns whether the link was opened to heal a partition and is still protected from pruning.
    pub(crate) fn is_healing(&self, now: Time) -> bool {
        self.heals_until.is_some_and(|until| now < until)
    }

    /// Returns whether the two ends of this link exchange digests of their member tables.
    pub(crate) fn compares(&self) -> bool {
        self.carries_floods() && self.features.contains(Features::MEMBERSHIP)
    }

    /// Returns whether the neighbor has answered the absence that this node claims. Releases up to 0.4.0 do not say when
    /// they have, so their first status counts.
    pub(crate) fn has_answered_claim(&self) -> bool {
        let is_answered = self.status.claimed().is_none_or(|since| self.status.has_answered(since));
        is_answered || !self.features.contains(Features::CLIENTS)
    }

    /// Returns whether the peer may still be catching up, and reports the loss of revoked streams from their timelines.
    pub(crate) fn checks_revoked(&self, now: Time) -> bool {
        now.since(self.since) < SEPARATIONS_KEPT && self.features.contains(Features::CLIENTS)
    }

    /// Returns when the lane's queue became more than half full, or `None` if it is low.
    pub(crate) fn high_since(&self, lane: DataLane) -> Option<Time> {
        match lane {
            DataLane::Interactive => (self.level != Level::Low).then_some(self.high_since),
            DataLane::Bulk => (self.bulk != Level::Low).then_some(self.bulk_high_since),
        }
    }
}
