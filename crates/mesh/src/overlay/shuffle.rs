//! Sending and forwarding of *shuffles*, which keep the nodes' passive views fresh and well mixed.
//!
//! A shuffle is a frame that lists a few nodes and takes a random walk through the mesh. Each node that
//! forwards it adds two of the listed nodes to its passive view. The last node of the walk adds all of them,
//! and does not reply. The design comes from HyParView (section 4.4) and the limited push of Brahms
//! (docs/protocol.md section 3.8).

use std::time::Duration;

use peerchannel_wire::{ControlFrame, Features, LinkKind, NodeAddress, RelayAddress, Shuffle, ShuffledNode};

use super::candidate::Source;
use super::{Env, Overlay};
use crate::context::{Context, Rng, Timer};
use crate::input::LinkId;
use crate::links::Link;
use crate::time::Time;

/// Interval between the shuffles of a recently joined node, with 50 % jitter.
const SHUFFLE_INTERVAL_YOUNG: Duration = Duration::from_secs(10);

/// Interval between the shuffles that a node starts, once it is no longer new to the mesh.
///
/// A shuffle has about 480 bytes, including all headers, and crosses four links. At one shuffle per 30 s,
/// this costs 64 B/s per node, out of a total of 450 B/s.
const SHUFFLE_INTERVAL: Duration = Duration::from_secs(30);

/// Time after joining during which a node shuffles at the faster rate.
const YOUNG: Duration = Duration::from_secs(120);

/// Number of hops in a shuffle's random walk. HyParView uses 6, but this protocol mixes faster: each node has
/// four random links, and each node on the walk adds two of the listed nodes to its passive view.
const HOPS: u32 = 4;

/// Number of neighbors that a node lists in its shuffle.
const ACTIVE: usize = 2;

/// Number of candidates from the passive view that a node lists in its shuffle.
const PASSIVE: usize = 3;

/// Number of listed nodes that each forwarder of a shuffle adds to its passive view.
const TAKEN_BY_RELAYS: usize = 2;

/// Maximum number of shuffles accepted from one link per [`SHUFFLES_WINDOW`]. An honest node sends or
/// forwards about one shuffle per link every ten seconds, even in a burst of joins.
const SHUFFLES_MAX: usize = 16;
const SHUFFLES_WINDOW: Duration = Duration::from_secs(8);
impl Overlay {
    pub(super) fn start_shuffling(&mut self, cx: &mut Context, now: Time) {
        let first = now + half_jitter(SHUFFLE_INTERVAL_YOUNG, &mut cx.rng);
        cx.timers.set(Timer::Shuffle, first);
    }

    pub(crate) fn shuffle(&mut self, env: &mut Env<'_>, now: Time) {
        if env.cx.is_closing() {
            return;
        }
        let young = now.since(env.cx.started) < YOUNG
            || env.policy.selects_by_score(env.cx, env.links, env.membership, now);
        let pause = if young { SHUFFLE_INTERVAL_YOUNG } else { SHUFFLE_INTERVAL };
        let next = env.cx.ticks.after(now, half_jitter(pause, &mut env.cx.rng));
        env.cx.timers.set(Timer::Shuffle, next);
        if !env.membership.is_large(env.cx) || !self.passive.takes_referrals() {
            return;
        }
        let Some(to) = self.shuffle_link(env, now, None) else { return };
        // Advertise only dialable nodes, because unanswered dials are the main cost.
        let mut nodes = Vec::new();
        if env.membership.is_dialable() {
            let me = NodeAddress::new(env.cx.me.node, env.cx.me.addresses.iter().copied());
            let coordinate = Some(env.links.vivaldi().coordinate());
            nodes.extend(me.map(|address| ShuffledNode { address, coordinate, age_s: 0 }));
        }
        nodes.extend(self.neighbors_to_advertise(env, now, to));

        let linked = |node| env.links.reaches(node);
        if !env.policy.selects_by_score(env.cx, env.links, env.membership, now) {
            nodes.extend(self.passive.sample_to_advertise(PASSIVE, now, &mut env.cx.rng, linked));
        }
        // A node without UDP knows some members only by their URLs.
        nodes.retain(|node| !node.address.addresses().iter().copied().all(RelayAddress::is_placeholder));
        if !nodes.is_empty() {
            env.cx.stats.shuffles_sent += 1;
            env.cx.send_control(to, ControlFrame::Shuffle(Shuffle::new(HOPS - 1, nodes)));
        }
    }

