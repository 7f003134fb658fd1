//! Striping of batches. A publisher sends each striped batch to only one neighbor, which forwards it to the
//! others.
//!
//! Without striping, the publisher in a mesh of n members would upload n - 1 copies of the stream. With
//! striping, each of the other members uploads less than one copy. This is SplitStream (Castro et al., SOSP
//! 2003) with trees of depth two.
//!
//! The publisher sends all neighbors a notice that names the forwarder of each batch, so that they do not
//! pull the batch while it is in flight. `publish::striping` decides when to stripe (docs/protocol.md section
//! 4.17).

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::limits::POSITIONS_MAX;
use peerchannel_wire::{
    ChannelName, ControlFrame, Extension, Features, Flood, NodeId, Sequence, StreamId, StreamRange,
};

use crate::broadcast::chunked::ChunkTransfers;
use crate::broadcast::env::Env;
use crate::broadcast::stream::{PULL_TIMEOUT_MIN, StreamTable};
use crate::broadcast::tree::Plumtree;
use crate::context::{Depth, Timer};
use crate::input::LinkId;
use crate::links::{Link, Links, PerLink};
use crate::time::Time;

/// Time for which this node waits for a striped batch from the neighbor that should forward it. The value is
/// twice the time that a batch takes at the minimum rate.
pub(crate) const STRIPE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for which this node distrusts a neighbor that failed to forward a striped batch in time (a guess).
/// During this time, the node pulls the batches assigned to that neighbor instead of waiting for them.
const DISTRUST: Duration = Duration::from_secs(60);

/// Maximum number of stripe notices that this node stores per publisher. A notice names the neighbor that
/// forwards a striped batch. The value covers four seconds at the highest batch rate.
const NOTICES_MAX: usize = 4096;

/// The stripe notices received from one neighbor. Each notice names the node that forwards one of that
/// neighbor's striped batches.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    /// The publisher's notices of striped batches, keyed by each batch's channel and last sequence.
    stripes: BTreeMap<(ChannelName, Sequence), Stripe>,
    /// The neighbors that failed to forward a striped batch in time, each with the time of the failure.
    /// Entries expire after [`DISTRUST`].
    timed_out: BTreeMap<LinkId, Time>,
}

#[derive(Debug, Clone, Copy)]
struct Stripe {
    first: Sequence,
    last: Sequence,
    /// The link on which this node expects the striped batch. Cleared when that link times out.
    from: Option<LinkId>,
    role: Role,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// This node must forward the striped batch to the publisher's other neighbors.
    Forward,
    /// Another neighbor of the publisher forwards the striped batch to this node.
    Receive,
    /// The publisher sent these batches directly to this node, without striping them. They have not arrived
    /// yet, because the notice of a later striped batch overtook them in the publisher's send queue.
    Direct,
}

impl Stripe {
    fn awaited_on(&self, links: &Links) -> Option<LinkId> {
        self.from.filter(|from| links.get(*from).is_some_and(Link::is_present))
    }
}

impl Notices {
    fn of(&self, channel: &ChannelName, from: Sequence) -> impl Iterator<Item = &Stripe> {
        let later = self.stripes.range((channel.clone(), from)..);
        later.take_while(move |((other, _), _)| other == channel).map(|(_, stripe)| stripe)
    }

    fn find(&self, channel: &ChannelName, sequence: Sequence) -> Option<Stripe> {
        self.of(channel, sequence).next().copied().filter(|stripe| stripe.first <= sequence)
    }

    /// Stores a notice that names the forwarder of a striped batch. Also drops the channel's notices that are
    /// no longer needed, because this node has all messages up to `contiguous`.
    fn add(&mut self, channel: &ChannelName, stripe: Stripe, contiguous: Sequence) {
        let done = (channel.clone(), Sequence::ZERO)..=(channel.clone(), contiguous);
        self.stripes.extract_if(done, |_, _| true).for_each(drop);
        if self.stripes.len() >= NOTICES_MAX {
            // Ordinary repair finds these batches.
            self.stripes.clear();
        }
        self.stripes.insert((channel.clone(), stripe.last), stripe);
    }

