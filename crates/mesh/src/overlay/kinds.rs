//! Selection of far and near links: how many of each kind a node needs, and which candidate it dials for
//! each.
//!
//! Far links go to a uniform sample of all known nodes, and keep the mesh connected. Near links go to the
//! nodes with the lowest RTT, and reduce latency. A node aims for half of its links to be far. It dials at
//! least half of its far links itself, so an attacker cannot eclipse it through inbound links alone
//! (docs/protocol.md section 3.5).
//!
//! A mesh of up to ten members is a complete graph, and does not distinguish the two kinds.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use peerchannel_wire::{LinkKind, NodeAddress, NodeId};

use super::bootstrap::DIAL_DEFERRAL;
use super::candidate::Source;
use super::certificate_limit::SearchBackoff;
use super::full_members::needs_as_full_neighbor;
use super::quota::Healers;
use super::sampler::Sampler;
use super::swap::{SWAP_INTERVAL_FIRST, Swap};
use super::{Env, Overlay};
use crate::context::{CandidateKey, Context, Timer, TokenBucket};
use crate::input::{Candidate, DialId, LinkId};
use crate::links::{HEALING_MAX, Link, Links};
use crate::membership::Membership;
use crate::time::Time;

/// Time after joining until a node dials all of its missing far links itself. A newer node dials only half of
/// its far links, and expects peers to open the rest.
const SETTLED: Duration = Duration::from_secs(60);

/// Maximum number of far links that this node opens into one /24 (IPv4) or /48 (IPv6) network. The limit
/// keeps an attacker with many hosts in one network from eclipsing the node (Marcus et al. 2018, section 2.3
/// of the literature on eclipses).
const FAR_PER_PREFIX: usize = 2;

/// Number of anchors: neighbors that are saved and dialed first after a restart (Bitcoin Core keeps two).
const ANCHORS: usize = 2;

/// The state of neighbor selection.
#[derive(Debug)]
pub(crate) struct Neighborhood {
    pub(super) sampler: Sampler,
    /// Whether a peer has dialed this node and become its neighbor since this node joined. If so, this node
    /// is known to accept inbound connections. Nodes that do not accept them depend on such nodes for their
    /// links.
    pub(super) dialable: bool,
    /// When to dial the next additional neighbor. Applies while this node has at least `neighbors_low` links,
    /// but fewer than its target.
    pub(super) top_up: Option<Time>,
    /// Number of consecutive dials that failed to add a neighbor while this node already had at least
    /// `neighbors_low` links.
    pub(super) failed_top_ups: u32,
    /// When this node's link count fell below `neighbors_low`, or `None` if it has enough links.
    pub(super) below_low: Option<Time>,
    /// Whether this node has had fewer than `neighbors_low` links for a while. If so, it reports the shortage
    /// to each peer when dialing.
    pub(super) lacking: bool,
    pub(super) swap: Swap,
    pub(super) swap_interval: Duration,
    pub(super) trials: TokenBucket,
    /// Backoff between dials to nodes with other certificates. This node makes such dials while one
    /// certificate holder has too many of its links.
    pub(super) beside: SearchBackoff,
    /// Backoff between dials in search of better neighbors. This node makes such dials while too few of its
    /// neighbors deliver messages.
    pub(super) deliverers: SearchBackoff,
    /// Backoff between dials in search of full members.
    pub(super) full_members: SearchBackoff,
    /// Nodes that this node prefers to dial, oldest first. Each was recommended by a neighbor that has proved
    /// to deliver messages.
    pub(super) named: VecDeque<NodeAddress>,
    /// Whether this node still has no baseline because all its neighbors are joining too.
    pub(super) awaits_baseline: bool,
    /// The pending dial for the periodic replacement of a far link.
    pub(super) rotation: Option<DialId>,
    /// When a neighbor was last evicted to admit an isolated node.
    pub(super) evicted: Option<Time>,
    /// Per-peer rate limits on inbound partition-healing links.
    pub(super) healers: Healers,
    /// The link selected for pruning. This node closes it once the peer confirms that it can spare the link.
    pub(super) pruning: Option<LinkId>,
}

impl Neighborhood {
    pub(super) fn new(sampler: Sampler) -> Self {
        Self {
            sampler,
            dialable: false,
            top_up: None,
            failed_top_ups: 0,
            below_low: None,
            lacking: false,
            swap: Swap::Idle,
            swap_interval: SWAP_INTERVAL_FIRST,
            trials: TokenBucket::default(),
            beside: SearchBackoff::default(),
            deliverers: SearchBackoff::default(),
            full_members: SearchBackoff::default(),
            named: VecDeque::new(),
            awaits_baseline: false,
            rotation: None,
            evicted: None,
            healers: Healers::default(),
            pruning: None,
        }
    }
}

