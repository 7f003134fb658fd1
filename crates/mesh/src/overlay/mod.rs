//! The `overlay` files.

mod bootstrap;
mod candidate;
mod certificate_limit;
mod custodians;
mod dialing;
mod kinds;
mod liveness;
mod maintain;
mod passive_view;
mod prune;
mod quota;
mod reservoir;
mod sampler;
mod selection;
mod shuffle;
mod swap;

use peerchannel_wire::NodeId;

pub(crate) use self::dialing::PAUSE_AFTER_GOODBYE;
pub(crate) use self::kinds::Neighborhood;
pub(crate) use self::passive_view::Candidates;
pub(crate) use self::quota::{OverlayPeer, Room};
use self::reservoir::RESERVOIR_MAX;
pub(crate) use self::reservoir::Reservoir;
pub(crate) use self::sampler::Sampler;
pub(crate) use self::swap::Swap;
use crate::context::{Depth, check_bound};
use crate::input::LinkId;
use crate::node::Node;

impl Node {
    /// Stops a debug build if an invariant does not hold.
    pub(crate) fn check_overlay(&self, depth: Depth) {
        check_bound("members of the past", self.reservoir.len(), RESERVOIR_MAX);
        if depth == Depth::Full {
            self.candidates.check();
            self.overlay_peers.check(&self.links);
        }
    }
}

/// What this component reports to `node`, which routes it to other components.
#[derive(Debug)]
pub(crate) enum OverlayEvent {
    /// A neighbor was pruned or replaced, and its link is to be ended.
    Disconnect(LinkId),
    /// A liveness probe could not reach a member.
    Unreachable(NodeId),
}
