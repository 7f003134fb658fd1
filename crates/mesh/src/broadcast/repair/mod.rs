//! Loss detection and recovery: digests, pulls, and answers to pulls (docs/protocol.md section 4.5).

mod backlog;
mod catch_up;
mod comparison_limit;
mod detect;
mod digest;
mod pull;
mod pull_window;
mod serve;
mod slow_parent;
mod swarmed;
mod withholding;

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_wire::StreamRange;

use self::backlog::Backlog;
pub(crate) use self::catch_up::send_ended_positions;
use self::comparison_limit::ComparisonLimit;
pub(crate) use self::detect::Advertised;
pub(crate) use self::digest::request_positions;
use self::pull_window::PullWindow;
use self::serve::SERVING_MAX;
use crate::broadcast::baseline::JoinBaseline;
use crate::broadcast::chunked::ChunkTransfers;
use crate::broadcast::env::BroadcastEvent;
use crate::broadcast::stream::StreamTable;
use crate::broadcast::swarm::{Downloads, Seeding};
use crate::broadcast::tree::Plumtree;
use crate::context::{Depth, TokenBucket, check_bound};
use crate::input::LinkId;
use crate::links::{Links, PerLink};
use crate::time::Time;

/// Finds missing messages, pulls them from neighbors, and serves the neighbors' pulls.
#[derive(Debug)]
pub(crate) struct LossRecovery {
    /// How long missing messages have recently taken to arrive without a pull.
    reorder_delay: Duration,
    /// When the position of any stream last changed. Digests are sent more often for a while after such a
    /// change.
    active: Time,
    /// Separate, so that the digests of one neighbor cannot keep this node from comparing with the others.
    own_comparisons: ComparisonLimit,
    answered_comparisons: ComparisonLimit,
    peers: PerLink<Neighbor>,
}

/// The other broadcast state that [`LossRecovery`] borrows for one call.
pub(crate) struct RecoveryParts<'a> {
    pub(crate) streams: &'a mut StreamTable,
    pub(crate) baseline: &'a mut JoinBaseline,
    pub(crate) chunks: &'a mut ChunkTransfers,
    pub(crate) tree: &'a mut Plumtree,
    pub(crate) downloads: &'a Downloads,
    pub(crate) seeding: &'a Seeding,
    pub(crate) events: &'a mut VecDeque<BroadcastEvent>,
}

/// The pulls, digests and rate limits of one neighbor.
#[derive(Debug, Default)]
struct Neighbor {
    /// When this node sent the neighbor a test pull that is still unanswered. A test pull requests a message
    /// that this node already has, to check whether the neighbor withholds messages.
    test_pull_sent: Option<Time>,
    /// Number of duplicate batches that this node expects from the neighbor. To test whether a neighbor
    /// withholds messages, this node pulls messages that it already has, so the answers are duplicates.
    duplicates_expected: u8,
    /// The ranges that the neighbor has pulled and that are still to be served.
    serving: VecDeque<StreamRange>,
    /// This node's own uncommitted messages that it will send to the neighbor unrequested, once `serving` is
    /// empty. Holds at most one range per channel.
    offered: VecDeque<StreamRange>,
    pulls: PullWindow,
    /// The queue that the neighbor has, or last had, for this node.
    backlog: Option<Backlog>,
    digest_interval: Duration,
    /// When the neighbor was last sent a fingerprint of all positions.
    digest_sent: Option<Time>,
    /// Whether the neighbor runs release 0.1.0 and has raised that release's default limit on streams per
    /// origin.
    follows_many: bool,
    /// Rate limit on counting the streams that the neighbor follows. This node counts them to learn whether a
    /// neighbor of release 0.1.0 has a raised stream limit (`follows_many`).
    recounts: TokenBucket,
    /// The rate limit on the work that the neighbor's digests cause, counted in compared streams.
    compared: TokenBucket,
}

impl LossRecovery {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            reorder_delay: Duration::ZERO,
            active: now,
            own_comparisons: ComparisonLimit::default(),
            answered_comparisons: ComparisonLimit::default(),
            peers: PerLink::default(),
        }
    }

    pub(crate) fn remove_link(&mut self, id: LinkId) {
        self.peers.remove(id);
    }

    /// Panics in a debug build if an invariant does not hold.
    pub(crate) fn check(&self, links: &Links, depth: Depth) {
        for neighbor in self.peers.values() {
            check_bound("ranges to serve", neighbor.serving.len(), SERVING_MAX);
        }
        if depth == Depth::Full {
            self.peers.check(links);
        }
    }
}

#[cfg(test)]
mod tests;
