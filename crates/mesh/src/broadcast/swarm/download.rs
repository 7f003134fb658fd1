//! The receiving side of the swarm, which decides what to pull from whom.
//!
//! A link with room in its pipeline pulls the oldest piece that it has offered, unless this node has that piece or
//! expects it on another link. The streams of a link take turns, and so do the links if the downlink is full.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerchannel_wire::limits::BATCH_MESSAGES_MAX;
use peerchannel_wire::{NodeId, Sequence, StreamId, StreamRange};

use super::offers::{Offer, Offers, StreamOffers};
use super::piece::send_pulls;
use super::pipeline::{Downlink, Latency, Pipeline};
use super::{Piece, schedule_check};
use crate::broadcast::baseline::JoinBaseline;
use crate::broadcast::chunked::ChunkTransfers;
use crate::broadcast::env::Env;
use crate::broadcast::stream::{Inbound, StreamTable};
use crate::context::Depth;
use crate::input::LinkId;
use crate::links::{Links, PerLink};
use crate::time::Time;

/// Time for which a publisher counts as swarming while none of the pulled pieces arrives: the default repair limit.
const BLOCKED_MAX: Duration = Duration::from_secs(30);

/// The offers of all neighbors, and the pieces that this node is pulling from them.
#[derive(Debug, Default)]
pub(crate) struct Downloads {
    sources: PerLink<Source>,
    latency: Latency,
    downlink: Downlink,
    /// When a pulled piece last arrived.
    last_delivery: Time,
    /// The link that pulled last.
    turn: Option<LinkId>,
    /// When the last swarmed batch of each publisher was accepted.
    publishers: BTreeMap<NodeId, Time>,
}

#[derive(Debug, Default)]
struct Source {
    offers: Offers,
    pipeline: Pipeline,
}

impl Downloads {
    /// Stores a neighbor's offer, if this node lacks the batch.
    pub(crate) fn on_offer(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        from: LinkId,
        piece: &Piece,
    ) {
        let Some(link) = env.links.get(from) else { return };
        let batch = &piece.batch;
        let is_batch = batch.last().get() - batch.first().get() < BATCH_MESSAGES_MAX as u64;
        // The neighbor is no source of a stream that this node refuses.
        let inbound = streams.get(batch.stream()).filter(|inbound| inbound.sources().has(from, batch.last()));
        let is_needed = inbound.is_some_and(|inbound| !inbound.is_suppressed() && !inbound.has(batch.last()));
        if is_batch && is_needed && !self.sources.of_mut(link).offers.insert(now, piece) {
            env.cx.overloaded("offers of a neighbor");
        }
    }

    /// Records that a batch or a chunk has arrived on a link.
    pub(crate) fn on_arrival(&mut self, links: &Links, now: Time, from: LinkId, piece: &Piece) {
        let Some(link) = links.get(from) else { return };
        let pipeline = &mut self.sources.of_mut(link).pipeline;
        if pipeline.complete(now, link.rtt, &mut self.latency, |pulled| pulled == piece) {
            self.downlink.note_delivery(links, now);
            self.last_delivery = now;
        }
    }

    /// Records that the manifest of a large message has arrived on a link. It is too small to tell the link's rate.
    pub(crate) fn on_manifest(&mut self, links: &Links, now: Time, from: LinkId, message: &Piece) {
        let Some(link) = links.get(from) else { return };
        self.sources.of_mut(link).pipeline.remove_through(now, |pulled| pulled == message);
    }

    /// Drops all offers of a batch that this node has accepted.
    pub(crate) fn on_accepted(&mut self, now: Time, batch: &StreamRange) {
        self.publishers.insert(batch.stream().origin, now);
        for source in self.sources.values_mut() {
            source.offers.remove(batch);
        }
    }

    /// Handles a neighbor's report that messages are gone. If they were pulled here, its other offers are probably
    /// outdated too, and repair finds out how much is gone.
    pub(crate) fn on_gone(&mut self, links: &Links, from: LinkId, range: &StreamRange) {
        let Some(link) = links.get(from) else { return };
        let is_gone =
            |piece: &Piece| piece.batch.first() == range.first() && piece.batch.stream() == range.stream();
        let source = self.sources.of_mut(link);
        if source.pipeline.cancel(is_gone) {
            source.offers.remove_stream(range.stream());
        }
    }

