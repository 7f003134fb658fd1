//! The way of a large message to this node: a manifest, and chunks that are passed on as they
//! come.
//!
//! When the last chunk is here it is a batch as any other, and goes the way of those: filter,
//! retention, order (docs/protocol.md section 4.14). What is sent to neighbors is in `supply`.

use std::time::Duration;

use peerchannel_wire::{
    Chunk, ChunkPull, ChunkSet, ChunksLater, ControlFrame, Features, Flood, Large, Put, Route, Sequence,
    StreamRange, Supply,
};

use super::reassembly::{Ask, Manifestation, Parcel};
use super::upload::{TICK, takes_turns};
use crate::broadcast::BroadcastEvent;
use crate::broadcast::stream::baseline::Baseline;
use crate::broadcast::stream::inbound::Held;
use crate::broadcast::stream::table::{Evidence, Unfollowed};
use crate::context::{Job, MessageId, Timer};
use crate::input::LinkId;
use crate::links::Link;
use crate::node::Node;
use crate::output::{GapReason, Output};
use crate::time::Time;

/// A neighbor that was asked for chunks has this long at least to send the next: where a link is
/// slow, or the way to this node, it takes some 100 ms (a guess).
const PATIENCE: Duration = Duration::from_secs(1);

impl Node {
    // ---- manifests ---------------------------------------------------------

    pub(crate) fn on_large(&mut self, now: Time, from: LinkId, large: Large) {
        let key = (large.stream.clone(), large.manifest.sequence());

        if key.0.origin == self.me.node && key.0.epoch >= self.me.epoch {
            return self.not_wanted(now, from, &large);
        }
        if self.is_unheard(from, key.0.origin) {
            // Pulled like any missing message, until its origin has shown a certificate.
            self.stop(from, &key, large.supply);
            return self.note_source(now, from, &key.0, (key.1, key.1), false);
        }
        let now_ms = self.wall_ms(now);
        let inbound = match self.streams.follow(&key.0, Sequence::ZERO, Evidence::Carried, now) {
            Ok(inbound) => inbound,
            Err(Unfollowed::Stale) => return self.not_wanted(now, from, &large),
            Err(Unfollowed::Full) => return self.refuse_stream(now, &large.stream),
        };
        inbound.sources.note(from, key.1);
        inbound.route = large.route;
        inbound.heard = now;
        if let Some(parcel) = self.parcels.get_mut(&key) {
            if *parcel.manifest() != large.manifest {
                // One of the two is forged, or their origin says two things.
                return self.not_wanted(now, from, &large);
            }
            parcel.note(from, large.supply, now);
            self.cut_after_copy(now, from, key.0.origin, large.route);
            self.count_copies(now, from, 1);
            return self.ask_for_chunks(now, &key);
        }
        let disproves = inbound.is_disproved_by(key.1, large.manifest.published_ms(), now, now_ms);
        if (inbound.has(key.1) && !disproves) || inbound.verifying.contains_key(&key.1) {
            return self.not_wanted(now, from, &large);
        }
        let next = self.baseline == Baseline::Known && key.1 == inbound.contiguous.next();
        // Of one that is too large only the signature is looked at.
        let refused = large.manifest.size() > self.config.hold_back_bytes;
        let room = self.config.hold_back_bytes.saturating_sub(self.streams.held_bytes);
        let fits = if refused {
            // It waits as a gap for its turn.
            next || self.streams.get(&key.0).is_some_and(|inbound| inbound.may_hold(0, room))
        } else {
            self.has_room_for(now, large.manifest.size(), next)
        };
        if !fits || !self.jobs.has_room_of(key.0.origin, large.manifest.encoded_len()) {
            self.stop(from, &key, large.supply);
            self.look_for_missing(now, &key.0);
            return self.overloaded("large messages");
        }
        let Some(inbound) = self.streams.get_mut(&key.0) else { return };
        inbound.verifying.insert(key.1, (key.1, vec![from]));
        let others: Vec<LinkId> =
            inbound.sources.iter().filter(|(_, has)| *has >= key.1).map(|(id, _)| id).collect();
        let Large { hops, route, supply, manifest, .. } = large;
        let hops = hops.saturating_add(1);
        let mut parcel = Parcel::new(Manifestation { hops, route, manifest: manifest.clone() }, now);
        parcel.refused = refused;
        let by_origin = self.links.get(from).is_some_and(|link| link.peer == key.0.origin);
        parcel.hear_of(from, by_origin, now);
        parcel.note(from, supply, now);
        for other in others.into_iter().filter(|other| self.speaks(*other, Features::LARGE_MESSAGES)) {
            parcel.hear_of(other, false, now);
        }
        self.parcels.insert(key.clone(), parcel);
        self.timers.set_by(Timer::Chunks, now + TICK);
        if !self.config.origin_auth {
            return self.on_large_verified(now, from, &key, true);
        }
        let Some(signature) = manifest.signature().copied() else {
            self.drop_parcel(&key);
            return self.report_violation(from, "an unsigned batch in a mesh with origin authentication");
        };
        let transcript = manifest.transcript(&self.me.mesh, &key.0);
        let signer = key.0.origin;
        let job = self.jobs.add(Job::VerifyLarge { from, key, bytes: manifest.encoded_len() });
        self.order(Output::Verify { job, signer, transcript, signature });
    }

