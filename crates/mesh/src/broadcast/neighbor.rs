//! What the broadcast component keeps per neighbor.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use peerchannel_wire::{ChannelName, Position, Sequence, StreamId, StreamRange};

use super::Broadcast;
use super::announce::Announcements;
use super::repair::pull_window::PullWindow;
use super::stream::timeline_queue::TimelineQueue;
use super::stripes::Notices;
use crate::context::TokenBucket;
use crate::input::LinkId;
use crate::time::Time;

/// Most ranges a neighbor's pulls may leave waiting. A pull beyond drops the oldest: the
/// neighbor asks again.
pub(super) const SERVING_MAX: usize = 256;

/// Queues, positions and rate limits of one neighbor.
#[derive(Debug, Default)]
pub(crate) struct Neighbor {
    /// Since when it is asked for a message only to see whether it sends any (`tree::fallback`).
    pub(super) tried_out: Option<Time>,
    /// Copies that it was asked for in this way and that did not come yet.
    pub(super) copies_due: u8,
    pub(super) digest_interval: Duration,
    /// It joined knowing as little as we: it is owed a baseline, with our own streams as they
    /// stood when the link came up.
    pub(super) owed_baseline: Option<Vec<Position>>,
    /// It sent a baseline as a transient node, whose timelines lag behind.
    pub(super) provisional_baseline: bool,
    pub(super) timelines: TimelineQueue,
    pub(super) announce: Announcements,
    /// Ranges the neighbor pulled and that are still to be served.
    pub(super) serving: VecDeque<StreamRange>,
    /// Uncommitted own messages that are served after those. At most one range per own channel.
    pub(super) offered: VecDeque<StreamRange>,
    pub(super) pulls: PullWindow,
    /// When it was last sent a fingerprint of all positions.
    pub(super) digest_sent: Option<Time>,
    /// It is of release 0.1.0, and has shown more streams of a join than that follows by default.
    pub(super) follows_many: bool,
    /// Limits how often that is examined.
    pub(super) recounts: TokenBucket,
    /// Streams the neighbor does without: it is told their positions.
    pub(super) unwanted: BTreeSet<StreamId>,
    /// Own streams: what the neighbor acknowledged.
    pub(super) acked: BTreeMap<ChannelName, Sequence>,
    /// Which of its own batches come through a forwarder.
    pub(super) notices: Notices,
    /// Tree probes it may still send.
    pub(super) probes: TokenBucket,
    /// The same of trees that carry nothing.
    pub(super) silent_probes: TokenBucket,
    /// Streams whose positions the neighbor may still have compared.
    pub(super) compared: TokenBucket,
    /// Trees in which it may still ask for messages.
    pub(super) grafts: TokenBucket,
    /// When it was last sent a chunk.
    pub(super) chunk_sent: Time,
}

impl Broadcast {
    /// A link closed: no stream expects anything from it.
    pub(crate) fn forget_link(&mut self, id: LinkId) {
        self.peers.remove(id);
        for (_, inbound) in self.streams.iter_mut() {
            inbound.forget_link(id);
        }
    }

    /// When a neighbor was last sent a chunk.
    pub(crate) fn last_chunk_to(&self, id: LinkId) -> Time {
        self.peers.by_id(id).chunk_sent
    }

    /// Whether a neighbor is still to be sent chunks.
    pub(crate) fn uploads_to(&self, id: LinkId) -> bool {
        self.uploads.is_owed(id)
    }

    /// Whether a neighbor asked not to be sent a stream.
    pub(crate) fn is_unwanted_by(&self, id: LinkId, stream: &StreamId) -> bool {
        self.peers.by_id(id).unwanted.contains(stream)
    }
}
