//! The rules by which a joining node gets its first links quickly and with few handshakes.
//!
//! Nodes often join at the same time, and one handshake costs more than thousands of messages. A new node
//! therefore dials fewer peers than it needs, and expects other nodes to dial it. In a small mesh, only one
//! node of each pair dials the other.

use std::time::Duration;

use peerchannel_wire::NodeId;

use super::passive_view::HEDGE;
use super::{Env, Overlay};
use crate::context::{Context, Timer};
use crate::links::Links;
use crate::time::Time;

/// Grace period after joining, during which a node dials fewer peers than usual. Once the node has a
/// neighbor, it aims for one link fewer than `neighbors_low` until the period ends.
///
/// There are two reasons. First, other joining nodes dial the new node meanwhile, so it would end up with too
/// many links. Second, the node does not know the mesh size yet. It would assume a small mesh, and dial every
/// member that it knows.
///
/// In the simulation `churn-10` with 300 nodes, each departure causes 12 new links with the grace period, and
/// 15 without it.
const JOIN_GRACE: Duration = Duration::from_secs(6);

/// Time for which a node in a small mesh waits for a peer with a smaller id to dial it, before it dials that
/// peer itself.
///
/// Two unlinked nodes learn of each other at the same time, so without the wait both would dial. The value
/// equals `HEDGE`, the time after which a node treats an unanswered dial as unlikely to succeed.
pub(super) const DIAL_DEFERRAL: Duration = HEDGE;

impl Overlay {
    /// Returns the end of the grace period after joining, during which this node aims for fewer links than
    /// usual.
    ///
    /// Returns `None` if the grace period does not apply. This is the case while the node has no link, and
    /// once it has a complete member table that shows a small mesh.
    pub(super) fn join_grace_until(&self, env: &Env<'_>) -> Option<Time> {
        let knows_few = env.membership.is_synced() && env.membership.is_small(env.cx);
        (self.is_linked(env.links) && !knows_few).then(|| env.cx.started + JOIN_GRACE)
    }

    /// Returns the number of links that a node dials immediately after joining.
    pub(super) fn initial_links(&self, cx: &Context) -> usize {
        let low = cx.config.neighbors_low;
        low.saturating_sub(1).max(2).min(low)
    }

    /// Returns whether to dial more nodes because all current neighbors are still joining. On a LAN, nodes
    /// that start together discover each other before they discover the existing members.
    pub(super) fn seeks_established(&self, env: &Env<'_>, now: Time, links: usize) -> bool {
        self.resolves_in_parts
            && self.neighborhood.awaits_baseline
            && self.passive.promising(now) == 0
            && links < env.cx.config.neighbors_high
    }

    /// Delays dialing the members that are expected to dial this node.
    ///
    /// Called when the member table becomes complete. In a small mesh, every two unlinked nodes would
    /// otherwise dial each other at that moment.
    pub(crate) fn defer_dials_to_peers(&mut self, env: &mut Env<'_>, now: Time) {
        for node in self.passive.nodes() {
            if self.expects_dial_from(env, node) {
                self.passive.pause(node, now + DIAL_DEFERRAL);
            }
        }
        if env.membership.is_small(env.cx) {
            env.cx.timers.set_by(Timer::Maintain, now);
        }
    }

    /// Returns whether this node should wait for the member `other` to dial it. In a small mesh, the node
    /// with the smaller id dials.
    ///
    /// Returns `false` while all of this node's neighbors are still joining. `other` may then be an
    /// established member that has never heard of this node, and so would not dial. It may also hold earlier
    /// messages that this node needs.
    pub(super) fn expects_dial_from(&self, env: &Env<'_>, other: NodeId) -> bool {
        env.membership.is_small(env.cx)
            && self.is_linked(env.links)
            && !self.neighborhood.awaits_baseline
            && other < env.cx.me.node
    }

    fn is_linked(&self, links: &Links) -> bool {
        links.overlay().next().is_some()
    }

    pub(crate) fn set_awaits_baseline(&mut self, awaits: bool) {
        self.neighborhood.awaits_baseline = awaits;
    }
}