    pub(crate) fn on_large_verified(&mut self, now: Time, from: LinkId, key: &MessageId, valid: bool) {
        if !valid {
            self.stats.bad_signatures += 1;
            self.drop_parcel(key);
            self.report_violation(from, "a batch with a bad signature");
            return self.look_for_missing(now, &key.0);
        }
        let Some(parcel) = self.parcels.get_mut(key) else { return };
        parcel.verified = true;
        let (published_ms, refused, sources) =
            (parcel.manifest().published_ms(), parcel.refused, parcel.sources());
        let now_ms = self.wall_ms(now);
        if let Some(inbound) = self.streams.get_mut(&key.0)
            && inbound.is_disproved_by(key.1, published_ms, now, now_ms)
        {
            inbound.take_back((key.1, key.1), &sources);
            self.summed = None;
        }
        if refused {
            return self.refuse_large(now, key);
        }
        // It is on its way: nobody else need be asked for it.
        self.look_for_missing(now, &key.0);
        self.ask_for_chunks(now, key);
        self.pass_on_manifest(now, key);
        self.finish_large(now, key);
    }

    /// More than this node takes: that is told in its turn.
    fn refuse_large(&mut self, now: Time, key: &MessageId) {
        let stops = self.parcels.get(key).map(Parcel::stops).unwrap_or_default();
        self.tell_asks(key, stops);
        self.drop_parcel(key);
        self.overloaded("a message larger than is taken");
        let Some(inbound) = self.streams.get_mut(&key.0) else { return };
        inbound.proven = true;
        // What is fetched for others is no loss to the application.
        let lost = (key.1 > inbound.stood()).then_some(GapReason::TooLarge);
        let held = Held { lost, ..Held::lost(GapReason::TooLarge) };
        self.streams.held_bytes += held.cost();
        if let Some(inbound) = self.streams.get_mut(&key.0) {
            inbound.hold(key.1, held);
        }
        self.advance(now, &key.0);
    }

    /// Whether memory for a message can be had: of one that stands still, if it must be.
    fn has_room_for(&mut self, now: Time, size: usize, next: bool) -> bool {
        let limit = self.config.hold_back_bytes;
        // What comes after something that is missing waits for it, and shares the hold-back.
        let held = if next { 0 } else { self.streams.held_bytes };
        if let Some(still) = self.parcels.in_the_way(now, size + held, limit) {
            self.drop_parcel(&still);
            self.look_for_missing(now, &still.0);
        }
        self.parcels.bytes() + size + held <= limit
    }

    /// A neighbor told of a message that this node does not want from it.
    fn not_wanted(&mut self, now: Time, from: LinkId, large: &Large) {
        let key = (large.stream.clone(), large.manifest.sequence());
        self.stop(from, &key, large.supply);
        self.cut_after_copy(now, from, large.stream.origin, large.route);
        self.count_copies(now, from, 1);
    }

