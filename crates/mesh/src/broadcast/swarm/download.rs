//! The receiving side of the swarm: the batches that neighbors have offered, and the pulls for them.
//!
//! A link with room in its pipeline pulls the oldest batch that it has offered, unless this node has that batch or
//! expects it on another link. The streams of a link take turns.

use std::collections::BTreeMap;
use std::ops::Bound;

use peerchannel_wire::limits::BATCH_MESSAGES_MAX;
use peerchannel_wire::{ControlFrame, Sequence, StreamId, StreamRange};

use super::pipeline::{Latency, Pipeline};
use super::schedule_check;
use crate::broadcast::baseline::JoinBaseline;
use crate::broadcast::env::Env;
use crate::broadcast::stream::{Inbound, StreamTable};
use crate::context::{Depth, check_bound};
use crate::input::LinkId;
use crate::links::{Links, PerLink};
use crate::time::Time;

/// Maximum number of offers that are stored for one neighbor: the default retention in the smallest full batches.
/// Repair finds the batches of further ones.
const OFFERS_MAX: usize = 4096;

/// The offers of all neighbors, and the batches that this node is pulling from them.
#[derive(Debug, Default)]
pub(crate) struct Downloads {
    sources: PerLink<Source>,
    latency: Latency,
}

#[derive(Debug, Default)]
struct Source {
    /// The first and the last message of each batch that is offered and has not been pulled here.
    offers: BTreeMap<StreamId, BTreeMap<Sequence, Sequence>>,
    // Invariant: the number of batches in `offers`.
    offered: usize,
    /// The stream of the last pull.
    turn: Option<StreamId>,
    pipeline: Pipeline,
}

impl Downloads {
    /// Stores a neighbor's offer, if this node lacks the batch.
    pub(crate) fn on_offer(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        from: LinkId,
        batch: &StreamRange,
    ) {
        let Some(link) = env.links.get(from) else { return };
        let is_batch = batch.last().get() - batch.first().get() < BATCH_MESSAGES_MAX as u64;
        // The neighbor is no source of a stream that this node refuses.
        let inbound = streams.get(batch.stream()).filter(|inbound| inbound.sources().has(from, batch.last()));
        let is_needed = inbound.is_some_and(|inbound| lacks(inbound, batch.first(), batch.last()));
        if !is_batch || !is_needed {
            return;
        }
        let source = self.sources.of_mut(link);
        if source.offered >= OFFERS_MAX {
            return env.cx.overloaded("offers of a neighbor");
        }
        let offers = source.offers.entry(batch.stream().clone()).or_default();
        if offers.insert(batch.first(), batch.last()).is_none() {
            source.offered += 1;
        }
    }

    /// Records that a batch has arrived on a link.
    pub(crate) fn on_arrival(&mut self, links: &Links, now: Time, from: LinkId, batch: &StreamRange) {
        let Some(link) = links.get(from) else { return };
        let pipeline = &mut self.sources.of_mut(link).pipeline;
        pipeline.complete(now, link.rtt, &mut self.latency, |pulled| pulled == batch);
    }

    /// Drops all offers of a batch that this node has accepted.
    pub(crate) fn on_accepted(&mut self, batch: &StreamRange) {
        for source in self.sources.values_mut() {
            source.remove_offer(batch);
        }
    }

    /// Handles a neighbor's report that messages are gone. If they were pulled here, its other offers are probably
    /// outdated too, and repair finds out how much is gone.
    pub(crate) fn on_gone(&mut self, links: &Links, from: LinkId, range: &StreamRange) {
        let Some(link) = links.get(from) else { return };
        let is_gone =
            |batch: &StreamRange| batch.first() == range.first() && batch.stream() == range.stream();
        let source = self.sources.of_mut(link);
        if source.pipeline.cancel(is_gone) {
            source.offered -= source.offers.remove(range.stream()).map_or(0, |offers| offers.len());
        }
    }

    /// Fills the pipelines of all links.
    pub(crate) fn pull(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        baseline: &JoinBaseline,
        now: Time,
    ) {
        let room = env.cx.config.hold_back_bytes.saturating_sub(streams.held_bytes());
        for link in env.links.flooding() {
            let mut pulls = Vec::new();
            while self.sources.of(link).offered > 0 && self.sources.of(link).pipeline.has_room(now, link.rtt)
            {
                self.sources.of_mut(link).drop_outdated(streams);
                let is_known = |stream: &StreamId| baseline.is_known_in(streams, stream);
                let next = self.sources.of(link).in_turn().filter(|(stream, _)| is_known(stream)).find_map(
                    |(stream, offers)| self.oldest_to_pull(streams.get(stream)?, stream, offers, room),
                );
                let Some(batch) = next else { break };
                self.sources.of_mut(link).begin_pull(now, &batch);
                pulls.push(batch);
            }
            if !pulls.is_empty() {
                env.cx.send_control(link.id, ControlFrame::Pull(pulls));
                schedule_check(env.cx, now);
            }
        }
    }

