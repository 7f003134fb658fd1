//! The receive path of a batch: deduplication, signature verification, filtering, retention, forwarding and
//! delivery, in that order.
//!
//! A node may receive several copies of a batch. It accepts the first copy whose signature is valid, or
//! that comes from the publisher itself (docs/protocol.md section 4.3).

use std::borrow::Cow;
use std::sync::Arc;

use peerchannel_wire::{Batch, Features, Flood, NodeId, Route, Sequence, StreamId};

use super::{Broadcast, recovery_parts};
use crate::broadcast::baseline::{is_presumed_history, skip_if_history};
use crate::broadcast::chunked::is_sent_in_chunks;
use crate::broadcast::env::{BroadcastEvent, Env};
use crate::broadcast::stream::{
    BatchArrival, Evidence, FollowError, Inbound, Inserted, Loss, StreamTable, has_ended,
};
use crate::broadcast::swarm::Piece;
use crate::context::{Job, Moment, Timer};
use crate::input::LinkId;
use crate::membership::Certification;
use crate::output::{GapReason, Output};
use crate::store::{Proof, Retained};
use crate::time::{CLOCKS_DIFFER_MS, Time};

impl Broadcast {
    pub(crate) fn on_flood(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, flood: Flood) {
        if flood.batch.is_swarmed()
            && let Some(piece) = Piece::of_flood(&flood)
        {
            self.downloads.on_arrival(env.links, now, from, &piece);
            self.receive(env, now, from, flood);
            self.fill_pipelines(env, now);
        } else {
            self.receive(env, now, from, flood);
        }
    }

    fn receive(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, flood: Flood) {
        let (first, last) = (flood.batch.first(), flood.batch.last());
        let now_ms = env.cx.wall_ms(now);
        if flood.stream.origin == env.cx.me.node && flood.stream.epoch >= env.cx.me.epoch {
            return self.on_duplicate(env, now, from, &flood);
        }
        if self.lacks_certificate(env, from, &flood.stream) {
            return self.buffer_uncertified(env, now, from, flood);
        }
        if self.streams.request_age(env, from, &flood.stream) {
            return;
        }
        let inbound = match self.streams.follow(&flood.stream, Sequence::ZERO, Evidence::Received, now) {
            Ok(inbound) => inbound,
            Err(FollowError::Stale) => {
                self.events
                    .push_back(BroadcastEvent::StaleStream { link: from, stream: flood.stream.clone() });
                return self.on_duplicate(env, now, from, &flood);
            }
            Err(FollowError::Full) => return self.streams.refuse_stream(env.cx, now, &flood.stream),
            Err(FollowError::Unselected) => return,
        };
        inbound.record_copy(now, from, last, flood.route);
        if inbound.repair().is_some() && !flood.batch.is_swarmed() {
            self.recovery.on_awaited_batch(env, &mut recovery_parts!(self), now, from, &flood);
        }
        if self.recovery.defer_until_dated(
            env,
            &mut recovery_parts!(self),
            now,
            from,
            (&flood.stream, last),
            flood.batch.published_ms(),
        ) {
            return;
        }
        // Every member keeps the latest values, even if a position has overtaken them on the control lane.
        if flood.batch.keys().next().is_some()
            && self.streams.get(&flood.stream).is_some_and(|inbound| inbound.was_skipped(first))
            && env.store.peek(&flood.stream, first).is_none()
        {
            self.fetch_skipped(env, now, &flood.stream, first);
        }
        let Some(inbound) = self.streams.get_mut(&flood.stream) else { return };
        if inbound.has_all(first, last)
            && !inbound.is_disproved_by(first, flood.batch.published_ms(), now, now_ms)
        {
            return self.on_duplicate(env, now, from, &flood);
        }
        // A whole copy of a message that is being reassembled is accepted.
        let in_chunks = self.chunks.is_reassembling(&flood.stream, first);
        // A copy of a batch that is being verified counts as a source, but does not mark the batch as seen.
        if !in_chunks && inbound.add_verifying_source(first, from) {
            return self.on_duplicate(env, now, from, &flood);
        }
        if !env.cx.config.origin_auth {
            return self.accept(env, now, flood, Proof::Signature, &[from], &[]);
        }
        let Some(signature) = flood.batch.signature().copied() else {
            return env.cx.report_violation(from, "an unsigned batch in a mesh with origin authentication");
        };
        // A stream's first batch is verified, which exposes a faulty signer at once. Later batches must not
        // overtake one that is being verified.
        if inbound.is_proven()
            && !inbound.has_pending_verification()
            && can_rely_on_link(env, from, &flood)
            && !self.tree.would_push(env, now, &flood)
        {
            return self.accept(env, now, flood, Proof::Link, &[from], &[]);
        }
        if !env.cx.jobs.has_capacity_for_origin(flood.stream.origin, flood.batch.encoded().len()) {
            // The sender has the batch, so it is pulled when there is capacity.
            self.recovery.detect_loss(env, &mut recovery_parts!(self), now, &flood.stream);
            return env.cx.overloaded("verifications");
        }
        inbound.begin_verifying(first, last, from);
        let signer = flood.stream.origin;
        let transcript = flood.batch.transcript(&env.cx.me.mesh, &flood.stream);
        let job = env.cx.jobs.add(Job::VerifyBatch(flood));
        env.cx.push_output(Output::Verify { job, signer, transcript, signature });
    }

