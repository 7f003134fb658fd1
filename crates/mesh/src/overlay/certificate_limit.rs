//! Meshes with certificates: nodes of one holder crowd nobody out.
//!
//! A certificate is good for any number of nodes, so somebody who has one, stolen perhaps, can run a
//! thousand. Where nodes of one name, other than its own, are more than half of the neighbors that a
//! node wants, it looks for others beside them: members that somebody else vouches for, then those that
//! resolvers name and nobody told of, since a crowd may keep quiet about all but itself. The crowd has
//! every place that nobody else wants, and makes room for everybody else (docs/protocol.md section 3.5).
//! Machines that share a certificate are not kept from each other by it.

use std::borrow::Cow;
use std::time::Duration;

use peerchannel_wire::{MemberName, NodeAddress, NodeId};

use super::candidate::Source;
use crate::context::{CandidateKey, Chance, Timer};
use crate::input::{Candidate, LinkId};
use crate::links::Link;
use crate::membership::is_present;
use crate::node::Node;
use crate::time::Time;

/// Pause between two dials beside a crowd, a quarter longer each time while they bring no neighbor
/// (guesses). The longest is that of a node which asks its resolvers now and then.
const PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(300));

/// Resolvers are asked this soon where nobody is known beside a crowd: a question costs others more than
/// a dial.
pub(crate) const RESOLVE_WITHIN: Duration = Duration::from_secs(2);

/// When somebody is dialed next beside a crowd.
#[derive(Debug)]
pub(crate) struct Beside {
    pub(crate) at: Time,
    pub(crate) pause: Duration,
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
    pub(crate) fn is_due(&mut self, now: Time, others: usize, chance: &mut Chance) -> bool {
        if others > self.others {
            *self = Self { others, ..Self::default() };
        }
        if self.at > now {
            return false;
        }
        let at = now + chance.jitter(self.pause);
        *self = Self { at, pause: (self.pause * 5 / 4).min(PAUSES.1), others };
        true
    }
}

impl Node {
    /// Who vouches for a neighbor: the holder of its certificate, if that is known and another one than
    /// this node's.
    fn foreign_holder(&self, node: NodeId) -> Option<&MemberName> {
        let name = &self.members.get(node)?.record.facts().name;
        (*name != self.me.name).then_some(name)
    }

    /// The holder of most neighbors, if they are more than half of those that this node wants.
    pub(crate) fn crowd(&self) -> Option<MemberName> {
        if self.certified.own().is_none() || !self.is_large() {
            return None;
        }
        let mut counts: Vec<(usize, &MemberName)> = Vec::new();
        for holder in self.links.flooding().filter_map(|link| self.foreign_holder(link.peer)) {
            match counts.iter_mut().find(|(_, counted)| *counted == holder) {
                Some((count, _)) => *count += 1,
                None => counts.push((1, holder)),
            }
        }
        let (count, holder) = counts.into_iter().max()?;
        (count > self.config.neighbors_target / 2).then(|| holder.clone())
    }

    /// Whether a neighbor is of the crowd, if there is one.
    pub(crate) fn is_of(&self, crowd: Option<&MemberName>, link: &Link) -> bool {
        crowd.is_some() && self.foreign_holder(link.peer) == crowd
    }

    /// The newest neighbor of a crowd, which makes room for somebody with this name.
    pub(crate) fn gives_way(&self, now: Time, neighbors: &[LinkId], name: &MemberName) -> Option<LinkId> {
        let crowd = self.crowd().filter(|crowd| crowd != name)?;
        let links = neighbors.iter().filter_map(|id| self.links.get(*id));
        let able = links.filter(|link| self.is_of(Some(&crowd), link) && !link.mends(now));
        able.max_by_key(|link| (link.since, link.id)).map(|link| link.id)
    }

    /// Neighbors that there should be beside a crowd: half of the places, if this node wants so many.
    fn wanted_beside_crowd(&self) -> usize {
        let most = self.neighbors_max_now_inner();
        self.config.neighbors_target.min(most - most / 2)
    }

    /// Whether it is time to dial somebody beside the crowd. Who cannot be dialed is a reason to look
    /// less often: where most members are such, the others are everybody's neighbors.
    pub(crate) fn wants_beside_crowd(&mut self, now: Time) -> bool {
        let Some(crowd) = self.crowd() else {
            self.neighborhood.beside = Beside::default();
            return false;
        };
        let others = self.links.flooding().filter(|link| !self.is_of(Some(&crowd), link)).count();
        if others >= self.wanted_beside_crowd()
            || !self.neighborhood.beside.is_due(now, others, &mut self.chance)
        {
            return false;
        }
        if self.vouched_by_others(now, &crowd).next().is_some() || self.named_beside(now, &crowd).is_some() {
            return true;
        }
        self.timers.set_by(Timer::Resolve, now + RESOLVE_WITHIN);
        false
    }

    /// Whom to dial before all others, where there is a crowd: a member that is not of it.
    pub(crate) fn choose_beside_crowd(&mut self, now: Time) -> Option<CandidateKey> {
        let crowd = self.crowd()?;
        let count = self.vouched_by_others(now, &crowd).count();
        let index = self.chance.below(count);
        let Some(chosen) = self.vouched_by_others(now, &crowd).nth(index) else {
            return self.named_beside(now, &crowd);
        };
        let (node, addresses) = (chosen.node(), chosen.addresses().to_vec());
        self.candidates.add(
            Candidate { node: Some(node), addresses },
            Source::Hearsay,
            now,
            &mut self.chance,
        );
        Some(CandidateKey::Node(node))
    }

    /// Members of other holders that can be dialed now, as far as is known.
    fn vouched_by_others(&self, now: Time, crowd: &MemberName) -> impl Iterator<Item = NodeAddress> {
        let takes = self.candidates.takes_hearsay();
        let members = self.members.iter().filter(move |member| takes && is_present(member));
        members
            .map(|member| member.record.facts())
            .filter(move |facts| facts.name != *crowd && facts.node != self.me.node)
            .filter(|facts| !self.avoids(facts.node))
            .filter(move |facts| !self.links.reaches(facts.node) && self.candidates.may_dial(facts.node, now))
            .filter_map(|facts| NodeAddress::new(facts.node, facts.addresses.iter().copied()))
            .filter_map(|address| self.sane(&address).map(Cow::into_owned))
    }

    /// Somebody whom resolvers or members named, and who is not known to be of the crowd.
    fn named_beside(&mut self, now: Time, crowd: &MemberName) -> Option<CandidateKey> {
        let (links, bans, avoided, members) = (&self.links, &self.bans, &self.avoided, &self.members);
        let of_crowd = |node| members.get(node).is_some_and(|member| member.record.facts().name == *crowd);
        let skip = |node| links.reaches(node) || bans.has(node) || avoided.has(node) || of_crowd(node);
        self.candidates.eligible(1, now, &mut self.chance, skip).pop()
    }
}