    /// Returns the oldest of a stream's `offers` that should be pulled now. `room` is the free space of the hold-back buffer.
    fn oldest_to_pull(
        &self,
        inbound: &Inbound,
        stream: &StreamId,
        offers: &BTreeMap<Sequence, Sequence>,
        room: usize,
    ) -> Option<StreamRange> {
        let mut expected: Vec<Sequence> = self.expected(stream).map(StreamRange::first).collect();
        expected.sort_unstable();
        let (&first, &last) = offers.iter().find(|(first, last)| {
            expected.binary_search(first).is_err() && lacks(inbound, **first, **last)
        })?;
        // Half of the space is left for the batches in flight.
        if first > inbound.contiguous().next() && !inbound.may_hold(room / 2, room) {
            return None;
        }
        StreamRange::new(stream.clone(), first, last)
    }

    /// Stops expecting the batches of links that have stalled, so that other links pull them.
    pub(crate) fn check_progress(&mut self, env: &mut Env<'_>, now: Time) {
        let timeout = self.latency.timeout() * env.cx.health.factor(now);
        for source in self.sources.values_mut() {
            source.pipeline.check_progress(now, timeout, env.cx.config.repair_limit);
            if !source.pipeline.is_empty() {
                schedule_check(env.cx, now);
            }
        }
    }

    /// Returns the first message from `missing` on that the swarm will deliver: one that is being pulled, or is offered by a
    /// link that has not stalled.
    pub(crate) fn next_supplied(
        &self,
        inbound: &Inbound,
        stream: &StreamId,
        missing: Sequence,
    ) -> Option<Sequence> {
        let pulled = self.expected(stream).filter(|batch| batch.last() >= missing).map(StreamRange::first);
        let working = self.sources.values().filter(|source| !source.pipeline.is_stalled());
        let offered = working.filter_map(|source| {
            let mut offers = source.offers.get(stream)?.iter();
            let (first, _) =
                offers.find(|(first, last)| **last >= missing && lacks(inbound, **first, **last))?;
            Some(*first)
        });
        pulled.chain(offered).min().map(|first| first.max(missing))
    }

    pub(super) fn was_offered_by(&self, link: LinkId, batch: &StreamRange) -> bool {
        let offers = self.sources.by_id(link).offers.get(batch.stream());
        offers.is_some_and(|offers| offers.contains_key(&batch.first()))
    }

    fn expected(&self, stream: &StreamId) -> impl Iterator<Item = &StreamRange> {
        let all = self.sources.values().flat_map(|source| source.pipeline.expected());
        all.filter(move |batch| batch.stream() == stream)
    }

    /// Frees the offers that idle links still hold.
    pub(crate) fn expire(&mut self, streams: &StreamTable) {
        for source in self.sources.values_mut() {
            source.drop_outdated(streams);
        }
    }

    pub(crate) fn remove_link(&mut self, id: LinkId) {
        self.sources.remove(id);
    }

    /// Panics in a debug build if an invariant does not hold.
    pub(crate) fn check(&self, links: &Links, depth: Depth) {
        for source in self.sources.values() {
            check_bound("offers", source.offered, OFFERS_MAX);
        }
        if depth == Depth::Full {
            self.sources.check(links);
        }
    }
}

impl Source {
    /// Returns the offers of each stream, beginning after the stream that was pulled last.
    fn in_turn(&self) -> impl Iterator<Item = (&StreamId, &BTreeMap<Sequence, Sequence>)> {
        let after = self.turn.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let later = self.offers.range::<StreamId, _>((after, Bound::Unbounded));
        later.chain(&self.offers).take(self.offers.len())
    }

    fn remove_offer(&mut self, batch: &StreamRange) {
        if self.offers.get_mut(batch.stream()).and_then(|offers| offers.remove(&batch.first())).is_some() {
            self.offered -= 1;
        }
    }

    fn begin_pull(&mut self, now: Time, batch: &StreamRange) {
        self.remove_offer(batch);
        self.turn = Some(batch.stream().clone());
        self.pipeline.push(now, batch.clone());
    }

    /// Drops the offers of batches that are behind their stream's position, and those of streams that this node does not want.
    fn drop_outdated(&mut self, streams: &StreamTable) {
        self.offers.retain(|stream, offers| {
            let before = offers.len();
            match streams.get(stream).filter(|inbound| !inbound.is_suppressed()) {
                Some(inbound) => {
                    while offers.first_key_value().is_some_and(|(_, last)| *last <= inbound.contiguous()) {
                        offers.pop_first();
                    }
                }
                None => offers.clear(),
            }
            self.offered -= before - offers.len();
            !offers.is_empty()
        });
    }
}

fn lacks(inbound: &Inbound, first: Sequence, last: Sequence) -> bool {
    // Repair fetches the messages that a filter has withheld from a batch.
    !inbound.is_suppressed() && !inbound.is_verifying(first) && !inbound.has(last)
}
