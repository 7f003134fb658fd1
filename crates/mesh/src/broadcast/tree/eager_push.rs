//! Eager push, the part of Plumtree that forwards whole batches. This node sends a batch to each of its
//! neighbors in the batch's broadcast tree, except the neighbors from which it received the batch.
//!
//! If the send queue to a neighbor is above its low watermark, this node only announces the batch, and the
//! neighbor pulls it.

use std::time::Duration;

use peerchannel_wire::{DataFrame, Features, Flood, Large, NodeId, Route, StreamRange, Supply, Tree};

use super::Plumtree;
use super::state::TreeState;
use crate::broadcast::chunked::{ChunkTransfers, is_sent_in_chunks};
use crate::broadcast::env::Env;
use crate::broadcast::stream::{ENDED_STREAM_LIFETIME_CROWDED, StreamTable, has_ended, with_margin};
use crate::context::{Context, MessageId, Moment};
use crate::input::LinkId;
use crate::links::{Level, Link, Links};
use crate::output::Output;
use crate::time::Time;

/// Time for which this node forwards other publishers' messages to a new neighbor in a fully connected mesh.
///
/// In such a mesh, each publisher normally sends its messages directly to every member. But a joining node
/// needs a few dials to connect to every publisher, and would miss messages until then.
const NEWCOMER: Duration = Duration::from_secs(10);

impl Plumtree {
    /// Pushes a batch to the eager peers and announces it to lazy ones. Skips the neighbors in `have`, which
    /// already have the batch. Returns whether this node has any eager peer for the batch.
    pub(crate) fn forward(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        chunks: &mut ChunkTransfers,
        now: Time,
        flood: &Flood,
        have: &[LinkId],
    ) -> bool {
        let (first, last) = (flood.batch.first(), flood.batch.last());
        let Some(messages) = StreamRange::new(flood.stream.clone(), first, last) else { return false };
        let (mut eager, mut lazy) = self.partition_peers(env, now, messages, flood.route, have);
        let has_eager = !eager.is_empty();
        let fallback = self.needs_fallback_for(env, now, flood.stream.origin, flood.route);
        if self.uses_fallback_push(env, now, flood) {
            eager.extend(self.take_fallback_peers(env, flood, &mut lazy));
        }
        omit_those_without_position(env, streams, now, flood, &mut eager);
        for id in eager {
            self.eager_push(env, chunks, now, id, flood);
        }
        // So far, only this node has a batch that it has just published.
        let is_first = flood.hops == 0 && flood.stream.origin == env.cx.me.node;
        let is_direct = self.is_direct(env, now, flood);
        if is_first && is_direct {
            self.expect_acks(env, now, flood);
        }
        if (flood.route == Route::OwnTree && !is_direct) || fallback || is_first {
            self.lazy_push(env, streams, now, flood, lazy, fallback);
        }
        has_eager
    }

    /// Returns this node's eager peers for a swarmed batch. Those that will not pull it, because they lack the feature or
    /// have opted out, are treated as for any other batch, unless they are in `have`.
    pub(crate) fn forward_swarmed(
        &mut self,
        env: &mut Env<'_>,
        chunks: &mut ChunkTransfers,
        now: Time,
        flood: &Flood,
        have: &[LinkId],
    ) -> Vec<LinkId> {
        let (first, last) = (flood.batch.first(), flood.batch.last());
        let Some(messages) = StreamRange::new(flood.stream.clone(), first, last) else { return Vec::new() };
        let (eager, _) = self.partition_peers(env, now, messages, flood.route, &[]);
        for &id in eager.iter().filter(|id| !have.contains(id)) {
            if !env.links.supports(id, Features::SWARM) || self.is_unwanted_by(env.links, id, &flood.stream) {
                self.eager_push(env, chunks, now, id, flood);
            }
        }
        eager
    }

    /// Returns whether [`forward`](Self::forward) might push a batch that arrived from its publisher.
    pub(crate) fn would_push(&self, env: &Env<'_>, now: Time, flood: &Flood) -> bool {
        let origin = flood.stream.origin;
        let tree = flood.route.tree(origin);
        let state = tree.and_then(|tree| self.trees.get(&tree));
        let mut others =
            env.links.flooding().filter(|link| link.peer != origin && link.follows(&flood.stream));
        self.forwards()
            && (others.any(|link| is_edge(env.cx, env.links, now, link, tree, state))
                || self.needs_fallback_for(env, now, origin, flood.route))
    }

