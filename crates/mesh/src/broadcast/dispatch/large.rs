//! The receive path of a large message: a manifest, then chunks.
//!
//! Once complete, the message is an ordinary batch that is filtered, retained and delivered in order
//! (docs/protocol.md section 4.14).

use peerchannel_wire::{Chunk, ChunkId, Features, Large, Route, Sequence, StreamId, StreamRange};

use super::{Broadcast, recovery_parts};
use crate::broadcast::chunked::{ManifestMatch, Reassembled, decline_chunks, is_too_large};
use crate::broadcast::env::{BroadcastEvent, Env};
use crate::broadcast::repair::Advertised;
use crate::broadcast::stream::{Evidence, FollowError, Inbound, Loss};
use crate::broadcast::swarm::{Piece, turn_wait_max};
use crate::context::{Job, MessageId};
use crate::input::LinkId;
use crate::output::{GapReason, Output};
use crate::store::Proof;
use crate::time::Time;

impl Broadcast {
    pub(crate) fn on_large(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, large: Large) {
        let sequence = large.manifest.sequence();
        if large.manifest.is_swarmed()
            && let Some(message) = StreamRange::new(large.stream.clone(), sequence, sequence)
        {
            if large.manifest.is_keyed() {
                self.opt_in_for_value(env, now, &large.stream, sequence);
            }
            self.downloads.on_manifest(env.links, now, from, &Piece::whole(message));
            self.receive_manifest(env, now, from, large);
            self.fill_pipelines(env, now);
        } else {
            self.receive_manifest(env, now, from, large);
        }
    }

    /// Ends an opt-out from a stream, because every member keeps the latest values, and only one that follows the stream
    /// pulls chunks.
    fn opt_in_for_value(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId, sequence: Sequence) {
        let Some(inbound) = self.streams.get(stream) else { return };
        if inbound.was_skipped(sequence) && env.store.peek(stream, sequence).is_none() {
            self.fetch_skipped(env, now, stream, sequence);
        } else if inbound.is_suppressed() && self.streams.selection().includes(stream) {
            self.recovery.resume_streams(env, &mut recovery_parts!(self), now, std::slice::from_ref(stream));
        }
    }

    fn receive_manifest(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, large: Large) {
        let key = (large.stream.clone(), large.manifest.sequence());
        if key.0.origin == env.cx.me.node && key.0.epoch >= env.cx.me.epoch {
            return self.reject_manifest(env, now, from, &large);
        }
        if self.lacks_certificate(env, from, &key.0) {
            // The message is pulled like any missing one, until its publisher's certificate arrives.
            decline_chunks(env.cx, from, &key, large.supply);
            return self.recovery.note_source(
                env,
                &mut recovery_parts!(self),
                now,
                from,
                &key.0,
                Advertised::partial(key.1, key.1),
            );
        }
        if self.streams.request_age(env, from, &key.0) {
            return decline_chunks(env.cx, from, &key, large.supply);
        }
        let now_ms = env.cx.wall_ms(now);
        let baseline_known = self.baseline.is_known_in(&self.streams, &key.0);
        let inbound = match self.streams.follow(&key.0, Sequence::ZERO, Evidence::Received, now) {
            Ok(inbound) => inbound,
            Err(FollowError::Stale) => return self.reject_manifest(env, now, from, &large),
            Err(FollowError::Full) => return self.streams.refuse_stream(env.cx, now, &large.stream),
            Err(FollowError::Unselected) => return decline_chunks(env.cx, from, &key, large.supply),
        };
        inbound.record_copy(now, from, key.1, large.route);
        match self.chunks.match_manifest(now, from, &key, &large) {
            ManifestMatch::New => {}
            ManifestMatch::Conflicting => return self.reject_manifest(env, now, from, &large),
            ManifestMatch::Duplicate => {
                self.on_duplicate_manifest(env, now, from, &large);
                return self.chunks.request_chunks(env, now, &key);
            }
        }
        let disproves = inbound.is_disproved_by(key.1, large.manifest.published_ms(), now, now_ms);
        if (inbound.has(key.1) && !disproves) || inbound.is_verifying(key.1) {
            return self.reject_manifest(env, now, from, &large);
        }
        let next = baseline_known && key.1 == inbound.contiguous().next();
        if self.recovery.defer_until_dated(
            env,
            &mut recovery_parts!(self),
            now,
            from,
            (&key.0, key.1),
            large.manifest.published_ms(),
        ) {
            return decline_chunks(env.cx, from, &key, large.supply);
        }
        // Of a message that is too large, only the signature is verified and a placeholder is held back.
        let fits = if is_too_large(env.cx, &large.manifest) {
            next || self.streams.may_hold_gap(env.cx, &key.0)
        } else {
            self.reserve_memory(env, now, &large, next)
        };
        if !fits || !env.cx.jobs.has_capacity_for_origin(key.0.origin, large.manifest.encoded_len()) {
            decline_chunks(env.cx, from, &key, large.supply);
            self.recovery.detect_loss(env, &mut recovery_parts!(self), now, &key.0);
            return env.cx.overloaded("large messages");
        }
        let Some(inbound) = self.streams.get_mut(&key.0) else { return };
        inbound.begin_verifying(key.1, key.1, from);
        let manifest = large.manifest.clone();
        self.chunks.begin_live(env, now, from, large, inbound.sources());
        if !env.cx.config.origin_auth {
            return self.on_large_verified(env, now, from, &key, true);
        }
        let Some(signature) = manifest.signature().copied() else {
            self.chunks.drop_reassembly(&mut self.streams, &key);
            return env.cx.report_violation(from, "an unsigned batch in a mesh with origin authentication");
        };
        let transcript = manifest.transcript(&env.cx.me.mesh, &key.0);
        let signer = key.0.origin;
        let job = env.cx.jobs.add(Job::VerifyLarge { from, key, bytes: manifest.encoded_len() });
        env.cx.push_output(Output::Verify { job, signer, transcript, signature });
    }