impl Overlay {
    /// Returns the current neighbor limit. Implements `Node::neighbors_max_now`.
    pub(crate) fn neighbors_max_now(&self, cx: &Context, membership: &Membership) -> usize {
        if self.neighborhood.dialable && membership.is_large(cx) {
            cx.config.dialable_high
        } else {
            cx.config.neighbors_high
        }
    }

    /// Returns the neighbor limit plus the number of healing links, which may exceed that limit. Implements
    /// `Node::neighbors_at_most`.
    pub(crate) fn neighbors_at_most(&self, cx: &Context, links: &Links, membership: &Membership) -> usize {
        let healing = links.overlay().filter(|link| link.heals_until.is_some());
        self.neighbors_max_now(cx, membership) + healing.count().min(HEALING_MAX)
    }

    /// Returns the neighbors to dial first after a restart. Implements `Node::anchors`.
    pub(crate) fn anchors(&self, links: &Links, membership: &Membership) -> Vec<Candidate> {
        let mut neighbors: Vec<&Link> = links.overlay().collect();
        neighbors.sort_by_key(|link| (link.kind != LinkKind::Far, link.since, link.id));
        let candidates = neighbors.into_iter().filter_map(|link| {
            // The record of a neighbor that has just dialed this node may still be unverified.
            let is_known = membership.members().get(link.peer).is_some();
            let address = if is_known {
                self.address_of(membership, link)?
            } else {
                NodeAddress::new(link.peer, [link.address])?
            };
            Some(Candidate { node: Some(link.peer), addresses: address.addresses().to_vec() })
        });
        candidates.take(ANCHORS).collect()
    }

    /// Adds the neighbors saved by an earlier run as preferred candidates. Implements `Node::add_anchors`.
    pub(crate) fn add_anchors(&mut self, cx: &mut Context, now: Time, anchors: Vec<Candidate>) {
        let others = anchors.into_iter().filter(|anchor| anchor.node != Some(cx.me.node));
        for anchor in others.take(ANCHORS) {
            self.passive.add(anchor, Source::Anchor, now, &mut cx.rng);
        }
        cx.timers.set_by(Timer::Maintain, now);
    }

    /// Returns the target number of far links.
    fn far_share(&self, cx: &Context) -> usize {
        cx.config.neighbors_target / 2
    }

    /// Returns the minimum number of far links that this node must open itself.
    pub(super) fn own_far_min(&self, cx: &Context) -> usize {
        (cx.config.neighbors_target / 4).max(1).min(self.far_share(cx))
    }

    fn far_links(&self, links: &Links) -> usize {
        links.overlay().filter(|link| link.kind == LinkKind::Far).count()
    }

    pub(super) fn own_far_links(&self, links: &Links) -> usize {
        links.overlay().filter(|link| self.is_own_far(link)).count()
    }

    /// Returns whether a link is a far link that this node opened.
    pub(super) fn is_own_far(&self, link: &Link) -> bool {
        link.kind == LinkKind::Far && link.opened_by_us()
    }

    /// Returns how many outbound far links are missing, ignoring pending dials.
    pub(super) fn own_far_missing(&self, env: &Env<'_>) -> usize {
        if env.membership.is_large(env.cx) {
            self.own_far_min(env.cx).saturating_sub(self.own_far_links(env.links))
        } else {
            0
        }
    }

    /// Returns whether a link may be replaced by one with a lower RTT. Near links are, unless they lead to one of
    /// this node's few full neighbors.
    ///
    /// An inbound far link is replaceable only if this node's far links alone exceed its neighbor target.
    /// Dropping such a link forces the peer to dial a replacement, so it should be rare. If the threshold
    /// were a quarter lower, one node in three would exceed it by chance.
    pub(super) fn is_replaceable(&self, env: &Env<'_>, link: &Link) -> bool {
        if needs_as_full_neighbor(env, link) {
            return false;
        }
        match link.kind {
            LinkKind::Near => true,
            LinkKind::Trial => false,
            LinkKind::Far => {
                !link.opened_by_us() && self.far_links(env.links) > env.cx.config.neighbors_target
            }
        }
    }