    fn time_out(&mut self, now: Time, link: LinkId) {
        self.stripes.values_mut().for_each(|stripe| stripe.from = stripe.from.filter(|from| *from != link));
        self.timed_out.retain(|_, at| now.since(*at) < DISTRUST);
        self.timed_out.insert(link, now);
    }

    fn trusts(&self, now: Time, link: LinkId) -> bool {
        self.timed_out.get(&link).is_none_or(|at| now.since(*at) >= DISTRUST)
    }

    /// Returns the subranges of `range` that this node expects as stripes on the link `from`.
    fn awaited_from(&self, from: LinkId, range: &StreamRange) -> impl Iterator<Item = (Sequence, Sequence)> {
        let stripes =
            self.of(&range.stream().channel, range.first()).take_while(|stripe| stripe.first <= range.last());
        let owed = stripes.filter(move |stripe| stripe.from == Some(from));
        owed.map(|stripe| (stripe.first.max(range.first()), stripe.last.min(range.last())))
    }

    /// Returns the parts of a range of missing messages that this node must pull. The other parts are striped
    /// batches that it still expects from their forwarders.
    fn unawaited(
        &self,
        links: &Links,
        channel: &ChannelName,
        (mut first, last): (Sequence, Sequence),
    ) -> Vec<(Sequence, Sequence)> {
        let mut rest = Vec::new();
        for stripe in self.of(channel, first).take_while(|stripe| stripe.first <= last) {
            if stripe.awaited_on(links).is_some() {
                rest.extend((first < stripe.first).then(|| (first, stripe.first.previous())));
                first = stripe.last.next();
            }
        }
        rest.extend((first <= last).then_some((first, last)));
        rest
    }
}

/// The other broadcast state that [`Striping`] borrows to send batches.
pub(crate) struct StripingParts<'a> {
    pub(crate) streams: &'a mut StreamTable,
    pub(crate) chunks: &'a mut ChunkTransfers,
    pub(crate) tree: &'a mut Plumtree,
}

/// The state for receiving and forwarding striped batches. For each publishing neighbor, it records which
/// node forwards each batch.
#[derive(Debug, Default)]
pub(crate) struct Striping {
    notices: PerLink<Notices>,
}

/// Returns whether a stripe notice came from the publisher of its stream. Reports a violation if it did not.
pub(crate) fn verify_sender(env: &mut Env<'_>, from: LinkId, stream: &StreamId) -> bool {
    let Some(link) = env.links.get(from) else { return false };
    if link.peer != stream.origin {
        env.cx.report_violation(from, "a stripe of another publisher's stream");
    }
    link.peer == stream.origin
}

impl Striping {
    /// Handles a stripe notice, which names the forwarder of a batch. If the batch or its announcement
    /// arrived before the notice, forwards or pulls the batch now.
    pub(crate) fn on_notice(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut StripingParts<'_>,
        now: Time,
        from: LinkId,
        messages: StreamRange,
        forwarder: NodeId,
    ) {
        let (stream, first, last) = (messages.stream().clone(), messages.first(), messages.last());
        let Some(link) = env.links.get(from) else { return };
        let Some(inbound) = parts.streams.get_mut(&stream).filter(|_| link.epoch == Some(stream.epoch))
        else {
            return;
        };
        let Some(before) = inbound.flow_mut().note_striped(first, last) else { return };
        let notices = self.notices.of_mut(link);
        let unstriped = before.max(inbound.contiguous()).next();
        if unstriped < first {
            let direct =
                Stripe { first: unstriped, last: first.previous(), from: Some(from), role: Role::Direct };
            notices.add(&stream.channel, direct, inbound.contiguous());
        }
        let via = env.links.flooding().find(|via| {
            via.peer == forwarder && via.features.contains(Features::STRIPES) && notices.trusts(now, via.id)
        });
        let role = if forwarder == env.cx.me.node { Role::Forward } else { Role::Receive };
        let stripe = Stripe { first, last, from: Some(via.map_or(from, |via| via.id)), role };
        notices.add(&stream.channel, stripe, inbound.contiguous());
        if role == Role::Forward {
            // The batch may have overtaken its notice.
            if let Some(kept) = env.store.find(&stream, first) {
                let flood = Flood { stream, hops: kept.hops, route: kept.route, batch: kept.batch.clone() };
                self.forward_striped(env, parts, now, &flood, &[]);
            }
        } else if !inbound.has_all(first, last) && !inbound.is_verifying(first) {
            // The forwarder's announcement may have overtaken the notice too.
            let source = via.map_or(from, |via| via.id);
            if inbound.sources().has(source, last) {
                env.cx.send_control(source, ControlFrame::Pull(vec![messages]));
            }
        }
    }

