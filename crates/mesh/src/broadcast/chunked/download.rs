//! The receiving side of the transfer of a large message: reassembly, chunk requests and timeouts.
//!
//! Once the message's manifest is verified, chunks are forwarded as they arrive (docs/protocol.md section
//! 4.14).

use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{
    Chunk, ChunkPull, ChunkSet, ChunksLater, ControlFrame, Extension, Features, Flood, Large, Manifest, Put,
    Route, Sequence, StreamId, StreamRange, Supply,
};

use super::ChunkTransfers;
use super::reassembly::{ChunkRequest, ManifestHeader, Reassembly};
use super::upload::{TICK, is_sent_in_chunks};
use crate::broadcast::env::Env;
use crate::broadcast::stream::{SERVE_TIMEOUT, Sources, StreamTable};
use crate::context::{Context, MessageId, Timer};
use crate::input::LinkId;
use crate::links::Link;
use crate::policy::Policy;
use crate::time::Time;

/// Minimum time for which this node waits for the next requested chunk from a neighbor before it asks another
/// neighbor (a guess). For comparison, a chunk takes about 100 ms on a slow link or path.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(1);

/// How a received manifest relates to the reassemblies in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ManifestMatch {
    /// The message is not being reassembled.
    New,
    /// The message is being reassembled from the same manifest.
    Duplicate,
    /// The received manifest differs from that of the reassembly in progress. Either one of the two is
    /// forged, or the publisher has signed two messages with the same sequence.
    Conflicting,
}

/// A large message of which all chunks have arrived.
#[derive(Debug)]
pub(crate) struct Reassembled {
    pub(crate) flood: Flood,
    /// The neighbors that have the message, the most recent sender first.
    pub(crate) sources: Vec<LinkId>,
    /// The neighbors to which the manifest was forwarded.
    pub(crate) forwarded_to: Vec<LinkId>,
}

impl ChunkTransfers {
    /// Compares a received manifest with that of the reassembly in progress. If the two are equal, adds the
    /// sending neighbor as a source of chunks.
    pub(crate) fn match_manifest(
        &mut self,
        now: Time,
        from: LinkId,
        key: &MessageId,
        large: &Large,
    ) -> ManifestMatch {
        let Some(reassembly) = self.reassemblies.get_mut(key) else { return ManifestMatch::New };
        if *reassembly.manifest() != large.manifest {
            return ManifestMatch::Conflicting;
        }
        reassembly.record_manifest(from, large.supply, now);
        ManifestMatch::Duplicate
    }

    /// Starts to reassemble a large message that is to be delivered live, rather than as history. `sources`
    /// holds each neighbor's position in the message's stream, and so shows which neighbors can send chunks.
    pub(crate) fn begin_live(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        large: Large,
        sources: &Sources,
    ) {
        let Large { stream, hops, route, supply, manifest } = large;
        let (key, hops) = ((stream, manifest.sequence()), hops.saturating_add(1));
        let mut reassembly = Reassembly::new(ManifestHeader { hops, route, manifest }, now);
        reassembly.refused = is_too_large(env.cx, reassembly.manifest());
        let by_origin = env.links.get(from).is_some_and(|link| link.peer == key.0.origin);
        reassembly.add_source(from, by_origin, now);
        reassembly.record_manifest(from, supply, now);
        for (other, has) in sources.iter() {
            if has >= key.1 && env.links.supports(other, Features::LARGE_MESSAGES) {
                reassembly.add_source(other, false, now);
            }
        }
        self.reassemblies.insert(key, reassembly);
        env.cx.timers.set_by(Timer::Chunks, now + TICK);
    }

    /// Starts the reassembly of a message that was pulled as history.
    pub(crate) fn begin_history(&mut self, cx: &mut Context, now: Time, from: LinkId, large: Large) {
        let Large { stream, hops, route, supply, manifest } = large;
        let (key, hops) = ((stream, manifest.sequence()), hops.saturating_add(1));
        let mut reassembly = Reassembly::new(ManifestHeader { hops, route, manifest }, now);
        reassembly.record_manifest(from, supply, now);
        // The signature is verified with the complete batch. No chunk of history is forwarded before that.
        reassembly.verified = true;
        self.reassemblies.insert(key, reassembly);
        cx.timers.set_by(Timer::Chunks, now + TICK);
    }

