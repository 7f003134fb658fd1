//! The receive path of a large message: a manifest, then chunks that are forwarded as they arrive.
//!
//! Once complete, it is an ordinary batch that is filtered, retained and delivered in order
//! (docs/protocol.md section 4.14). `upload` schedules the chunks sent to neighbors.

use std::time::Duration;

use peerchannel_wire::{
    Chunk, ChunkPull, ChunkSet, ChunksLater, ControlFrame, Features, Flood, Large, Put, Route, Sequence,
    StreamRange, Supply,
};

use super::reassembly::{Announcement, Ask, Reassembly};
use super::upload::{TICK, takes_turns};
use crate::broadcast::stream::baseline::Baseline;
use crate::broadcast::stream::inbound::Held;
use crate::broadcast::stream::table::{Evidence, Unfollowed};
use crate::broadcast::{Broadcast, BroadcastEvent, Env};
use crate::context::{Context, Job, MessageId, Timer};
use crate::input::LinkId;
use crate::links::Link;
use crate::output::{GapReason, Output};
use crate::policy::Policy;
use crate::time::Time;

/// A neighbor that was asked for chunks has this long at least to send the next: where a link is
/// slow, or the way to this node, it takes some 100 ms (a guess).
const PATIENCE: Duration = Duration::from_secs(1);

impl Broadcast {
    // ---- manifests ---------------------------------------------------------

    pub(crate) fn on_large(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, large: Large) {
        let key = (large.stream.clone(), large.manifest.sequence());

        if key.0.origin == env.cx.me.node && key.0.epoch >= env.cx.me.epoch {
            return self.not_wanted(env, now, from, &large);
        }
        if self.is_unheard(env, from, key.0.origin) {
            // Pulled like any missing message, until its origin has shown a certificate.
            self.stop(env.cx, from, &key, large.supply);
            return self.note_source(env, now, from, &key.0, (key.1, key.1), false);
        }
        let now_ms = env.cx.wall_ms(now);
        let inbound = match self.streams.follow(&key.0, Sequence::ZERO, Evidence::Carried, now) {
            Ok(inbound) => inbound,
            Err(Unfollowed::Stale) => return self.not_wanted(env, now, from, &large),
            Err(Unfollowed::Full) => return self.refuse_stream(env.cx, now, &large.stream),
        };
        inbound.note_source(from, key.1);
        inbound.route = large.route;
        inbound.heard = now;
        if let Some(reassembly) = self.reassemblies.get_mut(&key) {
            if *reassembly.manifest() != large.manifest {
                // One of the two is forged, or their origin says two things.
                return self.not_wanted(env, now, from, &large);
            }
            reassembly.note(from, large.supply, now);
            self.cut_after_copy(env, now, from, key.0.origin, large.route);
            self.count_copies(env, now, from, 1);
            return self.ask_for_chunks(env, now, &key);
        }
        let disproves = inbound.is_disproved_by(key.1, large.manifest.published_ms(), now, now_ms);
        if (inbound.has(key.1) && !disproves) || inbound.verifying.contains_key(&key.1) {
            return self.not_wanted(env, now, from, &large);
        }
        let next = self.baseline == Baseline::Known && key.1 == inbound.contiguous.next();
        if self.defer_until_dated(env, now, from, (&key.0, key.1), large.manifest.published_ms()) {
            return self.stop(env.cx, from, &key, large.supply);
        }
        // Of one that is too large only the signature is looked at.
        let refused = large.manifest.size() > env.cx.config.hold_back_bytes;
        let room = env.cx.config.hold_back_bytes.saturating_sub(self.streams.held_bytes);
        let fits = if refused {
            // It waits as a gap for its turn.
            next || self.streams.get(&key.0).is_some_and(|inbound| inbound.may_hold(0, room))
        } else {
            self.has_room_for(env, now, large.manifest.size(), next)
        };
        if !fits || !env.cx.jobs.has_room_of(key.0.origin, large.manifest.encoded_len()) {
            self.stop(env.cx, from, &key, large.supply);
            self.look_for_missing(env, now, &key.0);
            return env.cx.overloaded("large messages");
        }
        let Some(inbound) = self.streams.get_mut(&key.0) else { return };
        inbound.verifying.insert(key.1, (key.1, vec![from]));
        let others: Vec<LinkId> =
            inbound.sources.iter().filter(|(_, has)| *has >= key.1).map(|(id, _)| id).collect();
        let Large { hops, route, supply, manifest, .. } = large;
        let hops = hops.saturating_add(1);
        let mut reassembly = Reassembly::new(Announcement { hops, route, manifest: manifest.clone() }, now);
        reassembly.refused = refused;
        let by_origin = env.links.get(from).is_some_and(|link| link.peer == key.0.origin);
        reassembly.hear_of(from, by_origin, now);
        reassembly.note(from, supply, now);
        for other in others.into_iter().filter(|other| env.links.supports(*other, Features::LARGE_MESSAGES)) {
            reassembly.hear_of(other, false, now);
        }
        self.reassemblies.insert(key.clone(), reassembly);
        env.cx.timers.set_by(Timer::Chunks, now + TICK);
        if !env.cx.config.origin_auth {
            return self.on_large_verified(env, now, from, &key, true);
        }
        let Some(signature) = manifest.signature().copied() else {
            self.drop_reassembly(&key);
            return env.cx.report_violation(from, "an unsigned batch in a mesh with origin authentication");
        };
        let transcript = manifest.transcript(&env.cx.me.mesh, &key.0);
        let signer = key.0.origin;
        let job = env.cx.jobs.add(Job::VerifyLarge { from, key, bytes: manifest.encoded_len() });
        env.cx.push_output(Output::Verify { job, signer, transcript, signature });
    }