    /// Does what [`forward`](Self::forward) does, but sends announcements in place of the batch, whose signature
    /// has not been verified.
    pub(crate) fn announce_only(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        flood: &Flood,
        have: &[LinkId],
    ) -> bool {
        let (first, last) = (flood.batch.first(), flood.batch.last());
        let Some(messages) = StreamRange::new(flood.stream.clone(), first, last) else { return false };
        let (eager, lazy) = self.partition_peers(env, now, messages.clone(), flood.route, have);
        for id in &eager {
            self.queue_ihave(env, now, *id, std::slice::from_ref(&messages));
        }
        if flood.route == Route::OwnTree && !self.is_direct(env, now, flood) {
            self.lazy_push(env, streams, now, flood, lazy, false);
        }
        !eager.is_empty()
    }

    pub(crate) fn forward_manifest(
        &mut self,
        env: &mut Env<'_>,
        chunks: &mut ChunkTransfers,
        now: Time,
        key: &MessageId,
    ) {
        let Some(reassembly) = chunks.forwardable(env.policy, key) else {
            return;
        };
        let Some(messages) = StreamRange::new(key.0.clone(), key.1, key.1) else { return };
        let (hops, route, manifest) = (reassembly.hops(), reassembly.route(), reassembly.manifest().clone());
        let have = reassembly.sources();
        let (eager, _) = self.partition_peers(env, now, messages, route, &have);
        // A neighbor that has opted out of the stream gets an announcement once the message is complete.
        let takes = |link: &Link| {
            link.features.contains(Features::LARGE_MESSAGES)
                && !self.is_unwanted_by(env.links, link.id, &key.0)
        };
        let eager: Vec<LinkId> =
            eager.into_iter().filter(|id| env.links.get(*id).is_some_and(takes)).collect();
        for id in &eager {
            let (stream, manifest) = (key.0.clone(), manifest.clone());
            self.push_manifest(
                env,
                chunks,
                now,
                *id,
                Large { stream, hops, route, supply: Supply::Asked, manifest },
            );
        }
        chunks.record_forwarded(key, eager);
    }

    /// Divides the neighbors into two lists for some messages: those to push them to (eager peers), and the
    /// rest (lazy peers). Omits the neighbors in `have`, which already have the messages. Also records that
    /// the broadcast tree of `route` has carried the messages.
    fn partition_peers(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        messages: StreamRange,
        route: Route,
        have: &[LinkId],
    ) -> (Vec<LinkId>, Vec<LinkId>) {
        let origin = messages.stream().origin;
        let tree = route.tree(origin);
        if let Some(tree) = tree {
            self.note_tree_use(env.cx, now, tree, messages);
        }
        if !self.forwards() && origin != env.cx.me.node {
            return Default::default();
        }
        let state = tree.and_then(|tree| self.trees.get(&tree));
        env.links
            .flooding()
            .filter(|link| link.peer != origin && !have.contains(&link.id))
            .map(|link| link.id)
            .partition(|id| {
                env.links.get(*id).is_some_and(|link| is_edge(env.cx, env.links, now, link, tree, state))
            })
    }

    /// Returns the neighbors to which a roll call (a publisher's request for acknowledgements) is forwarded:
    /// the eager peers for this publisher and route.
    pub(crate) fn roll_call_peers(
        &self,
        cx: &Context,
        links: &Links,
        now: Time,
        asker: Option<LinkId>,
        origin: NodeId,
        route: Route,
    ) -> Vec<LinkId> {
        if !self.forwards() && origin != cx.me.node {
            return Vec::new();
        }
        let tree = route.tree(origin);
        let state = tree.and_then(|tree| self.trees.get(&tree));
        let others = links.flooding().filter(|link| Some(link.id) != asker && link.peer != origin);
        others
            .filter(|link| link.features.contains(Features::RECEIPTS))
            .filter(|link| is_edge(cx, links, now, link, tree, state))
            .map(|link| link.id)
            .collect()
    }

