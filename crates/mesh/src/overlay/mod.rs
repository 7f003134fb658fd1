//! Neighbor selection: which nodes to dial, accept and drop.
//!
//! This component owns the passive view, the peer sampler, the reservoir (a sample of past members) and the
//! resolver schedule. The views and shuffles follow HyParView (Leitão et al., DSN 2007). Far links go to
//! random nodes from a min-wise sampler (Brahms, PODC 2008). Near links are replaced when a trial link has a
//! lower RTT (X-BOT, SRDS 2009). The component also dials members to check their liveness and to heal
//! partitions. See docs/protocol.md section 3.
//!
//! # Invariants
//! - A neighbor or a banned node is never dialed, and a node that is suspended or closing makes no dials.
//! - In a large mesh, some far links are this node's own choice, so inbound links cannot eclipse it.
//! - The passive view and the reservoir have fixed limits.

mod bootstrap;
mod candidate;
mod certificate_limit;
mod client;
mod custodians;
mod dialing;
mod full_members;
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

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_wire::NodeId;

pub(crate) use self::dialing::BACKOFF_AFTER_DISCONNECT;
use self::kinds::Neighborhood;
use self::passive_view::PassiveView;
use self::quota::OverlayPeer;
pub(crate) use self::quota::Room;
use self::reservoir::{RESERVOIR_MAX, Reservoir};
use self::sampler::Sampler;
use crate::context::{Context, Depth, check_bound};
use crate::input::LinkId;
use crate::links::{Links, PerLink};
use crate::membership::Membership;
use crate::policy::Policy;

/// The candidates for new links, and the progress of neighbor maintenance.
#[derive(Debug)]
pub(crate) struct Overlay {
    neighborhood: Neighborhood,
    passive: PassiveView,
    reservoir: Reservoir,
    /// Whether a query to the resolvers is outstanding.
    resolving: bool,
    resolve_backoff: Duration,
    /// Whether the resolvers' first reply may be incomplete. If so, this node needs a second query.
    resolves_in_parts: bool,
    /// Number of resolver replies so far.
    answers: u64,
    peers: PerLink<OverlayPeer>,
    events: VecDeque<OverlayEvent>,
}

/// References to the other components that a method of [`Overlay`] needs.
pub(crate) struct Env<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) links: &'a mut Links,
    pub(crate) membership: &'a Membership,
    pub(crate) policy: &'a Policy,
}

/// Builds an [`Env`] by borrowing the fields of the same names from a struct.
macro_rules! overlay_env {
    ($owner:expr) => {
        $crate::overlay::Env {
            cx: &mut $owner.cx,
            links: &mut $owner.links,
            membership: &$owner.membership,
            policy: &$owner.policy,
        }
    };
}
pub(crate) use overlay_env;

impl Overlay {
    pub(crate) fn new(cx: &mut Context) -> Self {
        Self {
            neighborhood: Neighborhood::new(Sampler::new(&mut cx.rng)),
            passive: PassiveView::new(cx.config.passive_max, cx.config.candidates_max),
            reservoir: Reservoir::new(&mut cx.rng),
            resolving: false,
            resolve_backoff: Duration::ZERO,
            resolves_in_parts: false,
            answers: 0,
            peers: PerLink::default(),
            events: VecDeque::default(),
        }
    }

    /// Asserts the invariants in debug builds.
    pub(crate) fn check(&self, links: &Links, depth: Depth) {
        check_bound("members of the past", self.reservoir.len(), RESERVOIR_MAX);
        if depth == Depth::Full {
            self.passive.check();
            self.peers.check(links);
        }
    }

    pub(crate) fn poll_event(&mut self) -> Option<OverlayEvent> {
        self.events.pop_front()
    }

    pub(crate) const fn resolves_in_parts(&self) -> bool {
        self.resolves_in_parts
    }
}

/// An event of the overlay component. The `node` module routes it to the other components.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OverlayEvent {
    /// A neighbor was pruned or replaced, and its link must be closed.
    Disconnect(LinkId),
    /// A liveness probe could not reach a member.
    Unreachable(NodeId),
}

#[cfg(test)]
mod tests;
