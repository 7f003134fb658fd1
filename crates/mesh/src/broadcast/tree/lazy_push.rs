//! Lazy push: tells neighbors of batches that were not pushed to them, so that they can pull.
//!
//! Announcements wait a few milliseconds, so that one frame covers many batches and streams.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::{ControlFrame, Flood, Route, Sequence, StreamId, StreamRange};

use super::Plumtree;
use super::fallback::FALLBACK_PAYLOAD_MAX;
use super::interest::POSITION_INTERVAL;
use crate::broadcast::env::Env;
use crate::broadcast::stream::StreamTable;
use crate::context::{Context, Timer};
use crate::input::LinkId;
use crate::time::Time;

/// Shortest delay before what was not pushed is announced.
const ANNOUNCE_MIN: Duration = Duration::from_millis(5);

/// After this long a few neighbors are told of what others push to them (a guess).
const LAZY_DELAY: Duration = Duration::from_millis(100);

/// How many.
const LAZY_FANOUT: usize = 2;

/// Most streams with something to announce on a link; beyond, the digest tells.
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

    /// Notes that the neighbor should hear of a range it was not sent.
    fn add(&mut self, stream: &StreamId, first: Sequence, last: Sequence) {
        if let Some(range) = self.ranges.get_mut(stream) {
            if first <= range.1.next() && range.0 <= last.next() {
                *range = (range.0.min(first), range.1.max(last));
            } else if last > range.1 {
                // Nothing is said of what lies between: it may be missing here too. Of the earlier
                // ones the neighbor learns by the gap.
                *range = (first, last);
            }
        } else if self.ranges.len() < ANNOUNCE_MAX {
            self.ranges.insert(stream.clone(), (first, last));
        }
    }
}

impl Plumtree {
    /// Tells a few neighbors that this node has messages which others push to them: if a link of
    /// the tree is dead, they notice long before the connection does. On a shared tree an origin tells
    /// all of a small message: the few that it pushes to may keep it back from everybody.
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
        others.retain(lacks);
        let (told, after) = if fallback {
            (others, ANNOUNCE_MIN)
        } else if flood.route != Route::OwnTree && flood.batch.payload_bytes() <= FALLBACK_PAYLOAD_MAX {
            (others, LAZY_DELAY)
        } else {
            (self.select_lazy_peers(env.cx, stream, others), LAZY_DELAY)
        };
        for id in told {
            let Some(link) = env.links.get(id) else { continue };
            self.peers.of_mut(link).announce.add(stream, first, last);
            let delay = after.max(link.rtt / 4);
            env.cx.timers.set_by(Timer::Announce(id), now + delay);
        }
    }

    /// The few of these neighbors that hear of a stream's new messages. Those with a pending announcement
    /// come first, so that the streams of many publishers share its packet.
    fn select_lazy_peers(&self, cx: &mut Context, stream: &StreamId, mut others: Vec<LinkId>) -> Vec<LinkId> {
        let pending = |id: &LinkId| &self.peers.by_id(*id).announce.ranges;
        if others.iter().any(|id| pending(id).contains_key(stream)) {
            others.retain(|id| pending(id).contains_key(stream));
            return others;
        }
        let mut told: Vec<LinkId> =
            others.extract_if(.., |id| !pending(id).is_empty()).take(LAZY_FANOUT).collect();
        told.extend(cx.rng.sample(others, LAZY_FANOUT - told.len()));
        told
    }

    /// Tells a neighbor of messages that it is not sent.
    pub(crate) fn queue_ihave(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, ranges: &[StreamRange]) {
        let Some(link) = env.links.get(id).filter(|_| !ranges.is_empty()) else { return };
        for range in ranges {
            self.peers.of_mut(link).announce.add(range.stream(), range.first(), range.last());
        }
        let delay = ANNOUNCE_MIN.max(link.rtt / 4);
        env.cx.timers.set_by(Timer::Announce(id), now + delay);
    }

    /// A neighbor does without messages: it is told how far they are, in time. All neighbors of an
    /// origin hold its messages for it.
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
        let announced = std::mem::take(&mut self.peers.of_mut(link).announce.ranges);
        let has = |stream: &StreamId, last: Sequence| {
            stream.origin == env.cx.me.node
                && stream.epoch == env.cx.me.epoch
                && streams.local().acked_by(id, &stream.channel) >= last
        };
        let ranges: Vec<StreamRange> = announced
            .into_iter()
            .filter(|(stream, (_, last))| !has(stream, *last))
            .filter_map(|(stream, (first, last))| StreamRange::new(stream, first, last))
            .collect();
        if !ranges.is_empty() {
            env.cx.send_control(id, ControlFrame::Announce(ranges));
        }
    }
}