    pub(crate) fn on_large_verified(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        key: &MessageId,
        valid: bool,
    ) {
        if !valid {
            env.cx.stats.bad_signatures += 1;
            self.drop_reassembly(key);
            env.cx.report_violation(from, "a batch with a bad signature");
            return self.look_for_missing(env, now, &key.0);
        }
        let Some(reassembly) = self.reassemblies.get_mut(key) else { return };
        reassembly.verified = true;
        let (published_ms, refused, sources) =
            (reassembly.manifest().published_ms(), reassembly.refused, reassembly.sources());
        let now_ms = env.cx.wall_ms(now);
        if let Some(inbound) = self.streams.get_mut(&key.0)
            && inbound.is_disproved_by(key.1, published_ms, now, now_ms)
        {
            inbound.take_back((key.1, key.1), &sources);
            self.fingerprint = None;
        }
        if refused {
            return self.refuse_large(env, now, key);
        }
        // It is on its way: nobody else need be asked for it.
        self.look_for_missing(env, now, &key.0);
        self.ask_for_chunks(env, now, key);
        self.pass_on_manifest(env, now, key);
        self.finish_large(env, now, key);
    }

    /// More than this node takes: that is told in its turn.
    fn refuse_large(&mut self, env: &mut Env<'_>, now: Time, key: &MessageId) {
        let stops = self.reassemblies.get(key).map(Reassembly::stops).unwrap_or_default();
        self.tell_asks(env.cx, key, stops);
        self.drop_reassembly(key);
        env.cx.overloaded("a message larger than is taken");
        let Some(inbound) = self.streams.get_mut(&key.0) else { return };
        inbound.proven = true;
        // What is fetched for others is no loss to the application.
        let lost = (key.1 > inbound.stood()).then_some(GapReason::TooLarge);
        let held = Held { lost, ..Held::lost(GapReason::TooLarge) };
        self.streams.held_bytes += held.cost();
        if let Some(inbound) = self.streams.get_mut(&key.0) {
            inbound.hold(key.1, held);
        }
        self.advance(env, now, &key.0);
    }

    /// Whether memory for a message can be had: of one that stands still, if it must be.
    fn has_room_for(&mut self, env: &mut Env<'_>, now: Time, size: usize, next: bool) -> bool {
        let limit = env.cx.config.hold_back_bytes;
        // What comes after something that is missing waits for it, and shares the hold-back.
        let held = if next { 0 } else { self.streams.held_bytes };
        if let Some(still) = self.reassemblies.in_the_way(now, size + held, limit) {
            self.drop_reassembly(&still);
            self.look_for_missing(env, now, &still.0);
        }
        self.reassemblies.bytes() + size + held <= limit
    }

    /// A neighbor told of a message that this node does not want from it.
    fn not_wanted(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, large: &Large) {
        let key = (large.stream.clone(), large.manifest.sequence());
        self.stop(env.cx, from, &key, large.supply);
        self.cut_after_copy(env, now, from, large.stream.origin, large.route);
        self.count_copies(env, now, from, 1);
    }

