//! Striped batches: the publisher sends each to one neighbor, which forwards it to all others.
//!
//! With n members each uploads less than one copy of the stream, where the publisher would upload n - 1.
//! This is SplitStream (Castro et al., SOSP 2003) with trees of depth two. A notice tells every neighbor which
//! forwarder a batch comes from, so that it does not pull what is in flight. `publish::striping` decides when
//! to stripe (docs/protocol.md section 4.17).

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::limits::POSITIONS_MAX;
use peerchannel_wire::{
    ChannelName, ControlFrame, Extension, Features, Flood, NodeId, Sequence, StreamId, StreamRange,
};

use super::repair::search::ANSWER_MIN;
use super::{Broadcast, Env};
use crate::context::Timer;
use crate::input::LinkId;
use crate::links::{Link, Links};
use crate::time::Time;

/// How long a stream waits for a forwarder: twice what a batch takes at the least rate.
pub(crate) const STRIPE_TIMEOUT: Duration = Duration::from_secs(2);

/// After a timeout, the forwarder's stripes are pulled without waiting for this long (a guess).
const DISTRUST: Duration = Duration::from_secs(60);

/// Most notices kept of one publisher: four seconds of its highest batch rate.
const NOTICES_MAX: usize = 4096;

/// The striped batches that one neighbor has announced.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    /// By channel and last message.
    stripes: BTreeMap<(ChannelName, Sequence), Stripe>,
    /// When forwarders timed out. Entries expire after [`DISTRUST`].
    timed_out: BTreeMap<LinkId, Time>,
}

#[derive(Debug, Clone, Copy)]
struct Stripe {
    first: Sequence,
    last: Sequence,
    /// The link that it is awaited on, until that times out.
    from: Option<LinkId>,
    role: Role,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// This node is the forwarder.
    Forward,
    /// Another node is.
    Receive,
    /// Not striped: batches still in the publisher's queue, which a notice has overtaken.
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

    /// Adds a notice, and forgets those up to `contiguous`.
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

    /// The parts of a range that are awaited on a link.
    fn awaited_from(&self, from: LinkId, range: &StreamRange) -> impl Iterator<Item = (Sequence, Sequence)> {
        let stripes =
            self.of(&range.stream().channel, range.first()).take_while(|stripe| stripe.first <= range.last());
        let owed = stripes.filter(move |stripe| stripe.from == Some(from));
        owed.map(|stripe| (stripe.first.max(range.first()), stripe.last.min(range.last())))
    }

    /// What is left of a range without the stripes that are still awaited.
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

impl Broadcast {
    /// Sends an own batch to its forwarder, and to the neighbors without the feature.
    pub(super) fn send_striped(&mut self, env: &mut Env<'_>, now: Time, flood: &Flood, forwarder: LinkId) {
        let messages = StreamRange::new(flood.stream.clone(), flood.batch.first(), flood.batch.last());
        let Some((messages, via)) = messages.zip(env.links.get(forwarder)) else { return };
        if let Some(tree) = flood.route.tree(env.cx.me.node) {
            self.use_tree(env.cx, now, tree, messages.clone());
        }
        env.cx.stats.batches_striped += 1;
        let notice = Extension::Stripe { messages, forwarder: via.peer };
        for id in env.links.flooding_ids() {
            env.links.send_extension(env.cx, id, &notice);
            if id == forwarder || !env.links.supports(id, Features::STRIPES) {
                self.push_stripe(env, now, id, flood);
            }
        }
    }

    pub(crate) fn on_stripe(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        messages: StreamRange,
        forwarder: NodeId,
    ) {
        let (stream, first, last) = (messages.stream().clone(), messages.first(), messages.last());
        let Some(link) = env.links.get(from) else { return };
        if link.peer != stream.origin {
            return env.cx.report_violation(from, "a stripe of another publisher's stream");
        }
        self.note_source(env, now, from, &stream, (first, last), false);
        let Some(inbound) = self.streams.get_mut(&stream).filter(|_| link.epoch == Some(stream.epoch)) else {
            return;
        };
        let Some(before) = inbound.flow.note_striped(first, last) else { return };
        let notices = &mut self.peers.of_mut(link).notices;
        let unstriped = before.max(inbound.contiguous).next();
        if unstriped < first {
            let direct =
                Stripe { first: unstriped, last: first.previous(), from: Some(from), role: Role::Direct };
            notices.add(&stream.channel, direct, inbound.contiguous);
        }
        let via = env.links.flooding().find(|via| {
            via.peer == forwarder && via.features.contains(Features::STRIPES) && notices.trusts(now, via.id)
        });
        let role = if forwarder == env.cx.me.node { Role::Forward } else { Role::Receive };
        let stripe = Stripe { first, last, from: Some(via.map_or(from, |via| via.id)), role };
        notices.add(&stream.channel, stripe, inbound.contiguous);
        if role == Role::Forward {
            // The batch may have overtaken its notice.
            if let Some(kept) = env.store.find(&stream, first) {
                let flood = Flood { stream, hops: kept.hops, route: kept.route, batch: kept.batch.clone() };
                self.forward_striped(env, now, &flood, &[]);
            }
        } else if !inbound.has_all(first, last) && !inbound.verifying.contains_key(&first) {
            // The forwarder's announcement may have overtaken the notice too.
            let source = via.map_or(from, |via| via.id);
            if inbound.sources.has(source, last) {
                env.cx.send_control(source, ControlFrame::Pull(vec![messages]));
            }
        }
    }