    /// Records that the signature of a large message's manifest is valid, and returns the reassembly of that
    /// message.
    pub(crate) fn mark_verified(&mut self, key: &MessageId) -> Option<&Reassembly> {
        let reassembly = self.reassemblies.get_mut(key)?;
        reassembly.verified = true;
        Some(reassembly)
    }

    /// Returns the reassembly of a large message, but only if this node may forward chunks before it has the
    /// whole message.
    pub(crate) fn forwardable(&self, policy: &Policy, key: &MessageId) -> Option<&Reassembly> {
        self.reassemblies.get(key).filter(|reassembly| may_forward(policy, key, reassembly))
    }

    /// Records the neighbors to which a manifest was forwarded.
    pub(crate) fn record_forwarded(&mut self, key: &MessageId, links: Vec<LinkId>) {
        if let Some(reassembly) = self.reassemblies.get_mut(key) {
            reassembly.forwarded_to.extend(links);
        }
    }

    /// Stores and forwards a chunk of a large message. If the chunk is new, returns the message's id and
    /// route. The callback `is_unwanted` returns whether a neighbor has opted out of a stream.
    pub(crate) fn on_chunk(
        &mut self,
        env: &mut Env<'_>,
        streams: &mut StreamTable,
        now: Time,
        from: LinkId,
        chunk: Chunk,
        is_unwanted: impl Fn(LinkId, &StreamId) -> bool,
    ) -> Option<(MessageId, Route)> {
        if !env.links.supports(from, Features::LARGE_MESSAGES) {
            env.cx.report_violation(from, "a chunk on a link without the feature");
            return None;
        }
        let Chunk { stream, sequence, index, data } = chunk;
        let (key, index) = ((stream, sequence), index as usize);
        // Ignore a chunk that arrives after its message was completed or abandoned.
        let reassembly = self.reassemblies.get_mut(&key).filter(|reassembly| !reassembly.refused)?;
        let first = !reassembly.has_begun();
        let (put, cancellations) = reassembly.put(from, index, &data, now);
        let (verified, route) = (reassembly.verified, reassembly.route);
        match put {
            Put::Wrong if reassembly.is_accountable(from) => {
                env.cx.report_violation(from, "a chunk that is no part of its message");
                return None;
            }
            Put::Wrong => {
                // The publisher gave this neighbor a different message with the same sequence.
                reassembly.remove_source(from);
                send_chunk_requests(env.cx, &key, vec![(from, ChunkSet::default())]);
                self.request_chunks(env, now, &key);
                return None;
            }
            Put::Had => return None,
            Put::New => {}
        }
        env.policy.note_copies(env.links, now, from, 0);
        send_chunk_requests(env.cx, &key, cancellations);
        if let Some(inbound) = streams.get_mut(&key.0) {
            inbound.record_chunk(now);
        }

        if verified {
            self.forward_chunk(env, now, &key, index, &data);
            if first {
                self.announce_large(env, now, &key, is_unwanted);
            }
        }
        self.request_chunks(env, now, &key);
        Some((key, route))
    }

    /// Announces a large message to the neighbors once its first chunk has arrived, if this node has a free
    /// upload slot. A neighbor that is queued at another source can then fetch the message from this node
    /// instead.
    fn announce_large(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        key: &MessageId,
        is_unwanted: impl Fn(LinkId, &StreamId) -> bool,
    ) {
        let Some(reassembly) = self.forwardable(env.policy, key) else {
            return;
        };
        let is_scheduled = is_sent_in_chunks(reassembly.manifest().size()) && !reassembly.is_swarmed();
        if !is_scheduled || !self.uploads.has_free_slot(key, now) {
            return;
        }
        let knows = |id: &LinkId| reassembly.has_source(*id) || reassembly.forwarded_to.contains(id);
        let lacking: Vec<LinkId> = env
            .links
            .flooding()
            .filter(|link| link.features.contains(Features::LARGE_MESSAGES) && link.peer != key.0.origin)
            .filter(|link| !is_unwanted(link.id, &key.0))
            .map(|link| link.id)
            .filter(|id| !knows(id))
            .collect();
        for id in lacking {
            let range = StreamRange::new(key.0.clone(), key.1, key.1);
            env.cx.send_control(id, ControlFrame::Announce(range.into_iter().collect()));
        }
    }

