//! The publishing component, which handles this node's own messages from the call to `publish` until a
//! custodian has them.
//!
//! The component owns sequence numbers, batching, the publish window, acknowledgements, roll calls and
//! custody. Flow control uses two sliding windows. One advances with the acknowledgements of neighbors. The
//! other advances with the acknowledgements of all members, aggregated along the broadcast tree (as in RMTP;
//! Paul et al., 1997). See docs/protocol.md sections 4.6 and 4.15.
//!
//! # Invariants
//! - In each channel, `committed <= flooded <= accepted`.
//! - Only a custodian commits a message. An uncommitted message stays in the publish window.
//! - A publish that returns an error has accepted nothing.

mod acks;
mod active_publishers;
mod budget;
mod channels;
mod congestion;
mod custody;
mod hold;
mod hop_limited;
mod legacy;
mod outgoing;
mod receipts;
mod selection;
mod send;
mod unacknowledged;
mod window;

use std::collections::VecDeque;

use peerchannel_wire::{LoggedBatch, NodeId};

use self::acks::Receiver;
use self::channels::Publishing;
use self::custody::Custody;
pub(crate) use self::custody::backfill::BACKFILL_NONCE;
pub use self::custody::role::Role;
pub use self::outgoing::Unsent;
use self::receipts::aggregation::{AckAggregation, CALLS_MAX};
use self::receipts::flow::OwnCalls;
use self::receipts::queries::DeliveryQueries;
pub use self::receipts::queries::TooManyCounts;
use self::receipts::stragglers::Intake;
pub use self::unacknowledged::Unacknowledged;
pub use self::window::Priority;
use crate::best_effort::BestEffort;
use crate::broadcast::Broadcast;
use crate::context::{Context, Depth, check_bound};
use crate::epochs::Epochs;
use crate::links::{Links, PerLink};
use crate::membership::Membership;
use crate::policy::Policy;
use crate::store::Store;

/// The publishing component: sends this node's messages, and tracks their acknowledgement and custody.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    publishing: Publishing,
    roll_calls: AckAggregation,
    /// The member that blocked publishes waited for at the last tick of the roll calls.
    awaited: Option<NodeId>,
    own_calls: OwnCalls,
    intake: Intake,
    queries: DeliveryQueries,
    custody: Custody,
    peers: PerLink<Receiver>,
    events: VecDeque<PublishEvent>,
    /// The signed batches that the driver has not taken yet. `None` unless the driver has called
    /// `Node::hold_signed`.
    signed: Option<Vec<LoggedBatch>>,
    /// Whether the driver has asked for this node's own messages with `Node::enable_echo`.
    echo: bool,
}

/// The lower-layer components that [`Publisher`] borrows for the duration of one call.
pub(crate) struct Env<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) links: &'a Links,
    pub(crate) store: &'a mut Store,
    pub(crate) membership: &'a Membership,
    pub(crate) policy: &'a mut Policy,
    pub(crate) broadcast: &'a mut Broadcast,
    pub(crate) epochs: &'a Epochs,
    pub(crate) best_effort: &'a mut BestEffort,
}

/// Builds an [`Env`] by borrowing the fields of the same names from the given struct.
macro_rules! publish_env {
    ($owner:expr) => {
        $crate::publish::Env {
            cx: &mut $owner.cx,
            links: &$owner.links,
            store: &mut $owner.store,
            membership: &$owner.membership,
            policy: &mut $owner.policy,
            broadcast: &mut $owner.broadcast,
            epochs: &$owner.epochs,
            best_effort: &mut $owner.best_effort,
        }
    };
}
pub(crate) use publish_env;

impl Publisher {
    /// Panics in a debug build if an invariant is violated.
    pub(crate) fn check(&self, links: &Links, depth: Depth) {
        check_bound("roll calls", self.roll_calls.len(), CALLS_MAX);
        if depth == Depth::Full {
            self.peers.check(links);
            self.publishing.check();
        }
    }

    pub(crate) const fn enable_echo(&mut self) {
        self.echo = true;
    }

    pub(crate) const fn has_echo(&self) -> bool {
        self.echo
    }

    pub(crate) fn poll_event(&mut self) -> Option<PublishEvent> {
        self.events.pop_front()
    }
}

/// An event of the publishing component. The `node` module routes it to the other components.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PublishEvent {
    /// No neighbor takes custody of messages, so other members have to be found.
    CustodianWanted,
    /// This leaving node has made progress in handing its messages off to a custodian, and should check
    /// whether it can disconnect now.
    HandoffProgress,
}

#[cfg(test)]
mod tests;
