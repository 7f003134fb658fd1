//! Reliable, ordered dissemination of messages.
//!
//! Owns the position and hold-back buffer of every stream, the broadcast trees, repairs and chunked
//! transfers. Batches are pushed along trees and announced on other links (Plumtree, Leitão et al., SRDS
//! 2007). Digests find what both missed (range-based set reconciliation, Meyer 2023). `flood` is the path
//! of one message from top to bottom. See docs/protocol.md section 4.
//!
//! # Invariants
//! - Messages of a stream are delivered in sequence and at most once. A lost range is one `Event::Gap`.
//! - Nothing is delivered before the baseline is known, or forwarded before its signature is verified.
//! - Streams, held-back bytes, trees and each neighbor's queues are bounded.

mod announce;
mod chunked;
mod flood;
mod local;
mod neighbor;
mod repair;
mod stream;
mod stripes;
mod tree;
mod uncertified;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use peerchannel_wire::{ChannelName, ChannelPattern, Channels, Flood, NodeId, Position, StreamId};

use self::announce::ANNOUNCE_MAX;
use self::chunked::reassembly::Reassemblies;
pub(crate) use self::chunked::upload::takes_turns;
use self::chunked::upload::{UPLOADS_MAX, UploadQueue};
use self::local::{Activity, LocalStream};
pub(crate) use self::neighbor::Neighbor;
use self::neighbor::SERVING_MAX;
pub(crate) use self::repair::digest::COMPARED_AFTER_END;
use self::repair::digest::CachedFingerprint;
use self::stream::absence::Absence;
use self::stream::baseline::Baseline;
pub(crate) use self::stream::baseline::Discovery;
pub(crate) use self::stream::inbound::Inbound;
use self::stream::reports::RecentReports;
use self::stream::table::Streams;
pub(crate) use self::stripes::STRIPE_TIMEOUT;
pub use self::tree::interest::Interest;
use self::tree::state::{TREES_MAX, Trees};
use self::uncertified::Uncertified;
use crate::context::{Context, Depth, Moment, check_bound};
use crate::input::LinkId;
use crate::links::{Links, PerLink};
use crate::membership::Membership;
use crate::policy::Policy;
use crate::store::Store;
use crate::time::Time;

/// The streams that this node follows, and the routes of their messages.
#[derive(Debug)]
pub(crate) struct Broadcast {
    /// The streams of other publishers.
    streams: Streams,
    /// This node's own streams.
    local: BTreeMap<ChannelName, LocalStream>,
    activity: Activity,
    baseline: Baseline,
    /// Since when no neighbor has known the baseline either.
    baseline_wanted: Option<Time>,
    /// When a full frame of timelines last arrived, so that more of a baseline is likely to follow.
    baseline_grew: Option<Time>,
    absence: Absence,
    /// Whether this node is a custodian, as last set by `publish`.
    custodian: bool,
    interest: Interest,
    /// The application also takes the channels that match these.
    patterns: Vec<ChannelPattern>,
    /// Messages were skipped for lack of interest, so the store is not all there was.
    skipped: bool,
    /// By channel, the earliest time from which a subscription needs every message.
    wanted_since: BTreeMap<Channels, Moment>,
    trees: Trees,
    reassemblies: Reassemblies,
    uploads: UploadQueue,
    uncertified: Uncertified,
    reports: RecentReports,
    /// How long missing messages have lately taken to arrive without a pull.
    reorder_delay: Duration,
    /// When a position last changed. Digests are frequent for a while after that.
    active: Time,
    /// Invariant: `None` whenever a position has changed since it was computed.
    fingerprint: Option<CachedFingerprint>,
    peers: PerLink<Neighbor>,
    events: VecDeque<BroadcastEvent>,
}

/// The lower components that [`Broadcast`] works with during one call.
pub(crate) struct Env<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) links: &'a Links,
    pub(crate) store: &'a mut Store,
    pub(crate) membership: &'a Membership,
    pub(crate) policy: &'a mut Policy,
}

/// Borrows an [`Env`] from the fields of a value that has them all.
macro_rules! broadcast_env {
    ($owner:expr) => {
        $crate::broadcast::Env {
            cx: &mut $owner.cx,
            links: &$owner.links,
            store: &mut $owner.store,
            membership: &$owner.membership,
            policy: &mut $owner.policy,
        }
    };
}
pub(crate) use broadcast_env;

impl Broadcast {
    pub(crate) fn new(cx: &Context) -> Self {
        Self {
            streams: Streams::new(&cx.config),
            local: BTreeMap::default(),
            activity: Activity::default(),
            baseline: Baseline::Unknown,
            baseline_wanted: None,
            baseline_grew: None,
            absence: Absence::new(cx.started),
            custodian: true,
            interest: Interest::default(),
            patterns: Vec::new(),
            skipped: false,
            wanted_since: BTreeMap::default(),
            trees: Trees::default(),
            reassemblies: Reassemblies::default(),
            uploads: UploadQueue::default(),
            uncertified: Uncertified::default(),
            reports: RecentReports::default(),
            reorder_delay: Duration::ZERO,
            active: cx.started,
            fingerprint: None,
            peers: PerLink::default(),
            events: VecDeque::default(),
        }
    }

    /// Stops a debug build if an invariant does not hold.
    pub(crate) fn check(&self, env: &Env<'_>, depth: Depth) {
        let config = &env.cx.config;
        check_bound("bytes held back", self.streams.held_bytes, config.hold_back_bytes + config.max_message);
        check_bound("bytes of large messages", self.reassemblies.bytes(), config.hold_back_bytes);
        check_bound("uploads to a neighbor", self.uploads.most(), UPLOADS_MAX);
        check_bound("trees", self.trees.len(), TREES_MAX);
        check_bound("streams", self.streams.len(), config.streams_max);
        for neighbor in self.peers.values() {
            check_bound("ranges to serve", neighbor.serving.len(), SERVING_MAX);
            check_bound("ranges to announce", neighbor.announce.len(), ANNOUNCE_MAX);
        }
        if depth == Depth::Full {
            self.streams.check();
            self.peers.check(env.links);
        }
    }

    pub(crate) fn poll_event(&mut self) -> Option<BroadcastEvent> {
        self.events.pop_front()
    }

    pub(crate) const fn streams(&self) -> &Streams {
        &self.streams
    }

    pub(crate) fn is_of_interest(&self, channel: &ChannelName) -> bool {
        self.interest.includes(channel) || self.patterns.iter().any(|pattern| pattern.matches(channel))
    }

    pub(crate) const fn absence(&self) -> &Absence {
        &self.absence
    }

    pub(crate) const fn has_skipped(&self) -> bool {
        self.skipped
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
    /// No better baseline is to be expected. `from` sent it; without one, a time limit ended the wait.
    BaselineComplete { from: Option<LinkId> },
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

#[cfg(test)]
mod tests;
