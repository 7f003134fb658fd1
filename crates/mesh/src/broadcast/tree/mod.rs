//! The broadcast trees of a mesh. Batches are pushed along the edges of a tree (eager push), and only
//! announced on the other links (lazy push).
//!
//! This follows Plumtree (Leitão et al., SRDS 2007), except that probes build the trees. The paper's IHAVE,
//! GRAFT and PRUNE are the frames `Announce`, `Graft` and `Cut` (docs/protocol.md section 4.4).

mod eager_push;
mod fallback;
mod graft;
mod interest;
mod lazy_push;
mod probe;
mod reminders;
mod route;
mod state;

use std::collections::BTreeSet;

use peerchannel_wire::{ChannelPattern, StreamId};

pub(crate) use self::fallback::FALLBACK_CONTENT_MAX;
pub(crate) use self::graft::{Grafted, Grafts, send_graft};
pub use self::interest::Interest;
pub(crate) use self::interest::unsuppress;
use self::lazy_push::{ANNOUNCE_MAX, Announcements};
use self::reminders::Unchecked;
use self::route::PublishRate;
use self::state::{TREES_MAX, Trees};
use crate::context::{Depth, TokenBucket, check_bound};
use crate::input::LinkId;
use crate::links::{Links, PerLink};

/// The eager and lazy peers of this node in every tree.
#[derive(Debug, Default)]
pub(crate) struct Plumtree {
    trees: Trees,
    publish_rate: PublishRate,
    interest: Interest,
    /// Patterns of the channels that the application subscribes to in addition to `interest`.
    patterns: Vec<ChannelPattern>,
    /// Whether this node is a leaf of all other publishers' trees, because it does not receive every channel.
    is_leaf: bool,
    unchecked: Unchecked,
    peers: PerLink<Neighbor>,
}

/// The pending announcements, opt-outs and rate limits of one neighbor.
#[derive(Debug, Default)]
struct Neighbor {
    announce: Announcements,
    /// The streams that the neighbor has opted out of. It is sent only their positions.
    unwanted: BTreeSet<StreamId>,
    /// Rate limit on the tree probes that this node accepts from the neighbor.
    probes: TokenBucket,
    /// Rate limit on the tree probes that this node accepts from the neighbor for trees that carry no
    /// messages.
    idle_probes: TokenBucket,
    /// The rate limit on the neighbor's grafts.
    grafts: TokenBucket,
    /// The rate limit on the neighbor's reminders.
    reminders: TokenBucket,
}

impl Plumtree {
    pub(crate) const fn set_forwards(&mut self, forwards: bool) {
        self.is_leaf = !forwards;
    }

    /// Returns whether this node forwards the messages, probes and roll calls of other publishers.
    pub(crate) const fn forwards(&self) -> bool {
        !self.is_leaf
    }

    pub(crate) fn remove_link(&mut self, id: LinkId) {
        self.peers.remove(id);
    }

    /// Panics in a debug build if an invariant does not hold.
    pub(crate) fn check(&self, links: &Links, depth: Depth) {
        check_bound("trees", self.trees.len(), TREES_MAX);
        for neighbor in self.peers.values() {
            check_bound("ranges to announce", neighbor.announce.len(), ANNOUNCE_MAX);
        }
        if depth == Depth::Full {
            self.peers.check(links);
        }
    }
}

#[cfg(test)]
mod tests;
