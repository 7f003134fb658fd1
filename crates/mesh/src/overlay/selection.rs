//! Score-based neighbor selection, a defense against peers that withhold messages.
//!
//! If most members are Sybils that forward nothing and refer only to each other, uniform sampling leaves a
//! node one or two honest neighbors, and the mesh partitions. So for a while after a neighbor withheld a
//! message, a node refers the neighbors that deliver to each other, and dials their referrals first. A
//! neighbor that never delivered is dropped first, and one that did is dropped last (docs/protocol.md
//! section 3.5).

use std::borrow::Cow;
use std::time::Duration;

use peerchannel_wire::{LinkKind, NodeAddress, Shuffle};

use super::candidate::Source;
use super::certificate_limit::{Beside, RESOLVE_WITHIN};
use super::{Env, Overlay};
use crate::context::{CandidateKey, Timer};
use crate::input::{Candidate, LinkId};
use crate::links::Link;
use crate::policy::{Policy, SELECTING_FOR};
use crate::time::Time;

/// Nodes that are remembered because a neighbor that helps named them. When full, the oldest makes room.
const NAMED_MAX: usize = 16;

/// So long a neighbor has for its first message: it is asked for one as soon as it is compared with (a
/// guess).
const TRIED_FOR: Duration = Duration::from_secs(5);

/// Dials of them at a time.
const DIALS: usize = 2;

/// A neighbor's rating in score-based selection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rating {
    /// It left a question open, or never sent a message though it had its chance.
    Useless,
    /// Nothing, or this node does not mind.
    Open,
    /// It sends messages.
    Delivers,
}

impl Overlay {
    /// A neighbor that helps names others: they are dialed before all others. What it only passes on is not
    /// its word.
    pub(super) fn learn_recommendations(
        &mut self,
        env: &Env<'_>,
        now: Time,
        from: LinkId,
        shuffle: &Shuffle,
    ) {
        if !env.policy.selects_by_score(env.cx, env.links, env.membership, now)
            || !env.policy.delivers(env.links, from)
        {
            return;
        }
        for told in shuffle.nodes() {
            let node = told.address.node();
            if node == env.cx.me.node || env.policy.avoids(node) || env.links.reaches(node) {
                continue;
            }
            let Some(address) = env.links.dialable_part(env.cx, &told.address).map(Cow::into_owned) else {
                continue;
            };
            let named = &mut self.neighborhood.named;
            named.retain(|known| known.node() != node);
            if named.len() >= NAMED_MAX {
                named.pop_front();
            }
            named.push_back(address);
        }
    }

    fn deliverers(&self, env: &Env<'_>) -> usize {
        env.links.flooding().filter(|link| env.policy.delivers(env.links, link.id)).count()
    }

    /// Whether this node selects by score, and less than half of the neighbors it wants help.
    pub(super) fn lacks_deliverers(&self, env: &Env<'_>, now: Time) -> bool {
        env.policy.selects_by_score(env.cx, env.links, env.membership, now)
            && self.deliverers(env) < env.cx.config.neighbors_target / 2
    }

    /// Whether somebody is to be dialed who may help: whom a neighbor that does named at once, and anybody
    /// else now and then.
    pub(super) fn wants_deliverer(&mut self, env: &mut Env<'_>, now: Time) -> bool {
        if !self.lacks_deliverers(env, now) {
            self.neighborhood.deliverers = Beside::default();
            return false;
        }
        if self.neighborhood.named.iter().any(|address| self.may_deliver(env, now, address)) {
            return self.passive.promising(now) < DIALS;
        }
        let deliverers = self.deliverers(env);
        self.neighborhood.deliverers.is_due(now, deliverers, &mut env.cx.rng)
    }

    fn may_deliver(&self, env: &Env<'_>, now: Time, address: &NodeAddress) -> bool {
        let node = address.node();
        let able = !env.policy.avoids(node) && !env.links.reaches(node) && !self.leaves_alone(env, node);
        able && self.passive.may_dial(node, now)
    }

