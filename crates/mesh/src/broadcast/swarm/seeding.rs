//! The publisher's side of the swarm, which uploads each batch once.
//!
//! A piece goes to the next neighbor with room in its pipeline. If other neighbors still lack it when it is overdue,
//! the publisher offers it to one of them, and when it is overdue again, to all. That covers a neighbor that fails,
//! withholds the piece, uploads slowly, or has no path to the others.
//!
//! A chunk is seeded by an offer, so that the neighbor pulls it once it has the manifest and memory for the message.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use peerchannel_wire::{DataFrame, Flood, Manifest, Sequence, StreamId, StreamRange};

use super::pipeline::{Latency, Pipeline, Uplink};
use super::{Piece, schedule_check, send_offers, takes_offers};
use crate::broadcast::chunked::swarmed_manifest;
use crate::broadcast::env::{BroadcastEvent, Env};
use crate::broadcast::stream::{StreamTable, live_wait};
use crate::context::{Depth, Leaving};
use crate::input::LinkId;
use crate::links::{Level, Link, Links, PerLink};
use crate::output::Output;
use crate::time::Time;

/// Number of channels with a queued batch from which others wait before they sign one.
///
/// A channel that waits before it signs gathers a fuller batch, and a new channel gets its turn soon.
const CHANNELS_MAX: usize = 8;

/// This node's swarmed batches, from their signature until they should have reached all neighbors.
#[derive(Debug, Default)]
pub(crate) struct Seeding {
    /// The batches that wait for a link, by channel, in the order of the channels' turns. Bounded by the publish window.
    /// Invariant: no channel's list is empty.
    queue: VecDeque<VecDeque<Queued>>,
    pipelines: PerLink<Pipeline>,
    uplink: Uplink,
    latency: Latency,
    /// The link that got the last piece.
    turn: Option<LinkId>,
    /// The seeded pieces that have not been offered to all neighbors yet.
    spreading: Vec<Seed>,
}

#[derive(Debug)]
struct Queued {
    batch: StreamRange,
    /// The position that a neighbor needs to get the batch.
    required: Sequence,
    /// The chunks that are still to be seeded. Empty if the batch is sent in one frame.
    chunks: Range<usize>,
    /// When a batch of a live feed is skipped for a later one, unless its seeding has begun.
    expires: Option<Time>,
}

#[derive(Debug)]
struct Seed {
    piece: Piece,
    to: LinkId,
    /// When it was seeded, or offered to a second neighbor.
    at: Time,
    is_repeated: bool,
    /// For a live feed, the time after which the piece is overdue at the latest.
    timeout_max: Option<Duration>,
}

/// The neighbors to which a seeded piece is offered again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Audience {
    /// One of them the first time, and all the second time.
    Next,
    All,
}

impl Seeding {
    /// Queues a batch that is in retention. [`seed`](Self::seed) sends it, but not to a neighbor that lacks the message
    /// `required`.
    pub(crate) fn add(&mut self, now: Time, flood: &Flood, required: Sequence) {
        let Some(Piece { batch, .. }) = Piece::of_flood(flood) else { return };
        let chunks = 0..swarmed_manifest(&flood.batch).map_or(0, Manifest::chunks);
        let expires = live_wait(&flood.batch).map(|wait| now + wait);
        let queued = Queued { batch, required, chunks, expires };
        match self.queue.iter_mut().find(|channel| is_of(channel, &flood.stream)) {
            Some(channel) => channel.push_back(queued),
            None => self.queue.push_back([queued].into()),
        }
    }

    /// Returns whether no further channel should sign a batch, given the number of batches that are `coming`.
    ///
    /// Live feeds do not count, because they sign regardless and would keep the queue full.
    pub(crate) fn is_full(&self, coming: usize) -> bool {
        let fronts = self.queue.iter().filter_map(VecDeque::front);
        fronts.filter(|queued| queued.expires.is_none()).count() + coming >= CHANNELS_MAX
    }

    pub(crate) fn has_queued(&self, stream: &StreamId) -> bool {
        self.queue.iter().any(|channel| is_of(channel, stream))
    }

