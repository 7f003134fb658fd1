//! What the broadcast component keeps per neighbor.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use peerchannel_wire::{ChannelName, Position, Sequence, StreamId, StreamRange};

use super::Broadcast;
use super::stream::timeline_queue::TimelineQueue;
use crate::context::TokenBucket;
use crate::input::LinkId;
use crate::time::Time;

/// Most ranges a neighbor's pulls may leave waiting. A pull beyond drops the oldest: the
/// neighbor asks again.
pub(crate) const SERVING_MAX: usize = 256;

/// Most streams with something to announce on a link; beyond, the digest tells.
pub(crate) const ANNOUNCE_MAX: usize = 256;

/// Queues, positions and rate limits of one neighbor.
#[derive(Debug, Default)]
pub(crate) struct Neighbor {
    /// Since when it is asked for a message only to see whether it sends any (`wary`).
    pub(crate) tried_out: Option<Time>,
    /// Copies that it was asked for in this way and that did not come yet.
    pub(crate) copies_due: u8,
    pub(crate) digest_interval: Duration,
    /// It joined knowing as little as we: it is owed a baseline, with our own streams as they
    /// stood when the link came up.
    pub(crate) owed_baseline: Option<Vec<Position>>,
    /// It sent a baseline as a transient node, whose timelines lag behind.
    pub(crate) provisional_baseline: bool,
    pub(crate) timelines: TimelineQueue,
    /// Ranges accepted while the level was not low, to be announced.
    pub(crate) announce: BTreeMap<StreamId, (Sequence, Sequence)>,
    /// Ranges the neighbor pulled and that are still to be served.
    pub(crate) serving: VecDeque<StreamRange>,
    /// Streams the neighbor does without: it is told their positions.
    pub(crate) unwanted: BTreeSet<StreamId>,
    /// Own streams: what the neighbor acknowledged.
    pub(crate) acked: BTreeMap<ChannelName, Sequence>,
    /// Tree probes it may still send.
    pub(crate) probes: TokenBucket,
    /// The same of trees that carry nothing.
    pub(crate) silent_probes: TokenBucket,
    /// Streams whose positions the neighbor may still have compared.
    pub(crate) compared: TokenBucket,
    /// Trees in which it may still ask for messages.
    pub(crate) grafts: TokenBucket,
    /// When it was last sent a chunk.
    pub(crate) chunk_sent: Time,
}

impl Neighbor {
    /// Notes that the neighbor should hear of a range it was not sent.
    pub(crate) fn note_unsent(&mut self, stream: &StreamId, first: Sequence, last: Sequence) {
        if let Some(range) = self.announce.get_mut(stream) {
            if first <= range.1.next() && range.0 <= last.next() {
                *range = (range.0.min(first), range.1.max(last));
            } else if last > range.1 {
                // Nothing is said of what lies between: it may be missing here too. Of the earlier
                // ones the neighbor learns by the gap.
                *range = (first, last);
            }
        } else if self.announce.len() < ANNOUNCE_MAX {
            self.announce.insert(stream.clone(), (first, last));
        }
    }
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