    pub(crate) fn on_batch_verified(&mut self, env: &mut Env<'_>, now: Time, flood: Flood, valid: bool) {
        let sources = self
            .streams
            .get_mut(&flood.stream)
            .and_then(|inbound| inbound.end_verifying(flood.batch.first()))
            .unwrap_or_default();
        if valid {
            let is_swarmed = flood.batch.is_swarmed();
            self.accept(env, now, flood, Proof::Signature, &sources, &[]);
            if is_swarmed {
                // The hold-back buffer may have room again.
                self.fill_pipelines(env, now);
            }
            return;
        }
        env.cx.stats.bad_signatures += 1;
        // Every node verifies before it forwards, so the sender of this copy is at fault. Copies from other
        // neighbors may be valid, and will be pulled.
        if let Some(from) = sources.first() {
            env.cx.report_violation(*from, "a batch with a bad signature");
        }
        self.recovery.detect_loss(env, &mut recovery_parts!(self), now, &flood.stream);
    }

    /// Stores, forwards and delivers an authenticated batch. `sources` are the neighbors that
    /// sent the batch. For a large message, `forwarded_to` are the neighbors to which this node has already
    /// forwarded the manifest.
    pub(super) fn accept(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        flood: Flood,
        proof: Proof,
        sources: &[LinkId],
        forwarded_to: &[LinkId],
    ) {
        let is_swarmed = flood.batch.is_swarmed();
        let Flood { stream, hops, route, batch } = flood;
        let hops = hops.saturating_add(1);
        let now_ms = env.cx.wall_ms(now);
        // The stream may have been evicted while the signature was being verified.
        match self.streams.follow(&stream, Sequence::ZERO, Evidence::Received, now) {
            Ok(inbound) if inbound.is_disproved_by(batch.first(), batch.published_ms(), now, now_ms) => {
                self.streams.roll_back(&stream, (batch.first(), batch.last()), sources);
            }
            Ok(inbound) if !inbound.has_all(batch.first(), batch.last()) => {
                let position = inbound.contiguous();
                inbound.flow_mut().note_arrived(now, &batch, position);
            }
            Err(FollowError::Full) => return self.streams.refuse_stream(env.cx, now, &stream),
            Ok(_) | Err(FollowError::Stale | FollowError::Unselected) => return,
        }
        self.chunks.supersede(env.cx, &mut self.streams, &stream, batch.first());
        self.recovery.update_reorder_delay(&self.streams, &stream, &batch, sources);
        self.recovery.detect_withholding(env, &mut recovery_parts!(self), now, &stream, &batch, sources);
        let keyed = batch.keys().next().is_some();
        // A swarmed value may have overtaken other values.
        if !(is_swarmed && keyed) {
            self.streams.skip_unsubscribed(&stream, batch.first());
        }
        // An earlier epoch of this node is relayed, but not delivered back to it.
        let is_history = stream.origin == env.cx.me.node
            || skip_if_history(env, &mut self.streams, &stream, &batch, sources);
        if !is_history && !self.streams.get(&stream).is_some_and(Inbound::has_waited) {
            self.order.note_batch(env, now, sources.first().copied(), &stream, &batch);
        }
        let is_deliverable = self.may_deliver(env, now, &stream);
        let arrival = BatchArrival { hops, sources, is_history, is_deliverable };
        let Inserted { fresh, barred, in_order } = self.streams.insert_batch(env, &stream, &batch, arrival);
        if fresh > 0
            && let Some(inbound) = self.streams.get_mut(&stream)
        {
            inbound.flow_mut().note_new_messages(now, &batch);
        }
        self.recovery.note_activity(env, now);
        if let Some(first) = sources.first().filter(|first| env.links.get(**first).is_some()) {
            if fresh > 0 {
                env.policy.note_first_copies(env.links, now, *first, fresh);
            }
            // Only a parent of an earlier release pushes swarmed batches.
            let pushes = |parent| !env.links.supports(parent, Features::SWARM);
            if !is_swarmed || self.tree.parent_on(stream.origin, route).is_some_and(pushes) {
                self.tree.note_first_copy(env, now, *first, stream.origin, route);
            }
        }
        let forwardable = if barred.is_empty() {
            Some(batch)
        } else {
            batch.withhold(|sequence| barred.contains(&sequence)).map(Arc::new)
        };
        let mut relayed = false;
        if let Some(batch) = forwardable {
            env.store.keep_with(&stream, Retained { batch: batch.clone(), hops, route }, proof);
            note_late_arrival(env, &self.streams, now, (&stream, &batch), sources);
            // A batch without new messages was forwarded before. Forwarding it again would make a batch with
            // a withheld body circulate for as long as that body is missing.
            if fresh > 0 {
                let have = if forwarded_to.is_empty() {
                    Cow::from(sources)
                } else {
                    [sources, forwarded_to].concat().into()
                };
                let flood = Flood { stream: stream.clone(), hops, route, batch };
                relayed = match proof {
                    _ if is_swarmed => self.offer_swarmed(env, now, &flood, &have),
                    Proof::Signature => {
                        self.tree.forward(env, &self.streams, &mut self.chunks, now, &flood, &have)
                            || !forwarded_to.is_empty()
                    }
                    Proof::Link => self.tree.announce_only(env, &self.streams, now, &flood, &have),
                };
            }
        }
        // On a shared tree, this node may have to relay the next message without notice.
        // A node that has opted out would not notice which swarmed batches have keys.
        let used = relayed || route != Route::OwnTree || (is_swarmed && keyed);
        let parent = if is_swarmed { self.suppressor_in_swarm(&stream) } else { None };
        let suppressors = if is_swarmed { parent.as_slice() } else { sources };
        // Keyed messages are pushed to all members, so they never count towards suppression.
        if fresh > 0
            && (used || !keyed)
            && self.tree.update_suppression(env, &mut self.streams, &stream, suppressors, used)
        {
            self.recovery.resume_streams(env, &mut recovery_parts!(self), now, std::slice::from_ref(&stream));
        }
        let Some(deliveries) = in_order else {
            self.advance(env, now, &stream);
            return self.skip_late(env, now, &stream);
        };
        env.cx.stats.delivered += fresh;
        env.cx.outputs.deliver(deliveries);
        self.acknowledge(now, &stream);
        self.recovery.detect_loss(env, &mut recovery_parts!(self), now, &stream);
        self.advance_followers(env, now, &stream);
    }