    fn stop(&mut self, cx: &mut Context, link: LinkId, key: &MessageId, supply: Supply) {
        if supply != Supply::Asked {
            self.tell_asks(cx, key, vec![(link, ChunkSet::default())]);
        }
    }

    fn tell_asks(&mut self, cx: &mut Context, key: &MessageId, asks: Vec<Ask>) {
        for (link, chunks) in asks {
            let (stream, sequence) = key.clone();
            cx.send_control(link, ControlFrame::ChunkPull(ChunkPull { stream, sequence, chunks }));
        }
    }

    // ---- passing on --------------------------------------------------------

    /// Whether chunks go on before all are here. A propagation filter wants to see the message.
    pub(super) fn passes_on(&self, policy: &Policy, key: &MessageId, reassembly: &Reassembly) -> bool {
        reassembly.verified && reassembly.is_live() && !policy.filters_channel(&key.0.channel)
    }

    fn pass_on_manifest(&mut self, env: &mut Env<'_>, now: Time, key: &MessageId) {
        let Some(reassembly) =
            self.reassemblies.get(key).filter(|reassembly| self.passes_on(env.policy, key, reassembly))
        else {
            return;
        };
        let Some(messages) = StreamRange::new(key.0.clone(), key.1, key.1) else { return };
        let (hops, route, manifest) = (reassembly.hops, reassembly.route, reassembly.manifest().clone());
        let have = reassembly.sources();
        let (edges, _) = self.ways_on(env, now, messages, route, &have);
        // Who does without the stream is told of it when all is here.
        let takes = |link: &Link| {
            link.features.contains(Features::LARGE_MESSAGES) && !self.peers.of(link).unwanted.contains(&key.0)
        };
        let edges: Vec<LinkId> =
            edges.into_iter().filter(|id| env.links.get(*id).is_some_and(takes)).collect();
        for id in &edges {
            let (stream, manifest) = (key.0.clone(), manifest.clone());
            self.push_large(env, now, *id, Large { stream, hops, route, supply: Supply::Asked, manifest });
        }
        if let Some(reassembly) = self.reassemblies.get_mut(key) {
            reassembly.told.extend(edges);
        }
    }

    /// The first chunk is here: whoever waits for its turn elsewhere may have the message from
    /// this node, if it has time.
    fn announce_large(&mut self, env: &mut Env<'_>, now: Time, key: &MessageId) {
        let Some(reassembly) =
            self.reassemblies.get(key).filter(|reassembly| self.passes_on(env.policy, key, reassembly))
        else {
            return;
        };
        if !takes_turns(reassembly.manifest().size()) || !self.uploads.has_time(key, now) {
            return;
        }
        let knows = |id: &LinkId| reassembly.has_source(*id) || reassembly.told.contains(id);
        let lacking: Vec<LinkId> = env
            .links
            .flooding()
            .filter(|link| link.features.contains(Features::LARGE_MESSAGES) && link.peer != key.0.origin)
            .filter(|link| !self.peers.of(link).unwanted.contains(&key.0))
            .map(|link| link.id)
            .filter(|id| !knows(id))
            .collect();
        for id in lacking {
            let range = StreamRange::new(key.0.clone(), key.1, key.1);
            env.cx.send_control(id, ControlFrame::Announce(range.into_iter().collect()));
        }
    }

    // ---- chunks ------------------------------------------------------------

    pub(crate) fn on_chunk(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, chunk: Chunk) {
        if !env.links.supports(from, Features::LARGE_MESSAGES) {
            return env.cx.report_violation(from, "a chunk on a link without the feature");
        }
        let Chunk { stream, sequence, index, data } = chunk;
        let (key, index) = ((stream, sequence), index as usize);
        // One that comes late, after the message is complete or was given up.
        let Some(reassembly) = self.reassemblies.get_mut(&key).filter(|reassembly| !reassembly.refused)
        else {
            return;
        };
        let first = !reassembly.has_begun();
        let (put, stops) = reassembly.put(from, index, &data, now);
        let (verified, history) = (reassembly.verified, reassembly.route == Route::History);
        match put {
            Put::Wrong if reassembly.blames(from) => {
                return env.cx.report_violation(from, "a chunk that is no part of its message");
            }
            Put::Wrong => {
                // Its origin gave it another message of this number.
                reassembly.forget(from);
                self.tell_asks(env.cx, &key, vec![(from, ChunkSet::default())]);
                return self.ask_for_chunks(env, now, &key);
            }
            Put::Had => return,
            Put::New => {}
        }
        env.policy.note_copies(env.links, now, from, 0);
        self.tell_asks(env.cx, &key, stops);
        if let Some(inbound) = self.streams.get_mut(&key.0) {
            inbound.heard = now;
        }
        if history {
            self.events.push_back(BroadcastEvent::HistoryChunk(key.0.clone()));
        }
        if verified {
            self.pass_on_chunk(env, now, &key, index, &data);
            if first {
                self.announce_large(env, now, &key);
            }
        }
        self.ask_for_chunks(env, now, &key);
        self.finish_large(env, now, &key);
    }