    /// Returns whether any part of a batch waits for a link, or may still be spreading from its seed.
    pub(super) fn is_spreading(&self, batch: &StreamRange) -> bool {
        self.queue.iter().flatten().any(|queued| queued.batch == *batch)
            || self.spreading.iter().any(|seed| seed.piece.batch == *batch)
    }

    /// Frees the pipeline of a neighbor of the pieces that it has acknowledged, by an offer of one of them (`arrived`) or
    /// by its position.
    pub(crate) fn on_acknowledged(
        &mut self,
        links: &Links,
        streams: &StreamTable,
        now: Time,
        from: LinkId,
        arrived: Option<&Piece>,
    ) {
        let Some(link) = links.get(from).filter(|link| !self.pipelines.of(link).is_empty()) else { return };
        let is_done = |piece: &Piece| arrived == Some(piece) || has_acked(streams, from, &piece.batch);
        while self.pipelines.of_mut(link).complete(now, link.rtt, &mut self.latency, is_done) {
            self.uplink.note_delivery(links, now);
        }
    }

    /// Sends queued pieces for as long as a link has room. Channels take turns.
    pub(crate) fn seed(
        &mut self,
        env: &mut Env<'_>,
        streams: &mut StreamTable,
        now: Time,
        events: &mut VecDeque<BroadcastEvent>,
    ) {
        if env.links.flooding().next().is_none() {
            return;
        }
        // The channels whose links are full keep their turn, but do not hold up the others.
        let mut blocked = Vec::new();
        while let Some(mut channel) = self.queue.pop_front() {
            while channel.len() > 1 && channel.pop_front_if(|oldest| oldest.is_expired(now)).is_some() {}
            let Some(mut queued) = channel.pop_front() else { continue };
            let batch = queued.batch.clone();
            let candidates = || {
                env.links
                    .flooding()
                    .filter(|link| self.can_seed(link, &batch) && !has_acked(streams, link.id, &batch))
            };
            let position = |link: &Link| streams.local().acked_by(link.id, &batch.stream().channel);
            let furthest = candidates().map(position).max();
            let is_current = |link: &&Link| Some(position(link)) >= furthest.min(Some(queued.required));
            let is_uplink_free = self.uplink.has_room(env.links, now, self.pipelines.values(), &self.latency);
            let has_room = |link: &&Link| {
                is_uplink_free && link.bulk == Level::Low && self.pipelines.of(link).has_room(now, link.rtt)
            };
            let next = candidates()
                .filter(is_current)
                .filter(has_room)
                .min_by_key(|link| (Some(link.id) <= self.turn, link.id));
            if let Some(link) = next {
                self.send(env, now, link, Piece { batch, chunk: queued.chunks.next() });
            } else if furthest.is_some() {
                channel.push_front(queued);
                blocked.push(channel);
                if is_uplink_free && blocked.len() < 2 * CHANNELS_MAX {
                    continue;
                }
                break;
            } else {
                // No neighbor may pace this node, so each pulls at its own rate.
                for link in env.links.flooding().filter(|link| takes_offers(link, &batch)) {
                    send_offers(env, link.id, &[Piece::whole(batch.clone())]);
                }
                queued.chunks = 0..0;
            }
            streams.advertise(&queued.batch.stream().channel, queued.batch.last());
            if queued.chunks.is_empty() {
                events.push_back(BroadcastEvent::Seeded(queued.batch.stream().channel.clone()));
            } else {
                channel.push_front(queued);
            }
            if !channel.is_empty() {
                self.queue.push_back(channel);
            }
        }
        if !blocked.is_empty() {
            for channel in blocked.into_iter().rev() {
                self.queue.push_front(channel);
            }
            return schedule_check(env.cx, now);
        }
        // An idle uplink helps to finish large messages. Neighbors with a filter pass no chunk on before that.
        if !self.spreading.is_empty() && self.pipelines.values().all(Pipeline::is_empty) {
            self.offer_again(env, streams, now, Audience::All, |seed| seed.piece.chunk.is_some());
        }
    }

    /// Returns whether a neighbor can be relied on to pass a batch on.
    fn can_seed(&self, link: &Link, batch: &StreamRange) -> bool {
        takes_offers(link, batch)
            && link.status.is_custodian()
            && !link.peer_low_power
            && !self.pipelines.of(link).is_stalled()
    }

