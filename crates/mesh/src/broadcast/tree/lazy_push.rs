//! Lazy push, the part of Plumtree that only announces batches. This node announces a batch to neighbors to
//! which it did not push the batch, so that they can pull it if necessary.
//!
//! Announcements (IHAVE) are delayed by a few milliseconds, so that one frame covers many batches and
//! streams.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::{ControlFrame, Flood, Route, Sequence, StreamId, StreamRange};

use super::Plumtree;
use super::fallback::FALLBACK_CONTENT_MAX;
use super::interest::POSITION_INTERVAL;
use crate::broadcast::env::Env;
use crate::broadcast::stream::StreamTable;
use crate::context::{Context, Timer};
use crate::input::LinkId;
use crate::time::Time;

/// Minimum time for which the announcement of a batch is delayed, so that one frame can announce several
/// batches.
const ANNOUNCE_MIN: Duration = Duration::from_millis(5);

/// Delay before a batch is announced to the neighbors outside its tree (a guess). Those neighbors normally
/// get the batch from their own parent.
const LAZY_DELAY: Duration = Duration::from_millis(100);

/// Number of neighbors outside a batch's broadcast tree (lazy peers) to which this node announces the batch.
pub(super) const LAZY_FANOUT: usize = 2;

/// Maximum number of streams in a link's pending announcement. The neighbor learns of messages in further
/// streams from digests.
pub(super) const ANNOUNCE_MAX: usize = 256;

/// The pending announcement for one neighbor: the latest range of each stream.
#[derive(Debug, Default)]
pub(crate) struct Announcements {
    ranges: BTreeMap<StreamId, (Sequence, Sequence)>,
}

impl Announcements {
    pub(super) fn len(&self) -> usize {
        self.ranges.len()
    }

    pub(super) fn into_ranges(self) -> impl Iterator<Item = StreamRange> {
        self.ranges.into_iter().filter_map(|(stream, (first, last))| StreamRange::new(stream, first, last))
    }

    /// Adds a range of messages that this node did not push to the neighbor.
    pub(super) fn add(&mut self, stream: &StreamId, first: Sequence, last: Sequence) {
        if let Some(range) = self.ranges.get_mut(stream) {
            if first <= range.1.next() && range.0 <= last.next() {
                *range = (range.0.min(first), range.1.max(last));
            } else if last > range.1 {
                // Messages between the two ranges may be missing here too, so announce only the later range.
                // The neighbor infers the earlier messages from the hole.
                *range = (first, last);
            }
        } else if self.ranges.len() < ANNOUNCE_MAX {
            self.ranges.insert(stream.clone(), (first, last));
        }
    }
}

impl Plumtree {
    /// Announces a batch to a few neighbors outside its broadcast tree (lazy peers). If such a neighbor's
    /// link to its own parent has died, the announcement reveals the loss long before that link times out.
    ///
    /// The publisher of a small batch announces it to all lazy peers if it uses a tree shared with other
    /// publishers. Otherwise the few neighbors to which it pushes the batch could withhold it from the whole
    /// mesh.
    pub(super) fn lazy_push(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        flood: &Flood,
        mut others: Vec<LinkId>,
        fallback: bool,
    ) {
        let (stream, first, last) = (&flood.stream, flood.batch.first(), flood.batch.last());
        let lacks = |id: &LinkId| streams.get(stream).is_none_or(|i| !i.sources().has(*id, last));
        others.retain(|id| env.links.follows(*id, stream) && lacks(id));
        let (selected, after) = if fallback {
            (others, ANNOUNCE_MIN)
        } else if flood.route != Route::OwnTree && flood.batch.content_bytes() <= FALLBACK_CONTENT_MAX {
            (others, LAZY_DELAY)
        } else {
            (self.select_lazy_peers(env.cx, stream, others), LAZY_DELAY)
        };
        for id in selected {
            let Some(link) = env.links.get(id) else { continue };
            self.peers.of_mut(link).announce.add(stream, first, last);
            let delay = after.max(link.rtt / 4);
            env.cx.timers.set_by(Timer::Announce(id), now + delay);
        }
    }

    /// Selects the lazy peers to which a stream's new messages are announced. Prefers peers that already have
    /// an announcement pending, so that one packet covers the streams of many publishers.
    fn select_lazy_peers(&self, cx: &mut Context, stream: &StreamId, mut others: Vec<LinkId>) -> Vec<LinkId> {
        let pending = |id: &LinkId| &self.peers.by_id(*id).announce.ranges;
        if others.iter().any(|id| pending(id).contains_key(stream)) {
            others.retain(|id| pending(id).contains_key(stream));
            return others;
        }
        let mut selected: Vec<LinkId> =
            others.extract_if(.., |id| !pending(id).is_empty()).take(LAZY_FANOUT).collect();
        selected.extend(cx.rng.sample(others, LAZY_FANOUT - selected.len()));
        selected
    }

    /// Queues an announcement of ranges for a neighbor.
    pub(crate) fn queue_ihave(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, ranges: &[StreamRange]) {
        let Some(link) = env.links.get(id).filter(|_| !ranges.is_empty()) else { return };
        for range in ranges.iter().filter(|range| link.follows(range.stream())) {
            self.peers.of_mut(link).announce.add(range.stream(), range.first(), range.last());
        }
        let delay = ANNOUNCE_MIN.max(link.rtt / 4);
        env.cx.timers.set_by(Timer::Announce(id), now + delay);
    }

    /// Queues a delayed announcement for a neighbor that has opted out of a stream.
    pub(super) fn queue_position(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: LinkId,
        stream: &StreamId,
        (first, last): (Sequence, Sequence),
    ) {
        let Some(link) = env.links.get(id) else { return };
        env.cx.stats.spared += last.get() - first.get() + 1;
        self.peers.of_mut(link).announce.add(stream, first, last);
        env.cx.timers.set_by(Timer::Announce(id), now + POSITION_INTERVAL);
    }

    pub(crate) fn flush_ihave(&mut self, env: &mut Env<'_>, streams: &StreamTable, id: LinkId) {
        let Some(link) = env.links.get(id) else { return };
        if !link.carries_floods() {
            return;
        }
        let announced = std::mem::take(&mut self.peers.of_mut(link).announce);
        let has = |stream: &StreamId, last: Sequence| {
            stream.origin == env.cx.me.node
                && stream.epoch == env.cx.me.epoch
                && streams.local().acked_by(id, &stream.channel) >= last
        };
        let ranges: Vec<StreamRange> =
            announced.into_ranges().filter(|range| !has(range.stream(), range.last())).collect();
        if !ranges.is_empty() {
            env.cx.send_control(id, ControlFrame::Announce(ranges));
        }
    }
}