    /// Forwards a batch if this node is its forwarder. Returns whether the batch is striped, and so bypasses
    /// the tree.
    pub(crate) fn forward_striped(
        &mut self,
        env: &mut Env<'_>,
        parts: &mut StripingParts<'_>,
        now: Time,
        flood: &Flood,
        have: &[LinkId],
    ) -> bool {
        let (stream, first) = (&flood.stream, flood.batch.first());
        if !parts.streams.is_striped(stream, first) {
            return false;
        }
        let role = match parts.streams.striping_publisher(env.links, stream, first) {
            Some(publisher) => {
                let stripe = self.notices.by_id(publisher).find(&stream.channel, first);
                let whole = |stripe: &Stripe| (stripe.first, stripe.last) == (first, flood.batch.last());
                stripe.filter(whole).map_or(Role::Direct, |stripe| stripe.role)
            }
            // The notices were dropped with the publisher's link, and this may be the only copy.
            None if flood.hops == 1 => Role::Forward,
            None => Role::Direct,
        };
        if role == Role::Forward {
            let lacks = |link: &&Link| {
                link.peer != stream.origin
                    && !have.contains(&link.id)
                    && link.features.contains(Features::STRIPES)
            };
            for id in env.links.flooding().filter(lacks).map(|link| link.id).collect::<Vec<_>>() {
                push_stripe(env, parts, now, id, flood);
            }
        }
        role != Role::Direct
    }

    /// Pulls striped batches from the neighbor that should forward them. Called when that neighbor is
    /// congested, and has therefore announced the batches instead of pushing them.
    pub(crate) fn pull_announced_stripes(
        &self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        from: LinkId,
        range: &StreamRange,
    ) {
        let stream = range.stream();
        let publisher = streams.striping_publisher(env.links, stream, range.first());
        let Some((publisher, inbound)) = publisher.and_then(|id| env.links.get(id)).zip(streams.get(stream))
        else {
            return;
        };
        let announced = self.notices.of(publisher).awaited_from(from, range).take(POSITIONS_MAX);
        let missing = announced.filter(|(first, last)| !inbound.has_all(*first, *last));
        let ranges: Vec<_> =
            missing.filter_map(|(first, last)| StreamRange::new(stream.clone(), first, last)).collect();
        if !ranges.is_empty() {
            env.cx.send_control(from, ControlFrame::Pull(ranges));
        }
    }