    /// Picks the neighbors to list in a shuffle.
    ///
    /// Normally it picks peers of outbound links, because they are known to be dialable. During score-based
    /// selection (the defense against withheld messages), it picks dialable neighbors that deliver messages.
    fn neighbors_to_advertise(&mut self, env: &mut Env<'_>, now: Time, except: LinkId) -> Vec<ShuffledNode> {
        let by_score = env.policy.selects_by_score(env.cx, env.links, env.membership, now);
        let says =
            |node| env.membership.members().get(node).is_some_and(|member| member.record.facts().dialable);
        let worth = |link: &&Link| {
            let delivers = by_score
                && env.policy.delivers(env.links, link.id)
                && (link.opened_by_us() || says(link.peer));
            link.id != except && (delivers || (!by_score && link.opened_by_us()))
        };
        let links: Vec<LinkId> = env.links.overlay().filter(worth).map(|link| link.id).collect();
        let chosen = env.cx.rng.sample(links, if by_score { ACTIVE + PASSIVE } else { ACTIVE });
        let links = chosen.into_iter().filter_map(|id| env.links.get(id));
        links
            .filter_map(|link| {
                let address = self.address_of(env.membership, link)?;
                Some(ShuffledNode { address, coordinate: link.coordinate, age_s: 0 })
            })
            .collect()
    }

    /// Picks a random link that supports shuffles, preferring far links. Low-power links carry none.
    fn shuffle_link(&mut self, env: &mut Env<'_>, now: Time, except: Option<LinkId>) -> Option<LinkId> {
        let able = |link: &&Link| {
            Some(link.id) != except && !link.low_power && link.features.contains(Features::NEIGHBORHOOD)
        };
        if env.policy.selects_by_score(env.cx, env.links, env.membership, now) {
            let delivering =
                env.links.overlay().filter(able).filter(|link| env.policy.delivers(env.links, link.id));
            let delivering: Vec<LinkId> = delivering.map(|link| link.id).collect();
            if !delivering.is_empty() {
                return env.cx.rng.sample(delivering, 1).pop();
            }
        }
        let far = env.links.overlay().filter(able).filter(|link| link.kind == LinkKind::Far);
        let mut links: Vec<LinkId> = far.map(|link| link.id).collect();
        if links.is_empty() {
            links = env.links.overlay().filter(able).map(|link| link.id).collect();
        }
        env.cx.rng.sample(links, 1).pop()
    }

    pub(crate) fn on_shuffle(&mut self, env: &mut Env<'_>, now: Time, from: LinkId, shuffle: &Shuffle) {
        if !env.links.supports(from, Features::NEIGHBORHOOD) {
            return env.cx.report_violation(from, "a shuffle without the feature");
        }
        if !env
            .links
            .get(from)
            .is_some_and(|link| self.peers.of_mut(link).shuffles.take(now, SHUFFLES_MAX, SHUFFLES_WINDOW))
        {
            return env.cx.overloaded("shuffles");
        }
        env.cx.stats.shuffles_received += 1;
        // A node that accepts no referrals does not forward them either.
        if !self.passive.takes_referrals() {
            return;
        }
        if shuffle.hops_left() == HOPS - 1 {
            self.learn_recommendations(env, now, from, shuffle);
        }
        // Cap the hop count, so that a forwarded shuffle never looks like this node's own.
        let next =
            shuffle.further().map(|next| Shuffle::new(next.hops_left().min(HOPS - 2), next.nodes().to_vec()));
        let onward = next.and_then(|next| Some((self.shuffle_link(env, now, Some(from))?, next)));
        let taken = if onward.is_some() { TAKEN_BY_RELAYS } else { shuffle.nodes().len() };
        for node in env.cx.rng.sample(shuffle.nodes().iter().collect(), taken) {
            self.take_shuffled(env, now, node);
        }
        if let Some((to, next)) = onward {
            env.cx.send_control(to, ControlFrame::Shuffle(next));
        }
    }

    fn take_shuffled(&mut self, env: &mut Env<'_>, now: Time, advertised: &ShuffledNode) {
        let node = advertised.address.node();
        if env.policy.avoids(node) {
            return;
        }
        if let Some(address) = env.links.dialable_addresses(env.cx, &advertised.address) {
            self.neighborhood.sampler.feed(&address);
        }
        if node == env.cx.me.node || env.links.reaches(node) {
            return;
        }
        self.add_candidate(env, now, &advertised.address, Source::Referral);
        let age = Duration::from_secs(advertised.age_s.into());
        self.passive.vouch(node, advertised.coordinate, age, now);
    }
}

/// Returns `base` with up to 50 % jitter in either direction.
fn half_jitter(base: Duration, rng: &mut Rng) -> Duration {
    let thousandths = 500 + u32::try_from(rng.below(1001)).unwrap_or(500);
    base * thousandths / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limiter_allows_shuffles_again_some_time_after_a_burst() {
        let mut now = Time::ZERO;
        let mut credit = crate::context::TokenBucket::default();
        let taken = (0..100).filter(|_| credit.take(now, SHUFFLES_MAX, SHUFFLES_WINDOW)).count();
        assert_eq!(taken, SHUFFLES_MAX);
        now = now + Duration::from_millis(1500);
        assert_eq!((0..100).filter(|_| credit.take(now, SHUFFLES_MAX, SHUFFLES_WINDOW)).count(), 3);
        now = now + SHUFFLES_WINDOW * 100;
        assert_eq!(
            (0..100).filter(|_| credit.take(now, SHUFFLES_MAX, SHUFFLES_WINDOW)).count(),
            SHUFFLES_MAX
        );
    }
}