    /// Removes and returns a message if all of its chunks have arrived and its manifest is verified.
    pub(crate) fn take_complete(
        &mut self,
        cx: &mut Context,
        streams: &mut StreamTable,
        key: &MessageId,
    ) -> Option<Reassembled> {
        self.reassemblies
            .get(key)
            .filter(|reassembly| reassembly.missing().is_empty() && reassembly.verified)?;
        let mut reassembly = self.reassemblies.remove(key)?;
        let (hops, route) = (reassembly.hops, reassembly.route);
        let forwarded_to = std::mem::take(&mut reassembly.forwarded_to);
        if is_sent_in_chunks(reassembly.manifest().size()) {
            // This frees the senders' upload slots.
            send_chunk_requests(cx, key, reassembly.cancellations());
        }
        let (assembly, mut sources) = reassembly.into_parts();
        let batch = Arc::new(assembly.finish()?);
        if route != Route::History
            && let Some(inbound) = streams.get_mut(&key.0)
        {
            let senders = inbound.end_verifying(key.1).unwrap_or_default();
            let others: Vec<LinkId> = senders.into_iter().filter(|link| !sources.contains(link)).collect();
            sources.extend(others);
        }
        let flood = Flood { stream: key.0.clone(), hops: hops - 1, route, batch };
        Some(Reassembled { flood, sources, forwarded_to })
    }

    /// Requests the missing chunks of a message that are not assigned to a source.
    pub(crate) fn request_chunks(&mut self, env: &mut Env<'_>, now: Time, key: &MessageId) {
        // Until the manifest is verified, chunks come only from neighbors that pushed it.
        let Some(reassembly) = self.reassemblies.get_mut(key).filter(|reassembly| reassembly.verified) else {
            return;
        };
        let is_swarmed = reassembly.is_swarmed();
        let offers_chunks = |link: &Link| is_swarmed && link.features.contains(Features::SWARM);
        let has_swarm =
            env.links.flooding().any(|link| offers_chunks(link) && reassembly.has_source(link.id));
        if has_swarm && now.since(reassembly.progress) < CHUNK_TIMEOUT {
            return;
        }
        let others = env.links.flooding().filter(|link| !offers_chunks(link));
        let mut nearest: Vec<(Duration, LinkId)> = others.map(|link| (link.rtt, link.id)).collect();
        nearest.sort_unstable();
        let nearest: Vec<LinkId> = nearest.into_iter().map(|(_, id)| id).collect();
        let requests = reassembly.assign_shares(now, &nearest);
        send_chunk_requests(env.cx, key, requests);
    }

    /// Returns the reassembly of a message whose chunks the swarm delivers.
    pub(crate) fn swarmed(&self, stream: &StreamId, sequence: Sequence) -> Option<&Reassembly> {
        self.reassemblies.get(&(stream.clone(), sequence)).filter(|reassembly| reassembly.is_swarmed())
    }

    /// Asks the sources of a swarmed message to offer it.
    pub(crate) fn want_chunks(&mut self, env: &mut Env<'_>, now: Time, key: &MessageId) {
        let Some(reassembly) = self.reassemblies.get_mut(key) else { return };
        let Some(message) = StreamRange::new(key.0.clone(), key.1, key.1) else { return };
        reassembly.note_wanted(now);
        let want = Extension::Want(message);
        for source in reassembly.sources() {
            env.links.send_extension(env.cx, source, &want);
        }
    }

