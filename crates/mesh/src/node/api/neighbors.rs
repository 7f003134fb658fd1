//! The public methods that shape the choice of neighbors.

use crate::input::Candidate;
use crate::node::Node;
use crate::time::Time;

impl Node {
    /// The most neighbors this node has at the moment: `neighbors_high`, or `dialable_high`
    /// once it knows that it can be dialed and the mesh is larger than nine.
    ///
    /// More never last, but for those of [`neighbors_at_most`](Self::neighbors_at_most): a link
    /// beyond is dropped in the same call that brought it up.
    #[must_use]
    pub fn neighbors_max_now(&self) -> usize {
        self.overlay.neighbors_max_now(&self.cx, &self.membership)
    }

    /// The same with the links on top that were made to mend a split: up to four, each for half a
    /// minute.
    #[must_use]
    pub fn neighbors_at_most(&self) -> usize {
        self.overlay.neighbors_at_most(&self.cx, &self.links, &self.membership)
    }

    /// The two far neighbors this node has had for longest, with the addresses they can be
    /// dialed at. Kept over a restart and given to [`add_anchors`](Self::add_anchors), they
    /// lead back into the same mesh, whatever resolvers say.
    #[must_use]
    pub fn anchors(&self) -> Vec<Candidate> {
        self.overlay.anchors(&self.links, &self.membership)
    }

    /// Gives back what [`anchors`](Self::anchors) told in an earlier run. A node without
    /// neighbors tries them first.
    pub fn add_anchors(&mut self, now: Time, anchors: Vec<Candidate>) {
        self.overlay.add_anchors(&mut self.cx, now, anchors);
        self.dispatch(now);
    }

    /// Whether the resolvers let members tell each other of third ones. One that does not shapes the
    /// mesh itself, and [`Config::referrals`](crate::Config::referrals) is off whatever it says.
    pub fn allow_referrals(&mut self, allowed: bool) {
        self.overlay.allow_referrals(&self.cx, allowed);
    }

    /// Whether the first answer of the resolvers may lack nodes that the second one names, as on a LAN.
    /// A node that joins then asks again soon, before it takes others that join for the whole mesh.
    pub const fn resolve_in_parts(&mut self, in_parts: bool) {
        self.overlay.resolve_in_parts(in_parts);
    }
}