    /// Whom a neighbor that helps named, to be dialed before all others.
    pub(super) fn choose_deliverer(&mut self, env: &mut Env<'_>, now: Time) -> Option<CandidateKey> {
        if !self.lacks_deliverers(env, now) {
            return None;
        }
        let Some(index) =
            self.neighborhood.named.iter().rposition(|address| self.may_deliver(env, now, address))
        else {
            return self.choose_stranger(env, now);
        };
        let chosen = self.neighborhood.named.remove(index)?;
        let candidate = Candidate { node: Some(chosen.node()), addresses: chosen.addresses().to_vec() };
        self.passive.add(candidate, Source::Referral, now, &mut env.cx.rng);
        Some(CandidateKey::Node(chosen.node()))
    }

    /// Anybody: who is near, or often named, may be so on purpose. An attacker's nodes tell of each other as
    /// often as they like, and resolvers name each node once: whom these named comes first.
    fn choose_stranger(&mut self, env: &mut Env<'_>, now: Time) -> Option<CandidateKey> {
        let linked = env.links.flooding().next().is_some();
        let rests = |node| linked && env.membership.members().is_suspended(node);
        let skip = |node| env.links.reaches(node) || env.policy.avoids(node) || rests(node);
        let heard = |node| self.passive.is_referral(node);
        let named = self.passive.eligible(1, now, &mut env.cx.rng, |node| skip(node) || heard(node)).pop();
        let chosen = named.or_else(|| self.passive.eligible(1, now, &mut env.cx.rng, skip).pop());
        // Who gets no messages at all looks for new names even while there are old ones.
        let surrounded = env.policy.is_surrounded(env.links, now);
        if !self.resolving && (surrounded || named.is_none()) {
            let pause = if surrounded { RESOLVE_WITHIN } else { self.neighborhood.deliverers.pause };
            env.cx.timers.set_by(Timer::Resolve, now + pause.max(RESOLVE_WITHIN));
        }
        chosen
    }

    /// A neighbor that makes room for somebody else: it never sent a message though it had the time.
    pub(super) fn useless_neighbor(
        &self,
        env: &Env<'_>,
        now: Time,
        neighbors: &[LinkId],
        kind: LinkKind,
    ) -> Option<LinkId> {
        if kind == LinkKind::Trial || !env.policy.selects_by_score(env.cx, env.links, env.membership, now) {
            return None;
        }
        let links = neighbors.iter().filter_map(|id| env.links.get(*id));
        let useless = |link: &&Link| self.rating(env, now, link) == Rating::Useless;
        links.filter(useless).min_by_key(|link| (link.since, link.id)).map(|link| link.id)
    }

    /// Since when a neighbor had its chance, where that counts: of those that do not help the oldest goes
    /// first.
    pub(crate) fn turn(&self, env: &Env<'_>, now: Time, link: &Link) -> Option<Time> {
        (env.policy.selects_by_score(env.cx, env.links, env.membership, now)
            && !env.policy.delivers(env.links, link.id))
        .then_some(link.since)
    }

    /// Rates a neighbor, to choose which to drop when there are too many.
    pub(super) fn rating(&self, env: &Env<'_>, now: Time, link: &Link) -> Rating {
        if !env.policy.selects_by_score(env.cx, env.links, env.membership, now) {
            Rating::Open
        } else if env.policy.delivers(env.links, link.id) {
            Rating::Delivers
        } else if !link.is_healing(now)
            && (!env.policy.scores().of(link).unanswered.is_none()
                || self.had_its_chance(env.policy, now, link))
        {
            Rating::Useless
        } else {
            Rating::Open
        }
    }

    fn had_its_chance(&self, policy: &Policy, now: Time, link: &Link) -> bool {
        let since = policy.scores().selecting_since().map(|by_score| by_score.max(link.since));
        let tried = since.is_some_and(|since| now.since(since) >= TRIED_FOR);
        // There must be something that it could send.
        let talks = now.since(policy.scores().last_activity()) < SELECTING_FOR / 10;
        tried && talks && policy.scores().of(link).sent.is_none() && !self.is_own_far(link)
    }
}
