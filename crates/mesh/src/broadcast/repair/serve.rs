//! Handling of the pulls that neighbors send. This node answers with the requested messages, or with the
//! reason why they are unavailable.

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_wire::{Body, ControlFrame, DataFrame, Flood, Sequence, StreamId, StreamRange};

use super::{LossRecovery, RecoveryParts};
use crate::broadcast::env::Env;
use crate::broadcast::swarm::offer_run;
use crate::context::Timer;
use crate::input::LinkId;
use crate::links::{Level, Link};
use crate::output::Output;
use crate::time::Time;

/// Maximum number of pulled ranges that this node queues for one neighbor. A further pull evicts the oldest
/// range, which the neighbor then requests again.
pub(super) const SERVING_MAX: usize = 256;

/// Maximum bytes that this node sends to a neighbor in one burst when it answers pulls. Bursts are
/// [`SERVE_PAUSE`] apart, so the rate is at most 128 MB/s. They are sent only while the link's queue is below
/// its low watermark.
const SERVE_BURST: usize = 256 * 1024;

/// Interval between two bursts of messages that answer a neighbor's pulls.
const SERVE_PAUSE: Duration = Duration::from_millis(2);

impl LossRecovery {
    /// Sends ranges of this node's own messages to a new neighbor, as if the neighbor had pulled them.
    pub(crate) fn offer(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        to: LinkId,
        mut ranges: VecDeque<StreamRange>,
    ) {
        let Some(link) = env.links.get(to) else { return };
        ranges.retain(|range| link.follows(range.stream()));
        self.peers.of_mut(link).offered = ranges;
        self.serve(env, parts, now, to);
    }

    /// Sends recent messages to a neighbor that has just become this node's child in one or more broadcast
    /// trees. The ranges count against the same queue limit as pulled ranges.
    pub(crate) fn serve_graft(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        child: LinkId,
        mut ranges: Vec<StreamRange>,
    ) {
        ranges.retain(|range| env.links.follows(child, range.stream()));
        ranges.truncate(SERVING_MAX);
        self.on_pull(env, parts, now, child, ranges);
    }

    pub(crate) fn on_pull(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        from: LinkId,
        ranges: Vec<StreamRange>,
    ) {
        let Some(link) = env.links.get(from) else { return };
        let serving = &mut self.peers.of_mut(link).serving;
        for range in ranges {
            // A pull replaces a queued one that it overlaps.
            let same = serving.iter().position(|waiting| {
                waiting.stream() == range.stream()
                    && waiting.last() >= range.first()
                    && range.last() >= waiting.first()
            });
            if let Some(index) = same {
                serving.remove(index);
            }
            if serving.len() >= SERVING_MAX {
                // The neighbor needs the oldest range next, so drop it only if this range extends no other.
                if serving.iter_mut().rev().any(|waiting| extend(waiting, &range)) {
                    continue;
                }
                serving.pop_front();
            }
            serving.push_back(range);
        }
        self.serve(env, parts, now, from);
    }

    pub(crate) fn serve(&mut self, env: &mut Env<'_>, parts: &mut RecoveryParts<'_>, now: Time, to: LinkId) {
        let mut budget = SERVE_BURST;
        let low = |link: &&Link| link.level.max(link.bulk) == Level::Low;
        while let Some(link) = env.links.get(to).filter(|link| link.carries_floods()).filter(low) {
            if self.peers.of(link).serving.is_empty() && self.peers.of(link).offered.is_empty() {
                return;
            }
            if budget == 0 {
                return env.cx.timers.set_by(Timer::Serve(to), now + SERVE_PAUSE);
            }
            let neighbor = self.peers.of_mut(link);
            let Some(range) = neighbor.serving.pop_front().or_else(|| neighbor.offered.pop_front()) else {
                return;
            };
            let rest = self.serve_one(env, parts, now, to, &range, &mut budget);
            // A neighbor that pulls a range may not know yet that it is swarmed.
            let rest = rest.and_then(|rest| offer_run(env, parts.seeding, to, rest));
            if let Some(rest) = rest
                && let Some(link) = env.links.get(to)
            {
                // Streams take turns, since one that waited for all others would be pulled again elsewhere.
                let serving = &mut self.peers.of_mut(link).serving;
                let later = serving.iter().position(|waiting| waiting.stream() == rest.stream());
                serving.insert(later.unwrap_or(serving.len()), rest);
            }
        }
    }

