//! Limits on inbound links, which decide whether a node accepts a `Connect`.
//!
//! A node accepts nearly every link until it has `neighbors_high` neighbors. Above that number, it accepts
//! only peers that report a shortage of links. Those may be undialable peers, which can link only to dialable
//! nodes. A node with no free slot refuses the link and sends referrals instead.
//!
//! The exception is a peer that has no neighbor at all: the node evicts a neighbor to admit it. Any peer can
//! claim to have no neighbor, so such evictions are rate limited and some neighbors are exempt
//! (docs/protocol.md sections 3.1 and 3.4).

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::{Connect, Features, LinkKind, NodeId, RefuseReason};

use super::full_members::lacks_full_neighbors;
use super::swap::gains;
use super::{Env, Overlay};
use crate::context::TokenBucket;
use crate::input::LinkId;
use crate::links::{HEALING, HEALING_MAX, Link};
use crate::time::Time;

/// Number of links by which a node may exceed its neighbor target and still accept every trial link. A peer
/// opens a trial link to test whether this node offers a lower RTT than its current neighbors. The number is
/// small because each accepted trial link later causes some link to be dropped.
const TRIALS_ABOVE_TARGET: usize = 1;

/// Minimum interval between evictions of a neighbor to admit an isolated node (a guess). Within the interval,
/// this node refuses isolated nodes and refers them to ten other nodes, which may have room.
const EVICTION_INTERVAL: Duration = Duration::from_secs(2);

/// Time for which a new neighbor is protected from eviction if it was isolated when it connected. The
/// neighbor should find other links within this time (a guess).
const URGENT_KEPT: Duration = Duration::from_secs(10);

/// Divisor that limits how many neighbor slots can go to isolated peers through the eviction of other
/// neighbors. Such peers get at most a quarter of the slots (a guess). Attackers that falsely claim to be
/// isolated therefore cannot displace all neighbors.
const URGENT_SHARE: usize = 4;

/// Maximum number of healing links that one member may open to this node within [`HEALERS_WINDOW`]. More than
/// one is allowed because the network may flap, or a first attempt may fail (a guess).
const HEALER_BURST: usize = 3;

const HEALERS_WINDOW: Duration = Duration::from_secs(600);

/// Maximum number of members for which this node tracks the rate of partition-healing links. Equal to
/// `RESERVOIR_MAX`.
const HEALERS_MAX: usize = 256;

/// Per-member rate limits on inbound partition-healing links.
#[derive(Debug, Default)]
pub(crate) struct Healers {
    // Invariant: at most `HEALERS_MAX`.
    table: BTreeMap<NodeId, TokenBucket>,
}

impl Healers {
    /// Returns whether the rate limit allows `node` to open another healing link, and if so counts the link.
    /// If `HEALERS_MAX` members are already tracked, `node` replaces the longest-idle one.
    fn take(&mut self, node: NodeId, now: Time) -> bool {
        if !self.table.contains_key(&node) && self.table.len() >= HEALERS_MAX {
            let quiet = self.table.iter().min_by_key(|(_, bucket)| bucket.full_at());
            if let Some(quiet) = quiet.map(|(node, _)| *node) {
                self.table.remove(&quiet);
            }
        }
        self.table.entry(node).or_default().take(now, HEALER_BURST, HEALERS_WINDOW)
    }
}

/// The decision on an inbound Connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Room {
    /// Accept the link into a free slot.
    Free,
    /// Accept the link, and evict this neighbor to free a slot.
    Instead(LinkId),
    /// Refuse the link.
    Refused(RefuseReason),
}

/// Per-neighbor overlay state.
#[derive(Debug, Default)]
pub(crate) struct OverlayPeer {
    /// Rate limit on the neighbor's shuffles.
    pub(super) shuffles: TokenBucket,
    urgency: Urgency,
}

impl Overlay {
    /// Decides whether to accept a Connect. `replaced` is an older link to the same peer, whose slot becomes
    /// free.
    pub(crate) fn admit(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: LinkId,
        connect: &Connect,
        replaced: Option<LinkId>,
    ) -> Room {
        if env.links.get(id).is_some_and(|link| link.is_client && !env.policy.backoff().has(link.peer)) {
            return Room::Free;
        }
        let others: Vec<LinkId> =
            env.links.overlay().map(|link| link.id).filter(|id| Some(*id) != replaced).collect();
        let heals = connect.healing && self.admits_healer(env, now, id, others.len());
        let room = if heals { Room::Free } else { self.room_for(env, now, id, connect, others) };
        let urgency = match room {
            Room::Free if connect.urgent => Urgency::Urgent,
            Room::Instead(_) if connect.urgent => {
                env.cx.stats.evicted_for_urgent += 1;
                self.neighborhood.evicted = Some(now);
                Urgency::MadeRoom
            }
            _ => return room,
        };
        if let Some(link) = env.links.get(id) {
            self.peers.of_mut(link).urgency = urgency;
        }
        room
    }

    /// Returns whether this node should report a shortage of neighbors when it dials a peer.
    pub(crate) fn is_lacking(&self, env: &Env<'_>, now: Time) -> bool {
        self.neighborhood.lacking || self.lacks_deliverers(env, now) || lacks_full_neighbors(env)
    }

