//! Sending and forwarding of best-effort messages, which are not part of a reliable stream. There are two
//! kinds: hop-limited and volatile.
//!
//! Both kinds are flooded with duplicate suppression, and are never stored or repaired. A hop count (as in WCF Peer
//! Channel) or a lifetime limits how far they travel, and `muting` prunes the flood of frequent volatile messages.
//! This module owns the caches of recently seen messages and of the latest volatile value per key.
//!
//! # Invariants
//! - A message is delivered at most once while it is in the cache, and both caches are bounded.
//! - A volatile value is never delivered after a newer value of the same key.

mod muting;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::{
    Aside, AsideKind, ChannelName, DataFrame, Epoch, Local, NodeId, Sequence, StreamId, Volatile,
};

use self::muting::{Mutes, Sources};
use crate::context::{Context, Job};
use crate::input::{JobId, LinkId};
use crate::links::{Level, Links};
use crate::membership::{Certification, Membership};
use crate::output::{Delivery, DeliveryLane, Output};
use crate::policy::{FilterView, Origination, Policy};
use crate::time::Time;

/// The best-effort messages that this node has seen.
#[derive(Debug, Default)]
pub(crate) struct BestEffort {
    seen: SeenMessages,
    sources: Sources,
    mutes: Mutes,
    events: VecDeque<BestEffortEvent>,
}

/// References to the other components that a method of [`BestEffort`] needs.
pub(crate) struct Env<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) links: &'a Links,
    pub(crate) membership: &'a Membership,
    pub(crate) policy: &'a mut Policy,
}

/// Builds an [`Env`] by borrowing the fields of the same names from a struct.
macro_rules! best_effort_env {
    ($owner:expr) => {
        $crate::best_effort::Env {
            cx: &mut $owner.cx,
            links: &$owner.links,
            membership: &$owner.membership,
            policy: &mut $owner.policy,
        }
    };
}
pub(crate) use best_effort_env;

/// Capacity of the duplicate cache, in messages. At 1000 messages per second it covers 16 s, longer than any
/// message is in transit.
const SEEN_MAX: usize = 16_384;

/// Minimum time for which the duplicate cache keeps a message while it has room. It drops the message within twice that time.
const SEEN_FOR: Duration = Duration::from_secs(30 * 60);

/// Maximum number of keys whose latest volatile value is tracked.
const LATEST_MAX: usize = 4096;

type SeenKey = (AsideKind, StreamId, Sequence);
type LatestKey = (NodeId, ChannelName, Bytes);

/// Caches of recently seen messages and of the latest volatile value per key.
#[derive(Debug, Default)]
pub(crate) struct SeenMessages {
    // The highest remaining hop count with which each message was seen.
    seen: BTreeMap<SeenKey, u32>,
    order: VecDeque<SeenKey>,
    /// When the cache last expired messages, and how many of `order` it had then.
    expired: Time,
    older: usize,
    latest: BTreeMap<LatestKey, (Epoch, Sequence)>,
    latest_order: VecDeque<LatestKey>,
}

#[derive(Debug, PartialEq, Eq)]
enum Novelty {
    /// The message has not been seen before.
    New,
    /// The message was seen before, but the newly received copy has more hops left than any earlier copy.
    Further,
    /// The message was seen before, and the newly received copy has no more hops left than an earlier copy
    /// had.
    Old,
}

impl SeenMessages {
    fn classify(&self, key: &SeenKey, hops_left: u32) -> Novelty {
        match self.seen.get(key) {
            None => Novelty::New,
            Some(before) if hops_left > *before => Novelty::Further,
            Some(_) => Novelty::Old,
        }
    }

    fn note(&mut self, key: SeenKey, hops_left: u32) {
        if self.seen.insert(key.clone(), hops_left).is_none() {
            self.order.push_back(key);
            if self.order.len() > SEEN_MAX
                && let Some(oldest) = self.order.pop_front()
            {
                self.seen.remove(&oldest);
                self.older = self.older.saturating_sub(1);
            }
        }
    }

    fn expire(&mut self, now: Time) {
        if now.since(self.expired) < SEEN_FOR {
            return;
        }
        for key in self.order.drain(..self.older) {
            self.seen.remove(&key);
        }
        self.order.shrink_to(2 * self.order.len());
        self.older = self.order.len();
        self.expired = now;
    }