    /// Handles the manifest of a message that was pulled as history. `awaited` is set if this node requested
    /// the message from the neighbor that sent the manifest.
    pub(crate) fn on_large_history(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        large: Large,
        awaited: bool,
    ) {
        let key = (large.stream.clone(), large.manifest.sequence());
        match awaited.then(|| self.chunks.match_manifest(now, from, &key, &large)) {
            // This neighbor continues a transfer that another one began.
            Some(ManifestMatch::Duplicate) => {}
            Some(ManifestMatch::New) if self.reserve_memory(env, now, &large, true) => {
                self.chunks.begin_history(env.cx, now, from, large);
            }
            _ => decline_chunks(env.cx, from, &key, large.supply),
        }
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
            self.chunks.drop_reassembly(&mut self.streams, key);
            env.cx.report_violation(from, "a batch with a bad signature");
            return self.recovery.detect_loss(env, &mut recovery_parts!(self), now, &key.0);
        }
        let Some(reassembly) = self.chunks.mark_verified(key) else { return };
        let (published_ms, refused, sources) =
            (reassembly.manifest().published_ms(), reassembly.is_refused(), reassembly.sources());
        let is_swarmed = reassembly.is_swarmed();
        let now_ms = env.cx.wall_ms(now);
        if self
            .streams
            .get(&key.0)
            .is_some_and(|inbound| inbound.is_disproved_by(key.1, published_ms, now, now_ms))
        {
            self.streams.roll_back(&key.0, (key.1, key.1), &sources);
        }
        if is_swarmed && let Some(inbound) = self.streams.get_mut(&key.0) {
            inbound.flow_mut().note_swarmed(key.1);
        }
        if refused {
            return self.reject_too_large(env, now, key);
        }
        // The chunks are on their way, so the repair of this message can end.
        self.recovery.detect_loss(env, &mut recovery_parts!(self), now, &key.0);
        self.chunks.request_chunks(env, now, key);
        if !is_swarmed {
            self.tree.forward_manifest(env, &mut self.chunks, now, key);
        } else if !self.downloads.is_offered(&key.0, key.1) {
            self.chunks.want_chunks(env, now, key);
        }
        self.finish_large(env, now, key);
        self.fill_pipelines(env, now);
    }

    pub(crate) fn on_chunk(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, chunk: Chunk) {
        let id = ChunkId::new(chunk.stream.clone(), chunk.sequence, chunk.index as usize);
        let Some(piece) = Piece::of_chunk(id) else { return };
        self.downloads.on_arrival(env.links, now, from, &piece);
        let links = env.links;
        let is_unwanted =
            |link, stream: &StreamId| !self.tree.forwards() || self.tree.is_unwanted_by(links, link, stream);
        if let Some((key, route)) =
            self.chunks.on_chunk(env, &mut self.streams, now, from, chunk, is_unwanted)
        {
            if route == Route::History {
                self.events.push_back(BroadcastEvent::HistoryChunk(key.0.clone()));
            } else if self.chunks.swarmed(&key.0, key.1).is_some() {
                self.offer_chunk(env, &piece);
            }
            self.finish_large(env, now, &key);
        }
        self.fill_pipelines(env, now);
    }

    /// Handles the chunk timer: advances the uploads, and retries or abandons stalled reassemblies.
    pub(crate) fn on_chunk_timeout(&mut self, env: &mut Env<'_>, now: Time) {
        self.chunks.poll_uploads(env, now);
        for key in self.chunks.in_progress() {
            self.skip_late(env, now, &key.0);
            let inbound = self.streams.get(&key.0).filter(|_| self.chunks.swarmed(&key.0, key.1).is_some());
            if inbound.is_some_and(|inbound| inbound.is_suppressed() || inbound.has(key.1)) {
                // This node has opted out or skipped the message, and would pull no further chunks.
                self.chunks.cancel_reassembly(env.cx, &mut self.streams, &key);
                continue;
            }
            // The chunks of a swarmed message wait for those of earlier messages, and for the turn of their stream.
            let mut since = inbound.map_or(Time::ZERO, Inbound::progress);
            if let Some(reassembly) = self.chunks.swarmed(&key.0, key.1)
                && self.downloads.is_offered(&key.0, key.1)
            {
                let latest = since.max(reassembly.progress()) + turn_wait_max(env.cx);
                since = since.max(self.downloads.last_delivery().min(latest));
            }
            if self.chunks.poll_reassembly(env, now, &key, since) {
                self.abandon(env, now, &key);
            }
        }
        self.fill_pipelines(env, now);
        self.chunks.schedule_poll(env.cx, now);
    }

    /// Passes a large message to the receive path of ordinary batches, once all of its chunks have arrived.
    fn finish_large(&mut self, env: &mut Env<'_>, now: Time, key: &MessageId) {
        let Some(Reassembled { flood, sources, forwarded_to }) =
            self.chunks.take_complete(env.cx, &mut self.streams, key)
        else {
            return;
        };
        if flood.route != Route::History {
            self.accept(env, now, flood, Proof::Signature, &sources, &forwarded_to);
        } else if let Some(from) = sources.first() {
            self.events.push_back(BroadcastEvent::HistoryBatch { link: *from, flood });
        }
    }

    /// Rejects a large message that exceeds the size limit. A gap is reported in its place, after the
    /// stream's earlier messages have been delivered.
    fn reject_too_large(&mut self, env: &mut Env<'_>, now: Time, key: &MessageId) {
        self.chunks.cancel_reassembly(env.cx, &mut self.streams, key);
        env.cx.overloaded("a message larger than is taken");
        self.streams.hold_too_large(&key.0, key.1);
        self.advance(env, now, &key.0);
    }

    /// Returns whether a new large message fits in memory. If necessary, first evicts a stalled reassembly to
    /// free memory.
    fn reserve_memory(&mut self, env: &mut Env<'_>, now: Time, large: &Large, is_next: bool) -> bool {
        if let Some(stalled) = self.chunks.evict_stalled(env.cx, &mut self.streams, now, large, is_next) {
            self.recovery.detect_loss(env, &mut recovery_parts!(self), now, &stalled.0);
        }
        self.chunks.has_capacity(env.cx, &self.streams, large, is_next)
    }

    /// Rejects the manifest of a large message that this node does not need. Asks the sender not to send the
    /// chunks, and counts the manifest as a duplicate.
    fn reject_manifest(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, large: &Large) {
        let key = (large.stream.clone(), large.manifest.sequence());
        decline_chunks(env.cx, from, &key, large.supply);
        self.on_duplicate_manifest(env, now, from, large);
    }

    fn on_duplicate_manifest(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, large: &Large) {
        let was_pulled = large.manifest.is_swarmed() && env.links.supports(from, Features::SWARM);
        if !was_pulled {
            self.tree.prune_on_duplicate(env, now, from, large.stream.origin, large.route);
        }
        self.recovery.count_duplicates(env, now, from, 1);
    }

    /// Abandons a reassembly that has timed out, and reports a gap if the message is next in order.
    fn abandon(&mut self, env: &mut Env<'_>, now: Time, key: &MessageId) {
        let next = self.streams.get(&key.0).is_some_and(|inbound| inbound.contiguous().next() == key.1);
        let is_live = self.chunks.is_receiving(&key.0, key.1);
        self.chunks.drop_reassembly(&mut self.streams, key);
        let is_followed = self.streams.selection().includes(&key.0);
        if next && is_live && is_followed && self.baseline.is_known_in(&self.streams, &key.0) {
            return self.give_up(env, now, &key.0, Loss { last: key.1, reason: GapReason::TimedOut });
        }
        self.recovery.detect_loss(env, &mut recovery_parts!(self), now, &key.0);
    }
}
