//! The path of a decoded message, top to bottom: deduplicate, verify, filter, retain, forward, deliver.
//!
//! A batch is pushed on the links of its route, except those it came from. Each node accepts the first copy
//! whose signature verifies (docs/protocol.md section 4). A neighbor whose queue is not low gets an
//! announcement instead, and pulls.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{
    Batch, Body, DataFrame, Features, Flood, Large, NodeId, Route, Sequence, StreamId, StreamRange, Supply,
    Tree,
};

use super::chunked::upload::takes_turns;
use super::stream::baseline::Baseline;
use super::stream::inbound::{Held, Inbound};
use super::stream::table::{Evidence, Unfollowed};
use super::tree::state::TreeState;
use super::{Broadcast, BroadcastEvent, Env};
use crate::batched::Deliveries;
use crate::context::{Context, Job};
use crate::input::LinkId;
use crate::links::{Level, Link, Links};
use crate::output::{Delivery, DeliveryLane, Event, GapReason, Output};
use crate::policy::{FilterView, Origination, Verdict};
use crate::store::Retained;
use crate::time::Time;

/// Where every member is every other's neighbor, a newcomer is so after a few dials. Until then
/// what is published is passed on to it.
const NEWCOMER: Duration = Duration::from_secs(10);

/// What became of the messages of an accepted batch.
struct Intake {
    /// How many were new.
    fresh: u64,
    /// Those that the filter bars from being forwarded.
    barred: Vec<Sequence>,
    /// All of them, if they bypassed the hold-back.
    in_order: Option<Deliveries>,
}

impl Broadcast {
    pub(crate) fn on_flood(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, flood: Flood) {
        let (first, last) = (flood.batch.first(), flood.batch.last());
        let now_ms = env.cx.wall_ms(now);
        if flood.stream.origin == env.cx.me.node && flood.stream.epoch >= env.cx.me.epoch {
            return self.on_duplicate(env, now, from, &flood);
        }
        if self.is_unheard(env, from, flood.stream.origin) {
            return self.keep_unheard(env, now, from, flood);
        }
        let inbound = match self.streams.follow(&flood.stream, Sequence::ZERO, Evidence::Carried, now) {
            Ok(inbound) => inbound,
            Err(Unfollowed::Stale) => {
                self.events
                    .push_back(BroadcastEvent::StaleStream { link: from, stream: flood.stream.clone() });
                return self.on_duplicate(env, now, from, &flood);
            }
            Err(Unfollowed::Full) => return self.refuse_stream(env.cx, now, &flood.stream),
        };
        inbound.note_source(from, last);
        inbound.route = flood.route;
        inbound.heard = now;
        if inbound.flow.backlog.is_some() {
            self.compare_with_parent(env, now, from, &flood);
        }
        if self.defer_until_dated(env, now, from, (&flood.stream, last), flood.batch.published_ms()) {
            return;
        }
        let Some(inbound) = self.streams.get_mut(&flood.stream) else { return };
        if inbound.has_all(first, last)
            && !inbound.is_disproved_by(first, flood.batch.published_ms(), now, now_ms)
        {
            return self.on_duplicate(env, now, from, &flood);
        }
        // Of one that comes in chunks meanwhile the whole is welcome.
        let in_chunks =
            !self.reassemblies.is_empty() && self.reassemblies.get(&(flood.stream.clone(), first)).is_some();
        if let Some((_, sources)) = inbound.verifying.get_mut(&first).filter(|_| !in_chunks) {
            // Another copy of what is being verified: remembered as a source, not as seen.
            if !sources.contains(&from) {
                sources.push(from);
            }
            return self.on_duplicate(env, now, from, &flood);
        }
        if !env.cx.config.origin_auth {
            return self.accept(env, now, flood, &[from], &[]);
        }
        let Some(signature) = flood.batch.signature().copied() else {
            return env.cx.report_violation(from, "an unsigned batch in a mesh with origin authentication");
        };
        if !env.cx.jobs.has_room_of(flood.stream.origin, flood.batch.encoded().len()) {
            // Its sender has it: it is pulled when there is room.
            self.look_for_missing(env, now, &flood.stream);
            return env.cx.overloaded("verifications");
        }
        inbound.verifying.insert(first, (last, vec![from]));
        let signer = flood.stream.origin;
        let transcript = flood.batch.transcript(&env.cx.me.mesh, &flood.stream);
        let job = env.cx.jobs.add(Job::VerifyBatch(flood));
        env.cx.push_output(Output::Verify { job, signer, transcript, signature });
    }