    /// Returns whether a volatile value is the newest that this node has seen for its key, and records it if
    /// so.
    fn is_latest(&mut self, key: LatestKey, at: (Epoch, Sequence)) -> bool {
        if let Some(before) = self.latest.get_mut(&key) {
            let newer = at > *before;
            *before = at.max(*before);
            return newer;
        }
        self.latest.insert(key.clone(), at);
        self.latest_order.push_back(key);
        if self.latest_order.len() > LATEST_MAX
            && let Some(oldest) = self.latest_order.pop_front()
        {
            self.latest.remove(&oldest);
        }
        true
    }
}

fn seen_key(message: &Aside) -> SeenKey {
    (message.kind(), message.content().stream.clone(), message.content().number)
}

impl BestEffort {
    // ---- hop-limited -------------------------------------------------------

    /// Sends a hop-limited message that this node published to its neighbors. `hops` is at least 1.
    pub(crate) fn send_local(&mut self, cx: &mut Context, links: &Links, message: Aside, hops: u32) {
        let local = Local { hops_left: hops.saturating_sub(1), hops: 0, message };
        self.seen.note(seen_key(&local.message), hops);
        self.forward_local(cx, links, &local, None);
    }

    pub(crate) fn on_local(&mut self, env: &mut Env<'_>, from: LinkId, local: Local) {
        let content = local.message.content();
        let origin = content.stream.origin;
        let own = origin == env.cx.me.node;
        if own || self.seen.classify(&seen_key(&local.message), local.hops_left) == Novelty::Old {
            env.cx.stats.duplicates += 1;
            return;
        }
        if self.lacks_certificate(env, from, &content.stream) {
            return;
        }
        if let Some(Verification { job, signer, transcript, signature }) =
            self.verification(env.cx, from, &local.message, |from| Job::VerifyLocal {
                from,
                local: local.clone(),
            })
        {
            env.cx.push_output(Output::Verify { job, signer, transcript, signature });
        } else if !env.cx.config.origin_auth {
            self.on_local_verified(env, from, local, true);
        }
    }

    pub(crate) fn on_local_verified(&mut self, env: &mut Env<'_>, from: LinkId, local: Local, valid: bool) {
        if !valid {
            return self.on_bad_signature(env.cx, from);
        }
        let novelty = self.seen.classify(&seen_key(&local.message), local.hops_left);
        if novelty == Novelty::Old {
            env.cx.stats.duplicates += 1;
            return;
        }
        self.seen.note(seen_key(&local.message), local.hops_left);
        let hops = local.hops.saturating_add(1);
        let propagates = if novelty == Novelty::New {
            let lane = DeliveryLane::Local { hops_left: local.hops_left };
            self.filter_and_deliver(env, &local.message, lane, hops)
        } else {
            true
        };
        if propagates && local.hops_left > 0 {
            let onward = Local { hops_left: local.hops_left - 1, hops, message: local.message };
            self.forward_local(env.cx, env.links, &onward, Some(from));
        }
    }

    fn forward_local(&mut self, cx: &mut Context, links: &Links, local: &Local, except: Option<LinkId>) {
        // The publisher waits while a queue is high, so the messages that it accepted before that still fit.
        let limit = if except.is_none() { Level::Full } else { Level::High };
        for id in links.flooding_ids() {
            if Some(id) == except || !links.follows(id, &local.message.content().stream) {
                continue;
            }
            if links.get(id).is_some_and(|link| link.level < limit) {
                cx.stats.forwarded += u64::from(except.is_some());
                cx.push_output(Output::Data { link: id, frame: DataFrame::Local(local.clone()) });
            } else {
                cx.overloaded("a hop-limited message to a slow neighbor");
            }
        }
    }

    // ---- volatile ----------------------------------------------------------

    pub(crate) fn send_volatile(
        &mut self,
        cx: &mut Context,
        links: &Links,
        now: Time,
        message: Aside,
        remaining_ms: u32,
    ) {
        self.seen.note(seen_key(&message), u32::MAX);
        self.forward_volatile(cx, links, now, &Volatile { remaining_ms, hops: 0, message }, None);
    }