    /// Records that the neighbor `from` has advertised the messages in `range`. If this node is reassembling
    /// any of them, it may now request their chunks from that neighbor. `whole` is set if the neighbor has
    /// all chunks of the messages.
    pub(crate) fn note_source(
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
                reassembly.add_source(from, whole, now);
                self.request_chunks(env, now, &key);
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
            self.request_chunks(env, now, &key);
        }
    }

    /// Handles a neighbor's refusal to send the chunks of a large message that it no longer retains. If no
    /// other neighbor can send them, drops the message's reassembly and returns `true`.
    pub(crate) fn on_chunks_refused(
        &mut self,
        env: &mut Env<'_>,
        streams: &mut StreamTable,
        now: Time,
        from: LinkId,
        key: &MessageId,
    ) -> bool {
        let Some(reassembly) = self.reassemblies.get_mut(key) else { return false };
        reassembly.remove_source(from);
        let was_last = reassembly.has_no_source();
        if was_last {
            self.drop_reassembly(streams, key);
        } else {
            self.request_chunks(env, now, key);
        }
        was_last
    }

    /// Replaces the neighbors that failed to send a large message's chunks in time. Returns whether the
    /// reassembly has made no progress for the duration `Config::repair_limit`, counted from `since` at the earliest.
    pub(crate) fn poll_reassembly(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        key: &MessageId,
        since: Time,
    ) -> bool {
        let Some(reassembly) = self.reassemblies.get_mut(key) else { return false };
        if env.links.flooding().next().is_none() {
            // The limit counts only while there is a neighbor to request chunks from.
            reassembly.progress = now;
            return false;
        }
        if now.since(reassembly.progress.max(since)) >= env.cx.config.repair_limit {
            return true;
        }
        let timeout = |id| env.links.get(id).map_or(CHUNK_TIMEOUT, |link| CHUNK_TIMEOUT.max(link.rtt * 4));
        let cancellations = reassembly.time_out_sources(now, timeout);
        send_chunk_requests(env.cx, key, cancellations);
        let patience = SERVE_TIMEOUT.min(env.cx.config.repair_limit / 4);
        if reassembly.is_swarmed() && reassembly.unanswered_for(now) >= patience {
            self.want_chunks(env, now, key);
        }
        self.request_chunks(env, now, key);
        false
    }

    /// Sets the chunk timer if any transfer is in progress.
    pub(crate) fn schedule_poll(&self, cx: &mut Context, now: Time) {
        if !self.reassemblies.is_empty() || self.has_uploads() {
            cx.timers.set_by(Timer::Chunks, now + TICK);
        }
    }

    /// Handles a link that no longer carries messages. Cancels the uploads to that neighbor. The chunks that
    /// the neighbor still had to send are requested from other sources.
    pub(crate) fn reassign_chunks(&mut self, env: &mut Env<'_>, now: Time, id: LinkId) {
        self.cancel_uploads(env, now, id);
        for key in self.reassemblies.keys() {
            if let Some(reassembly) = self.reassemblies.get_mut(&key) {
                reassembly.remove_source(id);
                self.request_chunks(env, now, &key);
            }
        }
    }

    /// Cancels the reassembly of a message because the whole message has arrived in one frame. Neighbors
    /// without chunk support send it that way.
    pub(crate) fn supersede(
        &mut self,
        cx: &mut Context,
        streams: &mut StreamTable,
        stream: &StreamId,
        sequence: Sequence,
    ) {
        if self.is_receiving(stream, sequence) {
            self.cancel_reassembly(cx, streams, &(stream.clone(), sequence));
        }
    }

    /// Cancels the requests for a message's chunks, and drops its reassembly.
    pub(crate) fn cancel_reassembly(&mut self, cx: &mut Context, streams: &mut StreamTable, key: &MessageId) {
        let cancellations = self.reassemblies.get(key).map_or_default(Reassembly::cancellations);
        send_chunk_requests(cx, key, cancellations);
        self.drop_reassembly(streams, key);
    }

    /// Evicts the reassembly that has been stalled the longest, if a new large message would not fit in
    /// memory otherwise. Returns the id of the evicted message.
    pub(crate) fn evict_stalled(
        &mut self,
        cx: &Context,
        streams: &mut StreamTable,
        now: Time,
        large: &Large,
        is_next: bool,
    ) -> Option<MessageId> {
        let needed = bytes_needed(streams, large, is_next);
        let stalled = self.reassemblies.eviction_candidate(now, needed, cx.config.hold_back_bytes)?;
        self.drop_reassembly(streams, &stalled);
        Some(stalled)
    }

    /// Returns whether there is enough memory to start reassembling a large message. `is_next` is set if the
    /// message is the next one to be delivered in its stream.
    pub(crate) fn has_capacity(
        &self,
        cx: &Context,
        streams: &StreamTable,
        large: &Large,
        is_next: bool,
    ) -> bool {
        self.reserved_bytes() + bytes_needed(streams, large, is_next) <= cx.config.hold_back_bytes
    }

    /// Drops the reassembly of a large message, so that the message counts as missing again. The neighbors
    /// that are sending its chunks are not notified.
    pub(crate) fn drop_reassembly(&mut self, streams: &mut StreamTable, key: &MessageId) {
        let Some(reassembly) = self.reassemblies.remove(key) else { return };
        if reassembly.is_live()
            && let Some(inbound) = streams.get_mut(&key.0)
        {
            inbound.end_verifying(key.1);
        }
    }

    /// Returns whether a message is being reassembled, live or as history.
    pub(crate) fn is_reassembling(&self, stream: &StreamId, sequence: Sequence) -> bool {
        !self.reassemblies.is_empty() && self.reassemblies.get(&(stream.clone(), sequence)).is_some()
    }

    /// Returns whether a message is being reassembled for live delivery.
    pub(crate) fn is_receiving(&self, stream: &StreamId, sequence: Sequence) -> bool {
        !self.reassemblies.is_empty()
            && self.reassemblies.get(&(stream.clone(), sequence)).is_some_and(Reassembly::is_live)
    }

    /// Returns the messages that are being reassembled.
    pub(crate) fn in_progress(&self) -> Vec<MessageId> {
        self.reassemblies.keys()
    }

    /// Returns the messages of a range that are being reassembled.
    pub(crate) fn in_progress_within(&self, range: &StreamRange) -> Vec<MessageId> {
        if self.reassemblies.is_empty() { Vec::new() } else { self.reassemblies.within(range) }
    }

    /// Returns the bytes of memory that are reserved for the large messages being reassembled.
    pub(crate) fn reserved_bytes(&self) -> usize {
        self.reassemblies.bytes()
    }
}

