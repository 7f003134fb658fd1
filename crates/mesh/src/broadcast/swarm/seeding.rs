//! The publisher's side of the swarm, which uploads each batch once.
//!
//! A batch goes to the next neighbor with room in its pipeline. If other neighbors still lack it when it is overdue,
//! the publisher offers it to them. That covers a neighbor that fails, withholds the batch, uploads slowly, or has no path to
//! the others.

use std::collections::VecDeque;
use std::time::Duration;

use peerchannel_wire::{DataFrame, Flood, Sequence, StreamId, StreamRange};

use super::pipeline::{Latency, Pipeline};
use super::{schedule_check, send_offers, takes_offers};
use crate::broadcast::env::{BroadcastEvent, Env};
use crate::broadcast::stream::StreamTable;
use crate::context::{Depth, Leaving};
use crate::input::LinkId;
use crate::links::{Level, Link, Links, PerLink};
use crate::output::Output;
use crate::time::Time;

/// This node's swarmed batches, from their signature until they should have reached all neighbors.
#[derive(Debug, Default)]
pub(crate) struct Seeding {
    /// The batches that wait for a link, each with the position that a neighbor needs to get it. Bounded by the publish
    /// window.
    queue: VecDeque<(StreamRange, Sequence)>,
    pipelines: PerLink<Pipeline>,
    latency: Latency,
    /// The link that got the last batch.
    turn: Option<LinkId>,
    /// The seeded batches that are not overdue yet, oldest first.
    spreading: VecDeque<Seed>,
}

#[derive(Debug)]
struct Seed {
    batch: StreamRange,
    to: LinkId,
    at: Time,
}

impl Seeding {
    /// Queues a batch that is in retention. [`seed`](Self::seed) sends it, but not to a neighbor that lacks the message
    /// `confirmed`: the publisher does not wait for that neighbor, which may be too far behind to buffer the batch.
    pub(crate) fn add(&mut self, batch: StreamRange, confirmed: Sequence) {
        self.queue.push_back((batch, confirmed));
    }

    pub(crate) fn has_queued(&self, stream: &StreamId) -> bool {
        self.queue.iter().any(|(batch, _)| batch.stream() == stream)
    }

    /// Returns whether a batch waits for a link, or is in flight on one.
    pub(super) fn is_pending(&self, batch: &StreamRange) -> bool {
        let queued = self.queue.iter().map(|(queued, _)| queued);
        queued.chain(self.pipelines.values().flat_map(Pipeline::expected)).any(|pending| pending == batch)
    }

    /// Frees the pipeline of a neighbor of the batches that it has acknowledged, by an offer of one of them (`arrived`) or
    /// by its position.
    pub(crate) fn on_acknowledged(
        &mut self,
        links: &Links,
        streams: &StreamTable,
        now: Time,
        from: LinkId,
        arrived: Option<&StreamRange>,
    ) {
        let Some(link) = links.get(from).filter(|link| !self.pipelines.of(link).is_empty()) else { return };
        let is_done = |batch: &StreamRange| arrived == Some(batch) || has_acked(streams, from, batch);
        while self.pipelines.of_mut(link).complete(now, link.rtt, &mut self.latency, is_done) {}
    }

    /// Sends queued batches for as long as a link has room.
    pub(crate) fn seed(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        events: &mut VecDeque<BroadcastEvent>,
    ) {
        while let Some((batch, confirmed)) = self.queue.front().cloned() {
            let candidates = || env.links.flooding().filter(|link| self.can_seed(link, &batch));
            let position = |link: &Link| streams.local().acked_by(link.id, &batch.stream().channel);
            let furthest = candidates().map(position).max();
            let is_current = |link: &&Link| Some(position(link)) >= furthest.min(Some(confirmed));
            let has_room =
                |link: &&Link| link.bulk == Level::Low && self.pipelines.of(link).has_room(now, link.rtt);
            let next = candidates()
                .filter(is_current)
                .filter(has_room)
                .min_by_key(|link| (Some(link.id) <= self.turn, link.id));
            if next.is_none() && furthest.is_some() {
                return schedule_check(env.cx, now);
            }
            self.queue.pop_front();
            events.push_back(BroadcastEvent::Seeded(batch.stream().channel.clone()));
            if let Some(link) = next {
                self.send(env, now, link, batch);
            } else {
                // No neighbor may pace this node, so each pulls at its own rate.
                for link in env.links.flooding().filter(|link| takes_offers(link, &batch)) {
                    send_offers(env, link.id, std::slice::from_ref(&batch));
                }
            }
        }
    }

    /// Returns whether a neighbor can be relied on to pass a batch on.
    fn can_seed(&self, link: &Link, batch: &StreamRange) -> bool {
        takes_offers(link, batch)
            && link.status.is_custodian()
            && !link.peer_low_power
            && !self.pipelines.of(link).is_stalled()
    }

    fn send(&mut self, env: &mut Env<'_>, now: Time, link: &Link, batch: StreamRange) {
        // A new epoch takes the uncommitted batches out of retention.
        let Some(kept) = env.store.find(batch.stream(), batch.first()) else { return };
        let flood =
            Flood { stream: batch.stream().clone(), hops: 0, route: kept.route, batch: kept.batch.clone() };
        env.cx.push_output(Output::Data { link: link.id, frame: DataFrame::Flood(flood) });
        self.pipelines.of_mut(link).push(now, batch.clone());
        self.turn = Some(link.id);
        self.spreading.push_back(Seed { batch, to: link.id, at: now });
        schedule_check(env.cx, now);
    }

    /// Detects stalled links, and offers the overdue batches to the neighbors that have not acknowledged them.
    pub(crate) fn check_progress(&mut self, env: &mut Env<'_>, streams: &StreamTable, now: Time) {
        for pipeline in self.pipelines.values_mut() {
            pipeline.check_progress(now, env.cx.config.slow_after, env.cx.config.repair_limit);
        }
        let timeout = self.latency.timeout() * env.cx.health.factor(now);
        // A leaving node has no time to wait.
        let patience = if env.cx.leaving == Leaving::No { timeout } else { Duration::ZERO };
        let count = self.spreading.partition_point(|seed| now.since(seed.at) >= patience);
        let overdue: Vec<Seed> = self.spreading.drain(..count).collect();
        for link in env.links.flooding() {
            let lacks = |seed: &&Seed| {
                seed.to != link.id
                    && takes_offers(link, &seed.batch)
                    && !has_acked(streams, link.id, &seed.batch)
            };
            let batches: Vec<StreamRange> =
                overdue.iter().filter(lacks).map(|seed| seed.batch.clone()).collect();
            send_offers(env, link.id, &batches);
        }
        if !self.spreading.is_empty() || self.pipelines.values().any(|pipeline| !pipeline.is_empty()) {
            schedule_check(env.cx, now);
        }
    }

    pub(crate) fn remove_link(&mut self, id: LinkId) {
        self.pipelines.remove(id);
    }

    /// Panics in a debug build if a pipeline has outlived its link.
    pub(crate) fn check(&self, links: &Links, depth: Depth) {
        if depth == Depth::Full {
            self.pipelines.check(links);
        }
    }
}

fn has_acked(streams: &StreamTable, link: LinkId, batch: &StreamRange) -> bool {
    streams.local().acked_by(link, &batch.stream().channel) >= batch.last()
}
