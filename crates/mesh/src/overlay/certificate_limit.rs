//! A limit on neighbors per certificate, which stops one certificate holder from eclipsing a node.
//!
//! A certificate is valid for any number of nodes, so a stolen one allows a Sybil attack. Neighbors with the
//! same certificate name form a *crowd* if they number more than half of the neighbor target. Neighbors with
//! this node's own name never form a crowd, so machines that share a certificate can still link to each
//! other.
//!
//! While there is a crowd, this node dials other nodes. It first tries known members with another certificate
//! name. The crowd may advertise only its own nodes, so this node then tries nodes known only from resolvers.
//! The crowd may fill unused neighbor slots, but must give them up to any other node (docs/protocol.md
//! section 3.5).

use std::borrow::Cow;
use std::time::Duration;

use peerchannel_wire::{MemberName, NodeAddress, NodeId};

use super::candidate::Source;
use super::{Env, Overlay};
use crate::context::{CandidateKey, Rng, Timer};
use crate::input::{Candidate, LinkId};
use crate::links::Link;
use crate::membership::is_present;
use crate::time::Time;

/// Initial and maximum interval of a `SearchBackoff`. The interval grows by a quarter after each dial that
/// adds no neighbor (guesses). The maximum equals the default resolver interval.
const BACKOFF_RANGE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(300));

/// Delay before this node queries the resolvers for better neighbors, such as ones with another certificate
/// holder. The delay exists because a query costs other nodes more than a dial does.
pub(super) const RESOLVE_WITHIN: Duration = Duration::from_secs(2);

/// Backoff between dials that search for a specific kind of neighbor, such as one with another certificate
/// holder.
#[derive(Debug)]
pub(crate) struct SearchBackoff {
    pub(super) at: Time,
    pub(super) pause: Duration,
    /// Number of neighbors of the wanted kind that this node had at the time of the last dial.
    others: usize,
}

impl Default for SearchBackoff {
    fn default() -> Self {
        Self { at: Time::ZERO, pause: BACKOFF_RANGE.0, others: 0 }
    }
}

impl SearchBackoff {
    /// Returns whether the next dial is due, and if so lengthens the backoff. `others` is the current number
    /// of neighbors of the wanted kind. If it has grown, the backoff is reset, since more such nodes may be
    /// available.
    pub(super) fn is_due(&mut self, now: Time, others: usize, rng: &mut Rng) -> bool {
        if others > self.others {
            *self = Self { others, ..Self::default() };
        }
        if self.at > now {
            return false;
        }
        let at = now + rng.jitter(self.pause);
        *self = Self { at, pause: (self.pause * 5 / 4).min(BACKOFF_RANGE.1), others };
        true
    }
}