    /// Pushes a batch to a neighbor, or queues an announcement if the neighbor is congested or has opted out.
    pub(crate) fn eager_push(
        &mut self,
        env: &mut Env<'_>,
        chunks: &mut ChunkTransfers,
        now: Time,
        id: LinkId,
        flood: &Flood,
    ) {
        let (batch, hops) = (&flood.batch, flood.hops);
        let Some(link) = env.links.get(id) else { return };
        if !link.follows(&flood.stream) {
            env.cx.stats.spared += batch.count() as u64;
            return;
        }
        // Neighbors of a publisher retain its messages, and all members the latest values, so those are never
        // suppressed.
        let is_suppressible = hops > 0 && flood.route == Route::OwnTree && batch.keys().next().is_none();
        if is_suppressible && self.peers.of(link).unwanted.contains(&flood.stream) {
            return self.queue_position(env, now, id, &flood.stream, (batch.first(), batch.last()));
        }
        let in_chunks =
            link.features.contains(Features::LARGE_MESSAGES) && is_sent_in_chunks(batch.payload_bytes());
        if in_chunks && let Some(manifest) = batch.manifest() {
            let Flood { stream, hops, route, .. } = flood.clone();
            let manifest = manifest.clone();
            return self.push_manifest(
                env,
                chunks,
                now,
                id,
                Large { stream, hops, route, supply: Supply::Asked, manifest },
            );
        }
        // Local publishes are blocked while a queue is above its high watermark, so the few accepted before
        // that still fit. Relayed messages are announced instead.
        let level = if flood.is_bulk() { link.level.max(link.bulk) } else { link.level };
        let free = level == Level::Low || (hops == 0 && level == Level::High);
        if free && batch.fits_frame() {
            if hops > 0 {
                env.cx.stats.forwarded += batch.count() as u64;
            }
            env.membership.introduce(env.cx, id, flood);
            env.cx.push_output(Output::Data { link: id, frame: DataFrame::Flood(flood.clone()) });
            return;
        }
        self.queue_ihave(
            env,
            now,
            id,
            StreamRange::new(flood.stream.clone(), batch.first(), batch.last()).as_slice(),
        );
    }

    /// Sends a neighbor the manifest of a large message. The chunks follow without a request only if the link
    /// is part of the broadcast tree, so that no large payload is sent twice.
    fn push_manifest(
        &self,
        env: &mut Env<'_>,
        chunks: &mut ChunkTransfers,
        now: Time,
        id: LinkId,
        large: Large,
    ) {
        let state = large.route.tree(large.stream.origin).and_then(|tree| self.trees.get(&tree));
        let edge = state.is_some_and(|state| state.parent == Some(id) || state.children.contains(&id));
        chunks.send_manifest(env, now, id, large, edge);
    }
}

/// Returns whether the messages of a tree are pushed to a neighbor.
fn is_edge(
    cx: &Context,
    links: &Links,
    now: Time,
    link: &Link,
    tree: Option<Tree>,
    state: Option<&TreeState>,
) -> bool {
    let Some(tree) = tree.filter(|_| link.features.contains(Features::TREES)) else { return true };
    let probed = state.filter(|state| state.round > 0 || state.root == Some(cx.me.node));
    match (tree, probed) {
        // The publisher or a relay uses a tree that is unknown here, so flood.
        (Tree::Own(origin), None) if links.up_to(origin).is_none() => true,
        (Tree::Own(_), _) => {
            // Without a probe, the publisher assumes that every member is its neighbor. A newcomer may not be
            // yet, so it is pushed to unless it has pruned the link.
            let newcomer = probed.is_none() && now.since(link.since) < NEWCOMER;
            state.is_some_and(|state| state.children.contains(&link.id))
                || (newcomer && state.is_none_or(|state| !state.declined.contains(&link.id)))
        }
        (Tree::Shared(_), None) => true,
        (Tree::Shared(_), Some(state)) => {
            // A root without children has not been accepted by any other node.
            let followed = state.root == Some(cx.me.node) && !state.children.is_empty();
            let lost = state.parent.is_none() && !followed;
            lost || state.parent == Some(link.id) || state.children.contains(&link.id)
        }
    }
}

/// Removes from `links` the neighbors that joined after a batch was published, or that have forgotten streams of its age.
///
/// This matters when this node forwards an old batch that it has just recovered. A neighbor that joined later
/// should treat that batch as history. But if its baseline omitted the stream, it would deliver the batch as
/// new. One that has forgotten the stream would deliver it again.
fn omit_those_without_position(
    env: &Env<'_>,
    streams: &StreamTable,
    now: Time,
    flood: &Flood,
    links: &mut Vec<LinkId>,
) {
    let predates = |moment| flood.batch.last() <= streams.last_before(&flood.stream, moment);
    if !links.is_empty() && predates(Moment::at(now).minus(ENDED_STREAM_LIFETIME_CROWDED / 2)) {
        let is_ended = has_ended(env.cx, env.membership, &flood.stream);
        let lacks_position = |link: &Link| {
            let forgotten = link.status.forgotten().filter(|_| is_ended).map(|at| with_margin(now, at));
            link.status.joined().max(forgotten).is_some_and(predates)
        };
        links.retain(|id| !env.links.get(*id).is_some_and(lacks_position));
    }
}