    /// Fills the pipelines of all links.
    pub(crate) fn pull(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        chunks: &ChunkTransfers,
        baseline: &JoinBaseline,
        now: Time,
    ) {
        let capacity = env.cx.config.hold_back_bytes;
        // Large messages that are not next in order must leave memory for those that are.
        let is_crowded = chunks.reserved_bytes() > capacity / 2;
        let used = streams.held_bytes() + chunks.reserved_bytes();
        let room = if is_crowded { 0 } else { capacity.saturating_sub(used) };
        let links = env.links;
        let turn = self.turn;
        let later = links.flooding().filter(|link| Some(link.id) > turn);
        for link in later.chain(links.flooding().filter(|link| Some(link.id) <= turn)) {
            let mut pulls = Vec::new();
            while !self.sources.of(link).offers.is_empty()
                && self.sources.of(link).pipeline.has_room(now, link.rtt)
                && self.is_downlink_free(links, now)
            {
                self.sources.of_mut(link).offers.drop_outdated(streams);
                let in_turn = self.sources.of(link).offers.in_turn();
                let next = in_turn.filter(|(stream, _)| baseline.is_known_in(streams, stream)).find_map(
                    |(stream, offers)| {
                        self.oldest_to_pull(streams.get(stream)?, chunks, now, stream, offers, room)
                    },
                );
                let Some(piece) = next else { break };
                let source = self.sources.of_mut(link);
                source.offers.note_pulled(&piece);
                source.pipeline.push(now, piece.clone());
                pulls.push(piece);
            }
            if !pulls.is_empty() {
                self.turn = Some(link.id);
                send_pulls(env, link.id, &pulls);
                schedule_check(env.cx, now);
            }
        }
    }

    fn is_downlink_free(&self, links: &Links, now: Time) -> bool {
        let pipelines = self.sources.values().map(|source| &source.pipeline);
        self.downlink.has_room(links, now, pipelines, &self.latency)
    }

    /// Returns the oldest of a stream's `offers` that should be pulled now. `room` is the free space of the hold-back buffer.
    fn oldest_to_pull(
        &self,
        inbound: &Inbound,
        chunks: &ChunkTransfers,
        now: Time,
        stream: &StreamId,
        offers: &StreamOffers,
        room: usize,
    ) -> Option<Piece> {
        let expected: BTreeSet<(Sequence, Option<usize>)> =
            self.expected(stream).map(|piece| (piece.batch.first(), piece.chunk)).collect();
        let is_stale = |since: Time| inbound.flow().live_wait().is_some_and(|wait| now.since(since) > wait);
        let is_outdated = |offer: &Offer| is_stale(offer.since()) && offer.last() < inbound.known_through();
        let (first, last, chunk) = offers.iter().find_map(|(&first, offer)| {
            let chunk = if lacks(inbound, first, offer.last()) {
                if !offer.is_batch_open() || is_outdated(offer) || expected.contains(&(first, None)) {
                    return None;
                }
                None
            } else {
                let reassembly = chunks.swarmed(stream, first)?;
                // A large message of a live feed is finished while its chunks keep arriving, however long that takes.
                if is_outdated(offer) && is_stale(reassembly.progress()) {
                    return None;
                }
                let is_open =
                    |index: &usize| offer.is_chunk_open(*index) && !expected.contains(&(first, Some(*index)));
                Some(reassembly.unassigned().find(is_open)?)
            };
            Some((first, offer.last(), chunk))
        })?;
        // A chunk has its memory already. Half of the space is left for the batches in flight.
        if chunk.is_none() && first > inbound.contiguous().next() && !inbound.may_hold(room / 2, room) {
            return None;
        }
        Some(Piece { batch: StreamRange::new(stream.clone(), first, last)?, chunk })
    }

    /// Stops expecting the pieces of links that have stalled, so that other links pull them.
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
    /// link that has not stalled by its own fault.
    pub(crate) fn next_supplied(
        &self,
        inbound: &Inbound,
        stream: &StreamId,
        missing: Sequence,
    ) -> Option<Sequence> {
        let pulled = self.expected(stream).map(|piece| &piece.batch).filter(|batch| batch.last() >= missing);
        let offered = self.working().filter_map(|source| {
            let (first, _) = source.offers.of_stream(stream)?.iter().find(|(first, offer)| {
                offer.is_batch_open() && offer.last() >= missing && lacks(inbound, **first, offer.last())
            })?;
            Some(*first)
        });
        pulled.map(StreamRange::first).chain(offered).min().map(|first| first.max(missing))
    }