    pub(crate) fn on_volatile(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, volatile: Volatile) {
        let origin = volatile.message.content().stream.origin;
        let own = origin == env.cx.me.node;
        if own || self.seen.classify(&seen_key(&volatile.message), 0) != Novelty::New {
            env.cx.stats.duplicates += 1;
            return self.sources.on_copy(env.cx, env.links, now, from, &volatile);
        }
        if self.lacks_certificate(env, from, &volatile.message.content().stream) {
            return;
        }
        if let Some(Verification { job, signer, transcript, signature }) =
            self.verification(env.cx, from, &volatile.message, |from| Job::VerifyVolatile {
                from,
                volatile: volatile.clone(),
            })
        {
            env.cx.push_output(Output::Verify { job, signer, transcript, signature });
        } else if !env.cx.config.origin_auth {
            self.on_volatile_verified(env, now, from, volatile, true);
        }
    }

    pub(crate) fn on_volatile_verified(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        from: LinkId,
        volatile: Volatile,
        valid: bool,
    ) {
        if !valid {
            return self.on_bad_signature(env.cx, from);
        }
        let key = seen_key(&volatile.message);
        let content = volatile.message.content();
        if self.seen.classify(&key, 0) != Novelty::New {
            env.cx.stats.duplicates += 1;
            return self.sources.on_copy(env.cx, env.links, now, from, &volatile);
        }
        self.seen.note(key, 0);
        self.sources.on_new(env.cx, env.links, now, from, &volatile);
        if !content.key.is_empty() {
            let key = (content.stream.origin, content.stream.channel.clone(), content.key.clone());
            if !self.seen.is_latest(key, (content.stream.epoch, content.number)) {
                return; // superseded by a later value of the key
            }
        }
        let hops = volatile.hops.saturating_add(1);
        if !self.filter_and_deliver(env, &volatile.message, DeliveryLane::Volatile, hops) {
            return;
        }
        // Each hop deducts the link's one-way delay, at least 1 ms, so the message always expires.
        let link_ms = env.links.get(from).map_or(0, |link| link.rtt.as_millis() / 2);
        let used = u32::try_from(link_ms).unwrap_or(u32::MAX).max(1);
        if volatile.remaining_ms > used {
            let remaining_ms = volatile.remaining_ms - used;
            self.forward_volatile(
                env.cx,
                env.links,
                now,
                &Volatile { remaining_ms, hops, message: volatile.message },
                Some(from),
            );
        }
    }

    fn forward_volatile(
        &mut self,
        cx: &mut Context,
        links: &Links,
        now: Time,
        volatile: &Volatile,
        except: Option<LinkId>,
    ) {
        let stream = &volatile.message.content().stream;
        for link in links.flooding().filter(|link| Some(link.id) != except && link.peer != stream.origin) {
            if link.follows(stream) && !self.mutes.contains(now, link.id, stream) {
                cx.stats.forwarded += u64::from(except.is_some());
                cx.push_output(Output::Data { link: link.id, frame: DataFrame::Volatile(volatile.clone()) });
            }
        }
    }

    pub(crate) fn on_mute(&mut self, links: &Links, now: Time, from: LinkId, stream: StreamId) {
        if let Some(link) = links.get(from) {
            self.mutes.add(now, link, stream);
        }
    }

    pub(crate) fn on_unmute(&mut self, from: LinkId) {
        self.mutes.clear(from);
    }

    pub(crate) fn on_neighbor_down(&mut self, cx: &mut Context, links: &Links, id: LinkId) {
        self.mutes.clear(id);
        self.sources.on_neighbor_down(cx, links, id);
    }

    // ---- both --------------------------------------------------------------

    fn verification(
        &mut self,
        cx: &mut Context,
        from: LinkId,
        message: &Aside,
        job: impl FnOnce(LinkId) -> Job,
    ) -> Option<Verification> {
        if !cx.config.origin_auth {
            return None;
        }
        let Some(signature) = message.signature().copied() else {
            cx.report_violation(from, "an unsigned message in a mesh with origin authentication");
            return None;
        };
        let content = message.content();
        if !cx.jobs.has_capacity_for_origin(content.stream.origin, content.payload.len()) {
            cx.overloaded("verifications");
            return None;
        }
        let transcript = message.transcript(&cx.me.mesh);
        let signer = message.content().stream.origin;
        let job = cx.jobs.add(job(from));
        Some(Verification { job, signer, transcript, signature })
    }

    fn on_bad_signature(&mut self, cx: &mut Context, from: LinkId) {
        cx.stats.bad_signatures += 1;
        cx.report_violation(from, "a message with a bad signature");
    }