    pub(crate) fn on_batch_verified(&mut self, env: &mut Env<'_>, now: Time, flood: Flood, valid: bool) {
        let sources = self
            .streams
            .get_mut(&flood.stream)
            .and_then(|inbound| inbound.verified(flood.batch.first()))
            .unwrap_or_default();
        if valid {
            return self.accept(env, now, flood, &sources, &[]);
        }
        env.cx.stats.bad_signatures += 1;
        // Every node verifies before it forwards, so the neighbor that sent this one is at
        // fault. Others sent a copy that may be good: it will be pulled.
        if let Some(from) = sources.first() {
            env.cx.report_violation(*from, "a batch with a bad signature");
        }
        self.look_for_missing(env, now, &flood.stream);
    }

    /// A batch that is authentic and brings something new. It came from `sources`, and is on its
    /// way to those who were `told` of it.
    pub(crate) fn accept(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        flood: Flood,
        sources: &[LinkId],
        told: &[LinkId],
    ) {
        let is_bulk = flood.is_bulk();
        let Flood { stream, hops, route, batch } = flood;
        let hops = hops.saturating_add(1);
        let now_ms = env.cx.wall_ms(now);
        // It may have made room for another while its signature was verified.
        match self.streams.follow(&stream, Sequence::ZERO, Evidence::Carried, now) {
            Ok(inbound) if inbound.is_disproved_by(batch.first(), batch.published_ms(), now, now_ms) => {
                inbound.take_back((batch.first(), batch.last()), sources);
                self.fingerprint = None;
            }
            Ok(inbound) if !inbound.has_all(batch.first(), batch.last()) => {
                inbound.flow.note_arrived(batch.last(), is_bulk);
            }
            Err(Unfollowed::Full) => return self.refuse_stream(env.cx, now, &stream),
            Ok(_) | Err(Unfollowed::Stale) => return,
        }
        if !self.reassemblies.is_empty() {
            self.supersede(env.cx, &(stream.clone(), batch.first()));
        }
        self.learn_reorder_delay(&stream, &batch, sources);
        self.learn_who_keeps_back(env, now, &stream, &batch, sources);
        self.skip_unsubscribed(&stream, batch.first());
        let Intake { fresh, barred, in_order } = self.take_in(env, &stream, &batch, hops, sources);
        if fresh > 0
            && let Some(inbound) = self.streams.get_mut(&stream)
        {
            inbound.flow.note(now, &batch);
        }
        self.note_activity(env, now);
        if let Some(first) = sources.first().filter(|first| env.links.get(**first).is_some()) {
            if fresh > 0 {
                env.policy.note_first_copies(env.links, now, *first, fresh);
            }
            if !self.is_striped(&stream, batch.first()) {
                self.note_first_copy(env, *first, stream.origin, route);
            }
        }
        let keyed = batch.keys().next().is_some();
        let passed_on = if barred.is_empty() {
            Some(batch)
        } else {
            batch.withhold(|sequence| barred.contains(&sequence)).map(Arc::new)
        };
        let mut waits = false;
        if let Some(batch) = passed_on {
            env.store.keep(&stream, Retained { batch: batch.clone(), hops, route });
            // What brought nothing new was passed on before: without this, copies of a batch
            // with a withheld body would circle for as long as that body is missing.
            if fresh > 0 {
                let have = if told.is_empty() { Cow::from(sources) } else { [sources, told].concat().into() };
                let flood = Flood { stream: stream.clone(), hops, route, batch };
                waits = self.forward_striped(env, now, &flood, &have)
                    || self.forward(env, now, &flood, &have)
                    || !told.is_empty();
            }
        }
        // On the tree of another it may be on the way of the next message, without a word before.
        let used = waits || route != Route::OwnTree;
        // Messages with a key come to everybody, whatever becomes of the others.
        if fresh > 0 && (used || !keyed) {
            self.judge_use(env, now, &stream, sources, used);
        }
        let Some(deliveries) = in_order else { return self.advance(env, now, &stream) };
        env.cx.stats.delivered += fresh;
        env.cx.outputs.deliver(deliveries);
        self.acknowledge(now, &stream);
        self.look_for_missing(env, now, &stream);
    }