    /// Sends a neighbor the first part of a range of messages that it pulled, and returns the part that is
    /// still to be sent.
    fn serve_one(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut RecoveryParts<'_>,
        now: Time,
        to: LinkId,
        range: &StreamRange,
        budget: &mut usize,
    ) -> Option<StreamRange> {
        let (stream, first) = (range.stream(), range.first());
        // The maximum sequence has no successor.
        let rest = |after: Sequence| {
            StreamRange::new(stream.clone(), after.next(), range.last()).filter(|_| after < range.last())
        };
        *budget = budget.saturating_sub(env.store.cost_to_find(stream, first));
        if let Some(large) = parts.chunks.manifest_frame(env, to, &(stream.clone(), first)) {
            // The neighbor may have other sources already, so it must request the chunks that it wants.
            *budget = budget.saturating_sub(large.manifest.encoded_len());
            env.cx.stats.served += 1;
            env.cx.push_output(Output::Data { link: to, frame: DataFrame::Large(large) });
            return rest(first);
        }
        let retained = env.store.find(stream, first);
        if let Some(retained) = retained.filter(|retained| retained.batch.fits_frame()) {
            let (batch, hops, route) = (retained.batch.clone(), retained.hops, retained.route);
            *budget = budget.saturating_sub(batch.encoded().len());
            env.cx.stats.served += batch.count() as u64;
            let withheld: Vec<StreamRange> = batch
                .messages()
                .filter(|(sequence, body)| *sequence >= first && matches!(body, Body::Withheld(_)))
                .filter_map(|(sequence, _)| StreamRange::new(stream.clone(), sequence, sequence))
                .collect();
            let last = batch.last();
            let flood = Flood { stream: stream.clone(), hops, route, batch };
            env.membership.introduce(env.cx, to, &flood);
            env.cx.push_output(Output::Data { link: to, frame: DataFrame::Flood(flood) });
            for chunk in withheld.chunks(peerchannel_wire::limits::POSITIONS_MAX) {
                env.cx.send_control(to, ControlFrame::NotFromMe(chunk.to_vec()));
            }
            return rest(last);
        }
        *budget = budget.saturating_sub(1024);
        let position = parts.streams.position_of(env.cx, stream).max(parts.streams.dormant_position(stream));
        if first > position {
            return None; // not received yet; the neighbor also asks other sources
        }
        let whole = env.store.find(stream, first).map(|retained| retained.batch.last());
        let fetchable =
            parts.streams.fetchable(stream).filter(|(_, through)| whole.is_none() && first <= *through);
        let is_relayed = whole.is_none() && relays_history(env, parts, now, to, stream, first);
        if is_relayed || fetchable.is_some_and(|(after, _)| after < first) {
            self.fetch_skipped(env, parts, now, stream, first);
            return None;
        }
        // A message too large for a frame is reported as gone to a neighbor without chunk support.
        let end = whole
            .unwrap_or_else(|| env.store.next_after(stream, first).map_or(range.last(), Sequence::previous));
        let end = end.min(range.last()).min(fetchable.map_or(position, |(after, _)| after));
        let barred = parts.streams.get(stream).and_then(|inbound| inbound.barred_through(first));
        let (end, frame): (Sequence, fn(Vec<StreamRange>) -> ControlFrame) = match barred {
            Some(through) => (end.min(through), ControlFrame::NotFromMe),
            None => (end, ControlFrame::Gone),
        };
        let refused = StreamRange::new(stream.clone(), first, end)?;
        env.cx.send_control(to, frame(vec![refused]));
        rest(end)
    }
}

/// Returns whether this node fetches a message from before its own join for the neighbor `to`, as a gateway must that
/// has restarted. It asks only members that are older than itself, so no two nodes wait for each other.
fn relays_history(
    env: &Env<'_>,
    parts: &mut RecoveryParts<'_>,
    now: Time,
    to: LinkId,
    stream: &StreamId,
    sequence: Sequence,
) -> bool {
    let joined = parts.baseline.absence().joined();
    let is_older = |id| id != to && env.links.get(id).is_some_and(|link| link.status.joined_before(joined));
    if !parts.streams.selection().has_all() {
        return false;
    }
    let elders = env.links.flooding().filter(|link| is_older(link.id) && link.has_all_channels());
    if let Some(oldest) = elders.min_by_key(|link| link.status.joined()) {
        parts.streams.wake_history(now, stream, sequence, oldest.id);
    }
    parts.streams.can_fetch_history(stream, sequence, is_older)
}

/// Appends the range `by` to `range` if `by` starts directly after the end of `range`. Returns whether
/// `range` was extended.
fn extend(range: &mut StreamRange, by: &StreamRange) -> bool {
    let follows = range.last() == by.first().previous() && range.stream() == by.stream();
    if follows && let Some(both) = StreamRange::new(by.stream().clone(), range.first(), by.last()) {
        *range = both;
    }
    follows
}