    /// When all of it is here it is a batch as any other.
    fn finish_large(&mut self, env: &mut Env<'_>, now: Time, key: &MessageId) {
        let Some(reassembly) = self.reassemblies.get(key) else { return };
        if !reassembly.missing().is_empty() || !reassembly.verified {
            return;
        }
        let Some(reassembly) = self.reassemblies.remove(key) else { return };
        let (hops, route, told) = (reassembly.hops, reassembly.route, reassembly.told.clone());
        if takes_turns(reassembly.manifest().size()) {
            // They have time for others now.
            self.tell_asks(env.cx, key, reassembly.stops());
        }
        let (assembly, mut sources) = reassembly.into_parts();
        let Some(batch) = assembly.finish() else { return };
        let batch = std::sync::Arc::new(batch);
        if route == Route::History {
            let flood = Flood { stream: key.0.clone(), hops: hops - 1, route, batch };
            let Some(from) = sources.first() else { return };
            return self.events.push_back(BroadcastEvent::HistoryBatch { link: *from, flood });
        }
        if let Some(inbound) = self.streams.get_mut(&key.0) {
            let noted = inbound.verified(key.1).unwrap_or_default();
            let others: Vec<LinkId> = noted.into_iter().filter(|link| !sources.contains(link)).collect();
            sources.extend(others);
        }
        let flood = Flood { stream: key.0.clone(), hops: hops - 1, route, batch };
        self.accept(env, now, flood, &sources, &told);
    }

    /// Asks neighbors for what nobody is asked for.
    fn ask_for_chunks(&mut self, env: &mut Env<'_>, now: Time, key: &MessageId) {
        let mut nearest: Vec<(Duration, LinkId)> =
            env.links.flooding().map(|link| (link.rtt, link.id)).collect();
        nearest.sort_unstable();
        let nearest: Vec<LinkId> = nearest.into_iter().map(|(_, id)| id).collect();
        // Before that only who sent the manifest unasked has a word in it.
        let Some(reassembly) = self.reassemblies.get_mut(key).filter(|reassembly| reassembly.verified) else {
            return;
        };
        let asks = reassembly.next(now, &nearest);
        self.tell_asks(env.cx, key, asks);
    }

    /// A neighbor has shown that it has messages of a stream, or gets them.
    pub(in crate::broadcast) fn note_large_source(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        range: &StreamRange,
        whole: bool,
    ) {
        if self.reassemblies.is_empty() || !env.links.supports(from, Features::LARGE_MESSAGES) {
            return;
        }
        for key in self.reassemblies.within(range) {
            if let Some(reassembly) = self.reassemblies.get_mut(&key) {
                reassembly.hear_of(from, whole, now);
                self.ask_for_chunks(env, now, &key);
            }
        }
    }

    pub(crate) fn on_chunks_later(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, later: ChunksLater) {
        if !env.links.supports(from, Features::LARGE_MESSAGES) {
            return env.cx.report_violation(from, "chunks put off on a link without the feature");
        }
        let key = (later.stream, later.sequence);
        if let Some(reassembly) = self.reassemblies.get_mut(&key) {
            reassembly.postpone(from);
            self.ask_for_chunks(env, now, &key);
        }
    }

    // ---- time and losses ---------------------------------------------------