    /// Returns the kind of link to dial next.
    pub(super) fn kind_wanted(&self, env: &Env<'_>, now: Time) -> LinkKind {
        if !env.membership.is_large(env.cx) {
            return LinkKind::Near;
        }
        let dialing = env.cx.dials.values().filter(|dial| dial.kind == LinkKind::Far).count();
        let connecting = env.links.iter().filter(|link| {
            link.opened_by_us() && link.kind == LinkKind::Far && link.takes_slot() && !link.is_up()
        });
        let coming = dialing + connecting.count();
        let own = self.own_far_links(env.links) + coming < self.own_far_min(env.cx);
        let settled = now.since(env.cx.started) >= SETTLED;
        if own || (settled && self.far_links(env.links) + coming < self.far_share(env.cx)) {
            LinkKind::Far
        } else {
            LinkKind::Near
        }
    }

    /// Chooses the candidate to dial for a link of `kind`, if any is eligible now.
    pub(super) fn choose(&mut self, env: &mut Env<'_>, now: Time, kind: LinkKind) -> Option<CandidateKey> {
        if let Some(key) = self.choose_outside_crowd(env, now) {
            return Some(key);
        }
        let linked = env.links.overlay().next().is_some();
        if !linked {
            let skip = |node| env.links.reaches(node) || env.policy.avoids(node);
            if let Some(key) = self.passive.longest_waiting(now, &mut env.cx.rng, skip) {
                return Some(key);
            }
        }
        let chosen = match kind {
            LinkKind::Far => self.choose_far(env, now),
            LinkKind::Near | LinkKind::Trial if env.membership.is_large(env.cx) => {
                let is_suspended = |node| linked && env.membership.members().is_suspended(node);
                let skip = |node| env.links.reaches(node) || env.policy.avoids(node) || is_suspended(node);
                let nearest = self.passive.nearest(now, env.links.vivaldi(), skip);
                nearest.map(|(key, _)| key)
            }
            LinkKind::Near | LinkKind::Trial => None,
        };
        let is_suspended = |node| linked && env.membership.members().is_suspended(node);
        let skip = |node| env.links.reaches(node) || env.policy.avoids(node) || is_suspended(node);
        chosen.or_else(|| {
            let any = self.passive.eligible(1, now, &mut env.cx.rng, skip);
            any.first().copied()
        })
    }

    /// Returns whether to skip `node` as a dial target because it is suspended. Only a node without neighbors
    /// dials suspended members. Other nodes learn from their neighbors when a member resumes.
    pub(super) fn skips_suspended(&self, env: &Env<'_>, node: NodeId) -> bool {
        env.membership.members().is_suspended(node) && env.links.overlay().next().is_some()
    }

    fn choose_far(&mut self, env: &mut Env<'_>, now: Time) -> Option<CandidateKey> {
        // The sampler also holds referrals.
        if !self.passive.takes_referrals() {
            return None;
        }
        let me = env.cx.me.node;
        let sample: Vec<NodeAddress> = self
            .neighborhood
            .sampler
            .sample()
            .filter(|address| address.node() != me && !env.links.reaches(address.node()))
            .filter(|address| self.passive.may_dial(address.node(), now))
            .cloned()
            .collect();
        let roomy: Vec<NodeAddress> = sample
            .iter()
            .filter(|address| !self.exceeds_prefix_limit(env, address.addresses()))
            .cloned()
            .collect();
        // Exceed the per-prefix limit if there is no other candidate.
        let pool = if roomy.is_empty() { sample } else { roomy };
        let chosen = env.cx.rng.sample(pool, 1).pop()?;
        let candidate = Candidate { node: Some(chosen.node()), addresses: chosen.addresses().to_vec() };
        self.passive.add(candidate, Source::Referral, now, &mut env.cx.rng);
        Some(CandidateKey::Node(chosen.node()))
    }

    /// Returns whether dialing a node at `addresses` would exceed the limit of `FAR_PER_PREFIX` outbound far
    /// links per subnet. Pending dials count as links.
    ///
    /// All addresses are checked, because a peer could evade the limit by listing a decoy address first.
    fn exceeds_prefix_limit(&self, env: &Env<'_>, addresses: &[SocketAddr]) -> bool {
        let networks = addresses.iter().filter_map(|address| prefix(address.ip()));
        networks.into_iter().any(|network| self.far_links_into(env, network) >= FAR_PER_PREFIX)
    }