/// Returns how many bytes must be available for this node to start reassembling a large message.
///
/// If the message is the next one to be delivered in its stream (`is_next`), the result is its size.
/// Otherwise it must share memory with the other out-of-order messages, so the result also includes all bytes
/// that are held back.
fn bytes_needed(streams: &StreamTable, large: &Large, is_next: bool) -> usize {
    large.manifest.size() + if is_next { 0 } else { streams.held_bytes() }
}

/// Returns whether this node may forward a large message's chunks before it has the whole message. It may not
/// if a propagation filter applies, because the filter needs the whole message first.
pub(super) fn may_forward(policy: &Policy, key: &MessageId, reassembly: &Reassembly) -> bool {
    reassembly.verified && reassembly.is_live() && !policy.filters_channel(&key.0.channel)
}

/// Asks a neighbor not to send the chunks of a large message. Has no effect if the neighbor's manifest stated
/// that it sends chunks only on request.
pub(crate) fn decline_chunks(cx: &mut Context, link: LinkId, key: &MessageId, supply: Supply) {
    if supply != Supply::Asked {
        send_chunk_requests(cx, key, vec![(link, ChunkSet::default())]);
    }
}

fn send_chunk_requests(cx: &mut Context, key: &MessageId, requests: Vec<ChunkRequest>) {
    for (link, chunks) in requests {
        let (stream, sequence) = key.clone();
        cx.send_control(link, ControlFrame::ChunkPull(ChunkPull { stream, sequence, chunks }));
    }
}

/// Returns whether a message exceeds the size that this node accepts.
pub(crate) fn is_too_large(cx: &Context, manifest: &Manifest) -> bool {
    manifest.size() > cx.config.hold_back_bytes
}
