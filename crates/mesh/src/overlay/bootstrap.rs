//! Bootstrap: a joining node gets its first links quickly, with few handshakes.
//!
//! Nodes often join together, and a handshake costs more than thousands of messages. So a new node leaves
//! some of its links to inbound dials, and in a small mesh only one node of each pair dials.

use std::time::Duration;

use peerchannel_wire::NodeId;

use super::passive_view::HEDGE;
use super::{Env, Overlay};
use crate::context::{Context, Timer};
use crate::links::Links;
use crate::time::Time;

/// How long after its join a node that has a neighbor does with one link less than its low limit:
/// others that join dial it meanwhile, and what it dials and what they dial would be too many.
/// And before it knows how large the mesh is it would dial as many as a small one has.
/// Simulated, `churn-10` with 300 nodes: 12 links made per departure, 15 without.
const ARRIVAL: Duration = Duration::from_secs(6);

/// In a small mesh two nodes without a link hear of each other at the same time, and both want one.
/// The one with the larger id leaves it to the other to dial, for as long as a dial is counted on.
pub(super) const GIVE_WAY: Duration = HEDGE;

impl Overlay {
    /// Until when this node does with few links: for a while after its join, once it has any, and
    /// unless it knows all the members of a small mesh.
    pub(super) fn arrives_until(&self, env: &Env<'_>) -> Option<Time> {
        let knows_few = env.membership.is_synced() && env.membership.is_small(env.cx);
        (self.is_linked(env.links) && !knows_few).then(|| env.cx.started + ARRIVAL)
    }

    /// Links to make at once by a node that has just joined.
    pub(super) fn links_at_first(&self, cx: &Context) -> usize {
        let low = cx.config.neighbors_low;
        low.saturating_sub(1).max(2).min(low)
    }

    /// Whether to dial beyond the first links because all of them lead to joining nodes. On a LAN, nodes
    /// that start together discover each other before the established members.
    pub(super) fn seeks_established(&self, env: &Env<'_>, now: Time, links: usize) -> bool {
        self.resolves_in_parts
            && self.neighborhood.awaits_baseline
            && self.passive.promising(now) == 0
            && links < env.cx.config.neighbors_high
    }

    /// This node knows all the members there are, and so do those that joined with it: in a small mesh
    /// each now looks for a link to each.
    pub(crate) fn leave_half_the_dials(&mut self, env: &mut Env<'_>, now: Time) {
        for node in self.passive.nodes() {
            if self.leaves_dialing_to(env, node) {
                self.passive.pause(node, now + GIVE_WAY);
            }
        }
        if env.membership.is_small(env.cx) {
            env.cx.timers.set_by(Timer::Maintain, now);
        }
    }

    /// Whether a member that this node has just heard of will dial it, and need not be dialed. Not while
    /// all neighbors join themselves: that one may know what was published before, and not know this node.
    pub(super) fn leaves_dialing_to(&self, env: &Env<'_>, other: NodeId) -> bool {
        env.membership.is_small(env.cx)
            && self.is_linked(env.links)
            && !self.neighborhood.awaits_baseline
            && other < env.cx.me.node
    }

    fn is_linked(&self, links: &Links) -> bool {
        links.flooding().next().is_some()
    }

    pub(crate) fn set_awaits_baseline(&mut self, awaits: bool) {
        self.neighborhood.awaits_baseline = awaits;
    }
}