    /// Runs the propagation filter once on a best-effort message, and delivers the message if the filter
    /// allows delivery. Returns whether to forward the message.
    fn filter_and_deliver(
        &mut self,
        env: &mut Env<'_>,
        message: &Aside,
        lane: DeliveryLane,
        hops: u32,
    ) -> bool {
        let content = message.content();
        let view = FilterView {
            channel: &content.stream.channel,
            origin: content.stream.origin,
            key: &content.key,
            payload: &content.payload,
            hops,
            origination: Origination::Remote,
        };
        let verdict = env.policy.judge(&view);
        env.cx.stats.payload_bytes_in += content.payload.len() as u64;
        if verdict.delivers() {
            env.cx.stats.delivered += 1;
            env.cx.push_output(Output::Deliver(Delivery {
                stream: content.stream.clone(),
                sequence: content.number,
                lane,
                hops,
                published_ms: content.published_ms,
                key: content.key.clone(),
                payload: content.payload.clone(),
                own: false,
            }));
        }
        verdict.propagates()
    }

    /// Returns whether this node lacks an accepted certificate that allows `stream`. If the publisher is unknown,
    /// also requests its member record from the neighbor on `link`.
    fn lacks_certificate(&mut self, env: &mut Env<'_>, link: LinkId, stream: &StreamId) -> bool {
        let (certification, origin) = (env.membership.certification(env.cx, stream), stream.origin);
        env.cx.stats.forbidden += u64::from(certification == Certification::Forbidden);
        if certification == Certification::Unknown {
            self.events.push_back(BestEffortEvent::UnknownPublisher { link, origin });
        }
        certification != Certification::Accepted
    }

    pub(crate) fn expire(&mut self, now: Time) {
        self.seen.expire(now);
    }

    pub(crate) fn poll_event(&mut self) -> Option<BestEffortEvent> {
        self.events.pop_front()
    }
}

struct Verification {
    job: JobId,
    signer: NodeId,
    transcript: peerchannel_wire::Transcript,
    signature: peerchannel_wire::Signature,
}

/// An event that the best-effort component emits. The `node` module routes it to other components.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BestEffortEvent {
    /// A neighbor forwarded a message of a publisher whose certificate is not known.
    UnknownPublisher { link: LinkId, origin: NodeId },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u64) -> SeenKey {
        let stream = StreamId {
            origin: NodeId::from_bytes([1; 32]),
            epoch: Epoch::new(1).unwrap(),
            channel: ChannelName::new("c").unwrap(),
        };
        (AsideKind::Local, stream, Sequence::new(n).unwrap())
    }

    #[test]
    fn copy_of_a_message_with_more_hops_left_is_not_treated_as_a_duplicate() {
        let mut asides = SeenMessages::default();
        assert_eq!(asides.classify(&key(1), 2), Novelty::New);
        asides.note(key(1), 2);
        assert_eq!(asides.classify(&key(1), 2), Novelty::Old);
        assert_eq!(asides.classify(&key(1), 3), Novelty::Further);
    }

    #[test]
    fn seen_message_expires_after_one_to_two_periods() {
        let mut asides = SeenMessages::default();
        asides.note(key(1), 0);
        asides.expire(Time::ZERO + SEEN_FOR);
        asides.note(key(2), 0);
        assert_eq!(asides.classify(&key(1), 0), Novelty::Old);
        asides.expire(Time::ZERO + 2 * SEEN_FOR);
        assert_eq!([1, 2].map(|n| asides.classify(&key(n), 0)), [Novelty::New, Novelty::Old]);
    }

    #[test]
    fn caches_of_seen_messages_and_of_latest_values_are_bounded() {
        let mut asides = SeenMessages::default();
        for n in 1..=(SEEN_MAX as u64 + 10) {
            asides.note(key(n), 0);
        }
        assert_eq!((asides.seen.len(), asides.order.len()), (SEEN_MAX, SEEN_MAX));
        for n in 0..LATEST_MAX + 10 {
            let channel = ChannelName::new("c").unwrap();
            let latest = (NodeId::from_bytes([1; 32]), channel, Bytes::from(n.to_string()));
            assert!(asides.is_latest(latest.clone(), (Epoch::new(1).unwrap(), Sequence::ZERO.next())));
            assert!(!asides.is_latest(latest, (Epoch::new(1).unwrap(), Sequence::ZERO.next())));
        }
        assert_eq!(asides.latest.len(), LATEST_MAX);
    }
}