impl Overlay {
    /// Returns the name of a node's certificate holder, if it is known and differs from this node's.
    fn foreign_holder<'a>(&self, env: &Env<'a>, node: NodeId) -> Option<&'a MemberName> {
        let name = &env.membership.members().get(node)?.record.facts().name;
        (*name != env.cx.me.name).then_some(name)
    }

    /// Returns the certificate holder that dominates this node's neighbors, if any. A holder dominates if its
    /// nodes number more than half of the neighbor target. Those nodes are called a *crowd*.
    pub(super) fn crowd(&self, env: &Env<'_>) -> Option<MemberName> {
        if env.membership.certificates().own().is_none() || !env.membership.is_large(env.cx) {
            return None;
        }
        let mut counts: Vec<(usize, &MemberName)> = Vec::new();
        for holder in env.links.flooding().filter_map(|link| self.foreign_holder(env, link.peer)) {
            match counts.iter_mut().find(|(_, counted)| *counted == holder) {
                Some((count, _)) => *count += 1,
                None => counts.push((1, holder)),
            }
        }
        let (count, holder) = counts.into_iter().max()?;
        (count > env.cx.config.neighbors_target / 2).then(|| holder.clone())
    }

    /// Returns whether a neighbor's certificate holder is `crowd`.
    pub(super) fn is_in_crowd(&self, env: &Env<'_>, crowd: Option<&MemberName>, link: &Link) -> bool {
        crowd.is_some() && self.foreign_holder(env, link.peer) == crowd
    }

    /// Returns the newest link to the dominant certificate holder, which may be evicted to admit a node of
    /// the holder `name`. Returns `None` if no holder dominates the neighbors, or if `name` is that holder.
    pub(super) fn crowd_link_to_evict(
        &self,
        env: &Env<'_>,
        now: Time,
        neighbors: &[LinkId],
        name: &MemberName,
    ) -> Option<LinkId> {
        let crowd = self.crowd(env).filter(|crowd| crowd != name)?;
        let links = neighbors.iter().filter_map(|id| env.links.get(*id));
        let able = links.filter(|link| self.is_in_crowd(env, Some(&crowd), link) && !link.is_healing(now));
        able.max_by_key(|link| (link.since, link.id)).map(|link| link.id)
    }

    /// Returns how many neighbors this node wants from outside the dominant certificate holder's nodes. That
    /// is half of the neighbor limit, but at most the neighbor target.
    fn wanted_outside_crowd(&self, env: &Env<'_>) -> usize {
        let most = self.neighbors_max_now(env.cx, env.membership);
        env.cx.config.neighbors_target.min(most - most / 2)
    }

    /// Returns whether to dial now in search of a neighbor outside the dominant certificate holder's nodes.
    ///
    /// The search backs off when it fails, because the dominance may be harmless. If most members are
    /// undialable, the few dialable ones are neighbors of every node.
    pub(super) fn wants_outside_crowd(&mut self, env: &mut Env<'_>, now: Time) -> bool {
        let Some(crowd) = self.crowd(env) else {
            self.neighborhood.beside = SearchBackoff::default();
            return false;
        };
        let others = env.links.flooding().filter(|link| !self.is_in_crowd(env, Some(&crowd), link)).count();
        if others >= self.wanted_outside_crowd(env)
            || !self.neighborhood.beside.is_due(now, others, &mut env.cx.rng)
        {
            return false;
        }
        if self.members_of_other_holders(env, now, &crowd).next().is_some()
            || self.candidate_outside_crowd(env, now, &crowd).is_some()
        {
            return true;
        }
        env.cx.timers.set_by(Timer::Resolve, now + RESOLVE_WITHIN);
        false
    }

    /// Chooses a dial target outside the dominant certificate holder's nodes. Returns `None` if no holder
    /// dominates the neighbors. The target takes priority over other candidates.
    pub(super) fn choose_outside_crowd(&mut self, env: &mut Env<'_>, now: Time) -> Option<CandidateKey> {
        let crowd = self.crowd(env)?;
        let count = self.members_of_other_holders(env, now, &crowd).count();
        let index = env.cx.rng.below(count);
        let Some(chosen) = self.members_of_other_holders(env, now, &crowd).nth(index) else {
            return self.candidate_outside_crowd(env, now, &crowd);
        };
        let (node, addresses) = (chosen.node(), chosen.addresses().to_vec());
        self.passive.add(Candidate { node: Some(node), addresses }, Source::Referral, now, &mut env.cx.rng);
        Some(CandidateKey::Node(node))
    }

    /// Iterates over the members that appear dialable now and do not belong to the dominant certificate
    /// holder.
    fn members_of_other_holders(
        &self,
        env: &Env<'_>,
        now: Time,
        crowd: &MemberName,
    ) -> impl Iterator<Item = NodeAddress> {
        let takes = self.passive.takes_referrals();
        let members = env.membership.members().iter().filter(move |member| takes && is_present(member));
        members
            .map(|member| member.record.facts())
            .filter(move |facts| facts.name != *crowd && facts.node != env.cx.me.node)
            .filter(|facts| !env.policy.avoids(facts.node))
            .filter(move |facts| !env.links.reaches(facts.node) && self.passive.may_dial(facts.node, now))
            .filter_map(|facts| NodeAddress::new(facts.node, facts.addresses.iter().copied()))
            .filter_map(|address| env.links.dialable_addresses(env.cx, &address).map(Cow::into_owned))
    }

    /// Returns a candidate from the passive view, skipping those known to belong to the dominant certificate
    /// holder.
    fn candidate_outside_crowd(
        &mut self,
        env: &mut Env<'_>,
        now: Time,
        crowd: &MemberName,
    ) -> Option<CandidateKey> {
        let of_crowd = |node| {
            env.membership.members().get(node).is_some_and(|member| member.record.facts().name == *crowd)
        };
        let skip = |node| env.links.reaches(node) || env.policy.avoids(node) || of_crowd(node);
        self.passive.eligible(1, now, &mut env.cx.rng, skip).pop()
    }
}
