//! Public methods of `Node` for controlling how neighbors are selected.

use crate::input::{Candidate, LinkId};
use crate::node::Node;
use crate::overlay::overlay_env;
use crate::time::Time;

impl Node {
    /// Returns the current maximum number of neighbors. This is `neighbors_high` at first. It becomes
    /// `dialable_high` once the node knows that it is dialable and the mesh has more than ten members.
    ///
    /// When a new link exceeds the maximum, the node drops a link at once. Only temporary links that heal a
    /// partition may exceed it: see [`neighbors_at_most`](Self::neighbors_at_most).
    #[must_use]
    pub fn neighbors_max_now(&self) -> usize {
        self.overlay.neighbors_max_now(&self.cx, &self.membership)
    }

    /// Returns the current maximum number of neighbors, including temporary links for healing a network
    /// partition. There are up to four such links, and each is allowed for 30 s.
    #[must_use]
    pub fn neighbors_at_most(&self) -> usize {
        self.overlay.neighbors_at_most(&self.cx, &self.links, &self.membership)
    }

    /// Returns this node's anchors, with their dialable addresses. The anchors are its two longest-lived far
    /// neighbors, which are neighbors that were chosen at random.
    ///
    /// Persist the anchors, and pass them to [`add_anchors`](Self::add_anchors) after a restart. The node can
    /// then rejoin the same mesh without relying on resolvers.
    #[must_use]
    pub fn anchors(&self) -> Vec<Candidate> {
        self.overlay.anchors(&self.links, &self.membership)
    }

    /// Restores the [`anchors`](Self::anchors) of an earlier run. A node without neighbors dials them first.
    pub fn add_anchors(&mut self, now: Time, anchors: Vec<Candidate>) {
        self.overlay.add_anchors(&mut self.cx, now, anchors);
        self.dispatch(now);
    }

    /// Adds candidates ahead of the resolvers' answer, and dials them if this node needs neighbors. Unlike
    /// [`Input::Resolved`](crate::Input::Resolved), this does not end the pending query.
    pub fn add_resolved(&mut self, now: Time, candidates: Vec<Candidate>) {
        self.overlay.add_resolved(&mut overlay_env!(self), now, candidates);
        self.maintain(now);
        self.dispatch(now);
    }

    /// Sets whether members may refer each other to further peers. The driver takes this setting from the
    /// resolvers.
    ///
    /// With `false`, the resolver alone controls the topology, and
    /// [`Config::referrals`](crate::Config::referrals) is treated as off.
    pub fn allow_referrals(&mut self, allowed: bool) {
        self.overlay.allow_referrals(&self.cx, allowed);
    }

    /// Reports that a link's connection now uses the low-power keep-alive interval at this node's request
    /// (docs/protocol.md section 1.4). The node then sends less periodic traffic on the link, and tests the
    /// link when another member suspects the peer. An unknown link is ignored.
    pub fn set_low_power(&mut self, link: LinkId) {
        self.links.set_low_power(link);
    }

    /// Reports that a link's peer asked for the low-power keep-alive interval. The node then sends less
    /// periodic traffic on the link, even if the peer is suspected. An unknown link is ignored.
    pub fn set_peer_low_power(&mut self, link: LinkId) {
        self.links.set_peer_low_power(link);
    }

    /// Sets whether the resolvers' first answer may list only some of the mesh's nodes, as can happen on a
    /// LAN.
    ///
    /// This matters when a joining node finds only other nodes that are joining too. With `true`, the node
    /// does not conclude that the mesh has no other members. It queries the resolvers again after a short
    /// delay.
    pub const fn resolve_in_parts(&mut self, in_parts: bool) {
        self.overlay.resolve_in_parts(in_parts);
    }
}
