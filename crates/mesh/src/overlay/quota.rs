//! Limits on inbound links: whether to accept a `Connect`.
//!
//! Nearly all are accepted up to the high limit. Above it, only nodes that report too few links are, since a
//! node that cannot be dialed depends on those that can. A full node refuses with referrals. It evicts a
//! neighbor for an isolated node, but eviction is rate-limited and spares some neighbors, because any node
//! can claim to be isolated (docs/protocol.md sections 3.1 and 3.4).

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel_wire::{Connect, Features, LinkKind, NodeId, RefuseReason};

use super::swap::gains;
use super::{Env, Overlay};
use crate::context::TokenBucket;
use crate::input::LinkId;
use crate::links::{HEALING, HEALING_MAX, Link};
use crate::time::Time;

/// Links above the target with which a node still takes part in others' trials: one comes in for
/// each that goes out, but not at the same time.
const TRIALS_ABOVE_TARGET: usize = 1;

/// Pause between two neighbors that make room for nodes without any. Who is refused meanwhile is
/// told of ten others, who have pauses of their own (a guess).
const EVICTION_PAUSE: Duration = Duration::from_secs(2);

/// For this long a neighbor that had no other makes no room: it has found others by then (a guess).
const URGENT_KEPT: Duration = Duration::from_secs(10);

/// The part of the limit that neighbors for whom others made room may have: so many of the others
/// a crowd that calls itself urgent can drive out, however long it goes on (a guess).
const URGENT_SHARE: usize = 4;

/// How often a member may come to mend a split within [`HEALERS_WINDOW`]: a network that breaks
/// again and again, and links that do at first (a guess).
const HEALER_BURST: usize = 3;

const HEALERS_WINDOW: Duration = Duration::from_secs(600);

/// Members that are remembered for it: as many as a reservoir dials.
const HEALERS_MAX: usize = 256;

/// Members that came to mend a split, and how often each still may.
#[derive(Debug, Default)]
pub(crate) struct Healers {
    // Invariant: at most `HEALERS_MAX`.
    table: BTreeMap<NodeId, TokenBucket>,
}

impl Healers {
    /// Whether a member may come once more. Beyond the limit the one is forgotten that has been
    /// quiet for longest.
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

/// What becomes of a Connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Room {
    /// There is room.
    Free,
    /// There is none, but its sender has no other neighbor: this one makes room.
    Instead(LinkId),
    /// There is none.
    Refused(RefuseReason),
}

/// What the overlay keeps per neighbor.
#[derive(Debug, Default)]
pub(crate) struct OverlayPeer {
    /// Limits its shuffles.
    pub(super) shuffles: TokenBucket,
    urgency: Urgency,
}