    fn far_links_into(&self, env: &Env<'_>, network: (u64, bool)) -> usize {
        let is_there = |address: &SocketAddr| prefix(address.ip()) == Some(network);
        let own = env.links.iter().filter(|link| {
            link.kind == LinkKind::Far && link.opened_by_us() && link.takes_slot() && is_there(&link.address)
        });
        let dials = env.cx.dials.values().filter(|dial| dial.kind == LinkKind::Far);
        let coming = dials
            .filter_map(|dial| dial.candidate.as_ref())
            .filter(|key| self.passive.addresses_of(key).iter().any(is_there));
        own.count() + coming.count()
    }

    /// Returns a neighbor's addresses: first the dialed address if this node opened the link, then those in
    /// the neighbor's member record.
    pub(super) fn address_of(&self, membership: &Membership, link: &Link) -> Option<NodeAddress> {
        let said =
            membership.members().get(link.peer).map(|member| member.record.facts().addresses.as_slice());
        let dialed = link.opened_by_us().then_some(link.address);
        NodeAddress::new(link.peer, dialed.into_iter().chain(said.unwrap_or_default().iter().copied()))
    }

    /// Adds a node to the passive view and the sampler.
    pub(crate) fn add_candidate(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        address: &NodeAddress,
        source: Source,
    ) {
        let node = address.node();
        if node == env.cx.me.node || env.policy.avoids(node) {
            return;
        }
        let Some(address) = env.links.dialable_addresses(env.cx, address) else { return };
        self.neighborhood.sampler.feed(&address);
        let candidate = Candidate { node: Some(node), addresses: address.addresses().to_vec() };
        let is_new = self.passive.addresses_of(&CandidateKey::Node(node)).is_empty();
        self.passive.add(candidate, source, now, &mut env.cx.rng);
        if is_new && self.expects_dial_from(env, node) {
            self.passive.pause(node, now + DIAL_DEFERRAL);
        }
    }

    /// Adds a member as a candidate after its record changed. Earlier dial failures no longer exclude the
    /// member, because a dial may now succeed.
    pub(crate) fn add_member_candidate(&mut self, env: &mut Env<'_>, now: Time, address: &NodeAddress) {
        if address.node() == env.cx.me.node || env.policy.avoids(address.node()) {
            return;
        }
        self.passive.forgive(address.node());
        // In a large mesh, records arrive by the thousand. They fill the passive view but evict nothing.
        if self.passive.is_full() {
            if let Some(address) = env.links.dialable_addresses(env.cx, address) {
                self.neighborhood.sampler.feed(&address);
            }
        } else {
            self.add_candidate(env, now, address, Source::Referral);
        }
    }

    /// Removes a departed node from the passive view and the sampler.
    pub(crate) fn forget_candidate(&mut self, node: NodeId) {
        self.passive.remove(node);
        self.neighborhood.sampler.forget(node);
    }
}

/// Returns the /24 or /48 prefix of a globally routable address.
fn prefix(ip: IpAddr) -> Option<(u64, bool)> {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let [a, b, c, _] = ip.octets();
            let shared = a == 100 && (64..128).contains(&b);
            let local = ip.is_private() || ip.is_loopback() || ip.is_link_local() || shared || a == 0;
            (!local).then(|| (u64::from(u32::from_be_bytes([0, a, b, c])), false))
        }
        IpAddr::V6(ip) => {
            let [a, b, c, ..] = ip.segments();
            // 2000::/3 is all of the global unicast space.
            (a >> 13 == 1).then(|| (u64::from(a) << 32 | u64::from(b) << 16 | u64::from(c), true))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_addresses_have_a_subnet_prefix() {
        let check = |text: &str, public: bool| {
            assert_eq!(prefix(text.parse().unwrap()).is_some(), public, "{text}");
        };
        check("8.8.8.8", true);
        check("::ffff:8.8.8.8", true);
        check("2001:db8::1", true);
        for local in ["10.1.2.3", "192.168.1.1", "172.16.0.1", "127.0.0.1", "169.254.1.1", "100.64.0.1"] {
            check(local, false);
        }
        for local in ["::1", "fe80::1", "fd00::1"] {
            check(local, false);
        }
    }

    #[test]
    fn prefix_is_24_bits_for_ipv4_and_48_for_ipv6() {
        let of = |text: &str| prefix(text.parse().unwrap());
        assert_eq!(of("8.8.8.8"), of("8.8.8.200"));
        assert_ne!(of("8.8.8.8"), of("8.8.9.8"));
        assert_eq!(of("2001:db8:1::1"), of("2001:db8:1:ffff::9"));
        assert_ne!(of("2001:db8:1::1"), of("2001:db8:2::1"));
    }
}