    fn send(&mut self, env: &mut Env<'_>, now: Time, link: &Link, piece: Piece) {
        let stream = piece.batch.stream();
        // A new epoch takes the uncommitted batches out of retention.
        let Some(kept) = env.store.find(stream, piece.batch.first()) else { return };
        // Both further offers must come before members skip the piece.
        let timeout_max = live_wait(&kept.batch).map(|wait| wait / 4);
        if piece.chunk.is_some() {
            send_offers(env, link.id, std::slice::from_ref(&piece));
        } else {
            let flood =
                Flood { stream: stream.clone(), hops: 0, route: kept.route, batch: kept.batch.clone() };
            env.cx.push_output(Output::Data { link: link.id, frame: DataFrame::Flood(flood) });
        }
        self.pipelines.of_mut(link).push(now, piece.clone());
        self.turn = Some(link.id);
        self.spreading.push(Seed { piece, to: link.id, at: now, is_repeated: false, timeout_max });
        schedule_check(env.cx, now);
    }

    /// Detects stalled links, and offers the overdue pieces to further neighbors.
    pub(crate) fn check_progress(&mut self, env: &mut Env<'_>, streams: &StreamTable, now: Time) {
        for pipeline in self.pipelines.values_mut() {
            pipeline.check_progress(now, env.cx.config.slow_after, env.cx.config.repair_limit);
        }
        if env.cx.leaving == Leaving::No {
            // Both further offers must come long before members give up.
            let timeout =
                (self.latency.timeout() * env.cx.health.factor(now)).min(env.cx.config.repair_limit / 6);
            let is_overdue =
                |seed: &Seed| now.since(seed.at) >= seed.timeout_max.unwrap_or(timeout).min(timeout);
            self.offer_again(env, streams, now, Audience::Next, is_overdue);
        } else {
            self.offer_again(env, streams, now, Audience::All, |_| true);
        }
        if !self.spreading.is_empty() || self.pipelines.values().any(|pipeline| !pipeline.is_empty()) {
            schedule_check(env.cx, now);
        }
    }

    /// Offers the spreading pieces that are `due` to neighbors that have not acknowledged them.
    fn offer_again(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        audience: Audience,
        due: impl Fn(&Seed) -> bool,
    ) {
        let overdue: Vec<Seed> = self.spreading.extract_if(.., |seed| due(seed)).collect();
        let mut offers: BTreeMap<LinkId, Vec<Piece>> = BTreeMap::new();
        for seed in overdue {
            let batch = &seed.piece.batch;
            let others = env.links.flooding().filter(|link| link.id != seed.to && takes_offers(link, batch));
            let mut lacking: Vec<&Link> = others.filter(|link| !has_acked(streams, link.id, batch)).collect();
            let second = lacking.iter().filter(|link| self.can_seed(link, batch));
            let second = second.min_by_key(|link| (link.id < seed.to, link.id)).copied();
            if let Some(second) = second.filter(|_| !seed.is_repeated && audience == Audience::Next) {
                lacking = vec![second];
                self.spreading.push(Seed { piece: seed.piece.clone(), at: now, is_repeated: true, ..seed });
            }
            for link in lacking {
                offers.entry(link.id).or_default().push(seed.piece.clone());
            }
        }
        for (link, pieces) in offers {
            send_offers(env, link, &pieces);
        }
    }

    /// Forgets the batches of an epoch that has ended. The uncommitted ones are signed again in the next.
    pub(crate) fn clear_batches(&mut self) {
        self.queue.clear();
        self.spreading.clear();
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

impl Queued {
    fn is_expired(&self, now: Time) -> bool {
        self.chunks.start == 0 && self.expires.is_some_and(|expires| expires < now)
    }
}

fn is_of(channel: &VecDeque<Queued>, stream: &StreamId) -> bool {
    channel.front().is_some_and(|queued| queued.batch.stream() == stream)
}

fn has_acked(streams: &StreamTable, link: LinkId, batch: &StreamRange) -> bool {
    streams.local().acked_by(link, &batch.stream().channel) >= batch.last()
}
