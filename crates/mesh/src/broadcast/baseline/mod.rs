//! The starting position of each stream for a node that joins a mesh. Messages published before the join are
//! history, and are never reported as a gap.
//!
//! A joining node first learns the starting positions from a neighbor's baseline. For streams that it
//! discovers later, it uses a neighbor's *timeline*: a record of how old the stream's messages are. Nothing
//! is delivered before the baseline is known (docs/protocol.md section 4.16).

mod absence;
mod exchange;
mod missed;
mod reconnect;
mod revoked;
mod selected;
mod timeline_queue;
mod timelines;

use peerchannel_wire::{Position, StreamId};

pub(crate) use self::absence::Absence;
pub(crate) use self::exchange::{Discovery, is_presumed_history, skip_if_history};
use self::missed::Answer;
pub(crate) use self::missed::unfetched_since;
pub(crate) use self::reconnect::is_returning;
pub(crate) use self::revoked::is_revoked;
use self::timeline_queue::TimelineQueue;
pub(crate) use self::timelines::{TimelineOutcome, needs_timeline, request_timeline};
use crate::broadcast::stream::StreamTable;
use crate::context::{ChannelMap, Depth, Moment};
use crate::input::LinkId;
use crate::links::{Links, PerLink};
use crate::time::Time;

/// The boundary between history and the messages that this node must deliver.
#[derive(Debug)]
pub(crate) struct JoinBaseline {
    /// Whether the baseline is final. Until then, nothing is delivered.
    known: bool,
    /// When this node began to wait for a baseline from an additional neighbor. It does so if its current
    /// neighbors are joining too, or have sent only baselines that may be outdated.
    waiting_since: Option<Time>,
    /// When a neighbor last sent a frame with the maximum number of stream timelines (positions and message
    /// ages). A full frame suggests that more of the baseline will follow.
    last_full_frame: Option<Time>,
    absence: Absence,
    /// For each subscribed channel or pattern, the earliest time from which a subscription needs every
    /// message.
    wanted_since: ChannelMap<Moment>,
    peers: PerLink<Neighbor>,
}

/// The state of the baseline exchange with one neighbor.
#[derive(Debug, Default)]
struct Neighbor {
    /// Set if this node owes a joining neighbor a baseline, but cannot send it until it knows its own. Holds
    /// the positions of the streams that this node publishes, as they were when the link to the neighbor came
    /// up.
    deferred_baseline: Option<Vec<Position>>,
    /// Whether the neighbor's baseline is only provisional, because the neighbor was not a custodian when it
    /// sent it. The message ages in such a baseline may be outdated.
    provisional_baseline: bool,
    /// Whether the neighbor is selective and has named its channels.
    has_selected: bool,
    timelines: TimelineQueue,
    answer: Answer,
}

impl JoinBaseline {
    pub(crate) fn new(joined: Time) -> Self {
        Self {
            known: false,
            waiting_since: None,
            last_full_frame: None,
            absence: Absence::new(joined),
            wanted_since: ChannelMap::default(),
            peers: PerLink::default(),
        }
    }

    pub(crate) fn remove_link(&mut self, id: LinkId) {
        self.peers.remove(id);
    }

    pub(crate) const fn is_known(&self) -> bool {
        self.known
    }

    /// Returns whether this node knows where a stream's channel begins for it, so that it may deliver the stream.
    pub(crate) fn is_known_in(&self, streams: &StreamTable, stream: &StreamId) -> bool {
        self.known && !streams.selection().is_pending(&stream.channel)
    }

    /// Returns whether this node knows the streams of every channel, and so can give a neighbor a baseline.
    pub(crate) fn knows_all(&self, streams: &StreamTable) -> bool {
        self.known && streams.selection().has_all() && streams.selection().is_settled()
    }

    pub(crate) const fn absence(&self) -> &Absence {
        &self.absence
    }

    pub(crate) const fn absence_mut(&mut self) -> &mut Absence {
        &mut self.absence
    }

    /// Panics in a debug build if an invariant does not hold.
    pub(crate) fn check(&self, links: &Links, depth: Depth) {
        if depth == Depth::Full {
            self.peers.check(links);
        }
    }
}

#[cfg(test)]
mod tests;