    /// Looks after all large messages that are on their way, here or from here.
    pub(crate) fn tend_chunks(&mut self, env: &mut Env<'_>, now: Time) {
        self.tend_uploads(env, now);
        let alone = env.links.flooding().next().is_none();
        for key in self.reassemblies.keys() {
            let Some(reassembly) = self.reassemblies.get_mut(&key) else { continue };
            if alone {
                // Nobody can be asked: the limit counts from when somebody can.
                reassembly.progress = now;
                continue;
            }
            if now.since(reassembly.progress) >= env.cx.config.repair_limit {
                self.abandon(env, now, &key);
                continue;
            }
            let patience = |id| env.links.get(id).map_or(PATIENCE, |link| PATIENCE.max(link.rtt * 4));
            let stops = reassembly.give_up_silent(now, patience);
            self.tell_asks(env.cx, &key, stops);
            self.ask_for_chunks(env, now, &key);
        }
        if !self.reassemblies.is_empty() || self.has_uploads() {
            env.cx.timers.set_by(Timer::Chunks, now + TICK);
        }
    }

    /// Nobody sends the rest of a message.
    fn abandon(&mut self, env: &mut Env<'_>, now: Time, key: &MessageId) {
        let next = self.streams.get(&key.0).is_some_and(|inbound| inbound.contiguous.next() == key.1);
        let history = self.reassemblies.get(key).is_some_and(|reassembly| !reassembly.is_live());
        self.drop_reassembly(key);
        if next && !history && self.baseline == Baseline::Known {
            return self.give_up(env, now, &key.0, key.1, GapReason::TimedOut);
        }
        self.look_for_missing(env, now, &key.0);
    }

    fn drop_reassembly(&mut self, key: &MessageId) {
        let Some(reassembly) = self.reassemblies.remove(key) else { return };
        if reassembly.is_live()
            && let Some(inbound) = self.streams.get_mut(&key.0)
        {
            inbound.verified(key.1);
        }
    }

    /// The whole message came in one frame, from a neighbor that knows no chunks.
    pub(in crate::broadcast) fn supersede(&mut self, cx: &mut Context, key: &MessageId) {
        if let Some(reassembly) = self.reassemblies.get(key).filter(|reassembly| reassembly.is_live()) {
            let stops = reassembly.stops();
            self.tell_asks(cx, key, stops);
            self.drop_reassembly(key);
        }
    }

    /// A neighbor does not retain a message any more.
    pub(in crate::broadcast) fn refused_chunks(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        range: &StreamRange,
    ) {
        if self.reassemblies.is_empty() {
            return;
        }
        for key in self.reassemblies.within(range) {
            let Some(reassembly) = self.reassemblies.get_mut(&key) else { continue };
            reassembly.forget(from);
            if reassembly.is_nowhere() {
                // Whoever else has it is looked for as for any missing message.
                self.drop_reassembly(&key);
                self.look_for_missing(env, now, &key.0);
            } else {
                self.ask_for_chunks(env, now, &key);
            }
        }
    }

    /// A link carries nothing more: others are asked for what it was to send.
    pub(crate) fn lose_chunks(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        self.forget_uploads(env, now, id);
        for key in self.reassemblies.keys() {
            if let Some(reassembly) = self.reassemblies.get_mut(&key) {
                reassembly.forget(id);
                self.ask_for_chunks(env, now, &key);
            }
        }
    }

    // ---- history -----------------------------------------------------------

    /// A message that was pulled as history and is too large for one frame.
    /// `awaited` says whether it was pulled from this neighbor.
    pub(crate) fn on_large_history(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        large: Large,
        awaited: bool,
    ) {
        let key = (large.stream.clone(), large.manifest.sequence());

        if let Some(reassembly) = self.reassemblies.get_mut(&key)
            && awaited
            && *reassembly.manifest() == large.manifest
        {
            // Another neighbor goes on with what one began.
            reassembly.note(from, large.supply, now);
            return;
        }
        if !awaited
            || self.reassemblies.get(&key).is_some()
            || !self.has_room_for(env, now, large.manifest.size(), true)
        {
            return self.stop(env.cx, from, &key, large.supply);
        }
        let Large { hops, route, supply, manifest, .. } = large;
        let hops = hops.saturating_add(1);
        let mut reassembly = Reassembly::new(Announcement { hops, route, manifest }, now);
        reassembly.note(from, supply, now);
        // The signature is checked with the whole: nobody else gets any of it before.
        reassembly.verified = true;
        self.reassemblies.insert(key, reassembly);
        env.cx.timers.set_by(Timer::Chunks, now + TICK);
    }
}