    /// Delivers the messages that are next in order, in a stream and in the later runs that wait for it.
    pub(super) fn advance(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        if self.deliver_next(env, now, stream) {
            self.advance_followers(env, now, stream);
        }
    }

    /// Delivers the streams that have waited for `stream`, and then those that have waited for them.
    pub(super) fn advance_followers(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        let mut followers = self.order.followers(stream);
        while let Some(follower) = followers.pop() {
            if self.order.is_waiting(&follower) && self.deliver_next(env, now, &follower) {
                followers.extend(self.order.followers(&follower));
            }
        }
    }

    /// Delivers a stream's messages that are next in order, acknowledges them, and checks for missing ones. Returns
    /// `false` if the stream must wait.
    pub(super) fn deliver_next(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) -> bool {
        if !self.may_deliver(env, now, stream) {
            return false;
        }
        if self.streams.deliver_ready(env.cx, stream) {
            self.acknowledge(now, stream);
        }
        self.recovery.detect_loss(env, &mut recovery_parts!(self), now, stream);
        true
    }

    /// Returns whether a stream waits neither for the baseline nor for an earlier run.
    fn may_deliver(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) -> bool {
        if !self.baseline.is_known_in(&self.streams, stream) {
            return false;
        }
        if !self.order.is_waiting(stream) {
            return true;
        }
        let awaited = self.order.awaited_by(stream);
        let is_released = self.order.poll(env, &self.streams, now, stream);
        for earlier in awaited {
            for asker in self.order.take_askers(&earlier) {
                self.answer_about_predecessor(env, now, asker, earlier.clone());
            }
        }
        if is_released {
            env.cx.timers.cancel(&Timer::Repair(stream.clone()));
        }
        match self.streams.get_mut(stream) {
            Some(inbound) if is_released => inbound.end_wait(),
            Some(inbound) => inbound.keep_waiting(now),
            None => {}
        }
        is_released
    }