    /// Takes the new messages of a batch: all at once if it can be delivered as it is, and otherwise one
    /// by one, through the filter and the hold-back.
    fn take_in(
        &mut self,
        env: &mut Env<'_>,
        stream: &StreamId,
        batch: &Arc<Batch>,
        hops: u32,
        sources: &[LinkId],
    ) -> Intake {
        let (mut fresh, mut barred) = (0, Vec::new());
        let asked = self.streams.get(stream).and_then(|i| i.repair.as_ref()).and_then(|r| r.asked);
        let repairing = asked.is_some_and(|asked| sources.contains(&asked));
        // An earlier epoch of this very node is relayed, not delivered back.
        let past = stream.origin == env.cx.me.node || self.take_as_history(env, stream, batch, sources);
        // Before the baseline is known nothing leaves the hold-back.
        let known = self.baseline == Baseline::Known;
        if known
            && !past
            && env.policy.passes_all(stream)
            && self.streams.get_mut(stream).is_some_and(|inbound| inbound.take_whole(batch))
        {
            let fresh = batch.count() as u64;
            env.cx.stats.payload_bytes_in += batch.payload_bytes() as u64;
            env.cx.stats.repairs += if repairing { fresh } else { 0 };
            let in_order = Some(Deliveries::new(stream.clone(), hops, batch.clone()));
            return Intake { fresh, barred, in_order };
        }
        // What comes in its turn is delivered in a moment.
        let mut turn = self.streams.get(stream).map(|inbound| inbound.contiguous.next());
        for (sequence, body) in batch.messages() {
            let Body::Payload(payload) = body else { continue };
            let room = env.cx.config.hold_back_bytes.saturating_sub(self.streams.held_bytes);
            let Some(inbound) = self.streams.get_mut(stream) else { break };
            let next = known && turn == Some(sequence);
            if next {
                turn = Some(sequence.next());
            }
            let had = inbound.has(sequence);
            // For one that came in pieces there was room before it was fetched.
            let fits = if batch.fits_frame() {
                inbound.may_hold(payload.len(), room)
            } else {
                payload.len() <= room
            };
            let key = batch.key(sequence).cloned().unwrap_or_default();
            let view = FilterView {
                channel: &stream.channel,
                origin: stream.origin,
                key: &key,
                payload,
                hops,
                origination: Origination::Remote,
            };
            // Also of what is not taken: the batch is retained and passed on as a whole.
            let verdict = env.policy.judge(&view);
            if !verdict.propagates() || (had && inbound.barred_through(sequence).is_some()) {
                barred.push(sequence);
            }
            if had {
                env.cx.stats.duplicates += 1;
                continue;
            }
            if !next && !fits {
                // The latest waits outside: it is pulled once the earlier ones are here.
                env.cx.overloaded("hold-back");
                continue;
            }
            if verdict != Verdict::LocalAndRemote {
                let (channel, node) = (stream.channel.as_str(), stream.origin);
                tracing::trace!(target: "peerchannel_mesh::flood", event = "message_filtered", channel, node = %node.short(), ?verdict, "filtered");
            }
            if !verdict.propagates() {
                inbound.bar(sequence);
            }
            let held = Held {
                key,
                payload: payload.clone(),
                hops,
                published_ms: batch.published_ms(),
                deliver: verdict.delivers() && !past && sequence > inbound.stood(),
                lost: None,
            };
            inbound.proven = true;
            inbound.seen = inbound.seen.max(sequence);
            let cost = held.cost();
            inbound.hold(sequence, held);
            self.streams.held_bytes += cost;
            env.cx.stats.payload_bytes_in += payload.len() as u64;
            env.cx.stats.repairs += u64::from(repairing);
            fresh += 1;
        }
        Intake { fresh, barred, in_order: None }
    }

