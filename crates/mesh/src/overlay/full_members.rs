//! Links to full members, in a mesh that also has selective ones.
//!
//! Selective members forward nothing as long as the full members are connected among themselves, and each selective
//! one has a full neighbor. Random links provide neither if most members are selective. So every node looks for a few
//! full neighbors, and does not give them up (docs/protocol.md section 3.5).

use peerchannel_wire::{Member, NodeId};

use super::candidate::Source;
use super::certificate_limit::SearchBackoff;
use super::{Env, Overlay};
use crate::context::{CandidateKey, DialPurpose};
use crate::input::Candidate;
use crate::links::Link;
use crate::membership::is_present;
use crate::time::Time;

/// Number of full neighbors that a full member looks for. A random graph of this degree is connected.
const OF_FULL_MEMBER: usize = 3;

/// Number of full neighbors that a selective member looks for. With one in ten full, these links take 18 of the 32
/// slots of a full member.
const OF_SELECTIVE_MEMBER: usize = 2;

impl Overlay {
    /// Returns whether to dial a full member now.
    pub(super) fn wants_full_member(&mut self, env: &mut Env<'_>, now: Time) -> bool {
        let have = full_neighbors(env);
        if have >= wanted(env) {
            self.neighborhood.full_members = SearchBackoff::default();
            return false;
        }
        is_short_of_dials(env)
            && self.neighborhood.full_members.is_due(now, have, &mut env.cx.rng)
            && self.dialable_full_members(env, now).next().is_some()
    }

    /// Chooses a random full member to dial, if this node lacks such neighbors.
    pub(super) fn choose_full_member(&mut self, env: &mut Env<'_>, now: Time) -> Option<CandidateKey> {
        if !is_short_of_dials(env) {
            return None;
        }
        let count = self.dialable_full_members(env, now).count();
        if count == 0 {
            return None;
        }
        let index = env.cx.rng.below(count);
        let candidate = self.dialable_full_members(env, now).nth(index)?;
        let key = CandidateKey::Node(candidate.node?);
        self.passive.add(candidate, Source::Referral, now, &mut env.cx.rng);
        Some(key)
    }

    fn dialable_full_members(&self, env: &Env<'_>, now: Time) -> impl Iterator<Item = Candidate> {
        let is_free = move |node| {
            !env.links.reaches(node) && !env.policy.avoids(node) && self.passive.may_dial(node, now)
        };
        let is_able = move |member: &&Member| {
            self.passive.takes_referrals()
                && is_present(member)
                && !member.record.is_selective()
                && is_free(member.record.facts().node)
        };
        env.membership.members().iter().filter(is_able).filter_map(|member| {
            let address = member.record.address()?;
            let dialable = env.links.dialable_addresses(env.cx, &address)?;
            Some(Candidate { node: Some(dialable.node()), addresses: dialable.addresses().to_vec() })
        })
    }
}

/// Returns whether this node has too few full neighbors.
pub(super) fn lacks_full_neighbors(env: &Env<'_>) -> bool {
    full_neighbors(env) < wanted(env)
}

/// Returns whether this node would have too few full neighbors without `link`.
pub(super) fn needs_as_full_neighbor(env: &Env<'_>, link: &Link) -> bool {
    link.selection.is_none() && full_neighbors(env) <= wanted(env)
}

fn wanted(env: &Env<'_>) -> usize {
    if !env.membership.is_large(env.cx) {
        0
    } else if env.cx.config.selective {
        OF_SELECTIVE_MEMBER
    } else if env.links.overlay().any(|link| link.selection.is_some()) {
        OF_FULL_MEMBER
    } else {
        0
    }
}

fn full_neighbors(env: &Env<'_>) -> usize {
    env.links.overlay().filter(|link| link.selection.is_none()).count()
}

/// Returns whether this node has too few full neighbors even if its pending dials succeed.
fn is_short_of_dials(env: &Env<'_>) -> bool {
    if !lacks_full_neighbors(env) {
        return false;
    }
    let is_full = |node: &NodeId| {
        env.membership.members().get(*node).is_some_and(|member| !member.record.is_selective())
    };
    let dialed = env
        .cx
        .dials
        .values()
        .filter(|dial| dial.purpose == DialPurpose::Neighbor)
        .filter_map(|dial| dial.node);
    let opening = env.links.iter().filter(|link| link.takes_slot() && !link.is_up()).map(|link| link.peer);
    full_neighbors(env) + dialed.chain(opening).filter(is_full).count() < wanted(env)
}
