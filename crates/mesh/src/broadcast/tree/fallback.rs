//! The eager-push fallback, a mode in which a node sends extra copies of messages because neighbors withhold
//! them.
//!
//! A node chooses as its tree parent the neighbor that first forwards the root's probe. But a peer may
//! forward probes and drop messages. Pulls recover those messages, at the cost of a delay at every hop.
//!
//! So when `policy::scores` reports such peers, a node also pushes small messages to every neighbor that has
//! ever delivered a message. It announces them to the other neighbors at once, and pulls missing messages
//! sooner. It also tests silent neighbors by pulling a message that it already has.
//!
//! At worst, the fallback costs as much as flooding every link. It does not apply to large messages. Nor does
//! it apply to trees with much traffic, where honest peers are late too. It adds no tree edges, so it leaves
//! no state behind.

use peerchannel_wire::{Flood, NodeId, Route};

use super::Plumtree;
use super::state::TreeState;
use crate::broadcast::env::Env;
use crate::input::LinkId;
use crate::time::Time;

/// Maximum bytes of payloads and attributes in a batch that this node also pushes outside the broadcast tree
/// while neighbors withhold messages. Duplicates of this size are cheap. Larger batches are only announced.
pub(crate) const FALLBACK_CONTENT_MAX: usize = 4096;

impl Plumtree {
    /// Returns whether this node must also push a publisher's messages to neighbors outside their broadcast
    /// tree, because some neighbors withhold messages.
    ///
    /// Returns `false` if the tree carries many messages. On such a tree, even honest neighbors deliver late,
    /// and extra copies would slow them down further.
    pub(crate) fn needs_fallback_for(&self, env: &Env<'_>, now: Time, origin: NodeId, route: Route) -> bool {
        env.policy.needs_fallback(env.cx, env.links, now) && !self.is_busy(origin, route)
    }

    /// Returns whether the tree of a publisher and route carries many messages.
    pub(crate) fn is_busy(&self, origin: NodeId, route: Route) -> bool {
        route.tree(origin).and_then(|tree| self.trees.get(&tree)).is_some_and(TreeState::is_busy)
    }

    /// Returns whether this node also pushes a batch to neighbors outside the batch's tree, because some
    /// neighbors withhold messages.
    pub(crate) fn uses_fallback_push(&self, env: &Env<'_>, now: Time, flood: &Flood) -> bool {
        flood.batch.content_bytes() <= FALLBACK_CONTENT_MAX
            && self.needs_fallback_for(env, now, flood.stream.origin, flood.route)
    }

    /// Selects the neighbors outside a batch's tree (lazy peers) that get the whole batch instead of an
    /// announcement. This applies only while some neighbors withhold messages. Removes the selected neighbors
    /// from the list of lazy peers, and returns them.
    pub(super) fn take_fallback_peers(
        &self,
        env: &Env<'_>,
        flood: &Flood,
        others: &mut Vec<LinkId>,
    ) -> Vec<LinkId> {
        // The parent would see a duplicate, and prune this node from the tree.
        let tree = flood.route.tree(flood.stream.origin);
        let parent = tree.and_then(|tree| self.trees.get(&tree)).and_then(|state| state.parent);
        others.extract_if(.., |id| Some(*id) != parent && env.policy.delivers(env.links, *id)).collect()
    }
}

/// Returns whether to ignore a neighbor's tree probes because the neighbor is suspected of withholding
/// messages. The same probes also arrive from the neighbors that do deliver messages.
pub(super) fn ignores_probes_from(env: &Env<'_>, now: Time, from: LinkId) -> bool {
    let is_in_doubt =
        env.links.get(from).is_some_and(|link| !env.policy.scores().of(link).unanswered.is_none());
    is_in_doubt
        && env.policy.needs_fallback(env.cx, env.links, now)
        && env.links.flooding().any(|link| env.policy.delivers(env.links, link.id))
}
