//! The methods of `Broadcast` that seed, offer and pull swarmed batches.

use peerchannel_wire::{Flood, Route, Sequence, StreamId, StreamRange};

use super::{Broadcast, recovery_parts};
use crate::broadcast::env::Env;
use crate::broadcast::repair::Advertised;
use crate::broadcast::swarm::{offer, offer_retained, range_of};
use crate::input::LinkId;
use crate::time::Time;

impl Broadcast {
    /// Returns whether a signed batch of one of this node's streams waits for a link with room.
    pub(crate) fn has_unseeded(&self, stream: &StreamId) -> bool {
        self.seeding.has_queued(stream)
    }

    /// Seeds a batch that this node has published and retained.
    pub(super) fn seed_own(&mut self, env: &mut Env<'_>, now: Time, flood: &Flood, confirmed: Sequence) {
        let Some(batch) = range_of(flood) else { return };
        env.cx.stats.batches_striped += 1;
        self.tree.forward_swarmed(env, &mut self.chunks, now, flood, &[]);
        self.seeding.add(batch, confirmed);
        self.seeding.seed(env, &self.streams, now, &mut self.events);
    }

    /// Handles a neighbor's acknowledgement of this node's messages, which may make room for further seeds.
    pub(crate) fn on_own_acked(&mut self, env: &mut Env<'_>, now: Time, from: LinkId) {
        self.seeding.on_acknowledged(env.links, &self.streams, now, from, None);
        self.seeding.seed(env, &self.streams, now, &mut self.events);
    }

    pub(crate) fn on_have(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, batches: &[StreamRange]) {
        for batch in batches {
            if env.cx.is_own(batch.stream()) {
                self.seeding.on_acknowledged(env.links, &self.streams, now, from, Some(batch));
            } else {
                let offered = Advertised::offered(batch.first(), batch.last());
                self.recovery.note_source(
                    env,
                    &mut recovery_parts!(self),
                    now,
                    from,
                    batch.stream(),
                    offered,
                );
                self.downloads.on_offer(env, &self.streams, from, batch);
            }
        }
        self.fill_pipelines(env, now);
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
        let links = env.links;
        let has_opted_out = |link| self.tree.is_unwanted_by(links, link, &flood.stream);
        offer(env, &self.streams, &self.downloads, flood, sources, &children, has_opted_out);
        if let Some(batch) = range_of(flood) {
            self.downloads.on_accepted(&batch);
        }
        !children.is_empty()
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
        self.seeding.seed(env, &self.streams, now, &mut self.events);
        self.downloads.pull(env, &self.streams, &self.baseline, now);
    }
}