    /// Returns whether a working link has so many offers that a hole may lack one only because it was dropped.
    pub(crate) fn is_crowded(&self) -> bool {
        self.working().any(|source| source.offers.is_crowded())
    }

    /// Returns whether the swarm occupies this node's line: a piece has arrived within `span`, or several links owe one.
    pub(crate) fn is_line_busy(&self, now: Time, span: Duration) -> bool {
        let has_delivered = self.last_delivery > Time::ZERO && now.since(self.last_delivery) < span;
        has_delivered || self.is_pulling_widely()
    }

    /// Iterates over the links that have not stalled by their own fault.
    fn working(&self) -> impl Iterator<Item = &Source> {
        let is_line_blocked = self.is_line_blocked();
        self.sources.values().filter(move |source| is_line_blocked || !source.pipeline.is_stalled())
    }

    /// Returns whether several links have stalled at once. The cause is then this node's line, as when a burst of offers
    /// fills it, and repair would only add to that.
    fn is_line_blocked(&self) -> bool {
        self.sources.values().filter(|source| source.pipeline.is_stalled()).count() >= 2
    }

    /// Returns whether pieces are expected on several links.
    fn is_pulling_widely(&self) -> bool {
        self.sources.values().filter(|source| !source.pipeline.is_empty()).count() >= 2
    }

    /// Returns whether pieces are on their way, apart from those of a single link that has stalled.
    pub(crate) fn is_pulling(&self) -> bool {
        self.is_pulling_widely()
            || self.sources.values().any(|source| source.pipeline.expected().next().is_some())
    }

    /// Returns when a pulled piece last arrived. Until then, the other offered pieces were waiting for their turn.
    pub(crate) const fn last_delivery(&self) -> Time {
        self.last_delivery
    }

    /// Returns the time that pieces currently spend in the pipelines, which other messages may be late by.
    pub(crate) fn queue_time(&self) -> Duration {
        let is_pulling = self.sources.values().any(|source| !source.pipeline.is_empty());
        if is_pulling { self.latency.smoothed() } else { Duration::ZERO }
    }

    /// Returns whether a publisher's swarmed batches are arriving in any of its channels, or were until the line blocked.
    pub(crate) fn is_swarming(&self, now: Time, publisher: NodeId) -> bool {
        self.publishers.get(&publisher).is_some_and(|last| now.since(*last) < self.swarming_time())
    }

    /// Returns the time for which a publisher counts as swarming after its last batch.
    fn swarming_time(&self) -> Duration {
        if self.is_pulling_widely() { BLOCKED_MAX } else { self.latency.timeout() }
    }

    /// Returns whether any neighbor has offered any part of a large message.
    pub(crate) fn is_offered(&self, stream: &StreamId, sequence: Sequence) -> bool {
        let mut offers = self.sources.values().filter_map(|source| source.offers.of_stream(stream));
        offers.any(|offers| offers.contains_key(&sequence))
    }

    pub(super) fn was_offered_by(&self, link: LinkId, piece: &Piece) -> bool {
        self.sources.by_id(link).offers.contains(piece)
    }

    fn expected(&self, stream: &StreamId) -> impl Iterator<Item = &Piece> {
        let all = self.sources.values().flat_map(|source| source.pipeline.expected());
        all.filter(move |piece| piece.batch.stream() == stream)
    }

    /// Frees the offers that idle links still hold, and forgets idle publishers.
    pub(crate) fn expire(&mut self, streams: &StreamTable, now: Time) {
        let lifetime = self.swarming_time();
        self.publishers.retain(|_, last| now.since(*last) < lifetime);
        for source in self.sources.values_mut() {
            source.offers.drop_outdated(streams);
        }
    }

    pub(crate) fn remove_link(&mut self, id: LinkId) {
        self.sources.remove(id);
    }

    /// Panics in a debug build if an invariant does not hold.
    pub(crate) fn check(&self, links: &Links, depth: Depth) {
        for source in self.sources.values() {
            source.offers.check();
        }
        if depth == Depth::Full {
            self.sources.check(links);
        }
    }
}

/// Returns whether this node has neither a batch nor its manifest.
fn lacks(inbound: &Inbound, first: Sequence, last: Sequence) -> bool {
    // Repair fetches the messages that a filter has withheld from a batch.
    !inbound.is_suppressed() && !inbound.is_verifying(first) && !inbound.has(last)
}