impl Overlay {
    /// Decides about a Connect. `replaced` is an older link to the same peer, which frees its place.
    pub(crate) fn admit(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: LinkId,
        connect: &Connect,
        replaced: Option<LinkId>,
    ) -> Room {
        let others: Vec<LinkId> =
            env.links.flooding().map(|link| link.id).filter(|id| Some(*id) != replaced).collect();
        let heals = connect.healing && self.lets_heal(env, now, id, others.len());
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

    /// Whether to tell those it dials that this node lacks neighbors.
    pub(crate) fn is_lacking(&self, env: &Env<'_>, now: Time) -> bool {
        self.neighborhood.lacking || self.lacks_deliverers(env, now)
    }

    /// Whether there is room for a Connect beside these neighbors: also where a crowd has taken it.
    pub(crate) fn room_for(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: LinkId,
        connect: &Connect,
        neighbors: Vec<LinkId>,
    ) -> Room {
        let avoided = env.links.get(id).is_some_and(|link| env.policy.backoff().has(link.peer));
        let way = self.gives_way(env, now, &neighbors, &connect.member.facts().name);
        let way =
            way.or_else(|| self.useless_neighbor(env, now, &neighbors, connect.kind)).filter(|_| !avoided);
        match (self.room_beside(env, now, id, connect, neighbors), way) {
            (Room::Refused(_) | Room::Instead(_), Some(link)) => Room::Instead(link),
            (room, _) => room,
        }
    }

    fn room_beside(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        id: LinkId,
        connect: &Connect,
        neighbors: Vec<LinkId>,
    ) -> Room {
        let (max, others) = (self.neighbors_max_now(env.cx, env.membership), neighbors.len());
        // It would be of no use again; but where there is nobody else it is better than nobody.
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
        // The last places are kept for far links of our own choice, if there is anyone to dial.
        // That a link is far its opener says: it takes none of them by that.
        let kept = if self.passive.len() > 0 { self.own_far_missing(env) } else { 0 };
        if others >= max {
            env.cx.stats.refused_full += 1;
            return Room::Refused(RefuseReason::NodeBusy);
        }
        if others + kept >= max {
            env.cx.stats.refused_by_quota += 1;
            return Room::Refused(RefuseReason::NodeBusy);
        }
        // Who has enough links elsewhere has others to go to. Older releases cannot say.
        let lacking = connect.lacking || !env.links.supports(id, Features::NEIGHBORHOOD);
        if env.membership.is_large(env.cx) && !lacking && others >= env.cx.config.neighbors_high {
            env.cx.stats.refused_full += 1;
            return Room::Refused(RefuseReason::NodeBusy);
        }
        // Who only looks for something better does not burden a node that has enough, unless
        // it looks better from here too.
        let enough = others > self.wanted(env) + TRIALS_ABOVE_TARGET;
        if connect.kind == LinkKind::Trial && enough && !self.looks_near(env, id, connect) {
            env.cx.stats.refused_trials += 1;
            return Room::Refused(RefuseReason::NodeBusy);
        }
        Room::Free
    }

    /// A random neighbor that makes room for a node without any (HyParView section 4.2): never a
    /// far one of this node's own choice, nor one that came for the same reason just now.
    fn make_room(&mut self, env: &mut Env<'_>, now: Time, neighbors: Vec<LinkId>) -> Option<LinkId> {
        if self.neighborhood.evicted.is_some_and(|at| now.since(at) < EVICTION_PAUSE) {
            return None;
        }
        let made = |link: &Link| self.peers.of(link).urgency == Urgency::MadeRoom;
        let of_others = env.links.flooding().filter(|link| made(link)).count();
        let their_turn = of_others >= (self.neighbors_max_now(env.cx, env.membership) / URGENT_SHARE).max(1);
        let able = |link: &Link| {
            let young = self.peers.of(link).urgency != Urgency::None && now.since(link.since) < URGENT_KEPT;
            !self.is_own_far(link) && !young && !link.is_healing(now) && (made(link) || !their_turn)
        };
        let able: Vec<LinkId> =
            neighbors.into_iter().filter(|id| env.links.get(*id).is_some_and(able)).collect();
        env.cx.rng.sample(able, 1).first().copied()
    }

    /// Whether a Connect that says it comes from another part of a split mesh is taken in, above
    /// the limit if need be. Anyone can say so: such a link goes before all others when its time
    /// is over, and a member has few of them.
    fn lets_heal(&mut self, env: &mut Env<'_>, now: Time, id: LinkId, others: usize) -> bool {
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
            .flooding()
            .filter(|link| link.id != id && self.is_replaceable(env, link))
            .map(|link| link.rtt)
            .max();
        predicted.is_some_and(|predicted| slowest.is_some_and(|slowest| gains(predicted, slowest)))
    }
}

/// How a link that was opened by the other side came in.
#[derive(Default, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// Its opener had other neighbors, or we opened it.
    #[default]
    None,
    /// Its opener had no other neighbor.
    Urgent,
    /// The same, and another neighbor made room for it.
    MadeRoom,
}