    fn stop(&mut self, link: LinkId, key: &MessageId, supply: Supply) {
        if supply != Supply::Asked {
            self.tell_asks(key, vec![(link, ChunkSet::default())]);
        }
    }

    fn tell_asks(&mut self, key: &MessageId, asks: Vec<Ask>) {
        for (link, chunks) in asks {
            let (stream, sequence) = key.clone();
            self.control(link, ControlFrame::ChunkPull(ChunkPull { stream, sequence, chunks }));
        }
    }

    // ---- passing on --------------------------------------------------------

    /// Whether chunks go on before all are here. A propagation filter wants to see the message.
    pub(crate) fn passes_on(&self, key: &MessageId, parcel: &Parcel) -> bool {
        parcel.verified && parcel.is_live() && !self.filters.judge_channel(&key.0.channel)
    }

    fn pass_on_manifest(&mut self, now: Time, key: &MessageId) {
        let Some(parcel) = self.parcels.get(key).filter(|parcel| self.passes_on(key, parcel)) else { return };
        let Some(messages) = StreamRange::new(key.0.clone(), key.1, key.1) else { return };
        let (hops, route, manifest) = (parcel.hops, parcel.route, parcel.manifest().clone());
        let have = parcel.sources();
        let (edges, _) = self.ways_on(now, messages, route, &have);
        // Who does without the stream is told of it when all is here.
        let takes = |link: &Link| {
            link.features.contains(Features::LARGE_MESSAGES)
                && !self.broadcast_peers.of(link).unwanted.contains(&key.0)
        };
        let edges: Vec<LinkId> =
            edges.into_iter().filter(|id| self.links.get(*id).is_some_and(takes)).collect();
        for id in &edges {
            let (stream, manifest) = (key.0.clone(), manifest.clone());
            self.push_large(now, *id, Large { stream, hops, route, supply: Supply::Asked, manifest });
        }
        if let Some(parcel) = self.parcels.get_mut(key) {
            parcel.told.extend(edges);
        }
    }

    /// The first chunk is here: whoever waits for its turn elsewhere may have the message from
    /// this node, if it has time.
    fn announce_large(&mut self, now: Time, key: &MessageId) {
        let Some(parcel) = self.parcels.get(key).filter(|parcel| self.passes_on(key, parcel)) else { return };
        if !takes_turns(parcel.manifest().size()) || !self.dues.has_time(key, now) {
            return;
        }
        let knows = |id: &LinkId| parcel.has_source(*id) || parcel.told.contains(id);
        let lacking: Vec<LinkId> = self
            .links
            .flooding()
            .filter(|link| link.features.contains(Features::LARGE_MESSAGES) && link.peer != key.0.origin)
            .filter(|link| !self.broadcast_peers.of(link).unwanted.contains(&key.0))
            .map(|link| link.id)
            .filter(|id| !knows(id))
            .collect();
        for id in lacking {
            let range = StreamRange::new(key.0.clone(), key.1, key.1);
            self.control(id, ControlFrame::Announce(range.into_iter().collect()));
        }
    }

    // ---- chunks ------------------------------------------------------------

    pub(crate) fn on_chunk(&mut self, now: Time, from: LinkId, chunk: Chunk) {
        if !self.speaks(from, Features::LARGE_MESSAGES) {
            return self.report_violation(from, "a chunk on a link without the feature");
        }
        let Chunk { stream, sequence, index, data } = chunk;
        let (key, index) = ((stream, sequence), index as usize);
        // One that comes late, after the message is complete or was given up.
        let Some(parcel) = self.parcels.get_mut(&key).filter(|parcel| !parcel.refused) else { return };
        let first = !parcel.has_begun();
        let (put, stops) = parcel.put(from, index, &data, now);
        let (verified, history) = (parcel.verified, parcel.route == Route::History);
        match put {
            Put::Wrong if parcel.blames(from) => {
                return self.report_violation(from, "a chunk that is no part of its message");
            }
            Put::Wrong => {
                // Its origin gave it another message of this number.
                parcel.forget(from);
                self.tell_asks(&key, vec![(from, ChunkSet::default())]);
                return self.ask_for_chunks(now, &key);
            }
            Put::Had => return,
            Put::New => {}
        }
        self.note_copies(now, from, 0);
        self.tell_asks(&key, stops);
        if let Some(inbound) = self.streams.get_mut(&key.0) {
            inbound.heard = now;
        }
        if history {
            self.broadcast_events.push_back(BroadcastEvent::HistoryChunk(key.0.clone()));
        }
        if verified {
            self.pass_on_chunk(now, &key, index, &data);
            if first {
                self.announce_large(now, &key);
            }
        }
        self.ask_for_chunks(now, &key);
        self.finish_large(now, &key);
    }