    /// Reports the messages of a live feed as gaps that have delayed later ones for too long.
    pub(super) fn skip_late(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        if !self.baseline.is_known_in(&self.streams, stream) {
            return;
        }
        let inbound = self.streams.get_mut(stream).filter(|inbound| !inbound.is_suppressed());
        let Some(before) = inbound.and_then(|inbound| inbound.flow_mut().take_live_deadline(now)) else {
            return;
        };
        // Each round advances the position to a held message, or to `before`.
        while let Some(last) = self.streams.get(stream).and_then(|inbound| inbound.hole_before(before)) {
            self.give_up(env, now, stream, Loss { last, reason: GapReason::TimedOut });
        }
    }

    /// Reports lost messages as a gap, and continues the stream after them.
    pub(super) fn give_up(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId, loss: Loss) {
        let is_history = stream.origin == env.cx.me.node || is_presumed_history(env, &self.streams, stream);
        let Some(is_gap) = self.streams.skip_lost(env.cx, stream, loss, is_history) else { return };
        self.recovery.note_activity(env, now);
        // A gap is acknowledged like a delivery.
        self.acknowledge(now, stream);
        // Digests omit an ended stream of which nothing arrived.
        if is_gap
            && self.streams.get(stream).is_some_and(|inbound| inbound.is_dated() && !inbound.is_proven())
        {
            self.baseline.relay_timeline(env, &self.streams, now, stream);
        }
        self.advance(env, now, stream);
    }

    fn acknowledge(&mut self, now: Time, stream: &StreamId) {
        if self.streams.record_progress(now, stream) {
            self.events.push_back(BroadcastEvent::Advanced(stream.clone()));
        }
    }