    /// Removes from `holes` the batches that are still expected from stripe forwarders. If the first missing
    /// message is among them, sets the repair timer and returns `false`: nothing should be pulled yet.
    pub(crate) fn skip_awaited_stripes(
        &mut self,
        env: &mut Env<'_>,
        streams: &StreamTable,
        now: Time,
        stream: &StreamId,
        holes: &mut Vec<(Sequence, Sequence)>,
    ) -> bool {
        let Some(&(missing, _)) = holes.first() else { return true };
        let publisher =
            streams.striping_publisher(env.links, stream, missing).and_then(|id| env.links.get(id));
        let repair = streams.get(stream).and_then(|inbound| inbound.repair());
        let Some((publisher, since)) = publisher.zip(repair.map(|repair| repair.since())) else {
            return true;
        };
        let notices = self.notices.of_mut(publisher);
        if let Some(from) =
            notices.find(&stream.channel, missing).and_then(|stripe| stripe.awaited_on(env.links))
        {
            if now.since(since) < STRIPE_TIMEOUT {
                env.cx.timers.set(Timer::Repair(stream.clone()), now + PULL_TIMEOUT_MIN);
                return false;
            }
            notices.time_out(now, from);
        }
        let rest = holes.iter().flat_map(|hole| notices.unawaited(env.links, &stream.channel, *hole));
        *holes = rest.take(POSITIONS_MAX).collect();
        true
    }

    pub(crate) fn remove_link(&mut self, id: LinkId) {
        self.notices.remove(id);
    }

    /// Panics in a debug build if notices have outlived their link.
    pub(crate) fn check(&self, links: &Links, depth: Depth) {
        if depth == Depth::Full {
            self.notices.check(links);
        }
    }
}
/// Sends a local batch to its forwarder, and to the neighbors that do not support stripes.
pub(crate) fn send_striped(
    env: &mut Env<'_>,
    parts: &mut StripingParts<'_>,
    now: Time,
    flood: &Flood,
    forwarder: LinkId,
) {
    let messages = StreamRange::new(flood.stream.clone(), flood.batch.first(), flood.batch.last());
    let Some((messages, via)) = messages.zip(env.links.get(forwarder)) else { return };
    if let Some(tree) = flood.route.tree(env.cx.me.node) {
        parts.tree.note_tree_use(env.cx, now, tree, messages.clone());
    }
    env.cx.stats.batches_striped += 1;
    let notice = Extension::Stripe { messages, forwarder: via.peer };
    for id in env.links.flooding().filter(|link| link.follows(&flood.stream)).map(|link| link.id) {
        env.links.send_extension(env.cx, id, &notice);
        if id == forwarder || !env.links.supports(id, Features::STRIPES) {
            push_stripe(env, parts, now, id, flood);
        }
    }
}

/// Pushes a striped batch to a neighbor, or announces the batch if it cannot be pushed now.
///
/// Unlike other announcements, this one is sent at once. A delayed announcement holds only one range per
/// stream, so a later batch could overwrite this batch's range.
fn push_stripe(env: &mut Env<'_>, parts: &mut StripingParts<'_>, now: Time, id: LinkId, flood: &Flood) {
    parts.tree.eager_push(env, parts.chunks, now, id, flood);
    parts.tree.flush_ihave(env, parts.streams, id);
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::Route;

    use super::*;
    use crate::broadcast::env::tests::{Lower, flood, seq};
    use crate::broadcast::stream::Evidence;

    #[test]
    fn striped_batch_is_forwarded_only_by_the_neighbor_that_the_publisher_chose() {
        for (forwarder, expected) in [(0, vec![2, 3]), (2, vec![])] {
            let mut lower = Lower::new();
            let parts = &mut StripingParts {
                streams: &mut StreamTable::new(&lower.cx.config, lower.cx.me.node),
                chunks: &mut ChunkTransfers::default(),
                tree: &mut Plumtree::default(),
            };
            let (mut striping, stream, now) = (Striping::default(), lower.stream(1), Time::ZERO);
            parts.streams.follow(&stream, Sequence::ZERO, Evidence::Received, now).unwrap();
            let messages = StreamRange::new(stream.clone(), seq(1), seq(1)).unwrap();
            let forwarder = NodeId::from_bytes([forwarder; 32]);
            striping.on_notice(&mut lower.env(), parts, now, LinkId(1), messages, forwarder);
            let batch = flood(&stream, 1, 1, Route::OwnTree);
            assert!(striping.forward_striped(&mut lower.env(), parts, now, &batch, &[LinkId(1)]));
            assert_eq!(lower.data_links(), expected);
        }
    }
}
