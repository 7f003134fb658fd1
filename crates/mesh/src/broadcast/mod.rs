//! The `broadcast` files.

mod chunked;
mod flood;
mod local;
mod neighbor;
mod repair;
mod stream;
mod tree;
mod uncertified;

use peerchannel_wire::{Flood, NodeId, Position, StreamId};

pub(crate) use self::chunked::reassembly::Parcels;
use self::chunked::upload::DUES_MAX;
pub(crate) use self::chunked::upload::{Dues, takes_turns};
pub(crate) use self::local::{Activity, LocalStream};
pub(crate) use self::neighbor::Neighbor;
use self::neighbor::{ANNOUNCE_MAX, SERVING_MAX};
pub(crate) use self::repair::digest::{COMPARED_AFTER_END, Summed};
pub(crate) use self::stream::absence::Reach;
pub(crate) use self::stream::baseline::{Baseline, Discovery};
pub(crate) use self::stream::inbound::{Inbound, Repair};
pub(crate) use self::stream::reports::RecentReports;
pub(crate) use self::stream::table::Streams;
pub use self::tree::interest::Interest;
use self::tree::state::TREES_MAX;
pub(crate) use self::tree::state::Trees;
pub(crate) use self::uncertified::Uncertified;
use crate::context::{Depth, check_bound};
use crate::input::LinkId;
use crate::node::Node;

impl Node {
    /// Stops a debug build if an invariant does not hold.
    pub(crate) fn check_broadcast(&self, depth: Depth) {
        let config = &self.config;
        check_bound("bytes held back", self.streams.held_bytes, config.hold_back_bytes + config.max_message);
        check_bound("bytes of large messages", self.parcels.bytes(), config.hold_back_bytes);
        check_bound("uploads to a neighbor", self.dues.most(), DUES_MAX);
        check_bound("trees", self.trees.len(), TREES_MAX);
        check_bound("streams", self.streams.len(), config.streams_max);
        for neighbor in self.broadcast_peers.values() {
            check_bound("ranges to serve", neighbor.serving.len(), SERVING_MAX);
            check_bound("ranges to announce", neighbor.announce.len(), ANNOUNCE_MAX);
        }
        if depth == Depth::Full {
            self.streams.check();
            self.broadcast_peers.check(&self.links);
        }
    }
}

/// What this component reports to `node`, which routes it to other components.
#[derive(Debug)]
pub(crate) enum BroadcastEvent {
    /// Messages of a stream were delivered or given up, and are to be acknowledged.
    Advanced(StreamId),
    /// The position that answers roll calls about a stream moved without a delivery.
    PositionMoved(StreamId),
    /// A neighbor's digest lists these positions in own streams.
    Acknowledged { link: LinkId, positions: Vec<Position> },
    /// A digest is due on a link. A ping can share its packet.
    DigestSent(LinkId),
    /// All neighbors so far are joining too, so the baseline is still being looked for.
    BaselineWanted,
    /// No better baseline is to be expected.
    BaselineComplete,
    /// A neighbor forwarded messages of an epoch that is over.
    StaleStream { link: LinkId, stream: StreamId },
    /// A neighbor forwarded messages of a publisher whose certificate is not known.
    UnknownPublisher { link: LinkId, origin: NodeId },
    /// A neighbor withholds messages, and its link is to be ended.
    Unresponsive { link: LinkId, peer: NodeId },
    /// A chunk of a message arrived that was pulled as history.
    HistoryChunk(StreamId),
    /// A chunked message is complete that was pulled as history.
    HistoryBatch { link: LinkId, flood: Flood },
}