    /// Delivers what is complete, acknowledges it to its origin, and looks for what is missing.
    pub(crate) fn advance(&mut self, env: &mut Env<'_>, now: Time, stream: &StreamId) {
        if self.baseline != Baseline::Known {
            return;
        }
        let mut moved = false;
        while let Some((sequence, held)) = self.streams.get_mut(stream).and_then(Inbound::pop_next) {
            moved = true;
            self.streams.held_bytes -= held.cost();
            if let Some(reason) = held.lost {
                self.lose(env.cx, stream, sequence, reason);
            }
            if held.deliver {
                env.cx.stats.delivered += 1;
                env.cx.push_output(Output::Deliver(Delivery {
                    stream: stream.clone(),
                    sequence,
                    lane: DeliveryLane::Reliable,
                    hops: held.hops,
                    published_ms: held.published_ms,
                    key: held.key,
                    payload: held.payload,
                    own: false,
                }));
            }
        }
        if moved {
            self.fingerprint = None;
            self.acknowledge(now, stream);
        }
        self.look_for_missing(env, now, stream);
    }

    /// A message that came in its turn and was not taken.
    fn lose(&mut self, cx: &mut Context, stream: &StreamId, sequence: Sequence, reason: GapReason) {
        if let Some(inbound) = self.streams.get_mut(stream) {
            inbound.whole_after = sequence;
        }
        cx.stats.gaps += 1;
        cx.emit(Event::Gap { stream: stream.clone(), first: sequence, last: sequence, reason });
    }

    pub(super) fn acknowledge(&mut self, now: Time, stream: &StreamId) {
        let Some(inbound) = self.streams.get_mut(stream) else { return };
        inbound.progress = now;
        // What only transient nodes hold is history to nobody.
        if self.custodian {
            inbound.checkpoint(now);
        }
        self.events.push_back(BroadcastEvent::Advanced(stream.clone()));
    }

    /// Pushes a batch to all neighbors that wait for it here, but not to those who have it. Tells
    /// whether there are any.
    pub(super) fn forward(&mut self, env: &mut Env<'_>, now: Time, flood: &Flood, have: &[LinkId]) -> bool {
        let (first, last) = (flood.batch.first(), flood.batch.last());
        let Some(messages) = StreamRange::new(flood.stream.clone(), first, last) else { return false };
        let (mut edges, mut others) = self.ways_on(env, now, messages, flood.route, have);
        let waits = !edges.is_empty();
        let fallback = self.needs_fallback_for(env, now, flood.stream.origin, flood.route);
        if self.goes_beside_tree(env, now, flood) {
            edges.extend(self.beside_tree(env, flood, &mut others));
        }
        self.omit_later_joiners(env, now, flood, &mut edges);
        for id in edges {
            self.push(env, now, id, flood);
        }
        // So far only this node has what it says itself.
        let is_first = flood.hops == 0 && flood.stream.origin == env.cx.me.node;
        if flood.route == Route::OwnTree || fallback || is_first {
            self.lazy_push(env, now, flood, others, fallback);
        }
        waits
    }