    /// When all of it is here it is a batch as any other.
    fn finish_large(&mut self, now: Time, key: &MessageId) {
        let Some(parcel) = self.parcels.get(key) else { return };
        if !parcel.missing().is_empty() || !parcel.verified {
            return;
        }
        let Some(parcel) = self.parcels.remove(key) else { return };
        let (hops, route, told) = (parcel.hops, parcel.route, parcel.told.clone());
        if takes_turns(parcel.manifest().size()) {
            // They have time for others now.
            self.tell_asks(key, parcel.stops());
        }
        let (assembly, mut sources) = parcel.into_parts();
        let Some(batch) = assembly.finish() else { return };
        let batch = std::sync::Arc::new(batch);
        if route == Route::History {
            let flood = Flood { stream: key.0.clone(), hops: hops - 1, route, batch };
            let Some(from) = sources.first() else { return };
            return self.broadcast_events.push_back(BroadcastEvent::HistoryBatch { link: *from, flood });
        }
        if let Some(inbound) = self.streams.get_mut(&key.0) {
            let noted = inbound.verified(key.1).unwrap_or_default();
            let others: Vec<LinkId> = noted.into_iter().filter(|link| !sources.contains(link)).collect();
            sources.extend(others);
        }
        let flood = Flood { stream: key.0.clone(), hops: hops - 1, route, batch };
        self.accept(now, flood, &sources, &told);
    }

    /// Asks neighbors for what nobody is asked for.
    pub(crate) fn ask_for_chunks(&mut self, now: Time, key: &MessageId) {
        let mut nearest: Vec<(Duration, LinkId)> =
            self.links.flooding().map(|link| (link.rtt, link.id)).collect();
        nearest.sort_unstable();
        let nearest: Vec<LinkId> = nearest.into_iter().map(|(_, id)| id).collect();
        // Before that only who sent the manifest unasked has a word in it.
        let Some(parcel) = self.parcels.get_mut(key).filter(|parcel| parcel.verified) else { return };
        let asks = parcel.next(now, &nearest);
        self.tell_asks(key, asks);
    }

    /// A neighbor has shown that it has messages of a stream, or gets them.
    pub(crate) fn note_large_source(&mut self, now: Time, from: LinkId, range: &StreamRange, whole: bool) {
        if self.parcels.is_empty() || !self.speaks(from, Features::LARGE_MESSAGES) {
            return;
        }
        for key in self.parcels.within(range) {
            if let Some(parcel) = self.parcels.get_mut(&key) {
                parcel.hear_of(from, whole, now);
                self.ask_for_chunks(now, &key);
            }
        }
    }

    pub(crate) fn on_chunks_later(&mut self, now: Time, from: LinkId, later: ChunksLater) {
        if !self.speaks(from, Features::LARGE_MESSAGES) {
            return self.report_violation(from, "chunks put off on a link without the feature");
        }
        let key = (later.stream, later.sequence);
        if let Some(parcel) = self.parcels.get_mut(&key) {
            parcel.postpone(from);
            self.ask_for_chunks(now, &key);
        }
    }

    // ---- time and losses ---------------------------------------------------

