//! The methods of `Broadcast` that seed, offer and pull swarmed batches and chunks.

use peerchannel_wire::{ChunkId, Flood, Route, Sequence, StreamId, StreamRange};

use super::{Broadcast, recovery_parts};
use crate::broadcast::chunked::swarmed_manifest;
use crate::broadcast::env::Env;
use crate::broadcast::repair::Advertised;
use crate::broadcast::swarm::{Piece, offer, offer_retained, saves_power};
use crate::input::LinkId;
use crate::links::Link;
use crate::time::Time;

impl Broadcast {
    /// Returns whether a signed batch of one of this node's streams waits for a link with room.
    pub(crate) fn has_unseeded(&self, stream: &StreamId) -> bool {
        self.seeding.has_queued(stream)
    }

    /// Returns whether so many of this node's channels wait for a link that no other should sign a swarmed batch.
    pub(crate) fn is_seeding_full(&self, signing: usize) -> bool {
        self.seeding.is_full(signing)
    }

    /// Seeds a batch that this node has published and retained.
    pub(super) fn seed_own(&mut self, env: &mut Env<'_>, now: Time, flood: &Flood, required: Sequence) {
        env.cx.stats.batches_striped += 1;
        self.tree.forward_swarmed(env, &mut self.chunks, now, flood, &[]);
        self.seeding.add(now, flood, required);
        self.seeding.seed(env, &mut self.streams, now, &mut self.events);
    }

    /// Handles a neighbor's acknowledgement of this node's messages, which may make room for further seeds.
    pub(crate) fn on_own_acked(&mut self, env: &mut Env<'_>, now: Time, from: LinkId) {
        self.seeding.on_acknowledged(env.links, &self.streams, now, from, None);
        self.seeding.seed(env, &mut self.streams, now, &mut self.events);
    }

    pub(crate) fn on_have(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, batches: Vec<StreamRange>) {
        self.on_offers(env, now, from, batches.into_iter().map(Piece::whole));
    }

    pub(crate) fn on_have_chunks(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, ids: Vec<ChunkId>) {
        self.on_offers(env, now, from, ids.into_iter().filter_map(Piece::of_chunk));
    }

    fn on_offers(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, pieces: impl Iterator<Item = Piece>) {
        for piece in pieces {
            let stream = piece.batch.stream();
            if env.cx.is_own(stream) {
                self.seeding.on_acknowledged(env.links, &self.streams, now, from, Some(&piece));
            } else {
                let offered = Advertised::offered(piece.batch.first(), piece.batch.last());
                self.recovery.note_source(env, &mut recovery_parts!(self), now, from, stream, offered);
                self.downloads.on_offer(env, &self.streams, now, from, &piece);
            }
        }
        self.fill_pipelines(env, now);
    }

    pub(crate) fn on_pull_chunks(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, ids: Vec<ChunkId>) {
        self.chunks.on_pull_chunks(env, now, from, ids);
    }

    pub(crate) fn on_want(&self, env: &mut Env<'_>, from: LinkId, messages: &StreamRange) {
        if self.tree.forwards() || env.cx.is_own(messages.stream()) {
            offer_retained(env, &self.seeding, from, messages);
        }
    }

    /// Offers a newly accepted batch to the neighbors. Returns whether a neighbor depends on this node for it.
    pub(super) fn offer_swarmed(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        flood: &Flood,
        sources: &[LinkId],
    ) -> bool {
        let children = self.tree.forward_swarmed(env, &mut self.chunks, now, flood, sources);
        let Some(piece) = Piece::of_flood(flood) else { return !children.is_empty() };
        // The sources of a large message may have only some of its chunks.
        let holders = if swarmed_manifest(&flood.batch).is_some() { &[] } else { sources };
        let links = env.links;
        let uploads = self.uploads(env);
        let recipients = |link: &Link| {
            if link.peer == flood.stream.origin {
                return holders.contains(&link.id);
            }
            // A low-power or intermittent node offers it only to its children, which may have no other path.
            let is_served = (uploads && !saves_power(link)) || children.contains(&link.id);
            // A neighbor that has opted out would take an offer for a position, and skip the batch.
            is_served
                && !holders.contains(&link.id)
                && !self.tree.is_unwanted_by(links, link.id, &flood.stream)
        };
        // An offer of a filtered batch would keep a neighbor from pulling a complete copy.
        if flood.batch.is_complete() {
            offer(env, &self.downloads, &piece, recipients);
        }
        self.downloads.on_accepted(now, &piece.batch);
        !children.is_empty()
    }

    /// Offers a new chunk of a swarmed message to the neighbors, and acknowledges it to the publisher.
    pub(super) fn offer_chunk(&self, env: &mut Env<'_>, piece: &Piece) {
        let stream = piece.batch.stream();
        let is_forwardable =
            self.chunks.forwardable(env.policy, &(stream.clone(), piece.batch.first())).is_some();
        let uploads = is_forwardable && self.uploads(env);
        let links = env.links;
        let recipients = |link: &Link| {
            link.peer == stream.origin
                || (uploads && !saves_power(link) && !self.tree.is_unwanted_by(links, link.id, stream))
        };
        offer(env, &self.downloads, piece, recipients);
    }

    /// Returns whether this node shares in the upload of swarmed pieces.
    fn uploads(&self, env: &Env<'_>) -> bool {
        !env.cx.config.intermittent && self.streams.selection().has_all()
    }

    /// Returns the neighbor that a node tells when it opts out of a swarmed stream: its tree parent, which cannot opt out itself.
    pub(super) fn suppressor_in_swarm(&self, stream: &StreamId) -> Option<LinkId> {
        self.tree.parent_on(stream.origin, Route::OwnTree)
    }

    /// Handles the swarm's timer.
    pub(crate) fn check_swarm(&mut self, env: &mut Env<'_>, now: Time) {
        self.seeding.check_progress(env, &self.streams, now);
        self.downloads.check_progress(env, now);
        self.fill_pipelines(env, now);
    }

    pub(super) fn fill_pipelines(&mut self, env: &mut Env<'_>, now: Time) {
        self.seeding.seed(env, &mut self.streams, now, &mut self.events);
        self.downloads.pull(env, &self.streams, &self.chunks, &self.baseline, now);
    }
}
