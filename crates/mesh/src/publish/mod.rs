//! The `publish` files.

mod acks;
mod active_publishers;
mod budget;
mod custody;
mod outgoing;
mod receipts;
mod send;
mod window;

pub(crate) use self::acks::Receiver;
pub(crate) use self::custody::Custody;
pub(crate) use self::custody::backfill::BACKFILL_NONCE;
pub use self::custody::role::Role;
pub(crate) use self::outgoing::Publishing;
use self::receipts::aggregation::CALLS_MAX;
pub(crate) use self::receipts::aggregation::{Asked, Calls};
pub(crate) use self::receipts::queries::Counts;
pub use self::receipts::queries::TooManyCounts;
pub use self::window::Priority;
use crate::context::{Depth, check_bound};
use crate::node::Node;

impl Node {
    /// Stops a debug build if an invariant does not hold.
    pub(crate) fn check_publish_state(&self, depth: Depth) {
        check_bound("roll calls", self.roll_calls.len(), CALLS_MAX);
        if depth == Depth::Full {
            self.publish_peers.check(&self.links);
        }
    }
}

/// What this component reports to `node`, which routes it to other components.
#[derive(Debug)]
pub(crate) enum PublishEvent {
    /// No neighbor takes custody of messages, so other members have to be found.
    CustodianWanted,
    /// A leaving node may have nothing left to hand off.
    HandoffProgress,
}
