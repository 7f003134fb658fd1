//! The per-certificate limit, which stops one certificate holder from eclipsing a node.
//!
//! A certificate is valid for any number of nodes, so a stolen one allows a Sybil attack. If nodes with one
//! name, other than this node's own, exceed half of the neighbor target (a *crowd*), this node dials others:
//! first members that another holder vouches for, then nodes known only from resolvers, since the crowd may
//! refer only to itself. The crowd may fill any unused slot but yields to every other node (docs/protocol.md
//! section 3.5). Machines that share a certificate can still link to each other.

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

/// Pause between two dials beside a crowd, a quarter longer each time while they bring no neighbor
/// (guesses). The longest is that of a node which asks its resolvers now and then.
const PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(300));

/// Resolvers are asked this soon where nobody is known beside a crowd: a question costs others more than
/// a dial.
pub(super) const RESOLVE_WITHIN: Duration = Duration::from_secs(2);

/// When somebody is dialed next beside a crowd.
#[derive(Debug)]
pub(crate) struct Beside {
    pub(super) at: Time,
    pub(super) pause: Duration,
    /// Neighbors beside the crowd at the last dial.
    others: usize,
}

impl Default for Beside {
    fn default() -> Self {
        Self { at: Time::ZERO, pause: PAUSES.0, others: 0 }
    }
}

impl Beside {
    /// Whether it is time for the next dial. With one more neighbor of the kind that is wanted the pauses
    /// begin anew: there may be more like it.
    pub(super) fn is_due(&mut self, now: Time, others: usize, rng: &mut Rng) -> bool {
        if others > self.others {
            *self = Self { others, ..Self::default() };
        }
        if self.at > now {
            return false;
        }
        let at = now + rng.jitter(self.pause);
        *self = Self { at, pause: (self.pause * 5 / 4).min(PAUSES.1), others };
        true
    }
}

impl Overlay {
    /// Who vouches for a neighbor: the holder of its certificate, if that is known and another one than
    /// this node's.
    fn foreign_holder<'a>(&self, env: &Env<'a>, node: NodeId) -> Option<&'a MemberName> {
        let name = &env.membership.members().get(node)?.record.facts().name;
        (*name != env.cx.me.name).then_some(name)
    }

    /// The holder of most neighbors, if they are more than half of those that this node wants.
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

    /// Whether a neighbor is of the crowd, if there is one.
    pub(super) fn is_of(&self, env: &Env<'_>, crowd: Option<&MemberName>, link: &Link) -> bool {
        crowd.is_some() && self.foreign_holder(env, link.peer) == crowd
    }

    /// The newest neighbor of a crowd, which makes room for somebody with this name.
    pub(super) fn gives_way(
        &self,
        env: &Env<'_>,
        now: Time,
        neighbors: &[LinkId],
        name: &MemberName,
    ) -> Option<LinkId> {
        let crowd = self.crowd(env).filter(|crowd| crowd != name)?;
        let links = neighbors.iter().filter_map(|id| env.links.get(*id));
        let able = links.filter(|link| self.is_of(env, Some(&crowd), link) && !link.is_healing(now));
        able.max_by_key(|link| (link.since, link.id)).map(|link| link.id)
    }

    /// Neighbors that there should be beside a crowd: half of the places, if this node wants so many.
    fn wanted_beside_crowd(&self, env: &Env<'_>) -> usize {
        let most = self.neighbors_max_now(env.cx, env.membership);
        env.cx.config.neighbors_target.min(most - most / 2)
    }

    /// Whether it is time to dial somebody beside the crowd. Who cannot be dialed is a reason to look
    /// less often: where most members are such, the others are everybody's neighbors.
    pub(super) fn wants_beside_crowd(&mut self, env: &mut Env<'_>, now: Time) -> bool {
        let Some(crowd) = self.crowd(env) else {
            self.neighborhood.beside = Beside::default();
            return false;
        };
        let others = env.links.flooding().filter(|link| !self.is_of(env, Some(&crowd), link)).count();
        if others >= self.wanted_beside_crowd(env)
            || !self.neighborhood.beside.is_due(now, others, &mut env.cx.rng)
        {
            return false;
        }
        if self.vouched_by_others(env, now, &crowd).next().is_some()
            || self.named_beside(env, now, &crowd).is_some()
        {
            return true;
        }
        env.cx.timers.set_by(Timer::Resolve, now + RESOLVE_WITHIN);
        false
    }

    /// Whom to dial before all others, where there is a crowd: a member that is not of it.
    pub(super) fn choose_beside_crowd(&mut self, env: &mut Env<'_>, now: Time) -> Option<CandidateKey> {
        let crowd = self.crowd(env)?;
        let count = self.vouched_by_others(env, now, &crowd).count();
        let index = env.cx.rng.below(count);
        let Some(chosen) = self.vouched_by_others(env, now, &crowd).nth(index) else {
            return self.named_beside(env, now, &crowd);
        };
        let (node, addresses) = (chosen.node(), chosen.addresses().to_vec());
        self.passive.add(Candidate { node: Some(node), addresses }, Source::Referral, now, &mut env.cx.rng);
        Some(CandidateKey::Node(node))
    }

    /// Members of other holders that can be dialed now, as far as is known.
    fn vouched_by_others(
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
            .filter_map(|address| env.links.dialable_part(env.cx, &address).map(Cow::into_owned))
    }

    /// Somebody whom resolvers or members named, and who is not known to be of the crowd.
    fn named_beside(&mut self, env: &mut Env<'_>, now: Time, crowd: &MemberName) -> Option<CandidateKey> {
        let of_crowd = |node| {
            env.membership.members().get(node).is_some_and(|member| member.record.facts().name == *crowd)
        };
        let skip = |node| env.links.reaches(node) || env.policy.avoids(node) || of_crowd(node);
        self.passive.eligible(1, now, &mut env.cx.rng, skip).pop()
    }
}