    /// Counts a duplicate batch. Unless this node expected the duplicate, also prunes the sender's link from
    /// the broadcast tree.
    fn on_duplicate(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, flood: &Flood) {
        let was_asked_for = self.recovery.expects_duplicate(env.links, from);
        let was_pulled = flood.batch.is_swarmed() && env.links.supports(from, Features::SWARM);
        if !was_asked_for && !was_pulled && !self.tree.uses_fallback_push(env, now, flood) {
            self.tree.prune_on_duplicate(env, now, from, flood.stream.origin, flood.route);
        }
        self.recovery.count_duplicates(env, now, from, flood.batch.count());
    }

    /// Returns whether this node lacks an accepted certificate that allows `stream`. If it has not seen the
    /// publisher's certificate at all, also requests the publisher's member record, which contains it.
    pub(super) fn lacks_certificate(&mut self, env: &mut Env<'_>, link: LinkId, stream: &StreamId) -> bool {
        let (certification, origin) = (env.membership.certification(env.cx, stream), stream.origin);
        env.cx.stats.forbidden += u64::from(certification == Certification::Forbidden);
        if certification == Certification::Unknown {
            self.events.push_back(BroadcastEvent::UnknownPublisher { link, origin });
        }
        certification != Certification::Accepted
    }

    /// Buffers a batch until its publisher's certificate arrives.
    fn buffer_uncertified(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, flood: Flood) {
        if env.membership.certification(env.cx, &flood.stream) != Certification::Unknown {
            return;
        }
        if !self.uncertified.push(now, from, flood) {
            env.cx.overloaded("messages of members without a certificate");
        }
    }

    /// Processes the buffered batches of a publisher whose certificate was accepted.
    pub(crate) fn release_uncertified(&mut self, env: &mut Env<'_>, now: Time, origin: NodeId) {
        if self.uncertified.is_empty() || env.membership.members().get(origin).is_none() {
            return;
        }
        for (from, flood) in self.uncertified.take_from(origin) {
            // Digests recover batches that arrived on a link that has closed.
            if env.links.get(from).is_some() {
                self.on_flood(env, now, from, flood);
            }
        }
    }

    pub(crate) fn discard_uncertified(&mut self, origin: NodeId) {
        self.uncertified.take_from(origin);
    }
}

/// Returns whether a batch came directly from its publisher, and is of a kind that may be retained unverified.
fn can_rely_on_link(env: &Env<'_>, from: LinkId, Flood { stream, batch, .. }: &Flood) -> bool {
    // Other neighbors will pull a swarmed batch.
    let is_relayed = batch.is_swarmed() && env.links.flooding().any(|link| link.id != from);
    env.store.can_defer(batch)
        && !is_relayed
        && !is_sent_in_chunks(batch.payload_bytes())
        && env
            .links
            .get(from)
            .is_some_and(|link| link.peer == stream.origin && link.epoch == Some(stream.epoch))
}

/// Tells the store when a run's batch that is dated long ago arrived in the mesh. A cursor must not take it for an old one.
///
/// That time is unknown for a member that is still running, since a neighbor's timeline of its streams is not trusted.
fn note_late_arrival(
    env: &mut Env<'_>,
    streams: &StreamTable,
    now: Time,
    (stream, batch): (&StreamId, &Batch),
    sources: &[LinkId],
) {
    let now_ms = env.cx.wall_ms(now);
    if now_ms.saturating_sub(batch.published_ms()) <= CLOCKS_DIFFER_MS {
        return;
    }
    let link = sources.first().and_then(|id| env.links.get(*id));
    let is_from_call = link.is_some_and(|link| link.peer == stream.origin && !link.status.is_custodian());
    if is_from_call || has_ended(env.cx, env.membership, stream) {
        let arrived = streams.published_by(stream, batch.last()).unwrap_or(Moment::at(now));
        let age_ms = u64::try_from(Moment::at(now).since(arrived).as_millis()).unwrap_or(u64::MAX);
        env.store.note_arrival(stream, batch.published_ms(), now_ms.saturating_sub(age_ms));
    }
}