    /// Looks after all large messages that are on their way, here or from here.
    pub(crate) fn tend_chunks(&mut self, now: Time) {
        self.tend_dues(now);
        let alone = self.links.flooding().next().is_none();
        for key in self.parcels.keys() {
            let Some(parcel) = self.parcels.get_mut(&key) else { continue };
            if alone {
                // Nobody can be asked: the limit counts from when somebody can.
                parcel.progress = now;
                continue;
            }
            if now.since(parcel.progress) >= self.config.repair_limit {
                self.abandon(now, &key);
                continue;
            }
            let links = &self.links;
            let patience = |id| links.get(id).map_or(PATIENCE, |link| PATIENCE.max(link.rtt * 4));
            let stops = parcel.give_up_silent(now, patience);
            self.tell_asks(&key, stops);
            self.ask_for_chunks(now, &key);
        }
        if !self.parcels.is_empty() || self.has_dues() {
            self.timers.set_by(Timer::Chunks, now + TICK);
        }
    }

    /// Nobody sends the rest of a message.
    fn abandon(&mut self, now: Time, key: &MessageId) {
        let next = self.streams.get(&key.0).is_some_and(|inbound| inbound.contiguous.next() == key.1);
        let history = self.parcels.get(key).is_some_and(|parcel| !parcel.is_live());
        self.drop_parcel(key);
        if next && !history && self.baseline == Baseline::Known {
            return self.give_up(now, &key.0, key.1, GapReason::TimedOut);
        }
        self.look_for_missing(now, &key.0);
    }

    fn drop_parcel(&mut self, key: &MessageId) {
        let Some(parcel) = self.parcels.remove(key) else { return };
        if parcel.is_live()
            && let Some(inbound) = self.streams.get_mut(&key.0)
        {
            inbound.verified(key.1);
        }
    }

    /// The whole message came in one frame, from a neighbor that knows no chunks.
    pub(crate) fn supersede(&mut self, key: &MessageId) {
        if let Some(parcel) = self.parcels.get(key).filter(|parcel| parcel.is_live()) {
            let stops = parcel.stops();
            self.tell_asks(key, stops);
            self.drop_parcel(key);
        }
    }

    /// A neighbor does not retain a message any more.
    pub(crate) fn refused_chunks(&mut self, now: Time, from: LinkId, range: &StreamRange) {
        if self.parcels.is_empty() {
            return;
        }
        for key in self.parcels.within(range) {
            let Some(parcel) = self.parcels.get_mut(&key) else { continue };
            parcel.forget(from);
            if parcel.is_nowhere() {
                // Whoever else has it is looked for as for any missing message.
                self.drop_parcel(&key);
                self.look_for_missing(now, &key.0);
            } else {
                self.ask_for_chunks(now, &key);
            }
        }
    }

    /// A link carries nothing more: others are asked for what it was to send.
    pub(crate) fn lose_chunks(&mut self, now: Time, id: LinkId) {
        self.forget_dues(now, id);
        for key in self.parcels.keys() {
            if let Some(parcel) = self.parcels.get_mut(&key) {
                parcel.forget(id);
                self.ask_for_chunks(now, &key);
            }
        }
    }

    // ---- history -----------------------------------------------------------

    /// A message that was pulled as history and is too large for one frame.
    /// `awaited` says whether it was pulled from this neighbor.
    pub(crate) fn on_large_history(&mut self, now: Time, from: LinkId, large: Large, awaited: bool) {
        let key = (large.stream.clone(), large.manifest.sequence());

        if let Some(parcel) = self.parcels.get_mut(&key)
            && awaited
            && *parcel.manifest() == large.manifest
        {
            // Another neighbor goes on with what one began.
            parcel.note(from, large.supply, now);
            return;
        }
        if !awaited
            || self.parcels.get(&key).is_some()
            || !self.has_room_for(now, large.manifest.size(), true)
        {
            return self.stop(from, &key, large.supply);
        }
        let Large { hops, route, supply, manifest, .. } = large;
        let hops = hops.saturating_add(1);
        let mut parcel = Parcel::new(Manifestation { hops, route, manifest }, now);
        parcel.note(from, supply, now);
        // The signature is checked with the whole: nobody else gets any of it before.
        parcel.verified = true;
        self.parcels.insert(key, parcel);
        self.timers.set_by(Timer::Chunks, now + TICK);
    }
}