    /// The neighbors to which messages of a route go on from here, and the others, without those who
    /// have them.
    pub(super) fn ways_on(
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
            self.use_tree(env.cx, now, tree, messages);
        }
        let branch = tree.and_then(|tree| self.trees.get(&tree));
        env.links
            .flooding()
            .filter(|link| link.peer != origin && !have.contains(&link.id))
            .map(|link| link.id)
            .partition(|id| {
                env.links
                    .get(*id)
                    .is_some_and(|link| self.is_edge(env.cx, env.links, now, link, tree, branch))
            })
    }

    /// Whether messages of a tree are pushed to a neighbor.
    fn is_edge(
        &self,
        cx: &Context,
        links: &Links,
        now: Time,
        link: &Link,
        tree: Option<Tree>,
        branch: Option<&TreeState>,
    ) -> bool {
        let Some(tree) = tree.filter(|_| link.features.contains(Features::TREES)) else { return true };
        let probed = branch.filter(|branch| branch.round > 0 || branch.root == Some(cx.me.node));
        match (tree, probed) {
            // The origin, or somebody on the way, takes it for a tree that nobody knows here.
            (Tree::Own(origin), None) if links.up_to(origin).is_none() => true,
            (Tree::Own(_), _) => {
                // Without a probe the origin believes that everybody is its neighbor: not who came
                // just now, unless that one says so.
                let newcomer = probed.is_none() && now.since(link.since) < NEWCOMER;
                branch.is_some_and(|branch| branch.children.contains(&link.id))
                    || (newcomer && branch.is_none_or(|branch| !branch.declined.contains(&link.id)))
            }
            (Tree::Shared(_), None) => true,
            (Tree::Shared(_), Some(branch)) => {
                // A root that nobody follows is one by its own word alone.
                let followed = branch.root == Some(cx.me.node) && !branch.children.is_empty();
                let lost = branch.parent.is_none() && !followed;
                lost || branch.parent == Some(link.id) || branch.children.contains(&link.id)
            }
        }
    }

    /// Pushes a batch to a neighbor, or notes that it is to be announced.
    pub(super) fn push(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, flood: &Flood) {
        let (batch, hops) = (&flood.batch, flood.hops);
        let Some(link) = env.links.get(id) else { return };
        // All neighbors of an origin hold its messages for it, and all members the latest values.
        let sparable = hops > 0 && flood.route == Route::OwnTree && batch.keys().next().is_none();
        if sparable && self.peers.of(link).unwanted.contains(&flood.stream) {
            return self.spare(env, now, id, &flood.stream, (batch.first(), batch.last()));
        }
        let in_chunks =
            link.features.contains(Features::LARGE_MESSAGES) && takes_turns(batch.payload_bytes());
        if in_chunks && let Some(manifest) = batch.manifest() {
            let Flood { stream, hops, route, .. } = flood.clone();
            let manifest = manifest.clone();
            return self.push_large(
                env,
                now,
                id,
                Large { stream, hops, route, supply: Supply::Asked, manifest },
            );
        }
        // Own messages wait at the door while a queue is high, so the few accepted before that
        // was known still fit; those of others are announced instead.
        let level = if flood.is_bulk() { link.level.max(link.bulk) } else { link.level };
        let free = level == Level::Low || (hops == 0 && level == Level::High);
        if free && batch.fits_frame() {
            if hops > 0 {
                env.cx.stats.forwarded += batch.count() as u64;
            }
            env.cx.push_output(Output::Data { link: id, frame: DataFrame::Flood(flood.clone()) });
            return;
        }
        self.tell_of(
            env,
            now,
            id,
            StreamRange::new(flood.stream.clone(), batch.first(), batch.last()).as_slice(),
        );
    }

    /// A copy too many.
    fn on_duplicate(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, flood: &Flood) {
        let was_asked_for = env.links.get(from).is_some_and(|link| self.peers.of(link).copies_due > 0);
        let is_striped = self.is_striped(&flood.stream, flood.batch.first());
        if !was_asked_for && !is_striped && !self.goes_beside_tree(env, now, flood) {
            self.cut_after_copy(env, now, from, flood.stream.origin, flood.route);
        }
        self.count_copies(env, now, from, flood.batch.count());
    }

    pub(super) fn count_copies(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, count: usize) {
        let count = count as u64;
        env.cx.stats.duplicates += count;
        let Some(link) = env.links.get(from) else { return };
        let neighbor = self.peers.of_mut(link);
        neighbor.copies_due = neighbor.copies_due.saturating_sub(1);
        if neighbor.tried_out.take().is_some() {
            env.policy.note_test_passed(env.links, from);
        }
        env.policy.note_copies(env.links, now, from, count);
    }

    /// The neighbors to which a roll call goes on: those that get the messages of this origin and route
    /// from here.
    pub(crate) fn onward(
        &self,
        cx: &Context,
        links: &Links,
        now: Time,
        asker: Option<LinkId>,
        origin: NodeId,
        route: Route,
    ) -> Vec<LinkId> {
        let tree = route.tree(origin);
        let branch = tree.and_then(|tree| self.trees.get(&tree));
        let others = links.flooding().filter(|link| Some(link.id) != asker && link.peer != origin);
        others
            .filter(|link| link.features.contains(Features::RECEIPTS))
            .filter(|link| self.is_edge(cx, links, now, link, tree, branch))
            .map(|link| link.id)
            .collect()
    }
}