    /// Decides whether this node has a neighbor slot for an inbound link, given its current `neighbors`.
    ///
    /// The decision may be to evict a neighbor in order to free a slot. A neighbor can be evicted for this
    /// purpose if it delivers no messages, or if too many other neighbors share its certificate.
    pub(crate) fn room_for(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: LinkId,
        connect: &Connect,
        neighbors: Vec<LinkId>,
    ) -> Room {
        let avoided = env.links.get(id).is_some_and(|link| env.policy.backoff().has(link.peer));
        let way = self.crowd_link_to_evict(env, now, &neighbors, &connect.member.facts().name);
        let way =
            way.or_else(|| self.useless_neighbor(env, now, &neighbors, connect.kind)).filter(|_| !avoided);
        match (self.check_quota(env, now, id, connect, neighbors), way) {
            (Room::Refused(_) | Room::Instead(_), Some(link)) => Room::Instead(link),
            (room, _) => room,
        }
    }

    fn check_quota(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: LinkId,
        connect: &Connect,
        neighbors: Vec<LinkId>,
    ) -> Room {
        let (max, others) = (self.neighbors_max_now(env.cx, env.membership), neighbors.len());
        // Refuse a peer in backoff, unless this node has no other neighbor.
        if others > 0 && env.links.get(id).is_some_and(|link| env.policy.backoff().has(link.peer)) {
            return Room::Refused(RefuseReason::NodeBusy);
        }
        if connect.urgent && others < max {
            return Room::Free;
        }
        if connect.urgent
            && let Some(other) = self.make_room(env, now, neighbors)
        {
            return Room::Instead(other);
        }
        // The last slots are reserved for outbound far links, if there are candidates. An inbound link cannot
        // take one by claiming to be far.
        let kept = if self.passive.len() > 0 { self.own_far_missing(env) } else { 0 };
        if others >= max {
            env.cx.stats.refused_full += 1;
            return Room::Refused(RefuseReason::NodeBusy);
        }
        if others + kept >= max {
            env.cx.stats.refused_by_quota += 1;
            return Room::Refused(RefuseReason::NodeBusy);
        }
        // A peer with enough links can go elsewhere. Older releases cannot report a lack of links.
        let lacking = connect.lacking || !env.links.supports(id, Features::NEIGHBORHOOD);
        if env.membership.is_large(env.cx) && !lacking && others >= env.cx.config.neighbors_high {
            env.cx.stats.refused_full += 1;
            return Room::Refused(RefuseReason::NodeBusy);
        }
        // A node with enough links refuses a trial link, unless it predicts a gain for itself too.
        let enough = others > self.wanted(env) + TRIALS_ABOVE_TARGET;
        if connect.kind == LinkKind::Trial && enough && !self.looks_near(env, id, connect) {
            env.cx.stats.refused_trials += 1;
            return Room::Refused(RefuseReason::NodeBusy);
        }
        Room::Free
    }

    /// Picks a random neighbor to evict in favor of an isolated peer (HyParView section 4.2). Outbound far
    /// links are exempt, and so are recently admitted neighbors that were isolated themselves.
    fn make_room(&mut self, env: &mut Env<'_>, now: Time, neighbors: Vec<LinkId>) -> Option<LinkId> {
        if self.neighborhood.evicted.is_some_and(|at| now.since(at) < EVICTION_INTERVAL) {
            return None;
        }
        let made = |link: &Link| self.peers.of(link).urgency == Urgency::MadeRoom;
        let of_others = env.links.overlay().filter(|link| made(link)).count();
        let their_turn = of_others >= (self.neighbors_max_now(env.cx, env.membership) / URGENT_SHARE).max(1);
        let able = |link: &Link| {
            let young = self.peers.of(link).urgency != Urgency::None && now.since(link.since) < URGENT_KEPT;
            !self.is_own_far(link) && !young && !link.is_healing(now) && (made(link) || !their_turn)
        };
        let able: Vec<LinkId> =
            neighbors.into_iter().filter(|id| env.links.get(*id).is_some_and(able)).collect();
        env.cx.rng.sample(able, 1).first().copied()
    }

    /// Returns whether to accept an inbound healing link, even above the neighbor limit.
    ///
    /// Any peer can claim to be healing a partition. Such links are therefore rate limited per member, and
    /// are pruned first once their initial protection from pruning ends.
    fn admits_healer(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, others: usize) -> bool {
        let max = self.neighbors_max_now(env.cx, env.membership) + HEALING_MAX;
        let Some(link) = env.links.get(id) else { return false };
        if env.membership.members().is_alive(link.peer) {
            return false;
        }
        let heals = others < max && self.neighborhood.healers.take(link.peer, now);
        env.links.note_healer(id, heals.then(|| now + HEALING));
        heals
    }

    fn looks_near(&self, env: &Env<'_>, id: LinkId, connect: &Connect) -> bool {
        let predicted = connect.coordinate.and_then(|theirs| env.links.vivaldi().predict(&theirs));
        let slowest = env
            .links
            .overlay()
            .filter(|link| link.id != id && self.is_replaceable(env, link))
            .map(|link| link.rtt)
            .max();
        predicted.is_some_and(|predicted| slowest.is_some_and(|slowest| gains(predicted, slowest)))
    }
}

/// Whether a neighbor claimed to be isolated when it dialed this node, and how it got its slot.
#[derive(Default, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The dialing peer had other neighbors, or this node opened the link.
    #[default]
    None,
    /// The dialing peer had no other neighbor, and took a free slot.
    Urgent,
    /// The dialing peer had no other neighbor, and this node evicted a neighbor to admit it.
    MadeRoom,
}