    /// Forwards a batch if this node is its forwarder. Returns whether it is striped, and so takes no tree.
    pub(super) fn forward_striped(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        flood: &Flood,
        have: &[LinkId],
    ) -> bool {
        let (stream, first) = (&flood.stream, flood.batch.first());
        if !self.is_striped(stream, first) {
            return false;
        }
        let role = match self.striping_publisher(env.links, stream, first) {
            Some(publisher) => {
                let stripe = self.peers.by_id(publisher).notices.find(&stream.channel, first);
                let whole = |stripe: &Stripe| (stripe.first, stripe.last) == (first, flood.batch.last());
                stripe.filter(whole).map_or(Role::Direct, |stripe| stripe.role)
            }
            // The notices went with the publisher's link, and this may be the only copy.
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
                self.push_stripe(env, now, id, flood);
            }
        }
        role != Role::Direct
    }

    /// A congested sender announces batches instead of pushing them: pulls those that are awaited from it.
    pub(super) fn pull_announced_stripes(&self, env: &mut Env<'_>, from: LinkId, range: &StreamRange) {
        let stream = range.stream();
        let publisher = self.striping_publisher(env.links, stream, range.first());
        let Some((publisher, inbound)) =
            publisher.and_then(|id| env.links.get(id)).zip(self.streams.get(stream))
        else {
            return;
        };
        let announced = self.peers.of(publisher).notices.awaited_from(from, range).take(POSITIONS_MAX);
        let missing = announced.filter(|(first, last)| !inbound.has_all(*first, *last));
        let ranges: Vec<_> =
            missing.filter_map(|(first, last)| StreamRange::new(stream.clone(), first, last)).collect();
        if !ranges.is_empty() {
            env.cx.send_control(from, ControlFrame::Pull(ranges));
        }
    }

    /// Removes the awaited stripes from the holes of a stream. If they include the first missing message,
    /// nothing is pulled yet: returns `false`, and sets the repair timer.
    pub(super) fn skip_awaited_stripes(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        stream: &StreamId,
        holes: &mut Vec<(Sequence, Sequence)>,
    ) -> bool {
        let Some(&(missing, _)) = holes.first() else { return true };
        let publisher = self.striping_publisher(env.links, stream, missing).and_then(|id| env.links.get(id));
        let repair = self.streams.get(stream).and_then(|inbound| inbound.repair.as_ref());
        let Some((publisher, since)) = publisher.zip(repair.map(|repair| repair.since)) else { return true };
        let notices = &mut self.peers.of_mut(publisher).notices;
        if let Some(from) =
            notices.find(&stream.channel, missing).and_then(|stripe| stripe.awaited_on(env.links))
        {
            if now.since(since) < STRIPE_TIMEOUT {
                env.cx.timers.set(Timer::Repair(stream.clone()), now + ANSWER_MIN);
                return false;
            }
            notices.time_out(now, from);
        }
        let rest = holes.iter().flat_map(|hole| notices.unawaited(env.links, &stream.channel, *hole));
        *holes = rest.take(POSITIONS_MAX).collect();
        true
    }

    /// Pushes a batch, or announces it at once: a pending announcement holds only one range of a stream.
    fn push_stripe(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, flood: &Flood) {
        self.push(env, now, id, flood);
        self.send_announce(env, id);
    }

    /// Whether the publisher has striped this message or a later one. Its path says nothing about the tree.
    pub(super) fn is_striped(&self, stream: &StreamId, sequence: Sequence) -> bool {
        self.streams.get(stream).is_some_and(|inbound| inbound.flow.is_striped(sequence))
    }

    /// The link to the publisher, if [`is_striped`](Self::is_striped).
    pub(super) fn striping_publisher(
        &self,
        links: &Links,
        stream: &StreamId,
        sequence: Sequence,
    ) -> Option<LinkId> {
        if !self.is_striped(stream, sequence) {
            return None;
        }
        let is_publisher = |link: &&Link| link.peer == stream.origin && link.epoch == Some(stream.epoch);
        links.iter().filter(is_publisher).find(|link| link.is_present()).map(|link| link.id)
    }
}
